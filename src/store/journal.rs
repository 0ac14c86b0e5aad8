//! Job changes that may not be in the database yet.
//!
//! A commit to the database takes milliseconds. A daemon that was killed in between would not know
//! where it has just sent a job. So each change is first written to this file without a flush,
//! which takes microseconds. It then survives the death of the process, but not a power failure. A
//! journal from before a reboot is therefore ignored, and the jobs are only known as of the last
//! commit. What a job runs is only in the database, because it may take 2 MiB.
//!
//! The file is a sequence of CBOR items (RFC 8742). The last item may be incomplete. In that case
//! it was never acknowledged.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::StoreWrite;
use super::scrub::has_url;
use crate::clock;
use crate::core::jobs::JobRecord;
use crate::model::cbor;
use crate::model::id::{Incarnation, JobId};
use crate::model::time::{Duration, Instant};

/// Size in bytes at which the journal is restarted, and at which it is discarded because the
/// database is too far behind for a restart.
const SIZE_USUAL: u64 = 8 * 1024 * 1024;
const SIZE_MAX: u64 = 64 * 1024 * 1024;

/// Delay before the next attempt after a failure.
const RETRY_EVERY: Duration = Duration::from_secs(10);

/// One item of the file.
#[derive(Debug, Serialize, Deserialize)]
enum Item<'a> {
    /// The first item: the boot id of the machine, and the incarnation of the node.
    Begin(String, Incarnation),
    /// The node has raised its incarnation.
    Raise(Incarnation),
    /// The latest record of a job.
    Job(Cow<'a, JobRecord>),
    /// A job was removed.
    Forget(JobId),
}

/// The journal of a running daemon.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    incarnation: Incarnation,
    /// Bytes in the file. `None` if changes are missing; the file is then empty.
    size: Option<u64>,
    /// When to try again to restart it.
    retry_at: Instant,
    /// The jobs whose latest record in the file has the URL of notifications, which is a secret.
    with_url: HashSet<JobId>,
    /// Whether the file has a URL that its job no longer needs.
    has_old_url: bool,
}

impl Journal {
    /// Starts a new journal. The database must contain everything from the previous one.
    pub(super) fn begin(folder: &Path, incarnation: Incarnation) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let file = options.create(true).append(true).mode(0o600).open(path(folder))?;
        let mut journal = Self {
            file,
            incarnation,
            size: None,
            retry_at: clock::now(),
            with_url: HashSet::new(),
            has_old_url: false,
        };
        journal.begin_anew();
        Ok(journal)
    }

    /// Writes job changes. On return they survive the death of the daemon, unless the disk is full.
    pub(super) fn append<'a>(&mut self, changes: impl Iterator<Item = &'a StoreWrite>) {
        let mut bytes = Vec::new();
        for change in changes {
            match change {
                StoreWrite::Job(record) => {
                    cbor::append(&Item::Job(Cow::Borrowed(record)), &mut bytes);
                    self.note_url(record.spec.id, has_url(record));
                }
                StoreWrite::ForgetJob(job) => {
                    cbor::append(&Item::Forget(*job), &mut bytes);
                    self.note_url(*job, false);
                }
                StoreWrite::Incarnation(incarnation) => {
                    self.incarnation = self.incarnation.max(*incarnation);
                    cbor::append(&Item::Raise(*incarnation), &mut bytes);
                }
                _ => {}
            }
        }
        if let Some(size) = self.size.filter(|_| !bytes.is_empty()) {
            self.size = match self.file.write_all(&bytes) {
                Ok(()) if size < SIZE_MAX => Some(size + bytes.len() as u64),
                Ok(()) => self.give_up("the database is too far behind"),
                Err(error) => self.give_up(&error.to_string()),
            };
        }
    }

    fn note_url(&mut self, job: JobId, has_url: bool) {
        match has_url {
            true => _ = self.with_url.insert(job),
            false => self.has_old_url |= self.with_url.remove(&job),
        }
    }

    /// Whether the journal should be restarted, once the database contains everything in it.
    pub(super) fn is_due(&self) -> bool {
        self.needs_restart() && clock::now() >= self.retry_at
    }

    fn needs_restart(&self) -> bool {
        self.has_old_url || self.size.is_none_or(|size| size >= SIZE_USUAL)
    }

    /// Restarts the journal if the database contains everything in it.
    pub(super) fn renew(&mut self, caught_up: bool) {
        if caught_up {
            self.begin_anew();
        }
        if self.needs_restart() {
            self.retry_at = clock::now() + RETRY_EVERY;
        }
    }

    fn begin_anew(&mut self) {
        self.with_url.clear();
        self.has_old_url = false;
        let bytes = cbor::encode(&Item::Begin(clock::boot(), self.incarnation));
        let begun = self.file.set_len(0).and_then(|()| self.file.write_all(&bytes));
        self.size = match begun {
            Ok(()) => Some(bytes.len() as u64),
            Err(error) => self.give_up(&error.to_string()),
        };
    }

    /// Empties the file, which also works on a full disk. An incomplete journal must not look
    /// complete.
    fn give_up(&mut self, why: &str) -> Option<u64> {
        tracing::warn!(why, "cannot write the job journal; trying again");
        let _ = self.file.set_len(0);
        None
    }
}

/// Reads the job changes of the last start, in order. `None` if there is no complete journal.
pub(super) fn read(folder: &Path, last: Incarnation) -> Option<Vec<StoreWrite>> {
    let bytes = std::fs::read(path(folder)).ok()?;
    let mut rest = bytes.as_slice();
    let mut next = || cbor::next::<Item<'_>>(&mut rest).ok();
    let Some(Item::Begin(boot, mut incarnation)) = next() else { return None };
    let mut changes = Vec::new();
    while let Some(item) = next() {
        match item {
            Item::Job(record) => changes.push(StoreWrite::Job(Box::new(record.into_owned()))),
            Item::Forget(job) => changes.push(StoreWrite::ForgetJob(job)),
            Item::Raise(raised) => incarnation = incarnation.max(raised),
            Item::Begin(..) => return None,
        }
    }
    // An earlier version without a journal may have run in between.
    (boot == clock::boot() && incarnation >= last).then_some(changes)
}

fn path(folder: &Path) -> PathBuf {
    folder.join("journal")
}
