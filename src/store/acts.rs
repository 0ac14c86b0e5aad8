//! The acts of admins on disk.
//!
//! They have a log of their own: they only grow, and the database is rewritten after each job with
//! secrets. Earlier versions ignore these files. Other members have whatever damage removes.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::log::Log;
use super::{StoreError, atomic_file};
use crate::auth::{Envelope, Page};
use crate::fs::create_private_folder;
use crate::model::cbor;
use crate::model::time::WallTime;

/// The file with what users who are no admins did on this node.
const LOCAL: &str = "local-acts";

/// Acts, and when they arrived at this node.
pub(crate) type StoredPage = (WallTime, Page);

/// The files with acts. Only the daemon that has opened the [`Store`](super::Store) uses them.
#[derive(Debug)]
pub(crate) struct ActFiles {
    state: PathBuf,
    /// `None` until the first act is written.
    log: Option<Log>,
}

impl ActFiles {
    /// Reads the acts of a state folder. Repairs the log if it is damaged.
    pub(crate) fn open(state: &Path) -> Result<(Self, Vec<StoredPage>), StoreError> {
        let mut files = Self { state: state.to_owned(), log: None };
        let path = files.folder();
        let fail = |source| StoreError::File { path: path.clone(), source };
        let pages = match Log::exists(&path).map_err(fail)? {
            true => files.load().map_err(fail)?,
            false => Vec::new(),
        };
        Ok((files, pages))
    }

    fn folder(&self) -> PathBuf {
        self.state.join("acts")
    }

    fn load(&mut self) -> io::Result<Vec<StoredPage>> {
        let folder = self.folder();
        let mut log = Log::open(&folder)?;
        let mut pages: Vec<StoredPage> = Vec::new();
        let damage = log.recover(|_, commit| {
            pages.extend(cbor::decode(commit));
            Ok(())
        })?;
        if damage.lost.is_some() {
            tracing::warn!("{} was damaged: getting its acts from other nodes", folder.display());
            log = self.create(&pages)?;
        }
        self.log = Some(log);
        Ok(pages)
    }

    fn create(&self, pages: &[StoredPage]) -> io::Result<Log> {
        let folder = self.folder();
        create_private_folder(&folder)?;
        File::open(&self.state)?.sync_all()?;
        // A log without a commit counts as damaged.
        let empty = StoredPage::default();
        let commits = [&empty].into_iter().chain(pages).map(|page| Ok(cbor::encode(page)));
        Log::create(&folder, commits)?;
        let mut log = Log::open(&folder)?;
        log.recover(|_, _| Ok(()))?;
        Ok(log)
    }

    /// Adds acts, which are on disk on return. Can be repeated after a failure.
    pub(crate) fn append(&mut self, page: &StoredPage) -> io::Result<()> {
        let log = self.log.take().map_or_else(|| self.create(&[]), Ok)?;
        self.log.insert(log).append(&cbor::encode(page))
    }

    /// The acts that only this node keeps. None if they cannot be read.
    pub(crate) fn local(&self) -> VecDeque<Envelope> {
        let bytes = fs::read(self.state.join(LOCAL)).unwrap_or_default();
        cbor::decode(&bytes).unwrap_or_default()
    }

    /// Replaces them.
    pub(crate) fn write_local(&self, acts: &VecDeque<Envelope>) -> io::Result<()> {
        atomic_file::replace(&self.state.join(LOCAL), &cbor::encode(acts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_to_both_files_loses_one_page_and_later_ones_are_stored() {
        let state = tempfile::tempdir().unwrap();
        let times = || {
            let (files, pages) = ActFiles::open(state.path()).unwrap();
            (files, pages.iter().map(|(at, _)| at.0).filter(|at| *at > 0).collect::<Vec<_>>())
        };
        let (mut files, none) = times();
        assert!(none.is_empty() && !files.folder().exists());
        (1..=3).for_each(|at| files.append(&(WallTime(at), Page::default())).unwrap());
        assert_eq!(times().1, [1, 2, 3]);
        for name in super::super::log::NAMES {
            let mut bytes = fs::read(files.folder().join(name)).unwrap();
            let in_third_commit = bytes.len() * 3 / 4 - 1;
            bytes[in_third_commit] ^= 1;
            fs::write(files.folder().join(name), bytes).unwrap();
        }
        let (mut files, left) = times();
        assert_eq!(left, [1, 3]);
        files.append(&(WallTime(4), Page::default())).unwrap();
        assert_eq!(times().1, [1, 3, 4]);
    }
}
