//! The tables of the archive, and their checksums. redb checks its own only after a crash.
//!
//! A row is a record as CBOR, the checksums of its outputs, and a checksum of both. Earlier
//! versions ignore what follows the record, and their rows end with it. Each row is stored twice,
//! so that damage to one loses no outcome. Outputs are stored once.

use redb::{ReadTransaction, ReadableTable, Table, TableDefinition, TableError, WriteTransaction};

use super::{Change, Files, Outputs, Record};
use crate::model::cbor;
use crate::model::id::JobId;
use crate::model::task::TaskId;

/// Rows by task, and their copies.
const ROWS: [TableDefinition<'_, Key, &[u8]>; 2] =
    [TableDefinition::new("tasks"), TableDefinition::new("copies")];

/// Standard output and standard error of short tasks.
const OUTPUTS: TableDefinition<'_, Key, Pair<'static>> = TableDefinition::new("outputs");

/// Job and attempt.
type Key = (u64, u64);

/// Standard output and standard error, as stored in the database.
type Pair<'a> = (&'a [u8], &'a [u8]);

/// The beginning of a BLAKE3 hash.
type Sum = [u8; SUM];
const SUM: usize = 12;

/// What is stored about a task.
struct Row {
    record: Record,
    /// The checksums of its outputs, if they are here and have some.
    sums: Option<[Sum; 2]>,
}

impl Row {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = cbor::encode(&self.record);
        bytes.extend(self.sums.iter().flatten().flatten());
        bytes.extend(sum(&bytes));
        bytes
    }

    /// `None` if it is damaged.
    fn decode(at: Key, bytes: &[u8]) -> Option<Self> {
        let checked = bytes.split_last_chunk().filter(|(rest, found)| sum(rest) == **found);
        let mut rest = checked.map_or(bytes, |(rest, _)| rest);
        let mut record: Record = cbor::next(&mut rest).ok()?;
        // The version without checksums had no ids for users.
        record.keeping.has_shared_account |= checked.is_none();
        let sums = match rest.as_chunks() {
            ([], []) => None,
            ([stdout, stderr], []) if checked.is_some() => Some([*stdout, *stderr]),
            _ => return None,
        };
        (key(record.task) == at).then_some(Self { record, sums })
    }

    /// The row in the first table in which it is not damaged.
    fn find(
        tables: &[impl ReadableTable<Key, &'static [u8]>],
        at: Key,
    ) -> Result<Option<Self>, redb::Error> {
        for table in tables {
            let Some(found) = table.get(at)? else { continue };
            match Self::decode(at, found.value()) {
                None => tracing::warn!(?at, "a record in the archive of ended tasks is damaged"),
                row => return Ok(row),
            }
        }
        Ok(None)
    }
}

fn sum(bytes: &[u8]) -> Sum {
    blake3::hash(bytes).as_bytes().first_chunk().copied().unwrap_or_default()
}

/// A node runs at most one task of an attempt, so the rank is not part of the key.
fn key(task: TaskId) -> Key {
    (task.job.bits(), task.attempt.0)
}

/// The tables of rows that exist.
fn rows(
    read: &ReadTransaction,
) -> Result<Vec<impl ReadableTable<Key, &'static [u8]> + use<>>, TableError> {
    let tables = ROWS.into_iter().map(|table| read.open_table(table));
    tables.filter(|table| !matches!(table, Err(TableError::TableDoesNotExist(_)))).collect()
}

pub(super) fn record(read: &ReadTransaction, task: TaskId) -> Result<Option<Record>, redb::Error> {
    Ok(Row::find(&rows(read)?, key(task))?.map(|row| row.record))
}

/// The record of a task, and its outputs if they are stored here. A damaged one is empty.
pub(super) fn get(
    read: &ReadTransaction,
    task: TaskId,
) -> Result<Option<(Record, Option<Outputs>)>, redb::Error> {
    let Some(Row { record, sums }) = Row::find(&rows(read)?, key(task))? else { return Ok(None) };
    if record.files != Files::Packed {
        return Ok(Some((record, None)));
    }
    let table = read.open_table(OUTPUTS)?;
    let found = table.get(key(task))?;
    let outputs = found.as_ref().map(|found| <[&[u8]; 2]>::from(found.value())).unwrap_or_default();
    let checked = [0, 1].map(|at| {
        let is_whole = sums.is_none_or(|sums| sums[at] == sum(outputs[at]));
        if is_whole { outputs[at].to_vec() } else { Vec::new() }
    });
    Ok(Some((record, Some(checked))))
}

/// The record of the first task of these jobs.
pub(super) fn first(
    read: &ReadTransaction,
    jobs: [JobId; 2],
) -> Result<Option<Record>, redb::Error> {
    let rows = rows(read)?;
    let Some(table) = rows.first() else { return Ok(None) };
    let found = table.range((jobs[0].bits(), 0)..(jobs[1].bits(), 0))?.next().transpose()?;
    Ok(found.and_then(|(at, bytes)| Row::decode(at.value(), bytes.value())).map(|row| row.record))
}

/// Calls `each` once with every record.
pub(super) fn for_each(
    read: &ReadTransaction,
    mut each: impl FnMut(&Record),
) -> Result<(), redb::Error> {
    let mut seen = std::collections::HashSet::new();
    for table in rows(read)? {
        for entry in table.iter()? {
            let (at, bytes) = entry?;
            if !seen.contains(&at.value())
                && let Some(row) = Row::decode(at.value(), bytes.value())
            {
                seen.insert(at.value());
                each(&row.record);
            }
        }
    }
    Ok(())
}

/// Adds changes to a transaction.
pub(super) fn write(write: &WriteTransaction, changes: &[Change]) -> Result<(), redb::Error> {
    let mut rows = [write.open_table(ROWS[0])?, write.open_table(ROWS[1])?];
    let mut outputs = write.open_table(OUTPUTS)?;
    for change in changes {
        match change {
            Change::Add(record, output) => {
                let sums = output.as_ref().map(|output| output.each_ref().map(|it| sum(it)));
                insert(&mut rows, &Row { record: (**record).clone(), sums })?;
                if let Some([stdout, stderr]) = output {
                    outputs.insert(key(record.task), (stdout.as_slice(), stderr.as_slice()))?;
                }
            }
            Change::Acknowledged(task) => {
                update(&mut rows, *task, |record| record.acknowledged = true)?;
            }
            Change::Owes(task, owed) => {
                update(&mut rows, *task, |record| record.keeping.owed = *owed)?;
            }
            Change::Emptied(task, why, bytes) => update(&mut rows, *task, |record| {
                record.files = Files::Folder { bytes: *bytes };
                record.keeping.files_removed = Some(why.clone());
            })?,
            Change::Removed(task, why) => {
                outputs.remove(key(*task))?;
                let files = Files::Removed { why: why.clone() };
                update(&mut rows, *task, |record| {
                    record.files = files;
                    record.round_ends.clear();
                })?;
            }
            Change::Forget(task) => {
                rows.iter_mut().try_for_each(|table| table.remove(key(*task)).map(drop))?;
            }
        }
    }
    Ok(())
}

fn insert(rows: &mut [Table<'_, Key, &'static [u8]>], row: &Row) -> Result<(), redb::Error> {
    let bytes = row.encode();
    for table in rows {
        table.insert(key(row.record.task), bytes.as_slice())?;
    }
    Ok(())
}

/// Changes the record of a task, if there is one.
fn update(
    rows: &mut [Table<'_, Key, &'static [u8]>],
    task: TaskId,
    change: impl FnOnce(&mut Record),
) -> Result<(), redb::Error> {
    let Some(mut row) = Row::find(rows, key(task))? else { return Ok(()) };
    change(&mut row.record);
    insert(rows, &row)
}
