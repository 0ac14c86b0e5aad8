//! NVIDIA GPUs, through NVML.
//!
//! NVML numbers devices in PCI bus order, as CUDA does with `CUDA_DEVICE_ORDER=PCI_BUS_ID`. Values
//! that the driver does not report, or that this version does not know, stay unknown, and the GPU
//! is still offered.
//!
//! A GPU that is divided into MIG slices is not offered. Its slices are devices of their own, with
//! its index and their own UUIDs.

mod driver;
mod files;
mod raw;
#[cfg(test)]
mod tests;
mod topology;

use std::collections::BTreeMap;
use std::path::PathBuf;

use nvml_wrapper::error::NvmlError;

use self::driver::{Answers, Driver, GpuAnswers};
use super::mask::HIDES_ALL;
use super::{Device, Mask, Process, Reading};
use crate::model::id::GpuUuid;
use crate::model::report::GpuHealth;
use crate::model::stream::GpuDetails;

/// XID errors after which a GPU does not work until it is reset, or its machine restarted. See
/// NVIDIA's catalog of XID errors. Others are faults of a program, or are repaired.
const NEEDS_RESET: [u64; 9] = [46, 48, 62, 64, 79, 95, 110, 119, 120];

/// NVIDIA GPUs. Without a driver, every read looks for it again.
#[derive(Debug)]
pub(crate) struct Nvml {
    /// The library to load instead of the system's.
    library: Option<PathBuf>,
    driver: Option<Driver>,
    mask: Mask,
    /// Total and available bytes of system memory, for GPUs without their own memory.
    memory: fn() -> (u64, u64),
    /// The GPUs as last seen, because a lost GPU no longer reports its UUID.
    known: Vec<Device>,
    /// GPUs that need a reset, the XID error that says so, and whether they have been gone since.
    sick: BTreeMap<GpuUuid, (u64, bool)>,
}

impl Nvml {
    /// `memory` returns total and available bytes.
    pub(crate) fn new(library: Option<PathBuf>, mask: Mask, memory: fn() -> (u64, u64)) -> Self {
        let (driver, known, sick) = (None, Vec::new(), BTreeMap::new());
        Self { library, driver, mask, memory, known, sick }
    }

    fn interpret(&mut self, answers: Result<Answers, NvmlError>) -> Reading {
        let Answers { gpus, xids } = match answers {
            Ok(answers) => answers,
            Err(error) => {
                self.sick.clear();
                return none(&error, self.library.is_some());
            }
        };
        let count = gpus.len();
        let seen = (0..).zip(gpus).flat_map(|(index, answers)| match answers {
            Ok(answers) => devices(index, answers, self.memory),
            Err(error) => vec![broken(index, nameless(index), &error)],
        });
        let mut seen = restore_uuids(seen.collect(), &self.known);
        self.judge(&xids, &mut seen);
        self.known = seen.iter().filter(|device| !is_nameless(device)).cloned().collect();
        let gpus: Vec<Device> =
            seen.into_iter().filter(|device| self.mask.offers(device)).collect();
        let note = match (gpus.is_empty(), count) {
            (false, _) => None,
            (true, 0) => Some("the NVIDIA driver reports no GPUs".to_owned()),
            (true, _) => Some(HIDES_ALL.to_owned()),
        };
        Reading { gpus, note }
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
                Some((79, true)) => "lost: it has fallen off the bus (XID 79)".to_owned(),
                Some((xid, false)) => format!("needs a reset after error XID {xid}"),
                _ => continue,
            };
            (device.health, device.has_fault) = (GpuHealth::Broken(why), true);
        }
    }

    /// See [`Inventory`](super::Inventory).
    pub(crate) fn read(&mut self, details: bool) -> Reading {
        let load = || Driver::load(self.library.as_deref());
        let answers = self.driver.take().map_or_else(load, Ok).and_then(|mut driver| {
            let answers = driver.ask(details)?;
            // If that fails, load the library again: the driver may have been updated or unloaded.
            self.driver = Some(driver);
            Ok(answers)
        });
        self.interpret(answers)
    }
}

/// The result without a usable driver: no GPUs, and the reason.
fn none(error: &NvmlError, is_own_library: bool) -> Reading {
    let why = match error {
        NvmlError::LibloadingError(error) if is_own_library => {
            format!("cannot load nvml_library of config.toml: {error}")
        }
        NvmlError::LibloadingError(_) | NvmlError::LibraryNotFound => {
            "no NVIDIA driver is installed".to_owned()
        }
        NvmlError::DriverNotLoaded => "the NVIDIA driver is not loaded".to_owned(),
        NvmlError::NoPermission => "no permission to use the NVIDIA driver".to_owned(),
        NvmlError::LibRmVersionMismatch => {
            "the NVIDIA driver was updated: reload it or restart the machine".to_owned()
        }
        other => format!("the NVIDIA driver failed: {other}"),
    };
    Reading { gpus: Vec::new(), note: Some(why) }
}

/// Whether the GPU has failed, and not only the answer.
const fn is_fault(error: &NvmlError) -> bool {
    matches!(error, NvmlError::GpuLost | NvmlError::ResetRequired)
}

/// Why a GPU does not work.
fn reason(error: &NvmlError) -> String {
    match error {
        NvmlError::GpuLost => "lost: it no longer responds to its driver".to_owned(),
        NvmlError::ResetRequired => "needs a reset".to_owned(),
        NvmlError::NoPermission => super::DENIED.to_owned(),
        other => other.to_string(),
    }
}

/// The devices of one GPU: itself, or its slices.
fn devices(
    index: u32,
    mut answers: GpuAnswers,
    memory_of_machine: fn() -> (u64, u64),
) -> Vec<Device> {
    let Some(slices) = answers.slices.take() else {
        return vec![device(index, nameless(index), answers, memory_of_machine)];
    };
    let gpu = device(index, nameless(index), answers, memory_of_machine);
    if slices.is_empty() {
        let why = "MIG is enabled, but there are no slices: create some, or disable MIG";
        return vec![Device { health: GpuHealth::Broken(why.into()), ..gpu }];
    }
    let slice = |(number, answers)| {
        let name = GpuUuid(format!("MIG-{NAMELESS}{index}-{number}"));
        let slice = match answers {
            Ok(GpuAnswers { memory: Err(error @ NvmlError::NoPermission), .. }) | Err(error) => {
                broken(index, name, &error)
            }
            Ok(answers) => device(index, name, answers, memory_of_machine),
        };
        let (parent, details) = (Some(gpu.uuid.clone()), gpu.details.clone());
        Device { parent, capability: gpu.capability, details, ..slice }
    };
    (0..).zip(slices).map(slice).collect::<Vec<Device>>()
}

/// Interprets the answers about one GPU or slice. It has this name if it does not report its own.
fn device(
    index: u32,
    name: GpuUuid,
    answers: GpuAnswers,
    memory_of_machine: fn() -> (u64, u64),
) -> Device {
    let uuid = match answers.uuid {
        Ok(uuid) => GpuUuid(uuid),
        Err(error) => return broken(index, name, &error),
    };
    let fault = answers.memory.as_ref().err().filter(|error| is_fault(error));
    let health = fault.map_or(GpuHealth::Usable, |error| GpuHealth::Broken(reason(error)));
    let has_fault = fault.is_some();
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
            if processes.is_empty() && memory.used > unlisted_max(memory.total) {
                let memory_bytes = Some(memory.used);
                processes.push(Process { pid: None, memory_bytes, graphics: false });
            }
            (memory.total, Some(memory.free))
        }
        Err(NvmlError::NotSupported) => {
            let (total, free) = memory_of_machine();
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
        files: answers.files,
        processes,
        details: answers.details,
    }
}

/// Bytes of memory that may be in use while the driver lists no process. In containers, and in
/// some old versions, the driver lists none at all: more memory in use then means that the GPU is
/// busy.
fn unlisted_max(total: u64) -> u64 {
    (total / 10).max(1 << 30)
}

/// A GPU or slice that does not report its UUID. Others are not affected.
fn broken(index: u32, name: GpuUuid, error: &NvmlError) -> Device {
    Device {
        uuid: name,
        parent: None,
        index,
        model: MODEL.into(),
        capability: 0,
        groups: [0; 3],
        memory_bytes: 0,
        unified_memory: false,
        memory_free_bytes: None,
        utilization: None,
        health: GpuHealth::Broken(reason(error)),
        has_fault: is_fault(error),
        files: None,
        processes: Vec::new(),
        details: GpuDetails::default(),
    }
}

/// The model of a GPU that does not report it.
const MODEL: &str = "NVIDIA GPU";

/// In the made-up UUIDs of GPUs that do not report theirs.
const NAMELESS: &str = "unknown-";

fn nameless(index: u32) -> GpuUuid {
    GpuUuid(format!("GPU-{NAMELESS}{index}"))
}

fn is_nameless(device: &Device) -> bool {
    device.uuid.0.get(4..).is_some_and(|rest| rest.starts_with(NAMELESS))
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
                    Some(_) => is_whole && is_lost || !is_whole && is_nameless(&device),
                    None => is_whole && is_nameless(&device),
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
