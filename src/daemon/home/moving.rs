//! Gets an ended task from a temporary node, before its job counts as ended. `logs`, `pull`,
//! deliveries and later jobs then find the task on this node.

use std::io;

use tokio::time::sleep;

use crate::content::{self, Destination, FetchError, Selection, found, in_time};
use crate::daemon::executor::moving::{Summary, moved_records};
use crate::daemon::files::{MoveStep, ToStage};
use crate::daemon::inbox::Request;
use crate::daemon::streams::Streams;
use crate::fs::lane::Lane;
use crate::model::id::NodeId;
use crate::model::replica::TaskHome;
use crate::model::results::FilesNote;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::runtime::{Arriving, Keeping, Owed, Record, ResultsState};
use crate::wire::stream::{Ends, StreamError, split};
use crate::{clock, spawn};

/// How long a transfer waits before each further try. A try that brings more bytes does not count.
const PAUSES: [Duration; 3] =
    [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)];

/// The step that asks for what a task has written, with the room of this node.
type WorkStep = fn(u64) -> MoveStep;

/// A task on a temporary node.
#[derive(Clone, Debug)]
pub(crate) struct OnTemporary {
    pub(crate) node: NodeId,
    pub(crate) task: TaskId,
    /// See [`TaskHome::secret`].
    pub(crate) secret: u64,
    /// The job's owner and the user of its files, for which the node's word does not count.
    pub(crate) whose: (String, String),
}

impl OnTemporary {
    /// Copies the task into the archive of this node.
    ///
    /// # Errors
    /// [`FetchError::Stream`] if another try may succeed.
    pub(super) async fn move_here(self, streams: Streams) -> Result<(), FetchError> {
        let launcher = &streams.executor.launcher;
        let name = format!("move of {}", self.task);
        let _alone = launcher.job_files.preparing.part(&name, 1).take().await;

        if launcher.files.archived(self.task).await?.is_some() {
            return Ok(());
        }
        // The results are safe before the second move, which replaces the first one.
        if !self.copy_anew(&streams, MoveStep::Work).await?
            && !self.copy_anew(&streams, MoveStep::Rest).await.unwrap_or(false)
        {
            launcher.inbox.tell(Request::Note(self.task.job, FilesNote::LostUnnamed)).await;
        }
        let (job_files, files) = (launcher.job_files.clone(), launcher.files.clone());
        spawn::task(async move { job_files.seal(self.task, &files).await });
        Ok(())
    }

    /// Returns whether the files that `--out` has not named have come too.
    async fn copy_anew(&self, streams: &Streams, step: WorkStep) -> Result<bool, FetchError> {
        let (files, task) = (streams.executor.launcher.files.clone(), self.task);
        let arriving = files.disk.clone().run(move || files.expect(task)).await?;
        let copied = self.copy(streams, arriving.clone(), step).await;
        if copied.is_err() {
            spawn::blocking(move || arriving.discard()).await.map_err(io::Error::other)?;
        }
        copied
    }

    /// Records that the task is here, and then lets the temporary node go.
    pub(super) async fn release(self, streams: Streams) {
        let inbox = &streams.executor.launcher.inbox;
        inbox.tell(Request::Moved(self.task)).await;
        inbox.ask(Request::Stored).await;

        // Without this message, the node waits for the acknowledgement of the outcome.
        spawn::task(async move {
            if let Ok(mut ends) = self.ask(&streams, MoveStep::Done).await {
                let _ = in_time(ends.0.message::<()>()).await;
            }
        });
    }

    async fn copy(
        &self,
        streams: &Streams,
        arriving: Arriving,
        step: WorkStep,
    ) -> Result<bool, FetchError> {
        let launcher = &streams.executor.launcher;
        let mut ends = self.ask(streams, MoveStep::Begin).await?;
        let summary: Result<Summary, String> = in_time(ends.0.message()).await?;
        let Summary { record, outputs, work } = summary.map_err(FetchError::Refused)?;
        drop(ends);

        let disk = launcher.job_files.folders.of(self.node, &self.whose.0).files;
        let folder = arriving.clone();
        let open = move || {
            outputs.as_ref().map_or(Ok(()), |outputs| folder.write_outputs(outputs))?;
            let work = work.map(|place| folder.work(place)).transpose()?;
            Ok((work, folder.records()?, folder.room()?))
        };
        let (work, records, room) = disk.run(open).await?;
        let work = work.map(|work| (step(room), work, Selection::everything()));
        let records = (MoveStep::Records, records, moved_records()?);
        for (step, folder, selection) in work.into_iter().chain([records]) {
            let destination = Destination::new(folder, selection);
            self.fetch_patiently(streams, step, (&destination, &arriving), &disk).await?;
        }
        let folder = arriving.clone();
        let lacks_unnamed = disk.run(move || Ok(folder.lacks_unnamed())).await?;
        launcher.files.take_in(arriving, self.own_record(record, streams.me)).await?;
        Ok(!lacks_unnamed)
    }

    /// The record for the archive of this node. The other node decides neither whose the files are
    /// nor how long they stay.
    fn own_record(&self, theirs: Record, me: NodeId) -> Record {
        let (owner, user) = self.whose.clone();
        let has_results = theirs.keeping.wanted.is_some() || theirs.keeping.has_unlisted_results;
        let results = if has_results { ResultsState::Undelivered } else { ResultsState::Unnamed };
        let owed = Owed { results, delivered: None, ..theirs.keeping.owed };
        Record {
            task: self.task,
            home: TaskHome { node: me, epoch: 0, secret: self.secret },
            owner,
            at: clock::wall(),
            acknowledged: true,
            keeping: Keeping { user, owed, ..theirs.keeping },
            ..theirs
        }
    }

    /// Gets the files of one step, and continues where a broken connection has stopped.
    async fn fetch_patiently(
        &self,
        streams: &Streams,
        step: MoveStep,
        (destination, arriving): (&Destination, &Arriving),
        disk: &Lane,
    ) -> Result<(), FetchError> {
        let mut pauses = PAUSES.iter();
        let mut most_bytes = 0;
        loop {
            let error = match self.fetch(streams, step, destination, disk).await {
                Err(error @ FetchError::Stream(_)) => error,
                fetched => return fetched,
            };
            let folder = arriving.clone();
            let bytes = disk.run(move || Ok(folder.bytes())).await?;
            if bytes > most_bytes {
                (pauses, most_bytes) = (PAUSES.iter(), bytes);
            }
            sleep(*pauses.next().ok_or(error)?).await;
        }
    }

    async fn fetch(
        &self,
        streams: &Streams,
        step: MoveStep,
        destination: &Destination,
        disk: &Lane,
    ) -> Result<(), FetchError> {
        let mut ends = self.ask(streams, step).await?;
        let (Some(manifest), _) = found(&mut ends.0).await? else { return Ok(()) };
        destination.fetch(manifest, &mut ends, disk).await
    }

    async fn ask(&self, streams: &Streams, step: MoveStep) -> Result<Ends, StreamError> {
        let stream = streams.open_files(self.node).await.map_err(io::Error::other)?;
        let mut ends = split(content::stream(stream));
        ends.1.message(&ToStage::Move(self.task, self.secret, step)).await?;
        Ok(ends)
    }
}
