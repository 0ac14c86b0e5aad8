//! Keeps the acts of admins: in memory, on disk, and in step with other members. Tells the rest of
//! the daemon what follows from them.

mod audit;
mod commands;
mod exchange;
mod spent_tickets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

#[cfg(any(test, fuzzing))]
pub(crate) use self::audit::describe;
pub(crate) use self::commands::Admin;
use super::admission::AdmissionPolicy;
use crate::api::{ApiError, Code};
use crate::auth::{Act, ActError, Acts, Arrivals, Digest, Envelope, Page};
use crate::clock;
use crate::config::Paths;
use crate::daemon::inbox::{Inbox, Request};
use crate::daemon::streams::Streams;
use crate::fs::lane::Lane;
use crate::model::id::{MeshId, NodeId};
use crate::model::signed::Key;
use crate::model::time::Duration;
use crate::spawn;
use crate::store::secret::Secret;
use crate::store::{ActFiles, Peer, StoreError, StoredPage};

/// How long the disk may take to answer.
const DISK_WITHIN: Duration = Duration::from_secs(5);

/// Delay before the next attempt to write to a disk that has failed.
const WRITE_AGAIN: Duration = Duration::from_secs(5);

/// After so many acts that spread slowly, all links are told.
const RECENT_MAX: usize = 1_024;

/// This node, as far as it signs acts.
pub(crate) struct Own {
    pub(crate) mesh: MeshId,
    pub(crate) seed: Secret,
    pub(crate) name: String,
    pub(crate) paths: Paths,
}

/// The acts that this node knows.
pub(crate) struct Administration {
    own: Own,
    pub(crate) policy: Arc<AdmissionPolicy>,
    inbox: Inbox,
    /// Locked only on the threads of `work`: with many acts, a change takes long.
    acts: Mutex<Acts>,
    /// What users who are no admins did on this node, the latest last.
    local: Mutex<VecDeque<Envelope>>,
    /// The digest of `acts`.
    digest: watch::Sender<Digest>,
    /// The earlier digests since which only acts were added that can spread slowly.
    recent: Mutex<VecDeque<Digest>>,
    /// For each node with a link, the last digest that it has announced.
    announced: Mutex<BTreeMap<NodeId, watch::Sender<Digest>>>,
    unwritten: Mutex<Unwritten>,
    files: Mutex<ActFiles>,
    work: Lane,
    disk: Lane,
}

/// What is not on disk yet.
#[derive(Default)]
struct Unwritten {
    pages: VecDeque<Arc<StoredPage>>,
    has_local: bool,
    /// The authors in these pages and on disk. Each is stored once.
    authors: BTreeSet<Digest>,
}

impl std::fmt::Debug for Administration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Administration").finish_non_exhaustive()
    }
}

impl Administration {
    /// Reads the acts from the disk. `policy` enforces them on return.
    pub(crate) fn open(
        own: Own,
        policy: Arc<AdmissionPolicy>,
        inbox: Inbox,
    ) -> Result<Arc<Self>, StoreError> {
        let (files, pages) = ActFiles::open(&own.paths.dir)?;
        let mut stored = Arrivals::new(own.mesh);
        pages.into_iter().for_each(|(arrived, page)| stored.restore(page, arrived));
        let unwritten = Unwritten { authors: stored.authors().collect(), ..Unwritten::default() };
        let mut acts = Acts::new();
        acts.set_expelled(policy.with(|membership| membership.expelled_without_act()));
        // There is no limit to exceed.
        let _ = acts.add(stored, usize::MAX);
        policy.decide(acts.decisions());
        Ok(Arc::new(Self {
            own,
            policy,
            inbox,
            digest: watch::channel(acts.digest()).0,
            acts: Mutex::new(acts),
            local: Mutex::new(files.local()),
            announced: Mutex::default(),
            recent: Mutex::default(),
            unwritten: Mutex::new(unwritten),
            files: Mutex::new(files),
            work: Lane::new(2),
            disk: Lane::new(1),
        }))
    }

    fn key(&self) -> Key {
        Key::from_seed(&self.own.seed)
    }

    /// Starts the work in the background. `peers` are the members from before this node's start.
    pub(crate) fn start(self: &Arc<Self>, streams: &Streams, peers: Vec<(NodeId, Peer)>) {
        spawn::task(Arc::clone(self).run(peers));
        spawn::task(Arc::clone(self).exchange(streams.clone()));
    }

    /// Follows the expulsions of earlier versions, and writes what the disk has refused before.
    async fn run(self: Arc<Self>, peers: Vec<(NodeId, Peer)>) {
        let remember = self.compute(move |this| {
            for report in peers.iter().filter_map(|(_, peer)| peer.report.as_ref()) {
                this.policy.with(|it| it.remember(report.signer(), &report.value().proof));
            }
            this.publish(this.acts.lock(), false);
        });
        let _ = remember.await;
        spawn::task(Arc::clone(&self).revoke_spent_tickets());
        let mut digest = self.digest.subscribe();
        loop {
            let again = self.write().await.err().map(|_| clock::now() + WRITE_AGAIN);
            tokio::select! {
                () = self.policy.new_expulsion() => {
                    let _ = self.compute(Self::follow_expulsions).await;
                }
                _ = digest.changed() => {}
                () = clock::sleep_until(again) => {}
            }
        }
    }

    fn follow_expulsions(&self) {
        let mut acts = self.acts.lock();
        acts.set_expelled(self.policy.with(|membership| membership.expelled_without_act()));
        self.publish(acts, false);
    }

    /// Runs work that may take long. It is finished even if the caller stops waiting.
    async fn compute<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let this = Arc::clone(self);
        let done = self.work.run(move || Ok(work(&this))).await;
        done.map_err(|error| Code::Failed.error(format!("cannot use the acts: {error}")))
    }

    /// Adds acts and enforces them. Returns how many were new. Runs on a thread of `work`.
    fn add(&self, arrivals: Arrivals, room: usize) -> Result<usize, ActError> {
        let mut acts = self.acts.lock();
        let added = acts.add(arrivals, room)?;
        if !added.is_empty() {
            self.unwritten.lock().add(&acts, &added);
            self.publish(acts, self.can_spread_slowly(&added));
        }
        Ok(added.len())
    }

    /// Makes the daemon enforce what the acts say. The lock keeps the decisions in order.
    fn publish(&self, acts: parking_lot::MutexGuard<'_, Acts>, is_slow: bool) {
        self.policy.decide(acts.decisions());
        let digest = acts.digest();
        let (before, mut recent) = (*self.digest.borrow(), self.recent.lock());
        recent.push_front(before);
        recent.truncate(if is_slow { RECENT_MAX } else { 0 });
        drop(recent);
        self.digest.send_if_modified(|known| std::mem::replace(known, digest) != digest);
        drop(acts);
        self.inbox.tell_blocking(Request::Decided);
    }

    /// Waits until all acts are on disk.
    async fn write(self: &Arc<Self>) -> Result<(), ApiError> {
        let this = Arc::clone(self);
        let written = timeout(DISK_WITHIN, self.disk.run(move || this.write_now())).await;
        let Err(error) = written.unwrap_or_else(|elapsed| Err(elapsed.into())) else {
            return Ok(());
        };
        let message = format!("the change applies now but is not on this node's disk: {error}");
        Err(Code::NotStored.error(message).hint("see `gpuvine status`"))
    }

    fn write_now(&self) -> io::Result<()> {
        let mut files = self.files.lock();
        let first = || self.unwritten.lock().pages.front().cloned();
        while let Some(page) = first() {
            files.append(&page)?;
            self.unwritten.lock().pages.pop_front();
        }
        if std::mem::take(&mut self.unwritten.lock().has_local) {
            let local = self.local.lock().clone();
            files.write_local(&local).inspect_err(|_| self.unwritten.lock().has_local = true)?;
        }
        Ok(())
    }
}

impl Unwritten {
    fn add(&mut self, acts: &Acts, added: &[Arc<Act>]) {
        // Damage to the disk loses whole pages.
        for added in added.chunks(1_000) {
            let authors = added.iter().filter_map(|act| acts.author(act));
            let authors = authors.filter(|author| self.authors.insert(author.id));
            let page = Page {
                authors: authors.map(|author| author.credential.clone()).collect(),
                acts: added.iter().map(|act| act.envelope.clone()).collect(),
                next: None,
            };
            let arrived = added.iter().map(|act| act.arrived).max().unwrap_or_default();
            self.pages.push_back(Arc::new((arrived, page)));
        }
    }
}
