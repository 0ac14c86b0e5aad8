//! Expelled machines, revoked tickets and removed users, and what becomes of their acts.
//!
//! A ban lists what stays of the admins that it hits: their acts and invitees, as far as its author
//! knew them. Everything else that they sign is void, whichever time it carries, so a stolen
//! machine cannot back-date anything.
//!
//! A ban is an act, so it may be void itself. [`resolve`] decides that from the set of all bans and
//! not from their order, so all nodes get the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::digest::Digest;
use super::lineage::{Lineage, Link, TicketId};
use crate::model::id::NodeId;

/// Whom a ban is against.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Subject {
    /// One machine.
    Node(NodeId),
    /// The machines that join with this ticket.
    Ticket(TicketId),
    /// The machines and tickets that name this user.
    User(String),
}

/// Ends memberships.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ban {
    pub(crate) subject: Subject,
    /// The ticket of an expelled admin, which is revoked with it. A thief who finds it on the
    /// machine could otherwise admit another admin with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) revoked: Option<TicketId>,
    /// Machines that stay members: those that have used a ticket before it was revoked.
    pub(crate) spared: BTreeSet<NodeId>,
    /// What stays of the admins that it hits: ids of acts, [`Ban::invitee`] and [`Ban::ticket`].
    pub(super) kept: BTreeSet<Digest>,
}

impl Ban {
    /// A ban that keeps nothing.
    pub(crate) fn of(subject: Subject) -> Self {
        Self { subject, revoked: None, spared: BTreeSet::new(), kept: BTreeSet::new() }
    }

    /// Stands for one machine that has joined with a ticket.
    pub(super) fn invitee(ticket: TicketId, node: NodeId) -> Digest {
        Digest::of(&[b"invitee", &ticket.0, &node.0])
    }

    /// Stands for all machines that have joined with a ticket.
    pub(super) fn ticket(ticket: TicketId) -> Digest {
        Digest::of(&[b"ticket", &ticket.0])
    }

    fn keeps(&self, invitee: &Link) -> bool {
        self.kept.contains(&Self::invitee(invitee.ticket, invitee.node))
            || self.kept.contains(&Self::ticket(invitee.ticket))
    }
}

/// A ban that ends one membership.
#[derive(Debug)]
pub(super) struct Hit {
    /// The id of its act.
    pub(super) id: Digest,
    pub(super) ban: Arc<Ban>,
    /// Whether it is against the member itself, and not against an admin that invited it.
    pub(super) is_direct: bool,
}

impl Hit {
    /// Whether an act of the member is void.
    pub(super) fn voids(&self, act: Digest) -> bool {
        !self.is_direct || !self.ban.kept.contains(&act)
    }
}

/// Bans by their subject, each with the id of its act.
#[derive(Clone, Debug, Default)]
pub(super) struct Bans(BTreeMap<Subject, Vec<(Digest, Arc<Ban>)>>);

impl FromIterator<(Digest, Arc<Ban>)> for Bans {
    fn from_iter<T: IntoIterator<Item = (Digest, Arc<Ban>)>>(bans: T) -> Self {
        let mut all = Self::default();
        for (id, ban) in bans {
            for subject in ban.revoked.map(Subject::Ticket).into_iter().chain([ban.subject.clone()])
            {
                all.0.entry(subject).or_default().push((id, Arc::clone(&ban)));
            }
        }
        all
    }
}

impl Bans {
    /// The bans that end a membership.
    pub(super) fn hits(&self, lineage: &Lineage) -> Vec<Hit> {
        let mut hits = Vec::new();
        for (link, invitee) in lineage.links() {
            let subjects = [Subject::Node(link.node), Subject::Ticket(link.ticket)];
            let subjects = subjects.into_iter().chain(link.user.clone().map(Subject::User));
            for (id, ban) in subjects.filter_map(|subject| self.0.get(&subject)).flatten() {
                let is_spared = ban.spared.contains(&link.node)
                    || matches!(ban.subject, Subject::User(_)) && link.after.contains(id)
                    || invitee.is_some_and(|invitee| ban.keeps(invitee));
                if !is_spared {
                    hits.push(Hit { id: *id, ban: Arc::clone(ban), is_direct: invitee.is_none() });
                }
            }
        }
        hits
    }

    /// The ids of the bans against a subject.
    pub(super) fn against(&self, subject: &Subject) -> Vec<Digest> {
        self.0.get(subject).into_iter().flatten().map(|(id, _)| *id).collect()
    }

    /// The machines that were expelled by their ids.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().filter_map(|subject| match subject {
            Subject::Node(node) => Some(*node),
            Subject::Ticket(_) | Subject::User(_) => None,
        })
    }
}

/// Which bans count, given for each one those that would make it void.
///
/// A ban counts if none of these does. If bans would make each other void, as when two admins expel
/// each other, all of them count: nobody can tell which machine was stolen, and an expelled machine
/// must not get back in by its own act.
pub(super) fn resolve(mut open: BTreeMap<Digest, Vec<Digest>>) -> BTreeSet<Digest> {
    let mut counting = BTreeSet::new();
    while !open.is_empty() {
        let is_free = |voiders: &[Digest]| !voiders.iter().any(|it| open.contains_key(it));
        let free = open.iter().filter(|(_, voiders)| is_free(voiders));
        let mut next: BTreeSet<Digest> = free.map(|(id, _)| *id).collect();
        if next.is_empty() {
            // The smallest of these sets is a cycle that depends on no ban outside of it.
            let sets = open.keys().map(|id| dependencies(*id, &open));
            next = sets.min_by_key(BTreeSet::len).unwrap_or_default();
        }
        open.retain(|id, voiders| {
            !next.contains(id) && !voiders.iter().any(|it| next.contains(it))
        });
        counting.extend(next);
    }
    counting
}

/// A ban, and the undecided ones that its fate depends on.
fn dependencies(id: Digest, open: &BTreeMap<Digest, Vec<Digest>>) -> BTreeSet<Digest> {
    let mut found = BTreeSet::new();
    let mut next = vec![id];
    while let Some(id) = next.pop() {
        if let Some(voiders) = open.get(&id)
            && found.insert(id)
        {
            next.extend(voiders);
        }
    }
    found
}
