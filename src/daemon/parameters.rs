//! Reads the parameters of requests. Each error names the parameter and its value.

use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use serde::de::DeserializeOwned;

use crate::api::{ApiError, Code};
use crate::model::text::{printable, shorten};
use crate::model::time::WallTime;

/// Most characters of a value that an error repeats.
const SHOWN_MAX: usize = 100;

/// Like [`Query`], but it fails with an [`ApiError`].
#[derive(Debug)]
pub(super) struct Checked<T>(pub(super) T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Checked<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Query::try_from_uri(&parts.uri).map(|Query(value)| Self(value)).map_err(|error| {
            let text = error.body_text();
            let why = text.split_once(": ").map_or(text.as_str(), |(_, why)| why);
            bad("parameters", parts.uri.query().unwrap_or_default(), &printable(why))
        })
    }
}

/// The error for a wrong value. `advice` says what is right.
pub(super) fn bad(name: &str, value: &str, advice: &str) -> ApiError {
    let value = shorten(printable(value), SHOWN_MAX);
    Code::BadParameter.error(format!("invalid {name} `{value}`: {advice}"))
}

/// Parses a time, with any offset from UTC.
pub(super) fn time(name: &str, text: Option<&str>) -> Result<Option<WallTime>, ApiError> {
    let Some(text) = text else { return Ok(None) };
    // A `+` that was not escaped in the address arrives as a space.
    let parsed = text.parse().or_else(|_| text.replace(' ', "+").parse());
    let at: jiff::Timestamp =
        parsed.map_err(|_| bad(name, text, "write a time like 2026-12-01T18:00:00Z"))?;
    Ok(Some(WallTime(u64::try_from(at.as_millisecond()).unwrap_or(0))))
}
