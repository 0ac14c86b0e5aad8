//! Text for the notifications of jobs.

use crate::api::{JobView, Notification, NotificationStatus};

/// Where the notifications of a job go, and then one line for each that is due or done.
pub(crate) fn notifications(job: &JobView) -> Vec<String> {
    let Some(notify) = &job.notify else { return Vec::new() };
    let on: Vec<String> = notify.on.iter().map(ToString::to_string).collect();
    let to = format!("{} to {}, on {}", notify.format, notify.host, on.join(","));
    let each = notify.deliveries.iter().map(|it| format!("{}: {}", it.event, progress(it)));
    [to].into_iter().chain(each).collect()
}

/// The latest notification of a job that has not arrived at its last try.
pub(crate) fn failed_notification(job: &JobView) -> Option<String> {
    let failed = job.notify.as_ref()?.deliveries.iter().rfind(|it| it.error.is_some())?;
    Some(format!("{} notification {}", failed.event, progress(failed)))
}

fn progress(Notification { state, tries, error, .. }: &Notification) -> String {
    let count = if *tries == 1 { "1 try".to_owned() } else { format!("{tries} tries") };
    let why = error.as_deref().unwrap_or_default();
    match (state, tries) {
        (NotificationStatus::Failed, _) => format!("given up after {count}: {why}"),
        (NotificationStatus::Pending, 0) => "not sent yet".into(),
        (NotificationStatus::Pending, _) => format!("not sent after {count}, retrying: {why}"),
        (NotificationStatus::Sent, 1) => "sent".into(),
        (NotificationStatus::Sent, _) => format!("sent after {count}"),
    }
}
