//! Brings the results of all elements of an array that has ended.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, Write as _};

use serde::{Deserialize, Serialize};

use crate::api::client::Client;
use crate::api::{JobStatus, JobView, Results};
use crate::client::Error;
use crate::client::progress::Notice;
use crate::client::results::{Arriving, Received};
use crate::client::task_files::received;
use crate::content::Receipt;
use crate::model::array::Array;
use crate::model::text::printable;

/// Most notes about single files and elements.
const NOTES_MAX: usize = 3;

/// What has arrived. If a node fails, the journal keeps this for the next try.
#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The elements and the batches that are done.
    done: BTreeSet<String>,
    files: usize,
    bytes: u64,
    notes: Vec<String>,
    is_partial: bool,
}

/// Gets the results in each folder of an array. None replaces those of another one. If a node
/// fails, those of the others arrive first.
pub(crate) async fn receive(
    (job, array): (&JobView, &Array),
    results: &Results,
    journal: Option<File>,
    home: &Client,
    notice: &mut Notice<'_>,
) -> Result<Received, Error> {
    journal.as_ref().map_or(Ok(()), File::lock)?;
    let before = journal.as_ref().and_then(|it| serde_json::from_reader(BufReader::new(it)).ok());
    let mut progress: Progress = before.unwrap_or_default();
    let arriving = || Arriving::new(results.clone());
    let (mut failed, mut failure) = (BTreeSet::new(), None);
    for index in (0..).map_while(|position| array.indexes.get(position)) {
        let id = format!("{}.{index}", job.id);
        if progress.done.contains(&id) {
            continue;
        }
        let element = home.job(&id).await?;
        match (&element.batch, &element.files_removed) {
            _ if failed.contains(&element.node) => continue,
            (None, _) if matches!(element.state, JobStatus::Cancelled | JobStatus::Rejected) => {}
            (None, _) => progress.lacks(&id, "it is not known any more where it ran"),
            (Some(batch), _) if results.has_project && progress.done.contains(batch) => {}
            (_, Some(why)) => progress.lacks(&id, why),
            _ => match arriving()?.receive(&element, home, notice).await {
                Ok(more) => progress.add(more),
                Err(error) => {
                    // Each further try would wait for it.
                    failed.insert(element.node);
                    failure = Some(error);
                    continue;
                }
            },
        }
        progress.done.extend([id].into_iter().chain(element.batch));
        if progress.notes.len() > NOTES_MAX {
            progress.notes.splice(NOTES_MAX.., ["and more".to_owned()]);
        }
    }
    if let (Some(_), Some(mut journal)) = (&failure, journal) {
        arriving()?.sync()?;
        journal.set_len(0)?;
        journal.write_all(&serde_json::to_vec(&progress).map_err(std::io::Error::other)?)?;
    }
    let Progress { files, bytes, notes, is_partial, .. } = progress;
    let receipt = Receipt { files, bytes, ..Receipt::default() };
    let summary = format!("{}: {}", received(&receipt), printable(&results.named.join(", ")));
    failure.map_or(Ok(Received { summary, receipt, notes, is_all: !is_partial }), Err)
}

impl Progress {
    fn add(&mut self, Received { receipt, notes, is_all, .. }: Received) {
        self.files += receipt.files;
        self.bytes = self.bytes.saturating_add(receipt.bytes);
        self.is_partial |= !is_all;
        // What is missing comes first.
        let at = if is_all { self.notes.len() } else { 0 };
        self.notes.splice(at..at, notes);
    }

    fn lacks(&mut self, element: &str, why: &str) {
        self.is_partial = true;
        self.notes.insert(0, format!("those of {element} are gone: {why}"));
    }
}
