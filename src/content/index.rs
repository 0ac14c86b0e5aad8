//! The index of a project on its user's machine: for each result, the last content that this
//! machine and a job had in common, and the jobs whose results have not all arrived.
//!
//! Several processes append to one file. Each record is a line of CBOR in Base64, so a torn write
//! spoils no other record. A lost record may cost a needless conflict, but never a file.

pub(super) mod decision;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_encoding::BASE64;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use self::decision::Writer;
use crate::best_effort;
use crate::fs::stamp::FileTime;
use crate::model::cbor;
use crate::model::files::FileHash;
use crate::model::order::Order as _;
use crate::model::results::Results;

/// With more records, the index is rewritten with the latest jobs and files.
const RECORDS_MAX: usize = 60_000;
const KEPT_JOBS: usize = 1_000;
const KEPT_FILES: usize = 20_000;

/// Cheap to clone. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct ResultIndex {
    path: Arc<Path>,
    known: Arc<Mutex<Known>>,
}

/// A job whose results go to the project.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct IndexedJob {
    pub(crate) id: String,
    /// Without the path of the project.
    pub(crate) results: Results,
    /// The jobs with whose results it has started although they had not arrived.
    pub(crate) continues: BTreeSet<String>,
    /// For an attached job: the boot and the id of the process that downloads its results.
    pub(crate) downloader: Option<(String, u32)>,
    /// Whether nothing is left that could be downloaded.
    pub(crate) has_arrived: bool,
    /// Whether files that may not arrive unasked are only on its node.
    pub(crate) has_withheld: bool,
    /// Whether new jobs start without the results that have not arrived.
    pub(crate) is_given_up: bool,
    /// Whether it has started without the results of the jobs before it.
    pub(crate) is_fresh: bool,
    /// Whether gpuvine has chosen its results, and not its user.
    pub(crate) is_inferred: bool,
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

#[derive(Serialize, Deserialize)]
enum Record {
    Job(IndexedJob),
    Arrived(String),
    Withheld(String),
    GivenUp(String),
    File(ByteBuf, Common),
}

#[derive(Debug, Default)]
struct Known {
    /// The inode of the file, and how many of its bytes and records were read.
    inode: u64,
    offset: u64,
    records: usize,
    /// Each value has the number of its record.
    jobs: BTreeMap<String, (usize, IndexedJob)>,
    files: BTreeMap<ByteBuf, (usize, Common)>,
}

impl ResultIndex {
    pub(crate) fn at(path: PathBuf) -> Self {
        Self { path: path.into(), known: Arc::default() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Changes with each record.
    pub(crate) fn version(&self) -> Option<(u64, u64)> {
        self.path.metadata().ok().map(|found| (found.ino(), found.len()))
    }

    /// The jobs in the order of their submission.
    pub(crate) fn jobs(&self) -> Vec<IndexedJob> {
        self.read(|known| latest(&known.jobs, KEPT_JOBS).map(|(_, job)| job.clone()).collect())
    }

    pub(crate) fn has_arrived(&self, job: &str) -> Option<bool> {
        self.read(|known| Some(known.jobs.get(job)?.1.has_arrived))
    }

    /// The paths of all results that have arrived. `None` if older ones may have been dropped.
    pub(crate) fn delivered(&self) -> Option<BTreeSet<Vec<u8>>> {
        self.read(|known| {
            let files = known.files.iter().filter(|(_, (_, common))| common.content.is_some());
            (known.files.len() < KEPT_FILES).then(|| files.map(|(path, _)| path.to_vec()).collect())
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

    /// The common version of a path, and how its job is related to the job with this id.
    pub(super) fn common(&self, path: &[u8], job: &str) -> Option<(Common, Writer)> {
        self.read(|known| {
            let (_, common) = known.files.get(Bytes::new(path))?;
            let writer = if common.job == job {
                Writer::Same
            } else if known.continues(job, &common.job) {
                Writer::Earlier
            } else if known.continues(&common.job, job) {
                if common.is_outdated { Writer::Earlier } else { Writer::Later }
            } else {
                Writer::Unrelated
            };
            Some((common.clone(), writer))
        })
    }

    /// The record is flushed, because a power cut must not hide that results are on a node.
    pub(crate) fn add_job(&self, job: IndexedJob) -> io::Result<()> {
        if self.read(|known| known.records > RECORDS_MAX) {
            best_effort::log("shorten", &self.path, self.shorten());
        }
        self.append(&Record::Job(job))?.sync_data()
    }

    pub(crate) fn set_arrived(&self, job: &str) {
        if self.has_arrived(job) == Some(false) {
            self.add(&Record::Arrived(job.to_owned()));
        }
    }

    pub(crate) fn set_withheld(&self, job: &str) {
        self.add(&Record::Withheld(job.to_owned()));
    }

    pub(crate) fn has_withheld(&self, job: &str) -> bool {
        self.read(|known| known.jobs.get(job).is_some_and(|(_, job)| job.has_withheld))
    }

    pub(crate) fn give_up(&self, job: &str) {
        self.add(&Record::GivenUp(job.to_owned()));
    }

    pub(super) fn set_common(&self, path: &[u8], common: Common) {
        self.add(&Record::File(path.to_vec().into(), common));
    }

    fn add(&self, record: &Record) {
        best_effort::log("write", &self.path, self.append(record).map(drop));
    }

    fn append(&self, record: &Record) -> io::Result<File> {
        let mut file = File::options().append(true).open(&self.path).or_else(|_| {
            let folder = self.path.parent().ok_or(io::ErrorKind::InvalidInput)?;
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            File::options().append(true).create(true).open(&self.path)
        })?;
        file.write_all(record.line().as_bytes())?;
        Ok(file)
    }

    fn shorten(&self) -> io::Result<()> {
        let mut old = File::open(&self.path)?;
        // Another process is doing the same.
        if old.try_lock().is_err() {
            return Ok(());
        }
        let (text, offset, inode) = self.read(|known| {
            let jobs = latest(&known.jobs, KEPT_JOBS).map(|(_, job)| Record::Job(job.clone()));
            let files = latest(&known.files, KEPT_FILES);
            let files = files.map(|(path, common)| Record::File(path.clone(), common.clone()));
            let text: String = jobs.chain(files).map(|record| record.line()).collect();
            (text, known.offset, known.inode)
        });
        if inode != old.metadata()?.ino() {
            return Ok(());
        }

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
    fn continues(&self, later: &str, earlier: &str) -> bool {
        self.jobs.get(later).is_some_and(|(_, job)| job.continues.contains(earlier))
    }

    /// Reads the records that were added since the last call.
    fn update(&mut self, path: &Path) -> io::Result<()> {
        let found = path.metadata()?;
        if found.ino() != self.inode || found.len() < self.offset {
            *self = Self { inode: found.ino(), ..Self::default() };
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
        match record {
            Record::Job(job) => _ = self.jobs.insert(job.id.clone(), (self.records, job)),
            Record::File(path, common) => _ = self.files.insert(path, (self.records, common)),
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
            Record::Arrived(id) => {
                if let Some((_, job)) = self.jobs.get_mut(&id) {
                    job.has_arrived = true;
                }
            }
        }
    }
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
        assert_eq!(reader.has_arrived("a"), Some(false));

        writer.set_arrived("a");
        writer.set_common(b"file", deleted.clone());
        writer.shorten().unwrap();
        let continues = ["a".to_owned()].into();
        writer.add_job(IndexedJob { id: "b".into(), continues, ..IndexedJob::default() }).unwrap();

        assert_eq!(reader.has_arrived("a"), Some(true));
        assert_eq!(reader.common(b"file", "a"), Some((deleted, Writer::Later)));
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
