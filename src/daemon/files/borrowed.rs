//! Large data that stays in its user's folder. While `gpuvine run` is attached to its job, it sends
//! such data itself, and this daemon only passes that on.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde::de::IgnoredAny;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::model::files::FileHash;
use crate::model::stream::Frame;
use crate::model::time::Duration;
use crate::model::transfer::{ToFetcher, ToSource};
use crate::wire::stream::{Ends, StreamError};

/// How long a node waits for a stream to the user. It then asks again.
const FREE_WITHIN: Duration = Duration::from_secs(10);

/// The data that users lend. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lenders(Arc<Mutex<BTreeMap<FileHash, Weak<Lender>>>>);

/// The streams over which one data set can be got. It lasts while one of them is open.
#[derive(Debug)]
pub(super) struct Lender {
    ask: mpsc::Sender<oneshot::Sender<Ends>>,
    asked: tokio::sync::Mutex<mpsc::Receiver<oneshot::Sender<Ends>>>,
}

impl Lenders {
    pub(crate) fn has(&self, data: FileHash) -> bool {
        self.find(data).is_some()
    }

    pub(super) fn find(&self, data: FileHash) -> Option<Arc<Lender>> {
        self.0.lock().get(&data)?.upgrade()
    }

    /// Keeps a stream to a user until a node needs it, or the user is gone.
    pub(crate) async fn keep(&self, data: FileHash, mut ends: Ends) {
        let lender = {
            let mut all = self.0.lock();
            all.retain(|_, lender| lender.strong_count() > 0);
            all.get(&data).and_then(Weak::upgrade).unwrap_or_else(|| {
                let (ask, asked) = mpsc::channel(1);
                let lender = Arc::new(Lender { ask, asked: asked.into() });
                all.insert(data, Arc::downgrade(&lender));
                lender
            })
        };
        if ends.1.message(&ToSource::Borrowed).await.is_err() {
            return;
        }
        let asked = tokio::select! {
            asked = async { lender.asked.lock().await.recv().await } => asked,
            // The user sends nothing before a request.
            _ = ends.0.next::<IgnoredAny>() => None,
        };
        if let Some(asked) = asked {
            // If the node has given up, the stream is closed and the user opens another one.
            let _ = asked.send(ends);
        }
    }
}

impl Lender {
    /// Waits for a stream to the user.
    pub(super) async fn take(&self) -> Result<Ends, StreamError> {
        let (asked, stream) = oneshot::channel();
        let take = async {
            self.ask.send(asked).await.ok()?;
            stream.await.ok()
        };
        timeout(FREE_WITHIN, take).await.ok().flatten().ok_or(StreamError::Closed)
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
