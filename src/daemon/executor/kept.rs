//! Lists and removes what jobs have left on this node, for `gpuvine disk` and `gpuvine clean`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use serde_bytes::ByteBuf;
use tokio::sync::oneshot;

use super::launch::Launcher;
use super::local_tasks::LocalTask;
use crate::api::disk::{
    Clean, Cleaned, Delivered, DiskItem, DiskKind, DiskQuery, DiskTask, NodeDisk,
};
use crate::clock;
use crate::content::Selection;
use crate::core::policy::files::FileUser;
use crate::fs::space::Space;
use crate::model::compat::folder_id::FolderId;
use crate::model::id::JobId;
use crate::model::order::{CollectMap as _, Order as _};
use crate::model::task::TaskId;
use crate::model::time::WallTime;
use crate::runtime::{
    Cause, Keeping, Kept, Left, Needs, Notice, Removal, ResultsState, SharedPathFolder, Stored,
    StoredKind, TaskFiles, UserFolder, WorkFolder, Worth, bytes_in, may_remove, task_of,
};

/// Most items of one answer, and of a brief one.
const ITEMS_MAX: usize = 10_000;
const BRIEF_MAX: usize = 100;

/// A task, with its entry in the table if it is not archived yet.
struct Found {
    task: TaskId,
    kept: Kept,
    local: Option<Arc<LocalTask>>,
}

impl Found {
    fn of(local: Arc<LocalTask>) -> Self {
        let Keeping { user, owed, .. } = local.keeping();
        let ended = local.progress.borrow().ended.as_ref().map_or_else(clock::wall, |(_, at)| *at);
        let whose = Arc::new((local.owner.clone(), user));
        let kept = Kept { whose, job: local.job, ended, bytes: 0, has_files: true, owed };
        Self { task: local.task, kept, local: Some(local) }
    }

    fn is_running(&self) -> bool {
        self.local.as_ref().is_some_and(|local| local.progress.borrow().ended.is_none())
    }

    fn kind(&self, needs: &Needs) -> DiskKind {
        let [files, output] = self.kept.stored(needs).map(kind_of);
        if self.is_running() { DiskKind::Running } else { files.min(output) }
    }

    /// What its user has, if the results have arrived. A task without results counts only if the
    /// list of ids names the task itself. Blocks.
    fn fetched(&self, files: &TaskFiles, delivered: &Delivered) -> Option<Left> {
        let keeping = self.keeping(files);
        let has_results = keeping.wanted.is_some()
            || keeping.has_unlisted_results
            || self.kept.owed.results == ResultsState::Undelivered;
        if !has_results {
            return delivered.ids.contains(&self.task.to_string()).then_some(Left::Files);
        }
        if delivered.all {
            return Some(Left::Files);
        }
        if delivered.has_kept {
            return Some(Left::NamedFiles);
        }
        let folder = WorkFolder::open(files.folder(self.task), None).ok()?;
        let is_all = folder.is_none_or(|folder| unnamed_files(&folder, &keeping).is_empty());
        Some(if is_all { Left::Files } else { Left::NamedFiles })
    }

    /// Measures a task that the archive has not measured. Blocks.
    fn measure(&mut self, files: &TaskFiles) {
        if self.local.is_some() {
            self.kept.bytes = bytes_in(&files.folder(self.task));
            self.kept.has_files = files.has_written(self.task);
        }
    }

    /// Blocks.
    fn keeping(&self, files: &TaskFiles) -> Keeping {
        self.local.as_ref().map_or_else(|| files.keeping(self.task), |local| local.keeping())
    }
}

impl Launcher {
    /// The tasks that pass a test. The table is read first, because tasks move on to the archive.
    fn left(&self, is_meant: impl Fn(TaskId, &Kept) -> bool) -> Vec<Found> {
        let local =
            self.table.all().into_iter().map(Found::of).filter(|it| is_meant(it.task, &it.kept));
        let archived = self.files.kept(&is_meant).into_iter();
        let archived = archived.map(|(task, kept)| Found { task, kept, local: None });
        let all: BTreeMap<_, _> = archived.chain(local).map(|kept| (kept.task, kept)).collect_map();
        all.into_values().collect()
    }

    /// The ended tasks that a list of jobs and tasks names.
    fn named(&self, ids: &[String]) -> Vec<Found> {
        let jobs: BTreeSet<JobId> = ids.iter().flat_map(|id| id.parse()).collect();
        let tasks: BTreeSet<TaskId> = ids.iter().filter_map(|id| task_of(id)).collect();
        let mut found = self.left(|task, kept| jobs.contains(&kept.job) || tasks.contains(&task));
        found.retain(|it| !it.is_running());
        found
    }

    /// Whether an ended task belongs to a user.
    pub(crate) async fn has_left(&self, user: &FileUser, task: String) -> io::Result<bool> {
        let is_shared = self.own_shared_path(user, &task).await?.is_some();
        Ok(is_shared || self.named(&[task]).iter().any(|it| user.owns(&it.kept.whose.1)))
    }

    /// The shared path that is named like this task, if it belongs to the user.
    async fn own_shared_path(
        &self,
        user: &FileUser,
        task: &str,
    ) -> io::Result<Option<SharedPathFolder>> {
        let Some(FolderId::SharedPath(id)) = task_of(task).map(FolderId::read) else {
            return Ok(None);
        };
        Ok(self.files.live(id).await?.filter(|live| user.owns(&live.user)))
    }

    /// What takes room here. Blocks.
    pub(crate) fn disk(&self, user: &FileUser, query: &DiskQuery) -> io::Result<NodeDisk> {
        let is_of = |owner: &str, whose: &str| {
            (!query.own || user.owns(whose)) && query.user.as_ref().is_none_or(|it| it == owner)
        };
        let mut jobs = BTreeMap::<_, Vec<Found>>::new();
        let is_job = |kept: &Kept| query.job.as_ref().is_none_or(|it| kept.job.is_meant_by(it));
        let is_worth = |it: &Kept| it.has_files || it.bytes > 0 || it.owed.output;
        for mut found in
            self.left(|_, it| is_worth(it) && is_of(&it.whose.0, &it.whose.1) && is_job(it))
        {
            if !query.brief || !found.is_running() {
                found.measure(&self.files);
                // Anybody can name any job, so tasks of two users are never one item.
                jobs.entry((found.kept.job, Arc::clone(&found.kept.whose)))
                    .or_default()
                    .push(found);
            }
        }
        let items = jobs.values().filter_map(|tasks| Some((self.item(tasks, user)?, &tasks[..])));
        let mut items: Vec<_> = items.collect();
        for folder in self.files.user_folders() {
            let deadline = self.extra.keep_undelivered_for;
            let expires = deadline.and_then(|time| folder.expires_after(time, clock::wall()));
            if query.brief && expires.is_none() {
                continue;
            }
            let is_meant = |job: &String| folder.shared.is_some_and(|id| id.is_meant_by(job));
            if is_of(owner_of(&folder.user), &folder.user)
                && query.job.as_ref().is_none_or(is_meant)
            {
                let expires = expires.map(|at| at.to_string());
                let item = DiskItem { expires, ..folder_item(&folder, user) };
                items.extend((item.bytes > 0).then_some((item, &[][..])));
            }
        }
        items.order_by_key(|(it, _)| (it.kind != DiskKind::Undelivered, Reverse(it.bytes)));
        let most = if query.brief { BRIEF_MAX } else { ITEMS_MAX };
        let unlisted = items.len().saturating_sub(most);
        let complete = |(item, tasks)| self.complete(item, tasks, query.job.is_some());
        let space = Space::of(&self.files.root)?;
        Ok(NodeDisk {
            size_bytes: space.size,
            free_bytes: space.free,
            is_short: space.is_short_of(0),
            is_being_copied: self.files.needs.is_being_copied(),
            items: items.into_iter().take(most).map(complete).collect(),
            unlisted,
            ..NodeDisk::default()
        })
    }

    fn item(&self, tasks: &[Found], user: &FileUser) -> Option<DiskItem> {
        let all = || tasks.iter().map(|it| &it.kept);
        let last = all().max_by_key(|kept| kept.ended)?;
        let kind = tasks.iter().map(|it| it.kind(&self.files.needs)).min()?;
        let is_needed = self.files.needs.has(last.job);
        let owed = all().filter(|it| it.owes_results() || it.owed.output).map(|it| it.ended).min();
        let unnamed = all().filter(|it| kind == DiskKind::Unnamed && it.has_unnamed_files());
        let unnamed = unnamed.map(|it| (it.since(), self.keep_for));
        let expires = unnamed.chain(owed.zip(self.extra.keep_undelivered_for));
        let expires =
            expires.map(|(at, time)| WallTime(at.0.saturating_add(time.as_millis() as u64))).min();
        Some(DiskItem {
            kind,
            id: last.job.to_string(),
            owner: last.whose.0.clone(),
            is_yours: user.owns(&last.whose.1),
            bytes: all().map(|kept| kept.bytes).sum(),
            ended: (kind != DiskKind::Running).then(|| last.ended.to_string()),
            expires: expires.filter(|_| !is_needed).map(|at| at.to_string()),
            is_needed,
            ..DiskItem::default()
        })
    }

    /// Adds what only the records on the disk know. Blocks.
    fn complete(&self, mut item: DiskItem, tasks: &[Found], with_tasks: bool) -> DiskItem {
        item.name = tasks.first().map_or(item.name, |it| it.keeping(&self.files).name);
        let ended = tasks.iter().filter(|it| it.kept.has_files && !it.is_running());
        for found in ended.filter(|_| with_tasks && item.is_yours) {
            let Keeping { wanted, is_batch, has_element_folders, .. } = found.keeping(&self.files);
            let (task, ended) = (found.task.to_string(), format!("{:.3}", found.kept.ended));
            let (project, way_up) = project_of(self.files.folder(found.task));
            item.tasks.push(DiskTask {
                task,
                ended,
                wanted,
                is_batch,
                has_element_folders,
                project,
                way_up,
            });
        }
        item
    }

    pub(crate) async fn on_delivered(&self, user: &FileUser, delivered: &Delivered) {
        for id in &delivered.ids {
            if let Ok(Some(live)) = self.own_shared_path(user, id).await {
                // If this fails, the node keeps its copy.
                let _ = self.files.disk.run(move || live.deliver()).await;
            }
        }
        let mut found = self.named(&delivered.ids);
        found.retain(|it| user.owns(&it.kept.whose.1));
        let (files, delivered) = (self.files.clone(), delivered.clone());
        let sort = move || {
            let part = |it: &Found| match delivered.output {
                true => Some(Left::Output),
                false => it.fetched(&files, &delivered),
            };
            Ok(found.into_iter().map(|it| (part(&it), it)).collect::<Vec<_>>())
        };
        let sorted = self.files.surveys.run(sort).await.unwrap_or_default();
        for what in [Left::Files, Left::NamedFiles, Left::Output] {
            let found = || sorted.iter().filter(|it| it.0 == Some(what)).map(|it| &it.1);
            for local in found().filter_map(|it| it.local.as_ref()) {
                local.keeping.lock().owed.deliver(what, clock::wall());
            }
            let tasks: Vec<TaskId> = found().map(|it| it.task).collect();
            if !tasks.is_empty() {
                self.files.deliver(tasks, what).await;
            }
        }
    }

    /// Removes what a user may remove of some items. `None` if one of them is somebody else's.
    pub(crate) async fn clean(
        &self,
        user: &FileUser,
        clean: &Clean,
    ) -> io::Result<Option<Cleaned>> {
        let (files, found) = (self.files.clone(), self.named(&clean.ids));
        let ids = BTreeSet::from_iter(clean.ids.clone());
        let cause = if clean.only_copies { Cause::Consent } else { Cause::Clean };
        let why = format!("{} has run `gpuvine clean`", owner_of(&user.name));
        let look = move || {
            let with_removal = |mut it: Found| {
                it.measure(&files);
                Some((it.kept.removal(it.task, cause, &files.needs, || why.clone())?, it))
            };
            let tasks: (Vec<Removal>, Vec<Found>) =
                found.into_iter().filter_map(with_removal).unzip();
            let named = files.user_folders().filter(|it| ids.contains(&id_of(it)));
            let folders = named.filter(|it| may_remove(it.stored(), cause));
            Ok((tasks, folders.collect::<Vec<_>>()))
        };
        let ((removals, found), folders) = self.files.surveys.run(look).await?;
        let of_folders = folders.iter().map(|it| (owner_of(&it.user), &it.user));
        let of_tasks = found.iter().map(|it| (it.kept.whose.0.as_str(), &it.kept.whose.1));
        let others: BTreeSet<_> =
            of_tasks.chain(of_folders).filter(|it| !user.owns(it.1)).collect();
        if others.iter().any(|(_, whose)| !user.may_remove(whose)) {
            return Ok(None);
        }
        let of_others: Vec<String> = others.iter().map(|(owner, _)| (*owner).to_owned()).collect();
        for local in found.iter().filter_map(|it| it.local.as_ref()) {
            self.table.archive_early(local).await;
        }
        let (done, is_done) = oneshot::channel();
        self.files.notify(Notice::Remove(removals, done)).await;
        let freed = is_done.await.map_err(io::Error::other)?;
        let remove = move || folders.iter().map(|folder| remove(folder, cause)).sum();
        let more: u64 = self.files.surveys.run(remove).await?;
        self.files.data_removed.notify_one();
        Ok(Some(Cleaned { freed_bytes: freed + more, of_others }))
    }
}

/// See [`DiskTask::project`]. Blocks.
fn project_of(task: PathBuf) -> (String, String) {
    let Ok(Some(folder)) = WorkFolder::open(task, None) else { return Default::default() };
    [&folder.top.seen_at[..], &folder.way_up()].map(|it| String::from_utf8_lossy(it).into()).into()
}

/// How users see what [`may_remove`] sees.
const fn kind_of(Stored { kind, worth, is_in_use, .. }: Stored) -> DiskKind {
    match (kind, worth) {
        (StoredKind::Cache | StoredKind::Data, _) => DiskKind::Cache,
        (StoredKind::Home, _) => DiskKind::Home,
        _ if is_in_use => DiskKind::Running,
        (_, Worth::Replaceable) => DiskKind::Delivered,
        (_, Worth::Unnamed) => DiskKind::Unnamed,
        (StoredKind::Output, Worth::Result) => DiskKind::Unread,
        (StoredKind::Files | StoredKind::SharedPath, Worth::Result) => DiskKind::Undelivered,
    }
}

/// Blocks.
fn folder_item(folder: &UserFolder, user: &FileUser) -> DiskItem {
    let stored = folder.stored();
    let mut item = DiskItem {
        kind: kind_of(stored),
        id: id_of(folder),
        owner: owner_of(&folder.user).to_owned(),
        is_yours: user.owns(&folder.user),
        bytes: bytes_in(&folder.path),
        is_needed: stored.is_needed,
        ..DiskItem::default()
    };
    if item.is_yours
        && let Ok(Some(live)) = SharedPathFolder::open(folder.path.clone())
    {
        item.name = format!("shared {}", live.shared.path);
        let (task, (project, _)) = (live.shared.task().to_string(), project_of(live.path));
        item.tasks.push(DiskTask { task, project, ..DiskTask::default() });
    }
    item
}

/// Returns the bytes that were freed. Blocks.
fn remove(folder: &UserFolder, cause: Cause) -> io::Result<u64> {
    let bytes = bytes_in(&folder.path);
    Ok(if folder.remove(cause)? { bytes } else { 0 })
}

fn id_of(folder: &UserFolder) -> String {
    let name = || folder.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    folder.shared.map_or_else(name, |id| id.to_string())
}

/// The first paths that a task has written and that its `--out` does not name. Blocks.
pub(super) fn unnamed_files(folder: &WorkFolder, keeping: &Keeping) -> Vec<ByteBuf> {
    let results = keeping.wanted.as_ref().and_then(|wanted| Selection::new(&wanted.patterns).ok());
    // The patterns begin in the folder of each element, if those have folders of their own.
    let depth = usize::from(keeping.has_element_folders && folder.element.is_none());
    folder.written(&|path| {
        let path = path.splitn(depth + 1, |byte| *byte == b'/').nth(depth);
        results.as_ref().zip(path).is_some_and(|(results, path)| results.takes(path))
    })
}

/// The name of a user or of an account, without the node of that account.
fn owner_of(user: &str) -> &str {
    let is_node = |(_, node): &(_, &str)| node.parse::<crate::model::id::NodeId>().is_ok();
    user.rsplit_once('@').filter(is_node).map_or(user, |(account, _)| account)
}
