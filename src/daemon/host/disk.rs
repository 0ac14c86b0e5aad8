//! Watches the disk of the state folder. While it is full, the node accepts no new tasks.

use rustix::fs::{FallocateFlags, fallocate};

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::best_effort;
use crate::config::machine::is_on_nfs;
use crate::core::node::Input;
use crate::daemon::inbox::Inbox;
use crate::fs::space::Space;
use crate::model::time::Duration;
use crate::spawn;

/// Time between two checks. In that time a task can write a few gigabytes.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The file that keeps room for the records of the daemon, and its largest size.
const SPARE: &str = "tasks/spare";
const SPARE_MAX: u64 = 8 << 20;

/// Logs and returns a warning if the state folder is on NFS.
pub(crate) fn network_warning(folder: &Path) -> Option<String> {
    let warning = format!(
        "{} is on NFS, where podman cannot store images: use --dir with a directory on a local \
         disk",
        folder.display()
    );
    is_on_nfs(folder).then_some(warning).inspect(|warning| tracing::warn!("{warning}"))
}

/// Tells the event loop when the disk becomes full and when it has space again.
pub(crate) async fn watch(folder: PathBuf, inbox: Inbox) {
    let mut full = false;
    let mut every = tokio::time::interval(LOOK_EVERY);
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        every.tick().await;
        let folder = folder.clone();
        let Ok(Ok(space)) = spawn::blocking(move || look(&folder)).await else {
            continue;
        };
        if space.is_full(full) == full {
            continue;
        }
        full = !full;
        match full {
            true => tracing::warn!("disk full: {space}; accepting no new tasks"),
            false => tracing::info!("disk has space again: {space}; accepting new tasks"),
        }
        inbox.input(Input::DiskFull(full.then(|| format!("disk full: {space}")))).await;
    }
}

/// Returns the space of the disk. Takes spare room while there is enough, and gives that back when
/// the disk is full, so that the daemon can store its records. Blocks.
fn look(folder: &Path) -> std::io::Result<Space> {
    let (space, spare) = (Space::of(folder)?, folder.join(SPARE));
    // Less than makes a full disk count as free again.
    let bytes = (space.reserve() / 2).min(SPARE_MAX);
    if space.free < bytes {
        best_effort::remove_file(spare);
    } else if !space.is_full(true)
        && let Ok(file) = File::create_new(spare)
    {
        // Some file systems cannot reserve room.
        let _ = fallocate(file, FallocateFlags::empty(), 0, bytes);
    }
    Ok(space)
}
