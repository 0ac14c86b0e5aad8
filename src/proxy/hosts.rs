//! The host names under which a service is called.
//!
//! Browsers share cookies between all ports of a host, and let each page read most of them. So the
//! pages of another user's service get a host of their own, `NAME.OWNER.localhost`.

use axum::extract::Request;
use axum::response::{IntoResponse as _, Redirect, Response};
use hyper::header::{CACHE_CONTROL, HOST, HeaderValue, LOCATION, ORIGIN};

use super::header;
use super::site::{has_own_origin, host_name, is_localhost};
use crate::api::services::ServiceView;

/// Most characters of a name that go into its label, which may have 63.
const LABEL_MAX: usize = 40;

/// The host of a service. No two services have the same one.
pub(super) fn own_host(service: &ServiceView) -> String {
    format!("{}.{}.localhost", label(&service.name), label(&service.owner_id))
}

fn label(name: &str) -> String {
    let words = name.split(|next: char| !next.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let mut plain = words.join("-").to_ascii_lowercase();
    plain.truncate(LABEL_MAX);
    if plain == name {
        return plain;
    }
    // No plain label has two hyphens in a row. The prefix `xn--` would mean Punycode.
    format!("{}--{plain}0", &blake3::hash(name.as_bytes()).to_hex()[..16])
}

/// Sends a browser that opens a page on localhost to the host of the service.
pub(super) fn redirect(request: &Request, own_host: &str) -> Option<Response> {
    let host = header(request, "host").filter(|host| is_localhost(host))?;
    let opens_page = request.method() == "GET" && header(request, "sec-fetch-dest")? == "document";
    // These resolve all names below `localhost` by themselves. Safari may not.
    let browser = header(request, "user-agent")?;
    if !opens_page || !browser.contains("Chrome/") && !browser.contains("Firefox/") {
        return None;
    }
    let port = &host[host_name(host).len()..];
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let redirect = Redirect::temporary(&format!("http://{own_host}{port}{path}"));
    Some(([(CACHE_CONTROL, "no-store")], redirect).into_response())
}

/// Makes a request one for `localhost`, for a server that refuses other names.
pub(super) fn address_to_localhost(request: &mut Request) {
    let is_of_own_page = has_own_origin(request);
    let headers = request.headers_mut();
    if is_of_own_page {
        headers.insert(ORIGIN, HeaderValue::from_static("http://localhost"));
    }
    if let Some(host) = headers.insert(HOST, HeaderValue::from_static("localhost")) {
        headers.insert("x-forwarded-host", host);
    }
}

/// Lets a redirect of such a server lead to the address that its caller has used.
pub(super) fn address_to_caller(response: &mut Response) {
    let path = || {
        let location = response.headers().get(LOCATION)?.to_str().ok()?;
        let mut origins = ["http://localhost/", "https://localhost/"].into_iter();
        let rest = origins.find_map(|origin| location.strip_prefix(origin))?;
        // `//name` would be another host.
        HeaderValue::from_str(&format!("/{}", rest.trim_start_matches('/'))).ok()
    };
    if let Some(path) = path() {
        response.headers_mut().insert(LOCATION, path);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn different_names_have_different_labels() {
        assert_eq!(label("my-chat2"), "my-chat2");
        let long = "a".repeat(64);
        let names = ["a-b", "a.b", "a_b", "A-b", "a--b", "a-b-", "bob@Xy12", "jörg", &long];
        let labels: BTreeSet<String> = names.into_iter().map(label).collect();
        assert_eq!(labels.len(), names.len());
        for label in labels {
            let is_plain = |next: char| next.is_ascii_lowercase() || next.is_ascii_digit();
            assert!(label.len() <= 63 && label.chars().all(|it| is_plain(it) || it == '-'));
            assert!(label.starts_with(is_plain) && label.ends_with(is_plain), "{label}");
        }
    }
}
