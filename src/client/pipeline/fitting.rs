//! Finds the nodes that could keep the shared paths of a new job.

use crate::api::client::{Client, FOUND_WITHIN};
use crate::api::{NodeStatus, NodeView, Submit};
use crate::client::Error;
use crate::client::progress::{Notice, when_ready};
use crate::client::project::upload::Upload;
use crate::clock::{self, Wait};
use crate::model::time::Instant;

/// The ids of the nodes that could run a job and keep its shared paths, the best first.
pub(super) async fn fitting_nodes(
    submit: &Submit,
    upload: Upload<'_>,
) -> Result<Vec<String>, Error> {
    let Upload { client, progress, quiet, .. } = upload;
    let mut question = submit.clone();
    question.details.pipeline = Some(Box::default());
    question.details.requirements.add_shared_path();

    let mut search = Search::new();
    loop {
        let explain = async || client.explain(&question).await;
        let explained = when_ready(Notice::new(progress, quiet), explain).await?;
        let nodes = explained.command_line.details.pipeline.unwrap_or_default().nodes;
        if !nodes.is_empty() || !search.is_worth_repeating(may_get_node(client)).await? {
            return Ok(nodes);
        }
    }
}

/// A search that has found no node so far.
struct Search {
    until: Instant,
    wait: Wait,
    /// Whether no further node was to be expected when the last attempt began.
    was_settled: bool,
}

impl Search {
    fn new() -> Self {
        let wait = Wait::short("a node for shared paths");
        Self { until: clock::now() + FOUND_WITHIN, wait, was_settled: false }
    }

    /// A node may return between an attempt and the answer of `may_get_node`. So one more attempt
    /// follows the answer that no node is missing.
    async fn is_worth_repeating(
        &mut self,
        may_get_node: impl Future<Output = Result<bool, Error>>,
    ) -> Result<bool, Error> {
        if self.was_settled || clock::now() >= self.until {
            return Ok(false);
        }
        self.was_settled = !may_get_node.await?;
        if !self.was_settled {
            self.wait.pause().await;
        }
        Ok(true)
    }
}

/// Whether a node may serve in a moment. This machine may not have heard yet that a node is back.
async fn may_get_node(client: &Client) -> Result<bool, Error> {
    Ok(client.waits_for_nodes().await?
        || client.nodes().await?.iter().any(is_server_out_of_service))
}

fn is_server_out_of_service(node: &NodeView) -> bool {
    node.always_on != Some(false)
        && matches!(node.state, NodeStatus::Down | NodeStatus::Draining | NodeStatus::Left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_more_attempt_follows_the_return_of_the_last_node() {
        let mut search = Search::new();
        assert!(search.is_worth_repeating(async { Ok(false) }).await.unwrap());
        assert!(!search.is_worth_repeating(async { Ok(false) }).await.unwrap());
    }
}
