//! The jobs that a home lists for the boards of other nodes.

use serde_json::json;

use crate::api::events::EventsQuery;
use crate::api::mesh::JobsQuery;
use crate::core::node::snapshot::NodeStatus;
use crate::core::node::snapshot::testing::mesh;
use crate::daemon::board::{Access, Board, HomeJobs, ListedJob};
use crate::model::cbor;
use crate::model::id::JobId;
use crate::model::report::testing::gpu;
use crate::model::request::Need;
use crate::model::time::WallTime;

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let views = include_str!("../cli/golden/jobs.json");
    let views: Vec<serde_json::Value> = serde_json::from_str(views).unwrap();
    let listed = |view: serde_json::Value| {
        let id: JobId = view["id"].as_str().unwrap().parse().unwrap();
        let need = Need { gpus: 1, ..Need::default() };
        cbor::encode(&json!({ "id": id, "view": view, "need": need, "time_limit_secs": 60 }))
    };
    views.into_iter().map(listed).collect()
}

/// The input is CBOR, which the mutator understands, and becomes the JSON that a home sends.
pub(super) fn run(input: &[u8]) -> bool {
    let Ok(json) = cbor::decode::<serde_json::Value>(input) else { return false };
    let Some(job) = ListedJob::parse(&json.to_string()) else { return false };
    let now = WallTime(1_800_000_000_000);
    let snapshot = mesh(vec![(NodeStatus::Serving, vec![gpu("a", "A100", 80)])]);
    let home = snapshot.me;
    let mut board = Board::new(String::new(), snapshot, now);
    let name = job.view.name.clone();
    board.on_jobs(home, HomeJobs { jobs: vec![job], ..HomeJobs::default() }, now);
    let access = Access { may_access: &|_, _, _| true, is_admin: false };
    assert_eq!(board.jobs(&JobsQuery::default(), &access, now).unwrap().total, 1);
    board.job(&name, &access, now).unwrap();
    board.events(&EventsQuery::default()).unwrap();
    true
}
