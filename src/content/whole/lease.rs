//! Read leases (`fcntl(2)`): the kernel grants one only for a file that nobody has open for
//! writing, and makes a program that opens it for writing wait until the lease ends.

use std::fs::File;
use std::io;

/// A lease on an open file. It ends when this is dropped.
pub(super) struct Lease<'a>(&'a File);

impl<'a> Lease<'a> {
    /// `None` if the file is open for writing. An error if the system has no leases for it.
    pub(super) fn take(file: &'a File) -> io::Result<Option<Self>> {
        match set(file, true) {
            Ok(()) => Ok(Some(Self(file))),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        // If this fails, the lease ends when the file is closed.
        let _ = set(self.0, false);
    }
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "neither rustix nor nix has a function for leases")]
fn set(file: &File, is_held: bool) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    use nix::libc::{self, c_int};

    /// From `<fcntl.h>`; the crate `libc` lacks it.
    const F_SETSIG: c_int = 10;

    let call = |command: c_int, value: c_int| {
        // SAFETY: the descriptor is open, and both commands take an integer and touch no memory.
        match unsafe { libc::fcntl(file.as_raw_fd(), command, value) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    };
    if !is_held {
        return call(libc::F_SETLEASE, libc::F_UNLCK);
    }
    // NFS refuses a lease with the same error as for a file that is open for writing.
    if rustix::fs::fstatfs(file)?.f_type == rustix::fs::NFS_SUPER_MAGIC {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // A waiting writer is announced by SIGIO, which would end this process. SIGURG is ignored.
    call(F_SETSIG, libc::SIGURG)?;
    call(libc::F_SETLEASE, libc::F_RDLCK)
}

#[cfg(not(target_os = "linux"))]
fn set(_: &File, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
