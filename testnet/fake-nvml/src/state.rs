//! The functions of NVML that start and end a session, and those about the state of a GPU.
#![expect(unsafe_code, reason = "functions with a C interface")]

use std::ffi::{c_int, c_uint};
use std::path::PathBuf;
use std::sync::PoisonError;
use std::{fs, process, slice};

use nvml_wrapper_sys::bindings::field_id::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION;
use nvml_wrapper_sys::bindings::{
    nvmlDevice_t, nvmlFieldValue_t, nvmlReturn_t,
    nvmlValueType_enum_NVML_VALUE_TYPE_UNSIGNED_INT as UNSIGNED_INT,
};

use super::allocations::library;
use super::functions::{FAILED, answer, answer_about};
use super::installed::CLIENT;
use super::scenario::code;

/// Exists while this process has a session.
fn client_file() -> Option<PathBuf> {
    Some(library()?.with_file_name(format!("{CLIENT}{}", process::id())))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlInit_v2() -> nvmlReturn_t {
    answer("nvmlInit_v2", |scenario| {
        if let Some(file) = &scenario.start_lock {
            fs::File::open(file).and_then(|file| file.lock_shared()).map_err(|_| code::UNKNOWN)?;
        }
        let failed = (0..).zip(&scenario.gpus).filter(|(_, gpu)| gpu.fails_to_open);
        let failed = failed.map(|(index, _)| index).collect();
        *FAILED.lock().unwrap_or_else(PoisonError::into_inner) = failed;
        // Other users may not write there.
        let _ = client_file().map(|file| fs::write(file, ""));
        Ok(())
    })
}

/// NVIDIA's Python package calls this one.
#[unsafe(no_mangle)]
extern "C" fn nvmlInitWithFlags(_flags: c_uint) -> nvmlReturn_t {
    nvmlInit_v2()
}

#[unsafe(no_mangle)]
extern "C" fn nvmlShutdown() -> nvmlReturn_t {
    let _ = client_file().map(fs::remove_file);
    code::SUCCESS
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetComputeMode(device: nvmlDevice_t, mode: &mut c_uint) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetComputeMode", device, |gpu| {
        *mode = gpu.compute_mode;
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetFieldValues(
    device: nvmlDevice_t,
    count: c_int,
    fields: *mut nvmlFieldValue_t,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetFieldValues", device, |gpu| {
        let count = usize::try_from(count).map_err(|_| code::INVALID_ARGUMENT)?;
        // SAFETY: callers of NVML pass a buffer with its length.
        for field in unsafe { slice::from_raw_parts_mut(fields, count) } {
            let is_known = field.fieldId == NVML_FI_DEV_GET_GPU_RECOVERY_ACTION;
            field.nvmlReturn = if is_known { code::SUCCESS } else { code::NOT_SUPPORTED };
            field.valueType = UNSIGNED_INT;
            field.value.uiVal = gpu.recovery_action;
        }
        Ok(())
    })
}
