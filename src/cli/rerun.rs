//! `gpuvine rerun`

mod elsewhere;
mod options;
mod rebuild;

use std::ffi::OsString;
use std::fs::File;
use std::sync::Arc;

use serde::Serialize;

pub(super) use self::options::Args;
use self::rebuild::{Changes, Rebuilt};
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::run::detached::{Followers, tell_accepted};
use super::{attach, cancel, stderr, wait};
use crate::api::client::{Client, ClientError};
use crate::api::{Code, JobReason, JobStatus, JobView, messages};
use crate::client::history::elements::Elements;
use crate::client::history::graph::{History, find};
use crate::client::history::{self, Submission, advice};
use crate::client::progress::Notice;
use crate::client::submit::Sender;
use crate::model::id::split_element;

/// The end of the help.
pub(super) const EXAMPLES: &str = "\
Examples:
\x20 gpuvine rerun train
\x20 gpuvine rerun train --mem 64G -d
\x20 gpuvine rerun train --without share,node
\x20 gpuvine rerun sweep --all

The job gets its earlier options and the project as it is now. Options that you add override the \
earlier ones. Of an array, only the elements that did not succeed run again. Jobs that were \
rejected because of the failure follow, with their own options. On another of your \
machines, the job gets the project in the current directory.
To restart a job that is still running, use `gpuvine requeue`.";

/// Why a job can neither be repeated nor follow.
const NO_RECORD: &str = "your account on this machine has no record of its options";

/// What all submissions of one command have in common.
struct Rerun<'a> {
    history: History,
    /// The jobs of this node.
    listed: Vec<JobView>,
    lock: Option<Arc<File>>,
    quiet: bool,
    globals: &'a Globals,
    client: &'a Client,
    printer: &'a Printer,
}

/// What `--json` prints for a detached job.
#[derive(Serialize)]
struct Submitted {
    #[serde(flatten)]
    job: JobView,
    /// The new jobs that follow it.
    dependents: Vec<JobView>,
    /// Whether a job that should follow could not be submitted.
    #[serde(skip)]
    is_incomplete: bool,
}

impl Submitted {
    fn print(&self, printer: &Printer) -> Result<Exit, Failure> {
        printer.value(self, |submitted| submitted.job.id.clone())?;
        Ok(if self.is_incomplete { Exit::Failed } else { Exit::Done })
    }
}

/// `line` is the whole command line.
pub(super) async fn run(
    args: Args,
    line: &[OsString],
    globals: &Globals,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let Args { all, yes, .. } = args;
    let named = args.named.clone();
    let typed = args.into_overrides();
    typed.job.notifications.hide();
    // Each job is submitted from its own directory.
    let mut globals = globals.clone();
    for path in [&mut globals.dir, &mut globals.socket].into_iter().flatten() {
        *path = std::path::absolute(&*path)?;
    }
    let (globals, client) = (&globals, &globals.client()?);
    let (job, element) = find_named(&named, client).await?;
    let mut of_home = None;
    if Submission::read(&job.id).is_none() && History::read().latest(&job.id) == job.id {
        let record = elsewhere::record(&job, &typed.job, yes, client, printer).await;
        let record = record.and_then(|record| record.ok_or_else(|| not_submitted_here(&job)));
        of_home = Some(record.map_err(|refusal| with_earlier_job(refusal, &named))?);
    }
    let named = job;
    let elements = match (all, typed.job.array.clone(), element) {
        (false, None, None) => Elements::Unsuccessful,
        (true, None, None) => Elements::All,
        (false, Some(array), None) => Elements::Named(array),
        (false, None, Some(index)) => {
            Elements::Named(index.to_string().parse().map_err(std::io::Error::other)?)
        }
        _ => return Err(Failure::usage("use only one of --all, --array and JOB.INDEX")),
    };
    let (quiet, detaches, explains) = (typed.view.quiet, typed.job.detach, typed.view.explain);
    // Other reruns must not wait for a long download, so that ends before the lock is taken.
    latest(&named, &History::read(), client, Notice::new(printer, quiet)).await?;
    let what = || "waiting for another `gpuvine rerun` to submit its jobs".into();
    let lock = Notice::new(printer, quiet).during(what, history::lock()).await?;
    let listed = client.jobs(false).await?;
    let mut history = History::read();
    if let Some(submission) = of_home {
        history.insert(named.id.clone(), submission);
    }
    let old = latest(&named, &history, client, Notice::new(printer, quiet)).await?;
    let mut rerun = Rerun { history, listed, lock, quiet, globals, client, printer };
    let dependents = rerun.unstarted_dependents(&old.id).await?;
    if let Err(refusal) = rerun.check_is_due(&named, &old, &elements) {
        // An earlier rerun may have been interrupted before all jobs had followed.
        if !explains {
            rerun.let_follow(old, &dependents).await;
        }
        return Err(refusal);
    }
    if !explains {
        rerun.finish_interrupted(&old, &dependents).await?;
    }
    if let Some(told) = messages::results(&old).filter(|_| wait::lacks_results(&old)) {
        printer.message(&format!("job {}: {told}", old.id));
    }
    let detach = !dependents.is_empty();
    let changes = Changes { line: Some(line.to_vec()), typed: Some(typed), elements, detach };
    let Rebuilt { job, view, summary } = Box::pin(rerun.rebuild(&old, changes)).await?;
    rerun.tell(&format!("repeating {}, {summary}", describe(&old)));
    let lacks_records = rerun.tell_unrecorded(&old, &dependents);
    if explains || !job.options.detach {
        if detach && !explains {
            printer.message("no jobs follow a job with --tty: rerun those that were rejected");
        }
        drop(rerun);
        return Box::pin(super::run::run(job, view, globals, client, printer)).await;
    }
    let attaches = !detaches && job.options.array.is_none();
    let new = Box::pin(rerun.submit(Rebuilt { job, view, summary }, !attaches)).await?;
    if new.state == JobStatus::Rejected {
        return Err(Code::Rejected.error(state_and_reason(&new)).into());
    }
    let mut submitted = rerun.let_follow(new, &dependents).await;
    // Without the record of the new job, no dependent has seen a reason to follow.
    let is_unrecorded = detach && rerun.history.get(&submitted.job.id).is_none();
    submitted.is_incomplete |= is_unrecorded || lacks_records;
    // Other reruns must not wait for the end of this job.
    drop(rerun);
    if !attaches {
        return submitted.print(printer);
    }
    let args = attach::Args::from_start(submitted.job.id, Default::default(), quiet);
    let exit = Box::pin(attach::run(args, globals, client, printer)).await?;
    Ok(if submitted.is_incomplete && exit == Exit::Task(0) { Exit::Failed } else { exit })
}

/// Finds a job, and the index if the text names an element.
async fn find_named(text: &str, client: &Client) -> Result<(JobView, Option<u32>), Failure> {
    let find = async |text: &str| {
        client.until_answered(async |client| client.find(text).await).await.map(|(_, job)| job)
    };
    let (job, index) = match (find(text).await, split_element(text)) {
        (Ok(job), Some((whole, index))) if job.id.contains('.') => {
            (find(whole).await?, Some(index))
        }
        // The latest job with that name may have only some elements of the first.
        (Err(ClientError::Api(error)), Some((whole, index))) if error.is(Code::NoSuchElement) => {
            let job = find(whole).await?;
            let part = Submission::read(&job.id).and_then(|submission| submission.part);
            part.and_then(|part| part.whole.position(index)).ok_or(error)?;
            (job, Some(index))
        }
        (found, _) => (found?, None),
    };
    if index.is_some() && job.array.is_none() {
        let told = format!("the nodes of a job can only run together: gpuvine rerun {}", job.id);
        return Err(Code::NotWhole.error(told).into());
    }
    Ok((job, index))
}

/// The latest rerun of a job, or else the job. The next one starts with its results, so this waits
/// for results that are on their way.
async fn latest(
    named: &JobView,
    history: &History,
    client: &Client,
    mut notice: Notice<'_>,
) -> Result<JobView, Failure> {
    let id = history.latest(&named.id);
    let gone = || Code::NoSuchJob.error(format!("no node knows job {id}, the latest rerun"));
    let job = find(id, client).await?.ok_or_else(gone)?;
    if !job.state.is_ended() {
        return Ok(job);
    }
    let what = || format!("waiting for the results of job {id}");
    Ok(notice.during(what, wait::ended(client, id)).await?)
}

/// A rerun that was killed during its submission leaves a cancelled job without a record. That job
/// hides the earlier one with its name.
fn with_earlier_job(refusal: Failure, named: &str) -> Failure {
    match History::read().last_with_name(named) {
        Some(id) => refusal.hint(format!("for the earlier job with that name: gpuvine rerun {id}")),
        None => refusal,
    }
}

/// Why a job without a submission cannot be repeated.
fn not_submitted_here(job: &JobView) -> Failure {
    let id = &job.id;
    let refuse = |why: &str| Failure::usage(format!("cannot repeat job {id}: {why}"));
    if job.details.service.is_some() {
        return refuse("it is a service").hint("start a new version with `gpuvine serve`");
    }
    let refusal = match job.command_line.as_ref().and_then(|line| line.adopted) {
        Some(_) => refuse("it was adopted, so gpuvine has not started it"),
        None => refuse(NO_RECORD).hint(format!(
            "run `gpuvine rerun` as {} on the machine on which the job was submitted",
            job.owner
        )),
    };
    refusal.hint(format!("to see its command: gpuvine show {id}"))
}

fn describe(job: &JobView) -> String {
    format!("job {} ({})", job.id, job.name)
}

fn state_and_reason(job: &JobView) -> String {
    messages::with_reason(&messages::job_state(job), job)
}

impl Rerun<'_> {
    fn tell(&self, text: &str) {
        if !self.quiet {
            self.printer.message(text);
        }
    }

    /// Refuses a job whose `latest` run has not ended, or that a rerun has already repaired.
    fn check_is_due(
        &self,
        named: &JobView,
        latest: &JobView,
        elements: &Elements,
    ) -> Result<(), Failure> {
        let (id, state) = (&latest.id, messages::state_phrase(latest.state));
        let is_repeated = *id != named.id;
        let told = match is_repeated {
            true => format!("job {} was already repeated as job {id}, which {state}", named.id),
            false => format!("job {id} {state}, so it is not repeated"),
        };
        let is_repaired = is_repeated
            && latest.state == JobStatus::Succeeded
            && matches!(elements, Elements::Unsuccessful)
            && !self.history.get(id).is_some_and(Submission::leaves_elements);
        let hint = match latest.state.is_ended() {
            false => format!("wait for its end, or end it with `gpuvine cancel {id}`"),
            true if is_repaired => format!("to run it once more: gpuvine rerun {id}"),
            true => return Ok(()),
        };
        Err(Code::Failed.error(told).hint(hint).into())
    }

    /// The jobs after this one that may have to follow it. A job that still waits may be rejected
    /// later: its home looks at one condition at a time.
    async fn unstarted_dependents(&self, id: &str) -> Result<Vec<JobView>, Failure> {
        let mut jobs = Vec::new();
        for id in self.history.dependents(id) {
            jobs.extend(find(&id, self.client).await?);
        }
        jobs.retain(|job| matches!(job.state, JobStatus::Rejected | JobStatus::Waiting));
        Ok(jobs)
    }

    /// Names the rejected jobs after these that have no record. Returns whether there are any.
    fn tell_unrecorded(&self, old: &JobView, dependents: &[JobView]) -> bool {
        let is_repeated = |id: &String| *id == old.id || dependents.iter().any(|it| it.id == *id);
        let is_unrecorded = |job: &&JobView| {
            (job.state, &job.owner) == (JobStatus::Rejected, &old.owner)
                && job.details.pipeline.iter().flat_map(|it| &it.after).any(is_repeated)
                && self.history.get(&job.id).is_none()
        };
        let unrecorded: Vec<_> = self.listed.iter().filter(is_unrecorded).collect();
        for job in &unrecorded {
            self.printer.message(&format!("{} does not follow: {NO_RECORD}", describe(job)));
        }
        !unrecorded.is_empty()
    }

    /// Submits the dependents that a killed rerun has left behind. If there are any, this refuses
    /// to repeat the successful job of that rerun.
    async fn finish_interrupted(
        &mut self,
        latest: &JobView,
        dependents: &[JobView],
    ) -> Result<(), Failure> {
        let is_whole_rerun = |it: &Submission| it.repeats.is_some() && !it.leaves_elements();
        if latest.state != JobStatus::Succeeded
            || !self.history.get(&latest.id).is_some_and(is_whole_rerun)
            || self.let_follow(latest.clone(), dependents).await.dependents.is_empty()
        {
            return Ok(());
        }
        let told = format!("{} has succeeded, so only the jobs after it run", describe(latest));
        let hint = format!("to run it once more: gpuvine rerun {}", latest.id);
        Err(Code::Failed.error(told).hint(hint).into())
    }

    /// Submits the dependents that can start after this job.
    async fn let_follow(&mut self, job: JobView, dependents: &[JobView]) -> Submitted {
        let mut submitted = Submitted { job, dependents: Vec::new(), is_incomplete: false };
        for old in dependents {
            match Box::pin(self.repeat_dependent(old)).await {
                Ok(new) => submitted.dependents.extend(new),
                Err(mut failure) => {
                    submitted.is_incomplete = true;
                    let start = format!("{} does not follow: ", describe(old));
                    failure.error.message.insert_str(0, &start);
                    self.printer.error(&failure.hint(format!("then: gpuvine rerun {}", old.id)));
                }
            }
        }
        submitted
    }

    /// Returns the new job, if this dependent follows.
    async fn repeat_dependent(&mut self, old: &JobView) -> Result<Option<JobView>, Failure> {
        let shown = describe(old);
        if !self.history.is_left_behind(&old.id, self.client).await? {
            if old.state != JobStatus::Waiting || !self.history.reads_replaced_results(&old.id) {
                return Ok(None);
            }
            // A script may be waiting for a queued job by its id.
            if old.cause != Some(JobReason::Held) {
                self.printer.message(&format!("{shown} will read the results of the earlier run"));
                stderr::hint(&format!(
                    "for the new ones: gpuvine cancel {0}; gpuvine rerun {0}",
                    old.id
                ));
                return Ok(None);
            }
        }
        if let Some(first) = self.history.obstacle(&old.id, self.client).await? {
            self.printer.message(&format!("{shown} does not follow yet: {}", self.needs(&first)));
            stderr::hint(&advice::with_dependents(&first));
            return Ok(None);
        }
        let mut rebuilt = self.rebuild(old, Changes { detach: true, ..Changes::default() }).await?;
        if !rebuilt.job.options.detach {
            return Err(Failure::usage("it needs a terminal"));
        }
        rebuilt.job.options.hold = old.cause == Some(JobReason::Held);
        let new = self.submit(rebuilt, false).await?;
        self.tell(&format!("{shown} follows as job {}", new.id));
        if new.state == JobStatus::Rejected {
            self.printer.message(&state_and_reason(&new));
        }
        // The old job can never start, and its name would be ambiguous.
        if !old.state.is_ended()
            && let Err(error) = cancel::cancel(self.client, &old.id, false).await
        {
            self.printer.message(&format!("cannot cancel {shown}, which still waits: {error}"));
        }
        Ok(Some(new))
    }

    /// Says that a job needs this one to succeed first.
    fn needs(&self, first: &JobView) -> String {
        let state = match self.history.get(&first.id).is_some_and(Submission::leaves_elements) {
            true => "does not repeat all failed elements",
            false => messages::state_phrase(first.state),
        };
        format!("it needs {}, which {state}", describe(first))
    }

    /// Submits a detached job, which its home may reject at once.
    async fn submit(&mut self, rebuilt: Rebuilt, tells_accepted: bool) -> Result<JobView, Failure> {
        let Rebuilt { mut job, mut view, .. } = rebuilt;
        let Self { globals, client, printer, .. } = *self;
        super::run::resolve(&mut job, &mut view, client, printer).await?;
        let followers = Followers::of(&job.options, &mut view)?;
        let sender = Sender { client, progress: printer, quiet: view.quiet };
        let ready = sender.send_files(sender.draft(job).await?).await?;
        let job = sender.submit(&ready).await?;
        self.history.add(&job.id);
        if job.state == JobStatus::Rejected {
            return Ok(job);
        }
        match tells_accepted && !self.quiet {
            true => tell_accepted(&ready.submit, &job, printer),
            false => job.warnings.iter().flatten().for_each(|warning| self.tell(warning)),
        }
        followers.start(&job.id, globals, client, printer).await?;
        Ok(job)
    }
}
