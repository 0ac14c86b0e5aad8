//! The functions of CUDA's driver and of NCCL that gpuvine calls. The memory of all GPUs is one
//! buffer of this process.
#![expect(unsafe_code, reason = "functions with a C interface")]

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::io::ErrorKind;
use std::sync::{Mutex, PoisonError};
use std::{env, fs, ptr, slice};

use super::functions::{Answer, answer, check};
use super::scenario::{Gpu, Scenario};

/// Return codes of CUDA.
const INVALID_VALUE: c_uint = 1;
const OUT_OF_MEMORY: c_uint = 2;
const NO_DEVICE: c_uint = 100;
const INVALID_DEVICE: c_uint = 101;
const NOT_SUPPORTED: c_uint = 801;
const SYSTEM_NOT_READY: c_uint = 802;

/// `ncclSystemError`
const NCCL_SYSTEM_ERROR: c_uint = 2;

/// Only so many bytes of an allocation can be written and read.
const BUFFER_MAX: usize = 16 << 20;

/// The ordinal of the GPU with the current context.
static CURRENT: Mutex<c_int> = Mutex::new(0);
static MEMORY: Mutex<Vec<u8>> = Mutex::new(Vec::new());

pub(super) fn is_hidden(index: u32, gpu: &Gpu) -> bool {
    let file = fs::File::open(format!("/dev/nvidia{}", gpu.minor.unwrap_or(index)));
    file.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// The GPUs that this process sees: those that it can open, chosen by `CUDA_VISIBLE_DEVICES`.
fn visible(scenario: &Scenario) -> Vec<&Gpu> {
    let opens = |(index, gpu): &(u32, &Gpu)| {
        !is_hidden(*index, gpu) && !gpu.fails_to_open && check(&gpu.errors, "cuInit").is_ok()
    };
    let all: Vec<&Gpu> = (0..).zip(&scenario.gpus).filter(opens).map(|(_, gpu)| gpu).collect();
    let Ok(mask) = env::var("CUDA_VISIBLE_DEVICES") else { return all };
    let named = |entry: &str| match entry.parse::<usize>() {
        Ok(index) => all.get(index).copied(),
        Err(_) => all.iter().find(|gpu| gpu.uuid == entry).copied(),
    };
    mask.split(',').map_while(named).collect()
}

fn answer_about(function: &str, ordinal: c_int, with: impl FnOnce(&Gpu) -> Answer) -> c_uint {
    answer(function, |scenario| {
        let gpu = usize::try_from(ordinal).ok().and_then(|at| visible(scenario).get(at).copied());
        let gpu = gpu.ok_or(INVALID_DEVICE)?;
        check(&gpu.errors, function)?;
        with(gpu)
    })
}

fn with_memory(function: &str, with: impl FnOnce(&mut Vec<u8>) -> Option<()>) -> c_uint {
    let current = *CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
    answer_about(function, current, |_| {
        with(&mut MEMORY.lock().unwrap_or_else(PoisonError::into_inner)).ok_or(INVALID_VALUE)
    })
}

#[unsafe(no_mangle)]
extern "C" fn cuInit(_flags: c_uint) -> c_uint {
    answer("cuInit", |scenario| {
        #[expect(clippy::disallowed_methods, reason = "the driver blocks its caller, too")]
        std::thread::sleep(std::time::Duration::from_millis(scenario.cuda_start_millis));
        // SAFETY: it has no arguments and cannot fail.
        let is_denied = scenario.needs_root && unsafe { libc::geteuid() } != 0;
        if scenario.cuda_needs_file.as_ref().is_some_and(|file| fs::File::open(file).is_err()) {
            return Err(NOT_SUPPORTED);
        }
        match visible(scenario).len() {
            _ if is_denied => Err(NO_DEVICE),
            0 => Err(NO_DEVICE),
            2.. if scenario.needs_single_gpu => Err(OUT_OF_MEMORY),
            _ => Ok(()),
        }
    })
}

#[unsafe(no_mangle)]
extern "C" fn cuDriverGetVersion(version: &mut c_int) -> c_uint {
    answer("cuDriverGetVersion", |scenario| {
        *version = scenario.cuda_version();
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn cuGetErrorString(code: c_uint, text: &mut *const c_char) -> c_uint {
    *text = match code {
        NO_DEVICE => c"no CUDA-capable device is detected".as_ptr(),
        SYSTEM_NOT_READY => c"system not yet initialized".as_ptr(),
        _ => return INVALID_VALUE,
    };
    0
}

#[unsafe(no_mangle)]
extern "C" fn cuDeviceGetCount(count: &mut c_int) -> c_uint {
    answer("cuDeviceGetCount", |scenario| {
        *count = c_int::try_from(visible(scenario).len()).map_err(|_| INVALID_VALUE)?;
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn cuDeviceGet(device: &mut c_int, ordinal: c_int) -> c_uint {
    *device = ordinal;
    answer_about("cuDeviceGet", ordinal, |_| Ok(()))
}

/// A UUID that does not have the real form is reported as zeros.
#[unsafe(no_mangle)]
extern "C" fn cuDeviceGetUuid(bytes: &mut [u8; 16], device: c_int) -> c_uint {
    answer_about("cuDeviceGetUuid", device, |gpu| {
        let digits = gpu.uuid.trim_start_matches("GPU-").replace('-', "");
        let number = u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 32);
        *bytes = number.unwrap_or(0).to_be_bytes();
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn cuDevicePrimaryCtxRetain(context: &mut *mut c_void, device: c_int) -> c_uint {
    *context = ptr::without_provenance_mut(device.unsigned_abs() as usize + 1);
    answer_about("cuDevicePrimaryCtxRetain", device, |_| Ok(()))
}

#[unsafe(no_mangle)]
extern "C" fn cuCtxSetCurrent(context: *mut c_void) -> c_uint {
    let ordinal = c_int::try_from(context.addr()).unwrap_or(0) - 1;
    *CURRENT.lock().unwrap_or_else(PoisonError::into_inner) = ordinal;
    answer_about("cuCtxSetCurrent", ordinal, |_| Ok(()))
}

#[unsafe(no_mangle)]
extern "C" fn cuMemAlloc_v2(address: &mut u64, bytes: usize) -> c_uint {
    *address = 1;
    let current = *CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
    answer_about("cuMemAlloc_v2", current, |gpu| {
        let mib = (bytes as u64).div_ceil(1 << 20);
        if !crate::allocations::take(gpu, mib).map_err(|_| INVALID_VALUE)? {
            return Err(OUT_OF_MEMORY);
        }
        *MEMORY.lock().unwrap_or_else(PoisonError::into_inner) = vec![0; bytes.min(BUFFER_MAX)];
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn cuMemsetD8_v2(_address: u64, value: u8, bytes: usize) -> c_uint {
    with_memory("cuMemsetD8_v2", |memory| memory.get_mut(..bytes).map(|part| part.fill(value)))
}

#[unsafe(no_mangle)]
extern "C" fn cuMemcpyDtoH_v2(to: *mut u8, _address: u64, bytes: usize) -> c_uint {
    // SAFETY: callers of CUDA pass a buffer with its length.
    let to = unsafe { slice::from_raw_parts_mut(to, bytes) };
    with_memory("cuMemcpyDtoH_v2", |memory| memory.get(..bytes).map(|it| to.copy_from_slice(it)))
}

#[unsafe(no_mangle)]
extern "C" fn ncclCommInitAll(_to: *mut *mut c_void, count: c_int, _list: *const c_int) -> c_uint {
    // NCCL begins by asking NVML for the handle of every GPU.
    let of_nvml = answer("ncclCommInitAll", |scenario| {
        let has_hidden = (0..).zip(&scenario.gpus).any(|(index, gpu)| is_hidden(index, gpu));
        if scenario.denies_hidden_gpus && has_hidden { Err(NCCL_SYSTEM_ERROR) } else { Ok(()) }
    });
    if of_nvml != 0 {
        return of_nvml;
    }
    answer_about("ncclCommInitAll", count - 1, |_| Ok(()))
}
