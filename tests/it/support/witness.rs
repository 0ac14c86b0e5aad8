//! An independent record of what ran, for tests under load and faults.
//!
//! It does not use gpuvine's own state. Tasks write their GPUs, start and end times to a folder of
//! the test; all times come from one kernel's clock. `/proc` shows which tasks are still alive.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};

use crate::live::mesh::share_with_tasks;
use test_support::leftovers::pids;

/// The environment variable that tells tasks where the folder is. It also identifies their
/// processes.
const VARIABLE: &str = "GPUVINE_WITNESS";

/// A task creates one folder for each attempt; `.twice` marks an attempt that ran before.
const SCRIPT: &str = r#"
f="$GPUVINE_WITNESS/$GPUVINE_JOB_NAME.$GPUVINE_ATTEMPT"
mkdir "$f" || exec mkdir "$f.twice"
echo "$GPUVINE_NODE $GPUVINE_GPUS" > "$f/place"
date +%s%N > "$f/start"
sleep "$1"
date +%s%N > "$f/end"
"#;

/// A folder to which tasks write what they do.
#[derive(Clone, Debug)]
pub(crate) struct Witness {
    folder: PathBuf,
}

/// One attempt of a job, as the task recorded it.
#[derive(Debug)]
struct Attempt {
    job: String,
    place: String,
    start: u64,
    /// `None` while it is running, or if it was killed.
    end: Option<u64>,
}

/// How `gpuvine run` ended for one job.
#[derive(Clone, Debug)]
pub(crate) struct Told {
    /// The job's name.
    pub(crate) job: String,
    /// The exit code.
    pub(crate) code: Option<i32>,
    /// Its standard error.
    pub(crate) stderr: String,
}

impl Witness {
    /// Creates the folder under `root`.
    pub(crate) fn new(root: &Path) -> Result<Self> {
        let folder = root.join("witness");
        fs::create_dir(&folder)?;
        share_with_tasks(&folder)?;
        Ok(Self { folder })
    }

    /// The variable that marks the processes of a task, for `-e`.
    pub(crate) fn variable(&self) -> String {
        format!("{VARIABLE}={}", self.folder.display())
    }

    /// Arguments for `gpuvine` that run a recorded task for this many seconds.
    pub(crate) fn run(&self, name: &str, seconds: f64) -> Vec<String> {
        let variable = self.variable();
        let seconds = seconds.to_string();
        let words = ["run", "-q", "--name", name, "-e", &variable, "--", "sh", "-c", SCRIPT, "sh"];
        words.iter().copied().chain([seconds.as_str()]).map(str::to_owned).collect()
    }

    /// The ids of all living processes of recorded tasks.
    pub(crate) fn living(&self) -> Vec<u32> {
        let wanted = self.variable().into_bytes();
        let named = |pid: &u32| {
            let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environment.split(|byte| *byte == 0).any(|variable| variable == wanted)
        };
        pids().filter(named).collect()
    }

    /// Compares what users were told with what the tasks recorded: no job started twice, every job
    /// that succeeded ran to its end, and no GPU had two tasks at once. Returns how many tasks ran
    /// to their end.
    pub(crate) fn judge(&self, told: &[Told]) -> Result<usize> {
        let attempts = self.attempts()?;
        let mut of_job: BTreeMap<&str, Vec<&Attempt>> = BTreeMap::new();
        let mut on_gpu: BTreeMap<String, Vec<&Attempt>> = BTreeMap::new();
        for attempt in &attempts {
            of_job.entry(&attempt.job).or_default().push(attempt);
            let (node, gpus) = attempt.place.split_once(' ').context("no GPUs were recorded")?;
            for gpu in gpus.trim().split(',') {
                on_gpu.entry(format!("{node} {gpu}")).or_default().push(attempt);
            }
        }
        for (job, attempts) in &of_job {
            ensure!(attempts.len() == 1, "{job} started more than once: {attempts:?}");
        }
        for told in told.iter().filter(|told| told.code == Some(0)) {
            let ran = of_job.get(told.job.as_str()).and_then(|attempts| attempts[0].end);
            ensure!(ran.is_some(), "{} was reported as successful but did not finish", told.job);
        }
        for (gpu, attempts) in &mut on_gpu {
            attempts.sort_by_key(|attempt| attempt.start);
            for pair in attempts.windows(2) {
                // A killed task has no end time.
                let apart = pair[0].end.is_none_or(|end| end <= pair[1].start);
                ensure!(apart, "{gpu} had two tasks at once: {pair:?}");
            }
        }
        Ok(attempts.iter().filter(|attempt| attempt.end.is_some()).count())
    }

    /// The longest time in seconds between two tasks on one GPU, and the highest number of jobs
    /// that started before one with an earlier name.
    pub(crate) fn order(&self) -> Result<(f64, usize)> {
        let mut attempts = self.attempts()?;
        attempts.sort_by_key(|attempt| attempt.start);
        let mut last: BTreeMap<&str, u64> = BTreeMap::new();
        let (mut idle, mut overtaken) = (0, 0);
        for (at, Attempt { job, place, start, end }) in attempts.iter().enumerate() {
            let before = last.insert(place, end.unwrap_or(*start)).unwrap_or(*start);
            idle = idle.max(start.saturating_sub(before));
            overtaken = overtaken.max(attempts[..at].iter().filter(|it| it.job > *job).count());
        }
        Ok((idle as f64 / 1e9, overtaken))
    }

    fn attempts(&self) -> Result<Vec<Attempt>> {
        let mut attempts = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let folder = entry?.path();
            let name = String::from_utf8_lossy(folder.file_name().unwrap_or_default().as_bytes())
                .into_owned();
            if name.ends_with(".twice") {
                bail!("{name}: one attempt was started twice");
            }
            let job = name.rsplit_once('.').context("not the name of an attempt")?.0.to_owned();
            let time = |file: &str| -> Option<u64> {
                fs::read_to_string(folder.join(file)).ok()?.trim().parse().ok()
            };
            // It was killed before it recorded its start.
            let Some(start) = time("start") else { continue };
            let place = fs::read_to_string(folder.join("place"))?;
            attempts.push(Attempt { job, place, start, end: time("end") });
        }
        Ok(attempts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(witness: &Witness, name: &str, place: &str, start: u64, end: Option<u64>) {
        let folder = witness.folder.join(name);
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("place"), place).unwrap();
        fs::write(folder.join("start"), start.to_string()).unwrap();
        if let Some(end) = end {
            fs::write(folder.join("end"), end.to_string()).unwrap();
        }
    }

    #[test]
    fn what_must_not_be_is_seen() {
        let root = tempfile::tempdir().unwrap();
        let witness = Witness::new(root.path()).unwrap();
        let told = |job: &str| Told { job: job.into(), code: Some(0), stderr: String::new() };
        attempt(&witness, "a.1", "n1 gpu0\n", 10, Some(20));
        attempt(&witness, "b.1", "n1 gpu0,gpu1\n", 20, Some(30));
        attempt(&witness, "c.1", "n1 gpu1\n", 30, None);
        assert_eq!(witness.judge(&[told("a"), told("b")]).unwrap(), 2);
        let error = witness.judge(&[told("c")]).unwrap_err().to_string();
        assert!(error.contains("c was reported as successful"), "{error}");
        attempt(&witness, "d.1", "n1 gpu1\n", 25, Some(40));
        let error = witness.judge(&[]).unwrap_err().to_string();
        assert!(error.contains("n1 gpu1 had two tasks at once"), "{error}");
        attempt(&witness, "d.2", "n2 gpu1\n", 50, Some(60));
        let error = witness.judge(&[]).unwrap_err().to_string();
        assert!(error.contains("d started more than once"), "{error}");
    }
}
