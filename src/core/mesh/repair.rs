//! Makes the directories of two nodes equal (anti-entropy).
//!
//! Gossip can miss reports. So every few seconds a node compares the digest of its directory with a
//! random linked peer. If they differ, it sends the digests of [`PARTS`] ranges of ids. The peer
//! does the same for each range that differs, until a range is short. Then the two exchange the
//! ages of the reports in that range, and the missing reports. The cost of one missing report is
//! O(log n).
//!
//! A new node sends its nearly empty summary to its first peers, and so pulls the whole directory.
//!
//! Invariants: one message causes a limited number of answers of limited size; equal directories
//! cause none.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use rand::rngs::ChaCha12Rng;
use serde::{Deserialize, Serialize};

use crate::core::mesh::directory::{Age, Digest, Directory, Entry};
use crate::model::id::NodeId;
use crate::model::order::CollectMap as _;
use crate::model::outbox::Outbox;
use crate::model::report::Report;
use crate::model::signed::Signed;
use crate::model::time::{Duration, Instant};

/// Most reports in one [`Message::Reports`], and most entries in one [`Message::Summary`].
pub const PAGE: usize = 64;

/// Most ranges in one [`Message::Parts`].
pub const PARTS: usize = 16;

/// Most bytes of reports in one [`Message::Reports`]. A single larger report is still sent.
const REPORTS_BYTES_MAX: usize = 256 * 1024;

/// How many peers a new node pulls from.
const PULLS_MAX: usize = 3;

/// Average interval between comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// Repair messages between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// The digest of the sender's directory. If it differs, the receiver sends details.
    Digest(Digest),
    /// Digests of consecutive ranges of ids. The receiver sends details for those that differ.
    Parts {
        /// The first range starts after this node, or at the beginning if `None`.
        after: Option<NodeId>,
        /// The last node of each range (`None`: no end) and the digest of the range, by id. At most
        /// [`PARTS`].
        parts: Vec<(Option<NodeId>, Digest)>,
    },
    /// Reports that the receiver lacks or has requested.
    Reports {
        /// The reports, at most [`PAGE`].
        reports: Vec<Signed<Report>>,
        /// Whether this completes the answer to a summary.
        last: bool,
    },
    /// The ages of the reports in a range of ids.
    Summary {
        /// The range starts after this node, or at the beginning if `None`.
        after: Option<NodeId>,
        /// The range ends with this node. `None`: it has no end, and the summary is complete.
        upto: Option<NodeId>,
        /// The ages, by id, at most [`PAGE`].
        ages: Vec<Age>,
    },
    /// Requests the reports of these nodes, at most [`PAGE`].
    Want(Vec<NodeId>),
}

/// Inputs of repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The deadline has passed.
    Deadline,
    /// A link was opened.
    Linked(NodeId),
    /// A message from a linked peer.
    Received(NodeId, Message),
    /// A link was closed.
    Unlinked(NodeId),
}

/// Effects of repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Compare membership and controllers with this peer as well.
    Compare(NodeId),
    /// A report that may be new.
    Learnt(Signed<Report>),
    /// The first complete directory since the start has arrived from a peer.
    Pulled,
    /// Send this message.
    Send(NodeId, Message),
}

/// Compares this node's directory with those of its peers.
#[derive(Debug)]
pub struct Repair {
    rng: ChaCha12Rng,
    links: BTreeSet<NodeId>,
    compare_at: Option<Instant>,
    pulls: usize,
    pulled: bool,
    /// Multiplies the time between two comparisons.
    pub(crate) patience: u32,
}

impl Repair {
    /// A node that has just started.
    pub fn new(rng: ChaCha12Rng) -> Self {
        Self { rng, links: BTreeSet::new(), compare_at: None, pulls: 0, pulled: false, patience: 1 }
    }

    /// Skips the first pull, because the directory is already complete.
    pub fn adopt(&mut self) {
        self.pulled = true;
    }

    /// When [`Input::Deadline`] is due, if at all.
    pub fn deadline(&self) -> Option<Instant> {
        self.compare_at
    }

    /// Handles one input.
    pub fn handle(
        &mut self,
        input: Input,
        directory: &Directory,
        now: Instant,
        out: &mut Outbox<Effect>,
    ) {
        match input {
            Input::Deadline => self.on_deadline(directory, now, out),
            Input::Linked(node) => {
                self.links.insert(node);
                if self.compare_at.is_none() {
                    self.compare_at = Some(now + self.next_wait());
                }
                if !self.pulled && self.pulls < PULLS_MAX {
                    self.pulls += 1;
                    summarize(node, directory, out);
                }
            }
            Input::Received(from, message) => self.on_message(from, message, directory, out),
            Input::Unlinked(node) => {
                self.links.remove(&node);
                if self.links.is_empty() {
                    self.compare_at = None;
                    // The peers may have gone without an answer, so pull from the next ones.
                    self.pulls = 0;
                }
            }
        }
    }

    fn on_deadline(&mut self, directory: &Directory, now: Instant, out: &mut Outbox<Effect>) {
        if self.compare_at.is_none_or(|at| at > now) || self.links.is_empty() {
            return;
        }
        let chosen = self.rng.random_range(0..self.links.len());
        if let Some(peer) = self.links.iter().nth(chosen) {
            // The answer to the first pull may have been lost.
            if self.pulled {
                out.push(Effect::Send(*peer, Message::Digest(directory.digest())));
            } else {
                summarize(*peer, directory, out);
            }
            out.push(Effect::Compare(*peer));
        }
        self.compare_at = Some(now + self.next_wait());
    }

    /// A random wait, so that nodes do not compare in step.
    fn next_wait(&mut self) -> Duration {
        COMPARE_EVERY.mul_f64(self.rng.random_range(0.5..1.5)) * self.patience
    }

    fn on_message(
        &mut self,
        from: NodeId,
        message: Message,
        directory: &Directory,
        out: &mut Outbox<Effect>,
    ) {
        match message {
            Message::Digest(digest) if digest == directory.digest() => {}
            Message::Digest(_) if self.pulled => describe(from, None, None, directory, out),
            Message::Digest(_) => summarize(from, directory, out),
            Message::Parts { after, parts } if parts.len() <= PARTS => {
                let mut after = after;
                for (upto, digest) in parts {
                    if digest != directory.between(after, upto).collect::<Digest>() {
                        describe(from, after, upto, directory, out);
                    }
                    after = upto;
                }
            }
            Message::Reports { reports, last } => {
                for report in reports.into_iter().take(PAGE) {
                    out.push(Effect::Learnt(report));
                }
                if last && !self.pulled {
                    self.pulled = true;
                    out.push(Effect::Pulled);
                }
            }
            Message::Summary { after, upto, ages } if ages.len() <= PAGE => {
                compare(from, after, upto, &ages, directory, out);
            }
            // Too long.
            Message::Parts { .. } | Message::Summary { .. } => {}
            Message::Want(nodes) => {
                let reports = nodes
                    .iter()
                    .take(PAGE)
                    .filter_map(|node| Some(directory.get(*node)?.signed().clone()))
                    .collect();
                send_reports(from, reports, false, out);
            }
        }
    }
}

/// Sends the ages of the whole directory, page by page.
fn summarize(to: NodeId, directory: &Directory, out: &mut Outbox<Effect>) {
    let mut after = None;
    loop {
        let ages = directory.ages(after, PAGE);
        let last = ages.last().map(|(node, ..)| *node);
        let upto = if ages.len() < PAGE { None } else { last };
        out.push(Effect::Send(to, Message::Summary { after, upto, ages }));
        if upto.is_none() {
            return;
        }
        after = upto;
    }
}

/// Sends details of a range: the ages if they fit on one page, otherwise digests of smaller ranges.
fn describe(
    to: NodeId,
    after: Option<NodeId>,
    upto: Option<NodeId>,
    directory: &Directory,
    out: &mut Outbox<Effect>,
) {
    let here: Vec<&Entry> = directory.between(after, upto).collect();
    if here.len() <= PAGE {
        let ages = here.into_iter().map(Entry::age).collect();
        out.push(Effect::Send(to, Message::Summary { after, upto, ages }));
        return;
    }
    let chunks = here.chunks(here.len().div_ceil(PARTS));
    let mut parts: Vec<(Option<NodeId>, Digest)> = chunks
        .map(|chunk| {
            (chunk.last().map(|entry| entry.report().node), chunk.iter().copied().collect())
        })
        .collect();
    // The last range includes the peer's nodes after this node's last one.
    if let Some((end, _)) = parts.last_mut() {
        *end = upto;
    }
    out.push(Effect::Send(to, Message::Parts { after, parts }));
}

/// Answers one page of a summary: sends what is newer here, requests what is newer there.
fn compare(
    from: NodeId,
    after: Option<NodeId>,
    upto: Option<NodeId>,
    theirs: &[Age],
    directory: &Directory,
    out: &mut Outbox<Effect>,
) {
    let ages: BTreeMap<NodeId, _> =
        theirs.iter().map(|(node, i, v)| (*node, (*i, *v))).collect_map();
    let newer = directory
        .between(after, upto)
        .filter(|entry| {
            let age = ages.get(&entry.report().node);
            age.is_none_or(|age| *age < entry.report().age())
        })
        .map(|entry| entry.signed().clone())
        .collect();
    send_reports(from, newer, upto.is_none(), out);
    let is_news = |(node, age): &(&NodeId, &_)| {
        directory.get(**node).is_none_or(|entry| entry.report().age() < **age)
    };
    let wanted: Vec<NodeId> = ages.iter().filter(is_news).map(|(node, _)| *node).collect();
    if !wanted.is_empty() {
        out.push(Effect::Send(from, Message::Want(wanted)));
    }
}

/// Sends reports in messages of limited size. With `last`, sends at least one message.
fn send_reports(to: NodeId, reports: Vec<Signed<Report>>, last: bool, out: &mut Outbox<Effect>) {
    let mut page = Vec::new();
    let mut bytes = 0;
    for report in reports {
        let len = report.bytes().len();
        if page.len() == PAGE || (bytes + len > REPORTS_BYTES_MAX && !page.is_empty()) {
            let reports = std::mem::take(&mut page);
            out.push(Effect::Send(to, Message::Reports { reports, last: false }));
            bytes = 0;
        }
        bytes += len;
        page.push(report);
    }
    if last || !page.is_empty() {
        out.push(Effect::Send(to, Message::Reports { reports: page, last }));
    }
}
