//! `gpuvine upgrade`

mod file;

use std::path::PathBuf;

use futures::{StreamExt as _, stream};
use serde::Serialize;
use tokio::time::timeout;

use self::file::NewProgram;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::{Client, ClientError};
use crate::api::maintenance::ProgramView;
use crate::api::{ApiError, Code, NodeStatus, NodeView, messages};
use crate::client::progress::Notice;
use crate::client::progress::size;
use crate::clock::Wait;
use crate::model::order::Order as _;
use crate::model::shell_command::ShellCommand;
use crate::model::time::Duration;

/// Bytes in one request. Another node has to answer it within 10 s.
const PART: usize = 512 * 1024;

/// How many nodes get the program at once.
const AT_ONCE: usize = 4;

/// How long a node may take to try the program, and to start again.
const BACK_WITHIN: Duration = Duration::from_mins(3);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine upgrade ./gpuvine\n  gpuvine upgrade ./gpuvine --node beta"
)]
pub(crate) struct Args {
    /// The new program: the file `gpuvine` of an archive
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Only this node; can be repeated [default: all that allow it]
    #[arg(long = "node", value_name = "NODE", value_delimiter = ',')]
    nodes: Vec<String>,
}

/// What has become of one node.
#[derive(Debug, Serialize)]
struct Row {
    #[serde(skip)]
    node: NodeView,
    id: String,
    name: String,
    result: Verdict,
    why: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    /// It was to be upgraded, and is as before.
    Untouched,
    /// It cannot be upgraded from here, or not now.
    Skipped,
    /// It already had this program.
    Current,
    Upgraded,
    /// It has refused the program, or has gone back.
    Failed,
}

impl Row {
    fn set(&mut self, result: Verdict, why: impl Into<String>) {
        self.result = result;
        self.why = Some(why.into());
    }

    fn is_due(&self) -> bool {
        self.result == Verdict::Untouched
    }
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let program = NewProgram::read(&args.file)?;
    let rows = stream::iter(chosen(client.nodes().await?, &args.nodes)?);
    let rows = rows.map(|node| look(node, &program, client)).buffered(AT_ONCE);
    let mut rows: Vec<Row> = rows.collect().await;
    let due: Vec<&str> = rows.iter().filter(|row| row.is_due()).map(|row| &*row.name).collect();
    if !due.is_empty() {
        let bytes = size(program.bytes.len() as u64);
        printer.message(&format!("sending {bytes} to {}", messages::list(due)));
    }
    let due = stream::iter(rows.iter_mut().filter(|row| row.is_due()));
    due.for_each_concurrent(AT_ONCE, |row| send(row, &program, client)).await;
    let is_refused = rows.iter().any(|row| row.result == Verdict::Failed);
    for row in rows.iter_mut().filter(|row| row.is_due() && !is_refused) {
        printer.message(&format!("upgrading {}", row.name));
        let name = row.name.clone();
        let what = || format!("waiting until {name} runs the program, or has gone back");
        Notice::new(printer, false).during(what, restart(row, &program, client)).await;
        if row.result == Verdict::Failed {
            break;
        }
    }
    let is_left = |row: &&Row| !matches!(row.result, Verdict::Current | Verdict::Upgraded);
    let left = stream::iter(rows.iter().filter(is_left).filter(|row| row.node.state.is_alive()));
    // A node that keeps the file deletes it at its next start.
    left.for_each_concurrent(AT_ONCE, async |row| drop(client.discard_program(&row.node).await))
        .await;
    printer.value(&rows, |rows| table(rows, printer))?;
    let has = |wanted| rows.iter().any(|row| row.result == wanted);
    let told = match (is_refused, has(Verdict::Failed)) {
        (true, _) => "no node was stopped, because one could not take the program",
        (false, true) => {
            "the upgrade has stopped at the node that failed; the mesh works with both versions"
        }
        _ if has(Verdict::Upgraded) || has(Verdict::Current) => return Ok(Exit::Done),
        _ => "no node was upgraded",
    };
    printer.message(told);
    Ok(Exit::Failed)
}

/// The nodes that are meant, in their order: the controller is replaced only once, and this node
/// passes the requests on until the end.
fn chosen(mut nodes: Vec<NodeView>, names: &[String]) -> Result<Vec<NodeView>, Failure> {
    nodes.retain(|node| node.state != NodeStatus::Left);
    let is_named = |node: &NodeView, name: &String| {
        node.name == *name || node.id == *name || name.len() >= 8 && node.id.ends_with(name)
    };
    if let Some(name) = names.iter().find(|name| !nodes.iter().any(|node| is_named(node, name))) {
        let told = format!("--node {name}: there is no such node");
        return Err(Failure::usage(told).hint("`gpuvine nodes` lists them"));
    }
    let is_admin = nodes.iter().any(|node| node.me && node.admin);
    let own = nodes.iter().find(|node| node.me).map(|node| node.name.clone()).unwrap_or_default();
    nodes.retain(|node| names.is_empty() || names.iter().any(|name| is_named(node, name)));
    if !is_admin && nodes.iter().any(|node| !node.me) {
        let told = "only an admin's machine can upgrade other nodes";
        let hint = format!("for this node alone, add {}", ShellCommand::new("--node").arg(own));
        return Err(Code::NotAllowed.error(told).hint(hint).into());
    }
    nodes.order_by_key(|node| (node.me, node.controller));
    Ok(nodes)
}

/// Finds out whether a node is to be upgraded.
async fn look(node: NodeView, program: &NewProgram, client: &Client) -> Row {
    let (id, name) = (node.id.clone(), node.name.clone());
    let mut row = Row { node, id, name, result: Verdict::Untouched, why: None };
    if !row.node.state.is_alive() {
        row.set(Verdict::Skipped, format!("it is {}", row.node.state));
        return row;
    }
    match client.program(&row.node).await {
        Ok(now) if now.hash == program.hash.to_string() => row.result = Verdict::Current,
        Ok(now) => {
            obstacle(&now, program).into_iter().for_each(|why| row.set(Verdict::Skipped, why));
        }
        Err(ClientError::Api(error)) if error.is(Code::NoSuchPath) || is_earlier(&error, &row) => {
            row.set(Verdict::Skipped, "its version cannot do this: replace its program by hand");
        }
        Err(error) => row.set(Verdict::Skipped, error.to_string()),
    }
    row
}

/// Released versions know no admins, and refuse their requests. They do not report `always_on`.
fn is_earlier(error: &ApiError, row: &Row) -> bool {
    error.is(Code::NotAllowed) && !row.node.me && row.node.always_on.is_none()
}

fn obstacle(now: &ProgramView, program: &NewProgram) -> Option<String> {
    if !now.is_allowed {
        Some("it does not allow upgrades: `gpuvine start --allow-upgrade` there".into())
    } else if now.platform != program.platform {
        Some(format!("it needs a program for {}", now.platform))
    } else {
        None
    }
}

/// Sends a node the program, and lets it check that.
async fn send(row: &mut Row, program: &NewProgram, client: &Client) {
    let sent = async {
        for offset in (0..program.bytes.len()).step_by(PART) {
            let part = program.bytes.slice(offset..program.bytes.len().min(offset + PART));
            client.send_program(&row.node, offset, part).await?;
        }
        client.check_program(&row.node, program.hash).await
    };
    if let Err(error) = sent.await {
        row.set(Verdict::Failed, error.to_string());
    }
}

/// Lets a node start the program, and waits until it runs that or the one from before.
async fn restart(row: &mut Row, program: &NewProgram, client: &Client) {
    match client.start_program(&row.node, program.hash).await {
        // The node may restart before its answer arrives.
        Err(error) if !error.is_temporary() => return row.set(Verdict::Failed, error.to_string()),
        _ => {}
    }
    let settled = async {
        let mut wait = Wait::short("an upgraded daemon to pass its trial");
        loop {
            match client.program(&row.node).await {
                Ok(now) if !now.is_trial => return now,
                _ => wait.pause().await,
            }
        }
    };
    match timeout(BACK_WITHIN, settled).await {
        Ok(now) if now.hash == program.hash.to_string() => row.set(Verdict::Upgraded, now.version),
        Ok(ProgramView { failure: Some(why), .. }) => {
            row.set(Verdict::Failed, format!("it has gone back: {why}; see its log"));
        }
        Ok(_) => row.set(Verdict::Failed, "it still runs the program from before"),
        Err(_) => row.set(Verdict::Failed, "it has not come back: look at its log"),
    }
}

fn table(rows: &[Row], printer: &Printer) -> String {
    let row = |row: &Row| {
        let result = format!("{:?}", row.result).to_lowercase();
        vec![row.name.clone(), result, row.why.clone().unwrap_or_default()]
    };
    printer.table(&["NODE", "RESULT", "NOTE"], rows.iter().map(row).collect())
}
