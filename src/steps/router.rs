//! The steps of a job at its first keeper: which ones wait, which GPUs and CPUs the others have,
//! and which client gets their output.
//!
//! In: requests of clients, and reports of nodes. Out: orders for nodes, and answers for clients.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::GRACE_SECS;
use super::layout::{self, Room, Share};
use super::messages::{Answer, NodeFacts, Order, Report, Step};
use super::place::KeeperContext;
use super::variables::Context;
use crate::clock;
use crate::model::command_line::{STEPS_MAX, StepView};
use crate::model::exit_status::ExitStatus;
use crate::model::order::Order as _;
use crate::model::stream::Output;
use crate::model::text::{printable, shorten};

/// Most steps that wait or run at the same time.
const AT_ONCE_MAX: usize = 10_000;

/// A step has the number of its client as its key.
#[derive(Debug)]
pub(super) enum Effect {
    ToClient(u64, Answer),
    ToNode(usize, u64, Order),
}

#[derive(Debug)]
struct Active {
    view: StepView,
    shares: Vec<Share>,
    /// Whether other steps cannot have its GPUs and CPUs.
    takes: bool,
    is_plain: bool,
    /// The processes that have not ended, with the ranks of their nodes.
    left: BTreeMap<u32, usize>,
    has_client: bool,
}

#[derive(Debug, Default)]
pub(super) struct Router {
    /// The nodes that steps can use, once they have answered.
    pub(super) nodes: BTreeMap<usize, NodeFacts>,
    /// Whether all have.
    pub(super) is_ready: bool,
    /// Each with whether its client was told that it waits.
    waiting: VecDeque<(u64, Step, bool)>,
    active: BTreeMap<u64, Active>,
    pub(super) ended: Vec<StepView>,
    next_id: u32,
    pub(super) effects: VecDeque<Effect>,
}

impl Router {
    pub(super) fn is_idle(&self) -> bool {
        self.active.is_empty()
    }

    pub(super) fn list(&self) -> Vec<StepView> {
        let active = self.active.values().filter(|it| !it.is_plain).map(|it| &it.view);
        let mut all: Vec<StepView> = self.ended.iter().chain(active).cloned().collect();
        all.order_by_key(|step| step.id);
        all
    }

    pub(super) fn on_run(&mut self, key: u64, step: Step, place: &KeeperContext) {
        if self.waiting.len() + self.active.len() >= AT_ONCE_MAX {
            let why = format!("the job already has {AT_ONCE_MAX} steps");
            self.effects.push_back(Effect::ToClient(key, Answer::Refused(why)));
            return;
        }
        self.waiting.push_back((key, step, false));
        self.start_from(self.waiting.len() - 1, place);
    }

    /// Starts the steps that fit now, among those that wait at this position or later.
    pub(super) fn start_from(&mut self, mut at: usize, place: &KeeperContext) {
        while let Some((key, step, _)) = self.waiting.get(at).filter(|_| self.is_ready) {
            let (key, shape) = (*key, Context { place, step }.shape());
            match layout::place(&shape, &self.rooms(place)) {
                Ok(None) => {
                    if !std::mem::replace(&mut self.waiting[at].2, true) {
                        self.effects.push_back(Effect::ToClient(key, Answer::Waits));
                    }
                    at += 1;
                }
                Ok(Some(shares)) => {
                    let Some((_, step, _)) = self.waiting.remove(at) else { return };
                    self.start(key, &step, (shares, !shape.overlaps), place);
                }
                Err(why) => {
                    let why = step.refusal(why);
                    self.waiting.remove(at);
                    self.effects.push_back(Effect::ToClient(key, Answer::Refused(why)));
                }
            }
        }
    }

    fn rooms<'a>(&self, place: &'a KeeperContext) -> Vec<Room<'a>> {
        let room = |(&rank, facts): (&usize, &NodeFacts)| {
            let mut taken = vec![false; facts.gpus.len()];
            let mut busy = 0_u32;
            let shares = self.active.values().filter(|it| it.takes).flat_map(|it| &it.shares);
            for share in shares.filter(|share| share.rank == rank) {
                share.gpus.iter().for_each(|gpu| taken[*gpu] = true);
                busy = busy.saturating_add(share.cpus);
            }
            Some(Room { rank, host: place.hosts.get(rank)?, taken, cpus: facts.cpus, busy })
        };
        self.nodes.iter().filter_map(room).collect()
    }

    fn start(
        &mut self,
        key: u64,
        step: &Step,
        (shares, takes): (Vec<Share>, bool),
        place: &KeeperContext,
    ) {
        let id = self.next_id;
        self.next_id += u32::from(!step.is_plain);
        let facts = |rank| self.nodes.get(&rank).cloned().unwrap_or_default();
        let (parts, started) = Context { place, step }.parts(id, &shares, facts);
        let left = started.ranks();
        let view = StepView {
            id,
            name: shorten(printable(&step.name), 60),
            ranks: shares.iter().map(|share| share.rank as u32).collect(),
            tasks: left.len() as u32,
            resources: Some((
                shares.iter().map(|share| share.cpus).fold(0, u32::saturating_add),
                shares.iter().map(|share| share.gpus.len()).sum(),
            )),
            started: Some(clock::wall()),
            ..StepView::default()
        };
        self.effects.push_back(Effect::ToClient(key, Answer::Started(started)));
        for (share, part) in shares.iter().zip(parts) {
            self.effects.push_back(Effect::ToNode(share.rank, key, Order::Start(Box::new(part))));
        }
        let is_plain = step.is_plain;
        self.active.insert(key, Active { view, shares, takes, is_plain, left, has_client: true });
    }

    /// Passes an order on to the nodes of a step.
    pub(super) fn on_order(&mut self, key: u64, order: &Order) {
        let Some(active) = self.active.get(&key) else { return };
        let mut ranks: BTreeSet<usize> = active.left.values().copied().collect();
        match order {
            Order::Start(_) => return,
            Order::Taken(rank, _) => ranks.retain(|it| it == rank),
            _ => {}
        }
        self.effects.extend(ranks.into_iter().map(|rank| Effect::ToNode(rank, key, order.clone())));
    }

    /// Signals all steps, or the one with this number. Returns whether there is one.
    pub(super) fn signal(&mut self, id: Option<u32>, signal: i32) -> bool {
        let is_meant = |it: &Active| !it.is_plain && id.is_none_or(|id| id == it.view.id);
        let keys: Vec<u64> =
            self.active.iter().filter(|it| is_meant(it.1)).map(|it| *it.0).collect();
        keys.iter().for_each(|key| self.on_order(*key, &Order::Signal(signal)));
        !keys.is_empty()
    }

    /// The script has ended: no step starts any more, and with `stops` the others are ended.
    pub(super) fn close(&mut self, stops: bool) {
        self.is_ready = false;
        for key in self.active.keys().copied().filter(|_| stops).collect::<Vec<_>>() {
            self.on_order(key, &Order::Stop(GRACE_SECS));
        }
    }

    /// A client is gone. Nobody takes the output of its step, which is ended.
    pub(super) fn on_gone(&mut self, key: u64) {
        self.waiting.retain(|it| it.0 != key);
        if let Some(active) = self.active.get_mut(&key) {
            active.has_client = false;
            self.on_order(key, &Order::Stop(GRACE_SECS));
            // What was on its way to the client is never confirmed.
            self.on_order(key, &Order::Discard);
        }
    }

    pub(super) fn on_report(
        &mut self,
        key: u64,
        rank: usize,
        report: Report,
        place: &KeeperContext,
    ) {
        let Some(active) = self.active.get_mut(&key) else { return };
        if let Report::Memory(bytes) = report {
            active.view.max_rss_bytes = active.view.max_rss_bytes.max(Some(bytes));
            return;
        }
        if let Report::Exited(task, status) = report
            && active.left.remove(&task).is_some()
        {
            let statuses = active.view.status.into_iter().chain([status]);
            active.view.status = statuses.max_by_key(|status| status.exit_code());
        }
        let is_over = active.left.is_empty();
        if active.has_client {
            self.effects.push_back(Effect::ToClient(key, Answer::Report(key, rank, report)));
        }
        if let Some(Active { view, is_plain, .. }) =
            is_over.then(|| self.active.remove(&key)).flatten()
        {
            if self.ended.len() >= STEPS_MAX {
                self.ended.remove(STEPS_MAX / 2);
            }
            self.ended.extend((!is_plain).then(|| StepView { ended: Some(clock::wall()), ..view }));
            self.start_from(0, place);
        }
    }

    /// The task of another node has ended, and with it the processes there.
    pub(super) fn on_node_lost(&mut self, rank: usize, why: &str, place: &KeeperContext) {
        self.nodes.remove(&rank);
        let name = place.hosts.get(rank).map_or("", |host| &host.name);
        let there = self.active.iter().flat_map(|(key, active)| {
            active.left.iter().filter(|it| *it.1 == rank).map(|(task, _)| (*key, *task))
        });
        for (key, task) in there.collect::<Vec<_>>() {
            let line = format!("srun: lost the processes on {name}: {why}\n");
            self.on_report(
                key,
                rank,
                Report::Output(task, Output::Stderr, line.into_bytes().into()),
                place,
            );
            self.on_report(key, rank, Report::Exited(task, ExitStatus::Lost), place);
        }
    }
}
