//! Fuzz targets for the decoders that read from a peer, a ticket or the disk
//! (docs/internals/testing.md).
//!
//! Only tests and `fuzz/run` compile this module. A target must not panic or hang on any input. It
//! must also never act on what an input names: no signal to a process, no write outside its folder.

#![expect(clippy::unwrap_used, reason = "a target fails by panicking")]

mod acts;
mod auth;
mod board;
mod database;
mod files;
mod folder;
mod format_1;
mod metrics;
mod mutator;
mod node;
mod streams;
mod tasks;
#[cfg(test)]
mod tests;
mod texts;

use std::fmt::Debug;
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use tokio::runtime::{Builder, Runtime};

pub use self::mutator::Mutator;
use crate::model::cbor;
use crate::model::signed::Key;

/// Decoders that one reader uses, and the code that first uses their values.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The argument of `fuzz/run`.
    pub name: &'static str,
    /// Valid inputs, from which mutation starts.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Reads an input, and returns whether it got past the decoders and their checks.
    pub run: fn(&[u8]) -> bool,
}

/// All targets.
pub const TARGETS: [Target; 13] = [
    Target { name: "acts", seeds: acts::seeds, run: acts::run },
    Target { name: "board", seeds: board::seeds, run: board::run },
    Target { name: "database", seeds: database::seeds, run: database::run },
    Target { name: "files", seeds: files::seeds, run: files::run },
    Target { name: "handshake", seeds: auth::handshake_seeds, run: auth::handshake },
    Target { name: "messages", seeds: node::message_seeds, run: node::run },
    Target { name: "metrics", seeds: metrics::seeds, run: metrics::run },
    Target { name: "records", seeds: node::record_seeds, run: node::run },
    Target { name: "streams", seeds: streams::seeds, run: streams::run },
    Target { name: "swim", seeds: node::swim_seeds, run: node::run },
    Target { name: "tasks", seeds: tasks::seeds, run: tasks::run },
    Target { name: "texts", seeds: texts::seeds, run: texts::run },
    Target { name: "tickets", seeds: auth::ticket_seeds, run: auth::ticket },
];

/// Seeds are signed with the keys 1 to `KEYS`, so that the mutator can sign them again.
const KEYS: u8 = 4;

/// The key with this number, as in the golden files.
fn key(number: u8) -> Key {
    static ALL: LazyLock<Vec<Key>> =
        LazyLock::new(|| (0..=KEYS).map(|number| Key::from_seed(&[number; 32])).collect());
    ALL[usize::from(number % (KEYS + 1))].clone()
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().enable_all().build().unwrap());
    RUNTIME.block_on(work)
}

/// A value from its JSON form. Unlike a struct literal, this compiles when the type gets a field.
fn example<T: DeserializeOwned>(json: &serde_json::Value) -> T {
    T::deserialize(json).map_err(|error| format!("{error} in {json}")).unwrap()
}

fn encoded(value: &impl Serialize) -> ByteBuf {
    cbor::encode(value).into()
}

/// Nodes store and forward what they have accepted, so it must decode to the same value again.
fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    assert_eq!(&cbor::decode::<T>(&cbor::encode(value)).unwrap(), value);
}
