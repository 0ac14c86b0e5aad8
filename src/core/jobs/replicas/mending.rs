//! Replaces holders that are gone, and becomes the home of jobs whose home is gone.

use super::forgotten::turn;
use super::{
    DO_WITHOUT_AFTER, Effect, Entry, HOLDERS, JobInput, JobRecord, REPLACE_AFTER, Replicas, Role,
    SHOWN_MAX, TAKE_OVER_AFTER, TAKE_OVER_MAX, fits, record, replica,
};
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::{Holders, Replica};
use crate::model::time::{Duration, Instant};

impl Replicas {
    pub(super) fn look_later(&mut self, now: Instant) {
        if !self.entries.is_empty() || !self.held.is_empty() {
            self.look_at.get_or_insert(now + REPLACE_AFTER);
        }
    }

    /// Offers a server that has come up the jobs with two holders, without waiting for the next
    /// look. Nobody can take such a job over, and in a series of reboots its home may be next.
    pub(super) fn add_holder(&mut self, node: NodeId, now: Instant, out: &mut Outbox<Effect>) {
        if !self.stays_on || !self.standby.is_server(node) {
            return;
        }
        let lacks_it = |(job, entry): (&JobId, &Entry)| {
            let holders = &entry.record.holders.nodes;
            (holders.len() == HOLDERS - 1 && !holders.contains(&node)).then_some(*job)
        };
        let jobs: Vec<_> = self.entries.iter().filter_map(lacks_it).take(TAKE_OVER_MAX).collect();
        for job in jobs {
            self.mend_holders(job, now, out);
        }
    }

    /// Replaces holders that are gone, and becomes the home of jobs whose home is gone.
    pub(super) fn mend_and_take_over(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        (self.look_at, self.moved) = (None, 0);
        let mut is_left = std::mem::take(&mut self.looks_again);
        let is_idle = |(job, entry): (&JobId, &Entry)| (!entry.is_busy()).then_some(*job);
        let idle: Vec<JobId> = self.entries.iter().filter_map(is_idle).collect();
        for job in idle {
            is_left |= self.mend_holders(job, now, out);
        }
        let me = self.first.node;
        let mut due = Vec::new();
        for (job, replica) in self.held.in_need_of_home() {
            let Some(since) = self.gone.get(&replica.home) else { continue };
            if self.entries.contains_key(&job)
                || !replica.holders.nodes.contains(&me)
                || self.stands_by(replica)
            {
                continue;
            }
            is_left = true;
            if now.since(*since) >= TAKE_OVER_AFTER * turn(me, replica) && due.len() < TAKE_OVER_MAX
            {
                due.extend(record(replica).map(|record| (record, now.since(*since))));
            }
        }
        for (record, gone_for) in due {
            self.take_over(record, gone_for, now, out);
        }
        self.stand_in_for_all(now, out);
        self.show_ended(out);
        self.ask_homes(now, out);
        self.repeat_cancellations(out);
        if is_left || !self.doubted.is_empty() || !self.replaced.is_empty() {
            self.look_later(now);
        }
        self.hurry_for_retiring(now);
    }

    /// Forgets that a temporary node is gone. It has never been a holder or a home.
    pub(crate) fn forget_temporary(&mut self, node: NodeId) {
        self.gone.remove(&node);
    }

    /// Jobs whose home is gone and that can get another, each with that home and the last record.
    pub fn orphans(&self) -> impl Iterator<Item = (NodeId, Box<JobRecord>)> {
        let is_orphan = |replica: &&Replica| {
            self.gone.contains_key(&replica.home)
                && replica.holders.nodes.contains(&self.first.node)
                && !replica.holders.are_mostly(&self.expelled)
        };
        // Usually no home is gone, and there may be tens of thousands of records.
        let held = (!self.gone.is_empty()).then(|| self.held.in_need_of_home());
        let replicas = held.into_iter().flatten().map(|(_, replica)| replica).filter(is_orphan);
        replicas.take(SHOWN_MAX).filter_map(|replica| Some((replica.home, record(replica)?)))
    }

    /// Lets users find jobs that have ended while their home is gone, and also later: their records
    /// do not change any more.
    pub(super) fn show_ended(&mut self, out: &mut Outbox<Effect>) {
        // Only those whose home is gone now count for the limit.
        let home = |job: &JobId| self.held.get(*job)?.replica().map(|replica| replica.home);
        self.shown.retain(|job| home(job).is_some_and(|home| self.gone.contains_key(&home)));
        let is_gone = |(_, replica): &(_, &Replica)| self.gone.contains_key(&replica.home);
        for (job, replica) in self.held.ended().filter(is_gone).take(self.shown_max) {
            if self.shown.len() < self.shown_max
                && !replica.owes_notification
                && !self.entries.contains_key(&job)
                && !self.shown.contains(&job)
                && let Some(record) = record(replica)
            {
                self.shown.insert(job);
                out.push(Effect::Tell(JobInput::Recall(record)));
            }
        }
    }

    /// Looks for better holders of a job, if some are gone or missing. Answers whether to look
    /// again.
    pub(super) fn mend_holders(
        &mut self,
        job: JobId,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) -> bool {
        if self.has_lost_majority(job) {
            return false;
        }
        let me = self.first.node;
        // A laptop must not take an ended job back from its always-on holders.
        let is_open = |it: &&Entry| {
            !it.record.state.is_ended() || it.record.owes_notification() && !it.is_handed_over(me)
        };
        let Some(entry) = self.entries.get(&job).filter(is_open) else { return false };
        // They may have died while this node was down.
        for node in entry.record.holders.nodes.iter().filter(|node| **node != me) {
            if !self.up.contains(node) {
                self.gone.entry(*node).or_insert(now);
            }
        }
        if entry.role != Role::Home || entry.is_busy() {
            return true;
        }
        let holders = &entry.record.holders.nodes;
        let is_gone = |node: &NodeId| self.is_gone_for(*node, REPLACE_AFTER, now);
        let origin = entry.record.spec.origin.filter(|node| !self.gone.contains_key(node));
        let mut wanted = vec![me];
        // The origin, or this node, may not be always on. The choice then needs the third holder.
        let most = HOLDERS + usize::from(self.stays_on || entry.is_handed_over(me));
        for node in origin.into_iter().chain(holders.iter().copied().filter(|it| !is_gone(it))) {
            if !wanted.contains(&node) && wanted.len() < most {
                wanted.push(node);
            }
        }
        let is_left = holders.iter().any(|node| self.gone.contains_key(node));
        if wanted.len() > 1 || entry.record.spec.task.as_deref().is_none_or(fits) {
            out.push(Effect::Choose(job, wanted));
        }
        is_left
    }

    /// Whether a node has been gone for so long, or is lost. Kept beside its replacement, a lost
    /// server would make three holders of two servers, and neither could go on alone.
    fn is_gone_for(&self, node: NodeId, time: Duration, now: Instant) -> bool {
        self.standby.lost.contains(&node)
            || self.gone.get(&node).is_some_and(|since| now.since(*since) >= time)
    }

    pub(super) fn change_holders(
        &mut self,
        job: JobId,
        nodes: Vec<NodeId>,
        is_urgent: bool,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        let old = self.entries.get(&job).into_iter().flat_map(|it| &it.record.holders.nodes);
        let has_left = old.copied().any(|node| self.is_gone_for(node, DO_WITHOUT_AFTER, now));
        // Since they were chosen, it may have met another writer. It then has to read first.
        let is_ready = |entry: &&mut Entry| entry.role == Role::Home && !entry.is_busy();
        let Some(entry) = self.entries.get_mut(&job).filter(is_ready) else { return };
        let holders = &mut entry.record.holders;
        let is_same = nodes.len() == holders.nodes.len()
            && nodes.iter().all(|node| holders.nodes.contains(node));

        let is_too_early = nodes.len() < holders.nodes.len() && !has_left;
        let is_pair = holders.partners(self.first.node).next().is_some();
        // The others must be there to agree. A standby has no vote.
        let can_change = holders.agree(|node| !self.gone.contains_key(node));
        // Alone, this node would not ask after a restart whether the standby has replaced it.
        let is_missed = nodes.len() == 1
            && holders
                .partners(self.first.node)
                .any(|node| self.gone.contains_key(&node) && !self.standby.lost.contains(&node));
        if is_same || is_missed || !is_pair && (is_too_early && !is_urgent || !can_change) {
            return;
        }
        // All jobs of a lost holder at once would fill the links, and nodes would seem dead.
        self.look_at.get_or_insert(now + REPLACE_AFTER);
        if self.moved >= TAKE_OVER_MAX && !is_urgent {
            return;
        }
        self.moved += 1;
        holders.before = std::mem::replace(&mut holders.nodes, nodes);
        entry.former.extend(holders.before.iter().filter(|node| !holders.nodes.contains(node)));
        entry.former.retain(|node| !holders.nodes.contains(node));
        self.write_again(job, now, out);
    }

    /// Tells nodes that no longer hold a job, if they are up. They may remove its record then.
    /// They also get the write that removes the URL for notifications.
    pub(super) fn tell_former(&mut self, job: JobId, out: &mut Outbox<Effect>) {
        let is_settled = |entry: &&mut Entry| entry.record.holders.before.is_empty();
        let Some(entry) = self.entries.get_mut(&job).filter(is_settled) else { return };
        // Another home may have replaced this node as a holder, without reaching it.
        let names_me = |holders: &Holders| holders.has(self.first.node);
        if !names_me(&entry.record.holders)
            && self.held.latest(job).is_some_and(|stored| names_me(&stored.holders))
            && !entry.former.contains(&self.first.node)
        {
            entry.former.push(self.first.node);
        }
        let has_url = entry.record.spec.notify.as_ref().is_some_and(|it| it.has_url());
        if !has_url {
            entry.former.append(&mut entry.former_with_url);
        }
        for node in entry.former.extract_if(.., |node| !self.gone.contains_key(node)) {
            if has_url && !entry.former_with_url.contains(&node) {
                entry.former_with_url.push(node);
            }
            out.extend(entry.writer.message(node).map(|it| Effect::Send(node, job, it)));
        }
    }

    /// Writes a job's record, which has changed here.
    pub(super) fn write_again(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let Some(entry) = self.entries.get_mut(&job) else { return };
        entry.writer.write(replica(&entry.record, self.first.node, self.stays_on));
        entry.tries = 0;
        self.send(job, now, out);
    }
}
