//! The memory that processes have taken of the GPUs, and the limits of control groups.
//!
//! Both are files in the folder `allocations` beside the library. Without that folder, memory never
//! runs out. A process locks its file, so the kernel says whether it lives, and which id it has.
#![expect(unsafe_code, reason = "functions with a C interface")]

use std::ffi::{CStr, c_char};
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{env, io, mem};

use nvml_wrapper_sys::bindings::{nvmlDevice_t, nvmlReturn_t};

use crate::functions::{answer, answer_about, handle, library};
use crate::scenario::{Gpu, Process, code};

pub(super) const FOLDER: &str = "allocations";
/// The variable with the utilization, in percent, that a process causes while it has memory.
const LOAD: &str = "FAKE_CUDA_LOAD";

/// The file of this process, with its name and the MiB that it has taken.
static OWN: Mutex<Option<(File, String, u64)>> = Mutex::new(None);

fn folder() -> Option<PathBuf> {
    Some(library()?.with_file_name(FOLDER)).filter(|folder| folder.is_dir())
}

/// Makes a call of `fcntl` about a lock on a whole file. Returns the id of the lock's holder, if the
/// call asks for that and there is one.
fn lock(file: &File, command: i32) -> Option<u32> {
    // SAFETY: the structure has only numbers, which may be 0, and it outlives the call.
    let lock = unsafe {
        let mut lock = libc::flock { l_type: libc::F_WRLCK as _, ..mem::zeroed() };
        libc::fcntl(file.as_raw_fd(), command, &raw mut lock);
        lock
    };
    (i32::from(lock.l_type) != libc::F_UNLCK as i32).then_some(lock.l_pid.unsigned_abs())
}

/// The living processes that have memory of a GPU, with their loads. `own` is left out.
fn users(folder: &Path, gpu: &Gpu, own: &str) -> Vec<(Process, u32)> {
    let user = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        // To close its own file would unlock it.
        name.strip_prefix(&format!("process {} ", gpu.uuid)).filter(|_| name != own)?;
        let file = File::open(entry.path()).ok()?;
        let pid = lock(&file, libc::F_GETLK)?;
        let text = io::read_to_string(&file).ok()?;
        let (mib, load) = text.split_once(' ')?;
        let process = Process { pid, mib: Some(mib.parse().ok()?), graphics: false };
        Some((process, load.trim().parse().ok()?))
    };
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(user).collect()
}

/// A GPU of the scenario with what processes have taken of it.
pub(super) fn with_users(gpu: &Gpu) -> Gpu {
    let own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    let own = own.as_ref().map_or("", |(_, name, _)| name);
    let mut gpu = gpu.clone();
    for (process, load) in folder().map(|it| users(&it, &gpu, own)).unwrap_or_default() {
        gpu.used_mib += process.mib.unwrap_or(0);
        gpu.utilization = (gpu.utilization + load).min(100);
        gpu.processes.push(process);
    }
    gpu
}

/// Takes memory for this process. Returns whether the GPU and the process's limit have room.
pub(super) fn take(gpu: &Gpu, mib: u64) -> io::Result<bool> {
    let Some(folder) = folder() else { return Ok(true) };
    let turn = File::open(&folder)?;
    turn.lock()?;
    let used = with_users(gpu).used_mib;
    let mut own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    let (file, _, taken) = match &mut *own {
        Some(own) => own,
        None => own.insert(new_file(&folder, gpu)?),
    };
    let total = *taken + mib;
    if used + total > gpu.memory_mib || own_limit(&folder, gpu).is_some_and(|it| total << 20 > it) {
        return Ok(false);
    }
    *taken = total;
    // The text has a fixed length, so that a reader never sees the rest of an older one.
    let load = env::var(LOAD).unwrap_or_else(|_| "0".into());
    file.write_all_at(format!("{total:012} {load:3}").as_bytes(), 0).map(|()| true)
}

fn new_file(folder: &Path, gpu: &Gpu) -> io::Result<(File, String, u64)> {
    // Processes in different namespaces may have the same id.
    let name = format!("process {} {}", gpu.uuid, fs::read_dir(folder)?.count());
    let file = File::create_new(folder.join(&name))?;
    file.set_permissions(fs::Permissions::from_mode(0o644))?;
    lock(&file, libc::F_SETLK);
    Ok((file, name, 0))
}

fn limit_file(folder: &Path, gpu: &Gpu, group: &str) -> Option<PathBuf> {
    let group = Path::new(group).file_name()?.display();
    Some(folder.join(format!("limit {} {group}", gpu.uuid)))
}

fn own_limit(folder: &Path, gpu: &Gpu) -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    fs::read_to_string(limit_file(folder, gpu, group)?).ok()?.parse().ok()
}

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
