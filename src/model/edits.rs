//! What a user's client and the node of a running task say to each other about edits.
//!
//! The messages travel on the stream of [`folder`](super::folder), one request on each. The node
//! remembers the *common version* of each path: the last one that the user's machine and the job
//! have agreed on. The client offers what differs from it, and the node decides for each path.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::files::FileHash;
use super::time::WallTime;

/// Most paths in one message.
pub(crate) const PAGE: usize = 500;

/// What is at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Version {
    /// Its content and its permissions.
    File(FileHash, u32),
    /// The hash of its target.
    Link(FileHash),
    Folder,
}

impl Version {
    /// The same without permissions, which a umask may have changed.
    pub(crate) const fn content(self) -> Self {
        match self {
            Self::File(hash, _) => Self::File(hash, 0),
            other => other,
        }
    }
}

/// Why a node refuses edits for a task that has ended. Released nodes use the same words.
pub(crate) const NOT_RUNNING: &str = "the job does not run";

/// From a client. Nodes of 0.2 close the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EditRequest {
    /// The node answers with [`EditAnswer::Project`]. [`EditAnswer::Common`] comes before that,
    /// unless the client has the common versions with this tag.
    DescribeProject { tag: Option<u64> },
    /// After [`EditAnswer::Ready`], the node asks for at most so many bytes of the manifest, with
    /// the messages of [`transfer`](super::transfer). [`EditAnswer::Applied`] follows.
    ApplyEdits { manifest: FileHash, bytes_max: u64 },
    /// The node answers with [`EditAnswer::Results`] until one of those is empty.
    ListResults,
}

/// From the node of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EditAnswer {
    /// One page of the common versions.
    Common(Vec<(ByteBuf, Version)>),
    Project(ProjectState),
    /// Some fingerprints of the task's results, which the user's machine may have downloaded.
    Results(ByteBuf),
    Ready,
    Applied(Applied),
    /// Has the encoding of [`FromFolder::Refused`](super::folder::FromFolder::Refused).
    Refused {
        why: String,
    },
}

/// The project of a running task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProjectState {
    /// Changes whenever a common version does.
    pub(crate) tag: u64,
    /// The path of the project on the machine that has submitted the job.
    pub(crate) root: ByteBuf,
    /// The folder in which the command has started.
    pub(crate) start: ByteBuf,
    /// The patterns of `--out`.
    pub(crate) results: Vec<String>,
    /// The places of data, shared paths and packages, which take no edits.
    pub(crate) places: Vec<ByteBuf>,
    /// When the first and the last edit were applied.
    pub(crate) edited: Option<(WallTime, WallTime)>,
}

/// What has become of offered edits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// The [`ProjectState::tag`] before and after them.
    pub(crate) tags: (u64, u64),
    /// How many files and links were written, and their bytes.
    pub(crate) written: usize,
    pub(crate) bytes: u64,
    pub(crate) deleted: usize,
    /// The first [`PAGE`] of the paths that were left as they are.
    pub(crate) skipped: Vec<(ByteBuf, Skipped)>,
    /// See [`ProjectState::edited`].
    pub(crate) edited: Option<(WallTime, WallTime)>,
}

/// Why an edit was not applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Skipped {
    /// The job has changed the file, too.
    Conflict,
    /// The user has deleted a file that the job has written.
    NotDeleted,
    /// It has so many bytes, which exceed the limit.
    TooLarge(u64),
    /// The file has changed on one of the two machines during the transfer.
    Changing,
    /// A rule has ignored it before. Only the client says this.
    WasIgnored,
    /// The stored ignore rules are lost, so one of them may have covered it. The client says this.
    RulesLost,
    /// The node could not write it.
    Failed(String),
}
