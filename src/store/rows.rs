//! What the commits of the database contain: rows, of which the latest for each key counts.

use std::collections::{BTreeSet, HashMap};
use std::io;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::log::{Damage, Log};
use super::{Loaded, Peer, StoreWrite};
use crate::auth::TicketId;
use crate::model::cbor::{self, decode, encode};
use crate::model::id::{JobId, NodeId, SpecHash};
use crate::model::task::SharedSpec;

/// The format of all files in the state folder: the database, the journal, the records of running
/// tasks, and the archive. It is the first commit of the log. Newer ones are refused before
/// anything else is read. Raise it when the previous version could not read what this one writes.
pub(super) const FORMAT: u64 = 2;

/// Bytes of a commit in a new log. Damage to both files loses whole commits.
const COMMIT_BYTES: usize = 16 * 1024;

/// What a row is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Key {
    Credential,
    Delivery(JobId),
    Drained,
    Expelled,
    Incarnation,
    Job(JobId),
    Peer(NodeId),
    Register(JobId),
    Seniority,
    /// What jobs run. It is stored once for all of them.
    Spec(SpecHash),
    Term,
    Ticket(TicketId),
}

/// A key and its value as CBOR; `None` removes it. A commit is a sequence of these.
pub(super) type Row = (Key, Option<ByteBuf>);

/// Adds a row to a commit.
pub(super) fn put(key: Key, value: Option<&impl Serialize>, commit: &mut Vec<u8>) {
    cbor::append(&(key, value.map(|value| ByteBuf::from(encode(value)))), commit);
}

fn rows(mut commit: &[u8]) -> io::Result<Vec<Row>> {
    let next = || (!commit.is_empty()).then(|| cbor::next(&mut commit).map_err(io::Error::other));
    std::iter::from_fn(next).collect()
}

/// The commits of a new log with these rows.
pub(super) fn commits(
    mut rows: impl Iterator<Item = io::Result<Row>>,
) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let mut next = move || {
        let mut commit = Vec::new();
        while commit.len() < COMMIT_BYTES
            && let Some(row) = rows.next()
        {
            cbor::append(&row?, &mut commit);
        }
        Ok(Some(commit).filter(|commit| !commit.is_empty()))
    };
    std::iter::once(Ok(encode(&FORMAT))).chain(std::iter::from_fn(move || next().transpose()))
}

/// Where the latest row of each key is: the place of its commit, and its position in it.
#[derive(Default)]
pub(super) struct Index {
    latest: HashMap<Key, (u64, usize)>,
    /// Whether the log has rows of registers that later ones have replaced.
    pub(super) has_old_registers: bool,
}

impl Index {
    /// Reads and repairs a log.
    pub(super) fn of(log: &mut Log) -> io::Result<(Self, Damage)> {
        let mut index = Self::default();
        let damage = log.recover(|at, commit| {
            if at == 0 {
                return check_format(decode(commit).map_err(io::Error::other)?);
            }
            for (position, (key, value)) in rows(commit)?.into_iter().enumerate() {
                let old = match value {
                    Some(_) => index.latest.insert(key, (at, position)),
                    None => index.latest.remove(&key),
                };
                index.has_old_registers |= old.is_some() && matches!(key, Key::Register(_));
            }
            Ok(())
        })?;
        Ok((index, damage))
    }

    /// Keeps some keys.
    pub(super) fn retain(&mut self, keeps: impl Fn(&Key) -> bool) {
        self.latest.retain(|key, _| keeps(key));
    }

    /// Whether the latest row of a key that can be read comes before this place.
    pub(super) fn is_before(&self, key: Key, place: u64) -> bool {
        self.latest.get(&key).is_some_and(|(at, _)| *at < place)
    }

    /// The latest rows, in the order in which they were written.
    pub(super) fn rows(&self, log: &Log) -> impl Iterator<Item = io::Result<Row>> {
        let places: BTreeSet<u64> = self.latest.values().map(|(at, _)| *at).collect();
        places.into_iter().flat_map(|at| match log.read(at).and_then(|commit| rows(&commit)) {
            Ok(rows) => {
                let is_latest =
                    |(position, row): &(_, Row)| self.latest.get(&row.0) == Some(&(at, *position));
                rows.into_iter().enumerate().filter(is_latest).map(|(_, row)| Ok(row)).collect()
            }
            Err(error) => vec![Err(error)],
        })
    }
}

fn check_format(found: u64) -> io::Result<()> {
    if found <= FORMAT {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it was written by a newer version of gpuvine: install that version again (it has format \
         {found}, this version reads up to {FORMAT})"
    )))
}

impl StoreWrite {
    /// What this change is about.
    pub(super) fn key(&self) -> Key {
        match self {
            Self::Credential(_) => Key::Credential,
            Self::Delivery(job, _) => Key::Delivery(*job),
            Self::Drained(_) => Key::Drained,
            Self::Expelled(_) => Key::Expelled,
            Self::ForgetJob(job) => Key::Job(*job),
            Self::Incarnation(_) => Key::Incarnation,
            Self::Job(record) => Key::Job(record.spec.id),
            Self::Peer(node, _) => Key::Peer(*node),
            Self::Register(job, _) => Key::Register(*job),
            Self::Seniority(_) => Key::Seniority,
            Self::Term(_) => Key::Term,
            Self::Ticket(ticket, _) => Key::Ticket(*ticket),
        }
    }

    /// Adds its row to a commit.
    pub(super) fn put(&self, commit: &mut Vec<u8>) {
        let key = self.key();
        match self {
            Self::Credential(credential) => put(key, Some(credential), commit),
            Self::Delivery(_, delivery) => put(key, delivery.as_ref(), commit),
            Self::Drained(why) => put(key, why.as_ref(), commit),
            Self::Expelled(nodes) => put(key, Some(nodes), commit),
            Self::ForgetJob(_) => put(key, None::<&()>, commit),
            Self::Incarnation(incarnation) => put(key, Some(incarnation), commit),
            Self::Job(record) => put(key, Some(record), commit),
            Self::Peer(_, peer) => put(key, Some(peer), commit),
            Self::Register(_, register) => put(key, register.as_ref(), commit),
            Self::Seniority(seniority) => put(key, Some(seniority), commit),
            Self::Term(term) => put(key, Some(term), commit),
            Self::Ticket(_, used) => put(key, used.as_ref(), commit),
        }
    }
}

impl Loaded {
    /// Adds what a row says.
    pub(super) fn add(&mut self, key: Key, value: &[u8]) -> Result<(), cbor::Error> {
        match key {
            Key::Credential => self.credential = Some(decode(value)?),
            Key::Delivery(job) => self.deliveries.push((job, decode(value)?)),
            Key::Drained => self.drained = decode(value)?,
            Key::Expelled => self.expelled = decode(value)?,
            Key::Incarnation => self.incarnation = decode(value)?,
            Key::Job(_) => self.jobs.push(decode(value)?),
            Key::Peer(node) => {
                // Older versions stored only addresses.
                let old = |_| decode(value).map(|addresses| Peer { addresses, ..Peer::default() });
                self.peers.push((node, decode(value).or_else(old)?));
            }
            Key::Register(job) => self.registers.push((job, decode(value)?)),
            Key::Seniority => self.seniority = Some(decode(value)?),
            Key::Spec(hash) => {
                self.specs.insert(hash, SharedSpec::stored(hash, decode(value)?));
            }
            Key::Term => self.term = decode(value)?,
            Key::Ticket(ticket) => self.tickets.push((ticket, decode(value)?)),
        }
        Ok(())
    }
}
