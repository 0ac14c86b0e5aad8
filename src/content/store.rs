//! Stores contents and manifests in a folder, each under its hash.
//!
//! | path | contents |
//! | --- | --- |
//! | `contents/ab/abcd...` | the content of a file, or the beginning of a large one |
//! | `manifests/abcd...` | a manifest; all contents that it names are here |
//! | `data/data-1f2e...` | the hashes of the files in a folder with data |
//! | `new/` | what is being written |
//! | `ready/` | copies for tasks that are about to start |
//! | `senders/1000` | which manifests this user has sent, or this node |
//!
//! Tasks only get copies. Whatever is read is compared with its hash: a damaged content counts as
//! missing.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use rustix::fs::{CWD, Mode};
use tokio::sync::{Notify, RwLock, Semaphore, watch};

use super::begun;
use super::checked::{Checked, LISTS};
use super::checksums::Written;
use super::hash;
use super::incoming::Target;
use super::recent::Recent;
use super::sender::{Sender, Senders};
use super::serve::{Serve, opener};
use crate::best_effort;
use crate::clock;
use crate::fs::create_private_folder;
use crate::fs::lane::Lane;
use crate::fs::permits::Permits;
use crate::fs::space::Space;
use crate::fs::stamp::{FileTime, file_time};
use crate::model::cbor;
use crate::model::files::{Entry, FileHash, Manifest};
use crate::model::id::NodeId;
use crate::model::time::Duration;
use crate::spawn;

/// Threads for all files that travel. Tasks and their output have others.
const THREADS: u32 = 8;

/// Threads that wait until files are on the disk. On a busy disk, that can take a minute.
const SAVING_THREADS: u32 = 2;

/// Up to so many new contents are written to the disk one by one. For more, it is faster to write
/// everything that is in memory, also for other programs.
const SYNCED_MAX: usize = 64;

/// More new bytes than this are flushed only after [`FLUSH_AFTER`], unless somebody waits for that.
/// They are about to be sent on or copied, which takes three times as long during a flush.
const FLUSHED_AT_ONCE: u64 = 64 * 1024 * 1024;
const FLUSH_AFTER: Duration = Duration::from_secs(10);

/// Transfers to this store at the same time, from all and from each sender. Others wait.
const TRANSFERS_MAX: u32 = 16;
const TRANSFERS_EACH: usize = 4;

/// KiB of manifests that wait for the disk. Further transfers end only when there is room again.
pub(super) const UNSAVED_MAX: u32 = 256 * 1024;

/// The contents on this node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(super) folders: Folders,
    pub(super) disk: Lane,
    saving: Lane,
    /// Complete manifests that may not survive a loss of power yet.
    fresh: watch::Sender<HashMap<FileHash, Arc<[u8]>>>,
    /// Somebody waits until one of them is on the disk.
    flush_now: Arc<Notify>,
    /// Room for those manifests, see [`UNSAVED_MAX`].
    pub(super) unsaved: Arc<Semaphore>,
    /// Most bytes of contents; `None`: a tenth of the disk.
    pub(super) max: Option<u64>,
    /// Wakes [`Store::has_grown`].
    pub(super) grown: Arc<Notify>,
    /// Limits the transfers: each has a manifest in memory.
    pub(super) transfers: Permits,
    /// The manifests that are arriving or wait for the disk. Their contents stay.
    pub(super) arriving: Arc<Mutex<Vec<Weak<Manifest>>>>,
    /// Held for reading while it is decided which contents are missing, so that none is removed
    /// meanwhile.
    pub(super) removing: Arc<RwLock<()>>,
    senders: Senders,
}

/// The folders of a store. All methods block.
#[derive(Clone, Debug)]
pub(super) struct Folders {
    pub(super) root: Arc<Path>,
    /// Numbers the files in `new/`.
    next: Arc<AtomicU64>,
    /// If set, what was not sent from there counts as missing.
    pub(super) sender: Option<Sender>,
    /// Contents that may not survive a loss of power, also those of transfers that were given up.
    unsaved: Arc<Mutex<HashSet<FileHash>>>,
    /// Bytes of all contents, or more. To count them takes longer than to send a small change.
    pub(super) size: Arc<AtomicU64>,
    pub(super) recent: Recent,
    pub(super) checked: Checked,
    /// When this daemon opened the store, by the clock of its file system.
    pub(super) opened: FileTime,
    pub(super) can_clone: bool,
}

/// Most bytes of a store on this disk, if its settings say `max`.
pub(super) fn limit(max: Option<u64>, disk: Space) -> u64 {
    max.unwrap_or(disk.size / 10)
}

/// Keeps a file from the next sweeps, which go by modification times.
fn mark_used(file: &File) -> io::Result<()> {
    file.set_modified(UNIX_EPOCH + Duration::from_millis(clock::wall().0))
}

impl Store {
    /// Opens the store in this folder, or creates it.
    pub(crate) fn open(root: PathBuf, max: Option<u64>) -> io::Result<Self> {
        for name in ["new", "ready"] {
            // Left by a daemon that was killed.
            match fs::remove_dir_all(root.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        for name in ["contents", "manifests", "new", "ready", "senders", LISTS] {
            create_private_folder(root.join(name))?;
        }
        // On a full disk, every content counts as stored by an earlier daemon.
        let opened = file_time(&File::open(root.join("new"))?.into()).unwrap_or((i64::MAX, 0));
        let folders = Folders {
            opened,
            can_clone: false,
            checked: Checked::default(),
            root: root.into(),
            next: Arc::default(),
            sender: None,
            recent: Recent::default(),
            unsaved: Arc::default(),
            // They were not counted yet.
            size: Arc::new(AtomicU64::new(u64::MAX / 2)),
        };
        Ok(Self {
            folders: Folders { can_clone: folders.try_cloning(), ..folders },
            disk: Lane::new(THREADS),
            saving: Lane::new(SAVING_THREADS),
            fresh: watch::Sender::default(),
            unsaved: Arc::new(Semaphore::new(UNSAVED_MAX as usize)),
            flush_now: Arc::default(),
            max,
            grown: Arc::default(),
            transfers: Permits::new(TRANSFERS_MAX),
            arriving: Arc::default(),
            removing: Arc::default(),
            senders: Senders::default(),
        })
    }

    /// The store as a user of this machine may use it: without what only others have sent.
    pub(crate) async fn of_user(&self, user: Option<u32>) -> io::Result<Self> {
        self.of(user.map_or_else(|| "unknown".into(), |user| user.to_string())).await
    }

    /// The same for another node. It can name any file, whether its users have that or not.
    pub(crate) async fn of_node(&self, node: NodeId) -> io::Result<Self> {
        self.of(format!("node-{node}")).await
    }

    /// The same for the results of a user's jobs on a node.
    pub(crate) async fn of_results(&self, user: &str, node: NodeId) -> io::Result<Self> {
        self.of(format!("results-{}", hash(format!("{node} {user}").as_bytes()))).await
    }

    async fn of(&self, name: String) -> io::Result<Self> {
        let transfers = self.transfers.part(&name, TRANSFERS_EACH);
        let mut sender = self.senders.find(&name);
        if sender.is_none() {
            let folders = self.folders.clone();
            let path = folders.root.join("senders").join(&name);
            let load = move || {
                let sender = Sender::load(path, |hash| folders.manifest(hash));
                folders.unsaved.lock().extend(sender.load_arrived());
                Ok(sender)
            };
            sender = Some(self.senders.add(name, self.disk.run(load).await?));
        }
        let folders = Folders { sender, ..self.folders.clone() };
        Ok(Self { folders, transfers, ..self.clone() })
    }

    /// Decodes a manifest that was checked when it was stored. A long one takes about a second.
    pub(crate) async fn decode(
        &self,
        hash: FileHash,
        bytes: Arc<[u8]>,
    ) -> io::Result<Arc<Manifest>> {
        if let Some(known) = self.folders.recent.find(|it| it == hash) {
            return Ok(known);
        }
        self.disk.run(move || cbor::decode(&bytes).map(Arc::new).map_err(io::Error::other)).await
    }

    /// A manifest whose contents are all here. Reading it counts as using them.
    pub(crate) async fn manifest(&self, manifest: FileHash) -> io::Result<Option<Arc<[u8]>>> {
        if self.folders.sender.as_ref().is_some_and(|sender| !sender.has_sent(manifest)) {
            return Ok(None);
        }
        if let Some(fresh) = self.fresh.borrow().get(&manifest) {
            return Ok(Some(Arc::clone(fresh)));
        }
        let folders = self.folders.clone();
        self.disk.run(move || folders.manifest(manifest)).await
    }

    /// Adds a manifest whose contents are all here. [`Self::saved`] waits until that is certain to
    /// survive a loss of power.
    pub(super) async fn add(
        &self,
        manifest: FileHash,
        (bytes, decoded): (Arc<[u8]>, Arc<Manifest>),
    ) {
        // No manifest is longer than `MANIFEST_MAX`, which fits.
        let kib = u32::try_from(bytes.len().div_ceil(1024)).unwrap_or(UNSAVED_MAX);
        let place = Arc::clone(&self.unsaved).acquire_many_owned(kib).await;
        let flush_now = Arc::clone(&self.flush_now).notified_owned();
        self.fresh.send_modify(|fresh| _ = fresh.insert(manifest, Arc::clone(&bytes)));
        if let Some(sender) = &self.folders.sender {
            sender.add(manifest, &decoded);
        }
        self.folders.recent.add(manifest, Arc::clone(&decoded));
        let (store, arriving) = (self.clone(), Arc::clone(&decoded));
        spawn::task(async move {
            let folders = store.folders.clone();
            if folders.unsaved_of(&decoded).values().sum::<u64>() > FLUSHED_AT_ONCE {
                let _ = tokio::time::timeout(FLUSH_AFTER, flush_now).await;
            }
            let save = move || {
                folders.save(manifest, &bytes, &decoded)?;
                folders.sender.as_ref().map_or(Ok(()), Sender::save)
            };
            if let Err(error) = store.saving.run(save).await {
                tracing::warn!(%error, "cannot store the files of a job");
            }
            store.fresh.send_modify(|fresh| _ = fresh.remove(&manifest));
            drop((place, arriving));
            store.grown.notify_one();
        });
    }

    /// Waits until a manifest and all its contents are on the disk. Returns whether they are.
    pub(crate) async fn saved(&self, manifest: FileHash) -> bool {
        if self.fresh.borrow().contains_key(&manifest) {
            self.flush_now.notify_waiters();
        }
        // The sender is in `self`.
        let _ = self.fresh.subscribe().wait_for(|fresh| !fresh.contains_key(&manifest)).await;
        matches!(self.manifest(manifest).await, Ok(Some(_)))
    }

    /// Whether so many more bytes are within its limit, and fit on its disk.
    pub(crate) async fn can_keep(&self, bytes: u64) -> io::Result<bool> {
        let (folders, max) = (self.folders.clone(), self.max);
        let space = self.disk.run(move || Space::of(&folders.root)).await?;
        Ok(bytes <= limit(max, space) && space.has_room_for(bytes))
    }

    /// The size of its disk. Nothing that is larger can be stored.
    pub(crate) async fn disk_size(&self) -> io::Result<u64> {
        let folders = self.folders.clone();
        self.disk.run(move || Ok(Space::of(&folders.root)?.size)).await
    }

    /// Serves a manifest whose contents are here.
    pub(crate) fn serve(&self, bytes: Arc<[u8]>, manifest: Arc<Manifest>) -> Serve {
        let folders = self.folders.clone();
        let open = move |entry: &Entry| match entry.kind.content() {
            Some((content, _)) => folders.open(content),
            None => Err(io::ErrorKind::InvalidInput.into()),
        };
        let disk = self.disk.clone();
        Serve { bytes, manifest, open: opener(open), disk }
    }
}

impl Target for Folders {
    type New = PathBuf;

    /// Each content once.
    fn missing(&mut self, manifest: &Manifest) -> io::Result<Vec<u32>> {
        let mut known = BTreeSet::new();
        let is_usable = |hash| self.sender.as_ref().is_none_or(|it| it.has_sent(hash));
        let before =
            self.recent.find(is_usable).filter(|it| self.has_first(it)).unwrap_or_default();
        let contents = manifest.changed_since(&before);
        let contents = contents.filter_map(|(index, entry)| Some((index, entry.kind.content()?)));
        let is_here = |content, size| {
            self.sender.as_ref().is_none_or(|sender| sender.has(content))
                && self.has(content, size)
                && self.check_once(content)
        };
        let missing = contents
            .filter(|(_, (content, size))| known.insert(*content) && !is_here(*content, *size));
        let mut missing: Vec<u32> = missing.map(|(index, _)| index).collect();
        if let Some(sender) = self.sender.as_ref().filter(|_| !missing.is_empty()) {
            let tasks = sender.results();
            let written = Written::by(&tasks);
            missing.retain(|index| {
                let entry = manifest.entries.get(*index as usize);
                !entry.is_some_and(|entry| self.take_result(entry, &written).unwrap_or(false))
            });
        }
        Ok(missing)
    }

    fn create(&mut self, entry: &Entry) -> io::Result<(File, PathBuf)> {
        let create = |path: PathBuf| {
            fs::create_dir_all(path.parent()?).ok()?;
            Some((begun::create(CWD, path.as_os_str().as_bytes(), Mode::RUSR | Mode::WUSR)?, path))
        };
        self.begun_path(entry).and_then(create).map_or_else(|| self.create_new(), Ok)
    }

    fn begun(&mut self, entry: &Entry) -> Option<(File, PathBuf)> {
        let path = self.begun_path(entry)?;
        let file = begun::take(CWD, path.as_os_str().as_bytes(), None, Duration::ZERO)?;
        mark_used(&file).ok()?;
        Some((file, path))
    }

    fn suspend(&mut self, entry: &Entry, new: PathBuf) {
        match entry.kind.content().filter(|_| self.begun_path(entry).as_ref() == Some(&new)) {
            Some((_, size)) => _ = self.size.fetch_add(size, Ordering::Relaxed),
            None => self.discard(new),
        }
    }

    fn keep(&mut self, entry: &Entry, file: File, new: PathBuf) -> io::Result<()> {
        let Some((content, size)) = entry.kind.content() else { return Ok(()) };
        self.prepare_clone(&file, size);
        self.size.fetch_add(size, Ordering::Relaxed);
        let path = self.content(content);
        match fs::rename(&new, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                path.parent().map_or(Ok(()), fs::create_dir_all)?;
                fs::rename(new, path)?;
            }
            done => done?,
        }
        self.unsaved.lock().insert(content);
        self.sender.iter().for_each(|sender| sender.add_content(content, size));
        Ok(())
    }

    fn discard(&mut self, new: PathBuf) {
        // If this fails, the next start of the daemon removes it.
        best_effort::remove_file(new);
    }
}

impl Folders {
    pub(super) fn at(&self, manifest: FileHash) -> PathBuf {
        self.root.join("manifests").join(manifest.to_string())
    }

    /// The path of a content.
    pub(super) fn content(&self, content: FileHash) -> PathBuf {
        let name = content.to_string();
        self.root.join("contents").join(&name[..2]).join(name)
    }

    /// Where a large content is while it arrives from this sender. If its transfer is never
    /// continued, it is removed like any content that no manifest names.
    fn begun_path(&self, entry: &Entry) -> Option<PathBuf> {
        Some(self.content(begun::name(entry, &self.sender.as_ref().map(Sender::name))?))
    }

    /// Creates a file for something that will be complete later.
    pub(super) fn create_new(&self) -> io::Result<(File, PathBuf)> {
        let name = self.next.fetch_add(1, Ordering::Relaxed).to_string();
        let path = self.root.join("new").join(name);
        Ok((File::options().write(true).create_new(true).mode(0o600).open(&path)?, path))
    }

    pub(super) fn manifest(&self, manifest: FileHash) -> io::Result<Option<Arc<[u8]>>> {
        let path = self.at(manifest);
        let mut file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        if hash(&bytes) != manifest {
            fs::remove_file(path)?;
            return Ok(None);
        }
        mark_used(&file)?;
        Ok(Some(bytes.into()))
    }

    /// The contents of a manifest that may not survive a loss of power, and their sizes.
    fn unsaved_of(&self, manifest: &Manifest) -> HashMap<FileHash, u64> {
        let unsaved = self.unsaved.lock();
        let contents = manifest.entries.iter().filter_map(|entry| entry.kind.content());
        contents.filter(|(content, _)| unsaved.contains(content)).collect()
    }

    /// Writes a manifest when all contents that it names are on the disk.
    fn save(&self, manifest: FileHash, bytes: &[u8], decoded: &Manifest) -> io::Result<()> {
        let (mut file, path) = self.create_new()?;
        file.write_all(bytes)?;
        let mut new: HashSet<FileHash> = self.unsaved_of(decoded).into_keys().collect();
        if new.len() > SYNCED_MAX {
            new.clone_from(&self.unsaved.lock());
            #[cfg(target_os = "linux")]
            rustix::fs::syncfs(&file)?;
            #[cfg(not(target_os = "linux"))]
            rustix::fs::sync();
        } else {
            new.iter().try_for_each(|content| self.open(*content)?.sync_data())?;
            file.sync_data()?;
        }
        self.unsaved.lock().retain(|content| !new.contains(content));
        fs::rename(path, self.at(manifest))?;
        File::open(self.root.join("manifests"))?.sync_all()
    }

    /// Whether a content seems to be here. It may be damaged.
    pub(super) fn has(&self, content: FileHash, size: u64) -> bool {
        fs::metadata(self.content(content)).is_ok_and(|found| found.len() == size)
    }

    /// Whether the first content of a manifest is here. Somebody may have emptied the store.
    fn has_first(&self, manifest: &Manifest) -> bool {
        let first = manifest.entries.iter().find_map(|entry| entry.kind.content());
        first.is_some_and(|(content, size)| self.has(content, size))
    }

    /// Removes a manifest that lacks a content: one is here only if all its contents are.
    pub(super) fn remove_manifest(&self, manifest: FileHash) -> io::Result<()> {
        self.recent.clear();
        fs::remove_file(self.at(manifest))
    }

    pub(super) fn remove(&self, content: FileHash) -> io::Result<()> {
        self.unsaved.lock().remove(&content);
        fs::remove_file(self.content(content))
    }

    /// Opens a content, which may be damaged.
    pub(super) fn open(&self, content: FileHash) -> io::Result<File> {
        File::open(self.content(content))
    }
}
