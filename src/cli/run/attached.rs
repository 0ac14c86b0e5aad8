//! Submits a job that its user watches, and follows it to its end.

use tokio::time::timeout;

use super::detached::Followers;
use super::lasting::{Lasting, UnwantedInput};
use super::output_files::OutputFiles;
use super::session::Session;
use crate::api::client::{Client, HandOver};
use crate::api::{Code, Results, Submit};
use crate::cli::args::Globals;
use crate::cli::detach::detach;
use crate::cli::exit::{Exit, Failure};
use crate::cli::forward::Ports;
use crate::cli::output::Printer;
use crate::cli::sync::Following;
use crate::client::job::Job;
use crate::client::job::output::OutputOptions;
use crate::client::pipeline::arrival::Returning;
use crate::client::project::revision;
use crate::client::submit::{Ready, Sender};
use crate::model::command_line::Details;
use crate::model::compat::task::TaskOptions;
use crate::model::text::printable_bytes;
use crate::results::download::Download;
use crate::results::earlier::Expected;
use crate::results::scope::Scope;
use crate::results::unnamed::tell_left_files;
use crate::signals::Signals;
use crate::slurm::limits::own_umask;

/// What a user wants who watches a job.
#[derive(Clone)]
pub(super) struct Attached {
    pub(super) files: OutputOptions,
    pub(super) ports: Vec<Ports>,
    pub(super) edits: Option<Following>,
    pub(super) quiet: bool,
    pub(super) has_labels: bool,
    pub(super) rejection_hint: Option<String>,
}

impl Attached {
    /// Submits the job, and follows it to its end. If one of its files changes on the way to its
    /// node, `again` is submitted in its place.
    pub(super) async fn run(
        self,
        mut ready: Ready,
        again: Option<Box<Job>>,
        globals: &Globals,
        client: &Client,
        printer: &Printer,
    ) -> Result<Exit, Failure> {
        let startup = ready.startup.clone().unwrap_or_default();
        let first = std::mem::take(&mut ready.sent);
        let exit = self.clone().run_once(ready, globals, client, printer).await;
        // The daemon refuses the job if the file has changed before the submission.
        let has_never_run = |it: &Failure| it.error.is(Code::NotSent) || it.error.is(Code::NoFiles);
        let again = again.filter(|_| exit.as_ref().is_err_and(has_never_run));
        let Some((job, why)) = again.zip(startup.failure()) else { return exit };
        printer.message(&format!("{why}; submitting the job again when that file is saved"));
        let sender = Sender { client, progress: printer, quiet: self.quiet };
        let send = async {
            if !startup.is_saved().await {
                return Err(not_repeated("a program keeps writing that file"));
            }
            let ready = sender.send_files(sender.draft(*job).await?).await?;
            let edited =
                ready.sent.edited_since(&first).find(|path| Some(*path) != startup.changed_path());
            match edited.map(printable_bytes) {
                Some(path) => Err(not_repeated(&format!("{path} was edited since its submission"))),
                None => Ok(ready),
            }
        };
        // Since the first session, signals do not end this process by themselves.
        let mut signals = Signals::new()?;
        let ready = tokio::select! {
            ready = Box::pin(send) => ready?,
            signal = signals.next() => return Ok(Exit::after_signal(signal)),
        };
        self.run_once(ready, globals, client, printer).await
    }

    async fn run_once(
        self,
        ready: Ready,
        globals: &Globals,
        client: &Client,
        printer: &Printer,
    ) -> Result<Exit, Failure> {
        let Ready { mut submit, results, repository, held, submission, .. } = ready;
        let Ready { startup, expected, .. } = ready;
        let Self { files, ports, edits, quiet, has_labels, rejection_hint } = self;
        // A download of the whole project names all that it leaves. Otherwise the supervisor's
        // message saves a request. But that message does not belong into a file, several nodes
        // would repeat it, and it would name the results, too.
        let scope = expected.as_ref().map(|expected| expected.job.scope());
        let asks_node = match scope {
            Some(scope) => scope == Scope::Named,
            None => !quiet && (files.is_some() || submit.nodes.is_some()),
        };
        let input = UnwantedInput::watch(&submit).await?;
        let tells_written = !quiet && !asks_node && scope.is_none();
        submit.add_options(&TaskOptions { tells_written, ..TaskOptions::default() });
        let followers =
            Followers { files: files.clone(), ports: ports.clone(), edits: edits.clone() };
        let files = OutputFiles::new(files, false);
        let (folder, signals) = (globals.own_folder(client)?, Signals::new()?);
        let mut session = Session::new(client, folder, printer, quiet, files, signals);
        session.ranks.lines.has_labels = has_labels;
        session.rejection_hint = rejection_hint;
        session.submission = submission;
        session.startup = startup;
        let mut pipeline = *submit.details.pipeline.clone().unwrap_or_default();
        if scope == Some(Scope::Plain) {
            // Such a job waits for no other download.
            pipeline = Default::default();
        }
        let order = hand_over_of(&submit, results.as_ref().zip(expected.as_ref()));
        let download = results.zip(expected.as_ref()).map(|(results, expected)| {
            Download::new(results, *expected.job.clone(), Some(expected.index.clone()))
        });
        let results =
            download.transpose()?.map(|own| Returning { own, pipeline, held: held.into() });
        session.expected = expected;
        let running = session.running();
        let revision = repository.map(|root| revision::keep(root, client.clone(), running.clone()));
        let revision = revision.map(crate::spawn::task);
        let send_edits = async {
            let (edits, mut running) = (edits?, running.clone());
            let job = running.wait_for(Option::is_some).await.ok()?.as_ref()?.id.clone();
            Box::pin(edits.run(&job, client, printer)).await
        };
        let (job, key) = (session.seen(), session.key.subscribe());
        let download = results.as_ref().map(|results| &results.own);
        let lasting = Lasting { client, printer, quiet, order, download, job, key };
        let exit = tokio::select! {
            exit = Box::pin(session.run(&submit, ports, results.as_ref())) => exit,
            Some(never) = send_edits => never,
            never = Box::pin(lasting.run(&submit)) => never,
        };
        lasting.finish(session.has_printed_all()).await;
        let job = lasting.job.borrow().as_ref().map(|job| job.id.clone());
        if let Some(job) = job
            && matches!(exit, Ok(Exit::Continues))
        {
            // A server that was just taking the job over may not have got the change.
            detach(client, &job, printer).await?;
            followers.start(&job, globals, client, printer).await?;
        }
        let job = running.borrow().as_ref().map(|job| job.id.clone());
        if let Some(job) = job.filter(|_| asks_node && exit.is_ok()) {
            tell_left_files(client, &job, printer).await;
        }
        if let Some(revision) = revision {
            let _ = timeout(revision::KEPT_WITHIN, revision).await;
        }
        exit.and_then(|exit| input.check().map(|()| exit))
    }
}

/// What the daemon needs to download the results of a job in the place of this process.
fn hand_over_of(submit: &Submit, results: Option<(&Results, &Expected)>) -> HandOver {
    let results = results.filter(|(results, _)| results.root.to_str().is_some());
    let Some((results, expected)) = results else { return HandOver::default() };
    let details = Details {
        umask: Some(own_umask()),
        pipeline: submit.details.pipeline.clone(),
        result_index: expected.index.path().to_str().map(Box::from),
        infers_results: submit.details.infers_results,
        ..Details::default()
    };
    let results = Results { has_project: submit.files.is_some(), ..results.clone() };
    HandOver { results: Some(results), details }
}

fn not_repeated(why: &str) -> Failure {
    let error = Code::NotSent.error(format!("the job has not run: {why}"));
    error.hint("run the command again when the files are ready").into()
}
