//! Performs the effects of the core, like the daemon's event loop.

use gpuvine::core::executor::ledger;
use gpuvine::core::jobs::replicas::record;
use gpuvine::core::jobs::stream::First;
use gpuvine::core::jobs::{self, JobState};
use gpuvine::core::mesh::message::Message;
use gpuvine::core::node::{Effect, Input};
use gpuvine::core::service;
use gpuvine::model::control::{self, ResourceRequest};
use gpuvine::model::following;
use gpuvine::model::id::{JobId, NodeId, OrderKey, Term};
use gpuvine::model::machine_need::MachineNeed;
use gpuvine::model::mandate::Submitter;
use gpuvine::model::platform::{Architecture, AvoidedNodes};
use gpuvine::model::report::Report;
use gpuvine::model::stream::Offer;
use gpuvine::model::task::{TaskId, TaskSpec};
use gpuvine::model::time::Duration;
use rand::RngExt as _;

use super::World;
use super::doubles::machine_at;
use super::watched::Label;
use crate::sim::disk::Write;
use crate::sim::invariants::Fact;
use crate::sim::network::Cargo;
use crate::sim::options::Fault;
use crate::sim::sabotage::Sabotage;
use crate::sim::streams::StreamId;

impl World {
    pub(super) fn perform(&mut self, machine: usize, effect: Effect) {
        match effect {
            Effect::Acknowledged(home, tasks) => self.on_acknowledged(machine, home, &tasks),
            Effect::Dial(node, addresses) => self.dial_node(machine, node, &addresses),
            Effect::DialAddress(address) => {
                if let Some(to) = machine_at(&address) {
                    self.dial_node(machine, self.machines[to].id, &[address]);
                }
            }
            // Simulated links are direct.
            Effect::DialThrough(..) => {}
            Effect::Followed(leadership) => {
                let to = self.machine_of(leadership.controller).unwrap_or(usize::MAX);
                self.say(machine, "follows", format_args!("n{to} in term {}", leadership.term));
                if self.sabotage == Some(Sabotage::ControllersKill) {
                    self.stop_all(machine);
                }
            }
            Effect::ForgetRegister(job) => self.store(machine, Write::ForgetRegister(job)),
            Effect::Gossip(gossip) => self.gossip(machine, &gossip),
            Effect::Disconnect(node) => {
                let links = self.holders(node).filter_map(|peer| self.network.link(machine, peer));
                let links: Vec<_> = links.collect();
                links.into_iter().for_each(|link| self.reset(link, None));
            }
            Effect::Job(effect) => self.perform_job(machine, effect),
            Effect::Ledger(effect) => self.perform_ledger(effect),
            // See `World::kill_watched`.
            Effect::MeshChanged if self.watched.is_some() => {}
            Effect::MeshChanged => self.keep_reports(machine),
            Effect::Send(to, message) => {
                let message = self.tamper(message);
                // Without a secret, such a message only carries a notice about a task.
                if let Message::Control(
                    control::Message::Replica { job, .. }
                    | control::Message::Following { job, secret: 1.., .. },
                ) = message
                {
                    self.checks.see(&Fact::RecordSent { to, job });
                }
                if let Some((_, link)) = self.link_to(machine, to) {
                    self.send(link, machine, &Cargo::Message(message));
                }
            }
            Effect::StoreIncarnation(number) => self.store(machine, Write::Incarnation(number)),
            Effect::StoreRegister(..)
                if self.sabotage == Some(Sabotage::IdleHolders)
                    && self.present().count() < self.machines.len() => {}
            Effect::StoreRegister(job, register, to, answer) => {
                self.store(machine, Write::Register(job, register, to, answer));
            }
            Effect::StoreSeniority(place) => self.store(machine, Write::Seniority(place)),
            Effect::StoreTerm(term) => self.store(machine, Write::Term(term)),
        }
    }

    /// Changes a message for a sabotage.
    fn tamper(&self, mut message: Message) -> Message {
        let last = OrderKey { term: Term(0), seq: self.events };
        let spoil = |request: &mut ResourceRequest| match self.sabotage {
            Some(Sabotage::ForgetPlaces) => request.key = Some(last),
            Some(Sabotage::ForgetPriorities) => request.priority = 0,
            Some(Sabotage::ForgetFailures) => {
                if let Some(Submitter { terms, .. }) = &mut request.submitter {
                    terms.avoided = AvoidedNodes::default();
                }
            }
            Some(Sabotage::ForgetRepeats) => {
                let runs = request.submitter.iter_mut().flat_map(|by| &mut by.terms.run);
                runs.for_each(|run| run.is_repeated = false);
            }
            Some(Sabotage::ConfuseUsers) => {
                request.submitter.iter_mut().for_each(|by| by.in_mesh = true);
            }
            Some(Sabotage::SweepsFirst)
                if request.submitter.is_some_and(|by| by.terms.run.is_some()) =>
            {
                request.priority = 9;
            }
            Some(Sabotage::InventRequirements) => {
                if let Some(Submitter { terms, .. }) = &mut request.submitter {
                    terms.requirements.image = Some(Architecture::Other);
                }
            }
            _ => {}
        };
        match &mut message {
            Message::Control(control::Message::Request(request)) => spoil(request),
            Message::Control(control::Message::Following {
                message: following::Message::Ask { wishes, .. },
                ..
            }) if self.sabotage == Some(Sabotage::DropWishes) => wishes.clear(),
            Message::Control(control::Message::Present { requests, .. }) => {
                requests.iter_mut().for_each(spoil);
            }
            _ => {}
        }
        message
    }

    fn perform_job(&mut self, machine: usize, effect: jobs::Effect) {
        match effect {
            jobs::Effect::Abandon { task } => self.abandon_task(machine, task),
            jobs::Effect::Acknowledge { task } => self.acknowledge(machine, task),
            jobs::Effect::Attach { task, node } => {
                let core = self.machines[machine].node.as_ref();
                let record = core.and_then(|node| node.jobs().find(task.job));
                let Some(record) = record else { return };
                let first =
                    First::Attach { epoch: record.epoch, secret: record.spec.task_secret() };
                self.connect(machine, task, node, first);
            }
            jobs::Effect::Changed(job) => self.on_job_changed(machine, job),
            jobs::Effect::CloseStream(job) => self.close_stream_of(machine, job),
            jobs::Effect::Forget(job) => self.forget_job(machine, job),
            jobs::Effect::HomeConfirmed { task, at } => self.confirm_home(machine, task, at),
            jobs::Effect::Offer { .. } if self.is_idle_on_purpose() => {}
            jobs::Effect::Offer { task, grant } => {
                self.machines[machine].disk.note();
                let core = self.machines[machine].node.as_ref();
                let Some(record) = core.and_then(|node| node.jobs().find(task.job)) else { return };
                let (epoch, secret) = (record.epoch, record.spec.task_secret());
                let asks = core.is_some_and(|node| node.jobs().awaits_question(task));
                let batch = record.spec.batch.clone();
                let measured =
                    record.spec.task.as_deref().filter(|it| it.measured_command().is_some());
                let forgets = self.sabotage == Some(Sabotage::ForgetRepeats);
                let (command, restarts) = match measured {
                    Some(command) => (command.clone(), if forgets { 0 } else { record.restarts() }),
                    None => (TaskSpec::default(), 0),
                };
                let origin = record.spec.origin.and_then(|origin| self.machine_of(origin));
                self.submitters.entry(task.job).or_insert_with(|| origin.unwrap_or(machine));
                if let Some(batch) = &batch {
                    self.checks.see(&Fact::Cut { job: task.job, batch });
                    let temper = self.tempers.get(&batch.array).copied().unwrap_or_default();
                    self.tempers.insert(task.job, temper);
                    self.batches.insert(task.job, batch.clone());
                    self.wholes.insert(task.job, batch.array);
                }
                if let Some((gang, rank)) = record.spec.member() {
                    let whole = self.tempers.get(&gang).copied().unwrap_or_default();
                    let nodes = whole.nodes as usize;
                    self.checks.see(&Fact::Joined { job: task.job, gang, nodes });
                    self.wholes.insert(task.job, gang);
                    if rank > 0 {
                        self.tempers.insert(task.job, whole.of_rank(rank));
                    }
                }
                let node = grant.value().node;
                self.note_offer(task, node);
                let at = self.machine_of(node).unwrap_or(usize::MAX);
                self.say(machine, "offers", format_args!("{task} to n{at}"));
                let Label { owner, name } = self.label(task.job);
                let offer = Offer {
                    grant,
                    owner,
                    name,
                    home_name: String::new(),
                    command,
                    follow: false,
                    epoch,
                    is_from_elsewhere: false,
                    mandate: None,
                    secret,
                    asks,
                    restarts,
                    waited_ms: None,
                    batch,
                    team: None,
                    machine: MachineNeed::default(),
                };
                let first = First::Open(Box::new(offer));
                self.connect(machine, task, node, first);
            }
            jobs::Effect::Stop { task, now } => self.order_stop(machine, task, now),
            jobs::Effect::Store(record) => self.store(machine, Write::Job(record)),
            jobs::Effect::AskEnd { .. }
            | jobs::Effect::Confirm(_)
            | jobs::Effect::Control(_)
            | jobs::Effect::FetchFiles(_)
            | jobs::Effect::Present(_) => {}
        }
    }

    fn note_offer(&mut self, task: TaskId, node: NodeId) {
        let whole = self.wholes.get(&task.job).copied().unwrap_or(task.job);
        let user = self.submitters.get(&whole).and_then(|machine| self.user(*machine));
        self.checks.see(&Fact::Offered { task, whole, node, user: user.as_deref() });
    }

    fn close_stream_of(&mut self, machine: usize, job: JobId) {
        self.close_homes(machine, job);
        if self.sabotage == Some(Sabotage::StopNotifying) {
            self.stop_notifying(machine, job);
        }
    }

    fn forget_job(&mut self, machine: usize, job: JobId) {
        self.stop_notifying(machine, job);
        self.store(machine, Write::Forget(job));
    }

    /// For a sabotage: homes present no grants after the mesh has recovered.
    fn is_idle_on_purpose(&self) -> bool {
        self.sabotage == Some(Sabotage::NoOffers) && !self.probes.is_empty()
    }

    fn on_job_changed(&mut self, machine: usize, job: JobId) {
        self.note_rejection(machine, job);
        self.end_input_if_detached(machine, job);
        self.send_notification(machine, job);
        self.tell_scalers(machine, service::Input::JobChanged(job));
        let node = self.machines[machine].node.as_ref();
        let Some(record) = node.and_then(|node| node.jobs().find(job)) else { return };
        let state = match &record.state {
            JobState::Ended { outcome, .. } => format!("ended {outcome:?}"),
            JobState::Rejected { why, .. } => format!("rejected {why:?}"),
            JobState::Running { connected, .. } => format!("running connected={connected}"),
            JobState::Starting { grant } => format!("starting term {}", grant.term),
            JobState::Waiting { reason } => format!("waiting {reason:?}"),
        };
        let task = record.task();
        let never_ran =
            matches!(record.state, JobState::Rejected { .. } | JobState::Ended { place: None, .. });
        self.say(machine, "job", format_args!("{task} {state}"));
        if never_ran {
            self.drop_home(machine, job);
        }
    }

    fn perform_ledger(&mut self, effect: ledger::Effect) {
        match effect {
            ledger::Effect::Accept { offer, lease, .. } => self.on_accept(StreamId(offer), lease),
            ledger::Effect::Refuse { offer, refusal } => self.on_refuse(StreamId(offer), refusal),
            ledger::Effect::Resume { offer, .. } => self.follow(StreamId(offer)),
            ledger::Effect::Changed | ledger::Effect::Exceeds { .. } => {}
        }
    }

    /// Stores the reports of members. Small changes and temporary nodes are not worth it.
    fn keep_reports(&mut self, machine: usize) {
        let here = &self.machines[machine];
        let Some(node) = &here.node else { return };
        let owns = |report: &Report| report.gpus.len();
        let news = node.directory().iter().filter(|(id, entry)| {
            let kept = here.disk.image.reports.get(id);
            kept.is_none_or(|kept| owns(kept.value()) != owns(entry.report()))
                && !self.is_temporary(*id)
        });
        let writes = news.map(|(_, entry)| Write::Report(entry.signed().clone()));
        let writes: Vec<Write> = writes.collect();
        writes.into_iter().for_each(|write| self.store(machine, write));
    }

    fn store(&mut self, machine: usize, write: Write) {
        if let Write::Term(term) = write
            && self.sabotage == Some(Sabotage::ForgetTerms)
        {
            // The core believes that the term is stored.
            self.input(machine, Input::TermStored(term));
            return;
        }
        if !self.machines[machine].disk.ask(write) {
            return;
        }
        let slow = self.options.faults.has(Fault::SlowDisk) && self.striking;
        // A commit also contains the writes of the next milliseconds.
        let takes = match slow && self.rng.random_bool(0.1) {
            true => Duration::from_millis(self.rng.random_range(100..3_000)),
            false => Duration::from_micros(self.rng.random_range(1_000..18_000)),
        };
        self.later(machine, takes, move |world| world.on_commit(machine));
    }

    fn on_commit(&mut self, machine: usize) {
        for write in self.machines[machine].disk.commit() {
            match write {
                Write::Job(record) => {
                    self.checks.see(&Fact::Synced { machine, record: &record });
                    let (job, ended) = (record.spec.id, record.state.is_ended());
                    self.input(machine, Input::Job(jobs::Input::Stored { job, ended }));
                    if record.awaits_holders() {
                        self.finish_lasting(machine, job);
                    }
                }
                Write::Forget(job) => self.checks.see(&Fact::Forgotten { machine, job }),
                Write::Term(term) => self.input(machine, Input::TermStored(term)),
                Write::Register(job, register, to, answer) => {
                    self.checks.see(&Fact::Holds { machine, job });
                    self.service
                        .versions
                        .entry(job)
                        .and_modify(|it| _ = it.holders.insert(machine));
                    let replica = register.replica().filter(|replica| replica.ended);
                    if let Some(record) = replica.and_then(record) {
                        self.checks.see(&Fact::Held { machine, record: &record });
                    }
                    self.input(machine, Input::RegisterStored(to, job, answer));
                }
                Write::ForgetRegister(_)
                | Write::Incarnation(_)
                | Write::Seniority(_)
                | Write::Report(_) => {}
            }
        }
    }
}
