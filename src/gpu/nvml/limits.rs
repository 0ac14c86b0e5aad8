//! Has the driver limit the GPU memory of a control group. `nvml-wrapper` lacks that function.
#![expect(unsafe_code, reason = "a function of a C library")]

use std::ffi::{CString, c_char, c_uint, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use nvml_wrapper::Nvml as Library;
use nvml_wrapper::error::nvml_try;

use crate::model::id::GpuUuid;

/// The first branch of the driver with such limits.
pub(crate) const FIRST_DRIVER: u32 = 615;

/// `nvmlSetMemoryLimits_v1_t`, as `nvml.h` has it. Unlike other structures, it has no version.
#[repr(C)]
struct MemoryLimits {
    /// The path of a control group of version 2.
    group: *const c_char,
    /// Memory that is kept for the group. The driver would keep it for the groups above, too.
    soft_bytes: u64,
    hard_bytes: u64,
}

type SetLimits = unsafe extern "C" fn(*mut c_void, *mut MemoryLimits) -> c_uint;

/// Whether a driver with this version, such as `615.12.03`, has limits.
pub(crate) fn exist_in(version: &str) -> bool {
    let branch = version.split('.').next().and_then(|branch| branch.parse::<u32>().ok());
    branch >= Some(FIRST_DRIVER)
}

/// Lets the processes of a group take so many bytes of each of these GPUs. Needs root. `library` is
/// the setting `nvml_library`.
pub(crate) fn set(
    library: Option<&Path>,
    group: &Path,
    gpus: &[GpuUuid],
    bytes: u64,
) -> Result<()> {
    ensure!(!gpus.is_empty(), "there is no whole GPU");
    let file = library.unwrap_or_else(|| Path::new("libnvidia-ml.so.1"));
    let nvml = Library::builder().lib_path(file.as_os_str()).init()?;
    // SAFETY: the library is loaded already, so this runs none of its code.
    let symbols = unsafe { libloading::Library::new(file) }?;
    // SAFETY: the type is that in `nvml.h`.
    let function = unsafe { symbols.get::<SetLimits>(b"nvmlDeviceSetMemoryLimits_v1") }?;
    let group = CString::new(group.as_os_str().as_bytes())?;
    for GpuUuid(uuid) in gpus {
        let gpu = nvml.device_by_uuid(uuid.as_str())?;
        let mut limits = MemoryLimits { group: group.as_ptr(), soft_bytes: 0, hard_bytes: bytes };
        // SAFETY: the handle belongs to this library, and the path outlives the call.
        nvml_try(unsafe { function(gpu.handle().cast(), &raw mut limits) })?;
    }
    Ok(())
}
