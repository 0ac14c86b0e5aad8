//! `gpuvine pull`

mod backup;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::disk;
use super::exit::{Exit, Failure};
use super::latest::named_or_latest;
use super::output::Printer;
use crate::api::Code;
use crate::api::client::Client;
use crate::api::disk::{Delivered, DiskItem, DiskKind, DiskQuery, DiskTask, Disks};
use crate::api::{JobStatus, JobView};
use crate::client::job::JobOptions;
use crate::client::job::check_destination;
use crate::client::pipeline::arrival::shared_paths;
use crate::client::pipeline::registry::Registry;
use crate::client::progress::Notice;
use crate::client::project::Project;
use crate::client::task_files::{TaskFiles, received};
use crate::content::Receipt;
use crate::model::array::Array;
use crate::model::compat::features::Release;
use crate::model::compat::folder_id::FolderId;
use crate::model::id::{Attempt, JobId};
use crate::model::order::Order as _;
use crate::model::pipeline::SharedPath;
use crate::model::results::{Results, Wanted};
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;
use crate::results::account::Account;
use crate::results::download::{Download, Origin, Received};
use crate::results::index::IndexedJob;
use crate::results::indexes::index_of;
use crate::results::pulls::index_for_pull;
use crate::runtime::task_of;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine pull llama\n\n\
    This command downloads the job's --out paths. If the job wrote nothing there, it downloads \
    every file that the job wrote. It overwrites only files that you have not changed since you \
    submitted the job. Otherwise the job's id is added to the name of the downloaded file. With \
    --to, it backs up a service's data, even while the service runs. To copy single files, or \
    files of a running job, use `gpuvine cp`.")]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id [default: your latest job]
    #[arg(value_name = "JOB")]
    job: Option<String>,
    /// The directory for the files [default: the job's project if you are in it, or else the
    /// current one]
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Also download the files outside of the --out paths
    #[arg(short, long)]
    all: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let (sum, told, exit) = Box::pin(get(&args, client, printer)).await?;
    printer.value(&sum, |_| told.clone())?;
    Ok(exit)
}

/// Pulls the files that `gpuvine run` has offered. Standard output belongs to the job.
pub(super) async fn offered(job: &str, client: &Client, printer: &Printer) -> Result<(), Failure> {
    let args = Args { job: Some(job.to_owned()), to: None, all: true };
    let (_, told, _) = Box::pin(get(&args, client, printer)).await?;
    printer.message(&told);
    Ok(())
}

/// Returns what has arrived, for programs and for people.
async fn get(
    args: &Args,
    client: &Client,
    printer: &Printer,
) -> Result<(Value, String, Exit), Failure> {
    let to = args.to.as_deref();
    to.map_or(Ok(()), check_destination)?;
    let named = named_or_latest(args.job.clone(), client, printer).await?;
    let known = disk::known_job(&named, client).await?;
    let mut pull = Pull {
        job: String::new(),
        to,
        wants_all: args.all,
        has_ended: known.as_ref().is_none_or(|job| job.state.is_ended()),
        has_succeeded: known.as_ref().is_some_and(|job| job.state == JobStatus::Succeeded),
        is_sweep: known.as_ref().is_some_and(|job| job.details.sweep.is_some()),
        has_shared: false,
        has_more: false,
        is_indexed: false,
        elements: BTreeMap::new(),
        has_ranks: known.as_ref().is_some_and(|job| job.gang.is_some()),
        attempt: known.as_ref().map(|job| Attempt(job.attempt)),
        service: known
            .as_ref()
            .filter(|job| job.details.service.is_some())
            .map(|job| printable(&job.name)),
        client,
        printer,
        sum: Receipt::default(),
    };
    if let Some(job) = &known
        && pull.has_ranks
        && pull.has_ended
        && to.is_none()
        && client.is_any_node_away(job).await
    {
        // The shards of the other nodes would be mixed with those of an older checkpoint.
        let error = Code::NoResults.error(format!("not all nodes of job {} are up", job.id));
        let all = ShellCommand::new("gpuvine pull --all").arg(&job.id);
        return Err(error.hint(format!("to get what the others have: {all} --to DIR")).into());
    }
    let shared = match &known {
        Some(job) => Box::pin(pull.shared(job)).await?,
        None => None,
    };
    let job = known.map_or(named, |job| job.id);
    // The data of a service is in its shared paths, so a backup does not depend on other nodes.
    let is_backup = pull.wants_only_shared() && shared == Some(true) && !pull.has_ended;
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
    let told = match pull.sum.files {
        0 if !is_all => "received no file".into(),
        0 if pull.has_more => "nothing to copy: the files in --out are already here".into(),
        _ => received(&pull.sum),
    };
    Ok((sum, told, if is_all { Exit::Done } else { Exit::Failed }))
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
    // The latest attempt comes first, and in that attempt the first node.
    tasks.order_by_key(|(_, job, task)| {
        let is_first = task.task.starts_with(*job);
        std::cmp::Reverse((task.wanted.is_some(), attempt_of(task), is_first, &task.ended))
    });
    let Some((node, job, first)) = tasks.first().copied() else {
        let error = Code::NoFiles.error(format!("no node has files that job {text} has left"));
        return Err(Failure::from(error)
            .hint(format!(
                "`gpuvine ls {text}` lists those of a running job, or says why they are gone"
            ))
            .hint(format!("for its output: gpuvine logs {text}")));
    };
    if !first.is_batch && first.wanted.is_some() && !pull.wants_all {
        tasks.retain(|(.., task)| attempt_of(task) == attempt_of(first));
    }
    let is_last =
        pull.attempt.map_or(disks.silent.is_empty(), |last| attempt_of(first) == Some(last));
    pull.is_indexed = is_last && !pull.has_ranks && tasks.len() == 1;
    pull.job.clone_from(job);
    if first.is_batch
        && let Ok((home, array)) = client.find(job).await
    {
        let batches = tasks.iter().map(|(.., task)| task.task.clone()).collect();
        pull.elements = Origin::of_batches(&array, batches, &home).await;
    }
    let joined = Box::pin(pull.all_nodes(first)).await;
    if joined.is_some() {
        tasks.clear();
    }
    // A silent node may have other elements, other shards, or a later attempt. The results of a
    // service are all in its shared paths.
    let is_alone = |(_, job): (_, JobView)| job.gang.is_none() && job.node.as_ref() == Some(node);
    let mut is_all = disks.silent.is_empty()
        || tasks.is_empty()
        || pull.wants_only_shared()
        || !first.is_batch && client.find(job).await.is_ok_and(is_alone);
    is_all &= joined.is_none_or(|got| got.is_all);
    for (node, _, task) in tasks {
        let got = Box::pin(pull.task(node, task)).await;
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
    if is_all && !pull.has_more && pull.has_ended {
        index_of(&pull.create_folder(first)?.canonicalize()?).set_account(job, &Account::default());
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
    has_succeeded: bool,
    /// A file of the project that a run of a sweep has changed has moved, and is not deleted.
    is_sweep: bool,
    /// Whether the job has shared paths. Its tasks then need not have any result.
    has_shared: bool,
    /// Whether the job has written files that were not asked for.
    has_more: bool,
    /// Whether the files come from the job's last attempt alone, and so belong into the index.
    is_indexed: bool,
    /// The first element of each batch of an array.
    elements: BTreeMap<String, Origin>,
    /// Whether the job has run on several nodes, and its last attempt if it is known.
    has_ranks: bool,
    attempt: Option<Attempt>,
    /// The name of the job, if it is a service.
    service: Option<String>,
    client: &'a Client,
    printer: &'a Printer,
    sum: Receipt,
}

impl Pull<'_> {
    fn wants_only_shared(&self) -> bool {
        self.service.is_some() && self.has_shared && !self.wants_all
    }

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
        if let Some(to) = self.to
            && self.service.is_some()
        {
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

    /// Gets the results of a job on several nodes as those of one folder. `None` if the job is of
    /// another kind, or if each node has to be asked by itself.
    async fn all_nodes(&mut self, task: &DiskTask) -> Option<Received> {
        if task.is_batch || self.wants_all || !self.has_ended {
            return None;
        }
        let wanted = task.wanted.as_ref()?;
        let (home, job) = self.client.find(&self.job).await.ok()?;
        job.gang.as_ref()?;
        if self.client.is_any_node_away(&job).await
            || !self.client.has_only(Release::V0_4).await.ok()?
        {
            return None;
        }

        let to = self.create_folder(task).ok()?;
        self.is_indexed = true;
        let got = self.folder(&TaskFiles::new(&home, &job.id), task, wanted, &to).await;
        self.is_indexed = false;
        let got = got.unwrap_or_else(|failure| {
            self.printer.error(&failure);
            Received { is_all: false, ..Received::nothing() }
        });

        if !got.is_all {
            let all = ShellCommand::new("gpuvine pull --all").arg(&job.id);
            self.printer.message(&format!("to get what each node has: {all} --to DIR"));
        } else if got.has_some {
            self.client.confirm_job(&job, false).await;
        } else {
            return None;
        }
        Some(got)
    }

    /// The folder for the files of a task.
    fn create_folder(&self, task: &DiskTask) -> Result<PathBuf, Failure> {
        let project = is_in(&task.project).then(|| Path::new(&task.project));
        let to = self.to.or(project).unwrap_or_else(|| ".".as_ref());
        std::fs::create_dir_all(to)
            .map_err(|error| Failure::usage(format!("cannot write {}: {error}", to.display())))?;
        Ok(to.to_owned())
    }

    /// Gets the files of a task, and returns whether that was all.
    async fn task(&mut self, node: &str, task: &DiskTask) -> Result<bool, Failure> {
        let files = |element| TaskFiles::kept(self.client, node, &task.task, element);
        let to = &self.create_folder(task)?;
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
            let delivered = Delivered { ids, node, all: has_unnamed, ..Delivered::default() };
            self.client.confirm(&delivered).await;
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
    ) -> Result<Received, Failure> {
        let root = to.canonicalize()?;
        let element = self.elements.get(&task.task);
        let index =
            (self.is_indexed || element.is_some()).then(|| index_for_pull(&root, &self.job));
        let indexed = index.as_ref().and_then(|index| index.job(&self.job)).unwrap_or_default();
        // The kept files have held back the deletions to which the user has agreed.
        let deletes =
            indexed.is_inferred && indexed.has_kept() && self.is_indexed && self.has_succeeded;
        let indexed = IndexedJob { id: self.job.clone(), is_inferred: false, ..indexed };
        let results = Results { root: root.clone(), wanted: wanted.clone(), ..Results::default() };
        let download = Download::new(results, indexed, index.clone())?;

        // The id comes from another node, and becomes part of a name.
        let job: String = self.job.chars().filter(char::is_ascii_alphanumeric).collect();
        let service = shared_path_of(task).and(self.service.as_ref());
        let origin = Origin {
            id: element.map_or(&self.job, |element| &element.id).clone(),
            suffix: element.map_or_else(|| format!("job-{job}"), |element| element.suffix.clone()),
            has_succeeded: !self.is_indexed || self.has_succeeded,
            deletes: deletes && !self.is_sweep,
            is_pulled: true,
            is_backup: service.is_some(),
            ..Origin::default()
        };
        let destination = download.guarded(&origin);
        // With the journal, a second backup replaces the files of the first.
        if let Some(id) = shared_path_of(task)
            && let Ok(journal) = Registry::of(&root, self.client).pulled(id)
        {
            download.continue_with(journal)?;
            // This only lists what earlier commands have copied.
            destination.take_receipt();
        }

        let what = format!("getting the files of job {job}");
        let mut notice = Notice::new(self.printer, false);
        let (has_some, mut left_out) = match service {
            Some(name) => {
                let wanted = Wanted { bytes_max: destination.size(), ..wanted.clone() };
                let get = Box::pin(backup::get(name, files, wanted, &destination));
                notice.during_transfer(&what, destination.left.subscribe(), get).await?
            }
            None => download.fetch_telling(files, &origin, &what, &mut notice).await?,
        };
        if service.is_some() && self.to.is_some() && destination.has_conflicts() {
            let why = "a file of the earlier backup was changed here; give --to a new directory";
            left_out.push((Default::default(), why.to_owned()));
        }

        let received = download.report((has_some, left_out), &origin, self.has_ranks);
        download.flush(&received)?;
        if let Some(index) =
            index.filter(|_| self.is_indexed && self.has_ended && !received.lacks_part)
        {
            index.set_account(&self.job, &received.account);
        }
        received.notes.iter().for_each(|note| self.printer.message(note));
        self.sum.deleted += received.receipt.deleted;
        self.sum.files += received.receipt.files;
        self.sum.bytes += received.receipt.bytes;
        Ok(received)
    }
}

/// `None` for a batch of an array, whose attempts are not those of the other batches.
fn attempt_of(task: &DiskTask) -> Option<Attempt> {
    if task.is_batch { None } else { Some(task_of(&task.task)?.attempt) }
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
