//! The directories in which the commands of a user keep their state and their caches.

use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::DEMO;
use crate::fs::create_private_folder;

/// A folder in which the commands of a user keep what they cannot make again.
#[derive(Clone, Copy, Debug, strum::VariantArray)]
pub(crate) enum StateFolder {
    /// The user's answers to the question of what a job gets.
    Answers,
    /// The pipes of the processes that forward ports.
    Forwards,
    /// What each job was submitted with.
    History,
    /// The paths that git has ignored at an earlier submission.
    Ignored,
    /// The folders into which the jobs of other projects were pulled.
    Pulls,
    /// What has arrived of the results of each project.
    Results,
    /// The paths that the jobs of each project share.
    SharedPaths,
    /// The terminals in which a question was not answered.
    Unanswered,
}

impl StateFolder {
    pub(crate) fn path(self) -> PathBuf {
        let name = match self {
            Self::Answers => "gpuvine-auto",
            Self::Forwards => "gpuvine-forwards",
            Self::History => "gpuvine-history",
            Self::Ignored => "gpuvine-ignored",
            Self::Pulls => "gpuvine-pulls",
            Self::Results => "gpuvine-results",
            Self::SharedPaths => "gpuvine-shared",
            Self::Unanswered => "gpuvine-unanswered",
        };
        let home = user_folder("XDG_STATE_HOME", ".local/state");
        home.unwrap_or_else(|| "/.local/state".into()).join(name)
    }
}

/// One of the user's base directories: the value of its variable, or else its usual place in the
/// home directory. In the shell of `gpuvine demo`, the demo's directory replaces both.
pub(crate) fn user_folder(variable: &str, in_home: &str) -> Option<PathBuf> {
    let path = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    if let Some(demo) = path(DEMO) {
        return Some(demo.join(in_home));
    }
    path(variable).or_else(|| Some(env::home_dir()?.join(in_home)))
}

/// The usual folder if it can be written, and else one with its name in the temporary directory.
/// The sandbox of a coding agent has a read-only home directory.
pub(super) fn or_temporary(usual: PathBuf) -> PathBuf {
    let elsewhere = || Some(own_temporary_folder()?.join(usual.file_name()?));
    if is_read_only(&usual) { elsewhere().unwrap_or(usual) } else { usual }
}

/// Whether the user may neither write to a folder nor create it.
fn is_read_only(folder: &Path) -> bool {
    let mut answers = folder.ancestors().map(|folder| access(folder, Access::WRITE_OK));
    let nearest = answers.find(|answer| *answer != Err(Errno::NOENT));
    matches!(nearest, Some(Err(Errno::ROFS | Errno::ACCESS)))
}

/// A folder in the temporary directory. `None` if another account could have put files into it.
fn own_temporary_folder() -> Option<PathBuf> {
    let user = geteuid().as_raw();
    let folder = env::temp_dir().join(format!("gpuvine-cache-{user}"));
    create_private_folder(&folder).ok()?;

    let found = folder.symlink_metadata().ok()?;
    (found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0).then_some(folder)
}
