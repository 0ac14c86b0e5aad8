//! Reads a job's output from the node that stores it, until that node confirms that everything was
//! sent.
//!
//! The output is not complete just because a stream breaks, a daemon restarts or the job ends. In
//! those cases the viewer reconnects and continues at its last offset. If the node stays away, the
//! user is told from which byte on output is missing.

mod last_lines;

use std::future::Future;
use std::ops::Range;

use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use self::last_lines::LastLines;
use crate::api::attach::{self, Position};
use crate::clock::Wait;
use crate::core::jobs::stream::Piece;
use crate::core::node::snapshot::{JobSnapshot, JobStatus};
use crate::daemon::home::attachment::PIECES_MAX;
use crate::daemon::http::Api;
use crate::daemon::views;
use crate::model::id::NodeId;
use crate::model::stream::{Frame, Latest, Offsets, Output, ProtocolError, ToExecutor, ToHome};
use crate::model::time::Duration;
use crate::net::NetError;
use crate::spawn;
use crate::wire::stream::{StreamError, TaskStream, split};

/// Time between attempts to reach the node.
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// How long to wait for the node of a job that has ended; a restart takes less. There is no limit
/// while the job runs.
const GIVE_UP: Duration = Duration::from_mins(1);

/// The offset from which stdout and stderr are wanted; `None` if not wanted.
pub(in crate::daemon::http) type Wanted = [Option<u64>; 2];

/// Reads the output of one job. `O` opens a stream to a node.
pub(in crate::daemon::http) struct Viewer<O> {
    pub(in crate::daemon::http) open: O,
    pub(in crate::daemon::http) wanted: Wanted,
    /// The attempt that these offsets are about; `None`: the latest.
    pub(in crate::daemon::http) attempt: Option<u64>,
    /// The part of the output that is wanted. `None` if `wanted` says where to start, and from the
    /// first output on: a stream that is resumed continues at its offsets.
    pub(in crate::daemon::http) latest: Option<Latest>,
    /// Whether the last lines have only the latest state of each progress bar.
    skip_redraws: bool,
    /// Whether the attempts between `attempt` and the latest one are read, too.
    all_attempts: bool,
    /// Whether to continue until the job has ended.
    pub(in crate::daemon::http) follow: bool,
    /// Receives the output; closed when the user disconnects.
    pub(in crate::daemon::http) pieces: mpsc::Sender<attach::Frame>,
}

/// Which parts of the output are wanted. [`Viewer`] describes the fields.
#[derive(Clone, Copy, Default)]
pub(in crate::daemon::http) struct Extent {
    pub(in crate::daemon::http) latest: Option<Latest>,
    pub(in crate::daemon::http) skip_redraws: bool,
    pub(in crate::daemon::http) all_attempts: bool,
}

/// Why a viewer stops before it has read everything.
enum Stop {
    /// The daemon is stopping. The client is told nothing and reconnects to the next daemon.
    Daemon,
    /// The rest cannot be read, and why.
    Missing(String),
}

impl<O, F> Viewer<O>
where
    O: Fn(NodeId) -> F,
    F: Future<Output = Result<TaskStream, NetError>>,
{
    /// Reads until [`attach::Frame::Ended`] has been sent or the user disconnects.
    pub(in crate::daemon::http) async fn run(mut self, changes: watch::Receiver<JobSnapshot>) {
        let (pieces, job) = (self.pieces.clone(), changes.clone());
        let end = tokio::select! {
            // Output that was read but not delivered is dropped: the user is gone.
            () = pieces.closed() => return,
            end = self.read_all(changes) => end,
        };
        match end {
            Ok(()) => {}
            Err(Stop::Daemon) => return,
            Err(Stop::Missing(why)) => {
                let _ = pieces.send(attach::Frame::OutputUnavailable(why)).await;
            }
        }
        let view = Box::new(views::job(&job.borrow()));
        let _ = pieces.send(attach::Frame::Ended(view)).await;
    }

    async fn read_all(&mut self, mut changes: watch::Receiver<JobSnapshot>) -> Result<(), Stop> {
        let mut give_up = Instant::now() + GIVE_UP;
        let mut wait = Wait::new("the node with the output of a job", TRY_AGAIN);
        loop {
            let job = changes.borrow_and_update().clone();
            let (task, is_ended) = (job.task, job.state.is_ended());
            self.read_earlier(&job).await;
            let Some(node) = job.started_on() else {
                let may_have_run = !matches!(job.state, JobStatus::Cancelled | JobStatus::Rejected);
                if job.element.is_some() && is_ended && may_have_run {
                    return Err(self.missing("this node does not know any more where it ran"));
                }
                // The job has not started yet, and may never start.
                if is_ended || !self.follow {
                    return Ok(());
                }
                // All output is written later.
                self.latest = None;
                changes.changed().await.map_err(|_| Stop::Daemon)?;
                continue;
            };
            self.turn_to(job.attempt().0).await;
            if let Some(element) = &job.element {
                self.skip_to(element.output_from).await;
            }
            let before = self.wanted;
            let error = match self.read(&job, node.id).await {
                // A task that its node does not know may not have begun.
                Ok(missing) if self.follow && job.may_restart => {
                    // A task of several may have ended long before all start again.
                    let is_over = |job: &JobSnapshot| {
                        job.state.is_ended() && (job.gang.is_none() || !job.may_restart)
                    };
                    let is_next = |job: &JobSnapshot| is_over(job) || job.task != task;
                    let next = changes.wait_for(is_next).await.map_err(|_| Stop::Daemon)?.task;
                    if next == task {
                        return missing.map_or(Ok(()), |why| Err(self.missing(&why)));
                    }
                    continue;
                }
                Ok(None) => return Ok(()),
                Ok(Some(why)) => return Err(self.missing(&why)),
                Err(error) => error,
            };
            tracing::debug!(%task, %error, "lost the output stream");
            if self.wanted != before || !is_ended {
                give_up = Instant::now() + GIVE_UP;
            }
            // If the task is lost, its home has already waited for the node.
            let is_given_up = !self.follow || is_lost(&job, node.id);
            let is_stuck = self.wanted == before && is_given_up;
            if is_stuck || give_up <= Instant::now() {
                return Err(self.missing(&format!("cannot reach {}: {error}", node.name)));
            }
            wait.pause().await;
        }
    }

    /// Reads what is left of the attempts before the latest one, as far as their nodes have it.
    async fn read_earlier(&mut self, job: &JobSnapshot) {
        if !self.all_attempts || self.latest.is_some() || job.element.is_some() {
            return;
        }
        for attempt in job.earlier.iter().map(|earlier| earlier.attempt.0) {
            if self.attempt.is_some_and(|present| present <= attempt)
                && let Some(ended) = job.at_end_of(attempt)
                && let Some(node) = ended.started_on().filter(|node| !is_lost(&ended, node.id))
            {
                self.turn_to(attempt).await;
                if let Err(error) = self.read(&ended, node.id).await {
                    tracing::debug!(task = %ended.task, %error, "cannot read an earlier attempt");
                }
            }
        }
    }

    /// Another attempt begins with its own first byte.
    async fn turn_to(&mut self, attempt: u64) {
        if self.attempt.replace(attempt).is_none_or(|before| before == attempt) {
            return;
        }
        self.wanted = self.wanted.map(|wanted| wanted.map(|_| 0));
        // Otherwise the node says where the output starts.
        if self.latest.is_none() {
            self.tell_start(Offsets::default()).await;
        }
    }

    async fn tell_start(&self, next: Offsets) {
        let start = Position { attempt: self.attempt.unwrap_or(1), next };
        // Fails only if the user is gone; then `run` ends.
        let _ = self.pieces.send(attach::Frame::OutputStart(start)).await;
    }

    /// Leaves out what other elements have written before. With `latest`, the node says where the
    /// output starts.
    async fn skip_to(&mut self, start: Offsets) {
        let skipped = Output::ALL
            .map(|output| self.wanted[output as usize].map(|wanted| wanted.max(start.get(output))));
        if std::mem::replace(&mut self.wanted, skipped) != skipped && self.latest.is_none() {
            self.tell_start(start).await;
        }
    }

    /// Reads until the node says that there is no more output. Returns why the node does not have
    /// the rest, if so.
    async fn read(
        &mut self,
        job: &JobSnapshot,
        node: NodeId,
    ) -> Result<Option<String>, StreamError> {
        let lines = self.latest.and_then(|latest| latest.lines);
        if self.skip_redraws && lines.is_some_and(|lines| lines > 0) {
            // The last lines have a stream of their own, whose end says that they are complete.
            let mut last = Some(LastLines::new([false; 2]));
            let end = self.read_stream(job, node, &mut last).await;
            let is_complete = matches!(end, Ok(None));
            let more_follows = end.is_err() || self.follow && !job.state.is_ended();
            self.send_last_lines(last, more_follows).await;
            if !is_complete || !more_follows {
                return end;
            }
        }
        self.read_stream(job, node, &mut None).await
    }

    /// Sends the collected lines. If redraws were left out, the client then gets the true offsets.
    async fn send_last_lines(&self, last: Option<LastLines>, more_follows: bool) {
        let Some((pieces, has_other_length)) = last.map(|last| last.finish(more_follows)) else {
            return;
        };
        for piece in pieces {
            // Fails only if the user is gone; then `run` ends.
            let _ = self.pieces.send(piece.into()).await;
        }
        if has_other_length {
            let [stdout, stderr] = self.wanted.map(Option::unwrap_or_default);
            self.tell_start(Offsets { stdout, stderr }).await;
        }
    }

    /// Reads from one stream. With `last`, it collects the output there, and does not follow.
    async fn read_stream(
        &mut self,
        job: &JobSnapshot,
        node: NodeId,
        last: &mut Option<LastLines>,
    ) -> Result<Option<String>, StreamError> {
        let (task, secret, in_array) = (job.task, job.secret, job.element.as_ref());
        let to = in_array.and_then(|element| element.output_to);
        let element = in_array.and_then(|element| element.number);
        let stream = (self.open)(node).await.map_err(std::io::Error::other)?;
        let (mut reader, mut writer) = split(stream);
        let ([stdout, stderr], latest) = (self.wanted, self.latest);
        let follow = self.follow && last.is_none();
        let (tail, since) = latest.map_or((None, None), |latest| (latest.lines, latest.since));
        let view =
            ToExecutor::View { task, stdout, stderr, follow, tail, since, to, element, secret };
        writer.message(&view).await?;
        loop {
            match reader.next::<ToHome>().await? {
                Frame::Data { output: Some(output), offset, bytes } => {
                    let end = offset + bytes.len() as u64;
                    self.pass(Piece::Data(output, bytes), output, offset..end, last).await?;
                }
                Frame::Control(ToHome::Gap { output, from, to, damaged }) => {
                    let before =
                        last.as_mut().map(|it| std::mem::replace(it, LastLines::new([true; 2])));
                    self.send_last_lines(before, true).await;
                    let gap = Piece::missing(output, from, to, damaged);
                    self.pass(gap, output, from..to, last).await?;
                }
                Frame::Control(ToHome::TailStart(start))
                    if self.latest.take().is_some() || element.is_some() =>
                {
                    if let Some(last) = last.as_mut() {
                        let first = in_array.map(|element| element.output_from).unwrap_or_default();
                        *last = LastLines::new(Output::ALL.map(|output| {
                            let at = start.get(output);
                            at > first.get(output) && self.wanted[output as usize] == Some(at)
                        }));
                    }
                    let [stdout, stderr] = self.wanted;
                    let starts = [stdout.map(|_| start.stdout), stderr.map(|_| start.stderr)];
                    if std::mem::replace(&mut self.wanted, starts) != starts || latest.is_some() {
                        self.tell_start(start).await;
                    }
                }
                Frame::Control(ToHome::Ended { .. } | ToHome::Enough) => return Ok(None),
                Frame::Control(ToHome::Removed { why }) => return Ok(Some(why)),
                Frame::Control(ToHome::Unknown) => {
                    let why = "its node no longer has a record of the task, or that is damaged";
                    return Ok(Some(why.into()));
                }
                _ => return Err(ProtocolError("unexpected message on an output stream").into()),
            }
        }
    }

    /// Passes on one piece, or collects it. It must begin where the previous one ended.
    async fn pass(
        &mut self,
        piece: Piece,
        output: Output,
        Range { start: from, end: to }: Range<u64>,
        last: &mut Option<LastLines>,
    ) -> Result<(), StreamError> {
        let next = &mut self.wanted[output as usize];
        if *next != Some(from) || to < from {
            return Err(ProtocolError("output has an unexpected offset").into());
        }
        // An older node sends everything, without `TailStart`.
        self.latest = None;
        *next = Some(to);
        match (last.as_mut(), piece) {
            (Some(last), Piece::Data(_, bytes)) => last.push(output, &bytes),
            // Fails only if the user is gone; then `run` ends.
            (_, piece) => _ = self.pieces.send(piece.into()).await,
        }
        self.send_last_lines(last.take_if(|last| last.is_full()), true).await;
        Ok(())
    }

    /// Says from which byte on output is missing.
    fn missing(&self, why: &str) -> Stop {
        let missing = Output::ALL
            .into_iter()
            .zip(self.wanted)
            .filter_map(|(output, from)| Some(format!("{} from byte {} on", output.name(), from?)));
        Stop::Missing(format!("{why}; missing: {}", missing.collect::<Vec<_>>().join(", ")))
    }
}

/// Whether a job has ended without this node. One on several nodes may have failed on another.
fn is_lost(job: &JobSnapshot, node: NodeId) -> bool {
    let tasks = job.gang.iter().flat_map(|gang| &gang.tasks);
    let mut there = tasks.filter(|task| task.place.as_ref().is_some_and(|it| it.node.id == node));
    job.state == JobStatus::Lost
        || job.state.is_ended() && there.any(|task| task.state == JobStatus::Lost)
}

/// Starts a viewer for a job. Its last frame is [`attach::Frame::Ended`], with the job as it is
/// then. If there is no such frame, the daemon is stopping.
pub(in crate::daemon::http) fn viewer(
    api: &Api,
    changes: watch::Receiver<JobSnapshot>,
    (attempt, wanted): (Option<u64>, Wanted),
    Extent { latest, skip_redraws, all_attempts }: Extent,
    follow: bool,
) -> mpsc::Receiver<attach::Frame> {
    let (pieces, receiver) = mpsc::channel(PIECES_MAX);
    let streams = api.streams.clone();
    let open = move |node| {
        let streams = streams.clone();
        async move { streams.open(node).await }
    };
    let viewer =
        Viewer { open, wanted, attempt, latest, skip_redraws, all_attempts, follow, pieces };
    spawn::task(viewer.run(changes));
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::snapshot::{
        ElementSnapshot, GangSnapshot, JobPlace, NodeRef, RankSnapshot, testing,
    };
    use crate::model::id::{Attempt, JobId};
    use crate::model::task::Outcome;
    use crate::model::time::WallTime;
    use crate::wire::stream::{Reader, Writer, pipe};

    fn job(state: JobStatus) -> JobSnapshot {
        let node = NodeRef { id: NodeId([1; 32]), name: "beta".into() };
        JobSnapshot { state, place: Some(JobPlace { node, gpus: Vec::new() }), ..testing::job() }
    }

    /// Starts a viewer of stdout. Returns its output and the streams that it opens. While the
    /// channel of streams is full, the node cannot be reached.
    fn start(
        follow: bool,
        tail: Option<u64>,
        changes: watch::Receiver<JobSnapshot>,
    ) -> (mpsc::Receiver<attach::Frame>, mpsc::Receiver<TaskStream>) {
        let (pieces, receiver) = mpsc::channel(PIECES_MAX);
        let (opened, streams) = mpsc::channel(1);
        let open = move |_| {
            let (near, far) = pipe();
            let opened = opened.try_send(far);
            async move { opened.map(|()| near).map_err(|_| NetError::NotConnected) }
        };
        let latest = Latest::new(tail, None);
        let wanted = [Some(0), None];
        let viewer = Viewer {
            open,
            wanted,
            attempt: Some(1),
            latest,
            skip_redraws: true,
            all_attempts: false,
            follow,
            pieces,
        };
        tokio::spawn(viewer.run(changes));
        (receiver, streams)
    }

    /// The next stream, the offset from which stdout is wanted, and how many of the last lines.
    async fn accept(
        streams: &mut mpsc::Receiver<TaskStream>,
    ) -> (Reader, Writer, (u64, Option<u64>)) {
        let (mut reader, writer) = split(streams.recv().await.unwrap());
        match reader.next().await.unwrap() {
            Frame::Control(ToExecutor::View { stdout: Some(from), tail, .. }) => {
                (reader, writer, (from, tail))
            }
            other => panic!("{other:?}"),
        }
    }

    async fn say(writer: &mut Writer, offset: u64, text: &[u8]) {
        let (output, bytes) = (Some(Output::Stdout), text.to_vec().into());
        writer.put(&Frame::Data::<ToHome> { output, offset, bytes });
        writer.send().await.unwrap();
    }

    fn starts_at(next: Offsets) -> attach::Frame {
        attach::Frame::OutputStart(Position { attempt: 1, next })
    }

    /// The node was lost, and the job started again on another one. As many bytes as the first
    /// attempt had written were left out.
    #[tokio::test(start_paused = true)]
    async fn the_next_attempt_is_read_from_its_beginning() {
        let (watcher, changes) = watch::channel(job(JobStatus::Running));
        let (mut pieces, mut streams) = start(true, None, changes);
        let (reader, mut writer, _) = accept(&mut streams).await;
        say(&mut writer, 0, b"half").await;
        assert_eq!(pieces.recv().await, Some(attach::Frame::Stdout("half".into())));
        watcher.send_modify(|job| job.task.attempt = Attempt(3));
        drop((reader, writer));
        let (_reader, _writer, from) = accept(&mut streams).await;
        assert_eq!(from, (0, None));
        let start = attach::Frame::OutputStart(Position::start_of(3));
        assert_eq!(pieces.recv().await, Some(start));
    }

    /// Before the fix, the viewer gave up, and nobody saw the output of the next attempt.
    #[tokio::test(start_paused = true)]
    async fn a_task_that_its_node_does_not_know_may_start_again() {
        let running = JobSnapshot { may_restart: true, ..job(JobStatus::Running) };
        let (watcher, changes) = watch::channel(running);
        let (mut pieces, mut streams) = start(true, None, changes);
        let (_reader, mut writer, _) = accept(&mut streams).await;
        writer.message(&ToHome::Unknown).await.unwrap();
        tokio::task::yield_now().await;
        watcher.send_modify(|job| job.task.attempt = Attempt(3));
        let (_reader, mut writer, _) = accept(&mut streams).await;
        writer.message(&ToHome::Unknown).await.unwrap();
        watcher.send_modify(|job| job.state = JobStatus::Succeeded);
        let start = attach::Frame::OutputStart(Position::start_of(3));
        assert_eq!(pieces.recv().await, Some(start));
        assert!(matches!(pieces.recv().await, Some(attach::Frame::OutputUnavailable(_))));
    }

    /// Before the fix, a stream that broke after the end of the job was taken for the end of the
    /// output: a slow reader got only a part of it, and exit code 0.
    #[tokio::test(start_paused = true)]
    async fn the_end_of_the_job_is_not_the_end_of_its_output() {
        let (watcher, changes) = watch::channel(job(JobStatus::Running));
        let (mut pieces, mut streams) = start(true, None, changes);
        let (reader, mut writer, from) = accept(&mut streams).await;
        assert_eq!(from, (0, None));
        say(&mut writer, 0, b"half").await;
        assert_eq!(pieces.recv().await, Some(attach::Frame::Stdout("half".into())));
        watcher.send_replace(job(JobStatus::Succeeded));
        drop(watcher);
        drop((reader, writer));
        let (_reader, mut writer, from) = accept(&mut streams).await;
        assert_eq!(from, (4, None));
        say(&mut writer, 4, b"rest").await;
        let outcome = Outcome::Exited { code: 0 };
        writer.message(&ToHome::Ended { outcome, at: WallTime(0) }).await.unwrap();
        assert_eq!(pieces.recv().await, Some(attach::Frame::Stdout("rest".into())));
        assert!(matches!(pieces.recv().await, Some(attach::Frame::Ended(_))));
        assert_eq!(pieces.recv().await, None);
    }

    /// If the last lines were asked for again, output written in the meantime would be lost. Older
    /// nodes send everything.
    #[tokio::test(start_paused = true)]
    async fn the_last_lines_are_asked_for_until_there_is_output() {
        for (is_older, start_at) in [(false, 40), (true, 0)] {
            let (_watcher, changes) = watch::channel(job(JobStatus::Running));
            let (mut pieces, mut streams) = start(true, Some(2), changes);
            drop(accept(&mut streams).await);
            let (reader, mut writer, from) = accept(&mut streams).await;
            assert_eq!(from, (0, Some(2)));
            if !is_older {
                let start = Offsets { stdout: start_at, stderr: 7 };
                writer.message(&ToHome::TailStart(start)).await.unwrap();
                assert_eq!(pieces.recv().await, Some(starts_at(start)));
            }
            say(&mut writer, start_at, b"half").await;
            drop((reader, writer));
            assert_eq!(pieces.recv().await, Some(attach::Frame::Stdout("half".into())));
            assert_eq!(accept(&mut streams).await.2, (start_at + 4, None));
        }
    }

    /// A task runs several elements of an array, one after the other.
    #[tokio::test(start_paused = true)]
    async fn an_element_has_only_its_own_output() {
        let [from, to] = [40, 50].map(|stdout| Offsets { stdout, stderr: 0 });
        let element = ElementSnapshot {
            array: JobId::from_bits(1),
            index: 7,
            attempt: 1,
            output_from: from,
            output_to: Some(to),
            number: None,
        };
        let job = JobSnapshot { element: Some(element), ..job(JobStatus::Succeeded) };
        let (_watcher, changes) = watch::channel(job.clone());
        let (mut pieces, mut streams) = start(false, None, changes);
        let (mut reader, _writer) = split(streams.recv().await.unwrap());
        let Frame::Control(ToExecutor::View { stdout, to: end, .. }) = reader.next().await.unwrap()
        else {
            panic!()
        };
        assert_eq!((stdout, end), (Some(40), Some(to)));
        assert_eq!(pieces.recv().await, Some(starts_at(from)));

        // Its home has forgotten the task.
        let (_watcher, changes) = watch::channel(JobSnapshot { place: None, ..job });
        let (mut pieces, _streams) = start(false, None, changes);
        assert!(matches!(pieces.recv().await, Some(attach::Frame::OutputUnavailable(_))));
    }

    /// Before a job has started, its last lines are all that it will write.
    #[tokio::test(start_paused = true)]
    async fn a_job_that_starts_later_is_read_from_its_beginning() {
        let (watcher, changes) = watch::channel(job(JobStatus::Starting));
        let (_pieces, mut streams) = start(true, Some(0), changes);
        tokio::task::yield_now().await;
        watcher.send_replace(job(JobStatus::Running));
        assert_eq!(accept(&mut streams).await.2, (0, None));
    }

    /// The node of an ended job does not come back.
    #[tokio::test(start_paused = true)]
    async fn what_cannot_be_read_is_named() {
        let failed = job(JobStatus::Failed);
        let first =
            RankSnapshot { place: failed.place.clone(), state: JobStatus::Lost, exit_code: None };
        let gang = Some(GangSnapshot { nodes: 2, tasks: vec![first], failed: Some(1) });
        for (follow, job, waited) in [
            (true, job(JobStatus::Succeeded), GIVE_UP),
            (false, job(JobStatus::Succeeded), TRY_AGAIN),
            (true, job(JobStatus::Lost), TRY_AGAIN),
            (true, JobSnapshot { gang, ..failed }, TRY_AGAIN),
        ] {
            let state = job.state;
            let (_watcher, changes) = watch::channel(job);
            let begun = Instant::now();
            let (mut pieces, mut streams) = start(follow, None, changes);
            let (reader, mut writer, _) = accept(&mut streams).await;
            say(&mut writer, 0, b"half").await;
            drop((reader, writer, streams));
            assert_eq!(pieces.recv().await, Some(attach::Frame::Stdout("half".into())));
            let Some(attach::Frame::OutputUnavailable(why)) = pieces.recv().await else { panic!() };
            assert!(why.contains("cannot reach beta"), "{why}");
            assert!((waited..=waited + TRY_AGAIN).contains(&begun.elapsed()), "{follow} {state:?}");
            assert!(why.contains("stdout from byte 4 on") && !why.contains("stderr"), "{why}");
            assert!(matches!(pieces.recv().await, Some(attach::Frame::Ended(_))));
        }
    }

    /// While the daemon stops, watchers and readers are dropped in any order.
    #[tokio::test(start_paused = true)]
    async fn a_daemon_that_stops_does_not_say_that_this_was_all() {
        let (watcher, changes) = watch::channel(job(JobStatus::Waiting));
        watcher.send_modify(|job| job.place = None);
        let (mut pieces, _streams) = start(true, None, changes);
        drop(watcher);
        assert_eq!(pieces.recv().await, None);
    }

    /// Before the fix, a reader of a job without output was not noticed when it disconnected.
    #[tokio::test]
    async fn a_viewer_ends_with_its_user() {
        let (_watcher, changes) = watch::channel(job(JobStatus::Running));
        let (pieces, mut streams) = start(true, None, changes);
        let (mut reader, _writer, _) = accept(&mut streams).await;
        drop(pieces);
        assert!(reader.next::<ToExecutor>().await.is_err());
    }
}
