//! `gpuvine serve`

mod warnings;

use std::path::PathBuf;

use humantime::format_duration;

use self::warnings::{tell_what_was_found, warn};
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::run::{self, View};
use super::services::last_lines;
use crate::api::client::Client;
use crate::api::services::ServiceView;
use crate::api::{Code, JobStatus, JobView, messages};
use crate::client::job::groups;
use crate::client::job::{JobOptions, Merge as _, merge_fields};
use crate::client::sources::job_file;
use crate::client::submit::Sender;
use crate::clock;
use crate::clock::Wait;
use crate::model::array::{Array, Indexes};
use crate::model::service::{Service, ServiceSpec};
use crate::model::time::{Duration, parse_duration};

pub(super) const EXAMPLES: &str = "\
Examples:
\x20 gpuvine serve --name chat --port 8000 --allow all -- vllm serve Qwen/Qwen3-8B --host 127.0.0.1
\x20 gpuvine serve --name smol --replicas 0-4 -- llama-server -m smol.gguf --port {port}

It returns when the service has answered, or with -d at once. The same --name replaces a service.

This command starts a service. `gpuvine services` lists and stops services. `gpuvine service` is \
unrelated: it installs the daemon as a system service.";

const IDLE: Duration = Duration::from_mins(10);
const START_TIMEOUT: Duration = Duration::from_mins(20);
/// OpenAI's clients wait so long.
const MAX_WAIT: Duration = Duration::from_mins(10);
const CONCURRENCY: u32 = 8;

/// How long a reason to wait has to hold before it is printed.
const TOLD_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(mut_args = hide_unfit)]
pub(crate) struct Args {
    /// The port on which the command listens [default: a free one, in {port} and $PORT]
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Send no requests to a replica before it answers this HTTP path, e.g. /health
    #[arg(long, value_name = "PATH")]
    ready: Option<String>,
    /// Stop a replica that has been idle for this time [default: 10m]
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    idle: Option<Duration>,
    /// Number of replicas, or a range for scaling with the load [default: 0-1; 1 for a service that
    /// has neither GPUs nor --idle]
    #[arg(long, value_parser = replicas, value_name = "N|MIN-MAX")]
    replicas: Option<(u32, u32)>,
    /// Target number of concurrent requests per replica [default: 8]
    #[arg(long, value_name = "N")]
    concurrency: Option<u32>,
    /// Who may call it besides you: users, @groups, or all; can be repeated
    #[arg(long, value_delimiter = ',', value_name = "USER|@GROUP|all")]
    allow: Vec<String>,
    /// The HTTP paths that other users may call, including their subpaths; / for all [default: the
    /// inference paths if the server lists models, otherwise all]
    #[arg(long, value_delimiter = ',', value_name = "PATH")]
    paths: Vec<String>,
    /// Name of a model that the service offers, for servers that list their models only with an API
    /// key; can be repeated
    #[arg(long, value_name = "NAME")]
    model: Vec<String>,
    /// A replica has failed if it is not ready after this time [default: 20m]
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    start_timeout: Option<Duration>,
    /// How long a request waits for a replica [default: 10m]
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    max_wait: Option<Duration>,
    /// Read options and the command from a TOML file; the command line overrides it
    #[arg(long, value_name = "JOB.TOML", help_heading = groups::SUBMISSION)]
    file: Option<PathBuf>,
    /// Submit nothing: say which node and GPUs a replica would get
    #[arg(long, help_heading = groups::SUBMISSION)]
    explain: bool,
    /// Print only warnings
    #[arg(short, long, help_heading = groups::OUTPUT, display_order = groups::LAST - 1)]
    quiet: bool,
    #[command(flatten)]
    job: JobOptions,
}

merge_fields!(Args:
    port ready idle replicas concurrency allow paths model start_timeout max_wait file explain
    quiet job
);

fn hide_unfit(option: clap::Arg) -> clap::Arg {
    let unfit = ["array", "keep_going", "no_retry_on", "nodes", "restart_on", "retries", "tty"];
    if unfit.contains(&option.get_id().as_str()) { option.hide(true) } else { option }
}

fn replicas(text: &str) -> Result<(u32, u32), String> {
    let (least, most) =
        text.split_once('-').or_else(|| text.split_once("..")).unwrap_or((text, text));
    least.trim().parse().ok().zip(most.trim().parse().ok()).ok_or_else(|| "examples: 2, 0-4".into())
}

impl Args {
    /// Refuses `serve list` and the like, where `list` would be taken for the server's program.
    fn refuse_subcommand(&self) -> Result<(), Failure> {
        let word = self.job.command.first().and_then(|word| word.to_str()).unwrap_or_default();
        let hints = super::synonyms::hints(&["serve", word]);
        if hints.is_empty() || self.job.name.is_some() || self.file.is_some() {
            return Ok(());
        }
        let told = format!("`gpuvine serve` starts a service, and has no subcommand `{word}`");
        Err(hints.into_iter().fold(Failure::usage(told), Failure::hint))
    }

    fn spec(&self, job: &JobOptions) -> Result<ServiceSpec, Failure> {
        let unfit = [
            ("--array", job.array.is_some(), "use --replicas"),
            ("--nodes", job.has_several_nodes(), "a replica runs on one node; use --replicas"),
            ("--retries", self.job.retries.is_some(), "a replica always starts again"),
            ("--no-retry-on", self.job.no_retry_on.is_some(), "a replica always starts again"),
            ("--restart-on", self.job.restart_on.is_some(), "a replica always starts again"),
            ("--tty", job.tty, "use `gpuvine shell NAME`"),
        ];
        if let Some((option, _, hint)) = unfit.into_iter().find(|(_, is_given, _)| *is_given) {
            return Err(Failure::usage(format!("a service cannot have {option}: {hint}")));
        }
        let name = job
            .name
            .clone()
            .ok_or_else(|| Failure::usage("a service needs a name: add --name chat"))?;
        let stays = job.gpu_count() == 0 && self.idle.is_none();
        let (least, most) = self.replicas.unwrap_or_else(|| (stays.into(), 1));
        if self.idle.is_some() && least == most && most > 0 {
            return Err(Failure::usage(format!(
                "--idle never ends one of --replicas {most}: write 0-{most}"
            )));
        }
        let allowed = self.allow.iter().map(|name| name.trim()).filter(|name| !name.is_empty());
        let spec = ServiceSpec {
            name,
            generation: 0,
            port: self.port,
            ready: self.ready.clone(),
            least,
            most,
            concurrency: self.concurrency.unwrap_or(CONCURRENCY),
            idle_secs: self.idle.unwrap_or(IDLE).as_secs(),
            start_secs: self.start_timeout.unwrap_or(START_TIMEOUT).as_secs(),
            wait_secs: self.max_wait.unwrap_or(MAX_WAIT).as_secs(),
            allow: allowed.map(str::to_owned).collect(),
            paths: self.paths.iter().map(|path| path.trim().to_owned()).collect(),
            models: self.model.clone(),
            is_single: most == 1 && !job.out_shared.is_empty(),
        };
        spec.check().map(|()| spec).map_err(Failure::usage)
    }
}

pub(super) async fn run(
    mut args: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    args.refuse_subcommand()?;
    if let Some(path) = args.file.take() {
        let mut merged: Args = job_file::read(&path, !args.job.command.is_empty())?;
        let quiet = args.quiet || merged.quiet;
        merged.job.give_way(&args.job).tell(&path, printer, quiet);
        merged.merge(args);
        args = merged;
    }
    // Each replica would otherwise start without what the last one has written.
    args.job.out_shared.append(&mut args.job.out);
    let Args { quiet, explain, .. } = args;
    let view = View { quiet, explain, ..View::default() };
    // Without `--out`, `--fresh` still gives up the data of the present version.
    let of_run =
        run::Args { job: JobOptions { fresh: false, ..args.job.clone() }, file: None, view };
    let (mut job, mut view) = of_run.complete(true, printer)?;
    job.options.fresh |= args.job.fresh;
    run::resolve(&mut job, &mut view, client, printer).await?;
    if !std::mem::take(&mut job.options.out).is_empty() && job.options.out_shared.is_empty() {
        printer.message(
            "the project's `out` is only for jobs; a service keeps what --out-shared names",
        );
    }
    let spec = args.spec(&job.options)?;
    job.options.retries = None;
    job.options.no_retry_on = None;
    job.options.array = Some(Array { indexes: Indexes::first(1), at_once: None });
    job.details.service = Some(Box::new(Service { spec: spec.clone(), ..Service::default() }));
    let sender = Sender { client, progress: printer, quiet };
    if view.explain {
        return run::explain::print(&sender.explain(sender.draft(job).await?).await?, printer);
    }
    warn(&spec, &job.options, client, printer).await?;

    let files = job.options.files.clone();
    let ready = sender.send_files(sender.draft(job).await?).await?;
    let job = sender.detach(&ready).await?;
    drop(ready);
    job.warnings.iter().flatten().for_each(|warning| printer.message(warning));
    run::detached::follow(&job.id, &files, &[], globals, client, printer).await?;
    let waits = !args.job.detach && !args.job.hold;
    if !quiet {
        printer.message(&format!(
            "{} accepted; to see its output: gpuvine logs -f {}",
            spec.name, job.id
        ));
    }
    let service = Box::pin(listed(&job, waits, sender, printer)).await?;
    tell_what_was_found(&spec, &service, quiet, printer);
    if waits && !quiet {
        let idle = format_duration(Duration::from_secs(spec.idle_secs));
        let ends = if spec.least == 0 {
            format!(", and sleeps after {idle} without use")
        } else {
            String::new()
        };
        printer.message(&format!("{0} is ready{ends}; to call it: gpuvine connect {0}", spec.name));
    }
    printer.value(&service, |service| service.job.clone())
}

/// Waits until a new version is listed, and with `waits` until it alone gets new connections.
async fn listed(
    job: &JobView,
    waits: bool,
    Sender { client, quiet, .. }: Sender<'_>,
    printer: &Printer,
) -> Result<ServiceView, Failure> {
    let mut reason = (String::new(), None);
    let mut round = 0_u64;
    let mut wait = Wait::short("a service to be ready");
    loop {
        round += 1;
        // Changes usually come by themselves.
        let is_live = round.is_multiple_of(10);
        let mut versions =
            client.until_answered(async |client| client.services(is_live).await).await?;
        versions.retain(|version| version.own && version.name == job.name);
        let (new, others): (Vec<_>, Vec<_>) =
            versions.into_iter().partition(|version| version.job == job.id);
        let is_alone =
            others.iter().all(|other| other.replicas_ready == 0 || other.state == "unreachable");
        match new.into_iter().next() {
            Some(new) if !waits || new.proven && is_alone => return Ok(new),
            Some(new) if new.failed_replica.is_none() || new.proven => {
                if reason.0 != new.reason {
                    reason = (new.reason, Some(clock::now() + TOLD_AFTER));
                } else if reason.1.take_if(|at| *at <= clock::now()).is_some()
                    && !quiet
                    && !reason.0.is_empty()
                {
                    printer.message(&format!("waiting: {}", reason.0));
                }
            }
            _ => {
                check_alive(&job.id, others.iter().any(|other| other.proven), client, printer)
                    .await?;
            }
        }
        wait.pause().await;
    }
}

/// Fails if a new version has failed or ended, after printing its last lines.
async fn check_alive(
    id: &str,
    has_other: bool,
    client: &Client,
    printer: &Printer,
) -> Result<(), Failure> {
    let (_, job) = client.until_answered(async |client| client.find(id).await).await?;
    let failure = job.details.service.as_deref().and_then(messages::service_failure);
    let told = match (job.state, failure) {
        (JobStatus::Rejected, _) => job.reason.clone(),
        (state, None) if state.is_ended() => job.reason.clone(),
        (_, None) => return Ok(()),
        (_, failure) => failure,
    };
    if let Some(failure) = job.details.service.as_ref().and_then(|service| service.failure.as_ref())
    {
        last_lines(&job.name, &format!("{id}.{}", failure.index), client, printer).await;
    }
    let error =
        Code::Failed.error(format!("{} is not ready: {}", job.name, told.unwrap_or_default()));
    Err(match () {
        () if has_other => error.hint("the other version of it goes on serving"),
        () if job.state.is_ended() => error,
        () => error.hint(format!(
            "it is tried again after a pause; to end that: gpuvine services stop {}",
            job.name
        )),
    }
    .into())
}
