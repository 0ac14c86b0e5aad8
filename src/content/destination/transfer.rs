//! The order in which files arrive: metrics and other small files first, and then checkpoints.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::{Destination, Guard, check_room};
use crate::content::checkpoint::{LARGE_FILE, folder_of, is_pointer};
use crate::content::fetch::{FetchError, manifest, receive_all, tell_end, while_wanted};
use crate::content::incoming::Incoming;
use crate::content::whole::Interrupted;
use crate::content::{Appendix, Listing, PrivateFolders};
use crate::fs::lane::Lane;
use crate::fs::space::Space;
use crate::model::files::{Entry, FileHash, Manifest};
use crate::model::text::printable_bytes;
use crate::model::transfer::ToSource;
use crate::wire::stream::Ends;

/// A larger file with a name such as `latest.pt` is a checkpoint itself.
const POINTER_MAX: u64 = 1_024;

impl Destination {
    /// Gets the files of a manifest from the other end, and tells it how that has ended.
    pub(crate) async fn fetch(
        &self,
        hash: FileHash,
        ends: &mut Ends,
        disk: &Lane,
    ) -> Result<(), FetchError> {
        self.state.lock().coming = None;
        let fetched = self.fetch_all(hash, ends, disk).await;
        tell_end(fetched.as_ref().err(), ends).await;
        fetched
    }

    async fn fetch_all(
        &self,
        hash: FileHash,
        ends: &mut Ends,
        disk: &Lane,
    ) -> Result<(), FetchError> {
        ends.1.message(&ToSource::Manifest(hash)).await?;
        let (bytes, manifest) = manifest(&mut ends.0, hash, disk).await?;
        let listing = Listing {
            manifest: Arc::clone(&manifest),
            appendix: self.guard.as_ref().map(|_| Appendix::read(&bytes)).unwrap_or_default(),
            private_folders: PrivateFolders::read(&bytes),
            left_out: Vec::new(),
        };
        let asked = Arc::new(());
        let this = Self { wanted: Some(Arc::downgrade(&asked)), ..self.expecting(&listing)? };
        let this = this.beginning(&manifest, ends, disk).await?;

        let has_passes = self.guard.as_ref().is_some_and(|guard| !guard.is_backup);
        if has_passes && manifest.entries.iter().any(is_large) {
            this.postponing(large_and_related(&manifest)).pass(&manifest, ends, disk).await?;
            let large = manifest.entries.iter().filter(|entry| is_large(entry));
            let coming = large.filter(|entry| this.is_due(entry)).cloned().collect();
            self.state.lock().coming = Some(coming);
        }
        // A file such as `latest` must not name a checkpoint that has not arrived.
        let (pointers, others): (Vec<_>, Vec<_>) = manifest
            .entries
            .iter()
            .partition(|entry| has_passes && is_small_pointer(&manifest, &entry.path));
        let paths = |entries: &[&Entry]| entries.iter().map(|entry| entry.path.clone()).collect();
        this.postponing(paths(&pointers)).pass(&manifest, ends, disk).await?;
        if !pointers.is_empty() {
            this.postponing(paths(&others)).pass(&manifest, ends, disk).await?;
        }

        self.state.lock().latest = Arc::clone(&manifest);
        self.state.lock().left_on_node = Arc::clone(&this.left_on_node);
        let finish = move || {
            // Another transfer may have had one of them until now.
            this.remove_begun(&manifest);
            this.link_all(&manifest)
        };
        disk.run(finish).await?;
        Ok(self.check_busy()?)
    }

    /// Whether a transfer has all small files, and is bringing large files.
    pub(crate) fn awaits_large_files(&self) -> bool {
        self.state.lock().coming.is_some()
    }

    /// Whether the job has replaced all of those large files.
    pub(crate) fn are_large_files_replaced(&self) -> bool {
        self.state.lock().coming.as_ref().is_some_and(Vec::is_empty)
    }

    /// Gets the small files of a later listing, beside such a transfer.
    pub(crate) async fn fetch_small(&self, ends: &mut Ends, disk: &Lane) -> Result<(), FetchError> {
        let listing = Listing::receive(ends, disk).await?;
        let manifest = &listing.manifest;
        let this = Self { left: Default::default(), ..self.expecting(&listing)? };
        let this = this.beginning(manifest, ends, disk).await?;
        this.postponing(large_and_related(manifest)).pass(manifest, ends, disk).await?;

        // The beginning of a log stays useful.
        if let Some(coming) = &mut self.state.lock().coming {
            coming.retain(|entry| {
                folder_of(&entry.path).is_none() || manifest.find(&entry.path) == Some(entry)
            });
        }
        Ok(())
    }

    /// Checks a listing, and returns the destination for its files.
    pub(super) fn expecting(&self, listing: &Listing) -> Result<Self, FetchError> {
        self.selection.check(&listing.manifest)?;
        let mut state = self.state.lock();
        state.appendix.clone_from(&listing.appendix);
        state.private_folders = listing.private_folders.renamed(|path| self.local(path));

        let may_be_cut =
            self.guard.as_ref().is_some_and(|guard| guard.has_failed || guard.is_early);
        let interrupted = may_be_cut.then(|| Interrupted::new(&listing.manifest));
        Ok(Self { interrupted, ..self.clone() })
    }

    /// Notes that results are coming, and finds those that do not come.
    async fn beginning(
        self,
        manifest: &Arc<Manifest>,
        ends: &mut Ends,
        disk: &Lane,
    ) -> Result<Self, FetchError> {
        let manifest = Arc::clone(manifest);
        let begin = disk.run(move || {
            if let Some(Guard { index: Some(index), job, is_pulled: false, .. }) = &self.guard {
                index.add_if_new(job);
            }
            self.remove_stand_ins(&manifest);
            self.note_cut_checkpoints(&manifest);
            Ok(self.sorting(&manifest))
        });
        Ok(while_wanted(&mut ends.0, begin).await??)
    }

    fn postponing(&self, paths: BTreeSet<ByteBuf>) -> Self {
        Self { postponed: paths.into(), ..self.clone() }
    }

    /// Gets the files that are missing and not postponed.
    async fn pass(
        &self,
        manifest: &Arc<Manifest>,
        ends: &mut Ends,
        disk: &Lane,
    ) -> Result<(), FetchError> {
        self.append_all(manifest, ends, disk).await?;

        let target = self.clone();
        let manifest = Arc::clone(manifest);
        let prepare = move || {
            let mut incoming = Incoming::new(target, manifest)?;
            incoming.awaits_flush = incoming.target.guard.is_some();
            // The beginning of an outdated version may take the room of the new one.
            if incoming
                .target
                .postponed
                .iter()
                .all(|path| is_small_pointer(&incoming.manifest, path))
            {
                incoming.target.remove_begun(&incoming.manifest);
            }
            check_room(incoming.left, incoming.target.largest(Space::room)).map(|()| incoming)
        };
        let incoming = while_wanted(&mut ends.0, disk.run(prepare)).await??;
        self.state.lock().unplaced = None;
        let target = incoming.target.clone();
        let received = receive_all(incoming, ends, disk, &self.left).await;
        // The files that are complete get their names, also if the connection was lost.
        let placed = disk.run(move || target.place_ready()).await;
        received?;
        placed?;

        // Otherwise the older checkpoint could be deleted without a successor.
        let Some(path) = self.state.lock().unplaced.take() else { return Ok(()) };
        Err(FetchError::Unreadable(format!(
            "the checkpoint with {} has changed meanwhile",
            printable_bytes(&path)
        )))
    }
}

fn is_small_pointer(manifest: &Manifest, path: &[u8]) -> bool {
    let size = || Some(manifest.find(path)?.kind.content()?.1);
    is_pointer(path) && size().is_some_and(|size| size <= POINTER_MAX)
}

fn is_large(entry: &Entry) -> bool {
    entry.kind.content().is_some_and(|(_, size)| size >= LARGE_FILE)
}

/// The large files, the other files of their checkpoints, and the files that name checkpoints.
fn large_and_related(manifest: &Manifest) -> BTreeSet<ByteBuf> {
    let large = manifest.entries.iter().filter(|entry| is_large(entry));
    let checkpoints: BTreeSet<_> = large.filter_map(|entry| folder_of(&entry.path)).collect();

    let related = manifest.entries.iter().filter(|entry| {
        is_large(entry)
            || is_pointer(&entry.path)
            || folder_of(&entry.path).is_some_and(|folder| checkpoints.contains(folder))
    });
    related.map(|entry| entry.path.clone()).collect()
}
