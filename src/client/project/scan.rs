//! Lists the files of a project, and what is left out.

mod accents;
mod additions;
mod downloads;
mod earlier;
mod inferred;
mod inherited;
mod left_out;
mod newest;
mod stream;
mod unasked;
mod unlisted;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirEntry, FileType, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

pub(in crate::client) use self::additions::Additions;
pub(crate) use self::earlier::{Chosen, Earlier, RESULTS_MAX};
pub(in crate::client) use self::inherited::{EarlierJobs, Inherited, Patterns};
pub(in crate::client) use self::left_out::LeftOut;
pub(super) use self::stream::{has_more_than, stream_data};
pub(in crate::client) use self::unasked::Unasked;
use super::outgoing::{KeySearch, Secrecy, files_with_keys};
use super::rules::{Decision, GIT, OWN, Rules};
use crate::client::Error;
use crate::content::checkpoint::is_step;
use crate::content::{PrivateFolders, map_parallel, may_follow};
use crate::fs::stamp::{Stamp, UNFINISHED};
use crate::model::files::{ENTRIES_MAX, join, portable_link, split};
use crate::model::folder::resolve;
use crate::model::outside::below_outside;

/// The files of so many folders are looked at together. Each of these folders stays open until
/// then.
const OPEN_MAX: usize = 64;

/// How the reason begins for which a link is left out.
pub(in crate::client) const LINK_TO: &str = "link to ";

/// What a folder is to a job. That decides which of its files are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Role {
    Project,
    /// The user has named it, so all its files are sent.
    Data,
    /// gpuvine has chosen it, so hidden files and likely credentials are left out.
    InferredData,
    /// The same for the source of a package, in which the rules of git apply, too.
    InferredPackage,
}

/// What a project consists of.
#[derive(Clone, Debug, Default)]
pub(in crate::client) struct Scan {
    /// Ordered by path, as in a manifest.
    pub(super) found: Vec<Found>,
    pub(in crate::client) left_out: Vec<LeftOut>,
    /// The files with ignore rules in the listed folders, whether they are sent or not.
    pub(super) rule_files: Vec<PathBuf>,
    /// What git ignores, and was looked at because it may be an earlier result.
    pub(super) ignored: BTreeSet<Vec<u8>>,
    /// The part of that which `.gpuvineignore` names.
    pub(super) excluded: BTreeSet<Vec<u8>>,
    /// The folders of a project that have a `.git` which is not sent, the topmost first.
    pub(super) repositories: Vec<Vec<u8>>,
    /// Empty for data, which all tasks of a node can share.
    pub(super) private_folders: PrivateFolders,
    /// What has become of the earlier results.
    pub(in crate::client) results: Chosen,
    /// How many files and folders were looked at only because they may be earlier results.
    pub(super) results_seen: usize,
    /// The names and the contents of the files that gpuvine adds at the top of the project.
    pub(super) generated: Vec<(&'static str, String)>,
}

/// One file, folder or link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// Relative to the project.
    pub(super) path: Vec<u8>,
    pub(super) what: What,
    /// In nanoseconds since 1970.
    pub(super) modified: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    File { stamp: Stamp, executable: bool, private: bool },
    Folder,
    Link(Vec<u8>),
}

impl Scan {
    /// Whether there is no file.
    pub(in crate::client) fn is_empty(&self) -> bool {
        self.generated.is_empty() && !self.found.iter().any(|found| found.stamp().is_some())
    }

    /// Whether a path of the project is sent.
    pub(in crate::client) fn has(&self, path: &[u8]) -> bool {
        self.find(path).is_some()
    }

    /// The paths of the files that are sent.
    pub(in crate::client) fn files(&self) -> impl Iterator<Item = &[u8]> {
        self.found.iter().filter(|found| found.stamp().is_some()).map(|found| &found.path[..])
    }

    /// The same, each with its stamp.
    pub(in crate::client) fn stamps(&self) -> impl Iterator<Item = (&[u8], &Stamp)> {
        self.found.iter().filter_map(|found| Some((&found.path[..], found.stamp()?)))
    }

    fn find(&self, path: &[u8]) -> Option<&Found> {
        let position = self.found.binary_search_by(|found| found.path.as_slice().cmp(path));
        self.found.get(position.ok()?)
    }

    /// Removes the earlier results that are not sent.
    fn choose(&mut self, root: &Path, earlier: Option<&Earlier>) {
        if let Some(earlier) = earlier {
            earlier.choose(root, self, self.results_seen > RESULTS_MAX);
        }
    }

    /// Bytes of all files.
    pub(in crate::client) fn bytes(&self) -> u64 {
        self.found.iter().filter_map(|found| Some(found.stamp()?.size)).sum()
    }

    /// Adds an empty folder for each of these paths, and the folders that it is in.
    fn add_places(&mut self, data: &[&Path]) {
        let folders =
            data.iter().copied().flat_map(Path::ancestors).map(|path| path.as_os_str().as_bytes());
        let folders: BTreeSet<&[u8]> = folders.filter(|path| !path.is_empty()).collect();
        self.found.retain(|found| !folders.contains(found.path.as_slice()));
        let places = folders.into_iter().map(<[u8]>::to_vec);
        self.found.extend(places.map(|path| Found { path, what: What::Folder, modified: None }));
        self.found.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    }
}

impl Found {
    /// A file or a folder.
    fn new(path: Vec<u8>, found: &Metadata) -> Self {
        let stamp = Stamp::from(found);
        let executable = found.mode() & 0o100 != 0;
        let private = found.mode() & 0o004 == 0;
        let what =
            if found.is_dir() { What::Folder } else { What::File { stamp, executable, private } };
        Self { path, what, modified: stamp.modified.try_into().ok() }
    }

    fn size(&self) -> u64 {
        self.stamp().map_or(0, |stamp| stamp.size)
    }

    /// `None` if this is no file.
    pub(super) fn stamp(&self) -> Option<&Stamp> {
        match &self.what {
            What::File { stamp, .. } => Some(stamp),
            _ => None,
        }
    }
}

/// Lists the files of the project in this folder, with places for this data, and with the results
/// of earlier jobs.
pub(in crate::client) fn scan(
    root: &Path,
    data: &[&Path],
    earlier: Option<&Earlier>,
) -> Result<Scan, Error> {
    let mut scan = list_project(root, data, earlier)?;
    scan.choose(root, earlier);
    scan.add_places(data);
    Ok(scan)
}

/// Lists a project with all its earlier results. [`Scan::complete`] makes the files of a job of it.
pub(in crate::client) fn list_project(
    root: &Path,
    data: &[&Path],
    earlier: Option<&Earlier>,
) -> Result<Scan, Error> {
    Search::new(root, data, earlier, Role::Project).finish()
}

/// Lists the files in a folder with data, also those that git ignores.
pub(in crate::client) fn scan_data(root: &Path, role: Role) -> Result<Scan, Error> {
    Search::new(root, &[], None, role).finish()
}

/// One file of a folder.
pub(in crate::client) fn only_file(root: &Path, name: &str) -> Result<Scan, Error> {
    let found = Found::new(name.into(), &root.join(name).metadata()?);
    // The same program has the same manifest on all machines.
    Ok(Scan { found: vec![Found { modified: None, ..found }], ..Scan::default() })
}

/// A search through a project, or through a folder with data.
struct Search<'a> {
    root: &'a Path,
    is_project: bool,
    follows_git: bool,
    /// Set if gpuvine has chosen the folder, and not its user.
    keys: Option<KeySearch>,
    /// The places of data in the project.
    data: Vec<PathBuf>,
    earlier: Option<&'a Earlier>,
    scan: Scan,
    /// The folders that were not listed yet.
    folders: Vec<Folder>,
    /// The files that were not looked at yet.
    files: Vec<(Vec<u8>, DirEntry)>,
    /// Whether a link to a folder was followed. Behind it, `..` leads somewhere else.
    has_followed: bool,
}

/// A folder in which files are searched.
struct Folder {
    at: PathBuf,
    /// Relative to the project. Set when it is listed.
    path: Vec<u8>,
    rules: Rc<Rules>,
    /// Why all that is in it is left out, except for data.
    left_out: Option<&'static str>,
}

impl Folder {
    const fn new(at: PathBuf, rules: Rc<Rules>, left_out: Option<&'static str>) -> Self {
        Self { at, path: Vec::new(), rules, left_out }
    }
}

impl<'a> Search<'a> {
    fn new(root: &'a Path, data: &[&Path], earlier: Option<&'a Earlier>, role: Role) -> Self {
        let follows_git = matches!(role, Role::Project | Role::InferredPackage);
        let rules = if follows_git { Rules::of_git(root) } else { Rules::of_data(root) };
        Self {
            root,
            is_project: role == Role::Project,
            follows_git,
            keys: matches!(role, Role::InferredData | Role::InferredPackage)
                .then(|| KeySearch::of(root)),
            data: data.iter().map(|data| root.join(data)).collect(),
            earlier,
            scan: Scan::default(),
            folders: vec![Folder::new(root.to_owned(), rules, None)],
            files: Vec::new(),
            has_followed: false,
        }
    }

    /// Lists the remaining folders.
    fn finish(mut self) -> Result<Scan, Error> {
        let mut listed = 0;
        while let Some(mut folder) = self.folders.pop() {
            let entries = self.entries(&mut folder)?;
            if self.is_project && is_step(&folder.path) && is_arriving(&entries) {
                self.scan.found.retain(|found| found.path != folder.path);
                continue;
            }
            for entry in entries {
                self.add(&folder, entry)?;
            }
            listed += 1;
            if listed % OPEN_MAX == 0 {
                self.add_files()?;
            }
            if self.scan.found.len() + self.files.len() > ENTRIES_MAX {
                return Err(too_many(self.root, self.is_project));
            }
        }

        self.add_files()?;
        self.scan.found.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(self.scan)
    }

    /// Looks at the files that were listed, and adds those that are still there.
    fn add_files(&mut self) -> Result<(), Error> {
        let files = std::mem::take(&mut self.files);
        let keys = self.keys.as_ref();
        let found = map_parallel(&files, |(), _, (path, entry)| match entry.metadata() {
            Ok(found) if found.is_file() => {
                let sign = keys.and_then(|keys| keys.sign_in(&entry.path(), &Stamp::from(&found)));
                Ok(Some((Found::new(path.clone(), &found), sign)))
            }
            // A sandbox has mounted a device over the file, such as `/dev/null`.
            Ok(_) => Ok(None),
            Err(error) => unless_gone(&entry.path(), Err(error)).map(Option::flatten),
        })?;

        let signs = found.iter().zip(&files);
        let signs = signs.filter_map(|(found, (path, _))| Some((&path[..], found.as_ref()?.1?)));
        let with_keys = files_with_keys(&Vec::from_iter(signs));
        for (found, (path, entry)) in found.into_iter().zip(&files) {
            if with_keys.contains(&path[..]) {
                self.scan.ignored.remove(path);
                let why = Secrecy::Credentials.reason().to_owned();
                self.leave_out(path, entry.path(), false, why);
            } else {
                self.scan.found.extend(found.map(|(found, _)| found));
            }
        }
        Ok(())
    }

    /// Lists a folder, and adds the rules in it.
    fn entries(&mut self, folder: &mut Folder) -> Result<Vec<DirEntry>, Error> {
        let entries = fs::read_dir(&folder.at).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = unless_gone(&folder.at, entries)?.unwrap_or_default();
        let has = |name: &str| entries.iter().any(|entry| entry.file_name() == name);
        let has_git = self.follows_git && has(GIT);
        folder.rules = Rules::in_folder(&folder.rules, &folder.at, has(OWN), has_git);
        let inside = folder.at.strip_prefix(self.root).unwrap_or(&folder.at);
        folder.path = inside.as_os_str().as_bytes().to_vec();
        let rule_files = [OWN, GIT].into_iter().filter(|name| has(name));
        self.scan.rule_files.extend(rule_files.map(|name| inside.join(name)));
        Ok(entries)
    }

    /// Adds an entry of a folder, or notes why it is left out.
    fn add(&mut self, folder: &Folder, entry: DirEntry) -> Result<(), Error> {
        let path = join(&folder.path, accents::composed(&folder.at, entry.file_name()).as_bytes());
        let at = entry.path();
        let Some(mut kind) = unless_gone(&at, entry.file_type())? else { return Ok(()) };
        let has_data = self.data.iter().any(|data| data.starts_with(&at));
        if has_data && (self.data.contains(&at) || !kind.is_dir()) {
            return Ok(());
        }
        let mut rules = Rc::clone(&folder.rules);
        let decision = self.decide(folder, &path, &at, kind);
        tracing::trace!(path = ?at, ?decision, "applied the ignore rules");
        match decision {
            None => return Ok(()),
            Some(Decision::LeaveOut(why)) if has_data => {
                self.folders.push(Folder::new(at, rules, Some(why)));
                return Ok(());
            }
            Some(Decision::LeaveOut(why)) => {
                if self.is_project && why.is_empty() && entry.file_name() == ".git" {
                    self.scan.repositories.push(split(&path).0.to_vec());
                }
                // Users compare data with its checksums, and would miss anything.
                let why = if why.is_empty() && !self.follows_git { "not data" } else { why };
                self.leave_out(&path, at, kind.is_dir(), why.to_owned());
                return Ok(());
            }
            Some(Decision::SendTracked) => rules = rules.only_tracked(),
            Some(Decision::Send) => {}
        }
        if kind.is_symlink() {
            let Some(to) = unless_gone(&at, fs::read_link(&at))? else { return Ok(()) };
            // Results are collected only from real folders.
            let is_out = self.is_project && self.follow(&path, &at).is_some_and(|it| it.is_dir());
            if let Some(to) = self.portable(&path, &at, &to).filter(|_| !is_out) {
                let modified =
                    entry.metadata().ok().and_then(|it| Stamp::from(&it).modified.try_into().ok());
                self.scan.found.push(Found { path, what: What::Link(to), modified });
                return Ok(());
            }
            let Some(found) = self.follow(&path, &at) else {
                self.leave_out(
                    &path,
                    at,
                    kind.is_dir(),
                    format!("{LINK_TO}{}", to.to_string_lossy()),
                );
                return Ok(());
            };
            kind = found.file_type();
            if kind.is_file() {
                self.scan.found.push(Found::new(path, &found));
                return Ok(());
            }
            self.has_followed = true;
        }
        if kind.is_dir() {
            let Some(found) = unless_gone(&at, at.metadata())? else { return Ok(()) };
            let at = self.root.join(OsStr::from_bytes(&path));
            if self.is_project {
                self.scan.private_folders.note(&path, found.mode());
            }
            self.scan.found.push(Found::new(path, &found));
            self.folders.push(Folder::new(at, rules, None));
        } else if kind.is_file() {
            self.files.push((path, entry));
        } else {
            self.leave_out(&path, at, kind.is_dir(), "not a file".into());
        }
        Ok(())
    }

    /// What the rules say, except that earlier results are sent also if git ignores them. `None`
    /// for one of too many results.
    fn decide(
        &mut self,
        folder: &Folder,
        path: &[u8],
        at: &Path,
        kind: FileType,
    ) -> Option<Decision> {
        let decision = match (folder.left_out, folder.rules.decide(at, kind.is_dir())) {
            (_, own @ Decision::LeaveOut(OWN)) | (None, own) => own,
            (Some(why), _) => Decision::LeaveOut(why),
        };
        if self.keys.is_some() {
            return self.decide_inferred(folder, path, at, kind, decision);
        }
        let Some(earlier) = self.earlier else { return Some(decision) };
        let is_excluded = earlier.overrides && decision == Decision::LeaveOut(OWN);
        let is_ignored = is_excluded || decision == Decision::LeaveOut(GIT);
        let is_wanted = is_ignored && earlier.wants(path, !kind.is_file());
        if is_wanted || earlier.is_result(path) || self.scan.ignored.contains(split(path).0) {
            self.scan.results_seen += 1;
            if self.scan.results_seen > RESULTS_MAX {
                return None;
            }
        }
        if !is_wanted {
            return Some(decision);
        }
        tracing::debug!(path = ?at, "included despite an ignore rule: it is an earlier result");
        self.scan.ignored.insert(path.to_vec());
        self.scan.excluded.extend(is_excluded.then(|| path.to_vec()));
        Some(Decision::SendTracked)
    }

    /// The target that a link gets in the job. `None` if it leads out of the folder that is sent.
    fn portable(&self, path: &[u8], at: &Path, to: &Path) -> Option<Vec<u8>> {
        let root = self.root.as_os_str().as_bytes();
        let portable = portable_link(root, path, to.as_os_str().as_bytes())?;
        let is_same = || {
            let target = resolve(split(path).0, &portable).unwrap_or_default();
            at.canonicalize().ok() == self.root.join(OsStr::from_bytes(&target)).canonicalize().ok()
        };
        (!self.has_followed || is_same()).then_some(portable)
    }

    /// What a link leads to, if that is sent in its place: in data, such as a snapshot in the cache
    /// of Hugging Face, and where `--out` names the link.
    fn follow(&self, path: &[u8], at: &Path) -> Option<Metadata> {
        if self.is_project && !self.earlier?.names(path) {
            return None;
        }
        let target = at.canonicalize().ok()?;
        // gpuvine has made such a link, and sends only one entry of the folder behind it.
        let is_place = self.is_project && below_outside(split(path).0) == Some(b"");
        let is_allowed = is_place || may_follow(&at.parent()?.canonicalize().ok()?, &target);
        target.metadata().ok().filter(|found| is_allowed && (found.is_dir() || found.is_file()))
    }

    fn leave_out(&mut self, path: &[u8], at: PathBuf, is_folder: bool, mut why: String) {
        if why == GIT && below_outside(path).is_some() {
            why.clear();
        }
        let end = if is_folder { "/" } else { "" };
        let path = format!("{}{end}", String::from_utf8_lossy(path));
        tracing::debug!(path, reason = why, "left out of the upload");
        self.scan.left_out.push(LeftOut { path, at, why });
    }
}

/// Whether a folder has only incomplete downloads. A trainer would try to load that checkpoint.
fn is_arriving(entries: &[DirEntry]) -> bool {
    let mut names = entries.iter().map(DirEntry::file_name);
    !entries.is_empty() && names.all(|name| name.as_bytes().starts_with(UNFINISHED))
}

fn too_many(root: &Path, is_project: bool) -> Error {
    let told = format!("{} has more than {ENTRIES_MAX} files", root.display());
    Error::usage(told).hint(match is_project {
        true => format!("leave some out with {OWN}, or send none with --no-upload"),
        false => "more need this version of gpuvine on all nodes: update them".into(),
    })
}

/// `None` if a file was removed after its folder was listed.
pub(super) fn unless_gone<T>(path: &Path, read: io::Result<T>) -> Result<Option<T>, Error> {
    match read {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(path, &error)),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Error {
    let told = format!("cannot read {}: {error}", path.display());
    Error::usage(told).hint(format!("leave it out: add it to {OWN}"))
}

#[cfg(test)]
mod tests;
