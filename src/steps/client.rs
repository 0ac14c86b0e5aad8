//! The client of a keeper: runs one step, with its input, its output and its signals.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStringExt as _;

use futures::stream::{StreamExt as _, select_all, unfold};
use rustix::process::Signal;
use serde_bytes::ByteBuf;
use tokio::io::AsyncReadExt as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::link::{self, Link, Route};
use super::messages::{Answer, Order, Report, Request, Started, Step};
use super::place::identity;
use super::printer::Printer;
use super::{GRACE_SECS, PASSED_ON, tell};
use crate::model::exit_status::ExitStatus;
use crate::model::time::Duration;
use crate::slurm::limits::Limits;
use crate::slurm::limits::own_umask;
use crate::slurm::patterns::{Piece, pieces};

/// A second Ctrl-C within this time kills the processes.
const TWICE_WITHIN: Duration = Duration::from_secs(1);

/// The options of a step that only its client needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wishes {
    pub(crate) is_quiet: bool,
    /// It fails if it has to wait for other steps longer than this.
    pub(crate) patience: Option<Duration>,
    /// Whether the first process that fails ends the others. Slurm's default is no, gpuvine's yes.
    pub(crate) ends_all: Option<bool>,
    pub(crate) time_limit: Option<Duration>,
}

/// A step with the variables, the directory and the outputs of this process.
pub(crate) fn step_here() -> Result<Step, String> {
    let bytes = |text: std::ffi::OsString| ByteBuf::from(text.into_vec());
    let folder =
        std::env::current_dir().map_err(|error| format!("no current directory: {error}"))?;
    let null = File::open("/dev/null").ok().and_then(identity);
    Ok(Step {
        variables: super::own_variables()
            .map(|(name, value)| (bytes(name), bytes(value)))
            .collect(),
        folder: bytes(folder.into()),
        umask: own_umask(),
        limits: Limits::own(None)?,
        has_input: identity(io::stdin()).is_some_and(|input| Some(input) != null),
        outputs: [identity(io::stdout()), identity(io::stderr())],
        ..Step::default()
    })
}

/// A link to a keeper.
#[derive(Debug)]
pub(crate) struct Connection {
    link: Link<Request>,
    answers: UnboundedReceiver<Result<Answer, String>>,
}

impl Connection {
    pub(crate) fn open(route: Route) -> Self {
        let (send, answers) = super::queue();
        Self { link: link::connect(route, move |answer| drop(send.send(answer))), answers }
    }

    pub(crate) fn send(&self, request: Request) {
        // The next answer says why the link has ended.
        let _ = self.link.sender.send(request);
    }

    /// The next answer. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Answer, String> {
        match self.answers.recv().await.unwrap_or_else(|| Err("it has ended".into())) {
            Ok(Answer::Refused(why)) => Err(why),
            Ok(answer) => Ok(answer),
            Err(why) => Err(format!("cannot reach the job: {why}")),
        }
    }

    pub(crate) async fn ask(&mut self, request: Request) -> Result<Answer, String> {
        self.send(request);
        self.next().await
    }

    /// Waits until the keeper has got everything, but not for long.
    pub(crate) async fn close(self) {
        drop(self.link.sender);
        let _ = timeout(Duration::from_secs(5), self.link.task).await;
    }

    /// Runs a step to its end. Returns its exit code.
    pub(crate) async fn run(&mut self, step: Step, wishes: Wishes) -> Result<u8, String> {
        let (has_input, appends, is_plain) = (step.has_input, step.appends, step.is_plain);
        let (is_unbuffered, has_labels) = (step.is_unbuffered, step.has_labels);
        let folder = std::path::PathBuf::from(std::ffi::OsString::from_vec(step.folder.to_vec()));
        let patterns = step.is_outside.then(|| step.patterns().map(|it| it.cloned()));
        let mut signals = signals(step.is_outside).map_err(|error| error.to_string())?;
        self.send(Request::Run(Box::new(step)));
        let mut waits_since: Option<Instant> = None;
        let started = loop {
            let left = wishes
                .patience
                .zip(waits_since)
                .map(|(all, since)| all.saturating_sub(since.elapsed()));
            tokio::select! {
                biased;
                answer = self.next() => match answer? {
                    Answer::Started(started) => break started,
                    _ if wishes.patience.is_some() => waits_since = Some(Instant::now()),
                    _ if wishes.is_quiet => {}
                    _ => tell("srun: waits for other steps of the job, which use its GPUs or CPUs"),
                },
                () = sleep(left.unwrap_or_default()), if left.is_some() => {
                    return Err("--immediate: other steps use the job's nodes".into());
                }
                Some((signal, number)) = signals.next() => {
                    if ![Signal::USR1, Signal::USR2].contains(&signal) {
                        return Ok(128 + number as u8);
                    }
                }
            }
        };
        // The node of a job must not choose which files on this machine are written.
        for (pattern, name) in patterns.iter().flatten().zip(&started.files) {
            let pieces = pattern.as_deref().and_then(|it| pieces(it).ok()).unwrap_or_default();
            if let Some(name) = name.as_ref().filter(|name| !is_named_by(&pieces, name)) {
                return Err(format!("the job's node names the file {name}, which you did not"));
            }
        }
        // Signals must arrive also while nobody reads the output.
        let (sender, limit) = (self.link.sender.downgrade(), wishes.time_limit);
        let order = move |order| drop(sender.upgrade().map(|it| it.send(Request::Order(order))));
        let stop = order.clone();
        let mut interrupted = None;
        spawn_local(signals.for_each(move |(signal, number)| {
            let before = (signal == Signal::INT).then(|| interrupted.replace(Instant::now()));
            let is_twice = before.flatten().is_some_and(|at| at.elapsed() < TWICE_WITHIN);
            let kills = is_twice && io::stdin().is_terminal();
            order(Order::Signal(if kills { Signal::KILL.as_raw() } else { number }));
            std::future::ready(())
        }));
        if let Some(limit) = limit {
            spawn_local(async move {
                sleep(limit).await;
                tell("srun: error: the step has reached its time limit");
                stop(Order::Stop(kill_wait()));
            });
        }
        started.warnings.iter().for_each(|warning| tell(&format!("srun: warning: {warning}")));
        let mut printer = Printer::new(&started.files, &folder, appends)?;
        let count = started.nodes.len();
        printer.label = has_labels.then(|| Printer::label_width(count));
        printer.waits_for_lines = has_labels || count > 1 && !is_unbuffered;
        let follower =
            Follower { ends_all: wishes.ends_all.unwrap_or(!started.is_slurm), is_plain, started };
        match follower.follow(self, printer, has_input).await {
            // As for any program: `srun ... | head`
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                Ok(128 + Signal::PIPE.as_raw() as u8)
            }
            ended => ended.map_err(|error| error.to_string()),
        }
    }
}

/// The signals that arrive, with their numbers on the nodes. With `obeys_nohup`, one that was
/// ignored when this program started stays so.
fn signals(obeys_nohup: bool) -> io::Result<impl futures::Stream<Item = (Signal, i32)> + Unpin> {
    let one = |which: (Signal, i32)| {
        let next = move |mut it: tokio::signal::unix::Signal| async move {
            it.recv().await.map(|()| (which, it))
        };
        Ok(unfold(signal(SignalKind::from_raw(which.0.as_raw()))?, next).boxed_local())
    };
    let ignored = if obeys_nohup { crate::signals::ignored() } else { 0 };
    let handled = PASSED_ON.into_iter().filter(|it| ignored >> (it.0.as_raw() - 1) & 1 == 0);
    Ok(select_all(handled.map(one).collect::<io::Result<Vec<_>>>()?))
}

/// Seconds between SIGTERM and SIGKILL.
fn kill_wait() -> u64 {
    std::env::var("SRUN_KILL_WAIT").ok().and_then(|secs| secs.parse().ok()).unwrap_or(GRACE_SECS)
}

/// Whether a pattern can give this name of a file. No value leads to another folder or hides a
/// file.
fn is_named_by(pattern: &[Piece], name: &str) -> bool {
    let mut rests = BTreeSet::from([name]);
    for piece in pattern {
        rests = match *piece {
            Piece::Text(text) => rests.iter().filter_map(|it| it.strip_prefix(text)).collect(),
            Piece::Value { letter, .. } => {
                let is_text = "ux".contains(letter);
                let fits = |it: char| it != '/' && (is_text || it == '.' || it.is_ascii_digit());
                let mut after = BTreeSet::new();
                for rest in rests.iter().filter(|rest| !rest.starts_with('.')) {
                    let value = rest.char_indices().take_while(|it| fits(it.1));
                    after.extend(value.map(|(at, it)| &rest[at + it.len_utf8()..]));
                }
                after
            }
        };
    }
    !pattern.is_empty() && rests.contains("")
}

/// Follows a step that has started.
struct Follower {
    started: Started,
    ends_all: bool,
    is_plain: bool,
}

impl Follower {
    async fn follow(
        self,
        keeper: &mut Connection,
        mut printer: Printer,
        mut has_input: bool,
    ) -> io::Result<u8> {
        let mut left = self.started.ranks();
        // The nodes that have not taken the last piece of input.
        let mut behind = BTreeSet::new();
        let stdin = io::stdin().as_fd().try_clone_to_owned()?;
        let mut stdin = tokio::fs::File::from_std(stdin.into());
        let mut buffer = vec![0; 32 * 1024];
        let mut code = 0;
        while !left.is_empty() {
            let answer = tokio::select! {
                answer = keeper.next() => answer.map_err(io::Error::other)?,
                read = stdin.read(&mut buffer), if has_input && behind.is_empty() => {
                    let len = read.unwrap_or(0);
                    has_input = len > 0;
                    behind = left.values().copied().collect();
                    let piece = has_input.then(|| Order::Input(ByteBuf::from(&buffer[..len])));
                    keeper.send(Request::Order(piece.unwrap_or(Order::InputEnd)));
                    continue;
                }
            };
            match answer {
                Answer::Report(_, rank, Report::Output(task, output, bytes)) => {
                    printer.print(task, output, &bytes).await?;
                    keeper.send(Request::Order(Order::Taken(rank, bytes.len() as u32)));
                }
                Answer::Report(_, rank, Report::InputTaken) => _ = behind.remove(&rank),
                Answer::Report(_, _, Report::Exited(task, status)) => {
                    printer.finish(task).await?;
                    left.remove(&task);
                    behind.retain(|rank| left.values().any(|it| it == rank));
                    code = self.on_exit(task, status, code, keeper);
                }
                _ => {}
            }
        }
        Ok(u8::try_from(code).unwrap_or(1))
    }

    /// Returns the exit code of the step so far: for Slurm the highest, otherwise the first.
    fn on_exit(&self, task: u32, status: ExitStatus, code: i32, keeper: &Connection) -> i32 {
        if status == ExitStatus::SUCCESS {
            return code;
        }
        if self.ends_all && code == 0 {
            keeper.send(Request::Order(Order::Stop(kill_wait())));
        }
        let first = if code == 0 { status.exit_code() } else { code };
        if self.is_plain || !self.started.is_slurm && !self.started.is_batch {
            return first;
        }
        let how = match status {
            ExitStatus::Signal(2) => "Interrupt".into(),
            ExitStatus::Signal(6) => "Aborted".into(),
            ExitStatus::Signal(9) => "Killed".into(),
            ExitStatus::Signal(11) => "Segmentation fault".into(),
            ExitStatus::Signal(15) => "Terminated".into(),
            ExitStatus::Signal(other) => format!("Killed by signal {other}"),
            other => format!("Exited with exit code {}", other.exit_code()),
        };
        let node = self.started.nodes.get(task as usize).map_or("", |it| &it.1);
        tell(&format!("srun: error: {node}: task {task}: {how}"));
        if self.started.is_slurm { code.max(status.exit_code()) } else { first }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_cannot_name_another_file_than_the_pattern_does() {
        let fits = |pattern, name| is_named_by(&pieces(pattern).unwrap(), name);
        assert!(fits("logs/%x-%J.out", "logs/a-b.py-12.0.out") && fits("all.txt", "all.txt"));
        for (pattern, name) in
            [("", ""), ("", "a"), ("a", "/a"), ("%j", "Makefile"), ("%x", ".bashrc"), ("%x", "a/b")]
        {
            assert!(!fits(pattern, name), "{pattern} gives {name}");
        }
    }
}
