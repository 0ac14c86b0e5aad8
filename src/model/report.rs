//! What a node reports about itself: GPUs, leases and labels.
//!
//! A report is signed by its node and versioned by (incarnation, version); the newest wins. It is
//! sent when something changes, not as a heartbeat. Its wall-clock times are only for display.

mod lending;
mod process;

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

#[doc(hidden)]
pub use self::lending::Loan;
pub use self::process::GpuProcess;
use crate::model::card::card_memory;
use crate::model::cbor::is_default;
use crate::model::data::DataId;
use crate::model::enforced::Enforced;
use crate::model::id::{Attempt, GpuUuid, Incarnation, JobId, LeaseSeq, NodeId, Version};
use crate::model::machine_need::MachineNeed;
use crate::model::mandate::Submitter;
use crate::model::signed::Signable;
use crate::model::time::WallTime;

/// The join order of a node that was not admitted yet.
pub const NO_SENIORITY: u64 = u64::MAX;

/// The latest report of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The node. Reports with another signer are dropped.
    pub node: NodeId,
    /// Number of the daemon start.
    pub incarnation: Incarnation,
    /// Counts changes within the incarnation.
    pub version: Version,
    /// Name of the node: the hostname, unless the operator chose another.
    pub name: String,
    /// Labels set by the operator, `key=value`.
    pub labels: BTreeMap<String, String>,
    /// Priority for becoming controller, set by the operator. Higher is preferred.
    pub priority: i32,
    /// Join order: 0 is the founder, lower joined earlier. [`NO_SENIORITY`] until the node is
    /// admitted.
    pub seniority: u64,
    /// Whether the node takes new tasks.
    pub state: NodeState,
    /// Why the disk is too full for new tasks, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_full: Option<String>,
    /// Set if the operator has drained the node: why, or an empty text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<String>,
    /// All GPUs of the node, offered or not.
    pub gpus: Vec<Gpu>,
    /// Why there are no GPUs; `None` if there are some, or if the operator disabled them.
    pub gpus_note: Option<String>,
    /// Whether the GPUs are still unknown after a start. A driver may take seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gpus_unknown: bool,
    /// Why tasks are not isolated from the node and from each other, if they are not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<String>,
    /// Which limits the node enforces on its tasks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub enforced: Enforced,
    /// Whether the node can hold the records of other nodes' jobs. Earlier versions cannot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_jobs: bool,
    /// Whether the node can run the elements of arrays. Earlier versions cannot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_arrays: bool,
    /// Whether the node copies the files of jobs. Earlier versions ignore them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_files: bool,
    /// Whether the node installs what jobs need. Earlier versions ignore that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub installs: bool,
    /// Whether the node can give a terminal to a command. Earlier versions ignore that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gives_terminals: bool,
    /// Whether the node starts a task with a [`ContactLimit`](super::contact::ContactLimit) only
    /// after its home has confirmed that it still is the home. Earlier versions do not ask.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asks_before_start: bool,
    /// The same for all tasks of other nodes whose offer says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asks_always: bool,
    /// Whether the node can run a task of a job over several nodes. Earlier versions cannot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_gangs: bool,
    /// Whether this program is `srun` in the node's tasks. Earlier versions need scripts for that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_steps: bool,
    /// Whether the node takes data whose small files come in packs, or is in a folder of its own,
    /// gets data before a task starts, and tells others where to get it. Earlier versions do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unpacks_data: bool,
    /// Whether tasks can share a GPU of the node. Earlier versions would give it to one alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_gpus: bool,
    /// Whether the node sends the notifications of other nodes' jobs. One that runs no tasks does
    /// not, and earlier versions would drop the URL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub notifies: bool,
    /// Whether the machine stays on. `None` from earlier versions, which also know no mandates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub always_on: Option<bool>,
    /// The only users whose jobs may run here, at most [`ALLOWED_USERS_MAX`]; `None` for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_users: Option<Vec<String>>,
    /// Logical CPUs.
    pub cpus: u32,
    /// Memory of the node, in bytes.
    pub memory_bytes: u64,
    /// Available memory, in bytes, when the report was made. A change of it causes no new report.
    pub memory_free_bytes: u64,
    /// Version of gpuvine.
    pub software: String,
    /// Multiaddresses at which the node can be dialled.
    pub addresses: Vec<String>,
    /// The node's credential, for nodes without a link to it. The core does not read it.
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    pub proof: Vec<u8>,
    /// Tasks that use no GPU. Other tasks are listed with their GPUs.
    pub gpuless_tasks: Vec<LeaseView>,
    /// The GPU time that users have had on this node, when the report was made. At most
    /// [`GPU_TIME_MAX`] users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpu_time: Vec<GpuTime>,
    /// Most GPUs that each user may have at once; [`ALL_USERS`] are those without an own limit. It
    /// counts only from the founder. At most [`USER_LIMITS_MAX`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gpus_per_user: BTreeMap<String, u32>,
    /// The data that jobs have left here, at most [`DATA_REPORTED_MAX`] folders. `None` if the node
    /// takes none, because its version is too old.
    ///
    /// [`DATA_REPORTED_MAX`]: crate::model::data::DATA_REPORTED_MAX
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Vec<DataId>>,
}

/// The name that stands for all users without an own limit.
pub const ALL_USERS: &str = "*";

/// In `allow_users`, this ending lets a name also match accounts on other machines.
pub(crate) const ON_ANY_MACHINE: &str = "@*";

/// With this entry in `allow_users`, a node stores the jobs of all users without running them.
pub(crate) const STORE_FOR_ALL: &str = "*:store";

/// Most limits in one report.
pub const USER_LIMITS_MAX: usize = 64;

/// Most users that a node can name as allowed.
pub(crate) const ALLOWED_USERS_MAX: usize = 512;

/// Most users whose GPU time is in one report.
pub const GPU_TIME_MAX: usize = 32;

/// The GPU time that a user has had on one node. Old time counts less.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GpuTime {
    /// The node on which the user's jobs were submitted. All zeros for a user that memberships
    /// name, who is the same on all nodes.
    pub home: NodeId,
    /// Their owner.
    pub owner: String,
    /// Seconds, for each GPU.
    pub secs: u64,
}

impl GpuTime {
    /// See [`Self::home`].
    pub(crate) const IN_MESH: NodeId = NodeId([0; 32]);
}

impl Signable for Report {
    const CONTEXT: &'static [u8] = b"gpuvine/report/1\0";
}

impl Report {
    /// The report with the higher value is newer.
    pub fn age(&self) -> (Incarnation, Version) {
        (self.incarnation, self.version)
    }

    /// Whether it limits the GPUs of users. Such a report counts until its node is expelled,
    /// however long the node is stopped or gone.
    pub fn has_user_limits(&self) -> bool {
        !self.gpus_per_user.is_empty()
    }

    /// Whether the machine is known to stay on.
    pub(crate) fn stays_on(&self) -> bool {
        self.always_on == Some(true)
    }

    /// Whether the machine is known to be closed or switched off at times.
    pub(crate) fn sleeps(&self) -> bool {
        self.always_on == Some(false)
    }

    /// Whether its owner lets a user run jobs there. `account_on` is the node on which the name is
    /// that of an account; `None` if memberships name the user. Anybody can name an account on
    /// another machine.
    pub(crate) fn allows(&self, account_on: Option<NodeId>, user: &str) -> bool {
        let is_proven = account_on.is_none_or(|node| node == self.node);
        let matches = |entry: &String| match entry.strip_suffix(ON_ANY_MACHINE) {
            Some(name) => name == user,
            None => is_proven && entry == user,
        };
        self.allow_users.as_ref().is_none_or(|entries| entries.iter().any(matches))
    }

    /// Whether its owner lets the node hold a user's jobs. See [`Self::allows`] for the arguments.
    pub(crate) fn stores_for(&self, account_on: Option<NodeId>, user: &str) -> bool {
        self.allows(account_on, user)
            || self.allow_users.iter().flatten().any(|entry| entry == STORE_FOR_ALL)
    }

    /// Whether the node may have GPUs that the report does not show.
    pub fn may_have_more(&self) -> bool {
        self.gpus_unknown || self.gpus.is_empty() && self.gpus_note.is_some()
    }

    /// The leases of all GPUs, and of the tasks without GPUs.
    pub fn leases(&self) -> impl Iterator<Item = &LeaseView> {
        self.gpus.iter().flat_map(Gpu::leases).chain(&self.gpuless_tasks)
    }

    /// The CPUs and the memory of the node.
    pub fn machine(&self) -> MachineNeed {
        MachineNeed { cpus: self.cpus, memory_bytes: self.memory_bytes }
    }

    /// The CPUs and the memory that are not kept for tasks.
    pub fn machine_left(&self) -> MachineNeed {
        self.tasks().fold(self.machine(), |left, lease| left.without(self.taken_by(lease)))
    }

    /// What a running task takes of this machine. A whole GPU counts like a share of all of it.
    pub(crate) fn taken_by(&self, lease: &LeaseView) -> MachineNeed {
        let unified = self.gpus.iter().filter(|gpu| gpu.unified_memory);
        let has_gpu = unified.flat_map(Gpu::leases).any(|it| it.job == lease.job);
        self.takes(lease.machine, has_gpu.then(|| lease.share_bytes.unwrap_or(u64::MAX)))
    }

    /// What a task takes of this machine. A share of a GPU without memory of its own is part of it.
    pub(crate) fn takes(&self, machine: MachineNeed, share_bytes: Option<u64>) -> MachineNeed {
        let share = share_bytes.filter(|_| self.gpus.iter().any(|gpu| gpu.unified_memory));
        let share = share.unwrap_or(0).min(self.memory_bytes);
        MachineNeed { memory_bytes: machine.memory_bytes.max(share), ..machine }
    }

    /// One lease of each task: each of its GPUs has one.
    pub fn tasks(&self) -> impl Iterator<Item = &LeaseView> {
        let mut seen = BTreeSet::new();
        self.leases().filter(move |lease| seen.insert((lease.job, lease.attempt)))
    }

    /// The GPU with this UUID.
    pub fn gpu(&self, uuid: &GpuUuid) -> Option<&Gpu> {
        self.gpus.iter().find(|gpu| gpu.uuid == *uuid)
    }
}

/// Whether a node takes tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// New tasks are taken.
    #[default]
    Serving,
    /// The daemon is about to stop.
    Leaving,
    /// Running tasks continue, new ones are refused. Also stands for states that only newer
    /// versions know.
    #[serde(other)]
    Draining,
}

/// Most GPUs in one report.
pub const GPUS_MAX: usize = 128;

/// Most labels of a node.
pub const LABELS_MAX: usize = 64;

/// Most bytes of the credential in a report. Enough for a chain of eight.
pub const PROOF_MAX: usize = 32 * 1024;

/// Most bytes of one text in a report.
pub const TEXT_MAX: usize = 512;

/// Whether a text is short enough for a report.
pub fn fits(text: &str) -> bool {
    text.len() <= TEXT_MAX
}

/// Cuts a text to the length that a report allows.
pub fn clip(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_MAX)].to_owned()
}

/// One GPU of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gpu {
    /// Its UUID.
    pub uuid: GpuUuid,
    /// Its index in PCI bus order, as in `CUDA_VISIBLE_DEVICES`. A MIG slice has that of its GPU.
    pub index: u32,
    /// Its model, e.g. `NVIDIA A100-SXM4-80GB`.
    pub model: String,
    /// Its compute capability, see [`Capability`](super::filter::Capability); 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub capability: u16,
    /// Which GPUs of the node are close to it: those with the same number. The first number is for
    /// NVLink, the second for PCIe switches, the third for the NUMA node; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub groups: [u8; 3],
    /// Memory in bytes; 0 if unknown.
    pub memory_bytes: u64,
    /// Whether that is the memory of the machine, which its programs use, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unified_memory: bool,
    /// Whether only jobs get it that name its model or its node: it is AMD's in a mesh that has
    /// other GPUs, too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_request: bool,
    /// Whether its compute mode allows only one process, so that tasks cannot share it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub one_process: bool,
    /// Always 0. Older versions expect the field. Current values are read on demand.
    pub memory_free_bytes: u64,
    /// Always `None`, see `memory_free_bytes`.
    pub utilization: Option<u8>,
    /// Whether it can be used.
    #[serde(deserialize_with = "known_health")]
    pub health: GpuHealth,
    /// How often it was leased. A grant must name this number.
    pub seq: LeaseSeq,
    /// The current lease.
    pub lease: Option<LeaseView>,
    /// Further leases, if tasks share the GPU. Not in a list with the first one, because earlier
    /// versions have to see that it is not free.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_leases: Vec<LeaseView>,
    /// Memory that programs use which belong to no task, in bytes, rounded up. Tasks that share the
    /// GPU cannot have it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub foreign_bytes: u64,
    /// Processes that use it but belong to no task. No task gets all of it while there are any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub processes: Vec<GpuProcess>,
}

/// Most tasks that share one GPU.
pub const SHARES_MAX: usize = 16;

/// Most processes in a report for each GPU.
pub const PROCESSES_MAX: usize = 8;

impl Gpu {
    /// Whether it can be leased now.
    pub fn is_free(&self) -> bool {
        self.lease.is_none() && self.health == GpuHealth::Usable && self.processes.is_empty()
    }

    /// Whether the tasks on it may ever have a run of this user as their neighbour. `by` has the
    /// terms of that run.
    pub(crate) fn is_open_to_run(&self, by: Submitter, owner: &str) -> bool {
        let shares = |by: Submitter| by.terms.run.is_some_and(super::sharing::Run::may_share);
        let is_alike = |lease: &LeaseView| {
            let Some(other) = lease.submitter else { return false };
            let is_same_user = other.account_on() == by.account_on() && lease.owner == owner;
            // Otherwise the run would keep a GPU that its neighbours have to give up.
            let has_same_terms =
                other.is_preemptible() == by.is_preemptible() && !other.terms.gives_way;
            shares(other) && lease.share_bytes.is_none() && is_same_user && has_same_terms
        };
        let is_divisible =
            self.health == GpuHealth::Usable && !self.one_process && !self.uuid.is_slice();
        shares(by) && is_divisible && self.lease.is_some() && self.leases().all(is_alike)
    }

    /// Its leases. There are several only if tasks share it.
    pub fn leases(&self) -> impl Iterator<Item = &LeaseView> {
        self.lease.iter().chain(&self.other_leases)
    }

    /// The part of something that a lease has, if the whole belongs to the GPU.
    pub fn part_of(&self, lease: &LeaseView, whole: u64) -> u64 {
        let Some(share) = lease.share_bytes else {
            // Runs that are measured have equal parts.
            return whole / self.leases().count().max(1) as u64;
        };
        let all = card_memory(self.memory_bytes);
        // Nobody else gets the GPU whole, so a small share counts as the smallest that always fits.
        let share = share.max(lease.excess_bytes.unwrap_or(0)).max(all / SHARES_MAX as u64);
        let all = u128::from(all.max(share).max(1));
        u64::try_from(u128::from(whole) * u128::from(share) / all).unwrap_or(whole)
    }

    /// Memory that is left for tasks that share it, in bytes. The leases count with all that they
    /// may use, because a task that has just started does not use it yet. Other programs count with
    /// what they use now.
    ///
    /// The sizes are those with which GPUs are sold: half of a card with 24 GiB is 12 GiB, although
    /// its driver reports less.
    pub fn room(&self) -> u64 {
        let shares: Option<Vec<u64>> = self.leases().map(|lease| lease.share_bytes).collect();
        let shares = shares.filter(|shares| shares.len() < SHARES_MAX);
        // The memory of a process that is not visible on the node may be unknown.
        let is_known = self.processes.iter().all(|process| process.program.is_some());
        let is_open = self.health == GpuHealth::Usable && is_known;
        let is_open = is_open && (!self.one_process || self.is_free());
        let Some(shares) = shares.filter(|_| is_open) else { return 0 };
        let used = shares.into_iter().fold(self.foreign_bytes, u64::saturating_add);
        card_memory(self.memory_bytes).saturating_sub(used)
    }
}

/// Whether a GPU can be used, and why not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GpuHealth {
    /// It can be leased.
    #[default]
    Usable,
    /// It cannot be leased, for this reason.
    Broken(String),
    /// Processes that survived SIGKILL still use it.
    Quarantined(String),
}

/// Reads the health of a GPU. What only newer versions know counts as broken.
fn known_health<'de, D: Deserializer<'de>>(from: D) -> Result<GpuHealth, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Health {
        Known(GpuHealth),
        Newer(IgnoredAny),
    }
    Ok(match Health::deserialize(from)? {
        Health::Known(health) => health,
        Health::Newer(_) => GpuHealth::Broken("only a newer version of gpuvine knows why".into()),
    })
}

/// A lease, as shown in reports.
#[serde_with::apply(Option => #[serde(default, skip_serializing_if = "Option::is_none")])]
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseView {
    /// The job.
    pub job: JobId,
    /// The attempt.
    pub attempt: Attempt,
    /// The job's name, or its command.
    pub name: String,
    /// The job's owner.
    pub owner: String,
    /// The job's home node.
    pub home: NodeId,
    /// Where the job was submitted, if its home has proven that it was elsewhere.
    pub submitter: Option<Submitter>,
    /// When the task started, for display.
    pub since: WallTime,
    /// Its progress.
    pub state: LeaseState,
    /// Seconds after which it ends at the latest, if its task has a time limit.
    pub max_secs: Option<u64>,
    /// The array, if the job is one of its batches. Users see only the array.
    pub array: Option<JobId>,
    /// The CPUs and the memory of the node that are kept for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub machine: MachineNeed,
    /// Memory that the task may use of each of its GPUs, in bytes, if others share them.
    pub share_bytes: Option<u64>,
    /// Memory that it uses of one of them, in bytes, rounded up, if that is more than its share.
    pub excess_bytes: Option<u64>,
}

impl LeaseView {
    /// The job that users see.
    pub fn shown_job(&self) -> JobId {
        self.array.unwrap_or(self.job)
    }

    /// When it ends at the latest, for display. `None` if its task has no time limit.
    pub fn ends_by(&self) -> Option<WallTime> {
        let millis = self.max_secs?.saturating_mul(1_000);
        Some(WallTime(self.since.0.saturating_add(millis)))
    }

    /// The same for the job that users see. Only its home may know when an array ends.
    pub fn job_ends_by(&self) -> Option<WallTime> {
        self.ends_by().filter(|_| self.array.is_none())
    }
}

/// The progress of a lease. It ends when all processes of the task are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseState {
    /// The task was accepted, and its process is being started.
    Starting,
    /// The command is running.
    Running,
    /// The command has ended or is being stopped. Some of its processes are still alive. Also
    /// stands for states that only newer versions know.
    #[serde(other)]
    Draining,
}

#[cfg(test)]
mod tests {
    use super::testing::{gpu, lease, report};
    use super::*;

    #[test]
    fn a_gpu_without_memory_of_its_own_is_memory_of_the_machine() {
        let share = Some(40 << 30);
        for (unified_memory, share_bytes, left) in
            [(true, share, 24 << 30), (true, None, 0), (false, share, 64 << 30)]
        {
            let lease = Some(LeaseView { share_bytes, ..lease() });
            let gpu = Gpu { lease, unified_memory, ..gpu("a", "GB10", 64) };
            assert_eq!(report(1, vec![gpu]).machine_left().memory_bytes, left);
        }
    }

    #[test]
    fn what_a_task_with_several_gpus_has_asked_for_counts_once() {
        let machine = MachineNeed { cpus: 3, memory_bytes: 24 << 30 };
        let lease = LeaseView { machine, ..lease() };
        let gpu = |uuid| Gpu { lease: Some(lease.clone()), ..gpu(uuid, "A100", 80) };
        let left = report(1, vec![gpu("a"), gpu("b")]).machine_left();
        assert_eq!(left, MachineNeed { cpus: 5, memory_bytes: 40 << 30 });
    }
}

#[cfg(any(test, fuzzing))]
pub(crate) mod testing;
