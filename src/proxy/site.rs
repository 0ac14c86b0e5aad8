//! Tells a browser's requests to this machine from those that another site has caused.

use axum::extract::Request;

use super::header;

/// The value of a `Host` header without its port, which may be any, because `ssh -L` changes it.
pub(crate) fn host_name(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    }
}

/// Whether a `Host` header names this machine. Any other name may be that of a site which resolves
/// to this machine (DNS rebinding).
pub(crate) fn is_localhost(host: &str) -> bool {
    let mut names = ["localhost", "127.0.0.1", "[::1]"].into_iter();
    names.any(|name| name.eq_ignore_ascii_case(host_name(host)))
}

/// Whether an `Origin` header names a page of the host itself.
pub(crate) fn is_same_origin(origin: &str, host: &str) -> bool {
    // A proxy with TLS may stand before an address of `--listen`.
    origin.strip_prefix("http://") == Some(host)
        || origin.strip_prefix("https://") == Some(host) && !is_localhost(host)
}

/// Whether the `Origin` of a request names a page of its `Host`.
pub(super) fn has_own_origin(request: &Request) -> bool {
    let origin_and_host = header(request, "origin").zip(header(request, "host"));
    origin_and_host.is_some_and(|(origin, host)| is_same_origin(origin, host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_on_the_network_has_pages_with_tls() {
        assert!(is_same_origin("https://gpu.example:8000", "gpu.example:8000"));
        assert!(!is_same_origin("https://gpu.example", "gpu.example:8000"));
        assert!(!is_same_origin("https://localhost:8000", "localhost:8000"));
    }

    #[test]
    fn only_the_names_of_loopback_are_local() {
        for host in ["localhost", "LocalHost:80", "127.0.0.1:8080", "[::1]", "[::1]:1"] {
            assert!(is_localhost(host), "{host}");
        }
        for host in ["", "localhost.example.com", "example.com:80", "a@localhost", "localhost:x"] {
            assert!(!is_localhost(host), "{host}");
        }
    }
}
