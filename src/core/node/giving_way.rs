//! Decides on the executor which tasks give way: to another job, the node's owner, or a drain.
//!
//! Always true: a task gives way only if its own lease has the agreement, whatever a controller
//! says. For another job, it has also had its least run time by the clock of this node.

use std::collections::BTreeMap;

use super::{Effect, LaterEffect, Node, Turn};
use crate::core::mesh::reporting;
use crate::core::scheduler::eligibility::is_taken_back;
use crate::model::id::NodeId;
use crate::model::outbox::Outbox;
use crate::model::report::Loan;
use crate::model::task::{AttemptId, TaskId};
use crate::model::terms::LeaseTerms;
use crate::model::text::{printable, shorten};
use crate::model::time::{Duration, Instant, WallTime};

/// A supervisor is told again after this time: the daemon may just have had no connection to it.
const TELL_AGAIN: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct GivingWay {
    /// When the least run time of each task ends.
    protected: BTreeMap<TaskId, Instant>,
    /// Why tasks give way, and when to tell their supervisors next.
    leaving: BTreeMap<TaskId, (String, Instant)>,
}

impl GivingWay {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.protected.values().chain(self.leaving.values().map(|(_, at)| at)).min().copied()
    }
}

impl Node {
    /// The owner lends this node or takes it back. With `None`, it is a node like others.
    #[doc(hidden)]
    pub fn set_loan(
        &mut self,
        loan: Option<Loan>,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        self.take_turn(now, at, out, |this, turn| {
            let before = this.report().age();
            this.reporting.loan = loan;
            this.tell_reporting(reporting::Input::Deadline, turn);
            this.show_controller(before, turn);
        });
    }

    pub(super) fn on_give_way(
        &mut self,
        from: NodeId,
        attempt: AttemptId,
        user: &str,
        turn: &mut Turn<'_>,
    ) {
        let task = attempt.task(0);
        let is_controller = self.election.controller() == Some(from) && self.may_run_tasks(from);
        if is_controller
            && self
                .ledger
                .preemptible()
                .any(|(lease, by)| lease.task == task && by.lease_terms().protected_secs == 0)
        {
            let why = match user {
                "" => "preempted on another of its nodes".into(),
                _ => format!("preempted by a job of {}", printable(&shorten(user.into(), 64))),
            };
            self.giving_way.leaving.entry(task).or_insert((why, turn.now));
            self.watch_terms(turn);
        }
    }

    /// Ends least run times, and finds the tasks that have to leave.
    pub(super) fn watch_terms(&mut self, turn: &mut Turn<'_>) {
        let (report, state, now) =
            (self.reporting.signed().value(), &mut self.giving_way, turn.now);
        let (mut protected, mut leaving) =
            (std::mem::take(&mut state.protected), std::mem::take(&mut state.leaving));
        let mut changed = Vec::new();
        for (lease, by) in self.ledger.preemptible() {
            let task = lease.task;
            let cause = || match is_taken_back(report, (by.account_on(), &lease.owner)) {
                true => Some("the owner"),
                false => report.is_drained_by_operator().then_some("a drain"),
            };
            let leaves = leaving
                .remove(&task)
                .or_else(|| Some((format!("preempted by {} of {}", cause()?, report.name), now)));
            let mut terms = LeaseTerms { gives_way: leaves.is_some(), ..by.lease_terms() };
            if let Some((why, at)) = leaves {
                let effect = || LaterEffect::GiveWay { task, why: why.clone() };
                self.later_effects.extend((at <= now).then(effect));
                state.leaving.insert(task, (why, if at <= now { now + TELL_AGAIN } else { at }));
            }
            match protected
                .remove(&task)
                .unwrap_or_else(|| now + Duration::from_secs(terms.protected_secs.into()))
            {
                until if until > now => _ = state.protected.insert(task, until),
                _ => terms.protected_secs = 0,
            }
            changed.extend((terms != by.lease_terms()).then_some((task, terms)));
        }
        if !changed.is_empty() {
            changed.into_iter().for_each(|(task, terms)| self.ledger.set_terms(task, terms));
            self.on_leases_changed(turn);
        }
    }
}
