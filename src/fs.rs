//! Careful use of file systems, which may hang, fill up, or be changed by a task meanwhile.

pub(crate) mod below;
pub(crate) mod kinds;
pub(crate) mod lane;
pub(crate) mod lexical;
pub(crate) mod logs;
pub(crate) mod permits;
pub(crate) mod read_ahead;
pub(crate) mod space;
pub(crate) mod stamp;
pub(crate) mod walk;
pub(crate) mod writeback;

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

/// Creates a folder and those above it, as far as they are missing, for this user alone.
pub(crate) fn create_private_folder(folder: impl AsRef<Path>) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}
