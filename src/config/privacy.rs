//! The settings that say which files of a node's owner the jobs of other users can reach.

use std::fs::File;
use std::io;
use std::path::{Component, Path, PathBuf};

use serde::Deserialize;
use serde::de::{Deserializer, Error as _};

use crate::model::text::printable;

/// This empty file in the state folder marks a private node. The mark is no key of `config.toml`,
/// because people replace that file, and because earlier versions refuse unknown keys.
const MARK: &str = "private";

/// After a path in `open_paths`, this lets jobs write there.
const WRITABLE: &str = ":rw";

/// Most entries of one setting. Each takes a mount in each task.
const PATHS_MAX: usize = 256;

/// No task can start without these folders.
const SYSTEM: [&str; 8] = ["/", "/bin", "/dev", "/etc", "/lib", "/proc", "/usr", "/usr/lib"];

/// Whether the node in this state folder hides its owner's whole home directory. A node that has
/// joined before 0.4 hides only the keys.
pub(crate) fn is_private(dir: &Path) -> bool {
    dir.join(MARK).try_exists().unwrap_or(true)
}

pub(crate) fn make_private(dir: &Path) -> io::Result<()> {
    File::create(dir.join(MARK))?;
    File::open(dir)?.sync_all()
}

/// An entry of `open_paths` or `hidden_paths`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct PathSetting {
    /// A relative path starts in the home directory.
    pub(crate) path: PathBuf,
    pub(crate) is_writable: bool,
}

impl TryFrom<String> for PathSetting {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let text = text.trim();
        let path = text.strip_suffix(WRITABLE).or_else(|| text.strip_suffix(":ro"));
        let path = Path::new(path.unwrap_or(text));
        let in_home = ["~", "$HOME"].into_iter().find_map(|home| path.strip_prefix(home).ok());

        let mistake = if in_home.is_none() && path.is_relative() {
            "must start with / or ~/"
        } else if SYSTEM.map(Path::new).contains(&path) {
            "belongs to the system: name a directory in it"
        } else if text.contains(['*', '\0'])
            || path.components().any(|part| part == Component::ParentDir)
        {
            "must be one plain path, without * or .."
        } else {
            let path = in_home.unwrap_or(path).components().collect();
            return Ok(Self { path, is_writable: text.ends_with(WRITABLE) });
        };
        Err(format!("\"{}\" {mistake}; example: [\"~/datasets\"]", printable(text)))
    }
}

pub(super) fn paths<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<PathSetting>, D::Error> {
    let paths = Vec::deserialize(from)?;
    match paths.len() {
        0..=PATHS_MAX => Ok(paths),
        count => Err(D::Error::custom(format!(
            "{count} paths, but at most {PATHS_MAX} are allowed: name their parent directories"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_read_as_people_type_it_or_is_refused() {
        let read = |text: &str| PathSetting::try_from(text.to_owned());
        for text in ["~/my data", " ~/my data/ ", "$HOME//my data:ro"] {
            assert_eq!(read(text), Ok(PathSetting { path: "my data".into(), is_writable: false }));
        }
        assert_eq!(read("/srv:rw"), Ok(PathSetting { path: "/srv".into(), is_writable: true }));
        for text in ["", "data", "~bob/data", "/", "/usr/", "~/*.key", "~/a/../b"] {
            assert!(read(text).is_err(), "{text}");
        }

        let list = |count| crate::config::parse(&format!("hidden_paths = {:?}", vec!["/a"; count]));
        assert_eq!([PATHS_MAX, PATHS_MAX + 1].map(|count| list(count).is_ok()), [true, false]);
    }
}
