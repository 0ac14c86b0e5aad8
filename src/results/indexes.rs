//! Finds the index of a project's results. An index is named after the path of its project.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use serde_bytes::{ByteBuf, Bytes};

use super::account::Account;
use super::coverage::IndexMark;
use super::index::{Common, IndexedJob, ResultIndex, SHARED, link_name};
use super::marks::take_over_marks;
use crate::api::JobView;
use crate::best_effort;
use crate::client::StateFolder;
use crate::clock;
use crate::content::hash;
use crate::fs::create_private_folder;
use crate::fs::lexical::path_in;
use crate::fs::stamp::Stamp;
use crate::model::files::hash_file;
use crate::model::id::whole_job;
use crate::model::outside::OUTSIDE;
use crate::model::pipeline::SharedPath;
use crate::model::time::WallTime;

/// A new project may be a copy of one of so many projects that have had jobs last, also if those
/// were removed or have other files.
const ORIGINALS_MAX: usize = 8;

/// The two indexes of each project.
const KINDS: [fn(&Path) -> ResultIndex; 2] = [index_of, shared_index_of];

/// The indexes that this process has used, so that it reads each record once.
static OPEN: Mutex<BTreeMap<PathBuf, ResultIndex>> = Mutex::new(BTreeMap::new());

/// The index of the project in this folder.
pub(crate) fn index_of(root: &Path) -> ResultIndex {
    open(path_for(root.as_os_str().as_bytes()))
}

/// The index of what has come from the shared paths of a project. In the main index, those files
/// would be earlier results, which another job may replace while their path is still on its node.
pub(crate) fn shared_index_of(root: &Path) -> ResultIndex {
    open(index_of(root).path().with_extension(SHARED))
}

/// The index in this file.
pub(crate) fn open(path: PathBuf) -> ResultIndex {
    OPEN.lock().entry(path.clone()).or_insert_with(|| ResultIndex::at(path)).clone()
}

/// Who has written the present content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    /// A job. If the user has edited the file since then, the new job waits for that job.
    Job,
    /// The user has edited the result of another job, and may have put private text into it.
    UserAfterOtherJob,
    User,
}

/// Tells who has written each path of a project, for a job that waits for these jobs and shared
/// paths. Blocks.
pub(crate) fn writers_in(root: &Path, awaited: &BTreeSet<String>) -> impl Fn(&[u8]) -> Writer {
    let indexes = KINDS.map(|of| of(root));
    move |path| {
        let file = root.join(OsStr::from_bytes(path));
        let mut writer = Writer::User;
        for result in indexes.iter().filter_map(|index| index.result_at(path)) {
            if awaited.contains(whole_job(&result.job))
                || file
                    .symlink_metadata()
                    .is_ok_and(|found| result.is_at(&file, Stamp::from(&found)))
            {
                return Writer::Job;
            }
            writer = Writer::UserAfterOtherJob;
        }
        writer
    }
}

/// Whether [`writers_in`] knows all that has come from a job and its shared paths. Blocks.
pub(crate) fn lists_all_of(root: &Path, job: &str, shared: &[SharedPath]) -> bool {
    let is_listed = |path: &SharedPath| shared_index_of(root).lists_all_of(&path.id.to_string());
    index_of(root).lists_all_of(job) && shared.iter().all(is_listed)
}

/// The account of a job that has files which are not here, in whatever project. Blocks.
pub(crate) fn account_of(job: &str) -> Option<Account> {
    let index = fs::read_link(folder().join(link_name(job)?)).ok()?;
    Some(open(folder().join(index)).job(job)?.account)
}

/// The project on this machine in which a job was submitted, and the job's entry in its index.
/// Blocks.
pub(super) fn index_with(job: &JobView) -> Option<(&Path, IndexedJob)> {
    let directory = Path::new(job.command_line.as_ref()?.directory.as_ref()?);
    directory.ancestors().find_map(|root| Some((root, index_of(root).job(&job.id)?)))
}

/// Whether the download of a job without `--out` has created a folder and all its files. Blocks.
pub(crate) fn has_only_unasked(folder: &Path) -> bool {
    let Ok(folder) = folder.canonicalize() else { return false };
    folder.ancestors().skip(1).any(|root| {
        let unasked: BTreeMap<_, _> = index_of(root).unasked().into_iter().collect();
        let is_download = |entry: ignore::DirEntry| {
            let common = unasked.get(Bytes::new(path_in(root, entry.path())));
            entry.metadata().is_ok_and(|found| {
                found.is_dir()
                    || common.is_some_and(|common| common.is_at(entry.path(), Stamp::from(&found)))
            })
        };
        let mut entries = ignore::WalkBuilder::new(&folder).standard_filters(false).build();
        unasked.contains_key(Bytes::new(&[path_in(root, &folder), b"/"].concat()))
            && entries.all(|entry| entry.is_ok_and(is_download))
    })
}

/// Gives a project without an index what other indexes know about its files. A copy of a
/// project then passes its results on as the original does. Blocks.
///
/// The path and the content decide, because nothing else tells a copy from another project. A job
/// may then replace a file that only equals a result, as a local run would.
pub(crate) fn start_index(root: &Path) {
    follow_rename(root);
    if !index_of(root).is_empty() {
        return;
    }
    index_of(root).create();

    let similar = similar_projects(root);
    for (of, own) in KINDS.map(|of| (of, of(root))).iter().filter(|(_, own)| own.is_empty()) {
        let mut originals = latest_indexes(own.path().extension());
        for index in similar.iter().map(|other| of(other)) {
            if originals.iter().all(|latest| latest.path() != index.path()) {
                originals.push(index);
            }
        }
        for (path, common) in equal_results(root, &originals) {
            own.set_common(&path, common);
        }
        take_over_marks(root, own, &originals);
    }
}

/// Creates the index of a project unless it exists, and returns the proof that it has existed.
/// Blocks.
pub(crate) fn mark_index(root: &Path) -> IndexMark {
    index_of(root).create();
    IndexMark { root: root.into(), birth: time_of_birth(root), at: clock::wall() }
}

/// When the folder of a project was created. `None` if its file system does not say.
pub(super) fn time_of_birth(root: &Path) -> Option<WallTime> {
    let birth = root.metadata().ok()?.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    // The times of files are coarser than the clock.
    Some(WallTime(u64::try_from(birth.as_millis()).ok()? + 10))
}

/// Whether another directory has most of the entries at the top of a project.
pub(super) fn has_entries_of(root: &Path, other: &Path) -> bool {
    has_most_of(other, &top_entries(root))
}

fn has_most_of(directory: &Path, names: &BTreeSet<OsString>) -> bool {
    2 * names.iter().filter(|name| directory.join(name).exists()).count() > names.len()
}

fn top_entries(root: &Path) -> BTreeSet<OsString> {
    let names = root.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    // The options of the new job may just have created the second folder.
    names.filter(|name| name != ".git" && name != OUTSIDE).collect()
}

/// The other projects that have most entries of this one. See [`follow_rename`] for their links.
fn similar_projects(root: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(folder()).into_iter().flatten().flatten();
    let targets = entries.filter_map(|entry| fs::read_link(entry.path()).ok());
    // The links of jobs are relative.
    let projects = targets.filter(|other| other.is_absolute() && other != root && other.is_dir());
    let names = top_entries(root);
    projects.filter(|other| has_most_of(other, &names)).collect()
}

/// The indexes with this extension that were written last, the latest first.
fn latest_indexes(extension: Option<&OsStr>) -> Vec<ResultIndex> {
    let mut indexes = BTreeSet::new();
    for entry in fs::read_dir(folder()).into_iter().flatten().flatten() {
        if entry.path().extension() == extension
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && let Ok(changed) = entry.metadata().and_then(|found| found.modified())
        {
            indexes.insert((changed, entry.path()));
        }
    }
    let latest = indexes.into_iter().rev().map(|(_, path)| open(path));
    latest.filter(|index| !index.is_empty()).take(ORIGINALS_MAX).collect()
}

/// The results in these indexes that a project has at the same path, with the same content.
fn equal_results(root: &Path, indexes: &[ResultIndex]) -> BTreeMap<ByteBuf, Common> {
    let mut versions: BTreeMap<ByteBuf, Vec<Common>> = BTreeMap::new();
    for (path, common) in indexes.iter().flat_map(|index| index.larger_than(0)) {
        versions.entry(path).or_default().push(common);
    }
    let equal = versions.into_iter().filter_map(|(path, versions)| {
        let common = equal_version(&root.join(OsStr::from_bytes(&path)), &versions)?;
        Some((path, common))
    });
    equal.collect()
}

/// The first of these versions that a file or a link has.
fn equal_version(file: &Path, versions: &[Common]) -> Option<Common> {
    let (equal, found) = equal_link(file, versions).or_else(|| equal_file(file, versions))?;
    let stamp = Some(Stamp::from(&found).version());
    // The file may be the user's own input, which only equals a result of another project.
    Some(Common { stamp, is_outdated: false, is_unasked: false, ..equal.clone() })
}

fn equal_link<'a>(link: &Path, versions: &'a [Common]) -> Option<(&'a Common, Metadata)> {
    let target = fs::read_link(link).ok()?;
    let target = target.as_os_str().as_bytes();
    let content = Some((hash(target), target.len() as u64));
    Some((versions.iter().find(|common| common.content == content)?, link.symlink_metadata().ok()?))
}

/// Reads the file once, and only if a version has its size.
fn equal_file<'a>(file: &Path, versions: &'a [Common]) -> Option<(&'a Common, Metadata)> {
    let found = file.metadata().ok().filter(Metadata::is_file)?;
    let mut contents = versions.iter().filter_map(|common| common.content);
    contents.find(|(_, size)| *size == found.len())?;

    let content = Some(File::open(file).and_then(hash_file).ok()?);
    Some((versions.iter().find(|common| common.content == content)?, found))
}

/// Gives a project that was renamed the indexes that it had under its old path.
///
/// A link beside the indexes has the last path of each project. The link is named after the inode
/// of the project's folder and its time of birth, because a new folder may get an old inode.
fn follow_rename(root: &Path) {
    let Ok(folder) = root.metadata() else { return };
    let Ok(Ok(birth)) = folder.created().map(|time| time.duration_since(UNIX_EPOCH)) else {
        return;
    };
    let link = path_for(format!("{} {}", folder.ino(), birth.as_nanos()).as_bytes());

    if let Ok(old_root) = fs::read_link(&link) {
        if old_root == root {
            return;
        }
        for [old, new] in KINDS.map(|of| [of(&old_root), of(root)]) {
            if !old_root.exists() && old.path().exists() && new.is_empty() {
                best_effort::rename(old.path(), new.path());
            }
        }
        best_effort::remove_file(&link);
    }
    best_effort::log("create", &link, create_link(&link, root));
}

fn create_link(link: &Path, root: &Path) -> io::Result<()> {
    create_private_folder(folder())?;
    symlink(root, link)
}

fn folder() -> PathBuf {
    StateFolder::Results.path()
}

fn path_for(key: &[u8]) -> PathBuf {
    folder().join(&hash(key).to_string()[..32])
}
