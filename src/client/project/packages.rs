//! Chooses the file that lists the Python packages of a job.

mod installer;
mod named;
mod unsent;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use data_encoding::BASE64;

pub(in crate::client) use self::named::{is_for_conda, with_included};
pub(in crate::client) use self::unsent::{tell_neighbours, wheels};
use super::Project;
use super::upload::Upload;
use crate::client::Error;
use crate::client::progress::Progress;
use crate::fs::lexical::normalized;
use crate::model::files::Manifest;
use crate::model::folder::resolve;
use crate::model::text::printable;
use crate::model::user_environment::{CONDA_LIST, PIP_LIST};

/// Files that list packages. The first one that is there counts.
const LISTS: [&str; 12] = [
    "uv.lock",
    "requirements.txt",
    "poetry.lock",
    "pixi.toml",
    "pixi.lock",
    "environment.yml",
    "environment.yaml",
    PYPROJECT,
    "pylock.toml",
    "Pipfile.lock",
    "Pipfile",
    "setup.py",
];

/// Nodes of 0.1 know so many of them.
const KNOWN_TO_ALL: usize = 8;

/// Programs that run the commands in one of these files.
const RUNNERS: [&str; 3] = ["gmake", "just", "make"];
const RECIPES: [&str; 5] = ["GNUmakefile", "Makefile", "makefile", "Justfile", "justfile"];

const PYPROJECT: &str = "pyproject.toml";

/// Files that describe the same packages. When one of a group is installed, no other is skipped.
const GROUPS: [&[&str]; 5] = [
    &["uv.lock", PYPROJECT, "setup.py"],
    &["poetry.lock", PYPROJECT, "setup.py"],
    &["pixi.toml", "pixi.lock", PYPROJECT],
    &["pylock.toml", PYPROJECT],
    &["Pipfile.lock", "Pipfile"],
];

const SHELLS: [&str; 7] = ["bash", "csh", "dash", "fish", "sh", "tcsh", "zsh"];

/// Keywords and built-in commands of shells that are also usual words in a list.
const OF_SHELLS: [&str; 8] = ["do", "export", "for", "if", "set", "source", "then", "while"];

/// Most programs of a line for a shell that are looked up in the lists.
const PROGRAMS_MAX: usize = 20;

/// What commands contain that run Python.
const SIGNS: [&str; 2] = ["python", ".py"];

/// Programs of Python packages, and those that manage them.
const PROGRAMS: [&str; 14] = [
    "accelerate",
    "conda",
    "dask",
    "deepspeed",
    "jupyter",
    "mamba",
    "micromamba",
    "pip",
    "pip3",
    "pixi",
    "pytest",
    "ray",
    "torchrun",
    "uv",
];

/// The value of the option for the node's own Python.
const NONE: &str = "none";

/// The first line of inline metadata (PEP 723).
const METADATA: &str = "# /// script";

/// Most bytes of a file that are read to find out whether it is a list.
const READ_MAX: u64 = 1024 * 1024;

/// What the command of a job needs from its project.
#[derive(Debug, Default)]
pub(in crate::client) struct Needs {
    /// The list of packages, relative to the folder in which the command starts.
    pub(in crate::client) list: Option<PathBuf>,
    /// Whether the command seems to run Python, or a script of the project.
    pub(in crate::client) runs_code: bool,
    /// The texts of the shell scripts that it runs.
    pub(in crate::client) scripts: Vec<String>,
}

/// `option` is the value of `--deps`. Only files that are sent count: `has` says that of a path
/// from the top of the project. `programs` is the folder with those of the user's environment.
pub(in crate::client) fn of_project(
    option: Option<&Path>,
    project: &Project,
    has: &dyn Fn(&[u8]) -> bool,
    command: &[OsString],
    programs: Option<&Path>,
) -> Result<Needs, Error> {
    let is_sent = |path: &Path| {
        let path = resolve(project.folder.as_os_str().as_bytes(), path.as_os_str().as_bytes());
        path.is_some_and(|path| has(&path))
    };
    let needs = choose(project, &is_sent, command, programs);
    match option {
        None => Ok(needs),
        Some(path) if path == Path::new(NONE) => Ok(Needs { list: None, ..needs }),
        Some(path) if is_sent(path) => Ok(Needs { list: Some(path.to_owned()), ..needs }),
        Some(path) => {
            let path = printable(&path.to_string_lossy());
            let told = Error::usage(format!("--deps {path}: not one of the files that are sent"));
            Err(told.hint("name a file of your project, or `--deps none`"))
        }
    }
}

/// Whether a manifest has a path that is relative to the folder in which the command starts.
fn is_among(sent: &Manifest, project: &Project, path: &Path) -> bool {
    let path = resolve(project.folder.as_os_str().as_bytes(), path.as_os_str().as_bytes());
    path.is_some_and(|path| sent.entries.iter().any(|entry| entry.path == path))
}

fn choose(
    project: &Project,
    is_sent: &dyn Fn(&Path) -> bool,
    command: &[OsString],
    installed: Option<&Path>,
) -> Needs {
    let start = project.root.join(&project.folder);
    let script = command
        .iter()
        .map(Path::new)
        .find(|word| word.extension().is_some_and(|extension| extension == "py") && is_sent(word));
    if let Some(script) = script.filter(|script| has_metadata(&start.join(script))) {
        return Needs { list: Some(script.to_owned()), runs_code: true, scripts: Vec::new() };
    }
    let words = command.iter().filter_map(|it| it.to_str());
    let words: Vec<&str> =
        words.clone().chain(words.flat_map(|it| it.split([' ', ';', '&', '\n']))).collect();
    let is_script = |(index, word): &(usize, &&str)| {
        let is_run = *index == 0 || *index == 1 && words[0].ends_with("sh");
        (is_run || word.ends_with(".sh")) && is_sent(word.as_ref())
    };
    let scripts: BTreeSet<&str> =
        words.iter().enumerate().filter(is_script).map(|it| *it.1).collect();
    // From the folder of the command up to that of the project.
    let up = |levels| (0..levels).map(|_| "..").collect::<PathBuf>();
    let folders = (0..=project.folder.components().count()).map(up);
    let projects = folders.clone().map(|folder| folder.join(PYPROJECT)).filter(|it| is_sent(it));
    let projects = projects.map(|file| start.join(file));
    // A `setup.py` in a folder below the project's list builds only a part of it.
    let among = |names: &'static [&str]| {
        folders.clone().flat_map(move |folder| names.iter().map(move |name| folder.join(name)))
    };
    let lists = among(&LISTS[..KNOWN_TO_ALL]).chain(among(&LISTS[KNOWN_TO_ALL..]));
    let sent_lists = lists.clone().filter(|list| is_sent(list)).map(|list| start.join(list));
    let has_runner = words.iter().any(|word| RUNNERS.contains(word));
    let is_installed = |program: &OsString| {
        let name = Path::new(program).file_name().unwrap_or_default();
        Path::new(program).is_relative()
            && installed.is_some_and(|folder| folder.join(name).is_file())
    };
    let needs_packages = is_python(command)
        || programs(command).iter().any(is_installed)
        || !scripts.is_empty()
        || ends_with_shell(&words)
        || programs(command).chunks(1).any(|program| {
            is_own_program(program, projects.clone()) || is_listed(program, sent_lists.clone())
        })
        || has_runner && has_recipe(&start, &sent_lists);
    if !needs_packages {
        return Needs::default();
    }
    let lists: Vec<_> = lists.filter(|list| is_sent(list) && is_list(&start.join(list))).collect();
    let mut texts: Vec<_> = scripts.iter().map(|script| read(&start.join(script))).collect();
    texts.push(command.join(" ".as_ref()).to_string_lossy().into_owned());
    let list = best(&lists, &start, &texts).cloned();
    texts.pop();
    Needs { list, runs_code: true, scripts: texts }
}

/// The first of these lists, unless another one stands for it or a script activates another one.
fn best<'a>(lists: &'a [PathBuf], start: &Path, scripts: &[String]) -> Option<&'a PathBuf> {
    let (nearest, others) = lists.split_first()?;
    let is_activated = |list: &&PathBuf| {
        scripts.iter().any(|script| named::is_activated_by(&start.join(list), script))
    };
    let includes_nearest = |list: &&PathBuf| {
        with_included(&start.join(list)).contains(&normalized(&start.join(nearest)))
    };
    // A member of a uv workspace has its versions in the lock file of the workspace.
    let has_member = |lock: &&PathBuf| {
        let folder = |list: &Path| start.join(list).parent()?.canonicalize().ok();
        let member = || Some(folder(nearest)?.strip_prefix(folder(lock)?).ok()?.to_owned());
        let source = member().map(|member| format!(" = \"{}\" }}", member.display()));
        let is_named = |source: String| {
            std::fs::read_to_string(start.join(lock)).is_ok_and(|text| text.contains(&source))
        };
        nearest.ends_with(PYPROJECT) && lock.ends_with("uv.lock") && source.is_some_and(is_named)
    };
    let wider = || others.iter().find(|list| includes_nearest(list) || has_member(list));
    Some(lists.iter().find(is_activated).or_else(wider).unwrap_or(nearest))
}

/// Whether a line of a script activates the environment of a conda list of the project in this
/// folder. The job then gets that environment.
pub(in crate::client) fn has_environment_for(line: &str, folder: &Path) -> bool {
    let levels = folder.ancestors().position(|above| above.join(".git").exists());
    let folders = folder.ancestors().take(levels.unwrap_or_default() + 1);
    let lists = folders.flat_map(|folder| LISTS.map(|name| folder.join(name)));
    lists.filter(|list| list.is_file()).any(|list| named::is_activated_by(&list, line))
}

/// Tells the user which other lists beside the chosen one are not installed, and which of its
/// wheels are not sent. `option` is the value of `--deps`.
pub(in crate::client) fn tell_left_out(
    list: &Path,
    option: Option<&Path>,
    project: &Project,
    sent: &Manifest,
    upload: Upload<'_>,
) {
    unsent::tell_ignored(list, project, sent, &upload.start.places(), upload.progress);
    if option.is_some() || upload.quiet || !LISTS.iter().any(|name| list.ends_with(name)) {
        return;
    }
    let start = project.root.join(&project.folder);
    let installed = with_included(&start.join(list));
    let is_in_group = |name: &str| {
        GROUPS.iter().any(|all| all.contains(&name) && all.iter().any(|it| list.ends_with(it)))
    };
    let is_skipped = |name: &&str| {
        let other = list.with_file_name(name);
        let file = normalized(&start.join(&other));
        let is_of_project = [PYPROJECT, "setup.py"].contains(name);
        let is_installed = || {
            installed.contains(&file)
                || is_in_group(name)
                || is_of_project && named::installs_project(&start.join(list))
        };
        is_among(sent, project, &other) && is_list(&file) && !is_installed()
    };
    let skipped: Vec<&str> = LISTS.into_iter().filter(is_skipped).collect();
    if !skipped.is_empty() {
        let (list, skipped) = (list.display(), skipped.join(" or "));
        let told =
            format!("only {list} is installed, not {skipped}; to choose a list: --deps FILE");
        upload.progress.news(&told);
    }
}

/// The program of a command, or those that a shell starts for it, as in `bash -lc 'cd x; doit'`.
fn programs(command: &[OsString]) -> Vec<OsString> {
    let Some((first, arguments)) = command.split_first() else { return Vec::new() };
    if !SHELLS.iter().any(|name| Path::new(first).ends_with(name)) {
        return vec![first.clone()];
    }
    let line = arguments.iter().filter_map(|it| it.to_str()).find(|it| !it.starts_with('-'));
    let is_program = |word: &&str| *word != "exec" && !word.contains('=');
    let parts = line.unwrap_or_default().split([';', '&', '|', '\n']);
    let words = parts.filter_map(|part| part.split_whitespace().find(is_program));
    // Words such as `for` and `2` would match a comment or a version in a list.
    let words =
        words.filter(|word| word.starts_with(char::is_alphabetic) && !OF_SHELLS.contains(word));
    words.take(PROGRAMS_MAX).map(Into::into).collect()
}

/// Whether a command ends by starting a shell, in which its user may run anything.
fn ends_with_shell(words: &[&str]) -> bool {
    let last = words.iter().rfind(|word| !word.starts_with('-'));
    last.is_some_and(|last| SHELLS.iter().any(|name| Path::new(last).ends_with(name)))
}

/// Whether a file with the name of a list is one: `pyproject.toml` may only configure tools, and
/// other programs also have an `environment.yml`.
fn is_list(file: &Path) -> bool {
    let has_line = |starts: &[&str]| {
        read(file).lines().any(|line| starts.iter().any(|it| line.trim_start().starts_with(it)))
    };
    if is_for_conda(file) {
        return has_line(&["dependencies:"]);
    }
    if file.ends_with("setup.py") {
        return read(file).contains("setuptools");
    }
    if !file.ends_with(PYPROJECT) {
        return true;
    }
    // If it is no valid TOML, the node says what is wrong with it.
    let Ok(tables) = read(file).parse::<toml::Table>() else {
        return has_line(&["[project]", "[tool.poetry"]);
    };
    let has_setup = ["setup.py", "setup.cfg"].iter().any(|it| file.with_file_name(it).exists());
    tables.contains_key("project")
        || tables.get("tool").is_some_and(|tools| tools.get("poetry").is_some())
        || (tables.contains_key("build-system") && has_setup)
}

/// Whether the command is a program that one of these `pyproject.toml` files installs.
fn is_own_program(command: &[OsString], files: impl Iterator<Item = PathBuf>) -> bool {
    let Some(name) = command.first().and_then(|name| name.to_str()) else { return false };
    let has_it = |tables: toml::Table| {
        let poetry = tables.get("tool").and_then(|tools| tools.get("poetry"));
        let mut about = tables.get("project").into_iter().chain(poetry);
        about.any(|about| about.get("scripts").is_some_and(|all| all.get(name).is_some()))
    };
    let texts = files.map(|file| read(&file));
    texts.filter(|text| text.contains("scripts")).filter_map(|text| text.parse().ok()).any(has_it)
}

/// The file for a job without a project, on the node.
pub(in crate::client) fn on_node(
    option: Option<&Path>,
    has_folder: bool,
) -> Result<Option<PathBuf>, Error> {
    let chosen = option.filter(|path| *path != Path::new(NONE));
    if let (Some(path), false) = (chosen, has_folder) {
        let path = printable(&path.to_string_lossy());
        let told = format!("--deps {path}: the file is not sent, because the job has no project");
        return Err(Error::usage(told).hint("run this in the directory of your project"));
    }
    Ok(chosen.map(Path::to_owned))
}

/// Tells the user which file was chosen, and encodes its path.
pub(in crate::client) fn announce(list: &Path, progress: &dyn Progress, quiet: bool) -> String {
    // The user has agreed to the packages of a generated list.
    if !quiet && ![CONDA_LIST, PIP_LIST].iter().any(|name| list.ends_with(name)) {
        let list = list.display();
        progress.news(&format!("Python packages: {list}; to skip them: --deps none"));
    }
    BASE64.encode(list.as_os_str().as_bytes())
}

/// Whether a command has the name of a package in one of these lists, as `snakemake` has. Programs
/// of the system do not count: `true` is a word in many lists.
fn is_listed(command: &[OsString], mut lists: impl Iterator<Item = PathBuf>) -> bool {
    let Some(program) = command.first().and_then(|program| program.to_str()) else { return false };
    let is_end = |c: char| !c.is_alphanumeric() && c != '-' && c != '_';
    !["/bin", "/usr/bin"].iter().any(|folder| Path::new(folder).join(program).exists())
        && lists.any(|list| read(&list).to_lowercase().split(is_end).any(|word| word == program))
}

/// Whether a Makefile in this folder, or the like, runs Python or a program of these lists.
fn has_recipe(folder: &Path, lists: &(impl Iterator<Item = PathBuf> + Clone)) -> bool {
    let text = RECIPES.map(|name| read(&folder.join(name))).concat();
    let lines = text.lines().filter(|line| line.starts_with([' ', '\t']));
    let programs = lines
        .filter_map(|line| line.split_whitespace().next())
        .map(|it| it.trim_start_matches(['@', '-']));
    let programs: BTreeSet<&str> = programs.filter(|it| !it.is_empty()).collect();
    text.to_lowercase().contains("venv")
        || is_python(&[text.as_str().into()])
        || programs.iter().any(|it| is_listed(&[it.into()], lists.clone()))
}

/// Whether a command seems to run Python, also in a line for a shell.
fn is_python(command: &[OsString]) -> bool {
    let is_sign = |word: &OsString| {
        let word = word.to_string_lossy();
        SIGNS.iter().any(|sign| word.contains(sign))
            || word.split(|c: char| !c.is_alphanumeric()).any(|word| PROGRAMS.contains(&word))
    };
    command.iter().any(is_sign)
}

fn has_metadata(script: &Path) -> bool {
    read(script).lines().any(|line| line.trim_ascii_end() == METADATA)
}

/// The start of a file without a byte order mark, in which `\r` ends a line, too. Empty if it
/// cannot be read.
pub(in crate::client) fn read(path: &Path) -> String {
    read_up_to(path, READ_MAX)
}

fn read_up_to(path: &Path, max: u64) -> String {
    let mut text = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(max).read_to_end(&mut text));
    // PowerShell writes UTF-16. Its ASCII is enough to recognize a list.
    text.retain(|byte| !matches!(byte, 0 | 0xfe | 0xff));
    String::from_utf8_lossy(&text).trim_start_matches('\u{feff}').replace('\r', "\n")
}

/// Leaves out a list that a node of the mesh would misread.
pub(in crate::client) async fn unless_too_new(
    list: Option<PathBuf>,
    upload: Upload<'_>,
) -> Result<Option<PathBuf>, Error> {
    let is_new = |list: &&PathBuf| LISTS[KNOWN_TO_ALL..].iter().any(|it| list.ends_with(it));
    let Some(new) = list.as_ref().filter(is_new) else { return Ok(list) };
    let nodes = upload.client.until_answered(async |client| client.nodes().await).await?;
    let Some(node) = nodes.iter().find(|node| node.holds_back_jobs()) else { return Ok(list) };
    let (new, node) = (new.display(), printable(&node.name));
    upload.progress.message(&format!(
        "the job starts without the packages of {new}: {node} has to be updated first"
    ));
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_nearest_list_of_packages_that_is_sent_counts() {
        let root = tempfile::tempdir().unwrap();
        let find = |option: Option<&str>, folder: &str, paths: &[&str], command: &[&str]| {
            let project = Project { root: root.path().into(), folder: folder.into() };
            let command: Vec<OsString> = command.iter().map(OsString::from).collect();
            let has = |path: &[u8]| paths.iter().any(|sent| sent.as_bytes() == path);
            let found = of_project(option.map(Path::new), &project, &has, &command, None);
            found.map(|found| found.list.map(|path| path.to_str().unwrap().to_owned()))
        };
        let found = |path: &str| Some(path.to_owned());
        let all = ["requirements.txt", "uv.lock", "a/b/x.py", "a/b/y.py", "a/requirements.txt"];
        let python = ["python3", "-u", "./x.py"];
        fs::create_dir_all(root.path().join("a/b")).unwrap();
        fs::write(root.path().join("a/b/x.py"), "import y\n").unwrap();
        fs::write(root.path().join("a/b/y.py"), "#!/x\r\n# /// script\r\n# ///\n").unwrap();
        assert_eq!(find(None, "a/b", &all, &python).unwrap(), found("../requirements.txt"));
        assert_eq!(find(None, "", &all, &python).unwrap(), found("uv.lock"));
        assert_eq!(find(None, "", &all, &["nvidia-smi"]).unwrap(), None);
        assert_eq!(find(None, "", &all, &["sh", "-c", "torchrun x"]).unwrap(), found("uv.lock"));
        assert_eq!(find(None, "", &all, &["sh", "-c", "exec ray x"]).unwrap(), found("uv.lock"));
        assert_eq!(find(None, "", &all, &["./array"]).unwrap(), None);
        fs::write(root.path().join("requirements.txt"), "Snakemake==9 # true\n").unwrap();
        assert_eq!(find(None, "", &all[..1], &["snakemake"]).unwrap(), found("requirements.txt"));
        assert_eq!(find(None, "", &all[..1], &["true"]).unwrap(), None);
        let in_shell = |line| find(None, "", &all[..1], &["bash", "-lc", line]).unwrap();
        assert_eq!(in_shell("cd a && X=1 snakemake -j2"), found("requirements.txt"));
        assert_eq!(in_shell("echo snakemake"), None);
        assert_eq!(find(None, "", &["data/uv.lock"], &python).unwrap(), None);
        assert_eq!(find(None, "a", &all, &["python3", "b/y.py"]).unwrap(), found("b/y.py"));
        assert_eq!(find(Some("none"), "", &all, &python).unwrap(), None);
        assert_eq!(
            find(Some("../../uv.lock"), "a/b", &all, &python).unwrap(),
            found("../../uv.lock")
        );
        let write = |path: &str, text: &str| fs::write(root.path().join(path), text).unwrap();
        let nested = ["a/pyproject.toml", "a/environment.yml", "uv.lock", "a/x.sh"];
        write("a/pyproject.toml", "[tool.ruff]\n[build-system]\n");
        write("a/environment.yml", "gravity: 9.81\n");
        assert_eq!(find(None, "a", &nested, &["bash", "x.sh"]).unwrap(), found("../uv.lock"));
        write("a/pyproject.toml", "\u{feff}[project]\r\nscripts = { train = 'a:b' }\r\n");
        assert_eq!(find(None, "a", &nested, &["train"]).unwrap(), found("pyproject.toml"));
        assert_eq!(find(None, "a", &nested, &["true"]).unwrap(), None);
        write("uv.lock", "source = { editable = \"a\" }\n");
        assert_eq!(find(None, "a", &nested, &python).unwrap(), found("../uv.lock"));
        let wide = "\u{feff}name: a\rdependencies:\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        fs::write(root.path().join("a/environment.yml"), wide.collect::<Vec<_>>()).unwrap();
        assert_eq!(find(None, "a", &nested, &python).unwrap(), found("environment.yml"));
        for outside in ["other.txt", "../uv.lock", "/uv.lock"] {
            let told = find(Some(outside), "", &all, &python).unwrap_err().error.message;
            assert_eq!(told, format!("--deps {outside}: not one of the files that are sent"));
        }
    }
}
