//! The list of GPUs, with their load. The load changes all the time, so it is not in the reports
//! of the nodes: they are asked for it.

use std::sync::Arc;

use axum::extract::{ConnectInfo, Query, State};
use parking_lot::Mutex;

use crate::api::json::Json;
use crate::api::{ApiError, GpuView};
use crate::clock;
use crate::core::node::snapshot::GpuStatus;
use crate::core::scheduler::eligibility::{Bookings, Obstacle, loan_obstacle};
use crate::daemon::http::{Api, Parameters, Peer, services};
use crate::daemon::inbox::Request;
use crate::daemon::views::{self, GpuLoad};
use crate::model::id::GpuUuid;
use crate::model::stream::{ToExecutor, ToHome};
use crate::model::time::{Duration, Instant};

/// How long nodes may take to say how busy their GPUs are.
const LOAD_WITHIN: Duration = Duration::from_secs(1);

/// Without `live`, the nodes are asked again if their last answers are older than this.
const RECENT: Duration = Duration::from_secs(5);

/// The last answer of each node.
#[derive(Clone, Debug, Default)]
pub(in crate::daemon::http) struct LastLoad(Arc<Mutex<Answers>>);

#[derive(Debug, Default)]
struct Answers {
    /// When the nodes were last asked.
    asked: Option<Instant>,
    load: GpuLoad,
}

pub(in crate::daemon::http) async fn gpus(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(Parameters { live, .. }): Query<Parameters>,
) -> Result<Json<Vec<GpuView>>, ApiError> {
    let is_old = || api.last_load.0.lock().asked.is_none_or(|at| at + RECENT <= clock::now());
    let mut load = GpuLoad::new();
    if live == Some(true) {
        api.streams.executor.launcher.gpus.first_reading().await;
    }
    // Before the snapshot: this also updates the core's view of this node's GPUs.
    if live.unwrap_or_else(is_old) {
        for (node, answer) in api.streams.ask(LOAD_WITHIN, |_| Some(ToExecutor::Figures)).await {
            if let ToHome::Figures(figures) = answer {
                load.insert(node, figures);
            }
        }
        let mut last = api.last_load.0.lock();
        last.asked = Some(clock::now());
        last.load.extend(load.clone());
    }
    let snapshot = api.ask(Request::Snapshot).await?;
    let reports = snapshot.nodes.values().map(|node| node.report());
    let lent: Vec<_> = reports.filter(|report| report.loan().is_some()).collect();
    let name = if lent.is_empty() { String::new() } else { services::account(&api, &peer).await };
    let mut last = api.last_load.0.lock();
    last.load.retain(|node, _| snapshot.nodes.contains_key(node));
    let mut gpus = match live {
        Some(true) => views::gpus(&snapshot, &load),
        _ => views::gpus_as_last_known(&snapshot, &last.load),
    };
    let rules = api.rules();
    let bookings = Bookings::new(&rules, clock::wall());
    for gpu in gpus.iter_mut().filter(|gpu| gpu.why.is_none()) {
        let uuid = GpuUuid(gpu.uuid.clone());
        gpu.why = bookings.holder_of(&uuid).map(|whom| format!("reserved for {whom}"));
        let node = lent.iter().find(|it| gpu.state == GpuStatus::Free && it.gpu(&uuid).is_some());
        if let Some(obstacle) = node.and_then(|it| loan_obstacle(it, api.local_user(&name))) {
            gpu.why = Some(obstacle.to_string());
            if matches!(obstacle, Obstacle::TakenBack(_)) {
                gpu.state = GpuStatus::Closed;
            }
        }
    }
    Ok(Json(gpus))
}
