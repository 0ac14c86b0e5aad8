//! Text for jobs over several nodes.

use super::{count, list, need, outcome, queue};
use crate::core::node::snapshot::{JobSnapshot, JobStatus, RankSnapshot};
use crate::model::request::Best;
use crate::model::task::Outcome;

/// What each node of a job has to have, e.g. `2 nodes where rack = a, with 8 GPUs each`.
pub(super) fn nodes(job: &JobSnapshot, nodes: u32) -> String {
    let mut each = job.need.clone();
    let whole = if each.exclusive { "whole " } else { "" };
    let filter = each.filter.take().map(|filter| format!(" where {filter}"));
    let with = match each.gpus == 0 && !each.machine.is_some() {
        true => String::new(),
        false if filter.is_some() => format!(", with {} each", need(&each)),
        false => format!(" with {} each", need(&each)),
    };
    format!("{nodes} {whole}nodes{}{with}", filter.unwrap_or_default())
}

/// For example `1 of 3 nodes with 8 GPUs is free, but it needs 2 at the same time`.
pub(super) fn busy(job: &JobSnapshot, nodes: u32, matching: u32, free: u32, ahead: u32) -> String {
    let with =
        if job.need.gpus == 0 { String::new() } else { format!(" with {}", need(&job.need)) };
    let is = if free == 1 { "is" } else { "are" };
    format!(
        "{free} of {}{with} {is} free, but it needs {nodes} at the same time{}",
        count(matching, "node"),
        queue(ahead)
    )
}

/// Why a mesh can never run a job over several nodes, if it could run one of its tasks.
pub(super) fn infeasible(job: &JobSnapshot, nodes: u32, best: &Best) -> Option<String> {
    let able = best.nodes?;
    let have = if able == 1 { "has" } else { "have" };
    let what =
        if job.need.gpus == 0 { "run tasks".into() } else { format!("{have} {}", need(&job.need)) };
    Some(format!("this job needs {nodes} nodes, but only {able} {what}"))
}

/// The names of the nodes of a job, once it has started.
pub(super) fn started_on(job: &JobSnapshot) -> Option<String> {
    let first = job.started_on()?;
    let gang = job.gang.iter().filter(|_| job.element.is_none());
    let places = gang.flat_map(|gang| &gang.tasks).filter_map(|task| task.place.as_ref());
    let names = list(places.map(|place| &place.node.name));
    Some(if names.is_empty() { first.name.clone() } else { names })
}

/// Names the first task that failed, e.g. `node 1 (beta): exit code 3`.
pub(super) fn ended(job: &JobSnapshot, end: &Outcome) -> String {
    // If the job was cancelled, none has failed.
    let is_whole = job.element.is_none() && job.state != JobStatus::Cancelled;
    let gang = job.gang.as_ref().filter(|_| is_whole);
    let failed = gang.and_then(|gang| {
        let rank = gang.failed?;
        let place = gang.tasks.get(rank as usize)?.place.as_ref()?;
        Some(format!("node {rank} ({}): ", place.node.name))
    });
    // Programs fail when another node is gone, long before the mesh knows that.
    let lost = gang.filter(|_| !end.is_lost()).and_then(|gang| {
        let (rank, task) = (0..).zip(&gang.tasks).find(|(_, it)| it.state == JobStatus::Lost)?;
        Some(format!("; node {rank} ({}) was lost", task.place.as_ref()?.node.name))
    });
    failed.unwrap_or_default() + &outcome(end) + &lost.unwrap_or_default()
}

/// Says that a job has no part with this number, and which it has.
pub fn no_part(job: &JobSnapshot, number: u32) -> String {
    let id = job.task.job;
    let Some(gang) = &job.gang else {
        return match job.array {
            Some(_) => format!("array {id} has no element with the index {number}"),
            None => format!("job {id} has no part {number}: it is one task on one node"),
        };
    };
    if number < gang.nodes {
        return format!("node {number} of job {id} had no such attempt");
    }
    let name = |(number, task): (usize, &RankSnapshot)| {
        Some(format!("{number} ({})", task.place.as_ref()?.node.name))
    };
    let nodes = match list(gang.tasks.iter().enumerate().filter_map(name)) {
        // They are not known yet.
        names if names.is_empty() => format!("0 to {}", gang.nodes - 1),
        names => names,
    };
    format!("job {id} has no node {number}: its nodes are {nodes}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::snapshot::{GangSnapshot, JobPlace, NodeRef, testing};
    use crate::model::report::testing::node;
    use crate::model::request::Need;

    fn job(names: &[&str]) -> JobSnapshot {
        let task = |name: &&str| {
            let node = NodeRef { id: node(1), name: (*name).into() };
            let place = Some(JobPlace { node, gpus: Vec::new() });
            RankSnapshot { place, state: JobStatus::Failed, exit_code: Some(3) }
        };
        let tasks: Vec<RankSnapshot> = names.iter().map(task).collect();
        let place = tasks.first().and_then(|first| first.place.clone());
        let gang = Some(GangSnapshot { nodes: 2, tasks, failed: Some(1) });
        JobSnapshot { gang, place, state: JobStatus::Failed, ..testing::job() }
    }

    #[test]
    fn all_nodes_are_named_and_the_one_that_failed() {
        let mut job = job(&["alpha", "beta"]);
        assert_eq!(started_on(&job).unwrap(), "alpha, beta");
        let failed = Outcome::Exited { code: 3 };
        assert_eq!(ended(&job, &failed), "node 1 (beta): exit code 3");
        job.gang.as_mut().unwrap().tasks[0].state = JobStatus::Lost;
        assert_eq!(ended(&job, &failed), "node 1 (beta): exit code 3; node 0 (alpha) was lost");
        job.state = JobStatus::Cancelled;
        assert_eq!(ended(&job, &failed), "exit code 3");
    }

    /// Before the fix, all of them were called arrays.
    #[test]
    fn a_wrong_number_is_answered_with_the_right_ones() {
        let whole = JobSnapshot { gang: None, ..job(&[]) };
        for (job, expected) in [
            (
                job(&["alpha", "beta"]),
                "job 000000000007 has no node 5: its nodes are 0 (alpha), 1 (beta)",
            ),
            (job(&[]), "job 000000000007 has no node 5: its nodes are 0 to 1"),
            (whole, "job 000000000007 has no part 5: it is one task on one node"),
        ] {
            assert_eq!(no_part(&job, 5), expected);
        }
    }

    #[test]
    fn what_each_node_needs_is_clear() {
        let asked = |need| nodes(&JobSnapshot { need, ..testing::job() }, 2);
        let filter = Some("node != alpha".parse().unwrap());
        let need = Need { gpus: 8, ..Need::default() };
        assert_eq!(asked(need.clone()), "2 nodes with 8 GPUs each");
        let apart = Need { filter: filter.clone(), ..need.clone() };
        assert_eq!(asked(apart), "2 nodes where node != alpha, with 8 GPUs each");
        assert_eq!(asked(Need { filter, ..Need::default() }), "2 nodes where node != alpha");
        assert_eq!(asked(Need { exclusive: true, ..need }), "2 whole nodes with 8 GPUs each");
    }
}
