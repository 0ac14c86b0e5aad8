//! The state machine of the jobs of one home.

mod array;
mod awaited;
mod blocked;
mod carried;
mod copies;
mod departure;
mod effect;
mod end;
mod event;
mod follow;
mod gang;
mod lasting;
mod notified;
#[cfg(feature = "daemon")]
mod preflight;
mod preparing;
mod recall;
mod rendezvous;
mod renewal;
mod request;
mod restart;
mod room;
mod service;
mod standing;
mod temporary;
mod unfit;
mod unprepared;
mod update;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::array::Batches;
use self::awaited::Question;
pub use self::effect::Effect;
pub use self::event::Input;
pub use self::room::UNENDED_MAX;
use self::room::Unended;
pub(crate) use self::unfit::Exclusion;
use super::{ArrayProgress, Blocked, JobRecord, JobSpec, JobState};
use crate::model::backoff::Backoff;
use crate::model::gang::Rendezvous;
use crate::model::grant::{Grant, Refusal};
use crate::model::id::{Attempt, Incarnation, JobId, Leadership, NodeId};
use crate::model::limits::ENDED_MAX;
use crate::model::outbox::Outbox;
use crate::model::platform::AvoidedNodes;
use crate::model::replica::Holders;
use crate::model::request::WaitReason;
use crate::model::task::{AttemptId, TaskId};
use crate::model::terms::{CheckedNodes, Standing};
use crate::model::time::{Duration, Instant, WallTime, earliest};
use crate::model::timers::Timers;

/// A job is given up after this many attempts that could not be started.
const ATTEMPTS_MAX: u64 = 50;

/// When to repeat a request without an answer. The longest wait also applies while the job is known
/// to be queued.
const REQUEST: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

/// Delay before the next request after a second refusal in a row.
const REFUSED: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// How long a node is avoided that could not start a job. Longer after each attempt, so that a few
/// unusable nodes do not use up all attempts while the others are busy.
const AVOIDED: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_mins(10));

/// The jobs of this home.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Jobs {
    me: NodeId,
    /// Boxed, because the nodes of the tree are often half empty.
    jobs: BTreeMap<JobId, Box<Entry>>,
    /// When something is due for a job.
    due: Timers<JobId>,
    /// Jobs that have to end first, each with a job that waits for it.
    awaited: BTreeSet<(JobId, JobId)>,
    /// Those of them that this home does not know. Their timers say when to ask others.
    questions: BTreeMap<JobId, Question>,
    /// Nodes that were expelled from the mesh; the mesh has a limit for them.
    expelled: BTreeSet<NodeId>,
    unended: Unended,
    /// Ended jobs, oldest first.
    ended: VecDeque<JobId>,
    /// How many of them are kept.
    ended_max: usize,
    batches: Batches,
    controller: Option<Leadership>,
    /// Whether that controller reads the pages of `round`.
    uses_pages: bool,
    round: renewal::Round,
    /// Until when the attached jobs from before a restart wait for their users.
    users_awaited_until: Instant,
    /// The requests of those jobs that have yet to be withdrawn, because no controller is known.
    old_requests: Vec<AttemptId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Entry {
    record: JobRecord,
    /// Attempts in a row at the present step: requesting GPUs, or attaching.
    tries: u32,
    /// When the stream to its node was last opened.
    connected_at: Instant,
    /// When this home last confirmed to the node that it still is the home, or earlier homes may
    /// have. Before the first time: when the node was granted.
    confirmed_at: Instant,
    /// Whether its node is dead or cut off, as far as the mesh knows.
    node_is_down: bool,
    /// A temporary node that is gone for good, and that may have had its task.
    gone_node: Option<NodeId>,
    /// Whether an offer may have arrived although no answer came, so that the task may be running.
    offer_unanswered: bool,
    /// Whether its node has yet to ask before it starts the task, so that it has certainly not
    /// started.
    awaits_question: bool,
    /// Whether the job is from before the daemon's restart and has lost its user. Such jobs are
    /// followed, but never placed again.
    recalled: bool,
    /// Whether that user may still reconnect. The job then continues to wait for GPUs.
    awaits_user: bool,
    /// Whether this home cannot store the results of the running attempt. No other one follows.
    lacks_results: bool,
    /// Whether another node may have become its home. It then waits for [`Input::Adopt`].
    unconfirmed: bool,
    /// Whether it is new and waits for an always-on home, so that it does not start from here.
    awaits_home: bool,
    /// Whether its user has held or released it, if that may not be in the record of its home.
    hold_later: Option<bool>,
    /// The last attempt that was refused because results were out of reach, or 0.
    awaited_results: u64,
    /// Whether the record of its end is stored.
    recorded: bool,
    /// Why it may not start yet.
    blocked: Option<Blocked>,
    /// Grants that nodes refused, and until when they are avoided for that.
    refused: Vec<(Grant, Refusal, Instant)>,
    /// Nodes that could not connect to others of this job, each with the first one of these.
    unreached: BTreeMap<NodeId, NodeId>,
    /// Nodes that lack its working directory or do not fit it, each with its incarnation.
    excluded: Vec<(NodeId, Incarnation)>,
    /// Why each node does not fit. That includes nodes that stay open with their other GPUs.
    unfit: BTreeMap<NodeId, String>,
    /// For a batch: the nodes on which the elements of its array fail.
    avoided_by_array: AvoidedNodes,
    /// Since when it waits for another node than those on which it has failed.
    avoids_since: Option<Instant>,
    /// What its node has to do before the task can start.
    preparing: Option<String>,
    /// The grant of the running task, if something has to be installed for it.
    installing: Option<Grant>,
    /// When a node first could not do that.
    unprepared_since: Option<Instant>,
    /// All nodes that could not.
    unprepared_on: BTreeSet<NodeId>,
    /// When its node last asked whether this is its home, by the clock of the node; and where the
    /// tasks of the job can meet, as far as the node knows.
    asked: Option<(Instant, Rendezvous)>,
    /// When it first asked for GPUs after it was last held.
    first_request: Option<Instant>,
    /// What the controller has last said besides the reason to wait, and when.
    standing: Option<(Box<Standing>, Instant)>,
    /// The nodes that have yet to agree before jobs give way to it there.
    to_check: Vec<NodeId>,
    /// The same with those that have agreed.
    checked: CheckedNodes,
}

impl Jobs {
    /// Creates a home without jobs.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            jobs: BTreeMap::new(),
            due: Timers::default(),
            awaited: BTreeSet::new(),
            questions: BTreeMap::new(),
            expelled: BTreeSet::new(),
            unended: Unended::default(),
            ended: VecDeque::new(),
            ended_max: ENDED_MAX,
            batches: Batches::default(),
            controller: None,
            uses_pages: false,
            round: renewal::Round::default(),
            users_awaited_until: Instant::ZERO,
            old_requests: Vec::new(),
        }
    }

    /// The same home, which remembers so many ended jobs.
    #[must_use]
    pub fn with_history_limit(self, ended_max: usize) -> Self {
        Self { ended_max, ..self }
    }

    /// When it next needs [`Input::Deadline`].
    pub fn deadline(&self) -> Option<Instant> {
        earliest([self.due.next(), self.round.at])
    }

    pub(crate) const fn expelled(&self) -> &BTreeSet<NodeId> {
        &self.expelled
    }

    /// The record of a job.
    pub fn find(&self, job: JobId) -> Option<&JobRecord> {
        self.jobs.get(&job).map(|entry| &entry.record)
    }

    /// Whether this node knows a job and is certainly its home.
    pub fn is_confirmed(&self, job: JobId) -> bool {
        self.jobs.get(&job).is_some_and(|entry| !entry.unconfirmed)
    }

    /// All jobs, without those that are a part of another one.
    pub fn iter(&self) -> impl Iterator<Item = &JobRecord> {
        let records = self.jobs.values().map(|entry| &entry.record);
        records.filter(|record| !record.spec.is_part())
    }

    /// Handles one input; `at` is the wall-clock time.
    pub fn handle(&mut self, input: Input, now: Instant, at: WallTime, out: &mut Outbox<Effect>) {
        self.change((now, at), out, |this, effects| this.on_input(input, now, at, effects));
    }

    /// Makes a change, and passes on its effects. [`Input`] is released, and cannot get a variant.
    fn change(
        &mut self,
        (now, at): (Instant, WallTime),
        out: &mut Outbox<Effect>,
        change: impl FnOnce(&mut Self, &mut Outbox<Effect>),
    ) {
        let mut effects = Outbox::new();
        change(self, &mut effects);
        while let Some(effect) = effects.pop() {
            self.translate(effect, now, at, &mut effects, out);
        }
    }

    fn on_input(&mut self, input: Input, now: Instant, at: WallTime, out: &mut Outbox<Effect>) {
        match input {
            Input::Accepted { task, since } => self.on_running(task, since, true, now, out),
            Input::Adopt(record) => self.on_adopt(*record, now, at, out),
            Input::Attached { task, since } => self.on_running(task, since, false, now, out),
            Input::Cancel { job, now: hard } => self.on_cancel(job, hard, at, out),
            Input::CancelElement { array, index, now: hard } => {
                self.on_cancel_element(array, index, hard, now, at, out);
            }
            Input::Carried { task, manifest } => self.on_carried(task, manifest, out),
            Input::ConfirmHome { task, at: asked, rendezvous } => {
                self.on_confirm_home(task, asked, rendezvous, (now, at), out);
            }
            Input::Controller(leadership) => {
                if leadership.is_some() {
                    self.withdraw_old_requests(out);
                }
                self.on_controller(leadership, now, out);
            }
            Input::Copy(record) => self.on_copy(*record, now, at, out),
            Input::CopyLost(job, why) => self.on_copy_lost(job, why, now, at, out),
            Input::Deadline => self.on_deadline(now, at, out),
            Input::EndKnown { from, job, succeeded, called_off } => {
                self.on_end_known(from, job, (succeeded, called_off), now, at, out);
            }
            Input::Ended { task, outcome, at } => self.on_ended(task, outcome, now, at, out),
            Input::Keep(job) => self.on_keep(job, now, at, out),
            Input::LastElement { task, last } => self.on_last_element(task, last, out),
            Input::Moved(job) => self.on_moved(job, out),
            Input::Hold { job, held } => self.on_hold(job, held, now, at, out),
            Input::NodeDown(node) => self.on_node_down(node),
            Input::NodeExpelled(node) => _ = self.expelled.insert(node),
            Input::NodeReadmitted(node) => _ = self.expelled.remove(&node),
            Input::NodeUp(node) => self.on_node_up(node, now, out),
            Input::NotConfirmed(task) => self.on_not_confirmed(task, now, at, out),
            Input::NotOffered { task } => self.on_not_offered(task, now, at, out),
            Input::Notified(job, tried) => self.on_notified(job, tried, out),
            Input::Preparing(task, what) => self.on_preparing(task, what, out),
            Input::Recall(record) => self.on_recall(*record, now, at, out),
            Input::Received(from, message) => self.on_received(from, *message, now, at, out),
            Input::Refused { task, refusal } => self.on_refused(task, refusal, now, at, out),
            Input::Stored { job, ended } => self.on_stored(job, ended, out),
            Input::StreamLost { task } => self.on_stream_lost(task, now, at, out),
            Input::Submit(spec, holders) => self.on_submit(*spec, holders, now, at, out),
            Input::UnknownTask { task } => self.on_unknown(task, now, at, out),
            Input::Update(job, change) => self.on_update(job, *change, now, at, out),
            // Streams open in any order. One that is open reports its own loss, and the node would
            // not say on it again that the task runs.
            Input::Unreachable { task, .. } if self.is_connected(task.job) => {}
            // Nothing was sent this time, but an earlier offer may have arrived.
            Input::Unreachable { task, .. } if self.may_be_alive(task) => {
                self.on_stream_lost(task, now, at, out);
            }
            Input::Unreachable { task, why } => {
                let refusal = Refusal::CannotStart { why, elsewhere: true };
                self.on_refused(task, refusal, now, at, out);
            }
        }
    }

    fn on_submit(
        &mut self,
        mut spec: JobSpec,
        holders: Vec<NodeId>,
        now: Instant,
        at: WallTime,
        out: &mut Outbox<Effect>,
    ) {
        let job = spec.id;
        if self.jobs.contains_key(&job) || !self.has_room_for(&spec.owner) {
            return;
        }
        let elements = spec.array.as_ref().map(|array| array.indexes.len());
        let held = std::mem::take(&mut spec.start.held);
        let awaits_home = !holders.is_empty() && !holders.contains(&self.me);
        let record = JobRecord {
            gang: spec.gang.as_ref().map(|_| Box::default()),
            progress: elements.map(|elements| Box::new(ArrayProgress::new(elements))),
            attempt: AttemptId { job, attempt: Attempt(1) },
            spec,
            key: None,
            state: JobState::Waiting { reason: WaitReason::NoController },
            cancelled: false,
            outdated: false,
            epoch: 0,
            holders: Holders { nodes: holders, before: Vec::new() },
            held,
            earlier: Vec::new(),
            mandate: None,
            copy_of: None,
        };
        out.push(Effect::Store(Box::new(record.clone())));
        self.insert(Entry { awaits_home, ..Entry::new(record) });
        self.start(job, now, at, out);
    }

    fn on_deadline(&mut self, now: Instant, at: WallTime, out: &mut Outbox<Effect>) {
        self.renew(now, out);
        let mut asked = 0;
        while let Some(job) = self.due.pop(now) {
            let must_be_gone = self.starts_again(job);
            let Some(entry) = self.jobs.get_mut(&job) else {
                self.ask_end(job, &mut asked, now, at, out);
                continue;
            };
            let is_expelled = entry.awaited_node().is_some_and(|it| self.expelled.contains(&it));
            if matches!(entry.record.state, JobState::Waiting { .. }) {
                entry.refused.retain(|(_, _, until)| *until > now);
                self.start(job, now, at, out);
            } else if let Some(outcome) = entry.outcome_without_node(must_be_gone, is_expelled, now)
            {
                let task = entry.record.task();
                self.on_ended(task, outcome, now, at, out);
            } else {
                self.attach(job, now, out);
            }
        }
    }

    pub(crate) fn waits(&self, attempt: AttemptId) -> bool {
        self.jobs
            .get(&attempt.job)
            .is_some_and(|entry| entry.record.attempt == attempt && entry.is_requesting())
    }

    /// The job of a task, if the task is its latest attempt. Late events of earlier attempts are
    /// ignored, and so are those from the time when this node was the home of a copy.
    fn entry(&mut self, task: TaskId) -> Option<&mut Entry> {
        let entry = self.jobs.get_mut(&task.job).map(Box::as_mut);
        entry.filter(|entry| entry.record.task() == task && entry.record.copy_of.is_none())
    }

    fn set_due(&mut self, job: JobId, at: Option<Instant>) {
        self.due.set(job, at);
    }
}

impl Entry {
    /// The attempts that count towards a rejection: not those that have waited for results.
    fn failed_starts(&self) -> u64 {
        self.record.tries().min(self.record.attempt.attempt.0.saturating_sub(self.awaited_results))
    }

    fn new(record: JobRecord) -> Self {
        Self {
            record,
            tries: 0,
            connected_at: Instant::ZERO,
            confirmed_at: Instant::ZERO,
            node_is_down: false,
            gone_node: None,
            offer_unanswered: false,
            awaits_question: false,
            recalled: false,
            awaits_user: false,
            lacks_results: false,
            unconfirmed: false,
            awaits_home: false,
            hold_later: None,
            awaited_results: 0,
            recorded: false,
            blocked: None,
            refused: Vec::new(),
            excluded: Vec::new(),
            unfit: BTreeMap::new(),
            avoided_by_array: AvoidedNodes::default(),
            avoids_since: None,
            preparing: None,
            installing: None,
            unreached: BTreeMap::new(),
            unprepared_since: None,
            unprepared_on: BTreeSet::new(),
            asked: None,
            first_request: None,
            standing: None,
            to_check: Vec::new(),
            checked: CheckedNodes::default(),
        }
    }

    /// Whether it waits, and may start.
    fn may_start(&self) -> bool {
        matches!(self.record.state, JobState::Waiting { .. })
            && self.blocked.is_none()
            && !self.unconfirmed
            && !self.awaits_home
            && !self.awaits_user
    }

    /// Whether it waits for GPUs. The batches of an array do this for it.
    fn is_requesting(&self) -> bool {
        self.may_start() && self.record.spec.array.is_none()
    }

    /// The node whose stream the job waits for.
    fn awaited_node(&self) -> Option<NodeId> {
        match &self.record.state {
            JobState::Starting { grant } => Some(grant.node),
            JobState::Running { place, connected: false, .. } => Some(place.node),
            _ => None,
        }
    }
}
