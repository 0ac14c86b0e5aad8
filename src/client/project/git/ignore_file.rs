//! Reads files in the format of `.gitignore`, in the encodings that editors and shells save them
//! in. Their rules keep private files at home, so a file that cannot be read matches everything.

use std::path::Path;
use std::{fs, io};

use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::warn_once;

/// The name of gpuvine's own file with rules.
pub(in crate::client) const OWN: &str = ".gpuvineignore";

/// Most bytes of a file with rules.
const SIZE_MAX: u64 = 16 * 1024 * 1024;

/// The rules of the `.gpuvineignore` in a folder. `None` if there are none.
pub(in crate::client) fn own(folder: &Path) -> Option<Gitignore> {
    let file = folder.join(OWN);
    file.symlink_metadata().ok()?;
    let rules = read(folder, &file).unwrap_or_else(|error| {
        warn_once(format!(
            "nothing in its directory is sent: cannot read {}: {error}",
            file.display()
        ));
        everything(folder)
    });
    Some(rules).filter(|rules| !rules.is_empty())
}

/// The rules for a folder in one of git's files. `None` if there are none.
pub(in crate::client) fn of_git(folder: &Path, file: &Path) -> Option<Gitignore> {
    file.metadata().ok().filter(fs::Metadata::is_file)?;
    let rules = read(folder, file).unwrap_or_else(|error| {
        let (folder_name, file) = (folder.display(), file.display());
        warn_once(format!(
            "only tracked files of {folder_name} are sent: cannot read {file}: {error}"
        ));
        everything(folder)
    });
    Some(rules).filter(|rules| !rules.is_empty())
}

fn everything(folder: &Path) -> Gitignore {
    let mut rules = GitignoreBuilder::new(folder);
    rules.add_line(None, "*").and_then(|rules| rules.build()).unwrap_or_else(|_| Gitignore::empty())
}

fn read(folder: &Path, file: &Path) -> io::Result<Gitignore> {
    parse(folder, file, &text_of(file)?)
}

pub(in crate::client) fn text_of(file: &Path) -> io::Result<String> {
    let found = file.metadata()?;
    if !found.is_file() || found.len() > SIZE_MAX {
        return Err(io::Error::other("not a text file"));
    }
    let text = decode(&fs::read(file)?);
    text.ok_or_else(|| io::Error::other("unknown encoding; save it as UTF-8"))
}

/// The rules for a folder in the text of a file.
pub(in crate::client) fn parse(folder: &Path, file: &Path, text: &str) -> io::Result<Gitignore> {
    let line_end = if text.contains('\n') { '\n' } else { '\r' };
    let mut rules = GitignoreBuilder::new(folder);
    for (number, line) in (1..).zip(text.split(line_end)) {
        // Files that were joined with `cat` have a byte order mark on a later line.
        let line = line.trim_start_matches('\u{feff}');
        let added = rules.add_line(None, line.strip_suffix('\r').unwrap_or(line));
        // Git skips such a line in its own files without a word.
        if let Some(error) = added.err().filter(|_| file.ends_with(OWN)) {
            warn_once(format!("line {number} of {} has no effect: {error}", file.display()));
        }
    }
    rules.build().map_err(io::Error::other)
}

fn decode(bytes: &[u8]) -> Option<String> {
    match bytes {
        // A shell has appended UTF-8 to UTF-16.
        [0xff, 0xfe, .., b'\n'] => None,
        [0xfe, 0xff, .., last, b'\n'] if *last != 0 => None,
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        // UTF-16 without a mark, which PowerShell's `>>` also appends to a file in UTF-8. Only
        // ASCII can be recognized in it.
        _ if bytes.contains(&0) => {
            let text = bytes.iter().filter(|byte| **byte != 0);
            let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
            text.map(|byte| is_text(byte).then_some(char::from(*byte))).collect()
        }
        _ => Some(bytes.split_inclusive(|byte| *byte == b'\n').map(decode_line).collect()),
    }
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (units, []) = bytes.as_chunks() else { return None };
    let text = char::decode_utf16(units.iter().copied().map(unit));
    // UTF-32 begins with the same mark, and has an empty unit after each character.
    text.filter(|it| *it != Ok('\0')).collect::<Result<_, _>>().ok()
}

/// The letters of an unknown code page match any text, except in a rule that brings files back.
fn decode_line(line: &[u8]) -> String {
    let mut text = String::new();
    for chunk in line.utf8_chunks() {
        text.push_str(chunk.valid());
        match chunk.invalid() {
            [] => {}
            _ if text.starts_with('!') => return "\n".into(),
            _ if text.ends_with('*') => {}
            _ => text.push('*'),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 4] = ["secret", "clé.pem", "last", "train.py"];

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn ignored(rules: Option<Gitignore>, folder: &Path) -> Vec<&'static str> {
        let rules = rules.unwrap();
        let is_ignored = |name: &&str| rules.matched(folder.join(name), false).is_ignore();
        NAMES.into_iter().filter(is_ignored).collect()
    }

    fn assert_ignores(saved: &[u8], expected: &[&str]) {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        fs::write(folder.join(OWN), saved).unwrap();
        assert_eq!(ignored(own(folder), folder), expected, "{saved:?}");
        assert_eq!(ignored(of_git(folder, &folder.join(OWN)), folder), expected, "{saved:?}");
    }

    #[test]
    fn rules_are_obeyed_however_they_were_saved() {
        let text = "\u{feff}secret\r\nclé.pem\r\nlast";
        for saved in [
            text.into(),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
            text.chars().flat_map(|it| u32::from(it).to_le_bytes()).collect(),
            "secret\rclé.pem\rlast\r".into(),
            "secret\n\u{feff}clé.pem\nlast \n".into(),
            b"secret\r\ncl\xe9.pem\r\n!\xe9\r\nlast\r\n".into(),
            utf16("secret\r\n*.pem\r\nlast\r\n", u16::to_be_bytes),
            [b"secret\n".into(), utf16("*.pem\r\nlast\r\n", u16::to_le_bytes)].concat(),
        ] {
            assert_ignores(&saved, &NAMES[..3]);
        }
    }

    #[test]
    fn a_file_that_cannot_be_read_matches_everything() {
        let start = utf16("\u{feff}secret\r\n", u16::to_le_bytes);
        assert_ignores(&[&start, &b"*.pem\n"[..]].concat(), &NAMES);
        assert_ignores(&start[..start.len() - 3], &NAMES);
        assert_ignores(&utf16("clé.pem\n", u16::to_le_bytes), &NAMES);
        let folder = tempfile::tempdir().unwrap();
        assert!(own(folder.path()).is_none());
        std::os::unix::fs::symlink("missing", folder.path().join(OWN)).unwrap();
        assert_eq!(ignored(own(folder.path()), folder.path()), NAMES);
    }
}
