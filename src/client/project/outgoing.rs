//! Decides which private files and logins may leave the user's machine.
//!
//! The ignore rules (`rules.rs`) say which files are private. All other files of a project are
//! sent.

mod credentials;
mod key_search;

pub(in crate::client) use self::credentials::{Sign, is_secret_variable};
pub(in crate::client) use self::key_search::{KeySearch, files_with_keys};
use crate::fs::kinds::{is_among, is_code, is_hidden, words};
use crate::model::files::split;

/// Something that stays on the user's machine unless it is asked for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Private<'a> {
    /// A file or folder that git ignores, with its name.
    IgnoredFile(&'a [u8]),
    /// A file that a rule has ignored at an earlier submission or `sync`.
    OnceIgnoredFile,
    /// A login of Docker or podman, with the key under which it is stored.
    Login(&'a str),
}

/// How a job asks for something, from the least to the most deliberate way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Asked {
    Not,
    /// By a pattern that means the whole project, such as `--out .`.
    WithProject,
    /// By an option that may come from the files of a cloned project.
    ByName,
    /// By an option that the user has typed.
    ByUser,
}

/// After a login in a browser, Docker stores the OAuth tokens of the whole account under keys that
/// end like this. They are no logins at a registry.
const ACCOUNT_TOKENS: [&str; 2] = ["/v1/access-token", "/v1/refresh-token"];

pub(super) fn may_leave(private: Private<'_>, asked: Asked) -> bool {
    match private {
        // Hidden files, such as `.env`, are more often secrets than results.
        Private::IgnoredFile([b'.', ..]) => asked >= Asked::ByName,
        Private::IgnoredFile(_) => asked >= Asked::WithProject,
        Private::Login(key) if ACCOUNT_TOKENS.iter().any(|end| key.ends_with(end)) => false,
        Private::OnceIgnoredFile | Private::Login(_) => asked == Asked::ByUser,
    }
}

/// Why gpuvine does not send something that no option names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Secrecy {
    Hidden,
    Credentials,
}

impl Secrecy {
    /// Judges by the last name of a path.
    pub(in crate::client) fn of_name(path: &[u8], is_folder: bool) -> Option<Self> {
        if is_hidden(path) {
            return Some(Self::Hidden);
        }
        credentials::has_name_of_one(split(path).1, is_folder).then_some(Self::Credentials)
    }

    pub(in crate::client) const fn reason(self) -> &'static str {
        match self {
            Self::Hidden => "hidden",
            Self::Credentials => "may have a key or a password",
        }
    }
}

/// Whether the name of a file of the project says that the file has credentials. Source files such
/// as `auth.py`, and patterns such as `.env.example`, are judged only by their text.
pub(in crate::client) fn has_name_of_key(path: &[u8]) -> bool {
    let name = split(path).1;
    credentials::has_name_of_one(name, false)
        && !is_code(path)
        && !words(name).any(|word| is_among(word, "dist example sample template"))
}
