//! What an environment may have in common with other tasks, and with the cache of its installer.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::{Format, requirements};
use crate::runtime::os::processes::MARK;

/// Signs of a build that leaves files in the project, which only the first task would have.
const BUILDS: [&str; 10] = [
    "cmdclass",
    "ext-modules",
    "ext_modules",
    "hooks.vcs",
    "maturin",
    "mesonpy",
    "poetry.build",
    "scikit_build",
    "version_file",
    "write_to",
];

/// Options of `uv run` that install more, which it must not do in a shared environment.
const EXTRAS: [&str; 5] = ["--all-extras", "--all-groups", "--extra", "--group", "--package"];

/// Most bytes that are searched for those in a file.
const READ_MAX: u64 = 256 * 1024;

/// Larger files stay links to the cache. They are libraries, and most of the bytes of PyTorch.
const COPIED_MAX: u64 = 1024 * 1024;

fn start_of(file: &Path) -> String {
    let mut bytes = Vec::new();
    if file.is_file() {
        let _ = File::open(file).and_then(|it| it.take(READ_MAX).read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Whether the tasks of an array with this command line can share an environment.
pub(super) fn suits_array(list: &Path, line: &[OsString]) -> bool {
    let format = Format::of(list);
    let editable: Vec<PathBuf> = match format {
        Format::Script => Vec::new(),
        Format::Requirements => requirements::editable(list),
        _ => vec![list.with_file_name(".")],
    };
    let mut files = editable
        .iter()
        .flat_map(|it| ["setup.py", "pyproject.toml"].map(|name| start_of(&it.join(name))));
    let scripts =
        line.iter().map(|word| format!("{} {} ", word.display(), start_of(word.as_ref())));
    let scripts: String = scripts.chain([start_of("Makefile".as_ref())]).collect();
    if files.any(|text| BUILDS.iter().any(|sign| text.contains(sign)))
        || scripts.contains("uv ") && EXTRAS.iter().any(|option| scripts.contains(option))
    {
        return false;
    }
    // Without a mount, the path of the project leads through the task's own folder.
    let is_of_task = |path: &Path| {
        std::env::var_os(MARK).is_some_and(|task| path.iter().any(|part| part == task))
    };
    editable.is_empty()
        || format == Format::UvLock
        || std::env::current_dir().is_ok_and(|folder| !is_of_task(&folder))
}

/// Keeps a write into an installed file from reaching the cache, and with it other environments.
/// Small files become copies, and large ones read-only.
pub(super) fn leave_cache(environment: &Path) -> io::Result<()> {
    let mut folders = Vec::from_iter(environment.is_dir().then(|| environment.to_owned()));
    while let Some(folder) = folders.pop() {
        let copy = folder.join(".gpuvine-copy");
        for entry in fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()? {
            let (path, found) = (entry.path(), entry.metadata()?);
            if found.is_dir() {
                folders.push(path);
            } else if !found.is_file() || found.nlink() == 1 {
            } else if found.len() > COPIED_MAX {
                fs::set_permissions(path, Permissions::from_mode(found.mode() & 0o555))?;
            } else {
                fs::copy(&path, &copy)?;
                // Compiled modules name the time of their source.
                File::open(&copy)?.set_modified(found.modified()?)?;
                // A rename over the file would make ext4 write the copy at once.
                fs::remove_file(&path)?;
                fs::rename(&copy, path)?;
            }
        }
    }
    Ok(())
}
