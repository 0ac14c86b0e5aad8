//! Stores the files of detached jobs: a node that stores the record of a job stores its files, too.

use tokio::time::timeout;

use super::Files;
use crate::clock;
use crate::content::{Fetch, FetchError};
use crate::core::jobs::replicas::HeldFiles;
use crate::core::node::Input;
use crate::daemon::inbox::{Request, Which};
use crate::model::backoff::Backoff;
use crate::model::files::FileHash;
use crate::model::id::{JobId, NodeId};
use crate::model::time::Duration;
use crate::model::transfer::ToSource;
use crate::spawn;
use crate::wire::stream::{Ends, StreamError};

/// When to ask the nodes with the files of a job again.
const TRY_AGAIN: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(15));

/// How often they are asked. After that, the next change of the job's record starts it again.
const TRIES: u32 = 100;

/// How often in a row all nodes refuse before a home gives up. A node refuses, too, until it has
/// heard of a new home. That takes far less than these tries, which last about six seconds.
const REFUSALS_MAX: u32 = 7;

/// The longest time between two requests of the core for the files of one job.
const ASKED_AGAIN_WITHIN: Duration = Duration::from_secs(20);

impl Files {
    /// Gets the files of a job whose record this node stores, unless it has them.
    pub(crate) fn hold(&self, job: JobId, files: HeldFiles) {
        let HeldFiles { manifest, carried, data, nodes } = files;
        self.jobs.keep(job, &[&[manifest], carried.as_slice(), &data].concat());
        self.begin(job, manifest, ToSource::ForJob(job), &nodes);
        if let Some(carried) = carried {
            self.begin(job, carried, ToSource::CarriedForJob(job), &nodes);
        }
    }

    /// Gets the data of a job, unless it is here.
    pub(crate) fn hold_data(&self, job: JobId, files: &HeldFiles) {
        for data in &files.data {
            self.begin(job, *data, ToSource::DataForJob(job, *data), &files.nodes);
        }
    }

    /// Gets the data of the job, too, and tells the core when all is here. If that takes long, the
    /// core asks again.
    pub(crate) async fn hold_as_home(self, job: JobId, files: HeldFiles) {
        let needed = [&[files.manifest], &files.data[..]].concat();
        self.hold_data(job, &files);
        self.hold(job, files);
        if timeout(ASKED_AGAIN_WITHIN, self.jobs.has_all(job, &needed)).await == Ok(true) {
            self.inbox.input(Input::FilesHere(job)).await;
        }
    }

    /// Waits while these files are on their way here. They may be here already for one job, while
    /// another job with the same files waits for a laptop that is closed.
    pub(super) async fn arrived(&self, manifest: FileHash) {
        if self.jobs.is_arriving(manifest)
            && !matches!(self.store.manifest(manifest).await, Ok(Some(_)))
        {
            self.jobs.arrived(manifest).await;
        }
    }

    fn begin(&self, job: JobId, manifest: FileHash, first: ToSource, nodes: &[NodeId]) {
        if self.jobs.begin(job, manifest) {
            let (this, nodes) = (self.clone(), nodes.to_vec());
            spawn::task(async move {
                let is_here = this.get_for_job(job, manifest, &first, &nodes).await;
                this.jobs.end(job, manifest, is_here);
            });
        }
    }

    /// Gives results of a job to one of these nodes, which store its record. Returns whether one
    /// has them then.
    pub(crate) async fn give(&self, job: JobId, manifest: FileHash, nodes: &[NodeId]) -> bool {
        for node in nodes {
            match self.give_to(*node, job, manifest).await {
                Ok(true) => return true,
                Ok(false) => {}
                Err(error) => tracing::debug!(%job, ?node, %error, "cannot give results"),
            }
        }
        false
    }

    async fn give_to(
        &self,
        node: NodeId,
        job: JobId,
        manifest: FileHash,
    ) -> Result<bool, FetchError> {
        let Some(bytes) = self.store.manifest(manifest).await? else { return Ok(false) };
        let mut ends = self.connect(node, &ToSource::Carry { job, manifest }).await?;
        Ok(self.send((manifest, bytes), &mut ends).await?)
    }

    /// Takes results from the home of a job whose record this node stores.
    pub(super) async fn take(
        &self,
        from: NodeId,
        job: JobId,
        manifest: FileHash,
        ends: &mut Ends,
    ) -> Result<(), StreamError> {
        let (task, which) = (None, Which::Sent);
        let files =
            self.inbox.ask(|reply| Request::FilesOf { job, task, which, from, reply }).await;
        if files.flatten().is_none() {
            let why = "the record of the job is not here".to_owned();
            return ends.1.message(&ToSource::Failed { why }).await;
        }
        let store = self.store.of_node(from).await?;
        if let Err(error) = Fetch::new(store, manifest).durable().run(ends).await {
            tracing::debug!(%job, %error, "cannot take the results of a job");
        }
        Ok(())
    }

    /// Gets files from one of these nodes. The home comes first, and learns that they are here.
    async fn get_for_job(
        &self,
        job: JobId,
        manifest: FileHash,
        first: &ToSource,
        nodes: &[NodeId],
    ) -> bool {
        let is_home = nodes.first() == Some(&self.me);
        if is_home && matches!(self.store.manifest(manifest).await, Ok(Some(_))) {
            return true;
        }
        let home = nodes.first().copied().unwrap_or(self.me);
        let Ok(store) = self.store.of_node(home).await else { return false };
        // Many jobs of one user have the same files. They are fetched once.
        let _place = self.preparing.part(&format!("{manifest} of {home}"), 1).take().await;
        // The user may switch the home off as soon as it hears that they are here.
        let mut fetch = Fetch::new(store, manifest).durable();
        let mut refusals = 0;
        for tries in 0..TRIES {
            let mut may_come = false;
            for node in nodes.iter().filter(|node| **node != self.me) {
                fetch.wants_changes = *node == home;
                match self.fetch_from(*node, first.clone(), &mut fetch).await {
                    Ok(()) => return true,
                    Err(error) => {
                        may_come |= !matches!(error, FetchError::Refused(_));
                        tracing::debug!(%job, ?node, %error, "cannot get files");
                    }
                }
            }
            // A job would wait for results that have gone with the disk of its home, or for files
            // that only its `gpuvine run` had.
            refusals = if may_come { 0 } else { refusals + 1 };
            let are_results = matches!(first, ToSource::CarriedForJob(_));
            if is_home && refusals >= if are_results { 1 } else { REFUSALS_MAX } {
                break;
            }
            clock::sleep_until(Some(clock::now() + TRY_AGAIN.wait(tries))).await;
            if !self.jobs.has(job, manifest) {
                return false;
            }
        }
        tracing::warn!(%job, "cannot get the files of a job whose record is stored here");
        false
    }
}
