//! Chooses the file that lists the Python packages of a job.

mod installer;

use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use data_encoding::BASE64;

use super::project::Project;
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::model::files::Manifest;
use crate::model::folder::resolve;
use crate::model::text::printable;

/// Files that list packages. The first one that is there counts.
const LISTS: [&str; 2] = ["uv.lock", "requirements.txt"];

/// What commands contain that run Python.
const SIGNS: [&str; 2] = ["python", ".py"];

/// Programs of Python packages.
const PROGRAMS: [&str; 7] =
    ["accelerate", "dask", "deepspeed", "jupyter", "pytest", "ray", "torchrun"];

/// The value of the option for the node's own Python.
const NONE: &str = "none";

/// The first line of inline metadata (PEP 723).
const METADATA: &str = "# /// script";

/// Most bytes of a script that are searched for inline metadata.
const SCRIPT_MAX: u64 = 1024 * 1024;

/// The file for a job with a project, relative to the folder in which the command starts. Only
/// files that are sent count.
pub(super) fn of_project(
    option: Option<&Path>,
    project: &Project,
    sent: &Manifest,
    command: &[OsString],
) -> Result<Option<PathBuf>, Failure> {
    let is_sent = |path: &Path| {
        let path = resolve(project.folder.as_os_str().as_bytes(), path.as_os_str().as_bytes());
        path.is_some_and(|path| sent.entries.iter().any(|entry| entry.path == path))
    };
    if let Some(path) = option {
        if path == Path::new(NONE) {
            return Ok(None);
        }
        if !is_sent(path) {
            let path = printable(&path.to_string_lossy());
            let told = Failure::usage(format!("--deps {path}: not one of the files that are sent"));
            return Err(told.hint("name a file of your project, or `--deps none`"));
        }
        return Ok(Some(path.to_owned()));
    }
    let start = project.root.join(&project.folder);
    let script = command
        .iter()
        .map(Path::new)
        .find(|word| word.extension().is_some_and(|extension| extension == "py") && is_sent(word));
    if let Some(script) = script.filter(|script| has_metadata(&start.join(script))) {
        return Ok(Some(script.to_owned()));
    }
    if !is_python(command) && !command.first().is_some_and(|file| is_sent(Path::new(file))) {
        return Ok(None);
    }
    // From the folder of the command up to that of the project.
    let up = |levels| (0..levels).map(|_| "..").collect::<PathBuf>();
    let folders = (0..=project.folder.components().count()).map(up);
    let mut lists = folders.flat_map(|folder| LISTS.map(|name| folder.join(name)));
    Ok(lists.find(|list| is_sent(list)))
}

/// The file for a job without a project, on the node.
pub(super) fn on_node(option: Option<&Path>, has_folder: bool) -> Result<Option<PathBuf>, Failure> {
    let chosen = option.filter(|path| *path != Path::new(NONE));
    if let (Some(path), false) = (chosen, has_folder) {
        let path = printable(&path.to_string_lossy());
        let told = format!("--deps {path}: the file is not sent, because no project is");
        return Err(Failure::usage(told).hint("run this in the directory of your project"));
    }
    Ok(chosen.map(Path::to_owned))
}

/// Tells the user which file was chosen, and encodes its path.
pub(super) fn announce(list: &Path, printer: &Printer, quiet: bool) -> String {
    if !quiet {
        let list = list.display();
        printer.message(&format!("Python packages: {list}; without them: --deps none"));
    }
    BASE64.encode(list.as_os_str().as_bytes())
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
    let mut text = Vec::new();
    let read = File::open(script).and_then(|file| file.take(SCRIPT_MAX).read_to_end(&mut text));
    read.is_ok()
        && text
            .split(|byte| *byte == b'\n')
            .any(|line| line.trim_ascii_end() == METADATA.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::model::files::{Entry, FileHash, Kind};

    #[test]
    fn the_nearest_list_of_packages_that_is_sent_counts() {
        let root = tempfile::tempdir().unwrap();
        let kind =
            Kind::File { hash: FileHash([0; 32]), size: 0, executable: false, private: false };
        let sent = |paths: &[&str]| {
            let entry = |path: &&str| Entry::new(*path, kind.clone());
            Manifest::from(paths.iter().map(entry).collect::<Vec<_>>())
        };
        let find = |option: Option<&str>, folder: &str, paths: &[&str], command: &[&str]| {
            let project = Project { root: root.path().into(), folder: folder.into() };
            let command: Vec<OsString> = command.iter().map(OsString::from).collect();
            let found = of_project(option.map(Path::new), &project, &sent(paths), &command);
            found.map(|found| found.map(|path| path.to_str().unwrap().to_owned()))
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
        assert_eq!(find(None, "", &["data/uv.lock"], &python).unwrap(), None);
        assert_eq!(find(None, "a", &all, &["python3", "b/y.py"]).unwrap(), found("b/y.py"));
        assert_eq!(find(Some("none"), "", &all, &python).unwrap(), None);
        assert_eq!(
            find(Some("../../uv.lock"), "a/b", &all, &python).unwrap(),
            found("../../uv.lock")
        );
        for outside in ["other.txt", "../uv.lock", "/uv.lock"] {
            let told = find(Some(outside), "", &all, &python).unwrap_err().error.message;
            assert_eq!(told, format!("--deps {outside}: not one of the files that are sent"));
        }
    }
}
