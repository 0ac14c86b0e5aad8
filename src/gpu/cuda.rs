//! Calls to CUDA's driver library and to NCCL. Only the probe makes them: a process that has used
//! CUDA keeps the driver open until it ends.
#![expect(unsafe_code, reason = "functions of C libraries")]

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::fmt::Write as _;
use std::path::Path;
use std::ptr;

use libloading::{Library, Symbol};
use serde::{Deserialize, Serialize};

/// `CUDA_ERROR_SYSTEM_NOT_READY`: GPUs behind an NVSwitch wait for the Fabric Manager.
pub(crate) const NOT_READY: i32 = 802;

/// `CUDA_ERROR_OUT_OF_MEMORY`
const OUT_OF_MEMORY: i32 = 2;
/// Bytes that are written to each GPU and read back.
const TEST_BYTES: usize = 16 << 20;
const TEST_VALUE: u8 = 0xa5;

/// Why CUDA does not work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{why}")]
pub(crate) struct CudaError {
    /// What a function has returned; `None` for other failures.
    pub(crate) code: Option<i32>,
    pub(crate) why: String,
}

impl CudaError {
    pub(super) fn new(why: impl Into<String>) -> Self {
        Self { code: None, why: why.into() }
    }
}

impl From<libloading::Error> for CudaError {
    fn from(error: libloading::Error) -> Self {
        Self::new(error.to_string())
    }
}

/// Calls a function of CUDA. The types of its arguments must be those in `cuda.h`.
macro_rules! call {
    ($cuda:expr, $name:literal $(, $argument:expr => $kind:ty)*) => {{
        // SAFETY: the types are those of the function, and the callers pass valid pointers.
        let code = unsafe {
            let function: Symbol<'_, unsafe extern "C" fn($($kind),*) -> c_int> =
                $cuda.0.get($name.as_bytes())?;
            function($($argument),*)
        };
        $cuda.check($name, code)
    }};
}

/// Loads a library of the driver: from the folder of `nvml` if it is there, or that of the system.
fn load(name: &str, nvml: Option<&Path>) -> Result<Library, libloading::Error> {
    let beside = nvml.map(|nvml| nvml.with_file_name(name)).filter(|file| file.exists());
    // SAFETY: NVIDIA's libraries can be loaded at any time.
    unsafe { Library::new(beside.unwrap_or_else(|| name.into())) }
}

/// The library of CUDA's driver.
pub(super) struct Cuda(Library);

impl Cuda {
    /// `nvml` is the setting `nvml_library`.
    pub(super) fn load(nvml: Option<&Path>) -> Result<Self, CudaError> {
        Ok(Self(load("libcuda.so.1", nvml)?))
    }

    /// Starts CUDA, and returns the UUIDs of the GPUs that it sees.
    pub(super) fn start(&self) -> Result<Vec<String>, CudaError> {
        call!(self, "cuInit", 0 => c_uint)?;
        let mut count = 0;
        call!(self, "cuDeviceGetCount", &raw mut count => *mut c_int)?;
        (0..count).map(|ordinal| self.uuid(ordinal)).collect()
    }

    /// The newest major version of CUDA that this library supports.
    pub(super) fn major_version(&self) -> Result<u8, CudaError> {
        let mut version = 0;
        call!(self, "cuDriverGetVersion", &raw mut version => *mut c_int)?;
        u8::try_from(version / 1000)
            .map_err(|_| CudaError::new(format!("it has version {version}")))
    }

    fn device(&self, ordinal: c_int) -> Result<c_int, CudaError> {
        let mut device = 0;
        call!(self, "cuDeviceGet", &raw mut device => *mut c_int, ordinal => c_int)?;
        Ok(device)
    }

    /// The UUID of a GPU as NVML writes it. For a MIG slice, it is that of its GPU.
    fn uuid(&self, ordinal: c_int) -> Result<String, CudaError> {
        let device = self.device(ordinal)?;
        let mut bytes = [0_u8; 16];
        call!(self, "cuDeviceGetUuid", bytes.as_mut_ptr() => *mut u8, device => c_int)?;
        let mut uuid = String::from("GPU");
        for (at, byte) in bytes.iter().enumerate() {
            let dash = if [0, 4, 6, 8, 10].contains(&at) { "-" } else { "" };
            let _ = write!(uuid, "{dash}{byte:02x}");
        }
        Ok(uuid)
    }

    /// Creates a context on a GPU, fills some of its memory and reads that back. Both are kept
    /// until the process ends.
    pub(super) fn allocate(&self, ordinal: c_int) -> Result<(), CudaError> {
        let device = self.device(ordinal)?;
        let mut context = ptr::null_mut();
        call!(self, "cuDevicePrimaryCtxRetain", &raw mut context => *mut *mut c_void, device => c_int)?;
        call!(self, "cuCtxSetCurrent", context => *mut c_void)?;
        let mut memory = 0;
        call!(self, "cuMemAlloc_v2", &raw mut memory => *mut u64, TEST_BYTES => usize)?;
        call!(self, "cuMemsetD8_v2", memory => u64, TEST_VALUE => u8, TEST_BYTES => usize)?;
        let mut read = vec![0_u8; TEST_BYTES];
        let to = read.as_mut_ptr();
        call!(self, "cuMemcpyDtoH_v2", to => *mut u8, memory => u64, TEST_BYTES => usize)?;
        match read == vec![TEST_VALUE; TEST_BYTES] {
            true => Ok(()),
            false => Err(CudaError::new("its memory returns other bytes than were written")),
        }
    }

    /// Whether the current context can take so much more memory.
    pub(super) fn can_take(&self, bytes: usize) -> Result<bool, CudaError> {
        let mut memory = 0;
        match call!(self, "cuMemAlloc_v2", &raw mut memory => *mut u64, bytes => usize) {
            Err(CudaError { code: Some(OUT_OF_MEMORY), .. }) => Ok(false),
            other => other.map(|()| true),
        }
    }

    fn check(&self, function: &str, code: c_int) -> Result<(), CudaError> {
        if code == 0 {
            return Ok(());
        }
        let meaning = self.meaning(code).map(|text| format!(", {text}")).unwrap_or_default();
        Err(CudaError { code: Some(code), why: format!("{function} returns {code}{meaning}") })
    }

    fn meaning(&self, code: c_int) -> Option<String> {
        let mut text = ptr::null();
        // SAFETY: the type is that in `cuda.h`. The text belongs to the library.
        unsafe {
            let function: Symbol<'_, unsafe extern "C" fn(c_int, *mut *const c_char) -> c_int> =
                self.0.get(b"cuGetErrorString").ok()?;
            let is_known = function(code, &raw mut text) == 0 && !text.is_null();
            is_known.then(|| CStr::from_ptr(text).to_string_lossy().into_owned())
        }
    }
}

/// Connects the first `count` GPUs with NCCL. `None` if the machine has no such library: Python
/// packages and images bring their own.
pub(super) fn connect(count: usize, nvml: Option<&Path>) -> Option<Result<(), CudaError>> {
    type InitAll = unsafe extern "C" fn(*mut *mut c_void, c_int, *const c_int) -> c_int;

    // Its threads run until the process ends.
    let nccl = Box::leak(Box::new(load("libnccl.so.2", nvml).ok()?));
    let mut communicators = vec![ptr::null_mut(); count];
    // SAFETY: the type is that in `nccl.h`. It writes `count` pointers, and without a list of
    // devices it takes the first ones.
    let code = unsafe {
        let function: Symbol<'_, InitAll> = nccl.get(b"ncclCommInitAll").ok()?;
        function(communicators.as_mut_ptr(), c_int::try_from(count).ok()?, ptr::null())
    };
    let why = format!("ncclCommInitAll returns {code}");
    Some(if code == 0 { Ok(()) } else { Err(CudaError { code: Some(code), why }) })
}
