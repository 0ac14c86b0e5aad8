//! Tells clients which elements of an array have output, as soon as it can be read.

use axum::extract::{ConnectInfo, Path, State};
use axum::response::Response;
use tokio::sync::watch;

use super::find_whole;
use crate::api::attach::{self, Frame};
use crate::api::{ApiError, Code};
use crate::core::node::snapshot::{JobSnapshot, OutputSearch};
use crate::daemon::http::attach::Upgrade;
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::{Inbox, Request};
use crate::daemon::views;

pub(in crate::daemon::http) async fn elements(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let found = find_whole(&api, &peer, job).await?;
    if found.job.array.is_none() {
        let message = format!("job {} is not an array", found.job.task.job);
        return Err(Code::NotAnArray.error(message));
    }
    let (place, inbox) = (api.reader()?, api.inbox);
    Ok(upgrade.accept(async move |stream| {
        if let Some((mut reader, writer)) = stream.map(tokio::io::split) {
            let mut nothing = tokio::io::sink();
            tokio::select! {
                // If the client is gone, it does not need the rest.
                _ = tell(&inbox, found.changes, writer) => {}
                _ = tokio::io::copy(&mut reader, &mut nothing) => {}
            }
        }
        drop(place);
    }))
}

/// Sends the indexes of elements until the array has ended. `None` if the daemon is stopping.
async fn tell(
    inbox: &Inbox,
    mut changes: watch::Receiver<JobSnapshot>,
    mut client: impl tokio::io::AsyncWrite + Unpin,
) -> Option<()> {
    let mut search = OutputSearch::default();
    loop {
        let job = changes.borrow_and_update().clone();
        let (array, found) = (job.task.job, search);
        let found = inbox.ask(|reply| Request::Elements { array, search: found, reply }).await?;
        search = found.1;
        for elements in found.0 {
            attach::write(&mut client, &Frame::Elements(elements)).await.ok()?;
        }
        if job.state.is_ended() {
            return attach::write(&mut client, &Frame::Ended(Box::new(views::job(&job))))
                .await
                .ok();
        }
        changes.changed().await.ok()?;
    }
}
