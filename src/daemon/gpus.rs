//! Reads the state of this machine's GPUs: periodically, when a user asks for it, and before a
//! lease, so that no task gets a GPU that another program has started to use.
//!
//! The GPU driver may take seconds to answer, or hang forever, so it is called on one separate
//! thread. While it hangs, the GPUs are shown as broken and running tasks continue. The GPUs are
//! offered again when the driver answers.

mod programs;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, bail};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::timeout;

use self::programs::Ignored;
use super::inbox::{Inbox, Request};
use super::memory::memory;
use super::unix_users;
use crate::clock;
use crate::config::Config;
use crate::core::executor::gpu_watch::Condition;
use crate::core::executor::ledger;
use crate::core::node::Input;
use crate::gpu::{DENIED, Device, Inventory, Reading, Simulated};
use crate::model::id::{GpuUuid, LeaseSeq};
use crate::model::report::{GPUS_MAX, Gpu, GpuHealth};
use crate::model::stream::GpuFigures;
use crate::model::time::{Duration, Instant};
use crate::runtime::user_of;

/// Time between two reads if nobody asks.
const EVERY: Duration = Duration::from_secs(30);

/// Time between two reads while another program uses a GPU, to notice soon when it ends.
const EVERY_WHILE_USED: Duration = Duration::from_secs(5);

/// A reading that is newer than this counts as current.
const FRESH: Duration = Duration::from_secs(1);

/// How long a caller waits for a current reading, and for the name of a user.
const PATIENCE: Duration = Duration::from_millis(500);

/// How long a caller waits for a reading that starts now. The driver is slow when a GPU has failed.
const PATIENCE_FOR_NEWS: Duration = Duration::from_secs(3);

/// The GPU driver is considered hung after this time.
const HANGS: Duration = Duration::from_secs(10);

/// Size of the cache of user names.
const NAMES_MAX: usize = 64;

/// Handle to the latest reading.
#[derive(Clone, Debug)]
pub(crate) struct Gpus {
    latest: watch::Receiver<Latest>,
    wanted: Arc<Wanted>,
}

/// Asks for another reading.
#[derive(Debug, Default)]
struct Wanted {
    reading: Notify,
    /// Whether it has to contain details.
    details: AtomicBool,
    /// When a task last ended that had GPUs.
    outdated: Mutex<Option<Instant>>,
}

/// The latest reading.
#[derive(Clone, Debug, Default)]
pub(super) struct Latest {
    /// When the reading started; `None` before the first one and while the GPU driver hangs.
    began: Option<Instant>,
    /// Whether it contains details.
    details: bool,
    figures: Vec<GpuFigures>,
    files: Files,
    conditions: Conditions,
}

/// What is known of each GPU.
type Conditions = BTreeMap<GpuUuid, Condition>;

impl Latest {
    /// When the reading started, and what it says about each GPU; nothing while the driver hangs.
    pub(super) fn conditions(&self) -> (Option<Instant>, Conditions) {
        (self.began, self.conditions.clone())
    }

    /// The device files of all GPUs.
    pub(super) fn files(&self) -> BTreeSet<PathBuf> {
        self.files.values().flatten().cloned().collect()
    }
}

/// The device files of each GPU for which they are known.
type Files = BTreeMap<GpuUuid, Vec<PathBuf>>;

impl Gpus {
    /// The current load of the GPUs, with details if asked for; `None` if the GPU driver does not
    /// answer in time. The core has received the same reading before this returns.
    pub(crate) async fn look(&self, details: bool) -> Option<Vec<GpuFigures>> {
        let (now, outdated) = (clock::now(), *self.wanted.outdated.lock());
        let is_fresh = |latest: &Latest| {
            let is_new = |began| began + FRESH >= now && Some(began) >= outdated;
            latest.began.is_some_and(is_new) && (latest.details || !details)
        };
        Some(self.read(details, is_fresh, PATIENCE).await?.figures)
    }

    /// A task with GPUs has ended. While it ran, readings did not tell its processes from others,
    /// and a process that it has only adopted may have left some that still use the GPUs.
    pub(crate) fn outdate(&self) {
        *self.wanted.outdated.lock() = Some(clock::now());
        // Right away, so that the next task need not wait for it.
        self.wanted.reading.notify_one();
    }

    /// The same from a reading that starts after this call: another program may just have begun to
    /// use a GPU.
    pub(crate) async fn look_again(&self) -> Option<Vec<GpuFigures>> {
        Some(self.read_again().await?.figures)
    }

    async fn read_again(&self) -> Option<Latest> {
        let now = clock::now();
        let is_later = |latest: &Latest| latest.began.is_some_and(|began| began >= now);
        self.read(false, is_later, PATIENCE_FOR_NEWS).await
    }

    /// Waits for a reading that is as wanted.
    async fn read(
        &self,
        details: bool,
        is_wanted: impl Fn(&Latest) -> bool,
        patience: Duration,
    ) -> Option<Latest> {
        let mut latest = self.latest.clone();
        if !is_wanted(&latest.borrow()) {
            self.wanted.details.fetch_or(details, Ordering::Relaxed);
            self.wanted.reading.notify_one();
        }
        let wanted = timeout(patience, latest.wait_for(|latest| is_wanted(latest))).await;
        Some(wanted.ok()?.ok()?.clone())
    }

    /// All later readings.
    pub(super) fn readings(&self) -> watch::Receiver<Latest> {
        self.latest.clone()
    }

    /// One of these GPUs that does not work any more. Asks the driver, because programs notice that
    /// first.
    pub(super) async fn failed(&self, gpus: &[GpuUuid]) -> Option<Condition> {
        if gpus.is_empty() {
            return None;
        }
        let latest = self.read_again().await;
        let conditions = latest.unwrap_or_else(|| self.latest.borrow().clone()).conditions;
        let mut found = gpus.iter().filter_map(|gpu| conditions.get(gpu));
        found.find(|gpu| gpu.fault.is_some() || gpu.is_denied).cloned()
    }

    /// The device files of these GPUs; `None` if some are unknown.
    pub(crate) fn files(&self, gpus: &[(GpuUuid, u32)]) -> Option<Vec<PathBuf>> {
        let latest = self.latest.borrow();
        let files = gpus.iter().map(|(uuid, _)| latest.files.get(uuid).cloned());
        Some(files.collect::<Option<Vec<_>>>()?.concat())
    }
}

/// Reads the GPUs and reports changes to the core.
#[derive(Debug)]
pub(super) struct Looker {
    /// Each request says whether it wants details.
    driver: mpsc::Sender<(bool, oneshot::Sender<Seen>)>,
    latest: watch::Sender<Latest>,
    wanted: Arc<Wanted>,
}

/// One reading.
#[derive(Debug, Default)]
struct Seen {
    gpus: Vec<Gpu>,
    figures: Vec<GpuFigures>,
    files: Files,
    conditions: Conditions,
    note: Option<String>,
    /// User id of each process, by pid.
    users: BTreeMap<u32, u32>,
    /// The most memory that each task uses of a GPU.
    by_tasks: BTreeMap<String, u64>,
}

/// Starts the thread that calls the GPU driver.
pub(super) fn start(mut inventory: Inventory, config: &Config) -> io::Result<(Gpus, Looker)> {
    let ignored =
        Ignored { below: config.gpu_ignored_bytes, programs: config.gpu_ignored_programs.clone() };
    let (driver, mut asked) = mpsc::channel::<(bool, oneshot::Sender<Seen>)>(1);
    // Not a thread of the runtime, because the runtime would wait for it at shutdown.
    std::thread::Builder::new().name("gpus".into()).spawn(move || {
        while let Some((details, reply)) = asked.blocking_recv() {
            // Fails only while the daemon is stopping.
            let _ = reply.send(see(inventory(details), &ignored));
        }
    })?;
    let (latest, watched) = watch::channel(Latest::default());
    let wanted = Arc::new(Wanted::default());
    let gpus = Gpus { latest: watched, wanted: Arc::clone(&wanted) };
    Ok((gpus, Looker { driver, latest, wanted }))
}

impl Looker {
    /// Runs until the daemon stops.
    pub(super) async fn run(self, inbox: Inbox) {
        let mut names = BTreeMap::new();
        let mut gpus = Vec::new();
        // The latest that the driver has said. It may hang, and lack a GPU when it answers again.
        let mut before = Conditions::new();
        loop {
            let began = clock::now();
            // The core must know first that a reading starts: see `ledger::Input::Looking`.
            if inbox.ask(Request::Looking).await.is_none() {
                break;
            }
            inbox.input(Input::MemoryFree(memory().1)).await;
            let details = self.wanted.details.swap(false, Ordering::Relaxed);
            let (reply, mut answer) = oneshot::channel();
            if self.driver.send((details, reply)).await.is_err() {
                break;
            }
            let seen = match timeout(HANGS, &mut answer).await {
                Ok(seen) => seen,
                Err(_elapsed) => {
                    tracing::warn!("the GPU driver has not responded for {} s", HANGS.as_secs());
                    self.latest.send_replace(Latest::default());
                    inbox.input(broken(&gpus)).await;
                    answer.await
                }
            };
            // Fails only if reading the GPUs panics.
            let Ok(mut seen) = seen else { break };
            name_users(&mut seen, &mut names).await;
            seen.add_vanished(&mut before);
            inbox.input(Input::Inventory(seen.gpus.clone(), seen.note)).await;
            let Seen { figures, files, conditions, by_tasks, .. } = seen;
            let began = Some(began);
            self.latest.send_replace(Latest { began, details, figures, files, conditions });
            // Nobody waits for this.
            inbox.ledger(ledger::Input::MemoryUsed(by_tasks)).await;
            gpus = seen.gpus;
            let is_used = gpus.iter().any(|gpu| !gpu.processes.is_empty());
            let wait = if is_used { EVERY_WHILE_USED } else { EVERY };
            // Read again after a timeout or a request.
            let _ = timeout(wait, self.wanted.reading.notified()).await;
        }
        inbox.input(broken(&gpus)).await;
    }
}

impl Seen {
    /// Adds the GPUs that the driver does not report any more, although it works.
    fn add_vanished(&mut self, before: &mut Conditions) {
        if self.note.is_some() {
            return;
        }
        for (uuid, gpu) in &*before {
            if self.conditions.len() < GPUS_MAX && !self.conditions.contains_key(uuid) {
                let fault = Some("lost: its driver no longer reports it".to_owned());
                self.conditions.insert(uuid.clone(), Condition { fault, ..gpu.clone() });
            }
        }
        before.clone_from(&self.conditions);
    }
}

/// Looks up the names of the processes' users. Not on the thread that calls the GPU driver: a name
/// service that hangs must not make a GPU look broken.
async fn name_users(seen: &mut Seen, names: &mut BTreeMap<u32, String>) {
    for process in seen.gpus.iter_mut().flat_map(|gpu| &mut gpu.processes) {
        let Some(uid) = process.pid.and_then(|pid| seen.users.get(&pid)) else { continue };
        if !names.contains_key(uid) {
            if names.len() >= NAMES_MAX {
                names.clear();
            }
            let name = timeout(PATIENCE, unix_users::name_of(*uid)).await;
            names.insert(*uid, name.unwrap_or_else(|_| uid.to_string()));
        }
        process.user = names.get(uid).cloned();
    }
}

/// The GPUs to simulate, if any.
pub(super) fn simulated(which: &str) -> Result<Option<Simulated>> {
    let told = || format!("--gpus {which}");
    match which.strip_prefix("sim:") {
        Some(spec) => Ok(Some(spec.parse().with_context(told)?)),
        None if matches!(which, "amd" | "auto" | "none") => Ok(None),
        None if which.parse::<Simulated>().is_ok() => {
            bail!("--gpus {which}: to simulate these GPUs, use sim:{which}")
        }
        None => {
            bail!("--gpus {which}: use auto, amd, none, or simulated GPUs such as sim:4xA100-80G")
        }
    }
}

/// Marks all GPUs of the last reading as broken, because the driver does not answer.
fn broken(gpus: &[Gpu]) -> Input {
    let why = "the GPU driver does not answer".to_owned();
    let broken = |gpu: &Gpu| {
        let health = GpuHealth::Broken(why.clone());
        Gpu { health, processes: Vec::new(), ..gpu.clone() }
    };
    let gpus: Vec<Gpu> = gpus.iter().map(broken).collect();
    let note = gpus.is_empty().then_some(why);
    Input::Inventory(gpus, note)
}

/// Separates the load, which changes all the time, from the facts that go into the node's report.
fn see(reading: Reading, ignored: &Ignored) -> Seen {
    let mut seen = Seen { note: reading.note, ..Seen::default() };
    for device in reading.gpus {
        let Device { uuid, index, model, capability, memory_bytes, .. } = device;
        let processes = programs::examine(&device.processes, ignored);
        seen.files.extend(device.files.map(|files| (uuid.clone(), files)));
        let (by_tasks, foreign_bytes) = programs::memory(&device.processes);
        for (task, bytes) in by_tasks {
            let most = seen.by_tasks.entry(task).or_default();
            *most = bytes.max(*most);
        }
        let fault = match &device.health {
            GpuHealth::Broken(why) if device.has_fault => Some(why.clone()),
            _ => None,
        };
        let is_denied = matches!(&device.health, GpuHealth::Broken(why) if why == DENIED);
        let condition = Condition { index, utilization: device.utilization, fault, is_denied };
        seen.conditions.insert(uuid.clone(), condition);
        let pids = processes.iter().filter_map(|process| process.pid);
        seen.users.extend(pids.filter_map(|pid| Some((pid, user_of(pid)?))));
        seen.figures.push(GpuFigures {
            uuid: uuid.clone(),
            memory_free_bytes: device.memory_free_bytes,
            utilization: device.utilization,
            processes: processes.iter().map(|it| (it.pid, it.memory_bytes)).collect(),
            details: device.details,
        });
        seen.gpus.push(Gpu {
            uuid,
            index,
            model,
            capability,
            groups: device.groups,
            memory_bytes,
            unified_memory: device.unified_memory,
            memory_free_bytes: 0,
            utilization: None,
            health: device.health,
            seq: LeaseSeq(0),
            lease: None,
            other_leases: Vec::new(),
            foreign_bytes,
            processes,
        });
    }
    seen
}
