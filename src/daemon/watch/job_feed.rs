//! Tells the boards of this node and of others what has changed in the jobs of this home.
//!
//! While somebody asks, each job is kept as it was last listed, with the number of that change. A
//! reader names the last number that it knows. So it gets only the latest state of each changed
//! job, however slow it is, and nothing is kept for any reader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard, watch};
use tokio::time::{sleep, timeout};

use crate::clock;
use crate::daemon::board::{HomeJobs, ListedJob};
use crate::daemon::inbox::{Changes, Inbox, Request};
use crate::model::id::JobId;
use crate::model::time::{Duration, Instant};
use crate::spawn;

/// How long a reader waits for a change. It then asks again, and so notices a node that hangs.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(20);

/// Least time between two questions to the event loop, so that followers cannot slow down jobs.
const PAUSE: Duration = Duration::from_millis(100);

/// Time between two comparisons of all jobs, plus a millisecond for each job. Some reasons to wait
/// depend on other nodes, and change without a change of the job.
const COMPARED_EVERY: Duration = Duration::from_secs(5);

/// The list is dropped when nobody has read it for so long.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Most jobs in one answer.
pub(crate) const PAGE_MAX: usize = 500;

/// Most ids that are collected in [`ChangedJobs`], and most forgotten jobs that are remembered.
const IDS_MAX: usize = 4_096;

/// The jobs that the event loop has changed since they were last listed; `None` for all.
#[derive(Debug, Default)]
pub(crate) struct ChangedJobs(Option<BTreeSet<JobId>>);

impl ChangedJobs {
    pub(crate) fn add(&mut self, job: JobId) {
        self.0.take_if(|ids| ids.insert(job) && ids.len() > IDS_MAX);
    }

    pub(crate) fn take(&mut self) -> Option<BTreeSet<JobId>> {
        self.0.replace(BTreeSet::new())
    }
}

/// What a reader knows. The default is nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FeedCursor {
    /// Names the list. Numbers of another list mean nothing.
    epoch: u64,
    number: u64,
}

/// One answer to a reader.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FeedPage<T> {
    pub(crate) cursor: FeedCursor,
    /// Whether this is the first page of all jobs: the reader's cursor was too old.
    pub(crate) is_first: bool,
    pub(crate) has_more: bool,
    pub(crate) jobs: Vec<T>,
    pub(crate) forgotten: Vec<JobId>,
}

#[derive(Clone, Debug)]
pub(crate) struct JobFeed {
    inbox: Inbox,
    changes: watch::Receiver<u64>,
    list: Arc<Mutex<Option<List>>>,
}

#[derive(Debug, Default)]
struct List {
    latest: FeedCursor,
    /// The number of each job's last change.
    numbers: BTreeMap<JobId, u64>,
    /// By those numbers. A job that the home has forgotten is `None`.
    jobs: BTreeMap<u64, (JobId, Option<Arc<ListedJob>>)>,
    forgotten: usize,
    read_at: Instant,
    refresh_at: Instant,
    compare_at: Instant,
    /// The event loop's count of changes at the last refresh.
    seen: u64,
}

impl JobFeed {
    pub(crate) fn new(inbox: Inbox, changes: watch::Receiver<u64>) -> Self {
        Self { inbox, changes, list: Arc::default() }
    }

    /// Waits for changes after a cursor, at most [`WAIT_MAX`]. `None` if the daemon is stopping.
    pub(crate) async fn read(&self, cursor: FeedCursor) -> Option<FeedPage<Arc<ListedJob>>> {
        let until = clock::now() + WAIT_MAX;
        loop {
            // In a task of its own: if a reader leaves, the changes that were taken from the event
            // loop must still reach the list.
            let (page, seen) = spawn::task(self.clone().page(cursor)).await.ok()??;
            let left = until.since(clock::now());
            if page.cursor != cursor || left.is_zero() {
                return Some(page);
            }
            sleep(PAUSE).await;
            let mut changes = self.changes.clone();
            let changed = async { changes.wait_for(|count| *count != seen).await.is_ok() };
            if timeout(left.min(COMPARED_EVERY), changed).await == Ok(false) {
                return None;
            }
        }
    }

    /// Lets the next reader compare all jobs if there are few, so that their reasons to wait are
    /// current too.
    pub(crate) async fn compare_if_short(&self) {
        let mut list = self.list().await;
        if list.numbers.len() <= PAGE_MAX {
            list.compare_at = list.read_at;
        }
    }

    /// All changes up to this moment after a cursor, which is advanced. `None` if the daemon is
    /// stopping. Do not drop this future: it holds changes that were taken from the event loop.
    pub(super) async fn changes_after(&self, cursor: &mut FeedCursor) -> Option<HomeJobs> {
        let mut list = self.list().await;
        let all = list.compare_at <= list.read_at;
        self.refresh(&mut list, all).await?;
        let page = list.after(*cursor, usize::MAX);
        *cursor = page.cursor;
        Some(HomeJobs { is_whole: page.is_first, jobs: page.jobs, forgotten: page.forgotten })
    }

    async fn page(self, cursor: FeedCursor) -> Option<(FeedPage<Arc<ListedJob>>, u64)> {
        let mut list = self.list().await;
        let all = list.compare_at <= list.read_at;
        if list.refresh_at <= list.read_at && (all || *self.changes.borrow() != list.seen) {
            self.refresh(&mut list, all).await?;
        }
        Some((list.after(cursor, PAGE_MAX), list.seen))
    }

    /// Locks the list for a reader, and begins one if there is none.
    async fn list(&self) -> MappedMutexGuard<'_, List> {
        MutexGuard::map(self.list.lock().await, |kept| {
            let list = kept.get_or_insert_with(|| {
                spawn::task(self.clone().drop_when_unread());
                let latest = FeedCursor { epoch: clock::wall().0, number: 0 };
                List { latest, ..List::default() }
            });
            list.read_at = clock::now();
            list
        })
    }

    /// Takes the changed jobs from the event loop, or all.
    async fn refresh(&self, list: &mut List, all: bool) -> Option<()> {
        let (now, count) = (clock::now(), *self.changes.borrow());
        let changes = self.inbox.ask(|reply| Request::ChangedJobs { all, reply }).await?;
        let Changes { ids, jobs } = changes;
        let listed = move || {
            jobs.iter()
                .map(|(job, secs, origin)| ListedJob::with_origin(job, *secs, *origin))
                .collect()
        };
        let is_whole = ids.is_none();
        list.apply(ids, spawn::blocking(listed).await.ok()?);
        list.seen = count;
        // Listing takes at most a fifth of the time.
        list.refresh_at = clock::now() + PAUSE.max(4 * clock::now().since(now));
        if is_whole {
            let for_size = Duration::from_millis(list.numbers.len() as u64);
            list.compare_at = now + COMPARED_EVERY + for_size;
        }
        Some(())
    }

    async fn drop_when_unread(self) {
        loop {
            sleep(KEPT_FOR).await;
            let mut list = self.list.lock().await;
            list.take_if(|list| clock::now().since(list.read_at) >= KEPT_FOR);
            if list.is_none() {
                return;
            }
        }
    }
}

impl List {
    fn apply(&mut self, ids: Option<BTreeSet<JobId>>, jobs: Vec<Arc<ListedJob>>) {
        let mut gone = ids.unwrap_or_else(|| self.numbers.keys().copied().collect());
        for job in jobs {
            gone.remove(&job.id);
            self.set(job.id, Some(job));
        }
        for id in gone {
            self.set(id, None);
        }
        if self.forgotten > IDS_MAX {
            self.jobs.retain(|_, (_, job)| job.is_some());
            self.numbers.retain(|_, number| self.jobs.contains_key(number));
            self.forgotten = 0;
            // Readers could miss that a job is gone, so all of them start again.
            self.latest.epoch += 1;
        }
    }

    fn set(&mut self, id: JobId, job: Option<Arc<ListedJob>>) {
        let number = self.numbers.get(&id).copied();
        let known = number.and_then(|number| self.jobs.get(&number)?.1.as_ref());
        if known == job.as_ref() {
            return;
        }
        self.forgotten += usize::from(job.is_none());
        number.and_then(|number| self.jobs.remove(&number));
        self.latest.number += 1;
        self.numbers.insert(id, self.latest.number);
        self.jobs.insert(self.latest.number, (id, job));
    }

    fn after(&self, cursor: FeedCursor, most: usize) -> FeedPage<Arc<ListedJob>> {
        let is_first = cursor.epoch != self.latest.epoch || cursor.number > self.latest.number;
        let from = if is_first { 0 } else { cursor.number };
        let mut page = FeedPage {
            cursor: FeedCursor { number: from, ..self.latest },
            is_first,
            has_more: false,
            jobs: Vec::new(),
            forgotten: Vec::new(),
        };
        for (number, (id, job)) in self.jobs.range(from + 1..).take(most) {
            page.cursor.number = *number;
            match job {
                Some(job) => page.jobs.push(Arc::clone(job)),
                None => page.forgotten.push(*id),
            }
        }
        page.has_more = self.jobs.range(page.cursor.number + 1..).next().is_some();
        page
    }
}
