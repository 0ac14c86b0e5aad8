//! Lists the files in the folder of a task that a user, a home or a later job has asked for.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytesize::ByteSize;
use serde_bytes::ByteBuf;

use super::{Reader, Refused, outside};
use crate::content::edits::note_returned;
use crate::content::{
    Appendix, Checksums, CollectError, LEFT_OUT_MAX, RankReport, Selection, Serve, Source, Writers,
    ranks,
};
use crate::fs::lane::Lane;
use crate::model::compat::sentences::Sentence;
use crate::model::files::{Manifest, join};
use crate::model::folder::{FromFolder, resolve};
use crate::model::results::Wanted;
use crate::model::task::Outcome;
use crate::model::text::{printable, printable_bytes};
use crate::runtime::{ChangeRecord, TaskChanges, WorkFolder};

/// Why a file is not sent that differs from its checksum.
const DAMAGED: &str = "it is damaged on the disk of its node";

/// Who may have left a file of a task incomplete. A user who names files with `gpuvine cp` gets
/// them in more cases than one who waits for results. Blocks.
fn writers(ended: Option<&Outcome>, folder: &WorkFolder, wanted: &Wanted) -> Writers {
    match ended {
        None => Writers::Running { takes_idle: !wanted.changed },
        Some(Outcome::Lost { .. }) if wanted.changed && !folder.is_saved() => {
            // Like a copy, a moved file keeps only the time of its last write.
            let are_copies = folder.is_moved() || folder.is_lost_run();
            Writers::Lost { last_output: folder.last_output(), are_copies }
        }
        Some(_) => Writers::None,
    }
}

/// Finds and reads the files that are wanted, if the task has `ended` like this. Blocks.
pub(super) fn prepare(
    (folder, ended): (Option<WorkFolder>, Option<Outcome>),
    (wanted, reader): (&Wanted, Reader),
    selection: &Selection,
    go_on: impl FnMut(u64) -> bool,
    disk: Lane,
) -> Result<(FromFolder, Option<Serve>), Refused> {
    let nothing = || Ok((FromFolder::Found { manifest: None, left_out: Vec::new() }, None));
    let Some(mut folder) = folder else { return nothing() };
    let paused = folder.pause_changes();
    if paused.is_some() {
        // An edit that is not in the list would be taken for a result.
        let changes = TaskChanges::load(folder.path.clone());
        folder.changes = Arc::new(changes.map_err(|error| error.to_string())?);
    }
    let path = resolve(&folder.start, &wanted.folder).ok_or_else(|| outside(&wanted.folder))?;
    let top = match folder.top.below(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return nothing(),
        top => top.map_err(|error| format!("`{}`: {error}", printable_bytes(&path)))?,
    };
    // Only a backup asks for the whole folder of a shared path, with the unchanged files.
    let is_backup =
        reader == Reader::OfShared && !wanted.changed && path.is_empty() && wanted.patterns == [""];
    let writers = match is_backup {
        true => Writers::Running { takes_idle: false },
        false => writers(ended.as_ref(), &folder, wanted),
    };
    // A lost task may have been between deleting a file and writing it again.
    let tells_removed =
        wanted.changed && path.is_empty() && !matches!(writers, Writers::Lost { .. });
    let mut removed = Vec::new();
    if tells_removed {
        removed = folder.changes.deleted(&folder.top.folder, |path| selection.takes(path));
        if reader != Reader::OfTask || ended == Some(Outcome::Exited { code: 0 }) {
            let withdrawn = folder.changes.withdrawn(&folder.top.folder);
            removed.extend(withdrawn.filter(|path| selection.takes(path)));
        }
    }
    let checksums = ended.as_ref().map(|_| Checksums::of(&folder));
    let mut source = Source {
        top,
        owner: folder.owner.map(|(user, _)| user),
        follows: true,
        changes: wanted.changed.then(|| (Arc::clone(&folder.changes), path.clone())),
        writers,
    };
    let explain = |error: CollectError| error.to_string();
    let mut found = source.find(selection).map_err(explain)?;
    drop(paused);
    if found.bytes > wanted.bytes_max {
        let [all, disk] = [found.bytes, wanted.bytes_max].map(|it| ByteSize(it).display().si());
        let sizes = format!("{all}, but the disk for them has only {disk}");
        return Err(Sentence::TooLarge.with(sizes));
    }
    found.add_removed(removed, selection);
    let left_behind = left_behind(&folder.path, folder.element, &path);
    // A full list may lack files that are wanted. The empty path stands for all unnamed files.
    let may_lack_any = left_behind.len() >= LEFT_OUT_MAX;
    let has_found_nothing = found.is_empty();
    for (path, why) in left_behind {
        if may_lack_any || selection.has(&path) || path.is_empty() && has_found_nothing {
            found.leave_out(&path, &why);
        }
    }
    if let Some(checksums) = checksums.as_ref().filter(|_| reader == Reader::NextJob) {
        // The node of that job compares what it gets with these.
        found.known = checksums.known();
    }
    let mut manifest = match is_backup {
        true => source.read_backup(&mut found, selection, go_on).map_err(explain)?,
        false => source.read(&mut found, go_on).map_err(explain)?,
    };
    let damaged = checksums.map(|it| it.damaged(&path, &found.plain_files())).unwrap_or_default();
    if !damaged.is_empty() {
        damaged.iter().for_each(|path| found.leave_out(path, DAMAGED));
        manifest = found.manifest().map_err(|error| error.to_string())?;
    }
    let left_out = found.left_out();
    if manifest.entries.is_empty() && manifest.removed.is_empty() {
        return Ok((FromFolder::Found { manifest: None, left_out }, None));
    }
    if is_backup || wanted.changed && path.is_empty() {
        found.appendix = Some(Appendix {
            replaced: folder.changes.replaced(&manifest),
            confirmed_deletions: folder.changes.confirmed_deletions(),
            rank: rank_report(&folder, ended.as_ref(), selection),
            edits: None,
        });
        if ended.is_none() {
            note_early_results(&folder, &manifest, reader);
        }
    }
    // A transfer may take hours, and does not need the list of all copies.
    source.changes = None;
    let (hash, serve) = source.serve(found, manifest, disk);
    Ok((FromFolder::Found { manifest: Some(hash), left_out }, Some(serve)))
}

/// What has stayed on the temporary node of a task, with paths from the folder `asked`. Blocks.
fn left_behind(task: &Path, element: Option<u32>, asked: &[u8]) -> Vec<(Vec<u8>, String)> {
    let top = join(element.map(|index| index.to_string()).unwrap_or_default().as_bytes(), asked);
    let below = |path: &[u8]| match top.strip_suffix(b"/").unwrap_or(&top) {
        [] => Some(path.to_vec()),
        _ if path.is_empty() => Some(Vec::new()),
        top => Some(path.strip_prefix(top)?.strip_prefix(b"/")?.to_vec()),
    };
    let all: Vec<(ByteBuf, String)> = ChangeRecord::LeftOut.load_or_default(task);
    all.into_iter().filter_map(|(path, why)| Some((below(&path)?, printable(&why)))).collect()
}

/// Remembers results that are sent before the end of their task. Blocks.
fn note_early_results(folder: &WorkFolder, results: &Manifest, reader: Reader) {
    folder.changes.note_served(results);
    if reader == Reader::OfTask {
        note_returned(&folder.path, results);
    }
}

/// `None` unless the task has stored what it has started with. Blocks.
fn rank_report(
    folder: &WorkFolder,
    outcome: Option<&Outcome>,
    selection: &Selection,
) -> Option<RankReport> {
    let (mut given, started) = folder.at_start()?;
    given.entries.retain(|entry| selection.has(&entry.path));

    let now = ranks::now();
    let ended = outcome.map(|_| folder.ended_at().unwrap_or(now));
    let has_succeeded = outcome.is_some_and(|outcome| outcome.exit_code() == 0);
    Some(RankReport { given, started, ended, now, has_succeeded })
}
