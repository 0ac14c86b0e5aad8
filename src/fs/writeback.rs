//! Lets the disk write a file while more of it arrives, so that a later flush has little to do.

use std::fs::File;

/// Begins to write the changed parts of a file, and does not wait for the disk. This replaces no
/// flush, which also reports any error.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "neither rustix nor nix has `sync_file_range`")]
pub(crate) fn begin(file: &File) {
    use std::os::fd::AsRawFd as _;

    use nix::libc::{SYNC_FILE_RANGE_WRITE, sync_file_range};

    // SAFETY: the descriptor is open, and the call touches no memory.
    unsafe { sync_file_range(file.as_raw_fd(), 0, 0, SYNC_FILE_RANGE_WRITE) };
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn begin(_: &File) {}
