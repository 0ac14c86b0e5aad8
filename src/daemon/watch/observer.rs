//! Keeps a [`Board`] up to date while somebody looks at it.
//!
//! Jobs and load are not gossiped. The first request starts to ask each living node, in a task of
//! its own, so that one that hangs delays no other. That stops some time after the last request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::value::RawValue;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::job_feed::{self, FeedCursor, FeedPage, JobFeed};
use super::members_api::{self, MemberError};
use crate::clock;
use crate::core::node::Input;
use crate::core::node::snapshot::Snapshot;
use crate::daemon::board::{Board, HOME_BYTES_MAX, HomeJobs, ListedJob};
use crate::daemon::inbox::{Inbox, Request};
use crate::daemon::links::Links;
use crate::daemon::streams::Streams;
use crate::model::id::NodeId;
use crate::model::order::Order as _;
use crate::model::report::GPUS_MAX;
use crate::model::stream::{GpuFigures, ToExecutor, ToHome};
use crate::model::time::{Duration, Instant};
use crate::spawn;

/// Jobs are followed for so long after the last request, so that a script keeps its cursor.
const JOBS_FOLLOWED_FOR: Duration = Duration::from_mins(5);

/// The load is asked for so long after the last request that shows it, and at this interval.
const LOAD_FOLLOWED_FOR: Duration = Duration::from_secs(10);
const LOAD_EVERY: Duration = Duration::from_secs(2);

/// How long a node may take for an answer that it does not have to wait for.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Least time between two snapshots, and between two answers of a home that has nothing more.
const PAUSE: Duration = Duration::from_millis(150);

/// Time before a home is asked again that has not answered, and one that will not.
const RETRY: Duration = Duration::from_secs(1);
const RETRY_REFUSED: Duration = Duration::from_secs(60);

/// Most followers that wait for their first link, and how long one can delay the next. Hundreds of
/// handshakes at once would keep the daemon from answering the first request for seconds.
const DIALS_MAX: usize = 16;
const DIAL_WITHIN: Duration = Duration::from_secs(1);

/// Most nodes that are followed. Each takes one of the connections that tasks need too.
pub(crate) const FOLLOWED_MAX: usize = 512;

#[derive(Clone, Debug)]
pub(crate) struct Observer {
    streams: Streams,
    inbox: Inbox,
    changes: watch::Receiver<u64>,
    feed: JobFeed,
    mesh: String,
    current: Arc<Mutex<Option<Arc<Watched>>>>,
}

/// A board that is being kept up to date.
#[derive(Debug)]
pub(crate) struct Watched {
    board: Arc<tokio::sync::Mutex<Board>>,
    version: watch::Sender<u64>,
    /// How far the board has the jobs of this node. Locked while changes are added, to keep their
    /// order.
    own_cursor: tokio::sync::Mutex<FeedCursor>,
    looked_at: Mutex<Instant>,
    /// When the load was first and last wanted without a break.
    load_wanted: watch::Sender<Option<(Instant, Instant)>>,
    began: Instant,
}

impl Watched {
    /// Works on the board on a thread of its own: a long list would delay the event loop.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Board) -> T + Send + 'static,
    ) -> Option<T> {
        let mut board = Arc::clone(&self.board).lock_owned().await;
        let version = self.version.clone();
        let done = spawn::blocking(move || {
            let result = work(&mut board);
            version.send_if_modified(|known| std::mem::replace(known, board.version()) != *known);
            result
        });
        done.await.ok()
    }

    /// Tells of each change of the board.
    pub(crate) fn versions(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Waits until all nodes have answered once, but only until the board is `patience` old. With
    /// `with_load`, this also asks the nodes for their load from now on.
    pub(crate) async fn settle(&self, with_load: bool, patience: Duration) {
        let now = clock::now();
        let mut began = self.began;
        if with_load {
            // Locked first, so that no answer to the new questions is taken for an old one.
            let mut board = self.board.lock().await;
            self.load_wanted.send_modify(|wanted| {
                let recent = wanted.filter(|(_, last)| now.since(*last) < LOAD_FOLLOWED_FOR);
                began = recent.map_or(now, |(first, _)| first);
                *wanted = Some((began, now));
            });
            if began == now {
                board.expect_load();
            }
        }
        let mut versions = self.versions();
        let complete = async {
            while !self.board.lock().await.is_complete(with_load) {
                // Cannot fail: the sender is in `self`.
                let _ = versions.changed().await;
            }
        };
        let _ = timeout((began + patience).since(now), complete).await;
    }
}

impl Observer {
    pub(crate) fn new(
        streams: Streams,
        inbox: Inbox,
        changes: watch::Receiver<u64>,
        mesh: String,
    ) -> Self {
        let feed = JobFeed::new(inbox.clone(), changes.clone());
        Self { streams, inbox, changes, feed, mesh, current: Arc::default() }
    }

    /// The changes of this home's jobs.
    pub(crate) fn feed(&self) -> &JobFeed {
        &self.feed
    }

    /// The board, if somebody looks at it already.
    pub(crate) fn current(&self) -> Option<Arc<Watched>> {
        self.current.lock().clone()
    }

    /// The board. `None` if the daemon is stopping.
    pub(crate) async fn look(&self) -> Option<Arc<Watched>> {
        if let Some(watched) = &*self.current.lock() {
            *watched.looked_at.lock() = clock::now();
            return Some(Arc::clone(watched));
        }
        let snapshot = self.inbox.ask(Request::Snapshot).await?;
        let start = || {
            let board = Board::new(self.mesh.clone(), snapshot, clock::wall());
            let watched = Arc::new(Watched {
                version: watch::Sender::new(board.version()),
                board: Arc::new(tokio::sync::Mutex::new(board)),
                own_cursor: tokio::sync::Mutex::default(),
                looked_at: Mutex::new(clock::now()),
                load_wanted: watch::Sender::new(None),
                began: clock::now(),
            });
            spawn::task(self.clone().follow_mesh(Arc::clone(&watched)));
            watched
        };
        Some(Arc::clone(self.current.lock().get_or_insert_with(start)))
    }

    /// Puts the latest changes of this node's jobs on the board, so that an answer has a job that
    /// was just submitted. `None` if the daemon is stopping.
    pub(crate) async fn catch_up(&self, watched: &Arc<Watched>) -> Option<FeedCursor> {
        let me = self.streams.me;
        let feed = self.feed.clone();
        let watched = Arc::clone(watched);
        // In a task of its own: the changes must reach the board also if the caller leaves.
        let update = spawn::task(async move {
            let mut cursor = watched.own_cursor.lock().await;
            let news = feed.changes_after(&mut cursor).await?;
            watched.with(move |board| board.on_jobs(me, news, clock::wall())).await?;
            Some(*cursor)
        });
        update.await.ok()?
    }

    async fn follow_mesh(mut self, watched: Arc<Watched>) {
        let mut followers = BTreeMap::new();
        let dials = Arc::new(Semaphore::new(DIALS_MAX));
        let is_unwatched = |watched: &mut Arc<Watched>| {
            clock::now().since(*watched.looked_at.lock()) >= JOBS_FOLLOWED_FOR
        };
        while self.current.lock().take_if(is_unwatched).is_none() {
            self.changes.mark_unchanged();
            let Some(snapshot) = self.inbox.ask(Request::Snapshot).await else { return };
            let (wanted, others) = followed(&snapshot);
            followers.retain(|follower, _| wanted.contains(follower));
            let decisions = self.streams.executor.members.with(|membership| membership.decisions());
            let update = move |board: &mut Board| {
                board.on_snapshot(snapshot, clock::wall());
                board.on_rules(&decisions.rules, clock::wall());
                for node in others {
                    board.on_jobs_failed(node, "is not asked: the mesh has too many nodes");
                }
            };
            watched.with(update).await;
            for follower in wanted {
                followers.entry(follower).or_insert_with(|| {
                    let (this, watched) = (self.clone(), Arc::clone(&watched));
                    let following = this.follow(watched, follower, Arc::clone(&dials));
                    AbortOnDropHandle::new(spawn::task(following))
                });
            }
            sleep(PAUSE).await;
            let _ = timeout(JOBS_FOLLOWED_FOR / 10, self.changes.changed()).await;
        }
    }

    async fn follow(self, watched: Arc<Watched>, follower: Follower, dials: Arc<Semaphore>) {
        let Follower { node, topic, .. } = follower;
        let mut links = self.streams.links.clone();
        let is_linked = |links: &Links| node == self.streams.me || links.open.contains(&node);
        if !is_linked(&links.borrow()) {
            let _turn = dials.acquire().await;
            self.inbox.input(Input::RequestLink(node)).await;
            let _ = timeout(DIAL_WITHIN, links.wait_for(is_linked)).await;
        }
        match topic {
            Topic::Jobs if node == self.streams.me => {
                while let Some(cursor) = self.catch_up(&watched).await {
                    sleep(PAUSE).await;
                    self.feed.read(cursor).await;
                }
            }
            Topic::Jobs => self.follow_jobs(watched, node).await,
            Topic::Load => self.follow_load(watched, node).await,
        }
    }

    async fn follow_jobs(self, watched: Arc<Watched>, home: NodeId) {
        let mut cursor = FeedCursor::default();
        loop {
            let pause = match self.next_jobs(home, cursor).await {
                Ok((next, news, has_more)) => {
                    cursor = next;
                    watched.with(move |board| board.on_jobs(home, news, clock::wall())).await;
                    if has_more { PAUSE / 10 } else { PAUSE }
                }
                Err(why) => {
                    // With its old cursor, a home that is back would answer only after a change.
                    cursor = FeedCursor::default();
                    watched.with(move |board| board.on_jobs_failed(home, &why.to_string())).await;
                    if why == MemberError::Unreachable { RETRY } else { RETRY_REFUSED }
                }
            };
            sleep(pause).await;
        }
    }

    /// The next changes of a home, the cursor after them, and whether there are more. If the home
    /// starts its list again, this collects all pages: half a list would hide jobs that exist.
    async fn next_jobs(
        &self,
        home: NodeId,
        mut cursor: FeedCursor,
    ) -> Result<(FeedCursor, HomeJobs, bool), MemberError> {
        let mut whole: Option<BTreeMap<_, _>> = None;
        let mut bytes = 0;
        loop {
            let page = self.page(home, cursor).await?;
            let FeedPage { is_first, has_more, jobs, forgotten, .. } = page;
            cursor = page.cursor;
            if is_first {
                whole = Some(BTreeMap::new());
            }
            let Some(all) = &mut whole else {
                return Ok((cursor, HomeJobs { is_whole: false, jobs, forgotten }, has_more));
            };
            // Each page counts for something, so that a member cannot send empty ones forever.
            bytes += jobs.iter().map(|job| job.bytes).sum::<usize>() + 64 * 1024;
            all.extend(jobs.into_iter().map(|job| (job.id, job)));
            forgotten.iter().for_each(|id| _ = all.remove(id));
            if !has_more || bytes > HOME_BYTES_MAX {
                let jobs = std::mem::take(all).into_values().collect();
                let news = HomeJobs { is_whole: true, jobs, forgotten: Vec::new() };
                return Ok((cursor, news, has_more));
            }
        }
    }

    async fn page(
        &self,
        home: NodeId,
        cursor: FeedCursor,
    ) -> Result<FeedPage<Arc<ListedJob>>, MemberError> {
        let waits = cursor != FeedCursor::default();
        let within = ANSWER_WITHIN + if waits { job_feed::WAIT_MAX } else { Duration::ZERO };
        let request = (members_api::JOBS, &cursor);
        let page: FeedPage<Box<RawValue>> =
            members_api::get((&self.streams, &self.inbox), home, request, within).await?;
        let FeedPage { cursor, is_first, has_more, jobs, forgotten } = page;
        if jobs.len() > job_feed::PAGE_MAX {
            return Err(MemberError::Unreadable);
        }
        let parse = move || jobs.iter().filter_map(|json| ListedJob::parse(json.get())).collect();
        let jobs = spawn::blocking(parse).await.map_err(|_| MemberError::Unreadable)?;
        Ok(FeedPage { cursor, is_first, has_more, jobs, forgotten })
    }

    async fn follow_load(self, watched: Arc<Watched>, node: NodeId) {
        let mut wanted = watched.load_wanted.subscribe();
        let is_recent = |wanted: &Option<(Instant, Instant)>| {
            wanted.is_some_and(|(_, last)| clock::now().since(last) < LOAD_FOLLOWED_FOR)
        };
        while wanted.wait_for(is_recent).await.is_ok() {
            let load = timeout(ANSWER_WITHIN, self.load(node)).await.ok().flatten();
            watched.with(move |board| board.on_load(node, load, clock::wall())).await;
            sleep(LOAD_EVERY).await;
        }
    }

    async fn load(&self, node: NodeId) -> Option<Vec<GpuFigures>> {
        if node != self.streams.me {
            self.inbox.input(Input::RequestLink(node)).await;
        }
        match self.streams.ask_node(node, &ToExecutor::Figures).await {
            Ok(ToHome::Figures(load)) => Some(load.into_iter().take(GPUS_MAX).collect()),
            _ => None,
        }
    }
}

/// One task that asks one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Follower {
    node: NodeId,
    /// A node that was restarted gets new followers: the old ones may wait on a dead connection.
    incarnation: u64,
    topic: Topic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Jobs,
    Load,
}

/// The followers for a mesh, and the living nodes that are too many to follow.
fn followed(snapshot: &Snapshot) -> (BTreeSet<Follower>, Vec<NodeId>) {
    let mut nodes = snapshot.in_join_order();
    nodes.retain(|node| node.state.is_alive());
    nodes.order_by_key(|node| node.report().node != snapshot.me);
    let others = nodes.split_off(nodes.len().min(FOLLOWED_MAX));
    let followers = nodes.into_iter().flat_map(|node| {
        let report = node.report();
        let topics = [Some(Topic::Jobs), (!node.gpus().is_empty()).then_some(Topic::Load)];
        let incarnation = report.incarnation.0;
        let follower = move |topic| Follower { node: report.node, incarnation, topic };
        topics.into_iter().flatten().map(follower)
    });
    (followers.collect(), others.into_iter().map(|node| node.report().node).collect())
}
