//! What a node that needs the files of a job and one that has them say to each other.

use serde::{Deserialize, Serialize};

use super::files::FileHash;
use super::folder::FolderOf;
use super::id::{JobId, NodeId};
use super::signed::{Signable, Signed};
use super::task::TaskId;

/// A home allows a node to get data from others to which the home has sent it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// Names the manifest of the data.
    pub manifest: FileHash,
    /// The node that may get it.
    pub node: NodeId,
}

impl Signable for Permit {
    const CONTEXT: &'static [u8] = b"gpuvine/permit/1\0";
}

/// From a node that fetches files to one that has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToSource {
    /// First message: the files of this job, whose record the sender stores.
    ForJob(JobId),
    /// First message: the files of the job of this task, which the sender runs.
    ForTask(TaskId),
    /// First message: like [`Self::ForJob`], the results that the next attempt gets.
    CarriedForJob(JobId),
    /// First message: like [`Self::ForTask`], the results of the attempt before.
    CarriedForTask(TaskId),
    /// First message: like [`Self::CarriedForTask`], the results that the home had got before.
    CarriedBeforeForTask(TaskId),
    /// First message: like [`Self::ForTask`], the data with this manifest that the task reads.
    DataForTask(TaskId, FileHash),
    /// First message: like [`Self::ForJob`], the data with this manifest. The sender is about to
    /// become the job's home.
    DataForJob(JobId, FileHash),
    /// First message: may the sender get that data from others? [`ToFetcher::Permit`] answers.
    PermitForTask(TaskId, FileHash),
    /// First message: like [`Self::PermitForTask`], but the home also names the nodes that have
    /// just got the data. [`ToFetcher::Sources`] or [`ToFetcher::Later`] answers.
    SourcesForTask(TaskId, FileHash),
    /// First message, from a home: this task will probably run on the other node, which may get the
    /// data with these manifests already. Nothing answers.
    Expect(TaskId, Vec<FileHash>),
    /// First message, to one of those others: the data of this permit.
    Permitted(Signed<Permit>),
    /// First message, from the home of a job whose record the other node stores: get these results
    /// from me. The other node then asks for them.
    Carry {
        /// The job.
        job: JobId,
        /// Names their manifest.
        manifest: FileHash,
    },
    /// First message: the files in the folder of a task of the sender's job. The messages of
    /// [`folder`](super::folder) follow.
    InTask(FolderOf),
    /// Send the manifest with this hash. [`ToFetcher::Sending`] answers.
    Manifest(FileHash),
    /// Send the contents of these entries of the manifest, one after the other.
    /// [`ToFetcher::Sending`] answers.
    Contents {
        /// Ranges of entries: the first one, and how many.
        entries: Vec<(u32, u32)>,
        /// How many bytes of the first one have arrived before.
        skip: u64,
        /// Names the chunks of an earlier version, if only one entry is wanted. The answer may then
        /// come in several parts, and [`ToFetcher::Known`] replaces those that are among these
        /// chunks.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        known: Vec<u64>,
    },
    /// The content of this entry does not match its hash.
    Changed(u32),
    /// From a daemon to its user, who has offered to lend the files: it keeps no copy. The requests
    /// of a node that needs them may follow at any time.
    Borrowed,
    /// All files have arrived.
    Done,
    /// They cannot be stored.
    Failed {
        /// Why, for the user.
        why: String,
    },
}

/// The answers to [`ToSource`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToFetcher {
    /// So many bytes follow.
    Sending(u64),
    /// The next bytes are those of the chunk with this name.
    Known(u64),
    /// See [`ToSource::PermitForTask`].
    Permit(Signed<Permit>),
    /// Get the data from these nodes, or else from the home.
    Sources(Signed<Permit>, Vec<NodeId>),
    /// Another node is getting the data from the home. Ask again.
    Later,
    /// The files are not here, or not for the sender.
    Refused {
        /// Why, for the user.
        why: String,
    },
}
