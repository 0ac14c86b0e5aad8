//! Checks an offer against what only the node knows: who the controller is, and whom the node's
//! owner allows. The ledger checks the GPUs.

use super::{Node, Turn};
use crate::core::executor::ledger::{self, Offer};
use crate::core::mesh::election;
use crate::core::policy::Action;
use crate::core::scheduler::eligibility::{Bookings, JobTerms, Obstacle};
use crate::model::control::{Message, ResourceRequest};
use crate::model::grant::Refusal;
use crate::model::id::{Leadership, NodeId};
use crate::model::mandate::Submitter;
use crate::model::renewal::Renewal;
use crate::model::request::Need;
use crate::model::text::printable;

impl Node {
    pub(super) fn on_offer(&mut self, mut offer: Box<Offer>, turn: &mut Turn<'_>) {
        let controller = offer.grant.signer();
        let claimed = Leadership { term: offer.grant.value().term, controller };
        if !self.takes_tasks(self.me) {
            offer.forbidden = Some(Refusal::NotServing);
        } else if self.election.leadership() != Some(claimed) || !self.may_run_tasks(controller) {
            offer.forbidden = Some(Refusal::NotController);
            // An honest home knows the claim, and sends it in its answer.
            if offer.home.node != self.me {
                self.tell_election(election::Input::Compare(offer.home.node), turn);
            }
        } else if offer.forbidden.is_none() {
            offer.forbidden = self.refusal(&offer).or_else(|| self.lack_of_room(&offer));
        }
        self.tell_ledger(ledger::Input::Offer(offer), turn);
    }

    /// Refuses a job that has an obstacle here. The controller may be older, or may lie.
    fn refusal(&self, offer: &Offer) -> Option<Refusal> {
        let submitter = offer.submitter.unwrap_or_else(|| Submitter::new(NodeId([0; 32]), false));
        let need = Need::default();
        let job = JobTerms {
            // Only a reservation that has begun counts, because the controller has another clock.
            time_limit_secs: Some(0),
            is_preemptible: submitter.is_preemptible(),
            ..JobTerms::new((submitter.account_on(), &offer.owner), &need)
        };
        let (report, bookings) = (self.report(), Bookings::new(&self.user_rules, offer.at));
        match job.owner_obstacle(report) {
            Some(Obstacle::NotAllowed(_)) => {
                let user = printable(&offer.owner);
                let why = format!("its owner does not allow jobs of {user} (setting allow_users)");
                Some(Refusal::CannotStart { why, elsewhere: true })
            }
            Some(_) => Some(Refusal::NotServing),
            None => offer.grant.value().gpus.iter().find_map(|(gpu, _)| {
                let why = job.reservation(report, gpu, &bookings)?.to_string();
                Some(Refusal::Unusable { gpu: gpu.clone(), why })
            }),
        }
    }

    /// Whether a home may ask the controller for these GPUs. Without the role `submit`, it may only
    /// for jobs of others.
    pub(super) fn may_request(&self, home: NodeId, request: &ResourceRequest) -> bool {
        self.peer_rights.may(home, Action::Submit)
            || self.may_run_tasks(home) && request.submitter.is_some_and(|it| it.node != home)
    }

    /// Takes the requests that a home may not make out of a message with several.
    pub(super) fn take_forbidden(
        &self,
        home: NodeId,
        message: &mut Message,
    ) -> Vec<ResourceRequest> {
        let is_forbidden = |request: &ResourceRequest| !self.may_request(home, request);
        if let Message::Present { requests, .. } = message {
            return requests.extract_if(.., |request| is_forbidden(request)).collect();
        }
        let Some(Renewal::Page(page)) = message.renewal_mut() else { return Vec::new() };
        let forbidden = page.whole.extract_if(.., |(request, ..)| is_forbidden(request));
        forbidden.map(|(request, ..)| request).collect()
    }
}
