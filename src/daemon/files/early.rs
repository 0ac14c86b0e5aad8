//! Gets the data of a waiting job to the node that is reserved for it, so that no GPU waits for it.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Files;
use super::peers::reports;
use crate::clock;
use crate::content::{Fetch, FetchError};
use crate::core::node::snapshot::Snapshot;
use crate::core::policy::{Action, Principal};
use crate::daemon::inbox::Request;
use crate::model::data::DATA_MAX;
use crate::model::files::FileHash;
use crate::model::id::NodeId;
use crate::model::report::NodeState;
use crate::model::task::TaskId;
use crate::model::time::{Duration, Instant};
use crate::model::transfer::ToSource;
use crate::spawn;

/// Most announced tasks of one home that wait for their turn. One at a time gets its data.
const EXPECTED_MAX: usize = 4;

/// Such data may take only one part in so many of the free space: the tasks that run need it more.
const ROOM_SHARE: u64 = 4;

/// How long the store keeps such data beyond its limit, if no task comes for it.
const KEPT_FOR: Duration = Duration::from_hours(24);

/// The data of the task that was announced last, and until when it is kept. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct EarlyData(Arc<Mutex<Vec<(FileHash, Instant)>>>);

impl EarlyData {
    fn replace(&self, data: &[FileHash]) {
        *self.0.lock() = data.iter().map(|data| (*data, clock::now() + KEPT_FOR)).collect();
    }

    /// A task has got this data.
    pub(super) fn forget(&self, data: FileHash) {
        self.0.lock().retain(|(known, _)| *known != data);
    }

    /// The manifests that a sweep of the store must keep.
    pub(super) fn needed(&self) -> Vec<FileHash> {
        let (all, now) = (self.0.lock(), clock::now());
        all.iter().filter(|(_, until)| now < *until).map(|(data, _)| *data).collect()
    }
}

impl Files {
    /// Tells a node that it will probably run a task of this home, which reads this data. If that
    /// is lost, the node gets the data when the task starts.
    pub(crate) fn announce(&self, node: NodeId, task: TaskId, data: Vec<FileHash>) {
        let this = self.clone();
        spawn::task(async move {
            if let Ok((_, writer)) = this.connect(node, &ToSource::Expect(task, data)).await {
                writer.close().await;
            }
        });
    }

    /// A home announces a task.
    pub(super) fn expect(&self, home: NodeId, task: TaskId, data: Vec<FileHash>) {
        let may = |rights| Principal::Peer(home, rights).may(Action::Submit);
        let place = self.preparing.part(&format!("expected of {home}"), EXPECTED_MAX).try_take();
        let Some(place) = place.filter(|_| self.net.rights(home).is_some_and(may)) else { return };
        let this = self.clone();
        spawn::task(async move {
            let _places = (place, this.preparing.part("expected", 1).take().await);
            let mesh = this.inbox.ask(Request::Snapshot).await;
            let Some(mesh) = mesh.filter(|mesh| takes_any_task(mesh, this.me)) else { return };
            let missing =
                data.into_iter().take(DATA_MAX).filter(|it| !reports(&mesh, this.me, *it));
            let missing: Vec<FileHash> = missing.collect();
            this.early.replace(&missing);
            for data in missing {
                if let Err(error) = this.get_early(home, task, data).await {
                    tracing::debug!(%task, %error, "cannot get the data of a task before its start");
                }
            }
        });
    }

    async fn get_early(
        &self,
        home: NodeId,
        task: TaskId,
        data: FileHash,
    ) -> Result<(), FetchError> {
        let store = self.store.of_node(home).await?;
        let place = self.place_for_data(data, home).await;
        if store.manifest(data).await?.is_none() {
            let mut fetch = Fetch::new(store.clone(), data);
            fetch.room = |_, missing| missing.saturating_mul(ROOM_SHARE);
            self.fetch(&mut fetch, &ToSource::DataForTask(task, data), home).await?;
        }
        drop(place);
        // The start of the task would wait for the disk.
        store.saved(data).await;
        Ok(())
    }
}

/// Only an offer proves whose task it is, so a node that is only for some users waits for that.
pub(crate) fn takes_any_task(mesh: &Snapshot, node: NodeId) -> bool {
    mesh.nodes.get(&node).is_some_and(|node| {
        let report = node.report();
        node.may_run_tasks && report.state == NodeState::Serving && report.allow_users.is_none()
    })
}
