//! Decides which members are written to disk and when, so that the next daemon knows their
//! addresses and GPUs.

use std::collections::BTreeMap;

use crate::core::mesh::directory::{Directory, Entry};
use crate::model::id::{GpuUuid, NodeId};
use crate::model::report::Report;
use crate::model::signed::Signed;
use crate::model::time::{Duration, Instant, WallTime};
use crate::store::{PEERS_MAX, Peer, StoreWrite};

/// How often a living member is written although nothing has changed, to update the time when it
/// was last seen.
const WRITE_EVERY: Duration = Duration::from_hours(24);

/// The same if users have had GPU time there. A power cut loses at most the last hour of it.
const WRITE_GPU_TIME_EVERY: Duration = Duration::from_hours(1);

/// Members that were last seen longer ago are not expected back after a start, except servers.
const EXPECT_AFTER: Duration = Duration::from_hours(7 * 24);

#[derive(Debug, Default)]
pub(crate) struct Members(BTreeMap<NodeId, Written>);

#[derive(Debug)]
struct Written {
    report: Signed<Report>,
    /// When it was written; `None` if a previous daemon wrote it.
    at: Option<Instant>,
}

impl Members {
    /// The members that were on disk at the start.
    pub(crate) fn new(peers: &[(NodeId, Peer)]) -> Self {
        let written = |(node, peer): &(NodeId, Peer)| {
            Some((*node, Written { report: peer.report.clone()?, at: None }))
        };
        Self(peers.iter().filter_map(written).collect())
    }

    /// The last reports of all members, however long ago they were seen.
    pub(crate) fn reports(&self) -> Vec<Signed<Report>> {
        self.0.values().map(|written| written.report.clone()).collect()
    }

    /// Whether a living member has never been written, although there is room for it.
    pub(crate) fn lacks_member(&self, directory: &Directory) -> bool {
        let is_new = |(node, entry): (NodeId, &Entry)| {
            !self.0.contains_key(&node)
                && entry.is_alive()
                && !directory.platforms().is_temporary(node)
        };
        self.0.len() < PEERS_MAX && directory.iter().any(is_new)
    }

    /// The members that have to be written now.
    pub(crate) fn unwritten(
        &mut self,
        directory: &Directory,
        now: Instant,
        seen: WallTime,
    ) -> Vec<StoreWrite> {
        if self.0.len() >= PEERS_MAX {
            self.0.retain(|node, _| directory.get(*node).is_some_and(Entry::is_alive));
        }
        let mut news = Vec::new();
        let is_lasting = |(node, _): &(NodeId, &Entry)| !directory.platforms().is_temporary(*node);
        for (node, entry) in directory.iter().filter(is_lasting) {
            let is_written = match self.0.get(&node) {
                Some(written) => written.shows(entry, now),
                None => {
                    // The limits of the founder count even if this node has never seen it alive.
                    let is_needed = entry.is_alive() || entry.report().has_user_limits();
                    !is_needed || self.0.len() >= PEERS_MAX
                }
            };
            if !is_written {
                let report = entry.signed().clone();
                let addresses = entry.report().addresses.clone();
                let peer = Peer { addresses, seen, report: Some(report.clone()) };
                news.push(StoreWrite::Peer(node, Box::new(peer)));
                self.0.insert(node, Written { report, at: Some(now) });
            }
        }
        news
    }
}

impl Written {
    /// Whether the stored record is still good enough. Facts that change with each task are not
    /// compared.
    fn shows(&self, entry: &Entry, now: Instant) -> bool {
        let (before, after) = (self.report.value(), entry.report());
        if after.may_have_more() && !before.gpus.is_empty() {
            // Its GPU driver is not ready yet: keep the GPUs that it had before.
            return true;
        }
        let every = match before.gpu_time == after.gpu_time {
            true => WRITE_EVERY,
            false => WRITE_GPU_TIME_EVERY,
        };
        let is_recent = self.at.is_some_and(|at| now.since(at) < every);
        (is_recent || !entry.is_alive())
            && before.state == after.state
            && before.name == after.name
            && before.always_on == after.always_on
            && before.allow_users == after.allow_users
            && before.addresses == after.addresses
            && before.gpus_per_user == after.gpus_per_user
            && owns(before).eq(owns(after))
    }
}

/// The GPUs and their memory: what decides whether a job can ever run there.
fn owns(report: &Report) -> impl Iterator<Item = (&GpuUuid, u64)> {
    report.gpus.iter().map(|gpu| (&gpu.uuid, gpu.memory_bytes))
}

/// Reports of members that are expected back after a start at this time.
pub(crate) fn expected(peers: &[(NodeId, Peer)], at: WallTime) -> Vec<Signed<Report>> {
    let oldest = at.0.saturating_sub(u64::try_from(EXPECT_AFTER.as_millis()).unwrap_or(u64::MAX));
    let reports = peers.iter().filter_map(|(_, peer)| Some((peer.seen, peer.report.as_ref()?)));
    let counts = |(seen, report): &(WallTime, &Signed<Report>)| {
        seen.0 >= oldest || report.value().stays_on() || report.value().has_user_limits()
    };
    reports.filter(counts).map(|(_, report)| report.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::Version;
    use crate::model::report::testing::{gpu, node, report};
    use crate::model::signed::Key;

    fn tell(directory: &mut Directory, report: Report, signer: u8) {
        directory.insert(Key::from_seed(&[signer; 32]).sign(report), Instant::ZERO);
        directory.mark(node(signer), true, Instant::ZERO);
    }

    #[test]
    fn a_member_is_written_when_what_it_owns_changes_and_once_a_day() {
        let (mut directory, mut members) = (Directory::new(), Members::default());
        let mut write = |directory: &Directory, hours| {
            let now = Instant::ZERO + Duration::from_hours(hours);
            members.unwritten(directory, now, WallTime(hours)).len()
        };
        let owner =
            |version| Report { version: Version(version), ..report(1, vec![gpu("a", "A100", 80)]) };
        tell(&mut directory, owner(1), 1);
        assert_eq!((write(&directory, 0), write(&directory, 0)), (1, 0));
        let busy = Report { memory_free_bytes: 0, ..owner(2) };
        tell(&mut directory, busy, 1);
        assert_eq!((write(&directory, 0), write(&directory, 24), write(&directory, 24)), (0, 1, 0));
        let blind = Report { gpus: Vec::new(), gpus_note: Some("no driver".into()), ..owner(3) };
        tell(&mut directory, blind, 1);
        assert_eq!(write(&directory, 48), 0);
        tell(&mut directory, Report { gpus: Vec::new(), ..owner(4) }, 1);
        assert_eq!(write(&directory, 24), 1);
    }

    #[test]
    fn a_member_is_due_at_once_only_the_first_time() {
        let mut directory = Directory::new();
        let mut members = Members::default();
        tell(&mut directory, report(1, Vec::new()), 1);
        assert!(members.lacks_member(&directory));

        members.unwritten(&directory, Instant::ZERO, WallTime(0));
        tell(&mut directory, Report { version: Version(9), ..report(1, Vec::new()) }, 1);
        assert!(!members.lacks_member(&directory));
    }

    /// Before the fix, no new members were stored after the first 1,024.
    #[test]
    fn a_new_member_takes_the_place_of_one_that_is_gone() {
        let mut members = Members::default();
        for number in 0..PEERS_MAX {
            let mut id = [0; 32];
            id[..8].copy_from_slice(&number.to_le_bytes());
            let report = Key::from_seed(&[9; 32]).sign(report(9, Vec::new()));
            members.0.insert(NodeId(id), Written { report, at: None });
        }
        let mut directory = Directory::new();
        tell(&mut directory, report(1, Vec::new()), 1);
        assert_eq!(members.unwritten(&directory, Instant::ZERO, WallTime(0)).len(), 1);
    }

    #[test]
    fn who_was_not_seen_for_a_week_is_not_expected() {
        let peer = |seen| {
            let report = Some(Key::from_seed(&[1; 32]).sign(report(1, Vec::new())));
            (node(1), Peer { seen: WallTime(seen), report, ..Peer::default() })
        };
        let week = 7 * 24 * 3_600_000;
        assert_eq!(expected(&[peer(5)], WallTime(week + 5)).len(), 1);
        assert_eq!(expected(&[peer(5)], WallTime(week + 6)).len(), 0);
        assert_eq!(expected(&[peer(5)], WallTime(0)).len(), 1);
    }
}
