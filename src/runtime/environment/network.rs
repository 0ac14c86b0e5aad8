//! The variables with which this node reaches the internet: its proxies and its certificates.
//!
//! Tasks inherit them from the daemon, so packages, images and models arrive wherever the daemon
//! can download data.

use std::os::unix::ffi::OsStringExt as _;
use std::sync::LazyLock;

use serde_bytes::ByteBuf;

use super::Variable;

/// Programs read these names in lower case or in upper case.
const PROXIES: [&str; 4] = ["http_proxy", "https_proxy", "all_proxy", "no_proxy"];

/// Variables that name files of the node with certificates.
pub(crate) const CERTIFICATES: [&str; 4] =
    ["SSL_CERT_FILE", "SSL_CERT_DIR", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE"];

/// The names of all these variables.
pub(crate) fn names() -> impl Iterator<Item = String> {
    let proxies = PROXIES.iter().flat_map(|name| [(*name).to_owned(), name.to_uppercase()]);
    proxies.chain(CERTIFICATES.map(str::to_owned))
}

static OF_DAEMON: LazyLock<Vec<Variable>> = LazyLock::new(|| {
    let read = |name: String| {
        // curl reads CURL_CA_BUNDLE, while uv and podman read only SSL_CERT_FILE.
        let of_curl = || std::env::var_os("CURL_CA_BUNDLE").filter(|_| name == "SSL_CERT_FILE");
        let value = std::env::var_os(&name).or_else(of_curl)?;
        Some((ByteBuf::from(name), ByteBuf::from(value.into_vec())))
    };
    names().filter_map(read).collect()
});

/// Those of the daemon's variables that the user has not set, in upper case or in lower case.
pub(crate) fn inherited(user: &[Variable]) -> impl Iterator<Item = Variable> {
    let is_set = |name: &[u8]| user.iter().any(|(set, _)| set.eq_ignore_ascii_case(name));
    OF_DAEMON.iter().filter(move |(name, _)| !is_set(name)).cloned()
}

/// Adds loopback to `no_proxy`. curl and Python would send the calls of a service to the proxy.
pub(super) fn reach_loopback_directly(variables: &mut Vec<Variable>) {
    let last = |wanted: &str| {
        let is_wanted = |(name, _): &&Variable| name.eq_ignore_ascii_case(wanted.as_bytes());
        variables.iter().rfind(is_wanted).map(|(_, value)| value.to_vec()).unwrap_or_default()
    };
    let listed = last("no_proxy");
    if listed == b"*" || last("http_proxy").is_empty() && last("all_proxy").is_empty() {
        return;
    }
    let separator: &[u8] = if listed.is_empty() { b"" } else { b"," };
    let value = ByteBuf::from([&listed, separator, b"127.0.0.1,localhost"].concat());
    variables.extend(["no_proxy", "NO_PROXY"].map(|name| (ByteBuf::from(name), value.clone())));
}
