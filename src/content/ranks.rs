//! Presents the results of all nodes of a job as those of one folder.
//!
//! [`Joined`] lists the results of each node, and then answers like a single node. So downloads,
//! backups and later jobs need no code for several nodes. `combine.rs` decides which version of a
//! file counts, and `completeness.rs` which checkpoints lack a node's part.

mod combine;
mod completeness;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use serde_bytes::ByteBuf;

use self::combine::{Combined, combine};
pub(crate) use self::combine::{RANK_SUFFIX, is_of_other_rank};
use super::checkpoint::folder_of;
use super::fetch::{FetchError, answer, next_data};
use super::listing::Listing;
use super::{Contents, RankReport, Request, Selection, Serve, hash, opener};
use crate::fs::lane::Lane;
use crate::model::compat::reasons::Omission;
use crate::model::files::Entry;
use crate::model::folder::FromFolder;
pub(crate) use crate::model::pipeline::JobPhase;
use crate::model::stream::{Frame, ProtocolError};
use crate::model::time::Duration;
use crate::model::transfer::{ToFetcher, ToSource};
use crate::wire::stream::{Ends, StreamError, Writer, pipe, split};
use crate::{clock, spawn};

/// A checkpoint of a running job must be the same in two listings that are so far apart.
const STABLE_FOR: Duration = Duration::from_millis(300);

/// Opens a stream to the task with a rank, and asks for its results.
pub(crate) type AskRank<'a> = dyn Fn(usize) -> BoxFuture<'a, Result<Ends, FetchError>> + Sync + 'a;

/// The results of one node.
#[derive(Debug, Default)]
struct Part {
    listing: Listing,
    /// The paths that were being written during the listing, or soon afterwards.
    busy: Vec<ByteBuf>,
    /// When the listing has arrived, in nanoseconds since 1970.
    received: i64,
}

/// One node's version of a path.
#[derive(Clone, Copy)]
struct Version<'a> {
    entry: &'a Entry,
    rank: usize,
    index: u32,
    /// False for the result of an earlier attempt that this node has not touched.
    is_written: bool,
}

/// The results of all nodes, with the streams on which their contents can be asked for.
pub(crate) struct Joined {
    parts: Vec<Part>,
    streams: Vec<Option<Ends>>,
    phase: JobPhase,
    disk: Lane,
}

impl Joined {
    pub(crate) async fn list(
        nodes: usize,
        ask: &AskRank<'_>,
        phase: JobPhase,
    ) -> Result<Self, FetchError> {
        let mut joined = Self::list_once(nodes, ask, phase).await?;
        if phase == JobPhase::Running {
            tokio::time::sleep(STABLE_FOR).await;
            let later = Self::list_once(nodes, ask, phase).await?;
            for (part, later) in joined.parts.iter_mut().zip(later.parts) {
                let changed = later.listing.manifest.changed_since(&part.listing.manifest);
                let files = changed.filter(|(_, entry)| entry.kind.content().is_some());
                part.busy.extend(files.map(|(_, entry)| entry.path.clone()).chain(later.busy));
            }
        }
        if phase != JobPhase::Stopped && joined.has_failed_task() {
            joined.phase = JobPhase::Failed;
        }
        Ok(joined)
    }

    async fn list_once(
        nodes: usize,
        ask: &AskRank<'_>,
        phase: JobPhase,
    ) -> Result<Self, FetchError> {
        let disk = Lane::new(1);
        // The first node writes the metadata of a checkpoint last, so that node is listed first.
        let first = Part::list(ask(0), &disk).await?;
        let others = join_all((1..nodes).map(|rank| Part::list(ask(rank), &disk))).await;

        let mut listed = vec![first];
        for (rank, other) in (1..).zip(others) {
            listed.push(match other {
                Ok(other) => other,
                Err(error @ FetchError::Stream(_)) if phase == JobPhase::Succeeded => {
                    return Err(error);
                }
                Err(error) => (Part::missing(rank, &error), None),
            });
        }
        let (parts, streams) = listed.into_iter().unzip();
        Ok(Self { parts, streams, phase, disk })
    }

    /// Why the part of a node is missing, if one is.
    pub(crate) fn missing_part(&self) -> Option<&str> {
        self.parts.iter().find_map(Part::why_missing)
    }

    /// Whether all tasks that have results have ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.reports().all(|report| report.ended.is_some())
    }

    /// Such a task may have left a closed file that is not whole.
    pub(crate) fn has_failed_task(&self) -> bool {
        self.reports().any(|report| report.ended.is_some() && !report.has_succeeded)
    }

    /// False if only nodes of 0.3 have results.
    pub(crate) fn has_reports(&self) -> bool {
        self.reports().next().is_some()
    }

    fn reports(&self) -> impl Iterator<Item = &RankReport> {
        self.parts.iter().flat_map(|part| &part.listing.appendix.rank)
    }

    /// A stream that behaves like one on which a single node was asked for its results.
    pub(crate) fn into_stream(self, selection: Selection) -> Ends {
        let (near, far) = pipe();
        spawn::task(async move {
            if let Err(error) = self.serve(selection, &mut split(far)).await {
                tracing::debug!(%error, "cannot pass on the results of several nodes");
            }
        });
        split(near)
    }

    /// Answers a request for the results.
    pub(crate) async fn serve(
        self,
        selection: Selection,
        ends: &mut Ends,
    ) -> Result<(), FetchError> {
        let Self { parts, mut streams, phase, disk } = self;
        let prepare = move || {
            let combined = combine(&parts, phase, &selection);
            Ok((Arc::<[u8]>::from(combined.listing.encode()), combined))
        };
        let (bytes, Combined { listing, sources }) = disk.run(prepare).await?;

        let manifest = (!listing.is_empty()).then(|| hash(&bytes));
        ends.1.message(&FromFolder::Found { manifest, left_out: listing.left_out }).await?;
        let open = opener(|_| Err(io::ErrorKind::Unsupported.into()));
        let serve = Serve { bytes, manifest: listing.manifest, open, disk };
        while let Request::Contents(contents) = serve.next(ends).await? {
            match pass_on(&contents, &sources, &mut streams, &mut ends.1).await {
                Err(FetchError::Refused(why)) => {
                    return Ok(ends.1.message(&ToFetcher::Refused { why }).await?);
                }
                passed => passed?,
            }
        }
        Ok(())
    }
}

impl Part {
    async fn list(
        asked: BoxFuture<'_, Result<Ends, FetchError>>,
        disk: &Lane,
    ) -> Result<(Self, Option<Ends>), FetchError> {
        let mut ends = asked.await?;
        let listing = Listing::receive(&mut ends, disk).await?;

        let open = listing.left_out.iter().filter(|(path, why)| {
            Omission::parse(why) == Omission::BeingWritten && folder_of(path).is_some()
        });
        let busy = open.map(|(path, _)| path.clone()).collect();
        Ok((Self { listing, busy, received: now() }, Some(ends)))
    }

    fn missing(rank: usize, error: &FetchError) -> Self {
        let why = format!("the results of node {rank} of the job are missing: {error}");
        let listing = Listing { left_out: vec![(ByteBuf::new(), why)], ..Listing::default() };
        Self { listing, ..Self::default() }
    }

    fn why_missing(&self) -> Option<&str> {
        why_all_is_missing(&self.listing.left_out)
    }
}

/// The reason that is given for the empty path: a task was lost, or its node does not answer.
pub(crate) fn why_all_is_missing(left_out: &[(ByteBuf, String)]) -> Option<&str> {
    let whole = left_out.iter().find(|(path, _)| path.is_empty());
    whole.map(|(_, why)| why.as_str())
}

/// The time that a file would get at this moment, in nanoseconds since 1970.
pub(crate) fn now() -> i64 {
    clock::file_time().0.cast_signed().saturating_mul(1_000_000)
}

/// Gets contents from the nodes that have them, and sends them on. The receiver checks them.
async fn pass_on(
    contents: &Contents,
    sources: &[(usize, u32)],
    streams: &mut [Option<Ends>],
    to: &mut Writer,
) -> Result<(), FetchError> {
    to.message(&ToFetcher::Sending(contents.bytes)).await?;
    let wanted: Vec<_> = contents.entries.iter().map(|index| sources[*index as usize]).collect();
    let mut skip = contents.skip;
    let mut offset = 0;

    for run in wanted.chunk_by(|one, next| one.0 == next.0 && one.1 < next.1) {
        let (reader, writer) = streams[run[0].0].as_mut().ok_or(StreamError::Closed)?;
        let ranges = run.chunk_by(|one, next| one.1 + 1 == next.1);
        let entries = ranges.map(|range| (range[0].1, range.len() as u32)).collect();
        let skip = std::mem::take(&mut skip);
        writer.message(&ToSource::Contents { entries, skip, known: Vec::new() }).await?;

        let end = answer(reader).await?.saturating_add(offset);
        if end > contents.bytes {
            return Err(StreamError::from(ProtocolError("files of another size")).into());
        }
        while offset < end {
            let next = tokio::time::timeout(super::SILENT_MAX, next_data(reader));
            let bytes = next.await.map_err(|_| StreamError::Closed)??;
            let length = bytes.len() as u64;
            to.put(&Frame::<ToFetcher>::Data { output: None, offset, bytes });
            to.send().await?;
            offset += length;
        }
    }
    to.flush();
    Ok(to.send().await?)
}
