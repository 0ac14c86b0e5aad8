//! Keeps the stored files within their limit, and gives the room of unused ones to jobs that lack
//! it.

use std::io;

use super::Files;
use crate::daemon::inbox::Request;
use crate::fs::space::NoRoom;
use crate::runtime::TaskFiles;

impl Files {
    /// Frees space if this error says that some is missing. The task is refused nevertheless, and
    /// its home offers it again.
    pub(super) fn note_lack(&self, error: &io::Error) {
        NoRoom::of(error).inspect(|lack| _ = self.lack.send_replace(Some(*lack)));
    }

    /// Removes what no job needs, for as long as the daemon runs.
    pub(crate) async fn keep_room(self, tasks: TaskFiles) {
        let mut lacks = self.lack.subscribe();
        loop {
            let lack = tokio::select! {
                () = self.store.has_grown() => None,
                Ok(()) = lacks.changed() => *lacks.borrow_and_update(),
            };
            if let Err(error) = self.make_room(lack.filter(NoRoom::can_be_made), &tasks).await {
                tracing::warn!(%error, "cannot remove files that no job needs");
            }
        }
    }

    async fn make_room(&self, lack: Option<NoRoom>, tasks: &TaskFiles) -> io::Result<()> {
        let Some(mut needed) = self.inbox.ask(Request::FilesInUse).await else { return Ok(()) };
        needed.extend(self.early.needed());
        let Some(lack) = lack else { return self.store.sweep(needed).await };
        // First, because the large files of data are links to stored ones.
        self.store.empty(needed).await?;
        tasks.make_room(lack.bytes).await
    }
}
