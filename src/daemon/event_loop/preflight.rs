//! Asks nodes whether they would start the waiting jobs of this home.

use std::collections::BTreeMap;

use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::EventLoop;
use crate::clock::Wait;
use crate::core::node::Input;
use crate::daemon::files::ToStage;
use crate::daemon::inbox::Request;
use crate::daemon::streams::Streams;
use crate::model::compat::features::Feature;
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{GpuUuid, Incarnation, JobId, NodeId, Term};
use crate::model::outbox::Outbox;
use crate::model::platform::Unfit;
use crate::model::report::clip;
use crate::model::signed::Signed;
use crate::model::task::TaskId;
use crate::model::text::printable;
use crate::model::time::Duration;
use crate::wire::stream::split;
use crate::{clock, content, spawn};

/// A node that is older, or does not answer within this time, counts as willing.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// How often a node is asked while it refuses a job.
const ASK_AGAIN: Duration = Duration::from_secs(2);

/// Most jobs for which that is done. The refusals of the others end after their usual time.
const REFUSED_MAX: usize = 64;

/// For each job, the questions of [`Jobs::preflights`](crate::core::jobs::Jobs::preflights).
pub(super) type Preflights = BTreeMap<JobId, BTreeMap<(NodeId, bool), AbortOnDropHandle<()>>>;

impl EventLoop {
    /// A grant that only names a task and its place. No ledger would accept it.
    pub(super) fn unreal_grant(
        &self,
        task: TaskId,
        node: NodeId,
        gpus: Vec<GpuUuid>,
    ) -> Signed<Grant> {
        let known = self.node.directory().get(node);
        self.streams.executor.launcher.job_files.key.sign(Grant {
            term: Term(0),
            job: task.job,
            attempt: task.attempt,
            home: self.node.id(),
            node,
            node_name: String::new(),
            incarnation: known.map_or(Incarnation(0), |entry| entry.report().incarnation),
            gpus: gpus.into_iter().map(|gpu| (gpu, Default::default())).collect(),
            share_bytes: None,
            key: Default::default(),
            ttl_ms: 0,
        })
    }

    /// Asks what the core wants to know about a job, and drops the questions that it has given up.
    pub(super) fn follow_preflights(&mut self, job: JobId) {
        // A batch can be withdrawn without a change of its own.
        self.preflights.retain(|job, _| self.node.jobs().find(*job).is_some());
        let mut before = self.preflights.remove(&job).unwrap_or_default();
        let mut wanted = self.node.jobs().preflights(job);
        wanted.retain(|(_, has_refused)| !has_refused || self.preflights.len() < REFUSED_MAX);
        for question in wanted {
            let asking = before.remove(&question).or_else(|| self.ask_node(job, question));
            self.preflights.entry(job).or_default().extend(asking.map(|it| (question, it)));
        }
    }

    fn ask_node(
        &self,
        job: JobId,
        (node, has_refused): (NodeId, bool),
    ) -> Option<AbortOnDropHandle<()>> {
        let record = self.node.jobs().find(job)?;
        // The offer has the job's secrets, and any node can claim to be the controller.
        let can_answer = self.node.may_run_tasks(node)
            && self.node.directory().get(node).is_some_and(|entry| {
                entry.report().supports(Feature::Preflight)
                    && self.node.job_terms(&record.spec).could_run_on(entry.report())
            });
        if has_refused && !can_answer {
            return None;
        }
        let cleared = self.node.jobs().standing(job).filter(|_| !has_refused).map(|it| it.reserved);
        let grant = self.unreal_grant(record.task(), node, cleared.unwrap_or_default());
        let offer = self.offer_of(record, record.spec.task.as_ref()?, grant.clone());
        // A service takes the GPUs of its refused caller at once, before the first question.
        let mut may_be_over = offer.lets_services_go_first();
        let asked = ToStage::Preflight(Box::new(offer));
        let (streams, inbox) = (self.streams.clone(), self.inbox.clone());
        Some(AbortOnDropHandle::new(spawn::task(async move {
            inbox.input(Input::RequestLink(node)).await;
            let tell =
                |answer| inbox.tell(Request::Preflight((grant.value().clone(), answer).into()));
            if !has_refused {
                let answer = if can_answer { ask(&streams, node, &asked).await } else { None };
                return tell(answer.and_then(Result::err)).await;
            }
            let mut wait = Wait::new("a node to say whether it could start a job", ASK_AGAIN);
            loop {
                match ask(&streams, node, &asked).await {
                    Some(Ok(())) if may_be_over => return tell(None).await,
                    // The refusal has a cause that only a real start shows.
                    Some(Ok(())) => return,
                    Some(Err(refusal)) => {
                        may_be_over = true;
                        tell(Some(refusal)).await;
                    }
                    None => {}
                }
                wait.pause().await;
            }
        })))
    }

    pub(super) fn on_unfit(&mut self, (home, job, unfit): (NodeId, JobId, Unfit)) {
        let mut out = Outbox::new();
        self.node.tell_unfit((home, job), unfit, (clock::now(), clock::wall()), &mut out);
        out.drain().for_each(|effect| self.perform(effect));
        self.perform_later_effects();
    }

    pub(super) fn on_preflight(&mut self, answer: (Grant, Option<Refusal>)) {
        let mut out = Outbox::new();
        self.node.on_preflight(answer, (clock::now(), clock::wall()), &mut out);
        out.drain().for_each(|effect| self.perform(effect));
        self.perform_later_effects();
    }
}

/// `None` if the node does not answer.
async fn ask(streams: &Streams, node: NodeId, asked: &ToStage) -> Option<Result<(), Refusal>> {
    let answer = async {
        let mut ends = split(content::stream(streams.open_files(node).await.ok()?));
        ends.1.message(asked).await.ok()?;
        ends.0.message::<Option<Refusal>>().await.ok()
    };
    Some(match timeout(ANSWERED_WITHIN, answer).await.ok()?? {
        Some(Refusal::CannotStart { why, .. }) => {
            Err(Refusal::CannotStart { why: clip(&printable(&why)), elsewhere: true })
        }
        Some(Refusal::NoDirectory) => Err(Refusal::NoDirectory),
        _ => Ok(()),
    })
}
