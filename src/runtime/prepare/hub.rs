//! Decides whether a task with `hf://` models may use the Hugging Face Hub.
//!
//! Online, the libraries ask the Hub about a model before they read their cache. This module sends
//! the same request first, with the task's network, proxy and token.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{node, tell, telling};
use crate::model::data::{DATA_MAX, HUB_OFFLINE, HubModel, without_keys};
use crate::runtime::environment::PATH;

const DEFAULT_ENDPOINT: &str = "https://huggingface.co";

/// The characters that are escaped in the path of a URL.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

/// Why a task would fail online, or would load other files than its own.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("{} cannot run curl to ask the Hub", node())]
    NoCurl,
    #[error("{} does not reach the Hub", node())]
    Unreachable,
    #[error("the Hub wants an HF_TOKEN with access to this model")]
    NeedsToken,
    #[error("the Hub at {host} answers with status {0}", host = without_keys(&endpoint()))]
    Status(u16),
    #[error("the Hub has a newer commit")]
    OtherCommit,
}

/// Whether the task may go online. If not, its user is told why.
pub(super) fn may_go_online(models: &[HubModel]) -> bool {
    for model in models.iter().take(DATA_MAX) {
        let headers = telling(format!("asking the Hub about {}", model.name), None, || ask(model));
        let checked =
            headers.map_or(Err(Obstacle::NoCurl), |headers| check(&headers, &model.commit));
        if let Err(obstacle) = checked {
            tell(&format!(
                "hf://{}: {obstacle}, so the job loads only what --data names; \
                 -e {HUB_OFFLINE}=0 overrides that",
                model.name
            ));
            return false;
        }
    }
    true
}

fn endpoint() -> String {
    std::env::var("HF_ENDPOINT").unwrap_or_else(|_| DEFAULT_ENDPOINT.into())
}

/// The headers of all answers to a request for a file. A renamed model has a redirect.
fn ask(model: &HubModel) -> io::Result<String> {
    let endpoint = endpoint();
    let path = format!("{}/resolve/main/{}", model.name, model.file);
    let url = format!("{}/{}", endpoint.trim_end_matches('/'), utf8_percent_encode(&path, ESCAPED));

    let mut curl = Command::new("curl")
        .env("PATH", PATH)
        .args(["--disable", "--silent", "--globoff", "--proto", "=http,https"])
        .args(["--head", "--location", "--max-redirs", "3"])
        .args(["--connect-timeout", "5", "--max-time", "10"])
        // Other users could read a token among the arguments.
        .args(["--header", "@-", "--url", &url])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;

    let token = std::env::var("HF_TOKEN").unwrap_or_default();
    if let Some(mut input) = curl.stdin.take()
        && let Some(token) = token.split_whitespace().next()
    {
        writeln!(input, "Authorization: Bearer {token}")?;
    }
    Ok(String::from_utf8_lossy(&curl.wait_with_output()?.stdout).into_owned())
}

/// Finds the first answer that refuses the request or names a commit. Earlier answers come from a
/// proxy or are redirects, and later answers come from the storage of large files.
fn check(headers: &str, commit: &str) -> Result<(), Obstacle> {
    for line in headers.to_ascii_lowercase().lines() {
        if let Some(latest) = line.strip_prefix("x-repo-commit:") {
            return if latest.trim() == commit { Ok(()) } else { Err(Obstacle::OtherCommit) };
        }

        let status = line.strip_prefix("http/").and_then(|rest| rest.split(' ').nth(1));
        match status.and_then(|status| status.parse().ok()) {
            Some(401) => return Err(Obstacle::NeedsToken),
            Some(status @ 400..) => return Err(Obstacle::Status(status)),
            _ => {}
        }
    }
    Err(Obstacle::Unreachable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_answer_of_the_hub_counts() {
        let proxy = "HTTP/1.1 200 Connection established\r\n\r\n";
        let renamed = "HTTP/2 307 \r\nlocation: /org/new\r\n\r\n";
        let found = "HTTP/2 302 \r\nX-Repo-Commit: abc\r\n\r\n";
        let denied = "HTTP/2 403 \r\n\r\n";

        assert_eq!(check(&[proxy, renamed, found, denied].concat(), "abc"), Ok(()));
        assert_eq!(check(found, "old"), Err(Obstacle::OtherCommit));
        assert_eq!(check(denied, "abc"), Err(Obstacle::Status(403)));
        assert_eq!(check(proxy, "abc"), Err(Obstacle::Unreachable));
    }
}
