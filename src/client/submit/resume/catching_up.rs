//! Waits until this machine knows which of its jobs have ended. After a start or a sleep, its
//! daemon shows their old state for a moment.

use futures::future::join_all;
use tokio::time::timeout;

use super::Search;
use super::unarrived::has_rebooted;
use crate::api::client::{FOUND_WITHIN, Presence};
use crate::api::{JobStatus, JobView};
use crate::client::Error;
use crate::client::progress::TRY_AGAIN;
use crate::clock;
use crate::content::index::IndexedJob;
use crate::model::time::Duration;

/// How long a daemon takes after a reboot to learn the end of an attached job from its node.
const END_LEARNED_WITHIN: Duration = Duration::from_secs(2);

impl Search<'_> {
    pub(super) async fn catch_up(&self, jobs: &[IndexedJob]) -> Result<(), Error> {
        let may_be_outdated = |job: &&IndexedJob| job.downloader.is_none() || has_rebooted(job);
        let jobs: Vec<_> = jobs.iter().filter(may_be_outdated).collect();
        let waits = jobs.iter().map(|job| timeout(FOUND_WITHIN, self.until_current(job)));
        let what = || "asking whether earlier jobs have ended".into();
        let answers = self.notice().during(what, join_all(waits)).await;

        let mut unreached = None;
        for (job, answer) in jobs.iter().zip(answers) {
            match answer {
                Ok(answer) => answer?,
                Err(_) if has_rebooted(job) => {
                    self.do_without(&job.id, "its end is not known yet")?;
                }
                Err(_) => unreached = unreached.or(Some(&job.id)),
            }
        }
        if let Some(id) = unreached {
            self.user.progress.message(&format!(
                "the job starts with the files that are here; job {id} may have newer ones, but \
                 cannot be reached"
            ));
        }
        Ok(())
    }

    async fn until_current(&self, indexed: &IndexedJob) -> Result<(), Error> {
        let asked = clock::now();
        while let Some(job) = self.job(&indexed.id).await?.filter(|job| !job.state.is_ended()) {
            let is_current = if has_rebooted(indexed) {
                let has_waited = clock::now().since(asked) >= END_LEARNED_WITHIN;
                job.state != JobStatus::Running || has_waited && self.is_node_up(&job).await?
            } else {
                self.is_confirmed_by_home(&job).await?
            };
            if is_current {
                break;
            }
            tokio::time::sleep(TRY_AGAIN).await;
        }
        Ok(())
    }

    /// False while the home of an unended job does not answer, or knows of its end.
    async fn is_confirmed_by_home(&self, job: &JobView) -> Result<bool, Error> {
        let client = self.user.client;
        let home =
            client.until_answered(async |client| client.member(|node| node.name == job.home).await);
        let Some(home) = home.await? else { return Ok(false) };

        Ok(match home.state.presence() {
            _ if home.me => true,
            Presence::Gone => true,
            Presence::Away => false,
            Presence::Up => match client.of_home(home.id).job(&job.id).await {
                Ok(job) => !job.state.is_ended(),
                Err(error) => !error.is_temporary(),
            },
        })
    }
}
