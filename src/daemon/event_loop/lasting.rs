//! Gives holders to attached jobs that last, and takes the input of their windows.

use super::EventLoop;
use crate::core::jobs::JobState;
use crate::daemon::files::ToStage;
use crate::daemon::home::Order;
use crate::daemon::inbox::{Lasting, Safety};
use crate::model::id::JobId;
use crate::spawn;

impl EventLoop {
    pub(super) fn on_lasting(&mut self, request: Lasting) {
        match request {
            Lasting::Command(job, reply) => {
                let record = self.node.jobs().find(job);
                drop(reply.send(record.and_then(|record| record.spec.task.clone())));
            }
            Lasting::Begin { job, lends_files, reply } => {
                drop(reply.send(self.begin_lasting(job, lends_files).unwrap_or_default()));
            }
            Lasting::Stored(job) => {
                self.with_core(|node, clocks, out| node.finish_lasting(job, clocks, out));
            }
            Lasting::Input { job, from, input } => {
                let jobs = self.node.jobs();
                let takes_input = jobs.find(job).is_some_and(|record| {
                    record.is_lasting() && record.copy_of.is_none() && !record.state.is_ended()
                });
                if takes_input && jobs.is_confirmed(job) {
                    self.order(job, Order::Input(from, input));
                }
            }
        }
    }

    fn begin_lasting(&mut self, job: JobId, lends_files: bool) -> Option<Safety> {
        let holders = self.node.holders_of_lasting(job)?;
        let safety = self.safety(&self.node.jobs().find(job)?.spec, &holders);
        let order = (job, holders, lends_files);
        self.with_core(|node, clocks, out| node.begin_lasting(order, clocks, out));
        Some(safety)
    }

    /// The node of an attached job expects that its user has seen its output.
    pub(super) fn keep_output_if_lasting(&self, job: JobId) {
        let Some(record) = self.node.jobs().find(job) else { return };
        let JobState::Running { place, connected: true, .. } = &record.state else { return };
        let is_watched = record.spec.task.as_ref().is_some_and(|task| task.watched);
        if is_watched && record.spec.origin.is_some() && record.copy_of.is_none() {
            let (executor, node) = (self.streams.executor.clone(), place.node);
            let keep = ToStage::KeepOutput(record.task(), record.spec.task_secret());
            spawn::task(async move {
                if let Ok((_, writer)) = executor.ask_stage(node, &keep).await {
                    writer.close().await;
                }
            });
        }
    }

    /// A command that reads its input to the end would otherwise never end.
    pub(super) fn end_input_if_detached(&mut self, job: JobId) {
        let spec = self.node.jobs().find(job).map(|record| &record.spec);
        let task = spec.filter(|spec| spec.detached).and_then(|spec| spec.task.as_ref());
        if task.is_some_and(|task| task.watched) && self.homes.contains_key(&job) {
            self.order(job, Order::InputEnd);
        }
    }
}
