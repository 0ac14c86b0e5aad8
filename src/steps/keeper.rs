//! The keeper of a task: runs the script of the job on the first node, and the processes of steps
//! on all.
//!
//! When a job is ended, the supervisor of each task signals these processes itself, and tells the
//! keeper with another signal. The keeper stays until they have ended, for their output.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::rc::Rc;

use futures::FutureExt as _;
use futures::future::join_all;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, kill_process_group, setrlimit};
use tokio::net::UnixListener;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::link::{self, Accepted, Hello, Link, OUTSIDE_PATIENCE, Route};
use super::messages::{Answer, Order, Report, Request};
use super::part::{IS_ENDING, Running};
use super::place::{KeeperContext, task_client};
use super::router::{Effect, Router};
use super::{PASSED_ON, memory, tell};
use crate::api::client::ClientError;
use crate::clock;
use crate::inside::KEEPER_SOCKET;
use crate::model::change::JobChange;
use crate::model::exit_status::ExitStatus;
use crate::model::time::Duration;
use crate::runtime::{JOB_ENDS, TIME_IS_OVER, not_started};
use crate::slurm::setup::{Allocation, Receivers};
use crate::wire::short_path::ShortPath;
use crate::wire::stream::{Ends, split};

/// How long the last messages may take, to clients and to the home of the job.
const LAST_WITHIN: Duration = Duration::from_secs(3);

enum Event {
    Answer(usize, Result<Answer, String>),
    /// The client that should hold the job has had time to come.
    NoHolder,
    /// From processes here: for the first keeper, if that is this client, or else for a step of
    /// this keeper.
    Report(Option<u64>, u64, Report),
    Request(u64, Result<Request, String>),
    /// With the most bytes of memory that it has used.
    ScriptEnded((ExitStatus, u64)),
    Signal(Signal),
    Stream(Hello, Ends),
}

struct Keeper {
    place: KeeperContext,
    events: UnboundedSender<Event>,
    router: Router,
    accepted: Accepted,
    clients: BTreeMap<u64, Link<Answer>>,
    next_client: u64,
    /// The links to the other keepers, by rank.
    others: BTreeMap<usize, Link<Request>>,
    parts: BTreeMap<(Option<u64>, u64), Rc<Running>>,
    /// The command of the job, until it is started.
    command: Vec<OsString>,
    script: Option<Pid>,
    script_bytes: Option<u64>,
    holder: Option<u64>,
    /// Whether the supervisor is ending the task.
    is_ending: bool,
    /// How the task ends when no step is left.
    status: Option<ExitStatus>,
}

pub(super) async fn run(arguments: &[OsString]) -> Result<u8, String> {
    let (setup, command) = arguments.split_first().ok_or("the setup of the job is missing")?;
    let setup = serde_json::from_str(&setup.to_string_lossy()).map_err(|it| it.to_string())?;
    let (events, mut received) = super::queue();
    let prepared =
        KeeperContext::prepare(setup).and_then(|place| listen(&place, &events).map(|()| place));
    let mut keeper = Keeper {
        place: prepared.map_err(|error| format!("cannot prepare the job for srun: {error}"))?,
        events,
        router: Router::default(),
        accepted: Accepted::default(),
        clients: BTreeMap::new(),
        next_client: 0,
        others: BTreeMap::new(),
        parts: BTreeMap::new(),
        command: command.to_vec(),
        script: None,
        script_bytes: None,
        holder: None,
        is_ending: false,
        status: None,
    };
    keeper.begin();
    let status = loop {
        keeper.perform();
        if let Some(status) =
            keeper.status.filter(|_| keeper.router.is_idle() && keeper.parts.is_empty())
        {
            break status;
        }
        // The keeper has a sender itself.
        let Some(event) = received.recv().await else { continue };
        keeper.handle(event);
    };
    keeper.finish(received).await;
    if let ExitStatus::Signal(signal) = status {
        // The script may have dumped its core already.
        let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
    Ok(u8::try_from(status.exit_code()).unwrap_or(1))
}

/// Turns new streams and signals into events.
fn listen(place: &KeeperContext, events: &UnboundedSender<Event>) -> io::Result<()> {
    let warning = place.setup.warning.and_then(|(number, _)| Signal::from_named_raw(number));
    let outlived = PASSED_ON.map(|it| it.0);
    let warning =
        warning.filter(|it| !outlived.contains(it) && ![Signal::KILL, Signal::STOP].contains(it));
    for which in outlived.into_iter().chain([JOB_ENDS, TIME_IS_OVER]).chain(warning) {
        let (mut signals, events) = (signal(SignalKind::from_raw(which.as_raw()))?, events.clone());
        spawn_local(async move {
            while signals.recv().await.is_some() && events.send(Event::Signal(which)).is_ok() {}
        });
    }
    for notice in [JOB_ENDS, TIME_IS_OVER] {
        signal_hook::flag::register(notice.as_raw(), IS_ENDING.clone())?;
    }
    let socket = ShortPath::new(&place.folder, KEEPER_SOCKET)?;
    let (mut listener, events) = (UnixListener::bind(&socket.path)?, events.clone());
    spawn_local(async move {
        loop {
            let (stream, _) = axum::serve::Listener::accept(&mut listener).await;
            let (mut ends, events) = (split(Box::new(stream)), events.clone());
            spawn_local(async move {
                if let Ok(Ok(hello)) = timeout(OUTSIDE_PATIENCE, ends.0.message()).await {
                    let _ = events.send(Event::Stream(hello, ends));
                }
            });
        }
    });
    Ok(())
}

impl Keeper {
    /// A function that sends events.
    fn sender<T>(&self, event: impl Fn(T) -> Event + 'static) -> impl Fn(T) + 'static {
        let events = self.events.clone();
        move |value| drop(events.send(event(value)))
    }

    /// The first keeper waits for all others: some may still be installing packages.
    fn begin(&mut self) {
        self.router.nodes.insert(self.place.rank, self.place.facts());
        let client =
            task_client().filter(|_| self.place.rank == 0 && self.place.setup.copies.is_none());
        for (rank, client) in
            (1..self.place.hosts.len()).filter_map(|it| Some((it, client.clone()?)))
        {
            let handler = self.sender(move |answer| Event::Answer(rank, answer));
            let link = link::connect(Route::Rank(client, rank), handler);
            let _ = link.sender.send(Request::Describe);
            self.others.insert(rank, link);
        }
        self.start_if_ready();
    }

    fn start_if_ready(&mut self) {
        if self.router.nodes.len() <= self.others.len() || self.status.is_some() {
            return;
        }
        self.router.is_ready = true;
        self.router.start_from(0, &self.place);
        match self.place.setup.allocation {
            _ if !self.place.has_script() => {}
            Some(Allocation::Held) => {
                let send = self.sender(|()| Event::NoHolder);
                spawn_local(sleep(OUTSIDE_PATIENCE).map(send));
            }
            Some(Allocation::Kept) => {}
            None => self.start_script(),
        }
    }

    fn start_script(&mut self) {
        let command = std::mem::take(&mut self.command);
        let Some((program, args)) = command.split_first() else {
            return self.end(ExitStatus::SUCCESS);
        };
        let mut script = Command::new(program);
        script.args(args).env_clear().envs(&self.place.variables);
        // Only the foreground group can read from a terminal.
        if !io::stdin().is_terminal() {
            script.process_group(0);
        }
        match self.place.setup.limits.apply(&mut script).spawn() {
            Ok(mut child) => {
                self.script = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
                let send = self.sender(Event::ScriptEnded);
                let is_measured = self.place.is_accounted();
                spawn_local(async move {
                    let ending = memory::wait(&mut child, is_measured).await;
                    // The supervisor's signal came first, and its event has to come first, too.
                    tokio::task::yield_now().await;
                    send(ending);
                });
            }
            Err(error) => {
                let (code, why) = not_started(&error).unwrap_or((126, "it cannot be started"));
                tell(&format!("gpuvine: {}: {why}", program.display()));
                self.end(ExitStatus::Code(code.into()));
            }
        }
    }

    fn end(&mut self, status: ExitStatus) {
        if self.status.is_none() {
            self.status = Some(status);
            self.router.close(!self.is_ending);
        }
    }

    fn answer(&self, client: u64, answer: Answer) {
        // The link tells when the client is gone.
        let _ = self.clients.get(&client).map(|link| link.sender.send(answer));
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Answer(rank, Ok(Answer::Node(facts))) => {
                self.router.nodes.insert(rank, facts);
                self.start_if_ready();
            }
            Event::Answer(rank, Ok(Answer::Report(key, _, report))) => {
                self.router.on_report(key, rank, report, &self.place);
            }
            Event::Answer(_, Ok(_)) => {}
            Event::Answer(rank, Err(why)) => {
                if !self.router.is_ready && self.status.is_none() {
                    tell(&format!("gpuvine: cannot reach {}: {why}", self.place.hosts[rank].name));
                    self.end(ExitStatus::Code(1));
                }
                self.router.on_node_lost(rank, &why, &self.place);
            }
            Event::NoHolder if self.holder.is_none() => self.end(ExitStatus::Code(1)),
            Event::NoHolder => {}
            Event::Report(client, key, report) => self.on_report(client, key, report),
            Event::Request(client, Ok(request)) => self.on_request(client, request),
            Event::Request(client, Err(_)) => {
                self.clients.remove(&client);
                self.router.on_gone(client);
                if self.holder == Some(client) {
                    self.end(ExitStatus::Code(1));
                }
            }
            Event::ScriptEnded((status, bytes)) => {
                self.script_bytes = Some(bytes);
                self.script = None;
                self.end(status);
            }
            Event::Signal(signal) => self.on_signal(signal),
            Event::Stream(hello, ends) => {
                self.next_client += 1;
                let client = self.next_client;
                let handler = self.sender(move |request| Event::Request(client, request));
                self.clients
                    .extend(self.accepted.add((hello, ends), handler).map(|it| (client, it)));
            }
        }
    }

    fn on_report(&mut self, client: Option<u64>, key: u64, report: Report) {
        let has_exited = matches!(report, Report::Exited(..));
        match client {
            Some(client) => self.answer(client, Answer::Report(key, self.place.rank, report)),
            None => self.router.on_report(key, self.place.rank, report, &self.place),
        }
        if has_exited && self.parts.get(&(client, key)).is_some_and(|part| part.count_exit()) {
            self.parts.remove(&(client, key));
        }
    }

    fn on_request(&mut self, client: u64, request: Request) {
        match request {
            Request::Describe => self.answer(client, Answer::Node(self.place.facts())),
            Request::Hold => self.holder = self.holder.or(Some(client)),
            Request::List => self.answer(client, Answer::Steps(self.router.list())),
            Request::Order(order) => self.router.on_order(client, &order),
            Request::Part(key, order) => self.order(Some(client), key, order),
            Request::Release(code) if self.script.is_none() => {
                self.end(ExitStatus::Code(code.into()));
            }
            Request::Release(_) => {}
            Request::Run(step) => self.router.on_run(client, *step, &self.place),
            Request::Signal(receivers, signal) => {
                let answer = match self.signal(receivers, signal) {
                    true => Answer::Done,
                    false => Answer::Refused("it runs no such step".into()),
                };
                self.answer(client, answer);
            }
        }
    }

    /// Returns false if a step was named that does not run.
    fn signal(&mut self, receivers: Receivers, number: i32) -> bool {
        // Both fail if the script is just ending.
        match (receivers, self.script.zip(Signal::from_named_raw(number))) {
            // Each `srun` of the script passes it on.
            (Receivers::All, Some((script, signal))) if PASSED_ON.contains(&(signal, number)) => {
                let _ = kill_process_group(script, signal);
            }
            (Receivers::All, Some((script, signal))) => {
                let _ = kill_process(script, signal);
                self.router.signal(None, number);
            }
            (Receivers::Script, Some((script, signal))) => drop(kill_process(script, signal)),
            (Receivers::Script, None) => {}
            (Receivers::Step(id), _) => return self.router.signal(Some(id), number),
            (Receivers::All | Receivers::Steps, _) => _ = self.router.signal(None, number),
        }
        true
    }

    fn on_signal(&mut self, signal: Signal) {
        if signal != JOB_ENDS && signal != TIME_IS_OVER {
            // Each node gets the warning before the time limit, and must not repeat it.
            let warning = self.place.setup.warning.filter(|_| self.place.has_script());
            if let Some((number, receivers)) = warning.filter(|it| it.0 == signal.as_raw()) {
                self.signal(receivers, number);
            }
            return;
        }
        self.parts.values().for_each(|part| part.is_stopped.set(true));
        let KeeperContext { setup, rank, .. } = &self.place;
        if !std::mem::replace(&mut self.is_ending, true) && setup.follows_slurm() && *rank == 0 {
            let (job, node) = (self.place.text("SLURM_JOB_ID"), self.place.text("GPUVINE_NODE"));
            let at = clock::local(clock::wall()).strftime("%Y-%m-%dT%H:%M:%S").to_string();
            let why = if signal == TIME_IS_OVER { " DUE TO TIME LIMIT" } else { "" };
            tell(&format!("slurmstepd: error: *** JOB {job} ON {node} CANCELLED AT {at}{why} ***"));
        }
        if self.script.is_none() {
            self.end(ExitStatus::Signal(Signal::TERM.as_raw()));
        }
    }

    /// An order for processes on this node.
    fn order(&mut self, client: Option<u64>, key: u64, order: Order) {
        match order {
            Order::Start(part) => {
                let report = self.sender(move |report| Event::Report(client, key, report));
                self.parts.insert((client, key), Running::start(&part, &self.place, report));
            }
            // They have got it from the supervisor. A second one could interrupt their cleanup.
            Order::Stop(_) if self.is_ending => {}
            Order::Signal(number) if self.is_ending && number == Signal::TERM.as_raw() => {}
            order => {
                self.parts.get(&(client, key)).into_iter().for_each(|it| it.order(order.clone()));
            }
        }
    }

    fn perform(&mut self) {
        while let Some(effect) = self.router.effects.pop_front() {
            match effect {
                Effect::ToClient(client, answer) => self.answer(client, answer),
                Effect::ToNode(rank, key, order) => match self.others.get(&rank) {
                    // The link tells when the node is lost.
                    Some(link) => drop(link.sender.send(Request::Part(key, order))),
                    None => self.order(None, key, order),
                },
            }
        }
    }

    /// Ends the other tasks, and tells the home which steps there were.
    async fn finish(self, mut events: UnboundedReceiver<Event>) {
        let Self {
            place,
            router,
            clients,
            others,
            is_ending,
            mut accepted,
            status,
            script_bytes,
            ..
        } = self;
        let others = others.into_values().map(|Link { sender, task }| {
            let _ = sender.send(Request::Release(0));
            task
        });
        let others = join_all(others.collect::<Vec<_>>());
        let clients = join_all(clients.into_values().map(|link| link.task).collect::<Vec<_>>());
        let stored = async {
            let client = task_client().filter(|_| place.is_accounted() && place.rank == 0)?;
            let change = JobChange { steps: Some(router.list()), ..JobChange::default() };
            let job = place.text("GPUVINE_JOB_ID");
            let measured = JobChange { max_rss_bytes: script_bytes, ..change.clone() };
            match client.update(&job, &measured).await {
                // A home before 0.2 refuses the field.
                Err(ClientError::Api(_)) => client.update(&job, &change).await.ok(),
                stored => stored.ok(),
            }
        };
        // After a success, nobody else ends the other tasks: they would keep their GPUs for ever.
        let is_up_to_it = !is_ending && status == Some(ExitStatus::SUCCESS);
        let patience = if is_up_to_it { Duration::MAX } else { LAST_WITHIN };
        let told = async {
            tokio::join!(
                timeout(patience, others),
                timeout(LAST_WITHIN, clients),
                timeout(LAST_WITHIN, stored)
            )
        };
        let interrupted = async {
            while let Some(event) = events.recv().await {
                match event {
                    Event::Signal(signal) if signal == JOB_ENDS || signal == TIME_IS_OVER => return,
                    // A client whose stream has broken gets the rest.
                    Event::Stream(hello, ends) => {
                        drop(accepted.add::<Answer, Request>((hello, ends), drop));
                    }
                    _ => {}
                }
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = told => {}
            () = interrupted => {}
        }
    }
}
