//! `gpuvine limits`

use std::collections::BTreeSet;

use super::exit::{Exit, Failure};
use super::invite::user;
use super::output::Printer;
use crate::api::admin::{LimitChange, LimitSource, LimitView};
use crate::api::client::Client;
use crate::api::messages;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine limits\n  gpuvine limits set ada --gpus 8 --priority 5\n  gpuvine limits set '*' --gpus 4\n  gpuvine limits unset ada"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Print the limits that apply; the same as `gpuvine limits`
    #[command(alias = "ls", after_help = "Example:\n  gpuvine limits list")]
    List,
    /// Set the limit or the priority of a user; what you leave out stays as it is
    #[command(after_help = "Example:\n  gpuvine limits set ada --gpus 8 --priority 5")]
    Set {
        /// The owner of jobs, or * for all users without a value of their own
        #[arg(value_parser = user)]
        user: String,
        /// Most GPUs that the user may have at once, or `any`
        #[arg(long, value_name = "N", value_parser = gpus, required_unless_present = "priority")]
        gpus: Option<u32>,
        /// Waiting jobs of users with a higher priority start first; the default is 0
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        priority: Option<i32>,
    },
    /// Remove the limit and the priority of a user
    #[command(after_help = "Example:\n  gpuvine limits unset ada")]
    Unset {
        /// The owner of jobs, or *
        #[arg(value_parser = user)]
        user: String,
    },
}

fn gpus(text: &str) -> Result<u32, String> {
    match text {
        "any" => Ok(u32::MAX),
        _ => text.parse().map_err(|_| "it is neither a number of GPUs nor `any`".into()),
    }
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let limits = match args.action {
        None | Some(Action::List) => client.limits().await?,
        Some(Action::Set { user, gpus, priority }) => {
            let nodes = client.nodes().await?;
            let users: BTreeSet<&String> = nodes.iter().filter_map(|it| it.user.as_ref()).collect();
            if user != "*" && !users.is_empty() && !users.contains(&user) {
                let users = messages::list(users);
                printer.message(&format!("no known machine has the user {user}, only: {users}"));
            }
            client.change_limit(&LimitChange { user, gpus, priority, unset: false }).await?
        }
        Some(Action::Unset { user }) => {
            client
                .change_limit(&LimitChange { user, unset: true, ..LimitChange::default() })
                .await?
        }
    };
    messages::unreached(&limits.unreached).inspect(|note| printer.message(note));
    messages::old_nodes(&limits.old_nodes, "ignored while the controller is one of")
        .inspect(|note| printer.message(note));
    printer.value(&limits.users, |users| {
        printer.table(&["USER", "GPUS", "PRIORITY", "NOTE"], users.iter().map(row).collect())
    })
}

fn row(limit: &LimitView) -> Vec<String> {
    let sources = [("GPUs", limit.gpus_from), ("priority", limit.priority_from)];
    let notes = sources.into_iter().filter_map(|(what, source)| match source {
        LimitSource::AllUsers => Some(format!("{what} from *")),
        LimitSource::Founder => Some(format!("{what} from the founder's gpus_per_user")),
        LimitSource::Default | LimitSource::Rule => None,
    });
    vec![
        limit.user.clone(),
        limit.gpus.map_or_else(|| "any".into(), |gpus| gpus.to_string()),
        limit.priority.to_string(),
        notes.collect::<Vec<_>>().join(", "),
    ]
}
