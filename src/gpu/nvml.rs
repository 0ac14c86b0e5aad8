//! NVIDIA GPUs, through NVML.
//!
//! NVML numbers devices in PCI bus order, as CUDA does with `CUDA_DEVICE_ORDER=PCI_BUS_ID`. Values
//! that the driver does not report, or that this version does not know, stay unknown, and the GPU
//! is still offered.
//!
//! A GPU that is divided into MIG slices is not offered. Its slices are devices of their own, with
//! its index and their own UUIDs.

pub(super) mod driver;
pub(super) mod files;
pub(crate) mod limits;
mod raw;
#[cfg(test)]
mod tests;
mod topology;

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use nvml_wrapper::enum_wrappers::device::ComputeMode;
use nvml_wrapper::error::NvmlError;

use self::driver::{Answers, Driver, GpuAnswers, no_driver};
use super::checker::Checker;
use super::mask::HIDES_ALL;
use super::{Device, MPS, Mask, Probe, Process, Query, Reading};
use crate::model::compat::reasons::Fault;
use crate::model::id::GpuUuid;
use crate::model::report::GpuHealth;
use crate::model::torch::cuda_of_driver;

/// XID errors after which a GPU does not work until it is reset, or its machine restarted. See
/// NVIDIA's catalog of XID errors. Others are faults of a program, or are repaired.
const NEEDS_RESET: [u64; 15] =
    [46, 48, 62, 64, 79, 95, 110, 119, 120, 136, 140, 143, 155, 156, 158];

/// What a read has to know of the machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Host {
    /// Total and available bytes of system memory, for GPUs without their own memory.
    pub(crate) memory: fn() -> (u64, u64),
    /// Whether programs outside of a container may use the GPUs. The driver does not list them.
    pub(crate) hides_processes: bool,
    /// Whether this is WSL, where Windows uses memory of the GPUs and lists no process.
    pub(crate) is_wsl: bool,
    /// The setting `gpu_ignored_bytes`.
    pub(crate) ignored_bytes: u64,
}

/// NVIDIA GPUs. Without a driver, every read looks for it again.
#[derive(Debug)]
pub(crate) struct Nvml {
    /// The library to load instead of the system's.
    library: Option<PathBuf>,
    driver: Option<Driver>,
    mask: Mask,
    host: Host,
    /// `None` if the operator has turned the check of CUDA off.
    checker: Option<Checker>,
    /// The GPUs as last seen, because a lost GPU no longer reports its UUID.
    known: Vec<Device>,
    /// GPUs that need a reset, the XID error that says so, and whether they have been gone since.
    sick: HashMap<GpuUuid, (u64, bool)>,
    last: Reading,
    /// Whether the library is closed because the node is drained and idle.
    is_closed: bool,
}

impl Nvml {
    /// With a `probe`, only those GPUs are offered on which CUDA works.
    pub(crate) fn new(
        library: Option<PathBuf>,
        mask: Mask,
        host: Host,
        probe: Option<Probe>,
    ) -> Self {
        Self {
            library,
            driver: None,
            mask,
            host,
            checker: probe.map(Checker::new),
            known: Vec::new(),
            sick: HashMap::new(),
            last: Reading::default(),
            is_closed: false,
        }
    }

    /// See [`Inventory`](super::Inventory).
    pub(crate) fn read(&mut self, query: Query) -> Reading {
        match (self.is_closed, query.is_idle) {
            (true, true) if !query.details && !self.last.is_checking => return self.last.clone(),
            (true, false) => self.forget(),
            _ => {}
        }
        let mut answers = self.ask(query.details);
        if let (Ok(first), Some(checker)) = (&mut answers, &mut self.checker)
            && let Some(findings) = checker.update(query, self.last.has_gap)
            && findings.driver.iter().flatten().any(|uuid| !first.has(uuid))
        {
            // NVML never tries a GPU again that it could not open at its start.
            let mut xids = std::mem::take(&mut first.xids);
            self.driver = None;
            answers = self.ask(query.details);
            answers.iter_mut().for_each(|second| second.xids.append(&mut xids));
        }
        self.last = self.interpret(answers);
        self.is_closed = query.is_idle;
        if query.is_idle {
            self.driver = None;
        }
        self.last.clone()
    }

    /// GPUs may have been reset, or the driver replaced.
    fn forget(&mut self) {
        self.sick.clear();
        self.checker.iter_mut().for_each(Checker::forget);
    }

    fn ask(&mut self, details: bool) -> Result<Answers, NvmlError> {
        let load = || Driver::load_with_modules(self.library.as_deref());
        let mut driver = self.driver.take().map_or_else(load, Ok)?;
        let answers = driver.ask(details)?;
        // If that fails, load the library again: the driver may have been updated or unloaded.
        self.driver = Some(driver);
        Ok(answers)
    }

    fn interpret(&mut self, answers: Result<Answers, NvmlError>) -> Reading {
        let Answers { gpus, xids, version } = match answers {
            Ok(answers) => answers,
            Err(error) => {
                self.forget();
                let note = Some(no_driver(&error, self.library.is_some()));
                return Reading { note, ..Reading::default() };
            }
        };
        let count = gpus.len();
        let seen = (0..).zip(gpus).flat_map(|(index, answers)| match answers {
            Ok(answers) => devices(index, answers, self.host),
            Err(error) => vec![broken(index, nameless(index), &error)],
        });
        let mut seen = restore_uuids(seen.collect(), &self.known);
        self.judge(&xids, &mut seen);
        self.known = seen.iter().filter(|device| !device.uuid.is_nameless()).cloned().collect();
        self.mask.pin(&self.known);
        self.checker.iter().for_each(|checker| checker.judge(&mut seen));
        let has_gap = seen.iter().any(|device| device.health != GpuHealth::Usable);
        let is_checking = self.checker.as_ref().is_some_and(Checker::is_running);
        let gpus: Vec<Device> =
            seen.into_iter().filter(|device| self.mask.offers(device)).collect();
        let note = match (gpus.is_empty(), count) {
            (false, _) => None,
            (true, 0) => Some("the NVIDIA driver reports no GPUs".to_owned()),
            (true, _) => Some(HIDES_ALL.to_owned()),
        };
        let warning = self.checker.as_ref().and_then(Checker::hiding_problem);
        let cuda_max = match &self.checker {
            Some(checker) => checker.cuda_max(),
            None => version.as_deref().and_then(cuda_of_driver),
        };
        Reading { gpus, note, warning, driver_version: version, cuda_max, has_gap, is_checking }
    }

    /// Marks GPUs as broken after errors that need a reset. A reset makes a GPU disappear for a
    /// while, so one that was gone and is back works again.
    fn judge(&mut self, xids: &[(String, u64)], seen: &mut [Device]) {
        for (uuid, xid) in xids {
            tracing::warn!(gpu = uuid, xid, "a GPU has reported an error");
            if NEEDS_RESET.contains(xid) {
                self.sick.insert(GpuUuid(uuid.clone()), (*xid, false));
            }
        }
        let works = |uuid: &GpuUuid| {
            seen.iter().any(|it| it.card() == uuid && it.health == GpuHealth::Usable)
        };
        self.sick.retain(|uuid, (_, was_gone)| {
            let works = works(uuid);
            let is_back = works && *was_gone;
            *was_gone |= !works;
            !is_back
        });
        for device in seen {
            let why = match self.sick.get(device.card()) {
                Some((79, true)) => Fault::GpuLost
                    .with(format!("it has fallen off the bus ({})", Fault::Xid.with(79))),
                Some((xid, false)) => {
                    Fault::NeedsReset.with(format!(" after error {}", Fault::Xid.with(xid)))
                }
                _ => continue,
            };
            (device.health, device.has_fault) = (GpuHealth::Broken(why), true);
        }
    }
}

/// Whether the GPU has failed, and not only the answer.
const fn is_fault(error: &NvmlError) -> bool {
    matches!(error, NvmlError::GpuLost | NvmlError::ResetRequired)
}

/// Why a GPU does not work.
fn reason(error: &NvmlError) -> String {
    match error {
        NvmlError::GpuLost => Fault::GpuLost.with("it no longer responds to its driver"),
        NvmlError::ResetRequired => Fault::NeedsReset.text().to_owned(),
        NvmlError::NoPermission => Fault::GpuDenied.text().to_owned(),
        NvmlError::Unknown => "its driver answers with an unknown error (999)".to_owned(),
        other => other.to_string(),
    }
}

/// The devices of one GPU: itself, or its slices.
fn devices(index: u32, mut answers: GpuAnswers, host: Host) -> Vec<Device> {
    let Some(slices) = answers.slices.take() else {
        return vec![device(index, nameless(index), answers, host)];
    };
    let gpu = device(index, nameless(index), answers, host);
    if slices.is_empty() {
        let why = Fault::MigWithoutSlices.with(": create some, or disable MIG");
        return vec![Device { health: GpuHealth::Broken(why), ..gpu }];
    }
    let slice = |(number, answers)| {
        let name = GpuUuid(format!("MIG-{}{index}-{number}", GpuUuid::NAMELESS));
        let slice = match answers {
            Ok(GpuAnswers { memory: Err(error @ NvmlError::NoPermission), .. }) | Err(error) => {
                broken(index, name, &error)
            }
            Ok(answers) => device(index, name, answers, host),
        };
        let (parent, details) = (Some(gpu.uuid.clone()), gpu.details.clone());
        Device { parent, capability: gpu.capability, details, ..slice }
    };
    (0..).zip(slices).map(slice).collect::<Vec<Device>>()
}

/// Interprets the answers about one GPU or slice. It has this name if it does not report its own.
fn device(index: u32, name: GpuUuid, answers: GpuAnswers, host: Host) -> Device {
    let uuid = match &answers.uuid {
        Ok(uuid) => GpuUuid(uuid.clone()),
        Err(error) => return broken(index, name, error),
    };
    let (health, has_fault) = health(index, &answers);
    let lists_all = host.is_wsl || !host.hides_processes && answers.compute.is_ok();
    let hides_programs = host.is_wsl || matches!(answers.compute, Err(NvmlError::NotSupported));
    let is_exclusive = answers.compute_mode == Some(ComputeMode::ExclusiveProcess);
    let mut processes = answers.graphics.unwrap_or_default();
    for process in answers.compute.unwrap_or_default() {
        // A process that uses both is in both lists.
        if process.pid.is_none() || !processes.iter().any(|known| known.pid == process.pid) {
            processes.push(process);
        }
    }
    let unified_memory = matches!(answers.memory, Err(NvmlError::NotSupported));
    let (memory_bytes, memory_free_bytes) = match answers.memory {
        Ok(memory) => {
            // In containers, memory in use is the only sign of programs outside.
            let most = (memory.total / 10).max(host.ignored_bytes);
            if !lists_all && processes.is_empty() && memory.used > most {
                let memory_bytes = Some(memory.used);
                processes.push(Process { pid: None, memory_bytes, graphics: false });
            }
            (memory.total, Some(memory.free))
        }
        Err(NvmlError::NotSupported) => {
            let (total, free) = (host.memory)();
            (total, Some(free))
        }
        Err(_) => (0, None),
    };
    Device {
        uuid,
        parent: None,
        index,
        model: answers.name.unwrap_or_else(|_| MODEL.into()),
        capability: answers.capability,
        groups: answers.groups,
        memory_bytes,
        unified_memory,
        memory_free_bytes,
        utilization: answers.utilization.ok().and_then(|percent| percent.try_into().ok()),
        health,
        has_fault,
        lacks_cuda: false,
        // The server of MPS is the one process for all its clients.
        one_process: is_exclusive && !Path::new(MPS).exists(),
        files: answers.files,
        processes,
        hides_programs,
        details: answers.details,
    }
}

/// Whether a GPU is offered, and whether it has failed for running programs, too.
fn health(index: u32, answers: &GpuAnswers) -> (GpuHealth, bool) {
    let why = match (&answers.memory, answers.recovery_action, answers.compute_mode) {
        (Err(error), ..) if is_fault(error) => return (GpuHealth::Broken(reason(error)), true),
        (Err(error @ NvmlError::Unknown), ..) => reason(error),
        // `nvmlDeviceGpuRecoveryAction_t`. With some of them, running programs still work.
        (_, 2, _) => "needs a restart of its machine, says its driver".to_owned(),
        (_, 1 | 3 | 4, _) => Fault::NeedsReset.with(", says its driver"),
        (.., Some(ComputeMode::Prohibited)) => Fault::ComputeModeProhibited
            .with(format!(": run `sudo nvidia-smi -i {index} -c DEFAULT` there")),
        _ => return (GpuHealth::Usable, false),
    };
    (GpuHealth::Broken(why), false)
}

/// A GPU or slice that does not report its UUID. Others are not affected.
fn broken(index: u32, name: GpuUuid, error: &NvmlError) -> Device {
    Device {
        uuid: name,
        index,
        model: MODEL.into(),
        health: GpuHealth::Broken(reason(error)),
        has_fault: is_fault(error),
        ..Device::default()
    }
}

/// The model of a GPU that does not report it.
const MODEL: &str = "NVIDIA GPU";

fn nameless(index: u32) -> GpuUuid {
    GpuUuid(format!("GPU-{}{index}", GpuUuid::NAMELESS))
}

/// Gives a GPU without a UUID the one last seen at its index, unless another GPU has it now.
/// Otherwise the GPU would appear twice, once as vanished and once as unknown. A lost GPU no longer
/// lists its slices, so they are shown in its place.
fn restore_uuids(seen: Vec<Device>, known: &[Device]) -> Vec<Device> {
    let mut named: Vec<GpuUuid> = seen.iter().map(|device| device.uuid.clone()).collect();
    let mut restored = Vec::new();
    for device in seen {
        let is_whole = device.parent.is_none();
        let is_lost = device.health != GpuHealth::Usable && device.memory_free_bytes.is_none();
        let was_this = |before: &&Device| {
            before.index == device.index
                && !named.contains(&before.uuid)
                && match before.parent {
                    Some(_) => is_whole && is_lost || !is_whole && device.uuid.is_nameless(),
                    None => is_whole && device.uuid.is_nameless(),
                }
        };
        let most = if is_whole { usize::MAX } else { 1 };
        let before: Vec<&Device> = known.iter().filter(was_this).take(most).collect();
        named.extend(before.iter().map(|before| before.uuid.clone()));
        restored.extend(before.iter().map(|before| Device {
            uuid: before.uuid.clone(),
            parent: before.parent.clone(),
            model: before.model.clone(),
            capability: before.capability,
            memory_bytes: before.memory_bytes,
            ..device.clone()
        }));
        if before.is_empty() {
            restored.push(device);
        }
    }
    restored
}
