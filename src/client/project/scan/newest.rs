//! Chooses the earlier results that a job gets if all of them exceed the limit. Does no I/O.
//!
//! The job gets what its command names and the newest checkpoint, whatever their size. Further
//! checkpoints follow by age while they fit. A checkpoint is sent whole or not at all.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Earlier, Found};
use crate::content::checkpoint::{LARGE_FILE, folder_of, is_number, is_numbered, is_step, step_of};
use crate::model::files::{ancestors, is_in_or_at, split};
use crate::model::order::Order as _;

/// `--out .` also means ignored data sets. Among those files, only these are checkpoints.
const WEIGHTS: [&str; 5] = [".ckpt", ".distcp", ".pt", ".pth", ".safetensors"];

/// Files that are sent together.
#[derive(Default)]
struct Group<'a> {
    files: Vec<&'a Found>,
    /// The bytes that would leave this machine.
    bytes: u64,
    modified: Option<i64>,
    /// The same for the files that may be weights.
    saved: Option<i64>,
}

/// The paths of the files that are left out.
pub(super) fn too_old(files: &[&Found], earlier: &Earlier, limit: u64) -> BTreeSet<Vec<u8>> {
    if files.iter().map(|file| file.size()).sum::<u64>() <= limit {
        return BTreeSet::new();
    }
    let groups = groups_of(files, earlier);

    let newest = newest_in(b"", &groups).filter(|at| groups[*at].saved >= earlier.lending.newest);
    let mut chosen = BTreeSet::from_iter(newest);
    for path in &earlier.named {
        chosen.extend(
            groups.iter().position(|group| group.files.iter().any(|file| file.path == *path)),
        );
        let inside = (0..groups.len()).filter(|at| is_in_or_at(&groups[*at].files[0].path, path));
        // A saved pipeline has a folder for each of its models.
        if !earlier.names(path) && !inside.clone().any(|at| is_of_step(&groups[at].files[0].path)) {
            chosen.extend(inside);
        }
        // Nodes have the newest checkpoint of a directory that the job continues.
        if !earlier.lending.lends_in(path) {
            chosen.extend(newest_in(path, &groups));
        }
    }

    // The folders above a checkpoint have its settings, and the name of the latest step.
    let above: BTreeSet<&[u8]> =
        chosen.iter().flat_map(|at| ancestors(&groups[*at].files[0].path)).collect();
    for (at, group) in groups.iter().enumerate() {
        let is_above = above.contains(split(&group.files[0].path).0) && group.saved.is_none();
        let is_lent = group.files.iter().any(|file| earlier.lending.lends(&file.path));
        if is_above && group.bytes <= limit || is_lent {
            chosen.insert(at);
        }
    }

    let mut bytes: u64 = chosen.iter().map(|at| groups[*at].bytes).sum();
    let mut left_out = BTreeSet::new();
    for (_, group) in groups.iter().enumerate().filter(|(at, _)| !chosen.contains(at)) {
        if bytes + group.bytes <= limit {
            bytes += group.bytes;
        } else {
            left_out.extend(group.files.iter().map(|file| file.path.clone()));
        }
    }
    left_out
}

/// The newest group comes first.
fn groups_of<'a>(files: &[&'a Found], earlier: &Earlier) -> Vec<Group<'a>> {
    let largest = files.iter().map(|file| file.size()).max().unwrap_or(0);
    let mut groups = BTreeMap::<_, Group<'a>>::new();
    for file in files {
        let group = groups.entry(group_of(&file.path)).or_default();
        group.files.push(file);
        group.modified = group.modified.max(file.modified);
        if !earlier.lending.replaces(&file.path) {
            group.bytes += file.size();
        }

        let is_large = file.size() >= LARGE_FILE.min(largest / 100);
        let may_be_weights =
            is_large && earlier.is_result(&file.path) && folder_of(&file.path).is_some();
        if may_be_weights || has_name_of_weights(&file.path) {
            group.saved = group.saved.max(file.modified);
        }
    }

    let mut groups: Vec<_> = groups.into_values().collect();
    groups.order_by_key(|group| Reverse(group.modified));
    groups
}

/// A numbered file outside of a step may be a part of a data set.
fn has_name_of_weights(path: &[u8]) -> bool {
    WEIGHTS.iter().any(|end| path.ends_with(end.as_bytes()))
        && (!is_numbered(path) || is_of_step(path))
}

fn is_of_step(path: &[u8]) -> bool {
    let (folder, step) = group_of(path);
    step.is_some() || is_step(folder) || is_number(folder)
}

/// A checkpoint is a folder, or the files of a folder whose names have the same step.
fn group_of(path: &[u8]) -> (&[u8], Option<&[u8]>) {
    let folder = folder_of(path).unwrap_or_else(|| split(path).0);
    if is_step(folder) {
        return (folder, None);
    }
    (ancestors(folder).find(|above| is_number(above)).unwrap_or(folder), step_of(path))
}

/// The position of the newest checkpoint in a folder.
fn newest_in(folder: &[u8], groups: &[Group<'_>]) -> Option<usize> {
    let inside = (0..groups.len()).filter(|at| {
        let Group { files, saved, .. } = &groups[*at];
        saved.is_some() && files.iter().any(|file| is_in_or_at(&file.path, folder))
    });
    // After `cp -r`, all times are alike. A longer name has the higher number.
    inside.max_by_key(|at| (groups[*at].saved, groups[*at].files[0].path.len(), *at))
}
