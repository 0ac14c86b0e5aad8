//! A file system that accepts requests and never answers, like NFS without its server. Not even
//! SIGKILL ends a process that waits for it.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// The only FUSE operation that gets an answer. Without it, the kernel sends no others.
const INIT: u32 = 26;

/// A mounted file system. When it is dropped, processes that wait for it get an error.
#[derive(Debug)]
pub(crate) struct DeadDisk {
    path: PathBuf,
}

impl DeadDisk {
    /// Mounts the file system on a folder. Needs root and `/dev/fuse`.
    pub(crate) fn mount(path: &Path) -> Result<Self> {
        fs::create_dir_all(path)?;
        let device = File::options().read(true).write(true).open("/dev/fuse");
        let device = device.context("cannot open /dev/fuse")?;
        let options = "fd=0,rootmode=40000,user_id=0,group_id=0,allow_other";
        let mut mount = Command::new("mount");
        mount.args(["-i", "-t", "fuse", "-o", options, "dead"]).arg(path);
        let mounted = mount.stdin(device.try_clone()?).status().context("cannot run `mount`")?;
        ensure!(mounted.success(), "cannot mount a file system at {}", path.display());
        std::thread::spawn(move || {
            // The thread ends with an error when the file system is unmounted.
            let _ = swallow(device);
        });
        Ok(Self { path: path.to_owned() })
    }
}

impl Drop for DeadDisk {
    fn drop(&mut self) {
        let mut umount = Command::new("umount");
        let _ = umount.args(["--force", "--lazy"]).arg(&self.path).status();
    }
}

/// Reads all requests and answers only INIT.
fn swallow(mut device: File) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 17];
    loop {
        let len = device.read(&mut buffer)?;
        // `fuse_in_header`: length, operation, request id (two words).
        if let [_, INIT, low, high, ..] = words(&buffer[..len])[..] {
            // `fuse_out_header` and `fuse_init_out`: length, error, request id, version 7.31, and
            // in word 9 the maximum size of a write.
            let mut answer = [0_u32; 20];
            answer[..6].copy_from_slice(&[80, 0, low, high, 7, 31]);
            answer[9] = 4096;
            device.write_all(&answer.map(u32::to_ne_bytes).concat())?;
        }
    }
}

fn words(bytes: &[u8]) -> Vec<u32> {
    bytes.as_chunks().0.iter().copied().map(u32::from_ne_bytes).collect()
}
