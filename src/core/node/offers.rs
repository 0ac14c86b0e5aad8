//! Checks an offer against what only the node knows: who the controller is, and whom the node's
//! owner allows. The ledger checks the GPUs.

use super::{Node, Turn};
use crate::core::executor::ledger::{self, Offer};
use crate::core::mesh::election;
use crate::core::policy::Action;
use crate::model::control::{Message, ResourceRequest};
use crate::model::grant::Refusal;
use crate::model::id::{Leadership, NodeId};
use crate::model::mandate::Submitter;
use crate::model::renewal::Renewal;
use crate::model::text::printable;
use crate::model::user_rule::{bookings, includes};

impl Node {
    pub(super) fn on_offer(&mut self, mut offer: Box<Offer>, turn: &mut Turn<'_>) {
        let controller = offer.grant.signer();
        let claimed = Leadership { term: offer.grant.value().term, controller };
        if !self.may_run_tasks(self.me) {
            offer.forbidden = Some(Refusal::NotServing);
        } else if self.election.leadership() != Some(claimed) || !self.may_run_tasks(controller) {
            offer.forbidden = Some(Refusal::NotController);
            // An honest home knows the claim, and sends it in its answer.
            if offer.home.node != self.me {
                self.tell_election(election::Input::Compare(offer.home.node), turn);
            }
        } else if !self.allows(&offer) {
            let why = format!("its owner does not allow jobs of {}", printable(&offer.owner));
            offer.forbidden = Some(Refusal::CannotStart { why, elsewhere: true });
        } else if offer.forbidden.is_none() {
            offer.forbidden = self.claim_of_others(&offer);
        }
        self.tell_ledger(ledger::Input::Offer(offer), turn);
    }

    /// Refuses a job on a workstation or on booked GPUs. An older controller knows neither.
    fn claim_of_others(&self, offer: &Offer) -> Option<Refusal> {
        let (report, rules, user) = (self.report(), &self.user_rules, &offer.owner);
        let submitter = offer.submitter.unwrap_or_else(|| Submitter::new(NodeId([0; 32]), false));
        let (account_on, is_preemptible) = (submitter.account_on(), submitter.is_preemptible());
        if report.is_closed_to(account_on, user) || !report.admits(account_on, user, is_preemptible)
        {
            return Some(Refusal::NotServing);
        }
        let active = bookings(rules).filter(|(_, it)| !is_preemptible && it.is_active(offer.at));
        active.filter(|(holder, _)| !includes(rules, holder, user)).find_map(|(holder, booking)| {
            let (gpu, _) =
                offer.grant.value().gpus.iter().find(|it| booking.gpus.contains(&it.0))?;
            Some(Refusal::Unusable { gpu: gpu.clone(), why: format!("reserved for {holder}") })
        })
    }

    fn allows(&self, offer: &Offer) -> bool {
        let report = self.report();
        let Some(submitter) = offer.submitter else { return report.allow_users.is_none() };
        report.allows(submitter.account_on(), &offer.owner)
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
