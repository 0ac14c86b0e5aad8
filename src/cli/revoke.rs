//! `gpuvine revoke`

use std::fs::File;
use std::io::{IsTerminal as _, stdin};

use super::exit::{Exit, Failure};
use super::output::Printer;
use super::ticket::{Join, parse};
use crate::api::admin::Ban;
use crate::api::client::Client;
use crate::api::messages;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  gpuvine revoke 7f3a09c2b1e4\n  gpuvine revoke - < ticket.txt")]
pub(crate) struct Args {
    /// The id that `gpuvine invite` and `gpuvine audit` show, the ticket itself, a file with it, or
    /// - for standard input
    #[arg(value_name = "TICKET")]
    ticket: Join,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let ticket = match args.ticket {
        Join::Text(text) => text,
        // Unlike `--join`, this accepts a file that others can read: that is a reason to revoke.
        Join::File(path) => {
            let fail = |error| Failure::usage(format!("cannot read {}: {error}", path.display()));
            parse(&path.display().to_string(), File::open(&path).map_err(fail)?, false)?.to_string()
        }
        Join::Stdin => parse("standard input", stdin(), stdin().is_terminal())?.to_string(),
    };
    let banned = client.ban(&Ban::Revoke { ticket }).await?;
    messages::unreached(&banned.unreached).inspect(|note| printer.message(note));
    messages::old_nodes(&banned.old_nodes, "still accepted by")
        .inspect(|note| printer.message(note));
    printer.value(&banned, |banned| {
        let id = banned.revoked.as_deref().unwrap_or_default();
        match &banned.spared[..] {
            [] => format!("ticket {id} is revoked"),
            users => format!(
                "ticket {id} is revoked; these machines have used it and stay members: {}",
                messages::list(users)
            ),
        }
    })
}
