//! Nodes get data from each other, so that a laptop has to send it only once.
//!
//! The home of the job signs a [`Permit`]. Another node accepts that only for files that it has got
//! from the same home, so nobody gets anything that the home could not have sent itself.

use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::Files;
use super::turns::Advice;
use crate::clock;
use crate::content::{Fetch, Store, in_time};
use crate::core::node::snapshot::Snapshot;
use crate::core::policy::{Action, Principal, Rights};
use crate::daemon::inbox::{Request, Which};
use crate::model::compat::features::Feature;
use crate::model::files::FileHash;
use crate::model::id::NodeId;
use crate::model::order::Order as _;
use crate::model::signed::Signed;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::model::transfer::{Permit, ToFetcher, ToSource};
use crate::wire::stream::{Ends, StreamError};

/// Most nodes that are asked before the home.
const ASKED_MAX: usize = 3;

/// How often a node asks while another one gets the data from the home.
const ASK_AGAIN: Duration = Duration::from_millis(250);

/// A node that sends fewer bytes in a second is far away or busy. The home may be faster.
const RATE_MIN: u64 = 5_000_000;

/// Over how many seconds that is measured: at first, and when there is more to lose.
const FIRST_SECS: u64 = 5;
const LATER_SECS: u64 = 60;

impl Files {
    /// Gets the data of a task from nodes that report it, or that its home names. Returns whether
    /// all of it is here then.
    pub(super) async fn fetch_from_peers(
        &self,
        fetch: &mut Fetch,
        (task, data): (TaskId, FileHash),
        home: NodeId,
    ) -> bool {
        let Some(mesh) = self.inbox.ask(Request::Snapshot).await else { return false };
        let has_data = |node: &NodeId| *node != home && reports(&mesh, *node, data);
        let peers: Vec<_> = self.links.borrow().open.iter().copied().filter(has_data).collect();
        if !peers.is_empty()
            && let Some(ToFetcher::Permit(permit)) =
                self.ask(home, ToSource::PermitForTask(task, data)).await
            && self.fetch_from_any(fetch, &permit, peers).await
        {
            return true;
        }
        let home_report = mesh.nodes.get(&home).map(|home| home.report());
        if !home_report.is_some_and(|report| report.supports(Feature::PackedData)) {
            return false;
        }
        loop {
            match self.ask(home, ToSource::SourcesForTask(task, data)).await {
                Some(ToFetcher::Later) => clock::sleep_until(Some(clock::now() + ASK_AGAIN)).await,
                Some(ToFetcher::Sources(permit, peers)) => {
                    return self.fetch_from_any(fetch, &permit, peers).await;
                }
                _ => return false,
            }
        }
    }

    async fn fetch_from_any(
        &self,
        fetch: &mut Fetch,
        permit: &Signed<Permit>,
        mut peers: Vec<NodeId>,
    ) -> bool {
        // Different nodes ask different ones first.
        peers.order_by_key(|node| (*node < self.me, *node));
        for node in peers.into_iter().take(ASKED_MAX) {
            let slow = until_slow(fetch.left());
            let fetched = self.fetch_from(node, ToSource::Permitted(permit.clone()), fetch);
            // If the transfer is dropped, the next one continues it.
            tokio::select! {
                fetched = fetched => match fetched {
                    Ok(()) => return true,
                    Err(error) => tracing::debug!(?node, %error, "cannot get data"),
                },
                _ = slow => tracing::debug!(?node, "a node sends data too slowly"),
            }
        }
        false
    }

    async fn ask(&self, home: NodeId, question: ToSource) -> Option<ToFetcher> {
        in_time(self.connect(home, &question).await.ok()?.0.message()).await.ok()
    }

    /// Answers a node that asks where to get data.
    pub(super) async fn sources(&self, from: NodeId, task: TaskId, data: FileHash) -> ToFetcher {
        let ToFetcher::Permit(permit) = self.permit(from, task, data).await else {
            return refused();
        };
        let Some(mesh) = self.inbox.ask(Request::Snapshot).await else { return refused() };
        let stays_on = mesh.nodes.get(&self.me).is_some_and(|me| me.report().stays_on());
        // A user who lends data has only a few streams for it.
        if stays_on && !self.lenders.has(data) {
            return ToFetcher::Sources(permit, Vec::new());
        }
        match self.turns.ask(data, from, clock::now()) {
            Advice::Wait => ToFetcher::Later,
            Advice::FromHere => ToFetcher::Sources(permit, Vec::new()),
            Advice::From(nodes) => ToFetcher::Sources(permit, nodes),
        }
    }

    /// Answers a node that asks for a permit.
    pub(super) async fn permit(&self, from: NodeId, task: TaskId, data: FileHash) -> ToFetcher {
        let (job, task, which) = (task.job, Some(task), Which::Data(data));
        match self
            .inbox
            .ask(|reply| Request::FilesOf { job, task, which, from, reply })
            .await
            .flatten()
        {
            Some(manifest) => ToFetcher::Permit(self.key.sign(Permit { manifest, node: from })),
            None => refused(),
        }
    }

    /// Serves a node that has a permit.
    pub(super) async fn serve_permitted(
        &self,
        from: NodeId,
        permit: &Signed<Permit>,
        ends: &mut Ends,
    ) -> Result<(), StreamError> {
        match permitted(&self.store, from, permit).await {
            Some(bytes) => self.send((permit.value().manifest, bytes), ends).await.map(drop),
            None => ends.1.message(&refused()).await,
        }
    }
}

/// Whether a node says that it has this data.
pub(super) fn reports(mesh: &Snapshot, node: NodeId, data: FileHash) -> bool {
    let reported = mesh.nodes.get(&node).and_then(|node| node.report().data.as_ref());
    reported.is_some_and(|all| all.contains(&data.into()))
}

/// Returns if a transfer does not begin, or becomes too slow. `left` are its missing bytes.
async fn until_slow(mut left: watch::Receiver<u64>) -> Result<(), Elapsed> {
    let mut secs = FIRST_SECS;
    let _ = timeout(Duration::from_secs(secs), left.changed()).await?;
    while *left.borrow() > 0 && left.has_changed().is_ok() {
        let goal = left.borrow().saturating_sub(secs * RATE_MIN);
        drop(timeout(Duration::from_secs(secs), left.wait_for(|left| *left <= goal)).await?);
        secs = LATER_SECS;
    }
    std::future::pending().await
}

/// The manifest that a permit names, if this node may get it.
async fn permitted(
    store: &Store,
    from: NodeId,
    permit: &Signed<Permit>,
) -> Option<std::sync::Arc<[u8]>> {
    let Permit { manifest, node } = *permit.value();
    Principal::Peer(from, Rights::NONE).check(Action::FetchFiles { needed_by: &[node] }).ok()?;
    store.of_node(permit.signer()).await.ok()?.manifest(manifest).await.ok()?
}

fn refused() -> ToFetcher {
    ToFetcher::Refused { why: "the data is not here, or not for this node".into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::hash;
    use crate::model::cbor;
    use crate::model::files::Manifest;
    use crate::model::signed::Key;
    use crate::wire::stream::{pipe, split};

    #[tokio::test]
    async fn a_permit_counts_only_for_its_node_and_for_what_its_signer_has_sent() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path().into(), None).unwrap();
        let [home, node, thief] = [1, 2, 3].map(|seed| Key::from_seed(&[seed; 32]));
        let serve = store.serve(cbor::encode(&Manifest::default()).into(), Default::default());
        let (manifest, (near, far)) = (hash(&serve.bytes), pipe());
        let mut fetch = Fetch::new(store.of_node(home.id()).await.unwrap(), manifest);
        let (mut near, mut far) = (split(near), split(far));
        tokio::join!(fetch.run(&mut near), serve.next(&mut far)).0.unwrap();
        for (signer, named, from, gets) in [
            (&home, &node, &node, true),
            (&home, &node, &thief, false),
            (&thief, &thief, &thief, false),
        ] {
            let permit = signer.sign(Permit { manifest, node: named.id() });
            assert_eq!(permitted(&store, from.id(), &permit).await.is_some(), gets);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_becomes_slow_is_given_up() {
        for (last, is_slow) in [(1 << 30, true), (0, false)] {
            let left = watch::Sender::new(0);
            let slow = tokio::spawn(timeout(Duration::from_hours(1), until_slow(left.subscribe())));
            for bytes in [3 << 30, 2 << 30, last] {
                left.send_replace(bytes);
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            assert_eq!(slow.await.unwrap().is_ok(), is_slow);
        }
    }
}
