//! Describes a job, and sends it with its files. All front ends share this, and `results`.
//!
//! It runs as the user, and never prints or exits: it returns an [`Error`], and tells a
//! [`Progress`](progress::Progress) what it does. Each module imports only those above it:
//!
//! - `history`: how each job was submitted, for `gpuvine rerun`.
//! - `job`: the options of a job, and the request that they mean.
//! - `slurm`: Slurm's options as the same options.
//! - `project`, `task_files`: files on their way to a job, and back.
//! - `sources`: merges the options of a script, a job file and a command line.
//! - `in_place`: a job in the directory and with the variables of its submitter.
//! - `inference`: observes the project, and decides what a job needs besides its options.
//! - `submit`: sends all that to the daemon.
//! - `transcript`, `failure`, `elements`: what a job has printed, and what that says about its end.

pub(crate) mod comparison;
pub(crate) mod edits;
pub(crate) mod elements;
mod error;
pub(crate) mod failure;
mod folders;
pub(crate) mod history;
pub(crate) mod in_place;
pub(crate) mod inference;
pub(crate) mod job;
mod links;
pub(crate) mod pipeline;
pub(crate) mod progress;
pub(crate) mod project;
pub(crate) mod service_data;
pub(crate) mod slurm;
pub(crate) mod sources;
pub(crate) mod start_files;
pub(crate) mod submit;
pub(crate) mod task_files;
pub(crate) mod transcript;
pub(crate) mod user;
pub(crate) mod when;

use std::fs::{File, TryLockError};
use std::path::PathBuf;

use strum::VariantArray as _;

pub(crate) use self::error::{Error, ErrorKind, explain_numbers};
pub(crate) use self::folders::{StateFolder, user_folder};
use self::project::cache::Cache;
use crate::clock::Wait;
use crate::model::time::Duration;

/// The variable that all processes of `gpuvine demo` have. Its value is the demo's directory.
pub(crate) const DEMO: &str = "GPUVINE_DEMO";

/// Time between two tries to take a lock. A thread that waited for it would block Ctrl-C.
const LOCK_AGAIN: Duration = Duration::from_millis(20);

/// Waits for the exclusive lock of a file. On a file system without locks, it returns at once.
async fn locked(file: File) -> File {
    let mut wait = Wait::new("the lock of a file", LOCK_AGAIN);
    while matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        wait.pause().await;
    }
    file
}

/// The folders with the state and the caches of the user's commands. Some may not exist.
pub(crate) fn folders_of_user() -> Vec<PathBuf> {
    let state = StateFolder::VARIANTS.iter().map(|folder| folder.path());
    let caches = Cache::VARIANTS.iter().filter_map(|cache| cache.folder());
    state.chain(caches).collect()
}
