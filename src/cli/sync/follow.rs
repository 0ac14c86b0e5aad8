//! Keeps sending edits to a job, whatever happens to the job or to the connection.

use tokio::time::timeout;

use super::report::Report;
use crate::api::JobStatus;
use crate::api::client::{Client, FOLLOW_AGAIN};
use crate::cli::args::Globals;
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::client::Error;
use crate::client::edits::{Source, Synced, Syncer};
use crate::client::job::JobOptions;

/// The project of a new job that follows edits.
#[derive(Clone)]
pub(in crate::cli) struct Following {
    pub(super) source: Source,
}

impl Following {
    /// `None` if the job keeps its code. `asked` is what `--sync` or `--no-sync` says.
    pub(in crate::cli) fn of(
        options: &JobOptions,
        asked: Option<bool>,
    ) -> Result<Option<Self>, Failure> {
        if !asked.unwrap_or(options.tty) {
            return Ok(None);
        }
        let source = match (options.array.is_some(), options.sends_project()) {
            (true, _) => Err(Error::usage("--sync cannot be used with --array: leave out one")),
            (_, false) => Err(Error::usage(
                "--sync needs a copy of the project: leave out --chdir and --no-upload",
            )),
            (false, true) => Source::find(options),
        };
        match source {
            Ok(source) => Ok(Some(Self { source: Source { is_chosen: true, ..source } })),
            Err(error) if asked.is_some() => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Sends edits to a job, and prints only warnings.
    pub(in crate::cli) async fn run(self, job: &str, client: &Client, printer: &Printer) -> ! {
        watch(Syncer::new(self.source, true), Report::new(printer, true), job, client).await
    }

    /// The same until `work` is done. The node applies a transfer only if it is complete.
    pub(in crate::cli) async fn during<T>(
        self,
        job: &str,
        client: &Client,
        printer: &Printer,
        work: impl Future<Output = T>,
    ) -> T {
        tokio::select! {
            done = work => done,
            never = Box::pin(self.run(job, client, printer)) => never,
        }
    }

    /// Leaves the work to a process that ends with the job. If that fails, the job is accepted
    /// nevertheless.
    pub(in crate::cli) fn in_background(
        self,
        job: &str,
        globals: &Globals,
        client: &Client,
        printer: &Printer,
    ) {
        let start = || {
            let mut command = globals.in_background(client, "sync")?;
            command.arg(job).arg("--project").arg(&self.source.root);
            command.arg(format!("--upload-max={}", self.source.bytes_max));
            Ok::<_, Failure>(command.spawn()?)
        };
        match start() {
            Ok(_) => printer.message(&format!(
                "your edits are sent in the background; to see conflicts: gpuvine sync {job}"
            )),
            Err(failure) => {
                printer.error(&failure.hint(format!("to send edits: gpuvine sync --watch {job}")));
            }
        }
    }
}

pub(super) async fn watch(
    mut syncer: Syncer,
    mut report: Report<'_>,
    job: &str,
    client: &Client,
) -> ! {
    loop {
        let round = Box::pin(round(&mut syncer, job, client));
        match report.unless_slow(job, round).await {
            Ok(Some(synced)) => {
                report.round(synced, &syncer, job);
                syncer.changed().await;
                continue;
            }
            Ok(None) => {}
            Err(error) => report.failure(error, job),
        }
        let _ = timeout(FOLLOW_AGAIN, syncer.changed()).await;
    }
}

/// `None` if the job takes no edits. Its home and its node may differ from those of the last round.
async fn round(syncer: &mut Syncer, job: &str, client: &Client) -> Result<Option<Synced>, Error> {
    let (home, job) = client.find(job).await?;
    if job.array.is_some() && job.state != JobStatus::Running {
        return Ok(None);
    }
    syncer.send([client, &home], &job).await
}
