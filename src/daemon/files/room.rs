//! Decides what a node gives up first when it lacks disk space. Each kind of file has its own rules
//! for which ones may go.

use std::collections::BTreeSet;
use std::io;

use futures::TryFutureExt as _;

use super::Files;
use crate::daemon::inbox::Request;
use crate::fs::space::NoRoom;
use crate::model::files::FileHash;
use crate::model::time::Duration;
use crate::runtime::{Limits, TaskFiles};

/// How often the free space and the ages of caches are checked.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// A reason to remove files.
#[derive(Clone, Copy, Debug)]
enum Occasion {
    /// The stored files of jobs may exceed their limit.
    StoreGrown,
    /// The files of a job do not fit on the disk.
    JobLacks(NoRoom),
    /// The regular check.
    Check,
}

impl Files {
    /// Frees space if this error says that some is missing. The task is refused nevertheless, and
    /// its home offers it again.
    pub(super) fn note_lack(&self, error: &io::Error) {
        NoRoom::of(error).inspect(|lack| _ = self.lack.send_replace(Some(*lack)));
    }

    /// Removes what no job needs, for as long as the daemon runs.
    pub(crate) async fn keep_room(self, tasks: TaskFiles, limits: Limits) {
        let warn = |error| tracing::warn!(%error, "cannot remove files that no job needs");
        let make_room = |occasion| self.make_room(occasion, &tasks, &limits).unwrap_or_else(warn);
        let on_demand = async {
            let mut lacks = self.lack.subscribe();
            loop {
                let lack = tokio::select! {
                    () = self.store.has_grown() => None,
                    Ok(()) = lacks.changed() => *lacks.borrow_and_update(),
                };
                let lack = lack.filter(NoRoom::can_be_made);
                make_room(lack.map_or(Occasion::StoreGrown, Occasion::JobLacks)).await;
            }
        };
        // A loop of its own, because a sweep of a large store would delay the checks.
        let regularly = async {
            loop {
                tokio::time::sleep(CHECK_EVERY).await;
                make_room(Occasion::Check).await;
            }
        };
        futures::future::join(on_demand, regularly).await;
    }

    async fn make_room(
        &self,
        occasion: Occasion,
        tasks: &TaskFiles,
        limits: &Limits,
    ) -> io::Result<()> {
        match occasion {
            Occasion::StoreGrown => self.store.sweep(self.in_use().await?).await?,
            Occasion::JobLacks(lack) => {
                // The store goes first, because the large files of data are links to stored ones.
                self.store.empty(self.in_use().await?).await?;
                tasks.sweep_data(lack.bytes).await?;
            }
            Occasion::Check => {
                // Caches go first, because results cannot be made again.
                let is_still_full = tasks.sweep_caches(limits).await?;
                tasks.allow_removing_results(is_still_full);
            }
        }
        Ok(())
    }

    /// The manifests that jobs need.
    async fn in_use(&self) -> io::Result<BTreeSet<FileHash>> {
        let needed = self.inbox.ask(Request::FilesInUse).await;
        let mut needed = needed.ok_or_else(|| io::Error::other("the daemon is stopping"))?;
        needed.extend(self.early.needed());
        Ok(needed)
    }
}
