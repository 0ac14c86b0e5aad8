//! Preemptible tasks, owners who take their machines back, and controllers that ask too much.

use gpuvine::core::mesh::message::Message;
use gpuvine::core::node::LaterEffect;
use gpuvine::core::node::{Input, Node};
use gpuvine::model::grant::Grant;
use gpuvine::model::id::JobId;
use gpuvine::model::mandate::Submitter;
use gpuvine::model::outbox::Outbox;
use gpuvine::model::report::Loan;
use gpuvine::model::sharing::Run;
use gpuvine::model::task::Outcome;
use gpuvine::model::terms::{LeaseTerms, Notice};
use gpuvine::model::time::Duration;
use rand::RngExt as _;

use super::World;
use super::processes::Step;
use crate::sim::invariants::Fact;
use crate::sim::sabotage::Sabotage;

/// Simulated tasks take seconds.
const LEAST_RUN: Duration = Duration::from_secs(1);

impl World {
    /// For the lease of a preemptible task, a replica or a measured run: its submitter, and its
    /// whole job.
    pub(super) fn terms_of(
        &self,
        home: usize,
        grant: &Grant,
        run: Option<Run>,
    ) -> Option<(Submitter, Option<JobId>)> {
        let invented = (self.sabotage == Some(Sabotage::InventAgreements)).then_some(1);
        let temper = self.tempers.get(&grant.job)?;
        let grace_secs = temper.grace_secs.or(invented);
        if grace_secs.is_none() && !temper.is_service && run.is_none() {
            return None;
        }
        let terms = LeaseTerms::new(grace_secs, LEAST_RUN, grant.attempt.0.saturating_sub(1))
            .with_run(run)
            .into();
        let jobs = self.machines[home].node.as_ref().map(Node::jobs);
        let spec = jobs.and_then(|it| it.find(grant.job)).map(|it| &it.spec);
        let node = spec.and_then(|it| it.origin).unwrap_or(grant.home);
        let whole = jobs.map(|it| it.stored_with(grant.job)).filter(|it| *it != grant.job);
        Some((Submitter { node, in_mesh: false, terms }, whole))
    }

    /// Ends the tasks that a core wants to give way. They save, and exit with 0 as trainers do.
    pub(super) fn interrupt(&mut self, machine: usize) {
        let effects = self.machines[machine].node.as_mut().map(Node::take_later_effects);
        for LaterEffect::GiveWay { task, why } in effects.unwrap_or_default() {
            self.checks.see(&Fact::GivesWay { task });
            let Some(process) = self.machines[machine].process(task) else { continue };
            if process.outcome.is_some() || std::mem::replace(&mut process.told_to_stop, true) {
                continue;
            }
            process.cut_off.get_or_insert_with(Outcome::requeued);
            let grace = Duration::from_secs(process.temper.grace_secs.unwrap_or(0).into());
            if !process.temper.ignores_term {
                self.process(machine, task, grace / 10, Step::End(Outcome::Exited { code: 0 }));
            }
            self.process(machine, task, grace, Step::Kill);
            self.say(machine, "interrupts", format_args!("{task}: {why}"));
        }
    }

    /// See [`Fault::Preempt`](crate::sim::options::Fault::Preempt).
    pub(super) fn preempt(&mut self, machine: usize) {
        let here = &self.machines[machine];
        let Some(controller) = here.node.as_ref().and_then(|it| it.election().controller()) else {
            return;
        };
        if self.rng.random_bool(0.3) {
            for (secs, is_open) in [(0, Some(true)), (3, Some(false)), (6, None)] {
                self.later(machine, Duration::from_secs(secs), move |world| {
                    world.lend(machine, is_open);
                });
            }
            return;
        }
        for task in here.running().map(|it| it.lease.task).collect::<Vec<_>>() {
            let message =
                Message::Control(Notice::GiveWay("nobody".into()).about(task.attempt_id()));
            self.later(machine, Duration::ZERO, move |world| {
                world.input(machine, Input::Received(controller, message));
            });
        }
    }

    fn lend(&mut self, machine: usize, is_open: Option<bool>) {
        let (wall, here, mut out) = (self.wall(), &mut self.machines[machine], Outbox::new());
        let Some(node) = &mut here.node else { return };
        here.hid_gpus_at = Some(self.now);
        let loan = is_open.map(|is_open| Loan { owner: "owner".into(), is_open });
        node.set_loan(loan, here.clock.local(self.now), wall, &mut out);
        out.drain().for_each(|effect| self.perform(machine, effect));
        self.input(machine, Input::Deadline);
    }
}
