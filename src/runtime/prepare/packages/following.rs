//! Installs a list with the Python, the versions and the further packages of the user's
//! environment.
//!
//! uv resolves with all those versions as constraints. If it finds no solution, its message names
//! the versions that cannot hold, and it tries again without those. At worst, the job gets its list
//! alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use super::{Format, Installation, builds, conda, torch};
use crate::fs::stamp::UNFINISHED;
use crate::model::compat::variables::PROJECT_DIR;
use crate::model::torch::{is_part_of_build, split_build};
use crate::model::user_environment::{
    DirectPackage, ENVIRONMENT_FILE, PackageSource, UserEnvironment, empty_list, normalized_name,
    split_name,
};
use crate::runtime::prepare::{PrepareError, missing_for_build, tell};

/// Most tries of one step. Each gives up at least one version.
const TRIES: usize = 40;

/// A file beside an environment. It says that the list has failed, so later jobs do not try it.
const WITHOUT_LIST: &str = "without-list";

static NO_ENVIRONMENT: LazyLock<UserEnvironment> = LazyLock::new(UserEnvironment::default);

/// What the job's user has sent. Empty if nothing was sent, or if this version cannot read it.
pub(super) fn read() -> UserEnvironment {
    let text = project().and_then(|root| fs::read(root.join(ENVIRONMENT_FILE)).ok());
    text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

fn project() -> Option<PathBuf> {
    std::env::var_os(PROJECT_DIR).map(PathBuf::from)
}

/// The folders and wheels of the project from which packages are installed besides the list.
pub(super) fn local_sources(wanted: &UserEnvironment) -> Vec<PathBuf> {
    let paths = wanted.direct.iter().filter_map(|package| match &package.source {
        PackageSource::Editable(path) | PackageSource::Path(path) => Some(project()?.join(path)),
        PackageSource::Url(_) => None,
    });
    paths.collect()
}

pub(super) fn install(installation: &Installation<'_>) -> Result<(), PrepareError> {
    let Some(wanted) = &installation.wanted.without_list else { return follow(installation) };
    let mark = installation.place.join(WITHOUT_LIST);
    if !mark.exists() {
        match follow(installation) {
            Err(error) if !error.is_of_node() => drop(error.print()),
            followed => return followed,
        }
        remove_environment(installation)?;
        fs::write(mark, "")?;
    }

    tell(&format!(
        "this node cannot install {}, so the job has the packages of your environment instead",
        installation.list.display()
    ));
    let name = empty_list(Format::of(installation.list) == Format::Conda);
    let list = project().unwrap_or_default().join(name);
    follow(&Installation { list: &list, wanted, ..installation.clone() })
}

fn remove_environment(installation: &Installation<'_>) -> std::io::Result<()> {
    let environment = installation.environment();
    if environment.exists() { fs::remove_dir_all(environment) } else { Ok(()) }
}

fn follow(installation: &Installation<'_>) -> Result<(), PrepareError> {
    let wanted = installation.wanted;
    let format = Format::of(installation.list);
    let mut attempt = Attempt {
        installation: installation.clone(),
        versions: wanted.versions.clone(),
        forced: BTreeMap::new(),
        follows_list: wanted.differs_from_list,
        released: BTreeSet::new(),
        provided: BTreeSet::new(),
    };

    // A list may need a local package by its name, which a stranger may own on PyPI.
    let is_open = !matches!(format, Format::UvLock | Format::Conda | Format::Pixi);
    let listed = attempt.create().and_then(|()| {
        if is_open {
            attempt.choose_torch()?;
            attempt.install_direct()?;
        }
        attempt.until_installed(Installation::install_list)
    });
    match listed {
        // Other versions than the user's are not worth a download.
        Err(error) if installation.only_downloads => return Err(error),
        Err(error) if *wanted != *NO_ENVIRONMENT && !error.is_of_node() => {
            attempt.install_list_alone(&error)?;
            attempt.install_direct()?;
        }
        Err(error) => return Err(error),
        Ok(()) if is_open => {}
        Ok(()) => {
            if wanted.versions.contains_key("torch") {
                attempt.choose_torch()?;
            }
            attempt.install_direct()?;
        }
    }
    attempt.install_unlisted()?;
    attempt.tell_differences();
    Ok(())
}

/// An installation, and what it has given up so far.
struct Attempt<'a> {
    installation: Installation<'a>,
    /// The versions that still count.
    versions: BTreeMap<String, String>,
    /// The packages whose versions count although other packages ask for different ones. Each has
    /// the extras that those ask for, such as `[http]`, because uv would drop them (uv#11247).
    forced: BTreeMap<String, String>,
    /// Whether the list has asked for another version than the user's. No version is forced then.
    follows_list: bool,
    released: BTreeSet<String>,
    /// The modules that were installed for builds.
    provided: BTreeSet<String>,
}

impl<'a> Attempt<'a> {
    /// Creates the environment with the user's version of Python, unless the job names another one.
    fn create(&self) -> Result<(), PrepareError> {
        let installation = &self.installation;
        let folder = installation.folder().canonicalize()?;
        let is_named = std::env::var_os("UV_PYTHON").is_some()
            || folder.ancestors().any(|above| above.join(".python-version").exists());
        let Some(python) = installation.wanted.python.as_ref() else { return Ok(()) };
        if is_named || Format::of(installation.list) == Format::Conda {
            return Ok(());
        }

        if installation.create(&["--no-project", &format!("--python={python}")]).is_err() {
            tell(&format!("this node cannot get Python {python}, so the job has another version"));
        }
        Ok(())
    }

    /// Adds the build of torch to the versions, and the same build of packages such as torchvision.
    fn choose_torch(&mut self) -> Result<(), PrepareError> {
        if !torch::has_choice(&self.installation) {
            return Ok(());
        }
        self.prepare_for_pip()?;
        let Some(choice) = torch::choose(&self.installation) else { return Ok(()) };

        let builds = &self.installation.wanted.builds;
        if builds.get("torch") == Some(&choice.version) {
            self.versions.extend(builds.clone());
        }
        self.versions.insert("torch".into(), choice.version);
        self.installation.torch_backend = choice.backend;
        Ok(())
    }

    /// Repeats a step while its failure shows what to change.
    fn until_installed(
        &mut self,
        step: impl Fn(&Installation<'a>) -> Result<(), PrepareError>,
    ) -> Result<(), PrepareError> {
        let mut tries = 1;
        loop {
            self.write_versions()?;
            let Err(error) = step(&self.installation) else { return Ok(()) };
            let Some(message) = error.unprinted() else { return Err(error) };
            tries += 1;
            if tries > TRIES
                || self.installation.only_downloads
                || error.is_of_node()
                || !(self.provide_for_build(message) || self.change_versions(message))
            {
                return Err(error);
            }
        }
    }

    fn write_versions(&mut self) -> std::io::Result<()> {
        let pins = self.versions.iter().map(|(name, version)| format!("{name}=={version}\n"));
        let forced = self.forced.iter().filter_map(|(name, extras)| {
            Some(format!("{name}{extras}=={}\n", self.versions.get(name)?))
        });
        let write = |name: &str, lines: String| {
            let file = self.installation.place.join(name);
            (!lines.is_empty()).then(|| fs::write(&file, lines).map(|()| file)).transpose()
        };
        let constraints = write("user-versions.txt", pins.collect())?;
        let overrides = write("user-overrides.txt", forced.collect())?;
        self.installation.constraints = constraints;
        self.installation.overrides = overrides;
        Ok(())
    }

    /// Installs a module that a build has missed. Returns whether there is one.
    fn provide_for_build(&mut self, message: &str) -> bool {
        let Some(module) = missing_for_build(message) else { return false };
        if !self.provided.insert(module.to_owned()) || !builds::provide(&self.installation, module)
        {
            return false;
        }
        self.installation.builds_see_packages = true;
        true
    }

    /// Forces or gives up the versions that a message of uv names. Returns whether there are any.
    fn change_versions(&mut self, message: &str) -> bool {
        let (pinned, conflicting) = mentioned(message, &self.versions);
        let wanted = self.installation.wanted;
        // Another build of torch needs other libraries, and does not start with the user's.
        let is_library = |name: &String| is_part_of_build(name) && !wanted.unlisted.contains(name);
        if pinned.iter().any(is_library) {
            self.versions.retain(|name, _| !is_library(name));
            return true;
        }

        let unavailable: BTreeSet<_> =
            pinned.iter().filter(|name| !self.is_available(name)).cloned().collect();
        if self.drop_builds(&unavailable) {
            return true;
        }
        let conflict = conflicting.iter().find(|name| !self.forced.contains_key(*name));

        let released = match conflict {
            _ if !unavailable.is_empty() => unavailable,
            Some(name) if wanted.restricted.contains(name) => {
                self.follows_list = true;
                BTreeSet::from([name.clone()])
            }
            Some(name) if self.follows_list || is_part_of_build(name) => {
                BTreeSet::from([name.clone()])
            }
            Some(name) => {
                self.forced.insert(name.clone(), extras_of(name, message));
                return true;
            }
            None => pinned,
        };
        self.versions.retain(|name, _| !released.contains(name));
        self.released.extend(released.iter().cloned());
        !released.is_empty()
    }

    /// Whether the user's version of a package exists for this node.
    fn is_available(&self, name: &str) -> bool {
        self.versions.get(name).is_some_and(|version| self.installation.has_version(name, version))
    }

    /// Keeps only the public versions of these packages. Returns whether any has named a build.
    fn drop_builds(&mut self, names: &BTreeSet<String>) -> bool {
        let mut has_changed = false;
        for (_, version) in self.versions.iter_mut().filter(|(name, _)| names.contains(*name)) {
            if let (public, Some(_)) = split_build(version) {
                *version = public.to_owned();
                has_changed = true;
            }
        }
        has_changed
    }

    fn install_list_alone(&mut self, cause: &PrepareError) -> Result<(), PrepareError> {
        let wanted = self.installation.wanted;
        let versions = std::mem::take(&mut self.versions);
        self.forced.clear();
        self.released.clear();
        self.provided.clear();
        self.installation.wanted = &NO_ENVIRONMENT;
        remove_environment(&self.installation)?;
        self.until_installed(Installation::install_list)?;

        self.installation.wanted = wanted;
        self.versions = versions;
        self.versions.retain(|name, _| wanted.is_unlisted(name));
        tell(&format!(
            "the job has the packages of its list, but not the versions of your environment: {}",
            cause.summary()
        ));
        Ok(())
    }

    /// Makes sure that there is an environment, and uv to install into it.
    fn prepare_for_pip(&mut self) -> Result<(), PrepareError> {
        if Format::of(self.installation.list) != Format::Conda {
            return self.installation.create(&[]);
        }
        self.installation.uv_in_conda = Some(conda::find_uv(&self.installation)?);
        Ok(())
    }

    /// Their dependencies come from the list, or are unlisted packages themselves.
    fn install_direct(&mut self) -> Result<(), PrepareError> {
        for DirectPackage { name, source } in &self.installation.wanted.direct {
            self.prepare_for_pip()?;
            let in_project = |path: &str| project().unwrap_or_default().join(path).into_os_string();
            let arguments = match source {
                PackageSource::Url(url) => vec![format!("{name} @ {url}").into()],
                PackageSource::Path(path) => vec![in_project(path)],
                PackageSource::Editable(path) => vec!["--editable".into(), in_project(path)],
            };

            let installed = self.until_installed(|installation| {
                let _building = installation.lock_builds()?;
                let mut install = installation.pip_install();
                install.arg("--no-deps").args(&arguments);
                if !source.is_fixed() {
                    install.arg(format!("--reinstall-package={name}"));
                }
                installation.run(&mut install).map(drop)
            });
            if let Err(error) = installed {
                // The job may not need the package, and may reach no git server.
                drop(error.print());
                tell(&format!("the job starts without {name}, which this node cannot install"));
            }
        }
        Ok(())
    }

    /// A package is installed only in the user's version: another one may be a stranger's.
    fn install_unlisted(&mut self) -> Result<(), PrepareError> {
        let wanted = self.installation.wanted;
        if wanted.unlisted.is_empty() {
            return Ok(());
        }
        self.prepare_for_pip()?;

        let installed = self.until_installed(|installation| {
            let constraints: String =
                installation.constraints.iter().flat_map(fs::read_to_string).collect();
            let pins = wanted.pins_among(&constraints);
            if pins.is_empty() {
                return Ok(());
            }
            // uv refuses these options beside `--no-build`, which covers all packages.
            let checked = if installation.only_downloads { &[] } else { pins.as_slice() };
            let options = checked.iter().filter_map(|pin| wanted.wheel_only(split_name(pin).0));
            let mut install = installation.pip_install();
            install.args(builds::index_options(installation)).args(options).args(&pins);
            installation.run(&mut install).map(drop)
        });
        match installed {
            Err(error) if !error.is_of_node() => {
                drop(error.print());
                tell("the job starts without the packages that only your environment has");
                Ok(())
            }
            installed => installed,
        }
    }

    fn tell_differences(&self) {
        let wanted = self.installation.wanted;
        let with_versions = |names: &mut dyn Iterator<Item = &String>| {
            let pins =
                names.filter_map(|name| Some(format!("{name} {}", wanted.versions.get(name)?)));
            pins.collect::<Vec<_>>().join(", ")
        };

        let skipped = with_versions(&mut self.released.intersection(&wanted.unlisted));
        if !skipped.is_empty() {
            tell(&format!(
                "the job starts without {skipped}, because this node finds no such wheel; to \
                 build a package from source, add it to the list of your project"
            ));
        }
        let changed = with_versions(&mut self.released.difference(&wanted.unlisted));
        if !changed.is_empty() {
            tell(&format!(
                "the job has other versions than your {changed}, because of its list or of this \
                 node"
            ));
        }
        let forced = with_versions(&mut self.forced.keys());
        if !forced.is_empty() {
            tell(&format!(
                "the job has {forced} like your environment, although a package asks for another \
                 version"
            ));
        }
    }
}

impl UserEnvironment {
    fn is_unlisted(&self, name: &str) -> bool {
        self.unlisted.contains(name) || self.requires.contains_key(name)
    }

    /// The option that keeps a stranger's package with the name of a private one from being built.
    pub(super) fn wheel_only(&self, name: &str) -> Option<String> {
        (self.is_unlisted(name) && !self.buildable.contains(name))
            .then(|| format!("--only-binary={name}"))
    }

    /// The lines of the constraints that are installed: those of the unlisted packages, and those
    /// of the requirements of each one that has no line left.
    fn pins_among<'a>(&self, constraints: &'a str) -> Vec<&'a str> {
        let mut pins = Vec::new();
        let mut seen = BTreeSet::new();
        let mut open: Vec<&String> = self.unlisted.iter().collect();
        while let Some(name) = open.pop() {
            if !seen.insert(name) {
                continue;
            }
            match constraints.lines().find(|line| split_name(line).0 == name) {
                Some(pin) => pins.push(pin),
                None => open.extend(self.requires.get(name).into_iter().flatten()),
            }
        }
        pins
    }
}

/// The packages that a message names with the user's version, and those of them that it also names
/// with another specifier.
fn mentioned(
    message: &str,
    versions: &BTreeMap<String, String>,
) -> (BTreeSet<String>, BTreeSet<String>) {
    let mut pinned = BTreeSet::new();
    let mut others = BTreeSet::new();
    for word in without_markers(message).split_whitespace() {
        let (name, rest) = split_name(word.trim_start_matches(['`', '(']));
        let name = normalized_name(name);
        let Some(version) = versions.get(&name) else { continue };
        let specifier =
            rest.rsplit(']').next().unwrap_or(rest).trim_end_matches([',', '.', '`', ')']);

        let exact = specifier.strip_prefix("==");
        if exact.map(|exact| split_build(exact).0) == Some(split_build(version).0) {
            pinned.insert(name);
        } else if specifier.starts_with(['<', '>', '=', '!', '~']) {
            others.insert(name);
        }
    }
    let conflicting = pinned.intersection(&others).cloned().collect();
    (pinned, conflicting)
}

/// The extras that a message names for a package, such as `[http]`. Empty if it names none.
fn extras_of(package: &str, message: &str) -> String {
    let message = without_markers(message);
    let requirements = message.split_whitespace().map(split_name);
    let mut of_package = requirements.filter(|(name, _)| normalized_name(name) == package);
    let extras = of_package.find_map(|(_, rest)| Some(rest.strip_prefix('[')?.split_once(']')?.0));
    extras.map(|extras| format!("[{extras}]")).unwrap_or_default()
}

/// uv writes the marker of a requirement in braces after its name.
fn without_markers(message: &str) -> String {
    message.split('{').map(|part| part.split_once('}').map_or(part, |(_, rest)| rest)).collect()
}

/// For messages: the list, unless gpuvine has made it.
pub(super) fn name_of(list: &Path) -> String {
    let is_generated =
        list.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(UNFINISHED));
    if is_generated { "your environment".into() } else { list.display().to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_of_uv_names_the_versions_that_conflict() {
        let versions = [("requests", "2.25.0"), ("urllib3", "2.2.0"), ("six", "1.0")];
        let versions = versions.map(|(name, version)| (name.to_owned(), version.to_owned())).into();
        let message = "Because requests[socks]==2.25.0 depends on \
            urllib3{os_name == 'posix'}>=1.21.1,<1.27 and urllib3==2.2.0, we can conclude that \
            requests==2.25.0 cannot be used by six.";

        let (pinned, conflicting) = mentioned(message, &versions);
        assert_eq!(Vec::from_iter(pinned), ["requests", "urllib3"]);
        assert_eq!(Vec::from_iter(conflicting), ["urllib3"]);
        assert_eq!(
            [extras_of("requests", message), extras_of("urllib3", message)],
            ["[socks]", ""]
        );
    }
}
