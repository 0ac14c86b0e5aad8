//! Folders as inputs. Their checksums are made after the mutation.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::content::hash;
use crate::model::cbor;

/// The files of a folder, by their paths.
pub(super) type Files = BTreeMap<String, Content>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Content {
    /// The commits of a database log, each of which gets a frame.
    Commits(Vec<ByteBuf>),
    /// The lists of a task's file `checksums`, each of which gets its hash.
    Lists(Vec<ByteBuf>),
    Plain(ByteBuf),
}

impl Content {
    fn bytes(&self) -> Vec<u8> {
        let frame = |commit: &ByteBuf| {
            let marker = b"a marker";
            let sum = hash(&[&marker[..], commit].concat());
            [&marker[..], &(commit.len() as u64).to_le_bytes(), &sum.0[..16], commit].concat()
        };
        match self {
            Self::Commits(commits) => commits.iter().flat_map(frame).collect(),
            Self::Lists(lists) => {
                lists.iter().flat_map(|list| cbor::encode(&(hash(list), list))).collect()
            }
            Self::Plain(bytes) => bytes.to_vec(),
        }
    }
}

/// A temporary folder, which is removed when this is dropped.
#[derive(Debug)]
pub(super) struct Scratch {
    pub(super) path: PathBuf,
}

impl Scratch {
    pub(super) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        // Flushes to a real disk would take most of the time.
        let memory = Some(PathBuf::from("/dev/shm")).filter(|folder| folder.is_dir());
        let parent = memory.unwrap_or_else(std::env::temp_dir);
        loop {
            let number = NEXT.fetch_add(1, Ordering::Relaxed);
            let path = parent.join(format!("gpuvine-fuzz-{}-{number}", std::process::id()));
            match fs::create_dir(&path) {
                // An earlier process with this id has crashed.
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
                created => return created.map(|()| Self { path }).unwrap(),
            }
        }
    }

    /// The state folder that the last release has written.
    pub(super) fn released() -> Self {
        Self::written_by("5792daa2")
    }

    /// The state folder that this commit has written.
    pub(super) fn written_by(commit: &str) -> Self {
        let scratch = Self::new();
        let archive =
            format!("{}/tests/fixtures/state-{commit}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let tar = Command::new("tar").args(["-xzf", &archive, "-C"]).arg(&scratch.path).status();
        assert!(tar.unwrap().success());
        scratch
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Creates files below a folder. Skips those whose paths could lead out of it, or collide.
pub(super) fn write(folder: &Path, files: &Files) {
    let is_name = |name: &str| name.starts_with(|first: char| first.is_ascii_alphanumeric());
    for (name, content) in files.iter().filter(|(name, _)| name.split('/').all(is_name)) {
        let path = folder.join(name);
        let _ = fs::create_dir_all(path.parent().unwrap())
            .and_then(|()| File::options().write(true).create_new(true).mode(0o600).open(path))
            .and_then(|mut file| file.write_all(&content.bytes()));
    }
}

pub(super) fn read(folder: &Path, names: &[&str]) -> Files {
    let read = |name| Content::Plain(fs::read(folder.join(name)).unwrap().into());
    names.iter().map(|name| ((*name).into(), read(*name))).collect()
}
