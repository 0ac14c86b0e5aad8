//! What the event loop counts for `/metrics`: the jobs of this home, and their notifications.

use std::collections::BTreeMap;

use crate::core::node::Node;
use crate::core::node::snapshot::{JobStatus, Snapshot};
use crate::model::order::Order as _;
use crate::model::time::WallTime;

/// Most users with series of their own. Those with the fewest unended jobs count as [`OTHERS`].
const USERS_MAX: usize = 100;

/// No user has this name, because it has a space.
const OTHERS: &str = "other users";

/// The tries to send notifications since the daemon has started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tries {
    pub(crate) sent: u64,
    /// They have failed, and are repeated.
    pub(crate) retried: u64,
    /// They have failed, and were the last ones.
    pub(crate) failed: u64,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct NodeCounts {
    pub(crate) mesh: Snapshot,
    pub(crate) name: String,
    pub(crate) users: BTreeMap<String, UserJobs>,
    /// Jobs with a notification left to send.
    pub(crate) pending: usize,
    pub(crate) tries: Tries,
}

/// The jobs of one user.
#[derive(Debug, Default)]
pub(crate) struct UserJobs {
    pub(crate) counts: Vec<(JobStatus, usize)>,
    pub(crate) waits_since: Option<WallTime>,
}

impl UserJobs {
    fn add(&mut self, state: JobStatus, count: usize) {
        match self.counts.iter_mut().find(|(counted, _)| *counted == state) {
            Some((_, sum)) => *sum += count,
            None => self.counts.push((state, count)),
        }
    }

    fn add_wait(&mut self, since: Option<WallTime>) {
        self.waits_since = self.waits_since.into_iter().chain(since).min();
    }

    fn unended(&self) -> usize {
        self.counts.iter().filter(|(state, _)| !state.is_ended()).map(|(_, count)| count).sum()
    }
}

impl NodeCounts {
    pub(crate) fn new(node: &Node, mesh: Snapshot, tries: Tries) -> Self {
        let (mut users, mut pending) = (BTreeMap::<&str, UserJobs>::new(), 0);
        for job in node.own_jobs() {
            let user = users.entry(job.owner).or_default();
            user.add(job.state, 1);
            user.add_wait(job.waits_since);
            pending += usize::from(job.has_pending_notification);
        }
        Self { mesh, name: node.report().name.clone(), users: bounded(users), pending, tries }
    }
}

/// At most [`USERS_MAX`] users, and the sum of the others.
fn bounded(users: BTreeMap<&str, UserJobs>) -> BTreeMap<String, UserJobs> {
    let mut users: Vec<_> = users.into_iter().collect();
    users.order_by_key(|(_, jobs)| std::cmp::Reverse(jobs.unended()));
    let mut kept = BTreeMap::<String, UserJobs>::new();
    for (rank, (name, jobs)) in users.into_iter().enumerate() {
        let sum = kept.entry(if rank < USERS_MAX { name } else { OTHERS }.to_owned()).or_default();
        jobs.counts.iter().for_each(|(state, count)| sum.add(*state, *count));
        sum.add_wait(jobs.waits_since);
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_with_the_fewest_jobs_share_their_series() {
        let names: Vec<String> = (0..USERS_MAX + 3).map(|number| format!("u{number}")).collect();
        let jobs = |number: usize| UserJobs {
            counts: vec![(JobStatus::Waiting, number + 1)],
            waits_since: Some(WallTime(1_000 - number as u64)),
        };
        let users = names.iter().enumerate().map(|(number, name)| (name.as_str(), jobs(number)));
        let kept = bounded(users.collect());
        assert_eq!(kept.len(), USERS_MAX + 1);
        assert_eq!((kept[OTHERS].unended(), kept[OTHERS].waits_since), (6, Some(WallTime(998))));
    }
}
