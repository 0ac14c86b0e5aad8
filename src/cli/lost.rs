//! `gpuvine lost`

use super::exit::{Exit, Failure};
use super::expel::find;
use super::output::Printer;
use crate::api::admin::Continued;
use crate::api::client::{Client, ClientError};
use crate::api::{Code, NodeStatus, NodeView};
use crate::client::progress::Notice;
use crate::clock;
use crate::clock::Wait;
use crate::model::time::Duration;

/// How long the other server may take to notice a crash, and the time between two requests.
const NOTICED_WITHIN: Duration = Duration::from_secs(12);
const ASK_AGAIN: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  gpuvine lost alpha\n\nWithout --cut-off, be sure that the machine has been off since it last answered.\nOtherwise its jobs can run twice. It may come back later, and stays a member."
)]
pub(crate) struct Args {
    /// The server: the name or id of its node
    #[arg(value_name = "NODE")]
    node: String,
    /// The server kept running without a network: hold its waiting jobs, because it may have
    /// started them
    #[arg(long)]
    cut_off: bool,
}

pub(crate) async fn run(
    Args { node, cut_off }: Args,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let nodes = client.members().await?;
    // A machine that was reinstalled has several nodes with its name.
    let is_off = |it: &&NodeView| {
        it.name == node && !it.state.is_alive() && it.state != NodeStatus::Expelled
    };
    let mut ids: Vec<String> = nodes.iter().filter(is_off).map(|it| it.id.clone()).collect();
    if ids.is_empty() {
        ids.push(find(&node, &nodes).map_err(Failure::usage)?.to_string());
    }
    let (mut notice, asked) = (Notice::new(printer, false), clock::now());
    let mut continued = Continued { jobs: 0 };
    for id in ids {
        let mut wait = Wait::new("the daemon to miss a server", ASK_AGAIN);
        continued.jobs += loop {
            match client.declare_lost(id.clone(), cut_off).await {
                Err(ClientError::Api(error))
                    if error.is(Code::NotLost) && clock::now() < asked + NOTICED_WITHIN =>
                {
                    notice.during(|| format!("waiting: {error}"), wait.pause()).await;
                }
                answer => break answer?.jobs,
            }
        };
    }
    printer.value(&continued, |continued| match continued.jobs {
        0 => format!("no job has waited for {node} on another server"),
        1 => format!("1 job continues without {node}"),
        jobs => format!("{jobs} jobs continue without {node}"),
    })
}
