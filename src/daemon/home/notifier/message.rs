//! Writes a notification in the format of its receiver.

use data_encoding::BASE64;
use serde_json::json;

use crate::api::{JobStatus, JobView, messages};
use crate::daemon::views::nodes_of;
use crate::model::notify::{NotifyEvent, NotifyFormat, Receiver};
use crate::model::text::{printable, shorten};

/// Most characters of a name, and of the rest of the text. ntfy turns a message of more than
/// 4,096 bytes into an attachment.
const NAME_MAX: usize = 100;
const DETAILS_MAX: usize = 500;

const JSON: &str = "application/json";

/// A POST request. It has no `Debug`, because its address is a secret.
pub(super) struct Message {
    pub(super) address: String,
    pub(super) host: String,
    /// Each as `Name: value`, in ASCII.
    pub(super) headers: Vec<String>,
    pub(super) body: String,
}

impl Message {
    pub(super) fn new(receiver: &Receiver<'_>, event: NotifyEvent, job: &JobView) -> Self {
        // The same on each home, so that a receiver can drop a repetition.
        let id = format!("{}-{event}", job.id);
        let mut headers = vec![format!("Idempotency-Key: {id}")];
        let (title, details) = (title(event, job), details(event, job));
        let hint = rerun_hint(event, job).unwrap_or_default();
        let text = format!("{title} ({details}){hint}");
        let (kind, body) = match receiver.format {
            NotifyFormat::Json => {
                let body = json!({ "id": id, "event": event, "text": text, "job": summary(job) });
                (JSON, for_chat(receiver.host, &text, body).to_string())
            }
            NotifyFormat::Ntfy => {
                headers.push(format!("Title: {}", header_text(&title)));
                headers.extend((event == NotifyEvent::Fail).then(|| "Priority: high".to_owned()));
                ("text/plain; charset=utf-8", format!("{details}{hint}"))
            }
            NotifyFormat::Slack => {
                // Slack reads mentions and links between `<` and `>`.
                let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                let body = json!({
                    "text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false,
                });
                (JSON, body.to_string())
            }
        };
        headers.push(format!("Content-Type: {kind}"));
        Self {
            address: receiver.address.to_owned(),
            host: receiver.host.to_ascii_lowercase(),
            headers,
            body,
        }
    }
}

/// For example `llama has failed`.
fn title(event: NotifyEvent, job: &JobView) -> String {
    let name = match job.name.trim() {
        "" => format!("job {}", job.id),
        name => short(name, NAME_MAX),
    };
    match event {
        NotifyEvent::Start => format!("{name} has started"),
        NotifyEvent::End | NotifyEvent::Fail => {
            format!("{name} {}", messages::state_phrase(job.state))
        }
    }
}

/// For example `job 3f9k00000000 of ada on gpu7: exit code 3`.
fn details(event: NotifyEvent, job: &JobView) -> String {
    let nodes = nodes_of(job);
    let place = (!nodes.is_empty()).then(|| format!(" on {}", messages::list(nodes)));
    // A short job may have ended before its start is told.
    let reason = job.reason.as_ref().filter(|_| event != NotifyEvent::Start);
    let rest: String = place.into_iter().chain(reason.map(|why| format!(": {why}"))).collect();
    short(&format!("job {} of {}{rest}", job.id, job.owner), DETAILS_MAX)
}

/// The end of the text for a failed job. A home does not know which program has submitted a job.
/// A rejected job gets no hint: usually another job has to be repeated, or a rerun would not help.
fn rerun_hint(event: NotifyEvent, job: &JobView) -> Option<String> {
    let has_failed = matches!(job.state, JobStatus::Failed | JobStatus::Lost);
    let how = "if it came from run, submit or sbatch, repeat it where it was submitted";
    (has_failed && event != NotifyEvent::Start && job.details.service.is_none())
        .then(|| format!("; {how}: gpuvine rerun {}", job.id))
}

/// The fields of a job that a receiver gets. The command is not among them: it may have secrets.
fn summary(job: &JobView) -> serde_json::Value {
    json!({
        "id": job.id,
        "name": job.name,
        "owner": job.owner,
        "state": job.state,
        "reason": job.reason.as_ref().map(|why| short(why, DETAILS_MAX)),
        "exit_code": job.exit_code,
        "nodes": nodes_of(job),
        "submitted": job.submitted,
        "started": job.started,
        "ended": job.ended,
    })
}

fn short(text: &str, most: usize) -> String {
    shorten(printable(text), most)
}

/// A text as the value of a header. ntfy decodes the encoded words of RFC 2047, so a text that
/// looks like one is encoded, too.
fn header_text(text: &str) -> String {
    match text.is_ascii() && !text.contains("=?") {
        true => text.to_owned(),
        false => format!("=?UTF-8?B?{}?=", BASE64.encode(text.as_bytes())),
    }
}

/// Adds the fields without which Discord and Teams show nothing. The text stays text in both.
fn for_chat(host: &str, text: &str, mut body: serde_json::Value) -> serde_json::Value {
    let host = format!(".{}", host.split(':').next().unwrap_or_default().to_ascii_lowercase());
    let is_in = |domains: &[&str]| domains.iter().any(|domain| host.ends_with(domain));
    if is_in(&[".discord.com", ".discordapp.com"]) {
        body["content"] = format!("`{}`", text.replace('`', "'")).into();
        body["allowed_mentions"] = json!({ "parse": [] });
    } else if is_in(&[".logic.azure.com", ".api.powerplatform.com"]) {
        // A `TextBlock` would read Markdown.
        let run = json!({ "type": "TextRun", "text": text });
        let block = json!({ "type": "RichTextBlock", "inlines": [run] });
        let card = json!({ "type": "AdaptiveCard", "version": "1.2", "body": [block] });
        let kind = "application/vnd.microsoft.card.adaptive";
        body["type"] = "message".into();
        body["attachments"] = json!([{ "contentType": kind, "content": card }]);
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_failed_job_names_rerun() {
        let hint = |event, state| rerun_hint(event, &JobView { state, ..JobView::default() });
        assert!(hint(NotifyEvent::Fail, JobStatus::Lost).is_some());
        assert_eq!(hint(NotifyEvent::Start, JobStatus::Failed), None);
        assert_eq!(hint(NotifyEvent::Fail, JobStatus::Rejected), None);
        assert_eq!(hint(NotifyEvent::End, JobStatus::Succeeded), None);
    }

    #[test]
    fn discord_and_teams_get_the_text_as_text() {
        let body = |host| for_chat(host, "`@everyone", json!({}));
        let discord = json!({ "content": "`'@everyone`", "allowed_mentions": { "parse": [] } });
        assert_eq!((body("Discord.com"), body("notdiscord.com")), (discord, json!({})));
        let card = &body("prod-1.westus.logic.azure.com:443")["attachments"][0]["content"];
        assert_eq!(card["body"][0]["inlines"][0]["text"], "`@everyone");
    }
}
