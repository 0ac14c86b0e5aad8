//! Opens streams for tasks, files and requests, to other nodes and to this one.

use std::sync::Arc;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;

use super::executor::{Caller, Executor};
use super::links::{Links, open};
use super::mesh::local_membership::LocalMembership;
use crate::api::messages;
use crate::core::policy::{Action, Principal, Rights};
use crate::model::grant::Refusal;
use crate::model::id::NodeId;
use crate::model::stream::{ToExecutor, ToHome};
use crate::model::time::Duration;
use crate::net::{self, NetError};
use crate::spawn;
use crate::wire::stream::{StreamError, TaskStream, pipe, split};
use crate::wire::{API, FILES, TASK};

/// Opens task streams to other nodes and to this one.
#[derive(Clone, Debug)]
pub(crate) struct Streams {
    pub(crate) me: NodeId,
    /// What this node's own membership allows.
    pub(crate) own: Arc<LocalMembership>,
    pub(crate) net: net::Handle,
    pub(crate) executor: Executor,
    pub(crate) links: watch::Receiver<Links>,
}

impl Streams {
    /// Opens a stream to a node. A stream to this node itself needs no network.
    pub(crate) async fn open(&self, node: NodeId) -> Result<TaskStream, NetError> {
        if node == self.me {
            let (near, far) = pipe();
            let caller = Caller { node, rights: self.own.rights(), user: self.own.user() };
            spawn::task(self.executor.clone().serve(caller, far));
            return Ok(near);
        }
        Ok(Box::new(open(&self.net, &self.links, node, TASK).await?))
    }

    /// Opens a stream for files to a node, which may be this one.
    pub(super) async fn open_files(&self, node: NodeId) -> Result<TaskStream, NetError> {
        if node == self.me {
            let (near, far) = pipe();
            let caller = Caller { node, rights: self.own.rights(), user: self.own.user() };
            spawn::task(self.executor.clone().serve_files(caller, far));
            return Ok(near);
        }
        Ok(Box::new(open(&self.net, &self.links, node, FILES).await?))
    }

    /// Opens a stream for a request to another node's API.
    pub(super) async fn open_api(&self, node: NodeId) -> Result<net::PeerStream, NetError> {
        open(&self.net, &self.links, node, API).await
    }

    /// Asks this node and all nodes with a link, each on a stream of its own. Returns the answers
    /// that come in time. Other nodes are offline or would have to be dialled first.
    pub(super) async fn ask(
        &self,
        within: Duration,
        question: impl Fn(NodeId) -> Option<ToExecutor>,
    ) -> Vec<(NodeId, ToHome)> {
        let mut nodes = self.links.borrow().open.clone();
        nodes.insert(self.me);
        let questions = nodes.into_iter().filter_map(|node| Some((node, question(node)?)));
        let asked = questions.map(|(node, question)| async move {
            match timeout(within, self.ask_node(node, &question)).await {
                Ok(Ok(answer)) => return Some((node, answer)),
                Ok(Err(error)) => tracing::debug!(?node, %error, "cannot ask a node"),
                Err(_elapsed) => {}
            }
            None
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Asks one node on a stream of its own.
    pub(super) async fn ask_node(
        &self,
        node: NodeId,
        question: &ToExecutor,
    ) -> Result<ToHome, StreamError> {
        let stream = self.open(node).await.map_err(std::io::Error::other)?;
        let (mut reader, mut writer) = split(stream);
        writer.message(question).await?;
        reader.message().await
    }

    /// Why a new task may not be sent to a node, if it may not.
    pub(super) fn refusal(&self, node: NodeId) -> Option<Refusal> {
        // This node's own ledger decides.
        let rights = if node == self.me { Some(Rights::ALL) } else { self.net.rights(node) };
        refusal(node, rights.unwrap_or(Rights::NONE))
    }
}

/// A new task is never sent to a member that may not run tasks, whatever the controller granted.
fn refusal(node: NodeId, rights: Rights) -> Option<Refusal> {
    let denied = Principal::Peer(node, rights).check(Action::RunTasks).err()?;
    Some(Refusal::CannotStart { why: messages::denied(denied), elsewhere: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_goes_to_nobody_who_may_not_run_it() {
        let node = NodeId([1; 32]);
        assert_eq!(refusal(node, Rights::ALL), None);
        for rights in [Rights { node: false, ..Rights::ALL }, Rights::NONE] {
            let refused = refusal(node, rights);
            assert!(matches!(refused, Some(Refusal::CannotStart { elsewhere: true, .. })));
        }
    }
}
