//! The caches on a user's machine, and how long their entries stay.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use crate::best_effort;
use crate::client::folders::{or_temporary, user_folder};
use crate::content::hash;
use crate::fs::create_private_folder;
use crate::fs::stamp::Stamp;
use crate::model::time::Duration;

/// Names one version of a file: the hash of its path and its stamp.
pub(super) type Version = [u8; 32];

pub(super) fn version(path: &[u8], Stamp { size, inode, modified, changed }: &Stamp) -> Version {
    let size = size.to_le_bytes();
    let inode = inode.to_le_bytes();
    hash(&[&size, &inode, &modified.to_le_bytes()[..], &changed.to_le_bytes(), path].concat()).0
}

/// A folder whose entries can be made again.
#[derive(Clone, Copy, Debug, strum::VariantArray)]
pub(in crate::client) enum Cache {
    /// A file for each project, with the hashes of its files.
    Hashes,
    /// Summaries of repositories.
    Git,
    /// Exported container images.
    Images,
    /// Links to files in the cache of Hugging Face.
    Hub,
    /// A file for each directory, with what its last submission has told the user.
    News,
    /// A file for each project, with the variables and the paths that its code names.
    Mentions,
}

impl Cache {
    /// `None` if the user has no home directory.
    pub(in crate::client) fn folder(self) -> Option<PathBuf> {
        let name = match self {
            Self::Hashes => "gpuvine",
            Self::Git => "gpuvine-git",
            Self::Hub => "gpuvine-hub",
            Self::Images => "gpuvine-images",
            Self::Mentions => "gpuvine-mentions",
            Self::News => "gpuvine-news",
        };
        let usual = user_folder("XDG_CACHE_HOME", ".cache")?.join(name);

        // A job needs its git even if the home directory is read-only.
        Some(if matches!(self, Self::Git | Self::Hashes) { or_temporary(usual) } else { usual })
    }

    pub(in crate::client) fn read(self, name: &str) -> Option<Vec<u8>> {
        fs::read(self.folder()?.join(name)).ok()
    }

    /// Errors are ignored, because the entry can be made again.
    pub(in crate::client) fn write(self, name: &str, bytes: &[u8]) {
        if let Some(folder) = self.folder().filter(|folder| self.create_and_prune(folder).is_ok()) {
            best_effort::write(folder.join(name), bytes);
        }
    }

    /// How many of the newest entries always stay, and for how long the others do.
    const fn keeps(self) -> (usize, Duration) {
        match self {
            Self::Hashes | Self::Hub | Self::Mentions | Self::News => {
                (0, Duration::from_hours(90 * 24))
            }
            // A run may still be sending a recent summary.
            Self::Git => (32, Duration::from_mins(10)),
            Self::Images => (0, Duration::from_hours(7 * 24)),
        }
    }

    /// Creates the folder, closed to other users. Removes old entries, and unfinished images
    /// (`NAME.PID`) whose process has ended.
    pub(super) fn create_and_prune(self, folder: &Path) -> io::Result<()> {
        let named =
            |error| io::Error::other(format!("cannot create {}: {error}", folder.display()));
        create_private_folder(folder).map_err(named)?;
        let with_age = |entry: fs::DirEntry| {
            let age = entry.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
            Some((age, entry.path()))
        };
        let mut entries: Vec<_> = fs::read_dir(folder)?.flatten().filter_map(with_age).collect();
        entries.sort_unstable();
        let (newest, kept_for) = self.keeps();
        for (rank, (age, path)) in entries.into_iter().enumerate() {
            let pid = path.extension().and_then(|pid| Pid::from_raw(pid.to_str()?.parse().ok()?));
            let is_given_up = matches!(self, Self::Images)
                && pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH));
            if is_given_up || rank >= newest && age > kept_for {
                // Errors are ignored: another run may be removing the same entry.
                best_effort::remove_with(&path, |path| {
                    fs::remove_file(path).or_else(|_| fs::remove_dir_all(path))
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_entries_are_removed_but_none_that_a_run_may_be_sending() {
        let cache = tempfile::tempdir().unwrap();
        let left = |count: usize, age: Duration| {
            for index in 0..count {
                let entry = cache.path().join(format!("{age:?}-{index}"));
                fs::create_dir_all(entry.join("git")).unwrap();
                let entry = fs::File::open(entry).unwrap();
                entry.set_modified(entry.metadata().unwrap().modified().unwrap() - age).unwrap();
            }
            Cache::Git.create_and_prune(cache.path()).unwrap();
            fs::read_dir(cache.path()).unwrap().count()
        };
        assert_eq!(left(37, Duration::from_mins(20)), 32);
        assert_eq!(left(35, Duration::from_mins(5)), 35);
    }

    #[test]
    fn exports_that_were_given_up_are_removed() {
        let caches = tempfile::tempdir().unwrap();
        let mut ended = std::process::Command::new("true").spawn().unwrap();
        ended.wait().unwrap();
        let names =
            ["ab12".into(), format!("cd.{}", std::process::id()), format!("ef.{}", ended.id())];
        names.iter().for_each(|name| fs::create_dir(caches.path().join(name)).unwrap());
        Cache::Images.create_and_prune(caches.path()).unwrap();
        assert_eq!(names.map(|name| caches.path().join(name).exists()), [true, true, false]);
    }
}
