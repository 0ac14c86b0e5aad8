//! What every Python environment of a job gets besides its packages: a pip that installs into it,
//! a hint after a failed import, and `python/launch.py`. A job without a list gets such an
//! environment on top of the node's Python.
//!
//! This writes a few small files and starts no program. `python/startup.py` does the rest on
//! demand.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_bytes::ByteBuf;

use super::node;
use crate::model::compat::variables::PROJECT_DIR;
use crate::model::text::printable;
use crate::runtime::environment::install_options;
use crate::runtime::os::programs::{find_first, find_program};
use crate::runtime::storage::task_folders::remove;

const STARTUP: &str = include_str!("python/startup.py");

/// Python runs the lines of a `.pth` file that begin with `import` when it starts.
const LOAD: &str = "import sys; sys.version_info >= (3, 7) and \
    (__import__('_gpuvine_job'), __import__('_gpuvine_launch'))\n";

/// The names and the contents of the modules that adapt a Python process to its job.
const LAUNCH: (&str, &str) = ("_gpuvine_launch.py", include_str!("python/launch.py"));
const CUSTOMIZE: (&str, &str) = ("sitecustomize.py", include_str!("python/sitecustomize.py"));

/// The folder with those two modules, in the private folder of a task.
const FOR_ANY_PYTHON: &str = ".gpuvine-launch";

/// The environment of a job without a list, in the private folder of its task. Its name begins like
/// those of files that never travel.
const OF_NODE: &str = ".gpuvine-python";

/// What commands contain that may run Python, themselves or as a script.
const SIGNS: [&str; 3] = ["python", ".py", ".sh"];

/// Programs that install Python packages, or run the commands in a file.
const PROGRAMS: [&str; 5] = ["just", "make", "pip", "pip3", "uv"];

/// The script `activate` of an environment that has none. It is active from the start.
pub(super) const ACTIVATE: &str = "deactivate() { :; }\n";

/// A virtual environment, or one of conda.
pub(super) struct Python<'a> {
    pub(super) prefix: &'a Path,
    /// A folder that follows the environment's own programs in `PATH`.
    pub(super) tools: &'a Path,
    /// Where pip is unpacked if the node's Python lacks it.
    pub(super) cache: &'a Path,
}

impl Python<'_> {
    /// `advice` follows the name of a missing module.
    pub(super) fn equip(&self, advice: &str) -> io::Result<()> {
        // A conda environment may have no Python.
        let Some(site) = site_packages(self.prefix) else { return Ok(()) };
        let python = site.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
        let program = self.prefix.join("bin/python3").to_string_lossy().into_owned();
        let program = shlex::try_quote(&program).map_err(io::Error::other)?;
        fs::create_dir_all(self.tools)?;
        let activate = self.prefix.join("bin/activate");
        if !activate.exists() {
            fs::write(activate, ACTIVATE)?;
        }
        for name in ["pip", "pip3", &python.replace("python", "pip")] {
            let file = self.tools.join(name);
            fs::write(&file, format!("#!/bin/sh\nexec {program} -m pip \"$@\"\n"))?;
            fs::set_permissions(file, fs::Permissions::from_mode(0o755))?;
        }
        // A string of JSON is one of Python, too.
        let advice = serde_json::Value::from(printable(advice));
        let cache = serde_json::Value::from(self.cache.to_string_lossy());
        let code = format!("{STARTUP}\n\nstart({advice}, {cache})\n");
        write_module(&site, ("_gpuvine_job.py", &code))?;
        write_module(&site, LAUNCH)?;
        fs::write(site.join("_gpuvine_job.pth"), LOAD)
    }
}

fn write_module(folder: &Path, (name, code): (&str, &str)) -> io::Result<()> {
    let module = folder.join(name);
    // With a new time, Python would compile it again.
    let is_there = fs::read(&module).is_ok_and(|known| known == code.as_bytes());
    if is_there { Ok(()) } else { fs::write(module, code) }
}

/// Creates a folder that adapts every Python that has it in `PYTHONPATH`, such as that of an image
/// or of a conda environment of the node. `work` is the private folder of the task.
pub(super) fn folder_for_any_python(work: &Path) -> io::Result<PathBuf> {
    let folder = work.join(FOR_ANY_PYTHON);
    fs::create_dir_all(&folder)?;
    write_module(&folder, LAUNCH)?;
    write_module(&folder, CUSTOMIZE)?;
    Ok(folder)
}

/// Adds a folder to the end of a command's `PYTHONPATH`.
pub(super) fn add_to_path(command: &mut Command, folder: &Path) {
    const NAME: &str = "PYTHONPATH";

    let of_command = command.get_envs().find(|(name, _)| *name == NAME);
    let of_command = of_command.and_then(|(_, value)| value).map(OsStr::to_owned);
    let before = of_command.or_else(|| std::env::var_os(NAME)).filter(|path| !path.is_empty());
    let folders: Vec<OsString> = before.into_iter().chain([folder.into()]).collect();
    command.env(NAME, folders.join(":".as_ref()));
}

/// The folder with the packages of an environment.
pub(crate) fn site_packages(prefix: &Path) -> Option<PathBuf> {
    let folders = fs::read_dir(prefix.join("lib")).ok()?.flatten();
    // Conda has a link `python3.1` to `python3.11`.
    let folders = folders.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let folders = folders.filter(|entry| entry.file_name().to_string_lossy().starts_with("py"));
    folders.map(|entry| entry.path().join("site-packages")).find(|site| site.is_dir())
}

/// Whether a command without a list may use Python, also in a line for a shell or in a script.
pub(super) fn may_be_used(command: &[ByteBuf]) -> bool {
    let is_sign = |word: &ByteBuf| {
        let word = String::from_utf8_lossy(word);
        SIGNS.iter().any(|sign| word.contains(sign))
            || word.split(|c: char| !c.is_alphanumeric()).any(|word| PROGRAMS.contains(&word))
    };
    command.first().is_some_and(|program| program.starts_with(b"./")) || command.iter().any(is_sign)
}

/// The command that runs `line` with the node's Python, but installs packages only for this task.
/// `work` is the private folder of the task, and `uv` a search path with copies of uv.
pub(super) fn of_node(work: &Path, uv: &OsStr, line: &[OsString]) -> io::Result<Command> {
    let (program, arguments) = line.split_first().ok_or_else(|| io::Error::other("it is empty"))?;
    let mut folder = work.to_owned();
    folder.extend(std::env::var_os("GPUVINE_ARRAY_INDEX"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    // If that fails, for example on a full disk, the command may still work.
    let path = cover(&folder.join(OF_NODE), &path, uv).ok().flatten().unwrap_or(path);
    let (name, file) = find_first(program, &path);
    let mut command = Command::new(file.as_deref().unwrap_or_else(|| name.as_ref()));
    command.arg0(name).args(arguments).env("PATH", &path);
    Ok(command)
}

/// Creates a virtual environment that also has the packages of the first Python in the search path.
/// Returns the new search path, or `None` if that Python is in an environment that the user chose.
fn cover(prefix: &Path, path: &OsStr, uv: &OsStr) -> io::Result<Option<OsString>> {
    let Some(found) = find_program("python3".as_ref(), path) else { return Ok(None) };
    let root = found.ancestors().nth(2).unwrap_or(&found);
    let python = found.canonicalize()?;
    // Only this name tells the version. Anything else is a wrapper, as with pyenv.
    let name = python.file_name().and_then(|name| name.to_str());
    let Some(name) = name.filter(|name| name.starts_with("python3.")) else { return Ok(None) };
    if ["pyvenv.cfg", "conda-meta"].iter().any(|sign| root.join(sign).exists()) {
        return Ok(None);
    }
    // An earlier element of the array may have left it.
    remove(prefix)?;
    let bin = prefix.join("bin");
    fs::create_dir_all(prefix.join("lib").join(name).join("site-packages"))?;
    fs::create_dir(&bin)?;
    symlink("lib", prefix.join("lib64"))?;
    let other = find_program("python".as_ref(), path).and_then(|it| it.canonicalize().ok());
    let is_same = other.is_none_or(|other| other == python);
    for link in [name, "python3"].into_iter().chain(is_same.then_some("python")) {
        symlink(&python, bin.join(link))?;
    }
    if let Some(uv) = std::env::split_paths(uv).find(|file| file.is_absolute()) {
        symlink(uv, bin.join("uv"))?;
    }
    let home = python.parent().unwrap_or(&python).display();
    let settings = format!("home = {home}\ninclude-system-site-packages = true\n");
    fs::write(prefix.join("pyvenv.cfg"), settings)?;
    let advice = format!(
        "in the Python of {}, and the job uses no list of packages: add its package to a \
         requirements.txt, or name a list with --deps FILE",
        node()
    );
    Python { prefix, tools: &bin, cache: prefix }.equip(&advice)?;
    stand_in(prefix, &bin)?;
    Ok(std::env::join_paths([bin].into_iter().chain(std::env::split_paths(path))).ok())
}

/// Shows an environment where the user has theirs, for scripts that activate or call it there. It
/// is a folder of links, because `python -m venv` refuses a link.
pub(super) fn stand_in(prefix: &Path, tools: &Path) -> io::Result<()> {
    let Some((project, at)) = std::env::var_os(PROJECT_DIR).zip(install_options().venv) else {
        return Ok(());
    };
    let place = Path::new(&project).join(OsStr::from_bytes(&at));
    // An earlier element of the array may have had another environment.
    if place.join("lib").is_symlink() {
        remove(&place)?;
    }
    if fs::create_dir(&place).is_err() {
        return Ok(());
    }
    fs::create_dir(place.join("bin"))?;
    for program in
        fs::read_dir(prefix.join("bin"))?.chain(fs::read_dir(tools).into_iter().flatten()).flatten()
    {
        let link = place.join("bin").join(program.file_name());
        // The first program with a name counts. `python -m venv` would rewrite `activate`.
        let is_script =
            program.file_name().to_string_lossy().to_lowercase().starts_with("activate");
        let _ = if is_script {
            fs::copy(program.path(), link).map(drop)
        } else {
            symlink(program.path(), link)
        };
    }
    // A conda environment has no such file.
    let _ = fs::copy(prefix.join("pyvenv.cfg"), place.join("pyvenv.cfg"));
    symlink(prefix.join("lib"), place.join("lib"))
}
