//! Keeps a task from abstract Unix sockets that it has not created, with Landlock (Linux 6.12).
//!
//! These sockets have no file and no permissions, so every process with the machine's network can
//! connect to them. Python's `multiprocessing` runs what arrives at one.

use std::io;

/// `LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET` of landlock(7).
#[cfg(target_os = "linux")]
const SCOPE: u64 = 1;

/// Whether the kernel can do it.
pub(crate) fn can_separate() -> bool {
    ruleset().is_ok()
}

/// Lets this process and its future children connect only to each other's abstract sockets.
#[cfg(target_os = "linux")]
pub(crate) fn separate() -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    use nix::libc::{SYS_landlock_restrict_self, syscall};

    let ruleset = ruleset()?;
    // SAFETY: the call takes two numbers and touches no memory of this process.
    #[expect(unsafe_code, reason = "neither nix nor rustix has Landlock")]
    let result = unsafe { syscall(SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0_u32) };
    Ok(nix::errno::Errno::result(result).map(drop)?)
}

#[cfg(target_os = "linux")]
fn ruleset() -> io::Result<std::os::fd::OwnedFd> {
    use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};

    use nix::libc::{SYS_landlock_create_ruleset, syscall};

    // `struct landlock_ruleset_attr`: no rules for files, none for TCP, and the scope.
    let attributes: [u64; 3] = [0, 0, SCOPE];
    let size = size_of_val(&attributes);
    // SAFETY: the kernel reads `size` bytes of the array. It returns a new descriptor, which
    // nothing else owns.
    #[expect(unsafe_code, reason = "neither nix nor rustix has Landlock")]
    unsafe {
        let result = syscall(SYS_landlock_create_ruleset, attributes.as_ptr(), size, 0_u32);
        Ok(OwnedFd::from_raw_fd(nix::errno::Errno::result(result)? as RawFd))
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn separate() -> io::Result<()> {
    ruleset()
}

#[cfg(not(target_os = "linux"))]
fn ruleset() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
