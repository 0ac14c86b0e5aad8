//! Where the results of a job go: the files that it creates or changes and its user wants back.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::backoff::Backoff;
use super::cbor::is_default;
use super::files::FileHash;
use super::time::{Duration, WallTime};

/// When to get new results while the job runs.
const GET_AGAIN: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));

/// Reading all results takes at most one part in so many of the node's time.
const SHARE: u32 = 20;

/// The time that it took may include a night in which the laptop was asleep.
const PAUSE_MAX: Duration = Duration::from_hours(1);

/// A job without results brings its new files only if it has written no more bytes and files.
/// Stored deliveries of new files are recognized by this number of bytes.
#[cfg(feature = "daemon")]
pub(crate) const NEW_BYTES_MAX: u64 = 2_000_000_000;
#[cfg(feature = "daemon")]
pub(crate) const NEW_FILES_MAX: usize = 10_000;

/// How long to wait after the results of a running job were fetched so often, if the last time has
/// taken so long.
pub fn pause_after(tries: u32, taken: Duration) -> Duration {
    GET_AGAIN.wait(tries).max((taken * SHARE).min(PAUSE_MAX))
}

/// The part of a pattern before the first name with a wildcard.
#[cfg(feature = "daemon")]
pub(crate) fn literal(pattern: &str) -> &str {
    let Some(wildcard) = pattern.find(['*', '?', '[', '{', '\\']) else { return pattern };
    pattern[..wildcard].rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Whether a pattern may mean a path, or something in it. Wildcards count as matching.
#[cfg(feature = "daemon")]
pub(crate) fn may_match(patterns: &[String], path: &[u8]) -> bool {
    use super::files::is_in_or_at;

    let mut starts = patterns.iter().map(|pattern| literal(pattern).as_bytes());
    starts.any(|start| is_in_or_at(path, start) || is_in_or_at(start, path))
}

/// Which files of a task a client wants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Wanted {
    /// The folder that they are in.
    pub folder: ByteBuf,
    /// Their paths in it, with wildcards as in a shell. A folder means all that is in it, and an
    /// empty pattern everything.
    pub patterns: Vec<String>,
    /// Whether to leave out the files that the task was given and has not changed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub changed: bool,
    /// The size of the client's disk. Files that are larger are not even read.
    pub bytes_max: u64,
}

/// Results that the next attempt of a job gets from the one before, as part of its
/// [`TaskSpec`](super::task::TaskSpec): the checkpoints of a training run, for example.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Carried {
    /// Which files.
    pub wanted: Wanted,
    /// Names the manifest of those that a home has got last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest: Option<FileHash>,
    /// The manifest that a home had got before. It replaces the latest one if that is damaged, or
    /// was lost with its home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<FileHash>,
}

/// What a home has learned about the files of a job. It goes into the job's details.
#[cfg(feature = "daemon")]
#[derive(Clone, Copy, Debug)]
pub(crate) enum FilesNote {
    CopiedInputs(FileHash),
    LostUnnamed,
}

/// Which files of a job its user wants, and where they go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Results {
    /// The folder on the user's machine that corresponds to the topmost one of the job.
    pub root: PathBuf,
    /// The files.
    pub wanted: Wanted,
    /// The same as the user has written them.
    pub named: Vec<String>,
    /// When the job was submitted, in seconds and nanoseconds by the clock of the file system.
    /// Daemons before 0.5 replace no file that was changed later. Later daemons compare hashes.
    pub since: (i64, i64),
    /// Whether files were sent with the job. Only then do elements of an array share folders.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_project: bool,
    /// Files and folders that were here and that the job has not got, for daemons before 0.5.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsent: Vec<ByteBuf>,
}

#[cfg(feature = "daemon")]
impl Results {
    /// The new files of a job without results. The job starts in this `folder` of its project.
    pub(crate) fn of_new_files(root: PathBuf, folder: &[u8]) -> Self {
        let up = vec![".."; super::files::ancestors(folder).count()].join("/");
        let wanted = Wanted {
            folder: ByteBuf::from(up),
            patterns: vec![String::new()],
            changed: true,
            bytes_max: NEW_BYTES_MAX,
        };
        Self { root, wanted, unsent: vec![ByteBuf::new()], ..Self::default() }
    }

    /// Whether these come from [`Self::of_new_files`].
    pub(crate) fn are_new_files(&self) -> bool {
        self.named.is_empty() && self.wanted.bytes_max == NEW_BYTES_MAX
    }
}

/// What a node remembers about the results of a detached job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The user who gets them.
    pub uid: u32,
    /// What they are.
    pub results: Results,
    /// How far that is.
    pub state: DeliveryState,
    /// When that has changed.
    pub at: WallTime,
}

/// Where the results of a job are.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state", content = "told")]
pub enum DeliveryState {
    /// On the node of the job, until it has ended.
    Coming,
    /// Still there: they could not be fetched, which is tried again. Why, for the user.
    Late(String),
    /// In the user's folder. What has arrived, for the user.
    Arrived(String),
    /// Like [`Self::Arrived`], without files that could not be copied. Which, for the user.
    Partial(String),
    /// They will not come. Why, for the user.
    Failed(String),
}

impl DeliveryState {
    /// Whether nothing more will happen.
    pub const fn is_final(&self) -> bool {
        matches!(self, Self::Arrived(_) | Self::Partial(_) | Self::Failed(_))
    }
}
