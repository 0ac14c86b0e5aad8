//! `gpuvine remove`

use super::exit::{Exit, Failure};
use super::invite::user;
use super::output::Printer;
use crate::api::admin::Ban;
use crate::api::client::Client;
use crate::api::messages;
use crate::client::when;
use crate::model::time::WallTime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine remove ada")]
pub(crate) struct Args {
    /// The name that was given to `gpuvine invite --user`
    #[arg(value_name = "USER", value_parser = user)]
    user: String,
    /// Also undo what the user's machines did as admins after this time: 2h (ago), yesterday
    #[arg(long, value_parser = when::past, value_name = "WHEN")]
    since: Option<WallTime>,
    /// Remove the user even if no known machine or ticket has that name
    #[arg(long)]
    force: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let since = args.since.map(|since| format!("{since:.3}"));
    let remove = Ban::Remove { user: args.user.clone(), since, force: args.force };
    let banned = client.ban(&remove).await?;
    messages::unreached(&banned.unreached).inspect(|note| printer.message(note));
    messages::old_nodes(&banned.old_nodes, "still accepted by")
        .inspect(|note| printer.message(note));
    messages::undone(banned.undone).inspect(|note| printer.message(note));
    banned.warnings.iter().for_each(|note| printer.message(note));
    printer.value(&banned, |banned| match &banned.machines[..] {
        [] => format!("{} is removed, with all tickets", args.user),
        machines => format!(
            "{} is removed, with all tickets and these machines: {}",
            args.user,
            messages::list(machines)
        ),
    })
}
