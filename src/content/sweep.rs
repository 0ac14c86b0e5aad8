//! Keeps the store within its limit: removes what was not used for the longest time.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::store::{Folders, Store, limit};
use crate::clock;
use crate::fs::space::Space;
use crate::model::cbor;
use crate::model::files::{FileHash, Manifest};
use crate::model::order::Order as _;
use crate::model::time::{Duration, WallTime};

/// What was written or used within this time stays: a job that needs it may be on its way.
const RECENT: Duration = Duration::from_mins(10);

impl Store {
    /// Waits until there may be too much in the store.
    pub(crate) async fn has_grown(&self) {
        self.grown.notified().await;
    }

    /// Keeps the contents of a manifest that is in memory.
    pub(super) fn keep_contents(&self, manifest: &Arc<Manifest>) {
        let mut arriving = self.arriving.lock();
        arriving.retain(|known| known.strong_count() > 0);
        arriving.push(Arc::downgrade(manifest));
    }

    /// If the store is larger than its limit, removes the contents that were not used for the
    /// longest time, but none of these manifests, nor of those that are arriving.
    pub(crate) async fn sweep(&self, needed: BTreeSet<FileHash>) -> io::Result<()> {
        self.sweep_to(self.max, needed).await
    }

    /// The same as if the limit were zero.
    pub(crate) async fn empty(&self, needed: BTreeSet<FileHash>) -> io::Result<()> {
        self.sweep_to(Some(0), needed).await
    }

    async fn sweep_to(&self, max: Option<u64>, needed: BTreeSet<FileHash>) -> io::Result<()> {
        let folders = self.folders.clone();
        let _alone = self.removing.write().await;
        let arriving = Arc::clone(&self.arriving);
        let arriving = move || arriving.lock().iter().filter_map(Weak::upgrade).collect();
        let sweep = move || {
            let max = limit(max, Space::of(&folders.root)?);
            folders.sweep(&needed, arriving, max, clock::wall())
        };
        self.disk.run(sweep).await
    }
}

impl Folders {
    pub(super) fn sweep(
        &self,
        needed: &BTreeSet<FileHash>,
        arriving: impl FnOnce() -> Vec<Arc<Manifest>>,
        max: u64,
        now: WallTime,
    ) -> io::Result<()> {
        let before = self.size.load(Ordering::Relaxed);
        if before <= max {
            return Ok(());
        }
        let mut bytes = 0;
        let mut contents = Vec::new();
        for folder in fs::read_dir(self.root.join("contents"))? {
            for (content, size, at) in files(&folder?.path())? {
                bytes += size;
                contents.push((content, size, at));
            }
        }
        // More may have arrived meanwhile.
        self.size.fetch_sub(before.saturating_sub(bytes), Ordering::Relaxed);
        if bytes <= max {
            return Ok(());
        }
        // First, or they would count as arriving.
        self.recent.clear();
        let arriving = arriving();
        let recent = WallTime(now.0.saturating_sub(RECENT.as_millis() as u64));
        let mut manifests = files(&self.root.join("manifests"))?;
        // Those that are needed come first, then the latest.
        manifests.order_by_key(|(hash, _, at)| {
            std::cmp::Reverse((needed.contains(hash) || *at >= recent, *at))
        });
        let (mut kept, mut kept_bytes) = (BTreeSet::new(), 0);
        for (content, size) in arriving.iter().flat_map(|manifest| contents_of(manifest)) {
            kept_bytes += if kept.insert(content) { size } else { 0 };
        }
        for (hash, _, at) in manifests {
            let path = self.root.join("manifests").join(hash.to_string());
            let manifest = cbor::decode::<Manifest>(&fs::read(&path)?).unwrap_or_default();
            let named = contents_of(&manifest);
            let more: BTreeSet<_> = named.filter(|(content, _)| !kept.contains(content)).collect();
            let more_bytes = more.iter().map(|(_, size)| *size).fold(0, u64::saturating_add);
            // A little less than the limit, so that the next job does not start this again.
            let fits = more_bytes.saturating_add(kept_bytes) <= max / 10 * 9;
            if fits || needed.contains(&hash) || at >= recent {
                kept_bytes = more_bytes.saturating_add(kept_bytes);
                kept.extend(more.into_iter().map(|(content, _)| content));
            } else {
                // Before its contents: a manifest is here only if they all are.
                fs::remove_file(path)?;
            }
        }
        let unused = contents.iter().filter(|(it, _, at)| !kept.contains(it) && *at < recent);
        let removed = unused.map(|(content, size, _)| self.remove(*content).map(|()| *size));
        let removed = removed.sum::<io::Result<u64>>()?;
        self.size.fetch_sub(removed, Ordering::Relaxed);
        if removed > 0 {
            tracing::info!(removed, left = bytes - removed, "removed files that no job needs");
        }
        Ok(())
    }
}

fn contents_of(manifest: &Manifest) -> impl Iterator<Item = (FileHash, u64)> {
    manifest.entries.iter().filter_map(|entry| entry.kind.content())
}

/// The files in a folder that are named by a hash: their sizes, and when they were changed.
fn files(folder: &Path) -> io::Result<Vec<(FileHash, u64, WallTime)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let Some(Ok(hash)) = entry.file_name().to_str().map(str::parse) else { continue };
        let found = match entry.metadata() {
            // It was the beginning of a content that is complete by now.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found?,
        };
        let at = found.modified()?.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        files.push((hash, found.len(), WallTime(at.as_millis() as u64)));
    }
    Ok(files)
}
