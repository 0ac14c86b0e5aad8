//! Lists a data set of any size, without keeping the list in memory.

use std::fs::DirEntry;
use std::path::Path;

use super::{Found, LeftOut, OPEN_MAX, Role, Search};
use crate::client::Error;
use crate::model::order::Order as _;

/// Most files that are looked at together.
const FILES_MAX: usize = 8_192;

/// Whether a folder with data has more than so many files, folders and links.
pub(in crate::client) fn has_more_than(
    count: usize,
    root: &Path,
    role: Role,
) -> Result<bool, Error> {
    let mut search = Search::new(root, &[], None, role);
    let mut files = 0;
    while let Some(mut folder) = search.folders.pop() {
        for entry in search.entries(&mut folder)? {
            search.add(&folder, entry)?;
            files += search.files.drain(..).count();
            if files + search.scan.found.len() > count {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Gives all that is in a folder with data to `take`, and returns what is left out. The files have
/// the same order each time, and so have the folders and links.
pub(in crate::client) fn stream_data(
    root: &Path,
    role: Role,
    mut take: impl FnMut(Found) -> Result<(), Error>,
) -> Result<Vec<LeftOut>, Error> {
    let mut search = Search::new(root, &[], None, role);
    let mut flush = |search: &mut Search<'_>| {
        search.add_files()?;
        search.scan.found.drain(..).try_for_each(&mut take)
    };
    let mut listed = 0;
    while let Some(mut folder) = search.folders.pop() {
        let mut entries = search.entries(&mut folder)?;
        entries.order_by_cached_key(DirEntry::file_name);
        for entry in entries {
            search.add(&folder, entry)?;
            if search.files.len() + search.scan.found.len() >= FILES_MAX {
                flush(&mut search)?;
            }
        }
        listed += 1;
        if listed % OPEN_MAX == 0 {
            flush(&mut search)?;
        }
    }
    flush(&mut search)?;
    Ok(search.scan.left_out)
}
