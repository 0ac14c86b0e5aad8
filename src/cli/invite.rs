//! `gpuvine invite`

use std::io::IsTerminal as _;

use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;
use crate::auth::{Roles, TICKET_USES_MAX};
use crate::clock;
use crate::daemon::setup;
use crate::model::text;
use crate::model::time::{Duration, WallTime, parse_duration};

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine invite --role node,submit --expires 2h")]
pub(crate) struct Args {
    /// Roles of the new machine: node (run tasks, admit others), submit (submit jobs), admin
    #[arg(long, default_value = "node,submit", value_name = "ROLES")]
    role: Roles,
    /// How long the ticket is valid; machines that have joined remain members
    #[arg(long, default_value = "24h", value_parser = parse_duration, value_name = "TIME")]
    expires: Duration,
    /// How many machines can join with this ticket
    #[arg(long, default_value_t = 1, value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=i64::from(TICKET_USES_MAX)))]
    uses: u32,
    /// Make this user the owner of all jobs submitted on the machine
    #[arg(long, value_name = "NAME", value_parser = user)]
    user: Option<String>,
}

pub(crate) async fn run(
    args: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let paths = globals.paths()?;
    let addresses = client.addresses().await?.addresses;
    let millis = u64::try_from(args.expires.as_millis()).unwrap_or(u64::MAX);
    let expires = WallTime(clock::wall().0.saturating_add(millis));
    let invitation = setup::invite(&paths, args.role, args.user, args.uses, expires, addresses)?;
    let whom = match args.uses {
        1 => "one machine".to_owned(),
        uses => format!("{uses} machines"),
    };
    let about =
        format!("ticket for {whom}, roles {}, valid until {}", args.role, invitation.expires);
    if printer.json || !std::io::stdout().is_terminal() {
        // For scripts: only the ticket on standard output.
        if !printer.json {
            printer.message(&format!("{about}; on the new machine run `gpuvine up --join FILE`"));
        }
        return printer.value(&invitation, |invitation| invitation.ticket.clone());
    }
    printer.message(&format!("{about}; on the new machine run:"));
    printer.line(&format!("\n  gpuvine up --join {}\n", invitation.ticket))?;
    printer.message(
        "keep the ticket secret until it is used; to keep it out of the shell history, run \
         `gpuvine up --join -` and paste it",
    );
    Ok(Exit::Done)
}

/// Parses `--user`: the name is shown as the owner of jobs.
pub(crate) fn user(text: &str) -> Result<String, String> {
    if text::is_name(text) { Ok(text.to_owned()) } else { Err(text::NAME_RULE.to_owned()) }
}
