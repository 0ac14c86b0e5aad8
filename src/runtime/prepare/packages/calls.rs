//! The command lines and the variables with which an installer is called.

use std::path::Path;
use std::process::Command;

use super::{
    Format, Installation, Installer, Variables, builds, following, is_refresh, links, requirements,
};
use crate::model::torch::BACKEND_VARIABLE;
use crate::runtime::os::programs::find_program;
use crate::runtime::prepare::python::{Python, site_packages};
use crate::runtime::prepare::{PrepareError, output};

impl Installation<'_> {
    /// Variables for both the installer and the command.
    pub(super) fn variables(&self) -> Variables {
        let installer = Format::of(self.list).installer();
        let environment = self.environment();
        let own = (installer == Installer::Uv).then(|| environment.join("bin"));
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut folders: Vec<_> = own.into_iter().chain([self.place.join("bin")]).collect();
        // The command finds the same installer, also if it was sent or an old one is in its path.
        let of_installer = self.installer.parent().map(Path::to_owned);
        let first = find_program(installer.name().as_ref(), &path);
        if first.as_ref().is_some_and(|first| *first != self.installer) {
            folders.extend(of_installer.clone());
        }
        folders.extend(std::env::split_paths(&path));
        if first.is_none() {
            folders.extend(of_installer);
        }
        let joined = std::env::join_paths(folders);
        let mut variables = vec![
            ("PATH", joined.unwrap_or(path).into()),
            ("UV_CACHE_DIR", self.builds.uv_cache(self.cache)),
            ("UV_PYTHON_INSTALL_DIR", self.cache.join("python")),
        ];
        match installer {
            // `uv run` and `uv sync` in the task use it, too.
            Installer::Uv => variables.extend([
                ("VIRTUAL_ENV", environment.clone()),
                ("UV_PROJECT_ENVIRONMENT", environment),
            ]),
            Installer::Micromamba => {
                variables.push(("MAMBA_ROOT_PREFIX", self.cache.join("conda")));
            }
            Installer::Pixi => variables.extend([
                ("PIXI_HOME", self.place.clone()),
                ("PIXI_CACHE_DIR", self.cache.join("pixi")),
            ]),
        }
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        variables.chain(requirements::index_for_pip()).collect()
    }

    /// A call of a program that installs something.
    pub(super) fn program(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.envs(self.variables());
        // Otherwise uv leaves a lock file among the files of the task, and reads settings that
        // other users may have written.
        command.env("TMPDIR", &self.place).env("XDG_CONFIG_HOME", &self.place);
        // pip keeps built wheels, too.
        if std::env::var_os("PIP_CACHE_DIR").is_none() {
            command.env("PIP_CACHE_DIR", self.builds.pip_cache(self.cache));
        }
        command.envs(self.torch_backend.as_ref().map(|backend| (BACKEND_VARIABLE, backend)));
        if self.only_downloads {
            command.env("PIP_ONLY_BINARY", ":all:");
        }
        command
    }

    /// A call of the installer that begins with these arguments.
    pub(super) fn call(&self, arguments: &[&str]) -> Command {
        let mut command = self.program(&self.installer);
        command.args(arguments);
        let asks_index = asks_index(arguments);
        command.args((asks_index && is_refresh()).then_some("--refresh"));
        command.args(self.options_without_builds(arguments));
        if asks_index && !arguments.contains(&"compile") {
            let linked = links::packages(self.list);
            command.args(linked.iter().map(|name| format!("--reinstall-package={name}")));
        }
        command
    }

    /// Runs a step. Returns its output.
    pub(super) fn run(&self, command: &mut Command) -> Result<Vec<u8>, PrepareError> {
        let output = output(command)?;
        match output.status.success() {
            true => Ok(output.stdout),
            false => Err(PrepareError::new(self.what(), &output)),
        }
    }

    pub(super) fn what(&self) -> String {
        format!("install the packages of {}", following::name_of(self.list))
    }

    /// Ends the job because of a mistake in its list.
    pub(super) fn mistake(&self, said: &str) -> PrepareError {
        PrepareError::printed(self.what(), &format!("error: {said}\n"))
    }

    /// Creates an empty environment with uv, unless there is that of an earlier job.
    pub(super) fn create(&self, options: &[&str]) -> Result<(), PrepareError> {
        if self.environment().exists() {
            return Ok(());
        }
        let mut create = self.call(&["--quiet", "venv"]);
        self.run(create.args(options).arg(self.environment()).current_dir(self.folder()))?;
        self.equip(&self.environment())
    }

    /// Adds pip and the hint for failed imports to an environment.
    pub(super) fn equip(&self, prefix: &Path) -> Result<(), PrepareError> {
        let format = Format::of(self.list);
        let list = following::name_of(self.list);
        let advice = format!(
            "in the packages of {list}: {}, or choose another list with --deps FILE",
            format.how_to_add()
        );
        let python = Python { prefix, tools: &self.place.join("bin"), cache: self.cache };
        Ok(python.equip(&advice)?)
    }

    /// `uv pip install` in the folder of the list, to which paths in the list are relative.
    pub(super) fn pip_install(&self) -> Command {
        let arguments = ["--quiet", "pip", "install"];
        let mut command = match &self.uv_in_conda {
            Some(uv) => {
                let mut command = self.program(uv);
                command.args(arguments).arg("--python").arg(self.environment());
                command.args(self.options_without_builds(&arguments));
                command
            }
            None => self.call(&arguments),
        };
        command.current_dir(self.folder());

        if let Some(file) = &self.constraints {
            command.arg("--constraint").arg(file);
        }
        if let Some(file) = &self.overrides {
            command.arg("--override").arg(file);
        }
        if self.builds_see_packages
            && let Some(site) = site_packages(&self.environment())
        {
            command.env("PYTHONPATH", site);
        }
        command
    }

    /// Whether the job's indexes have a version of a package for this node.
    pub(super) fn has_version(&self, name: &str, version: &str) -> bool {
        let mut probe = self.unconstrained().pip_install();
        probe.args(builds::index_options(self));
        if !self.only_downloads {
            // uv refuses this option beside `--no-build`.
            probe.args(self.wanted.wheel_only(name));
        }
        probe.args(["--dry-run", "--no-deps", &format!("{name}=={version}")]);
        output(&mut probe).is_ok_and(|probed| probed.status.success())
    }
}

/// Whether uv looks for packages when it is called with these arguments.
pub(super) fn asks_index(arguments: &[&str]) -> bool {
    arguments.contains(&"pip") || arguments.contains(&"sync")
}
