//! Gets results of tasks for the next attempts of their jobs: when a task has failed, and while it
//! runs if its node may be lost. So checkpoints follow a job without a shared file system.
//!
//! They are stored at the home, and by the nodes that store the job's record.

use std::io;
use std::sync::Arc;

use tokio::time::timeout;

use super::overlays::{Change, GOT_WITHIN, record};
use super::tasks::Tasks;
use crate::api::messages;
use crate::clock;
use crate::content::ranks::JobPhase;
use crate::content::{Fetch, FetchError, Latest, Selection, Store, found};
use crate::daemon::inbox::{Carrying, Inbox, Request};
use crate::daemon::streams::Streams;
use crate::model::backoff::Backoff;
use crate::model::compat::sentences::Sentence;
use crate::model::exit_status::ExitStatus;
use crate::model::files::{FileHash, Manifest, is_in_or_at};
use crate::model::folder::FolderOf;
use crate::model::results::Wanted;
use crate::model::task::{Outcome, TaskId};
use crate::model::time::Duration;
use crate::wire::stream::Ends;

/// When to get results again.
const GET_AGAIN: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

/// Reading all results takes at most one part in so many of the node's time.
const SHARE: u32 = 20;

/// How often the home looks for another node that can store new results, before it records them
/// without. Then they are lost if the home is.
const ALONE_MAX: u32 = 3;

/// How often the last results of a task are asked for. If its node does not give them, the next
/// attempt starts with older ones.
const LAST_TRIES: u32 = 3;

/// The same, with pauses, for a job that has given way: long enough for a reboot of its node.
const PATIENT_TRIES: u32 = 15;

/// Gets the results of a task until it has ended, or this node is not its home any more.
pub(crate) async fn carry(streams: Streams, inbox: Inbox, task: TaskId) {
    let mut alone = 0;
    for tries in 0.. {
        let asked = clock::now();
        match carry_once(
            &streams,
            &inbox,
            task,
            Occasion::Backup { only_here: alone + 1 >= ALONE_MAX },
        )
        .await
        {
            Ok(Round::Over) => return,
            Ok(Round::Done) => alone = 0,
            Ok(Round::OnlyHere) => alone += 1,
            Err(error) => tracing::debug!(%task, %error, "cannot get the results of a task"),
        }
        let pause = GET_AGAIN.wait(tries).max(clock::now().since(asked) * SHARE);
        clock::sleep_until(Some(clock::now() + pause)).await;
    }
}

/// Gets the last results of a task that has ended like this, if its job may start again. To be
/// called before the core hears of the end: if this daemon stops meanwhile, the next one hears of
/// it again.
///
/// If this node cannot store them, the job does not start again, and this returns why. Its user
/// can then resume from the results on the job's nodes.
pub(crate) async fn carry_last(
    streams: &Streams,
    inbox: &Inbox,
    task: TaskId,
    outcome: &Outcome,
) -> Option<FetchError> {
    let now = inbox.ask(|reply| Request::Carrying { task, reply }).await.flatten()?;
    // Of several tasks, another one may have given way, and this one then saves and exits with 0.
    let has_others = now.nodes.len() > 1;
    let outcome =
        if outcome.has_requeue() { outcome } else { now.failure.as_ref().unwrap_or(outcome) };
    let continues = outcome.has_requeue() || now.is_preemptible && has_others;
    let is_fault_of_node = match outcome {
        Outcome::Batch { ended } => ended.last().is_some_and(|it| it.status == ExitStatus::Lost),
        _ => outcome.is_fault_of_node(),
    };
    let may_start_again = now.has_retries || now.restarts_by_itself && is_fault_of_node;
    let is_retried = (outcome.exit_code() != 0 || has_others) && may_start_again;
    if !continues && !is_retried {
        return None;
    }

    let phase = match outcome.exit_code() {
        _ if outcome.has_requeue() => JobPhase::Stopped,
        0 => JobPhase::Succeeded,
        _ => JobPhase::Failed,
    };
    let tries_max = if outcome.has_requeue() { PATIENT_TRIES } else { LAST_TRIES };
    for tries in 0..tries_max {
        let error = carry_once(streams, inbox, task, Occasion::End(phase)).await.err()?;
        tracing::warn!(%task, %error, "cannot get the last results of a task");
        let is_too_large = matches!(&error, FetchError::Refused(why) if is_too_large(why));
        if is_too_large || matches!(error, FetchError::Disk(_)) && tries + 1 >= LAST_TRIES {
            // Its user could not resume from a node that has failed, so a backup is better.
            if is_fault_of_node && now.carried.latest.is_some() {
                return None;
            }
            inbox.tell(Request::NotCarried(now.first)).await;
            return Some(error);
        }
        if outcome.has_requeue() {
            clock::sleep_until(Some(clock::now() + GET_AGAIN.wait(tries))).await;
        }
    }
    None
}

fn is_too_large(why: &str) -> bool {
    Sentence::of(why) == Some(Sentence::TooLarge)
}

/// Adds to a failure that the job does not start again.
pub(super) fn without_restart(outcome: &Outcome, error: &FetchError) -> Outcome {
    if outcome.exit_code() == 0 {
        return outcome.clone();
    }
    let error = match error {
        FetchError::Disk(error) => error.to_string(),
        error => error.to_string(),
    };
    Outcome::failed(format!(
        "{}; it was not started again, because its home cannot store its results: {error}",
        messages::outcome(outcome)
    ))
}

/// Whether the results of a task are still wanted for another attempt.
pub(super) async fn is_carried(inbox: &Inbox, task: TaskId) -> bool {
    inbox.ask(|reply| Request::Carrying { task, reply }).await.flatten().is_some()
}

/// What has come of asking for the results of a task.
pub(crate) enum Round {
    /// The task has ended, or this node is not its home any more.
    Over,
    /// The record of the job names the latest ones.
    Done,
    /// No other node could store them.
    OnlyHere,
}

/// Why results are asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// The job is running. A new home starts it with what its record names, so the results are
    /// recorded only if another node stores them too, or if they may be `only_here`.
    Backup { only_here: bool },
    /// One of its tasks has ended.
    End(JobPhase),
}

/// Gets the results of a task and of the other tasks of its attempt, and records them.
pub(crate) async fn carry_once(
    streams: &Streams,
    inbox: &Inbox,
    task: TaskId,
    occasion: Occasion,
) -> Result<Round, FetchError> {
    let only_here = occasion != Occasion::Backup { only_here: false };
    let carrying = inbox.ask(|reply| Request::Carrying { task, reply }).await.flatten();
    let Some(Carrying { first: task, .. }) = carrying else { return Ok(Round::Over) };

    // One after the other, so that older results never follow newer ones.
    let files = &streams.executor.launcher.job_files;
    let _place = files.preparing.part(&format!("results of {task}"), 1).take().await;
    let Some(Some(now)) = inbox.ask(|reply| Request::Carrying { task, reply }).await else {
        return Ok(Round::Over);
    };
    let Some(change) = get(streams, &now, occasion).await? else { return Ok(Round::Done) };
    let Some(is_safe) = record(files, task.job, &change, only_here).await? else {
        return Ok(Round::Over);
    };
    if !is_safe && only_here {
        tracing::warn!(%task, "no other node can store the results of a task");
    }
    Ok(if is_safe { Round::Done } else { Round::OnlyHere })
}

/// Gets the present results of a task. `None` if there are none to record.
async fn get(
    streams: &Streams,
    now: &Carrying,
    occasion: Occasion,
) -> Result<Option<Change>, FetchError> {
    let Carrying { nodes, carried, files, .. } = now;
    let all = &streams.executor.launcher.job_files.store;
    let store = match nodes[..] {
        [node] => all.of_node(node).await?,
        // No node may name a content that another node has sent by itself.
        _ => {
            all.of_results(&nodes.iter().map(ToString::to_string).collect::<String>(), streams.me)
                .await?
        }
    };
    let wanted = Wanted { bytes_max: store.disk_size().await?, ..carried.wanted.clone() };
    let transfer = async {
        let Some(mut ends) = ask(streams, now, &wanted, occasion).await? else { return Ok(None) };
        let (manifest, left_out) = found(&mut ends.0).await?;
        if let Some(manifest) = manifest {
            let mut fetch = Fetch::new(store.clone(), manifest);
            fetch.wants_changes = nodes[..] != [streams.me];
            fetch.run(&mut ends).await?;
        }
        Ok::<_, FetchError>(manifest.map(|manifest| (manifest, left_out)))
    };
    let too_long = |_| io::Error::other("they take too long");
    let Some((hash, left_out)) = timeout(GOT_WITHIN, transfer).await.map_err(too_long)?? else {
        return Ok(None);
    };
    let manifest = check(&store, hash, &wanted).await?;
    let before = all.overlay(carried.latest).await?;
    let sent = all.read(*files).await?.unwrap_or_default();
    let given = store.given_of(hash).await?.unwrap_or_else(|| Arc::clone(&sent));
    // With a backup, the next attempt does not wait for the nodes that have lent it files.
    let is_first = before.results.entries.is_empty() && matches!(occasion, Occasion::Backup { .. });
    let mut lent = given.entries.iter().filter(|entry| sent.find(&entry.path).is_none());
    if is_first && lent.any(|entry| left_out.iter().any(|(path, _)| is_in_or_at(&entry.path, path)))
    {
        return Ok(None);
    }

    let results =
        Latest { manifest: &manifest, left_out: &left_out }.merge(&before.results, &given);
    Ok(Some(Change::Results { manifest: hash, task: now.first, results, edits: before.edits }))
}

/// Asks for the results. `None` if they are not needed, or if the end of another task brings them.
async fn ask(
    streams: &Streams,
    Carrying { first, nodes, secret, .. }: &Carrying,
    wanted: &Wanted,
    occasion: Occasion,
) -> Result<Option<Ends>, FetchError> {
    let first = FolderOf { task: *first, secret: *secret, element: None };
    let tasks = Tasks { streams, first, nodes };
    if nodes.len() == 1 {
        return tasks.ask(0, wanted).await.map(Some);
    }

    let phase = match occasion {
        Occasion::Backup { .. } => JobPhase::Running,
        Occasion::End(phase) => phase,
    };
    let joined = tasks.join(wanted, phase).await?;
    let is_due = match phase {
        JobPhase::Running => true,
        JobPhase::Stopped | JobPhase::Failed => joined.has_ended(),
        JobPhase::Succeeded => joined.has_ended() && joined.has_failed_task(),
    };
    // After a failure, a missing node is usually its cause, and will not come back soon.
    if let Some(why) = joined.missing_part()
        && phase != JobPhase::Failed
    {
        return Err(FetchError::Refused(why.to_owned()));
    }
    let selection = Selection::new(&wanted.patterns).map_err(io::Error::other)?;
    Ok(is_due.then(|| joined.into_stream(selection)))
}

/// Refuses what is not a result. The next node would run code that this one has sent.
async fn check(
    store: &Store,
    manifest: FileHash,
    wanted: &Wanted,
) -> Result<Arc<Manifest>, FetchError> {
    let selection = Selection::new(&wanted.patterns).map_err(io::Error::other)?;
    let manifest = store.read(manifest).await?;
    let manifest = manifest.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
    selection.check(&manifest)?;
    Ok(manifest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::cbor;
    use crate::model::files::{Entry, Kind};

    #[tokio::test]
    async fn a_node_can_send_only_results() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path().to_owned(), None).unwrap();
        let wanted = Wanted { patterns: vec!["runs".into()], ..Wanted::default() };
        for (path, is_result) in [("runs", true), ("train.py", false)] {
            let kind = Kind::Link(b"x".to_vec().into());
            let manifest = Manifest::from(vec![Entry::new(path, kind)]);
            let bytes = cbor::encode(&manifest);
            let hash = crate::content::hash(&bytes);
            std::fs::write(root.path().join("manifests").join(hash.to_string()), bytes).unwrap();
            assert_eq!(check(&store, hash, &wanted).await.is_ok(), is_result, "{path}");
        }
    }
}
