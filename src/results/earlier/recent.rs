//! Finds what the latest jobs without `--out` have left on nodes. Another such job gets those files
//! only if its user agrees, so the question has to name them.

use std::collections::BTreeSet;
use std::path::Path;

use tokio::time::timeout;

use crate::api::client::Client;
use crate::client::progress::TRY_AGAIN;
use crate::clock::Wait;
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
}

impl Recent {
    /// Gives the downloads of ended jobs a moment to finish.
    pub(crate) async fn find(root: &Path, client: &Client) -> Self {
        let index = index_of(root);
        let mut recent = Self::default();
        for job in latest(&index).iter().filter(|job| !job.has_arrived) {
            let is_plain = job.scope() == Scope::Plain;
            let mut is_unarrived = false;
            let wait = async {
                let mut wait = Wait::new("the results of a recent job", TRY_AGAIN / 10);
                while let Some(arrival) = arrival_of_ended(&job.id, &index, client).await {
                    is_unarrived = arrival != Arrival::Ended;
                    if arrival != Arrival::Coming || !is_plain || !recent.unarrived.is_empty() {
                        break;
                    }
                    wait.pause().await;
                }
            };
            let _ = timeout(FINISHED_WITHIN, wait).await;
            recent.ended.extend(is_unarrived.then(|| job.id.clone()));
            recent.unarrived.extend((is_unarrived && is_plain).then(|| job.id.clone()));
        }

        for (position, job) in latest(&index).into_iter().enumerate() {
            for kept in job.account.kept {
                match kept.reason {
                    Reason::TooMuch => recent.too_large.push(kept),
                    Reason::Yours if position == 0 && !job.is_inferred => recent.changed.push(kept),
                    _ => {}
                }
            }
        }
        recent
    }
}

fn latest(index: &ResultIndex) -> Vec<IndexedJob> {
    let mut jobs = index.latest_jobs(JOBS_MAX);
    jobs.retain(|job| !job.is_given_up);
    jobs
}

async fn arrival_of_ended(id: &str, index: &ResultIndex, client: &Client) -> Option<Arrival> {
    let job = client.job(id).await.ok().filter(|job| job.state.is_ended())?;
    let has_run = job.node.is_some() || job.array.is_some();
    (has_run && job.files_removed.is_none()).then(|| Arrival::of(&job, index.job(id).as_ref()))
}
