//! The functions with which a daemon limits the GPU memory of a control group.
#![expect(unsafe_code, reason = "functions with a C interface")]

use std::ffi::{CStr, c_char};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use nvml_wrapper_sys::bindings::{nvmlDevice_t, nvmlReturn_t};

use crate::allocations::{folder, limit_file};
use crate::functions::{answer, answer_about, handle};
use crate::scenario::code;

/// `nvmlSetMemoryLimits_v1_t`
#[repr(C)]
struct MemoryLimits {
    group: *const c_char,
    soft_bytes: u64,
    hard_bytes: u64,
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceSetMemoryLimits_v1(
    device: nvmlDevice_t,
    limits: &MemoryLimits,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceSetMemoryLimits_v1", device, |gpu| {
        // SAFETY: callers of NVML pass a text that ends with 0. `geteuid` cannot fail.
        let (group, user) = unsafe { (CStr::from_ptr(limits.group), libc::geteuid()) };
        let group = group.to_str().map_err(|_| code::INVALID_ARGUMENT)?;
        if user != 0 {
            return Err(code::NO_PERMISSION);
        }
        let is_v2 = Path::new(group).join("cgroup.controllers").exists();
        if !is_v2 || limits.soft_bytes > limits.hard_bytes {
            return Err(code::INVALID_ARGUMENT);
        }
        let file =
            folder().and_then(|it| limit_file(&it, gpu, group)).ok_or(code::NOT_SUPPORTED)?;
        let written = fs::write(&file, limits.hard_bytes.to_string());
        let shown =
            written.and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o644)));
        shown.map_err(|_| code::UNKNOWN)
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetHandleByUUID(
    uuid: *const c_char,
    device: &mut nvmlDevice_t,
) -> nvmlReturn_t {
    answer("nvmlDeviceGetHandleByUUID", |scenario| {
        // SAFETY: callers of NVML pass a text that ends with 0.
        let uuid = unsafe { CStr::from_ptr(uuid) }.to_string_lossy();
        let index = scenario.gpus.iter().position(|gpu| gpu.uuid == uuid);
        *device = handle(index.ok_or(code::NOT_FOUND)?, 0);
        Ok(())
    })
}
