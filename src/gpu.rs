//! Reads the GPUs of this machine: those of NVIDIA or AMD, or simulated ones.
//!
//! A machine without a GPU driver has no GPUs and reports the reason. That is not an error. A lost
//! GPU does not affect the others.

mod amd;
mod checker;
mod cuda;
mod mask;
mod nvml;
mod probe;
pub(crate) mod simulated;

use std::path::PathBuf;

use crate::model::id::GpuUuid;
use crate::model::report::GpuHealth;
use crate::model::stream::GpuDetails;

pub(crate) use self::amd::Amd;
pub(crate) use self::amd::probe::AmdFindings;
pub(crate) use self::cuda::{CudaError, NOT_READY as FABRIC_NOT_READY};
pub(crate) use self::mask::Mask;
pub(crate) use self::nvml::driver::overruns_process_lists;
pub(crate) use self::nvml::files::is_jetson;
pub(crate) use self::nvml::{Host, Nvml, limits};
pub(crate) use self::probe::{Findings, HidingVerdict, Order, PROBE, Probe, UserIds, probe_main};
pub(crate) use self::simulated::Simulated;

/// The pipe of NVIDIA's Multi-Process Service, if it runs.
pub(crate) const MPS: &str = "/tmp/nvidia-mps/control";

/// What is wanted of one read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query {
    /// Whether a user asks, and wants the details of the GPUs.
    pub(crate) details: bool,
    /// Whether to try CUDA now, for example because a task has failed.
    pub(crate) checks_cuda: bool,
    /// Whether the node is drained and no task has a GPU. The driver is left alone then, so that it
    /// can be reset or reloaded.
    pub(crate) is_idle: bool,
}

/// The result of one read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    /// The GPUs, in the order of their indices.
    pub(crate) gpus: Vec<Device>,
    /// Why there are no GPUs, or some are missing.
    pub(crate) note: Option<String>,
    /// What the operator has to change before the GPUs can be used.
    pub(crate) warning: Option<String>,
    /// The version of NVIDIA's driver. Under WSL, it is that of the driver for Windows.
    pub(crate) driver_version: Option<String>,
    /// The newest major version of CUDA that tasks can use, if it is known.
    pub(crate) cuda_max: Option<u8>,
    /// Whether a GPU of the machine is broken. CUDA may skip it, and number the others differently.
    pub(crate) has_gap: bool,
    /// Whether a check of CUDA is running, so that the next read should follow soon.
    pub(crate) is_checking: bool,
}

impl Reading {
    /// The GPUs of NVIDIA in this reading, followed by those of AMD in another.
    pub(crate) fn and(mut self, mut amd: Self) -> Self {
        self.gpus.append(&mut amd.gpus);
        let notes = self.note.iter().chain(&amd.note).cloned().collect::<Vec<_>>().join("; ");
        Self { note: self.gpus.is_empty().then_some(notes), ..self }
    }
}

/// One GPU, as reported by its driver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) uuid: GpuUuid,
    /// The GPU that it is a slice of.
    pub(crate) parent: Option<GpuUuid>,
    /// Its index in PCI bus order. A slice has that of its GPU.
    pub(crate) index: u32,
    pub(crate) model: String,
    /// Its compute capability, see [`Capability`](crate::model::filter::Capability); 0 if unknown.
    pub(crate) capability: u16,
    /// See [`Gpu::groups`](crate::model::report::Gpu::groups).
    pub(crate) groups: [u8; 3],
    /// Total memory in bytes; 0 if unknown.
    pub(crate) memory_bytes: u64,
    /// Whether that is the memory of the machine.
    pub(crate) unified_memory: bool,
    pub(crate) memory_free_bytes: Option<u64>,
    /// In percent.
    pub(crate) utilization: Option<u8>,
    pub(crate) health: GpuHealth,
    /// Whether the GPU itself has failed. Programs that use it fail, too, or hang.
    pub(crate) has_fault: bool,
    /// Whether it is broken because new programs cannot use CUDA on it. Running ones continue.
    pub(crate) lacks_cuda: bool,
    /// See [`Gpu::one_process`](crate::model::report::Gpu::one_process).
    pub(crate) one_process: bool,
    /// The files in `/dev` through which programs use it; none if it is simulated, and `None` if
    /// they are unknown.
    pub(crate) files: Option<Vec<PathBuf>>,
    /// The processes that use it, including those of our own tasks.
    pub(crate) processes: Vec<Process>,
    /// Whether the driver has no list of them, as on Jetson, or lacks those of Windows under WSL.
    pub(crate) hides_programs: bool,
    /// Empty unless asked for.
    pub(crate) details: GpuDetails,
}

impl Device {
    /// The whole GPU: itself, unless it is a slice.
    pub(crate) fn card(&self) -> &GpuUuid {
        self.parent.as_ref().unwrap_or(&self.uuid)
    }
}

/// A process that uses a GPU, as reported by the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    /// Its process id, if known.
    pub(crate) pid: Option<u32>,
    /// Bytes of the GPU's memory that it uses, if known.
    pub(crate) memory_bytes: Option<u64>,
    /// Whether it draws, like a desktop program, instead of only computing.
    pub(crate) graphics: bool,
}

/// Reads the current state. May take seconds, or never return if a driver hangs.
pub(crate) type Inventory = Box<dyn FnMut(Query) -> Reading + Send>;
