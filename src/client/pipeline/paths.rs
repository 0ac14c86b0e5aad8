//! Which paths a job shares with others: those of `--out-shared`, and the databases in `--out`.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::registry::Record;
use crate::api::Results;
use crate::client::Error;
use crate::client::job::JobOptions;
use crate::client::project::Project;
use crate::client::project::packages::read;
use crate::client::start_files::Wish;
use crate::content::Selection;
use crate::content::sqlite::is_database;
use crate::model::files::Manifest;
use crate::model::folder::resolve;
use crate::model::pipeline::SharedPath;
use crate::model::results::literal;
use crate::model::text::{escape_glob, printable};
use crate::results::wanted::DATABASES;

/// The paths of `--out-shared`. Adds them to `--out`, whose rules they follow on this machine.
pub(in crate::client) fn named(
    options: &mut JobOptions,
    project: Option<&Project>,
) -> Result<Vec<Wish>, Error> {
    let mut wishes = Vec::new();
    for named in &options.out_shared {
        let refuse = |why| Error::usage(format!("--out-shared {}: {why}", printable(named)));
        let project =
            project.ok_or_else(|| refuse("no project is sent; run this in its directory"))?;
        let path = in_project(named, project)
            .ok_or_else(|| refuse("not in the directory that is sent"))?;
        let is_folder = match project.root.join(&path).metadata() {
            Ok(found) => found.is_dir(),
            Err(_) if named.contains(['*', '?']) => {
                return Err(refuse("it takes no wildcards; name a directory"));
            }
            Err(_) => named.ends_with('/') || !has_extension(&path),
        };
        options.out.push(escape_glob(named));
        wishes.push(Wish { path, is_folder, is_named: true });
    }
    Ok(wishes)
}

/// Whether a path ends like `log.csv`, and not like `lr-0.01`.
fn has_extension(path: &str) -> bool {
    let extension = Path::new(path).extension().unwrap_or_default();
    extension.as_bytes().first().is_some_and(u8::is_ascii_alphabetic)
}

fn in_project(named: &str, project: &Project) -> Option<String> {
    let path = match Path::new(named).strip_prefix(&project.root) {
        Ok(inside) => resolve(b"", inside.as_os_str().as_bytes()),
        Err(_) => resolve(project.folder.as_os_str().as_bytes(), named.as_bytes()),
    };
    String::from_utf8(path?).ok()
}

/// The SQLite databases among the results: those that exist, and those that `--out`, the command
/// or its script names like one. Hidden ones are the caches of tools.
pub(super) fn databases(
    results: &Results,
    sent: &Manifest,
    (project, command): (&Project, &[OsString]),
) -> Vec<Wish> {
    let Ok(selection) = Selection::new(&results.wanted.patterns) else { return Vec::new() };
    let is_like_one = |it: &str| literal(it) == it && DATABASES.iter().any(|end| it.ends_with(end));
    let words = command.iter().filter_map(|word| word.to_str());
    let words = words.flat_map(|word| word.split([' ', '=', ';', '\'', '"', '?']));
    let is_script = |it: &String| {
        [".py", ".sh"].iter().any(|end| it.ends_with(end)) && sent.find(it.as_bytes()).is_some()
    };
    let scripts = words.clone().filter_map(|it| in_project(it, project)).filter(is_script);
    let scripts: Vec<String> = scripts.map(|it| read(&project.root.join(it))).collect();
    let quoted = scripts
        .iter()
        .flat_map(|text| text.lines())
        .flat_map(|line| line.split(['\'', '"']).skip(1).step_by(2));
    let addresses = words.chain(quoted.filter(|it| !it.contains(' '))).filter_map(|word| {
        let path = word.strip_prefix("sqlite:///").or_else(|| is_like_one(word).then_some(word));
        in_project(path?.split('?').next()?, project).filter(|it| !DATABASES.contains(&it.as_str()))
    });
    let named = results.wanted.patterns.iter().filter(|it| is_like_one(it)).cloned();
    let has_pages = |(_, size)| size > 0 && size % 512 == 0;
    let files = sent.entries.iter().filter(|entry| entry.kind.content().is_some_and(has_pages));
    let files = files.filter_map(|entry| String::from_utf8(entry.path.to_vec()).ok());
    let is_visible =
        |it: &String| selection.names(it.as_bytes()) || !it.starts_with('.') && !it.contains("/.");
    let is_one = |path: &String| {
        let at = results.root.join(path);
        at.metadata().ok().is_none_or(|found| {
            found.is_file() && (found.len() == 0 || File::open(at).is_ok_and(|it| is_database(&it)))
        })
    };
    // The name of an element's own database has a variable.
    let all = named
        .chain(addresses.filter(|it| !it.contains(['$', '{', '%', ':'])))
        .chain(files.filter(is_visible));
    let found = all.filter(|it| selection.takes(it.as_bytes()) && is_one(it));
    found.map(|path| Wish { path, is_folder: false, is_named: false }).collect()
}

/// The paths among the results that other jobs share. A second copy of one could not come home.
pub(super) fn in_use(results: &Results, open: &[Record]) -> Vec<Wish> {
    let Ok(selection) = Selection::new(&results.wanted.patterns) else { return Vec::new() };
    let is_meant =
        |it: &&SharedPath| selection.has(it.path.as_bytes()) || selection.names(it.path.as_bytes());
    let meant = open.iter().map(|record| &record.shared).filter(is_meant);
    meant
        .map(|it| Wish { path: it.path.clone(), is_folder: it.is_folder, is_named: false })
        .collect()
}

pub(super) fn shown(shared: &SharedPath) -> String {
    printable(&shared.path) + if shared.is_folder { "/" } else { "" }
}
