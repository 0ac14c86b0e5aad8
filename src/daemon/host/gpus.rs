//! Reads the state of this machine's GPUs: periodically, when a user asks for it, and before a
//! lease, so that no task gets a GPU that another program has started to use.
//!
//! The GPU driver may take seconds to answer, or hang forever, so it is called on one separate
//! thread. While it hangs, the GPUs are shown as broken and running tasks continue. The GPUs are
//! offered again when the driver answers.

mod inventory;
mod programs;
mod roster;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::timeout;

pub(crate) use self::inventory::{inventory, probe, simulated};
use self::programs::Ignored;
pub(crate) use self::roster::ROSTER;
use self::roster::Roster;
use super::memory::memory;
use super::unix_users;
use crate::clock;
use crate::config::Config;
use crate::core::executor::gpu_watch::Condition;
use crate::core::executor::ledger;
use crate::core::node::Input;
use crate::daemon::inbox::{Inbox, Request};
use crate::gpu::{Device, Inventory, Query, Reading};
use crate::model::card::is_amd;
use crate::model::compat::reasons::Fault;
use crate::model::id::GpuUuid;
use crate::model::report::{GPUS_MAX, Gpu, GpuHealth};
use crate::model::stream::GpuFigures;
use crate::model::time::{Duration, Instant};
use crate::runtime::environment::gpus::GpuFacts;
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

/// How long a caller waits for a check of CUDA.
const PATIENCE_FOR_CUDA: Duration = Duration::from_secs(8);

/// The GPU driver is considered hung after this time.
const HANGS: Duration = Duration::from_secs(10);

/// The same for the first reading. Without persistence mode, the driver needs seconds for each GPU.
/// Until then, the node's GPUs are unknown, and jobs wait for them.
const STARTS_WITHIN: Duration = Duration::from_mins(2);

/// Size of the cache of user names.
const NAMES_MAX: usize = 64;

/// Handle to the latest reading.
#[derive(Clone, Debug)]
pub(crate) struct Gpus {
    latest: watch::Receiver<Latest>,
    wanted: Arc<Wanted>,
    started: Instant,
}

/// Asks for another reading.
#[derive(Debug, Default)]
struct Wanted {
    reading: Notify,
    /// Whether it has to contain details.
    details: AtomicBool,
    /// Whether it has to check CUDA.
    checks_cuda: AtomicBool,
    /// When a task last ended that had GPUs.
    outdated: Mutex<Option<Instant>>,
}

/// The latest reading.
#[derive(Clone, Debug, Default)]
pub(crate) struct Latest {
    /// When the reading started; `None` before the first one and while the GPU driver hangs.
    began: Option<Instant>,
    /// Whether it contains details.
    details: bool,
    /// Whether CUDA was checked for it.
    checks_cuda: bool,
    gpus: Arc<[Gpu]>,
    figures: Vec<GpuFigures>,
    facts: Facts,
    conditions: Conditions,
}

/// What a task is told about its GPUs, and about the others.
#[derive(Clone, Debug, Default)]
struct Facts {
    /// The device files of each GPU for which they are known.
    files: BTreeMap<GpuUuid, Vec<PathBuf>>,
    capabilities: BTreeMap<GpuUuid, u16>,
    amd: BTreeSet<GpuUuid>,
    /// See [`Reading::driver_version`].
    driver_version: Option<String>,
    cuda_max: Option<u8>,
    /// The GPUs on which CUDA does not start, and why.
    without_cuda: BTreeMap<GpuUuid, String>,
    /// See [`Reading::has_gap`].
    has_gap: bool,
    /// Whether a program that belongs to no task makes a GPU busy.
    has_other_programs: bool,
    /// See [`Device::hides_programs`].
    hides_programs: bool,
    /// The most memory that each task uses of a GPU.
    by_tasks: BTreeMap<String, u64>,
}

/// What is known of each GPU.
type Conditions = BTreeMap<GpuUuid, Condition>;

impl Latest {
    /// When the reading started, and what it says about each GPU; nothing while the driver hangs.
    pub(crate) fn conditions(&self) -> (Option<Instant>, Conditions) {
        (self.began, self.conditions.clone())
    }

    /// The version of NVIDIA's driver, if it is known.
    pub(crate) fn driver_version(&self) -> Option<String> {
        self.facts.driver_version.clone()
    }

    /// The device files of all GPUs.
    pub(crate) fn files(&self) -> BTreeSet<PathBuf> {
        self.facts.files.values().flatten().cloned().collect()
    }
}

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

    /// Waits for the first reading of a daemon that has just started. Until then, its report has no
    /// GPUs. The first check of CUDA takes seconds.
    pub(crate) async fn first_reading(&self) {
        let left = (self.started + PATIENCE_FOR_CUDA).since(clock::now());
        let _ = timeout(left, self.latest.clone().wait_for(|latest| latest.began.is_some())).await;
    }

    /// The current load with details or, if the driver is slow, the latest one. `None` before the
    /// first reading and while the driver hangs.
    pub(crate) async fn recent(&self) -> Option<Vec<GpuFigures>> {
        let current = self.look(true).await;
        current.or_else(|| {
            let latest = self.latest.borrow();
            latest.began.map(|_| latest.figures.clone())
        })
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
        let now = clock::now();
        let is_later = |latest: &Latest| latest.began >= Some(now) && latest.details;
        Some(self.read(true, is_later, PATIENCE_FOR_NEWS).await?.figures)
    }

    /// Reads the GPUs and tries CUDA on them, also on a node that is drained. The core has received
    /// the result before this returns, unless the driver takes too long.
    pub(crate) async fn check(&self) -> Latest {
        let now = clock::now();
        let mut latest = self.latest.clone();
        let checked = async {
            loop {
                // A reading that has just begun may take the request, and is too early.
                self.wanted.checks_cuda.store(true, Ordering::Relaxed);
                self.wanted.reading.notify_one();
                latest.mark_unchanged();
                latest.changed().await.ok()?;
                let latest = latest.borrow();
                if latest.began >= Some(now) && latest.checks_cuda {
                    return Some(latest.clone());
                }
            }
        };
        let checked = timeout(PATIENCE_FOR_CUDA, checked).await.ok().flatten();
        checked.unwrap_or_else(|| self.latest.borrow().clone())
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

    /// Whether a program that belongs to no task uses a GPU now.
    pub(crate) async fn has_other_programs(&self) -> bool {
        self.look(false).await;
        self.latest.borrow().facts.has_other_programs
    }

    /// Whether such programs cannot be noticed here.
    pub(crate) async fn hides_programs(&self) -> bool {
        self.first_reading().await;
        self.latest.borrow().facts.hides_programs
    }

    /// The GPU memory of each task, by the task's id, as far as the driver says.
    pub(crate) async fn memory_of_tasks(&self) -> BTreeMap<String, u64> {
        self.look(false).await;
        self.latest.borrow().facts.by_tasks.clone()
    }

    /// The GPUs of the latest reading.
    pub(crate) fn inventory(&self) -> Arc<[Gpu]> {
        Arc::clone(&self.latest.borrow().gpus)
    }

    /// All later readings.
    pub(crate) fn readings(&self) -> watch::Receiver<Latest> {
        self.latest.clone()
    }

    /// One of these GPUs that does not work any more. Asks the driver, because programs notice that
    /// first.
    pub(crate) async fn failed(&self, gpus: &[GpuUuid]) -> Option<Condition> {
        if gpus.is_empty() {
            return None;
        }
        let Latest { conditions, facts, .. } = self.check().await;
        gpus.iter().find_map(|uuid| {
            let mut gpu = conditions.get(uuid)?.clone();
            let without_cuda = facts.without_cuda.get(uuid).map(|why| Fault::GpuLost.with(why));
            gpu.fault = gpu.fault.or(without_cuda);
            Some(gpu).filter(|gpu| gpu.fault.is_some() || gpu.is_denied)
        })
    }

    /// What a task with these GPUs has to be told.
    pub(crate) fn facts(&self, gpus: &[(GpuUuid, u32)]) -> GpuFacts {
        let latest = self.latest.borrow();
        let Facts { files, capabilities, amd, driver_version, has_gap, .. } = &latest.facts;
        let files = gpus.iter().map(|(uuid, _)| files.get(uuid).cloned());
        GpuFacts {
            files: files.collect::<Option<Vec<_>>>().map(|files| files.concat()),
            capability: gpus.iter().filter_map(|(uuid, _)| capabilities.get(uuid)).min().copied(),
            is_amd: !gpus.is_empty() && gpus.iter().all(|(uuid, _)| amd.contains(uuid)),
            amd: amd.clone(),
            has_nvidia: amd.len() < capabilities.len(),
            driver_version: driver_version.clone(),
            cuda_max: latest.facts.cuda_max,
            has_gap: *has_gap,
            uses_mps: false,
        }
    }
}

/// Reads the GPUs and reports changes to the core.
#[derive(Debug)]
pub(crate) struct Looker {
    driver: mpsc::Sender<(Query, oneshot::Sender<Seen>)>,
    latest: watch::Sender<Latest>,
    wanted: Arc<Wanted>,
}

/// One reading.
#[derive(Debug, Default)]
struct Seen {
    gpus: Vec<Gpu>,
    figures: Vec<GpuFigures>,
    facts: Facts,
    conditions: Conditions,
    note: Option<String>,
    is_checking: bool,
    /// User id of each process, by pid.
    users: BTreeMap<u32, u32>,
}

/// Starts the thread that calls the GPU driver.
pub(crate) fn start(mut inventory: Inventory, config: &Config) -> io::Result<(Gpus, Looker)> {
    let ignored =
        Ignored { below: config.gpu_ignored_bytes, programs: config.gpu_ignored_programs.clone() };
    let mut roster = Roster::open(config);
    let (driver, mut asked) = mpsc::channel::<(Query, oneshot::Sender<Seen>)>(1);
    // Not a thread of the runtime, because the runtime would wait for it at shutdown.
    std::thread::Builder::new().name("gpus".into()).spawn(move || {
        while let Some((query, reply)) = asked.blocking_recv() {
            // Fails only while the daemon is stopping.
            let _ = reply.send(see(roster.complete(inventory(query)), &ignored));
        }
    })?;
    let (latest, watched) = watch::channel(Latest::default());
    let wanted = Arc::new(Wanted::default());
    let gpus = Gpus { latest: watched, wanted: Arc::clone(&wanted), started: clock::now() };
    Ok((gpus, Looker { driver, latest, wanted }))
}

impl Looker {
    /// Runs until the daemon stops.
    pub(crate) async fn run(self, inbox: Inbox) {
        let mut names = BTreeMap::new();
        let mut gpus = Vec::new();
        // The latest that the driver has said. It may hang, and lack a GPU when it answers again.
        let mut before = Conditions::new();
        let mut patience = STARTS_WITHIN;
        loop {
            let began = clock::now();
            // The core must know first that a reading starts: see `ledger::Input::Looking`.
            let Some(is_idle) = inbox.ask(Request::Looking).await else { break };
            inbox.input(Input::MemoryFree(memory().1)).await;
            let details = self.wanted.details.swap(false, Ordering::Relaxed);
            let checks_cuda = self.wanted.checks_cuda.swap(false, Ordering::Relaxed);
            let query = Query { details, checks_cuda, is_idle: is_idle && !checks_cuda };
            let (reply, mut answer) = oneshot::channel();
            if self.driver.send((query, reply)).await.is_err() {
                break;
            }
            let seen = match timeout(patience, &mut answer).await {
                Ok(seen) => seen,
                Err(_elapsed) => {
                    tracing::warn!("the GPU driver has not responded for {} s", patience.as_secs());
                    self.latest.send_replace(Latest::default());
                    inbox.input(broken(&gpus)).await;
                    answer.await
                }
            };
            // Fails only if reading the GPUs panics.
            let Ok(mut seen) = seen else { break };
            patience = HANGS;
            name_users(&mut seen, &mut names).await;
            seen.add_vanished(&mut before);
            inbox.tell(Request::CudaMax(seen.facts.cuda_max)).await;
            inbox.input(Input::Inventory(seen.gpus.clone(), seen.note)).await;
            let Seen { figures, facts, conditions, .. } = seen;
            let by_tasks = facts.by_tasks.clone();
            let began = Some(began);
            let all = seen.gpus.as_slice().into();
            let latest =
                Latest { began, details, checks_cuda, gpus: all, figures, facts, conditions };
            self.latest.send_replace(latest);
            // Nobody waits for this.
            inbox.ledger(ledger::Input::MemoryUsed(by_tasks)).await;
            gpus = seen.gpus;
            let is_used = gpus.iter().any(|gpu| !gpu.processes.is_empty());
            let wait = match (seen.is_checking, is_used) {
                (true, _) => FRESH,
                (false, true) => EVERY_WHILE_USED,
                (false, false) => EVERY,
            };
            // Read again after a timeout or a request.
            let _ = timeout(wait, self.wanted.reading.notified()).await;
        }
        inbox.input(broken(&gpus)).await;
    }
}

impl Seen {
    /// Adds the GPUs that the driver does not report any more, although it works.
    fn add_vanished(&mut self, before: &mut Conditions) {
        if self.note.is_some() && self.gpus.is_empty() {
            return;
        }
        for (uuid, gpu) in &*before {
            if self.conditions.len() < GPUS_MAX && !self.conditions.contains_key(uuid) {
                let fault = Some(Fault::GpuLost.with("its driver no longer reports it"));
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
    let note = reading.note.or(reading.warning);
    let mut seen = Seen { note, is_checking: reading.is_checking, ..Seen::default() };
    seen.facts.driver_version = reading.driver_version;
    seen.facts.cuda_max = reading.cuda_max;
    seen.facts.has_gap = reading.has_gap;
    for device in reading.gpus {
        let Device { uuid, index, model, capability, memory_bytes, .. } = device;
        let processes = programs::examine(&device.processes, ignored);
        seen.facts.files.extend(device.files.map(|files| (uuid.clone(), files)));
        seen.facts.has_other_programs |= processes.iter().any(programs::is_foreign);
        seen.facts.hides_programs |= device.hides_programs;
        seen.facts.capabilities.insert(uuid.clone(), capability);
        seen.facts.amd.extend(is_amd(&model).then(|| uuid.clone()));
        if let (GpuHealth::Broken(why), true) = (&device.health, device.lacks_cuda) {
            seen.facts.without_cuda.insert(uuid.clone(), why.clone());
        }
        let (by_tasks, foreign_bytes) = programs::memory(&device.processes);
        for (task, bytes) in by_tasks {
            let most = seen.facts.by_tasks.entry(task).or_default();
            *most = bytes.max(*most);
        }
        let fault = match &device.health {
            GpuHealth::Broken(why) if device.has_fault => Some(why.clone()),
            _ => None,
        };
        let is_denied =
            matches!(&device.health, GpuHealth::Broken(why) if Fault::GpuDenied.is_in(why));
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
            one_process: device.one_process,
            health: device.health,
            foreign_bytes,
            processes,
            ..Gpu::default()
        });
    }
    seen
}
