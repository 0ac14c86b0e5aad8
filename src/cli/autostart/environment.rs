//! The variables of a daemon in the background. It does not inherit those of the shell that has
//! started it, so they are kept in a file of the state folder.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::PathBuf;

use crate::config::Paths;
use crate::model::order::CollectMap as _;
use crate::runtime::environment::network;
use crate::store::atomic_file;

/// The variables that choose the GPUs of a node.
const MASKS: [&str; 2] = ["CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"];

/// Lines like `NAME="value"`, which systemd reads, too.
pub(in crate::cli) fn file(paths: &Paths) -> PathBuf {
    paths.dir.join("environment")
}

pub(in crate::cli) fn read(paths: &Paths) -> BTreeMap<String, String> {
    let text = fs::read(file(paths)).unwrap_or_default();
    let text = String::from_utf8_lossy(&crate::model::saved_text::plain(&text)).into_owned();
    let variable = |line: &str| {
        let (name, value) =
            line.trim().split_once('=').filter(|_| !line.trim().starts_with('#'))?;
        Some((name.trim().to_owned(), shlex::split(value)?.join(" ")))
    };
    text.lines().filter_map(variable).collect_map()
}

/// The masks of this process that the daemon does not have.
pub(in crate::cli) fn other_masks(paths: &Paths) -> impl Iterator<Item = &'static str> {
    let kept = read(paths);
    MASKS
        .into_iter()
        .filter(move |name| std::env::var(name).is_ok_and(|it| kept.get(*name) != Some(&it)))
}

/// Adds the proxies and certificates of this process to the file, and its masks if there is no file
/// yet: later, a mask is more likely meant for a program in that shell. Returns the names of the
/// variables that are new there.
pub(in crate::cli) fn keep(paths: &Paths) -> io::Result<Vec<String>> {
    let before = read(paths);
    let is_first = !file(paths).exists();
    let names = MASKS.map(str::to_owned).into_iter().filter(|_| is_first).chain(network::names());
    let mut new: BTreeMap<_, _> = names
        .filter_map(|name| Some((std::env::var(&name).ok()?, name)))
        .map(|(value, name)| (name, value))
        .collect_map();
    new.retain(|name, value| before.get(name) != Some(value) && !value.contains('\n'));
    if new.is_empty() && !is_first {
        return Ok(Vec::new());
    }
    let old = fs::read_to_string(file(paths)).unwrap_or_default();
    let is_kept =
        |line: &&str| line.split_once('=').is_none_or(|it| !new.contains_key(it.0.trim()));
    let mut text: String = old.lines().filter(is_kept).flat_map(|line| [line, "\n"]).collect();
    for (name, value) in &new {
        let _ = writeln!(text, "{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""));
    }
    atomic_file::replace_edited(&file(paths), text.as_bytes())?;
    Ok(new.into_keys().collect())
}
