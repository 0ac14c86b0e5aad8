//! Lets git in a job see the files that have changed, by rewriting the entries of its index.
//!
//! Git never compares a file that is marked "assume unchanged". The client replaces that mark with
//! the time and the size of each file that it sends. Clients before 0.5 leave the marks, so the
//! daemon clears those of edited files: an experiment tracker would otherwise record the edited
//! code as a clean commit. The daemon must not run git in the folder of a task.
//! `man gitformat-index` describes the format.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;

use rustix::fs::renameat;
use sha1::{Digest as _, Sha1};
use sha2::Sha256;

use crate::best_effort;
use crate::fs::below::{create_file_in, open_below, open_file_below};
use crate::model::files::{ancestors, join};
use crate::runtime::{Copies, GIT};

const INDEX: &[u8] = b"index";
const INDEX_MAX: u64 = 64 * 1024 * 1024;

/// The new index has this name until it is complete. Git's own lock is not taken, because a killed
/// daemon would leave it behind.
const NEW_INDEX: &[u8] = b"index.edited";

/// The lengths of the header, of the file's metadata in an entry, and of SHA-1 and SHA-256.
const HEADER: usize = 12;
const METADATA: usize = 40;
const HASHES: [usize; 2] = [20, 32];

/// Where the metadata has the seconds of the modification time, and the size.
const MODIFIED_AT: usize = 8;
const SIZE_AT: usize = 36;

/// Parts of the flags of an entry.
const ASSUME_UNCHANGED: u16 = 0x8000;
const HAS_MORE_FLAGS: u16 = 0x4000;
const PATH_LENGTH: u16 = 0x0fff;

/// What git compares to notice a change. Each number has only its lowest 32 bits. With the default
/// values, git compares the content.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileState {
    pub(crate) modified_secs: u32,
    pub(crate) size: u32,
}

/// Clears the marks of edited paths in the project's repository and its submodules. Blocks.
/// `owner` is the user and the group of the task, if those are not the daemon's.
pub(crate) fn show_edits(
    project: &OwnedFd,
    owner: Option<(u32, u32)>,
    copies: &Copies,
    edited: &BTreeSet<&[u8]>,
) {
    let folders: BTreeSet<&[u8]> =
        edited.iter().flat_map(|path| ancestors(path).chain([&b""[..]])).collect();
    for repository in folders.into_iter().filter(|folder| copies.has(&join(folder, GIT))) {
        if let Err(error) = rewrite(project, owner, repository, edited) {
            tracing::debug!(%error, "git in a job may not see an edit");
        }
    }
}

fn rewrite(
    project: &OwnedFd,
    owner: Option<(u32, u32)>,
    repository: &[u8],
    edited: &BTreeSet<&[u8]>,
) -> io::Result<()> {
    let folder = open_below(project, &join(repository, GIT))?;
    let (file, _) = open_file_below(&folder, INDEX, owner.map(|(user, _)| user))?;
    let mut index = Vec::new();
    if file.take(INDEX_MAX).read_to_end(&mut index)? as u64 == INDEX_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let is_edited = |path: &[u8]| edited.contains(join(repository, path).as_slice());
    let Some(index) = unmarked(&index, &|path| is_edited(path).then(FileState::default)) else {
        return Ok(());
    };
    best_effort::unlink(&folder, NEW_INDEX);
    create_file_in(&folder, NEW_INDEX, owner)?.write_all(&index)?;
    Ok(renameat(&folder, NEW_INDEX, &folder, INDEX)?)
}

/// Returns the state of a path whose mark is to be cleared.
type StateOf<'a> = &'a dyn Fn(&[u8]) -> Option<FileState>;

/// An index in which some paths have their states and no marks. `None` if that changes nothing, or
/// if the index has another format.
pub(crate) fn unmarked(index: &[u8], state_of: StateOf<'_>) -> Option<Vec<u8>> {
    HASHES.into_iter().find_map(|hash| unmarked_with_hash(index, hash, state_of))
}

fn unmarked_with_hash(index: &[u8], hash: usize, state_of: StateOf<'_>) -> Option<Vec<u8>> {
    let body = index.get(..index.len().checked_sub(hash)?)?;
    let [b'D', b'I', b'R', b'C', 0, 0, 0, 2 | 3, count @ ..] = *body.first_chunk::<HEADER>()?
    else {
        return None;
    };
    let (mut new, mut entry) = (body.to_vec(), HEADER);
    for _ in 0..u32::from_be_bytes(count) {
        let flags_at = entry + METADATA + hash;
        let flags = u16::from_be_bytes(*body.get(flags_at..)?.first_chunk()?);
        let path_at = flags_at + if flags & HAS_MORE_FLAGS == 0 { 2 } else { 4 };
        let path = body.get(path_at..)?.split(|byte| *byte == 0).next()?;
        if path.len().min(PATH_LENGTH.into()) != usize::from(flags & PATH_LENGTH) {
            return None;
        }
        if let Some(FileState { modified_secs, size }) = state_of(path) {
            *new.get_mut(entry + MODIFIED_AT..)?.first_chunk_mut()? = modified_secs.to_be_bytes();
            *new.get_mut(entry + SIZE_AT..)?.first_chunk_mut()? = size.to_be_bytes();
            *new.get_mut(flags_at..)?.first_chunk_mut()? =
                (flags & !ASSUME_UNCHANGED).to_be_bytes();
        }
        entry += (path_at + path.len() + 1 - entry).next_multiple_of(8);
    }
    if new == body {
        return None;
    }
    if hash == Sha1::output_size() {
        new.extend(Sha1::digest(&new));
    } else {
        new.extend(Sha256::digest(&new));
    }
    Some(new)
}
