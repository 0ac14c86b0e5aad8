//! Talks to the node of one task about edits.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use crate::client::Error;
use crate::client::project::editable::{Seen, path_of};
use crate::client::task_files::{TaskFiles, give};
use crate::content::edits::{Returned, version_of};
use crate::content::{FetchError, PrivateFolders, Serve, hash, in_time, opener};
use crate::fs::lane::Lane;
use crate::model::edits::{Applied, EditAnswer, EditRequest, PAGE, ProjectState, Skipped, Version};
use crate::model::files::{ENTRIES_MAX, Manifest, is_path};
use crate::model::stream::ProtocolError;
use crate::wire::stream::{Ends, StreamError};

/// Most pages in a list of results. A node needs far fewer.
const RESULT_PAGES_MAX: usize = 1_000;

/// What this machine knows of the project of a task, or of the one with which a job will start.
#[derive(Default)]
pub(super) struct Task {
    pub(super) state: ProjectState,
    pub(super) common: BTreeMap<ByteBuf, Version>,
    /// The tag of `common`, unless that has to be read again.
    tag: Option<u64>,
    pub(super) seen: Seen,
}

impl Task {
    /// A task that starts with the edits that are `seen`.
    pub(super) fn with_edits(seen: Seen) -> Self {
        Self { seen, ..Self::default() }
    }

    /// Asks the node what has changed there: another `sync` may have run, or another attempt.
    pub(super) async fn refresh(&mut self, files: &TaskFiles<'_>) -> Result<(), Error> {
        let tag = self.tag;
        let describe = async |ends: &mut Ends| {
            ends.1.message(&EditRequest::DescribeProject { tag }).await?;
            let (mut common, mut pages) = (BTreeMap::new(), 0);
            loop {
                match in_time(ends.0.message()).await? {
                    EditAnswer::Common(page)
                        if page.len() <= PAGE && pages * PAGE <= 2 * ENTRIES_MAX =>
                    {
                        pages += 1;
                        common.extend(page.into_iter().filter(|(path, _)| is_path(path)));
                    }
                    EditAnswer::Project(state) if state.places.iter().all(|it| is_path(it)) => {
                        return Ok((state, common));
                    }
                    answer => return Err(refusal(answer)),
                }
            }
        };
        let (state, common) = files.repeat(describe).await?;
        if self.tag.replace(state.tag) != Some(state.tag) {
            self.common = common;
        }
        self.state = state;
        Ok(())
    }

    /// Offers changes of the project in `root`, of which the node takes at most so many bytes.
    pub(super) async fn offer(
        &mut self,
        (root, changes, private): (&Path, Manifest, &PrivateFolders),
        bytes_max: u64,
        files: &TaskFiles<'_>,
    ) -> Result<Applied, Error> {
        changes.check().map_err(|error| Error::usage(error.to_string()))?;
        let root = root.to_owned();
        let serve = Serve {
            bytes: private.encode(&changes).into(),
            manifest: Arc::new(changes),
            open: opener(move |entry| File::open(root.join(path_of(&entry.path)))),
            disk: Lane::new(1),
        };
        let request = EditRequest::ApplyEdits { manifest: hash(&serve.bytes), bytes_max };
        let apply = async |ends: &mut Ends| {
            ends.1.message(&request).await?;
            match in_time(ends.0.message()).await? {
                EditAnswer::Ready => give(&serve, ends).await?,
                answer => return Err(refusal(answer)),
            }
            match in_time(ends.0.message()).await? {
                EditAnswer::Applied(applied) => Ok(applied),
                answer => Err(refusal(answer)),
            }
        };
        let applied = files.repeat(apply).await?;
        self.record(&serve.manifest, &applied);
        Ok(applied)
    }

    /// Changes the common versions as the node has, so that they need not be sent again.
    fn record(&mut self, changes: &Manifest, applied: &Applied) {
        let (before, after) = applied.tags;
        self.tag = (self.tag == Some(before) && applied.skipped.len() < PAGE).then_some(after);
        self.state.edited = applied.edited;
        let open = applied.skipped.iter().filter(|(_, why)| *why != Skipped::NotDeleted);
        let open: BTreeSet<&ByteBuf> = open.map(|(path, _)| path).collect();
        for path in changes.removed.iter().filter(|path| !open.contains(path)) {
            self.common.remove(path);
        }
        for entry in changes.entries.iter().filter(|entry| !open.contains(&entry.path)) {
            self.common.insert(entry.path.clone(), version_of(&entry.kind));
        }
    }
}

/// The results of a task, which this machine may have downloaded.
pub(super) async fn results_of(files: &TaskFiles<'_>) -> Result<Returned, Error> {
    let list = async |ends: &mut Ends| {
        ends.1.message(&EditRequest::ListResults).await?;
        let (mut results, mut pages) = (Returned::default(), 0);
        loop {
            pages += 1;
            match in_time(ends.0.message()).await? {
                EditAnswer::Results(page) if page.is_empty() => return Ok(results),
                EditAnswer::Results(page) if pages <= RESULT_PAGES_MAX => results.add(&page),
                answer => return Err(refusal(answer)),
            }
        }
    };
    files.repeat(list).await
}

fn refusal(answer: EditAnswer) -> FetchError {
    match answer {
        EditAnswer::Refused { why } => FetchError::Refused(why),
        _ => StreamError::from(ProtocolError("another answer")).into(),
    }
}
