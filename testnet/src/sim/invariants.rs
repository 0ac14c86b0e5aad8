//! Rules that must hold at any time, one file for each.
//!
//! A rule checks [`Fact`]s, which describe what really happened, not what a core believes. The
//! tests in [`super::sabotage`] prove for each rule that it detects a deliberate bug.

mod directory_only_newer;
mod elements_run_once;
mod gangs_run_together;
mod grant_used_once;
mod grants_have_no_obstacle;
mod harmed_runs_run_alone;
mod jobs_outlive_temporary_nodes;
mod jobs_survive;
mod neighbours_have_one_user;
mod no_belief_kills;
mod no_second_run;
mod notifications_are_true;
mod one_attempt_per_job;
mod one_lease_per_gpu;
mod only_sharing_runs_have_neighbours;
mod outcome_recorded_once;
mod queue_keeps_order;
mod rejected_only_if_unfit;
mod replicas_drain_first;
mod requirements_are_met;
mod results_move_first;
mod retries_go_elsewhere;
mod roles_are_obeyed;
mod sharing_starves_nobody;
mod stale_machines;
mod starts_when_allowed;
mod streams_are_exact;
mod temporary_nodes_need_consent;
mod temporary_nodes_only_run;
mod terms_only_grow;
mod unfit_costs_no_retry;
mod versions_end_for_newer;
mod within_limits;

use std::fmt;

use gpuvine::core::executor::ledger::LeaseRecord;
use gpuvine::core::jobs::JobRecord;
use gpuvine::core::node::Node;
use gpuvine::model::array::Batch;
use gpuvine::model::grant::Grant;
use gpuvine::model::id::{GpuUuid, JobId, NodeId};
use gpuvine::model::notify::NotifyEvent;
use gpuvine::model::report::Gpu;
use gpuvine::model::request::Need;
use gpuvine::model::service::Listing;
use gpuvine::model::stream::Output;
use gpuvine::model::task::{Outcome, TaskId};
use gpuvine::model::temporary::TemporaryRole;
use gpuvine::model::time::{Duration, Instant};

use super::disk::Write;
use super::machine::{ProcessIo, Temper};
use super::members::Member;
use super::platforms::{Misfit, Software};

/// Something that happened in the simulated world.
#[derive(Debug)]
pub(crate) enum Fact<'a> {
    /// A ledger accepted an offer.
    Accepted { me: NodeId, from: NodeId, lease: &'a LeaseRecord, grant: &'a Grant },
    /// A home says on a stream that it has recorded how a task ended.
    Acknowledged { task: TaskId },
    /// A machine joins the mesh, in a run with roles.
    Admitted { machine: usize, member: &'a Member },
    /// A daemon starts.
    Boots { machine: usize },
    /// A user cancels a job.
    Cancelled { job: JobId },
    /// A task has lost contact with its home, and all its processes get SIGKILL. They run no more,
    /// even if they need time to end.
    CutOff { task: TaskId },
    /// A machine's disk, including its identity, is copied to another machine.
    Copied { original: usize, copy: usize },
    /// An admin has expelled a machine that has vanished.
    Expelled { node: NodeId },
    /// A job's record was deleted from a disk because its home no longer needs it.
    Forgotten { machine: usize, job: JobId },
    /// A home ends a replica of the version `job`, which has so many open connections.
    GateCut { machine: usize, job: JobId, task: TaskId, open: u32, closed_for: Duration },
    /// A node deletes the outcome of a task before its home has acknowledged it.
    GivenUp { machine: usize, task: TaskId },
    /// All processes of a task have ended.
    Gone { task: TaskId, outcome: &'a Outcome, io: ProcessIo },
    /// A holder has stored that a job has ended. The others may not know it yet.
    Held { machine: usize, record: &'a JobRecord },
    /// A machine has stored its part of a job's register. It may have replaced another holder.
    Holds { machine: usize, job: JobId },
    /// A home offers a task of a job on so many nodes. Each of its tasks is a job of its own.
    Joined { job: JobId, gang: JobId, nodes: usize },
    /// A home is told how a task has ended. `all`: its user was attached all the time.
    Heard { task: TaskId, outcome: &'a Outcome, all: bool },
    /// A machine joins the mesh as a temporary node.
    JoinsTemporarily { machine: usize, node: NodeId, role: &'a TemporaryRole },
    /// A daemon is killed.
    Killed,
    /// A home has changed the listing of a version.
    Listed { listing: &'a Listing },
    /// A task ended because its machine lost power.
    Lost { task: TaskId },
    /// A home offers a batch of an array to a node.
    Cut { job: JobId, batch: &'a Batch },
    /// An operator drains a server that is going to retire.
    Retires,
    /// A home has copied an ended task from its temporary node.
    Moved { task: TaskId },
    /// A notification arrives from this start of a daemon, which is the job's home in `epoch`.
    Notified { machine: usize, life: u32, epoch: u64, job: JobId, event: NotifyEvent },
    /// A home offers a task of the job `whole`. `user` is from the membership of its submitter.
    Offered { task: TaskId, whole: JobId, node: NodeId, user: Option<&'a str> },
    /// The disk of a machine was replaced by an older image.
    OldDisk { machine: usize },
    /// A job with retries is submitted to a quiet mesh, in which it can start on these machines.
    Open { job: JobId, machines: &'a [usize], temper: &'a Temper },
    /// A machine lost power and all writes that were not synced.
    PowerLost { machine: usize },
    /// A user has read output of a task, or the task its input.
    Read { task: TaskId, output: Option<Output>, bytes: &'a [u8] },
    /// A daemon has loaded its jobs after a start.
    Recalled { machine: usize, node: &'a Node },
    /// A daemon sends a message about the record of a job.
    RecordSent { to: NodeId, job: JobId },
    /// A home has rejected a job because of its nodes. All daemons know the `fitting` machines.
    RejectedAsUnfit { job: JobId, fitting: &'a [usize] },
    /// A user releases a held job.
    Released { job: JobId },
    /// An admin has reserved a GPU for a user without jobs.
    Reserved { gpu: &'a GpuUuid, until: Instant },
    /// The time at which the next process starts.
    Now(Instant),
    /// A task's process has started.
    Started {
        machine: usize,
        task: TaskId,
        gpus: &'a [&'a Gpu],
        share_bytes: Option<u64>,
        is_measured: bool,
    },
    /// A measured run has started, and these tasks have its GPU together.
    Neighbours { runs: &'a [Neighbour] },
    /// A run has failed beside others, and has to start again. See [`Neighbour::element`].
    Harmed { machine: usize, task: TaskId, element: (JobId, u32) },
    /// A task is told to give way.
    GivesWay { task: TaskId },
    /// A task is told to stop.
    Stopping { task: TaskId },
    /// A user submits a job. `homes`: the machines that can be its home, the submitter last.
    Submitted { homes: &'a [usize], job: JobId, need: &'a Need, temper: &'a Temper },
    /// A job's record is synced to a disk.
    Synced { machine: usize, record: &'a JobRecord },
    /// A core has handled an input. `is_full`, for a sabotage: it exceeds every limit.
    Turn { machine: usize, node: &'a Node, is_full: bool, now: Instant },
    /// A task has its GPUs, but its command will not begin, because its job does not fit there.
    Unfit { machine: usize, task: TaskId, software: Software, misfit: Misfit },
}

/// One of the tasks on a GPU.
#[derive(Debug)]
pub(crate) struct Neighbour {
    pub(crate) task: TaskId,
    /// Its job, and its position if that is an array.
    pub(crate) element: (JobId, u32),
    pub(crate) user: String,
    /// Whether its user has given it `--share` without a size.
    pub(crate) has_agreed: bool,
}

/// A rule that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The name of the rule, which is also the name of its file.
    pub(crate) rule: &'static str,
    pub(crate) what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BROKEN {}: {}", self.rule, self.what)
    }
}

pub(crate) trait Invariant: fmt::Debug {
    /// Checks a fact and updates the rule's state.
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String>;
}

#[derive(Debug)]
pub(crate) struct Checks {
    /// The rules and the names of their files.
    rules: Vec<(&'static str, Box<dyn Invariant>)>,
    violation: Option<Violation>,
}

impl Checks {
    pub(crate) fn new() -> Self {
        let rules: Vec<(&str, Box<dyn Invariant>)> = vec![
            ("directory_only_newer", Box::new(directory_only_newer::Rule::default())),
            ("elements_run_once", Box::new(elements_run_once::Rule::default())),
            ("gangs_run_together", Box::new(gangs_run_together::Rule::default())),
            ("grant_used_once", Box::new(grant_used_once::Rule::default())),
            ("grants_have_no_obstacle", Box::new(grants_have_no_obstacle::Rule::default())),
            (
                "jobs_outlive_temporary_nodes",
                Box::new(jobs_outlive_temporary_nodes::Rule::default()),
            ),
            ("harmed_runs_run_alone", Box::new(harmed_runs_run_alone::Rule::default())),
            ("neighbours_have_one_user", Box::new(neighbours_have_one_user::Rule)),
            (
                "only_sharing_runs_have_neighbours",
                Box::new(only_sharing_runs_have_neighbours::Rule),
            ),
            ("sharing_starves_nobody", Box::new(sharing_starves_nobody::Rule::default())),
            ("jobs_survive", Box::new(jobs_survive::Rule::default())),
            ("no_belief_kills", Box::new(no_belief_kills::Rule::default())),
            // If both are broken, report this one.
            ("one_attempt_per_job", Box::new(one_attempt_per_job::Rule::default())),
            ("no_second_run", Box::new(no_second_run::Rule::default())),
            ("notifications_are_true", Box::new(notifications_are_true::Rule::default())),
            ("one_lease_per_gpu", Box::new(one_lease_per_gpu::Rule::default())),
            ("outcome_recorded_once", Box::new(outcome_recorded_once::Rule::default())),
            ("queue_keeps_order", Box::new(queue_keeps_order::Rule::default())),
            ("rejected_only_if_unfit", Box::new(rejected_only_if_unfit::Rule::default())),
            ("replicas_drain_first", Box::new(replicas_drain_first::Rule::default())),
            ("requirements_are_met", Box::new(requirements_are_met::Rule)),
            ("results_move_first", Box::new(results_move_first::Rule::default())),
            ("retries_go_elsewhere", Box::new(retries_go_elsewhere::Rule::default())),
            ("roles_are_obeyed", Box::new(roles_are_obeyed::Rule::default())),
            ("starts_when_allowed", Box::new(starts_when_allowed::Rule::default())),
            ("streams_are_exact", Box::new(streams_are_exact::Rule::default())),
            (
                "temporary_nodes_need_consent",
                Box::new(temporary_nodes_need_consent::Rule::default()),
            ),
            ("temporary_nodes_only_run", Box::new(temporary_nodes_only_run::Rule::default())),
            ("terms_only_grow", Box::new(terms_only_grow::Rule::default())),
            ("unfit_costs_no_retry", Box::new(unfit_costs_no_retry::Rule::default())),
            ("versions_end_for_newer", Box::new(versions_end_for_newer::Rule::default())),
            ("within_limits", Box::new(within_limits::Rule)),
        ];
        Self { rules, violation: None }
    }

    /// Stops checking the rules. [`Self::fail`] still counts.
    pub(crate) fn drop_rules(&mut self) {
        self.rules.clear();
    }

    /// Passes a fact to all rules. Only the first violation is kept.
    pub(crate) fn see(&mut self, fact: &Fact<'_>) {
        if self.violation.is_some() {
            return;
        }
        for (name, rule) in &mut self.rules {
            if let Err(what) = rule.see(fact) {
                self.violation = Some(Violation { rule: name, what });
                return;
            }
        }
    }

    /// These writes have survived a crash that came before their confirmation.
    pub(crate) fn see_forgotten(&mut self, machine: usize, writes: &[Write]) {
        for write in writes {
            if let Write::Forget(job) = write {
                self.see(&Fact::Forgotten { machine, job: *job });
            }
        }
    }

    pub(crate) fn fail(&mut self, rule: &'static str, what: String) {
        self.violation.get_or_insert(Violation { rule, what });
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }
}
