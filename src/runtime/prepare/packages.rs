//! Installs the packages of a job into an environment of the task's own.
//!
//! The environments are in the cache of the job's user, next to the caches of the installers. So
//! these link files instead of copying them. The elements of an array share an environment, and
//! other jobs take over that of an earlier one (`kept.rs`).

mod ahead;
mod build_cache;
mod builds;
mod calls;
mod checkouts;
mod conda;
mod following;
mod format;
mod installers;
mod kept;
mod links;
mod pipenv;
mod poetry;
mod pyproject;
mod requirements;
mod sharing;
mod torch;
mod uv_lock;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use toml::{Table, Value};

pub(super) use self::ahead::download;
use self::build_cache::BuildKind;
pub(crate) use self::conda::conda_name;
use self::format::Format;
use self::installers::Installer;
pub(crate) use self::installers::{
    INSTALLER, UV_MIN, find_installer, find_installer_of_user, installers_of_user,
};
use self::kept::{Inventory, Key};
use super::places::InstallFolder;
use super::{PrepareError, cuda, os, telling};
use crate::model::cbor;
use crate::model::grant::Refusal;
use crate::model::user_environment::UserEnvironment;
use crate::runtime::environment::install_options;
use crate::runtime::os::processes::MARK;
use crate::runtime::protocol::Start;

/// Variables that a task gets besides its own.
type Variables = Vec<(OsString, OsString)>;

/// A file in the place of an array. It says that the environment suits only the task that has
/// installed it.
const NOT_SHARED: &str = "not-shared";

/// The programs that could install the packages, as a search path, if this node can run a task that
/// needs them.
pub(super) fn installer(start: &Start, list: &[u8]) -> Result<OsString, Refusal> {
    Format::of(os(list).as_ref()).installer().candidates(start)
}

/// The variable that tells the installers of conda packages which CUDA the driver has.
pub(crate) const CUDA_FOR_CONDA: &str = "CONDA_OVERRIDE_CUDA";

pub(crate) fn is_for_conda(list: &[u8]) -> bool {
    Format::of(os(list).as_ref()).installer() != Installer::Uv
}

/// The copies of uv that a task without a list could use, as a search path. It may be empty.
pub(super) fn any_uv(start: &Start) -> OsString {
    Installer::Uv.candidates(start).unwrap_or_default()
}

/// One list that is installed into one place.
#[derive(Clone)]
struct Installation<'a> {
    installer: PathBuf,
    cache: &'a Path,
    list: &'a Path,
    /// For the environment, and for files that only the installer needs.
    place: PathBuf,
    /// Whether other tasks use the environment, with their own copies of the project.
    is_shared: bool,
    wanted: &'a UserEnvironment,
    /// Files with versions of that environment: all that count, and those that beat any
    /// requirement.
    constraints: Option<PathBuf>,
    overrides: Option<PathBuf>,
    /// The index of PyTorch from which uv takes torch, if the node has chosen one.
    torch_backend: Option<String>,
    /// Whether builds can import the packages that are installed already.
    builds_see_packages: bool,
    /// The uv that adds Python packages to a conda environment.
    uv_in_conda: Option<PathBuf>,
    builds: BuildKind,
    /// Whether the environment is thrown away, and nothing may be built for it.
    only_downloads: bool,
}

/// Installs the packages that a file lists, unless that was done for an earlier element of the same
/// array. Returns the command that runs the command line `line` with them.
pub(super) fn install(
    candidates: &OsStr,
    cache: &Path,
    list: &Path,
    line: &[OsString],
) -> Result<(Command, InstallFolder), PrepareError> {
    let format = Format::of(list);
    if format == Format::UvLock {
        cuda::check_lock(list)?;
    }
    let wanted = following::read();
    let folders = following::local_sources(&wanted);
    let mut array = std::env::var_os("GPUVINE_ARRAY_ID");
    if array.is_some() && !sharing::suits_array(list, &folders, line) {
        array = None;
    }
    let mut installation = Installation::new(candidates, cache, list, &wanted)?;
    let (place, mut variables) =
        telling(described(list), Some(cache), || installation.choose_place(array))?;
    let prefix = installation.prefix(&variables);
    cuda::check_installed(&prefix, torch::request(list, &wanted))?;
    super::python::stand_in(&prefix, &place.folder.join("bin"))?;
    if installation.is_shared || place.folder.join(uv_lock::EXPORTED).exists() {
        // `uv run` would install the project of this element for all, or lock it for the mirror.
        variables.push(("UV_NO_SYNC".into(), "1".into()));
    }
    let (program, arguments) = line.split_first().ok_or_else(|| io::Error::other("it is empty"))?;
    let mut command = Command::new(program);
    command.args(arguments).envs(variables);
    Ok((command, place))
}

impl<'a> Installation<'a> {
    /// An installation that has no place yet.
    fn new(
        candidates: &OsStr,
        cache: &'a Path,
        list: &'a Path,
        wanted: &'a UserEnvironment,
    ) -> Result<Self, PrepareError> {
        Ok(Self {
            installer: Format::of(list).installer().choose(candidates)?,
            cache,
            list,
            place: PathBuf::new(),
            is_shared: false,
            wanted,
            constraints: None,
            overrides: None,
            torch_backend: None,
            builds_see_packages: false,
            uv_in_conda: None,
            builds: BuildKind::prepare(cache, list, wanted)?,
            only_downloads: false,
        })
    }

    /// Uses the environment of this array if that is possible, or else one for this task alone.
    fn choose_place(
        &mut self,
        array: Option<OsString>,
    ) -> Result<(InstallFolder, Variables), PrepareError> {
        // The elements of an array may get different models of GPUs.
        let name = array
            .map(|array| [array, self.builds.lasting_suffix.clone().into()].join(OsStr::new("")));
        let shared = name.map(|name| InstallFolder::take(self.cache, name)).transpose()?;
        if let Some(place) = shared.filter(|place| !place.folder.join(NOT_SHARED).exists()) {
            self.is_shared = true;
            return self.in_place(place);
        }
        if let Some(key) = Key::of(self.list, &self.installer).map(|key| key.following(self.wanted))
        {
            return self.take_over(&key);
        }
        self.in_place(InstallFolder::take(self.cache, std::env::var_os(MARK).unwrap_or_default())?)
    }

    /// Installs into a place, unless another task has done that.
    fn in_place(
        &mut self,
        mut place: InstallFolder,
    ) -> Result<(InstallFolder, Variables), PrepareError> {
        self.place.clone_from(&place.folder);
        let sources = || sharing::sources(self.list, following::local_sources(self.wanted));
        let before = (self.is_shared && !place.is_ready).then(sources);
        let variables = self.complete(place.is_ready)?;
        if before.is_some_and(|before| before != sources()) {
            fs::write(place.folder.join(NOT_SHARED), "")?;
        }
        place.share()?;
        Ok((place, variables))
    }

    /// Uses the environment of an earlier job, if one is free and unchanged.
    fn take_over(&mut self, key: &Key) -> Result<(InstallFolder, Variables), PrepareError> {
        let name = format!("{}{}", key.name, self.builds.suffix);
        let (mut place, noted) = InstallFolder::take_free(self.cache, &name)?;
        self.place.clone_from(&place.folder);
        // The Python of the node may have been removed.
        let python = self.environment().join("bin/python");
        let kept = Inventory::checked(&place.folder, &noted)
            .filter(|_| (python.exists() || !python.is_symlink()) && !is_refresh());
        let is_open =
            self.list.extension() != Some("lock".as_ref()) && self.wanted.versions.is_empty();
        if is_open && let Some(kept) = &kept {
            super::tell(&format!(
                "the packages of {} were installed {} ago; for newer ones: --refresh",
                self.list.display(),
                kept.age()
            ));
        }
        let is_ready = kept.is_some() && key.is_complete;
        match kept {
            None => place.clear()?,
            // This task may be killed while the installer changes it.
            Some(_) if !is_ready => place.note(&[])?,
            Some(_) => {}
        }
        let variables = self.complete(is_ready)?;
        let inventory = match kept {
            Some(kept) if is_ready => kept,
            kept => Inventory::take(&place.folder, kept.as_ref())?,
        };
        let inventory = cbor::encode(&inventory);
        if !place.is_ready || inventory != noted {
            place.note(&inventory)?;
        }
        place.keep()?;
        Ok((place, variables))
    }

    /// Installs everything unless the place is ready. Returns the variables for the command.
    fn complete(&self, is_ready: bool) -> Result<Variables, PrepareError> {
        let format = Format::of(self.list);
        if !is_ready {
            // uv could otherwise take the wheel that another task with the same path has unpacked.
            let has_links = !links::packages(self.list).is_empty();
            let _unpacking = has_links.then(|| self.lock_folder("links")).transpose()?;
            following::install(self)?;
        }
        let mut variables = self.variables();
        if format.installer() != Installer::Uv {
            variables.extend(conda::activate(self)?);
            if !is_ready {
                self.equip(&self.prefix(&variables))?;
            }
        }
        if format == Format::Conda {
            variables.extend(conda::allow_activation(self)?);
        }
        if !is_ready {
            sharing::leave_cache(&self.environment())?;
        }
        Ok(variables)
    }

    fn install_list(&self) -> Result<(), PrepareError> {
        match Format::of(self.list) {
            Format::Script => self.script(),
            Format::UvLock => uv_lock::install(self),
            Format::Pipenv => pipenv::install(self),
            Format::Setup => self.setup(),
            Format::PoetryLock | Format::Pyproject => pyproject::install(self),
            Format::Conda | Format::Pixi => conda::install(self),
            Format::Requirements => requirements::install(self),
        }
    }

    /// The same installation without the versions of the user's environment.
    fn unconstrained(&self) -> Self {
        Self { constraints: None, overrides: None, ..self.clone() }
    }

    /// The folder of the environment, which pixi chooses by itself.
    fn prefix(&self, variables: &Variables) -> PathBuf {
        let chosen = variables.iter().find(|(name, _)| name == "CONDA_PREFIX");
        chosen.map_or_else(|| self.environment(), |(_, prefix)| prefix.into())
    }

    fn environment(&self) -> PathBuf {
        self.place.join("venv")
    }

    /// The folder with the list.
    fn folder(&self) -> PathBuf {
        Path::new(".").join(self.list.parent().unwrap_or_else(|| "".as_ref()))
    }

    /// Waits until no other task of the user builds a project with this path, and holds off others.
    ///
    /// uv knows a folder by its path and the time at which `setup.py` or `pyproject.toml` was
    /// changed. Copies for tasks that start together can agree in both. Even when asked to build
    /// again, uv accepts a build that is newer than its own start. One task would then lack its
    /// compiled modules, or get the code of the other.
    fn lock_builds(&self) -> io::Result<InstallFolder> {
        self.lock_folder("build")
    }

    /// Takes the lock with this purpose for the path of the list's folder.
    fn lock_folder(&self, purpose: &str) -> io::Result<InstallFolder> {
        let path = blake3::hash(self.folder().canonicalize()?.as_os_str().as_encoded_bytes());
        InstallFolder::take(self.cache, format!("{purpose}-{}", &path.to_hex()[..24]).into())
    }

    fn script(&self) -> Result<(), PrepareError> {
        self.run(self.call(&["--quiet", "sync", "--active"]).arg("--script").arg(self.list))?;
        self.equip(&self.environment())
    }

    /// Whether the list is in a folder below that of the command.
    fn is_below(&self) -> bool {
        self.folder().components().any(|part| matches!(part, Component::Normal(_)))
    }

    fn setup(&self) -> Result<(), PrepareError> {
        self.create(&[])?;
        let _building = self.lock_builds()?;
        self.run(self.pip_install().args(["-e", "."])).map(drop)
    }
}

/// Whether all tasks of an array find their copies of the project at the same path. Without a
/// mount, that path leads through the task's own folder.
fn has_common_path() -> bool {
    let is_of_task = |path: &Path| {
        std::env::var_os(MARK).is_some_and(|task| path.iter().any(|part| part == task))
    };
    std::env::current_dir().is_ok_and(|folder| !is_of_task(&folder))
}

fn is_refresh() -> bool {
    install_options().refreshes
}

/// Reads a TOML file. The error is one line for the user.
fn read_toml(path: &Path) -> Result<Table, String> {
    let name = path.strip_prefix(".").unwrap_or(path).display();
    let text = fs::read_to_string(path).map_err(|error| format!("cannot read {name}: {error}"))?;
    text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        format!("{name}, line {}: {}", before.matches('\n').count() + 1, error.message())
    })
}

/// The items of a TOML array. None if the value is missing or something else.
fn items(array: Option<&Value>) -> &[Value] {
    array.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// A string in a TOML table.
fn text<'a>(table: &'a Value, key: &str) -> Option<&'a str> {
    table.get(key)?.as_str()
}

/// For the user, while what a file lists is installed.
fn described(list: &Path) -> String {
    let text = (Format::of(list) == Format::UvLock).then(|| fs::read_to_string(list).ok());
    let count = text.flatten().map_or_else(String::new, |text| {
        let count = text.lines().filter(|line| *line == "[[package]]").count();
        // One of them is the project.
        match count.saturating_sub(1) {
            1 => ", 1 package".to_owned(),
            count => format!(", {count} packages"),
        }
    });
    format!("{}{count}", following::name_of(list))
}
