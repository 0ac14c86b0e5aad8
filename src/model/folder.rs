//! What a user's client and the node of a task say to each other about the files in the task's
//! folder.
//!
//! The home of the job opens the stream and sends [`FolderOf`] to prove itself. Then it passes on
//! what both sides say. All paths are relative to the folder in which the task has started, and
//! may begin with `..` up to the topmost folder of its project.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::cbor::is_default;
use super::files::FileHash;
use super::results::Wanted;
use super::task::TaskId;
use super::time::WallTime;

/// Most files that are listed at once, so that they fit into one message.
pub const LISTED_MAX: usize = 5_000;

/// Most patterns of one request.
pub const PATTERNS_MAX: usize = 64;

/// First message, from the home: the task whose folder is meant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderOf {
    /// The task.
    pub task: TaskId,
    /// See [`TaskHome::secret`](super::replica::TaskHome::secret).
    pub secret: u64,
    /// The index of an element of an array, which may have a folder of its own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub element: Option<u32>,
}

/// From a client to the node of a task. One for each stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToFolder {
    /// What is in this folder? [`FromFolder::Listed`] answers.
    List(ByteBuf),
    /// Send these files. After [`FromFolder::Found`], the client asks for them with the messages of
    /// [`transfer`](super::transfer).
    Get(Wanted),
    /// Take files. After [`FromFolder::Ready`], the node asks for them with the messages of
    /// [`transfer`](super::transfer).
    Put {
        /// Names the manifest of the files.
        manifest: FileHash,
        /// The folder for them, or the new name if there is only one.
        to: ByteBuf,
    },
    /// What has the task written? [`FromFolder::Written`] answers. Earlier versions close the
    /// stream.
    Written,
}

/// From the node of a task to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromFolder {
    /// Answers [`ToFolder::List`].
    Listed {
        /// At most [`LISTED_MAX`], ordered by name.
        entries: Vec<Listed>,
        /// Whether there are more.
        is_cut: bool,
    },
    /// The node still reads the files, of which so many bytes are left. Repeated every few seconds.
    Reading(u64),
    /// Answers [`ToFolder::Get`].
    Found {
        /// Names their manifest. `None` if there are no files.
        manifest: Option<FileHash>,
        /// Files that cannot be sent, and why. Only the first ones.
        left_out: Vec<(ByteBuf, String)>,
    },
    /// Answers [`ToFolder::Put`].
    Ready,
    /// The request cannot be answered.
    Refused {
        /// Why, for the user.
        why: String,
    },
    /// Answers [`ToFolder::Written`] with the first few paths.
    Written(Vec<ByteBuf>),
}

/// What is in a folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Its name.
    pub name: ByteBuf,
    /// What it is.
    pub kind: ListedKind,
    /// Bytes of a file.
    pub size: u64,
    /// When it was changed.
    pub modified: WallTime,
}

/// What a [`Listed`] entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListedKind {
    /// A file.
    File,
    /// A folder.
    Folder,
    /// A symbolic link.
    Link,
    /// A device, a socket or a pipe.
    #[serde(other)]
    Other,
}

/// The path that `path` means for somebody in the folder `start`, from the topmost folder on.
/// `None` if it is absolute, leaves that folder, or cannot exist.
pub fn resolve(start: &[u8], path: &[u8]) -> Option<Vec<u8>> {
    if path.starts_with(b"/") || path.contains(&0) {
        return None;
    }
    let names = |path| <[u8]>::split(path, |byte| *byte == b'/').filter(|name| !name.is_empty());
    let mut at: Vec<&[u8]> = names(start).collect();
    for name in names(path) {
        match name {
            b"." => {}
            b".." => _ = at.pop()?,
            name => at.push(name),
        }
    }
    Some(at.join(&b'/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leaves_the_topmost_folder() {
        let resolve = |path: &str| {
            resolve(b"src/in", path.as_bytes()).map(|path| String::from_utf8(path).unwrap())
        };
        for (path, found) in [
            ("", "src/in"),
            (".", "src/in"),
            ("./a//b/", "src/in/a/b"),
            ("../x", "src/x"),
            ("../..", ""),
            ("a/../../../lib", "lib"),
        ] {
            assert_eq!(resolve(path).as_deref(), Some(found), "{path}");
        }
        for path in ["/", "/etc/passwd", "../../..", "a/../../../../x", "x\0"] {
            assert_eq!(resolve(path), None, "{path}");
        }
    }
}
