//! Text for `gpuvine why`.

use super::gpus::number;
use super::{
    NO_WHOLE_NODE, array, at_limit, count, drained, earlier, gang, gib, job_reason, need,
    queue_notes, refusals, reservation,
};
use crate::core::node::snapshot::{
    Candidate, Candidates, Holder, JobReason, JobSnapshot, JobStatus, NodeStatus,
};
use crate::core::scheduler::controller::prediction::Prediction;
use crate::core::scheduler::placement::{Choice, Closeness};
use crate::model::machine_need::MachineNeed;
use crate::model::report::clip;
use crate::model::request::Need;
use crate::model::task::Outcome;
use crate::model::text::printable;

/// Why a job waits, or since when it is in its state. `candidates` are the nodes that could run it.
pub fn explanation(job: &JobSnapshot, candidates: Option<&Candidates>) -> String {
    let waits = || job_reason(job).map_or_else(|| "waits".into(), |why| format!("waits: {why}"));
    let (ahead, reserved) = match (job.state, &job.reason) {
        (JobStatus::Waiting, Some(JobReason::Behind { ahead })) => (*ahead, None),
        (JobStatus::Waiting, Some(JobReason::Busy { ahead, reserved, .. })) => {
            (*ahead, reserved.as_ref())
        }
        (JobStatus::Waiting, _) => return waits(),
        _ => return state(job),
    };
    let is_open = |nearest: &[Candidate]| {
        nearest.first().is_some_and(|first| first.state == NodeStatus::Serving)
    };
    let Some(Candidates { nearest, others }) =
        candidates.filter(|Candidates { nearest, .. }| {
            let is_known = job.need.gpus > 0 || job.need.machine.is_some();
            !nearest.is_empty() && (is_known || !is_open(nearest))
        })
    else {
        return waits();
    };
    let nodes = job.gang.as_ref().map(|gang| gang.nodes);
    let exclusive = if job.need.exclusive { " without other jobs" } else { "" };
    let place = match &job.only_on {
        _ if nodes.is_some() => String::new(),
        Some(node) => format!(" on {}{exclusive}", node.name),
        None if job.need.exclusive => format!(" on a node{exclusive}"),
        None if job.need.gpus > 1 => " on one node".into(),
        None => String::new(),
    };
    let is_busy = matches!(job.reason, Some(JobReason::Busy { .. })) && nodes.is_none();
    let mut parts: Vec<String> =
        (job.need.exclusive && is_busy).then(|| NO_WHOLE_NODE.into()).into_iter().collect();
    let is_noted = |part: &String| queue_notes(job).any(|note| note.contains(part));
    parts.extend(nearest.iter().map(candidate).filter(|part| !is_noted(part)));
    if *others > 0 {
        // Nodes that accept jobs come first.
        let but = if is_open(nearest) { "" } else { ", but none of them accepts new jobs" };
        parts.push(format!("{} could run it too{but}", number(*others, "other node")));
    }
    parts.extend(refusals(job));
    parts.extend(queue_notes(job));
    parts.extend(earlier(job));
    parts.extend(job.array.as_ref().map(|array| array::progress(array, "cancelled")));
    let is_kept = matches!(job.reason, Some(JobReason::Behind { .. })) && is_open(nearest);
    if ahead > 0 && !super::queue::lacks_nodes(job) {
        let kept = if is_kept { "the free resources are kept for " } else { "" };
        parts.push(format!("{kept}{} ahead in the queue", count(ahead, "job")));
    }
    let parts = parts.join("; ");
    let what = match (nodes, job.need.gpus, &job.need.filter) {
        (Some(nodes), ..) => gang::nodes(job, nodes),
        (None, 0, None) if job.need.machine.is_some() => need(&job.need),
        (None, 0, None) => "a node".into(),
        (None, 0, Some(filter)) => format!("a node with `{filter}`"),
        _ => need(&job.need),
    };
    format!("waits for {what}{place}: {parts}{}", reservation(job, reserved))
}

/// For example `beta has 3 of 4 GPUs free, job 3f9k00000000 (llama) of ada holds 1 GPU`.
fn candidate(candidate: &Candidate) -> String {
    let name = &candidate.node.name;
    match (candidate.state, &candidate.drained) {
        (NodeStatus::Serving, _) => {}
        (NodeStatus::Down, _) => return format!("{name} does not answer"),
        (_, Some(why)) => return format!("{name} accepts no new jobs ({})", drained(why)),
        _ => return format!("{name} accepts no new jobs"),
    }
    let left = candidate.machine_left.map(|MachineNeed { cpus, memory_bytes }| {
        format!("{} and {} of memory left", count(cpus, "CPU"), gib(memory_bytes))
    });
    let gpus = format!("{} of {} free", candidate.free, number(candidate.matching, "GPU"));
    let gpus = (candidate.matching > 0 || left.is_none()).then_some(gpus);
    let all: Vec<String> = gpus.into_iter().chain(left).collect();
    let mut parts = vec![format!("{name} has {}", all.join(", "))];
    parts.extend(candidate.holders.iter().map(holder));
    if candidate.busy > 0 {
        parts.push(format!("other programs use {}", candidate.busy));
    }
    if candidate.broken > 0 {
        parts.push(format!("{} broken", candidate.broken));
    }
    if candidate.other_holders > 0 {
        let others = number(candidate.other_holders, "other job");
        parts.push(format!("the rest is held by {others}"));
    }
    parts.join(", ")
}

/// For example `job 3f9k00000000 (llama) of ada holds 2 GPUs and 8 CPUs`.
fn holder(holder: &Holder) -> String {
    let Holder { job, name, owner, gpus, share_bytes, machine, ends_by } = holder;
    let share = share_bytes.map(|bytes| format!("{} of ", gib(bytes))).unwrap_or_default();
    let gpus = (*gpus > 0).then(|| format!("{share}{}", number(*gpus, "GPU")));
    let machine = machine.is_some().then(|| machine.to_string());
    let held: Vec<String> = gpus.into_iter().chain(machine).collect();
    let does = match held.is_empty() {
        true => "runs there".into(),
        false => format!("holds {}", held.join(" and ")),
    };
    let until = ends_by.map(|at| format!(" until {at} at the latest")).unwrap_or_default();
    format!("job {job} ({name}) of {owner} {does}{until}")
}

/// Why a new job would get a node, or not. `node` describes it.
pub fn choice(choice: Choice, wanted: &Need, mut node: Candidate) -> String {
    match choice {
        Choice::Chosen => "the best fit",
        Choice::TooFewNodes => "it fits, but too few other nodes do",
        Choice::Equal => "just as good, but its id is higher",
        Choice::MoreMemory => "more GPU memory would stay unused",
        Choice::LessPacked if wanted.shared => "its free GPUs are kept for jobs that do not share",
        Choice::LessPacked if wanted.gpus == 0 => "it already runs more jobs without GPUs",
        Choice::LessPacked => "it has more free GPUs, which are kept for larger jobs",
        Choice::NoNvLink => "NVLink does not join its free GPUs",
        Choice::FewerGpus => "fewer GPUs are free",
        Choice::LacksData => "it would have to get the data first",
        Choice::NotAlwaysOn => "it is not always on; to use it, name it with --node",
        Choice::NotNow => {
            node.other_holders = node.holders.len().saturating_sub(1);
            node.holders.truncate(1);
            return candidate(&node);
        }
        Choice::Never if wanted.node.is_some_and(|it| it != node.node.id) => {
            "--node names another one"
        }
        Choice::Never => return format!("it does not have {}", need(wanted)),
    }
    .into()
}

/// Why the controller would not give a new job the free GPUs of a node.
pub(crate) fn not_predicted(prediction: &Prediction, wanted: &Need) -> String {
    if !prediction.places.is_empty() {
        return "reservations or the queue make another node the better choice".into();
    }
    let note = Some(printable(&clip(&prediction.note))).filter(|note| !note.is_empty());
    let limit = prediction.user_limit.map(|limit| at_limit(limit, wanted.gpus, false));
    let told = limit.into_iter().chain(note).reduce(|limit, note| format!("{limit}; {note}"));
    told.unwrap_or_else(|| "the free resources are kept for jobs ahead in the queue".into())
}

/// Why a running job has got its GPUs and not others.
pub fn closeness(closeness: Closeness) -> &'static str {
    match closeness {
        Closeness::NvLink => "NVLink joins its GPUs",
        Closeness::PcieSwitch => "its GPUs are behind the same PCIe switches",
        Closeness::NumaNode => "its GPUs are on the same NUMA node",
        Closeness::Apart => "its GPUs are on different NUMA nodes",
    }
}

/// The state of a job that does not wait, and since when.
fn state(job: &JobSnapshot) -> String {
    let reason = match &job.reason {
        Some(JobReason::Unreachable { .. }) => {
            let reason = job_reason(job).unwrap_or_default();
            let started = job.started.map(|at| format!("; it started at {at}"));
            return format!("unreachable: {reason}{}", started.unwrap_or_default());
        }
        Some(JobReason::CancelledEarly) => Some("it had not started yet".into()),
        // The state says that it is lost.
        Some(JobReason::Ended(Outcome::Lost { why })) => Some(why.clone()),
        _ => job_reason(job),
    };
    let place = gang::started_on(job).map(|nodes| format!(" on {nodes}")).unwrap_or_default();
    let since = match (job.ended, job.started) {
        (Some(at), _) => format!(" at {at}"),
        (None, Some(at)) if !job.state.is_ended() => format!(" since {at}"),
        _ => String::new(),
    };
    let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("{}{place}{since}{reason}", job.state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::jobs::{EarlierAttempt, Place};
    use crate::core::node::snapshot::{JobPlace, NodeRef, NodeRefusal, testing};
    use crate::model::grant::Refusal;
    use crate::model::id::{Attempt, JobId};
    use crate::model::report::testing::node;
    use crate::model::request::Need;
    use crate::model::task::TaskId;
    use crate::model::time::WallTime;

    fn named(name: &str) -> NodeRef {
        NodeRef { id: node(1), name: name.into() }
    }

    /// A node with four matching GPUs.
    fn node_with(name: &str, free: usize, holders: Vec<Holder>) -> Candidate {
        Candidate {
            node: named(name),
            state: NodeStatus::Serving,
            drained: None,
            matching: 4,
            free,
            busy: 0,
            broken: 0,
            holders,
            other_holders: 0,
            machine_left: None,
        }
    }

    fn holder(job: u64, name: &str, gpus: usize) -> Holder {
        let job = JobId::from_bits(job);
        let machine = MachineNeed::default();
        let (name, owner) = (name.into(), "bob".into());
        Holder { job, name, owner, gpus, share_bytes: None, machine, ends_by: None }
    }

    fn waiting() -> Vec<String> {
        let need = Need { gpus: 4, model: Some("a100".into()), ..Need::default() };
        let reserved = Some(named("beta"));
        let busy = JobReason::Busy { matching: 16, free: 4, ahead: 2, reserved };
        let job = JobSnapshot { need, reason: Some(busy), ..testing::job() };
        let beta = node_with("beta", 3, vec![holder(812, "llama", 1)]);
        let one = Candidates { nearest: vec![beta.clone()], others: 0 };
        let alpha = Candidate {
            busy: 1,
            broken: 1,
            other_holders: 1,
            ..node_with("alpha", 0, vec![holder(9, "vit", 1)])
        };
        let gamma = Candidate { state: NodeStatus::Down, ..node_with("gamma", 0, Vec::new()) };
        let mut alpha = alpha;
        alpha.holders[0].ends_by = Some(WallTime(1_767_268_800_000));
        let many = Candidates { nearest: vec![beta, alpha, gamma], others: 5 };
        let refusals = vec![NodeRefusal { node: named("delta"), refusal: Refusal::NotServing }];
        let gone = JobSnapshot { reason: Some(JobReason::NoController), ..job.clone() };
        let behind = JobSnapshot {
            need: Need { gpus: 1, ..Need::default() },
            only_on: Some(named("beta")),
            reason: Some(JobReason::Behind { ahead: 1 }),
            ..job.clone()
        };
        let held = JobSnapshot { reason: Some(JobReason::Held), ..job.clone() };
        let after = JobReason::After { job: JobId::from_bits(9), name: "prepare".into() };
        let after = JobSnapshot { reason: Some(after), ..job.clone() };
        let asked = |reason| JobSnapshot { reason: Some(reason), ..job.clone() };
        let down = asked(JobReason::NodeDown { node: named("beta") });
        let at_once = asked(JobReason::AtOnce { limit: 1 });
        let split = JobReason::NoMajority { nodes: vec![named("beta"), named("gamma")] };
        let split = JobSnapshot { reason: Some(split), ..job.clone() };
        let later = JobReason::NotBefore { at: WallTime(1_767_268_800_000) };
        let later = JobSnapshot { reason: Some(later), ..job.clone() };
        let drained = |name: &str, why: &str| Candidate {
            state: NodeStatus::Draining,
            drained: Some(why.into()),
            ..node_with(name, 0, Vec::new())
        };
        let closed = Candidates {
            nearest: vec![drained("beta", "new driver"), drained("eta", "")],
            others: 2,
        };
        let gpuless = JobSnapshot { need: Need::default(), ..behind.clone() };
        vec![
            explanation(&job, Some(&one)),
            explanation(&JobSnapshot { refusals, ..job.clone() }, Some(&many)),
            explanation(&behind, Some(&one)),
            explanation(&gone, Some(&one)),
            explanation(&job, Some(&Candidates::default())),
            explanation(&after, Some(&one)),
            explanation(&held, Some(&one)),
            explanation(&later, Some(&one)),
            explanation(&job, Some(&closed)),
            explanation(&gpuless, Some(&closed)),
            explanation(&split, Some(&one)),
            explanation(&down, Some(&one)),
            explanation(&at_once, Some(&one)),
            explanation(&JobSnapshot { reason: None, ..job }, None),
        ]
    }

    fn others() -> Vec<String> {
        let (started, ended) = (WallTime(1_767_268_800_000), WallTime(1_767_272_400_000));
        let place = Some(JobPlace { node: named("beta"), gpus: Vec::new() });
        let running = JobSnapshot {
            state: JobStatus::Running,
            started: Some(started),
            place,
            ..testing::job()
        };
        let earlier = EarlierAttempt {
            attempt: Attempt(1),
            place: Place { node: node(1), name: "alpha".into(), gpus: Vec::new() },
            others: Vec::new(),
            failed_on: None,
            started: Some(started),
            outcome: Outcome::Exited { code: 3 },
            at: started,
        };
        let task = TaskId { attempt: Attempt(2), ..running.task };
        let again = JobSnapshot { task, earlier: vec![earlier], ..running.clone() };
        let soon = JobReason::Unreachable {
            node: named("beta"),
            has_left: false,
            restarts_in_secs: Some(450),
            cancelled: false,
        };
        let away = |cancelled| JobReason::Unreachable {
            node: named("beta"),
            has_left: false,
            restarts_in_secs: None,
            cancelled,
        };
        let outcome = |outcome| Some(JobReason::Ended(outcome));
        let ended = JobSnapshot { ended: Some(ended), ..running.clone() };
        let never_ran = JobSnapshot { started: None, place: None, ..ended.clone() };
        let element = JobSnapshot { state: JobStatus::Cancelled, place: None, ..running.clone() };
        let jobs = [
            element,
            running.clone(),
            JobSnapshot { reason: Some(away(false)), ..running.clone() },
            JobSnapshot { reason: Some(away(true)), ..running.clone() },
            JobSnapshot { reason: Some(soon), ..running },
            again,
            JobSnapshot {
                state: JobStatus::Failed,
                reason: outcome(Outcome::Exited { code: 3 }),
                ..ended.clone()
            },
            JobSnapshot {
                state: JobStatus::Lost,
                reason: outcome(Outcome::Lost { why: "its node lost power".into() }),
                ..ended
            },
            JobSnapshot {
                state: JobStatus::Cancelled,
                reason: Some(JobReason::CancelledEarly),
                ..never_ran.clone()
            },
            JobSnapshot {
                state: JobStatus::Rejected,
                reason: Some(JobReason::MayNotSubmit),
                ..never_ran
            },
        ];
        jobs.iter().map(|job| explanation(job, None)).collect()
    }

    /// Before the fix, a job that waited for a whole node seemed to wait although GPUs were free.
    #[test]
    fn what_a_job_lacks_is_named() {
        let shared = Holder { share_bytes: Some(12 << 30), ..holder(9, "vit", 1) };
        let machine = MachineNeed { cpus: 8, memory_bytes: 0 };
        let holders = vec![shared, Holder { machine, ..holder(8, "etl", 0) }, holder(7, "sh", 0)];
        let nearest = vec![node_with("beta", 3, holders)];
        let busy = JobReason::Busy { matching: 4, free: 3, ahead: 0, reserved: None };
        let need = Need { gpus: 1, exclusive: true, ..Need::default() };
        let job = JobSnapshot {
            need,
            only_on: Some(named("beta")),
            reason: Some(busy),
            ..testing::job()
        };
        let expected = "waits for 1 GPU on beta without other jobs: no whole node is free; \
                        beta has 3 of 4 GPUs free, \
                        job 000000000009 (vit) of bob holds 12 GiB of 1 GPU, \
                        job 000000000008 (etl) of bob holds 8 CPUs, \
                        job 000000000007 (sh) of bob runs there";
        assert_eq!(explanation(&job, Some(&Candidates { nearest, others: 0 })), expected);
    }

    #[test]
    fn every_state_is_explained() {
        let printed = [waiting(), others()].concat().join("\n\n");
        let golden = include_str!("../golden/why.txt");
        assert_eq!(printed, golden.trim_end(), "it is now:\n{printed}\n");
    }
}
