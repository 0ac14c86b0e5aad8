//! Brings the results of the elements of an array that have ended.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, Write as _};

use serde::{Deserialize, Serialize};

use super::report::shorten;
use super::{Download, Origin, Received, confirm};
use crate::api::client::{Client, RESTARTS_WITHIN};
use crate::api::disk::{Delivered, DiskQuery, DiskTask};
use crate::api::{Code, JobStatus, JobView};
use crate::client::Error;
use crate::client::progress::Notice;
use crate::client::task_files::TaskFiles;
use crate::clock;
use crate::content::Receipt;
use crate::model::array::{Array, PLACES_MAX};
use crate::model::order::Order as _;
use crate::results::account::Account;

/// What has arrived. The journal keeps this for the next try.
#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The elements and the batches that are done.
    done: BTreeSet<String>,
    files: usize,
    bytes: u64,
    notes: Vec<String>,
    is_partial: bool,
    /// The batches of which something was left out. Their nodes have to keep them.
    #[serde(default)]
    partial: BTreeSet<String>,
    /// Whether the home has forgotten where some elements have run.
    #[serde(default)]
    has_forgotten: bool,
    #[serde(default)]
    account: Account,
    #[serde(default)]
    places: String,
}

impl Download {
    /// Gets the results in each folder of an array. None replaces those of another one. If one
    /// fails, those of the others arrive first.
    pub(super) async fn elements(
        &self,
        job: &JobView,
        journal: Option<File>,
        home: &Client,
        notice: &mut Notice<'_>,
    ) -> Result<Received, Error> {
        let Some(view) = &job.array else { return Ok(Received::nothing()) };
        let array: Array =
            view.spec.parse().map_err(|_| Error::usage("the array has no indexes"))?;
        let results = &self.results;
        journal.as_ref().map_or(Ok(()), File::lock)?;
        let before =
            journal.as_ref().and_then(|file| serde_json::from_reader(BufReader::new(file)).ok());
        let mut progress: Progress = before.unwrap_or_default();
        // The results of a service are its shared paths, which outlast its old replicas.
        let is_service = job.details.service.is_some();
        let mut failed = BTreeSet::new();
        let mut failure = None;
        // For each batch: its node, and whether all its results are here.
        let mut batches = BTreeMap::new();
        let waiting = view.waiting_indexes.parse::<Array>().ok();
        for index in (0..).map_while(|position| array.indexes.get(position)) {
            let id = format!("{}.{index}", job.id);
            let waits =
                waiting.as_ref().is_some_and(|array| array.indexes.position(index).is_some());
            if progress.done.contains(&id) || waits && !job.state.is_ended() {
                continue;
            }
            let element = home.job(&id).await?;
            let (_, is_here) = batches
                .entry(element.batch.clone())
                .or_insert_with(|| (element.node.clone(), true));
            let was_here = std::mem::take(is_here);
            let asked = clock::now();
            let mut origin = Origin::of(&element);
            // Other elements have worked in the same folder.
            origin.deletes &= view.failed + view.cancelled == 0;
            match (&element.batch, &element.files_removed) {
                _ if failed.contains(&element.node) => continue,
                _ if !element.state.is_ended() && !job.state.is_ended() => continue,
                (None, _) | (_, Some(_)) if is_service => {}
                (None, _)
                    if matches!(element.state, JobStatus::Cancelled | JobStatus::Rejected) => {}
                (None, _) if results.has_project && array.indexes.len() as usize > PLACES_MAX => {
                    progress.has_forgotten = true;
                }
                (None, _) => progress.lacks(&id, "it is not known any more where it ran"),
                (Some(batch), _) if results.has_project && progress.done.contains(batch) => {}
                (_, Some(why)) => progress.lacks(&id, why),
                (Some(batch), _) => {
                    match self.another()?.task(&element, &origin, home, notice).await {
                        Ok(more) => progress.add(batch, more),
                        Err(gone) if gone.error.is(Code::NoFiles) && is_service => {}
                        Err(gone) if gone.error.is(Code::NoFiles) => {
                            progress.lacks(&id, "its node has removed them");
                        }
                        Err(error) => {
                            // Each further try would wait for a node that does not answer.
                            failed.extend(
                                (clock::now().since(asked) >= RESTARTS_WITHIN)
                                    .then_some(element.node),
                            );
                            failure = Some(error);
                            continue;
                        }
                    }
                }
            }
            *is_here = was_here;
            progress.done.extend([id].into_iter().chain(element.batch));
            shorten(&mut progress.notes);
        }
        if progress.has_forgotten && job.state.is_ended() && failure.is_none() {
            failure = Box::pin(progress.add_forgotten(job, self, home)).await.err();
        }
        let received = progress.received();
        self.flush(&received)?;
        if let Some(mut journal) = journal
            && (failure.is_some() || !job.state.is_ended())
        {
            journal.set_len(0)?;
            journal.write_all(&serde_json::to_vec(&progress).map_err(std::io::Error::other)?)?;
        }
        let mut arrived = BTreeMap::<_, Vec<String>>::new();
        for (batch, (node, is_here)) in batches {
            if let Some(batch) = batch.filter(|batch| is_here && !progress.partial.contains(batch))
            {
                arrived.entry(node).or_default().push(batch);
            }
        }
        for (node, ids) in arrived {
            confirm(Some(Delivered { ids, node, ..Delivered::default() }), &received.account, home)
                .await;
        }
        failure.map_or(Ok(received), Err)
    }
}

impl Progress {
    fn received(&self) -> Received {
        Received {
            receipt: Receipt { files: self.files, bytes: self.bytes, ..Receipt::default() },
            account: self.account.clone(),
            notes: self.notes.clone(),
            places: self.places.clone(),
            has_some: true,
            is_all: !self.is_partial,
            lacks_part: false,
        }
    }

    fn add(&mut self, batch: &str, received: Received) {
        let Received { receipt, account, notes, places, is_all, .. } = received;
        self.account.add(account);
        if self.places.is_empty() {
            self.places = places;
        }
        self.files += receipt.files;
        self.bytes = self.bytes.saturating_add(receipt.bytes);
        self.is_partial |= !is_all;
        self.partial.extend((!is_all).then(|| batch.to_owned()));
        // What is missing comes first.
        let at = if is_all { self.notes.len() } else { 0 };
        self.notes.splice(at..at, notes);
    }

    /// Gets the batches that the home has forgotten, by asking all nodes what they have.
    async fn add_forgotten(
        &mut self,
        job: &JobView,
        download: &Download,
        client: &Client,
    ) -> Result<(), Error> {
        let query = DiskQuery { job: Some(job.id.clone()), ..DiskQuery::default() };
        let disks = client.disks(&query).await?;
        for node in &disks.nodes {
            let mut tasks: Vec<_> = node.items.iter().flat_map(|item| &item.tasks).collect();
            tasks.retain(|task| !self.done.contains(&task.task));
            // The last attempt of an element comes first, so that its files get their names.
            tasks.order_by_key(|task| std::cmp::Reverse(&task.ended));

            for DiskTask { task, .. } in tasks {
                let suffix = Origin::of(job).suffix;
                let origin = Origin { id: task.clone(), suffix, ..Origin::default() };
                let files = TaskFiles::kept(client, &node.id, task, None);
                let download = download.another()?;
                let fetched = download.fetch(&files, &origin, None).await?;
                self.add(task, download.report(fetched, &origin, false));
                self.done.insert(task.clone());
            }
        }

        if !disks.silent.is_empty() || client.is_a_server_away().await {
            return Err(Code::NoResults.error("a server that may have more results is off").into());
        }
        Ok(())
    }

    fn lacks(&mut self, element: &str, why: &str) {
        self.is_partial = true;
        self.notes.insert(0, format!("those of {element} are gone: {why}"));
    }
}
