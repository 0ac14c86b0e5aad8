//! Sends notifications like `daemon::notifier`, to a receiver that sometimes fails, and checks that
//! all of them are done in the end.

use gpuvine::core::jobs::register::Register;
use gpuvine::core::jobs::replicas::record;
use gpuvine::core::jobs::{self, JobRecord, JobState};
use gpuvine::core::node::Input;
use gpuvine::model::backoff::Backoff;
use gpuvine::model::id::{JobId, NodeId};
use gpuvine::model::notify::{Notification, NotificationStatus, Notify, NotifyEvent};
use gpuvine::model::replica::Holders;
use gpuvine::model::task::Outcome;
use gpuvine::model::time::Duration;
use rand::RngExt as _;

use super::World;
use crate::sim::invariants::Fact;
use crate::sim::machine::{Sender, Temper};
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;

/// The waits between two tries.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(10));

/// How often the result of the last try is repeated to the core.
const REPEAT_EVERY: Duration = Duration::from_secs(10);

/// The receiver answers after so many failed tries at the latest, which take two minutes.
const FAILURES_MAX: u32 = 7;

/// What the spec of a job says about these events.
pub(super) fn notify(events: &[NotifyEvent]) -> Option<Box<Notify>> {
    let url = "https://receiver.invalid/".parse().ok().filter(|_| !events.is_empty())?;
    Notify::new(url, events).ok().map(Box::new)
}

impl World {
    /// Gives some jobs notifications, taken from the job's id.
    pub(super) fn notifying(&self, job: JobId, temper: Temper) -> Temper {
        use NotifyEvent::{End, Fail, Start};
        let notify_on: &[NotifyEvent] = match (job.bits() >> 40) % 8 {
            _ if !self.options.faults.has(Fault::Notify) => &[],
            0..=2 => &[Start, End],
            3 => &[Start],
            4 => &[End],
            5 => &[Fail],
            _ => &[],
        };
        Temper { notify_on, ..temper }
    }

    /// Begins to send what is due for a job that has changed.
    pub(super) fn send_notification(&mut self, machine: usize, job: JobId) {
        let here = &self.machines[machine];
        let Some(node) = &here.node else { return };
        let Some((record, due)) = node.due_notification(job) else {
            if !node.keeps_notifying(job) {
                self.stop_notifying(machine, job);
            }
            return;
        };
        if here.memory.senders.get(&job).is_some_and(|it| it.event == due.event) {
            return;
        }
        let user = record.spec.in_mesh.then(|| record.spec.owner.clone());
        let may_send = node.check_url(record, |_, _| Ok(user)).is_ok();
        let (epoch, event) = (record.epoch, due.event);
        let sender = Sender { number: self.new_id(), machine, job, event, epoch };
        self.machines[machine].memory.senders.insert(job, sender);
        // Otherwise the daemon gives it up, and it never arrives.
        if may_send {
            self.post(sender, due.tries);
        }
    }

    pub(super) fn stop_notifying(&mut self, machine: usize, job: JobId) {
        self.machines[machine].memory.senders.remove(&job);
    }

    /// Schedules the next step of a sender. It is dropped if the sender was stopped.
    fn resume(&mut self, sender: Sender, after: Duration, run: impl FnOnce(&mut Self) + 'static) {
        self.later(sender.machine, after, move |world| {
            let current = world.machines[sender.machine].memory.senders.get(&sender.job);
            if current.is_some_and(|it| it.number == sender.number) {
                run(world);
            }
        });
    }

    fn post(&mut self, sender: Sender, tries: u32) {
        let mut delay = || {
            let most = if self.receiver.random_bool(0.2) { 5_000 } else { 100 };
            Duration::from_millis(self.receiver.random_range(1..most))
        };
        let (there, back) = (delay(), delay());
        self.resume(sender, there, move |world| {
            let state = world.receive_notification(sender, tries);
            let tried = Notification { event: sender.event, state, tries: tries + 1, error: None };
            world.resume(sender, back, move |world| world.on_tried(sender, tried));
        });
    }

    fn receive_notification(&mut self, sender: Sender, tries: u32) -> NotificationStatus {
        let Sender { machine, job, epoch, .. } = sender;
        let is_flaky = self.options.faults.has(Fault::Notify);
        let chance = if (job.bits() >> 44) % 4 == 1 { 0.9 } else { 0.2 };
        let fails = is_flaky && tries < FAILURES_MAX && self.receiver.random_bool(chance);
        if fails || self.receiver_is_down {
            return NotificationStatus::Pending;
        }
        let event = match sender.event {
            NotifyEvent::Fail if self.sabotage == Some(Sabotage::HideFailures) => NotifyEvent::End,
            event => event,
        };
        self.say(machine, "notifies", format_args!("{job} {event} epoch {epoch}"));
        let life = self.machines[machine].life;
        self.checks.see(&Fact::Notified { machine, life, epoch, job, event });
        self.notified.insert((job, event == NotifyEvent::Start));
        // A receiver that refuses a message has seen it, too.
        match is_flaky && self.receiver.random_bool(0.05) {
            true => NotificationStatus::Failed,
            false => NotificationStatus::Sent,
        }
    }

    fn on_tried(&mut self, sender: Sender, tried: Notification) {
        if self.sabotage != Some(Sabotage::ForgetNotified) {
            let notified = jobs::Input::Notified(sender.job, tried.clone());
            self.input(sender.machine, Input::Job(notified));
        }
        if tried.state == NotificationStatus::Pending {
            let wait = RETRY.wait(tried.tries - 1);
            self.resume(sender, wait, move |world| world.post(sender, tried.tries));
        } else {
            self.resume(sender, REPEAT_EVERY, move |world| world.on_tried(sender, tried));
        }
    }

    /// The chosen event of an ended job that has not arrived, if there is one.
    pub(super) fn missing_notification(&self, record: &JobRecord) -> Option<NotifyEvent> {
        let job = record.spec.id;
        let on = self.tempers.get(&job)?.notify_on;
        let (has_started, has_failed) = match &record.state {
            JobState::Ended { outcome, started, .. } => {
                let has_exited = matches!(outcome, Outcome::Exited { .. });
                let has_run = started.is_some() || has_exited && record.spec.array.is_none();
                (has_run, has_exited && !record.has_succeeded() && !record.cancelled)
            }
            JobState::Rejected { .. } => (false, false),
            _ => return None,
        };
        let is_due = |event: &NotifyEvent| match event {
            NotifyEvent::Start => has_started,
            NotifyEvent::End => true,
            NotifyEvent::Fail => has_failed && record.spec.array.is_none(),
        };
        let has_arrived = |event| self.notified.contains(&(job, event == NotifyEvent::Start));
        on.iter().copied().filter(is_due).find(|event| !has_arrived(*event))
    }

    /// Checks that the notifications of ended jobs have arrived, and that their URLs are gone.
    pub(crate) fn notifications_at_rest(&self) -> Result<(), String> {
        for (job, _) in self.tempers.iter().filter(|(_, it)| !it.notify_on.is_empty()) {
            for (machine, record) in self.final_records(*job) {
                if let Some(event) = self.missing_notification(&record) {
                    return Err(format!("n{machine}: the `{event}` of {job} has not arrived"));
                }
                if record.spec.notify.as_ref().is_some_and(|it| it.has_url()) {
                    return Err(format!("n{machine} still has the URL of {job}"));
                }
            }
        }
        Ok(())
    }

    /// The records of an ended job on all disks, except in the registers of former holders, which
    /// get no writes. None if most of its holders were removed.
    fn final_records(&self, job: JobId) -> Vec<(usize, Box<JobRecord>)> {
        let is_present = |node: &NodeId| self.present().any(|(_, machine)| machine.id == *node);
        let can_change = |holders: &Holders| holders.is_empty() || holders.agree(is_present);
        let register = |machine: usize| self.machines[machine].disk.image.registers.get(&job);
        let registers = self.present().filter_map(|(machine, _)| register(machine));
        let latest = registers.max_by_key(|it| it.accepted()).and_then(Register::replica);
        if latest.is_some_and(|it| !it.ended || !can_change(&it.holders)) {
            return Vec::new();
        }
        // With an old disk, the home may be in a pair with a removed node again. It then waits
        // until a person calls that node lost.
        let home = self.present().find(|(_, it)| latest.is_some_and(|latest| latest.home == it.id));
        let at_home = home.and_then(|(index, _)| register(index)?.replica());
        if at_home.is_some_and(|it| !can_change(&it.holders)) {
            return Vec::new();
        }
        let mut records = Vec::new();
        for (index, machine) in self.present() {
            let own = machine.disk.image.jobs.get(&job);
            // A submitter that has lost track of the job gives it an end without notifications.
            let own = own.filter(|it| it.spec.notify.is_some() && it.state.is_ended());
            let own = own.filter(|it| can_change(&it.holders)).cloned().map(Box::new);
            let holds = latest.is_some_and(|it| it.holders.nodes.contains(&machine.id));
            let held = register(index).and_then(Register::replica).filter(|_| holds);
            // A standby that has missed the arrival of a third holder waits for that call, too.
            let held = held.filter(|it| can_change(&it.holders));
            records.extend(own.into_iter().chain(held.and_then(record)).map(|it| (index, it)));
        }
        records
    }
}
