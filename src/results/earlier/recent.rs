//! Finds what the latest jobs without `--out` have left on nodes. Another such job gets those files
//! only if its user agrees, so the question has to name them.

use std::collections::BTreeSet;
use std::path::Path;

use tokio::time::timeout;

use crate::api::SubmitAfter;
use crate::api::client::Client;
use crate::clock::{TRY_AGAIN, Wait};
use crate::model::id::whole_job;
use crate::model::pipeline::STAGES_MAX;
use crate::results::account::Kept;
use crate::results::arrival::Arrival;
use crate::results::index::{IndexedJob, ResultIndex};
use crate::results::indexes::index_of;
use crate::results::plan::FINISHED_WITHIN;
use crate::results::scope::{Reason, Scope};

/// So many of the latest jobs are looked at.
const JOBS_MAX: usize = 4;

#[derive(Clone, Debug, Default)]
pub(crate) struct Recent {
    /// The files that were too large for their download.
    pub(crate) too_large: Vec<Kept>,
    /// The files of the user that the last job has changed on its node.
    pub(crate) changed: Vec<Kept>,
    /// The ended jobs whose download has not ended.
    pub(crate) unarrived: BTreeSet<String>,
    /// The same, with the jobs that have an `--out`.
    pub(crate) ended: BTreeSet<String>,
    /// The downloads that the new job gets anyway, because it waits for their jobs.
    pub(crate) inherited: BTreeSet<Vec<u8>>,
    /// The jobs that the new job waits for, also through other jobs.
    awaited: BTreeSet<String>,
}

impl Recent {
    /// For a job with this `--after`. The submission reports a job that cannot be found.
    pub(crate) async fn after(after: &[SubmitAfter], root: &Path, client: &Client) -> Self {
        let mut recent = Self::default();
        let mut open = Vec::new();
        for SubmitAfter { job, .. } in after {
            open.extend(client.find(job).await.map(|(_, job)| job));
        }
        while recent.awaited.len() < STAGES_MAX
            && let Some(job) = open.pop()
        {
            if recent.awaited.insert(job.id) {
                for before in job.details.pipeline.iter().flat_map(|pipeline| &pipeline.after) {
                    open.extend(client.job(before).await);
                }
            }
        }
        if !recent.awaited.is_empty() {
            let mut unasked = index_of(root).unasked();
            unasked.retain(|(_, common)| recent.awaited.contains(whole_job(&common.job)));
            recent.inherited = unasked.into_iter().map(|(path, _)| path.into_vec()).collect();
        }
        recent
    }

    /// Adds the files on nodes. Gives the downloads of ended jobs a moment to finish.
    pub(crate) async fn add_kept(&mut self, root: &Path, client: &Client) {
        let index = index_of(root);
        for job in latest(&index).iter().filter(|job| !job.has_arrived) {
            let is_plain = job.scope() == Scope::Plain;
            let mut is_unarrived = false;
            let wait = async {
                let mut wait = Wait::new("the results of a recent job", TRY_AGAIN / 10);
                while let Some(arrival) = arrival_of_ended(&job.id, &index, client).await {
                    is_unarrived = arrival != Arrival::Ended;
                    if arrival != Arrival::Coming || !is_plain || !self.unarrived.is_empty() {
                        break;
                    }
                    wait.pause().await;
                }
            };
            let _ = timeout(FINISHED_WITHIN, wait).await;
            self.ended.extend(is_unarrived.then(|| job.id.clone()));
            if is_unarrived && is_plain && !self.awaited.contains(&job.id) {
                self.unarrived.insert(job.id.clone());
            }
        }

        for (position, job) in latest(&index).into_iter().enumerate() {
            for kept in job.account.kept {
                match kept.reason {
                    Reason::TooMuch if !self.awaited.contains(&job.id) => self.too_large.push(kept),
                    Reason::Yours if position == 0 && !job.is_inferred => self.changed.push(kept),
                    _ => {}
                }
            }
        }
    }
}

fn latest(index: &ResultIndex) -> Vec<IndexedJob> {
    let mut jobs = index.latest_jobs(JOBS_MAX);
    jobs.retain(|job| !job.is_given_up);
    jobs
}

async fn arrival_of_ended(id: &str, index: &ResultIndex, client: &Client) -> Option<Arrival> {
    let job = client.job(id).await.ok().filter(|job| job.state.is_ended())?;
    (job.has_run() && job.files_removed.is_none())
        .then(|| Arrival::of(&job, index.job(id).as_ref()))
}
