//! Keeps nodes from removing delivered results for their age while a job of this home needs them.

use std::collections::BTreeSet;

use tokio::time::timeout;

use crate::daemon::files::ToStage;
use crate::daemon::inbox::{Inbox, Request};
use crate::daemon::streams::Streams;
use crate::model::time::Duration;

/// Far less than the default of `keep_for`, so that many renewals may be lost.
const RENEW_EVERY: Duration = Duration::from_hours(1);
const SENT_WITHIN: Duration = Duration::from_secs(5);

/// Runs until the daemon stops.
pub(crate) async fn run(streams: Streams, inbox: Inbox) -> Option<()> {
    loop {
        tokio::time::sleep(RENEW_EVERY).await;
        let (tasks, mesh) =
            (inbox.ask(Request::Planned).await?, inbox.ask(Request::Snapshot).await?);
        let mut stages = BTreeSet::new();
        for task in tasks {
            let Some(plan) = task.options().verified_plan() else { continue };
            stages.extend(plan.value().inputs.stages.iter().map(|stage| stage.id));
            // Checking thousands of signatures must not hold up other work.
            tokio::task::yield_now().await;
        }
        if stages.is_empty() {
            continue;
        }
        let renew = ToStage::Renew(stages);
        for (id, node) in &mesh.nodes {
            if node.state.is_alive()
                && node.may_run_tasks
                && let Ok(Ok((_, writer))) =
                    timeout(SENT_WITHIN, streams.executor.ask_stage(*id, &renew)).await
            {
                writer.close().await;
            }
        }
    }
}
