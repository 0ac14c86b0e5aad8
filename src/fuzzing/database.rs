//! What a daemon reads when it opens its state folder: the database log with all kinds of rows, the
//! journal, the counters, the location and secret keys.

use std::path::Path;

use serde_bytes::ByteBuf;

use super::folder::{self, Content, Files, Scratch};
use super::node::records;
use crate::model::cbor;
use crate::store::{Store, StoreWrite, secret};

const LOG: &str = "database/log";

pub(super) fn run(input: &[u8]) -> bool {
    let Ok(files) = cbor::decode::<Files>(input) else { return false };
    let scratch = Scratch::new();
    folder::write(&scratch.path, &files);
    let _ = secret::read(&scratch.path.join("identity.key"));
    let Ok((_store, loaded)) = Store::open(&scratch.path) else { return false };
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

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let released = Scratch::released();
    let mut seeds = seeds_of(&released.path).to_vec();
    seeds.push(cbor::encode(&folder::read(&released.path, &[LOG, "identity.key"])));
    // A journal counts only until the next boot, so that of the release is never applied.
    for records in records().chunks(4) {
        let state = Scratch::new();
        let (store, _) = Store::open(&state.path).unwrap();
        for record in records {
            store.write(StoreWrite::Job(Box::new(record.clone())), None::<fn()>);
        }
        drop(store);
        seeds.extend(seeds_of(&state.path));
    }
    seeds
}
