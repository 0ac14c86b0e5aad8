//! Answers other nodes that ask for the files of a job.

use std::sync::Arc;

use tokio::time::timeout;

use super::{Files, GONE_AFTER};
use crate::clock;
use crate::content;
use crate::daemon::inbox::{Request, Which};
use crate::model::files::FileHash;
use crate::model::id::NodeId;
use crate::model::stream::ProtocolError;
use crate::model::time::Duration;
use crate::model::transfer::{ToFetcher, ToSource};
use crate::wire::stream::{Ends, StreamError};

/// How often a home checks that a node still needs the data that it is getting. The job may be
/// cancelled, or start on another node, which would wait for its turn.
const CHECKED_EVERY: Duration = Duration::from_secs(2);

impl Files {
    /// Serves a node that asks for the files of a job.
    pub(crate) async fn serve(
        &self,
        from: NodeId,
        first: ToSource,
        ends: &mut Ends,
    ) -> Result<(), StreamError> {
        let (job, task, which) = match first {
            ToSource::ForTask(task) => (task.job, Some(task), Which::Sent),
            ToSource::ForJob(job) => (job, None, Which::Sent),
            ToSource::DataForTask(task, data) => (task.job, Some(task), Which::Data(data)),
            ToSource::DataForJob(job, data) => (job, None, Which::Data(data)),
            ToSource::CarriedForTask(task) => (task.job, Some(task), Which::Carried),
            ToSource::CarriedBeforeForTask(task) => (task.job, Some(task), Which::CarriedBefore),
            ToSource::CarriedForJob(job) => (job, None, Which::Carried),
            ToSource::Carry { job, manifest } => return self.take(from, job, manifest, ends).await,
            ToSource::PermitForTask(task, data) => {
                return ends.1.message(&self.permit(from, task, data).await).await;
            }
            ToSource::SourcesForTask(task, data) => {
                return ends.1.message(&self.sources(from, task, data).await).await;
            }
            ToSource::Expect(task, data) => {
                self.expect(from, task, data);
                return Ok(());
            }
            ToSource::Permitted(permit) => return self.serve_permitted(from, &permit, ends).await,
            _ => return Err(ProtocolError("no job").into()),
        };
        let sending = if task.is_none() { self.jobs.send(job) } else { None };
        let allowed = async || {
            self.inbox.ask(|reply| Request::FilesOf { job, task, which, from, reply }).await?
        };
        let files = allowed().await;
        let turn = files.and_then(|hash| self.turns.begin(hash, from));
        let found = match files {
            Some(hash) => {
                if task.is_some() {
                    // This node may have become the home just now. The other one asks again.
                    let arrived = timeout(GONE_AFTER, self.arrived(hash)).await;
                    arrived.map_err(|_| StreamError::Closed)?;
                }
                self.store.manifest(hash).await?.map(|bytes| (hash, bytes))
            }
            None => None,
        };
        let send = async {
            if let Some(found) = found {
                self.send(found, ends).await
            } else if files.is_some_and(|hash| self.lenders.is_suspended(hash)) {
                // The node asks again, and gives up as it does for a laptop that is off.
                Err(StreamError::Closed)
            } else if let Some(hash) = files
                && let Some(lender) = self.lenders.wait_for(hash).await
            {
                self.lenders.unless_suspended((hash, &lender), lender.pass_on(ends)).await
            } else {
                ends.1.message(&not_here(which)).await.map(|()| false)
            }
        };
        let withdrawn = async {
            loop {
                let is_data_of_task = task.is_some() && matches!(which, Which::Data(_));
                clock::sleep_until(is_data_of_task.then(|| clock::now() + CHECKED_EVERY)).await;
                if allowed().await.is_none() {
                    return;
                }
            }
        };
        // The other node keeps what it has got of a dropped transfer.
        let is_done = tokio::select! {
            is_done = send => is_done?,
            () = withdrawn => false,
        };
        if is_done {
            turn.into_iter().for_each(|mut turn| turn.is_done = true);
            sending.inspect(|sending| sending.done(which == Which::Sent));
        }
        Ok(())
    }

    /// Sends what the other end of a stream lacks of these files. Returns whether it has all then.
    pub(super) async fn send(
        &self,
        (hash, bytes): (FileHash, Arc<[u8]>),
        ends: &mut Ends,
    ) -> Result<bool, StreamError> {
        let manifest = self.store.decode(hash, Arc::clone(&bytes)).await?;
        let serve = self.store.serve(bytes, manifest);
        let damaged = loop {
            match serve.next(ends).await? {
                content::Request::Contents(contents) => {
                    if let Err(error) = serve.send(contents, ends).await? {
                        tracing::warn!(%hash, %error, "the files of a job are damaged");
                        break error.index;
                    }
                }
                content::Request::Changed(index) => break index,
                content::Request::Borrowed => return Err(ProtocolError("nothing is lent").into()),
                content::Request::Done => return Ok(true),
                content::Request::Failed(why) => {
                    tracing::debug!(%hash, why, "a node cannot store the files of a job");
                    return Ok(false);
                }
            }
        };
        self.store.check(hash, &serve, damaged).await?;
        Ok(false)
    }
}

fn not_here(which: Which) -> ToFetcher {
    let why = match which {
        // The home has changed: the other holders of a record do not get its data.
        Which::Data(_) => "its data is only on the machine that submitted it: submit it again",
        _ => "the files are not there any more, or not for this node",
    };
    ToFetcher::Refused { why: why.into() }
}
