//! The address at which a proxy, such as JupyterHub's, shows the page.

use std::str::FromStr;

use axum::http::Uri;

/// The value of `gpuvine web --url`, in the spelling that browsers send.
#[derive(Clone, Debug)]
pub(super) struct ProxyUrl {
    pub(super) host: String,
    pub(super) origin: String,
    /// Without a slash at its end.
    pub(super) path: String,
}

impl FromStr for ProxyUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong =
            "not an address of a page; example: https://hub.example.org/user/ada/proxy/8265/";
        let url: Uri = text.trim().parse().map_err(|_| wrong)?;
        let host = url.host().ok_or(wrong)?.to_ascii_lowercase();
        let origin = match (url.scheme_str(), url.port_u16()) {
            (Some("http"), None | Some(80)) => format!("http://{host}"),
            (Some("https"), None | Some(443)) => format!("https://{host}"),
            (Some(scheme @ ("http" | "https")), Some(port)) => format!("{scheme}://{host}:{port}"),
            _ => return Err(wrong),
        };
        Ok(Self { host, origin, path: url.path().trim_end_matches('/').into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_spelled_as_a_browser_does() {
        let parse = |text: &str| text.parse::<ProxyUrl>().ok().map(|url| url.origin + &url.path);
        assert_eq!(parse("HTTPS://Hub.org:443/Ada/#/").unwrap(), "https://hub.org/Ada");
        assert_eq!(parse("http://[::1]:8888").unwrap(), "http://[::1]:8888");
        assert_eq!(["/proxy/8265/", "hub.org", "ftp://hub.org/"].map(parse), [None, None, None]);
    }
}
