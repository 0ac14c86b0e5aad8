//! How a node answers a stream that a home has opened: it leases, refuses, or continues a task.

use gpuvine::core::executor::ledger::{Effect, Input, LeaseRecord, Offer};
use gpuvine::core::executor::stream::{ExecutorStream, Next};
use gpuvine::model::grant::{Grant, Refusal};
use gpuvine::model::id::NodeId;
use gpuvine::model::machine_need::MachineNeed;
use gpuvine::model::outbox::Outbox;
use gpuvine::model::signed::Signed;
use gpuvine::model::stream::{Progress, ToHome};
use gpuvine::model::task::TaskId;
use gpuvine::model::time::WallTime;

use super::{Executor, cannot_start};
use crate::exhaustive::checker::broken;
use crate::exhaustive::leasing::packet::{Packet, Stream};
use crate::exhaustive::leasing::{Sabotage, Turn, sights};
use crate::sim::invariants::Violation;

impl Executor {
    /// Handles a grant that `home` presents. The grant may name another home.
    pub(super) fn offer(
        &mut self,
        home: NodeId,
        stream: Stream,
        grant: &Signed<Grant>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let offer = Offer {
            submitter: None,
            forbidden: None,
            offer: 0,
            home: home.into(),
            may_submit: true,
            grant: grant.clone(),
            owner: String::new(),
            name: String::new(),
            follows: self.follows.map(|at| turn.cast.leaderships[usize::from(at)]),
            at: WallTime(0),
            max_secs: None,
            array: None,
            machine: MachineNeed::default(),
        };
        let mut out = Outbox::new();
        self.ledger.handle(Input::Offer(Box::new(offer)), &mut out);
        while let Some(effect) = out.pop() {
            match effect {
                Effect::Accept { lease, .. } => self.accept(stream, lease, grant, home, turn)?,
                Effect::Changed | Effect::Exceeds { .. } => {}
                Effect::Refuse { refusal, .. } => {
                    self.refuse(stream, refusal, grant, home, turn)?;
                }
                Effect::Resume { task, .. } => self.resume(stream, task, turn),
            }
        }
        Ok(())
    }

    fn accept(
        &mut self,
        stream: Stream,
        lease: LeaseRecord,
        grant: &Signed<Grant>,
        home: NodeId,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let (value, task) = (grant.value(), lease.task);
        let me = turn.cast.nodes[usize::from(self.number)];
        let shown = turn.cast.task(task);
        if value.node != me || value.home != home || lease.home.node != home {
            return broken("grant_used_once", format!("{shown} is leased to a thief"));
        }
        if (value.job, value.attempt) != (task.job, task.attempt) {
            return broken("grant_used_once", format!("{shown} is leased by another's grant"));
        }
        if !self.past.accepted.insert(task) {
            return broken("grant_used_once", format!("{shown} is accepted again"));
        }
        self.starting.insert(task, (lease, vec![(stream, false)]));
        // If neither the daemon nor the start can fail, nobody sees when it begins.
        let limits = &turn.cast.limits;
        if limits.crashes + limits.reboots + limits.failures == 0 {
            self.spawn(task, turn)?;
        }
        Ok(())
    }

    fn refuse(
        &mut self,
        stream: Stream,
        refusal: Refusal,
        grant: &Signed<Grant>,
        home: NodeId,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let value = grant.value();
        let task = value.attempt_id().task(0);
        let ignored = match &refusal {
            Refusal::Taken { .. } => turn.cast.is(Sabotage::StartRefused),
            Refusal::OldAttempt { .. } => turn.cast.is(Sabotage::AgainStarts),
            Refusal::OtherHome | Refusal::OtherNode => turn.cast.is(Sabotage::StolenGrants),
            _ => false,
        };
        if ignored {
            let lease = LeaseRecord {
                submitter: None,
                task,
                gpus: value.gpus.clone(),
                home: home.into(),
                owner: String::new(),
                name: String::new(),
                since: WallTime(0),
                max_secs: None,
                array: None,
                port: None,
                team: Vec::new(),
                machine: MachineNeed::default(),
                share_bytes: None,
            };
            return self.accept(stream, lease, grant, home, turn);
        }
        turn.sights.see(match &refusal {
            Refusal::Taken { .. } => sights::TAKEN,
            Refusal::OldAttempt { .. } => sights::OLD_ATTEMPT,
            Refusal::OtherIncarnation => sights::OTHER_START,
            Refusal::OldTerm { .. } | Refusal::NotController => sights::RIVAL,
            Refusal::OtherHome | Refusal::OtherNode => sights::THIEF,
            _ => sights::ANYTHING,
        });
        turn.packets.push(self.answer(stream, task, ToHome::Refused(refusal)));
        Ok(())
    }

    fn resume(&mut self, stream: Stream, task: TaskId, turn: &mut Turn<'_>) {
        turn.sights.see(sights::RESUMED);
        if let Some((_, waiting)) = self.starting.get_mut(&task) {
            waiting.push((stream, false));
        } else if self.knows(task).is_some() {
            self.follow(stream, task, false, turn);
        } else {
            turn.packets.push(self.answer(stream, task, ToHome::Refused(cannot_start())));
        }
    }

    pub(super) fn attach(&mut self, stream: Stream, task: TaskId, turn: &mut Turn<'_>) {
        let home = turn.cast.nodes[usize::from(stream.job)];
        if !self.ledger.has(task) && !turn.cast.is(Sabotage::ForgetNeverAccept) {
            self.tell(Input::NeverAccept(task.attempt_id(), home.into()));
        }
        if let Some((_, waiting)) = self.starting.get_mut(&task) {
            if !waiting.contains(&(stream, true)) {
                waiting.push((stream, true));
            }
            return;
        }
        let lie = turn.cast.is(Sabotage::DenyTasks);
        if self.knows(task) == Some(home) && !lie {
            self.follow(stream, task, true, turn);
        } else {
            turn.sights.see(sights::UNKNOWN);
            turn.packets.push(self.answer(stream, task, ToHome::Unknown));
        }
    }

    /// The home of a task that runs here, or ended and is not acknowledged.
    fn knows(&self, task: TaskId) -> Option<NodeId> {
        let alive = self.processes.get(&task).map(|lease| lease.home.node);
        alive.or_else(|| self.endings.get(&task).map(|(home, _)| *home))
    }

    /// Answers the first message of a home, and then follows the task.
    pub(super) fn follow(
        &mut self,
        stream: Stream,
        task: TaskId,
        attached: bool,
        turn: &mut Turn<'_>,
    ) {
        let since = WallTime(0);
        let answer = match attached {
            true => ToHome::Attached { since, stdin_taken: 0, stdin_received: 0 },
            false => ToHome::Accepted { since },
        };
        let mut end = ExecutorStream::home(answer, None);
        self.send(stream, task, &mut end, turn);
        if !self.endings.contains_key(&task) {
            self.following.insert((task, stream), end);
        }
    }

    /// Sends what the executor's end has to send.
    pub(super) fn send(
        &self,
        stream: Stream,
        task: TaskId,
        end: &mut ExecutorStream,
        turn: &mut Turn<'_>,
    ) {
        let ended = self.endings.get(&task).map(|(_, outcome)| outcome.clone());
        let early = || turn.cast.outcome(usize::from(self.number), task);
        let ended = ended.or_else(|| turn.cast.is(Sabotage::EndEarly).then(early));
        let progress =
            Progress { ended: ended.map(|outcome| (outcome, WallTime(0))), ..Progress::default() };
        while let Next::Send(answer) = end.next(&progress) {
            turn.packets.push(self.answer(stream, task, answer));
        }
    }

    pub(super) fn answer(&self, stream: Stream, task: TaskId, answer: ToHome) -> Packet {
        Packet::Answer { node: self.number, stream, task, answer }
    }
}
