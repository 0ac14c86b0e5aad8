//! The grammars in which peers and files send values as text: filters, arrays, ids, times, sizes,
//! patterns of paths, the settings, the machine's tables of user ids, and JSON.

use std::fmt::Display;
use std::str::FromStr;

use crate::api::{Drain, Revision};
use crate::auth::Roles;
use crate::content::Selection;
use crate::daemon::{has_all_ids, subordinate_ranges};
use crate::model::array::Array;
use crate::model::files::FileHash;
use crate::model::filter::{Capability, Filter};
use crate::model::gpu_spec::GpuSpec;
use crate::model::id::{JobId, MeshId, NodeId, split_element};
use crate::model::memory_size;
use crate::model::sweep::Each;
use crate::model::text::{is_printable, printable_bytes};
use crate::model::time::WallTime;

/// Whether the text is a value. If so, the value's own text must be read as that text.
fn parses<T: FromStr + Display>(text: &str) -> bool {
    let Ok(value) = text.parse::<T>() else { return false };
    let shown = value.to_string();
    let again = shown.parse::<T>().ok().map(|value| value.to_string());
    assert_eq!(again, Some(shown), "{text:?}");
    true
}

pub(super) fn run(input: &[u8]) -> bool {
    assert!(is_printable(&printable_bytes(input)));
    let Ok(text) = str::from_utf8(input) else { return false };
    if let Ok(selection) = Selection::new(&[text.into()]) {
        selection.takes(b"runs/step-800/model.pt");
        selection.reaches(b"runs");
    }
    let accepted = [
        parses::<Filter>(text),
        parses::<Array>(text),
        parses::<Capability>(text),
        parses::<Each>(text),
        parses::<FileHash>(text),
        parses::<JobId>(text),
        parses::<MeshId>(text),
        parses::<NodeId>(text),
        text.parse::<GpuSpec>().is_ok(),
        text.parse::<Roles>().is_ok(),
        text.parse::<WallTime>().is_ok(),
        memory_size::parse(text).is_ok(),
        split_element(text).is_some(),
        crate::config::parse(text).is_ok(),
        has_all_ids(text),
        !subordinate_ranges(text).is_empty(),
        serde_json::from_str::<Drain>(text).is_ok(),
        serde_json::from_str::<Revision>(text).is_ok(),
    ];
    accepted.contains(&true)
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let node = super::key(1).id();
    let texts = [
        "model ~ h100 & memory >= 80G & (rack = a | rack = b)",
        "a || b && !(c | node != beta)",
        "desk = 'room 3' & capability > 8.0 & model !~ \"A100\"",
        "0-20:4,31,33%10",
        "lr=1e-3,[1,2],-2..3,a\\,b",
        "8.0",
        "3f9k00000000",
        "3f9k00000000.7",
        "a100:80G:2..8",
        "node,submit",
        "2026-01-01T12:00:00.250Z",
        "1.5GiB",
        "runs/**/{last,best}-[0-9]*.pt_1",
        "name = \"alpha\"\nkeep_for = \"7d\"\n[labels]\nrack = \"a\"\n",
        "always_on = true\nallow_users = [\"ada\"]\n",
        "0 1000 1\n1 100000 4294967295\n",
        "ada:100000:65536\n1001:2013265920:10\n",
        r#"{"node": "alpha", "drained": true, "reason": "new disk"}"#,
        r#"{"commit": "5792daa2", "diff": "+a\n", "is_cut": true, "untracked": ["b"]}"#,
        &node.to_string(),
        &MeshId(node.0).to_string(),
        &FileHash(node.0).to_string(),
    ];
    texts.map(Vec::from).into()
}
