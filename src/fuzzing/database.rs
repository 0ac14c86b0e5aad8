//! What a daemon reads when it opens its state folder: the database log with all kinds of rows, the
//! database of format 1, the journal, the counters, the location, the machine and secret keys.

use std::path::Path;

use serde_bytes::ByteBuf;
use serde_json::json;

use super::auth::{ADMINS, NOW, mesh_key};
use super::folder::{self, Content, Files, Scratch};
use super::format_1::{self, Tables};
use super::node::records;
use super::{example, key};
use crate::auth::verify;
use crate::config::machine;
use crate::model::cbor;
use crate::store::{Store, StoreWrite, secret};

const LOG: &str = "database/log";

pub(super) fn run(input: &[u8]) -> bool {
    let scratch = Scratch::new();
    if let Ok(mut files) = cbor::decode::<Files>(input) {
        // redb panics on some damage, and libFuzzer aborts before the store can catch that.
        files.retain(|name, _| name != format_1::FILE);
        folder::write(&scratch.path, &files);
    } else if let Ok(tables) = cbor::decode::<Tables>(input) {
        format_1::write(&scratch.path, &tables);
    } else {
        return false;
    }
    let _ = machine::check(&scratch.path);
    let _ = secret::read(&scratch.path.join("identity.key"));
    let Ok((_store, loaded)) = Store::open(&scratch.path) else { return false };
    if let Some(credential) = &loaded.credential {
        let _ = verify(credential, mesh_key().mesh(), key(3).id(), NOW);
    }
    !loaded.jobs.is_empty()
}

/// The commits in the frames of a log.
fn commits(log: &[u8]) -> Content {
    let mut rest = log;
    let next = || {
        let (head, after) = rest.split_first_chunk::<32>()?;
        let length = u64::from_le_bytes(*head[8..].first_chunk()?);
        let (commit, after) = after.split_at(length as usize);
        rest = after;
        Some(ByteBuf::from(commit))
    };
    Content::Commits(std::iter::from_fn(next).collect())
}

/// The folder as it is, which mutations damage; and its commits, which get valid frames.
fn seeds_of(state: &Path) -> [Vec<u8>; 2] {
    let mut valid = folder::read(state, &["fence", "journal", "location"]);
    let mut damaged = valid.clone();
    damaged.extend(folder::read(state, &[LOG, "database/log.copy", "database/end"]));
    valid.insert(LOG.into(), commits(&std::fs::read(state.join(LOG)).unwrap()));
    [cbor::encode(&damaged), cbor::encode(&valid)]
}

/// The rows of a member that has joined with an admin's ticket, and waits for results.
fn other_rows() -> Vec<StoreWrite> {
    let record = records().remove(0);
    let wanted = json!({"folder": "", "patterns": ["runs"], "bytes_max": 100});
    let delivery = example(&json!({
        "uid": 1000, "state": {"state": "late", "told": "why"}, "at": 9,
        "results": {"root": "project", "wanted": wanted, "named": ["runs"], "since": [5, 0]},
    }));
    let tickets = ADMINS[0].clone().take_changes().into_iter();
    let mut rows = vec![
        StoreWrite::Credential(Box::new(ADMINS[2].credential().unwrap())),
        StoreWrite::Delivery(record.spec.id, Some(delivery)),
        StoreWrite::Drained(Some("new disk".into())),
        StoreWrite::Expelled(vec![mesh_key().expel(key(0).id())]),
        StoreWrite::Job(Box::new(record)),
    ];
    rows.extend(tickets.map(|(ticket, used)| StoreWrite::Ticket(ticket, used)));
    rows
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let released = Scratch::released();
    let mut seeds = seeds_of(&released.path).to_vec();
    let mut files = folder::read(&released.path, &[LOG, "identity.key"]);
    files.insert("machine".into(), Content::Plain(ByteBuf::from("3f9c\nalpha\n")));
    files.insert("database/notes".into(), Content::Plain(ByteBuf::from("check the disk")));
    seeds.push(cbor::encode(&files));
    seeds.push(cbor::encode(&format_1::read(&Scratch::written_by("828d138").path)));
    let jobs: Vec<_> = records().into_iter().map(|job| StoreWrite::Job(Box::new(job))).collect();
    // A journal counts only until the next boot, so that of the release is never applied.
    for rows in jobs.chunks(4).chain([&other_rows()[..]]) {
        let state = Scratch::new();
        let (store, _) = Store::open(&state.path).unwrap();
        for row in rows {
            store.write(row.clone(), None::<fn()>);
        }
        drop(store);
        seeds.extend(seeds_of(&state.path));
    }
    seeds
}
