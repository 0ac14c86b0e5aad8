//! Chooses the deletions of a job to which the rule is applied. A deletion waits while the job may
//! have moved the file to a place that stays on its node.

use std::collections::BTreeSet;

use serde_bytes::ByteBuf;

use super::{Fetched, LISTED_BYTES_MAX, Origin};
use crate::client::task_files::TaskFiles;
use crate::content::Destination;
use crate::fs::kinds::{is_code, is_package};
use crate::model::compat::reasons::Omission;
use crate::model::files::FileHash;
use crate::model::results::Wanted;
use crate::model::text::escape_glob;
use crate::runtime::WrittenFiles;

type Paths = BTreeSet<Vec<u8>>;

/// The paths to which the rule is applied as deletions, after a transfer.
pub(super) fn deletions(
    destination: &Destination,
    origin: &Origin,
    (has_some, left_out): &Fetched,
) -> Paths {
    // The user must not end up with neither the old checkpoint nor the new one.
    let has_lost =
        !origin.is_early && left_out.iter().any(|(_, why)| Omission::parse(why) != Omission::Link);
    if !has_some || has_lost || origin.is_pulled && !origin.deletes {
        return Paths::new();
    }

    let has_succeeded = origin.has_succeeded && !origin.follows_failure;
    let mut deleted = Paths::new();
    // Without new results, the node may have lost them, or the job may have failed after it had
    // cleaned up.
    if origin.deletes && (has_succeeded || destination.has_got_files()) {
        deleted = destination.deleted(origin.attempt, has_succeeded, left_out);
    }
    if origin.is_early {
        // Only the end of the job shows where the files that it was given have gone.
        deleted.retain(|path| destination.given(path).is_empty());
    } else {
        deleted.extend(destination.confirmed_deletions(left_out));
    }

    // The job may have moved a deleted file into a kept one.
    let (latest, left) = destination.latest();
    let is_here = |path: &[u8]| latest.find(path).is_some_and(|entry| destination.holds(entry));
    let kept: Vec<_> =
        left.iter().filter(|(path, reason)| reason.is_some() && !is_here(path)).collect();
    if !kept.is_empty() {
        let is_rotated = destination.is_rotated();
        // A job may rename its result to a name of source code, but it packs none into such a file.
        let keeps_only_code = kept.iter().all(|(path, _)| is_code(path) && !is_package(path));
        let kept_files = kept.iter().filter_map(|(path, _)| latest.find(path));
        let kept_contents: BTreeSet<_> =
            kept_files.filter_map(|file| file.kind.content()).collect();
        deleted.retain(|path| {
            is_rotated(path) || keeps_only_code && is_dropped(path, destination, &kept_contents)
        });
    }
    deleted.extend(destination.unfinished_programs());
    deleted
}

/// Whether a deleted path is a result of this job whose content is in none of the kept files.
fn is_dropped(path: &[u8], destination: &Destination, kept: &BTreeSet<(FileHash, u64)>) -> bool {
    let Some(own) = destination.own_kind(path) else { return false };
    !is_code(path) && own.content().is_none_or(|content| !kept.contains(&content))
}

/// Those of these paths whose given file an ended job has moved out of the `wanted` results. All of
/// them if its node does not answer.
pub(super) async fn moved_out(
    deleted: &Paths,
    files: &TaskFiles<'_>,
    wanted: &Wanted,
    destination: &Destination,
) -> Paths {
    let mut given = deleted.clone();
    given.retain(|path| !destination.given(path).is_empty());
    if given.is_empty() {
        return given;
    }
    // A node of 0.3 does not say which paths the job has written.
    let paths = files.written().await;
    if paths.as_ref().is_some_and(Vec::is_empty) {
        return Paths::new();
    }

    // The node reads what it lists, so it is asked for the whole project only if that is needed.
    let name = |path: &[u8]| Some(escape_glob(str::from_utf8(path).ok()?.trim_end_matches('/')));
    let visible = |path: &ByteBuf| name(path).filter(|name| !name.starts_with('.'));
    let names: Option<Vec<_>> = paths.and_then(|paths| paths.iter().map(visible).collect());
    let (folder, patterns) = match names {
        Some(names) if names.len() <= WrittenFiles::NAMED_MAX => (Default::default(), names),
        _ => (wanted.folder.clone(), vec![String::new()]),
    };
    let beside = Wanted { folder, patterns, changed: true, bytes_max: LISTED_BYTES_MAX };
    let Ok(Ok(listing)) = files.listing(&beside).await else { return given };

    let (arrived, _) = destination.latest();
    let [mut kept, arrived] = [&listing.manifest, &arrived].map(|manifest| {
        let contents = manifest.entries.iter().filter_map(|entry| entry.kind.content());
        contents.filter(|(_, size)| *size > 0).map(|(hash, _)| hash).collect::<BTreeSet<_>>()
    });
    kept.retain(|hash| !arrived.contains(hash));
    given.retain(|path| destination.given(path).iter().any(|hash| kept.contains(hash)));
    given
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Code;
    use crate::api::client::Client;
    use crate::content::{Guard, Selection, hash};
    use crate::results::index::IndexedJob;

    #[tokio::test]
    async fn a_given_file_stays_if_the_node_does_not_say_where_that_file_has_gone() {
        let folder = tempfile::tempdir().unwrap();
        let given = [(ByteBuf::from("runs/best.pt"), hash(b"weights"))].into();
        let job = IndexedJob { given, ..IndexedJob::default() }.into();
        let top = std::fs::File::open(folder.path()).unwrap().into();
        let destination =
            Destination::new(top, Selection::everything()).guard(Guard { job, ..Guard::default() });
        let socket = folder.path().join("socket");
        let daemon = tokio::net::UnixListener::bind(&socket).unwrap();
        let refuse = async || Code::NoFiles.error("the node does not say");
        crate::spawn::task(axum::serve(daemon, axum::Router::new().fallback(refuse)).into_future());
        let client = Client::new(socket);
        let deleted = Paths::from([b"runs/best.pt".to_vec()]);
        let wanted =
            Wanted { folder: ByteBuf::new(), patterns: Vec::new(), changed: true, bytes_max: 0 };

        let files = TaskFiles::new(&client, "7gyg98npfn87");

        assert_eq!(moved_out(&deleted, &files, &wanted, &destination).await, deleted);
    }
}
