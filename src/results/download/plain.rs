//! Finds the folders of a job without `--out`. Most such jobs write nothing, and an array of them
//! may have a million elements, so this asks the nodes and not the home.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::report::shorten;
use super::{Download, Origin, Received};
use crate::api::client::Client;
use crate::api::disk::DiskKind;
use crate::api::{Code, JobView};
use crate::client::Error;
use crate::client::progress::Notice;
use crate::client::task_files::TaskFiles;
use crate::model::array::Array;
use crate::model::compat::sentences::Sentence;
use crate::results::account::Account;
use crate::results::scope::{Budget, Reason};
use crate::results::wanted::ELEMENTS_MAX;

impl Download {
    pub(super) async fn plain(
        &self,
        job: &JobView,
        home: &Client,
        notice: &mut Notice<'_>,
    ) -> Result<Received, Error> {
        let mut all = Received::nothing();
        for (files, mut origin) in folders_of(job, home).await {
            origin.spent = Budget { bytes: all.receipt.bytes, files: all.receipt.files };
            let download = self.another()?;
            match download.fetch_telling(&files, &origin, "getting the new files", notice).await {
                Ok(fetched) => all.add(download.report(fetched, &origin, job.gang.is_some())),
                Err(error) if is_too_much(&error) => {
                    self.postpone(job);
                    all.account.add(Account::of_all(Reason::TooMuch));
                }
                Err(error) => return Err(not_downloaded(&error)),
            }
        }
        if job.array.is_some() {
            shorten(&mut all.notes);
        }
        Ok(all)
    }
}

impl Origin {
    /// The origins of these batches of an array, as far as its home knows their elements.
    pub(crate) async fn of_batches(
        job: &JobView,
        mut batches: BTreeSet<String>,
        home: &Client,
    ) -> BTreeMap<String, Self> {
        let mut origins = BTreeMap::new();
        let array = job.array.as_ref().and_then(|array| array.spec.parse::<Array>().ok());
        let Some(array) = array else { return origins };
        let count = array.indexes.len().min(ELEMENTS_MAX as u32);
        let elements = Elements { job: &job.id, array, home };

        // The batch of a restarted element may lie inside another one, where skipping misses it.
        for may_skip in [true, false] {
            let mut position = 0;
            while position < count && !batches.is_empty() {
                let Some(element) = elements.at(position).await else { return origins };
                if let Some(batch) = element.batch.as_ref().and_then(|batch| batches.take(batch)) {
                    origins.insert(batch, Self::of(&element));
                }
                position = if may_skip {
                    elements.end_of_batch(&element, position..count).await
                } else {
                    position + 1
                };
            }
        }
        origins
    }
}

/// The elements of an array, as its home knows them.
struct Elements<'a> {
    job: &'a str,
    array: Array,
    home: &'a Client,
}

impl Elements<'_> {
    async fn at(&self, position: u32) -> Option<JobView> {
        let index = self.array.indexes.get(position)?;
        self.home.job(&format!("{}.{index}", self.job)).await.ok()
    }

    /// The position after the batch of `first`, which is the element at the start of the range.
    async fn end_of_batch(&self, first: &JobView, range: Range<u32>) -> u32 {
        end_of_run(range, async |position| {
            self.at(position).await.is_some_and(|element| element.batch == first.batch)
        })
        .await
    }
}

/// The position after the run that begins at the start of a range. The number of questions grows
/// with the logarithm of the run's length.
async fn end_of_run(range: Range<u32>, belongs: impl AsyncFn(u32) -> bool) -> u32 {
    let Range { start: mut last, mut end } = range;
    let mut step = 1;
    while end - last > 1 {
        let asked = last + step.min((end - last) / 2);
        if belongs(asked).await {
            (last, step) = (asked, step.saturating_mul(2));
        } else {
            end = asked;
        }
    }
    end
}

/// The folders in which an ended job may have left files.
async fn folders_of<'a>(job: &JobView, home: &'a Client) -> Vec<(TaskFiles<'a>, Origin)> {
    if job.array.is_none() {
        let folder = || (TaskFiles::new(home, &job.id), Origin::of(job));
        return Vec::from_iter(job.node.is_some().then(folder));
    }

    let mut tasks = Vec::new();
    for (node, item) in home.items_of(&job.id, None).await {
        if matches!(item.kind, DiskKind::Unnamed | DiskKind::Running) {
            tasks.extend(item.tasks.into_iter().map(|task| (node.clone(), task.task)));
        }
    }
    let batches = tasks.iter().map(|(_, task)| task.clone()).collect();
    let mut origins = Origin::of_batches(job, batches, home).await;
    let folders = tasks.iter().map(|(node, task)| {
        let origin = origins.remove(task).unwrap_or_else(|| Origin::of(job));
        // Another element may have failed in the same folder.
        (TaskFiles::kept(home, node, task, None), Origin { deletes: false, ..origin })
    });
    folders.collect()
}

fn is_too_much(error: &Error) -> bool {
    let message = &error.error.message;
    Sentence::of(message) == Some(Sentence::TooLarge) || message.contains("too many files")
}

fn not_downloaded(Error { error, .. }: &Error) -> Error {
    let is_final = Sentence::of(&error.message) == Some(Sentence::FilesRemoved);
    let code = if is_final { Code::NoFiles } else { Code::NoResults };
    code.error(format!("the new files were not downloaded: {}", error.message)).into()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn the_end_of_a_long_batch_is_found_with_few_questions() {
        for (end, questions_max) in [(6, 1), (7, 3), (255, 16), (2_999, 24), (3_000, 24)] {
            let questions = Cell::new(0);
            let belongs = async |position: u32| {
                questions.set(questions.get() + 1);
                position < end
            };
            assert_eq!(end_of_run(5..3_000, belongs).await, end);
            assert!(questions.get() <= questions_max, "{end}: {questions:?}");
        }
    }
}
