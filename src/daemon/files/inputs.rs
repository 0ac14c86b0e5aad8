//! What a task gets from other jobs: their results, and the paths that it shares with them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Files, refuse};
use crate::content::{CopyOwner, DUCKDB_LOG, Inherited, with_results};
use crate::daemon::executor::metrics::MetricsRequest;
use crate::model::files::{
    Entry, FileHash, JobFiles, Kind, Manifest, ancestors, database_of, is_in_or_at, split,
};
use crate::model::grant::Refusal;
use crate::model::id::{Attempt, JobId};
use crate::model::pipeline::{Plan, SharedPath, overlap};
use crate::model::signed::Signed;
use crate::model::stream::Offer;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::runtime::{SharedPathFolder, SharedPathMount, TaskFiles};
use crate::spawn;

/// How long the inputs of a job are remembered for its next task.
const REMEMBERED_FOR: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Default)]
pub(crate) struct Inputs {
    pub(crate) inherited: Arc<Inherited>,
    /// What the user has to know about them.
    pub(crate) notices: Vec<String>,
    pub(crate) shared: Vec<SharedPath>,
    /// The lent files of a job that must be able to continue without their node.
    pub(crate) backed_up: Vec<Vec<u8>>,
    /// Whether the node of an earlier job has not given what that job has written.
    pub(crate) lacks_some: bool,
}

pub(super) type Remembered = Arc<Mutex<HashMap<FileHash, Inputs>>>;

/// The first message of a stream for files, from the executor or the home of a job with a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ToStage {
    /// Answered by the job's `Whereabouts`, if the node has the record of its end.
    Locate(JobId),
    /// Answered like a request for the task's results.
    Results(Signed<Plan>, TaskId),
    /// All stages and shared paths that the unended jobs of the sender need. Nothing answers.
    Renew(BTreeSet<JobId>),
    /// The node is reserved for this task, and may install its packages until the stream is closed.
    Install(Box<Offer>),
    /// Answered by the `Refusal` that this offer would get, if any. Nothing is started.
    Preflight(Box<Offer>),
    /// From the submitter of a job to its home. A request of `model/edits.rs` follows. The attempt
    /// has got the edits already. Without one, the job has to be waiting.
    Edits(JobId, Option<Attempt>),
    /// From another node of a job, which wants to try connections to these addresses of this node.
    /// They are text, because serde cannot read a binary `IpAddr` inside of an untagged enum.
    TryPorts(Vec<String>),
    /// From the home of a task that has ended on this temporary node, with the task's secret.
    Move(TaskId, u64, MoveStep),
    /// From the node of a task to its home. Answered by the manifest of the home's copy of the
    /// task's inputs, if it has one.
    CopiedInputs(TaskId),
    /// From the home of a running task, with its secret: its user may miss its output, so the node
    /// keeps that as it does for a detached job. Nothing answers.
    KeepOutput(TaskId, u64),
    /// From a home to a drained node, every second: the home copies results of that node for a
    /// waiting job, or will do so when the jobs before that one have ended. Nothing answers.
    Copying,
    Metrics(MetricsRequest),
}

/// The steps in which an ended task moves to its home, each on a stream of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MoveStep {
    /// Answered by the task's record, or by why it cannot move.
    Begin,
    /// Answered like a request for results. The home has so many bytes of room.
    Work(u64),
    /// The same for the task's output, and the daemon's own files about it.
    Records,
    /// The home has stored all of it.
    Done,
    /// Like [`Self::Work`], for a second move after the results are safe: all files, or none.
    Rest(u64),
}

/// The shared paths of one task.
pub(crate) struct Sharing<'a> {
    pub(crate) paths: &'a [SharedPath],
    pub(crate) user: &'a str,
    /// The path of the project on the user's machine.
    pub(crate) root: &'a [u8],
    pub(crate) tasks: &'a TaskFiles,
    pub(crate) is_isolated: bool,
}

impl Sharing<'_> {
    pub(crate) fn live(&self) -> Vec<SharedPathMount> {
        let live = |it: &SharedPath| SharedPathMount {
            id: it.id,
            path: it.path.clone(),
            is_mounted: it.is_folder && self.is_isolated,
        };
        self.paths.iter().map(live).collect()
    }
}

impl Files {
    /// Collects the inputs with this key, unless another task has just done that.
    pub(crate) async fn inputs_once(
        &self,
        key: FileHash,
        collect: impl Future<Output = Result<Inputs, Refusal>>,
    ) -> Result<Inputs, Refusal> {
        let _place = self.preparing.part(&format!("inputs {key}"), 1).take().await;
        if let Some(known) = self.inputs.lock().get(&key) {
            return Ok(known.clone());
        }
        let inputs = collect.await?;
        self.inputs.lock().insert(key, inputs.clone());
        let remembered = Arc::clone(&self.inputs);
        spawn::task(async move {
            tokio::time::sleep(REMEMBERED_FOR).await;
            remembered.lock().remove(&key);
        });
        Ok(inputs)
    }

    /// The files of a job with the results of earlier ones, and with a place for each shared path.
    pub(super) async fn with_inputs(
        &self,
        (files, mut manifest): (&JobFiles, Arc<Manifest>),
        (places, sharing): (&[super::DataPlace], &Sharing<'_>),
        owner: &CopyOwner,
    ) -> Result<Arc<Manifest>, Refusal> {
        if owner.inherited.changes != Manifest::default() {
            manifest = with_results(&manifest, &owner.inherited.changes).into();
        }
        for (shared, live) in sharing.paths.iter().zip(sharing.live()) {
            let SharedPath { path, node_name, .. } = shared;
            if shared.node != self.me {
                return Err(refuse(format!("{path} is on another node, named {node_name}"), false));
            }
            if places.iter().any(|data| overlap(&data.at, path.as_bytes())) {
                return Err(refuse(format!("{path} cannot be both data and shared"), false));
            }
            let link = live.project(&sharing.tasks.root).join(path).into_os_string().into_vec();
            let place = if live.is_mounted { Kind::Folder } else { Kind::Link(link.into()) };
            let [inside, outside] = divide(&manifest, shared, place);
            let begun = self.begin_shared((files, inside), shared, sharing, owner).await;
            if !begun.map_err(|error| refuse(format!("cannot keep {path}: {error}"), true))? {
                let how =
                    "to start again from your copy, end the jobs that share it and submit anew";
                return Err(refuse(
                    format!("{node_name} has removed the shared {path}; {how}"),
                    false,
                ));
            }
            manifest = outside.into();
        }
        Ok(manifest)
    }

    /// Creates the folder of a shared path with these files, unless an earlier task has. Returns
    /// false if the folder was removed: these files would silently take the place of newer ones.
    async fn begin_shared(
        &self,
        (files, first): (&JobFiles, Manifest),
        shared: &SharedPath,
        Sharing { user, tasks, root, .. }: &Sharing<'_>,
        owner: &CopyOwner,
    ) -> anyhow::Result<bool> {
        let name = shared.task().to_string();
        let _place = self.preparing.part(&name, 1).take().await;
        if let Some(live) = tasks.live(shared.id).await? {
            anyhow::ensure!(live.user == *user && live.shared == *shared, "its id is taken");
            tasks.disk.run(move || live.renew()).await?;
            return Ok(true);
        }
        if tasks.has_shared(shared.id).await? {
            return Ok(false);
        }
        // No spare copies are in an empty path, but the list of the copies gets their hashes.
        let owner = CopyOwner { spare: Some(PathBuf::new()), ..owner.clone() };
        let account = owner.account.clone();
        let top = JobFiles { manifest: files.manifest, folder: Default::default() };
        let mut copies = self.store.copy(&top, first.into(), None, name, owner).await?;
        copies.seen_at = root.to_vec().into();
        let live = SharedPathFolder {
            path: tasks.shared_path_folder(shared.id),
            user: (*user).into(),
            shared: shared.clone(),
        };
        tasks.disk.run(move || live.create(copies, account.as_ref())).await?;
        tasks.note_shared(shared.id).await?;
        Ok(true)
    }
}

/// The files of a shared path, and the others with this `place` for it. In both, the way to it
/// has only folders, so that no link redirects a mount.
fn divide(all: &Manifest, shared: &SharedPath, place: Kind) -> [Manifest; 2] {
    let path = shared.path.as_bytes();
    let is_log = |it: &[u8]| {
        database_of(it).or_else(|| it.strip_suffix(DUCKDB_LOG.as_bytes())) == Some(path)
    };
    let is_inside = |it: &[u8]| is_in_or_at(it, path) || !shared.is_folder && is_log(it);
    let entries = all.entries.iter().map(|entry| (entry.path.as_slice(), entry.clone()));
    let (mut inside, mut outside): (BTreeMap<_, _>, _) = entries.partition(|it| is_inside(it.0));
    let first = if shared.is_folder { path } else { split(path).0 };
    for at in ancestors(first) {
        let known = all.find(at).filter(|it| it.kind == Kind::Folder).cloned();
        let folder = known.unwrap_or_else(|| Entry::new(at, Kind::Folder));
        inside.insert(at, folder.clone());
        outside.insert(at, folder);
    }
    outside.insert(path, Entry::new(path, place));
    [inside, outside].map(|entries| entries.into_values().collect::<Vec<_>>().into())
}
