//! Sends a large project or data set to the nodes that ask for it, straight from the user's folder,
//! for as long as this command runs. So this machine writes no copy.
//!
//! A job must start with its files as they were at the submission, although its user continues to
//! work. So the code is kept in memory, and the daemon takes a copy after all if the job does not
//! start soon. If another file changes before that, the job is given up and submitted again.

mod history;
mod snapshot;
mod startup;

use std::sync::Arc;

use futures::future::join_all;
use tokio::time::timeout;

pub(super) use self::history::History;
pub(super) use self::snapshot::Snapshot;
pub(crate) use self::startup::Startup;
use crate::api::client::{Client, Delivery};
use crate::clock;
use crate::content::{self, Opened, Request, Serve};
use crate::fs::logs::is_log;
use crate::model::files::FileHash;
use crate::model::time::Duration;
use crate::spawn;
use crate::warnings::warn;
use crate::wire::stream::{Ends, StreamError, split};

/// If the daemon lacks fewer bytes, it gets a copy. That takes only a moment.
const DIRECT_MIN: u64 = 64_000_000;

/// How many nodes can get the files at the same time.
const STREAMS: usize = 4;

/// Time before a stream is opened again. The daemon may be restarting.
const OPEN_AGAIN: Duration = Duration::from_millis(200);

/// Whether so many bytes are too many for a copy.
pub(super) fn is_large(bytes: u64) -> bool {
    bytes >= DIRECT_MIN || test_asks_for("always-direct")
}

/// Whether a file with this name is beside the program. Only debug builds look for it.
fn test_asks_for(name: &str) -> bool {
    cfg!(debug_assertions)
        && std::env::current_exe().is_ok_and(|program| program.with_file_name(name).exists())
}

/// The files of one manifest that this process sends.
pub(super) struct DirectFiles {
    pub(super) client: Client,
    pub(super) hash: FileHash,
    pub(super) serve: Serve,
    pub(super) delivery: Delivery,
    pub(super) startup: Startup,
}

impl DirectFiles {
    /// Begins to answer the daemon's requests. The daemon has agreed on the `first` stream.
    pub(super) fn send(self, first: Ends) {
        let is_direct = self.delivery == Delivery::Direct;
        if is_direct {
            self.startup.begin();
        }
        spawn::task(async move {
            let mut streams = vec![self.keep_open(self.delivery, Some(first))];
            streams.resize_with(STREAMS, || self.keep_open(self.delivery, None));
            let is_copied = async {
                self.startup.is_overdue().await
                    && !test_asks_for("never-copy")
                    && self.keep_open(Delivery::Copy, None).await
            };
            // A node whose stream is dropped asks again, and gets the rest from the daemon's copy.
            tokio::select! {
                _ = join_all(streams) => {}
                true = is_copied, if is_direct => {}
                true = self.startup.has_failed() => {}
            }
        });
    }

    /// Opens one stream after the other, until the daemon takes a copy. Returns whether it has one.
    async fn keep_open(&self, delivery: Delivery, mut first: Option<Ends>) -> bool {
        loop {
            let mut is_borrowed = first.is_some();
            let answered = async {
                let mut ends = match first.take() {
                    Some(ends) => ends,
                    None => split(content::stream(
                        self.client.offer_files(self.hash, delivery).await.ok()?,
                    )),
                };
                self.answer(&mut ends, &mut is_borrowed).await.ok()
            };
            match answered.await {
                Some(is_done) if !is_borrowed => return is_done,
                Some(_) => {}
                None => clock::sleep_until(Some(clock::now() + OPEN_AGAIN)).await,
            }
        }
    }

    /// Answers the requests on one stream, and returns whether the other end has all files then.
    /// `is_borrowed` is set if that end is a node.
    async fn answer(&self, ends: &mut Ends, is_borrowed: &mut bool) -> Result<bool, StreamError> {
        let Self { serve, startup, .. } = self;
        let mut request = serve.next(ends).await?;
        let why = loop {
            match request {
                Request::Borrowed => *is_borrowed = true,
                Request::Contents(contents) => {
                    let count =
                        if *is_borrowed { Arc::clone(&startup.sent) } else { Arc::default() };
                    match serve.send_counting(contents, ends, &count).await {
                        Ok(Ok(())) => {}
                        Ok(Err(unreadable)) => {
                            self.note_changed(unreadable.index);
                            break unreadable.to_string();
                        }
                        Err(lost) => {
                            request = self.reason_for_closing(ends).await.ok_or(lost)?;
                            continue;
                        }
                    }
                }
                Request::Changed(index) => {
                    self.note_changed(index);
                    break format!("`{}` has changed meanwhile", serve.manifest.shown(index));
                }
                Request::Failed(_) if *is_borrowed => return Ok(false),
                Request::Failed(why) => break why,
                Request::Done => return Ok(true),
            }
            request = serve.next(ends).await?;
        };
        if self.delivery == Delivery::Direct {
            startup.fail(why);
        } else {
            let told = format!("the data is not as it was when the job was submitted ({why})");
            warn(&format!("{told}: press Ctrl-C, and run it again"));
        }
        Ok(false)
    }

    fn note_changed(&self, index: u32) {
        let Some(entry) = self.serve.manifest.entries.get(index as usize) else { return };
        self.startup.changed.get_or_init(|| match (self.serve.open)(entry) {
            Ok(Opened::File(file)) if !is_log(&entry.path) => (entry.path.to_vec(), Some(file)),
            _ => (entry.path.to_vec(), None),
        });
    }

    /// The other end does not wait for the remaining files after a fault, but says what it was.
    async fn reason_for_closing(&self, ends: &mut Ends) -> Option<Request> {
        let last = timeout(OPEN_AGAIN, self.serve.next(ends)).await.ok()?.ok()?;
        matches!(last, Request::Changed(_) | Request::Failed(_)).then_some(last)
    }
}
