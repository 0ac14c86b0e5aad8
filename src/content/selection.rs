//! Which files of a folder are meant: paths with wildcards, as in a shell.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use globset::{GlobBuilder, GlobMatcher};

use crate::model::files::{Kind, Manifest, SIDE_FILES, is_in_or_at, split};
use crate::model::folder::PATTERNS_MAX;
use crate::model::outside::is_beside_place;
use crate::model::results::literal;
use crate::model::text::{printable, printable_bytes};

/// What DuckDB adds to the name of a database for its log, which has the last transactions after a
/// crash.
pub(crate) const DUCKDB_LOG: &str = ".wal";

/// Longest pattern, in bytes.
const PATTERN_MAX: usize = 4_095;

/// What never travels out of a task's folder: git repositories, whose settings name programs that
/// git runs. Any folder with a file `HEAD` can be one.
const REPOSITORY: [&[u8]; 2] = [b".git", b"HEAD"];

/// The files that some patterns mean.
#[derive(Clone, Debug)]
pub(crate) struct Selection(Vec<Pattern>);

#[derive(Clone, Debug)]
struct Pattern {
    /// The names before the first wildcard.
    literal: Vec<u8>,
    /// `None` if everything is meant.
    glob: Option<GlobMatcher>,
    /// Most names in a path that it matches.
    depth: usize,
}

/// The pattern cannot be understood.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadPattern {
    /// There are too many.
    #[error("more than {PATTERNS_MAX} patterns")]
    TooMany,
    /// It is too long, or not a pattern.
    #[error("`{0}` is not a path or a pattern")]
    Syntax(String),
}

/// This file is not among those that were asked for, or has a name that could do harm.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the other node sent `{0}`: {1}")]
pub(crate) struct Unwanted(String, &'static str);

impl Selection {
    /// Patterns are relative and have no `.` or `..`.
    pub(crate) fn new(patterns: &[String]) -> Result<Self, BadPattern> {
        if patterns.len() > PATTERNS_MAX {
            return Err(BadPattern::TooMany);
        }
        let pattern = |text: &String| {
            let bad = || BadPattern::Syntax(printable(&text.chars().take(200).collect::<String>()));
            if text.len() > PATTERN_MAX {
                return Err(bad());
            }
            let mut builder = GlobBuilder::new(text);
            let glob = builder.literal_separator(true).backslash_escape(true).build();
            let glob = glob.map_err(|_| bad())?.compile_matcher();
            let glob = (!text.is_empty()).then_some(glob);
            let depth = if text.contains("**") { usize::MAX } else { depth(text.as_bytes()) };
            Ok(Pattern { literal: literal(text).as_bytes().to_vec(), glob, depth })
        };
        patterns.iter().map(pattern).collect::<Result<_, _>>().map(Self)
    }

    /// All files.
    pub(crate) fn everything() -> Self {
        Self(vec![Pattern { literal: Vec::new(), glob: None, depth: usize::MAX }])
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.0.iter().any(|pattern| pattern.glob.is_none())
    }

    /// Whether a file is meant: a pattern matches it, or a folder that it is in.
    pub(crate) fn has(&self, path: &[u8]) -> bool {
        let mut above = Some(path);
        while let Some(path) = above {
            if self.0.iter().any(|pattern| pattern.matches(path)) {
                return true;
            }
            above = Some(split(path).0).filter(|above| !above.is_empty());
        }
        false
    }

    /// Whether a file is meant, and has a name that may travel.
    pub(crate) fn takes(&self, path: &[u8]) -> bool {
        self.has(path) && bad_name(path).is_none()
    }

    /// Whether files in this folder can be meant.
    pub(crate) fn reaches(&self, folder: &[u8]) -> bool {
        let is_on_way = |Pattern { literal, depth: most, .. }: &Pattern| {
            is_in_or_at(literal, folder) || is_in_or_at(folder, literal) && depth(folder) < *most
        };
        self.0.iter().any(is_on_way) || self.has(folder)
    }

    /// Refuses what was not asked for. Nodes may lie.
    pub(crate) fn check(&self, manifest: &Manifest) -> Result<(), Unwanted> {
        let entries = manifest.entries.iter().map(|it| (&it.path, it.kind == Kind::Folder));
        for (path, is_folder) in entries.chain(manifest.removed.iter().map(|path| (path, false))) {
            let is_meant = self.has(path) || is_folder && self.reaches(path);
            let why = bad_name(path).or_else(|| (!is_meant).then_some("nobody has asked for it"));
            if let Some(why) = why {
                return Err(Unwanted(printable_bytes(path), why));
            }
        }
        Ok(())
    }

    /// The parts of the patterns before the first wildcard.
    pub(crate) fn literals(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|pattern| pattern.literal.as_slice())
    }

    /// Whether a pattern has this path literally, or continues behind it. Links there are those of
    /// the user, who has named them.
    pub(crate) fn names(&self, path: &[u8]) -> bool {
        self.0.iter().any(|pattern| is_in_or_at(&pattern.literal, path))
    }
}

impl Pattern {
    fn matches(&self, path: &[u8]) -> bool {
        self.glob.as_ref().is_none_or(|glob| glob.is_match(OsStr::from_bytes(path)))
    }
}

/// The pattern for the files that belong to the databases with this pattern.
pub(crate) fn side_files(database: &str) -> String {
    format!("{database}{{{},{DUCKDB_LOG}}}", SIDE_FILES.join(","))
}

/// The number of names in a path.
fn depth(path: &[u8]) -> usize {
    path.split(|byte| *byte == b'/').count()
}

/// Why a file may not get this name on another machine, if so.
pub(crate) fn bad_name(path: &[u8]) -> Option<&'static str> {
    let mut names = path.split(|byte| *byte == b'/');
    if path.iter().any(u8::is_ascii_control) {
        return Some("its name has control characters");
    }
    if is_beside_place(path) {
        return Some("it is beside a path of --out");
    }
    let is_git = |name: &[u8]| REPOSITORY.iter().any(|part| name.eq_ignore_ascii_case(part));
    names.any(is_git).then_some("git repositories stay")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::text::escape_glob;

    fn selection(patterns: &[&str]) -> Selection {
        let patterns: Vec<String> = patterns.iter().map(|it| (*it).to_owned()).collect();
        Selection::new(&patterns).unwrap()
    }

    #[test]
    fn a_folder_means_all_that_is_in_it() {
        let has = |pattern, path: &str| selection(&[pattern]).has(path.as_bytes());
        for (pattern, path) in [
            ("runs", "runs"),
            ("runs", "runs/1/model.pt"),
            ("runs/*.pt", "runs/model.pt"),
            ("*.log", "a.log"),
            ("runs/*", "runs/1/a"),
            ("**/*.pt", "a/b/c.pt"),
            ("", "anything/at/all"),
            ("a\\*", "a*"),
        ] {
            assert!(has(pattern, path), "{pattern} {path}");
        }
        for (pattern, path) in [
            ("runs", "runs2/a"),
            ("runs/*.pt", "runs/1/a.pt"),
            ("*.log", "a/b.log"),
            ("a\\*", "ab"),
        ] {
            assert!(!has(pattern, path), "{pattern} {path}");
        }
        assert!(!selection(&[]).has(b"a"));
    }

    #[test]
    fn only_folders_on_the_way_are_searched() {
        let selection = selection(&["exp/runs", "logs/*.txt"]);
        for folder in ["", "exp", "exp/runs", "exp/runs/1", "logs"] {
            assert!(selection.reaches(folder.as_bytes()), "{folder}");
        }
        for folder in ["data", "exp/other", "ex", "logs/old"] {
            assert!(!selection.reaches(folder.as_bytes()), "{folder}");
        }
        let names = |path: &str| selection.names(path.as_bytes());
        assert!(names("exp") && names("exp/runs") && names("logs"));
        assert!(!names("exp/runs/1") && !names("logs/a.txt"));
    }

    #[test]
    fn an_escaped_path_means_only_itself() {
        let paths = [r"a\b", "ab", "a*", "a[b]", "a{b,c}", r"a\", r"a\*", "a?"];
        for path in paths {
            let selection = selection(&[&escape_glob(path)]);
            let meant: Vec<_> =
                paths.into_iter().filter(|it| selection.has(it.as_bytes())).collect();
            assert_eq!(meant, [path]);
        }
    }

    #[test]
    fn patterns_have_limits() {
        assert!(Selection::new(&vec!["a".into(); PATTERNS_MAX + 1]).is_err());
        assert!(Selection::new(&["a{".into()]).is_err());
        assert!(Selection::new(&["a".repeat(PATTERN_MAX + 1)]).is_err());
    }

    #[test]
    fn names_that_could_do_harm_stay() {
        for path in
            [&b".git/hooks/post-commit"[..], b"a/.GIT/x", b"runs/head", b"a\x1b[2J", b"a\nb"]
        {
            assert!(bad_name(path).is_some(), "{path:?}");
        }
        assert_eq!(bad_name("é \u{ff}/.gitignore".as_bytes()), None);
    }
}
