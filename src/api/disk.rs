//! What takes room on the disks of the nodes, and what users have yet to get from there.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::JobView;
use super::mesh::SilentNode;
use crate::model::results::Wanted;

/// `GET /v1/disk`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(crate) struct DiskQuery {
    /// Only this node: a name or id.
    pub(crate) node: Option<String>,
    /// Only this job, with its tasks: an id, the start of one, or a number.
    pub(crate) job: Option<String>,
    /// Only what belongs to this user.
    pub(crate) user: Option<String>,
    /// Only what belongs to the user who asks.
    pub(crate) own: bool,
    /// Only ended jobs, on the nodes that answer at once.
    pub(crate) brief: bool,
}

/// The answer to [`DiskQuery`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Disks {
    pub(crate) nodes: Vec<NodeDisk>,
    pub(crate) silent: Vec<SilentNode>,
}

/// The disk with the state folder of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct NodeDisk {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) size_bytes: u64,
    pub(crate) free_bytes: u64,
    /// Whether the node gives up files to make room.
    pub(crate) is_short: bool,
    /// Whether other servers are copying results of this drained node for waiting jobs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_being_copied: bool,
    /// Undelivered results first, then the largest.
    pub(crate) items: Vec<DiskItem>,
    /// How many more there are.
    pub(crate) unlisted: usize,
}

/// What a job has left on a node, or a folder that a user's jobs share.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct DiskItem {
    pub(crate) kind: DiskKind,
    /// The id of the job, or the name of the folder.
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) owner: String,
    pub(crate) is_yours: bool,
    pub(crate) bytes: u64,
    pub(crate) ended: Option<String>,
    /// When the node removes an only copy. Results have an end only if its operator has set one.
    pub(crate) expires: Option<String>,
    /// Whether a job that has not ended will start with these files.
    pub(crate) is_needed: bool,
    /// Whether the machine that asks is fetching the results.
    pub(crate) is_coming: bool,
    /// The ended tasks with files, for the job's user who has asked for this job.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) tasks: Vec<DiskTask>,
}

/// What a [`DiskItem`] is. A job has the first kind that applies to one of its tasks.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DiskKind {
    Running,
    /// Files that `--out` has named, and that their user has not got.
    Undelivered,
    /// Files of a job without `--out`.
    Unnamed,
    /// Output of a detached job that its user has not read.
    Unread,
    Delivered,
    Home,
    /// Packages, images, data and copies of projects.
    #[default]
    Cache,
}

impl DiskItem {
    /// Whether `gpuvine clean` removes it only with its user's consent.
    pub(crate) fn needs_consent(&self) -> bool {
        self.kind.is_only_copy() || self.is_needed
    }
}

impl DiskKind {
    /// Whether the node may have the only copy.
    pub(crate) fn is_only_copy(self) -> bool {
        !matches!(self, Self::Delivered | Self::Cache)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct DiskTask {
    pub(crate) task: String,
    pub(crate) ended: String,
    /// Its results, if its job has named some.
    #[schema(value_type = Option<Object>)]
    pub(crate) wanted: Option<Wanted>,
    /// Whether it has run elements of an array, and whether each has a folder of its own.
    pub(crate) is_batch: bool,
    pub(crate) has_element_folders: bool,
    /// The path of its project on the user's machine, and the way there from where it has started.
    pub(crate) project: String,
    pub(crate) way_up: String,
}

/// `POST /v1/disk/clean`: removes items of one node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Clean {
    pub(crate) node: String,
    pub(crate) ids: Vec<String>,
    /// Whether only copies are removed, too.
    #[serde(default)]
    pub(crate) only_copies: bool,
}

/// The answer to [`Clean`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Cleaned {
    pub(crate) freed_bytes: u64,
    /// The other users who have lost files.
    pub(crate) of_others: Vec<String>,
}

/// `POST /v1/disk/delivered`: the user has got results or output, so the nodes may remove them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Delivered {
    /// Ids of jobs, or the `batch` of elements.
    pub(crate) ids: Vec<String>,
    /// The id of the node that has them; `None` for all nodes.
    #[serde(default)]
    pub(crate) node: Option<String>,
    /// Whether this is about the output instead of the results.
    #[serde(default)]
    pub(crate) output: bool,
    /// Whether the user has also got the files that `--out` has not named.
    #[serde(default)]
    pub(crate) all: bool,
    /// Whether some of the results were not downloaded, so that the nodes have their only copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_kept: bool,
}

impl Delivered {
    /// For the results of a whole job. `None` unless the job has run and ended.
    pub(crate) fn of(job: &JobView) -> Option<Self> {
        let has_one_node = job.earlier.is_empty() && job.gang.is_none() && job.array.is_none();
        let node = if has_one_node { job.node.clone() } else { None };
        (job.state.is_ended() && job.batch.is_none() && (node.is_some() || !has_one_node))
            .then(|| Self { ids: vec![job.id.clone()], node, ..Self::default() })
    }
}

/// `/v1/jobs/{job}/follower`: the process that writes the output of a detached job to files. The
/// daemon starts another one if it is gone.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct OutputFollower {
    /// `None` while it is being started.
    pub(crate) pid: Option<u32>,
    pub(crate) directory: String,
    pub(crate) output: Option<String>,
    pub(crate) error: Option<String>,
    pub(crate) appends: bool,
    pub(crate) umask: u32,
}
