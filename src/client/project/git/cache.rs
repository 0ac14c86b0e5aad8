//! Keeps summaries of repositories in the user's cache, so that git starts only after a change.
//!
//! An entry is named by all that its summary depends on. It is written under another name, and
//! never changes afterwards.

use std::fmt::Write as _;
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::GitError;
use super::folders::{GitFolders, named_in, read_small};
use super::summary::{self, Sent};
use crate::best_effort;
use crate::client::project::cache::Cache;
use crate::fs::stamp::Stamp;
use crate::model::files::{Kind, Manifest};
use crate::model::order::Order as _;
use crate::model::time::Duration;

/// How long git may take for one summary.
const MADE_WITHIN: Duration = Duration::from_secs(10);

/// The parts of an entry: the summary, and the list of its files.
const SUMMARY: &str = "git";
const LISTING: &str = "files";

/// A folder that a job gets as `.git`, so that git answers there as it does here. It blocks.
///
/// `root` is the project and `sent` has its files. `inside` is the folder of the repository in the
/// project: empty, except for a submodule. `None` if that is no repository, or after a warning.
pub(in crate::client) fn summary(root: &Path, inside: &Path, sent: &Manifest) -> Option<PathBuf> {
    let cache = Cache::Git.folder()?;
    let found = summary_in(&cache, &Sent { root, inside, manifest: sent });
    found.inspect_err(|error| error.warn("git will not work in the job")).ok().flatten()
}

pub(super) fn summary_in(cache: &Path, sent: &Sent<'_>) -> Result<Option<PathBuf>, GitError> {
    let Some(folders) = GitFolders::of(&sent.repository()) else { return Ok(None) };
    let entry = std::path::absolute(cache)?.join(key(&folders, sent));
    if !is_whole(&entry) {
        Cache::Git.create_and_prune(cache)?;
        let new = entry.with_extension(unique_name());
        let made = make(&new, &folders, sent).and_then(|()| Ok(publish(&new, &entry)?));
        // Left over after a failure, or if another run was faster.
        best_effort::remove_dir_all(&new);
        made?;
    }
    Ok(Some(entry.join(SUMMARY)))
}

/// Differs between processes, also on machines that share a home directory.
fn unique_name() -> String {
    format!("{:x}", RandomState::new().hash_one(std::process::id()))
}

fn make(new: &Path, folders: &GitFolders, sent: &Sent<'_>) -> Result<(), GitError> {
    fs::create_dir(new)?;
    let to = new.join(SUMMARY);
    let write = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let written = tokio::time::timeout(MADE_WITHIN, summary::write(&to, folders, sent));
            written.await.unwrap_or(Err(GitError::TooSlow))
        })
    };
    // The caller's thread may belong to another runtime.
    let written = std::thread::scope(|scope| scope.spawn(write).join());
    written.map_err(|_| io::Error::other("the thread that asks git has failed"))??;
    Ok(fs::write(new.join(LISTING), listing(&to)?)?)
}

fn publish(new: &Path, entry: &Path) -> io::Result<()> {
    if entry.exists() && !is_whole(entry) {
        best_effort::remove_dir_all(entry);
    }
    fs::rename(new, entry).or_else(|error| if is_whole(entry) { Ok(()) } else { Err(error) })
}

/// A power cut or a program that cleans caches may have emptied or removed files of an entry.
fn is_whole(entry: &Path) -> bool {
    let listed = fs::read_to_string(entry.join(LISTING));
    listed.is_ok_and(|listed| listing(&entry.join(SUMMARY)).is_ok_and(|found| found == listed))
}

/// The names of all that is below a folder, and the sizes of the files.
fn listing(folder: &Path) -> io::Result<String> {
    let mut entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    entries.order_by_key(fs::DirEntry::file_name);
    let mut text = String::new();
    for entry in entries {
        let about = match entry.file_type()?.is_dir() {
            true => listing(&entry.path())?,
            false => entry.metadata()?.len().to_string(),
        };
        let _ = write!(text, "{}({about})", entry.file_name().display());
    }
    Ok(text)
}

/// Changes with the state of the repository, with the files that are sent, and with this program.
fn key(GitFolders { own, common }: &GitFolders, sent: &Sent<'_>) -> String {
    let mut key = blake3::Hasher::new();
    let mut add = |part: &[u8]| _ = key.update(&part.len().to_le_bytes()).update(part);
    add(env!("CARGO_PKG_VERSION").as_bytes());
    add(sent.root.as_os_str().as_bytes());
    add(sent.inside.as_os_str().as_bytes());
    // On a file system that counts in seconds, the stamps may miss the second of two commits.
    let head = own.join("HEAD");
    let branch = named_in(&head, b"ref: ").map(|branch| common.join(branch));
    for file in [Some(head), branch].into_iter().flatten() {
        add(&read_small(&file).unwrap_or_default());
    }
    let mut watched = ["index", "reftable", "config.worktree"].map(|it| own.join(it)).to_vec();
    let shared = ["packed-refs", "reftable", "config", "shallow", "info/exclude"];
    watched.extend(shared.map(|name| common.join(name)));
    watched.extend(ref_folders(common));
    for path in watched {
        let stamp = path.metadata().ok().map(|found| Stamp::from(&found));
        add(format!("{stamp:?}").as_bytes());
    }
    for entry in &sent.manifest.entries {
        add(&entry.path);
        match &entry.kind {
            Kind::File { hash, executable, .. } => {
                add(&hash.0);
                add(&entry.modified.unwrap_or(0).to_le_bytes());
                add(&[u8::from(*executable)]);
            }
            Kind::Link(to) => add(to),
            Kind::Folder => add(&[]),
        }
    }
    key.finalize().to_hex()[..32].to_owned()
}

/// The folders with refs. Git renames a ref into its place, which changes the folder's time.
fn ref_folders(common: &Path) -> Vec<PathBuf> {
    let mut folders =
        ["refs/heads", "refs/tags", "refs/remotes"].map(|it| common.join(it)).to_vec();
    let mut next = 0;
    while let Some(folder) = folders.get(next) {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        let inner = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        folders.extend(inner.map(|entry| entry.path()));
        next += 1;
    }
    folders
}
