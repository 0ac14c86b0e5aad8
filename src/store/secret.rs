//! Files with secret keys. They are never overwritten, and refused if other users can read them.
//!
//! A secret is one line, `gpuvine-secret-1 <base64 of 32 bytes>`. A file that is empty, damaged or
//! owned by another user is a fatal error, because gpuvine does not run without credentials.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use data_encoding::BASE64;
use zeroize::Zeroizing;

use super::StoreError;
use crate::best_effort;
use crate::fs::create_private_folder;
use crate::model::shell_command::ShellCommand;

const HEAD: &str = "gpuvine-secret-1 ";

/// The 32 bytes of a secret.
pub type Secret = Zeroizing<[u8; 32]>;

/// Creates a folder that only its owner can access, unless it exists.
///
/// # Errors
/// If it cannot be created.
pub fn make_folder(path: &Path) -> Result<(), StoreError> {
    let made = create_private_folder(path);
    made.map_err(|source| StoreError::File { path: path.to_owned(), source })
}

/// Reads a secret; `None` if there is no such file.
///
/// # Errors
/// If the file is a symbolic link, belongs to another user, can be read by others, or contains no
/// secret.
pub fn read(path: &Path) -> Result<Option<Secret>, StoreError> {
    let fail = |source| StoreError::File { path: path.to_owned(), source };
    let flags = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
    let mut file = match OpenOptions::new().read(true).custom_flags(flags).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(fail(error)),
    };
    let about = file.metadata().map_err(fail)?;
    let (name, uid, mode) = (path.display(), about.uid(), about.mode() & 0o777);
    if uid != rustix::process::geteuid().as_raw() {
        return Err(StoreError::Unusable(format!(
            "{name} belongs to another user (uid {uid}): run gpuvine as that user, or chown the file"
        )));
    }
    if mode & 0o077 != 0 {
        let protect = ShellCommand::new("chmod 600").arg(path);
        return Err(StoreError::Unusable(format!(
            "other users can read {name} (mode {mode:o}): run `{protect}`, and consider who \
             may have read it"
        )));
    }
    let mut text = Zeroizing::new(String::new());
    let read = Read::by_ref(&mut file).take(256).read_to_string(&mut text);
    if about.is_file() && read.is_ok() {
        let bytes =
            text.trim_end().strip_prefix(HEAD).and_then(|body| BASE64.decode(body.as_bytes()).ok());
        if let Some(secret) = bytes.and_then(|bytes| bytes.try_into().ok()) {
            return Ok(Some(Zeroizing::new(secret)));
        }
    }
    Err(StoreError::Unusable(format!(
        "{name} is not a gpuvine secret: it is damaged or empty; restore it from a backup"
    )))
}

/// Writes a new secret. Returns when it is on disk.
///
/// # Errors
/// If the file already exists or cannot be written.
pub fn create(path: &Path, secret: &Secret) -> Result<(), StoreError> {
    let fail = |source| StoreError::File { path: path.to_owned(), source };
    let new = path.with_extension("new");
    // Left over from a crash.
    best_effort::remove_file(&new);
    let text = Zeroizing::new(format!("{HEAD}{}\n", BASE64.encode(&secret[..])));
    let write = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(fail)?;
    // Unlike a rename, a link never replaces an existing file.
    let linked = fs::hard_link(&new, path);
    best_effort::remove_file(&new);
    match linked {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(StoreError::Unusable(format!("{} already exists", path.display())));
        }
        other => other.map_err(fail)?,
    }
    match path.parent() {
        Some(folder) => File::open(folder).and_then(|folder| folder.sync_all()).map_err(fail),
        None => Ok(()),
    }
}
