//! The database of format 1 as an input. redb writes the file, so only its rows are ever damaged.

use std::collections::BTreeMap;
use std::path::Path;

use redb::{
    Database, Key, ReadTransaction, ReadableDatabase as _, ReadableTable as _, TableDefinition,
    WriteTransaction,
};
use serde_bytes::ByteBuf;

/// The name of the file in a state folder.
pub(super) const FILE: &str = "gpuvine.redb";

/// Keys, as redb stores them, and values.
type Rows = Vec<(ByteBuf, ByteBuf)>;

/// The rows of each table, by its name.
pub(super) type Tables = BTreeMap<String, Rows>;

struct Table {
    name: &'static str,
    read: fn(&ReadTransaction, &str) -> Rows,
    write: fn(&WriteTransaction, &str, &Rows),
}

const TABLES: [Table; 7] = [
    table::<u64>("deliveries"),
    table::<&str>("facts"),
    table::<u64>("jobs"),
    table::<&[u8]>("peers"),
    table::<u64>("registers"),
    table::<[u8; 32]>("specs"),
    table::<&[u8]>("tickets"),
];

const fn table<K: Key + 'static>(name: &'static str) -> Table {
    Table { name, read: read_rows::<K>, write: write_rows::<K> }
}

fn read_rows<K: Key + 'static>(read: &ReadTransaction, name: &str) -> Rows {
    let Ok(table) = read.open_table(TableDefinition::<K, &[u8]>::new(name)) else {
        return Rows::new();
    };
    let mut rows = Rows::new();
    for (key, value) in table.iter().unwrap().flatten() {
        let key = K::as_bytes(&key.value()).as_ref().to_vec();
        rows.push((key.into(), value.value().to_vec().into()));
    }
    rows
}

/// Skips keys that are not of the table's type: redb panics on them.
fn write_rows<K: Key + 'static>(write: &WriteTransaction, name: &str, rows: &Rows) {
    let mut table = write.open_table(TableDefinition::<K, &[u8]>::new(name)).unwrap();
    for (key, value) in rows {
        let fits = K::fixed_width().is_none_or(|width| width == key.len());
        if fits && (name != "facts" || key.is_ascii()) {
            table.insert(K::from_bytes(key), &value[..]).unwrap();
        }
    }
}

pub(super) fn read(state: &Path) -> Tables {
    let database = Database::open(state.join(FILE)).unwrap();
    let read = database.begin_read().unwrap();
    TABLES.iter().map(|table| (table.name.into(), (table.read)(&read, table.name))).collect()
}

pub(super) fn write(state: &Path, tables: &Tables) {
    let database = Database::create(state.join(FILE)).unwrap();
    let write = database.begin_write().unwrap();
    for table in &TABLES {
        if let Some(rows) = tables.get(table.name) {
            (table.write)(&write, table.name, rows);
        }
    }
    write.commit().unwrap();
}
