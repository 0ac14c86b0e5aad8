//! Text for the reasons that users see: why a job waits, why it was refused, how it ended, and what
//! problems a node has.

mod admin;
mod array;
mod attempts;
mod blocked;
mod denied;
mod gang;
mod gpus;
mod mesh;
mod notify;
mod queue;
mod service;
mod why;

pub(crate) use self::admin::{EXPELLED_HERE, old_nodes, undone, unreached};
use self::attempts::earlier;
use self::blocked::{after, at_limit, held};
pub use self::denied::denied;
pub use self::gang::no_part;
pub(crate) use self::gpus::{enforced_share, measured_runs};
pub use self::gpus::{excess, gpu_reason, lost_gpu, share, shared_gpus};
pub(crate) use self::gpus::{gpu_model, on_gpus};
use self::mesh::not_allowed;
pub use self::mesh::{election_reason, no_node_role, no_submit_role, not_admitted, not_enforced};
pub(crate) use self::notify::{failed_notification, notifications};
pub(crate) use self::queue::unfit_warning;
use self::queue::{queue_notes, reservation};
pub(crate) use self::service::{
    SERVICE_HIDES_MODELS, SERVICE_IS_EXPOSED, service_denied, service_failure, service_state,
};
pub(crate) use self::why::not_predicted;
pub use self::why::{choice, closeness, explanation};
use super::attach::Gap;
use super::{DeliveryState, JobView};
use crate::core::node::snapshot::{JobReason, JobSnapshot, JobStatus, NodeRefusal};
use crate::core::policy::Denied;
use crate::model::exit_status::ExitStatus;
use crate::model::grant::Refusal;
use crate::model::id::JobId;
use crate::model::report::Report;
use crate::model::request::{Best, Need, UserLimit};
use crate::model::shell_command::ShellCommand;
use crate::model::task::Outcome;
use crate::model::time::Duration;

const GIB: u64 = 1 << 30;

const NOT_STARTED: &str = "this node's daemon was restarted before the job was started: it did not \
                           run; submit it again";

const NO_WHOLE_NODE: &str = "no whole node is free";

/// Most nodes listed in one message.
const NAMED_MAX: usize = 5;

/// What a job needs, e.g. `2 GPUs of model a100 with 40 GiB where rack = a`.
fn need(need: &Need) -> String {
    if let (0, Some(filter)) = (need.gpus, &need.filter) {
        return format!("`{filter}`");
    }
    if need.gpus == 0 && need.machine.is_some() {
        return need.machine.to_string();
    }
    let mut words = match need.gpus_most {
        Some(most) => format!("{} to {}", need.gpus, count(most, "GPU")),
        None => count(need.gpus, "GPU"),
    };
    if let Some(model) = &need.model {
        words.push_str(&format!(" of model {model}"));
    }
    if let Some(bytes) = need.memory_bytes {
        let free = if need.shared { " free for sharing" } else { "" };
        words.push_str(&format!(" with {}{free}", gib(bytes)));
    }
    if let Some(filter) = &need.filter {
        words.push_str(&format!(" where {filter}"));
    }
    if need.machine.is_some() {
        words.push_str(&format!(" and {}", need.machine));
    }
    words
}

fn starting(node: &str, first: Option<&str>) -> String {
    first.map_or_else(|| format!("starting on {node}"), |what| format!("{node} is {what}"))
}

/// The state of a job in a sentence, e.g. `job 3f9k has failed`.
pub fn job_state(job: &JobView) -> String {
    format!("job {} {}", job.id, state_phrase(job.state))
}

/// The end of that sentence.
pub(crate) fn state_phrase(state: JobStatus) -> &'static str {
    match state {
        JobStatus::Cancelled => "was cancelled",
        JobStatus::Failed => "has failed",
        JobStatus::Lost => "is lost",
        JobStatus::Rejected => "was rejected",
        JobStatus::Running => "is running",
        JobStatus::Starting => "is starting",
        JobStatus::Succeeded => "has succeeded",
        JobStatus::Waiting => "is waiting",
        JobStatus::Unknown => "has a state that only a newer version knows",
    }
}

/// Where the results of a job are, if there is something to say.
pub fn results(job: &JobView) -> Option<String> {
    match job.results.as_ref()? {
        DeliveryState::Coming => {
            job.state.is_ended().then(|| "its results are being downloaded".into())
        }
        DeliveryState::Late(why) => Some(format!("its results are not here yet: {why}")),
        DeliveryState::Arrived(told)
        | DeliveryState::Partial(told)
        | DeliveryState::Failed(told) => Some(told.clone()),
    }
}

/// Adds the reason, if there is one, to a text that ends with the state of the job.
pub fn with_reason(text: &str, job: &JobView) -> String {
    let Some(reason) = &job.reason else { return text.into() };
    match reason.strip_prefix(&job.state.to_string()) {
        // For example `cancelled before it started`.
        Some(rest) => format!("{text}{rest}"),
        None => format!("{text}: {reason}"),
    }
}

/// Why a job waits, or how it ended; and how its last attempt ended, if it was started again.
pub fn job_reason(job: &JobSnapshot) -> Option<String> {
    if let Some(reason) = service::of_job(job) {
        return Some(reason);
    }
    let never_ran =
        job.state == JobStatus::Rejected || job.reason == Some(JobReason::CancelledEarly);
    let array = job.array.as_ref().filter(|_| !never_ran);
    let is_told = array.is_some() && matches!(job.reason, Some(JobReason::Ended(_)));
    let array = array.map(|array| match job.state.is_ended() && !is_told {
        true => array::progress(array, "could not start"),
        // How it has ended is in the numbers of its elements.
        false => array::progress(array, "cancelled"),
    });
    let present = (!is_told).then(|| present_reason(job)).flatten();
    let parts: Vec<String> =
        array.into_iter().chain(present).chain(queue_notes(job)).chain(earlier(job)).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

fn present_reason(job: &JobSnapshot) -> Option<String> {
    let nodes = job.gang.as_ref().map(|gang| gang.nodes);
    let too_few = |best| gang::infeasible(job, nodes?, best);
    let reason = match job.reason.as_ref()? {
        JobReason::After { job, name } => after(*job, name),
        JobReason::AtOnce { limit } => at_once(*limit),
        JobReason::Behind { ahead } => queue::behind(job, *ahead),
        JobReason::Busy { matching: 0, ahead, .. } => no_such_gpus(job) + &queue(*ahead),
        JobReason::Busy { matching, free, ahead, reserved } => match nodes {
            Some(nodes) => gang::busy(job, nodes, *matching, *free, *ahead),
            None => {
                busy(job, *matching, *free) + &queue(*ahead) + &reservation(job, reserved.as_ref())
            }
        },
        JobReason::CancelledEarly => "cancelled before it started".into(),
        JobReason::Cancelling => "cancelled; waiting for the task to end".into(),
        JobReason::DiskFull { node, why } => format!("{} accepts no new jobs: {why}", node.name),
        JobReason::Drained { node, why } => format!("{} is {}", node.name, drained(why)),
        JobReason::Ended(outcome) => gang::ended(job, outcome),
        JobReason::Exceeds { used_bytes, share_bytes } => excess(*used_bytes, *share_bytes),
        JobReason::Held => held(job),
        JobReason::Infeasible { best: Best { user_limit: Some(limit), .. } } => {
            over_limit(&job.need, nodes.unwrap_or(1), *limit)
        }
        JobReason::Infeasible { best } if best.is_not_allowed => not_allowed(&job.owner),
        JobReason::Infeasible { best } => too_few(best).unwrap_or_else(|| match &job.only_on {
            Some(node) => infeasible_on(&node.name, best, &job.need),
            None => infeasible(best, &job.need, nodes.is_some()),
        }),
        JobReason::MayNotSubmit => {
            "this node may not submit jobs: get a ticket with the role `submit`".into()
        }
        JobReason::NoController => no_controller(&job.need),
        JobReason::NodeDown { node } => format!("{} does not answer", node.name),
        JobReason::NoDirectory { nodes } => {
            no_directory(&job.directory, &list(nodes.iter().map(|node| node.name.as_str())))
        }
        JobReason::NoMajority { nodes } if nodes.len() == 1 => format!(
            "{0} must come back first; if it is one of two servers and is off, an admin can run \
             `{1}`",
            nodes[0].name,
            ShellCommand::new("gpuvine lost").arg(&nodes[0].name)
        ),
        JobReason::NoMajority { nodes } => format!(
            "{} must come back first: most nodes that store this job do not answer",
            nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(" or "),
        ),
        JobReason::NotEnforced { node, limits } => {
            format!("{} does not limit its {}", node.name, limits.join(" and "))
        }
        JobReason::NotBefore { at } => format!("may not start before {at}"),
        JobReason::NotStarted => NOT_STARTED.into(),
        JobReason::NotStored => "its record is being stored on other nodes".into(),
        JobReason::QueueFull => "the queue is full; retrying".into(),
        JobReason::Refused { why } | JobReason::TimeLimit { why, .. } => why.clone(),
        JobReason::Starting { node, first } => starting(&node.name, first.as_deref()),
        JobReason::TooManyAttempts { attempts, why: Some(why) } => {
            format!("{attempts} attempts failed to start, the last one: {why}")
        }
        JobReason::TooManyAttempts { attempts, why: None } => {
            format!("{attempts} attempts did not reach a node")
        }
        JobReason::Unreachable { node, has_left, restarts_in_secs, cancelled } => {
            unreachable(&node.name, *has_left, *restarts_in_secs, *cancelled)
        }
        JobReason::UserLimit(limit) => {
            at_limit(*limit, job.need.gpus, job.details().service.is_some())
        }
    };
    Some(refusals(job).map(|refusal| refusal + "; ").collect::<String>() + &reason)
}

fn unreachable(node: &str, has_left: bool, restarts_in: Option<u64>, cancelled: bool) -> String {
    let why = if has_left { "has left the mesh" } else { "does not answer" };
    if cancelled {
        return format!("cancelled, but {node} {why}");
    }
    let restarts = restarts_in.map(|secs| {
        let wait = humantime::format_duration(Duration::from_secs(secs));
        format!("; the job starts again in {wait}")
    });
    format!("{node} {why}; its task may still be running there{}", restarts.unwrap_or_default())
}

fn at_once(limit: u32) -> String {
    format!("only {} of the array may run at once", count(limit, "element"))
}

/// The nodes that refused a waiting job, and why.
fn refusals(job: &JobSnapshot) -> impl Iterator<Item = String> {
    job.refusals.iter().take(NAMED_MAX).map(|NodeRefusal { node, refusal: why }| {
        format!("{} refused: {}", node.name, refusal(why, &job.directory))
    })
}

fn no_such_gpus(job: &JobSnapshot) -> String {
    if job.need.gpus == 0 && !job.refusals.is_empty() {
        return "no other live node can run it".to_owned();
    }
    if job.need.gpus == 0 && job.need.machine.is_some() {
        return format!("no node has {} left", job.need.machine);
    }
    let lacking = match &job.only_on {
        _ if !job.refusals.is_empty() => "no other live node has".to_owned(),
        Some(node) => format!("{} does not have", node.name),
        None => "no live node has".to_owned(),
    };
    // The note then names the workstation or the reservation that is not for it.
    let whose = if queue::has_note(job) { " for this job" } else { "" };
    format!("{lacking} {}{whose}", need(&job.need))
}

fn no_controller(need: &Need) -> String {
    let start = "the controller has not answered yet";
    match need.is_unknown_to_earlier_versions() {
        true => format!(
            "{start}: one with an earlier version of gpuvine ignores jobs with `--where`, \
             `--exclusive`, `--share`, `--cpus` or `--mem`"
        ),
        false => start.into(),
    }
}

/// Says that a job needs more GPUs than its user may have.
fn over_limit(need: &Need, nodes: u32, limit: u32) -> String {
    let (needs, limit) = match need.exclusive {
        true if nodes > 1 => (format!("{nodes} whole nodes"), count(limit, "GPU")),
        true => ("a whole node".into(), count(limit, "GPU")),
        false => (count(need.gpus * nodes, "GPU"), limit.to_string()),
    };
    format!("this job needs {needs}, and you may have {limit} at once")
}

fn busy(job: &JobSnapshot, matching: u32, free: u32) -> String {
    if job.need.exclusive {
        return NO_WHOLE_NODE.into();
    }
    if matching == 0 {
        return "no node that has them accepts new jobs now".into();
    }
    let free_now = format!("{free} of {} free", count(matching, "matching GPU"));
    let machine = job.need.machine;
    match job.need.gpus {
        0 if machine.is_some() => format!("no node has {machine} left"),
        gpus if matching < gpus => {
            format!("the nodes that answer have only {}", count(matching, "matching GPU"))
        }
        gpus if free >= gpus && machine.is_some() => {
            format!("{free_now}, but no node has {gpus} of them and {machine} left")
        }
        gpus if free >= gpus && job.only_on.is_none() => {
            format!("{free_now}, but no node has {gpus} of them")
        }
        _ => free_now,
    }
}

fn queue(ahead: u32) -> String {
    match ahead {
        0 => String::new(),
        ahead => format!(", {} ahead in the queue", count(ahead, "job")),
    }
}

/// Says that a node is drained, and why if that is known.
fn drained(why: &str) -> String {
    if why.is_empty() { "drained".into() } else { format!("drained: {why}") }
}

/// Problems that a node reports about its GPUs, disk or isolation, and why it is drained.
pub fn node_problems(report: &Report) -> impl Iterator<Item = String> {
    let drained = report.drained.as_deref().map(drained);
    let problems = report.gpus_note.iter().chain(&report.disk_full).chain(&report.isolation);
    drained.into_iter().chain(queue::loan(report)).chain(problems.cloned())
}

/// These nodes lack a job's working directory, or if it has none, one with its data.
fn no_directory(directory: &str, nodes: &str) -> String {
    const OPEN_PATHS: &str = "a directory in another user's home must be in the node's open_paths";
    let missing = format!("does not exist on {nodes}, or tasks cannot access it");
    match directory {
        "" => format!(
            "the directory of `--data node:` {missing}, and no other node is \
             suitable; {OPEN_PATHS}"
        ),
        _ => format!(
            "directory {directory} {missing}: -D must name a directory on the node that runs the \
             job, and no other node is suitable; {OPEN_PATHS}"
        ),
    }
}

/// Why a node refused a job. `directory` is the job's working directory.
fn refusal(refusal: &Refusal, directory: &str) -> String {
    match refusal {
        Refusal::CannotStart { why, .. } | Refusal::CannotReach { why, .. } => why.clone(),
        Refusal::MayNotSubmit => denied(Denied::NoSubmitRole),
        Refusal::NoDirectory if directory.is_empty() => {
            "the directory of `--data node:` does not exist there, or tasks cannot access it".into()
        }
        Refusal::NoDirectory => {
            format!("directory {directory} does not exist there, or tasks cannot access it")
        }
        Refusal::NotServing => "it is not accepting tasks".into(),
        Refusal::Taken { .. } => "another task got the GPU first".into(),
        Refusal::TooManyTasks { limit } => format!("it already runs {limit} tasks, its limit"),
        Refusal::UnknownGpu { .. } => "the GPU no longer exists".into(),
        Refusal::Unusable { why, .. } => format!("the GPU cannot be used: {why}"),
        Refusal::NotController
        | Refusal::OldAttempt { .. }
        | Refusal::OldTerm { .. }
        | Refusal::OtherHome
        | Refusal::OtherIncarnation
        | Refusal::OtherNode => "the grant was out of date".into(),
    }
}

/// A comma-separated list. Shows the first few items and counts the others.
pub fn list(items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut items = items.into_iter();
    let shown: Vec<_> = items.by_ref().take(NAMED_MAX).collect();
    let shown = shown.iter().map(AsRef::as_ref).collect::<Vec<&str>>().join(", ");
    match items.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

const WITHOUT_GPUS: &str =
    "; add --gpus 0 to run on a CPU, or try simulated GPUs with `gpuvine demo`";

/// Says that no node can ever run the job, and names the closest match.
fn infeasible(best: &Best, wanted: &Need, has_several: bool) -> String {
    let is_plain = wanted.model.is_none() && wanted.memory_bytes.is_none();
    let mut start = match &wanted.filter {
        Some(filter) if best.gpus == 0 && is_plain && !best.models.is_empty() => {
            format!("no GPU or label in the mesh matches `{filter}`")
        }
        _ => format!("no node in the mesh has {}", need(wanted)),
    };
    if wanted.gpus > 1 && best.models.iter().any(|model| model.contains(" MIG ")) {
        start.push_str(" (a job can use only one MIG slice)");
    }
    if wanted.model.is_none() && gpus::has_both_makers(&best.models) {
        start.push_str(" (for GPUs of AMD, add --gpu-model amd)");
    }
    start.extend(gpus::spelling_hint(best, wanted));
    match &best.node {
        _ if wanted.machine.is_some() => {
            format!("{start}; `gpuvine nodes` shows what each of them has")
        }
        Some(node) => {
            let several = wanted.gpus.checked_div(best.gpus).filter(|_| !has_several);
            let several = several.filter(|nodes| nodes * best.gpus == wanted.gpus);
            let several = several.map(|nodes| {
                format!("; if several nodes have that: -N {nodes} --gpus {}", best.gpus)
            });
            let several = several.unwrap_or_default();
            format!("{start}; {node} comes closest with {}{several}", best.gpus)
        }
        None if best.models.is_empty() => format!("{start}: no node has any GPU{WITHOUT_GPUS}"),
        None => format!(
            "{start}; available: {} (up to {} on one node, up to {} of memory)",
            best.models.join(", "),
            best.gpus_any,
            gib(best.memory_bytes_max)
        ),
    }
}

/// Says that the node named by `--node` can never run the job, and what it has.
fn infeasible_on(node: &str, best: &Best, wanted: &Need) -> String {
    if best.gpus_any == 0 && !wanted.machine.is_some() {
        let lacks = if wanted.gpus == 0 { "does not run tasks" } else { "offers no GPUs" };
        return format!("{node} {lacks}: choose another node");
    }
    let start = format!("{node} does not have {}", need(wanted));
    match best.gpus {
        _ if wanted.machine.is_some() => {
            format!("{start}; `gpuvine nodes` shows what it has")
        }
        0 => {
            format!("{start}; it has {} ({})", count(best.gpus_any, "GPU"), best.models.join(", "))
        }
        some => format!("{start}; it has {some}"),
    }
}

/// How a task ended.
pub fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Batch { ended } => {
            let failed =
                ended.iter().filter(|element| element.status != ExitStatus::SUCCESS).count();
            format!("{failed} of {} elements failed", ended.len())
        }
        Outcome::Exited { code } => format!("exit code {code}"),
        Outcome::Signaled { signal } => format!("killed by signal {signal}"),
        Outcome::Failed { why, .. } => why.clone(),
        Outcome::Lost { why } => format!("lost: {why}"),
    }
}

/// How an element of an array ended.
pub fn exit_status(status: ExitStatus) -> String {
    match status {
        ExitStatus::Code(code) => format!("exit code {code}"),
        ExitStatus::Lost => "node lost".into(),
        ExitStatus::Requeued => "requeued".into(),
        ExitStatus::Signal(signal) => format!("killed by signal {signal}"),
        ExitStatus::TimeLimit => "time limit reached".into(),
    }
}

/// How users can use their jobs from all of their machines.
pub const ONE_USER: &str = "to use your jobs from all your machines, join each of them with a \
                            ticket from `gpuvine invite --user NAME`";

/// Output that the node has discarded, or that is damaged.
pub fn gap(gap: &Gap) -> String {
    let (Gap { from, to, .. }, output) = (gap, gap.output.name());
    let why = match gap.damaged {
        true => "damaged on the node's disk, and left out: check that disk",
        false => "missing: the node has discarded them",
    };
    format!("bytes {from} to {to} of {output} are {why}")
}

/// An amount of memory, e.g. `80 GiB`.
pub fn gib(bytes: u64) -> String {
    match bytes % GIB {
        0 => format!("{} GiB", bytes / GIB),
        _ => format!("{:.1} GiB", bytes as f64 / GIB as f64),
    }
}

/// A number with its noun, e.g. `1 GPU` or `2 GPUs`.
fn count(number: u32, thing: &str) -> String {
    match (number, thing) {
        (1, "job is") => "1 job is".into(),
        (number, "job is") => format!("{number} jobs are"),
        (1, thing) => format!("1 {thing}"),
        (number, "standby") => format!("{number} standbys"),
        (number, thing) => format!("{number} {thing}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::snapshot::testing::job;
    use crate::core::node::snapshot::{ArraySnapshot, NodeRef};
    use crate::model::report::testing::node;

    fn named(name: &str) -> NodeRef {
        NodeRef { id: node(1), name: name.into() }
    }

    fn message(need: Need, reason: JobReason) -> String {
        let only_on = need.node.map(|_| named("alpha"));
        job_reason(&JobSnapshot { need, only_on, reason: Some(reason), ..job() }).unwrap()
    }

    /// Before the fix, the answer to `--node alpha --gpus 4` said what other nodes have.
    #[test]
    fn a_named_node_is_compared_with_nothing_but_the_need() {
        let told = |need: Need, best| {
            message(Need { node: Some(node(1)), ..need }, JobReason::Infeasible { best })
        };
        let four = Need { gpus: 4, ..Need::default() };
        let best = Best { gpus: 2, gpus_any: 2, models: vec!["A100".into()], ..Best::default() };
        assert_eq!(told(four.clone(), best.clone()), "alpha does not have 4 GPUs; it has 2");
        let none = "alpha offers no GPUs: choose another node";
        assert_eq!(told(four.clone(), Best::default()), none);
        let model = Need { model: Some("h100".into()), ..four };
        assert_eq!(
            told(model, Best { gpus: 0, ..best }),
            "alpha does not have 4 GPUs of model h100; it has 2 GPUs (A100)"
        );
    }

    #[test]
    fn the_nearest_is_named_when_nothing_fits() {
        let wanted = Need { gpus: 4, model: Some("h200".into()), ..Need::default() };
        let best = Best { node: Some("b7".into()), gpus: 3, ..Best::default() };
        assert_eq!(
            message(wanted.clone(), JobReason::Infeasible { best }),
            "no node in the mesh has 4 GPUs of model h200; b7 comes closest with 3"
        );
        assert_eq!(
            message(wanted, JobReason::Infeasible { best: Best::default() }),
            format!(
                "no node in the mesh has 4 GPUs of model h200: no node has any GPU{WITHOUT_GPUS}"
            )
        );
        let best = Best { node: Some("b7".into()), gpus: 4, ..Best::default() };
        assert_eq!(
            message(Need { gpus: 8, ..Need::default() }, JobReason::Infeasible { best }),
            "no node in the mesh has 8 GPUs; b7 comes closest with 4; if several nodes have that: \
             -N 2 --gpus 4"
        );
        let filter = Some("A6000".parse().unwrap());
        let best = Best { models: vec!["A100".into()], gpus_any: 2, ..Best::default() };
        let told =
            message(Need { gpus: 1, filter, ..Need::default() }, JobReason::Infeasible { best });
        assert!(told.starts_with("no GPU or label in the mesh matches `A6000`; available: A100"));
    }

    #[test]
    fn the_state_is_said_once() {
        let jobs: Vec<JobView> =
            serde_json::from_str(include_str!("../cli/golden/jobs.json")).unwrap();
        let told = |state, reason: &str| {
            let job = JobView { state, reason: Some(reason.into()), ..jobs[0].clone() };
            let told = with_reason(&job_state(&job), &job);
            told.strip_prefix(&format!("job {} ", job.id)).unwrap().to_owned()
        };
        let early = told(JobStatus::Cancelled, "cancelled before it started");
        assert_eq!(early, "was cancelled before it started");
        assert_eq!(told(JobStatus::Lost, "lost: no power"), "is lost: no power");
        assert_eq!(told(JobStatus::Failed, "exit code 3"), "has failed: exit code 3");
    }

    #[test]
    fn a_waiting_job_says_for_what() {
        let wanted = Need { gpus: 1, memory_bytes: Some(40 << 30), ..Need::default() };
        let busy = |free, ahead, reserved| JobReason::Busy { matching: 3, free, ahead, reserved };
        assert_eq!(
            message(wanted.clone(), busy(0, 2, Some(named("alpha")))),
            "0 of 3 matching GPUs free, 2 jobs ahead in the queue"
        );
        assert_eq!(
            message(Need { gpus: 2, ..Need::default() }, busy(2, 0, Some(named("alpha")))),
            "2 of 3 matching GPUs free, but no node has 2 of them; reserved for this job: 2 on \
             alpha"
        );
        assert_eq!(
            message(Need { gpus: 4, ..Need::default() }, busy(2, 0, None)),
            "the nodes that answer have only 3 matching GPUs"
        );
        let gone = JobReason::Busy { matching: 0, free: 0, ahead: 0, reserved: None };
        assert_eq!(message(wanted.clone(), gone.clone()), "no live node has 1 GPU with 40 GiB");
        let there = Need { node: Some(node(1)), ..wanted.clone() };
        assert_eq!(message(there, gone), "alpha does not have 1 GPU with 40 GiB");
        assert_eq!(
            message(wanted, JobReason::Behind { ahead: 1 }),
            "GPUs are free, but 1 job is ahead in the queue"
        );
    }

    /// Before the fix, it was told that 4 elements were cancelled.
    #[test]
    fn an_array_that_was_rejected_says_only_why() {
        let array = ArraySnapshot {
            positions: crate::core::node::snapshot::ElementPositions::default(),
            spec: "0-3".parse().unwrap(),
            waiting: 0,
            running: 0,
            succeeded: 0,
            failed: 0,
            cancelled: 4,
            failures: Vec::new(),
            unnamed_failures: 0,
            readable: 0,
        };
        let need = Need { gpus: 8, ..Need::default() };
        let reason = Some(JobReason::Infeasible { best: Best::default() });
        let told = |state, succeeded| {
            let array = Some(ArraySnapshot { succeeded, ..array.clone() });
            let (need, reason) = (need.clone(), reason.clone());
            job_reason(&JobSnapshot { need, reason, state, array, ..job() }).unwrap()
        };
        let why = format!("no node in the mesh has 8 GPUs: no node has any GPU{WITHOUT_GPUS}");
        assert_eq!(told(JobStatus::Rejected, 0), why);
        // A node has left.
        let some = told(JobStatus::Failed, 6);
        assert_eq!(some, format!("6 succeeded, 4 could not start; {why}"));
        let (state, reason) = (JobStatus::Cancelled, Some(JobReason::CancelledEarly));
        let cancelled = JobSnapshot { state, reason, array: Some(array), ..job() };
        assert_eq!(job_reason(&cancelled).unwrap(), "cancelled before it started");
    }

    #[test]
    fn a_directory_that_is_nowhere_is_named_with_the_nodes() {
        let need = Need { gpus: 1, ..Need::default() };
        let missing = |nodes| JobSnapshot {
            need: need.clone(),
            directory: "/typo".into(),
            reason: Some(JobReason::NoDirectory { nodes }),
            ..job()
        };
        assert_eq!(
            job_reason(&missing(vec![named("alpha")])).unwrap(),
            "directory /typo does not exist on alpha, or tasks cannot access it: -D must name a \
             directory on the node that runs the job, and no other node is suitable; a directory \
             in another user's home must be in the node's open_paths"
        );
        let words = job_reason(&missing(vec![named("a"); 7])).unwrap();
        assert!(words.contains("on a, a, a, a, a and 2 more,"), "{words}");
        let gone = JobReason::Busy { matching: 0, free: 0, ahead: 0, reserved: None };
        let refusals = vec![NodeRefusal { node: named("alpha"), refusal: Refusal::NoDirectory }];
        assert_eq!(
            job_reason(&JobSnapshot { reason: Some(gone), refusals, ..missing(vec![]) }).unwrap(),
            "alpha refused: directory /typo does not exist there, or tasks cannot access it; no \
             other live node has 1 GPU"
        );
    }
}
