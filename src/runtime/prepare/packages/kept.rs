//! Keeps the environment of a job for the next job of its user with the same list.
//!
//! A new environment is quick to link, but Python then compiles every module that it imports
//! again, which takes longer than the import. One job at a time uses a kept environment, so a job
//! may change it. The next job then finds that out and makes a new one.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{Format, links, requirements};
use crate::clock;

use crate::model::cbor;
use crate::model::files::BYTECODE;
use crate::model::time::{Duration, WallTime};
use crate::model::user_environment::{PackageSource, UserEnvironment};
use crate::runtime::prepare::places::KEPT_FOR;

/// Files beside a list, or in a folder above it, that change what is installed.
const SETTINGS: [&str; 5] =
    [".python-version", "pyproject.toml", "setup.cfg", "setup.py", "uv.toml"];

/// How the names of the variables begin that do so.
const VARIABLES: [&str; 5] = ["CONDA", "MAMBA", "PATH", "PIP_", "UV_"];

/// How the names of those end that name files with more to obey.
const OF_FILES: [&str; 3] = ["_CONFIG_FILE", "_CONSTRAINT", "_OVERRIDE"];

/// Words of a conda list that name other files.
const OF_OTHER_FILES: [&str; 6] = ["-e ", "-r ", "-c ", "--", "./", "file:"];

/// Signs of a package that may have other code under the same version. An installer would leave
/// the one that is installed.
const MOVING: [&str; 6] = ["git+", "git =", "-f ", "find-links", "${", "/archive/"];

/// The environments that a list can use.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Key {
    /// The same for all jobs that need the same packages.
    pub(super) name: String,
    /// Whether the name says everything. Otherwise the installer updates a kept environment: the
    /// list has folders or files of the project.
    pub(super) is_complete: bool,
}

impl Key {
    /// `None` if the installer cannot update an environment of this list.
    pub(super) fn of(list: &Path, installer: &Path) -> Option<Self> {
        let text = || Some(String::from_utf8_lossy(&fs::read(list).ok()?).into_owned());
        let (wanted, is_complete) = match Format::of(list) {
            // The rest of a script changes with each run.
            Format::Script => (links::metadata(&text()?).collect(), false),
            Format::UvLock
            | Format::PoetryLock
            | Format::Pyproject
            | Format::Pipenv
            | Format::Setup => (text()?, false),
            Format::Requirements => requirements::summary(list),
            Format::Conda => (text().filter(|text| !names_other_files(text))?, true),
            Format::Pixi => return None,
        };
        let is_locked = matches!(Format::of(list), Format::UvLock | Format::PoetryLock);
        let counts = |name: &OsStr| {
            VARIABLES.iter().any(|start| name.as_bytes().starts_with(start.as_bytes()))
        };
        let mut variables: Vec<_> = std::env::vars_os().filter(|it| counts(&it.0)).collect();
        variables.sort_unstable();
        let path = std::path::absolute(list).ok()?;
        let settings = path.ancestors().skip(1).flat_map(|it| SETTINGS.map(|name| it.join(name)));
        let settings: Vec<Vec<u8>> = settings.map(|it| fs::read(it).unwrap_or_default()).collect();
        let has_links = !links::folders(list).is_empty()
            || settings.iter().any(|text| String::from_utf8_lossy(text).contains("find-links"));
        if !is_locked && (has_links || MOVING.iter().any(|sign| wanted.contains(sign))) {
            return None;
        }
        let mut hasher = blake3::Hasher::new();
        let mut add = |part: &[u8]| _ = hasher.update(&part.len().to_le_bytes()).update(part);
        add(wanted.as_bytes());
        add(list.as_os_str().as_bytes());
        add(installer.as_os_str().as_bytes());
        settings.iter().for_each(|text| add(text));
        for (name, value) in &variables {
            add(name.as_bytes());
            add(value.as_bytes());
            if OF_FILES.iter().any(|end| name.as_bytes().ends_with(end.as_bytes())) {
                let files = value.to_str()?.split_whitespace();
                files
                    .for_each(|file| add(&fs::read(path.with_file_name(file)).unwrap_or_default()));
            }
        }
        Some(Self { name: hasher.finalize().to_hex()[..24].to_owned(), is_complete })
    }

    /// The key for the same list, if it follows this environment of its user.
    pub(super) fn following(self, wanted: &UserEnvironment) -> Self {
        if *wanted == UserEnvironment::default() {
            return self;
        }
        let hash = blake3::hash(&[self.name.as_bytes(), &cbor::encode(wanted)].concat());
        let instead = wanted.without_list.iter().flat_map(|instead| &instead.direct);
        let mut sources = wanted.direct.iter().chain(instead).map(|package| &package.source);
        let is_complete = self.is_complete && sources.all(PackageSource::is_fixed);
        Self { name: hash.to_hex()[..24].to_owned(), is_complete }
    }
}

/// Whether a conda list installs something from the project, or from a URL through pip.
fn names_other_files(list: &str) -> bool {
    let of_pip = list.split_once("pip:").map_or("", |(_, rest)| rest);
    let items = of_pip.lines().take_while(|line| !line.starts_with(char::is_alphabetic));
    let mut words = items.flat_map(|line| line.split([' ', '[', ']', ',', '"', '\'']));
    OF_OTHER_FILES.iter().any(|it| list.contains(it)) || words.any(requirements::is_place)
}

/// What is in the folders of an environment. Compiled modules do not count.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inventory {
    created: WallTime,
    /// Environments are not flushed, so after another boot their files may be empty.
    boot: String,
    folders: Vec<Folder>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Folder(
    /// Its path in the environment.
    ByteBuf,
    /// A checksum of the names, the inodes and the times of the files in it.
    u64,
);

impl Inventory {
    /// Lists an environment. `before` is its inventory if it was only updated.
    ///
    /// Folders that the update has changed lose their compiled modules. Python would use them for
    /// a new source with the same size that was written in the same second.
    pub(super) fn take(root: &Path, before: Option<&Self>) -> io::Result<Self> {
        let known = before.iter().flat_map(|it| &it.folders);
        let known: HashMap<&[u8], u64> = known.map(|it| (it.0.as_slice(), it.1)).collect();
        let (mut folders, mut rest) = (Vec::new(), vec![b".".to_vec()]);
        while let Some(path) = rest.pop() {
            let at = root.join(OsStr::from_bytes(&path));

            let sum = checksum(&at, |name| rest.push([&path, name.as_bytes()].join(&b'/')))?;
            if known.get(path.as_slice()).is_some_and(|known| *known != sum) {
                match fs::remove_dir_all(at.join(BYTECODE)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            folders.push(Folder(path.into(), sum));
        }
        let created = before.map_or_else(clock::wall, |it| it.created);
        Ok(Self { created, boot: clock::boot(), folders })
    }

    /// The stored inventory of an environment if nothing has changed and it is not too old.
    /// Packages without a fixed version are updated by that.
    pub(super) fn checked(root: &Path, stored: &[u8]) -> Option<Self> {
        let inventory: Self = cbor::decode(stored).ok()?;
        let age = Duration::from_millis(clock::wall().0.checked_sub(inventory.created.0)?);
        if age >= KEPT_FOR || inventory.boot != clock::boot() {
            return None;
        }
        let is_same = |Folder(path, sum): &Folder| {
            checksum(&root.join(OsStr::from_bytes(path)), |_| {}).is_ok_and(|it| it == *sum)
        };
        inventory.folders.iter().all(is_same).then_some(inventory)
    }

    /// How long ago its packages were chosen, for people.
    pub(super) fn age(&self) -> humantime::FormattedDuration {
        let secs = clock::wall().secs().saturating_sub(self.created.secs());
        humantime::format_duration(Duration::from_secs(if secs < 60 {
            secs
        } else {
            secs / 60 * 60
        }))
    }
}

/// See [`Folder`]. Calls `on_folder` with the name of each folder in it.
fn checksum(folder: &Path, mut on_folder: impl FnMut(&OsStr)) -> io::Result<u64> {
    let mut sum = 0_u64;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == BYTECODE {
            continue;
        }
        // A new file often gets the inode of one that was just removed.
        let mut numbers = [entry.ino().cast_signed(), 0, 0];
        if entry.file_type()?.is_dir() {
            on_folder(&name);
        } else {
            let found = entry.metadata()?;
            (numbers[1], numbers[2]) = (found.mtime(), found.mtime_nsec());
        }
        let numbers = numbers.map(i64::to_le_bytes);
        let hash = blake3::hash(&[numbers.as_flattened(), name.as_bytes()].concat());
        let start = hash.as_bytes().first_chunk().map_or(0, |start| u64::from_le_bytes(*start));
        // A sum does not depend on the order of the entries.
        sum = sum.wrapping_add(start);
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_environment_is_changed_by_new_and_replaced_files_but_not_by_compiled_ones() {
        let root = tempfile::tempdir().unwrap();
        let (root, package) = (root.path(), root.path().join("lib/tiny"));
        fs::create_dir_all(&package).unwrap();
        fs::write(package.join("a.py"), "").unwrap();
        let take = || cbor::encode(&Inventory::take(root, None).unwrap());
        let stored = take();
        fs::create_dir(package.join("__pycache__")).unwrap();
        fs::write(package.join("__pycache__/a.pyc"), "").unwrap();
        assert!(Inventory::checked(root, &stored).is_some());
        fs::write(package.join("new"), "patched").unwrap();
        assert!(Inventory::checked(root, &stored).is_none());
        fs::rename(package.join("new"), package.join("a.py")).unwrap();
        assert!(Inventory::checked(root, &stored).is_none());
        let stored = take();
        let file = fs::File::options().write(true).open(package.join("a.py")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(Inventory::checked(root, &stored).is_none(), "the same name and inode");
        let rebooted = Inventory { boot: "other".into(), ..Inventory::take(root, None).unwrap() };
        assert!(Inventory::checked(root, &cbor::encode(&rebooted)).is_none());
        let mut old = Inventory::checked(root, &take()).unwrap();
        old.created.0 -= KEPT_FOR.as_millis() as u64;
        assert!(Inventory::checked(root, &cbor::encode(&old)).is_none());
    }

    #[test]
    fn an_update_removes_the_compiled_modules_of_what_it_has_changed() {
        let root = tempfile::tempdir().unwrap();
        let path = |package: &str, name: &str| root.path().join(package).join(name);
        for package in ["own", "other"] {
            fs::create_dir_all(path(package, BYTECODE)).unwrap();
            fs::write(path(package, "a.py"), "one").unwrap();
        }
        let before = Inventory::take(root.path(), None).unwrap();
        fs::write(path("own", "new"), "two").unwrap();
        fs::rename(path("own", "new"), path("own", "a.py")).unwrap();
        let after = Inventory::take(root.path(), Some(&before)).unwrap();
        assert!(!path("own", BYTECODE).exists() && path("other", BYTECODE).exists());
        assert!(Inventory::checked(root.path(), &cbor::encode(&after)).is_some());
    }

    #[test]
    fn only_what_changes_the_packages_changes_the_key() {
        let root = tempfile::tempdir().unwrap();
        let key = |name: &str, text: &str| {
            fs::write(root.path().join(name), text).unwrap();
            Key::of(&root.path().join(name), "uv".as_ref())
        };
        let script = |package: &str, code: &str| {
            key("a.py", &format!("# /// script\n# dependencies = ['{package}']\n# ///\n{code}"))
        };
        assert_eq!(script("six", "print(1)"), script("six", "print(2)"));
        assert_ne!(script("six", "print(1)"), script("rich", "print(1)"));
        key("more.txt", "six");
        let first = key("a.txt", "-r more.txt").unwrap();
        assert!(first.is_complete);
        key("more.txt", "rich");
        let second = key("a.txt", "-r more.txt").unwrap();
        key(".python-version", "3.12");
        assert!(second != first && second != key("a.txt", "-r more.txt").unwrap());
        for line in ["-e .", ".", "./lib", "a.whl", "a @ https://x/y"] {
            assert!(!key("a.txt", line).unwrap().is_complete, "{line}");
        }
        assert!(key("a.txt", "-i https://x/simple\nsix==1.0 # a/b").unwrap().is_complete);
        for line in ["a @ git+https://x/y", "-fwheels", "a==${V}"] {
            assert_eq!(key("a.txt", line), None, "{line}");
        }
        let conda = |pip: &str| key("a.yml", &format!("dependencies:\n- pip:{pip}\nprefix: /a/b"));
        for pip in ["\n  - -e .", "\n  - .", "\n  - '.[dev]'", "\n  - libs/a", " [six, a.whl]"] {
            assert_eq!(conda(pip), None, "{pip}");
        }
        assert!(conda("\n  - six==1.0").is_some());
        key("uv.toml", "find-links = ['wheels']");
        assert_eq!(key("a.txt", "six"), None);
    }
}
