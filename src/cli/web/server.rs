//! Listens on localhost, serves the page, and checks every request.
//!
//! Every user of the machine can connect, and every site in the user's browser can send requests.
//! So all but the page's own files need a secret key. The link has it in its fragment, which
//! browsers do not send. The page stores it for its origin and sends it in a header. A
//! cookie would also go to all other ports of localhost, including those that lead into jobs.

use std::future::IntoFuture as _;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use data_encoding::HEXLOWER;
use futures::future::try_join_all;
use rand::TryRng as _;
use rand::rngs::SysRng;
use tokio::net::TcpListener;

use super::answer::Refusal;
use super::assets::{self, Extension};
use super::proxy::ProxyUrl;
use crate::api::Code;
use crate::cli::forward::listen_on;
use crate::proxy::site::{host_name, is_localhost, is_same_origin};

/// How often a free port of IPv4 may turn out to be in use for IPv6.
const TRIES: usize = 10;

/// The headers of every answer. With Trusted Types, the browser refuses to parse a string as HTML.
const HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
         img-src 'self' blob:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// The header with the key. Proxies take `Authorization`, which works too, for their own login.
const KEY_HEADER: &str = "gpuvine-key";

/// A port of localhost for the page, and the key to it.
pub struct Server {
    listeners: Vec<TcpListener>,
    port: u16,
    key: String,
    pub(super) proxy: Option<ProxyUrl>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("port", &self.port).finish_non_exhaustive()
    }
}

impl Server {
    /// Listens on this port of localhost; with 0 on any free one.
    ///
    /// # Errors
    /// If the port is in use, or the system has no random numbers.
    pub async fn bind(port: u16) -> io::Result<Self> {
        let mut key = [0; 16];
        SysRng.try_fill_bytes(&mut key).map_err(io::Error::other)?;
        let mut bound = listen_on(port).await;
        for _ in 1..TRIES {
            if port == 0 && bound.as_ref().is_err_and(|it| it.kind() == ErrorKind::AddrInUse) {
                bound = listen_on(port).await;
            }
        }
        let (listeners, port) = bound?;
        Ok(Self { listeners, port, key: HEXLOWER.encode(&key), proxy: None })
    }

    /// The link for the user. It contains the key.
    pub fn link(&self) -> String {
        match &self.proxy {
            Some(ProxyUrl { origin, path, .. }) => format!("{origin}{path}/#key={}", self.key),
            None => format!("http://localhost:{}/#key={}", self.port, self.key),
        }
    }

    /// Serves the page until the future is dropped. `api` gets all other requests that have the
    /// key. It has to answer `/v1/mesh` and `/v1/mesh/jobs`; the page shows errors of other paths.
    ///
    /// # Errors
    /// If a listener fails.
    pub async fn serve(self, api: Router, extension: Option<Extension>) -> io::Result<()> {
        let guard = Guard {
            key: blake3::hash(self.key.as_bytes()),
            proxy: self.proxy,
            extension: extension.unwrap_or_default(),
        };
        let router = api.layer(from_fn_with_state(Arc::new(guard), answer));
        let serve = |listener| axum::serve(listener, router.clone()).into_future();
        let servers: Vec<_> = self.listeners.into_iter().map(serve).collect();
        try_join_all(servers).await.map(drop)
    }
}

struct Guard {
    /// The hash of the right key. Hashes are compared in constant time.
    key: blake3::Hash,
    proxy: Option<ProxyUrl>,
    extension: Extension,
}

impl Guard {
    fn check_key(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let bearer = || headers.get(AUTHORIZATION)?.as_bytes().strip_prefix(b"Bearer ");
        let given = headers.get(KEY_HEADER).map(HeaderValue::as_bytes).or_else(bearer);
        if given.map(blake3::hash) == Some(self.key) {
            return Ok(());
        }
        let error = Code::WrongKey.error("the key of this page is missing or out of date");
        Err(Refusal(StatusCode::UNAUTHORIZED, error.hint("open the link that the command printed")))
    }
}

async fn answer(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    let asset = assets::find(request.uri().path(), &guard.extension).filter(|_| is_read);
    let checked = check_site(request.headers(), guard.proxy.as_ref()).and_then(|()| match asset {
        Some(_) => Ok(()),
        None => guard.check_key(request.headers()),
    });
    let mut response = match (checked, asset) {
        (Err(refusal), _) => refusal.into_response(),
        (Ok(()), Some((kind, content))) => ([(CONTENT_TYPE, kind)], content).into_response(),
        (Ok(()), None) => next.run(request).await,
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Refuses other sites, also those whose name resolves to this machine.
fn check_site(headers: &HeaderMap, proxy: Option<&ProxyUrl>) -> Result<(), Refusal> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let refuse = |code: Code, told: String| {
        let error = code.error(told).hint("open the link that the command printed");
        let error =
            error.hint("behind a proxy, name the address: gpuvine web --port PORT --url URL");
        Err(Refusal(StatusCode::FORBIDDEN, error))
    };
    let host = headers.get(HOST).map(text).unwrap_or_default();
    let is_proxy = proxy.is_some_and(|proxy| proxy.host == host_name(&host));
    if !is_proxy && !is_localhost(&host) {
        return refuse(
            Code::WrongHost,
            format!("the page is served for localhost, not for `{host}`"),
        );
    }
    match headers.get(ORIGIN).map(text) {
        Some(origin) if proxy.is_some_and(|proxy| proxy.origin == origin) => Ok(()),
        Some(origin) if !is_same_origin(&origin, &host) => {
            refuse(Code::WrongOrigin, format!("requests from `{origin}` are not accepted"))
        }
        _ => Ok(()),
    }
}
