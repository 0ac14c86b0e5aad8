//! Posts one message with curl.

use std::io::{self, ErrorKind};
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::message::Message;
use crate::daemon::host::curl::{self, Answer};
use crate::model::text::{printable, shorten};
use crate::model::time::Duration;
use crate::runtime::Account;

/// How long a receiver may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Most bytes that are read of what curl prints, with the headers of the answer.
const PRINTED_MAX: u64 = 256 * 1024;

/// Most characters of an error. It is kept in the job's record.
const ERROR_MAX: usize = 200;

/// Why a message has not arrived.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    /// For the job's user.
    pub(super) why: String,
    /// The least wait before the next try; `None` if that would fail, too.
    pub(super) retry_after: Option<Duration>,
    /// Whether the receiver gets too many requests.
    pub(super) is_limited: bool,
}

impl Failure {
    pub(super) fn permanent(why: &str) -> Self {
        Self { why: shorten(printable(why), ERROR_MAX), retry_after: None, is_limited: false }
    }

    pub(super) fn temporary(why: &str) -> Self {
        Self { retry_after: Some(Duration::ZERO), ..Self::permanent(why) }
    }
}

/// Redirects are not followed: curl would repeat most of them as a GET without the message. `node`
/// is the name of this node.
pub(super) async fn post(
    message: &Message,
    account: Option<&Account>,
    node: &str,
) -> Result<(), Failure> {
    let mut answer = None;
    let called = timeout(ANSWER_WITHIN, call(message, account, &mut answer)).await;
    // A receiver that has sent its status has the message, even if the rest of its answer is lost.
    let Some(answer) = answer else {
        return Err(Failure::temporary(&match called {
            Ok(Ok(why)) => why,
            Ok(Err(error)) if error.kind() == ErrorKind::NotFound => {
                format!("{node} has no curl: install it there in /usr/bin or /usr/local/bin")
            }
            Ok(Err(error)) => format!("cannot run curl: {error}"),
            Err(_elapsed) => format!("no answer in {} s", ANSWER_WITHIN.as_secs()),
        }));
    };
    let answered = format!("the server answered with status {}", answer.status);
    match answer.status {
        200..=299 => Ok(()),
        _ if answer.is_temporary() => {
            let retry_after = Some(answer.retry_after.unwrap_or_default());
            Err(Failure {
                retry_after,
                is_limited: answer.status == 429,
                ..Failure::permanent(&answered)
            })
        }
        300..=399 => Err(Failure::permanent(&format!("{answered}: use the final URL"))),
        _ => Err(Failure::permanent(&format!("{answered}: check the URL"))),
    }
}

/// Sets `heard` as soon as the receiver's headers are complete. Returns how curl has ended.
async fn call(
    message: &Message,
    account: Option<&Account>,
    heard: &mut Option<Answer>,
) -> io::Result<String> {
    let agent = concat!("gpuvine/", env!("CARGO_PKG_VERSION"));
    // `data` would read a file if the body began with `@`.
    let settings = [("url", &*message.address), ("data-raw", &message.body), ("user-agent", agent)];
    let headers = message.headers.iter().map(|header| ("header", header.as_str()));
    let settings = settings.into_iter().chain(headers);
    let settings: String = settings.map(|(name, value)| curl::setting(name, value)).collect();
    let mut child = curl::command(account).stdout(Stdio::null()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If it has ended already, it says why.
        let _ = input.write_all(settings.as_bytes()).await;
    }
    let (mut answer, mut why, mut is_posted) = (Answer::default(), None, false);
    if let Some(printed) = child.stderr.take() {
        let mut lines = BufReader::new(printed.take(PRINTED_MAX)).split(b'\n');
        while let Some(line) = lines.next_segment().await? {
            let line = String::from_utf8_lossy(&line);
            // An earlier answer is that of a proxy to CONNECT.
            is_posted |= line.starts_with("> POST ");
            if is_posted && answer.hear(&line) && answer.status >= 200 {
                *heard = Some(std::mem::take(&mut answer));
            }
            why = curl::error_in(&line).map(str::to_owned).or(why);
        }
    }
    let status = child.wait().await?;
    Ok(why.unwrap_or_else(|| format!("curl has ended with {status}")))
}
