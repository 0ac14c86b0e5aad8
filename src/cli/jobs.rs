//! `gpuvine jobs`

mod filter;

use std::collections::HashSet;

use futures::future::join_all;
use tokio::time::timeout;

use self::filter::Filter;
use super::exit::{Exit, Failure};
use super::output::{Narrow, Printer, ago, is_for_terminal};
use crate::api::client::{Client, ClientError, keep_one_of_each};
use crate::api::{Code, JobReason, JobStatus, JobView, messages};
use crate::client::comparison::progress_of;
use crate::client::failure::{Diagnosis, has_failed_task};
use crate::client::when::with_local_times;
use crate::clock;
use crate::model::order::Order as _;
use crate::model::text::shorten;
use crate::model::time::{Duration, WallTime};
use crate::results::arrival;

/// Most ended jobs that are listed in a terminal, unless its user has chosen which ones.
const ENDED_MAX: usize = 20;

/// Most characters of a reason. `gpuvine why` prints all of it.
const REASON_MAX: usize = 120;

/// Most jobs whose metrics or error lines are read, and how long the list waits for them.
const READ_MAX: usize = 32;
const READ_WITHIN: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine jobs --all\n  gpuvine jobs --failed --since yesterday\n  gpuvine jobs --state running,waiting --name llama"
)]
pub(crate) struct Args {
    /// Include the running and waiting jobs of all users; for an admin, their ended jobs too
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    filter: Filter,
}

pub(crate) async fn run(
    mut args: Args,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    args.all |= args.filter.user.is_some();
    let (found, ()) = tokio::join!(client.jobs_elsewhere(), super::disk::remind(client, printer));
    let (mut elsewhere, mut missing) = found?;
    if args.all {
        let (more, silent) = client.jobs_as_admin().await?;
        elsewhere.extend(more);
        missing.extend(silent);
    }
    let mut jobs = merge(client.jobs(args.all).await?, elsewhere);
    if args.all {
        missing.extend(add_queue(client, &mut jobs).await?);
    }
    super::why::warn_if_expelled(&jobs, client, printer).await;
    missing.sort_unstable();
    missing.dedup();
    if !missing.is_empty() {
        printer.message(&format!("some jobs may be missing: {}", messages::list(missing)));
    }
    // The running jobs of others have no such time and come last.
    jobs.order_by_cached_key(|job| (job.submitted.is_none(), job.submitted.clone()));
    let known = jobs.len();
    jobs.retain(|job| args.filter.includes(job));
    if !printer.json && is_for_terminal() && args.filter == Filter::default() {
        let earlier = leave_out_old(&mut jobs);
        if earlier > 0 {
            let how = "`gpuvine jobs --since yesterday` lists more";
            printer.message(&format!("{earlier} jobs that ended earlier are not listed: {how}"));
        }
    }
    if !printer.json {
        add_from_output(&mut jobs, client).await;
    }
    let now = clock::wall().secs();
    printer.value(&jobs, |jobs| match jobs.len() {
        0 if known > 0 => format!("no matching jobs ({known} others)"),
        _ if args.all || jobs.iter().any(|job| job.owner != jobs[0].owner) => {
            table(jobs, now, printer)
        }
        _ => table_with(&["HOME", "OWNER"], jobs, now, printer),
    })
}

/// Adds to the reasons of the latest jobs what their output says: the step and the loss of a
/// running job, and the error line of a failed one.
async fn add_from_output(jobs: &mut [JobView], client: &Client) {
    let client = &client.clone().tell(|_| ());
    // Only the user of a job gets its command.
    let own = jobs.iter_mut().rev().filter(|job| job.command.is_some());
    let telling = own.filter(|job| may_train(job) || job.state.is_ended() && has_failed_task(job));
    let asked = telling.take(READ_MAX).map(async |job| {
        if may_train(job) {
            job.reason = progress_of(&job.id, client).await;
        } else if let Some(line) = Diagnosis::of_output(job, client).await.error_line(job) {
            job.reason = Some(job.reason.take().map(|why| why + ": ").unwrap_or_default() + &line);
        }
    });
    // The list is complete without them.
    let _ = timeout(READ_WITHIN, join_all(asked)).await;
}

/// Whether a list shows the step and the loss of a job.
pub(super) fn may_train(job: &JobView) -> bool {
    job.state == JobStatus::Running && job.array.is_none() && job.reason.is_none()
}

/// Leaves out all ended jobs but the latest, and returns how many.
fn leave_out_old(jobs: &mut Vec<JobView>) -> usize {
    let mut ends: Vec<String> = jobs.iter().filter_map(|job| job.ended.clone()).collect();
    ends.sort_unstable();
    let Some(at) = ends.len().checked_sub(ENDED_MAX).filter(|at| *at > 0) else { return 0 };
    let all = jobs.len();
    jobs.retain(|job| job.ended.as_ref().is_none_or(|end| *end >= ends[at]));
    all - jobs.len()
}

/// Adds the other unended jobs that `top` and `squeue` show. Returns why some may be missing.
async fn add_queue(client: &Client, jobs: &mut Vec<JobView>) -> Result<Vec<String>, ClientError> {
    let listed: HashSet<String> = jobs.iter().map(|job| job.id.clone()).collect();
    let add = |job: &JobView| jobs.extend((!listed.contains(&job.id)).then(|| job.clone()));
    match client.visit_jobs(None, add).await {
        Ok(silent) => Ok(silent.iter().map(ToString::to_string).collect()),
        Err(ClientError::Api(error)) if error.is(Code::NoSuchPath) => Ok(vec![error.message]),
        Err(error) => Err(error),
    }
}

/// One view of each job. A job's home knows more about it than this node.
fn merge(mut here: Vec<JobView>, elsewhere: Vec<JobView>) -> Vec<JobView> {
    here.retain(|job| !elsewhere.iter().any(|other| other.id == job.id && other.home == job.home));
    here.extend(elsewhere);
    keep_one_of_each(&mut here, |job| job);
    here
}

/// The job's name or, if its user gave it none, its command.
pub(super) fn name(job: &JobView) -> &str {
    let program = |command: &&String| {
        let first = command.split(' ').next().unwrap_or_default();
        first.rsplit('/').next() == Some(job.name.as_str())
    };
    job.command.as_ref().filter(program).unwrap_or(&job.name)
}

/// Why the job waits or how it ended, how long it ran, where its results are, which notification
/// has failed, and when its files were removed.
fn reason(job: &JobView) -> String {
    let results = arrival::describe(job);
    let ended = job.ended.as_deref();
    let ended = ended.and_then(|ended| ended.parse::<WallTime>().ok());
    // A lost job may have ended long before that was noticed.
    let is_known = job.array.is_none() && job.state != JobStatus::Lost;
    let ran = ended.filter(|_| job.started.is_some() && is_known);
    let ran = ran.map(|ended| format!("ran {}", ago(job.started.as_deref(), ended.secs())));
    let why = job.reason.clone().map(|why| shorten(why, REASON_MAX));
    let notify = messages::failed_notification(job).map(|told| shorten(told, REASON_MAX));
    let parts = why.iter().chain(&ran).chain(&results).chain(&notify).chain(&job.files_removed);
    with_local_times(&parts.map(String::as_str).collect::<Vec<_>>().join("; "))
}

/// The state of the job. For an array that has not ended, also how many of its elements have.
pub(super) fn state(job: &JobView) -> String {
    match job.array.as_ref().filter(|_| !job.state.is_ended()) {
        Some(array) if job.details.service.is_some() => match (array.running, &job.cause) {
            (0, None) => "idle".into(),
            (0, Some(_)) => job.state.to_string(),
            (running, _) => format!("serving {running}"),
        },
        Some(array) => {
            let ended = array.succeeded + array.failed + array.cancelled;
            format!("{} {ended}/{}", job.state, ended + array.waiting + array.running)
        }
        None if matches!(job.cause, Some(JobReason::Unreachable { .. })) => "unreachable".into(),
        None => job.state.to_string(),
    }
}

/// How many GPUs the job has got, or needs: `2x8` are 8 on each of 2 nodes.
pub(super) fn gpus(job: &JobView) -> String {
    if let Some(running) = &job.details.running {
        return running.gpus.to_string();
    }
    match (&job.gang, job.gpus_most) {
        (Some(gang), _) => {
            let mut got = gang.tasks.iter().map(|task| task.gpus.len()).filter(|gpus| *gpus > 0);
            match got.next() {
                // Whole nodes may have different numbers.
                Some(first) if got.clone().any(|gpus| gpus != first) => {
                    (first + got.sum::<usize>()).to_string()
                }
                Some(each) => format!("{}x{each}", gang.nodes),
                None => format!("{}x{}", gang.nodes, job.gpus_needed),
            }
        }
        (None, _) if !job.gpu_uuids.is_empty() => job.gpu_uuids.len().to_string(),
        (None, Some(most)) => format!("{}..{most}", job.gpus_needed),
        (None, None) => job.gpus_needed.to_string(),
    }
}

/// The names of its nodes.
pub(super) fn nodes(job: &JobView) -> String {
    if let Some(running) = &job.details.running {
        return messages::list(&running.nodes);
    }
    match job.gang.as_ref().filter(|gang| !gang.tasks.is_empty()) {
        Some(gang) => messages::list(gang.tasks.iter().map(|task| &task.node_name)),
        None => job.node_name.clone().unwrap_or_default(),
    }
}

pub(crate) fn table(jobs: &[JobView], now: u64, printer: &Printer) -> String {
    table_with(&["HOME"], jobs, now, printer)
}

/// A narrow terminal does not get the `optional` columns, and cuts the reasons.
fn table_with(optional: &[&str], jobs: &[JobView], now: u64, printer: &Printer) -> String {
    let mut header = vec!["JOB", "NAME", "OWNER", "STATE", "AGE", "GPUS", "NODE", "HOME", "REASON"];
    let row = |job: &JobView| {
        let since = job.ended.as_ref().or(job.started.as_ref()).or(job.submitted.as_ref());
        vec![
            job.id.clone(),
            name(job).to_owned(),
            job.owner.clone(),
            state(job),
            ago(since.map(String::as_str), now),
            gpus(job),
            nodes(job),
            job.home.clone(),
            reason(job),
        ]
    };
    if jobs.is_empty() {
        return "no jobs".into();
    }
    let mut rows: Vec<Vec<String>> = jobs.iter().map(row).collect();
    // People seldom need the home of a job, but programs count the columns.
    if is_for_terminal() && !printer.is_verbose {
        let home = header.len() - 2;
        header.remove(home);
        rows.iter_mut().for_each(|row| _ = row.remove(home));
    }
    printer.table_with(Narrow { optional, cuts_notes: true }, &header, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{GangView, RankView};

    fn ended(at: u32, state: JobStatus) -> JobView {
        let jobs: Vec<JobView> = serde_json::from_str(include_str!("golden/jobs.json")).unwrap();
        let started = Some("2026-01-01T10:00:00.000Z".into());
        let ended = Some(format!("2026-01-01T11:00:{at:02}.000Z"));
        let reason = Some("exit code 3".into());
        JobView { started, ended, state, reason, ..jobs[0].clone() }
    }

    /// A job that was submitted first can end last.
    #[test]
    fn those_that_ended_last_are_listed_and_all_that_have_not_ended() {
        let mut jobs: Vec<JobView> =
            (0..30).rev().map(|at| ended(at, JobStatus::Succeeded)).collect();
        jobs.push(JobView { ended: None, ..ended(0, JobStatus::Running) });
        assert_eq!(leave_out_old(&mut jobs), 10);
        assert_eq!((jobs.len(), jobs[0].ended.clone()), (21, ended(29, JobStatus::Lost).ended));
        assert_eq!(leave_out_old(&mut jobs), 0);
    }

    /// Before the fix, jobs with a whole node seemed to have one GPU, or none.
    #[test]
    fn a_job_is_listed_with_the_gpus_that_it_has() {
        let has = |gpus: usize| vec!["0 (A100)".to_owned(); gpus];
        let job = JobView { gpu_uuids: has(4), ..ended(0, JobStatus::Running) };
        assert_eq!((job.gpus_needed, gpus(&job).as_str()), (1, "4"));
        let over = |all: &[usize]| {
            let task = |gpus: &usize| RankView {
                node_name: "alpha".into(),
                gpus: has(*gpus),
                state: JobStatus::Running,
                exit_code: None,
            };
            let gang = GangView { nodes: 2, tasks: all.iter().map(task).collect(), failed: None };
            gpus(&JobView { gang: Some(gang), ..job.clone() })
        };
        assert_eq!([over(&[]), over(&[4, 4]), over(&[4, 8])], ["2x1", "2x4", "12"]);
    }

    /// Before the fix, a job that had lost its machine after 5 s was said to have run 47 s.
    #[test]
    fn nobody_knows_how_long_a_lost_job_ran() {
        assert_eq!(reason(&ended(0, JobStatus::Failed)), "exit code 3; ran 60m");
        assert_eq!(reason(&ended(0, JobStatus::Lost)), "exit code 3");
    }

    #[test]
    fn a_long_reason_does_not_fill_the_screen() {
        let job = JobView { reason: Some("é".repeat(500)), ..ended(0, JobStatus::Failed) };
        assert_eq!(reason(&job), format!("{}…; ran 60m", "é".repeat(120)));
    }
}
