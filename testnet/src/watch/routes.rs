//! The requests of the page. Those below `/watch/` are for the picture. The others are those of
//! `gpuvine web`, as far as a simulation can answer them.

use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use gpuvine::api::history::{History, HistoryQuery};
use gpuvine::api::mesh::{JobPage, JobsQuery, MeshJob, MeshQuery, MeshView};
use gpuvine::api::{ApiError, JobView};
use serde_json::json;

use super::player::{Control, Frame, FrameQuery, invalid};
use super::run::Action;
use super::simulation::Simulation;
use super::tables::{self, ACCESS};

type Answer<T> = Result<Json<T>, Refusal>;
type Parameters<T> = Result<Query<T>, QueryRejection>;
type Body<T> = Result<Json<T>, JsonRejection>;

struct Refusal(ApiError);

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl From<QueryRejection> for Refusal {
    fn from(rejection: QueryRejection) -> Self {
        Self(invalid(rejection.body_text()))
    }
}

impl From<JsonRejection> for Refusal {
    fn from(rejection: JsonRejection) -> Self {
        Self(invalid(rejection.body_text()))
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = match self.0.code.as_str() {
            "not_simulated" => StatusCode::NOT_FOUND,
            _ => self.0.status_on_page(),
        };
        (status, Json(json!({ "error": self.0 }))).into_response()
    }
}

pub(super) fn routes(simulation: Simulation) -> Router {
    Router::new()
        .route("/v1/mesh", get(mesh))
        .route("/v1/mesh/history", get(history))
        .route("/v1/mesh/jobs", get(jobs))
        .route("/v1/mesh/jobs/{job}", get(job))
        .route("/watch/clicks", post(click))
        .route("/watch/clock", post(clock))
        .route("/watch/frame", get(frame))
        .route("/web/jobs/{job}/cancel", post(cancel))
        .fallback(not_simulated)
        .with_state(simulation)
}

async fn frame(State(it): State<Simulation>, query: Parameters<FrameQuery>) -> Answer<Frame> {
    let Query(query) = query?;
    if query.settled {
        it.wait_for(|progress| progress.is_settled).await;
    }
    Ok(Json(it.ask(move |state| Ok(state.player.frame(&query))).await?))
}

async fn clock(State(it): State<Simulation>, body: Body<Control>) -> Answer<()> {
    let Json(control) = body?;
    Ok(Json(it.ask(move |state| state.player.control(&control)).await?))
}

async fn click(State(it): State<Simulation>, body: Body<Action>) -> Answer<()> {
    let Json(action) = body?;
    Ok(Json(it.ask(move |state| state.player.click(action)).await?))
}

async fn mesh(State(it): State<Simulation>, query: Parameters<MeshQuery>) -> Answer<MeshView> {
    let Query(MeshQuery { after }) = query?;
    it.wait_for(|progress| Some(progress.version) != after).await;
    let view = it.ask(|state| {
        let version = state.version();
        let (board, at) = state.board()?;
        Ok(MeshView { version, jobs_version: version, ..board.view(at) })
    });
    Ok(Json(view.await?))
}

async fn jobs(State(it): State<Simulation>, query: Parameters<JobsQuery>) -> Answer<JobPage> {
    let Query(query) = query?;
    let page = it.ask(move |state| {
        let (board, at) = state.board()?;
        // No events are served. The board's own cursor depends on how the clock has got here.
        Ok(JobPage { cursor: format!("{}-0", at.0), ..board.jobs(&query, &ACCESS, at)? })
    });
    Ok(Json(page.await?))
}

async fn job(State(it): State<Simulation>, Path(job): Path<String>) -> Answer<MeshJob> {
    let found = it.ask(move |state| {
        let (board, at) = state.board()?;
        board.job(&job, &ACCESS, at)
    });
    Ok(Json(found.await?))
}

async fn cancel(State(it): State<Simulation>, path: Path<String>) -> Answer<JobView> {
    let Json(MeshJob { job: view, .. }) = job(State(it.clone()), path).await?;
    let action = Action::Cancel { job: view.id.clone() };
    it.ask(move |state| state.player.click(action)).await?;
    Ok(Json(view))
}

async fn history(State(it): State<Simulation>, query: Parameters<HistoryQuery>) -> Answer<History> {
    let Query(query) = query?;
    Ok(Json(it.ask(move |state| tables::history(state.world(), &query)).await?))
}

async fn not_simulated(uri: Uri) -> Refusal {
    let what = match uri.path().rsplit('/').next() {
        Some("file" | "files") => "files".into(),
        Some("lines" | "log" | "search") => "logs".into(),
        Some("services") => "list of services".into(),
        Some(word @ ("ports" | "usage")) => word.into(),
        _ => format!("`{}`", uri.path()),
    };
    let error = ApiError::new("not_simulated", format!("a simulated mesh has no {what}"));
    Refusal(error.hint("for real daemons, run `testnet up` and then `gpuvine web`"))
}
