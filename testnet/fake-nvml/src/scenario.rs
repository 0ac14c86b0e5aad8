//! What the fake library answers.

use std::collections::BTreeMap;

use nvml_wrapper_sys::bindings::nvmlReturn_t;
use serde::{Deserialize, Serialize};

/// Return codes of NVML.
pub mod code {
    pub use nvml_wrapper_sys::bindings::{
        nvmlReturn_enum_NVML_ERROR_ARGUMENT_VERSION_MISMATCH as VERSION_MISMATCH,
        nvmlReturn_enum_NVML_ERROR_DRIVER_NOT_LOADED as DRIVER_NOT_LOADED,
        nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST as GPU_IS_LOST,
        nvmlReturn_enum_NVML_ERROR_INSUFFICIENT_SIZE as INSUFFICIENT_SIZE,
        nvmlReturn_enum_NVML_ERROR_INVALID_ARGUMENT as INVALID_ARGUMENT,
        nvmlReturn_enum_NVML_ERROR_LIB_RM_VERSION_MISMATCH as DRIVER_UPDATED,
        nvmlReturn_enum_NVML_ERROR_NO_PERMISSION as NO_PERMISSION,
        nvmlReturn_enum_NVML_ERROR_NOT_FOUND as NOT_FOUND,
        nvmlReturn_enum_NVML_ERROR_NOT_SUPPORTED as NOT_SUPPORTED,
        nvmlReturn_enum_NVML_ERROR_RESET_REQUIRED as RESET_REQUIRED,
        nvmlReturn_enum_NVML_ERROR_TIMEOUT as TIMEOUT,
        nvmlReturn_enum_NVML_ERROR_UNKNOWN as UNKNOWN, nvmlReturn_enum_NVML_SUCCESS as SUCCESS,
    };
}

/// Functions of NVML, CUDA or NCCL that fail, and their return codes. A name without a version,
/// such as `nvmlDeviceGetMemoryInfo`, means all versions of the function, and `*` all functions.
pub type Errors = BTreeMap<String, nvmlReturn_t>;

/// A machine with NVIDIA's driver.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Scenario {
    /// Functions that fail, whichever GPU they are about.
    pub errors: Errors,
    /// The GPUs, in the order of their indices.
    pub gpus: Vec<Gpu>,
    /// Whether CUDA finds the GPUs only as root, as with device files of mode 0660.
    pub needs_root: bool,
    /// Whether CUDA starts only with a single GPU, as on some machines with WSL.
    pub needs_single_gpu: bool,
    /// How many milliseconds the start of CUDA takes.
    pub cuda_start_millis: u64,
    /// Whether NVML, unlike CUDA, counts GPUs whose device files the process cannot open.
    pub counts_hidden_gpus: bool,
    /// Whether NVML counts such GPUs and refuses their handles, as its header describes it.
    pub denies_hidden_gpus: bool,
    /// A device file without which CUDA does not start, as on Jetson.
    pub cuda_needs_file: Option<String>,
    /// Whether the driver is 535.54.03, whose newest lists of processes have wrong entries.
    pub has_faulty_lists: bool,
    /// The version of the driver, if it is not 580.95.05.
    pub driver_version: Option<String>,
    /// The major version of CUDA's library, if it is not that of the driver, as with `cuda-compat`.
    pub cuda_version: Option<i32>,
    /// NVML does not start while this file is locked, as without persistence mode.
    pub start_lock: Option<String>,
}

/// A GPU, or a MIG slice of one.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Gpu {
    /// Its UUID.
    pub uuid: String,
    /// Its model.
    pub name: String,
    /// The number of its device file, if it is not its index.
    pub minor: Option<u32>,
    /// The GPUs with the same numbers are joined with it: by NVLink, by PCIe switches, and by their
    /// NUMA node.
    pub groups: [u8; 3],
    /// Its compute capability, major and minor.
    pub capability: (i32, i32),
    /// Its memory in MiB.
    pub memory_mib: u64,
    /// How much of that is in use.
    pub used_mib: u64,
    /// In percent.
    pub utilization: u32,
    /// The power that it uses.
    pub milliwatts: u32,
    /// In degrees Celsius.
    pub temperature: u32,
    /// The processes that use it.
    pub processes: Vec<Process>,
    /// Whether the driver describes it with values that did not exist before.
    pub has_new_values: bool,
    /// Functions that fail for it.
    pub errors: Errors,
    /// Its MIG slices, if MIG is enabled. `None` in the list is a place without a slice.
    pub slices: Option<Vec<Option<Self>>>,
    /// The XID errors that it has reported so far. Append new ones.
    pub xids: Vec<u64>,
    /// Its `nvmlComputeMode_t`: 2 allows no process, 3 only one.
    pub compute_mode: u32,
    /// Its `nvmlDeviceGpuRecoveryAction_t`: 1 is a reset, 2 a restart of the machine.
    pub recovery_action: u32,
    /// The processes that use it through MPS.
    pub mps_clients: Vec<Process>,
    /// Whether it cannot be opened. NVML remembers that from its start until it is shut down, and
    /// CUDA skips it.
    pub fails_to_open: bool,
}

/// A process that uses a GPU.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Process {
    /// Its process id.
    pub pid: u32,
    /// The GPU memory that it uses, unless the driver does not say.
    pub mib: Option<u64>,
    /// Whether it draws instead of computing.
    #[serde(default)]
    pub graphics: bool,
}

impl Default for Gpu {
    fn default() -> Self {
        Self {
            uuid: "GPU-0".into(),
            name: "NVIDIA A100-SXM4-80GB".into(),
            minor: None,
            groups: [0; 3],
            capability: (8, 0),
            memory_mib: 80 << 10,
            used_mib: 4,
            utilization: 0,
            milliwatts: 87_654,
            temperature: 41,
            processes: Vec::new(),
            has_new_values: false,
            errors: Errors::new(),
            slices: None,
            xids: Vec::new(),
            compute_mode: 0,
            recovery_action: 0,
            mps_clients: Vec::new(),
            fails_to_open: false,
        }
    }
}

impl Gpu {
    /// An idle GPU with a UUID of the real form, which is the only one that CUDA can report.
    pub fn numbered(number: u8) -> Self {
        Self::new(&format!("GPU-{number:08x}-0000-4000-8000-000000000000"))
    }

    /// An idle GPU with this UUID.
    pub fn new(uuid: &str) -> Self {
        Self { uuid: uuid.into(), ..Self::default() }
    }

    /// The same GPU, for which this function fails.
    #[must_use]
    pub fn failing(mut self, function: &str, code: nvmlReturn_t) -> Self {
        self.errors.insert(function.into(), code);
        self
    }
}

impl Scenario {
    pub(crate) fn driver_version(&self) -> &str {
        let usual = if self.has_faulty_lists { "535.54.03" } else { "580.95.05" };
        self.driver_version.as_deref().unwrap_or(usual)
    }

    /// As CUDA writes it, such as 13000.
    pub(crate) fn cuda_version(&self) -> i32 {
        let of_driver = if self.driver_version() < "580" { 12 } else { 13 };
        self.cuda_version.unwrap_or(of_driver) * 1000
    }

    /// A machine with these GPUs.
    pub fn new(gpus: impl Into<Vec<Gpu>>) -> Self {
        Self { gpus: gpus.into(), ..Self::default() }
    }

    /// A machine on which this function fails.
    pub fn failing(function: &str, code: nvmlReturn_t) -> Self {
        Self { errors: [(function.into(), code)].into(), ..Self::default() }
    }
}
