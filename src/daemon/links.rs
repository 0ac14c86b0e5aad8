//! The nodes to which this one has a link, and the wait for a link that is being dialled.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock;
use crate::model::id::NodeId;
use crate::model::time::{Duration, Instant};
use crate::net::{self, NetError};

/// How long opening a stream waits for a link that is being dialled.
const LINK_WAIT: Duration = Duration::from_secs(5);

/// The nodes with a link, and the others that could not be dialled just now.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links {
    pub(crate) open: BTreeSet<NodeId>,
    /// When the last dial failed, for as long as somebody may wait for it.
    failed: BTreeMap<NodeId, Instant>,
}

impl Links {
    pub(super) fn dial_failed(&mut self, node: NodeId, now: Instant) {
        self.failed.retain(|_, at| now.since(*at) <= LINK_WAIT);
        self.failed.insert(node, now);
    }
}

/// Opens a stream to another node. Waits for a link that is being dialled. Without one, this fails
/// with a reason.
pub(super) async fn open(
    net: &net::Handle,
    links: &watch::Receiver<Links>,
    node: NodeId,
    protocol: &'static str,
) -> Result<net::PeerStream, NetError> {
    let mut links = links.clone();
    let asked = clock::now();
    let linked = links.wait_for(|links| {
        links.open.contains(&node) || links.failed.get(&node).is_some_and(|at| *at > asked)
    });
    let _ = timeout(LINK_WAIT, linked).await;
    net.open(node, protocol).await
}
