//! Gives files with accents in their names the spelling that programs use.
//!
//! The Finder of macOS writes `é` as `e` and an accent, and keyboards write one character. A Mac
//! finds the file by both. Linux does not, so a job gets the second spelling, as git stores it.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use icu_normalizer::ComposingNormalizerBorrowed;

/// The name that a file in this folder has in a job.
pub(super) fn composed(folder: &Path, name: OsString) -> OsString {
    let inode = |name: &str| {
        let found = folder.join(name).symlink_metadata().ok()?;
        // With hard links, the folder may list both names.
        (found.is_dir() || found.nlink() == 1).then(|| found.ino())
    };
    composed_if(name, |one, other| inode(one).is_some_and(|one| inode(other) == Some(one)))
}

fn composed_if(name: OsString, is_same_file: impl Fn(&str, &str) -> bool) -> OsString {
    let Some(text) = name.to_str().filter(|text| !text.is_ascii()) else { return name };
    let composed = ComposingNormalizerBorrowed::new_nfc().normalize(text);
    if composed != text && is_same_file(&composed, text) { composed.as_ref().into() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APART: &str = "donne\u{301}es.csv";

    #[test]
    fn a_name_is_composed_only_where_both_spellings_are_one_file() {
        assert_eq!(composed_if(APART.into(), |_, _| true), "donn\u{e9}es.csv");
        assert_eq!(composed_if(APART.into(), |_, _| false), APART);
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(APART), "").unwrap();
        let is_one_file = folder.path().join("donn\u{e9}es.csv").exists();
        assert_eq!(composed(folder.path(), APART.into()) != APART, is_one_file);
    }
}
