//! Asks the nodes of one attempt for its results, as the home of its job.

use std::io;

use crate::content::ranks::{JobPhase, Joined};
use crate::content::{self, FetchError};
use crate::core::jobs::task_of_rank;
use crate::daemon::streams::Streams;
use crate::model::folder::{FolderOf, ToFolder};
use crate::model::id::NodeId;
use crate::model::results::Wanted;
use crate::model::transfer::ToSource;
use crate::wire::stream::{Ends, StreamError, split};

pub(in crate::daemon) struct Tasks<'a> {
    pub(in crate::daemon) streams: &'a Streams,
    /// The task with rank 0.
    pub(in crate::daemon) first: FolderOf,
    /// The nodes of all tasks, by rank.
    pub(in crate::daemon) nodes: &'a [NodeId],
}

impl Tasks<'_> {
    pub(super) async fn ask(&self, rank: usize, wanted: &Wanted) -> Result<Ends, FetchError> {
        let stream = self.streams.open_files(self.nodes[rank]).await.map_err(io::Error::other);
        let mut ends = split(content::stream(stream.map_err(StreamError::from)?));

        let task = task_of_rank(self.first.task, rank as u32);
        ends.1.message(&ToSource::InTask(FolderOf { task, ..self.first })).await?;
        ends.1.message(&ToFolder::Get(wanted.clone())).await?;
        Ok(ends)
    }

    pub(in crate::daemon) async fn join(
        &self,
        wanted: &Wanted,
        phase: JobPhase,
    ) -> Result<Joined, FetchError> {
        Joined::list(self.nodes.len(), &|rank| Box::pin(self.ask(rank, wanted)), phase).await
    }
}
