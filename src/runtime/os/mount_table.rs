//! Reads the mounts that this process sees. See proc_pid_mountinfo(5).

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

pub(crate) struct Mount {
    /// The major and the minor number of its file system.
    pub(crate) device: Vec<u8>,
    /// The mounted folder, as a path within its file system.
    pub(crate) root: PathBuf,
    pub(crate) point: PathBuf,
}

pub(crate) fn read() -> io::Result<Vec<Mount>> {
    let table = std::fs::read("/proc/self/mountinfo")?;
    let parse = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ').skip(2);
        let device = fields.next()?.to_vec();
        let mut paths = fields.map(unescape);
        Some(Mount { device, root: paths.next()?, point: paths.next()? })
    };
    Ok(table.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

/// The kernel writes white space and backslashes as a backslash with three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        path.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}
