//! `gpuvine reserve`

use super::exit::{Exit, Failure};
use super::invite::user;
use super::limits::tell_unknown;
use super::output::Printer;
use crate::api::admin::{NewReservation, ReservationChange};
use crate::api::client::Client;
use crate::api::history::ReservationView;
use crate::client::when;
use crate::model::gpu_spec::GpuSpec;
use crate::model::time::WallTime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  gpuvine reserve
  gpuvine reserve @vision --gpus a100:8 --from 2027-03-01 --until 2027-03-08
  gpuvine reserve --remove 5f03c2a9

A date means the beginning of that day. Other users' preemptible jobs may use idle reserved GPUs.")]
pub(crate) struct Args {
    /// The user, or @ and the name of a group; without one, the reservations are listed
    #[arg(value_parser = user, requires_all = ["gpus", "until"])]
    user: Option<String>,
    /// Number of GPUs, on as few nodes as possible; with a model or a memory: a100:80G:8
    #[arg(short = 'G', long, value_name = "[MODEL:][SIZE:]N", requires = "user")]
    gpus: Option<GpuSpec>,
    /// Only GPUs of this node
    #[arg(long, value_name = "NODE", requires = "user")]
    node: Option<String>,
    /// The start: +2h, 18:00, tomorrow, 2027-03-01 [default: now]
    #[arg(long, value_parser = start, value_name = "WHEN", requires = "user")]
    from: Option<WallTime>,
    /// The end, in the same format as the start
    #[arg(long, alias = "to", value_parser = when::future, value_name = "WHEN", requires = "user")]
    until: Option<WallTime>,
    /// End the reservation with this id
    #[arg(long, value_name = "ID", conflicts_with = "user")]
    remove: Option<String>,
}

fn start(text: &str) -> Result<WallTime, String> {
    if text == "now" { Ok(WallTime(0)) } else { when::future(text) }
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let change = match args {
        Args { user: Some(user), gpus: Some(gpus), until: Some(until), node, from, .. } => {
            tell_unknown([&user], client, printer).await?;
            let (gpus, from, until) =
                (gpus.to_string(), from.map(|it| it.to_string()), until.to_string());
            Some(ReservationChange::Add(NewReservation { user, gpus, node, from, until }))
        }
        Args { remove, .. } => remove.map(|id| ReservationChange::Remove { id }),
    };
    let answer = client.reservations(change.as_ref()).await?;
    answer.warnings.iter().for_each(|warning| printer.message(warning));
    printer.value(&answer.reservations, |all| {
        if all.is_empty() { "no GPUs are reserved".into() } else { table(all, printer) }
    })
}

pub(super) fn table(all: &[ReservationView], printer: &Printer) -> String {
    let local = |text: &String| text.parse().map_or_else(|_| text.clone(), when::local_text);
    let row = |it: &ReservationView| {
        vec![
            it.id.clone(),
            it.user.clone(),
            it.gpus.to_string(),
            local(&it.from),
            local(&it.until),
            it.nodes.clone(),
        ]
    };
    printer.table(
        &["RESERVATION", "FOR", "GPUS", "FROM", "UNTIL", "NODES"],
        all.iter().map(row).collect(),
    )
}
