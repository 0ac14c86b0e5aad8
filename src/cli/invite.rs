//! `gpuvine invite`

use std::io::IsTerminal as _;

use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::Code;
use crate::api::admin::{Invite, Invited};
use crate::api::client::{Client, ClientError};
use crate::api::messages;
use crate::auth::{Roles, TICKET_USES_MAX};
use crate::client::when::with_local_times;
use crate::clock;
use crate::daemon::setup;
use crate::model::temporary;
use crate::model::text;
use crate::model::time::{Duration, WallTime, parse_duration};

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine invite --role node,submit --expires 2h\n  gpuvine invite --role node,submit,admin --user ada\n  gpuvine invite --temporary > ticket"
)]
pub(crate) struct Args {
    /// Roles of the new machine: node (run tasks, admit others), submit (submit jobs), admin
    /// (invite, expel, set limits, cancel any job)
    #[arg(long, default_value = "node,submit", value_name = "ROLES")]
    role: Roles,
    /// For machines that come and go, such as rented containers or allocations of Slurm: they run
    /// jobs while the other nodes are busy, and keep nothing
    #[arg(long, conflicts_with = "role")]
    temporary: bool,
    /// How long the ticket is valid; machines that have joined remain members
    #[arg(long, default_value = "24h", value_parser = parse_duration, value_name = "TIME")]
    expires: Duration,
    /// How many machines can join with this ticket [default: 1, with --temporary 100]
    #[arg(long, default_value_t = 1, value_name = "N", hide_default_value = true,
        default_value_if("temporary", "true", "100"),
        value_parser = clap::value_parser!(u32).range(1..=i64::from(TICKET_USES_MAX)))]
    uses: u32,
    /// Make this user the owner of all jobs submitted on the machine; with --temporary, run only
    /// the jobs of this user there
    #[arg(long, value_name = "NAME", value_parser = user)]
    user: Option<String>,
}

pub(crate) async fn run(
    args: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let invitation = invite(&args, globals, client).await?;
    let refusal = "a machine with this ticket is refused by";
    messages::old_nodes(&invitation.old_nodes, refusal).inspect(|note| printer.message(note));
    if invitation.is_only_admin && !args.role.admin && !args.temporary && !printer.json {
        printer.message(
            "this machine is the only admin: make a second one with `gpuvine invite --role \
             node,submit,admin`, so that the mesh does not depend on it",
        );
    }
    let whom = match args.uses {
        1 => "one machine".to_owned(),
        uses => format!("{uses} machines"),
    };
    let id = invitation.id.as_ref().map(|id| format!(", id {id}")).unwrap_or_default();
    let about = format!(
        "ticket for {whom}, roles {}, valid until {}{id}",
        invitation.roles,
        with_local_times(&invitation.expires)
    );
    let join = if args.temporary { "gpuvine up --join" } else { "gpuvine start --join" };
    if printer.json || !std::io::stdout().is_terminal() {
        // For scripts: only the ticket on standard output.
        if !printer.json {
            printer.message(&format!("{about}; on the new machine run `{join} FILE`"));
        }
        return printer.value(&invitation, |invitation| invitation.ticket.clone());
    }
    printer.message(&format!("{about}; on the new machine run:"));
    printer.line(&format!("\n  {join} {}\n", invitation.ticket))?;
    printer.message(&format!(
        "keep the ticket secret until it is used; to keep it out of the shell history, run \
         `{join} -` and paste it",
    ));
    Ok(Exit::Done)
}

async fn invite(args: &Args, globals: &Globals, client: &Client) -> Result<Invited, Failure> {
    let millis = u64::try_from(args.expires.as_millis()).unwrap_or(u64::MAX);
    let expires = WallTime(clock::wall().0.saturating_add(millis));
    let Args { role, uses, .. } = *args;
    let user = args.user.clone();
    let roles = if args.temporary { temporary::ROLE.to_owned() } else { role.to_string() };
    let invite = Invite { roles, user, uses, expires: format!("{expires:.3}") };
    match client.invite(&invite).await {
        Err(error) if !args.temporary && needs_own_key(&error, globals) => {}
        answer => return Ok(answer?),
    }
    let addresses = client.addresses().await?.addresses;
    let made = setup::invite(&globals.paths()?, role, invite.user, uses, expires, addresses)?;
    let setup::Invitation { ticket, expires, roles, uses } = made;
    Ok(Invited {
        ticket,
        expires,
        roles,
        uses,
        id: None,
        old_nodes: Vec::new(),
        is_only_admin: false,
    })
}

/// Whether this command has to sign with the mesh key itself: the daemon has an earlier version, or
/// the key is in another folder than the daemon's.
pub(super) fn needs_own_key(error: &ClientError, globals: &Globals) -> bool {
    let ClientError::Api(error) = error else { return false };
    let has_key =
        || globals.paths().is_ok_and(|paths| std::fs::File::open(paths.mesh_key()).is_ok());
    error.is(Code::NoSuchPath) || error.is(Code::NotAllowed) && has_key()
}

/// Parses `--user`: the name is shown as the owner of jobs.
pub(crate) fn user(text: &str) -> Result<String, String> {
    if text::is_name(text) { Ok(text.to_owned()) } else { Err(text::NAME_RULE.to_owned()) }
}
