//! `gpuvine limits`

use std::collections::BTreeSet;

use super::exit::{Exit, Failure};
use super::invite::user;
use super::output::Printer;
use crate::api::admin::{LimitChange, LimitSource, LimitView};
use crate::api::client::Client;
use crate::api::messages;
use crate::client::job::time_limit::duration;
use crate::model::time::{Duration, parse_duration};

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine limits\n  gpuvine limits set ada --gpus 8 --priority 5\n  gpuvine limits set '*' --gpus 4 --max-priority 0 --max-time 3d\n  gpuvine limits set @vision --members ada,bob --share 3 --gpus 16\n  gpuvine limits unset ada"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
}

/// The options of `set` besides `--gpus`.
const OTHERS: [&str; 6] = ["priority", "share", "max_priority", "max_time", "max_grace", "members"];

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Print the limits that apply; the same as `gpuvine limits`
    #[command(alias = "ls", after_help = "Example:\n  gpuvine limits list")]
    List,
    /// Set the limits of a user or a group; limits that you omit do not change
    #[command(after_help = "Example:\n  gpuvine limits set ada --gpus 8 --priority 5")]
    Set {
        /// A user, @ and the name of a group, or * for all users without a value of their own
        #[arg(value_parser = user)]
        user: String,
        /// Maximum number of GPUs that the user, or the whole group, may use at once, or `any`
        #[arg(long, value_name = "N", value_parser = gpus)]
        #[arg(required_unless_present_any = OTHERS)]
        gpus: Option<u32>,
        /// Waiting jobs of users with a higher priority start first; the default is 0
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        priority: Option<i32>,
        /// Fair-share weight: when GPUs are scarce, get as much GPU time as N users
        #[arg(long, value_name = "N")]
        share: Option<u32>,
        /// The highest --priority of jobs; 20 allows all
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        max_priority: Option<i8>,
        /// The longest --time of jobs, which is also their default; 0 for any
        #[arg(long, value_name = "TIME", value_parser = duration)]
        max_time: Option<u64>,
        /// The longest --grace that jobs get [default: that of --max-time]
        #[arg(long, value_name = "TIME", value_parser = secs)]
        max_grace: Option<u32>,
        /// All users of the group, separated by commas
        #[arg(long, value_name = "USERS", value_delimiter = ',', value_parser = user)]
        members: Option<Vec<String>>,
    },
    /// Remove the limits of a user, or a group with its reservations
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

pub(super) fn secs(text: &str) -> Result<u32, String> {
    parse_duration(text)?.as_secs().try_into().map_err(|_| "that is over a century".into())
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let limits = match args.action {
        None | Some(Action::List) => client.limits().await?,
        Some(Action::Set {
            user,
            gpus,
            priority,
            share,
            max_priority,
            max_time,
            max_grace,
            members,
        }) => {
            tell_unknown(members.iter().flatten().chain([&user]), client, printer).await?;
            let change = LimitChange {
                user,
                gpus,
                priority,
                share,
                max_priority,
                max_time_secs: max_time,
                max_grace_secs: max_grace,
                members,
                unset: false,
            };
            client.change_limit(&change).await?
        }
        Some(Action::Unset { user }) => {
            client
                .change_limit(&LimitChange { user, unset: true, ..LimitChange::default() })
                .await?
        }
    };
    limits.warnings.iter().for_each(|note| printer.message(note));
    messages::unreached(&limits.unreached).inspect(|note| printer.message(note));
    messages::old_nodes(&limits.old_nodes, "ignored while the controller is one of")
        .inspect(|note| printer.message(note));
    printer.value(&limits.users, |users| {
        printer.table(&["USER", "GPUS", "PRIORITY", "NOTE"], users.iter().map(row).collect())
    })
}

/// Warns of names that are probably typing errors.
pub(super) async fn tell_unknown(
    names: impl IntoIterator<Item = &String>,
    client: &Client,
    printer: &Printer,
) -> Result<(), Failure> {
    let nodes = client.nodes().await?;
    let users: BTreeSet<&String> = nodes.iter().filter_map(|it| it.user.as_ref()).collect();
    for user in names.into_iter().filter(|it| !it.starts_with(['*', '@'])) {
        if !users.is_empty() && !users.contains(user) {
            let users = messages::list(users.clone());
            printer.message(&format!("no known machine has the user {user}, only: {users}"));
        }
    }
    Ok(())
}

fn row(limit: &LimitView) -> Vec<String> {
    let sources = [("GPUs", limit.gpus_from), ("priority", limit.priority_from)];
    let notes = sources.into_iter().filter_map(|(what, source)| match source {
        LimitSource::AllUsers => Some(format!("{what} from *")),
        LimitSource::Founder => Some(format!("{what} from the founder's gpus_per_user")),
        LimitSource::Default | LimitSource::Rule => None,
    });
    let time =
        limit.max_time_secs.map(|secs| humantime::format_duration(Duration::from_secs(secs)));
    let grace = limit.max_grace_secs.map(|secs| Duration::from_secs(secs.into()));
    let more = [
        limit.share.map(|share| format!("share {share}")),
        limit.max_priority.map(|cap| format!("--priority up to {cap}")),
        time.map(|time| format!("--time up to {time}")),
        grace.map(|time| format!("--grace up to {}", humantime::format_duration(time))),
        (!limit.members.is_empty()).then(|| format!("members: {}", limit.members.join(","))),
    ];
    let notes = notes.chain(more.into_iter().flatten());
    vec![
        limit.user.clone(),
        limit.gpus.map_or_else(|| "any".into(), |gpus| gpus.to_string()),
        limit.priority.to_string(),
        notes.collect::<Vec<_>>().join(", "),
    ]
}
