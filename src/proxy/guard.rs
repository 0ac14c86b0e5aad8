//! Keeps other accounts, web pages and machines without a key away from a service.

use axum::extract::Request;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::keys::Keys;
use super::site::{is_localhost, is_same_origin};
use crate::api::{ApiError, Code};
use crate::model::time::Duration;
use crate::wire::stream::{Duplex, join};

/// The bytes by which a protocol is recognized.
pub(super) const START: usize = 64;

/// How soon the connections of a revoked key end.
const KEY_CHECKED_EVERY: Duration = Duration::from_secs(1);

/// Who may use a port.
#[derive(Clone)]
pub(crate) enum Audience {
    /// Programs of this account of the machine, and of root.
    Account(u32),
    /// HTTP clients anywhere that have one of these keys.
    Keys(Keys),
    Nobody,
}

impl Audience {
    /// Checks a request. Takes its key out of it, which the service must not learn.
    pub(super) fn admit(&self, request: &mut Request) -> Result<Option<String>, ApiError> {
        let keys = match self {
            Self::Account(_) => return refuse_pages(request).map(|()| None),
            Self::Keys(keys) => keys,
            Self::Nobody => {
                let message =
                    "this port belongs to another account: run `gpuvine connect` yourself";
                return Err(Code::NotAllowed.error(message));
            }
        };
        let mut found = None;
        for name in [AUTHORIZATION.as_str(), "x-api-key"] {
            let value = header(request, name).and_then(|value| value.split_whitespace().last());
            if let Some(key) = value.filter(|key| keys.has(key)) {
                found = Some(key.to_owned());
                request.headers_mut().remove(name);
            }
        }
        // Ollama refuses other names than that of loopback.
        let headers = request.headers_mut();
        if let Some(host) = headers.insert(HOST, HeaderValue::from_static("localhost")) {
            headers.insert("x-forwarded-host", host);
        }
        let message =
            "the key is missing, wrong or revoked: send one as `Authorization: Bearer KEY`";
        found.map(Some).ok_or_else(|| Code::WrongKey.error(message))
    }

    /// Waits until the key of a connection is revoked.
    pub(super) async fn revoked(&self, key: &Mutex<Option<String>>) {
        let Self::Keys(keys) = self else { return std::future::pending().await };
        while key.lock().as_ref().is_none_or(|key| keys.has(key)) {
            tokio::time::sleep(KEY_CHECKED_EVERY).await;
        }
    }
}

fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

/// A browser runs as its user, so a page could call localhost, also under a name of its own.
/// Only the pages of the service itself may, and a link that the user clicks.
fn refuse_pages(request: &Request) -> Result<(), ApiError> {
    let host = header(request, "host").unwrap_or("localhost");
    if !is_localhost(host) {
        return Err(Code::WrongHost
            .error("this address answers only as localhost; for other names, use --listen"));
    }
    let is_click = request.method() == "GET"
        && header(request, "sec-fetch-user").is_some()
        && header(request, "sec-fetch-dest") == Some("document");
    let is_foreign = header(request, "sec-fetch-site")
        .is_some_and(|site| !["none", "same-origin"].contains(&site));
    let has_other_origin =
        header(request, "origin").is_some_and(|origin| !is_same_origin(origin, host));
    match has_other_origin || is_foreign && !is_click {
        true => Err(Code::WrongOrigin.error("other web pages may not call this service")),
        false => Ok(()),
    }
}

/// Whether a connection begins with a request of HTTP/1. A page can choose any word as its method.
pub(super) fn is_http(start: &[u8]) -> bool {
    let is_of_method =
        |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte);
    match start.iter().position(|byte| !is_of_method(byte)) {
        Some(end) if end + 1 < START => end > 0 && start[end..].starts_with(b" /"),
        _ => start.len() == START,
    }
}

/// Joins a client with a server that has spoken first, unless the client turns out to be a browser.
pub(super) async fn join_unless_http(
    mut client: TcpStream,
    mut server: impl Duplex + tokio::io::AsyncBufRead,
) {
    let (mut from_client, mut to_client) = client.split();
    let mut start = [0; START];
    // `copy_buf` takes from the server only what it has written, so dropping it loses nothing.
    let len = tokio::select! {
        len = from_client.peek(&mut start) => len.unwrap_or(0),
        _ = tokio::io::copy_buf(&mut server, &mut to_client) => return,
    };
    if !is_http(&start[..len]) {
        join(client, server).await;
    }
}
