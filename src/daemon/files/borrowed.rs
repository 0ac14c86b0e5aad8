//! Large projects and data that stay in their user's folder. While `gpuvine run` is attached to its
//! job, it sends such files itself, and this daemon only passes them on.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde::de::IgnoredAny;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

use crate::clock;
use crate::model::files::FileHash;
use crate::model::stream::Frame;
use crate::model::time::{Duration, Instant};
use crate::model::transfer::{ToFetcher, ToSource};
use crate::wire::stream::{Ends, StreamError};

/// How long a node waits for a stream to the user. It then asks again.
const FREE_WITHIN: Duration = Duration::from_secs(10);

/// How long users may need to offer their files again after a restart of this daemon.
const BACK_WITHIN: Duration = Duration::from_secs(3);

/// How often a transfer checks that the sending command runs, and how long that may take to react.
const PROBE_EVERY: Duration = Duration::from_secs(2);
const REACTS_WITHIN: Duration = Duration::from_secs(4);

/// Most manifests that are remembered as suspended. The entry of a killed command stays.
const SUSPENDED_MAX: usize = 1_024;

/// The files that users lend. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct DirectSenders {
    all: Arc<Mutex<HashMap<FileHash, Weak<DirectSender>>>>,
    /// The manifests whose command has stopped reacting, as after Ctrl-Z.
    suspended: Arc<Mutex<HashSet<FileHash>>>,
    /// Changes whenever a user offers a stream.
    offers: watch::Sender<()>,
    started: Instant,
}

/// The streams over which one manifest can be got. It lasts while one of them is open.
#[derive(Default)]
pub(crate) struct DirectSender {
    /// How to ask for each idle stream. The newest one is used first: an older one may be that of a
    /// command that was suspended.
    idle: Mutex<Vec<oneshot::Sender<oneshot::Sender<Ends>>>>,
    added: Notify,
    /// Changes with each new stream. Unlike `added`, it wakes all that wait.
    opened: watch::Sender<()>,
}

impl std::fmt::Debug for DirectSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DirectSender").finish_non_exhaustive()
    }
}

impl DirectSenders {
    pub(super) fn new() -> Self {
        Self {
            all: Arc::default(),
            suspended: Arc::default(),
            offers: watch::Sender::default(),
            started: clock::now(),
        }
    }

    pub(crate) fn has(&self, data: FileHash) -> bool {
        self.find(data).is_some()
    }

    pub(super) fn find(&self, data: FileHash) -> Option<Arc<DirectSender>> {
        self.all.lock().get(&data)?.upgrade()
    }

    /// Like [`Self::find`], but waits for the users of the daemon before this one.
    pub(crate) async fn wait_for(&self, files: FileHash) -> Option<Arc<DirectSender>> {
        let mut offers = self.offers.subscribe();
        tokio::select! {
            _ = offers.wait_for(|()| self.has(files)) => {}
            () = clock::sleep_until(Some(self.started + BACK_WITHIN)) => {}
        }
        self.find(files)
    }

    /// Whether a job with these files could only wait, and so must not take GPUs.
    pub(crate) fn is_suspended(&self, files: FileHash) -> bool {
        self.suspended.lock().contains(&files)
    }

    /// Notes that a command offers these files, or that the daemon has a copy of them.
    pub(crate) fn resume(&self, files: FileHash) {
        self.suspended.lock().remove(&files);
    }

    /// Runs a transfer from a user, and gives it up if the user's command is suspended. The next
    /// transfer continues where this one has stopped.
    pub(super) async fn unless_suspended<T, E: From<StreamError>>(
        &self,
        (files, sender): (FileHash, &DirectSender),
        transfer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            result = transfer => return result,
            () = sender.until_silent() => {}
        }
        {
            let mut suspended = self.suspended.lock();
            if suspended.len() == SUSPENDED_MAX {
                suspended.clear();
            }
            suspended.insert(files);
        }
        // Another command with the same files opens its streams again at once.
        sender.idle.lock().clear();
        Err(StreamError::Closed.into())
    }

    /// Keeps a stream to a user until a node needs it, or the user is gone.
    pub(crate) async fn keep(&self, data: FileHash, mut ends: Ends) {
        let lender = {
            let mut all = self.all.lock();
            all.retain(|_, lender| lender.strong_count() > 0);
            all.get(&data).and_then(Weak::upgrade).unwrap_or_else(|| {
                let lender = Arc::<DirectSender>::default();
                all.insert(data, Arc::downgrade(&lender));
                lender
            })
        };
        self.resume(data);
        self.offers.send_replace(());
        if ends.1.message(&ToSource::Borrowed).await.is_err() {
            return;
        }
        let asked = tokio::select! {
            asked = lender.add() => asked.ok(),
            // The user sends nothing before a request.
            _ = ends.0.next::<IgnoredAny>() => None,
        };
        if let Some(asked) = asked {
            // If the node has given up, the stream is closed and the user opens another one.
            let _ = asked.send(ends);
        }
    }
}

impl DirectSender {
    fn add(&self) -> oneshot::Receiver<oneshot::Sender<Ends>> {
        let (ask, asked) = oneshot::channel();
        let mut idle = self.idle.lock();
        idle.retain(|ask| !ask.is_closed());
        idle.push(ask);
        self.added.notify_one();
        self.opened.send_replace(());
        asked
    }

    /// A pause in a transfer proves nothing, because either end may wait for its disk. So this
    /// closes an idle stream from time to time, which a running command replaces.
    async fn until_silent(&self) {
        loop {
            clock::sleep_until(Some(clock::now() + PROBE_EVERY)).await;
            let mut opened = self.opened.subscribe();
            let was_open = self.idle.lock().pop().is_some_and(|stream| !stream.is_closed());
            if was_open && timeout(REACTS_WITHIN, opened.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Waits for a stream to the user.
    pub(super) async fn take(&self) -> Result<Ends, StreamError> {
        let take = async {
            loop {
                let Some(ask) = self.idle.lock().pop() else {
                    self.added.notified().await;
                    continue;
                };
                let (asked, stream) = oneshot::channel();
                // If its user is gone, `stream` ends at once.
                let _ = ask.send(asked);
                if let Ok(ends) = stream.await {
                    return ends;
                }
            }
        };
        timeout(FREE_WITHIN, take).await.map_err(|_| StreamError::Closed)
    }

    /// Connects a node to the user. Returns whether the node has all files in the end. The user
    /// closes the stream of a node that is silent for too long.
    pub(super) async fn pass_on(
        &self,
        (from_node, to_node): &mut Ends,
    ) -> Result<bool, StreamError> {
        let (mut from_user, mut to_user) = self.take().await?;
        let requests = async {
            loop {
                let request: ToSource = from_node.message().await?;
                to_user.message(&request).await?;
                if !matches!(request, ToSource::Manifest(_) | ToSource::Contents { .. }) {
                    return Ok(request == ToSource::Done);
                }
            }
        };
        let answers = async {
            loop {
                let frame: Frame<ToFetcher> = from_user.next().await?;
                to_node.put(&frame);
                to_node.send().await?;
            }
        };
        // After the last request, the node waits for nothing.
        tokio::select! {
            biased;
            is_done = requests => is_done,
            lost = answers => lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::stream::{pipe, split};

    #[tokio::test(start_paused = true)]
    async fn the_newest_stream_of_a_user_who_is_there_is_used_first() {
        let (lenders, data) = (DirectSenders::new(), FileHash([1; 32]));
        let mut users = Vec::new();
        for _ in 0..3 {
            let ((near, far), lenders) = (pipe(), lenders.clone());
            tokio::spawn(async move { lenders.keep(data, split(near)).await });
            let mut user = split(far);
            assert_eq!(user.0.message::<ToSource>().await.unwrap(), ToSource::Borrowed);
            users.push(user);
        }
        drop(users.pop());
        // With a paused clock, this returns when the other tasks wait.
        let _ = timeout(FREE_WITHIN, std::future::pending::<()>()).await;
        let lender = lenders.find(data).unwrap();
        for user in users.iter_mut().rev() {
            lender.take().await.unwrap().1.message(&ToSource::Done).await.unwrap();
            let heard = timeout(FREE_WITHIN, user.0.message::<ToSource>()).await;
            assert_eq!(heard.unwrap().unwrap(), ToSource::Done);
        }
        assert!(lender.take().await.is_err());
    }
}
