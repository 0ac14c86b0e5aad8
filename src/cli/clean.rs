//! `gpuvine clean`

use serde_json::json;

use super::disk;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;
use crate::api::disk::{Clean, DiskKind, DiskQuery, NodeDisk};
use crate::client::progress::{Notice, Progress as _, Question, size};

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine clean\n  gpuvine clean 3f9k\n  gpuvine clean --node alpha --user bob --all\n\nWithout JOB and --all, it removes only caches, and downloaded results that no job needs."
)]
pub(crate) struct Args {
    /// Remove all files and the output of these jobs
    #[arg(value_name = "JOB")]
    jobs: Vec<String>,
    /// Only on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Remove the files of this user instead of your own; for admins
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Also remove undelivered results, unread output, other files of jobs, and the home directory
    #[arg(short, long)]
    all: bool,
    /// Do not ask before removing the only copy of a file
    #[arg(short, long)]
    yes: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let own = args.user.is_none() && args.jobs.is_empty();
    let query = DiskQuery { node: args.node, user: args.user, own, ..DiskQuery::default() };
    let mut answers = Vec::new();
    if args.jobs.is_empty() {
        answers.push(disk::ask(&query, client, printer).await?);
    }
    for job in &args.jobs {
        answers.push(disk::of_job(job, &query, client, printer).await?);
    }
    // Only a node or a job that the user has named makes the command fail.
    let mut is_all = query.node.is_none() || answers.iter().all(|disks| disks.silent.is_empty());
    let mut nodes: Vec<NodeDisk> = answers.into_iter().flat_map(|disks| disks.nodes).collect();
    if let Some(user) = query.user.filter(|_| nodes.iter().all(|node| node.items.is_empty())) {
        printer.message(&format!("no node has files of a user `{user}`: see `gpuvine disk`"));
    }
    for node in &mut nodes {
        for item in node.items.extract_if(.., |item| item.kind == DiskKind::Running) {
            printer.message(&format!("job {} is running, so its files stay", item.id));
            is_all &= args.jobs.is_empty();
        }
    }
    let wants_all = args.all || !args.jobs.is_empty();
    let only_copies = wants_all && (args.yes || gives_up(&nodes, printer)?);
    let mut freed = 0_u64;
    for node in nodes.iter().filter(|node| !node.items.is_empty()) {
        let ids = node.items.iter().map(|item| item.id.clone()).collect();
        let clean = Clean { node: node.id.clone(), ids, only_copies };
        let what = || format!("removing files on {}", node.name);
        let done = Notice::new(printer, false).during(what, client.clean(&clean)).await?;
        freed = freed.saturating_add(done.freed_bytes);
    }
    let left = || nodes.iter().flat_map(|node| &node.items).filter(|_| !wants_all);
    if left().any(|item| item.is_needed) {
        printer.message(
            "kept the files that your unfinished jobs and services need: see `gpuvine disk`",
        );
    }
    if left().any(|item| item.kind.is_only_copy() && !item.is_needed) {
        printer
            .message("kept the files that may be your only copy: see `gpuvine disk`, or add --all");
    }
    printer.value(&json!({ "freed_bytes": freed }), |_| format!("freed {}", size(freed)))?;
    Ok(if is_all { Exit::Done } else { Exit::Failed })
}

/// Whether some of the items go only with consent, and the user agrees to lose them.
fn gives_up(nodes: &[NodeDisk], printer: &Printer) -> Result<bool, Failure> {
    let items = nodes.iter().flat_map(|node| node.items.iter().map(move |item| (node, item)));
    let only = items.filter(|(_, item)| item.needs_consent());
    if only.clone().next().is_none() {
        return Ok(false);
    }
    let total = disk::total(only.clone().map(|(_, item)| item));
    let risk = match only.clone().any(|(_, item)| item.is_needed) {
        true => {
            format!("these {total} may be the only copy, and unfinished jobs need some of them")
        }
        false => format!("these {total} may be the only copy"),
    };
    disk::table(only, printer).lines().for_each(|line| printer.message(line));
    printer.ask(&Question::required(format!("{risk}; remove them?"))).ok_or_else(|| {
        let told = format!("{risk}: to remove them, add --yes");
        Failure::usage(told).hint("`gpuvine pull JOB` gets the files of a job")
    })
}
