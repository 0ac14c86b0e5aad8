//! Finds the folders of a job without `--out`. Most such jobs write nothing, and an array of them
//! may have a million elements, so this asks the nodes and not the home.

use std::collections::{BTreeMap, BTreeSet};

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
        let array = job.array.as_ref().and_then(|array| array.spec.parse::<Array>().ok());
        let indexes = (0..).map_while(|position| array.as_ref()?.indexes.get(position));
        let mut origins = BTreeMap::new();
        for index in indexes.take(ELEMENTS_MAX) {
            if batches.is_empty() {
                break;
            }
            let Ok(element) = home.job(&format!("{}.{index}", job.id)).await else { break };
            if let Some(batch) = element.batch.as_ref().and_then(|batch| batches.take(batch)) {
                origins.insert(batch, Self::of(&element));
            }
        }
        origins
    }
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
