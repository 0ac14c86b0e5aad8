//! Runs the elements of an array that one task has, one after the other.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::child::Child;
use super::output_pipes::Drain;
use super::running::Running;
use super::{Signals, Supervisor};
use crate::clock;
use crate::model::array::{BATCH_TIME, Batch, ElementEnd, LONG_BATCH_MIN};
use crate::model::compat::task::ResultFiles;
use crate::model::stream::{LastElement, Offsets};
use crate::model::task::Outcome;
use crate::model::text::printable_bytes;
use crate::model::time::{Duration, Instant};
use crate::runtime::storage::deletions::Deletions;
use crate::runtime::storage::overwrites::{Overwrites, Verdict};
use crate::runtime::storage::task_folders::WORK;
use crate::runtime::storage::task_state::SPARE;

/// How far a batch is.
#[derive(Default)]
pub(super) struct Elements {
    ended: Vec<ElementEnd>,
    /// Whether the running element was told to stop, so that its exit code 0 is no success.
    pub(super) is_interrupted: bool,
    /// No further element is started after this. Set until the daemon was told.
    pub(super) until: Option<Instant>,
    /// What the daemon was told then.
    pub(super) last: Option<LastElement>,
    /// The private folder of the last element that has ended, if it is as good as new.
    empty: Option<PathBuf>,
}

impl Elements {
    /// Which element is running, if it is time to tell that no further one is started.
    pub(super) fn take_last(&mut self, now: Instant) -> Option<LastElement> {
        self.until.take_if(|until| *until <= now)?;
        let output = self.ended.last().map(|it| Offsets { stdout: it.stdout, stderr: it.stderr });
        let (ended, output) = (self.ended.len() as u32, output.unwrap_or_default());
        self.last = Some(LastElement { ended, output });
        self.last
    }
}

impl Supervisor<'_> {
    /// Follows the first element, which was started together with the task, and then runs the
    /// others.
    pub(super) fn run_batch(&mut self, batch: &Batch, signals: &Signals) -> io::Result<Outcome> {
        let is_long = batch.count >= LONG_BATCH_MIN && self.start.command.has_long_batches();
        let until = clock::now() + BATCH_TIME * if is_long { 4 } else { 1 };
        self.elements.until = (batch.count > 1).then_some(until);
        let mut deletions = self.shared_deletions();
        let mut overwrites = None;
        if let Some(results) = self.start.command.options().results
            && let Some(mut own) = Deletions::open(".".into())
        {
            if let ResultFiles::Named(wanted) = results {
                own.limit_to(&wanted.patterns);
                if batch.count > 1 {
                    overwrites = Overwrites::open(".".into(), wanted.patterns);
                }
            }
            deletions.push(own);
        }
        for index in batch.iter() {
            if !self.elements.ended.is_empty() && !self.start_element(index, until) {
                break;
            }
            let mut outcome = self.watch(signals)?;
            if self.elements.is_interrupted && outcome.exit_code() == 0 {
                outcome = Outcome::Signaled { signal: rustix::process::Signal::TERM.as_raw() };
            }
            if outcome.node_problem().is_some() {
                // The element goes to another node, and the rest with it.
                match self.elements.ended.is_empty() {
                    true => return Ok(outcome),
                    false => break,
                }
            }
            deletions.iter_mut().for_each(|it| it.note_end(outcome.exit_code() == 0));
            self.elements.empty = Some(folder_of(index)).filter(|folder| is_like_new(folder));
            self.outputs.iter_mut().for_each(Drain::read_rest);
            let may_continue = overwrites.as_mut().is_none_or(|all| self.may_continue(all, index));
            let Offsets { stdout, stderr } = self.totals();
            self.elements.ended.push(ElementEnd { status: (&outcome).into(), stdout, stderr });
            if !may_continue {
                break;
            }
        }
        if let Some(folder) = &self.elements.empty {
            // If this fails, it looks like a folder that the element has used.
            let _ = fs::rename(folder, SPARE);
        }
        Ok(Outcome::Batch { ended: std::mem::take(&mut self.elements.ended) })
    }

    /// Whether the next element may work in the folder in which this one has left its results.
    fn may_continue(&mut self, overwrites: &mut Overwrites, index: u32) -> bool {
        let verdict = overwrites.check(index);
        if let Verdict::Overwritten(path, writer) = &verdict {
            self.outputs[1].append(&format!(
                "gpuvine: this element has changed {} of element {writer}; put the index into the \
                 names of results\n",
                printable_bytes(path)
            ));
        }
        verdict == Verdict::Continue
    }

    /// Starts the next element. Returns false if the task has to end instead: the home then gives
    /// the element to another task.
    fn start_element(&mut self, index: u32, until: Instant) -> bool {
        let now = clock::now();
        // On a full disk, output waits in memory for its readers.
        let is_full = self.outputs.iter().any(|output| output.unsaved.is_full());
        if self.is_stopping || self.terminated_at.is_some() || is_full || now >= until {
            return false;
        }
        if let Some(folder) = self.elements.empty.take() {
            // If this fails, the element gets a new one.
            let _ = fs::rename(folder, folder_of(index));
        }
        self.entered.temporary.empty();
        let Ok(child) = Child::spawn(self.start, Some(index), &mut self.outputs) else {
            return false;
        };
        self.running = Running::new(child, Duration::from_millis(self.start.grace_ms));
        self.timer.restart(&self.start.command, now);
        true
    }
}

/// The private folder of an element.
fn folder_of(index: u32) -> PathBuf {
    Path::new(WORK).join(index.to_string())
}

fn is_like_new(folder: &Path) -> bool {
    let is_empty = fs::read_dir(folder).is_ok_and(|mut found| found.next().is_none());
    is_empty && fs::metadata(folder).is_ok_and(|found| found.mode() & 0o7777 == 0o700)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::ffi::OsStringExt as _;

    use crate::model::array::{Batch, ElementEnd, Tries};
    use crate::model::exit_status::ExitStatus;
    use crate::model::id::{Attempt, JobId};
    use crate::model::task::{Outcome, TaskId, TaskSpec, TimeLimit};
    use crate::model::time::Duration;
    use crate::runtime::{
        Backend as _, Event, ProcessBackend, SUPERVISOR, Start, Task, TaskFiles, supervisor_main,
    };

    /// The daemon starts its own program as the fork server. For these tests that is the test
    /// program, which takes the argument [`SUPERVISOR`] for the name of this test.
    #[test]
    fn __supervisor() {
        let arguments: Vec<_> = std::env::args_os().collect();
        if arguments.get(1).is_some_and(|first| first == SUPERVISOR) {
            let _ = supervisor_main(&arguments[2..]);
        }
    }

    /// A node that runs one batch.
    struct Node {
        files: TaskFiles,
        backend: ProcessBackend,
        _root: tempfile::TempDir,
    }

    const TASK: TaskId = TaskId { job: JobId::from_bits(8), attempt: Attempt(1), rank: 0 };

    impl Node {
        async fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            let files = TaskFiles::open(root.path().join("tasks")).unwrap();
            let backend = ProcessBackend::new(files.clone(), std::env::current_exe().unwrap());
            // As in the daemon, where the system allows it.
            let _ = backend.supervisors.isolate(vec![root.path().to_owned()]).await;
            Self { files, backend, _root: root }
        }

        /// Starts all elements of an array.
        async fn start(&self, indexes: &str, command: TaskSpec) -> Task {
            let indexes = indexes.parse::<crate::model::array::Indexes>().unwrap();
            let count = indexes.len();
            let start = Start {
                folder: self.files.folder(TASK).into_os_string().into_vec().into(),
                command,
                env: vec![(b"PATH".to_vec().into(), b"/usr/bin:/bin".to_vec().into())],
                output_max: 1 << 20,
                grace_ms: 10_000,
                batch: Some(Batch {
                    array: JobId::from_bits(7),
                    indexes,
                    first: 0,
                    count,
                    last_from: None,
                    tries: Tries::default(),
                }),
                ..Start::default()
            };
            self.backend.start(TASK, Vec::new(), start, None).await.unwrap()
        }

        fn output(&self, name: &str) -> String {
            fs::read_to_string(self.files.folder(TASK).join(name)).unwrap()
        }
    }

    fn script(script: &str) -> TaskSpec {
        let args = ["sh", "-c", script].map(|it| it.as_bytes().to_vec().into());
        TaskSpec { args: args.into(), ..TaskSpec::default() }
    }

    /// How the elements of a task end. Nothing else may happen to it.
    async fn end(mut task: Task) -> Vec<ElementEnd> {
        match task.events.next().await {
            Some(Event::Gone(Outcome::Batch { ended }, _)) => ended,
            other => panic!("{other:?}"),
        }
    }

    fn codes(ended: &[ElementEnd]) -> Vec<i32> {
        ended.iter().map(|element| element.status.exit_code()).collect()
    }

    #[tokio::test]
    async fn elements_run_one_after_the_other_each_in_a_folder_of_its_own() {
        let node = Node::new().await;
        let text = "mkdir $TMPDIR/own && ls && echo $SLURM_ARRAY_TASK_ID >&2 && \
                    printf %$(($GPUVINE_ARRAY_INDEX))d 0; \
                    [ $GPUVINE_ARRAY_INDEX = 5 ] && touch result; exit $GPUVINE_ARRAY_INDEX";
        let ended = end(node.start("2-8:3", script(text)).await).await;
        let element =
            |code, stdout, stderr| ElementEnd { status: ExitStatus::Code(code), stdout, stderr };
        assert_eq!(ended, [element(2, 2, 2), element(5, 7, 4), element(8, 15, 6)]);
        assert_eq!((node.output("stdout").len(), node.output("stderr")), (15, "2\n5\n8\n".into()));
        // Only what an element has left there is kept.
        let left = fs::read_dir(node.files.work(TASK)).unwrap().map(|it| it.unwrap().file_name());
        assert_eq!(left.collect::<Vec<_>>(), ["5"]);
    }

    #[tokio::test]
    async fn a_command_that_does_not_exist_fails_once_for_each_element() {
        let node = Node::new().await;
        let command = TaskSpec { args: vec![b"nonesuch".to_vec().into()], ..TaskSpec::default() };
        let ended = end(node.start("0-2", command).await).await;
        assert_eq!(codes(&ended), [127; 3]);
        let message = "gpuvine: nonesuch: command not found\n";
        assert_eq!(node.output("stderr"), message.repeat(3));
        assert_eq!(ended[1].stderr, 2 * message.len() as u64);
    }

    /// Otherwise they would use the GPU together.
    #[tokio::test]
    async fn an_element_starts_when_all_processes_of_the_one_before_have_ended() {
        let node = Node::new().await;
        let text = "[ -e ../left ] && kill -0 $(cat ../left) && exit 9; \
                    sleep 1000 & echo $! > ../left";
        let ended = end(node.start("0-2", script(text)).await).await;
        assert_eq!(codes(&ended), [0; 3]);
    }

    #[tokio::test]
    async fn each_element_has_its_own_time_limit() {
        let node = Node::new().await;
        let limit = Some(TimeLimit { secs: 0, warning: None });
        let command = TaskSpec { time_limit: limit, ..script("exec sleep 1000") };
        assert_eq!(codes(&end(node.start("0-1", command).await).await), [124; 2]);
    }

    #[tokio::test]
    async fn a_batch_that_is_stopped_starts_no_further_element() {
        let node = Node::new().await;
        let mut task = node.start("0-9", script("echo; exec sleep 1000")).await;
        let mut progress = task.events.progress.subscribe();
        let control = task.control.clone();
        let stop = async {
            progress.wait_for(|task| task.written.stdout > 0).await.unwrap();
            control.stop(Duration::from_secs(10)).await.unwrap();
        };
        let (event, ()) = tokio::join!(task.events.next(), stop);
        let Some(Event::Gone(Outcome::Batch { ended }, _)) = event else { panic!("{event:?}") };
        assert_eq!(codes(&ended), [143]);
    }

    /// The home gives the others to other tasks.
    #[tokio::test]
    async fn long_elements_are_not_run_by_one_task() {
        let node = Node::new().await;
        let ended = end(node.start("0-9", script("sleep 1.1")).await).await;
        assert_eq!(codes(&ended), [0]);
    }

    /// A daemon that was killed during a batch finds it again.
    #[tokio::test]
    async fn a_batch_outlives_its_daemon() {
        let node = Node::new().await;
        let text = "while [ ! -e ../go ]; do sleep 0.01; done; echo $GPUVINE_ARRAY_INDEX";
        drop(node.start("0-2", script(text)).await);
        let found = node.files.reconnect(TASK).await.unwrap();
        fs::write(node.files.work(TASK).join("go"), "").unwrap();
        assert_eq!(codes(&end(found).await)[..1], [0]);
        assert!(node.output("stdout").starts_with("0\n"));
    }
}
