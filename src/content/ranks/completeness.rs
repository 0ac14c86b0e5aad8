//! Finds the checkpoints in which the part of a node is missing, or is that of another step. Does
//! no I/O.
//!
//! `torch.distributed.checkpoint` says that itself, because it writes `.metadata` last. With
//! `use_collectives=False`, each rank writes `__RANK.metadata` only for its own part. Such a
//! checkpoint, like one of another format, is compared with its neighbours, and the nodes with each
//! other.

use std::collections::{BTreeMap, BTreeSet};

use super::{JobPhase, Part, Version};
use crate::content::checkpoint::{folder_of, is_number, is_shard, is_step, letters, step_of};
use crate::content::whole::is_cut;
use crate::fs::stamp::SECOND;
use crate::model::files::{Manifest, ancestors, is_in_or_at, split};
use crate::model::order::Order as _;

/// A smaller difference between two clocks cannot be told from the delay of a message.
const MEASURABLE: i64 = 2 * SECOND;

/// Nodes that have written within this time have written the same step.
const SAME_STEP: i64 = SECOND / 2;

/// How the name of the file ends that `torch.distributed.checkpoint` writes last.
const METADATA: &[u8] = b".metadata";

/// Numbered files are statistics, not shards, if another file is so many times larger.
const NEGLIGIBLE: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Incomplete,
    /// One node has deleted this old checkpoint, as it would have for all on a shared disk.
    Deleted,
}

/// A file that this attempt has written, or is writing.
struct Written<'a> {
    /// The path within its checkpoint.
    name: &'a [u8],
    rank: usize,
    /// `None` while the file is being written.
    size: Option<u64>,
    /// By the clock of this machine.
    modified: i64,
}

#[derive(Default)]
struct Checkpoint<'a> {
    written: Vec<Written<'a>>,
    /// Its files before this attempt.
    given: Files<'a>,
    /// Those files, and the new ones.
    all: Files<'a>,
    /// Whether a node has left out the whole folder.
    is_being_filled: bool,
}

#[derive(Default)]
struct Files<'a> {
    /// The first size that was seen for each name.
    names: BTreeMap<&'a [u8], u64>,
    /// How many names have the same letters.
    counts: BTreeMap<Vec<u8>, usize>,
}

impl<'a> Files<'a> {
    fn add(&mut self, name: &'a [u8], size: u64) {
        if !self.names.contains_key(name) {
            self.names.insert(name, size);
            *self.counts.entry(letters(name)).or_default() += 1;
        }
    }
}

struct Job {
    nodes: usize,
    phase: JobPhase,
    lacks_part: bool,
    started: i64,
    /// When the first task has ended, or else the present time.
    until: i64,
}

/// The folders of the checkpoints that must not replace older ones.
pub(super) fn judge<'a>(
    parts: &'a [Part],
    versions: &[Version<'a>],
    given: &'a Manifest,
    phase: JobPhase,
) -> BTreeMap<&'a [u8], Verdict> {
    let job = Job::of(parts, phase);
    let mut checkpoints: Vec<_> = checkpoints_of(parts, versions, given).into_iter().collect();
    // A shorter number is a smaller one.
    checkpoints.order_by_cached_key(|(folder, _)| (series_of(folder), folder.len(), *folder));
    let removed = parts.iter().flat_map(|part| &part.listing.manifest.removed);
    let removed: BTreeSet<&[u8]> = removed.map(|path| path.as_slice()).collect();

    let mut verdicts = BTreeMap::new();
    for series in checkpoints.chunk_by(|one, next| series_of(one.0) == series_of(next.0)) {
        let fullest = series.iter().rev().max_by_key(|(_, checkpoint)| checkpoint.all.names.len());
        let Some((_, model)) = fullest else { continue };
        let ranks: BTreeSet<_> = series.iter().flat_map(|(_, step)| step.shard_writers()).collect();
        let mut has_successor = false;

        for (folder, checkpoint) in series.iter().rev() {
            // No step is whole if one node has deleted the old one before another writes the new.
            let lacks_node = is_step(folder)
                && (1..ranks.len()).contains(&checkpoint.shard_writers().len())
                || checkpoint.lacks_node(folder, (series.len() > 1).then_some(model), &job);
            let is_at_rest = !checkpoint.is_busy() && !job.lacks_part;
            let may_be_deleted = phase != JobPhase::Succeeded || removed.contains(folder);
            if lacks_node && has_successor && is_at_rest && is_step(folder) && may_be_deleted {
                verdicts.insert(*folder, Verdict::Deleted);
            } else if phase == JobPhase::Succeeded && !job.lacks_part {
                has_successor |= !lacks_node;
            } else if lacks_node
                || checkpoint.is_mixed(folder, &job)
                || !has_successor && checkpoint.has_cut_shard(folder, model, &job)
            {
                verdicts.insert(*folder, Verdict::Incomplete);
            } else {
                has_successor |= !checkpoint.written.is_empty();
            }
        }
    }
    verdicts
}

/// What the checkpoints of one training have in common.
fn series_of(folder: &[u8]) -> (&[u8], Vec<u8>) {
    let (parent, name) = split(folder);
    (parent, if is_step(folder) || is_number(folder) { letters(name) } else { folder.to_vec() })
}

fn checkpoints_of<'a>(
    parts: &'a [Part],
    versions: &[Version<'a>],
    given: &'a Manifest,
) -> BTreeMap<&'a [u8], Checkpoint<'a>> {
    let mut all = BTreeMap::<_, Checkpoint<'a>>::new();
    let old = given.entries.iter().map(|entry| (entry, true));
    for (entry, is_given) in old.chain(versions.iter().map(|version| (version.entry, false))) {
        if let Some((folder, (_, size))) = folder_of(&entry.path).zip(entry.kind.content()) {
            let checkpoint = all.entry(folder).or_default();
            checkpoint.all.add(&entry.path[folder.len()..], size);
            if is_given {
                checkpoint.given.add(&entry.path[folder.len()..], size);
            }
        }
    }

    for &Version { entry, rank, is_written, .. } in versions {
        if let Some((folder, (_, size))) = folder_of(&entry.path).zip(entry.kind.content())
            && is_written
            && parts[rank].listing.manifest.growing.binary_search(&entry.path).is_err()
        {
            let name = &entry.path[folder.len()..];
            let modified = parts[rank].local_time(entry.modified.unwrap_or(0));
            let file = Written { name, rank, size: Some(size), modified };
            all.entry(folder).or_default().written.push(file);
        }
    }

    for (rank, part) in parts.iter().enumerate() {
        for path in &part.busy {
            let below = all.range_mut(path.as_slice()..);
            for (folder, checkpoint) in below.take_while(|(folder, _)| folder.starts_with(path)) {
                checkpoint.is_being_filled |= is_in_or_at(folder, path);
            }
            if let Some(folder) = folder_of(path)
                && !is_step(path)
                && part.listing.manifest.growing.binary_search(path).is_err()
            {
                let file = Written { name: &path[folder.len()..], rank, size: None, modified: 0 };
                all.entry(folder).or_default().written.push(file);
            }
        }
    }
    all
}

impl Part {
    fn local_time(&self, time: i64) -> i64 {
        let Some(report) = &self.listing.appendix.rank else { return time };
        let ahead = report.now.saturating_sub(self.received);
        if ahead.saturating_abs() < MEASURABLE { time } else { time.saturating_sub(ahead) }
    }
}

impl Job {
    fn of(parts: &[Part], phase: JobPhase) -> Self {
        let lacks_part = parts.iter().any(|part| part.why_missing().is_some());
        let mut job = Self { nodes: parts.len(), phase, lacks_part, started: 0, until: i64::MAX };
        for part in parts {
            if let Some(report) = &part.listing.appendix.rank {
                job.started = job.started.max(part.local_time(report.started));
                job.until = job.until.min(part.local_time(report.ended.unwrap_or(report.now)));
            }
        }
        job
    }
}

impl<'a> Checkpoint<'a> {
    fn is_busy(&self) -> bool {
        self.is_being_filled || self.written.iter().any(|file| file.size.is_none())
    }

    /// The groups of written files whose names differ only in their numbers.
    fn shards(&self, folder: &[u8]) -> Vec<Vec<&Written<'a>>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for file in self.written.iter().filter(|file| file.name.iter().any(u8::is_ascii_digit)) {
            groups.entry(letters(file.name)).or_default().push(file);
        }

        let largest = self.written.iter().filter_map(|file| file.size).max().unwrap_or(0);
        let least = if is_step(folder) { 0 } else { largest / NEGLIGIBLE };
        let groups = groups.into_values();
        groups.filter(|group| group.iter().any(|file| file.size >= Some(least))).collect()
    }

    /// The ranks that have written a file which is named like a shard.
    fn shard_writers(&self) -> BTreeSet<usize> {
        self.written.iter().filter(|file| is_shard(file.name)).map(|file| file.rank).collect()
    }

    fn torch_shards(&self) -> impl Iterator<Item = &Written<'a>> {
        self.written.iter().filter(|file| file.name.ends_with(b".distcp"))
    }

    /// Each shard of PyTorch, with the metadata for it if this attempt has written that.
    fn with_metadata(&self) -> Vec<(&Written<'a>, Option<&Written<'a>>)> {
        let all = self.written.iter().filter(|file| file.name.ends_with(METADATA));
        let by_name: BTreeMap<&[u8], _> = all.map(|file| (file.name, file)).collect();
        let metadata_of = |shard: &Written<'_>| {
            // A shard is named `__RANK_NUMBER.distcp`.
            let name = split(shard.name).1;
            let folder = &shard.name[..shard.name.len() - name.len()];
            let rank = name.iter().rposition(|byte| *byte == b'_').map_or(name, |end| &name[..end]);
            let names = [rank, b""].map(|start| [folder, start, METADATA].concat());
            names.iter().find_map(|name| by_name.get(&name[..]).copied())
        };
        self.torch_shards().map(|shard| (shard, metadata_of(shard))).collect()
    }

    /// Whether one `.metadata` describes the shards of all ranks.
    fn has_common_metadata(&self) -> bool {
        self.torch_shards().next().is_some()
            && self.written.iter().any(|file| split(file.name).1 == METADATA)
    }

    /// Whether some nodes have written their share of the files, and others nothing. `model` is
    /// another step of the training, if there is one.
    fn lacks_node(&self, folder: &[u8], model: Option<&Self>, job: &Job) -> bool {
        let groups = self.shards(folder);
        if job.lacks_part {
            let is_part = |file: &&Written<'_>| {
                ancestors(file.name).any(is_shard)
                    || step_of(file.name).is_none() && has_zero(file.name)
            };
            return is_shard(folder) || groups.iter().flatten().any(is_part);
        }
        let shards: Vec<&Written<'_>> = self.torch_shards().collect();
        if !shards.is_empty() {
            let lacks_metadata = self.with_metadata().iter().any(|(_, found)| found.is_none());
            // A rank that has not begun leaves no trace. Only other nodes and steps can tell.
            let expected = model.map_or(&self.given, |model| &model.all).names.keys();
            let expected = expected.filter(|name| name.ends_with(b".distcp")).count();
            let lacks_rank = last_writes(&shards).len() < job.nodes || shards.len() < expected;
            return lacks_metadata || lacks_rank && !self.has_common_metadata();
        }
        if model.is_none() && self.given.names.is_empty() && is_step(folder) {
            // In DeepSpeed and Megatron, only one of several data-parallel ranks writes `mp_rank`.
            let is_part =
                |file: &Written<'_>| is_shard(file.name) && !file.name.starts_with(b"/mp_");
            let writers = last_writes(&Vec::from_iter(&self.written)).len();
            return writers < job.nodes && self.written.iter().any(is_part);
        }

        let expected = model.map_or(&self.given, |model| &model.all);
        groups.iter().any(|shards| {
            let count = expected.counts.get(&letters(shards[0].name)).unwrap_or(&0);
            let writers = last_writes(shards).len();
            writers < job.nodes
                && shards.len() * job.nodes == count * writers
                && shards.iter().all(|shard| expected.names.contains_key(shard.name))
        })
    }

    /// Whether the nodes may be at different steps.
    fn is_mixed(&self, folder: &[u8], job: &Job) -> bool {
        let writes = self.shards(folder).into_iter().map(|shards| last_writes(&shards));
        let writes: Vec<_> = writes.filter(|writes| writes.len() > 1).collect();
        if self.is_being_filled || self.is_busy() && (is_step(folder) || !writes.is_empty()) {
            return true;
        }

        let has_newer_shard = self.with_metadata().iter().any(|(shard, metadata)| {
            metadata.is_some_and(|metadata| {
                let tolerance = if shard.rank == metadata.rank { 0 } else { MEASURABLE };
                shard.modified > metadata.modified.saturating_add(tolerance)
            })
        });
        if has_newer_shard || self.has_common_metadata() {
            return has_newer_shard;
        }

        // A node that is one save behind has written a whole interval before the others, and
        // catches up in less than that. A file from the start is a save only if its name says so.
        let has_shard_names = self.shard_writers().len() > 1;
        job.phase != JobPhase::Stopped
            && !is_step(folder)
            && !is_number(folder)
            && writes.iter().any(|writes| {
                let first = writes.values().copied().min().unwrap_or(0);
                let last = writes.values().copied().max().unwrap_or(0);
                let gap = last.saturating_sub(first);
                gap > SAME_STEP.max(job.until.saturating_sub(last))
                    && (has_shard_names || gap / 2 < first.saturating_sub(job.started))
            })
    }

    /// Whether a task seems to have ended while it was writing its shard.
    fn has_cut_shard(&self, folder: &[u8], model: &Self, job: &Job) -> bool {
        if job.phase == JobPhase::Running || self.torch_shards().next().is_some() {
            return false;
        }
        let groups = self.shards(folder).into_iter();
        groups.filter(|shards| last_writes(shards).len() > 1).flatten().any(|shard| {
            let sizes = shard.size.zip(model.all.names.get(shard.name));
            sizes.is_some_and(|(size, before)| is_cut(size, *before))
        })
    }
}

/// Whether one of the numbers in a name is 0, as in the first shard.
fn has_zero(name: &[u8]) -> bool {
    let mut numbers = name.split(|byte| !byte.is_ascii_digit()).filter(|number| !number.is_empty());
    numbers.any(|number| number.iter().all(|digit| *digit == b'0'))
}

/// When each rank has last written one of these files.
fn last_writes(files: &[&Written<'_>]) -> BTreeMap<usize, i64> {
    let mut writes = BTreeMap::new();
    for file in files {
        let last = writes.entry(file.rank).or_insert(file.modified);
        *last = file.modified.max(*last);
    }
    writes
}
