//! Follows a detached job in the background, and tells its user what happens next.

use humantime::format_duration;
use tokio::time::{sleep, timeout};

use super::{View, output_files};
use crate::api::client::Client;
use crate::api::{JobReason, JobStatus, JobView, Submit};
use crate::cli::args::Globals;
use crate::cli::exit::Failure;
use crate::cli::forward::{self, Ports};
use crate::cli::output::Printer;
use crate::cli::sync::Following;
use crate::client::job::JobOptions;
use crate::client::job::output::OutputOptions;
use crate::client::when::with_local_times;
use crate::model::array::{Array, Indexes};
use crate::model::sweep::Sweep;
use crate::model::text::printable;
use crate::model::time::Duration;

/// How long `submit` waits for the controller's first answer, and how often it asks for it.
const ANSWERED_WITHIN: Duration = Duration::from_millis(300);
const ASKED_EVERY: Duration = Duration::from_millis(2);

/// What this machine does for a job while that runs.
pub(in crate::cli) struct Followers {
    pub(super) files: OutputOptions,
    pub(super) ports: Vec<Ports>,
    pub(super) edits: Option<Following>,
}

impl Followers {
    /// Takes the ports out of `view`.
    pub(in crate::cli) fn of(options: &JobOptions, view: &mut View) -> Result<Self, Failure> {
        let edits = Following::of(options, view.syncs())?;
        Ok(Self { files: options.files.clone(), ports: std::mem::take(&mut view.port), edits })
    }

    /// Starts all of them in the background, for a detached job.
    pub(in crate::cli) async fn start(
        self,
        job: &str,
        globals: &Globals,
        client: &Client,
        printer: &Printer,
    ) -> Result<(), Failure> {
        follow(job, &self.files, &self.ports, globals, client, printer).await?;
        if let Some(edits) = self.edits {
            edits.in_background(job, globals, client, printer);
        }
        Ok(())
    }
}

/// Starts what writes the output of a job to files, and forwards its ports. If that fails, the job
/// is accepted nevertheless.
pub(in crate::cli) async fn follow(
    job: &str,
    files: &OutputOptions,
    ports: &[Ports],
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<(), Failure> {
    if files.is_some()
        && let Err(failure) = output_files::follow(files, job, globals, client).await
    {
        let hint = format!("to write its output: gpuvine attach --output FILE {job}");
        printer.error(&failure.hint(hint));
    }
    if !ports.is_empty() {
        match forward::in_background(job, ports, globals, client) {
            Ok(all) => all.iter().try_for_each(|forwarded| forwarded.print(printer, true))?,
            Err(failure) => printer.error(&failure),
        }
    }
    Ok(())
}

/// Tells the user that a detached job was accepted, and when it starts.
pub(in crate::cli) fn tell_accepted(submit: &Submit, job: &JobView, printer: &Printer) {
    let limit = job
        .details
        .time_limit_secs
        .or_else(|| Some(submit.time_limit?.secs))
        .map(Duration::from_secs);
    let limit = limit.map(|limit| format!("; time limit {}", format_duration(limit)));
    let begin =
        submit.begin.as_ref().map(|begin| format!("; not before {}", with_local_times(begin)));
    let held = submit.held.then(|| format!("; held until `gpuvine release {}`", job.id));
    let is_plain = submit.gpu_model.is_none() && submit.gpu_memory_bytes.is_none();
    let shared = if submit.shared { " --share" } else { "" };
    let gpus = (!is_plain).then(|| format!(" for --gpus {}{shared}", submit.gpu_spec()));
    let options: String = gpus.into_iter().chain(held).chain(begin).chain(limit).collect();
    let told = format!("job {} accepted{options}", job.id);
    printer.message(&format!("{told}; to see its output: gpuvine logs -f {}", job.id));
    if let Some(sweep) = &submit.details.sweep {
        printer.message(&describe_runs(sweep, submit, job));
    }
    let has_places = submit.details.sweep.as_ref().is_some_and(|sweep| sweep.folder.is_some());
    if let Some(results) = submit.results.as_ref().filter(|_| !has_places) {
        let named = if submit.details.infers_results {
            String::new()
        } else {
            format!(": {}", printable(&results.named.join(", ")))
        };
        let when = if submit.array.is_some() { "as its elements end" } else { "while it runs" };
        printer.message(&format!("its results are downloaded {when}{named}"));
    }
    if let Some(warnings) = &job.warnings {
        warnings.iter().for_each(|warning| printer.message(warning));
    } else if submit.data.iter().any(|data| data.address.is_none()) {
        printer.message(
            "keep this machine running until the job has started: it gets its data from this \
                 machine",
        );
    } else if job.files_only_here {
        printer.message(
            "keep this machine running until the job has started: no other node could get \
             its files",
        );
    } else if job.record_only_here {
        printer.message(
            "keep this machine running until the job has started: copies of a job need three \
             nodes that are yours, or that were invited without --user",
        );
    }
}

/// Tells the user if a job that was just accepted has to wait for other jobs or for a node.
pub(in crate::cli) async fn tell_if_queued(job: &JobView, client: &Client, printer: &Printer) {
    let client = client.clone().tell(|_| ());
    let answered = async {
        let mut job = job.clone();
        while job.state == JobStatus::Waiting
            && matches!(job.cause, None | Some(JobReason::NoController | JobReason::NotStored))
        {
            sleep(ASKED_EVERY).await;
            (_, job) = client.find(&job.id).await.ok()?;
        }
        Some(job)
    };
    let Ok(Some(job)) = timeout(ANSWERED_WITHIN, Box::pin(answered)).await else { return };

    let is_wanted = matches!(
        job.cause,
        Some(JobReason::After { .. } | JobReason::Held | JobReason::NotBefore { .. })
    );
    if job.state == JobStatus::Waiting
        && !is_wanted
        && let Some(reason) = job.reason
    {
        printer.message(&format!("it waits: {}", with_local_times(&reason)));
    }
}

/// Says how many runs a sweep has, where their results will be, and how to compare them.
fn describe_runs(sweep: &Sweep, submit: &Submit, job: &JobView) -> String {
    let array = submit.array.as_ref().and_then(|array| array.parse::<Array>().ok());
    let indexes = array.map_or_else(|| Indexes::first(sweep.runs()), |array| array.indexes);
    let first = indexes.get(0).and_then(|index| sweep.place(index));
    let runs = match (indexes.len(), first) {
        (1, None) => "1 run".into(),
        (1, Some(place)) => format!("1 run, whose results arrive in {place}"),
        (runs, None) => format!("{runs} runs"),
        (runs, Some(place)) => {
            format!("{runs} runs, whose results arrive in folders such as {place}")
        }
    };
    format!("{runs}; to compare them: gpuvine compare {}", job.id)
}
