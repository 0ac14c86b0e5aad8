//! The last reports of nodes that are expected back after a power cut: jobs wait for their GPUs
//! instead of being rejected.
//!
//! After a power cut, nodes boot one after another, and GPU drivers can take another minute. Until
//! a node reports its GPUs again, its last report with GPUs counts, so that a job that only this
//! node can run waits instead of being rejected. These reports do not make a node alive, and are
//! not sent to others.

use std::collections::BTreeMap;

use crate::model::id::NodeId;
use crate::model::platform::{Platform, Platforms};
use crate::model::report::{NodeState, Report};
use crate::model::signed::Signed;
use crate::model::time::{Duration, Instant};

/// How long nodes and their GPUs are expected back.
const EXPECT_FOR: Duration = Duration::from_hours(24);

/// Reports of nodes that are expected back, and until when.
#[derive(Debug)]
pub struct Remembered(BTreeMap<NodeId, Expected>);

#[derive(Debug)]
struct Expected {
    report: Signed<Report>,
    /// Decoded from the report once, because each scheduling pass needs it.
    platform: Option<Platform>,
    until: Instant,
}

impl Expected {
    fn new(report: Signed<Report>, until: Instant) -> Self {
        Self { platform: report.platform(), report, until }
    }
}

impl Remembered {
    /// The last reports of all nodes that have not been seen since the start.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Report> {
        self.reports(Instant::ZERO)
    }

    /// `reports` were on disk at the start of the daemon. Servers are always expected.
    pub fn new(reports: Vec<Signed<Report>>, now: Instant) -> Self {
        let expected = |report: &Signed<Report>| report.signer() == report.value().node;
        let known = |report: Signed<Report>| {
            let expect_for = match report.value().has_user_limits() || report.value().stays_on() {
                true => Duration::MAX,
                false => EXPECT_FOR,
            };
            (report.signer(), Expected::new(report, now + expect_for))
        };
        Self(reports.into_iter().filter(expected).map(known).collect())
    }

    /// Handles a new report of a node. The previous report is dropped, unless it has GPUs that the
    /// node cannot see now.
    pub fn replace(&mut self, before: Option<Signed<Report>>, after: &Report, now: Instant) {
        let known = self.0.remove(&after.node).map(|known| (known.report, known.until));
        let before = before.map(|report| (report, now + EXPECT_FOR));
        let Some((report, until)) = known.or(before) else { return };
        let had_gpus = !report.value().gpus.is_empty();
        if had_gpus && after.may_have_more() && after.state != NodeState::Leaving {
            self.0.insert(after.node, Expected::new(report, until.min(now + EXPECT_FOR)));
        }
    }

    /// A node was expelled.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Adds the platforms of the remembered nodes that have no newer report.
    pub(crate) fn add_platforms(&self, platforms: &mut Platforms) {
        for (node, expected) in &self.0 {
            platforms.set(*node, platforms.of(*node).or(expected.platform));
        }
    }

    /// The reports that still count.
    pub fn reports(&self, now: Instant) -> impl Iterator<Item = &Report> {
        let current = self.0.values().filter(move |expected| now < expected.until);
        current.map(|expected| expected.report.value())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::testing::{gpu, node, report};
    use crate::model::signed::Key;

    fn signed(report: Report, signer: u8) -> Signed<Report> {
        Key::from_seed(&[signer; 32]).sign(report)
    }

    fn expected(remembered: &Remembered, now: Instant) -> Vec<NodeId> {
        remembered.reports(now).map(|report| report.node).collect()
    }

    #[test]
    fn a_member_is_expected_until_it_shows_its_gpus_or_leaves() {
        let own = |number| report(number, vec![gpu("a", "A100", 80)]);
        let left = Report { state: NodeState::Leaving, ..own(3) };
        let reports = vec![
            signed(own(1), 1),
            signed(report(2, Vec::new()), 2),
            signed(left, 3),
            signed(own(4), 5),
        ];
        let mut remembered = Remembered::new(reports, Instant::ZERO);
        let mut all = vec![node(1), node(2), node(3)];
        all.sort_unstable();
        assert_eq!(expected(&remembered, Instant::ZERO), all);
        assert_eq!(expected(&remembered, Instant::ZERO + EXPECT_FOR), []);
        let blind = |number| {
            let gpus_note = Some("the NVIDIA driver is not loaded".into());
            Report { gpus_note, ..report(number, Vec::new()) }
        };
        let mut hear = |report| remembered.replace(None, &report, Instant::ZERO);
        hear(Report { gpus_unknown: true, ..report(1, Vec::new()) });
        hear(blind(1));
        hear(blind(2));
        hear(own(3));
        assert_eq!(expected(&remembered, Instant::ZERO), [node(1)]);
        for last in
            [own(1), report(1, Vec::new()), Report { state: NodeState::Leaving, ..blind(1) }]
        {
            let mut remembered = Remembered::new(vec![signed(own(1), 1)], Instant::ZERO);
            remembered.replace(None, &last, Instant::ZERO);
            assert_eq!(expected(&remembered, Instant::ZERO), []);
        }
    }

    /// The GPU driver is ready a minute after the daemon.
    #[test]
    fn a_member_that_was_restarted_owns_what_it_owned() {
        let mut remembered = Remembered::new(Vec::new(), Instant::ZERO);
        let before = signed(report(1, vec![gpu("a", "A100", 80)]), 1);
        let after = Report { gpus_unknown: true, ..report(1, Vec::new()) };
        remembered.replace(Some(before.clone()), &after, Instant::ZERO);
        assert_eq!(expected(&remembered, Instant::ZERO), [node(1)]);
        remembered.replace(Some(signed(after, 1)), before.value(), Instant::ZERO);
        assert_eq!(expected(&remembered, Instant::ZERO), []);
    }
}
