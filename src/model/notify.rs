//! Where a user wants to hear of a job, and what was sent there so far.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::display_as_serialized;

/// Most bytes of a URL.
const URL_MAX: usize = 1_024;

/// What has happened to a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "daemon", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NotifyEvent {
    /// It has started for the first time.
    Start,
    /// It has ended. Choosing this event includes [`Self::Fail`].
    End,
    /// It has failed, was rejected or is lost, and does not start again.
    Fail,
}

/// What the receiver of a notification expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "daemon", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NotifyFormat {
    /// The event and the job as JSON.
    Json,
    /// A message for a topic of ntfy.
    Ntfy,
    /// A message for an incoming webhook of Slack.
    Slack,
}

/// How far a notification is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "daemon", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NotificationStatus {
    /// It was given up.
    Failed,
    /// It will be sent, or sent again.
    Pending,
    /// The receiver has accepted it.
    Sent,
}

display_as_serialized!(NotificationStatus NotifyEvent NotifyFormat);

/// The notification of one event.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "daemon", derive(utoipa::ToSchema))]
pub struct Notification {
    /// The event.
    pub event: NotifyEvent,
    /// How far it is.
    pub state: NotificationStatus,
    /// How often it was tried.
    pub tries: u32,
    /// Why the last try failed, as text for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The notifications of a job, without their URL.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "daemon", derive(utoipa::ToSchema))]
pub struct Notifications {
    /// The host of the URL, with its port.
    pub host: String,
    /// What that host expects.
    pub format: NotifyFormat,
    /// The events that the user has chosen.
    pub on: Vec<NotifyEvent>,
    /// One for each of them that has happened: the start, and the end or the failure.
    pub deliveries: Vec<Notification>,
}

/// The notifications in the record of a job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notify {
    /// `None` when the job has ended and nothing is left to send, because it is a secret.
    pub(crate) url: Option<NotifyUrl>,
    /// What the job's user may see.
    pub(crate) shown: Notifications,
}

impl Notify {
    /// Notifications of these events, of which none has happened yet.
    ///
    /// # Errors
    /// If the URL is not valid.
    pub fn new(url: NotifyUrl, events: &[NotifyEvent]) -> Result<Self, UrlError> {
        let Receiver { format, host, .. } = url.receiver()?;
        let all = [NotifyEvent::Start, NotifyEvent::End, NotifyEvent::Fail];
        let on = all.into_iter().filter(|event| events.contains(event)).collect();
        let shown = Notifications { host: host.to_owned(), format, on, deliveries: Vec::new() };
        Ok(Self { url: Some(url), shown })
    }

    /// Whether the URL is still in it.
    pub fn has_url(&self) -> bool {
        self.url.is_some()
    }

    /// The events that were sent or given up.
    pub fn done(&self) -> impl Iterator<Item = NotifyEvent> {
        let all = self.shown.deliveries.iter();
        all.filter(|it| it.state != NotificationStatus::Pending).map(|it| it.event)
    }
}

/// A URL with `http` or `https`, which may follow a format: `ntfy+https://example.org/topic`.
/// Anybody who knows it can post there, so neither `Debug` nor errors print it.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NotifyUrl(String);

impl fmt::Debug for NotifyUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NotifyUrl")
    }
}

impl FromStr for NotifyUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        let url = Self(text.to_owned());
        url.receiver()?;
        Ok(url)
    }
}

/// The parts of a [`NotifyUrl`].
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon sends"))]
pub(crate) struct Receiver<'a> {
    pub(crate) format: NotifyFormat,
    /// With its port, and without a user and a password.
    pub(crate) host: &'a str,
    /// The URL without the format.
    pub(crate) address: &'a str,
}

/// Why a text is no [`NotifyUrl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// See the message.
    #[error("the URL has a space or a character that is not ASCII: write it with %, as in %20")]
    Character,
    /// See the message.
    #[error("the URL has no valid host; example: https://ntfy.sh/TOPIC")]
    Host,
    /// See the message.
    #[error("the URL has {0} bytes, but the limit is {URL_MAX}")]
    Length(usize),
    /// See the message.
    #[error("the URL must begin with https:// or http://, or with json+, ntfy+ or slack+ and that")]
    Scheme,
}

impl NotifyUrl {
    /// Checks the URL each time, because the record with it may come from another node.
    pub(crate) fn receiver(&self) -> Result<Receiver<'_>, UrlError> {
        if self.0.len() > URL_MAX {
            return Err(UrlError::Length(self.0.len()));
        }
        let (named, address) = match self.0.split_once('+') {
            Some(("json", address)) => (Some(NotifyFormat::Json), address),
            Some(("ntfy", address)) => (Some(NotifyFormat::Ntfy), address),
            Some(("slack", address)) => (Some(NotifyFormat::Slack), address),
            _ => (None, self.0.as_str()),
        };
        let Some(("http" | "https", rest)) = address.split_once("://") else {
            return Err(UrlError::Scheme);
        };
        if !address.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(UrlError::Character);
        }
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or_default();
        // An IPv6 address without a port ends with a bracket.
        let (name, port) = match host.rsplit_once(':') {
            Some(parts) if !host.ends_with(']') => parts,
            _ => (host, "0"),
        };
        let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._[:]".contains(&byte);
        if name.is_empty() || !name.bytes().all(is_of_name) || port.parse::<u16>().is_err() {
            return Err(UrlError::Host);
        }
        let format = named.unwrap_or_else(|| match name.to_ascii_lowercase().as_str() {
            "hooks.slack.com" | "hooks.slack-gov.com" => NotifyFormat::Slack,
            "ntfy.sh" => NotifyFormat::Ntfy,
            _ => NotifyFormat::Json,
        });
        Ok(Receiver { format, host, address })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> Result<(NotifyFormat, String), UrlError> {
        let shown = Notify::new(text.parse()?, &[])?.shown;
        Ok((shown.format, shown.host))
    }

    #[test]
    fn the_host_says_the_format_unless_the_url_names_one() {
        for (url, format, host) in [
            ("https://hooks.slack.com/services/T/B/x", NotifyFormat::Slack, "hooks.slack.com"),
            ("https://ada:pass@NTFY.sh:443/topic", NotifyFormat::Ntfy, "NTFY.sh:443"),
            ("https://ntfy.sh.example.org/a+b", NotifyFormat::Json, "ntfy.sh.example.org"),
            ("https://example.org?to=a@ntfy.sh", NotifyFormat::Json, "example.org"),
            ("json+https://ntfy.sh/topic", NotifyFormat::Json, "ntfy.sh"),
            ("ntfy+http://[::1]/topic", NotifyFormat::Ntfy, "[::1]"),
        ] {
            assert_eq!(shown(url), Ok((format, host.to_owned())), "{url}");
        }
    }

    /// A password with a slash would otherwise be shown as a part of the host.
    #[test]
    fn a_url_without_a_valid_host_is_refused() {
        for url in ["https://", "https:///topic", "https://ada:pass/word@example.org"] {
            assert_eq!(shown(url), Err(UrlError::Host), "{url}");
        }
    }
}
