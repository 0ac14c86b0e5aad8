//! Passes the page's questions about the mesh on to the daemon.

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::answer::Refusal;
use crate::api::Code;
use crate::api::client::Client;

/// The only paths that are passed on. They only read, so the page's key cannot choose a command.
const PATHS: [&str; 5] =
    ["/v1/mesh", "/v1/mesh/history", "/v1/mesh/jobs", "/v1/mesh/jobs/{job}", "/v1/mesh/usage"];

pub(super) fn routes(client: Client) -> Router {
    let routes = PATHS.into_iter().fold(Router::new(), |all, path| all.route(path, get(pass_on)));
    routes.fallback(unknown).with_state(client)
}

async fn pass_on(State(client): State<Client>, uri: Uri) -> Result<Response, Refusal> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let body = Body::new(client.get_raw(path).await?.into_body());
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

async fn unknown(uri: Uri) -> impl IntoResponse {
    let told = format!("the page has nothing at `{}`", uri.path());
    Refusal(StatusCode::NOT_FOUND, Code::NoSuchPath.error(told))
}
