//! What an executor and a home do when a job cannot work on a node.
//!
//! The controller knows a job's requirements, and passes over such nodes. This module handles the
//! rest: what only the node has found out, and grants of a controller before 0.4.

use super::{Effect, Node, Turn};
use crate::core::jobs::{Exclusion, JobRecord};
use crate::core::scheduler::eligibility::{JobTerms, Obstacle};
use crate::model::compat::features::{Feature, Features};
use crate::model::control::Message;
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{Attempt, JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::platform::{Requirements, Unfit};
use crate::model::report::{Report, clip};
use crate::model::task::AttemptId;
use crate::model::terms::Notice;
use crate::model::text::printable;
use crate::model::time::{Duration, Instant, WallTime};

/// Most failing nodes that the user of an array hears of.
const NAMED_MAX: usize = 4;

/// Why a job cannot work with a grant.
struct Mismatch {
    /// The job's requirements, with the features that the node lacks.
    requirements: Requirements,
    exclusion: Exclusion,
    /// Set if the job could work with other GPUs of that node.
    refusal: Option<(Grant, Refusal)>,
}

impl Node {
    /// Tells the home of a job that the job can never work on this node. If the message is lost,
    /// the job comes here again later, and the message is repeated.
    #[doc(hidden)]
    pub fn tell_unfit(
        &mut self,
        (home, job): (NodeId, JobId),
        unfit: Unfit,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
    ) {
        let report = self.directory.get(home).map(|entry| entry.report());
        if report.is_some_and(|report| report.supports(Feature::Platforms)) {
            let notice = Notice::Unfit(unfit).about(AttemptId { job, attempt: Attempt(0) });
            self.take_turn(now, at, out, |this, turn| this.say(home, notice, turn));
        }
    }

    /// A node says that a job cannot work there. A node that lies could as well fail the job.
    pub(super) fn on_unfit(
        &mut self,
        from: NodeId,
        job: JobId,
        unfit: &Unfit,
        turn: &mut Turn<'_>,
    ) {
        let (Some(record), Some(entry)) = (self.jobs.find(job), self.directory.get(from)) else {
            return;
        };
        if !self.jobs.has_tried(job, from) {
            return;
        }
        let report = entry.report();
        let requirements = record.spec.details().requirements.with(unfit.learned);
        let terms = JobTerms { requirements, ..self.job_terms(&record.spec) };

        // A node with several models stays open if the requirements rule out only some of its GPUs.
        let has_unusable_gpu =
            report.gpus.iter().any(|gpu| terms.gpu_mismatch(report, gpu).is_some());
        let is_explained = unfit.learned.torch.is_some() && has_unusable_gpu;
        let stays_open = is_explained && terms.mismatch(report).is_none();
        let exclusion = exclusion(report, clip(&printable(&unfit.why)));
        self.restrict(job, requirements, &Exclusion { is_partial: stays_open, ..exclusion }, turn);
    }

    /// Handles a message of the controller about a job that does not fit. Returns false for all
    /// other messages.
    pub(super) fn handles_unfit(
        &mut self,
        from: NodeId,
        message: &Message,
        turn: &mut Turn<'_>,
    ) -> bool {
        self.election.controller() == Some(from)
            && (self.returns_unfit_grants(message, turn) || self.rejects_unfit(message, turn))
    }

    /// Gives back the grants in a message if the job cannot work with one of them, and asks
    /// again without that node or GPU. Returns whether it does.
    fn returns_unfit_grants(&mut self, message: &Message, turn: &mut Turn<'_>) -> bool {
        let grants = match message {
            Message::Granted(grant) => std::slice::from_ref(grant),
            Message::GrantedAll(grants) => grants,
            _ => return false,
        };
        let Some(attempt) = grants.first().map(|grant| grant.value().attempt_id()) else {
            return false;
        };
        let waits = |record: &&JobRecord| self.jobs.waits(attempt) && record.copy_of.is_none();
        let Some(record) = self.jobs.find(attempt.job).filter(waits) else { return false };
        let found =
            grants.iter().find_map(|grant| self.mismatch_of(record, grant.value(), turn.at));
        let Some(Mismatch { requirements, exclusion, refusal }) = found else { return false };

        for grant in grants {
            let attempt = grant.value().attempt_id();
            self.tell_the_controller(Message::Withdraw { attempt }, turn);
        }
        self.jobs.give_back(attempt.job, refusal, turn.now);
        self.restrict(self.jobs.stored_with(attempt.job), requirements, &exclusion, turn);
        true
    }

    fn mismatch_of(&self, record: &JobRecord, grant: &Grant, at: WallTime) -> Option<Mismatch> {
        let report = self.directory.get(grant.node)?.report();
        // The controller may know a later start of the node, with another version.
        if grant.incarnation != report.incarnation {
            return None;
        }
        let task = record.spec.task.as_ref()?;
        let features =
            Features::lacked_by(Some(report)).needed_by(task, record.spec.batch.is_some());
        let learned = Requirements { features, ..Requirements::default() };
        let requirements = record.spec.details().requirements.with(learned);

        let terms = JobTerms { requirements, ..self.job_terms(&record.spec) };
        let ends_sooner =
            || Some(Obstacle::EndsSooner(report, self.cut_off_at(record, grant, at)?));
        if let Some(obstacle) = terms.mismatch(report).or_else(ends_sooner) {
            let exclusion = exclusion(report, obstacle.to_string());
            return Some(Mismatch { requirements, exclusion, refusal: None });
        }

        let mut gpus = grant.gpus.iter().filter_map(|(gpu, _)| report.gpu(gpu));
        let (gpu, obstacle) = gpus.find_map(|gpu| Some((gpu, terms.gpu_mismatch(report, gpu)?)))?;
        let why = obstacle.to_string();
        let refusal = Refusal::Unusable { gpu: gpu.uuid.clone(), why: clip(&why) };
        let exclusion = Exclusion { is_partial: true, ..exclusion(report, why) };
        Some(Mismatch { requirements, exclusion, refusal: Some((grant.clone(), refusal)) })
    }

    /// The end of a temporary node, if a batch would probably be lost then and has another node.
    fn cut_off_at(&self, record: &JobRecord, grant: &Grant, at: WallTime) -> Option<WallTime> {
        let spec = &record.spec;
        let goes_on = spec.leaves_lost_nodes() || spec.is_preemptible() || spec.service().is_some();
        let expected = self.jobs.expected_time(spec.batch.as_ref().filter(|_| !goes_on)?);
        let ends_at = self.directory.platforms().of(grant.node)?.stay?.ends_at?;
        let left = Duration::from_millis(ends_at.0.saturating_sub(at.0));
        let (terms, excluded) = (self.job_terms(spec), self.jobs.excluded(spec.id));
        let is_open = |other: &Report| {
            other.node != grant.node && !excluded.contains(&other.node) && terms.could_run_on(other)
        };
        (expected > left && self.directory.alive().any(is_open)).then_some(ends_at)
    }

    fn restrict(
        &mut self,
        job: JobId,
        requirements: Requirements,
        exclusion: &Exclusion,
        turn: &mut Turn<'_>,
    ) {
        let mut effects = Outbox::new();
        self.jobs.restrict(job, requirements, exclusion, (turn.now, turn.at), &mut effects);
        self.route_jobs(effects, turn);
    }

    /// Ends a job with the reasons of its nodes if the controller says that none is left, and if
    /// some of them do not fit. Returns whether it does.
    fn rejects_unfit(&mut self, message: &Message, turn: &mut Turn<'_>) -> bool {
        let Message::NoNodeLeft { attempt } = *message else { return false };
        let why = self.jobs.find(attempt.job).and_then(|record| self.why_none_fits(record));
        let Some(why) = why else { return false };
        let mut effects = Outbox::new();
        self.jobs.reject_unfit(attempt, why, (turn.now, turn.at), &mut effects);
        self.route_jobs(effects, turn);
        true
    }

    fn why_none_fits(&self, record: &JobRecord) -> Option<String> {
        let known = self.directory.iter().map(|(_, entry)| entry.report());
        let known = known.filter(|report| self.takes_tasks(report.node));
        let found_by = |node| self.jobs.why_unfit(record.spec.id, node);

        // An excluded node may have lost its GPUs since. The job would then end as one whose
        // directory is missing.
        self.job_terms(&record.spec).why_none_fits(known, found_by).or_else(|| {
            self.jobs.excluded(record.spec.id).into_iter().find_map(found_by).map(str::to_owned)
        })
    }

    /// The names of the nodes on which all elements of an array fail, each with their number.
    pub(super) fn failing_nodes(&self, record: &JobRecord, now: Instant) -> Vec<(String, u32)> {
        let progress = record.progress.as_ref().filter(|_| record.spec.service().is_none());
        let nodes = progress.into_iter().flat_map(|progress| progress.suspect_nodes());
        let named = nodes.map(|(node, failures)| (self.node_ref(node, now).name, failures));
        named.take(NAMED_MAX).collect()
    }
}

fn exclusion(report: &Report, why: String) -> Exclusion {
    Exclusion { node: report.node, incarnation: report.incarnation, why, is_partial: false }
}
