//! Recognizes the copies that editors and people keep beside a file. The copy of an ignored file
//! has the same secrets, but seldom matches the same rule.

use std::path::{Path, PathBuf};

/// The endings of backups by nano, vim, patch, git, sed, JetBrains' editors and the Finder.
const BACKUP_ENDINGS: [&str; 11] = [
    "~",
    ".save",
    ".bak",
    ".backup",
    ".old",
    ".orig",
    ".rej",
    ".tmp",
    "___jb_tmp___",
    "___jb_old___",
    " copy",
];

/// The endings of swap and undo files. Their names also get a leading dot, unless they have one.
const HIDDEN_ENDINGS: [&str; 6] = [".swp", ".swo", ".swn", ".swx", ".un~", ".kate-swp"];

/// The files of which this file may be a copy, judging by its name.
pub(super) fn originals_of(path: &Path) -> Vec<PathBuf> {
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else { return Vec::new() };
    if let Some(folder) = path.parent().filter(|folder| folder.ends_with(".ipynb_checkpoints")) {
        return vec![folder.with_file_name(name.replacen("-checkpoint", "", 1))];
    }

    // nano and the Finder number further copies: `.env.save.1` and `.env copy 2`.
    let unnumbered = name.trim_end_matches(|last: char| last.is_ascii_digit());
    let unnumbered = unnumbered.trim_end_matches(['.', ' ']);
    let mut names: Vec<&str> =
        BACKUP_ENDINGS.iter().filter_map(|ending| unnumbered.strip_suffix(ending)).collect();

    for hidden in HIDDEN_ENDINGS.iter().filter_map(|ending| name.strip_suffix(ending)) {
        names.push(hidden);
        names.extend(hidden.strip_prefix('.'));
    }

    // Emacs writes `#.env#` and `.env.~1~`.
    names.extend(name.strip_prefix('#').and_then(|rest| rest.strip_suffix('#')));
    names.extend(name.strip_suffix('~').and_then(|rest| Some(rest.rsplit_once(".~")?.0)));

    names.retain(|name| !matches!(*name, "" | "." | ".."));
    names.into_iter().map(|name| path.with_file_name(name)).collect()
}
