//! Lists and removes what jobs have left on this node, for `gpuvine disk` and `gpuvine clean`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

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
use crate::model::task::TaskId;
use crate::model::time::WallTime;
use crate::runtime::{
    Keeping, Kept, Left, Notice, ResultsState, SharedPathFolder, TaskFiles, WorkFolder, bytes_in,
    task_of,
};

/// Most items of one answer, and of a brief one.
const ITEMS_MAX: usize = 10_000;
const BRIEF_MAX: usize = 100;

/// Fewer bytes beside the results of a task are taken for caches, such as `__pycache__`.
const BY_PRODUCTS_MAX: u64 = 1 << 20;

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

    fn kind(&self) -> DiskKind {
        match &self.local {
            Some(local) if local.progress.borrow().ended.is_none() => DiskKind::Running,
            _ if self.kept.owes_results() => DiskKind::Undelivered,
            _ if self.kept.has_unnamed_files() => DiskKind::Unnamed,
            _ if self.kept.owed.output => DiskKind::Unread,
            _ => DiskKind::Delivered,
        }
    }

    /// What its user has, if the results have arrived. A task without results counts only if the
    /// list `ids` names the task itself. Blocks.
    fn fetched(&self, files: &TaskFiles, ids: &[String]) -> Option<Left> {
        let Some(wanted) = self.keeping(files).wanted else {
            let is_all = self.kept.owed.results == ResultsState::Undelivered
                || ids.contains(&self.task.to_string());
            return is_all.then_some(Left::Files);
        };
        let selection = Selection::new(&wanted.patterns).ok()?;
        let (mut has_results, mut others) = (false, 0_u64);
        files.left_by(self.task, |path, bytes| {
            // The patterns can begin in a folder further down, such as that of an element.
            let mut ends = path.ancestors().skip(1).flat_map(|above| path.strip_prefix(above));
            match ends.any(|end| selection.takes(end.as_os_str().as_encoded_bytes())) {
                true => has_results = true,
                false => others = others.saturating_add(bytes),
            }
        });
        let is_all = others == 0 || has_results && others < BY_PRODUCTS_MAX;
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
        let all: BTreeMap<_, _> = archived.chain(local).map(|it| (it.task, it)).collect();
        all.into_values().collect()
    }

    /// The ended tasks that a list of jobs and tasks names.
    fn named(&self, ids: &[String]) -> Vec<Found> {
        let jobs: BTreeSet<JobId> = ids.iter().flat_map(|id| id.parse()).collect();
        let tasks: BTreeSet<TaskId> = ids.iter().filter_map(|id| task_of(id)).collect();
        let mut found = self.left(|task, kept| jobs.contains(&kept.job) || tasks.contains(&task));
        found.retain(|it| it.kind() != DiskKind::Running);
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
            if !query.brief || found.kind() != DiskKind::Running {
                found.measure(&self.files);
                // Anybody can name any job, so tasks of two users are never one item.
                jobs.entry((found.kept.job, Arc::clone(&found.kept.whose)))
                    .or_default()
                    .push(found);
            }
        }
        let items = jobs.values().filter_map(|tasks| Some((self.item(tasks, user)?, &tasks[..])));
        let mut items: Vec<_> = items.collect();
        for (label, folder) in self.files.user_folders().filter(|_| !query.brief) {
            let live = SharedPathFolder::open(folder.clone()).ok().flatten();
            let is_meant =
                |job: &String| live.as_ref().is_some_and(|it| it.shared.id.is_meant_by(job));
            if is_of(owner_of(&label.user), &label.user) && query.job.as_ref().is_none_or(is_meant)
            {
                let mut item = DiskItem {
                    kind: if label.is_home { DiskKind::Home } else { DiskKind::Cache },
                    id: id_of(&folder),
                    owner: owner_of(&label.user).to_owned(),
                    is_yours: user.owns(&label.user),
                    bytes: bytes_in(&folder),
                    ..DiskItem::default()
                };
                live.inspect(|live| describe_shared(live, &mut item));
                items.extend((item.bytes > 0).then_some((item, &[][..])));
            }
        }
        items.sort_by_key(|(it, _)| (it.kind != DiskKind::Undelivered, Reverse(it.bytes)));
        let most = if query.brief { BRIEF_MAX } else { ITEMS_MAX };
        let unlisted = items.len().saturating_sub(most);
        let complete = |(item, tasks)| self.complete(item, tasks, query.job.is_some());
        let space = Space::of(&self.files.root)?;
        Ok(NodeDisk {
            size_bytes: space.size,
            free_bytes: space.free,
            is_short: space.is_short_of(0),
            items: items.into_iter().take(most).map(complete).collect(),
            unlisted,
            ..NodeDisk::default()
        })
    }

    fn item(&self, tasks: &[Found], user: &FileUser) -> Option<DiskItem> {
        let all = || tasks.iter().map(|it| &it.kept);
        let last = all().max_by_key(|kept| kept.ended)?;
        let kind = tasks.iter().map(Found::kind).min()?;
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
            expires: expires.map(|at| at.to_string()),
            ..DiskItem::default()
        })
    }

    /// Adds what only the records on the disk know. Blocks.
    fn complete(&self, mut item: DiskItem, tasks: &[Found], with_tasks: bool) -> DiskItem {
        item.name = tasks.first().map_or(item.name, |it| it.keeping(&self.files).name);
        let ended = tasks.iter().filter(|it| it.kept.has_files && it.kind() != DiskKind::Running);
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
        let (files, Delivered { ids, output, .. }) = (self.files.clone(), delivered.clone());
        let sort = move || {
            let part =
                |it: &Found| if output { Some(Left::Output) } else { it.fetched(&files, &ids) };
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
        let (files, mut found) = (self.files.clone(), self.named(&clean.ids));
        let (ids, only_copies) = (BTreeSet::from_iter(clean.ids.clone()), clean.only_copies);
        let look = move || {
            found.iter_mut().for_each(|it| it.measure(&files));
            found.retain(|it| only_copies || it.kind() >= DiskKind::Unread);
            let folders = files.user_folders().filter(|it| ids.contains(&id_of(&it.1)));
            Ok((
                found,
                folders
                    .filter(|it| only_copies || !it.0.is_home || is_delivered(&it.1))
                    .collect::<Vec<_>>(),
            ))
        };
        let (found, folders) = self.files.surveys.run(look).await?;
        let of_folders = folders.iter().map(|(it, _)| (owner_of(&it.user), &it.user));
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
        let tasks = found.iter().map(|it| (it.task, only_copies || !it.kept.owed.output)).collect();
        let why = format!("{} has run `gpuvine clean`", owner_of(&user.name));
        let (done, is_done) = oneshot::channel();
        self.files.notify(Notice::Remove(tasks, why, done)).await;
        let freed = is_done.await.map_err(io::Error::other)?;
        let remove = move || folders.into_iter().map(|(_, folder)| remove(&folder)).sum();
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

/// Blocks.
fn describe_shared(live: &SharedPathFolder, item: &mut DiskItem) {
    item.kind = match live.is_delivered() {
        true => DiskKind::Delivered,
        false if live.is_in_use() => DiskKind::Running,
        false => DiskKind::Undelivered,
    };
    if item.is_yours {
        item.name = format!("shared {}", live.shared.path);
        let (project, _) = project_of(live.path.clone());
        item.tasks.push(DiskTask {
            task: live.shared.task().to_string(),
            project,
            ..DiskTask::default()
        });
    }
}

/// Returns the bytes that were freed. Blocks.
fn remove(folder: &Path) -> io::Result<u64> {
    let bytes = bytes_in(folder);
    Ok(if TaskFiles::remove_user_folder(folder)? { bytes } else { 0 })
}

fn is_delivered(folder: &Path) -> bool {
    matches!(SharedPathFolder::open(folder.into()), Ok(Some(live)) if live.is_delivered())
}

fn id_of(folder: &Path) -> String {
    match SharedPathFolder::open(folder.into()) {
        Ok(Some(live)) => live.shared.id.to_string(),
        _ => folder.file_name().unwrap_or_default().to_string_lossy().into_owned(),
    }
}

/// The name of a user or of an account, without the node of that account.
fn owner_of(user: &str) -> &str {
    let is_node = |(_, node): &(_, &str)| node.parse::<crate::model::id::NodeId>().is_ok();
    user.rsplit_once('@').filter(is_node).map_or(user, |(account, _)| account)
}
