//! Adds edits and results to what the next attempt of a job starts with (`content/overlay.rs`).

use std::io;

use tokio::time::timeout;

use crate::core::jobs::Input;
use crate::daemon::files::Files;
use crate::daemon::inbox::{Request, Starts};
use crate::model::files::{FileHash, Manifest};
use crate::model::id::{Attempt, JobId};
use crate::model::task::TaskId;
use crate::model::time::Duration;

/// How long one transfer may take.
pub(super) const GOT_WITHIN: Duration = Duration::from_hours(6);

/// Something new for the next attempt of a job. The stored `manifest` has its contents.
pub(super) enum Change {
    Edits {
        manifest: FileHash,
        /// The attempt that has them already. Any other one would run without them.
        running: Option<Attempt>,
        edits: Manifest,
    },
    Results {
        manifest: FileHash,
        task: TaskId,
        results: Manifest,
        /// The edits that the job had before the results were listed.
        edits: Manifest,
    },
}

/// Stores a change, and notes it in the job's record if another node stores it too, or if it may be
/// `only_here`. Returns whether it is safe from the loss of this node. `None` if it comes too late.
pub(super) async fn record(
    files: &Files,
    job: JobId,
    change: &Change,
    only_here: bool,
) -> io::Result<Option<bool>> {
    let inbox = &files.inbox;
    let ask = async || inbox.ask(|reply| Request::Starts { job, reply }).await.flatten();
    while let Some(starts) = ask().await {
        let running = starts.running();
        let Starts { task, latest, stored_with, holders, .. } = starts;
        let before = files.store.overlay(latest).await?;
        let (overlay, source) = match change {
            Change::Edits { running: edited, .. } if *edited != running => break,
            Change::Edits { manifest, edits, .. } => (before.with_edits(edits), *manifest),
            Change::Results { task: writer, .. } if *writer != task || running.is_none() => break,
            Change::Results { manifest, results, edits, .. } => {
                (before.with_results(results.clone(), edits), *manifest)
            }
        };
        let sources: Vec<_> = latest.into_iter().chain([source]).collect();
        let manifest = files.store.add_overlay(overlay, &sources).await?;
        if latest == Some(manifest) {
            return Ok(Some(true));
        }

        let given = timeout(GOT_WITHIN, files.give(stored_with, manifest, &holders));
        let is_safe = holders.is_empty() || given.await.unwrap_or(false);
        if !is_safe && !only_here {
            return Ok(Some(false));
        }

        // Edits and results arrive independently. The later ones are added to the earlier ones.
        let _place = files.preparing.part(&format!("record of {job}"), 1).take().await;
        if ask()
            .await
            .is_some_and(|now| (now.task, now.running(), now.latest) == (task, running, latest))
        {
            inbox.job(Input::Carried { task, manifest }).await;
            // The job may have begun to start since the question.
            if ask().await.is_some_and(|now| now.latest == Some(manifest)) {
                return Ok(Some(is_safe));
            }
        }
    }
    Ok(None)
}
