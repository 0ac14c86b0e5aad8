//! `gpuvine disk`

use std::collections::{BTreeMap, BTreeSet};

use super::exit::{Exit, Failure};
use super::output::{Printer, ago};
use crate::api::client::{Client, ClientError};
use crate::api::disk::{DiskItem, DiskKind, DiskQuery, Disks, NodeDisk};
use crate::api::{Code, JobView, messages};
use crate::client::progress::{Notice, size};
use crate::client::when::with_local_times;
use crate::clock;
use crate::model::id::{JobId, split_element};
use crate::model::time::WallTime;

/// Items of each node that are listed without `--all`.
const LISTED_MAX: usize = 20;

/// Younger results may be on their way to another machine of their user.
const ARRIVES_WITHIN_SECS: u64 = 60;

/// Users are warned of the end of files without `--out` from this size on, and so long before.
const NOTABLE_BYTES: u64 = 1 << 20;
const WARNED_BEFORE_SECS: u64 = 3 * 86_400;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  gpuvine disk\n  gpuvine disk --node alpha --user bob --all")]
pub(crate) struct Args {
    /// Only this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only what belongs to this user
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// List all jobs, not only the first 20 of each node
    #[arg(short, long)]
    all: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let query = DiskQuery { node: args.node, user: args.user, ..DiskQuery::default() };
    let disks = ask(&query, client, printer).await?;
    let most = if args.all { usize::MAX } else { LISTED_MAX };
    printer.value(&disks, |disks| {
        let header = ["NODE", "SIZE", "FREE", "UNDELIVERED", "USERS"];
        let mut text = printer.table(&header, disks.nodes.iter().map(sums).collect());
        let items = disks
            .nodes
            .iter()
            .flat_map(|node| node.items.iter().take(most).map(move |it| (node, it)));
        if items.clone().next().is_some() {
            text += &format!("\n\n{}", table(items, printer));
        }
        let hidden = |node: &NodeDisk| node.items.len().saturating_sub(most) + node.unlisted;
        match disks.nodes.iter().map(hidden).sum::<usize>() {
            0 => text,
            more => format!("{text}\nand {more} more: use --all or --user"),
        }
    })
}

/// Asks the nodes, and names those that do not answer.
pub(super) async fn ask(
    query: &DiskQuery,
    client: &Client,
    printer: &Printer,
) -> Result<Disks, Failure> {
    let mut notice = Notice::new(printer, false);
    let disks =
        notice.during(|| "measuring files on the nodes".into(), client.disks(query)).await?;
    if !disks.silent.is_empty() {
        printer.message(&format!(
            "some files may be missing: {}",
            messages::list(disks.silent.iter().map(ToString::to_string))
        ));
    }
    Ok(disks)
}

/// The job that a user means. `None` if no home answers for it.
pub(super) async fn known_job(text: &str, client: &Client) -> Result<Option<JobView>, Failure> {
    match client.find(text).await {
        Err(ClientError::Api(error)) if error.is(Code::AmbiguousJob) => Err(error.into()),
        found => Ok(found.ok().map(|(_, job)| job)),
    }
}

/// Like [`ask`] for one job, which its nodes may know although no home does.
pub(super) async fn of_job(
    text: &str,
    query: &DiskQuery,
    client: &Client,
    printer: &Printer,
) -> Result<Disks, Failure> {
    let is_id = text.parse::<JobId>().is_ok_and(|id| id.to_string() == text);
    let known = if is_id { None } else { known_job(text, client).await? };
    let job = known.map_or_else(|| text.to_owned(), |job| job.id);
    if let Some((whole, _)) = split_element(&job) {
        return Err(Failure::usage(format!("this works only for a whole job: use {whole}")));
    }
    let disks = ask(&DiskQuery { job: Some(job), ..query.clone() }, client, printer).await?;
    let ids = disks.nodes.iter().flat_map(|node| &node.items).map(|item| &item.id);
    match ids.collect::<BTreeSet<_>>() {
        ids if ids.is_empty() => {
            let error = Code::NoFiles.error(format!("no node has files of a job `{text}` for you"));
            Err(Failure::from(error).hint("`gpuvine disk` lists the ids"))
        }
        ids if ids.len() == 1 => Ok(disks.clone()),
        ids => {
            Err(Failure::usage(format!("`{text}` matches several jobs: {}", messages::list(ids))))
        }
    }
}

fn sums(node: &NodeDisk) -> Vec<String> {
    let mut users = BTreeMap::<&str, u64>::new();
    for item in &node.items {
        let sum =
            users.entry(if item.owner.is_empty() { "(shared)" } else { &item.owner }).or_default();
        *sum = sum.saturating_add(item.bytes);
    }
    let users: Vec<String> =
        users.iter().map(|(user, bytes)| format!("{user} {}", size(*bytes))).collect();
    let undelivered = total(node.items.iter().filter(|it| it.kind == DiskKind::Undelivered));
    vec![
        node.name.clone(),
        size(node.size_bytes),
        size(node.free_bytes),
        undelivered,
        users.join(", "),
    ]
}

pub(super) fn total<'a>(items: impl Iterator<Item = &'a DiskItem>) -> String {
    size(items.map(|item| item.bytes).fold(0, u64::saturating_add))
}

pub(super) fn table<'a>(
    items: impl Iterator<Item = (&'a NodeDisk, &'a DiskItem)>,
    printer: &Printer,
) -> String {
    let row = |(node, item): (&NodeDisk, &DiskItem)| {
        let what = match item.kind {
            DiskKind::Running => "running",
            DiskKind::Undelivered => "undelivered results",
            DiskKind::Unnamed => "files without --out",
            DiskKind::Unread => "unread output",
            DiskKind::Delivered => "delivered",
            DiskKind::Home => "home directory",
            DiskKind::Cache => "cache",
        };
        let until = match &item.expires {
            Some(at) => format!(", kept until {}", with_local_times(at)),
            None if item.is_needed && item.kind != DiskKind::Running => ", a job needs them".into(),
            None => String::new(),
        };
        let job = if item.kind < DiskKind::Home { item.id.clone() } else { String::new() };
        let age = ago(item.ended.as_deref(), clock::wall().secs());
        vec![
            node.name.clone(),
            item.owner.clone(),
            job,
            item.name.clone(),
            size(item.bytes),
            age,
            format!("{what}{until}"),
        ]
    };
    let header = ["NODE", "USER", "JOB", "NAME", "SIZE", "AGE", "WHAT"];
    Printer { color: false, ..*printer }.table(&header, items.map(row).collect())
}

/// Tells a user about files that wait for them, will be removed, or are on a disk that lacks room.
pub(super) async fn remind(client: &Client, printer: &Printer) {
    let query = DiskQuery { own: true, brief: true, ..DiskQuery::default() };
    let is_old = |item: &&DiskItem| {
        let ended = item.ended.as_ref().and_then(|at| at.parse::<WallTime>().ok());
        ended.is_some_and(|at| at.secs() + ARRIVES_WITHIN_SECS <= clock::wall().secs())
    };
    let is_notable = |item: &&DiskItem| {
        let end = item.expires.as_ref().and_then(|at| at.parse::<WallTime>().ok());
        let is_soon = end.is_some_and(|at| at.secs() <= clock::wall().secs() + WARNED_BEFORE_SECS);
        item.kind != DiskKind::Unnamed || is_soon && item.bytes >= NOTABLE_BYTES
    };
    for NodeDisk { name, items, is_short, .. } in
        client.disks(&query).await.unwrap_or_default().nodes
    {
        let left = || items.iter().filter(|item| !item.is_coming && item.kind.is_only_copy());
        let waiting = left().filter(|item| item.kind == DiskKind::Undelivered).filter(is_old);
        let ids: Vec<&String> = waiting.map(|item| &item.id).collect();
        if let Some(first) = ids.first() {
            let ids = messages::list(&ids);
            printer.message(&format!("results of {ids} wait on {name}: gpuvine pull {first}"));
        }
        let ending = left().filter(is_notable);
        if let Some((at, job)) = ending.filter_map(|it| Some((it.expires.as_ref()?, &it.id))).min()
        {
            let at = with_local_times(at);
            printer.message(&format!(
                "{name} removes the undownloaded files of {job} at {at}: see `gpuvine disk`"
            ));
        }
        if is_short && left().any(|item| item.bytes >= NOTABLE_BYTES) {
            let (yours, how) = (total(left()), "see `gpuvine disk` and `gpuvine clean`");
            printer.message(&format!(
                "the disk of {name} is nearly full, and {yours} are yours: {how}"
            ));
        }
    }
}
