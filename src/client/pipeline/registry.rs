//! The user's records of the paths of a project that are on nodes.
//!
//! A record lasts from the first job that shares a path until that has come home after the last.
//! Only this machine decides where the path is meanwhile, so no nodes have to agree on that.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::api::client::Client;
use crate::api::{JobView, Results};
use crate::client::{Error, locked};
use crate::content::sqlite::Database;
use crate::content::{hash, side_files};
use crate::fs::create_private_folder;
use crate::fs::stamp::Stamp;
use crate::model::cbor;
use crate::model::files::{Entry, Kind, Manifest, database_of, is_in_or_at};
use crate::model::id::JobId;
use crate::model::order::Order as _;
use crate::model::pipeline::SharedPath;
use crate::model::results::Wanted;
use crate::model::text::{escape_glob, printable_bytes};
use crate::results::download::{Download, Origin};
use crate::results::index::{IndexedJob, ResultIndex};
use crate::results::indexes::{self, shared_index_of};
use crate::runtime::Replaced;

/// The extensions of a record, and of the list of the files that have come home.
const RECORD: &str = "record";
const JOURNAL: &str = "journal";

/// The extension of the list of the files that `gpuvine pull` has copied from a shared path.
const PULLED: &str = "pulled";

/// The extension of an empty file that says that all files have come home.
const HOME: &str = "home";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) shared: SharedPath,
    /// How it comes home.
    pub(super) results: Results,
    /// The contents with which it has begun. A database that had a log has the hash that a
    /// checkpoint gives it.
    checkpointed: Replaced,
    /// The stages with whose results it begins, and the jobs that have to end before that.
    pub(super) after: BTreeSet<String>,
    pub(super) waits: BTreeSet<String>,
    /// Whether another machine has submitted one of those.
    #[serde(default)]
    pub(super) has_foreign: bool,
    /// Whether it began empty, for one job with `--fresh`.
    pub(super) is_fresh: bool,
    /// See [`shared_index_of`]. A download of the daemon lacks the user's variables, and could not
    /// find that file. The records of 0.4 have none.
    #[serde(default)]
    index: Option<String>,
}

impl Record {
    /// For the first job, which has these results and files.
    pub(super) fn new(shared: SharedPath, results: &Results, sent: &Manifest) -> Self {
        let path = escape_glob(&shared.path);
        let patterns = vec![side_files(&path), path];
        let root = File::open(&results.root).ok().map(Into::into);
        let with_log = |entry: &Entry| {
            let path =
                database_of(&entry.path).filter(|it| is_in_or_at(it, shared.path.as_bytes()))?;
            Some((
                path.to_vec().into(),
                Database::open(root.as_ref()?, path, None)?.hash_with_log()?,
            ))
        };
        let path = shared.path.as_bytes();
        let inside = sent.entries.iter().filter(|entry| is_in_or_at(&entry.path, path));
        let known = inside.filter_map(|entry| Some((entry.path.clone(), entry.kind.content()?.0)));
        let wanted = Wanted { patterns, changed: true, ..Wanted::default() };
        Self {
            checkpointed: known.chain(sent.entries.iter().filter_map(with_log)).collect(),
            results: Results { wanted, named: vec![shared.path.clone()], ..results.clone() },
            shared,
            after: BTreeSet::new(),
            waits: BTreeSet::new(),
            has_foreign: false,
            is_fresh: false,
            index: shared_index_of(&results.root).path().to_str().map(str::to_owned),
        }
    }

    fn index(&self) -> Option<ResultIndex> {
        self.index.as_ref().map(|path| indexes::open(path.into()))
    }

    pub(super) fn is_of(&self, job: &JobView) -> bool {
        job.details.pipeline.as_ref().is_some_and(|it| it.shared.contains(&self.shared))
    }

    /// Those of some jobs that use it, or will.
    pub(super) fn users<'a>(&'a self, jobs: &'a [JobView]) -> impl Iterator<Item = &'a JobView> {
        jobs.iter().filter(|job| !job.state.is_ended() && self.is_of(job))
    }

    /// Whether a job has started with the path.
    pub(super) fn was_used_by(&self, job: &JobView) -> bool {
        job.started.is_some() && self.is_of(job)
    }

    /// Of some jobs, the one that has used the path last.
    pub(super) fn last_user<'a>(&self, jobs: &'a [JobView]) -> Option<&'a JobView> {
        jobs.iter().filter(|job| self.was_used_by(job)).max_by_key(|job| &job.ended)
    }
}

/// The folder with the records of one project and one daemon.
#[derive(Debug)]
pub(crate) struct Registry {
    pub(crate) folder: PathBuf,
}

impl Registry {
    pub(crate) fn of(root: &Path, client: &Client) -> Self {
        let socket = client.socket().canonicalize().unwrap_or_else(|_| client.socket().into());
        let name = hash(&[root.as_os_str().as_bytes(), socket.as_os_str().as_bytes()].join(&0));
        let all = crate::client::StateFolder::SharedPaths.path();
        Self { folder: all.join(&name.to_string()[..16]) }
    }

    fn path(&self, id: JobId, extension: &str) -> PathBuf {
        self.folder.join(format!("{id}.{extension}"))
    }

    pub(crate) fn has(&self, id: JobId) -> bool {
        self.path(id, RECORD).exists()
    }

    /// Whether a path has yet to come home. Its record may outlast that, while a process holds it.
    pub(super) fn is_away(&self, id: JobId) -> bool {
        self.has(id) && !self.path(id, HOME).exists()
    }

    pub(super) fn set_home(&self, record: &Record, is_home: bool) -> io::Result<()> {
        let mark = self.path(record.shared.id, HOME);
        match (is_home, mark.exists()) {
            (true, false) => fs::write(mark, ""),
            (false, true) => fs::remove_file(mark),
            _ => Ok(()),
        }
    }

    /// Opens a file in its folder, and creates both if necessary.
    fn create(&self, file: &Path) -> io::Result<File> {
        let created = create_private_folder(&self.folder);
        created.and_then(|()| lockable().create(true).open(file)).map_err(|error| {
            let folder = self.folder.display();
            io::Error::other(format!("cannot write {folder}: {error}; set XDG_STATE_HOME"))
        })
    }

    /// The journal of the copies of a shared path in this directory, which need not be a project.
    pub(crate) fn pulled(&self, id: JobId) -> io::Result<File> {
        self.create(&self.path(id, PULLED))
    }

    /// Whether `gpuvine pull` has used this directory for a shared path.
    pub(crate) fn has_pulled(&self, id: JobId) -> bool {
        self.path(id, PULLED).exists()
    }

    pub(crate) fn has_pulled_any(&self) -> bool {
        let mut files = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        files.any(|file| file.path().extension().is_some_and(|end| end == PULLED))
    }

    /// Waits until no other process adds a record, or brings a path home.
    pub(super) async fn lock(&self) -> io::Result<File> {
        let lock = self.create(&self.folder.join("lock"))?;
        Ok(locked(lock).await)
    }

    /// All records, each after those from which its path has moved.
    pub(super) fn all(&self) -> io::Result<Vec<Record>> {
        let files = fs::read_dir(&self.folder).into_iter().flatten().flatten().map(|it| it.path());
        let mut all: Vec<Record> = Vec::new();
        for file in files.filter(|file| file.extension().is_some_and(|it| it == RECORD)) {
            let how = "remove it, and see `gpuvine disk` for what is still on nodes";
            let damaged = |_| io::Error::other(format!("{} is damaged; {how}", file.display()));
            match fs::read(&file) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                bytes => all.push(cbor::decode(&bytes?).map_err(damaged)?),
            }
        }
        all.order_by_key(|record| record.after.len());
        Ok(all)
    }

    pub(super) fn add(&self, record: &Record) -> io::Result<()> {
        if let Some(index) = record.index() {
            let id = record.shared.id.to_string();
            index.add_if_new(&IndexedJob { id, ..IndexedJob::default() });
        }
        let new = self.folder.join("new");
        let mut file = File::create(&new)?;
        file.write_all(&cbor::encode(record))?;
        file.sync_all()?;
        fs::rename(new, self.path(record.shared.id, RECORD))?;
        File::open(&self.folder)?.sync_all()
    }

    /// Keeps a record for a job that is being submitted, for as long as the file is open.
    pub(super) fn hold(&self, record: &Record) -> io::Result<File> {
        let file = File::open(self.path(record.shared.id, RECORD))?;
        file.lock_shared().map(|()| file)
    }

    /// Whether a process holds a record. None begins to while this one has the lock.
    pub(super) fn is_held(&self, record: &Record) -> io::Result<bool> {
        Ok(lockable().open(self.path(record.shared.id, RECORD))?.try_lock().is_err())
    }

    pub(super) fn remove(&self, record: &Record) -> io::Result<()> {
        fs::remove_file(self.path(record.shared.id, RECORD))?;
        let _ = [JOURNAL, HOME].map(|it| fs::remove_file(self.path(record.shared.id, it)));
        Ok(())
    }

    /// Continues to bring a path home.
    pub(super) fn download(&self, record: &Record) -> Result<Download, Error> {
        let job = IndexedJob { given: record.checkpointed.clone(), ..IndexedJob::default() };
        let download = Download::new(record.results.clone(), job, record.index())?;
        download
            .continue_with(lockable().create(true).open(self.path(record.shared.id, JOURNAL))?)?;
        Ok(download)
    }

    /// One of these files or folders that was changed here while its path is on a node.
    pub(super) fn changed_here(
        &self,
        record: &Record,
        sent: &Manifest,
    ) -> Result<Option<String>, Error> {
        // A result arrives with the time that its job has given it, so its two times differ.
        let began = Stamp::from(&fs::metadata(self.path(record.shared.id, RECORD))?).changed;
        let is_edited = |entry: &Entry| {
            let found = fs::metadata(record.results.root.join(OsStr::from_bytes(&entry.path)));
            let stamp = found.map(|found| Stamp::from(&found));
            stamp.is_ok_and(|it| it.modified == it.changed && it.changed > began)
        };
        let path = record.shared.path.as_bytes();
        let mut inside = sent.entries.iter().filter(|entry| is_in_or_at(&entry.path, path));
        // The journal lacks the results of earlier stages, which arrive here at any time.
        let knows_arrivals = record.after.is_empty();
        let files = inside.clone().filter(|entry| {
            let is_file = entry.kind.content().is_some() && database_of(&entry.path).is_none();
            is_file && (knows_arrivals || is_edited(entry))
        });
        let origin = Origin { id: record.shared.id.to_string(), ..Origin::default() };
        let destination = self.download(record)?.guarded(&origin);
        let file =
            files.map(|entry| entry.path.as_slice()).find(|path| destination.has_changed(path));
        // Only its folder shows that a file was deleted.
        let has_lost = |it: &&Entry| knows_arrivals && it.kind == Kind::Folder && is_edited(it);
        Ok(file.or_else(|| Some(inside.find(has_lost)?.path.as_slice())).map(printable_bytes))
    }
}

/// NFS grants an exclusive lock only on a file that is open for writing.
fn lockable() -> fs::OpenOptions {
    let mut options = File::options();
    options.read(true).append(true);
    options
}
