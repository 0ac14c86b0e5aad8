//! The results that the next attempt of a job gets. A file that is not whole keeps its place there
//! with its last whole version.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::checkpoint::{Overwritten, folder_of, is_state, is_torn};
use super::collect::may_be_needed;
use super::store::Store;
use super::whole::Interrupted;
use crate::model::files::{Entry, FileHash, Kind, Manifest, split};
use crate::model::order::CollectMap as _;

/// What a node has said about the results of a task.
pub(crate) struct Latest<'a> {
    pub(crate) manifest: &'a Manifest,
    pub(crate) left_out: &'a [(ByteBuf, String)],
}

impl Latest<'_> {
    /// The results for the next attempt, if the last ones were `before` and the job has the files
    /// `given`.
    pub(crate) fn merge(&self, before: &Manifest, given: &Manifest) -> Manifest {
        let interrupted = Interrupted::new(self.manifest);
        let is_worse = |entry: &Entry| {
            let old = before.find(&entry.path).or_else(|| given.find(&entry.path));
            let Some(((_, old), (_, new))) =
                old.and_then(|it| it.kind.content()).zip(entry.kind.content())
            else {
                return false;
            };
            new < old && self.manifest.growing.binary_search(&entry.path).is_ok()
                || interrupted.has_cut(entry, old)
        };
        // Beside a cut model or shard, the other files would be those of another step.
        let worse =
            self.manifest.entries.iter().filter(|entry| is_state(&entry.path) && is_worse(entry));
        let mut cut: BTreeSet<_> = worse.filter_map(|entry| folder_of(&entry.path)).collect();
        cut.extend(self.torn_folders(before, given));
        let (worse, new): (Vec<&Entry>, Vec<&Entry>) =
            self.manifest.entries.iter().partition(|entry| {
                let is_old = before.find(&entry.path).or_else(|| given.find(&entry.path)).is_some();
                let is_cut = folder_of(&entry.path).is_some_and(|folder| cut.contains(folder));
                is_worse(entry) || is_old && is_cut && entry.kind != Kind::Folder
            });
        let stays = before.entries.iter().filter(|entry| may_be_needed(&entry.path, self.left_out));
        let older = worse.iter().filter_map(|entry| before.find(&entry.path));
        // The last one with a path counts.
        let all = stays.chain(older).chain(new).map(|entry| (&entry.path, entry));
        let all: BTreeMap<&ByteBuf, &Entry> = all.collect_map();
        let entries = without_orphans(all.into_values().cloned());
        let mut removed = self.manifest.removed.clone();
        removed.retain(|path| !may_be_needed(path, self.left_out));
        Manifest { entries, removed, growing: Vec::new() }
    }

    /// The checkpoints of which the task has overwritten only a part so far.
    fn torn_folders<'a>(&self, before: &'a Manifest, given: &'a Manifest) -> Vec<&'a [u8]> {
        let not_replaced = given.entries.iter().filter(|entry| before.find(&entry.path).is_none());
        let removed: BTreeSet<_> = self.manifest.removed.iter().collect();
        let mut folders = BTreeMap::<_, Vec<_>>::new();
        for Entry { path, modified, .. } in before.entries.iter().chain(not_replaced) {
            if let Some((folder, before)) = folder_of(path).zip(*modified)
                && !removed.contains(path)
            {
                let now =
                    self.manifest.find(path).and_then(|entry| entry.modified).unwrap_or(before);
                folders.entry(folder).or_default().push(Overwritten { path, before, now });
            }
        }
        folders.into_iter().filter(|(_, files)| is_torn(files)).map(|(folder, _)| folder).collect()
    }
}

/// Of entries in the order of a manifest, those whose folder is among them.
pub(super) fn without_orphans(entries: impl Iterator<Item = Entry>) -> Vec<Entry> {
    let mut folders = BTreeSet::from([Vec::new()]);
    let has_folder = |entry: &Entry| {
        let has_folder = folders.contains(split(&entry.path).0);
        if has_folder && entry.kind == Kind::Folder {
            folders.insert(entry.path.to_vec());
        }
        has_folder
    };
    entries.filter(has_folder).collect()
}

impl Store {
    /// A stored manifest, decoded. `None` if it is not here.
    pub(crate) async fn read(&self, hash: FileHash) -> io::Result<Option<Arc<Manifest>>> {
        let Some(bytes) = self.manifest(hash).await? else { return Ok(None) };
        self.decode(hash, bytes).await.map(Some)
    }

    /// The files with which the task of these stored results has started, if its node has said so.
    pub(crate) async fn given_of(&self, results: FileHash) -> io::Result<Option<Arc<Manifest>>> {
        let Some(bytes) = self.manifest(results).await? else { return Ok(None) };
        self.disk
            .run(move || Ok(super::Appendix::read(&bytes).rank.map(|rank| rank.given.into())))
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(files: &[(&str, u64)]) -> Manifest {
        let file = |(path, size): &(&str, u64)| {
            let hash = FileHash([0; 32]);
            Entry::new(*path, Kind::File { hash, size: *size, executable: false, private: false })
        };
        files.iter().map(file).collect::<Vec<_>>().into()
    }

    #[test]
    fn a_file_that_is_not_whole_keeps_its_last_whole_version() {
        let given = manifest(&[("given", 9_000)]);
        let before =
            manifest(&[("cut", 9_000), ("deleted", 1), ("m.csv", 9), ("open", 5), ("step-9", 1)]);
        let mut now = manifest(&[("cut", 10), ("given", 10), ("m.csv", 3), ("new", 1)]);
        now.growing = vec![b"m.csv".to_vec().into()];
        let left_out =
            ["open", "step-10"].map(|path| (ByteBuf::from(path), "it is open".to_owned()));
        let merged = Latest { manifest: &now, left_out: &left_out }.merge(&before, &given);
        let whole = [("cut", 9_000), ("m.csv", 9), ("new", 1), ("open", 5), ("step-9", 1)];
        assert_eq!(merged, manifest(&whole));
    }

    #[test]
    fn a_new_model_waits_for_its_optimizer() {
        let saved_at = |times: [i64; 2]| {
            let mut files = manifest(&[("model.pt", 9), ("optimizer.pt", 9)]);
            files.entries.iter_mut().zip(times).for_each(|(file, at)| file.modified = Some(at));
            files
        };
        let before = saved_at([1, 2]);
        for (now, expected) in [([8, 2], [1, 2]), ([8, 9], [8, 9])] {
            let latest = Latest { manifest: &saved_at(now), left_out: &[] };
            assert_eq!(latest.merge(&before, &Manifest::default()), saved_at(expected));
        }
    }
}
