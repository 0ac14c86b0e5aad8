//! `--notify` and `--notify-on`, with the user's defaults.
//!
//! The URL is a secret: errors never contain it, and it does not stay on the command line.

use std::env;
use std::ffi::OsString;
use std::fmt;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::groups;
use super::merge_fields;
use crate::api::{NotifyEvent, NotifyUrl, SubmitNotify};
use crate::client::Error;
use crate::model::text::printable;

/// The variable with the default URL, and the secret that counts without that variable.
pub(crate) const VARIABLE: &str = "GPUVINE_NOTIFY";

/// The variable with the default events.
const EVENTS_VARIABLE: &str = "GPUVINE_NOTIFY_ON";

/// The values of `--notify` that are no URL.
const DEFAULT: &str = "default";
const NONE: &str = "none";

#[derive(Clone, Default, clap::Args)]
pub(crate) struct NotifyOptions {
    /// Post to this URL when the job starts and ends: Slack, ntfy, or JSON for any other host.
    /// ntfy+URL and slack+URL for your own server; `none` for no notifications [default: the
    /// variable or secret GPUVINE_NOTIFY]
    // Parsed later, because clap prints the values that it cannot parse.
    #[arg(long, value_name = "URL")]
    #[arg(help_heading = groups::OUTPUT, display_order = groups::LAST)]
    notify: Option<String>,
    /// When to notify, as a comma-separated list: start, end (with any result), fail [default:
    /// start,end]
    #[arg(long, value_parser = events, value_name = "EVENTS")]
    #[arg(help_heading = groups::OUTPUT, display_order = groups::LAST)]
    notify_on: Option<Events>,
    /// The secret with the name [`VARIABLE`].
    #[arg(skip)]
    pub(crate) stored: Option<OsString>,
    /// See [`Self::restore`].
    #[arg(skip)]
    restored: Option<String>,
}

merge_fields!(NotifyOptions: notify notify_on stored restored);

impl fmt::Debug for NotifyOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NotifyOptions")
    }
}

/// One value for clap, so that the command line replaces the events of a job file.
#[derive(Clone, Debug)]
struct Events(Vec<NotifyEvent>);

fn events(text: &str) -> Result<Events, String> {
    let event = |word: &str| match word.trim() {
        "start" => Ok(NotifyEvent::Start),
        "end" => Ok(NotifyEvent::End),
        "fail" => Ok(NotifyEvent::Fail),
        word => Err(format!("`{}` is not one of start, end, fail", printable(word))),
    };
    text.split(',').map(event).collect::<Result<_, _>>().map(Events)
}

/// Parses a URL. `source` names where it is from.
pub(crate) fn url(source: &str, text: &str) -> Result<NotifyUrl, Error> {
    text.trim().parse().map_err(|why| Error::usage(format!("{source}: {why}")))
}

impl NotifyOptions {
    /// The notifications of the job.
    pub(crate) fn chosen(self) -> Result<Option<SubmitNotify>, Error> {
        let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
        let is_asked = self.notify.is_some() || self.notify_on.is_some();
        let typed = self.notify.filter(|value| value != DEFAULT).or(self.restored);
        let source = if typed.is_some() { "--notify" } else { VARIABLE };
        let default = variable(VARIABLE).or(self.stored);
        let url = match typed.or_else(|| Some(default?.to_string_lossy().into_owned())) {
            Some(text) if text == NONE => return Ok(None),
            Some(text) => url(source, &text)?,
            None if is_asked => {
                let hint = format!("add --notify URL, or run `gpuvine secret set {VARIABLE}`");
                return Err(Error::usage("there is no URL for notifications").hint(hint));
            }
            None => return Ok(None),
        };
        let on = match (self.notify_on, variable(EVENTS_VARIABLE)) {
            (Some(chosen), _) => chosen,
            (None, Some(text)) => events(&text.to_string_lossy())
                .map_err(|why| Error::usage(format!("{EVENTS_VARIABLE}: {why}")))?,
            (None, None) => Events(Vec::new()),
        };
        Ok(Some(SubmitNotify { url, on: on.0 }))
    }

    /// The URL that [`Self::hide`] has moved from the command line.
    pub(crate) fn hidden(&self) -> Option<String> {
        match self.notify.as_deref() {
            Some(DEFAULT) => self.restored.clone().or_else(|| env::var(VARIABLE).ok()),
            _ => None,
        }
    }

    /// Uses the URL that was [hidden](Self::hidden) when an earlier job was submitted.
    pub(crate) fn restore(&mut self, url: Option<&String>) {
        self.restored = url.filter(|_| self.notify.as_deref() == Some(DEFAULT)).cloned();
    }

    /// Removes a URL from this process's command line, which all users of the machine can read:
    /// executes the program again in the same process, with the URL in [`VARIABLE`]. Returns if
    /// there is no URL on the command line, or if `exec` fails.
    pub(crate) fn hide(&self) {
        let typed = self.notify.as_ref().filter(|text| url(VARIABLE, text).is_ok());
        let Some(url) = typed else { return };
        let mut words: Vec<OsString> = env::args_os().skip(1).collect();
        let joined = format!("--notify={url}");
        let is_option = |at: &usize| {
            let has_url = words.get(at + 1).is_some_and(|next| *next == **url);
            words[*at] == *joined || words[*at] == "--notify" && has_url
        };
        let Some(at) = (0..words.len()).find(is_option) else { return };
        if words[at] == "--notify" {
            words.remove(at + 1);
        }
        words[at] = format!("--notify={DEFAULT}").into();
        let error = match env::current_exe() {
            Ok(program) => Command::new(program).args(words).env(VARIABLE, url).exec(),
            Err(error) => error,
        };
        tracing::warn!(%error, "cannot hide the URL of --notify from the process list");
    }
}
