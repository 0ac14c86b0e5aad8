//! Manifests, and both ends of a transfer of files. The target hashes the manifest after its
//! mutation, so that the end that fetches it accepts it.

use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::json;

use super::folder::Scratch;
use super::streams::{Part, ends};
use super::{assert_round_trip, block_on, encoded, example};
use crate::content::{Fetch, Request, Selection, Serve, Store, hash};
use crate::fs::lane::Lane;
use crate::model::cbor;
use crate::model::files::{Kind, Manifest, split};
use crate::model::transfer::{ToFetcher, ToSource};

#[derive(Debug, Serialize, Deserialize)]
struct Transfer {
    manifest: ByteBuf,
    other_end: OtherEnd,
}

#[derive(Debug, Serialize, Deserialize)]
enum OtherEnd {
    /// What a source sends after the manifest.
    Answers(Vec<Part>),
    Requests(Vec<Part>),
}

/// Whether a path stays below its start, by other code than that of [`Manifest::check`].
fn stays_inside(path: &[u8]) -> bool {
    let mut names = Path::new(std::ffi::OsStr::from_bytes(path)).components();
    let depth = names.try_fold(0_usize, |depth, name| match name {
        Component::Normal(_) => Some(depth + 1),
        Component::CurDir => Some(depth),
        Component::ParentDir => depth.checked_sub(1),
        Component::RootDir | Component::Prefix(_) => None,
    });
    depth.is_some()
}

fn check(manifest: &Manifest) {
    assert_round_trip(manifest);
    assert!(manifest.removed.iter().all(|path| stays_inside(path)));
    for entry in &manifest.entries {
        let (folder, _) = split(&entry.path);
        assert!(stays_inside(&entry.path) && manifest.has_folder(folder), "{entry:?}");
        if let Kind::Link(to) = &entry.kind {
            let target = [b"./", folder, b"/", to].concat();
            assert!(!to.starts_with(b"/") && stays_inside(&target), "{entry:?}");
        }
    }
    let _ = Selection::everything().check(manifest);
}

async fn fetch(manifest: ByteBuf, answers: Vec<Part>) -> bool {
    let scratch = Scratch::new();
    let store = Store::open(scratch.path.clone(), None).unwrap();
    let name = hash(&manifest);
    let length = Part::Message(encoded(&ToFetcher::Sending(manifest.len() as u64)));
    let parts = [vec![length, Part::Data(1, 0, manifest)], answers].concat();
    let fetched = Fetch::new(store.clone(), name).run(&mut ends(&parts)).await;
    fetched.is_ok() && store.saved(name).await
}

async fn serve(bytes: &[u8], manifest: Manifest, requests: &[Part]) -> bool {
    // It ends, unlike /dev/zero, so a file with a huge size is unreadable.
    let open =
        crate::content::opener(|_| File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/LICENSE-MIT")));
    let serve = Serve { bytes: bytes.into(), manifest: manifest.into(), open, disk: Lane::new(1) };
    let mut ends = ends(requests);
    loop {
        match serve.next(&mut ends).await {
            Ok(Request::Contents(contents)) => _ = serve.send(contents, &mut ends).await,
            last => return last.is_ok(),
        }
    }
}

pub(super) fn run(input: &[u8]) -> bool {
    let Ok(Transfer { manifest: bytes, other_end }) = cbor::decode(input) else { return false };
    let Ok(manifest) = Manifest::read(&bytes) else { return false };
    check(&manifest);
    match other_end {
        OtherEnd::Answers(answers) => block_on(fetch(bytes, answers)),
        OtherEnd::Requests(requests) => block_on(serve(&bytes, manifest, &requests)),
    }
}

pub(super) fn manifest() -> Manifest {
    let file = |content: &str| json!({"file": {"hash": hash(content.as_bytes()), "size": content.len(), "private": true}});
    example(&json!({
        "entries": [
            {"path": "data", "kind": file("one"), "modified": 1_700_000_000_000_000_000_i64},
            {"path": "empty", "kind": file("")},
            {"path": "src", "kind": "folder"},
            {"path": "src/link", "kind": {"link": "../data"}},
            {"path": "src/train.py", "kind": file("two")},
        ],
        "removed": ["runs/old"],
        "growing": ["data"],
    }))
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let manifest = encoded(&manifest());
    let data = |offset, bytes: &[u8]| Part::Data(1, offset, bytes.to_vec().into());
    let sending = Part::Message(encoded(&ToFetcher::Sending(6)));
    let requests = |contents| {
        let all =
            [json!({"Manifest": hash(&manifest)}), json!({"Contents": contents}), json!("Done")];
        OtherEnd::Requests(all.iter().map(Part::message::<ToSource>).collect())
    };
    let other_ends = [
        OtherEnd::Answers(vec![sending, data(0, b"onet"), data(4, b"wo")]),
        requests(json!({"entries": [[0, 2], [4, 1]], "skip": 1})),
        requests(json!({"entries": [[4, 1]], "skip": 1, "known": [4]})),
    ];
    let seed = |other_end| cbor::encode(&Transfer { manifest: manifest.clone(), other_end });
    other_ends.map(seed).into()
}
