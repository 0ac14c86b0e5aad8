//! Brings the edits of a user into the project of a running task.
//!
//! The contents first arrive beside the project. They are then renamed into it together, so a lost
//! connection never leaves half of a `git checkout`.

mod decision;
mod editor;
mod git_index;
mod returned;
mod staging;

use std::io;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use self::editor::Editor;
pub(crate) use self::git_index::{FileState, show_edits, unmarked};
pub(crate) use self::returned::{Returned, note_returned};
use self::staging::Staging;
use super::copy::copied_as;
use super::fetch::{FetchError, manifest, receive_all, tell_end};
use super::incoming::Incoming;
use super::{PrivateFolders, hash};
use crate::fs::lane::Lane;
use crate::fs::space::Space;
use crate::model::edits::{Applied, EditAnswer, PAGE, ProjectState, Version};
use crate::model::files::{FileHash, Kind, Manifest};
use crate::model::transfer::ToSource;
use crate::runtime::{Copies, WorkFolder};
use crate::wire::stream::{Ends, StreamError};

/// Most bytes of fingerprints in one message.
const RESULTS_PAGE: usize = 64 * 1024;

pub(crate) fn version_of(kind: &Kind) -> Version {
    match (kind, copied_as(kind)) {
        (Kind::Link(target), _) => Version::Link(hash(target)),
        (_, Some((content, mode))) => Version::File(content, mode),
        (_, None) => Version::Folder,
    }
}

/// Records what the user has `sent`, for a task that also starts with results of other tasks. Those
/// are missing on the user's machine, although the user has not deleted them. The `carried`
/// results of earlier attempts may arrive there, although the user has not written them.
pub(crate) fn note_sent(copies: &mut Copies, sent: &Manifest, carried: Option<&Manifest>) {
    let carried = carried.map(returned::fingerprints).unwrap_or_default();
    copies.edits.carried = carried.into_flattened().into();
    for (path, _) in copies.common_versions() {
        copies.set_common(&path, None);
    }
    for entry in &sent.entries {
        copies.set_common(&entry.path, Some(version_of(&entry.kind)));
    }
}

/// The project of a task, and its common versions unless they have the `known` tag. Blocks.
pub(crate) fn describe(
    folder: &WorkFolder,
    results: Vec<String>,
    known: Option<u64>,
) -> io::Result<(ProjectState, Vec<(ByteBuf, Version)>)> {
    let editor;
    let copies =
        match folder.changes.copies.as_ref().filter(|copies| copies.edits.pending.is_empty()) {
            Some(copies) => copies,
            None => {
                editor = Editor::open(folder)?;
                &editor.copies
            }
        };
    let state = ProjectState {
        tag: copies.edits.tag,
        root: copies.edits.root.clone().unwrap_or_default(),
        start: folder.start.clone().into(),
        results,
        places: copies.places().cloned().collect(),
        edited: copies.edits.edited,
    };
    let common = if known == Some(state.tag) { Vec::new() } else { copies.common_versions() };
    Ok((state, common))
}

pub(crate) async fn send_common(
    common: &[(ByteBuf, Version)],
    ends: &mut Ends,
) -> Result<(), StreamError> {
    for page in common.chunks(PAGE) {
        ends.1.message(&EditAnswer::Common(page.to_vec())).await?;
    }
    Ok(())
}

/// Sends fingerprints of results, and returns the answer that ends their list.
pub(crate) async fn send_results(
    fingerprints: &[u8],
    ends: &mut Ends,
) -> Result<EditAnswer, StreamError> {
    for page in fingerprints.chunks(RESULTS_PAGE) {
        ends.1.message(&EditAnswer::Results(page.to_vec().into())).await?;
    }
    Ok(EditAnswer::Results(ByteBuf::new()))
}

/// Gets the edits in a manifest from the other end, and applies them. Tells the other end how the
/// transfer has ended.
pub(crate) async fn apply(
    folder: WorkFolder,
    (hash, bytes_max): (FileHash, u64),
    ends: &mut Ends,
    disk: &Lane,
) -> Result<Applied, FetchError> {
    let applied = async {
        ends.1.message(&ToSource::Manifest(hash)).await?;
        let (bytes, offered) = manifest(&mut ends.0, hash, disk).await?;
        let prepare = move || {
            let wanted = Editor::open(&folder)?.wanted(&offered)?;
            let staging = Arc::new(Staging::new(&folder, &offered, &wanted, bytes_max)?);
            let incoming = Incoming::new(Arc::clone(&staging), Arc::clone(&offered))?;
            Space::of(&folder.path)?.check_room(incoming.left)?;
            Ok((folder, offered, staging, incoming))
        };
        let (folder, offered, staging, incoming) = disk.run(prepare).await?;
        let received = receive_all(incoming, ends, disk, &Default::default()).await;
        // The staged files are removed on that thread, also after a failure.
        let finish = move || {
            let private = PrivateFolders::read(&bytes);
            Ok(received
                .and_then(|()| Ok(Editor::open(&folder)?.apply(&offered, &private, &staging)?)))
        };
        disk.run(finish).await?
    };
    let applied: Result<Applied, FetchError> = applied.await;
    tell_end(applied.as_ref().err(), ends).await;
    applied
}
