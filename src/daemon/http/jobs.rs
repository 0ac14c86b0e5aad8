//! Requests about jobs.

pub(super) mod access;
pub(super) mod cancel;
pub(super) mod changes;
pub(super) mod edits;
pub(super) mod elements;
pub(super) mod folder;
pub(super) mod lasting;
pub(super) mod logs;
pub(super) mod metrics;
pub(super) mod viewer;
pub(super) mod why;

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{ConnectInfo, Path, Query, State};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use self::viewer::{Extent, viewer};
use super::attach::{Pieces, Upgrade, Watch};
use super::submit::accepted::{STORED_WITHIN, accepted};
use super::submit::draft::{carried, check_results, draft};
use super::{Api, Parameters, Peer, User, services, stopping};
use crate::api::json::Json;
use crate::api::{ApiError, Code, JobReason, JobView, SubmitAfter, messages};
use crate::core::jobs::{AFTER_MAX, After, Input};
use crate::core::node::snapshot::JobSnapshot;
use crate::core::policy::{Action, Realm};
use crate::daemon::home::attachment::{Attachment, PIECES_MAX, UserInput};
use crate::daemon::inbox::{CancelOnDrop, Found, Request};
use crate::daemon::views;
use crate::model::command_line::Details;
use crate::model::compat::task::ResultFiles;
use crate::model::id::{JobId, NodeId, split_element};
use crate::model::results::Results;
use crate::model::stream::{Latest, ToExecutor, ToHome};
use crate::model::task::TaskId;
use crate::model::time::Duration;

/// How long a request waits for the end of a job. Clients then ask again, so that they notice a
/// node that is gone.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// How often the record of a job may be replaced while a request waits, because its home changes or
/// is confirmed.
const REPLACED_MAX: usize = 5;

/// How long nodes may take to say which files they removed. A list is not delayed longer for this.
const FILES_WITHIN: Duration = Duration::from_millis(300);

pub(super) async fn list(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(Parameters { all, own, .. }): Query<Parameters>,
) -> Result<Json<Vec<JobView>>, ApiError> {
    let mut jobs = api.ask(|reply| Request::Jobs { all, reply }).await?;
    let user = peer.user_with_account().await;
    if own {
        let user = user.without_admin();
        jobs.retain(|job| api.check(&user, access(job.task.job, &job.owner, job.realm)).is_ok());
    }

    let mut views = with_files(&api, &jobs).await;
    for (job, view) in jobs.iter().zip(&mut views) {
        match api.check(&user, access(job.task.job, &job.owner, job.realm)) {
            Ok(()) => views::add_private(job, view),
            // They name folders, files and hosts of the job's user.
            Err(_) => (view.results, view.notify) = (None, None),
        }
    }
    Ok(Json(views))
}

/// Lists the jobs of this home that the client may use.
pub(super) async fn list_accessible(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Result<Json<Vec<JobView>>, ApiError> {
    let mut jobs = api.ask(|reply| Request::Jobs { all: false, reply }).await?;
    jobs.retain(|job| api.check(&peer.user, access(job.task.job, &job.owner, job.realm)).is_ok());
    let mut views = with_files(&api, &jobs).await;
    jobs.iter().zip(&mut views).for_each(|(job, view)| views::add_private(job, view));
    Ok(Json(views))
}

fn access(job: JobId, owner: &str, realm: Realm) -> Action<'_> {
    Action::AccessJob { job, owner, realm }
}

/// Renders jobs, and says where their results are. Sets `files_removed` for each ended job whose
/// node answers: nodes also remove files while a job's home is away.
async fn with_files(api: &Api, jobs: &[JobSnapshot]) -> Vec<JobView> {
    let mut tasks: BTreeMap<NodeId, Vec<TaskId>> = BTreeMap::new();
    for job in jobs.iter().filter(|job| job.state.is_ended()) {
        if let Some(place) = &job.place {
            tasks.entry(place.node.id).or_default().push(job.task);
        }
    }
    let question = |node| Some(ToExecutor::Files { tasks: tasks.get(&node)?.clone() });
    let mut removed = BTreeMap::new();
    for (_, answer) in api.streams.ask(FILES_WITHIN, question).await {
        if let ToHome::Files { removed: more } = answer {
            removed.extend(more);
        }
    }
    for node in api.administration.policy.all_expelled() {
        let gone = tasks.remove(&node).into_iter().flatten();
        removed.extend(gone.map(|task| (task, "its node was expelled from the mesh".to_owned())));
    }
    let view = |job: &JobSnapshot| JobView {
        files_removed: removed.get(&job.task).cloned(),
        results: api.deliveries.find(job.task.job).map(|delivery| delivery.state),
        notify: job.notify.clone(),
        ..views::job(job)
    };
    jobs.iter().map(view).collect()
}

pub(super) async fn show(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    Query(Parameters { wait, .. }): Query<Parameters>,
) -> Result<Json<JobView>, ApiError> {
    let Found { mut job, mut changes } = find(&api, &peer, job).await?;
    if wait {
        let ended = changes.wait_for(|job| job.state.is_ended());
        if let Ok(ended) = timeout(WAIT_MAX, ended).await {
            // Fails if the daemon is stopping.
            job = ended.map_err(|_| stopping())?.clone();
        }
    }
    let command_line = job.command_line.clone();
    let new_files = api.deliveries.find_new_files(job.task.job).map(Box::new);
    let details = Details { new_files, ..job.details().clone() }.into();
    let view = with_files(&api, &[job]).await.into_iter().next().ok_or_else(stopping)?;
    Ok(Json(JobView { command_line, details, ..view }))
}

/// Finds a job that this user may access, or an element of an array. See [`split_element`].
pub(super) async fn find(api: &Api, peer: &Peer, text: String) -> Result<Found, ApiError> {
    let Some((array, index)) = split_element(&text) else { return find_job(api, peer, text).await };
    // With a whole id, it cannot be the name of a job.
    if array.parse::<JobId>().is_err() {
        match find_job(api, peer, text.clone()).await {
            Err(error) if error.is(Code::NoSuchJob) => {}
            found => return found,
        }
    }
    match find_job(api, peer, array.to_owned()).await {
        Ok(Found { job, .. }) if job.array.is_some() || job.gang.is_some() => {
            let array = job.task.job;
            api.ask(|reply| Request::Element { array, index, attempt: None, reply }).await?
        }
        Err(error) if !error.is(Code::NoSuchJob) => Err(error),
        _ => find_job(api, peer, text).await,
    }
}

/// Like [`find`], but an element of an array is an error.
pub(super) async fn find_whole(api: &Api, peer: &Peer, text: String) -> Result<Found, ApiError> {
    let found = find(api, peer, text).await?;
    if let Some(element) = found.job.element {
        let message = format!("this works only for a whole array: use {}", element.array);
        return Err(Code::NotWhole.error(message));
    }
    Ok(found)
}

/// Like [`find`], but a whole array is an error, which names one of its elements.
pub(super) async fn find_with_output(
    api: &Api,
    peer: &Peer,
    text: String,
) -> Result<Found, ApiError> {
    let found = find(api, peer, text).await?;
    if let Some(index) = services::latest_replica(&found.job) {
        let array = found.job.task.job;
        return api.ask(|reply| Request::Element { array, index, attempt: None, reply }).await?;
    }
    let Some(array) = &found.job.array else { return Ok(found) };
    // The user probably wants to know why one has failed.
    let failed = array.failures.first().and_then(|(_, indexes)| indexes.get(0));
    let index = failed.or_else(|| array.spec.indexes.get(0)).unwrap_or_default();
    let id = found.job.task.job;
    let message = format!("job {id} is an array: name one of its elements");
    Err(Code::IsArray.error(message).hint(format!("for example: {id}.{index}")))
}

/// By its id, the start of its id, its number, or its name.
async fn find_job(api: &Api, peer: &Peer, text: String) -> Result<Found, ApiError> {
    let ask = async |prefix| api.ask(|reply| Request::Job { prefix, reply }).await?;
    let found: Result<Found, ApiError> = ask(text.clone()).await;
    let is_exact = |found: &Found| found.job.task.job.to_string().eq_ignore_ascii_case(&text);
    // A name is more than the start of an id.
    if !found.as_ref().is_ok_and(is_exact) {
        match named(api, peer, text.clone()).await?.as_slice() {
            [] => {}
            [one] => return ask(one.to_string()).await,
            several => return Err(views::ambiguous(&text, several)),
        }
    }
    let found = found?;
    let access = access(found.job.task.job, &found.job.owner, found.job.realm);
    if api.check(&peer.user, access).is_err() {
        api.check(&peer.user_with_account().await, access)?;
    }
    Ok(found)
}

/// The jobs that a name means for this user: those that have not ended, or else the latest.
async fn named(api: &Api, peer: &Peer, name: String) -> Result<Vec<JobId>, ApiError> {
    let mut named = api.ask(|reply| Request::Named { name, reply }).await?;
    if named.is_empty() {
        return Ok(Vec::new());
    }
    // An admin of another node must not get the job of somebody else by a common name.
    let user = peer.user_with_account().await.as_owner();
    named.retain(|job| api.check(&user, access(job.id, &job.owner, job.realm)).is_ok());
    if named.iter().any(|job| !job.is_script) {
        named.retain(|job| !job.is_script);
    }
    let latest = named.last().map(|job| job.id);
    let unended: Vec<JobId> = named.iter().filter(|job| !job.is_ended).map(|job| job.id).collect();
    Ok(if unended.is_empty() { latest.into_iter().collect() } else { unended })
}

/// Holds a waiting job, or the waiting elements of an array.
pub(super) async fn hold(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
) -> Result<Json<JobView>, ApiError> {
    let mut job = hold_or_release(&api, &peer, job, true).await?;
    // The running elements of an array continue, and no further element starts.
    if !job.state.is_ended() && job.array.as_ref().is_some_and(|array| array.waiting > 0) {
        job.reason = Some(JobReason::Held);
    }
    if job.reason != Some(JobReason::Held) {
        let state = messages::job_state(&views::job(&job));
        let message = format!("{state}: only waiting jobs can be held");
        return Err(Code::NotWaiting.error(message));
    }
    Ok(Json(views::job(&job)))
}

/// Lets a held job start.
pub(super) async fn release(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
) -> Result<Json<JobView>, ApiError> {
    hold_or_release(&api, &peer, job, false).await.map(|job| Json(views::job(&job)))
}

async fn hold_or_release(
    api: &Api,
    peer: &Peer,
    job: String,
    held: bool,
) -> Result<JobSnapshot, ApiError> {
    let found = find_whole(api, peer, job).await?.job;
    change_job(api, peer, &found, Input::Hold { job: found.task.job, held }).await
}

/// Changes a job of this user. Returns it when the core has handled that and, for a detached job,
/// when a majority of its holders knows: otherwise it could be undone by a loss of power.
pub(super) async fn change_job(
    api: &Api,
    peer: &Peer,
    job: &JobSnapshot,
    change: Input,
) -> Result<JobSnapshot, ApiError> {
    let outlives_restart = matches!(change, Input::Cancel { .. });
    api.inbox.job(change).await;
    stored_change(api, peer, job, outlives_restart).await
}

/// The second half of [`change_job`], once the core has been told.
async fn stored_change(
    api: &Api,
    peer: &Peer,
    job: &JobSnapshot,
    outlives_restart: bool,
) -> Result<JobSnapshot, ApiError> {
    let id = views::id(job);
    if job.detached || job.details().lasts {
        // An element is a part of its array's record, and has no more news once it has ended.
        let record = job.element.map_or(job.task.job, |element| element.array);
        let stored = async {
            for _ in 0..REPLACED_MAX {
                let mut changes = find(api, peer, record.to_string()).await?.changes;
                // The record that is being written may lack the change. The next one has it.
                let next = changes.borrow().records_stored + 2;
                let has_it = |job: &JobSnapshot| job.is_stored || job.records_stored >= next;
                if changes.wait_for(has_it).await.is_ok() {
                    return Ok(());
                }
            }
            Err(stopping())
        };
        let stored = timeout(STORED_WITHIN, stored).await;
        if let Ok(Err(error)) = stored {
            return Err(error);
        }
        if stored.is_err() {
            let message = format!(
                "cannot store the change of job {id}: most nodes that have its record do not answer"
            );
            let origin = api.ask(|reply| Request::OriginOf(record, reply)).await?;
            // A later home takes changes only from the node that has submitted the job.
            let hint = if origin.is_some_and(|origin| origin != api.streams.me) {
                "try again when they do, because the job may have got another home"
            } else if outlives_restart {
                "this node repeats it until they do"
            } else {
                "this node repeats it until they do, but forgets it if it is restarted"
            };
            return Err(Code::NotStored.error(message).hint(hint));
        }
    }
    Ok(find(api, peer, id).await?.job)
}

/// Submits a job. Upgrades the connection to its attached stream, unless the job is detached.
pub(super) async fn submit(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Query(Parameters { taken: tells, directory, .. }): Query<Parameters>,
    upgrade: Result<Upgrade, ApiError>,
    body: Bytes,
) -> Result<Response, ApiError> {
    api.check(&peer.user, Action::Submit)?;
    let mut submit = super::submit::draft::parse(&body)?;
    submit.directory = Some(directory).filter(|directory| !directory.is_empty());
    submit.details.submitted_on = submit.options().project_dir.map(|_| api.streams.me);
    let owner = services::account(&api, &peer).await;
    api.apply_caps(&mut submit, &owner)?;
    let after = awaited_jobs(&api, &peer, &submit.after).await?;
    let mut options = services::prepare(&api, &mut submit, &owner).await?;
    let (plan, lenders) = super::submit::plan::sign(&api, &submit, &owner).await?;
    options.plan = plan;
    if submit.detached {
        let (results, details) = (submit.results.clone(), submit.details.clone());
        results.as_ref().map_or(Ok(()), check_results)?;
        let mut draft = Box::new(draft(submit, after, owner, None)?);
        draft.command.carried = carried(&draft, results.as_ref().map(|it| &it.wanted));
        draft.need.data.extend(lenders);
        options.results =
            results.as_ref().map(|results| ResultFiles::Named(results.wanted.clone()));
        draft.command.add_options(&options);
        api.check_files(&draft.command, &peer, true).await?;
        let folder = draft.command.files.as_ref().map_or(&[][..], |files| &files.folder);
        let root = details.new_files_root.as_deref();
        let new_files = root.map(|root| Results::of_new_files(root.into(), folder));
        new_files.as_ref().map_or(Ok(()), check_results)?;

        let submitted = api.ask(|reply| Request::Submit { draft, reply }).await??;
        let job = submitted.changes.borrow().task.job;
        if let Some(results) = results {
            api.deliveries.add(job, peer.uid(), results, details).await?;
        } else if let Some(new_files) = new_files {
            api.deliveries.add_new_files(job, peer.uid(), new_files, details);
        }
        return accepted(&api, submitted).await.map(IntoResponse::into_response);
    }
    let upgrade = upgrade?;
    let (input, stdin, taken) = user_input();
    let forwards = submit.stdin;
    // The tasks of a job over several nodes have to reach their home, also while nobody reads their
    // output. So that has a stream of its own, which also follows them if all start again.
    // The same goes for a job that may start again.
    let may_restart = submit.may_restart();
    let results = match submit.options().results {
        Some(ResultFiles::Named(wanted)) => Some(wanted),
        _ => None,
    };
    let (output, queue) = match submit.nodes {
        None | Some(1) if !may_restart => Some(mpsc::channel(PIECES_MAX)).unzip(),
        _ => (None, None),
    };
    let attachment = Attachment { output, input: stdin };
    let mut draft = Box::new(draft(submit, after, owner, Some(attachment))?);
    draft.command.carried = carried(&draft, results.as_ref());
    draft.need.data.extend(lenders);
    draft.command.add_options(&options);
    api.check_files(&draft.command, &peer, false).await?;
    let submitted = api.ask(|reply| Request::Submit { draft, reply }).await??;
    let pieces = match queue {
        // The job ends only after all of its output is in the queue.
        Some(queue) => Pieces::of_stream(queue),
        None => {
            let wanted = (Some(1), [Some(0); 2]);
            let queue = viewer(&api, submitted.changes.clone(), wanted, Extent::default(), true);
            Pieces::of_viewer(queue)
        }
    };
    let watch = Watch {
        user: Some(submitted.user),
        changes: submitted.changes,
        pieces,
        input: forwards.then_some(input),
        taken: tells.then_some(taken),
        hangup: peer.hangup,
    };
    super::attach::let_mesh_go_first().await;
    Ok(upgrade.accept(move |stream| watch.run(stream)))
}

/// Finds the jobs that have to end before a new one starts.
async fn awaited_jobs(
    api: &Api,
    peer: &Peer,
    jobs: &[SubmitAfter],
) -> Result<Vec<After>, ApiError> {
    if jobs.len() > AFTER_MAX {
        let message = format!("a job can start after at most {AFTER_MAX} others");
        return Err(Code::TooManyJobs.error(message));
    }
    let mut found = Vec::new();
    for SubmitAfter { job, end } in jobs {
        let job = match (find_whole(api, peer, job.clone()).await, job.parse()) {
            (Ok(known), _) => known.job.task.job,
            // Another node is its home, and will say how it has ended.
            (Err(error), Ok(id)) if error.is(Code::NoSuchJob) => id,
            (Err(error), _) => return Err(error),
        };
        found.push(After { job, end: *end });
    }
    Ok(found)
}

/// Channels for the input of a job and for how much of it the task has taken.
fn user_input() -> (mpsc::Sender<Bytes>, UserInput, watch::Receiver<Option<u64>>) {
    let (input, pieces) = mpsc::channel(PIECES_MAX);
    let (taken_in, taken) = watch::channel(Some(0));
    (input, UserInput { pieces, taken: taken_in }, taken)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct From {
    /// The attempt that the offsets are about; `None`: the latest.
    from_attempt: Option<u64>,
    stdout: u64,
    stderr: u64,
    /// The offset at which the client continues its input; `None` if there is no more input.
    stdin: Option<u64>,
    /// Only this many of the last lines of each output, instead of the offsets.
    tail: Option<u64>,
    /// Whether those lines have only the latest state of each progress bar.
    skip_redraws: bool,
    /// Whether the attempts after `from_attempt` are all read, and not only the latest.
    all_attempts: bool,
    /// Whether the client only reads, so that the job does not end with it.
    only_output: bool,
}

/// Attaches to a detached job, or again to another one after a restart of this daemon. Output
/// continues at the given offsets.
pub(super) async fn attach(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    Query(from): Query<From>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let found = find_with_output(&api, &peer, job).await?;
    let job = found.job.task.job;
    let is_remote = matches!(peer.user, User::Remote { .. });
    let lasts = found.job.details().lasts;
    // A detached job continues without its user, and has no input.
    let is_attached = !(found.job.detached || lasts && (is_remote || from.only_output));
    if is_attached && is_remote {
        let message = format!("job {job} belongs to a `gpuvine run` on its home");
        return Err(Code::NotDetached.error(message));
    }
    // The input of a lasting job has a connection of its own, to the job's home.
    let has_input = is_attached && !lasts;
    let place = if is_attached { None } else { Some(api.reader()?) };
    let wanted = [Some(from.stdout), Some(from.stderr)];
    let (wanted, latest) = ((from.from_attempt, wanted), Latest::new(from.tail, None));
    let extent =
        Extent { latest, skip_redraws: from.skip_redraws, all_attempts: from.all_attempts };
    let queue = viewer(&api, found.changes.clone(), wanted, extent, true);
    let user = is_attached.then(|| CancelOnDrop::new(job, api.inbox.clone()));
    let (input, stdin, taken) = user_input();
    if has_input {
        let resume = Request::Resume { job, from: from.stdin.unwrap_or(0), input: stdin };
        api.inbox.tell(resume).await;
    }
    let watch = Watch {
        user,
        changes: found.changes,
        pieces: Pieces::of_viewer(queue),
        input: from.stdin.filter(|_| has_input).map(|_| input),
        taken: from.stdin.filter(|_| has_input).map(|_| taken),
        hangup: peer.hangup,
    };
    Ok(upgrade.accept(async move |stream| {
        watch.run(stream).await;
        drop(place);
    }))
}
