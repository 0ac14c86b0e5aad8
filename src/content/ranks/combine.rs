//! Decides which files the nodes of a job would have left in a shared folder. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_bytes::ByteBuf;

use super::completeness::{Verdict, judge};
use super::{JobPhase, Part, Version};
use crate::content::checkpoint::{folder_of, is_numbered, is_pointer};
use crate::content::collect::may_be_needed;
use crate::content::{LEFT_OUT_MAX, Listing, Selection};
use crate::model::compat::reasons::Omission;
use crate::model::files::{Entry, Kind, Manifest, ancestors, is_in_or_at, is_path, split};
use crate::model::order::Order as _;

/// With the rank, this follows the name of a file of which another node has another version.
pub(crate) const RANK_SUFFIX: &str = ".rank-";

const INCOMPLETE: &str = "not all nodes have finished their part of this checkpoint";

pub(super) struct Combined {
    pub(super) listing: Listing,
    /// For each entry: the rank that has it, and its index in the manifest of that rank.
    pub(super) sources: Vec<(usize, u32)>,
}

pub(crate) fn is_of_other_rank(path: &[u8]) -> bool {
    let digits = path.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    digits > 0 && path[..path.len() - digits].ends_with(RANK_SUFFIX.as_bytes())
}

pub(super) fn combine(parts: &[Part], phase: JobPhase, selection: &Selection) -> Combined {
    let report = parts.iter().find_map(|part| part.listing.appendix.rank.as_ref());
    let nothing = Manifest::default();
    let given = report.map_or(&nothing, |report| &report.given);
    let mut versions = versions_of(parts, given);
    if report.is_none() {
        prefer_newest_shards(&mut versions);
    }
    let verdicts = judge(parts, &versions, given, phase);

    let mut left_out: Vec<_> =
        parts.iter().flat_map(|part| part.listing.left_out.clone()).collect();
    let removed = parts.iter().flat_map(|part| &part.listing.manifest.removed);
    let mut removed: BTreeSet<&[u8]> = removed.map(|path| path.as_slice()).collect();
    let lacks_part = parts.iter().any(|part| part.why_missing().is_some());
    versions.retain(|Version { entry: Entry { path, kind, .. }, is_written, .. }| {
        let is_outdated = removed.contains(path.as_slice())
            || left_out.iter().any(|(open, _)| is_in_or_at(path, open));
        let is_withheld = if *kind == Kind::Folder {
            ancestors(path).any(|folder| verdicts.contains_key(folder))
        } else {
            folder_of(path).is_some_and(|folder| verdicts.contains_key(folder))
                || lacks_part && !verdicts.is_empty() && is_pointer(path)
        };
        // A folder gets a new time when a lent file arrives in it, so that time means nothing.
        (*is_written && *kind != Kind::Folder || !is_outdated) && !is_withheld
    });

    let why = if phase == JobPhase::Running { Omission::BEING_WRITTEN } else { INCOMPLETE };
    for (folder, _) in verdicts.iter().filter(|(_, verdict)| **verdict == Verdict::Incomplete) {
        left_out.push((folder.to_vec().into(), why.to_owned()));
    }
    left_out.order_by_key(|(path, why)| (Omission::parse(why) == Omission::Link, path.clone()));
    left_out.dedup();
    left_out.truncate(LEFT_OUT_MAX);

    let chosen = choose(&versions, selection);
    removed.retain(|path| !may_be_needed(path, &left_out) && !is_kept(path, &chosen, given));
    let growing = chosen.values().filter(|(_, (rank, index))| {
        let manifest = &parts[*rank].listing.manifest;
        manifest.growing.binary_search(&manifest.entries[*index as usize].path).is_ok()
    });
    let growing = growing.map(|(entry, _)| entry.path.clone()).collect();
    let removed = removed.into_iter().map(|path| path.to_vec().into()).collect();
    let (entries, sources) = chosen.into_values().unzip();

    let manifest = Manifest { entries, removed, growing }.into();
    let mut listing = Listing { manifest, left_out, ..Listing::default() };
    listing.appendix.rank = report.cloned();
    for Part { listing: part, .. } in parts.iter().rev() {
        listing.appendix.replaced.extend(part.appendix.replaced.clone());
        listing.appendix.confirmed_deletions.extend(part.appendix.confirmed_deletions.clone());
        listing.private_folders.add(part.private_folders.clone());
    }
    Combined { listing, sources }
}

/// Ordered by path, and then by rank.
fn versions_of<'a>(parts: &'a [Part], given: &Manifest) -> Vec<Version<'a>> {
    let mut versions = Vec::new();
    for (rank, part) in parts.iter().enumerate() {
        for (index, entry) in (0..).zip(&part.listing.manifest.entries) {
            let is_untouched = given.find(&entry.path).is_some_and(|old| {
                old.modified == entry.modified && old.kind.content() == entry.kind.content()
            });
            versions.push(Version { entry, rank, index, is_written: !is_untouched });
        }
    }
    versions.order_by_key(|version| (&version.entry.path, version.rank));
    versions
}

/// Nodes of 0.3 do not say what they have started with. Of a shard, the newest version counts.
fn prefer_newest_shards(versions: &mut [Version<'_>]) {
    for same in versions.chunk_by_mut(|one, next| one.entry.path == next.entry.path) {
        if is_numbered(&same[0].entry.path) {
            same.order_by_key(|version| std::cmp::Reverse(version.entry.modified));
        }
    }
}

type Chosen = BTreeMap<ByteBuf, (Entry, (usize, u32))>;

/// Gives each path to one of its versions, and other paths to the versions that differ.
fn choose(versions: &[Version<'_>], selection: &Selection) -> Chosen {
    let mut chosen = Chosen::new();
    for same in versions.chunk_by(|one, next| one.entry.path == next.entry.path) {
        let has_written = same.iter().any(|version| version.is_written);
        let mut counted: Vec<_> = same.iter().filter(|one| one.is_written == has_written).collect();
        // A folder cannot be renamed without its files.
        counted.order_by_key(|version| version.entry.kind != Kind::Folder);

        for (position, Version { entry, rank, index, .. }) in counted.iter().enumerate() {
            let mut path = entry.path.clone();
            if position > 0 {
                path.extend(format!("{RANK_SUFFIX}{rank}").bytes());
                let is_new = counted[..position].iter().all(|other| other.entry.kind != entry.kind);
                if !is_new || !selection.has(&path) || !is_path(&path) {
                    continue;
                }
            }
            add(&mut chosen, Entry { path, ..Entry::clone(entry) }, (*rank, *index));
        }
    }
    chosen
}

/// Adds an entry with its folders, unless a file has the path of the entry or of such a folder.
fn add(chosen: &mut Chosen, entry: Entry, source: (usize, u32)) {
    let folders: Vec<&[u8]> = ancestors(split(&entry.path).0).collect();
    for folder in folders.into_iter().rev() {
        let place = chosen.entry(folder.to_vec().into());
        if place.or_insert_with(|| (Entry::new(folder, Kind::Folder), source)).0.kind
            != Kind::Folder
        {
            return;
        }
    }
    chosen.entry(entry.path.clone()).or_insert((entry, source));
}

/// Whether another node has written a path that one node has removed. A file that has become a
/// folder stays listed as removed, and so does the opposite.
fn is_kept(path: &[u8], chosen: &Chosen, given: &Manifest) -> bool {
    let found = chosen.get(serde_bytes::Bytes::new(path));
    found.is_some_and(|(entry, _)| (entry.kind == Kind::Folder) == given.has_folder(path))
}
