//! Writes results into SQLite databases, which programs of the user may have open.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, statat};

use super::{Destination, permissions, set_time};
use crate::content::sqlite::{Database, is_database};
use crate::fs::below::open_file_below;
use crate::fs::stamp::Stamp;
use crate::model::files::{Entry, database_of, split};
use crate::model::text::printable_bytes;

impl Destination {
    /// Writes the file `new` into the database with this path. Returns false if it has to be
    /// placed like any other file.
    pub(super) fn place_database(
        &self,
        folder: &OwnedFd,
        new: &[u8],
        path: &[u8],
        entry: &Entry,
    ) -> io::Result<bool> {
        let name = split(path).1;
        let open = || Database::open(folder, name, None);
        let look = || statat(folder, name, AtFlags::SYMLINK_NOFOLLOW);
        if self.guard.is_none() || open().is_none() {
            return Ok(false);
        }
        // Afterwards the file alone shows whether its user has changed it.
        if self.is_busy(folder, path) {
            return Ok(true);
        }
        let before = look()?;
        let new = open_file_below(folder, new, None).ok().filter(|it| is_database(&it.0));
        // Another name of the file may be a backup.
        let Some((new, _)) = new.filter(|_| before.st_nlink == 1) else { return Ok(false) };
        if self.has_changed(path) {
            return Ok(false);
        }
        match open().map(Database::lock) {
            Some(Ok(Some(locked))) if Stamp::from(&look()?) == Stamp::from(&before) => {
                locked.overwrite(&new)?;
                permissions::update(folder, name, &entry.kind);
                set_time(folder, name, entry);
                self.note(folder, name, path, &entry.kind)?;
            }
            Some(Ok(_)) => self.state.lock().busy = Some(path.to_vec()),
            // It is read-only.
            Some(Err(_)) | None => return Ok(false),
        }
        Ok(true)
    }

    /// Whether a file belongs to a database that a program keeps locked.
    pub(super) fn is_busy(&self, folder: &OwnedFd, path: &[u8]) -> bool {
        let path = database_of(path).unwrap_or(path);
        let locked = Database::open(folder, split(path).1, None).map(Database::lock);
        let is_busy = matches!(locked, Some(Ok(None)));
        if is_busy {
            self.state.lock().busy = Some(path.to_vec());
        }
        is_busy
    }

    /// Fails if a database has to wait, so that the transfer is repeated.
    pub(super) fn check_busy(&self) -> io::Result<()> {
        let Some(path) = self.state.lock().busy.take() else { return Ok(()) };
        let why = format!("{} is open in a program here; close that", printable_bytes(&path));
        Err(io::Error::new(io::ErrorKind::ResourceBusy, why))
    }
}
