//! Decides what a node gives up when it lacks disk space: first what can be made again, then what
//! was delivered. Each kind of file has its own rules for which ones may go.

use std::collections::BTreeSet;
use std::io;

use futures::TryFutureExt as _;
use tokio::sync::mpsc;

use super::Files;
use crate::clock;
use crate::daemon::inbox::Request;
use crate::fs::space::{NoRoom, Space};
use crate::model::files::FileHash;
use crate::model::time::Duration;
use crate::runtime::Notice;
use crate::runtime::{Limits, TaskFiles};
use crate::spawn;

/// How often the free space and the ages of caches are checked.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// A check of a disk that stays short of room reads many folders. Checks take one part in so many
/// of the time.
const CHECK_SHARE: u32 = 500;
/// The same while the disk is so full that the node accepts no tasks.
const CHECK_SHARE_IF_FULL: u32 = 20;
const CHECK_AT_LEAST_EVERY: Duration = Duration::from_mins(30);

/// A reason to remove files.
#[derive(Clone, Copy, Debug)]
enum Occasion {
    /// The stored files of jobs may exceed their limit.
    StoreGrown,
    /// The files of a job do not fit on the disk.
    JobLacks(NoRoom),
    /// The regular check, or running jobs will soon need so many free bytes.
    Check(u64),
}

impl Files {
    /// Frees space if this error says that some is missing. The task is refused nevertheless, and
    /// its home offers it again.
    pub(super) fn note_lack(&self, error: &io::Error) {
        NoRoom::of(error).inspect(|lack| _ = self.lack.send_replace(Some(*lack)));
    }

    /// Removes what no job needs, for as long as the daemon runs. `wanted` brings the free bytes
    /// that running jobs need.
    pub(crate) async fn keep_room(
        self,
        tasks: TaskFiles,
        limits: Limits,
        mut wanted: mpsc::Receiver<u64>,
    ) {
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
            let mut took = Duration::ZERO;
            loop {
                let wanted = tokio::select! {
                    Some(bytes) = wanted.recv() => bytes,
                    () = until_next_check(&tasks, took) => 0,
                };
                let began = clock::now();
                make_room(Occasion::Check(wanted)).await;
                took = clock::now().since(began);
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
                self.free(lack.needed(), tasks, limits).await?;
            }
            Occasion::Check(wanted) => self.free(wanted, tasks, limits).await?,
        }
        Ok(())
    }

    async fn free(&self, wanted: u64, tasks: &TaskFiles, limits: &Limits) -> io::Result<()> {
        if tasks.sweep_caches(limits, wanted).await? {
            let emptied = self.store.empty(self.in_use().await?).await;
            tasks.notify(Notice::MakeRoom(wanted.max(limits.free_bytes))).await;
            emptied?;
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

/// Waits for the next regular check. `took` is the time of the last one.
async fn until_next_check(tasks: &TaskFiles, took: Duration) {
    let began = clock::now();
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let waited = clock::now().since(began);
        if waited >= (took * CHECK_SHARE).min(CHECK_AT_LEAST_EVERY) {
            return;
        }

        let root = tasks.root.clone();
        let is_full = move || Space::of(&root).is_ok_and(|space| space.is_full(true));
        if waited >= took * CHECK_SHARE_IF_FULL && spawn::blocking(is_full).await.unwrap_or(false) {
            return;
        }
    }
}
