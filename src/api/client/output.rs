//! Reads the output of jobs.

use std::io::ErrorKind;

use futures::TryStreamExt as _;
use tokio_util::codec::FramedRead;

use super::{Attached, Bytes, Client, ClientError, Method, PAUSE, escape, query};
use crate::api::attach::{self, Frame, Frames, Position};
use crate::api::{Code, JobView};
use crate::model::stream::{Latest, Output};

/// Which output of a job is wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Only this one.
    pub only: Option<Output>,
    /// Whether to continue until the job has ended.
    pub follow: bool,
    /// Only the latest part.
    pub latest: Option<Latest>,
    /// An earlier attempt.
    pub attempt: Option<u64>,
    /// Where to start. Does not count together with `latest`.
    pub from: Position,
}

impl Client {
    /// A client whose tails are for people: they have only the latest state of each progress bar.
    pub(crate) fn skipping_redraws(&self, skip_redraws: bool) -> Self {
        Self { skip_redraws, ..self.clone() }
    }

    /// Lets [`Self::attach`] skip no attempt of a job. Earlier daemons ignore that.
    pub(crate) fn with_all_attempts(&self, all_attempts: bool) -> Self {
        Self { all_attempts, ..self.clone() }
    }

    /// The parameters that ask for the last lines. Earlier daemons ignore `skip_redraws`.
    pub(super) fn tail_query(&self, lines: u64) -> String {
        format!("&tail={lines}&skip_redraws={}", self.skip_redraws)
    }

    /// Reads the output of a job.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn logs(&self, job: &str, wanted: &Wanted) -> Result<Attached, ClientError> {
        let Wanted { only, follow, latest, attempt, from } = wanted;
        let stream = only.map_or("both", Output::name);
        let query = format!("stream={stream}&follow={follow}&{}", query(*from));
        let mut path = self.jobs_path(&format!("/{}/logs?{query}", escape(job)));
        if let Some(lines) = latest.and_then(|latest| latest.lines) {
            path.push_str(&self.tail_query(lines));
        }
        if let Some(time) = latest.and_then(|latest| latest.since) {
            path.push_str(&format!("&since={time:.3}"));
        }
        if let Some(attempt) = attempt {
            path.push_str(&format!("&attempt={attempt}"));
        }
        self.upgrade(Method::GET, &path, Bytes::new()).await
    }

    /// Learns which elements of an array have output, from the first one on until the array has
    /// ended.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn elements(&self, array: &str) -> Result<Attached, ClientError> {
        let path = self.jobs_path(&format!("/{}/elements", escape(array)));
        self.upgrade(Method::GET, &path, Bytes::new()).await
    }

    /// Reads the output of an element of an array, and of all that the same task has run after it
    /// up to the one with the index `last`. They must have ended.
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn joined_logs(&self, first: &str, last: u32) -> Result<Attached, ClientError> {
        let path = self.jobs_path(&format!("/{}/logs?last={last}", escape(first)));
        self.upgrade(Method::GET, &path, Bytes::new()).await
    }
}

/// Reads the output of a job, wherever its home is. If that is restarted or replaced, a reader that
/// follows the job continues there.
#[derive(Debug)]
pub struct OutputReader {
    client: Client,
    wanted: Wanted,
    job: JobView,
    frames: Option<FramedRead<Attached, Frames>>,
}

impl OutputReader {
    /// Finds the job, and starts to read.
    ///
    /// # Errors
    /// See [`Client::find`].
    pub async fn open(client: &Client, job: &str, wanted: Wanted) -> Result<Self, ClientError> {
        let (home, found) = client.find(job).await?;
        let mut reader = Self { client: client.clone(), wanted, job: found, frames: None };
        match home.logs(&reader.job.id, &reader.wanted).await {
            // Another node has just become its home.
            Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => reader.reopen().await?,
            stream => reader.frames = Some(attach::frames(stream?)),
        }
        Ok(reader)
    }

    /// The job as it was when it was found.
    pub fn job(&self) -> &JobView {
        &self.job
    }

    /// The next piece of output, or [`Frame::Ended`].
    ///
    /// # Errors
    /// If the connection is lost and the job is not followed, or not found any more.
    pub async fn next(&mut self) -> Result<Frame, ClientError> {
        loop {
            let Some(frames) = &mut self.frames else {
                self.reopen().await?;
                continue;
            };
            match frames.try_next().await {
                Ok(Some(frame)) => {
                    if self.wanted.from.advance(&frame) {
                        self.wanted.latest = None;
                    }
                    return Ok(frame);
                }
                // A newer daemon may send what this version cannot read.
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    return Err(ClientError::ConnectionFailed(error.into()));
                }
                _ if self.wanted.follow => {
                    self.frames = None;
                    tokio::time::sleep(PAUSE).await;
                }
                _ => return Err(ClientError::ConnectionFailed("the output is incomplete".into())),
            }
        }
    }

    /// Continues after what was read.
    async fn reopen(&mut self) -> Result<(), ClientError> {
        let (job, wanted) = (&self.job, &self.wanted);
        let open = async |client: &Client| {
            let (home, found) = client.find(&job.id).await?;
            Ok((home.logs(&found.id, wanted).await?, found))
        };
        let (stream, found) = self.client.until_answered(open).await?;
        self.job = found;
        self.frames = Some(attach::frames(stream));
        Ok(())
    }
}
