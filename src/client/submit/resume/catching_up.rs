//! Waits until this machine knows which of its background jobs have ended. After a start or a
//! sleep, its daemon shows their old state for a moment.

use futures::future::join_all;
use tokio::time::timeout;

use super::Search;
use super::unarrived::FOUND_WITHIN;
use crate::api::client::Presence;
use crate::client::Error;
use crate::client::progress::TRY_AGAIN;
use crate::content::index::IndexedJob;

impl Search<'_> {
    pub(super) async fn catch_up(&self, jobs: &[IndexedJob]) -> Result<(), Error> {
        let detached: Vec<_> = jobs.iter().filter(|job| job.downloader.is_none()).collect();
        let waits = detached.iter().map(|job| timeout(FOUND_WITHIN, self.until_current(&job.id)));
        let what = || "asking whether earlier jobs have ended".into();
        let answers = self.notice().during(what, join_all(waits)).await;

        if let Some(position) = answers.iter().position(Result::is_err) {
            self.user.progress.message(&format!(
                "the job starts with the files that are here; job {} may have newer ones, but \
                 cannot be reached",
                detached[position].id
            ));
        }
        answers.into_iter().flatten().collect()
    }

    async fn until_current(&self, id: &str) -> Result<(), Error> {
        while !self.is_current(id).await? {
            tokio::time::sleep(TRY_AGAIN).await;
        }
        Ok(())
    }

    /// False while the home of a job does not answer, or knows of an end that is unknown here.
    async fn is_current(&self, id: &str) -> Result<bool, Error> {
        let client = self.user.client;
        let Some(job) = self.job(id).await?.filter(|job| !job.state.is_ended()) else {
            return Ok(true);
        };
        let members = client.until_answered(async |client| client.members().await).await?;
        let Some(home) = members.into_iter().find(|node| node.name == job.home) else {
            return Ok(false);
        };

        Ok(match home.state.presence() {
            _ if home.me => true,
            Presence::Gone => true,
            Presence::Away => false,
            Presence::Up => match client.of_home(home.id).job(id).await {
                Ok(job) => !job.state.is_ended(),
                Err(error) => !error.is_temporary(),
            },
        })
    }
}
