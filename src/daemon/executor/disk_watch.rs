//! Stops a task that is about to fill the disk of the state folder, while others can still save.
//! Refuses the next task of a user whose ended ones are filling it.

use std::collections::{BTreeMap, HashMap};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytesize::ByteSize;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::local_tasks::{LocalTask, Table};
use crate::clock;
use crate::core::executor::disk_watch::{DiskWatch, Written, takes_too_much};
use crate::fs::lane::Lane;
use crate::fs::space::Space;
use crate::model::grant::Refusal;
use crate::model::task::Outcome;
use crate::model::task::TaskId;
use crate::model::text::printable;
use crate::model::time::{Duration, WallTime};
use crate::runtime::{
    Cause, Kept, SharedPathFolder, StoredKind, TaskFiles, UserFolder, bytes_in, may_remove,
};
use crate::spawn;

/// The next look comes before a writer of so many bytes per millisecond could reach the margin.
const FASTEST: u64 = 4 << 20;

/// The least and the most milliseconds between two looks while tasks run.
const PAUSE: (u64, u64) = (50, 2_000);

/// If a disk has fewer free inodes than pieces of this size, each file counts as one such piece.
const INODE: u64 = 256 * 1024;

/// How long an offer, or the outcome of a task that has failed, waits for a look.
const LOOKED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) struct DiskGuard {
    node: Arc<str>,
    files: TaskFiles,
    table: Table,
    watch: Arc<Mutex<DiskWatch>>,
    shortage: Arc<Mutex<Shortage>>,
    /// Whether the last look has found much room. Offers then need no look of their own.
    has_room: Arc<AtomicBool>,
    /// Asks the node to give up caches and delivered files until so many bytes are free.
    wanted: mpsc::Sender<u64>,
    lane: Lane,
}

/// Tells apart the tasks that share a home, while little is free.
#[derive(Debug, Default)]
struct Shortage {
    /// The bytes that each task had written anywhere when it was first measured.
    written_before: BTreeMap<TaskId, u64>,
    /// The second by which a user's stopped task is gone. What it has left is not held against the
    /// user's other tasks, neither in this shortage nor in a later one.
    stopped_at: HashMap<String, i64>,
    /// The task of each user that has ended last.
    last_ends: HashMap<String, End>,
}

#[derive(Clone, Copy, Debug)]
struct End {
    task: TaskId,
    at: WallTime,
    has_failed: bool,
}

impl End {
    fn is_before_change_of(self, file: &Metadata) -> bool {
        self.at < clock::of_file((file.ctime(), file.ctime_nsec()))
    }
}

/// What a task has written into its own folder, and that task.
type MeasuredTask = (Written, Arc<LocalTask>);

/// What the running tasks of one user have written.
#[derive(Default)]
struct Writer {
    sum: Written,
    tasks: Vec<MeasuredTask>,
    /// The home, the caches and the shared paths, which those tasks have in common.
    shared: Vec<MeasuredFolder>,
    last_end: Option<End>,
}

struct MeasuredFolder {
    folder: UserFolder,
    written: Written,
    /// The part of those files that no ended task can have written.
    after_last_end: Written,
}

impl DiskGuard {
    pub(crate) fn new(
        node: &str,
        files: TaskFiles,
        table: Table,
        wanted: mpsc::Sender<u64>,
    ) -> Self {
        Self {
            node: node.into(),
            files,
            table,
            watch: Arc::default(),
            shortage: Arc::default(),
            has_room: Arc::default(),
            wanted,
            lane: Lane::new(1),
        }
    }

    /// Runs until the daemon stops.
    pub(crate) async fn run(self) {
        loop {
            self.table.some_running().await;
            let room = self.look().await.unwrap_or(u64::MAX);
            let pause = (room / FASTEST).clamp(PAUSE.0, PAUSE.1);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    /// A task has ended. It may have filled the disk since the last look.
    pub(crate) async fn on_end(&self, local: &LocalTask, outcome: &Outcome) {
        let has_failed = outcome.exit_code() != 0 && !outcome.is_lost();
        let end = End { task: local.task, at: clock::file_time(), has_failed };
        let user = local.keeping.lock().user.clone();
        self.shortage.lock().last_ends.insert(user, end);

        if has_failed {
            let _ = timeout(LOOKED_WITHIN, self.look()).await;
        }
    }

    /// Why a user gets no further task here. Many short tasks fill a disk as surely as a long one.
    pub(crate) async fn refusal(&self, user: &str) -> Option<Refusal> {
        if self.has_room.load(Ordering::Relaxed) {
            return None;
        }
        let root = self.files.root.clone();
        let space = self.files.disk.run(move || Space::of(&root));
        let space = timeout(LOOKED_WITHIN, space).await.ok()?.ok()?;
        if space.free >= space.margin() {
            return None;
        }
        let (this, user) = (self.clone(), user.to_owned());
        let left = self.files.disk.run(move || Ok(this.held_by(&user)));
        let left = timeout(LOOKED_WITHIN, left).await.ok()?.ok()?;
        if !takes_too_much(left, space.free, space.margin()) {
            return None;
        }
        let _ = self.wanted.try_send(2 * space.margin());
        let why = format!(
            "its disk is nearly full, and earlier jobs of this user have left {} there; see \
             `gpuvine disk` and `gpuvine clean`",
            ByteSize(left).display().si()
        );
        Some(Refusal::CannotStart { why, elsewhere: true })
    }

    /// The bytes that the ended tasks of a user have left, and that stay in a shortage. Blocks.
    fn held_by(&self, user: &str) -> u64 {
        let needs = &self.files.needs;
        let counts = |_, it: &Kept| it.bytes > 0 && it.whose.1 == user && it.holds_room(needs);
        let of_tasks: u64 = self.files.kept(counts).iter().map(|(_, kept)| kept.bytes).sum();
        let holds_room = |it: &UserFolder| {
            let stored = it.stored();
            !stored.is_in_use && !may_remove(stored, Cause::Shortage)
        };
        let own = self.files.user_folders().filter(|it| it.user == user);
        let shared = own.filter(|it| it.kind == StoredKind::SharedPath).filter(holds_room);
        of_tasks + shared.map(|it| bytes_in(&it.path)).sum::<u64>()
    }

    /// Whether the disk has room for work that could also be done later.
    pub(crate) async fn has_much_room(&self) -> bool {
        let root = self.files.root.clone();
        let space = self.files.disk.run(move || Space::of(&root)).await;
        space.is_ok_and(|it| !it.is_short_of(0))
    }

    async fn look(&self) -> io::Result<u64> {
        let this = self.clone();
        self.lane.run(move || this.check()).await
    }

    /// The free bytes, the margin, and whether inodes are what is scarce. Blocks.
    fn room(&self) -> io::Result<(u64, u64, bool)> {
        let bytes = Space::of(&self.files.root)?;
        let inodes = bytes.files.map(|files| files.saturating_mul(INODE));
        let inodes = inodes.filter(|inodes| *inodes < bytes.free);
        Ok((inodes.unwrap_or(bytes.free), bytes.margin(), inodes.is_some()))
    }

    /// Returns the free bytes above the margin. Blocks.
    fn check(&self) -> io::Result<u64> {
        let (mut free, margin, counts_inodes) = self.room()?;
        self.has_room.store(free >= 2 * margin, Ordering::Relaxed);
        if free >= 2 * margin {
            self.shortage.lock().written_before.clear();
        }
        if self.watch.lock().should_measure(free, margin) {
            let writers = self.measure(counts_inodes);
            // A write that ends during the measurement is growth only this once. It has to be
            // judged by the room that it has left.
            free = free.min(self.room()?.0);
            let written: u64 = writers.values().map(|writer| writer.sum.last_hour).sum();
            // If the channel is full, the node is making room already.
            let _ = self.wanted.try_send(2 * written.min(margin));
            let sums = writers.iter().map(|(user, writer)| (user.as_str(), writer.sum));
            let culprit = self.watch.lock().culprit(free, margin, sums);
            if let Some(writer) = culprit.and_then(|user| writers.get(user)) {
                let amount = |bytes: u64| match counts_inodes {
                    true => format!("{} files", bytes / INODE),
                    false => ByteSize(bytes).display().si().to_string(),
                };
                let why = format!(
                    "ended by {}: it was filling the disk; its user's running jobs had written \
                     {}, and there was disk space for {} more; see `gpuvine disk`",
                    self.node,
                    amount(writer.sum.in_all),
                    amount(free),
                );
                self.stop(writer, why, margin);
            }
        }
        Ok(free.saturating_sub(margin))
    }

    fn measure(&self, counts_inodes: bool) -> BTreeMap<String, Writer> {
        let now = clock::file_time().secs();
        let count = |file: &Metadata, sums: &mut [&mut Written]| {
            let bytes = if counts_inodes { INODE } else { file.blocks() * 512 };
            let secs_ago = now.saturating_sub(file.ctime().cast_unsigned());
            sums.iter_mut().for_each(|sum| sum.add(bytes, secs_ago));
        };
        let mut writers = BTreeMap::<String, Writer>::new();
        let running = self.table.running();
        self.shortage
            .lock()
            .written_before
            .retain(|task, _| running.iter().any(|it| it.task == *task));
        for local in running {
            let writer = writers.entry(local.keeping.lock().user.clone()).or_default();
            let mut own = Written::default();
            self.files.written_by(local.task, |file| count(file, &mut [&mut own, &mut writer.sum]));
            let so_far = self.files.write_calls(local.task);
            self.shortage.lock().written_before.entry(local.task).or_insert(so_far);
            writer.tasks.push((own, local));
        }
        for folder in self.files.user_folders().filter(|it| !it.user.is_empty()) {
            let Some(writer) = writers.get_mut(&folder.user) else { continue };
            let starts = writer.tasks.iter().filter_map(|(_, local)| self.files.begun(local.task));
            let Some(since) = starts.min() else { continue };
            let stopped = self.shortage.lock().stopped_at.get(&folder.user).copied();
            let since = since.max((stopped.unwrap_or(0), 0));
            let since = since.max(folder.open_since().unwrap_or_default());

            let mut written = Written::default();
            let mut after_last_end = Written::default();
            writer.last_end = self.shortage.lock().last_ends.get(&folder.user).copied();
            TaskFiles::changed_in(&folder.path, since, |file| {
                count(file, &mut [&mut written, &mut writer.sum]);
                if writer.last_end.is_none_or(|end| end.is_before_change_of(file)) {
                    count(file, &mut [&mut after_last_end]);
                }
            });
            writer.shared.push(MeasuredFolder { folder, written, after_last_end });
        }
        writers
    }

    /// The task that has written most of the new files in a folder that the user's tasks share.
    /// `None` if that may be a task that has ended: only running processes say how much they have
    /// written.
    fn writer_of_shared<'a>(
        &self,
        writer: &'a Writer,
        shared: &MeasuredFolder,
        margin: u64,
    ) -> Option<&'a MeasuredTask> {
        let notable_bytes = shared.written.last_minute.min(margin) / 16;
        let counted = writer.tasks.iter().map(|measured| {
            let task = measured.1.task;
            let in_all = self.files.write_calls(task);
            let before = self.shortage.lock().written_before.get(&task).copied();
            (in_all.saturating_sub(before.unwrap_or(0)), in_all, measured)
        });
        let (lately, _, busiest) = counted.max_by_key(|(lately, in_all, _)| (*lately, *in_all))?;
        if lately >= notable_bytes {
            return Some(busiest);
        }

        // Empty files, `fallocate` and `mmap` fill a disk without calls to `write`.
        let mut tasks = writer.tasks.iter().map(|(_, local)| local.task);
        let other_has_exited =
            tasks.any(|task| task != busiest.1.task && self.files.has_exited(task));
        if !other_has_exited && shared.after_last_end.last_minute >= notable_bytes {
            return Some(busiest);
        }

        // A task that has just failed still counts as running.
        let failed = writer.last_end.filter(|end| end.has_failed)?;
        writer.tasks.iter().find(|(_, local)| local.task == failed.task)
    }

    /// Kills the task of a user that writes most. With a grace period it would fill the rest.
    fn stop(&self, writer: &Writer, mut why: String, margin: u64) {
        let shared = writer.shared.iter().max_by_key(|shared| shared.written.last_minute);
        let shared = shared.filter(|shared| {
            writer.tasks.iter().all(|(own, _)| own.last_minute < shared.written.last_minute)
        });
        let most = match shared {
            Some(shared) => self.writer_of_shared(writer, shared, margin),
            None => writer.tasks.iter().max_by_key(|(written, _)| written.last_minute),
        };
        let Some((written, local)) = most.cloned() else { return };
        if let Some(Ok(Some(live))) =
            shared.map(|shared| SharedPathFolder::open(shared.folder.path.clone()))
        {
            why = format!("{why}; its files stay in the shared {}", printable(&live.shared.path));
        }
        tracing::warn!(task = %local.task, "{why}");
        let gone_by = clock::file_time().secs().cast_signed() + 2;
        self.shortage.lock().stopped_at.insert(local.keeping().user, gone_by);
        let is_first = local.ended_because.set(Outcome::failed(why.clone())).is_ok();
        local.keeping.lock().owed.has_filled_disk |= written.is_flood(margin);
        let grown = shared.filter(|shared| shared.written.is_flood(margin));
        let grown = grown.map(|shared| shared.folder.clone()).zip(self.files.begun(local.task));
        let lane = self.lane.clone();
        spawn::task(async move {
            // Elements of an array have no reason of their own.
            let is_batch = local.keeping.lock().is_batch;
            if let Some(control) = local.control.as_ref().filter(|_| is_first && is_batch) {
                let _ = control.tell(why).await;
            }
            local.stop(Duration::ZERO).await;
            let Some((folder, since)) = grown else { return };
            let _ = local.progress.clone().wait_for(|task| task.ended.is_some()).await;
            if lane.run(move || folder.remove_flood(since)).await.unwrap_or_default() {
                tracing::warn!(local.owner, "removed what had filled a home or cache");
            }
        });
    }
}
