//! Reads the database of format 1, which was one redb file.

use std::fs;
use std::os::unix::fs::symlink;
use std::panic::catch_unwind;
use std::path::Path;

use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition, TableError};

use super::StoreError;
use super::rows::{Key, Row};
use crate::auth::TicketId;
use crate::model::id::{JobId, NodeId, SpecHash};

const NAME: &str = "gpuvine.redb";

/// What the link in its place leads to. Earlier versions cannot open it, so they do not start
/// without their jobs.
const REPLACED: &str = "database/needs-a-newer-gpuvine/gpuvine.redb";

/// The rows of that file, if a state folder has it.
pub(super) fn read(state: &Path) -> Result<Vec<Row>, StoreError> {
    let path = state.join(NAME);
    if !path.is_file() {
        return Ok(Vec::new());
    }
    // redb panics on some damage.
    let damaged = |_| Err(redb::Error::Corrupted("it cannot be read".into()));
    catch_unwind(|| rows(&path)).unwrap_or_else(damaged).map_err(|error| match error {
        redb::Error::DatabaseAlreadyOpen => StoreError::Busy(state.to_owned()),
        error => StoreError::Unusable(format!(
            "cannot upgrade {} ({error}): restore it from a backup, or rename it to start without \
             its jobs",
            path.display()
        )),
    })
}

/// Replaces that file, when its rows are in the new database.
pub(super) fn finish(state: &Path) -> Result<(), StoreError> {
    let path = state.join(NAME);
    if !path.is_file() {
        return Ok(());
    }
    let renamed = fs::rename(&path, path.with_extension("redb.old"));
    renamed
        .and_then(|()| symlink(REPLACED, &path))
        .map_err(|source| StoreError::File { path, source })
}

fn rows(path: &Path) -> Result<Vec<Row>, redb::Error> {
    let mut database = redb::Builder::new().set_cache_size(0).open(path)?;
    if !database.check_integrity()? {
        tracing::warn!("{} was damaged: check that no job is missing", path.display());
    }
    let read = database.begin_read()?;
    let tables = [
        table::<&str>(&read, "facts", fact)?,
        table::<u64>(&read, "deliveries", |job| Some(Key::Delivery(JobId::from_bits(job))))?,
        table::<u64>(&read, "jobs", |job| Some(Key::Job(JobId::from_bits(job))))?,
        table::<&[u8]>(&read, "peers", |id| Some(Key::Peer(NodeId(id.try_into().ok()?))))?,
        table::<u64>(&read, "registers", |job| Some(Key::Register(JobId::from_bits(job))))?,
        table::<[u8; 32]>(&read, "specs", |hash| Some(Key::Spec(SpecHash(hash))))?,
        table::<&[u8]>(&read, "tickets", |id| Some(Key::Ticket(TicketId(id.try_into().ok()?))))?,
    ];
    Ok(tables.into_iter().flatten().collect())
}

fn fact(name: &str) -> Option<Key> {
    match name {
        "credential" => Some(Key::Credential),
        "drained" => Some(Key::Drained),
        "expelled" => Some(Key::Expelled),
        "incarnation" => Some(Key::Incarnation),
        "seniority" => Some(Key::Seniority),
        "term" => Some(Key::Term),
        _ => None,
    }
}

fn table<K: redb::Key + 'static>(
    read: &redb::ReadTransaction,
    name: &str,
    key: impl Fn(K::SelfType<'_>) -> Option<Key>,
) -> Result<Vec<Row>, redb::Error> {
    let table = match read.open_table(TableDefinition::<K, &[u8]>::new(name)) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        table => table?,
    };
    let mut rows = Vec::new();
    for entry in table.iter()? {
        let (old, value) = entry?;
        rows.extend(key(old.value()).map(|key| (key, Some(value.value().to_vec().into()))));
    }
    Ok(rows)
}
