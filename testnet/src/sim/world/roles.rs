//! Tells the cores what the daemon learns from memberships: the roles and users of machines.

use gpuvine::core::executor::ledger::Offer;
use gpuvine::core::node::Input;
use gpuvine::core::policy::Rights;
use gpuvine::model::id::JobId;
use gpuvine::model::mandate::Submitter;

use super::World;
use crate::sim::invariants::Fact;
use crate::sim::members::Member;
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;

impl World {
    /// The membership of a temporary node, or of any machine in a run with roles. A copy is like
    /// its original.
    pub(super) fn member(&self, machine: usize) -> Option<&Member> {
        if let Some(temporary) = &self.machines[machine].temporary {
            return Some(&temporary.member);
        }
        self.options.members.get(self.machine_of(self.machines[machine].id)?)
    }

    /// The rights of a machine. In a run without roles, it has all of them.
    pub(crate) fn rights(&self, machine: usize) -> Rights {
        self.member(machine).map_or(Rights::ALL, |member| member.rights)
    }

    /// The user that the membership of a machine names.
    pub(super) fn user(&self, machine: usize) -> Option<String> {
        let here = Some(&self.machines[machine]).filter(|here| here.temporary.is_none())?;
        self.options.user(self.machine_of(here.id)?)
    }

    /// Whether the roles and the settings of a machine let it run a job.
    pub(crate) fn may_run(&self, machine: usize, job: JobId) -> bool {
        let submitter = self.submitters.get(&job).and_then(|it| self.member(*it));
        self.rights(machine).node
            && self.member(machine).zip(submitter).is_none_or(|(it, other)| it.allows(other))
    }

    /// Tells the checks the true memberships. A sabotage then changes those that the daemons get.
    pub(crate) fn admit_members(&mut self, sabotage: Option<Sabotage>) {
        for (machine, member) in self.options.members.iter_mut().enumerate() {
            self.trace.line(self.now, machine, "member", format_args!("{member}"));
            self.checks.see(&Fact::Admitted { machine, member });
            member.rights.node |= sabotage == Some(Sabotage::AllAreNodes);
            member.rights.submit |= sabotage == Some(Sabotage::AllMaySubmit);
            member.is_personal &= sabotage != Some(Sabotage::AllowAllUsers);
        }
    }

    /// Tells a core the rights and the users of the other machines, if memberships name any.
    pub(super) fn recognize_members(&mut self, machine: usize) {
        let me = self.machines[machine].id;
        for other in 0..self.options.gpus.len() {
            let (node, user) = (self.machines[other].id, self.user(other));
            let rights = match self.member(other).zip(self.member(machine)) {
                Some((member, peer)) => member.rights_at(peer),
                None if user.is_some() => Rights { take_over: false, ..Rights::ALL },
                None if self.options.faults.has(Fault::Temporary) => Rights::ALL,
                None => continue,
            };
            if node != me {
                self.input(machine, Input::Recognized(node, rights, user));
            }
        }
    }

    /// Adds what the membership of a job's submitter proves, as the daemon's executor does.
    pub(super) fn with_proven_owner(&self, offer: Offer) -> Offer {
        let Some(&machine) = self.submitters.get(&offer.grant.value().job) else { return offer };
        let needs_proof = [Fault::Temporary, Fault::Share].map(|it| self.options.faults.has(it));
        if self.member(machine).is_none() && !needs_proof.contains(&true) {
            return offer;
        }
        let user = self.user(machine);
        let in_mesh = user.is_some() || self.sabotage == Some(Sabotage::ConfuseUsers);
        let proven = Submitter::new(self.machines[machine].id, in_mesh);
        let terms = offer.submitter.unwrap_or(proven).terms;
        Offer {
            may_submit: self.rights(machine).submit,
            submitter: Some(Submitter { terms, ..proven }),
            owner: user.unwrap_or(offer.owner),
            ..offer
        }
    }
}
