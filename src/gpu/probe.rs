//! Finds out in a new process whether programs can use CUDA.
//!
//! The daemon's own NVML cannot tell. The kernel compares the versions of driver and library only
//! when a process opens it, and CUDA needs more than NVML does: `nvidia-uvm`, the Fabric Manager,
//! and device files that the user of a task may open.

mod hiding;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;

use serde::{Deserialize, Serialize};

pub(crate) use self::hiding::HidingVerdict;
use super::amd::probe::AmdFindings;
use super::cuda::{self, Cuda, CudaError};
use super::nvml::driver::{call_like_nccl, uuids_at, working_gpus};
use crate::clock;
use crate::model::compat::reasons::Fault;
use crate::model::time::{Duration, Instant};

/// First argument that makes this program a probe. The second is an [`Order`] in JSON.
pub(crate) const PROBE: &str = "__probe";

/// What a probe does.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    /// The setting `nvml_library`.
    pub(crate) nvml: Option<PathBuf>,
    /// The user that tries CUDA, if the probe starts as root.
    pub(crate) user: Option<UserIds>,
    /// The `LD_LIBRARY_PATH` that the node gives to tasks. Others than root may write there, so
    /// nothing is loaded from it before the probe has become `user`.
    pub(crate) library_path: Option<String>,
    /// Whether it runs as a job: it uses the memory of each GPU, and keeps them until its standard
    /// input ends.
    pub(crate) allocates: bool,
    /// Bytes that such a job then tries to take in addition, which are more than its share.
    pub(crate) excess_bytes: Option<usize>,
    /// Whether it runs as a job with GPUs of AMD. It prints [`AmdFindings`] then.
    pub(crate) is_for_amd: bool,
    /// How it tries one GPU outside of a job, if it does.
    pub(crate) trial: Option<HidingTrial>,
}

/// How a probe tries one GPU. It starts CUDA and NVML as a task would, but uses no memory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum HidingTrial {
    /// The device files of all GPUs are hidden, except for these.
    Hidden(Vec<PathBuf>),
    /// No file is hidden.
    Open,
}

/// The ids with which tasks run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UserIds {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
}

/// What a probe prints, as one line of JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Findings {
    /// The UUIDs of the GPUs that NVML can open, or why it fails. In a job, those that it was
    /// given.
    pub(crate) driver: Result<Vec<String>, String>,
    /// The UUIDs of the GPUs that CUDA sees.
    pub(crate) cuda: Result<Vec<String>, CudaError>,
    /// The newest major version of CUDA that the library of tasks supports, if it starts.
    #[serde(default)]
    pub(crate) cuda_max: Option<u8>,
    /// In a job: the GPUs that NVML has at the indices in `CUDA_VISIBLE_DEVICES`.
    #[serde(default)]
    pub(crate) at_indices: Option<Vec<String>>,
    /// Whether NCCL connects the GPUs, if that was tried.
    #[serde(default)]
    pub(crate) nccl: Option<Result<(), CudaError>>,
    /// Whether NVML answers the calls that NCCL makes at its start, if that was tried.
    #[serde(default)]
    pub(crate) calls_of_nccl: Option<Result<(), String>>,
    /// In a job: the version of the driver that its node has told it.
    #[serde(default)]
    pub(crate) driver_version: Option<String>,
    /// Whether it has got the [`Order::excess_bytes`], if that was tried.
    #[serde(default)]
    pub(crate) has_exceeded: Option<bool>,
    /// The device files of the whole GPUs in `driver`, by their UUIDs.
    #[serde(default)]
    device_files: BTreeMap<String, Vec<PathBuf>>,
    /// Whether the system has not let the probe hide GPUs.
    #[serde(default)]
    cannot_hide: bool,
}

impl Findings {
    /// Whether CUDA has not `seen` a GPU that is `known` to the driver. If it reports a UUID that
    /// the driver does not have, the two name GPUs differently here, and nothing follows from their
    /// lists.
    pub(crate) fn lacks(uuid: &String, known: &[String], seen: &[String]) -> bool {
        known.contains(uuid) && !seen.contains(uuid) && seen.iter().all(|it| known.contains(it))
    }

    fn failed(why: String) -> Self {
        Self {
            driver: Ok(Vec::new()),
            cuda: Err(CudaError::new(why)),
            cuda_max: None,
            at_indices: None,
            nccl: None,
            calls_of_nccl: None,
            driver_version: None,
            has_exceeded: None,
            device_files: BTreeMap::new(),
            cannot_hide: false,
        }
    }
}

/// How the probes of a machine are started.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    /// This program.
    program: PathBuf,
    order: Order,
    /// Whether a probe hangs in the driver although it was killed. Others would pile up behind it.
    is_stuck: Arc<AtomicBool>,
    /// The setting `hide_gpus`.
    hides_gpus: bool,
}

impl Probe {
    pub(crate) fn new(program: PathBuf, order: Order) -> Self {
        Self { program, order, is_stuck: Arc::default(), hides_gpus: false }
    }

    /// The same for a machine with this value of the setting `hide_gpus`.
    pub(crate) fn with_hiding(self, hides_gpus: bool) -> Self {
        Self { hides_gpus, ..self }
    }

    /// Tries CUDA on all GPUs, and gives up after `patience`. If it fails, tries each GPU alone, as
    /// a task would use it: one GPU, or under WSL their number, can keep CUDA from starting.
    ///
    /// # Errors
    /// If no process can be started. That says nothing about the GPUs.
    pub(crate) fn run(&self, patience: Duration) -> io::Result<Findings> {
        let until = clock::now() + patience;
        let mut findings = self.run_with(&self.order, None, until)?;
        if let (Err(CudaError { code: Some(_), .. }), Ok(gpus)) = (&findings.cuda, &findings.driver)
            && gpus.len() > 1
        {
            let mut seen = Vec::new();
            for gpu in gpus {
                let alone = self.run_with(&self.order, Some(gpu), until)?;
                findings.cuda_max = findings.cuda_max.or(alone.cuda_max);
                seen.extend(alone.cuda.unwrap_or_default());
            }
            if !seen.is_empty() {
                findings.cuda = Ok(seen);
            }
        }
        Ok(findings)
    }

    /// `gpu` is the value of `CUDA_VISIBLE_DEVICES`.
    fn run_with(&self, order: &Order, gpu: Option<&str>, until: Instant) -> io::Result<Findings> {
        if self.is_stuck.load(Ordering::Relaxed) || clock::now() >= until {
            return Ok(Findings::failed(Fault::CudaTimeout.text().into()));
        }
        let mut command = Command::new(&self.program);
        command.arg0("gpuvine").arg(PROBE).arg(serde_json::to_string(order)?).env_clear();
        let own = |name| Some((name, std::env::var_os(name)?));
        command.envs(["LD_LIBRARY_PATH", "PATH"].into_iter().filter_map(own));
        command.envs(gpu.map(|uuid| ("CUDA_VISIBLE_DEVICES", uuid)));
        // An MPS server lets the clients of another user wait until all of its own have ended.
        command.env("CUDA_MPS_PIPE_DIRECTORY", "/nonexistent");
        // Ctrl-C in the daemon's terminal must not look like a failure of CUDA.
        command.current_dir("/").process_group(0).stdin(Stdio::null()).stderr(Stdio::null());
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let output = child.stdout.take().map(BufReader::new);
        let (send, received) = sync_channel(1);
        std::thread::Builder::new().spawn(move || {
            let mut lines = output.into_iter().flat_map(BufReader::lines).map_while(Result::ok);
            // The receiver is gone after a timeout.
            let _ = send.send(lines.find_map(|line| serde_json::from_str(&line).ok()));
        })?;
        let received = received.recv_timeout(until.since(clock::now()));
        let _ = child.kill();
        let is_stuck = Arc::clone(&self.is_stuck);
        is_stuck.store(received.is_err(), Ordering::Relaxed);
        let findings = match received {
            Ok(findings) => findings.unwrap_or_else(|| Findings::failed("it crashes".into())),
            Err(_) => Findings::failed(Fault::CudaTimeout.text().into()),
        };
        // A process that hangs in the driver may never end.
        let reaper = std::thread::Builder::new().spawn(move || {
            let _ = child.wait();
            is_stuck.store(false, Ordering::Relaxed);
        });
        reaper.inspect_err(|_| self.is_stuck.store(false, Ordering::Relaxed))?;
        Ok(findings)
    }

    /// Changes when a package of the driver is installed.
    pub(super) fn stamp(&self) -> Option<std::time::SystemTime> {
        let file = self.order.nvml.as_deref().unwrap_or_else(|| Path::new("/etc/ld.so.cache"));
        file.metadata().and_then(|found| found.modified()).ok()
    }
}

/// Hides the device files of all GPUs from this process, except for the given ones.
type HideGpus = fn(&[PathBuf]) -> io::Result<()>;

/// Runs as a probe. `hide` is the function with which supervisors hide GPUs from tasks.
pub(crate) fn probe_main(arguments: &[OsString], hide: HideGpus) -> ExitCode {
    let order = arguments.first().and_then(|it| serde_json::from_str(it.to_str()?).ok());
    let Some(order): Option<Order> = order else { return ExitCode::from(2) };

    let line = if order.is_for_amd {
        serde_json::to_string(&AmdFindings::of_this_job())
    } else {
        serde_json::to_string(&examine(&order, hide))
    };
    if writeln!(io::stdout(), "{}", line.unwrap_or_default()).is_ok() && order.allocates {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
    }
    ExitCode::SUCCESS
}

fn examine(order: &Order, hide: HideGpus) -> Findings {
    if let Some(HidingTrial::Hidden(own)) = &order.trial
        && let Err(error) = hide(own)
    {
        return Findings { cannot_hide: true, ..Findings::failed(error.to_string()) };
    }

    let nvml = order.nvml.as_deref();
    let is_like_task = order.allocates || order.trial.is_some();
    let mut device_files = BTreeMap::new();
    let driver = if is_like_task {
        Ok(given_gpus())
    } else {
        working_gpus(nvml).map(|gpus| {
            for gpu in &gpus {
                if let Some(files) = &gpu.files {
                    device_files.insert(gpu.uuid.clone(), files.clone());
                }
            }
            gpus.into_iter().map(|gpu| gpu.uuid).collect()
        })
    };

    let started = start_cuda(order);
    let cuda_max = started.as_ref().ok().and_then(|(library, _)| library.major_version().ok());
    let excess = started.as_ref().ok().zip(order.excess_bytes);
    let has_exceeded = excess.and_then(|((library, _), bytes)| library.can_take(bytes).ok());
    let cuda = started.map(|(_, gpus)| gpus);
    let count = cuda.as_ref().map_or(0, Vec::len);
    let nccl = if order.allocates && count > 0 { cuda::connect(count, nvml) } else { None };
    let indices = if is_like_task { given_indices() } else { None };
    Findings {
        driver,
        cuda,
        cuda_max,
        at_indices: indices.and_then(|indices| uuids_at(nvml, &indices)),
        nccl,
        calls_of_nccl: is_like_task.then(|| call_like_nccl(nvml)),
        driver_version: std::env::var("GPUVINE_GPU_DRIVER").ok(),
        has_exceeded,
        device_files,
        cannot_hide: false,
    }
}

/// Becomes the user of the order, and starts CUDA. Returns its library, and the UUIDs of the GPUs
/// that CUDA sees.
fn start_cuda(order: &Order) -> Result<(&'static Cuda, Vec<String>), CudaError> {
    let of_system = Cuda::load(order.nvml.as_deref());
    if let Some(user) = &order.user {
        become_user(user)
            .map_err(|error| CudaError::new(format!("cannot run as its user: {error}")))?;
    }

    let folders = order.library_path.iter().flat_map(std::env::split_paths);
    let of_tasks = folders.map(|folder| folder.join("libcuda.so.1")).find(|file| file.exists());
    let library = of_tasks.map_or(of_system, |file| Cuda::load(Some(&file)))?;
    // Its code must stay loaded while its threads run.
    let library = &*Box::leak(Box::new(library));

    let gpus = library.start()?;
    if order.allocates {
        (0..).zip(&gpus).try_for_each(|(ordinal, _)| library.allocate(ordinal))?;
    }
    Ok((library, gpus))
}

/// `None` if the job has got its GPUs by their UUIDs.
fn given_indices() -> Option<Vec<u32>> {
    std::env::var("CUDA_VISIBLE_DEVICES").ok()?.split(',').map(|it| it.parse().ok()).collect()
}

fn given_gpus() -> Vec<String> {
    let list = std::env::var("GPUVINE_GPUS").unwrap_or_default();
    list.split(',').filter(|uuid| !uuid.is_empty()).map(str::to_owned).collect()
}

fn become_user(user: &UserIds) -> nix::Result<()> {
    use nix::unistd::{Gid, Uid, setgid, setuid};

    #[cfg(target_os = "linux")]
    nix::unistd::setgroups(&user.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
    setgid(Gid::from_raw(user.gid))?;
    setuid(Uid::from_raw(user.uid))
}
