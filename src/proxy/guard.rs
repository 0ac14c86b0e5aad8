//! Keeps other accounts, web pages and machines without a key away from a service.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use data_encoding::BASE64;
use hyper::StatusCode;
use hyper::header::{self as names, AUTHORIZATION, HeaderValue, ORIGIN};
use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::header;
use super::keys::Keys;
use super::local_peer::Account;
use super::site::{host_name, is_localhost, is_same_origin};
use crate::api::{ApiError, Code};
use crate::model::time::Duration;
use crate::wire::stream::{Duplex, join};

/// The bytes by which a protocol is recognized.
pub(super) const START: usize = 64;

/// How soon the connections of a revoked key end.
const KEY_CHECKED_EVERY: Duration = Duration::from_secs(1);

/// The origins of desktop programs, which no web page can have.
const DESKTOP_SCHEMES: [&str; 4] = ["app://", "tauri://", "vscode-file://", "vscode-webview://"];

/// The key of the latest request on a connection.
pub(super) type UsedKey = Arc<Mutex<Option<String>>>;

/// Who may use a port.
pub(crate) enum Audience {
    Account(Account),
    /// The client was checked before.
    Everybody,
    /// HTTP clients anywhere that have one of these keys.
    Keys(Keys),
    Nobody,
}

/// Decides which requests a port takes.
pub(crate) struct Guard {
    pub(crate) audience: Audience,
    /// The web pages that may call it, such as `http://localhost:3000`.
    pub(crate) origins: Vec<String>,
}

impl Guard {
    pub(crate) const fn of(audience: Audience) -> Self {
        Self { audience, origins: Vec::new() }
    }

    /// The origin of a request, if that is another page or program which may read the answer.
    pub(super) fn allowed_origin(&self, request: &Request) -> Option<HeaderValue> {
        let origin = header(request, "origin")?;
        let is_allowed = self.origins.iter().any(|allowed| allowed.eq_ignore_ascii_case(origin))
            || DESKTOP_SCHEMES.iter().any(|scheme| origin.starts_with(scheme));
        let is_for_browsers = matches!(self.audience, Audience::Account(_) | Audience::Keys(_));
        request.headers().get(ORIGIN).filter(|_| is_allowed && is_for_browsers).cloned()
    }

    /// Answers a browser that asks whether such a page may send a request. The question has no key.
    pub(super) fn preflight(&self, request: &Request) -> Option<Response> {
        self.allowed_origin(request).filter(|_| request.method() == "OPTIONS")?;
        let asked = |name| request.headers().get(name).cloned();
        let mut response = StatusCode::NO_CONTENT.into_response();
        let headers = response.headers_mut();
        let method = asked(names::ACCESS_CONTROL_REQUEST_METHOD)?;
        headers.insert(names::ACCESS_CONTROL_ALLOW_METHODS, method);
        if let Some(wanted) = asked(names::ACCESS_CONTROL_REQUEST_HEADERS) {
            headers.insert(names::ACCESS_CONTROL_ALLOW_HEADERS, wanted);
        }
        Some(response)
    }

    /// Checks a request, and returns its key. The service must not learn that key, so the request
    /// gets the key's scope in its place.
    pub(super) fn admit(
        &self,
        request: &mut Request,
        own_host: Option<&str>,
    ) -> Result<Option<String>, ApiError> {
        let is_of_allowed_page = self.allowed_origin(request).is_some();
        if is_of_allowed_page {
            // The server does not know that this page is allowed, and might refuse it.
            request.headers_mut().remove(ORIGIN);
        }
        match &self.audience {
            Audience::Account(_) => {
                refuse_other_hosts(request, own_host)?;
                if !is_of_allowed_page {
                    refuse_other_pages(request)?;
                }
                Ok(None)
            }
            Audience::Everybody => Ok(None),
            Audience::Keys(keys) => {
                // A browser adds a password to the requests of any page.
                let typed = header(request, "authorization").and_then(password);
                let key = take_key(keys, request)?;
                if typed.as_ref() == Some(&key) && !is_of_allowed_page {
                    refuse_other_pages(request)?;
                }
                Ok(Some(key))
            }
            Audience::Nobody => Err(Code::NotAllowed
                .error("this port belongs to another account: run `gpuvine connect` yourself")),
        }
    }

    /// Waits until the key of a connection is revoked.
    pub(super) async fn revoked(&self, key: &UsedKey) {
        let Audience::Keys(keys) = &self.audience else { return std::future::pending().await };
        while key.lock().as_ref().is_none_or(|key| keys.scope_of(key).is_some()) {
            tokio::time::sleep(KEY_CHECKED_EVERY).await;
        }
    }
}

/// Lets the page of [`Guard::allowed_origin`] read an answer.
pub(super) fn readable_for(origin: Option<HeaderValue>, mut response: Response) -> Response {
    if let Some(origin) = origin {
        response.headers_mut().insert(names::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        response.headers_mut().append(names::VARY, HeaderValue::from_static("origin"));
    }
    response
}

/// Asks a browser for a key, which its user types as a password.
pub(super) fn ask_for_key(mut refusal: Response) -> Response {
    if refusal.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Basic realm=\"gpuvine\"");
        refusal.headers_mut().insert(names::WWW_AUTHENTICATE, challenge);
    }
    refusal
}

fn take_key(keys: &Keys, request: &mut Request) -> Result<String, ApiError> {
    let mut found = None;
    for name in [AUTHORIZATION.as_str(), "x-api-key"] {
        let Some(value) = header(request, name) else { continue };
        let last_word = || value.split_whitespace().last().map(str::to_owned);
        let Some(key) = password(value).or_else(last_word) else { continue };
        if let Some(scope) = keys.scope_of(&key) {
            request.headers_mut().remove(name);
            request.extensions_mut().insert(scope);
            found = Some(key);
        }
    }
    let message = "the key is missing, wrong or revoked: send one as `Authorization: Bearer KEY`, \
                   or type it as the password in a browser";
    found.ok_or_else(|| Code::WrongKey.error(message))
}

/// The password in a header of HTTP's basic authentication.
fn password(authorization: &str) -> Option<String> {
    let decoded = BASE64.decode(authorization.strip_prefix("Basic ")?.as_bytes()).ok()?;
    Some(String::from_utf8_lossy(&decoded).split_once(':')?.1.trim().to_owned())
}

/// A browser runs as its user, so a page could call localhost under a name of its own.
fn refuse_other_hosts(request: &Request, own_host: Option<&str>) -> Result<(), ApiError> {
    let host = header(request, "host").unwrap_or("localhost");
    if is_localhost(host) || own_host.is_some_and(|own| own.eq_ignore_ascii_case(host_name(host))) {
        return Ok(());
    }
    Err(Code::WrongHost
        .error("this address answers only as localhost; for other names, use --listen"))
}

/// Only the pages of the service itself may call it, and a link that the user clicks.
fn refuse_other_pages(request: &Request) -> Result<(), ApiError> {
    let host = header(request, "host").unwrap_or("localhost");
    let is_click = request.method() == "GET"
        && header(request, "sec-fetch-user").is_some()
        && header(request, "sec-fetch-dest") == Some("document");
    let is_foreign = header(request, "sec-fetch-site")
        .is_some_and(|site| !["none", "same-origin"].contains(&site));
    let has_other_origin =
        header(request, "origin").is_some_and(|origin| !is_same_origin(origin, host));
    match has_other_origin || is_foreign && !is_click {
        true => Err(Code::WrongOrigin
            .error("other web pages may not call this service: allow one with `connect --origin`")),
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
