//! Tells a user which files of an ended job are not here. The account lacks those that no `--out`
//! names, because no download has asked for them, so the nodes are asked.

use std::collections::BTreeSet;

use futures::future::join_all;
use serde_bytes::ByteBuf;
use tokio::time::timeout;

use super::account::Account;
use super::arrival::Arrival;
use super::indexes::{account_of, index_with};
use super::rebuild::account_from_node;
use super::scope::{Reason, Scope};
use super::wanted::has_results;
use crate::api::client::Client;
use crate::api::disk::{DiskItem, DiskKind, DiskTask};
use crate::api::{DeliveryState, JobView};
use crate::client::history::Submission;
use crate::client::progress::Progress;
use crate::client::task_files::TaskFiles;
use crate::model::id::whole_job;
use crate::model::time::Duration;
use crate::runtime::WrittenFiles;

/// How long the nodes may take. They keep the files also if their user is not told.
const NAMED_WITHIN: Duration = Duration::from_secs(3);

/// Most tasks of one job that are asked.
const ASKED_MAX: usize = 8;

/// Names the files that an ended job has left on its nodes, unless its user has them.
pub(crate) async fn tell_left_files(client: &Client, job: &str, progress: &dyn Progress) {
    tell_missing_files(client, job, progress, false).await;
}

/// The same. Unless it `is_brief`, it also says which new files have arrived.
pub(crate) async fn tell_missing_files(
    client: &Client,
    job: &str,
    progress: &dyn Progress,
    is_brief: bool,
) {
    let describe = Box::pin(describe(client, job, progress, is_brief));
    if let Ok(Some(told)) = timeout(NAMED_WITHIN, describe).await {
        progress.message(&told);
    }
}

async fn describe(
    client: &Client,
    job: &str,
    progress: &dyn Progress,
    is_brief: bool,
) -> Option<String> {
    let (_, job) = client.find(job).await.ok()?;
    if !job.state.is_ended() || !job.has_run() {
        return None;
    }
    if job.details.has_lost_unnamed {
        progress.message(
            "files that --out did not name are lost: the job's temporary node has left before \
             they were copied, or no server had room for them",
        );
    }
    let account = account_of(&job.id);
    // Only a rebuilt entry has kept files that `account_of` does not find.
    let is_index_lost = account.is_none()
        && index_with(&job).is_none_or(|(_, indexed)| !indexed.account.kept.is_empty())
        && Submission::read(&job.id).is_some();
    let infers_all = job.details.infers_results;
    if is_index_lost && infers_all && Arrival::of(&job, None) == Arrival::Ended {
        let account = timeout(NAMED_WITHIN / 2, account_from_node(client, &job, Scope::Agreed));
        let account = account.await.unwrap_or_else(|_| Some(Account::of_all(Reason::Code)));
        return account?.kept_line(&job.id);
    }
    let account = account.unwrap_or_default();
    match job.details.new_files.as_deref() {
        // Only the nodes still know what they keep.
        Some(DeliveryState::Arrived(_)) if is_index_lost => {}
        Some(DeliveryState::Arrived(_)) if is_brief => return account.line(&job.id),
        Some(DeliveryState::Arrived(received)) => {
            let received = Some(received.clone()).filter(|text| !text.is_empty());
            received.inspect(|text| progress.message(text));
            return account.kept_line(&job.id);
        }
        Some(DeliveryState::Failed(why) | DeliveryState::Late(why)) => progress.message(why),
        // The state of such a job has named its lost files.
        None if infers_all && job.results.is_some() => {
            return account.kept_line(&job.id);
        }
        None if account != Account::default()
            && (job.details.infers_results || !has_results(&job)) =>
        {
            return account.line(&job.id);
        }
        _ => {}
    }
    let items = items_of(client, &job).await;
    let whole = whole_job(&job.id);
    if job.details.brings_results
        && items.iter().any(|(_, item)| item.kind == DiskKind::Undelivered)
    {
        return Some(format!(
            "its node keeps the files that were not downloaded: gpuvine pull {whole}"
        ));
    }
    written_in(client, whole, &items).await.message()
}

/// What an ended job has written beside its `--out` paths, as seen from the folder of its command.
/// Empty if its nodes do not answer soon.
pub(super) async fn unnamed_paths(client: &Client, job: &JobView) -> Vec<ByteBuf> {
    let ask =
        async { written_in(client, whole_job(&job.id), &items_of(client, job).await).await.paths };
    timeout(NAMED_WITHIN, Box::pin(ask)).await.unwrap_or_default()
}

async fn items_of(client: &Client, job: &JobView) -> Vec<(String, DiskItem)> {
    let only_node = if job.gang.is_none() { job.node.as_deref() } else { None };
    client.items_of(whole_job(&job.id), only_node).await
}

async fn written_in<'a>(
    client: &Client,
    job: &'a str,
    items: &[(String, DiskItem)],
) -> WrittenFiles<'a> {
    let has_out = items.iter().flat_map(|(_, item)| &item.tasks).any(|task| task.wanted.is_some());
    // A node looks for other files when it hears that the results have arrived.
    let may_have_some = |item: &DiskItem| match item.kind {
        DiskKind::Running | DiskKind::Undelivered => !has_out,
        kind => kind == DiskKind::Unnamed,
    };
    let items = items.iter().filter(|(_, item)| may_have_some(item));
    let tasks = items.flat_map(|(node, item)| item.tasks.iter().map(move |task| (node, task)));
    let tasks: Vec<_> = tasks.collect();
    let asked = tasks.iter().take(ASKED_MAX).map(|(node, task)| written_by(client, node, task));
    let paths: BTreeSet<ByteBuf> = join_all(asked).await.into_iter().flatten().flatten().collect();
    let is_sample = tasks.len() > ASKED_MAX || tasks.iter().any(|(_, task)| task.is_batch);
    WrittenFiles { job, paths: Vec::from_iter(paths), is_sample, has_out }
}

/// If each element of the task has a folder of its own, the first one with files stands for all.
async fn written_by(client: &Client, node: &str, task: &DiskTask) -> Option<Vec<ByteBuf>> {
    let files = |element| TaskFiles::kept(client, node, &task.task, element);
    let paths = files(None).written().await?;
    if !task.has_element_folders {
        return Some(paths);
    }
    let index = |path: &ByteBuf| str::from_utf8(path).ok()?.strip_suffix('/')?.parse().ok();
    files(Some(paths.iter().find_map(index)?)).written().await
}
