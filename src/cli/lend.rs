//! `gpuvine lend` and `gpuvine reclaim`

use humantime::format_duration;

use super::exit::{Exit, Failure};
use super::invite::user;
use super::limits::{secs, tell_unknown};
use super::output::Printer;
use crate::api::client::Client;
use crate::api::lending::{Hours, LendingChange, LendingView, Schedule};
use crate::api::messages;
use crate::client::progress::Notice;
use crate::clock::Wait;
use crate::model::time::Duration;

const ASK_AGAIN: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  gpuvine lend
  gpuvine lend --hours 19-8 --hours sat,sun
  gpuvine lend --idle

Without options, the machine is lent as before, or always if it is the first time.
`gpuvine reclaim` takes it back. Your own jobs run here at all times.")]
pub(crate) struct Args {
    /// Only at these local times: 19-8, 'mon-fri 18:30-07:00', sat,sun; can be repeated
    #[arg(long, value_parser = hours, value_name = "TIMES")]
    hours: Vec<String>,
    /// Only when no other program has used a GPU for this time [default: 10m]
    #[arg(long, value_parser = secs, value_name = "TIME", num_args = 0..=1)]
    #[arg(default_missing_value = "10m")]
    idle: Option<u32>,
    /// At all times
    #[arg(long, conflicts_with_all = ["hours", "idle"])]
    always: bool,
    /// The longest time that jobs of others get to save their work [default: their --grace]
    #[arg(long, value_parser = secs, value_name = "TIME", conflicts_with_all = ["status", "unset"])]
    max_grace: Option<u32>,
    /// The owner of the workstation [default: the user of its ticket, or your account]
    #[arg(long, value_parser = user, value_name = "USER")]
    owner: Option<String>,
    /// Only show whether this machine is lent
    #[arg(long, conflicts_with_all = ["hours", "idle", "always", "owner", "unset"])]
    status: bool,
    /// Make this machine a server again, which runs every user's jobs
    #[arg(long, conflicts_with_all = ["hours", "idle", "always", "owner"])]
    unset: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  gpuvine reclaim\n  gpuvine reclaim --for 3h")]
pub(crate) struct ReclaimArgs {
    /// Lend it again after this time [default: at the next `gpuvine lend`]
    #[arg(long = "for", value_parser = secs, value_name = "TIME")]
    secs: Option<u32>,
    /// Kill other users' jobs immediately, without a grace period
    #[arg(long)]
    now: bool,
}

fn hours(text: &str) -> Result<String, String> {
    text.parse::<Hours>().map(|_| text.to_owned())
}

pub(crate) async fn lend(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    tell_unknown(&args.owner, client, printer).await?;
    let schedule = Schedule { hours: args.hours, idle_secs: args.idle };
    let schedule = (args.always || schedule != Schedule::default()).then_some(schedule);
    let account = std::env::var("SUDO_USER").ok().filter(|_| rustix::process::geteuid().is_root());
    let change = match args.unset {
        true => LendingChange::Unset,
        false => LendingChange::Lend {
            schedule,
            owner: args.owner,
            account,
            max_grace_secs: args.max_grace,
        },
    };
    let view = client.lending((!args.status).then_some(&change)).await?;
    if let Some(account) = view.runs_jobs_as.as_ref().filter(|_| view.owner.is_some()) {
        printer.message(&format!(
            "jobs of others run as {account} here; `gpuvine doctor` says which files of that \
             account they can reach"
        ));
    }
    show(&view, printer)
}

/// Returns when the jobs that give way have left the GPUs.
pub(crate) async fn reclaim(
    ReclaimArgs { secs, now }: ReclaimArgs,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let mut view = client.lending(Some(&LendingChange::Reclaim { secs, now })).await?;
    view.warnings.drain(..).for_each(|line| printer.message(&line));
    if !view.preemptible_jobs.is_empty() {
        printer.message(&format!(
            "these jobs are being preempted: {}",
            messages::list(&view.preemptible_jobs)
        ));
    }
    let mut notice = Notice::new(printer, now);
    let mut wait = Wait::new("preempted jobs to save", ASK_AGAIN);
    while !view.preemptible_jobs.is_empty() && view.closed_because.is_some() {
        let jobs = messages::list(&view.preemptible_jobs);
        let told = || format!("waiting for {jobs} to save; `gpuvine reclaim --now` does not wait");
        notice.during(told, wait.pause()).await;
        view = client.lending(None).await?;
    }
    show(&view, printer)
}

fn show(view: &LendingView, printer: &Printer) -> Result<Exit, Failure> {
    view.warnings.iter().for_each(|line| printer.message(line));
    if !view.other_jobs.is_empty() {
        let jobs = messages::list(&view.other_jobs);
        printer.message(&format!(
            "these earlier jobs are not preemptible, and run to their end: {jobs}"
        ));
    }
    printer.value(view, |LendingView { node, owner, schedule, closed_because, .. }| {
        let Some(owner) = owner else {
            return format!("{node} is not lent: it takes all jobs, as a server does");
        };
        let hours =
            (!schedule.hours.is_empty()).then(|| format!(" at {}", schedule.hours.join(" and ")));
        let idle = schedule.idle_secs.map(|secs| format_duration(Duration::from_secs(secs.into())));
        let idle = idle.map(|time| format!(" after {time} without other programs on its GPUs"));
        let when: String = hours.into_iter().chain(idle).collect();
        match closed_because {
            Some(why) if when.is_empty() => format!("{node} runs only jobs of {owner}: {why}"),
            Some(why) => format!("{node} runs only jobs of {owner}: {why}; it is lent{when}"),
            None => format!(
                "{owner} lends {node} to preemptible jobs{when}; `gpuvine reclaim` takes it back"
            ),
        }
    })
}
