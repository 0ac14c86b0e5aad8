//! The files that travel with a job: a manifest lists them and names their contents by hash.
//!
//! Manifests come from other machines. [`Manifest::check`] accepts only what can be created in an
//! empty folder without ever leaving it.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use serde::de::{Deserializer, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::cbor;
use super::text::printable_bytes;

/// Most files, folders and links of one job.
pub const ENTRIES_MAX: usize = 250_000;

/// Most bytes of an encoded manifest.
pub const MANIFEST_MAX: u64 = 64 * 1024 * 1024;

/// Longest path and longest name on Linux, in bytes.
const PATH_MAX: usize = 4_095;
const NAME_MAX: usize = 255;

/// Names the content of a file, or a manifest: its BLAKE3 hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileHash(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// The hash and the length of a file.
#[cfg(feature = "daemon")]
pub(crate) fn hash_file(file: impl std::io::Read) -> std::io::Result<(FileHash, u64)> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(file)?;
    Ok((FileHash(hasher.finalize().into()), hasher.count()))
}

impl fmt::Display for FileHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (halves, _) = self.0.as_chunks();
        halves.iter().try_for_each(|half| write!(f, "{:032x}", u128::from_be_bytes(*half)))
    }
}

impl fmt::Debug for FileHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a hash has 64 hexadecimal digits")]
pub struct NotAHash;

impl FromStr for FileHash {
    type Err = NotAHash;

    fn from_str(text: &str) -> Result<Self, NotAHash> {
        let digits = text.as_bytes();
        let is_digit = |digit: &u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
        if digits.len() != 64 || !digits.iter().all(is_digit) {
            return Err(NotAHash);
        }
        let mut hash = [0; 32];
        for (byte, at) in hash.iter_mut().zip((0..).step_by(2)) {
            *byte = u8::from_str_radix(&text[at..at + 2], 16).map_err(|_| NotAHash)?;
        }
        Ok(Self(hash))
    }
}

/// The files of one job, as part of its [`TaskSpec`](super::task::TaskSpec).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobFiles {
    /// Names the manifest.
    pub manifest: FileHash,
    /// The folder in which the command starts, as in the manifest; empty for the topmost one.
    pub folder: ByteBuf,
}

/// All files of a job, ordered by path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The files, folders and links. A folder comes before what is in it.
    #[serde(deserialize_with = "limited")]
    pub entries: Vec<Entry>,
    /// In results: the paths that the task was given and has deleted.
    #[serde(default, deserialize_with = "limited", skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<ByteBuf>,
    /// In results: the files to which the task is still adding, ordered by path. They may extend
    /// an earlier version, but not replace it.
    #[serde(default, deserialize_with = "limited", skip_serializing_if = "Vec::is_empty")]
    pub growing: Vec<ByteBuf>,
}

impl From<Vec<Entry>> for Manifest {
    fn from(entries: Vec<Entry>) -> Self {
        Self { entries, ..Self::default() }
    }
}

/// Decodes a list, but no more than [`ENTRIES_MAX`] items: they take ten times the memory of their
/// bytes.
pub(crate) fn limited<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    struct Items<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("files and directories")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<T>, A::Error> {
            let mut items = Vec::new();
            while let Some(item) = seq.next_element()? {
                if items.len() == ENTRIES_MAX {
                    return Err(A::Error::custom(format!(
                        "it has more than {ENTRIES_MAX} entries"
                    )));
                }
                items.push(item);
            }
            Ok(items)
        }
    }

    from.deserialize_seq(Items(PhantomData))
}

/// One file, folder or link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative, with `/` between names.
    pub path: ByteBuf,
    /// What it is.
    pub kind: Kind,
    /// Its modification time, in nanoseconds since 1970. Earlier versions do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified: Option<i64>,
}

impl Entry {
    /// An entry without a modification time.
    pub fn new(path: impl Into<Vec<u8>>, kind: Kind) -> Self {
        Self { path: path.into().into(), kind, modified: None }
    }
}

/// What an [`Entry`] is. There are no other kinds: devices, sockets and pipes do not travel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A file.
    File {
        /// Names its content.
        hash: FileHash,
        /// Its length in bytes.
        size: u64,
        /// Whether it can be executed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        executable: bool,
        /// Whether only its owner may read it. No other permission of a file travels.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        private: bool,
    },
    /// A folder.
    Folder,
    /// A symbolic link to this path.
    Link(ByteBuf),
}

/// Why a manifest is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The bytes are no manifest, or a far too long one.
    #[error("the list of files cannot be read: {0}")]
    Unreadable(String),
    /// There are too many entries.
    #[error("{0} files and directories are more than the {ENTRIES_MAX} that a job can have")]
    TooMany(usize),
    /// A path is absolute, leaves the folder, or cannot exist.
    #[error("`{0}` is not a path inside of the directory")]
    Path(String),
    /// Entries are in the wrong order, or one is there twice.
    #[error("`{0}` is there twice or in the wrong place")]
    Order(String),
    /// The folder of an entry is missing, or it is no folder.
    #[error("the directory of `{0}` is missing")]
    NoFolder(String),
    /// A link leads out of the folder.
    #[error("the link `{0}` leads out of the directory")]
    Link(String),
    /// The sizes are too large to be true.
    #[error("the files have more bytes than any disk")]
    Size,
}

impl Manifest {
    /// Decodes and checks a manifest from another machine. A long one takes about a second.
    ///
    /// # Errors
    /// If the bytes are no manifest, or [`Self::check`] refuses it.
    pub fn read(bytes: &[u8]) -> Result<Self, ManifestError> {
        let decoded: Result<Self, cbor::Error> = cbor::decode(bytes);
        let manifest = decoded.map_err(|error| match error {
            cbor::Error::Semantic(_, why) => ManifestError::Unreadable(why),
            _ => ManifestError::Unreadable("it is damaged".into()),
        })?;
        manifest.check()?;
        Ok(manifest)
    }

    /// Checks a manifest from another machine.
    ///
    /// # Errors
    /// If it does not describe files that can be created in an empty folder without leaving it.
    pub fn check(&self) -> Result<(), ManifestError> {
        if self.entries.len() > ENTRIES_MAX {
            return Err(ManifestError::TooMany(self.entries.len()));
        }
        if let Some(path) = self.removed.iter().find(|path| !is_path(path)) {
            return Err(ManifestError::Path(shown(path)));
        }
        let (mut folders, mut before) = (BTreeSet::new(), None);
        let (mut bytes, mut folder) = (0_u64, &b""[..]);
        for Entry { path, kind, .. } in &self.entries {
            let path = path.as_slice();
            if !is_path(path) {
                return Err(ManifestError::Path(shown(path)));
            }
            if before.replace(path).is_some_and(|before| before >= path) {
                return Err(ManifestError::Order(shown(path)));
            }
            let (parent, _) = split(path);
            let is_another = std::mem::replace(&mut folder, parent) != parent;
            if is_another && !parent.is_empty() && !folders.contains(parent) {
                return Err(ManifestError::NoFolder(shown(path)));
            }
            match kind {
                Kind::File { size, .. } => {
                    bytes = bytes.checked_add(*size).ok_or(ManifestError::Size)?;
                }
                Kind::Folder => _ = folders.insert(path),
                Kind::Link(to) if !stays_inside(path, to) => {
                    return Err(ManifestError::Link(shown(path)));
                }
                Kind::Link(_) => {}
            }
        }
        Ok(())
    }

    /// The entry with this path.
    pub fn find(&self, path: &[u8]) -> Option<&Entry> {
        let found = self.entries.binary_search_by(|entry| entry.path.as_slice().cmp(path));
        self.entries.get(found.ok()?)
    }

    /// The entries that another manifest does not have like this, with their indexes.
    pub fn changed_since<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (u32, &'a Entry)> {
        let mut others = other.entries.iter().peekable();
        (0..).zip(&self.entries).filter(move |(_, entry)| {
            while others.next_if(|other| other.path < entry.path).is_some() {}
            others.next_if_eq(entry).is_none()
        })
    }

    /// Some of its entries, and the folders that they are in.
    #[cfg(feature = "daemon")]
    pub(crate) fn with_folders<'a>(&self, some: impl Iterator<Item = &'a Entry>) -> Vec<Entry> {
        let paths: BTreeSet<&[u8]> = some.flat_map(|entry| ancestors(&entry.path)).collect();
        let entry =
            |path| self.find(path).cloned().unwrap_or_else(|| Entry::new(path, Kind::Folder));
        paths.into_iter().map(entry).collect()
    }

    /// Whether this is the topmost folder or one in the manifest.
    pub fn has_folder(&self, path: &[u8]) -> bool {
        path.is_empty() || self.find(path).is_some_and(|entry| entry.kind == Kind::Folder)
    }

    /// The path of an entry, for people. Empty if there is no such entry.
    pub fn shown(&self, index: u32) -> String {
        let path = self.entries.get(index as usize).map(|entry| entry.path.as_slice());
        printable_bytes(path.unwrap_or_default())
    }

    /// The hash and the size of an entry's content, if it is a file.
    pub fn content(&self, index: u32) -> Option<(FileHash, u64)> {
        self.entries.get(index as usize)?.kind.content()
    }

    /// Bytes of all files.
    pub fn bytes(&self) -> u64 {
        let sizes = self.entries.iter().filter_map(|entry| Some(entry.kind.content()?.1));
        sizes.fold(0, u64::saturating_add)
    }
}

impl Kind {
    /// The hash and the size of its content, if it is a file.
    pub const fn content(&self) -> Option<(FileHash, u64)> {
        match self {
            Self::File { hash, size, .. } => Some((*hash, *size)),
            Self::Folder | Self::Link(_) => None,
        }
    }
}

/// The path of the folder with this entry, which is empty for the topmost one, and its name there.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    slash.map_or((&[], path), |at| (&path[..at], &path[at + 1..]))
}

/// Where Python stores compiled modules.
#[cfg(feature = "daemon")]
pub(crate) const BYTECODE: &str = "__pycache__";

/// What SQLite adds to the name of a database for the files beside it.
#[cfg(feature = "daemon")]
pub(crate) mod side_file {
    pub(crate) const JOURNAL: &str = "-journal";
    pub(crate) const WAL_INDEX: &str = "-shm";
    pub(crate) const WAL: &str = "-wal";
}

/// A database with the wrong one of these files is corrupt.
#[cfg(feature = "daemon")]
pub(crate) const SIDE_FILES: [&str; 3] = [side_file::JOURNAL, side_file::WAL_INDEX, side_file::WAL];

/// The path of the database to which a file with this path would belong.
#[cfg(feature = "daemon")]
pub(crate) fn database_of(path: &[u8]) -> Option<&[u8]> {
    SIDE_FILES.iter().find_map(|end| path.strip_suffix(end.as_bytes()))
}

/// A path and the folders that it is in, without the topmost one.
#[cfg(feature = "daemon")]
pub(crate) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(path), |it| Some(split(it).0)).take_while(|it| !it.is_empty())
}

/// The path of what has this name in a folder, which may be the topmost one.
pub fn join(folder: &[u8], name: &[u8]) -> Vec<u8> {
    if folder.is_empty() { name.to_vec() } else { [folder, name].join(&b'/') }
}

/// Whether a path is this folder, or in it. An empty folder is the topmost one.
pub(crate) fn is_in_or_at(path: &[u8], folder: &[u8]) -> bool {
    match path.strip_prefix(folder) {
        Some(rest) => folder.is_empty() || rest.is_empty() || rest.starts_with(b"/"),
        None => false,
    }
}

/// Whether a path is relative, and stays in its folder.
pub(crate) fn is_path(path: &[u8]) -> bool {
    path.len() <= PATH_MAX && path.split(|byte| *byte == b'/').all(is_name)
}

fn is_name(name: &[u8]) -> bool {
    let is_special = matches!(name, b"" | b"." | b"..");
    !is_special && name.len() <= NAME_MAX && !name.contains(&0)
}

/// Whether a link with this path and target leads to a path in the same folder.
///
/// `..` may only come first. After a name it would depend on whether that is a link, too.
pub fn stays_inside(path: &[u8], to: &[u8]) -> bool {
    let depth = path.iter().filter(|byte| **byte == b'/').count();
    let mut names = to.split(|byte| *byte == b'/').skip_while(|name| *name == b"..");
    let up = to.split(|byte| *byte == b'/').take_while(|name| *name == b"..").count();
    let is_here = to == b".";
    up <= depth && to.len() <= PATH_MAX && (is_here || names.all(is_name))
}

/// The target of a link, written so that the link also works if its folder is on another machine:
/// `./x/` becomes `x`, and an absolute path in that folder a relative one. `root` is the path of
/// the folder, and `path` that of the link in it. `None` if the link leads out of it.
pub fn portable_link(root: &[u8], path: &[u8], to: &[u8]) -> Option<Vec<u8>> {
    let names = |path| {
        let names = <[u8]>::split(path, |byte| *byte == b'/');
        names.filter(|name| !matches!(*name, b"" | b".")).collect::<Vec<_>>()
    };
    let mut to_names = names(to);
    if to.starts_with(b"/") {
        let (root, above) = (names(root), names(split(path).0));
        let inside = to_names.strip_prefix(root.as_slice()).filter(|_| !root.is_empty())?;
        let shared = inside.iter().zip(&above).take_while(|(one, other)| one == other).count();
        let up = std::iter::repeat_n(&b".."[..], above.len() - shared);
        to_names = up.chain(inside[shared..].iter().copied()).collect();
    }
    let portable = if to_names.is_empty() { b".".to_vec() } else { to_names.join(&b'/') };
    (!to.is_empty() && stays_inside(path, &portable)).then_some(portable)
}

fn shown(path: &[u8]) -> String {
    printable_bytes(&path[..path.len().min(200)])
}

/// The name of the file with which a submitter proves that a node sees its directory. A node looks
/// only for such names, so members cannot ask it about other files.
#[cfg(feature = "daemon")]
pub(crate) fn proof_name(token: u64) -> String {
    format!(".gpuvine-{token}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::cbor::{decode, encode};

    fn entry(path: impl AsRef<[u8]>, kind: Kind) -> Entry {
        Entry::new(path.as_ref(), kind)
    }

    fn file(path: impl AsRef<[u8]>) -> Entry {
        let hash = FileHash([7; 32]);
        entry(path, Kind::File { hash, size: 1, executable: false, private: false })
    }

    fn link(path: &str, to: &str) -> Entry {
        entry(path, Kind::Link(to.as_bytes().to_vec().into()))
    }

    fn check(entries: Vec<Entry>) -> Result<(), ManifestError> {
        Manifest::from(entries).check()
    }

    #[test]
    fn only_paths_inside_of_the_folder_are_accepted() {
        let (long, deep) = ("x".repeat(NAME_MAX + 1), "x/".repeat(PATH_MAX));
        let bad = ["", "/", "/etc/x", "../../etc/x", "..", ".", "a/../x", "a//x", "a/./x", "a/"];
        for path in bad.into_iter().chain(["a/x\0", &long, &deep]) {
            let refused = check(vec![entry("a", Kind::Folder), file(path)]);
            assert!(matches!(refused, Err(ManifestError::Path(_))), "{path:?}: {refused:?}");
        }
        // Names that are special elsewhere are names like any other.
        assert_eq!(check(vec![file("...\\x"), file("C:\\x"), file(b"\xff\n")]), Ok(()));
    }

    #[test]
    fn each_entry_is_there_once_and_in_a_real_folder() {
        assert_eq!(check(vec![file("a"), file("a")]), Err(ManifestError::Order("a".into())));
        assert_eq!(check(vec![file("b"), file("a")]), Err(ManifestError::Order("a".into())));
        let through = |first| check(vec![first, file("a/x")]);
        let missing = Err(ManifestError::NoFolder("a/x".into()));
        assert_eq!(through(file("a")), missing);
        assert_eq!(through(link("a", "b")), missing);
        assert_eq!(through(entry("a", Kind::Folder)), Ok(()));
    }

    #[test]
    fn links_that_lead_out_are_refused() {
        let folders = || vec![entry("a", Kind::Folder), entry("a/b", Kind::Folder)];
        let all = |to: &str| check(folders().into_iter().chain([link("a/b/l", to)]).collect());
        for to in ["x", "../x", "../../x", "..", "../..", "."] {
            assert_eq!(all(to), Ok(()), "{to}");
        }
        for to in ["/etc/passwd", "../../../x", "x/../../../..", "x/..", "", "x//y", "./x", "x\0"] {
            assert_eq!(all(to), Err(ManifestError::Link("a/b/l".into())), "{to}");
        }
    }

    #[test]
    fn links_within_a_folder_work_wherever_it_is() {
        let link = |to: &str| {
            let link = portable_link(b"/home/ada/x", b"runs/1/l", to.as_bytes());
            link.map(|to| String::from_utf8(to).unwrap())
        };
        for (to, expected) in [
            ("a", "a"),
            ("./a//b/", "a/b"),
            ("./", "."),
            ("../../a", "../../a"),
            ("/home/ada/x/runs/1/a", "a"),
            ("/home/ada/x/./runs/2/", "../2"),
            ("/home/ada/x/runs/1", "."),
            ("/home/ada/x", "../.."),
        ] {
            assert_eq!(link(to).as_deref(), Some(expected), "{to}");
            assert!(stays_inside(b"runs/1/l", expected.as_bytes()));
        }
        for to in ["", "/", "/home/ada/xy", "/home/ada/x/../y", "../../../a", "a/../..", "/etc"] {
            assert_eq!(link(to), None, "{to}");
        }
        assert_eq!(portable_link(b"/", b"l", b"/etc"), None);
    }

    #[test]
    fn sizes_and_numbers_have_limits() {
        let huge = |path: &str| {
            let hash = FileHash([0; 32]);
            entry(path, Kind::File { hash, size: u64::MAX, executable: true, private: true })
        };
        assert_eq!(check(vec![huge("a"), huge("b")]), Err(ManifestError::Size));
        let many: Vec<Entry> = (0..=ENTRIES_MAX).map(|n| file(format!("{n:09}"))).collect();
        assert_eq!(check(many), Err(ManifestError::TooMany(ENTRIES_MAX + 1)));
    }

    /// Before the fix, a manifest with millions of entries was decoded to its end.
    #[test]
    fn decoding_stops_at_the_limit() {
        let entries = (0..=ENTRIES_MAX).map(|n| entry(n.to_string(), Kind::Folder));
        let mut bytes = encode(&Manifest::from(entries.collect::<Vec<_>>()));
        // The number of entries is behind the name of the field.
        let at = 1 + encode(&"entries").len();
        assert_eq!(bytes[at], 0x9a);
        bytes[at + 1] = 1;
        let read = Manifest::read(&bytes);
        let expected = format!("it has more than {ENTRIES_MAX} entries");
        assert_eq!(read, Err(ManifestError::Unreadable(expected)));
        assert!(matches!(Manifest::read(b"junk"), Err(ManifestError::Unreadable(_))));
    }

    #[test]
    fn a_hash_is_text_and_back() {
        let hash = FileHash(std::array::from_fn(|at| at as u8 * 8));
        assert_eq!(hash.to_string().parse(), Ok(hash));
        for bad in ["", "zz", &"+1".repeat(32), &"é".repeat(32), &"AB".repeat(32)] {
            assert_eq!(bad.parse::<FileHash>(), Err(NotAHash));
        }
    }

    /// The folder to which a link leads from `path`, if every name on the way may be a link, too.
    fn resolve(manifest: &Manifest, path: &[u8], steps: &mut u32) -> Option<Vec<Vec<u8>>> {
        let mut at: Vec<Vec<u8>> = Vec::new();
        for name in path.split(|byte| *byte == b'/') {
            *steps = steps.checked_sub(1)?;
            match name {
                b".." => _ = at.pop().expect("it left the folder"),
                b"." => {}
                name => {
                    let folder = at.clone();
                    at.push(name.to_vec());
                    if let Some(Kind::Link(to)) = manifest.find(&at.join(&b'/')).map(|it| &it.kind)
                    {
                        let path = folder.iter().map(Vec::as_slice).chain([to.as_slice()]);
                        let path = path.collect::<Vec<_>>().join(&b'/');
                        at = resolve(manifest, &path, steps)?;
                    }
                }
            }
        }
        Some(at)
    }

    fn any_entry() -> impl Strategy<Value = Entry> {
        let path = "[ab./]{1,5}".prop_map(|path| path.into_bytes());
        let to = "[ab./]{1,6}".prop_map(|to| Kind::Link(to.into_bytes().into()));
        (path, prop_oneof![Just(Kind::Folder), Just(file("").kind), to])
            .prop_map(|(path, kind)| entry(path, kind))
    }

    proptest! {
        #[test]
        fn no_link_of_an_accepted_manifest_leads_out(
            entries in proptest::collection::vec(any_entry(), 0..8)
        ) {
            let mut entries = entries;
            entries.sort_by(|a, b| a.path.cmp(&b.path));
            entries.dedup_by(|a, b| a.path == b.path);
            // So that more than the empty manifest is accepted.
            let mut kept = Manifest::default();
            for entry in entries {
                kept.entries.push(entry);
                if kept.check().is_err() {
                    kept.entries.pop();
                }
            }
            for entry in &kept.entries {
                resolve(&kept, &entry.path, &mut 100);
            }
            let back: Manifest = decode(&encode(&kept)).unwrap();
            prop_assert_eq!(back, kept);
        }

        #[test]
        fn junk_is_no_manifest(junk in proptest::collection::vec(any::<u8>(), 0..300)) {
            if let Ok(manifest) = decode::<Manifest>(&junk) {
                let _ = manifest.check();
            }
        }
    }
}
