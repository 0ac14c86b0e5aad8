//! Which files each user of this machine has sent, and each node.
//!
//! A stored file is used for a new job only if the job's user has sent it before, or the node that
//! the job comes from. Otherwise others could get it if they know its hash, and find out whether it
//! is here.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::begun;
use super::chunks::LARGE;
use crate::best_effort;
use crate::model::cbor;
use crate::model::files::{ENTRIES_MAX, Entry, FileHash, Manifest};

/// Most contents that are remembered for a user. If there are more, all but the latest ones have to
/// be sent again.
const CONTENTS_MAX: usize = 2 * ENTRIES_MAX;

/// The same for the paths of large files.
const LARGE_MAX: usize = 20_000;

/// Most manifests that are remembered: a job is submitted soon after its files were sent.
const MANIFESTS_MAX: usize = 1_000;

/// How many of the latest manifests are still known after a restart.
const SAVED_MAX: usize = 8;

/// How many tasks are remembered whose results a node has fetched.
const RESULTS_MAX: usize = 32;

/// Most senders that are in memory, besides those that are sending.
const SENDERS_MAX: usize = 64;

/// The senders that are in memory, by name.
#[derive(Clone, Debug, Default)]
pub(super) struct Senders(Arc<Mutex<BTreeMap<String, Sender>>>);

impl Senders {
    pub(super) fn find(&self, name: &str) -> Option<Sender> {
        self.0.lock().get(name).cloned()
    }

    /// Adds a sender that was loaded, unless it is here by now.
    pub(super) fn add(&self, name: String, sender: Sender) -> Sender {
        let mut senders = self.0.lock();
        if senders.len() >= SENDERS_MAX {
            // They are loaded again when they are needed.
            senders.retain(|_, sender| Arc::strong_count(&sender.sent) > 1);
        }
        senders.entry(name).or_insert(sender).clone()
    }
}

/// A user or a node that sends files. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    /// Lists the latest manifests.
    path: Arc<Path>,
    sent: Arc<Mutex<Sent>>,
}

#[derive(Debug, Default)]
struct Sent {
    /// The latest ones last.
    manifests: VecDeque<FileHash>,
    contents: HashSet<FileHash>,
    /// The latest content of each large file, by the hash of its path.
    large: HashMap<FileHash, FileHash>,
    /// The contents that an earlier daemon has stored, until they were compared with their hashes.
    unchecked: HashSet<FileHash>,
    /// The folders of the tasks whose results this node has fetched, the latest last.
    results: Vec<PathBuf>,
    /// The hashes that [`Sender::load_arrived`] would not find yet, and the size of their contents.
    unlisted: (Vec<u8>, u64),
}

impl Sender {
    /// Reads what a user has sent to earlier daemons. `manifest` reads a stored manifest. Blocks.
    pub(super) fn load(
        path: PathBuf,
        manifest: impl Fn(FileHash) -> io::Result<Option<Arc<[u8]>>>,
    ) -> Self {
        let saved = fs::read(&path).ok().and_then(|bytes| cbor::decode::<Vec<_>>(&bytes).ok());
        let sender = Self { path: path.into(), sent: Arc::default() };
        for hash in saved.unwrap_or_default() {
            let bytes = manifest(hash).ok().flatten();
            if let Some(manifest) = bytes.and_then(|bytes| cbor::decode(&bytes).ok()) {
                sender.add(hash, &manifest);
            }
        }
        let results = fs::read(sender.results_path()).unwrap_or_default();
        let mut sent = sender.sent.lock();
        sent.unchecked = sent.contents.clone();
        sent.results = cbor::decode(&results).unwrap_or_default();
        drop(sent);
        sender
    }

    pub(super) fn name(&self) -> &[u8] {
        self.path.file_name().unwrap_or_default().as_encoded_bytes()
    }

    fn arrived_path(&self) -> PathBuf {
        self.path.with_extension("arrived")
    }

    /// Adds the contents of a transfer that an earlier daemon has not completed, and returns them.
    /// Blocks.
    pub(super) fn load_arrived(&self) -> Vec<FileHash> {
        let listed = fs::read(self.arrived_path()).unwrap_or_default();
        let arrived: Vec<_> =
            listed.as_chunks().0.iter().rev().take(ENTRIES_MAX).copied().map(FileHash).collect();
        let mut sent = self.sent.lock();
        sent.contents.extend(&arrived);
        sent.unchecked.extend(&arrived);
        arrived
    }

    fn results_path(&self) -> PathBuf {
        self.path.with_extension("results")
    }

    /// This node has fetched results of the task with this folder. Blocks.
    pub(super) fn add_results(&self, task: PathBuf) -> io::Result<()> {
        let mut sent = self.sent.lock();
        // Paths that are not text cannot be encoded.
        if sent.results.contains(&task) || task.to_str().is_none() {
            return Ok(());
        }
        if sent.results.len() >= RESULTS_MAX {
            sent.results.remove(0);
        }
        sent.results.push(task);
        let results = cbor::encode(&sent.results);
        drop(sent);
        fs::write(self.results_path(), results)
    }

    /// The folders of those tasks.
    pub(super) fn results(&self) -> Vec<PathBuf> {
        self.sent.lock().results.clone()
    }

    /// Whether some of this user's contents were stored by an earlier daemon and not read since.
    pub(super) fn has_unchecked(&self) -> bool {
        !self.sent.lock().unchecked.is_empty()
    }

    /// Whether this content is one of those. It is not from now on: the caller checks it.
    pub(super) fn take_unchecked(&self, content: FileHash) -> bool {
        self.sent.lock().unchecked.remove(&content)
    }

    /// Whether this user has sent all files of a manifest.
    pub(super) fn has_sent(&self, manifest: FileHash) -> bool {
        self.sent.lock().manifests.contains(&manifest)
    }

    /// Whether this user has sent a file with this content.
    pub(super) fn has(&self, content: FileHash) -> bool {
        self.sent.lock().contents.contains(&content)
    }

    /// What this user has sent last with the path of this entry, if both are large files.
    pub(super) fn earlier(&self, entry: &Entry) -> Option<FileHash> {
        let (path, _) = large(entry)?;
        self.sent.lock().large.get(&path).copied()
    }

    /// This user has sent a content. If the rest does not arrive, it need not be sent again.
    /// Blocks.
    pub(super) fn add_content(&self, content: FileHash, size: u64) {
        let mut sent = self.sent.lock();
        if sent.contents.len() >= CONTENTS_MAX || !sent.contents.insert(content) {
            return;
        }
        sent.unlisted.0.extend(content.0);
        sent.unlisted.1 += size;
        if sent.unlisted.1 >= begun::SIZE_MIN {
            let (hashes, _) = std::mem::take(&mut sent.unlisted);
            drop(sent);
            let list = fs::File::options().create(true).append(true).open(self.arrived_path());
            // Without the list, the next daemon asks for these contents again.
            let _ = list.and_then(|mut list| io::Write::write_all(&mut list, &hashes));
        }
    }

    /// This user has sent all files of a manifest.
    pub(super) fn add(&self, hash: FileHash, manifest: &Manifest) {
        let mut sent = self.sent.lock();
        if sent.contents.len() + manifest.entries.len() > CONTENTS_MAX {
            // The manifests have a limit of their own, and the next job needs the latest.
            sent.contents.clear();
        }
        let contents = manifest.entries.iter().filter_map(|entry| entry.kind.content());
        sent.contents.extend(contents.map(|(content, _)| content));
        if sent.large.len() > LARGE_MAX {
            sent.large.clear();
        }
        sent.large.extend(manifest.entries.iter().filter_map(large).take(LARGE_MAX));
        sent.manifests.retain(|known| *known != hash);
        if sent.manifests.len() >= MANIFESTS_MAX {
            sent.manifests.pop_front();
        }
        sent.manifests.push_back(hash);
    }

    /// Remembers the latest manifests for the next daemon. Blocks.
    pub(super) fn save(&self) -> io::Result<()> {
        let latest: Vec<FileHash> = {
            let sent = self.sent.lock();
            let skip = sent.manifests.len().saturating_sub(SAVED_MAX);
            sent.manifests.iter().skip(skip).copied().collect()
        };
        best_effort::remove_file(self.arrived_path());
        // If this is not complete after a crash, the files are sent again.
        fs::write(&self.path, cbor::encode(&latest))
    }
}

/// The hashes of the path and of the content of an entry, if it is a large file.
fn large(entry: &Entry) -> Option<(FileHash, FileHash)> {
    let (content, _) = entry.kind.content().filter(|(_, size)| *size >= LARGE)?;
    Some((super::hash(&entry.path), content))
}
