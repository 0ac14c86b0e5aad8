//! How much GPU time each user has had on this node. The controller shares the GPUs accordingly.
//!
//! Old time counts less: half of it is left after a week. The sums are part of this node's report,
//! so every controller knows them at once.

use std::collections::BTreeMap;

use crate::model::id::NodeId;
use crate::model::report::{GPU_TIME_MAX, Gpu, GpuTime};
use crate::model::terms::{FORGOTTEN_PART, fair_share_cost};
use crate::model::time::{Duration, Instant};

/// When a part of the time is forgotten.
const FORGET_EVERY: Duration = Duration::from_hours(1);

/// The GPU time of the users of this node, by [`GpuTime::home`] and owner.
#[derive(Debug)]
pub struct GpuTimes {
    /// Milliseconds; at most [`GPU_TIME_MAX`] users.
    users: BTreeMap<(NodeId, String), u64>,
    /// Up to when time was counted.
    counted: Instant,
    /// When a part is forgotten next.
    forget_at: Instant,
}

impl GpuTimes {
    /// Continues with the sums of an earlier report.
    pub fn new(before: Vec<GpuTime>, now: Instant) -> Self {
        let users = before.into_iter().map(|it| ((it.home, it.owner), it.secs * 1_000));
        Self { users: users.collect(), counted: now, forget_at: now + FORGET_EVERY }
    }

    /// Counts the time since the last call for the owners of these GPUs' leases, and a part of it
    /// for those who share a GPU. Returns whether a part was forgotten.
    pub fn count(&mut self, gpus: &[Gpu], now: Instant) -> bool {
        let millis = u64::try_from(now.since(self.counted).as_millis()).unwrap_or(u64::MAX);
        // The rest of a millisecond is counted next time.
        self.counted = self.counted + Duration::from_millis(millis);
        if millis > 0 {
            let leases = gpus.iter().flat_map(|gpu| gpu.leases().map(move |lease| (gpu, lease)));
            for (gpu, lease) in leases {
                let node = match lease.submitter {
                    Some(submitter) if submitter.in_mesh => GpuTime::IN_MESH,
                    Some(submitter) => submitter.node,
                    None => lease.home,
                };
                let sum = self.users.entry((node, lease.owner.clone())).or_default();
                let time = gpu.part_of(lease, millis);
                *sum = sum.saturating_add(fair_share_cost(time, lease.terms().is_preemptible()));
            }
        }
        while self.users.len() > GPU_TIME_MAX {
            let least = self.users.iter().min_by_key(|(_, millis)| **millis);
            let Some(least) = least.map(|(user, _)| user.clone()) else { break };
            self.users.remove(&least);
        }
        let forgets = self.forget_at <= now;
        if forgets {
            self.forget_at = now + FORGET_EVERY;
            self.users
                .values_mut()
                .for_each(|millis| *millis -= millis.div_ceil(FORGOTTEN_PART.into()));
            self.users.retain(|_, millis| *millis >= 1_000);
        }
        forgets
    }

    /// When to count at the latest, if there is something to count or to forget.
    pub fn deadline(&self, gpus: &[Gpu]) -> Option<Instant> {
        let is_used = !self.users.is_empty() || gpus.iter().any(|gpu| gpu.lease.is_some());
        is_used.then_some(self.forget_at)
    }

    /// The sums for the report.
    pub fn list(&self) -> Vec<GpuTime> {
        let shown = self.users.iter().filter(|(_, millis)| **millis >= 1_000);
        let show = |((home, owner), millis): (&(NodeId, String), &u64)| GpuTime {
            home: *home,
            owner: owner.clone(),
            secs: millis / 1_000,
        };
        shown.map(show).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::testing::{gpu, lease};

    const T0: Instant = Instant::from_nanos(5_000_000_000);

    fn leased(owners: &[&str]) -> Vec<Gpu> {
        let gpu = |owner: &&str| {
            let lease = crate::model::report::LeaseView { owner: (*owner).into(), ..lease() };
            Gpu { lease: Some(lease), ..gpu(owner, "A100", 80) }
        };
        owners.iter().map(gpu).collect()
    }

    fn secs(times: &GpuTimes) -> Vec<u64> {
        times.list().iter().map(|it| it.secs).collect()
    }

    #[test]
    fn each_gpu_counts_and_half_is_forgotten_after_a_week() {
        let mut times = GpuTimes::new(Vec::new(), T0);
        assert_eq!(times.deadline(&[]), None);
        let gpus = leased(&["ada", "ada", "bob"]);
        // Many short times are counted as exactly as a long one.
        for step in 1..=10_000 {
            times.count(&gpus, T0 + Duration::from_micros(step * 100_700));
        }
        assert_eq!(secs(&times), [2_014, 1_007]);
        let mut now = T0;
        for _ in 0..7 * 24 {
            now = now + FORGET_EVERY;
            assert!(times.count(&[], now));
        }
        assert!((950..1_050).contains(&secs(&times)[0]), "{times:?}");
        let continued = GpuTimes::new(times.list(), T0);
        assert_eq!(secs(&continued), secs(&times));
    }

    #[test]
    fn a_share_counts_with_its_part_of_the_memory() {
        let mut times = GpuTimes::new(Vec::new(), T0);
        let mut gpus = leased(&["ada"]);
        let share = |owner: &str, gib: u64| {
            let share_bytes = Some(gib << 30);
            crate::model::report::LeaseView { owner: owner.into(), share_bytes, ..lease() }
        };
        gpus[0].lease = Some(share("ada", 20));
        gpus[0].other_leases = vec![share("bob", 40)];
        times.count(&gpus, T0 + Duration::from_secs(100));
        assert_eq!(secs(&times), [25, 50]);
    }

    #[test]
    fn the_users_with_the_most_time_are_kept() {
        let owners: Vec<String> = (0..GPU_TIME_MAX + 5).map(|number| number.to_string()).collect();
        let mut times = GpuTimes::new(Vec::new(), T0);
        times.count(&leased(&["early"]), T0 + Duration::from_secs(9));
        let owners: Vec<&str> = owners.iter().map(String::as_str).collect();
        times.count(&leased(&owners), T0 + Duration::from_secs(12));
        let list = times.list();
        assert_eq!(list.len(), GPU_TIME_MAX);
        assert!(list.iter().any(|it| it.owner == "early" && it.secs == 9));
    }
}
