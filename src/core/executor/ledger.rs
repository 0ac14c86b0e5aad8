//! Leases this node's GPUs to tasks: accepts or refuses grants. Only the ledger decides whether a
//! GPU is in use.
//!
//! A grant is only a recommendation. The lease is made here, before the task starts, by
//! compare-and-swap: the grant names the lease number of each GPU as the controller saw it, and the
//! GPU must still have that number. So each grant leads to at most one lease. If there are two
//! controllers at once, a home may have to ask again, but two tasks never get the same GPU.
//!
//! Tasks that share a GPU lease a part of its memory. For them, the free memory counts instead of
//! the number, so that several can start at once. Measured runs of one user lease all of a GPU
//! together, and each names its number.
//!
//! A lease ends when all processes of its task are gone. If SIGKILL does not end them, the task's
//! GPUs are quarantined until it does; the node's other GPUs stay available.
//!
//! In: grants from homes, events of tasks, the GPUs of the machine. Out: an answer to each offer,
//! and notice when leases change.
//!
//! Always true: a GPU has one lease, several that share its memory and need no more than all of it,
//! or several measured runs of one user; its number only grows; a lease never ends by timeout.

mod denied;
mod given_up;
mod latest;
mod lease;
mod machine;
mod measuring;
mod record;
mod run_meter;
mod shares;
mod slots;
mod terms;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use self::denied::Denied;
pub use self::given_up::Trace;
use self::latest::Latest;
use self::lease::Lease;
#[doc(hidden)]
pub use self::measuring::RunReading;
pub use self::record::LeaseRecord;
use self::slots::Slot;
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{GpuUuid, Incarnation, JobId, Leadership, LeaseSeq, NodeId};
use crate::model::machine_need::MachineNeed;
use crate::model::mandate::Submitter;
use crate::model::order::Order as _;
use crate::model::outbox::Outbox;
use crate::model::replica::TaskHome;
use crate::model::report::{Gpu, GpuHealth, LeaseState, LeaseView, NodeState, clip};
use crate::model::signed::Signed;
use crate::model::task::{AttemptId, TaskId};
use crate::model::time::WallTime;

/// An event for the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The home of a task has stored its outcome.
    Acknowledged {
        /// The task.
        task: TaskId,
    },
    /// A task from before the daemon's restart is still running.
    Adopt(LeaseRecord),
    /// The task's command has ended or was told to end. Some processes may still be running.
    CommandEnded {
        /// The task.
        task: TaskId,
    },
    /// The time limit of a task has changed. See [`LeaseRecord::max_secs`].
    #[doc(hidden)]
    MaxSecs(TaskId, Option<u64>),
    /// Never accept this attempt of this home or an earlier one: it was told that the attempt is
    /// unknown here.
    NeverAccept(AttemptId, TaskHome),
    /// The task has ended, and its outcome was deleted before its home asked for it.
    GivenUp {
        /// The task.
        task: TaskId,
        /// The job's home.
        home: TaskHome,
    },
    /// No process of the task is left, or none was started.
    Gone {
        /// The task.
        task: TaskId,
    },
    /// The incarnation of this node was raised.
    Incarnation(Incarnation),
    /// The machine's current GPUs, each with all processes that use it.
    Inventory(Vec<Gpu>),
    /// How much memory of a GPU each task uses. The tasks are named as in their environment.
    MemoryUsed(BTreeMap<String, u64>),
    /// The GPUs are about to be queried; [`Input::Inventory`] will bring the result.
    Looking,
    /// A home presents a grant.
    Offer(Box<Offer>),
    /// Whether the node accepts tasks.
    State(NodeState),
    /// The task's process has started.
    Started {
        /// The task.
        task: TaskId,
    },
    /// SIGKILL did not end the task's processes.
    Stuck {
        /// The task.
        task: TaskId,
        /// The remaining processes, for display.
        why: String,
    },
}

/// A grant that a home presents to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// Identifies the offer in the answer.
    pub offer: u64,
    /// The node that presents it.
    pub home: TaskHome,
    /// Whether that node is allowed to submit jobs.
    pub may_submit: bool,
    /// The grant.
    pub grant: Signed<Grant>,
    /// The job's owner.
    pub owner: String,
    /// Where the job was submitted, if that is proven.
    pub submitter: Option<Submitter>,
    /// Why the node's policy does not allow it. The node sets this.
    pub forbidden: Option<Refusal>,
    /// The job's name.
    pub name: String,
    /// The controller that this node follows.
    pub follows: Option<Leadership>,
    /// The wall-clock time.
    pub at: WallTime,
    /// Seconds after which the lease would end at the latest, if the task has a time limit.
    pub max_secs: Option<u64>,
    /// The array, if the task runs a batch of its elements.
    pub array: Option<JobId>,
    /// The CPUs and the memory that the task asks for.
    pub machine: MachineNeed,
}

/// An action that the ledger requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The lease is made: start the task.
    Accept {
        /// The offer.
        offer: u64,
        /// The lease.
        lease: LeaseRecord,
        /// The GPUs, with their indices.
        gpus: Vec<(GpuUuid, u32)>,
    },
    /// Leases or GPUs have changed: publish a new report.
    Changed,
    /// A task has begun to use more of a GPU than its share.
    Exceeds {
        /// The task.
        task: TaskId,
        /// What it uses, in bytes, rounded up.
        used: u64,
        /// Its share.
        share: u64,
    },
    /// The offer is refused.
    Refuse {
        /// The offer.
        offer: u64,
        /// Why.
        refusal: Refusal,
    },
    /// The task was already accepted. Starting is idempotent.
    Resume {
        /// The offer.
        offer: u64,
        /// The task.
        task: TaskId,
    },
}

/// The leases of this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ledger {
    me: NodeId,
    incarnation: Incarnation,
    /// Most tasks that may have a lease at once.
    tasks_max: u32,
    /// The CPUs and the memory of the node.
    machine: MachineNeed,
    state: NodeState,
    slots: BTreeMap<GpuUuid, Slot>,
    /// The first number of a new slot. It is higher than those of all removed slots, so that an old
    /// grant cannot lease a GPU that comes back.
    floor: LeaseSeq,
    leases: BTreeMap<TaskId, Lease>,
    latest: Latest,
    /// Attempts that are never accepted.
    denied: Denied,
    /// Tasks whose outcome was deleted unread, with their homes, oldest first.
    given_up: VecDeque<(TaskId, TaskHome)>,
}

impl Ledger {
    /// Creates an empty ledger.
    pub fn new(me: NodeId, incarnation: Incarnation, tasks_max: u32) -> Self {
        Self {
            me,
            incarnation,
            tasks_max,
            machine: MachineNeed::default(),
            state: NodeState::Serving,
            slots: BTreeMap::new(),
            floor: LeaseSeq(0),
            leases: BTreeMap::new(),
            latest: Latest::default(),
            denied: Denied::default(),
            given_up: VecDeque::new(),
        }
    }

    /// Handles one input.
    pub fn handle(&mut self, input: Input, out: &mut Outbox<Effect>) {
        match input {
            Input::Acknowledged { task } => self.on_acknowledged(task),
            Input::Adopt(record) => self.on_adopt(record, out),
            Input::CommandEnded { task } => self.on_state(task, LeaseState::Draining, out),
            Input::NeverAccept(attempt, home) => self.denied.insert(attempt, home),
            Input::GivenUp { task, home } => self.on_given_up(task, home),
            Input::Gone { task } => self.on_gone(task, out),
            Input::Incarnation(incarnation) => self.incarnation = incarnation,
            Input::Inventory(gpus) => self.on_inventory(gpus, out),
            Input::MemoryUsed(used) => self.on_memory_used(&used, out),
            Input::MaxSecs(task, secs) => self.on_max_secs(task, secs, out),
            Input::Looking => self.on_looking(),
            Input::Offer(offer) => self.on_offer(&offer, out),
            Input::State(state) => self.state = state,
            Input::Started { task } => self.on_state(task, LeaseState::Running, out),
            Input::Stuck { task, why } => self.on_stuck(task, &why, out),
        }
        self.check();
    }

    /// The GPUs for the report, ordered by index. Includes GPUs that disappeared since the daemon
    /// started, unless they were divided into slices, or were slices.
    pub fn gpus(&self) -> Vec<Gpu> {
        let slots = self.slots.values().filter(|slot| !slot.replaced || !slot.leases.is_empty());
        let mut gpus: Vec<Gpu> = slots.map(|slot| self.show(slot)).collect();
        gpus.order_by(|a, b| (a.index, &a.uuid).cmp(&(b.index, &b.uuid)));
        gpus
    }

    /// The tasks without a GPU, for the report.
    pub fn gpuless(&self) -> Vec<LeaseView> {
        self.leases.values().filter(|lease| lease.record.gpus.is_empty()).map(Lease::view).collect()
    }

    /// Whether a task has a lease.
    pub fn has(&self, task: TaskId) -> bool {
        self.leases.contains_key(&task)
    }

    /// How many jobs are remembered with their latest attempt.
    pub fn attempts(&self) -> usize {
        self.latest.len()
    }

    /// How many tasks have a lease.
    pub fn tasks(&self) -> usize {
        self.leases.len()
    }

    fn show(&self, slot: &Slot) -> Gpu {
        let mut leases = slot.leases.iter().filter_map(|task| self.leases.get(task));
        let stuck = leases.clone().find_map(|lease| lease.stuck.clone());
        let health = match stuck {
            Some(why) => GpuHealth::Quarantined(why),
            None if !slot.present => GpuHealth::Broken("the driver no longer reports it".into()),
            None => slot.gpu.health.clone(),
        };
        let lease = leases.next().map(Lease::view);
        let other_leases = leases.map(Lease::view).collect();
        Gpu { health, seq: slot.seq, lease, other_leases, ..slot.gpu.clone() }
    }

    fn on_offer(&mut self, offer: &Offer, out: &mut Outbox<Effect>) {
        let grant = offer.grant.value();
        let task = grant.attempt_id().task(0);
        // The home did not receive the answer and presents an accepted grant again.
        let again = self.leases.get(&task).is_some_and(|lease| {
            let home = offer.home.node;
            lease.record.home.node == home && grant.home == home && grant.node == self.me
        });
        if again {
            out.push(Effect::Resume { offer: offer.offer, task });
            return;
        }
        if let Err(refusal) = self.admit(offer) {
            out.push(Effect::Refuse { offer: offer.offer, refusal });
            return;
        }
        let (mut gpus, mut leased) = (Vec::new(), Vec::new());
        for (uuid, _) in &grant.gpus {
            if let Some(slot) = self.slots.get_mut(uuid) {
                slot.seq = slot.seq.next();
                slot.leases.push(task);
                slot.untouched = false;
                gpus.push((uuid.clone(), slot.gpu.index));
                leased.push((uuid.clone(), slot.seq));
            }
        }
        let record = LeaseRecord {
            task,
            gpus: leased,
            home: offer.home,
            owner: clip(&offer.owner),
            submitter: offer.submitter,
            name: clip(&offer.name),
            since: offer.at,
            max_secs: offer.max_secs,
            array: offer.array,
            port: None,
            team: Vec::new(),
            machine: offer.machine,
            share_bytes: grant.share_bytes,
        };
        self.leases.insert(task, Lease::new(record.clone(), LeaseState::Starting));
        self.remember(task.attempt_id(), &offer.home);
        out.push(Effect::Accept { offer: offer.offer, lease: record, gpus });
        out.push(Effect::Changed);
    }

    /// Whether an offer can get a lease now.
    fn admit(&self, offer: &Offer) -> Result<(), Refusal> {
        let grant = offer.grant.value();
        if grant.node != self.me {
            return Err(Refusal::OtherNode);
        }
        if grant.incarnation != self.incarnation {
            return Err(Refusal::OtherIncarnation);
        }
        if grant.home != offer.home.node {
            return Err(Refusal::OtherHome);
        }
        if !offer.may_submit {
            return Err(Refusal::MayNotSubmit);
        }
        // An attempt that was already accepted is refused, even if it has ended. Check this before
        // anything that can change: the home takes any other refusal to mean that the attempt never
        // started.
        let seen = self.latest.get(grant.job, &offer.home);
        let of_other = self.has(grant.attempt_id().task(0)).then_some(grant.attempt);
        let latest = seen.max(of_other).max(self.denied.latest(grant.job, &offer.home));
        if let Some(latest) = latest.filter(|latest| *latest >= grant.attempt) {
            return Err(Refusal::OldAttempt { latest });
        }
        if let Some(follows) = offer.follows {
            if grant.term < follows.term {
                return Err(Refusal::OldTerm { newest: follows.term });
            }
            // If there are two controllers in one term, the one with the higher id wins. An offer
            // that is refused now and accepted later starts nothing: its home does not confirm it.
            if grant.term == follows.term && offer.grant.signer() < follows.controller {
                return Err(Refusal::NotController);
            }
        }
        if let Some(refusal) = &offer.forbidden {
            return Err(refusal.clone());
        }
        if self.state != NodeState::Serving {
            return Err(Refusal::NotServing);
        }
        // Only so many tasks fit on the GPUs, so these need no limit. Others must not keep them
        // waiting.
        if grant.gpus.is_empty() && self.leases.len() >= self.tasks_max as usize {
            return Err(Refusal::TooManyTasks { limit: self.tasks_max });
        }
        self.admit_machine(offer.machine)?;
        let mut named = Vec::new();
        for (uuid, seq) in &grant.gpus {
            if named.contains(&uuid) {
                return Err(Refusal::Taken { gpu: uuid.clone() });
            }
            self.admit_to(uuid, *seq, offer)?;
            named.push(uuid);
        }
        Ok(())
    }

    fn remember(&mut self, attempt: AttemptId, home: &TaskHome) {
        let has_lease = |job| self.leases.keys().any(|task| task.job == job);
        self.latest.insert(attempt, home, has_lease);
    }

    fn on_adopt(&mut self, record: LeaseRecord, out: &mut Outbox<Effect>) {
        let task = record.task;
        if self.leases.contains_key(&task) {
            return;
        }
        for (uuid, seq) in &record.gpus {
            let slot = self.slot(uuid);
            // A GPU's number only grows.
            slot.seq = slot.seq.max(*seq);
            slot.leases.push(task);
            slot.untouched = false;
        }
        self.remember(task.attempt_id(), &record.home);
        self.leases.insert(task, Lease::new(record, LeaseState::Running));
        out.push(Effect::Changed);
    }

    fn on_state(&mut self, task: TaskId, state: LeaseState, out: &mut Outbox<Effect>) {
        // Ignore late and repeated events: a lease never returns to an earlier state.
        let Some(lease) = self.leases.get_mut(&task) else { return };
        let forward = (lease.state == LeaseState::Starting && state != LeaseState::Starting)
            || (lease.state == LeaseState::Running && state == LeaseState::Draining);
        if forward {
            lease.state = state;
            out.push(Effect::Changed);
        }
    }

    fn on_max_secs(&mut self, task: TaskId, secs: Option<u64>, out: &mut Outbox<Effect>) {
        if let Some(lease) = self.leases.get_mut(&task) {
            lease.record.max_secs = secs;
            out.push(Effect::Changed);
        }
    }

    fn on_gone(&mut self, task: TaskId, out: &mut Outbox<Effect>) {
        if self.leases.remove(&task).is_none() {
            return;
        }
        self.slots.values_mut().for_each(|slot| slot.leases.retain(|leased| *leased != task));
        out.push(Effect::Changed);
    }

    fn on_stuck(&mut self, task: TaskId, why: &str, out: &mut Outbox<Effect>) {
        if let Some(lease) = self.leases.get_mut(&task) {
            lease.state = LeaseState::Draining;
            lease.stuck = Some(clip(why));
            out.push(Effect::Changed);
        }
    }

    fn check(&self) {
        if cfg!(debug_assertions) {
            for (uuid, slot) in &self.slots {
                for task in &slot.leases {
                    let lease = self.leases.get(task);
                    debug_assert!(
                        lease.is_some_and(|lease| lease.has(uuid)),
                        "{uuid} is leased to a task that does not have it"
                    );
                }
            }
        }
    }
}
