//! The database: jobs, peers, tickets and data about this node, in one redb file.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use redb::{DatabaseError, ReadableTable as _, TableDefinition};
use serde::de::DeserializeOwned;

use super::specs::Specs;
use super::{Loaded, PEERS_MAX, Peer, StoreError, StoreWrite};
use crate::auth::TicketId;
use crate::core::jobs::JobRecord;
use crate::model::cbor::{decode, encode};
use crate::model::id::{Incarnation, JobId, NodeId, SpecHash, Term};
use crate::model::time::WallTime;

/// The format of all files in the state folder: the database, the journal, the records of running
/// tasks, and the archive. Older formats can be read. Newer ones are refused here, before anything
/// else is read. Raise it when the previous version could not read what this one writes.
const FORMAT: u64 = 1;

/// Size of the page cache in bytes. Everything is read only once, at the start. Without a limit,
/// redb keeps up to 1 GiB of it.
const CACHE: usize = 4 * 1024 * 1024;

const DELIVERIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("deliveries");
const FACTS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("facts");
const JOBS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("jobs");
const PEERS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("peers");
const REGISTERS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("registers");
const TICKETS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("tickets");
/// Records that could not be read, kept for diagnosis.
const BROKEN: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("broken");

/// An open database.
#[derive(Debug)]
pub(super) struct Database {
    path: PathBuf,
    /// `None` after a failure: redb must then open the file again.
    database: Option<redb::Database>,
}

impl Database {
    /// Opens the database of a folder, or creates it. Moves a damaged one aside.
    pub(super) fn open(folder: &Path) -> Result<(Self, Loaded), StoreError> {
        let path = folder.join("gpuvine.redb");
        // redb panics on some damage.
        let opened = catch_unwind(|| Self::try_open(&path)).unwrap_or_else(|_| {
            let source = redb::Error::Corrupted("it cannot be read".into());
            Err(StoreError::Database { path: path.clone(), source })
        });
        match opened {
            Ok((database, loaded, true)) => Ok((database, loaded)),
            Ok((damaged, mut loaded, false)) => {
                // redb writes to the file once more, and may panic.
                let _ = catch_unwind(AssertUnwindSafe(|| drop(damaged)));
                // Complete before it replaces the old one.
                let new = path.with_extension("redb.new");
                remove(&new)?;
                let (mut database, ..) = Self::try_open(&new)?;
                database.write(&loaded.writes(), loaded.incarnation, loaded.term)?;
                drop(database);
                let aside = unused_name(&path)?;
                let fail = |source| StoreError::File { path: path.clone(), source };
                fs::hard_link(&path, &aside).map_err(fail)?;
                fs::rename(&new, &path).map_err(fail)?;
                let (database, ..) = Self::try_open(&path)?;
                loaded.notes.push(format!(
                    "the database was damaged and moved to {}; {} jobs in it could be read: check \
                     that none is missing",
                    aside.display(),
                    loaded.jobs.len()
                ));
                Ok((database, loaded))
            }
            Err(StoreError::Database { source, .. }) if path.exists() && is_damage(&source) => {
                let aside = set_aside(&path)?;
                let (database, mut loaded, _) = Self::try_open(&path)?;
                loaded.notes.push(format!(
                    "the database was damaged ({source}) and moved to {}; the jobs in it are lost",
                    aside.display()
                ));
                Ok((database, loaded))
            }
            Err(error) => Err(error),
        }
    }

    /// Also returns whether the file is sound.
    fn try_open(path: &Path) -> Result<(Self, Loaded, bool), StoreError> {
        let mut database = match builder().create(path) {
            Ok(database) => database,
            Err(DatabaseError::DatabaseAlreadyOpen) => {
                let folder = path.parent().unwrap_or(path);
                return Err(StoreError::Busy(folder.to_owned()));
            }
            Err(source) => {
                return Err(StoreError::Database { path: path.to_owned(), source: source.into() });
            }
        };
        private(path)?;
        // redb checks the file by itself only after a crash.
        let is_sound = matches!(database.check_integrity(), Ok(true));
        if !is_sound {
            drop(database);
            database = builder().open(path).map_err(|source| StoreError::Database {
                path: path.to_owned(),
                source: source.into(),
            })?;
        }
        let loaded = load(&database, is_sound);
        let opened = Self { path: path.to_owned(), database: Some(database) };
        let loaded = loaded.map_err(|source| opened.error(source))?;
        match loaded {
            Ok(loaded) => Ok((opened, loaded, is_sound)),
            Err(found) => Err(StoreError::Unusable(format!(
                "{} was written by a newer version of gpuvine: install that version again (the \
                 file has format {found}, this version reads up to {FORMAT})",
                path.display()
            ))),
        }
    }

    /// Writes changes in one commit, which is on disk on return. Can be retried after a failure,
    /// for example when the disk was full.
    pub(super) fn write(
        &mut self,
        changes: &[StoreWrite],
        incarnation: Incarnation,
        term: Term,
    ) -> Result<(), StoreError> {
        let database = match self.database.take() {
            Some(database) => Ok(database),
            None => builder().open(&self.path).map_err(redb::Error::from),
        };
        let written = database.and_then(|database| {
            try_write(&database, changes, incarnation, term)?;
            Ok(database)
        });
        self.database = Some(written.map_err(|source| self.error(source))?);
        Ok(())
    }

    fn error(&self, source: redb::Error) -> StoreError {
        StoreError::Database { path: self.path.clone(), source }
    }
}

impl Loaded {
    /// Writes all of this to a new database.
    fn writes(&self) -> Vec<StoreWrite> {
        let jobs = self.jobs.iter().map(|job| StoreWrite::Job(Box::new(job.clone())));
        let registers = self.registers.iter().cloned();
        let registers = registers.map(|(job, it)| StoreWrite::Register(job, Some(Box::new(it))));
        let deliveries = self.deliveries.iter().cloned();
        let deliveries = deliveries.map(|(job, it)| StoreWrite::Delivery(job, Some(Box::new(it))));
        let peers = self.peers.iter().cloned();
        let peers = peers.map(|(node, peer)| StoreWrite::Peer(node, Box::new(peer)));
        let tickets = self.tickets.iter().cloned();
        let tickets = tickets.map(|(ticket, used)| StoreWrite::Ticket(ticket, Some(used)));
        let credential = self.credential.iter().cloned();
        let facts = credential.map(|it| StoreWrite::Credential(Box::new(it)));
        let facts = facts.chain(self.seniority.map(StoreWrite::Seniority));
        let facts = facts.chain([StoreWrite::Drained(self.drained.clone())]);
        let facts = facts.chain([StoreWrite::Expelled(self.expelled.clone())]);
        jobs.chain(registers).chain(deliveries).chain(peers).chain(tickets).chain(facts).collect()
    }
}

fn builder() -> redb::Builder {
    let mut builder = redb::Builder::new();
    builder.set_cache_size(CACHE);
    builder
}

/// Reads everything. The inner `Err` is the format of a newer version.
fn load(database: &redb::Database, is_sound: bool) -> Result<Result<Loaded, u64>, redb::Error> {
    let write = database.begin_write()?;
    let mut loaded = Loaded::default();
    {
        let mut facts = write.open_table(FACTS)?;
        let format = fact::<u64>(&facts, "format")?.unwrap_or(FORMAT);
        // Of a damaged file, this number may be the damage.
        if format > FORMAT && is_sound {
            return Ok(Err(format));
        }
        facts.insert("format", encode(&FORMAT).as_slice())?;
        loaded.incarnation = fact(&facts, "incarnation")?.unwrap_or_default();
        loaded.term = fact(&facts, "term")?.unwrap_or_default();
        loaded.seniority = fact(&facts, "seniority")?;
        loaded.credential = fact(&facts, "credential")?;
        loaded.drained = fact(&facts, "drained")?.flatten();
        loaded.expelled = fact(&facts, "expelled")?.unwrap_or_default();
        loaded.specs = Specs::open(&write)?.load()?;
        let mut jobs = write.open_table(JOBS)?;
        let mut broken = write.open_table(BROKEN)?;
        let mut bad = Vec::new();
        for entry in jobs.iter()? {
            let (id, record) = entry?;
            match decode::<JobRecord>(record.value()) {
                Ok(mut record) => {
                    loaded.find_spec(&mut record);
                    loaded.jobs.push(record);
                }
                Err(_) => bad.push((id.value(), record.value().to_vec())),
            }
        }
        for (id, record) in bad {
            loaded.notes.push(format!("ignored the damaged record of job {id:#x}"));
            broken.insert(id, record.as_slice())?;
            jobs.remove(id)?;
        }
        let registers = write.open_table(REGISTERS)?;
        for entry in registers.iter()? {
            let (job, register) = entry?;
            if let Ok(register) = decode(register.value()) {
                loaded.registers.push((JobId::from_bits(job.value()), register));
            }
        }
        let deliveries = write.open_table(DELIVERIES)?;
        for entry in deliveries.iter()? {
            let (job, delivery) = entry?;
            if let Ok(delivery) = decode(delivery.value()) {
                loaded.deliveries.push((JobId::from_bits(job.value()), delivery));
            }
        }
        let peers = write.open_table(PEERS)?;
        for entry in peers.iter()? {
            let (node, peer_bytes) = entry?;
            let node = node.value().try_into().ok().map(NodeId);
            if let (Some(node), Some(peer)) = (node, peer(peer_bytes.value())) {
                loaded.peers.push((node, peer));
            }
        }
        let tickets = write.open_table(TICKETS)?;
        for entry in tickets.iter()? {
            let (ticket, used) = entry?;
            let ticket = ticket.value().try_into().ok().map(TicketId);
            let used = decode(used.value());
            if let (Some(ticket), Ok(used)) = (ticket, used) {
                loaded.tickets.push((ticket, used));
            }
        }
    }
    write.commit()?;
    Ok(Ok(loaded))
}

fn try_write(
    database: &redb::Database,
    changes: &[StoreWrite],
    incarnation: Incarnation,
    term: Term,
) -> Result<(), redb::Error> {
    let write = database.begin_write()?;
    {
        let mut deliveries = write.open_table(DELIVERIES)?;
        let mut facts = write.open_table(FACTS)?;
        let mut jobs = write.open_table(JOBS)?;
        let mut specs = Specs::open(&write)?;
        let mut registers = write.open_table(REGISTERS)?;
        let mut peers = write.open_table(PEERS)?;
        let mut tickets = write.open_table(TICKETS)?;
        facts.insert("incarnation", encode(&incarnation).as_slice())?;
        facts.insert("term", encode(&term).as_slice())?;
        for change in changes {
            match change {
                StoreWrite::Credential(credential) => {
                    facts.insert("credential", encode(credential).as_slice())?;
                }
                StoreWrite::Delivery(job, Some(delivery)) => {
                    deliveries.insert(job.bits(), encode(delivery).as_slice())?;
                }
                StoreWrite::Delivery(job, None) => drop(deliveries.remove(job.bits())?),
                StoreWrite::Drained(why) => {
                    facts.insert("drained", encode(why).as_slice())?;
                }
                StoreWrite::Expelled(nodes) => {
                    facts.insert("expelled", encode(nodes).as_slice())?;
                }
                StoreWrite::ForgetJob(job) => {
                    let before = jobs.remove(job.bits())?.and_then(|row| spec_of(row.value()));
                    specs.replace(*job, before, None)?;
                }
                StoreWrite::Job(record) => {
                    let job = record.spec.id;
                    let before = jobs.insert(job.bits(), encode(record).as_slice())?;
                    let before = before.and_then(|row| spec_of(row.value()));
                    specs.replace(job, before, record.spec.task.as_ref())?;
                }
                StoreWrite::Peer(node, peer) => {
                    peers.insert(node.0.as_slice(), encode(peer).as_slice())?;
                    forget_oldest(&mut peers)?;
                }
                StoreWrite::Register(job, Some(register)) => {
                    registers.insert(job.bits(), encode(register).as_slice())?;
                }
                StoreWrite::Register(job, None) => drop(registers.remove(job.bits())?),
                StoreWrite::Seniority(seniority) => {
                    facts.insert("seniority", encode(seniority).as_slice())?;
                }
                StoreWrite::Ticket(ticket, Some(used)) => {
                    tickets.insert(ticket.0.as_slice(), encode(used).as_slice())?;
                }
                StoreWrite::Ticket(ticket, None) => drop(tickets.remove(ticket.0.as_slice())?),
                // In the file of the counters, and in `facts` above.
                StoreWrite::Incarnation(_) | StoreWrite::Term(_) => {}
            }
        }
    }
    write.commit()?;
    Ok(())
}

/// The name of the spec in a job's record.
fn spec_of(record: &[u8]) -> Option<SpecHash> {
    let record: JobRecord = decode(record).ok()?;
    Some(record.spec.task?.hash())
}

/// Decodes a peer. Records of older versions contain only addresses.
fn peer(record: &[u8]) -> Option<Peer> {
    decode(record).ok().or_else(|| {
        let addresses = decode(record).ok()?;
        Some(Peer { addresses, ..Peer::default() })
    })
}

/// Removes the peers that were seen longest ago, if there are too many.
fn forget_oldest(peers: &mut redb::Table<'_, &[u8], &[u8]>) -> Result<(), redb::Error> {
    while redb::ReadableTableMetadata::len(peers)? > PEERS_MAX as u64 {
        let mut oldest: Option<(WallTime, Vec<u8>)> = None;
        for entry in peers.iter()? {
            let (node, record) = entry?;
            let seen = peer(record.value()).map_or(WallTime(0), |peer| peer.seen);
            if oldest.as_ref().is_none_or(|(least, _)| seen < *least) {
                oldest = Some((seen, node.value().to_vec()));
            }
        }
        let Some((_, node)) = oldest else { break };
        peers.remove(node.as_slice())?;
    }
    Ok(())
}

/// Whether the contents of the file are damaged, as opposed to a disk or permission error.
fn is_damage(error: &redb::Error) -> bool {
    match error {
        redb::Error::Io(error) => matches!(
            error.kind(),
            std::io::ErrorKind::InvalidData | std::io::ErrorKind::UnexpectedEof
        ),
        _ => true,
    }
}

/// Renames a damaged database.
fn set_aside(path: &Path) -> Result<PathBuf, StoreError> {
    let aside = unused_name(path)?;
    let fail = |source| StoreError::File { path: path.to_owned(), source };
    fs::rename(path, &aside).map_err(fail)?;
    Ok(aside)
}

/// The first unused name for a damaged database.
fn unused_name(path: &Path) -> Result<PathBuf, StoreError> {
    let names = (1..1_000).map(|number| path.with_extension(format!("redb.damaged-{number}")));
    names.into_iter().find(|aside| !aside.exists()).ok_or_else(|| StoreError::File {
        path: path.to_owned(),
        source: std::io::ErrorKind::AlreadyExists.into(),
    })
}

/// Removes a file, if there is one.
fn remove(path: &Path) -> Result<(), StoreError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(StoreError::File { path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// Restricts access to the owner, because the file contains what users submit.
fn private(path: &Path) -> Result<(), StoreError> {
    use std::os::unix::fs::PermissionsExt as _;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))
        .map_err(|source| StoreError::File { path: path.to_owned(), source })
}

/// Reads a value. One that cannot be decoded counts as missing.
fn fact<V: DeserializeOwned>(
    facts: &redb::Table<'_, &'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<V>, redb::Error> {
    let value = facts.get(name)?;
    Ok(value.and_then(|value| decode(value.value()).ok()))
}
