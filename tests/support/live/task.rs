//! A real task that counts. It shows whether the task was disturbed and whether its output
//! continues.
//!
//! Tasks have their own PID namespace; [`process`] finds the process id outside of it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result};
use test_support::leftovers::{parent, pids, signal};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::sync::watch;

use super::mesh::{Node, PATIENCE};

/// Prints its PID namespace and process id, then a number every 20 ms.
const SCRIPT: &str = "echo $(readlink /proc/self/ns/pid) $$; \
    n=0; while :; do n=$((n+1)); echo $n; sleep 0.02; done";

/// Finds a living process by its PID namespace and its id there, as a task prints them with `echo
/// $(readlink /proc/self/ns/pid) $$`.
pub(crate) fn process(named: &str) -> Option<u32> {
    let (namespace, id) = named.trim().split_once(' ')?;
    let is_meant = |pid: &u32| {
        let proc = PathBuf::from(format!("/proc/{pid}"));
        let status = fs::read_to_string(proc.join("status")).unwrap_or_default();
        let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
        fs::read_link(proc.join("ns/pid")).is_ok_and(|found| found == Path::new(namespace))
            && ids.split_ascii_whitespace().next_back() == Some(id)
    };
    pids().find(is_meant)
}

/// A counting task, and the `gpuvine run` that shows its output.
#[derive(Debug)]
pub(crate) struct Counter {
    watcher: Child,
    pid: u32,
    /// The last number received, or what was wrong with it.
    last: watch::Receiver<Result<u64, String>>,
}

impl Counter {
    /// Submits the task on `home`, to run on the node `place` if given. Returns when it counts.
    pub(crate) async fn start(home: &Node, place: Option<&str>) -> Result<Self> {
        let mut arguments = vec!["run", "-q", "--name", "counter", "--gpus", "1"];
        if let Some(place) = place {
            arguments.extend(["--node", place]);
        }
        arguments.extend(["--", "sh", "-c", SCRIPT]);
        let mut watcher = home
            .gpuvine(&arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let stdout = watcher.stdout.take().context("the command has no standard output")?;
        let mut lines = BufReader::new(stdout).lines();
        let first = tokio::time::timeout(PATIENCE, lines.next_line()).await;
        let pid = first.context("the task did not start in time")??.context("the task ended")?;
        let pid = process(&pid).context("the task's process was not found")?;
        let (numbers, last) = watch::channel(Ok(0));
        tokio::spawn(count(lines, numbers));
        let mut counter = Self { watcher, pid, last };
        counter.goes_on().await?;
        Ok(counter)
    }

    /// Waits for the next number, and checks that none was lost or repeated.
    pub(crate) async fn goes_on(&mut self) -> Result<()> {
        self.last.borrow_and_update();
        let changed = tokio::time::timeout(PATIENCE, self.last.changed()).await;
        changed.context("no output in time")?.context("the output ended")?;
        self.last.borrow().clone().map_err(anyhow::Error::msg)?;
        Ok(())
    }

    /// Whether the task's original process is still alive.
    pub(crate) fn runs_on(&self) -> bool {
        parent(self.pid).is_some_and(|(_, is_zombie)| !is_zombie)
    }

    /// Ends the task with Ctrl-C and waits until `gpuvine run` has exited.
    pub(crate) async fn stop(mut self) -> Result<()> {
        let pid = self.watcher.id().context("`gpuvine run` has exited")?;
        signal(pid, rustix::process::Signal::INT)?;
        let ended = tokio::time::timeout(PATIENCE, self.watcher.wait()).await;
        ended.context("still running after Ctrl-C")??;
        Ok(())
    }
}

/// Reads all numbers as they arrive, so that the last one is always current.
async fn count(
    mut lines: Lines<BufReader<ChildStdout>>,
    numbers: watch::Sender<Result<u64, String>>,
) {
    let mut last = 0;
    while let Ok(Some(line)) = lines.next_line().await {
        let wrong = line.parse() != Ok(last + 1);
        last += 1;
        if wrong {
            drop(numbers.send_replace(Err(format!("got {line} after {}", last - 1))));
            return;
        }
        drop(numbers.send_replace(Ok(last)));
    }
}
