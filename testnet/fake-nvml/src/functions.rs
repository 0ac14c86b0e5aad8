//! The functions of NVML that gpuvine calls, with their C interface.
//!
//! Parameters that NVML describes as pointers to one value are references here, which have the same
//! representation.
#![expect(unsafe_code, reason = "functions with a C interface")]

use std::collections::BTreeMap;
use std::ffi::{c_char, c_int, c_uint};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, PoisonError};
use std::{fs, ptr, slice};

use nvml_wrapper_sys::bindings::{
    nvmlDevice_t, nvmlEccCounterType_t, nvmlEnableState_t, nvmlEventData_t, nvmlEventSet_t,
    nvmlEventTypeXidCriticalError, nvmlGpuLevel_enum_NVML_TOPOLOGY_NODE as NVML_TOPOLOGY_NODE,
    nvmlGpuLevel_enum_NVML_TOPOLOGY_SINGLE as NVML_TOPOLOGY_SINGLE,
    nvmlGpuLevel_enum_NVML_TOPOLOGY_SYSTEM as NVML_TOPOLOGY_SYSTEM, nvmlGpuP2PCapsIndex_t,
    nvmlGpuP2PStatus_enum_NVML_P2P_STATUS_NOT_SUPPORTED as NVML_P2P_STATUS_NOT_SUPPORTED,
    nvmlGpuP2PStatus_enum_NVML_P2P_STATUS_OK as NVML_P2P_STATUS_OK, nvmlGpuP2PStatus_t,
    nvmlGpuTopologyLevel_t, nvmlMemory_t, nvmlMemory_v2_t, nvmlMemoryErrorType_t, nvmlPciInfo_t,
    nvmlProcessInfo_t, nvmlReturn_t, nvmlTemperatureSensors_t, nvmlUtilization_t,
};

use super::allocations::{library, with_users};
use super::installed::scenario_of;
use super::scenario::{Errors, Gpu, Scenario, code};

/// A value that no enumeration has.
const NEW_VALUE: c_uint = 4_711;

/// The indices of the GPUs that could not be opened when the session began.
pub(super) static FAILED: Mutex<Vec<c_uint>> = Mutex::new(Vec::new());

pub(super) fn has_failed_at_start(index: c_uint) -> bool {
    FAILED.lock().unwrap_or_else(PoisonError::into_inner).contains(&index)
}

/// How many XID errors of each registered GPU were delivered.
static DELIVERED: Mutex<BTreeMap<usize, usize>> = Mutex::new(BTreeMap::new());

pub(super) type Answer = Result<(), nvmlReturn_t>;

fn scenario() -> Result<Scenario, nvmlReturn_t> {
    let path = library().ok_or(code::UNKNOWN)?;
    let text = fs::read(scenario_of(&path)).map_err(|_| code::DRIVER_NOT_LOADED)?;
    serde_json::from_slice(&text).map_err(|_| code::UNKNOWN)
}

/// The return code of a function that fails.
pub(super) fn check(errors: &Errors, function: &str) -> Answer {
    let name = function.split_once("_v").map_or(function, |(name, _version)| name);
    let error = [function, name, "*"].into_iter().find_map(|name| errors.get(name));
    error.map_or(Ok(()), |code| Err(*code))
}

/// Answers a call. A panic must not reach the caller, which is not written in Rust for all we know.
pub(super) fn answer(function: &str, with: impl FnOnce(&Scenario) -> Answer) -> nvmlReturn_t {
    let answer = || {
        let scenario = scenario()?;
        check(&scenario.errors, function)?;
        with(&scenario)
    };
    match catch_unwind(AssertUnwindSafe(answer)) {
        Ok(Ok(())) => code::SUCCESS,
        Ok(Err(code)) => code,
        Err(_panic) => code::UNKNOWN,
    }
}

/// Answers a call about one GPU or slice.
pub(super) fn answer_about(
    function: &str,
    device: nvmlDevice_t,
    with: impl FnOnce(&Gpu) -> Answer,
) -> nvmlReturn_t {
    answer(function, |scenario| {
        let (gpu, slice) = (device.addr() >> 8, device.addr() & 0xff);
        let gpu = gpu.checked_sub(1).and_then(|gpu| scenario.gpus.get(gpu));
        let gpu = gpu.ok_or(code::INVALID_ARGUMENT)?;
        check(&gpu.errors, function)?;
        let Some(slice) = slice.checked_sub(1) else { return with(&with_users(gpu)) };
        let slice = gpu.slices.as_ref().and_then(|slices| slices.get(slice)?.as_ref());
        let slice = slice.ok_or(code::INVALID_ARGUMENT)?;
        check(&slice.errors, function)?;
        with(slice)
    })
}

/// The handle of a GPU; slices count from 1. It is never dereferenced.
pub(super) fn handle(gpu: usize, slice: usize) -> nvmlDevice_t {
    ptr::without_provenance_mut((gpu + 1) << 8 | slice)
}

fn write_text(text: &str, to: *mut c_char, length: c_uint) -> Answer {
    if text.len() >= length as usize {
        return Err(code::INSUFFICIENT_SIZE);
    }
    // SAFETY: callers of NVML pass a buffer with its length.
    let buffer = unsafe { slice::from_raw_parts_mut(to.cast::<u8>(), length as usize) };
    buffer[..text.len()].copy_from_slice(text.as_bytes());
    buffer[text.len()] = 0;
    Ok(())
}

#[unsafe(no_mangle)]
extern "C" fn nvmlSystemGetDriverVersion(to: *mut c_char, length: c_uint) -> nvmlReturn_t {
    answer("nvmlSystemGetDriverVersion", |scenario| {
        write_text(scenario.driver_version(), to, length)
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlSystemGetCudaDriverVersion_v2(version: &mut c_int) -> nvmlReturn_t {
    answer("nvmlSystemGetCudaDriverVersion_v2", |scenario| {
        *version = scenario.cuda_version();
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetUUID(
    device: nvmlDevice_t,
    to: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetUUID", device, |gpu| write_text(&gpu.uuid, to, length))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetName(
    device: nvmlDevice_t,
    to: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetName", device, |gpu| write_text(&gpu.name, to, length))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMemoryInfo(
    device: nvmlDevice_t,
    memory: &mut nvmlMemory_t,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetMemoryInfo", device, |gpu| {
        let (total, used) = (gpu.memory_mib << 20, gpu.used_mib << 20);
        *memory = nvmlMemory_t { total, used, free: total.saturating_sub(used) };
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMemoryInfo_v2(
    device: nvmlDevice_t,
    memory: &mut nvmlMemory_v2_t,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetMemoryInfo_v2", device, |gpu| {
        (memory.total, memory.used) = (gpu.memory_mib << 20, gpu.used_mib << 20);
        memory.free = memory.total.saturating_sub(memory.used);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetUtilizationRates(
    device: nvmlDevice_t,
    rates: &mut nvmlUtilization_t,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetUtilizationRates", device, |gpu| {
        rates.gpu = gpu.utilization;
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMinorNumber(device: nvmlDevice_t, minor: &mut c_uint) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetMinorNumber", device, |gpu| {
        let index = c_uint::try_from((device.addr() >> 8) - 1).map_err(|_| code::UNKNOWN)?;
        *minor = gpu.minor.unwrap_or(index);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetPciInfo_v3(
    device: nvmlDevice_t,
    pci: &mut nvmlPciInfo_t,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetPciInfo_v3", device, |_| {
        let address = format!("00000000:{:02X}:00.0", device.addr() >> 8);
        let (to, length) = (pci.busId.as_mut_ptr(), pci.busId.len());
        write_text(&address, to, c_uint::try_from(length).map_err(|_| code::UNKNOWN)?)
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetCudaComputeCapability(
    device: nvmlDevice_t,
    major: &mut c_int,
    minor: &mut c_int,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetCudaComputeCapability", device, |gpu| {
        (*major, *minor) = gpu.capability;
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetTemperature(
    device: nvmlDevice_t,
    _sensor: nvmlTemperatureSensors_t,
    celsius: &mut c_uint,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetTemperature", device, |gpu| {
        *celsius = gpu.temperature;
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetPowerUsage(
    device: nvmlDevice_t,
    milliwatts: &mut c_uint,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetPowerUsage", device, |gpu| {
        *milliwatts = gpu.milliwatts;
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetTotalEccErrors(
    device: nvmlDevice_t,
    _kind: nvmlMemoryErrorType_t,
    _since: nvmlEccCounterType_t,
    errors: &mut u64,
) -> nvmlReturn_t {
    *errors = 0;
    answer_about("nvmlDeviceGetTotalEccErrors", device, |_| Ok(()))
}

/// An A100 has 12 links.
#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetNvLinkState(
    device: nvmlDevice_t,
    link: c_uint,
    is_active: &mut nvmlEnableState_t,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetNvLinkState", device, |gpu| {
        *is_active = if gpu.has_new_values { NEW_VALUE } else { 1 };
        if link < 12 { Ok(()) } else { Err(code::INVALID_ARGUMENT) }
    })
}

/// Answers with a value that depends on whether two GPUs are in one group, for NVLink, PCIe
/// switches and the NUMA node.
fn answer_about_two(
    function: &str,
    (a, b): (nvmlDevice_t, nvmlDevice_t),
    value: &mut c_uint,
    with: impl FnOnce([bool; 3]) -> c_uint,
) -> nvmlReturn_t {
    let mut groups = [0; 3];
    let first = answer_about(function, a, |gpu| {
        groups = gpu.groups;
        Ok(())
    });
    if first != code::SUCCESS {
        return first;
    }
    answer_about(function, b, |gpu| {
        let joined = [0, 1, 2].map(|level| gpu.groups[level] == groups[level]);
        *value = if gpu.has_new_values { NEW_VALUE } else { with(joined) };
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetP2PStatus(
    a: nvmlDevice_t,
    b: nvmlDevice_t,
    _what: nvmlGpuP2PCapsIndex_t,
    status: &mut nvmlGpuP2PStatus_t,
) -> nvmlReturn_t {
    answer_about_two("nvmlDeviceGetP2PStatus", (a, b), status, |[nvlink, ..]| {
        if nvlink { NVML_P2P_STATUS_OK } else { NVML_P2P_STATUS_NOT_SUPPORTED }
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetTopologyCommonAncestor(
    a: nvmlDevice_t,
    b: nvmlDevice_t,
    level: &mut nvmlGpuTopologyLevel_t,
) -> nvmlReturn_t {
    answer_about_two("nvmlDeviceGetTopologyCommonAncestor", (a, b), level, |joined| match joined {
        [_, true, _] => NVML_TOPOLOGY_SINGLE,
        [_, _, true] => NVML_TOPOLOGY_NODE,
        _ => NVML_TOPOLOGY_SYSTEM,
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMigMode(
    device: nvmlDevice_t,
    current: &mut c_uint,
    pending: &mut c_uint,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetMigMode", device, |gpu| {
        (*current, *pending) = (gpu.slices.is_some().into(), gpu.slices.is_some().into());
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMaxMigDeviceCount(
    device: nvmlDevice_t,
    count: &mut c_uint,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetMaxMigDeviceCount", device, |_| {
        *count = 7;
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMigDeviceHandleByIndex(
    device: nvmlDevice_t,
    index: c_uint,
    slice: &mut nvmlDevice_t,
) -> nvmlReturn_t {
    let name = "nvmlDeviceGetMigDeviceHandleByIndex";
    answer_about(name, device, |gpu| {
        let slices = gpu.slices.as_ref().ok_or(code::NOT_SUPPORTED)?;
        let found = slices.get(index as usize).and_then(Option::as_ref).ok_or(code::NOT_FOUND)?;
        check(&found.errors, name)?;
        *slice = handle((device.addr() >> 8) - 1, index as usize + 1);
        Ok(())
    })
}

/// The numbers of a slice on its GPU count from 1, as do those in its handle.
#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetGpuInstanceId(slice: nvmlDevice_t, number: &mut c_uint) -> nvmlReturn_t {
    answer_about("nvmlDeviceGetGpuInstanceId", slice, |_| {
        *number = c_uint::try_from(slice.addr() & 0xff).map_err(|_| code::UNKNOWN)?;
        Ok(())
    })
}

/// Each slice is used as a whole.
#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetComputeInstanceId(
    slice: nvmlDevice_t,
    number: &mut c_uint,
) -> nvmlReturn_t {
    *number = 0;
    answer_about("nvmlDeviceGetComputeInstanceId", slice, |_| Ok(()))
}

/// Lists processes, or says how many there are if the buffer is too small.
fn list(
    function: &str,
    device: nvmlDevice_t,
    count: &mut c_uint,
    infos: *mut nvmlProcessInfo_t,
) -> nvmlReturn_t {
    let graphics = function.contains("Graphics");
    answer_about(function, device, |gpu| {
        let all = if function.contains("MPS") { &gpu.mps_clients } else { &gpu.processes };
        let listed = all.iter().filter(|process| process.graphics == graphics);
        let listed: Vec<_> = listed.collect();
        let room = *count as usize;
        *count = c_uint::try_from(listed.len()).map_err(|_| code::UNKNOWN)?;
        if listed.is_empty() {
            return Ok(());
        }
        if room < listed.len() || infos.is_null() {
            return Err(code::INSUFFICIENT_SIZE);
        }
        // SAFETY: callers of NVML pass a buffer with its length.
        let infos = unsafe { slice::from_raw_parts_mut(infos, listed.len()) };
        for (info, process) in infos.iter_mut().zip(listed) {
            info.pid = process.pid;
            // NVML_VALUE_NOT_AVAILABLE
            info.usedGpuMemory = process.mib.map_or(u64::MAX, |mib| mib << 20);
        }
        if function.ends_with("_v3") && scenario()?.has_faulty_lists {
            infos[1..].iter_mut().for_each(|info| info.pid = 0);
        }
        Ok(())
    })
}

macro_rules! lists_of_processes {
    ($($name:ident)*) => {$(
        #[unsafe(no_mangle)]
        extern "C" fn $name(
            device: nvmlDevice_t,
            count: &mut c_uint,
            infos: *mut nvmlProcessInfo_t,
        ) -> nvmlReturn_t {
            list(stringify!($name), device, count, infos)
        }
    )*};
}

lists_of_processes! {
    nvmlDeviceGetComputeRunningProcesses_v2
    nvmlDeviceGetComputeRunningProcesses_v3
    nvmlDeviceGetGraphicsRunningProcesses_v2
    nvmlDeviceGetGraphicsRunningProcesses_v3
    nvmlDeviceGetMPSComputeRunningProcesses_v3
}

#[unsafe(no_mangle)]
extern "C" fn nvmlEventSetCreate(set: &mut nvmlEventSet_t) -> nvmlReturn_t {
    *set = ptr::without_provenance_mut(1);
    answer("nvmlEventSetCreate", |_| Ok(()))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlEventSetFree(_set: nvmlEventSet_t) -> nvmlReturn_t {
    DELIVERED.lock().unwrap_or_else(PoisonError::into_inner).clear();
    code::SUCCESS
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceRegisterEvents(
    device: nvmlDevice_t,
    _types: u64,
    _set: nvmlEventSet_t,
) -> nvmlReturn_t {
    answer_about("nvmlDeviceRegisterEvents", device, |gpu| {
        let mut delivered = DELIVERED.lock().unwrap_or_else(PoisonError::into_inner);
        delivered.entry(device.addr()).or_insert(gpu.xids.len());
        Ok(())
    })
}

/// Never waits: the next event comes from a file that nobody watches.
#[unsafe(no_mangle)]
extern "C" fn nvmlEventSetWait_v2(
    _set: nvmlEventSet_t,
    data: &mut nvmlEventData_t,
    _timeout_ms: c_uint,
) -> nvmlReturn_t {
    answer("nvmlEventSetWait_v2", |scenario| {
        let mut delivered = DELIVERED.lock().unwrap_or_else(PoisonError::into_inner);
        for (index, gpu) in scenario.gpus.iter().enumerate() {
            let device = handle(index, 0);
            let Some(count) = delivered.get_mut(&device.addr()) else { continue };
            if let Some(xid) = gpu.xids.get(*count) {
                *count += 1;
                data.device = device;
                data.eventType = nvmlEventTypeXidCriticalError.into();
                data.eventData = *xid;
                return Ok(());
            }
        }
        Err(code::TIMEOUT)
    })
}
