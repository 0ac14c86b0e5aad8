//! Offers one manifest to the daemon, and decides how its contents travel.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{End, Upload, changed, not_sent};
use crate::api::Code;
use crate::api::client::{Client, ClientError, Delivery};
use crate::client::Error;
use crate::client::progress::{Notice, size};
use crate::client::project::direct::{DirectFiles, History, Snapshot, is_large};
use crate::clock;
use crate::content::{self, Contents, Request, Serve, rate_and_rest};
use crate::model::files::FileHash;
use crate::model::time::Duration;
use crate::spawn;
use crate::wire::stream::{Ends, StreamError, split};

/// When the user first hears how far a transfer is, and the longest time between two such lines.
const TELL_FIRST: Duration = Duration::from_secs(1);
const TELL_MAX: Duration = Duration::from_secs(30);

impl Upload<'_> {
    /// Offers the files of the folder `root` to the daemon, and sends those that it asks for.
    pub(super) async fn offer(
        &self,
        root: &Path,
        mut serve: Serve,
        hash: FileHash,
    ) -> Result<End, Error> {
        let mut delivery = match self.may_lend {
            true => Delivery::CopyIfSmall(serve.manifest.bytes()),
            false => Delivery::Copy,
        };
        let mut ends = self.connect(hash, delivery).await?;
        let history = History::of(root);
        let mut new = Vec::new();
        loop {
            let mut notice = Notice::new(self.progress, self.quiet);
            let what = || "the daemon is checking the files that it has".to_owned();
            match notice.during(what, serve.next(&mut ends)).await {
                Ok(Request::Contents(contents)) => {
                    new = history.new_among(&serve.manifest, &contents.entries);
                    let counted = self.counted(&serve.manifest, &new);
                    if counted.iter().map(|(_, bytes)| bytes).sum::<u64>() > self.max {
                        return Ok(End::TooMuch(new));
                    }
                    for index in &new {
                        let manifest = &serve.manifest;
                        tracing::debug!(path = %manifest.shown(*index), "sending: the content is new");
                    }

                    // A daemon that cannot pass the files on asks for them a second time.
                    if delivery != Delivery::Direct
                        && is_large(contents.bytes)
                        && self.prepare_direct(&mut serve).await
                    {
                        delivery = Delivery::Direct;
                        drop(ends);
                        ends = self.connect(hash, delivery).await?;
                    } else if let Err(end) = self.copy(&serve, contents, &mut ends).await {
                        return Ok(end);
                    }
                }
                Ok(Request::Changed(index)) => {
                    let path = serve.manifest.shown(index);
                    return Ok(End::Again(changed(&format!("`{path}` has changed meanwhile"))));
                }
                Ok(Request::Borrowed) => {
                    let is_direct = delivery == Delivery::Direct;
                    if is_direct && !new.is_empty() {
                        history.save(&serve.manifest);
                    }
                    let client = self.client.clone();
                    let startup = self.startup.cloned().unwrap_or_default();
                    DirectFiles { client, hash, serve, delivery, startup }.send(ends);
                    return Ok(End::Done(if is_direct { Way::Direct(new) } else { Way::Lent }));
                }
                Ok(Request::Done) => return Ok(End::Done(Way::Copied(new))),
                Ok(Request::Failed(why)) => return Err(Code::NotSent.error(why).into()),
                Err(error) => return Ok(lost(&error)),
            }
        }
    }

    async fn connect(&self, hash: FileHash, delivery: Delivery) -> Result<Ends, Error> {
        let offer = async |client: &Client| client.offer_files(hash, delivery).await;
        Ok(split(content::stream(self.client.until_answered(offer).await.map_err(explain)?)))
    }

    /// Returns whether the files can go directly to the job's node. If so, takes their snapshot.
    async fn prepare_direct(&self, serve: &mut Serve) -> bool {
        let choose = |_| Snapshot::choose(&serve.manifest, |path| !self.counts(path));
        let Some(snapshot) = self.startup.and_then(choose) else { return false };
        let open = Arc::clone(&serve.open);
        let Ok(Some(open)) = spawn::blocking(move || snapshot.take(open)).await else {
            return false;
        };
        serve.open = open;
        true
    }

    /// Gives the daemon a copy of these contents.
    async fn copy(&self, serve: &Serve, contents: Contents, ends: &mut Ends) -> Result<(), End> {
        let (bytes, count) = (contents.bytes, AtomicU64::new(0));
        let sent = tokio::select! {
            sent = serve.send_counting(contents, ends, &count) => sent,
            never = self.tell_progress(bytes, &count) => never,
        };
        let read = sent.map_err(|error| lost(&error))?;
        read.map_err(|unreadable| End::Again(changed(&unreadable.to_string())))
    }

    /// Tells the user from time to time how far a transfer of so many bytes is. Never returns.
    async fn tell_progress(&self, all: u64, sent: &AtomicU64) -> ! {
        let (start, mut pause) = (clock::now(), TELL_FIRST);
        loop {
            clock::sleep_until((!self.quiet).then(|| clock::now() + pause)).await;
            let sent = sent.load(Ordering::Relaxed);
            let rest = rate_and_rest(sent, all.saturating_sub(sent), clock::now().since(start));
            self.progress.message(&format!("sending {}: {} done{rest}", size(all), size(sent)));
            pause = TELL_MAX.min(pause * 4);
        }
    }
}

/// How the files get to the nodes. The lists have the entries whose contents are new.
pub(in crate::client) enum Way {
    /// The daemon has a copy.
    Copied(Vec<u32>),
    /// This process sends them. The daemon takes a copy if the job does not start soon.
    Direct(Vec<u32>),
    /// This process sends them until the job has ended.
    Lent,
}

fn lost(error: &StreamError) -> End {
    End::Again(not_sent(&error.to_string()))
}

fn explain(error: ClientError) -> Error {
    match error {
        ClientError::Api(error) if error.is(Code::NoSuchPath) => {
            let told = Code::OldDaemon.error("the daemon is too old to take the files of jobs");
            told.hint("restart it after an update, or use --no-upload").into()
        }
        error => error.into(),
    }
}
