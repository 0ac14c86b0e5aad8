//! Finds the tasks of earlier starts of the daemon again.

use std::sync::Arc;

use super::Launcher;
use super::about::About;
use crate::clock;
use crate::core::executor::ledger::{Input, LeaseRecord};
use crate::daemon::executor::local_tasks::{LocalTask, ended};
use crate::model::array::family_of;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::runtime::{Backend as _, Ending, Recovered};
use crate::spawn;
use crate::wire::codec;

impl Launcher {
    /// Finds the tasks of earlier starts. Returns the leases of those that may be alive: their GPUs
    /// are busy until [`Self::reconnect`] knows more. Does not send to the core, which is not
    /// running yet.
    pub(crate) async fn recover(self: &Arc<Self>) -> Vec<LeaseRecord> {
        let mut leases = Vec::new();
        for Recovered { task, about, home, ended } in self.backend.list(self.me).await {
            let Ok(mut about) = codec::decode::<About>(&about) else {
                tracing::warn!(%task, "a task's record cannot be read; ending the task");
                spawn::task(Arc::clone(self).end_unknown(task));
                continue;
            };
            let record = &mut about.lease;
            about.keeping.has_shared_account |=
                about.keeping.user.is_empty() && record.submitter.is_none();
            record.home = home.unwrap_or(record.home);
            match ended {
                Some(ending) => self.recall(&about, ending).await,
                None => {
                    if let Some(port) = record.port {
                        self.ports.keep(task, port);
                    }
                    let serves = about.roles.as_ref().and_then(|roles| roles.serves.clone());
                    self.replicas.lock().extend(serves.map(|serves| (task, serves)));
                    self.table.begin(task);
                    leases.push(record.clone());
                    spawn::task(Arc::clone(self).reconnect(about));
                }
            }
        }
        let table = self.table.clone();
        spawn::task(async move { table.archive_excess().await });
        leases
    }

    /// Whether earlier elements of a lease's array ran here before each user had an id. The later
    /// ones need the same account, to write to the same files.
    pub(super) async fn has_begun_shared(&self, lease: &LeaseRecord) -> bool {
        let Some(array) = lease.array else { return false };
        let is_earlier =
            |it: &Arc<LocalTask>| it.job == array && it.home.lock().has_successor(&lease.home);
        if self
            .table
            .all()
            .into_iter()
            .filter(is_earlier)
            .any(|it| it.keeping.lock().has_shared_account)
        {
            return true;
        }
        let (archive, jobs) =
            (Arc::clone(&self.files.archive), [family_of(lease.task.job), lease.task.job]);
        let first = self.files.disk.run(move || Ok(archive.first(jobs).ok().flatten())).await;
        first
            .ok()
            .flatten()
            .is_some_and(|it| it.keeping.has_shared_account && it.home.has_successor(&lease.home))
    }

    /// Ends a task without a readable record.
    async fn end_unknown(self: Arc<Self>, task: TaskId) {
        if let Some(mut alive) = self.backend.reconnect(task).await {
            // If the supervisor is gone, the task ends anyway.
            let _ = alive.control.stop(Duration::ZERO).await;
            while alive.events.next().await.is_some() {}
        }
        self.files.forget(task).await;
    }

    /// Follows a task of an earlier start again.
    pub(super) async fn reconnect(self: Arc<Self>, about: About) {
        let task = about.lease.task;
        if let Some(found) = self.backend.reconnect(task).await {
            self.follow(about, found);
            return;
        }
        self.files.forget(task).await;
        self.history.lose(task, clock::wall());
        self.release_ports(task);
        self.table.abandon(task);
        self.inbox.ledger(Input::Gone { task }).await;
    }

    /// Adds a task that ended before this start to the table.
    async fn recall(&self, about: &About, ending: Ending) {
        let record = &about.lease;
        // A lost task counts until its last record: its time, if any, is when the loss was noticed.
        if let Some(at) = ending.at.filter(|_| !ending.outcome.is_lost()) {
            self.history.begin(record, None);
            self.record_end(about, &ending.outcome, at);
        }
        self.table.ended(record.task);
        let at = ending.at.unwrap_or_else(clock::wall);
        let local = self.local_task(about, ended(ending.totals, ending.outcome.clone(), at));
        let outcome = self.repeat_if_harmed(&local, ending.outcome).await;
        let progress = ended(ending.totals, outcome, at);
        self.table.insert(Arc::new(LocalTask { progress, ..local }));
    }
}
