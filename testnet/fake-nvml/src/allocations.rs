//! The memory that processes have taken of the GPUs, and the limits of control groups.
//!
//! Both are files in the folder `allocations` beside the library. Without that folder, memory never
//! runs out. A process locks its file, so the kernel says whether it lives, and which id it has.
#![expect(unsafe_code, reason = "the standard library has neither these locks nor `dladdr`")]

use std::ffi::{CStr, OsStr, c_void};
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{env, io, mem, ptr};

use crate::scenario::{Gpu, Process};

pub(super) const FOLDER: &str = "allocations";
/// The variable with the utilization, in percent, that a process causes while it has memory.
const LOAD: &str = "FAKE_CUDA_LOAD";

/// The file of this process, with its name and the MiB that it has taken.
static OWN: Mutex<Option<(File, String, u64)>> = Mutex::new(None);

/// Where this library was loaded from.
pub(super) fn library() -> Option<PathBuf> {
    let mut info = libc::Dl_info {
        dli_fname: ptr::null(),
        dli_fbase: ptr::null_mut(),
        dli_sname: ptr::null(),
        dli_saddr: ptr::null_mut(),
    };
    let inside: fn() -> Option<PathBuf> = library;
    // SAFETY: `info` is writable, and the name that it gets lives as long as the library.
    let name = unsafe {
        if libc::dladdr(inside as *const c_void, &raw mut info) == 0 || info.dli_fname.is_null() {
            return None;
        }
        CStr::from_ptr(info.dli_fname)
    };
    Some(Path::new(OsStr::from_bytes(name.to_bytes())).to_path_buf())
}

pub(super) fn folder() -> Option<PathBuf> {
    Some(library()?.with_file_name(FOLDER)).filter(|folder| folder.is_dir())
}

/// Makes a call of `fcntl` about a lock on a whole file. Returns the id of the lock's holder, if
/// the call asks for that and there is one.
fn lock(file: &File, command: i32) -> Option<u32> {
    // SAFETY: the structure has only numbers, which may be 0, and it outlives the call.
    let lock = unsafe {
        let mut lock = libc::flock { l_type: libc::F_WRLCK as _, ..mem::zeroed() };
        libc::fcntl(file.as_raw_fd(), command, &raw mut lock);
        lock
    };
    (i64::from(lock.l_type) != i64::from(libc::F_UNLCK)).then_some(lock.l_pid.unsigned_abs())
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

pub(super) fn limit_file(folder: &Path, gpu: &Gpu, group: &str) -> Option<PathBuf> {
    let group = Path::new(group).file_name()?.display();
    Some(folder.join(format!("limit {} {group}", gpu.uuid)))
}

fn own_limit(folder: &Path, gpu: &Gpu) -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    fs::read_to_string(limit_file(folder, gpu, group)?).ok()?.parse().ok()
}
