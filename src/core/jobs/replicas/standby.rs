//! With two always-on nodes, the holders of a job are a pair: its home, and a standby.
//!
//! Two nodes cannot tell a dead peer from a cut cable, so only one may go on alone: the running
//! home. It waits for the standby while that answers, which keeps the copy exact. Any other writer
//! needs both, also a home after its restart. So the home's own register decides every change of
//! the home, and the standby can relieve a home that is drained or stops.
//!
//! The exception is a node that a person has called lost. Its partner then does without it.

use std::collections::{BTreeMap, BTreeSet};

use super::entry::Role;
use super::record::record;
use super::{Effect, HOLDERS, Replicas, TAKE_OVER_MAX};
use crate::core::jobs::register::Register;
use crate::core::jobs::{JobRecord, JobState};
use crate::model::compat::sentences::Drain;
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::{Ballot, Message, Replica};
use crate::model::report::{NodeState, Report};
use crate::model::time::{Duration, Instant};

/// After so many messages without an answer, a home goes on without its standby. Fewer than it
/// takes to give up an offer.
const STANDBY_TRIES: u32 = 3;

/// More ballots and epochs than a lost home can have used alone, so that it yields if it returns.
const BALLOT_LEAP: u64 = 1 << 24;
const EPOCH_LEAP: u64 = 1 << 16;

/// A standby that was away has all records again when its home has been up for so long.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(30);

/// After a stall of this node, writes that arrive within this time may be old ones.
const BACKLOG: Duration = Duration::from_secs(2);

/// How close a server is to being off. Jobs go to the one of a pair that is further from that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Closing {
    #[default]
    Open,
    Drained,
    Stops,
}

impl Closing {
    fn of(report: &Report) -> Self {
        match report.state {
            NodeState::Serving => Self::Open,
            NodeState::Leaving => Self::Stops,
            _ if report.drain() == Some(Drain::Stopping) => Self::Stops,
            _ => Self::Drained,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Standby {
    /// The always-on nodes.
    servers: BTreeMap<NodeId, Closing>,
    /// The jobs that the standby is taking from this node, with its first write. Only its second
    /// write shows that it has got the answer to the first, and can go on alone.
    leaving: BTreeMap<JobId, Option<Ballot>>,
    pub(super) lost: BTreeSet<NodeId>,
    /// For each server: since when this node has been in touch with it, and the jobs of which it
    /// has got a write while it was catching up.
    in_touch: BTreeMap<NodeId, (Instant, BTreeSet<JobId>)>,
}

impl Standby {
    fn closing(&self, node: NodeId) -> Closing {
        self.servers.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn is_server(&self, node: NodeId) -> bool {
        self.servers.contains_key(&node)
    }

    pub(super) fn is_handing_over(&self, job: JobId) -> bool {
        self.leaving.contains_key(&job)
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = NodeId> {
        self.servers.keys().copied()
    }

    pub(super) fn on_node_up(&mut self, node: NodeId, was_up: bool, now: Instant) {
        self.lost.remove(&node);
        if !was_up && self.servers.contains_key(&node) {
            self.in_touch.insert(node, (now, BTreeSet::new()));
        }
    }

    /// The servers that are up, unless they are enough for three holders. A pair changes quickly.
    pub(super) fn spare(&self, up: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let mut spare: Vec<_> =
            self.servers.keys().copied().filter(|it| up.contains(it)).take(HOLDERS).collect();
        if spare.len() == HOLDERS {
            spare.clear();
        }
        spare
    }
}

impl Replicas {
    /// An always-on node has a new report.
    pub(crate) fn on_server(&mut self, report: &Report, now: Instant, out: &mut Outbox<Effect>) {
        let (node, closing) = (report.node, Closing::of(report));
        let before = self.standby.servers.insert(node, closing);
        if before.is_none() {
            self.standby.on_node_up(node, false, now);
        }
        if node == self.first.node && closing == Closing::Open {
            self.standby.leaving.clear();
        }
        if before.unwrap_or_default() != closing {
            self.stand_in_for_all(now, out);
        }
    }

    /// This node has not run for some seconds, so a home may have gone on without it.
    pub(crate) fn on_stall(&mut self, now: Instant) {
        for (_, touch) in self.standby.in_touch.iter_mut().filter(|it| self.up.contains(it.0)) {
            *touch = (now + BACKLOG, BTreeSet::new());
        }
    }

    /// A person says that a node is lost, or has expelled it.
    pub(crate) fn on_lost(&mut self, node: NodeId, now: Instant, out: &mut Outbox<Effect>) {
        if self.up.contains(&node) {
            // It may still be starting jobs.
            self.on_cut_off(node);
        }
        self.standby.lost.insert(node);
        self.excuse_all(now, out);
        self.stand_in_for_all(now, out);
    }

    /// A node has run without a link to this one, so it may have started any of its jobs.
    pub(crate) fn on_cut_off(&mut self, node: NodeId) {
        self.standby.in_touch.remove(&node);
    }

    /// The nodes that are lost, until they are up again.
    pub(crate) fn lost(&self) -> &BTreeSet<NodeId> {
        &self.standby.lost
    }

    /// How many unfinished jobs this node holds together with only that one.
    #[doc(hidden)]
    pub fn shared_with(&self, node: NodeId) -> usize {
        let is_shared = |it: &Replica| it.holders.partners(self.first.node).any(|it| it == node);
        self.held.unended().filter(|(_, replica)| is_shared(replica)).count()
    }

    /// Whether this node has a job that its standby could take, or is taking.
    #[doc(hidden)]
    pub fn can_hand_over(&self) -> bool {
        self.hands_over_if(self.standby.closing(self.first.node).max(Closing::Drained))
    }

    /// The same if this node stopped. A drained standby then takes its jobs, too.
    pub(crate) fn hands_over_at_stop(&self) -> bool {
        self.hands_over_if(Closing::Stops)
    }

    fn hands_over_if(&self, own: Closing) -> bool {
        let takes =
            |it| self.up.contains(&it) && self.standby.servers.get(&it).is_some_and(|it| *it < own);
        let unended = self.entries.values().filter(|it| !it.record.state.is_ended());
        let leaving = self.standby.leaving.keys().filter_map(|job| self.held.latest(*job));
        let leaving = leaving.filter(|it| !it.ended).map(|it| &it.holders);
        let mut all = unended.map(|entry| entry.writer.holders()).chain(leaving);
        all.any(|holders| holders.partners(self.first.node).any(takes))
    }

    /// Follows a hand-over by the answers that this node gives to the other server.
    pub(super) fn note_answer(&mut self, job: JobId, to: NodeId, answer: &Message) {
        let (me, standby) = (self.first.node, &mut self.standby);
        if standby.closing(me) <= standby.closing(to) {
            return;
        }
        match (answer, standby.leaving.get(&job)) {
            (Message::Promise { .. }, known)
                if known.is_some() || self.entries.contains_key(&job) =>
            {
                standby.leaving.insert(job, None)
            }
            (Message::Accepted { ballot }, Some(None)) => {
                standby.leaving.insert(job, Some(*ballot))
            }
            (Message::Accepted { ballot }, Some(Some(first))) if ballot > first => {
                standby.leaving.remove(&job)
            }
            _ => None,
        };
    }

    /// Whether this node is the standby of the job in a register.
    pub(super) fn stands_by(&self, replica: &Replica) -> bool {
        replica.holders.partners(self.first.node).any(|node| node == replica.home)
    }

    /// Whether this node is the standby of a home that is closer to being off.
    pub(super) fn may_relieve(&self, replica: &Replica) -> bool {
        self.stands_by(replica)
            && self.is_to_relieve(replica)
            && replica.holders.before.is_empty()
            && self.up.contains(&replica.home)
            && self.standby.closing(replica.home) > self.standby.closing(self.first.node)
    }

    pub(super) fn replaces_lost(&self, replica: &Replica) -> bool {
        self.stands_by(replica) && self.standby.lost.contains(&replica.home)
    }

    /// Becomes the home of the jobs whose home is closed or lost.
    pub(super) fn stand_in_for_all(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        if self.standby.lost.is_empty()
            && self.standby.servers.values().all(|it| *it == Closing::Open)
        {
            return;
        }
        let open = self.held.in_need_of_home().filter(|(job, _)| !self.entries.contains_key(job));
        let due = open.filter(|(_, it)| self.may_relieve(it) || self.replaces_lost(it));
        for job in due.map(|(job, _)| job).take(TAKE_OVER_MAX).collect::<Vec<_>>() {
            match self.held.latest(job).filter(|it| self.replaces_lost(it)).and_then(record) {
                Some(record) => self.read_register(record, now, out),
                None => self.relieve(job, now, out),
            }
            // A home that stops waits only for some seconds.
            let soon = now + Duration::from_secs(1);
            self.look_at = Some(self.look_at.map_or(soon, |at| at.min(soon)));
        }
    }

    /// Another node has written a job's register here.
    pub(super) fn on_copied(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        let Some(replica) = self.held.latest(job).filter(|it| self.stands_by(it)) else { return };
        if let Some((since, written)) = self.standby.in_touch.get_mut(&replica.home)
            && (*since..*since + CATCHES_UP_WITHIN).contains(&now)
        {
            written.insert(job);
        }
        if self.may_relieve(replica) && !self.entries.contains_key(&job) {
            self.relieve(job, now, out);
        }
    }

    pub(super) fn excuse_all(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let busy = self.entries.iter().filter(|(_, entry)| entry.writer.is_busy());
        for job in busy.map(|(job, _)| *job).collect::<Vec<_>>() {
            self.excuse(job, now, out);
        }
    }

    /// Stops waiting for the other holder of a job, if this node may go on alone.
    pub(super) fn excuse(&mut self, job: JobId, now: Instant, out: &mut Outbox<Effect>) {
        if self.has_lost_majority(job) {
            self.do_without_expelled(job, now, out);
            return;
        }
        let me = self.first.node;
        let Some(entry) = self.entries.get_mut(&job) else { return };
        let stored = self.held.get(job).and_then(Register::replica);
        let mut known = stored.into_iter().chain(entry.writer.latest_read());
        let is_home = entry.role == Role::Home && known.all(|it| it.home == me);
        let is_away = |node: &NodeId| match is_home {
            true => !self.up.contains(node) || entry.tries > STANDBY_TRIES,
            false => self.standby.lost.contains(node),
        };
        let silent =
            entry.writer.holders().partners(me).filter(|it| entry.writer.message(*it).is_some());
        let away: Vec<NodeId> = silent.filter(is_away).collect();
        if !is_home && !away.is_empty() && !std::mem::replace(&mut entry.has_leapt, true) {
            entry.writer.leap(BALLOT_LEAP);
            self.send(job, now, out);
        } else if let Some(progress) = away.into_iter().find_map(|it| entry.writer.excuse(it)) {
            self.on_progress(job, progress, None, now, out);
        }
    }

    /// Changes the record that a lost home has left. If this node may have missed writes, the job
    /// may have been started, held or cancelled there, and so is held. A service is not, and
    /// neither is a running job whose user has allowed a second start.
    pub(super) fn inherit(&mut self, job: JobId, home: NodeId) {
        let is_exact = self.standby.in_touch.get(&home).is_some_and(|(since, written)| {
            let has_caught_up = |gone: &Instant| *gone >= *since + CATCHES_UP_WITHIN;
            written.contains(&job) || self.gone.get(&home).is_some_and(has_caught_up)
        });
        let Some(entry) = self.entries.get_mut(&job).filter(|it| it.has_leapt) else { return };
        let JobRecord { epoch, held, spec, state, .. } = &mut *entry.record;
        *epoch = epoch.saturating_add(EPOCH_LEAP);
        let waits = matches!(state, JobState::Waiting { .. }) && spec.service().is_none();
        if !is_exact && (waits || !spec.leaves_lost_nodes() && !state.is_ended()) {
            *held = true;
            spec.details_mut().may_have_run = true;
        }
    }
}
