//! Starts a daemon, runs it, and shuts it down.

mod identity;
mod launcher;
mod machines;
mod network;
pub(super) mod socket;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, bail};
use rand::SeedableRng as _;
use rand::rngs::ChaCha12Rng;
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use self::identity::{Identity, administration, admission_policy, member_after_another};
use self::launcher::launcher;
use self::machines::node;
use self::network::{multiaddress, network};
use self::socket::listen;
use super::event_loop::OwnServices;
use super::event_loop::{EventLoop, job_secrets};
use super::executor::Executor;
use super::executor::departure::Departure;
use super::executor::gpu_watch;
use super::executor::launch::{Launcher, sharing};
use super::files::Files;
use super::home::attachment::RECONNECT_WITHIN;
use super::home::deliveries::Deliveries;
use super::home::notifier::Notifier;
use super::home::watchers::Watchers;
use super::host::disk;
use super::host::gpus::{self};
use super::host::isolation::close_memory;
use super::http::Api;
use super::inbox::{Inbox, Request};
use super::links::Links;
use super::mesh::diagnostics::Diagnostics;
use super::mesh::member_filter::MemberFilter;
use super::mesh::members::Members;
use super::mesh::user_limits;
use super::services::Services;
use super::shutdown;
use super::streams::Streams;
use super::temporary::{self, Lifetime, Schedule};
use super::upgrade::Upgrades;
use super::watch::job_feed::ChangedJobs;
use super::watch::metrics;
use super::watch::usage_copies;
use super::{http, setup};
use crate::best_effort;
use crate::clock;
use crate::config::systemd;
use crate::config::{Config, Options};
use crate::core::executor::ledger;
use crate::core::jobs;
use crate::core::node::Input;
use crate::core::policy::{Action, Principal};
use crate::gpu::MPS;
use crate::gpu::{Inventory, Reading};
use crate::model::compat::sentences::Drain;
use crate::model::id::NodeId;
use crate::model::limits::API_STREAMS_MAX;
use crate::model::order::Order as _;
use crate::model::report::{self, LABELS_MAX};
use crate::model::text;
use crate::model::time::Duration;
use crate::runtime::os::open_files;
use crate::signals::Signals;
use crate::spawn;
use crate::store::{Loaded, Peer};

pub use super::ended::{Ended, is_duplicate};

/// Printed when the daemon is ready.
#[derive(Debug, Serialize)]
pub struct Ready {
    /// Id of the node.
    pub node: String,
    /// Name of the node.
    pub name: String,
    /// Id of the mesh.
    pub mesh: String,
    /// Path of the local API's socket.
    pub socket: String,
    /// Whether the node is already a member of its mesh.
    pub admitted: bool,
}

/// Runs a daemon until it leaves the mesh. Calls `ready` when the API accepts requests.
///
/// # Errors
/// If the daemon cannot start, or ends because of a failure.
pub fn run(config: Config, ready: impl FnOnce(Ready)) -> Result<()> {
    run_for(config, Lifetime::default(), ready)
}

/// The same for a node that may be temporary, and leave by itself.
pub(crate) fn run_for(config: Config, lifetime: Lifetime, ready: impl FnOnce(Ready)) -> Result<()> {
    close_memory()?;
    open_files::close_in_children();
    open_files::raise();
    open_files::raise_locked_memory();
    // Slow work runs on threads of its own. Waking a thread that is already awake is fastest, so
    // there are few; more help only on machines with many cores, for streaming.
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads((cores / 4).clamp(1, 4))
        // Threads that wait for a dead disk never return: each kind of work has its own limit.
        .max_blocking_threads(128)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let result = runtime.block_on(serve(config, lifetime, ready));
    runtime.shutdown_timeout(Duration::from_secs(2));
    result
}

async fn serve(mut config: Config, lifetime: Lifetime, ready: impl FnOnce(Ready)) -> Result<()> {
    let mut member = member_after_another(&config).await?;
    let schedule = temporary::prepare(&mut config, member.own.temporary_role(), lifetime).await?;
    let me = member.key.id();
    let name = config.name.clone().unwrap_or_else(hostname);
    // Before this daemon has children of its own.
    let upgrades = Upgrades::new(&config, me).context("cannot find the path of this program")?;
    let (gpus, looker) = gpus::start(inventory(&config, &member)?, &config)?;
    let policy = admission_policy(&member)?;
    let (inbox, requests) = Inbox::new();
    // Before the network, so that no machine gets in that was expelled.
    let administration = administration(&config, &member, &name, &policy, &inbox)?;
    let (net, events) = network(&config, &member, Arc::clone(&policy))?;
    let (links_in, links) = watch::channel(Links::default());
    let (changes_in, changes) = watch::channel(1);
    let job_files = Files::open(&config, &member.key, &net, &links, &inbox)?;
    let (to_services, for_services) = mpsc::channel(API_STREAMS_MAX);
    let (launcher, isolation) =
        launcher(&config, &member, &name, &inbox, (job_files, gpus), to_services).await?;
    watch_gpus(Arc::clone(&launcher), &config);
    let executor = Executor {
        launcher: Arc::clone(&launcher),
        members: Arc::clone(&policy),
        read_outputs: Default::default(),
    };

    let (remote_clients_in, remote_clients) = mpsc::channel(API_STREAMS_MAX);
    let streams = Streams { me, own: Arc::clone(&member.own), net, executor, links };
    let services = Services::start(streams.clone(), for_services);
    let (metrics, warning) = metrics::start(config.metrics, &inbox, &launcher.gpus).await;
    member.loaded.notes.extend(warning);
    let listener = listen(&config)?;
    let mut node =
        node(&config, &member, &name, (isolation, schedule.map(Schedule::stay)), &launcher)?;
    node.await_users(clock::now() + RECONNECT_WITHIN);
    let admitted = node.is_admitted();
    let founder = user_limits::founder(&member.loaded.peers, &policy);
    let driver = EventLoop {
        node,
        streams: streams.clone(),
        store: Arc::clone(&member.store),
        inbox: inbox.clone(),
        name: name.clone(),
        homes: HashMap::new(),
        member_filter: MemberFilter::new(Arc::clone(&policy)),
        rng: ChaCha12Rng::from_seed(*setup::random()?),
        job_secrets: job_secrets(&member.seed),
        mesh: member.mesh.to_string(),
        started: clock::now(),
        diagnostics: diagnostics(&config, &member, admitted),
        links: links_in,
        remote_clients: remote_clients_in,
        changes: changes_in,
        watchers: Watchers::default(),
        changed_jobs: ChangedJobs::default(),
        notifier: Notifier::new(Arc::clone(&launcher), policy),
        metrics,
        carried: BTreeMap::new(),
        plans_changed: Arc::default(),
        preflights: BTreeMap::new(),
        installing: BTreeMap::new(),
        offer: None,
        members: Members::new(&member.loaded.peers),
        keep_at: None,
        is_leaving: false,
        services: OwnServices::new(services.clone()),
    };
    let open = std::mem::take(&mut member.loaded.deliveries);
    let deliveries = Deliveries::new(open, inbox.clone(), &member.store, config.paths.clone())?;
    let known = left_by_previous(&config, &launcher, founder, &mut member.loaded).await;
    let driver = spawn::task(driver.run(events, requests, known));
    spawn::task(looker.run(inbox.clone()));
    spawn::task(usage_copies::give(streams.clone(), inbox.clone()));
    administration.start(&streams, member.loaded.peers);
    let maintenance = http::Maintenance::new(&config, upgrades);
    let api = Api::new(inbox.clone(), services, changes, deliveries, administration, maintenance);
    let server = spawn::task(http::serve(listener, remote_clients, api));
    let socket = config.paths.socket.display().to_string();
    let signals = Signals::new()?;
    ready(Ready { node: me.to_string(), name, mesh: member.mesh.to_string(), socket, admitted });
    spawn::task(async { spawn::blocking(systemd::keep_disks_mounted).await });
    let end = wait_for_end(&streams, driver, server, (signals, schedule)).await;
    best_effort::remove_file(&config.paths.socket);
    // Released last: the next daemon creates its socket as soon as it can lock the database.
    drop(member.store);
    end
}

/// What the previous daemon has left, as the first inputs of the core.
async fn left_by_previous(
    config: &Config,
    launcher: &Arc<Launcher>,
    founder: impl IntoIterator<Item = Input>,
    loaded: &mut Loaded,
) -> Vec<Input> {
    // The order matters: running tasks must hold their GPUs before other nodes see the GPUs, and
    // must be known before a home asks for them.
    let leases = launcher.recover().await.into_iter();
    let leases = leases.map(|lease| Input::Ledger(ledger::Input::Adopt(lease)));
    let trial = config.is_trial.then(|| Drain::OnTrial.text());
    let drained = loaded.drained.take().or(trial).map(|why| Input::Drain(Some(why)));
    let known = founder.into_iter().chain(drained).chain(leases);
    known.chain(stored_jobs(loaded)).collect()
}

/// The registers and jobs that the previous daemon has stored.
fn stored_jobs(loaded: &mut Loaded) -> impl Iterator<Item = Input> {
    let register = |(job, register)| Input::Register(job, Box::new(register));
    let recall = |record| Input::Job(jobs::Input::Recall(Box::new(record)));
    // The oldest ones are forgotten first.
    loaded.jobs.order_by_key(|record| record.state.ended_at());
    let registers = std::mem::take(&mut loaded.registers).into_iter().map(register);
    registers.chain(std::mem::take(&mut loaded.jobs).into_iter().map(recall))
}

/// Diagnostics that are known at the start.
fn diagnostics(config: &Config, member: &Identity, admitted: bool) -> Diagnostics {
    let Loaded { credential, peers, notes, .. } = &member.loaded;
    // After an endorsement by any member, the refusal of one inviter is not final.
    let is_endorsed = credential.as_ref().is_some_and(|known| known.endorsed.is_some());
    let inviters = if is_endorsed { BTreeSet::new() } else { inviters(config, peers) };
    let limits = user_limits::allowed(&config.gpus_per_user, member.key.id(), member.own.rights());
    let notes = notes.iter().cloned().chain(limits.err());
    let has_mps = Path::new(MPS).exists() && !config.extra().is_ok_and(|it| it.mps);
    let notes = notes.chain(has_mps.then(|| "tasks do not see MPS unless mps = true".to_owned()));
    let notes = notes.chain(disk::network_warning(&config.paths.dir)).collect();
    Diagnostics::new(notes, (!admitted).then_some((member.mesh, inviters)))
}

/// Waits until the event loop ends, a signal arrives, the node's time is over, or the local API
/// fails.
async fn wait_for_end(
    streams: &Streams,
    driver: JoinHandle<Result<(), Ended>>,
    mut server: JoinHandle<()>,
    (mut signals, schedule): (Signals, Option<Schedule>),
) -> Result<()> {
    let launcher = &streams.executor.launcher;
    tokio::pin!(driver);
    let served = tokio::select! {
        result = &mut driver => {
            server.abort();
            return Ok(result.context("the event loop failed")??);
        }
        _ = signals.next() => {
            launcher.departure.iter().for_each(Departure::on_signal);
            Ok(())
        }
        () = temporary::until_over(launcher, schedule) => Ok(()),
        // Without the API the daemon could not even be stopped.
        _ = &mut server => Err(anyhow!("the local API failed: restart the daemon")),
    };
    match &launcher.departure {
        Some(departure) => temporary::drain(streams, departure, &mut signals).await,
        None => shutdown::drain(launcher).await,
    }
    tracing::info!("leaving");
    launcher.inbox.tell(Request::Leave(None)).await;
    let left = driver.await.context("the event loop failed")?;
    server.abort();
    served?;
    Ok(left?)
}

/// The members that the ticket names: peers whose addresses contain an id.
fn inviters(config: &Config, remembered: &[(NodeId, Peer)]) -> BTreeSet<NodeId> {
    let named = config.peers.iter().filter_map(|peer| peer.rsplit_once("/p2p/")?.1.parse().ok());
    named.chain(remembered.iter().map(|(node, _)| *node)).collect()
}

/// Checks the settings that users may mistype, before the daemon starts.
///
/// # Errors
/// If a name, a label, an address or the value of `--gpus` is not valid.
pub fn check(config: &Config) -> Result<()> {
    let Err(error) = check_values(config) else { return Ok(()) };
    let message = format!("{error:#}");

    // The message names an option, but the value may come from the file.
    let without_options = Config::resolve(config.paths.clone(), Options::default());
    let of_file = without_options.and_then(|config| check_values(&config));
    if of_file.is_err_and(|error| format!("{error:#}") == message) {
        let file = config.paths.dir.join("config.toml");
        bail!("{}: {}", file.display(), message.trim_start_matches("--"));
    }
    Err(error)
}

fn check_values(config: &Config) -> Result<()> {
    if let Some(name) = config.name.as_ref().filter(|name| !text::is_name(name)) {
        bail!("--name {}: {}", text::printable(name), text::NAME_RULE);
    }
    let texts = || config.labels.iter().flat_map(|(key, value)| [key, value]);
    if let Some(label) = texts().find(|label| !text::is_printable(label)) {
        bail!("--label {}: a label may only contain visible characters", text::printable(label));
    }
    if config.labels.len() > LABELS_MAX {
        bail!("{} labels: a node can have up to {LABELS_MAX}", config.labels.len());
    }
    if let Some(label) = texts().find(|text| !report::fits(text)) {
        bail!("--label {}...: it is too long", label.chars().take(20).collect::<String>());
    }
    let is_wrong = |(name, value): &(&String, &String)| {
        name.is_empty() || name.contains(['=', '\0']) || value.contains('\0')
    };
    if let Some((name, _)) = config.task_env.iter().find(is_wrong) {
        let name = text::printable(name);
        bail!("task_env: `{name}` is not a variable; example: task_env = {{ PATH = \"/bin\" }}");
    }
    user_limits::check(&config.gpus_per_user)?;
    config.listen.iter().try_for_each(|address| multiaddress("--listen", address).map(drop))?;
    config.peers.iter().try_for_each(|peer| network::peer_address(peer).map(drop))?;
    gpus::simulated(&config.gpus).map(drop)
}

/// The GPUs that the configuration offers.
fn inventory(config: &Config, member: &Identity) -> Result<Inventory> {
    let own = Principal::Peer(member.key.id(), member.own.rights());
    if own.may(Action::RunTasks) || member.own.temporary_role().is_some() {
        return gpus::inventory(config, member.key.id(), &|name| std::env::var(name).ok());
    }
    let note = (config.gpus != "none").then(|| member.own.why_no_gpus());
    Ok(Box::new(move |_| Reading { note: note.clone(), ..Reading::default() }))
}

fn hostname() -> String {
    let name = hostname::get().ok().and_then(|name| name.into_string().ok());
    name.filter(|name| text::is_name(name)).unwrap_or_else(|| "node".into())
}

/// Follows what tasks and the owner's programs do on the GPUs.
fn watch_gpus(launcher: Arc<Launcher>, config: &Config) {
    spawn::task(sharing::measure(Arc::clone(&launcher)));
    spawn::task(sharing::try_limits(Arc::clone(&launcher)));
    spawn::task(gpu_watch::guard_memory(Arc::clone(&launcher)));
    spawn::task(gpu_watch::run(Arc::clone(&launcher), config.end_idle_after));
    spawn::task(async move { launcher.lender.follow(&launcher.gpus, &launcher.inbox).await });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Paths;

    #[test]
    fn a_wrong_value_in_the_file_is_not_blamed_on_an_option() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("config.toml");
        std::fs::write(&file, "name = 'gpu 7'").unwrap();
        let paths = Paths { dir: folder.path().into(), ..Paths::default() };

        let error = check(&Config::resolve(paths, Options::default()).unwrap()).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("{}: name gpu 7: {}", file.display(), text::NAME_RULE)
        );
    }

    /// Otherwise two nodes could look the same: `n1`, and `n1` with a zero-width space.
    #[test]
    fn names_and_labels_have_visible_characters_only() {
        let told = |name: &str, label: &str| {
            let labels = vec![("rack".to_owned(), label.to_owned())];
            let options = Options { name: Some(name.into()), labels, ..Options::default() };
            let paths = Paths { dir: "/".into(), socket: "/".into() };
            let config = Config::resolve(paths, options).unwrap();
            check(&config).map_err(|error| error.to_string())
        };
        assert_eq!(told("n1", "b 7"), Ok(()));
        let name = told("n1\u{200b}", "b").unwrap_err();
        assert!(name.starts_with("--name n1\u{fffd}: names must have"), "{name}");
        let label = told("n1", "\x1b[2J").unwrap_err();
        assert!(label.starts_with("--label \u{fffd}[2J: "), "{label}");
    }
}
