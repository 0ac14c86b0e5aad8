//! Errors as the page gets them: in the JSON of the daemon's API.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::api::json::Json;
use crate::api::{ApiError, ErrorBody};
use crate::cli::exit::Failure;

/// The answer to a request that has failed.
#[derive(Debug)]
pub(super) struct Refusal(pub(super) StatusCode, pub(super) ApiError);

impl<E: Into<Failure>> From<E> for Refusal {
    fn from(error: E) -> Self {
        let Failure { error, .. } = error.into();
        Self(error.status_on_page(), error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, Json(ErrorBody { error: self.1 })).into_response()
    }
}
