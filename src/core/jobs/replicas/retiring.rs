//! Servers that retire: they are drained, and leave when others hold all their jobs.
//!
//! The submitter of a job may be closed meanwhile, and then knows only holders that have gone. Such
//! a submitter asks the other servers. So that one of them can answer for a job that has ended, the
//! last holder passes the final record on.

use std::collections::{BTreeMap, BTreeSet};

use super::{Effect, Entry, HOLDERS, JobRecord, Replicas, Role, SHOWN_MAX, TAKE_OVER_MAX, record};
use crate::model::id::{JobId, NodeId};
use crate::model::outbox::Outbox;
use crate::model::replica::{Ballot, Message, Replica};
use crate::model::time::{Duration, Instant, earliest};

/// How often holders are looked at while a server waits for that.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How many other servers a submitter asks at once.
const ASKED_MAX: usize = 2 * HOLDERS;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Retiring {
    /// The servers that wait until others hold their jobs, or have left after that.
    servers: BTreeSet<NodeId>,
    /// The final records that this node has sent, each with its receiver until that has answered.
    passed_on: BTreeMap<JobId, Option<NodeId>>,
    /// The jobs whose homes have gone on without this node, whatever its registers say.
    released: BTreeSet<JobId>,
    /// The earliest time to send the final records again.
    send_at: Option<Instant>,
}

impl Retiring {
    pub(super) fn has(&self, node: NodeId) -> bool {
        self.servers.contains(&node)
    }

    /// Notes if a message answers a final record that was passed on. After a conflict, the receiver
    /// has that record already, or a later one.
    pub(super) fn note_answer(&mut self, from: NodeId, job: JobId, message: &Message) {
        if let Message::Accepted { .. } | Message::Conflict { .. } | Message::Ended = message
            && let Some(receiver) = self.passed_on.get_mut(&job)
        {
            receiver.take_if(|receiver| *receiver == from);
        }
    }
}

impl Replicas {
    /// The latest report of a node says whether that node retires. The node may have left since.
    pub(crate) fn on_retiring(&mut self, node: NodeId, is_retiring: bool, now: Instant) {
        if !is_retiring {
            self.retiring.servers.remove(&node);
        } else if self.retiring.servers.insert(node) {
            self.look_at = Some(now);
            self.ask_again(node, now);
            if node == self.first.node {
                // This node may have missed the end of a job, or a change of its holders.
                let others = self.held.in_need_of_home().filter(|(_, it)| it.home != node);
                self.doubted.extend(others.map(|(job, _)| (job, now)));
            }
        }
    }

    /// Whether this node wants to be the home of the jobs that it has submitted.
    pub(super) fn takes_jobs_back(&self) -> bool {
        self.stays_on && !self.retiring.has(self.first.node)
    }

    /// Whether a job has work left that its home can pass on. A home that will come back sends the
    /// notification of an end itself.
    pub(super) fn is_to_relieve(&self, replica: &Replica) -> bool {
        !replica.ended || replica.owes_notification && self.retiring.has(replica.home)
    }

    /// Sends the latest write of a job to a retiring server that has asked about the job, and is
    /// not among its holders.
    pub(super) fn release_holder(
        &mut self,
        (from, job, secret): (NodeId, JobId, u64),
        out: &mut Outbox<Effect>,
    ) {
        if self.retiring.has(from)
            && let Some(entry) = self.entries.get_mut(&job)
            && entry.role == Role::Home
            && entry.record.spec.secret == secret
            && entry
                .record
                .holders
                .all()
                .chain(entry.former.iter().copied())
                .all(|node| node != from)
        {
            entry.former.push(from);
            if !entry.is_busy() {
                self.tell_former(job, out);
            }
        }
    }

    /// Notes a write that frees this retiring node of a job. The node has to refuse that write if
    /// it has once tried to take the job over, and has promised itself a higher ballot.
    pub(super) fn note_release(&mut self, job: JobId, message: &Message) {
        let me = self.first.node;
        if let Message::Accept { ballot, replica } = message
            && self.retiring.has(me)
            && !replica.holders.has(me)
            && self.held.latest(job).is_some_and(|known| known.secret == replica.secret)
            && self.held.get(job).and_then(|register| register.accepted()) < Some(*ballot)
        {
            self.retiring.released.insert(job);
        }
    }

    /// Looks at the holders again soon, if a retiring server is still up.
    pub(super) fn hurry_for_retiring(&mut self, now: Instant) {
        let is_up = |node: &NodeId| *node == self.first.node || self.up.contains(node);
        if self.retiring.servers.iter().any(|node| is_up(node) && self.standby.is_server(*node)) {
            self.look_at = earliest([self.look_at, Some(now + LOOK_EVERY)]);
        }
    }

    /// The servers to ask about a job whose holders are gone. In a large mesh, each try has others.
    pub(super) fn servers_to_ask(&self, tries: u32) -> Vec<NodeId> {
        let is_up = |node: &NodeId| *node == self.first.node || self.up.contains(node);
        let mut servers: Vec<NodeId> = self.standby.servers().filter(is_up).collect();
        let first = (tries as usize).wrapping_mul(ASKED_MAX).checked_rem(servers.len());
        servers.rotate_left(first.unwrap_or(0));
        servers.truncate(ASKED_MAX);
        servers
    }

    /// How many jobs need this node: as a holder, or because only this node can tell their end.
    pub(crate) fn jobs_held(&self) -> usize {
        let me = self.first.node;
        // A register is outdated if its home has given the job away, and this node has missed that.
        let is_outdated = |job: JobId, home: NodeId| match home == me {
            true => !self.entries.contains_key(&job) && !self.standby.is_handing_over(job),
            false => self.retiring.has(home) && !self.up.contains(&home),
        };
        let held = self.held.in_need_of_home().filter(|(job, it)| {
            (!it.ended || it.owes_notification)
                && it.holders.has(me)
                && !is_outdated(*job, it.home)
                && !self.retiring.released.contains(job)
        });
        let ends_on_their_way = self.entries.keys().filter(|job| self.is_end_on_its_way(**job));
        held.count() + ends_on_their_way.count() + self.ends_only_here().count()
    }

    /// Whether a node is another one that is up and does not retire.
    fn stays(&self, node: NodeId) -> bool {
        node != self.first.node && self.up.contains(&node) && !self.retiring.has(node)
    }

    /// Whether this home has ended a job, and none of the holders that stay has confirmed that. A
    /// standby refuses the write while that standby tries to relieve the home.
    fn is_end_on_its_way(&self, job: JobId) -> bool {
        let Some(Entry { writer, role: Role::Home, .. }) = self.entries.get(&job) else {
            return false;
        };
        let staying = || writer.holders().all().filter(|node| self.stays(*node));
        let has_write = |node| writer.written().is_some() && writer.message(node).is_none();

        self.held.latest(job).is_some_and(|replica| replica.ended && !replica.owes_notification)
            && staying().next().is_some()
            && !staying().any(has_write)
    }

    /// The latest ended jobs of other submitters that no remaining server is known to store.
    fn ends_only_here(&self) -> impl Iterator<Item = (JobId, &Replica)> {
        let me = self.first.node;
        self.held.ended().take(SHOWN_MAX).filter(move |(job, replica)| {
            replica.origin != me
                && !replica.owes_notification
                && !replica.holders.nodes.iter().any(|node| self.stays(*node))
                && self.retiring.passed_on.get(job) != Some(&None)
        })
    }

    /// The final records for which the caller has to choose a server, if this node retires.
    pub(crate) fn ends_to_pass_on(&mut self, now: Instant) -> Vec<(JobId, Option<Box<JobRecord>>)> {
        let Retiring { servers, send_at, .. } = &mut self.retiring;
        if !servers.contains(&self.first.node) || send_at.is_some_and(|at| now < at) {
            return Vec::new();
        }
        *send_at = Some(now + LOOK_EVERY);
        let ends = self.ends_only_here().take(TAKE_OVER_MAX);
        ends.map(|(job, replica)| (job, record(replica))).collect()
    }

    /// Sends a final record to a server, or gives up if no server may store that record.
    pub(crate) fn pass_on(&mut self, job: JobId, to: Option<NodeId>, out: &mut Outbox<Effect>) {
        let me = self.first.node;
        // The ballot keeps its number, so that the record replaces no later write.
        let accepted = self.held.get(job).and_then(|register| register.accepted());
        let write = accepted.zip(self.held.latest(job)).map(|(ballot, replica)| Message::Accept {
            ballot: Ballot { node: me, ..ballot },
            replica: Replica { home: me, ..replica.clone() },
        });

        let sent = to.zip(write);
        self.retiring.passed_on.insert(job, sent.as_ref().map(|(to, _)| *to));
        out.extend(sent.map(|(to, write)| Effect::Send(to, job, write)));
    }
}
