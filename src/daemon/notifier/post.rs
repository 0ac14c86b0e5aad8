//! Posts one message with curl.

use std::io::{self, ErrorKind};
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::message::Message;
use crate::daemon::curl::{self, Answer};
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
}

impl Failure {
    pub(super) fn permanent(why: &str) -> Self {
        Self { why: shorten(printable(why), ERROR_MAX), retry_after: None }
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
    let (answer, error) = match timeout(ANSWER_WITHIN, call(message, account)).await {
        Ok(Ok(ended)) => ended,
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => {
            let why = format!("{node} has no curl: install it there in /usr/bin or /usr/local/bin");
            return Err(Failure::temporary(&why));
        }
        Ok(Err(error)) => return Err(Failure::temporary(&format!("cannot run curl: {error}"))),
        Err(_elapsed) => {
            return Err(Failure::temporary(&format!("no answer in {} s", ANSWER_WITHIN.as_secs())));
        }
    };
    let answered = format!("the server answered with status {}", answer.status);
    match (error, answer.status) {
        (Some(why), _) => Err(Failure::temporary(&why)),
        (None, 200..=299) => Ok(()),
        _ if answer.is_temporary() => {
            let retry_after = Some(answer.retry_after.unwrap_or_default());
            Err(Failure { retry_after, ..Failure::permanent(&answered) })
        }
        (None, 300..=399) => Err(Failure::permanent(&format!("{answered}: use the final URL"))),
        _ => Err(Failure::permanent(&format!("{answered}: check the URL"))),
    }
}

/// Returns the answer, and the error of curl if it has failed. The status of such a call may be
/// that of a proxy.
async fn call(
    message: &Message,
    account: Option<&Account>,
) -> io::Result<(Answer, Option<String>)> {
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
    let (mut answer, mut why) = (Answer::default(), None);
    if let Some(printed) = child.stderr.take() {
        let mut lines = BufReader::new(printed.take(PRINTED_MAX)).split(b'\n');
        while let Some(line) = lines.next_segment().await? {
            let line = String::from_utf8_lossy(&line);
            answer.hear(&line);
            why = curl::error_in(&line).map(str::to_owned).or(why);
        }
    }
    let status = child.wait().await?;
    let why = why.unwrap_or_else(|| format!("curl has ended with {status}"));
    Ok((answer, (!status.success()).then_some(why)))
}
