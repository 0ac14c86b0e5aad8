//! Says when a project should be scanned again.
//!
//! An event only starts a scan, and a timer starts one, too. So a lost event, a network file system
//! or the limit of inotify costs only time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use notify::event::ModifyKind;
use notify::{ErrorKind, Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher as _};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::model::time::Duration;

/// A scan begins after so much time without an event: an editor saves in several steps.
const QUIET: Duration = Duration::from_millis(40);

/// How long a project that is never quiet waits for a scan.
const BUSY_MAX: Duration = Duration::from_secs(1);

/// The time between two scans is so many times the time of one, within these bounds.
const WITH_EVENTS: (u32, Duration) = (300, Duration::from_secs(5));
const WITHOUT_EVENTS: (u32, Duration) = (30, Duration::from_millis(500));
const PAUSE_MAX: Duration = Duration::from_mins(2);

/// On macOS, one watch covers a tree at no cost. On Linux it would take a watch for each ignored
/// folder, too.
const WATCHES_TREES: bool = cfg!(target_os = "macos");

pub(super) struct Watcher {
    /// `None` if the system cannot watch the whole project.
    events: Option<RecommendedWatcher>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    changed: Notify,
    watched: Mutex<BTreeSet<PathBuf>>,
    left_out: Mutex<BTreeSet<PathBuf>>,
}

impl Shared {
    fn handle(&self, event: notify::Result<Event>) {
        let mut watched = self.watched.lock();
        let Some(Event { kind, paths, .. }) = event.ok().filter(|it| !it.need_rescan()) else {
            watched.clear();
            return self.changed.notify_one();
        };
        // A scan causes such events itself.
        if kind.is_access() {
            return;
        }
        for path in &paths {
            let is_watched = path.parent().is_some_and(|folder| watched.contains(folder));
            if is_watched && !self.left_out.lock().contains(path) {
                self.changed.notify_one();
            }
            // A new folder with the same path needs a new watch.
            let is_gone =
                matches!(kind, EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(_)));
            if is_gone && watched.contains(path) {
                watched.retain(|folder| !folder.starts_with(path));
            }
        }
    }
}

impl Watcher {
    pub(super) fn new(root: &Path) -> Self {
        let shared = Arc::<Shared>::default();
        let handler = Arc::clone(&shared);
        let mut events = notify::recommended_watcher(move |event| handler.handle(event)).ok();
        events.take_if(|it| WATCHES_TREES && it.watch(root, RecursiveMode::Recursive).is_err());
        Self { events, shared }
    }

    /// Watches these folders, except for some paths in them. Blocks.
    pub(super) fn watch(&mut self, folders: &BTreeSet<PathBuf>, left_out: &BTreeSet<PathBuf>) {
        let Some(events) = &mut self.events else { return };
        self.shared.left_out.lock().clone_from(left_out);
        let before = std::mem::replace(&mut *self.shared.watched.lock(), folders.clone());
        let mut is_full = false;
        for folder in folders.difference(&before) {
            // A file may have appeared there between the scan and the watch.
            self.shared.changed.notify_one();
            if !WATCHES_TREES && let Err(error) = events.watch(folder, RecursiveMode::NonRecursive)
            {
                is_full |= matches!(error.kind, ErrorKind::MaxFilesWatch);
            }
        }
        // The user's other programs need watches, too.
        self.events.take_if(|_| is_full);
    }

    /// Returns when the next scan is due, if the last one has taken so long.
    pub(super) async fn due(&self, scan: Duration) {
        let (factor, least) = if self.events.is_some() { WITH_EVENTS } else { WITHOUT_EVENTS };
        let changed = &self.shared.changed;
        if timeout((scan * factor).clamp(least, PAUSE_MAX), changed.notified()).await.is_ok() {
            let quiet = async { while timeout(QUIET, changed.notified()).await.is_ok() {} };
            let _ = timeout(BUSY_MAX, quiet).await;
        }
    }
}
