//! `gpuvine leave`

use tokio::time::timeout;

use super::drain::name_only_copies;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::{Client, ClientError};
use crate::api::{Code, NodeStatus, NodeView};
use crate::client::progress::Notice;
use crate::clock;
use crate::clock::Wait;
use crate::model::time::Duration;

/// How long the daemon may take to stop: it writes its state to disk first.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

const LOOK_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine leave    # and later: gpuvine start")]
pub(crate) struct Args {}

pub(crate) async fn run(_: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    if let Some(node) = drained_self(client).await {
        let listing = timeout(STOPS_WITHIN, name_only_copies(&node, client, printer));
        let what = || "looking for results that only this node has".to_owned();
        // A daemon that hangs must still be told to stop.
        if Notice::new(printer, false).during(what, listing).await.is_err() {
            printer.message(
                "this node may have the only copy of some results: before you remove the \
                 machine, run `gpuvine start` and `gpuvine disk` here",
            );
        }
    }
    stop(client, printer).await?;
    printer.value(&serde_json::json!({ "left": true }), |_| {
        "stopped the daemon; this machine stays a member of the mesh".into()
    })
}

/// Returns when the process of the daemon has ended, with the number of jobs that a drained server
/// could not give to others.
pub(super) async fn stop(client: &Client, printer: &Printer) -> Result<u64, Failure> {
    let process = client.process().await?;
    let stops = async {
        let jobs = match client.leave_with_jobs_left().await {
            Ok(jobs) => jobs,
            // The daemon may stop before its response arrives.
            Err(ClientError::ConnectionFailed(_)) => 0,
            Err(error) => return Err(error.into()),
        };
        if jobs > 0 {
            printer.message(&format!(
                "no other server has taken {jobs} of the jobs that this node stores: before you \
                 remove the machine, start the other servers, and run `gpuvine start` and \
                 `gpuvine leave` here again"
            ));
        }
        // So that `gpuvine leave && gpuvine up` works: the folder and the ports must be free.
        process.ended().await?;
        Ok::<_, Failure>(jobs)
    };
    let what = || "waiting for the daemon to stop".to_owned();
    let mut notice = Notice::new(printer, false);
    let stops = notice.during(what, stops);
    tokio::select! {
        stopped = stops => stopped,
        () = until_stuck(client) => Err(hangs(process.pid)),
    }
}

/// Waits until the daemon has had its time to stop. That time begins again while it hands its jobs
/// or its results to other nodes, which has limits of its own.
async fn until_stuck(client: &Client) {
    let mut until = clock::now() + STOPS_WITHIN;
    let mut wait = Wait::new("the daemon to stop", LOOK_EVERY);
    while clock::now() < until {
        wait.pause().await;
        if drained_self(client).await.is_some() {
            until = clock::now() + STOPS_WITHIN;
        }
    }
}

/// The node of this daemon, if the daemon answers and says that it is drained.
async fn drained_self(client: &Client) -> Option<NodeView> {
    let nodes = timeout(LOOK_EVERY, client.nodes()).await.ok()?.ok()?;
    nodes.into_iter().find(|node| node.me && node.state == NodeStatus::Draining)
}

fn hangs(pid: Option<i32>) -> Failure {
    let secs = STOPS_WITHIN.as_secs();
    let process = pid.map_or_else(String::new, |pid| format!(" (process {pid})"));
    let told = format!("the daemon{process} did not stop within {secs} seconds");
    let kill = pid.map_or_else(|| "kill it".to_owned(), |pid| format!("run `kill -9 {pid}`"));
    Code::NotStopped
        .error(told)
        .hint(format!("{kill}; its tasks continue, and the next daemon takes them over"))
        .into()
}
