//! Keeps the keys and cookies of a caller from the server of another user.
//!
//! Clients send `OPENAI_API_KEY` to any address, and the cookies of `localhost` to all its ports.

use std::collections::VecDeque;

use axum::extract::Request;
use axum::response::Response;
use hyper::StatusCode;
use hyper::header::{
    COOKIE, HeaderMap, HeaderName, HeaderValue, LOCATION, SEC_WEBSOCKET_PROTOCOL, SET_COOKIE,
};
use parking_lot::Mutex;

use super::pool::Connection;
use super::site::has_own_origin;
use super::{OWN_NAME, header};
use crate::api::{ApiError, Code};

/// Most cookies of a service that are remembered.
const COOKIES_MAX: usize = 4_096;

/// A header has a credential if one of these words is a part of its name.
const WORDS: [&str; 5] = ["apikey", "authorization", "key", "secret", "token"];

/// Stands between a caller and one service of another user.
#[derive(Default)]
pub(crate) struct Shield {
    /// Whether the caller has said `--pass-key`.
    passes_key: bool,
    /// The hashes of the cookies that the service has set, the oldest first.
    cookies: Mutex<VecDeque<blake3::Hash>>,
}

/// Marks a request whose cookies the browser has kept apart from those of other services.
#[derive(Clone, Copy)]
pub(super) struct HasOwnCookies;

impl Shield {
    pub(super) fn new(passes_key: bool) -> Self {
        Self { passes_key, cookies: Mutex::default() }
    }

    /// Sends a request without what was meant for others.
    pub(crate) async fn exchange(
        &self,
        mut request: Request,
        server: Connection,
    ) -> Result<Response, ApiError> {
        if request.extensions().get::<HasOwnCookies>().is_none() {
            self.remove_other_cookies(request.headers_mut());
        }
        let had_key =
            !self.passes_key && !is_of_own_page(&request) && remove_keys(request.headers_mut());
        let host = header(&request, "host").unwrap_or_default().to_owned();
        let response = server.exchange(request).await?;
        if had_key && let Some(code) = refusal_of_server(&response) {
            return Err(code.error(
                "the service has refused the request, and did not get your key: to let its owner \
                 have it, add --pass-key to `gpuvine connect NAME` or to the job",
            ));
        }
        // Clients that follow a redirect to another site drop `Authorization`, but no other key.
        if had_key && response.status().is_redirection() && leads_away(&response, &host) {
            return Err(Code::NotAllowed.error(
                "the service redirects to another site, which could get your key: to allow that, \
                 add --pass-key to `gpuvine connect NAME` or to the job",
            ));
        }
        self.note_cookies(response.headers());
        Ok(response)
    }

    fn remove_other_cookies(&self, headers: &mut HeaderMap) {
        let known = self.cookies.lock();
        let lines = headers.get_all(COOKIE).iter();
        let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut own: Vec<&[u8]> = cookies.map(<[u8]>::trim_ascii).collect();
        own.retain(|cookie| known.contains(&blake3::hash(cookie)));
        let line = HeaderValue::from_bytes(&own.join(&b"; "[..])).ok();
        headers.remove(COOKIE);
        headers.extend(line.filter(|line| !line.is_empty()).map(|line| (COOKIE, line)));
    }

    fn note_cookies(&self, headers: &HeaderMap) {
        let mut known = self.cookies.lock();
        for line in headers.get_all(SET_COOKIE) {
            let cookie = line.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default();
            let hash = blake3::hash(cookie.trim_ascii());
            known.retain(|other| *other != hash);
            known.push_back(hash);
            if known.len() > COOKIES_MAX {
                known.pop_front();
            }
        }
    }
}

/// Set if the server may miss a key. Jupyter says that with 403.
fn refusal_of_server(response: &Response) -> Option<Code> {
    let is_of_gate = response.headers().get("server").is_some_and(|name| name == OWN_NAME);
    match response.status() {
        StatusCode::UNAUTHORIZED => Some(Code::WrongKey),
        StatusCode::FORBIDDEN if !is_of_gate => Some(Code::NotAllowed),
        _ => None,
    }
}

/// Whether a page of the service has sent a request. What that page sends is meant for the service.
fn is_of_own_page(request: &Request) -> bool {
    // Without TLS, browsers send `Sec-Fetch-Site` only to localhost.
    header(request, "sec-fetch-site") == Some("same-origin") || has_own_origin(request)
}

/// Returns whether there were any.
fn remove_keys(headers: &mut HeaderMap) -> bool {
    let keys = headers.iter().filter(|(name, value)| is_key(name.as_str(), value.as_bytes()));
    let names: Vec<HeaderName> = keys.map(|(name, _)| name.clone()).collect();
    names.iter().for_each(|name| _ = headers.remove(name));
    remove_key_from_protocols(headers) || !names.is_empty()
}

/// OpenAI's client for JavaScript names its key as one of the protocols of a WebSocket.
fn remove_key_from_protocols(headers: &mut HeaderMap) -> bool {
    let lines = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|it| it.to_str().ok());
    let names = lines.flat_map(|line| line.split(',')).map(str::trim);
    let (keys, others): (Vec<_>, Vec<_>) = names.partition(|name| name.contains("api-key."));
    if keys.is_empty() {
        return false;
    }
    let line = HeaderValue::from_str(&others.join(", ")).ok().filter(|line| !line.is_empty());
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    headers.extend(line.map(|line| (SEC_WEBSOCKET_PROTOCOL, line)));
    true
}

/// Whether a client might read the `Location` of an answer as another site than `host`.
fn leads_away(response: &Response, host: &str) -> bool {
    let own = format!("http://{host}/");
    response.headers().get_all(LOCATION).iter().any(|location| {
        // Parsers of URLs skip tabs, and take a backslash for a slash.
        let url = String::from_utf8_lossy(location.as_bytes()).replace('\t', "").replace('\\', "/");
        let has_scheme = url.split(['/', '?', '#']).next().is_some_and(|start| start.contains(':'));
        url.starts_with("//") || has_scheme && !url.starts_with(&own)
    })
}

fn is_key(name: &str, value: &[u8]) -> bool {
    match name {
        // A person has typed this password for this address.
        "authorization" => !value.starts_with(b"Basic "),
        "idempotency-key" | "sec-websocket-key" | "x-csrf-token" | "x-xsrf-token" => false,
        "openai-organization" | "openai-project" => true,
        _ => name.split(['-', '_']).any(|word| WORDS.contains(&word)),
    }
}
