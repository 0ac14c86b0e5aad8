//! The index of a project on its user's machine: for each result, the last content that this
//! machine and a job had in common, and for each job, its account.
//!
//! Several processes append to one file. Each record is a line of CBOR in Base64, so a torn write
//! spoils no other record. A lost record may cost a needless conflict, but never a file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_encoding::BASE64;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use super::account::Account;
use super::coverage::Coverage;
pub(crate) use super::indexed_job::IndexedJob;
use super::rule::Writer;
use super::scope::Scope;
use crate::best_effort;
use crate::clock;
use crate::fs::create_private_folder;
use crate::fs::stamp::{FileTime, Stamp};
use crate::model::cbor;
use crate::model::files::{FileHash, hash_file, is_in_or_at};
use crate::model::id::{JobId, whole_job};
use crate::model::order::Order as _;
use crate::model::time::WallTime;

/// With twice as many records as it needs, the index is rewritten with the latest jobs and files.
const KEPT_JOBS: usize = 1_000;
const KEPT_FILES: usize = 100_000;

/// The extension of the index of a project's shared paths.
pub(super) const SHARED: &str = "shared";

/// Cheap to clone. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct ResultIndex {
    path: Arc<Path>,
    known: Arc<Mutex<Known>>,
}

/// The last version of a path that this machine and a job had in common.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Common {
    /// The hash and the size. `None` if the job has deleted the file.
    pub(crate) content: Option<(FileHash, u64)>,
    /// While the file has this stamp, it need not be read.
    pub(crate) stamp: Option<(u64, FileTime)>,
    pub(crate) job: String,
    /// Whether that job has a newer version, which has not arrived.
    pub(crate) is_outdated: bool,
    /// Whether the file has come from a job without results, and its user has not pulled it since.
    #[serde(default, skip_serializing_if = "cbor::is_default")]
    pub(crate) is_unasked: bool,
}

impl Common {
    /// Whether a file with this stamp is as the download has left it. Blocks.
    pub(crate) fn is_at(&self, file: &Path, stamp: Stamp) -> bool {
        let has_size = self.content.is_some_and(|(_, size)| size == stamp.size);
        // Without a stamp, the download is giving the file its name. A hard link changes the stamp.
        let may_be_same =
            has_size && self.stamp.is_none_or(|(inode, _)| inode == stamp.version().0);
        let has_content =
            || file.is_symlink() || File::open(file).and_then(hash_file).ok() == self.content;
        self.stamp == Some(stamp.version()) || may_be_same && has_content()
    }

    pub(super) fn is_newer_than(&self, time: WallTime) -> bool {
        self.stamp.is_some_and(|(_, changed)| clock::of_file(changed) > time)
    }
}

#[derive(Serialize, Deserialize)]
enum Record {
    Job(Box<IndexedJob>),
    /// gpuvine 0.4 has written these two in the place of an account.
    Arrived(String),
    Withheld(String),
    GivenUp(String),
    Account(String, WallTime, Account),
    File(ByteBuf, Common),
    Coverage(Coverage),
    /// A job is later than all that were added so far.
    Latest(String),
}

#[derive(Debug, Default)]
struct Known {
    /// The inode of the file, and how many of its bytes and records were read.
    inode: u64,
    offset: u64,
    records: usize,
    /// The number of the last record about a job or a file.
    last_change: usize,
    /// Each value has the number of its record.
    jobs: BTreeMap<String, (usize, IndexedJob)>,
    files: BTreeMap<ByteBuf, (usize, Common)>,
    coverage: Coverage,
    /// What the previous file had. The index may be deleted during a download, which must still
    /// treat all files of a checkpoint alike.
    previous: Option<Box<Self>>,
}

impl ResultIndex {
    pub(crate) fn at(path: PathBuf) -> Self {
        Self { path: path.into(), known: Arc::default() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn is_of_shared_paths(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == SHARED)
    }

    /// Changes with each record about a job or a file.
    pub(crate) fn version(&self) -> (u64, usize) {
        self.read(|known| (known.inode, known.last_change))
    }

    /// Creates the file unless it exists. The index covers the jobs from then on.
    pub(super) fn create(&self) {
        best_effort::log("create", &self.path, self.open_to_append().map(drop));
    }

    /// When the file was created.
    pub(crate) fn since(&self) -> WallTime {
        self.read(|known| known.coverage.since)
    }

    /// Whether the file exists, and has existed at this time.
    pub(super) fn has_existed_at(&self, time: WallTime) -> bool {
        self.path.exists() && self.since() <= time
    }

    pub(super) fn is_empty(&self) -> bool {
        self.read(|known| known.jobs.is_empty() && known.files.is_empty())
    }

    pub(crate) fn coverage(&self) -> Coverage {
        self.read(|known| known.coverage.clone())
    }

    pub(super) fn set_coverage(&self, coverage: Coverage) {
        self.add(&Record::Coverage(coverage));
    }

    /// The jobs in the order of their submission.
    pub(crate) fn jobs(&self) -> Vec<IndexedJob> {
        self.read(|known| latest(&known.jobs, KEPT_JOBS).map(|(_, job)| job.clone()).collect())
    }

    /// So many jobs, the latest first.
    pub(crate) fn latest_jobs(&self, count: usize) -> Vec<IndexedJob> {
        let mut jobs: Vec<_> =
            self.read(|known| latest(&known.jobs, count).map(|(_, job)| job.clone()).collect());
        jobs.reverse();
        jobs
    }

    /// The entry of a job. The elements of an array share one.
    pub(crate) fn job(&self, id: &str) -> Option<IndexedJob> {
        self.read(|known| known.job(id).cloned())
    }

    /// Whether all that has arrived from a job is listed. A full index drops its oldest files.
    pub(super) fn lists_all_of(&self, id: &str) -> bool {
        self.read(|known| known.job(id).is_some() && known.files.len() < KEPT_FILES)
    }

    /// The last result that has arrived at a path, unless a job has deleted it.
    pub(crate) fn result_at(&self, path: &[u8]) -> Option<Common> {
        let last = self.read(|known| Some(known.files.get(Bytes::new(path))?.1.clone()));
        last.filter(|common| common.content.is_some())
    }

    /// The files that have arrived in a folder, or in those below it.
    pub(crate) fn files_in(&self, folder: &[u8]) -> Vec<(ByteBuf, Common)> {
        self.read(|known| {
            let from = known.files.range(ByteBuf::from(folder)..);
            let files = from.take_while(|(path, _)| path.starts_with(folder));
            files
                .filter(|(path, (_, common))| is_in_or_at(path, folder) && common.content.is_some())
                .map(|(path, (_, common))| (path.clone(), common.clone()))
                .collect()
        })
    }

    /// The files that have come unasked, and the folders that were created for them. The path of a
    /// folder ends with a slash.
    pub(crate) fn unasked(&self) -> Vec<(ByteBuf, Common)> {
        self.read(|known| {
            let unasked = known.files.iter().filter(|(_, (_, common))| common.is_unasked);
            unasked.map(|(path, (_, common))| (path.clone(), common.clone())).collect()
        })
    }

    /// The files with at least so many bytes.
    pub(crate) fn larger_than(&self, bytes: u64) -> Vec<(ByteBuf, Common)> {
        self.read(|known| {
            let files = known.files.iter().map(|(path, (_, common))| (path, common));
            let large =
                files.filter(|(_, file)| file.content.is_some_and(|(_, size)| size >= bytes));
            large.map(|(path, common)| (path.clone(), common.clone())).collect()
        })
    }

    /// The common version of a path, and how its job is related to `job`. `id` is that of the job,
    /// or of its element.
    pub(crate) fn common(
        &self,
        path: &[u8],
        id: &str,
        job: &IndexedJob,
    ) -> Option<(Common, Writer)> {
        self.read(|known| {
            let is_listed = known.files.contains_key(Bytes::new(path));
            let known = if is_listed { known } else { known.previous.as_deref()? };
            let (_, common) = known.files.get(Bytes::new(path))?;
            let writer = if common.job == id { Writer::Same } else { known.writer(common, job) };
            Some((common.clone(), writer))
        })
    }

    /// The record of a job with results is flushed, because a power cut must not hide that those
    /// are on a node.
    pub(crate) fn add_job(&self, job: IndexedJob) -> io::Result<()> {
        if self.read(Known::is_long) {
            best_effort::log("shorten", &self.path, self.shorten());
        }
        let is_plain = job.scope() == Scope::Plain;
        let file = self.append(&Record::Job(Box::new(job)))?;
        if is_plain { Ok(()) } else { file.sync_data() }
    }

    /// Adds a job that was left out at its submission, because most such jobs write nothing.
    pub(crate) fn add_if_new(&self, job: &IndexedJob) {
        if self.read(|known| known.job(&job.id).is_none()) {
            best_effort::log("write", &self.path, self.add_job(job.clone()));
        }
    }

    /// Puts a job behind all others, if the index has that job.
    pub(super) fn make_latest(&self, id: &str) {
        if self.read(|known| known.jobs.contains_key(id)) {
            self.add(&Record::Latest(id.to_owned()));
        }
    }

    /// Notes that the download of a job has ended.
    pub(crate) fn set_account(&self, id: &str, account: &Account) {
        let is_news =
            |job: &IndexedJob| !job.has_arrived || job.has_kept() || job.account != *account;
        if self.read(|known| known.jobs.get(id).is_some_and(|(_, job)| is_news(job))) {
            self.add(&Record::Account(id.to_owned(), clock::wall(), account.clone()));
            self.set_link(id, *account != Account::default());
        }
    }

    /// Lets views find the account of a job without knowing its project.
    fn set_link(&self, id: &str, is_wanted: bool) {
        let Some((link, own)) = link_name(id).zip(self.path.file_name()) else { return };
        let link = self.path.with_file_name(link);
        if fs::read_link(&link).is_ok_and(|target| target == own) != is_wanted {
            let done = if is_wanted { symlink(own, &link) } else { fs::remove_file(&link) };
            best_effort::log("change", &link, done);
        }
    }

    pub(crate) fn give_up(&self, job: &str) {
        self.add(&Record::GivenUp(job.to_owned()));
    }

    pub(crate) fn set_common(&self, path: &[u8], common: Common) {
        self.add(&Record::File(path.to_vec().into(), common));
    }

    fn add(&self, record: &Record) {
        best_effort::log("write", &self.path, self.append(record).map(drop));
    }

    fn append(&self, record: &Record) -> io::Result<File> {
        let mut file = self.open_to_append()?;
        file.write_all(record.line().as_bytes())?;
        Ok(file)
    }

    fn open_to_append(&self) -> io::Result<File> {
        File::options().append(true).open(&self.path).or_else(|_| {
            let folder = self.path.parent().ok_or(io::ErrorKind::InvalidInput)?;
            create_private_folder(folder)?;
            let mut file = File::options().append(true).create(true).open(&self.path)?;
            file.write_all(Record::Coverage(Coverage::new(clock::wall())).line().as_bytes())?;
            Ok(file)
        })
    }

    fn shorten(&self) -> io::Result<()> {
        let mut old = File::open(&self.path)?;
        // Another process is doing the same.
        if old.try_lock().is_err() {
            return Ok(());
        }
        let (text, offset, inode) = self.read(|known| {
            let jobs =
                latest(&known.jobs, KEPT_JOBS).map(|(_, job)| Record::Job(job.clone().into()));
            let files = latest(&known.files, KEPT_FILES);
            let files = files.map(|(path, common)| Record::File(path.clone(), common.clone()));
            let all = jobs.chain(files).chain([Record::Coverage(known.coverage.clone())]);
            let text: String = all.map(|record| record.line()).collect();
            (text, known.offset, known.inode)
        });
        if inode != old.metadata()?.ino() {
            return Ok(());
        }

        let dropped: Vec<_> = self.read(|known| {
            let old =
                latest(&known.jobs, usize::MAX).take(known.jobs.len().saturating_sub(KEPT_JOBS));
            old.map(|(id, _)| id.clone()).collect()
        });
        dropped.iter().for_each(|id| self.set_link(id, false));

        let path = self.path.with_extension("new");
        best_effort::remove_file(&path);
        let mut new = File::options().append(true).create_new(true).open(&path)?;
        new.write_all(text.as_bytes())?;
        new.sync_data()?;
        fs::rename(path, &self.path)?;

        // Other processes may have added records meanwhile.
        old.seek(SeekFrom::Start(offset))?;
        io::copy(&mut old, &mut new).map(drop)
    }

    fn read<T>(&self, look: impl FnOnce(&Known) -> T) -> T {
        let mut known = self.known.lock();
        match known.update(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            updated => best_effort::log("read", &self.path, updated),
        }
        look(&known)
    }
}

impl Record {
    fn line(&self) -> String {
        format!("\n{}\n", BASE64.encode(&cbor::encode(self)))
    }

    fn parse(line: &[u8]) -> Option<Self> {
        cbor::decode(&BASE64.decode(line.trim_ascii()).ok()?).ok()
    }
}

impl Known {
    fn job(&self, id: &str) -> Option<&IndexedJob> {
        Some(&self.jobs.get(whole_job(id))?.1)
    }

    fn is_long(&self) -> bool {
        self.jobs.len() > 2 * KEPT_JOBS
            || self.records > 2 * self.files.len().min(KEPT_FILES) + 10 * KEPT_JOBS
    }

    /// How the job of a common version is related to another job or element.
    fn writer(&self, common: &Common, job: &IndexedJob) -> Writer {
        let id = whole_job(&common.job);
        let writer = self.job(id);
        let has_ended = |writer: &IndexedJob| {
            (writer.has_arrived || writer.is_given_up) && writer.arrived <= job.submitted
        };
        // The index lacks a job that was only pulled, so the time of its file has to tell.
        let is_earlier = writer.map_or_else(|| !common.is_newer_than(job.submitted), has_ended);
        if job.continues.contains(id) {
            Writer::Continued
        } else if writer.is_some_and(|writer| writer.continues.contains(&job.id)) {
            if common.is_outdated { Writer::Continued } else { Writer::Later }
        } else if id == job.id || job.submitted == WallTime::default() {
            Writer::Concurrent
        } else if job.follows.contains(id) || is_earlier {
            Writer::Earlier
        } else {
            Writer::Concurrent
        }
    }

    /// Reads the records that were added since the last call.
    fn update(&mut self, path: &Path) -> io::Result<()> {
        let found = path.metadata()?;
        if found.ino() != self.inode || found.len() < self.offset {
            let previous = Self { previous: None, ..std::mem::take(self) };
            self.inode = found.ino();
            self.previous = Some(Box::new(previous));
        }
        if found.len() == self.offset {
            return Ok(());
        }

        let mut file = BufReader::new(File::open(path)?);
        file.seek(SeekFrom::Start(self.offset))?;
        let mut line = Vec::new();
        while file.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            self.offset += line.len() as u64;
            if let Some(record) = Record::parse(&line) {
                self.apply(record);
            }
            line.clear();
        }
        Ok(())
    }

    fn apply(&mut self, record: Record) {
        self.records += 1;
        if !matches!(record, Record::Coverage(_)) {
            self.last_change = self.records;
        }
        match record {
            Record::Job(job) => _ = self.jobs.insert(job.id.clone(), (self.records, *job)),
            Record::File(path, common) => _ = self.files.insert(path, (self.records, common)),
            Record::Coverage(coverage) => self.coverage = coverage,
            Record::Latest(id) => {
                if let Some((number, _)) = self.jobs.get_mut(&id) {
                    *number = self.records;
                }
            }
            Record::GivenUp(id) => {
                if let Some((_, job)) = self.jobs.get_mut(&id) {
                    job.is_given_up = true;
                }
            }
            Record::Withheld(id) => {
                if let Some((_, job)) = self.jobs.get_mut(&id) {
                    job.has_withheld = true;
                }
            }
            Record::Account(id, at, account) => {
                if let Some((_, job)) = self.jobs.get_mut(&id) {
                    if !job.has_arrived {
                        job.arrived = at;
                    }
                    job.has_arrived = true;
                    job.has_withheld = false;
                    job.account = account;
                }
            }
            Record::Arrived(id) => {
                if let Some((_, job)) = self.jobs.get_mut(&id) {
                    job.has_arrived = true;
                }
            }
        }
    }
}

/// The name of the link from a job to its index. `None` if the text is no id.
pub(super) fn link_name(job: &str) -> Option<String> {
    Some(format!("job-{}", whole_job(job).parse::<JobId>().ok()?))
}

/// The last `count` values, in the order of their records.
fn latest<K, V>(all: &BTreeMap<K, (usize, V)>, count: usize) -> impl Iterator<Item = (&K, &V)> {
    let mut ordered: Vec<_> = all.iter().collect();
    ordered.order_by_key(|(_, (number, _))| *number);
    ordered.into_iter().skip(all.len().saturating_sub(count)).map(|(key, (_, value))| (key, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_process_reads_on_after_a_torn_write_and_after_a_rewrite() {
        let folder = tempfile::tempdir().unwrap();
        let [writer, reader] = [(); 2].map(|()| ResultIndex::at(folder.path().join("new/index")));
        let deleted = Common {
            content: None,
            stamp: None,
            job: "b".into(),
            is_outdated: false,
            is_unasked: false,
        };

        writer.add_job(IndexedJob { id: "a".into(), ..IndexedJob::default() }).unwrap();
        File::options().append(true).open(writer.path()).unwrap().write_all(b"\noWN\0").unwrap();
        assert!(!reader.job("a").unwrap().has_arrived);

        writer.set_account("a", &Account::default());
        writer.set_common(b"file", deleted.clone());
        writer.shorten().unwrap();
        let continues = ["a".to_owned()].into();
        writer.add_job(IndexedJob { id: "b".into(), continues, ..IndexedJob::default() }).unwrap();

        let first = reader.job("a").unwrap();
        assert!(first.has_arrived);
        assert_eq!(reader.common(b"file", "a", &first), Some((deleted, Writer::Later)));
    }

    #[test]
    fn a_rewrite_keeps_the_coverage_and_the_order_of_the_jobs() {
        let folder = tempfile::tempdir().unwrap();
        let index = ResultIndex::at(folder.path().join("index"));
        for id in ["later", "earlier"] {
            index.add_job(IndexedJob { id: id.into(), ..IndexedJob::default() }).unwrap();
        }
        index.make_latest("later");
        let since = index.coverage().since;

        index.shorten().unwrap();
        let ids: Vec<_> = index.jobs().into_iter().map(|job| job.id).collect();
        assert_eq!(ids, ["earlier", "later"]);
        assert!(index.coverage().is_new && index.coverage().since == since);
    }

    #[test]
    fn the_file_of_an_unknown_job_is_earlier_only_if_it_was_here_at_the_submission() {
        let folder = tempfile::tempdir().unwrap();
        let index = ResultIndex::at(folder.path().join("index"));
        let pulled = Common {
            content: None,
            stamp: Some((1, (5, 500_000_000))),
            job: "pulled".into(),
            is_outdated: false,
            is_unasked: false,
        };
        index.set_common(b"file", pulled);

        for (submitted, expected) in [(5_499, Writer::Concurrent), (5_500, Writer::Earlier)] {
            let submitted = WallTime(submitted);
            let job = IndexedJob { id: "a".into(), submitted, ..IndexedJob::default() };
            assert_eq!(index.common(b"file", "a", &job).unwrap().1, expected);
        }
    }

    #[test]
    fn a_download_keeps_what_it_has_read_of_an_index_that_is_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let index = ResultIndex::at(folder.path().join("index"));
        let version_of = |job: &str| Common {
            content: None,
            stamp: None,
            job: job.into(),
            is_outdated: false,
            is_unasked: false,
        };
        let last_job = |path: &[u8]| Some(index.common(path, "b", &IndexedJob::default())?.0.job);
        index.set_common(b"model.pt", version_of("a"));
        index.set_common(b"optimizer.pt", version_of("a"));
        assert_eq!(last_job(b"model.pt").as_deref(), Some("a"));

        fs::remove_file(index.path()).unwrap();
        index.set_common(b"model.pt", version_of("b"));
        assert_eq!(last_job(b"model.pt").as_deref(), Some("b"));
        assert_eq!(last_job(b"optimizer.pt").as_deref(), Some("a"));
    }

    #[test]
    fn an_index_of_0_4_is_read_whole() {
        let folder = tempfile::tempdir().unwrap();
        let archive =
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/records-82c8a0c3.tar.gz");
        let mut tar = std::process::Command::new("tar");
        assert!(tar.args(["-xzf", archive, "-C"]).arg(folder.path()).status().unwrap().success());

        let file = folder.path().join("gpuvine-results/975f58c872595b317de2eb7b19fc9647");
        let index = ResultIndex::at(file);
        let unasked = index.unasked();
        let [(path, common)] = &unasked[..] else { panic!("{unasked:?}") };
        assert_eq!((&path[..], &*common.job), (&b"loss.txt"[..], "db0s6y82skzv"));
        assert_eq!(common.content, Some((crate::content::hash(b"0.25\n"), 5)));

        let known = index.known.lock();
        let arrived: Vec<bool> = known.jobs.values().map(|(_, job)| job.has_arrived).collect();
        assert_eq!((known.records, arrived), (7, vec![true, false, false, true]));
    }
}
