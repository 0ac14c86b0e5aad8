//! Finds the Python environment in which the user would run a command, and reads its packages.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::code::{Code, Language, words};
use super::{conda, metadata};
use crate::client::inference::facts::{Environment, Origin};
use crate::client::project::{Project, Scan, shared_folders};
use crate::fs::lexical::normalized;
use crate::runtime::site_packages;

/// The usual names of an environment in a project.
const NAMES: [&str; 3] = [".venv", "venv", "env"];

/// Most paths that are not sent, and are tested for being an environment.
const LEFT_OUT_MAX: usize = 1_000;

/// What marks the environments of tools such as gpuvine itself, and the `base` of conda.
const NOT_OF_PROJECT: [&str; 3] = ["uv-receipt.toml", "pipx_metadata.json", "condabin"];

/// The folder of the environment. `used` comes from [`used_in_project`], and `list` is the
/// project's list of packages.
pub(in crate::client::inference) fn find(
    project: &Project,
    command: &[OsString],
    used: Option<&Path>,
    list: Option<&Path>,
) -> Option<PathBuf> {
    // A program with a whole path is one of the node, and has packages of its own.
    let program = Path::new(command.first()?);
    if program.is_absolute() && program.file_name()?.as_bytes().starts_with(b"python") {
        return None;
    }

    let own = with_usual_name(project);
    // `uv run` ignores the active environment.
    let is_for_uv = list.is_some_and(|list| list.ends_with("uv.lock"));
    let found = if is_for_uv { own.or_else(active) } else { active().or(own) };
    used.map(Path::to_owned).or(found)
}

/// The virtual environment that scripts may activate or call, from the top of the project. The node
/// shows the job's environment there.
pub(super) fn place_in_project(
    project: &Project,
    used: Option<&Path>,
    scan: &Scan,
) -> Option<PathBuf> {
    let candidates = [used.map(Path::to_owned), with_usual_name(project), active()];
    candidates.into_iter().flatten().chain(left_out(scan)).find_map(|prefix| {
        let place = prefix.strip_prefix(&project.root).ok()?;
        let is_left_out = !scan.has(place.as_os_str().as_bytes());
        (is_left_out && prefix.join("pyvenv.cfg").exists()).then(|| place.to_owned())
    })
}

/// The lines of scripts that activate a virtual environment outside of the project.
pub(super) fn activated_outside(project: &Project, code: &[Code]) -> Vec<String> {
    let is_outside = |(_, word, prefix): &(String, &str, PathBuf)| {
        word.ends_with("/activate") && !prefix.starts_with(&project.root)
    };
    used_by_scripts(project, code).filter(is_outside).map(|(place, ..)| place).collect()
}

/// The virtual environment of the project that the command or its scripts use.
pub(super) fn used_in_project(project: &Project, code: &[Code], scan: &Scan) -> Option<PathBuf> {
    let by_name = left_out(scan).filter(|prefix| is_named_in(code, prefix));
    let prefixes = used_by_scripts(project, code).map(|(.., prefix)| prefix).chain(by_name);
    let named: Vec<PathBuf> = prefixes.filter(|prefix| prefix.starts_with(&project.root)).collect();
    // A Makefile may also name the environments of other targets.
    let mut usual = [active(), with_usual_name(project)].into_iter().flatten();
    usual.find(|prefix| named.contains(prefix)).or_else(|| named.into_iter().next())
}

/// The virtual environments among what is not sent.
fn left_out(scan: &Scan) -> impl Iterator<Item = PathBuf> {
    let paths = scan.left_out.iter().take(LEFT_OUT_MAX).map(|entry| &entry.at);
    paths.filter(|path| path.join("pyvenv.cfg").exists() && is_one(path)).cloned()
}

/// Whether a script has the name of an environment and activates one, as with `E=myenv` and
/// `source $E/bin/activate`. The usual names are also ordinary words.
fn is_named_in(code: &[Code], prefix: &Path) -> bool {
    let name = prefix.file_name().unwrap_or_default().to_string_lossy();
    let scripts = code.iter().filter(|code| code.language == Language::Shell);
    let mut activating =
        scripts.filter(|script| script.text.contains("/activate") || script.text.contains("/bin:"));
    !NAMES.contains(&&*name)
        && activating.any(|script| script.lines().any(|(_, line)| line.contains(&*name)))
}

/// The virtual environments whose programs scripts name, as in `myenv/bin/activate`. Each comes
/// after the place and the word that name it.
fn used_by_scripts<'a>(
    project: &'a Project,
    code: &'a [Code],
) -> impl Iterator<Item = (String, &'a str, PathBuf)> {
    let scripts = code.iter().filter(|code| code.language == Language::Shell);
    let lines = scripts.flat_map(|script| script.lines().map(move |line| (script, line)));
    lines.filter_map(|(script, (number, line))| {
        let word = words(line).find(|word| environment_of(word).is_some())?;
        let prefix = prefix_at(environment_of(word)?, project)?;
        Some((script.place(number), word, prefix))
    })
}

/// The folder in a path such as `myenv/bin/activate` or `myenv/bin/python3`.
fn environment_of(path: &str) -> Option<&str> {
    let (folder, program) = path.rsplit_once("/bin/")?;
    let runs_python =
        program == "activate" || program.starts_with("python") || program == "torchrun";
    (runs_python && !folder.is_empty()).then_some(folder)
}

/// The virtual environment at a path that a script has, if there is one.
fn prefix_at(path: &str, project: &Project) -> Option<PathBuf> {
    let start = project.root.join(&project.folder);
    let candidates = match path.split_once('/') {
        Some(("~" | "$HOME", rest)) => vec![std::env::home_dir()?.join(rest)],
        // The path begins with a variable or a command, which usually means the project.
        Some((first, rest)) if first.is_empty() || first.starts_with('$') => {
            vec![PathBuf::from(path), start.join(rest), project.root.join(rest)]
        }
        _ => vec![start.join(path), project.root.join(path)],
    };
    let mut prefixes = candidates.iter().map(|prefix| normalized(prefix));
    prefixes.find(|prefix| prefix.join("pyvenv.cfg").exists() && is_one(prefix))
}

fn with_usual_name(project: &Project) -> Option<PathBuf> {
    let folders = project.folder.ancestors().map(|folder| project.root.join(folder));
    folders.flat_map(|folder| NAMES.map(|name| folder.join(name))).find(|prefix| is_one(prefix))
}

fn active() -> Option<PathBuf> {
    let is_base = std::env::var_os("CONDA_DEFAULT_ENV").is_some_and(|name| name == "base");
    let of_conda = if is_base { None } else { std::env::var_os("CONDA_PREFIX") };
    let prefixes = std::env::var_os("VIRTUAL_ENV").into_iter().chain(of_conda);
    prefixes.map(PathBuf::from).find(|prefix| is_one(prefix))
}

fn is_one(prefix: &Path) -> bool {
    let has = |name: &str| prefix.join(name).exists();
    (has("pyvenv.cfg") || has("conda-meta")) && !NOT_OF_PROJECT.into_iter().any(has)
}

/// `None` if the environment has no Python. `scan` lists the project.
pub(super) fn read(prefix: &Path, project: &Project, scan: &Scan) -> Option<Environment> {
    let site = site_packages(prefix)?;
    let python = site.parent()?.file_name()?.to_str()?.strip_prefix("python")?;
    if !python.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.') {
        return None;
    }

    let conda = conda::read(prefix);
    let mut packages = metadata::read_all(&site, conda.as_ref());
    for package in packages.values_mut() {
        let Origin::Local(local) = &mut package.origin else { continue };
        let inside =
            local.path.strip_prefix(&project.root).ok().map(|inside| inside.as_os_str().as_bytes());
        local.is_sent = inside.is_some_and(|inside| inside.is_empty() || scan.has(inside));
        if !local.is_sent && !may_be_sent(&local.path, project) {
            package.origin = Origin::Unavailable;
        }
    }
    Some(Environment { name: name_of(prefix, project), python: python.to_owned(), packages, conda })
}

/// The metadata may name any path, also in an environment that a cloned project has brought.
fn may_be_sent(path: &Path, project: &Project) -> bool {
    let is_package = path.extension().is_some_and(|extension| extension == "whl")
        || ["pyproject.toml", "setup.py"].iter().any(|name| path.join(name).is_file());
    is_package
        && !shared_folders()(path)
        && !project.root.starts_with(path)
        && path.to_str().is_some()
}

pub(in crate::client::inference) fn name_of(prefix: &Path, project: &Project) -> String {
    match prefix.strip_prefix(&project.root) {
        Ok(inside) => inside.display().to_string(),
        Err(_) => format!("your environment {}", prefix.file_name().unwrap_or_default().display()),
    }
}
