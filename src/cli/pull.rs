//! `gpuvine pull`

mod backup;

use std::fs::File;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::disk;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::Code;
use crate::api::JobView;
use crate::api::client::Client;
use crate::api::disk::{Delivered, DiskItem, DiskKind, DiskQuery, DiskTask, Disks};
use crate::client::job::JobOptions;
use crate::client::pipeline::arrival::shared_paths;
use crate::client::pipeline::registry::Registry;
use crate::client::progress::Notice;
use crate::client::project::Project;
use crate::client::results::is_complete;
use crate::client::task_files::{TaskFiles, not_copied, received};
use crate::content::{Destination, Guard, Receipt, Selection};
use crate::model::array::Array;
use crate::model::compat::folder_id::FolderId;
use crate::model::id::JobId;
use crate::model::order::Order as _;
use crate::model::pipeline::SharedPath;
use crate::model::results::Wanted;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;
use crate::runtime::task_of;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine pull llama\n\n\
    This command downloads the job's --out paths. If the job wrote nothing there, it downloads \
    every file that the job wrote. It overwrites only files that you have not changed since you \
    submitted the job. Otherwise the job's id is added to the name of the downloaded file. With \
    --to, it backs up a service's data, even while the service runs. To copy single files, or \
    files of a running job, use `gpuvine cp`.")]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id
    #[arg(value_name = "JOB")]
    job: String,
    /// The directory for the files [default: the job's project if you are in it, or else the
    /// current one]
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Also download the files outside of the --out paths
    #[arg(short, long)]
    all: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let to = args.to.as_deref();
    let known = disk::known_job(&args.job, client).await?;
    let mut pull = Pull {
        job: String::new(),
        to,
        wants_all: args.all,
        has_ended: known.as_ref().is_none_or(|job| job.state.is_ended()),
        has_shared: false,
        has_more: false,
        service: known
            .as_ref()
            .filter(|job| job.details.service.is_some())
            .map(|job| printable(&job.name)),
        client,
        printer,
        sum: Receipt::default(),
    };
    let shared = match &known {
        Some(job) => Box::pin(pull.shared(job)).await?,
        None => None,
    };
    let job = known.map_or_else(|| args.job.clone(), |job| job.id);
    // The data of a service is in its shared paths, so a backup does not depend on other nodes.
    let is_backup = pull.service.is_some() && shared == Some(true) && !pull.has_ended && !args.all;
    let own = if is_backup { Ok(true) } else { Box::pin(own_files(&job, &mut pull)).await };
    let is_all = match (own, shared) {
        (Err(failure), Some(is_all)) if failure.error.is(Code::NoFiles) => is_all,
        (Err(failure), None) if failure.error.is(Code::NoFiles) && !pull.has_ended => {
            let error = Code::NoFiles
                .error(format!("job {job} has not ended, so there is nothing to pull"));
            let wait = ShellCommand::new("gpuvine wait").arg(&job);
            let hint = format!("wait for it with `{wait}`, or use `gpuvine cp`");
            return Err(error.hint(hint).into());
        }
        (is_all, shared) => is_all? && shared != Some(false),
    };
    let sum = json!({ "job": pull.job, "files": pull.sum.files, "bytes": pull.sum.bytes });
    printer.value(&sum, |_| match pull.sum.files {
        0 if !is_all => "received no file".into(),
        0 if pull.has_more => "nothing to copy: the files in --out are already here".into(),
        _ => received(&pull.sum),
    })?;
    Ok(if is_all { Exit::Done } else { Exit::Failed })
}

/// Gets what the tasks of a job have left, and returns whether that was all.
async fn own_files(text: &str, pull: &mut Pull<'_>) -> Result<bool, Failure> {
    let Pull { client, printer, .. } = *pull;
    let disks = disk::of_job(text, &DiskQuery::default(), client, printer).await?;
    let items = || disks.nodes.iter().flat_map(|node| &node.items);
    if let Some(other) = items().next().filter(|_| items().all(|item| !item.is_yours)) {
        let told = format!("only its user {} can pull the files of job {}", other.owner, other.id);
        return Err(Code::NotYours.error(told).into());
    }
    let mut tasks = Vec::new();
    for node in &disks.nodes {
        for item in &node.items {
            tasks.extend(item.tasks.iter().map(|task| (&node.id, &item.id, task)));
        }
    }
    // The latest attempt comes first. Of a job over several nodes, only one task has the results.
    tasks.order_by_key(|(.., task)| std::cmp::Reverse((task.wanted.is_some(), &task.ended)));
    let Some((node, job, first)) = tasks.first().copied() else {
        let error = Code::NoFiles.error(format!("no node has files that job {text} has left"));
        return Err(Failure::from(error)
            .hint("`gpuvine ls` lists those of a running job, or says why they are gone"));
    };
    if !first.is_batch && first.wanted.is_some() && !pull.wants_all {
        tasks.truncate(1);
    }
    pull.job.clone_from(job);
    // A silent node may have other elements, or a later attempt.
    let mut is_all = disks.silent.is_empty()
        || !first.is_batch
            && client.find(job).await.is_ok_and(|(_, it)| it.node.as_ref() == Some(node));
    for (node, _, task) in tasks {
        let what = || format!("getting the files of job {job}");
        let got = Notice::new(printer, false).during(what, Box::pin(pull.task(node, task))).await;
        is_all &= got.inspect_err(|failure| printer.error(failure)).unwrap_or(false);
    }
    if first.is_batch
        && let Some(lacking) = lacking_element(job, &disks, client).await
    {
        printer.message(&format!("not all elements are here; the first is {lacking}"));
        is_all = false;
    }
    if first.wanted.is_some() && !pull.wants_all {
        // The nodes look for other files when they hear that the results have arrived.
        let items = client.items_of(job, None).await;
        pull.has_more = items.iter().any(|(_, item)| item.kind == DiskKind::Unnamed);
    }
    if pull.has_more {
        let mut again = ShellCommand::new("gpuvine pull").arg(job).literal("--all");
        if let Some(to) = pull.to {
            again = again.literal("--to").arg(to);
        }
        let how = format!("to get the files: {again}");
        printer.message(&format!("the job has also written files outside of --out; {how}"));
    }
    Ok(is_all)
}

/// Names an element of an array whose files are on none of these disks, if its home knows one.
async fn lacking_element(job: &str, disks: &Disks, client: &Client) -> Option<String> {
    let (home, whole) = client.find(job).await.ok()?;
    // A service always has a next replica.
    let array: Array =
        whole.array.filter(|_| whole.details.service.is_none())?.spec.parse().ok()?;
    for index in (0..).map_while(|position| array.indexes.get(position)) {
        let element = home.job(&format!("{job}.{index}")).await.ok()?;
        let has_answered = |node: &String| disks.nodes.iter().any(|it| it.id == *node);
        let why = match element.files_removed {
            Some(why) => why,
            None if !element.state.is_ended() => "it has not ended".into(),
            None if element.node.as_ref().is_none_or(has_answered) => continue,
            None => format!("{} is off or expelled", element.node_name.unwrap_or_default()),
        };
        return Some(format!("{job}.{index}: {why}"));
    }
    None
}

struct Pull<'a> {
    job: String,
    to: Option<&'a Path>,
    wants_all: bool,
    /// False if the job is known to be unfinished.
    has_ended: bool,
    /// Whether the job has shared paths. Its tasks then need not have any result.
    has_shared: bool,
    /// Whether the job has written files that were not asked for.
    has_more: bool,
    /// The name of the job, if it is a service.
    service: Option<String>,
    client: &'a Client,
    printer: &'a Printer,
    sum: Receipt,
}

/// What has come from one folder.
struct Got {
    /// Whether the folder has any of the files that were asked for.
    has_some: bool,
    is_all: bool,
}

impl Pull<'_> {
    /// Gets the shared paths of a job, and returns whether that was all. `None` if it has none.
    async fn shared(&mut self, job: &JobView) -> Result<Option<bool>, Failure> {
        let Some(mut pipeline) = job.details.pipeline.clone().filter(|it| !it.shared.is_empty())
        else {
            return Ok(None);
        };
        self.job.clone_from(&job.id);
        self.has_shared = true;
        let registry = Registry::of(pipeline.root.as_ref(), self.client);
        let (mut is_all, is_here) = (true, self.to.is_none() && is_in(&pipeline.root));
        let others: Vec<_> =
            pipeline.shared.extract_if(.., |it| !is_here || !registry.has(it.id)).collect();
        pipeline.registry = registry.folder.to_string_lossy().into_owned();
        if let Some(received) = shared_paths(&pipeline, job, self.client).await? {
            received.notes.iter().for_each(|note| self.printer.message(note));
            (self.sum, is_all) = (received.receipt, received.is_all);
            if let Some(name) = self.service.as_ref().filter(|_| !self.has_ended) {
                self.printer.message(&format!(
                    "{name} may still change its data; for a consistent backup: gpuvine pull {name} \
                     --to DIR"
                ));
            }
        }
        if let Some(to) = self.to.filter(|_| self.service.is_some() && !self.has_ended) {
            others.iter().try_for_each(|it| backup::check_directory(to, it, job, self.client))?;
        }
        for shared in others {
            let task = DiskTask {
                task: shared.task().to_string(),
                project: pipeline.root.clone(),
                ..DiskTask::default()
            };
            match self.task(&shared.node.to_string(), &task).await {
                Err(failure) if failure.error.is(Code::NoFiles) => {
                    let SharedPath { path, node_name, .. } = shared;
                    self.printer.message(&printable(&format!(
                        "{node_name} has no shared {path} of yours: none of its jobs has started, \
                         or it was removed there"
                    )));
                    is_all = false;
                }
                got => is_all &= got?,
            }
        }
        Ok(Some(is_all))
    }

    /// Gets the files of a task, and returns whether that was all.
    async fn task(&mut self, node: &str, task: &DiskTask) -> Result<bool, Failure> {
        let files = |element| TaskFiles::kept(self.client, node, &task.task, element);
        let project =
            Some(Path::new(&task.project)).filter(|_| self.to.is_none() && is_in(&task.project));
        let to = self.to.or(project).unwrap_or_else(|| ".".as_ref());
        let cannot = |error| Failure::usage(format!("cannot write {}: {error}", to.display()));
        std::fs::create_dir_all(to).map_err(cannot)?;
        let is_final = self.is_final(node, task).await;
        let everything = Wanted {
            folder: task.way_up.clone().into_bytes().into(),
            patterns: vec![String::new()],
            changed: true,
            ..Wanted::default()
        };
        let (mut folders, mut is_all) = (vec![files(None)], true);
        if task.has_element_folders {
            let (listed, is_cut) = files(None).list(b"").await?;
            let indexes =
                listed.iter().filter_map(|it| str::from_utf8(&it.name).ok()?.parse().ok());
            (folders, is_all) = (indexes.map(|index| files(Some(index))).collect(), !is_cut);
        }
        // Whether the files that `--out` has not named have come, too.
        let mut has_unnamed = true;
        for folder in folders {
            let named = match task.wanted.as_ref().filter(|_| !self.wants_all) {
                Some(wanted) => Some(self.folder(&folder, task, wanted, to).await?),
                None => None,
            };
            // If `--out` has missed all files, the user has mistyped it.
            let named = named.filter(|got| got.has_some || !got.is_all || self.has_shared);
            has_unnamed &= named.is_none();
            is_all &= match named {
                Some(got) => got.is_all,
                None => self.folder(&folder, task, &everything, to).await?.is_all,
            };
        }
        if is_all && is_final {
            let (ids, node) = (vec![task.task.clone()], Some(node.to_owned()));
            self.client.confirm(&Delivered { ids, node, output: false, all: has_unnamed }).await;
        }
        Ok(is_all)
    }

    /// Whether no job will change a folder. Before that, a copy of a shared path is only a backup,
    /// and its node must not hear that the user has it.
    async fn is_final(&self, node: &str, task: &DiskTask) -> bool {
        let Some(id) = shared_path_of(task) else { return true };
        let items = self.client.items_of(&id.to_string(), Some(node)).await;
        let is_idle = |item: &DiskItem| item.kind != DiskKind::Running && !item.is_needed;
        self.has_ended && items.first().is_some_and(|(_, item)| is_idle(item))
    }

    async fn folder(
        &mut self,
        files: &TaskFiles<'_>,
        task: &DiskTask,
        wanted: &Wanted,
        to: &Path,
    ) -> Result<Got, Failure> {
        let selection = Selection::new(&wanted.patterns).map_err(std::io::Error::other)?;
        // The id comes from another node, and becomes part of a name.
        let job: String = self.job.chars().filter(char::is_ascii_alphanumeric).collect();
        let guard = Guard { suffix: format!("job-{job}"), ..Guard::default() };
        let destination = Destination::new(File::open(to)?.into(), selection).guard(guard);
        // With the journal, a second backup replaces the files of the first.
        if let Some(id) = shared_path_of(task)
            && let Ok(journal) = Registry::of(&to.canonicalize()?, self.client).pulled(id)
        {
            destination.continue_with(journal)?;
            // This only lists what earlier commands have copied.
            destination.take_receipt();
        }
        let wanted = Wanted { bytes_max: destination.size(), ..wanted.clone() };
        let is_shared = shared_path_of(task).is_some();
        let (has_some, mut left_out) = match self.service.as_ref().filter(|_| is_shared) {
            Some(name) => Box::pin(backup::get(name, files, wanted.clone(), &destination)).await?,
            None => files.get(&wanted, &destination).await?,
        };
        destination.sync()?;
        let mut receipt = destination.take_receipt();
        left_out.append(&mut receipt.refused);
        not_copied(&left_out).for_each(|told| self.printer.message(&told));
        for (path, _) in &receipt.beside {
            self.printer.message(&format!("kept your file; the job's version is {path}"));
        }
        self.sum.files += receipt.files;
        self.sum.bytes += receipt.bytes;
        Ok(Got { has_some, is_all: is_complete(&left_out, &wanted) })
    }
}

/// The id of the shared path that is listed like this task.
fn shared_path_of(task: &DiskTask) -> Option<JobId> {
    match FolderId::read(task_of(&task.task)?) {
        FolderId::SharedPath(id) => Some(id),
        FolderId::Task(_) => None,
    }
}

/// Whether this is the project of the current directory. A node could name any folder above it.
fn is_in(project: &str) -> bool {
    let found = Project::find(&JobOptions::default(), "".as_ref());
    matches!(found, Ok(Some(found)) if found.root == Path::new(project))
}
