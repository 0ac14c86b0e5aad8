//! Takes the requests of homes into the queue: single ones, and pages.

use super::{Current, Fleet, Send};
use crate::core::scheduler::queue::Full;
use crate::model::control::{Message, ResourceRequest};
use crate::model::id::{Attempt, NodeId};
use crate::model::outbox::Outbox;
use crate::model::renewal::{PAGE_MAX, Page, Renewal};
use crate::model::task::AttemptId;
use crate::model::terms::{Notice, Standing};
use crate::model::time::Instant;

impl Current {
    pub(super) fn on_request(
        &mut self,
        from: NodeId,
        request: ResourceRequest,
        may_submit: bool,
        fleet: &Fleet<'_>,
        now: Instant,
        out: &mut Outbox<Send>,
    ) {
        let attempt = request.attempt;
        if !may_submit {
            // The request may have been queued before the home lost the right to submit.
            self.withdraw(attempt..=attempt, from);
            out.push(Send(from, Message::Forbidden { attempt }));
            return;
        }
        let Some(mut request) = request.checked() else {
            tracing::warn!(home = ?from, %attempt, "dropping an invalid request");
            return;
        };
        if self.is_of_other_home(&request, from) {
            return;
        }
        if let Some(answer) = self.grants_again(&request) {
            // The answer was lost or crossed with this repetition.
            out.push(Send(from, answer));
            return;
        }
        for attempt in request.attempts() {
            self.granted.remove(&attempt);
            // A new attempt ends the older ones of the same job, including their grants.
            self.withdraw(AttemptId { attempt: Attempt(0), ..attempt }..attempt, from);
        }
        // Only a node that runs tasks can be the home of another node's job.
        if let Some(submitter) = request.submitter.as_mut().filter(|_| !fleet.runs_tasks(from)) {
            (submitter.node, submitter.in_mesh) = (from, false);
        }
        let (home, name) = fleet.user(from, request.submitter, &request.owner);
        let user = (home, name.to_owned());
        if let Err(Full) = self.queue.insert(self.term, from, user, request, now) {
            out.push(Send(from, Message::Full { attempt }));
        }
    }

    /// The job may ask again with other terms, so its home hears that the standing has ended.
    pub(super) fn on_withdraw(&mut self, attempt: AttemptId, from: NodeId, out: &mut Outbox<Send>) {
        let is_queued = self.queue.find(attempt).is_some_and(|waiting| waiting.home == from);
        if is_queued && self.standings.remove(&attempt).is_some() {
            out.push(Send(from, Notice::Standing(Standing::default()).about(attempt)));
        }
        self.withdraw(attempt..=attempt, from);
    }

    /// The caller has taken out the requests that the home may not make.
    pub(super) fn on_page(
        &mut self,
        from: NodeId,
        page: Page,
        fleet: &Fleet<'_>,
        now: Instant,
        out: &mut Outbox<Send>,
    ) {
        for (request, version, reason) in page.whole.into_iter().take(PAGE_MAX) {
            let attempt = request.attempt;
            self.on_request(from, request, true, fleet, now, out);
            if self
                .queue
                .find(attempt)
                .is_some_and(|it| it.home == from && it.request.key.is_some())
            {
                self.queue.set_fingerprint(attempt, version);
                self.queue.tell(attempt, (reason, Instant::ZERO));
            }
        }
        let mut missing = Vec::new();
        for (job, attempt, version) in page.listed.into_iter().take(PAGE_MAX) {
            if !self.queue.renew((AttemptId { job, attempt }, version), from, now) {
                missing.push(job);
            }
        }
        out.push(Send(from, Renewal::Missing(page.number, missing).into_message()));
    }
}
