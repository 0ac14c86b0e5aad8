//! Prints the output of the other tasks, if the job runs on several nodes.

use std::io::ErrorKind;

use bytes::Bytes;
use futures::{TryStream, TryStreamExt as _};

use super::{Session, interrupted};
use crate::api::attach::Frame;
use crate::api::client::Wanted;
use crate::api::{JobView, messages};
use crate::cli::exit::Failure;
use crate::cli::ranks::Ranks;
use crate::model::stream::{Latest, Output};

/// The next frame of the job, or of another of its tasks. Cancel safe.
pub(super) async fn next_frame(
    frames: &mut (impl TryStream<Ok = Frame, Error = std::io::Error> + Unpin),
    ranks: &mut Ranks<'_>,
) -> std::io::Result<Option<(u32, Frame)>> {
    tokio::select! {
        frame = frames.try_next() => frame.map(|frame| Some((0, frame?))),
        Some(next) = ranks.next() => Ok(Some(next)),
    }
}

/// For example `alpha, beta with 8 GPUs each`.
pub(super) fn places(job: &JobView) -> String {
    let tasks = job.gang.iter().flat_map(|gang| &gang.tasks);
    let names = messages::list(tasks.clone().map(|task| &task.node_name));
    // Some may not be known yet.
    let counts = tasks.map(|task| task.gpus.len()).filter(|count| *count > 0);
    let gpu = messages::gpu_model(job.gpu_uuids.first().map_or("", String::as_str), "GPU");
    match (counts.clone().min().unwrap_or(0), counts.max().unwrap_or(0)) {
        (_, 0) => names,
        (1, 1) => format!("{names} with 1 {gpu} each"),
        (least, most) if least == most => format!("{names} with {most} {gpu}s each"),
        (least, most) => format!("{names} with {least} to {most} {gpu}s each"),
    }
}

/// Whether one of several tasks has failed. The job then does not wait for nodes that are gone.
pub(super) fn has_failed(job: &JobView) -> bool {
    job.gang.as_ref().is_some_and(|gang| gang.failed.is_some())
}

impl Session<'_> {
    /// Follows the other tasks of a job once they have nodes.
    pub(super) fn follow_ranks(&mut self, job: &JobView) {
        let tasks = job.gang.iter().flat_map(|gang| &gang.tasks);
        if self.follows_ranks || tasks.clone().next().is_none() {
            return;
        }
        self.follows_ranks = true;
        let latest = Latest::new(self.tail, None);
        for (rank, _) in (0..).zip(tasks).skip(1) {
            let wanted = Wanted { follow: true, latest, ..Wanted::default() };
            self.ranks.read(&self.client, &job.id, rank, wanted);
        }
    }

    /// Handles a frame of another task.
    pub(super) fn on_rank_frame(&mut self, rank: u32, frame: Frame) {
        let told = match frame {
            Frame::Stdout(bytes) => return self.print(rank, Output::Stdout, bytes),
            Frame::Stderr(bytes) => return self.print(rank, Output::Stderr, bytes),
            Frame::Gap(gap) => messages::gap(&gap),
            Frame::OutputUnavailable(why) => format!("the rest of the output is missing: {why}"),
            _ => return,
        };
        self.incomplete = true;
        self.message(&format!("node {rank}: {told}"));
    }

    /// Prints what the other tasks have written until their end.
    pub(super) async fn finish_ranks(&mut self) -> Result<(), Failure> {
        while !self.ranks.is_empty() {
            let next = tokio::select! {
                next = self.ranks.next() => next,
                signal = self.signals.next() => return Err(interrupted(signal)),
            };
            if let Some((rank, frame)) = next {
                self.on_rank_frame(rank, frame);
            }
            self.printed().await?;
        }
        while let Some((output, line)) = self.ranks.lines.rest() {
            self.print_now(output, line);
            self.printed().await?;
        }
        Ok(())
    }

    async fn printed(&mut self) -> Result<(), Failure> {
        loop {
            match self.printing.next().await {
                Ok(false) => {}
                // Nobody reads the rest.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                done => return Ok(done.map(drop)?),
            }
        }
    }

    /// Prints output of a task. If there are several, only whole lines.
    pub(super) fn print(&mut self, rank: u32, output: Output, bytes: Bytes) {
        let is_shared = self.job.as_ref().is_some_and(|job| job.gang.is_some());
        let bytes = if is_shared { self.ranks.lines.push(rank, output, &bytes) } else { bytes };
        if !bytes.is_empty() {
            self.print_now(output, bytes);
        }
    }
}
