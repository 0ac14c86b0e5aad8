//! The project that travels with a job: the folder that a user works in, as it is now.

pub(super) mod cache;
mod copies;
pub(super) mod data;
pub(crate) mod direct;
pub(super) mod editable;
mod git;
mod hashes;
pub(super) mod hub;
pub(super) mod image;
pub(crate) mod news;
mod once_ignored;
pub(super) mod outgoing;
pub(crate) mod outside;
pub(super) mod packages;
mod packs;
pub(crate) mod revision;
pub(super) mod rule_log;
mod rules;
mod scan;
mod seen_rules;
mod sources;
pub(crate) mod sweeps;
pub(crate) mod upload;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

pub(super) use self::hashes::{hashed, unread};
pub(crate) use self::rules::Tracked;
pub(super) use self::scan::{
    Additions, EarlierJobs, Inherited, LINK_TO, LeftOut, Patterns, Role, Scan, Unasked,
    list_project, only_file, scan_data,
};
pub(crate) use self::scan::{Chosen, Earlier, RESULTS_MAX};
pub(super) use self::sources::Sources;
pub(crate) use self::sources::is_summary;
use super::job::JobOptions;
use crate::client::Error;
use crate::client::progress::Progress;
use crate::model::text::{escape_glob, printable};

/// Folders that belong to the system. Their files may be secret.
const SYSTEM: [&str; 13] = [
    "/bin", "/boot", "/dev", "/etc", "/lib", "/lib64", "/proc", "/root", "/run", "/sbin", "/sys",
    "/usr", "/var",
];

/// Folders below [`SYSTEM`] where people have projects, for example in containers.
const NOT_SYSTEM: [&str; 4] = ["/run/media", "/usr/src", "/var/scratch", "/var/tmp"];

/// A folder whose files are sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Project {
    /// The topmost folder: that of the git repository, else the current one.
    pub(crate) root: PathBuf,
    /// Where the command starts, relative to `root`.
    pub(crate) folder: PathBuf,
}

impl Project {
    /// The project to send with a job. `None` if its user wants none, or if the current folder is
    /// no project.
    pub(crate) fn find(args: &JobOptions, start_in: &Path) -> Result<Option<Self>, Error> {
        if !args.sends_project() {
            return Ok(None);
        }
        let Some(project) = Self::locate(args)? else { return Ok(None) };
        project.start_in(&std::env::current_dir()?, start_in).map(Some)
    }

    /// The way from the folder in which the command starts to the top of the project.
    pub(super) fn way_up(&self) -> PathBuf {
        self.folder.components().map(|_| "..").collect()
    }

    /// The project that the user works in, whether it is sent or not.
    pub(super) fn locate(args: &JobOptions) -> Result<Option<Self>, Error> {
        // It may have been removed.
        let Ok(current) = std::env::current_dir() else { return Ok(None) };
        let is_shared = shared_folders();
        let Some(named) = &args.project else { return Ok(Self::around(&current, &is_shared)) };
        let cannot = |error| Error::usage(format!("--project {}: {error}", named.display()));
        let root = named.canonicalize().map_err(cannot)?;
        if !root.is_dir() || is_shared(&root) {
            let told = format!("--project {}: {NO_PROJECT}", named.display());
            return Err(Error::usage(told));
        }
        let folder = current.strip_prefix(&root).unwrap_or_else(|_| Path::new("")).to_owned();
        Ok(Some(Self { root, folder }))
    }

    /// The project that a folder is in.
    pub(super) fn around(current: &Path, is_shared: &dyn Fn(&Path) -> bool) -> Option<Self> {
        if is_shared(current) {
            return None;
        }
        let projects = current.ancestors().take_while(|folder| !is_shared(folder));
        let root = projects.into_iter().find(|folder| folder.join(".git").exists());
        let root = root.unwrap_or(current).to_owned();
        let folder = current.strip_prefix(&root).unwrap_or_else(|_| Path::new("")).to_owned();
        Some(Self { root, folder })
    }

    /// Lets the command start in another folder, which is relative to the current one.
    fn start_in(mut self, current: &Path, folder: &Path) -> Result<Self, Error> {
        if folder.as_os_str().is_empty() {
            return Ok(self);
        }
        let cannot = |why: &dyn std::fmt::Display| {
            Error::usage(format!("--chdir={}: {why}", printable(&folder.to_string_lossy())))
        };
        let start = current.join(folder).canonicalize().map_err(|error| cannot(&error))?;
        match start.strip_prefix(&self.root) {
            Ok(inside) if start.is_dir() => self.folder = inside.to_owned(),
            _ => return Err(cannot(&"not a directory of the project")),
        }
        Ok(self)
    }

    /// Refuses a job whose command would start in a folder that is not sent.
    pub(super) fn check_start(&self, left_out: &[LeftOut]) -> Result<(), Error> {
        let Some(cause) = left_out.iter().find(|it| self.folder.starts_with(&it.path)) else {
            return Ok(());
        };
        let path = printable(&cause.path);
        let why = match cause.why.as_str() {
            "" => String::new(),
            why => format!(" ({})", printable(why)),
        };
        let told = format!("{path} is not sent{why}, so the command cannot start there");
        let hint = format!("start in another directory, or add `!{path}` to .gpuvineignore");
        Err(Error::usage(told).hint(hint))
    }

    /// The folder in which the command starts, as an absolute value of `--out`.
    pub(crate) fn start_as_result(&self) -> String {
        self.root.join(escape_glob(&self.folder.to_string_lossy())).to_string_lossy().into()
    }

    /// The way from where the command starts to a folder, if that is in the project.
    pub(crate) fn relative(&self, folder: &Path) -> Option<OsString> {
        let inside = folder.canonicalize().ok()?.strip_prefix(&self.root).ok()?.to_owned();
        let up: PathBuf = self.folder.components().map(|_| "..").collect();
        Some(Path::new(".").join(up).join(inside).into())
    }

    /// Whether a file is in the project, and not behind a link that leads out of it.
    pub(super) fn has(&self, file: &Path) -> bool {
        let root = self.root.canonicalize();
        root.is_ok_and(|root| file.canonicalize().is_ok_and(|file| file.starts_with(root)))
    }
}

/// [`is_shared`] for this user.
pub(super) fn shared_folders() -> impl Fn(&Path) -> bool {
    let home = std::env::var_os("HOME").map(PathBuf::from);
    let home = home.and_then(|home| home.canonicalize().ok());
    let temporary = std::env::temp_dir();
    move |folder| is_shared(folder, home.as_deref(), &temporary)
}

/// Whether a folder has more than one project in it, or none: nothing in it is sent.
fn is_shared(folder: &Path, home: Option<&Path>, temporary: &Path) -> bool {
    if folder == Path::new("/") || folder == temporary {
        return true;
    }
    // The home directories of others, if root is there.
    if folder == Path::new("/home") || folder.join(".ssh").exists() {
        return true;
    }
    // Some services have `/` as their home.
    if let Some(home) = home.filter(|home| *home != Path::new("/")) {
        if home.starts_with(folder) {
            return true;
        }
        if let Ok(inside) = folder.strip_prefix(home) {
            // ~/.ssh, ~/.config
            return inside.as_os_str().as_bytes().starts_with(b".");
        }
    }
    let is_below = |folders: &[&str]| folders.iter().any(|it| folder.starts_with(it));
    is_below(&SYSTEM) && !is_below(&NOT_SYSTEM) && !folder.starts_with(temporary)
}

pub(super) const NO_PROJECT: &str = "nothing is sent from a directory like /tmp or your home; \
                                     use a project directory";

/// Tells a user in a folder like the home directory that a file in it is not sent, if the command
/// names one.
pub(super) fn tell_unsent(args: &JobOptions, progress: &dyn Progress) {
    let is_here = |word: &&OsString| {
        let path = Path::new(word);
        path.is_relative() && path.is_file() && !args.data.iter().any(|data| path.ends_with(data))
    };
    let named = args.command.iter().skip(1).find(is_here);
    if let Some(file) = named.filter(|_| args.sends_project()) {
        let file = printable(&file.to_string_lossy());
        progress.message(&format!("{file} is not sent: {NO_PROJECT}"));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn folders_of_the_system_and_settings_of_the_user_are_not_sent() {
        let is_shared = |folder: &str, home: &str| {
            is_shared(Path::new(folder), Some(Path::new(home)), Path::new("/tmp"))
        };
        for folder in ["/", "/etc", "/etc/ssh", "/root", "/var/lib/x", "/home", "/home/ada", "/tmp"]
        {
            assert!(is_shared(folder, "/home/ada"), "{folder}");
        }
        for folder in ["/home/ada/.ssh", "/home/ada/.config/x"] {
            assert!(is_shared(folder, "/home/ada"), "{folder}");
        }
        for folder in ["/home/ada/x", "/home/ada/x/.y", "/tmp/x", "/data", "/usr/src/app"] {
            assert!(!is_shared(folder, "/home/ada"), "{folder}");
        }
        assert!(!is_shared("/root/x", "/root") && !is_shared("/var/lib/ci/x", "/var/lib/ci"));
        assert!(is_shared("/etc", "/") && !is_shared("/data", "/"));
        let other = tempfile::tempdir().unwrap();
        let is_other_shared = || is_shared(other.path().to_str().unwrap(), "/root");
        assert!(is_shared("/home", "/root") && !is_other_shared());
        fs::create_dir(other.path().join(".ssh")).unwrap();
        assert!(is_other_shared(), "the home directory of somebody else");
    }

    #[test]
    fn a_command_starts_only_in_a_folder_that_is_sent() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        fs::create_dir_all(root.join("data/sub")).unwrap();
        fs::create_dir(root.join("src")).unwrap();
        fs::write(root.join(".gitignore"), "data/\n").unwrap();
        let left_out = scan::scan(&root, &[], None).unwrap().left_out;
        let start = |folder: &str| {
            let project = Project { root: root.clone(), folder: "src".into() };
            let project = project.start_in(&root.join("src"), Path::new(folder))?;
            project.check_start(&left_out).map(|()| project.folder)
        };
        assert_eq!(start("").unwrap(), Path::new("src"));
        assert_eq!(start("..").unwrap(), Path::new(""));
        let told = |folder: &str| start(folder).unwrap_err().error.message;
        let expected = "data/ is not sent (.gitignore), so the command cannot start there";
        assert_eq!(told("../data/sub"), expected);
        assert_eq!(told("../.."), "--chdir=../..: not a directory of the project");
        assert!(told("missing").starts_with("--chdir=missing: "));
    }

    #[test]
    fn a_project_is_the_git_repository_or_the_current_folder() {
        let root = tempfile::tempdir().unwrap();
        let home = root.path().join("ada");
        for folder in ["repo/.git", "repo/src/deep", "plain/sub"] {
            fs::create_dir_all(home.join(folder)).unwrap();
        }
        let is_shared = |folder: &Path| home.starts_with(folder);
        let find = |folder: &str| {
            let found = Project::around(&home.join(folder), &is_shared)?;
            let root = found.root.strip_prefix(&home).unwrap().to_str().unwrap().to_owned();
            Some((root, found.folder.to_str().unwrap().to_owned()))
        };
        let found = |root: &str, folder: &str| Some((root.to_owned(), folder.to_owned()));
        assert_eq!(find("repo/src/deep"), found("repo", "src/deep"));
        assert_eq!(find("repo"), found("repo", ""));
        assert_eq!(find("plain/sub"), found("plain/sub", ""));
        assert_eq!(find(""), None);
        // Some people keep their settings in a repository.
        fs::create_dir(home.join(".git")).unwrap();
        assert_eq!((find("plain"), find("")), (found("plain", ""), None));
    }
}
