//! Reads the metrics of a task from its output and from the files that it has written. That happens
//! only when somebody asks.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Caller, Executor, Served};
use crate::fs::below::open_file_below;
use crate::fs::stamp::is_folder;
use crate::fs::walk::Walk;
use crate::metrics::{Collection, Format, Reader, Series};
use crate::model::array::ElementEnd;
use crate::model::compat::sentences::Sentence;
use crate::model::stream::{Offsets, Output};
use crate::model::task::{Outcome, TaskId};
use crate::runtime::{Change, Chunk, TaskOutputs, WorkFolder, modified};
use crate::wire::stream::Ends;

const BUFFER: usize = 256 * 1024;

/// Most entries of a task's folder that are looked at, most files that are read, and most bytes of
/// each one.
const SEEN_MAX: usize = 200_000;
const FILES_MAX: usize = 64;
const FILE_MAX: u64 = 4_000_000_000;

/// A shorter output is read again for each request.
const REMEMBERED_FROM: u64 = 256 * 1024;

/// Most bytes of memory for all remembered outputs.
const REMEMBERED_MAX: usize = 32 * 1024 * 1024;

/// From the home of a job. The node answers `()` at once, and then with the series of the task, or
/// with why it has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MetricsRequest {
    pub(crate) task: TaskId,
    pub(crate) secret: u64,
    /// The index of an element of an array.
    pub(crate) index: Option<u32>,
    /// See [`ElementSnapshot`](crate::core::node::snapshot::ElementSnapshot).
    pub(crate) from: Offsets,
    pub(crate) to: Option<Offsets>,
    pub(crate) number: Option<u32>,
}

pub(crate) type MetricsAnswer = Result<Vec<Series>, String>;

/// The long outputs and event files that were read last. A further request reads only what is new.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadOutputs(Arc<Mutex<VecDeque<ReadOutput>>>);

/// The task with the name of an output and the offset at which its reader has begun, or with the
/// path and the inode of a file.
type Key = (TaskId, Vec<u8>, u64);

#[derive(Debug)]
struct ReadOutput {
    key: Key,
    offset: u64,
    reader: Reader,
}

impl Executor {
    pub(super) async fn serve_metrics(
        &self,
        caller: &Caller,
        request: MetricsRequest,
        (reader, writer): &mut Ends,
    ) -> Served {
        writer.message(&()).await?;
        let MetricsRequest { task, secret, index, .. } = request;
        let Some(local) = self.find(task).await?.filter(|it| it.is_open_to(caller.node, secret))
        else {
            return writer.message(&MetricsAnswer::Err(Sentence::NoRecord.with(""))).await;
        };
        if let Some(why) = local.removed() {
            return writer.message(&MetricsAnswer::Err(why.into())).await;
        }

        let progress = local.progress.borrow().clone();
        let elements = match &progress.ended {
            Some((Outcome::Batch { ended }, _)) => ended.as_slice(),
            _ => &[],
        };
        let (from, to) = part_of(&request, elements);
        let has_ended = progress.ended.is_some() || to.is_some();
        let to = to.map_or(progress.written, |to| progress.written.up_to(to));
        // The elements of a batch write into one folder.
        let is_alone = elements.len() <= 1 && from == Offsets::default();
        let folder = self.launcher.files.started_in(task, index).await?.filter(|_| is_alone);
        let (mut outputs, known) = (local.outputs(), self.read_outputs.clone());
        let read = move || {
            let mut found = Collection::of_task();
            if let Some(folder) = &folder {
                known.read_files((task, folder), has_ended, &mut found);
            }
            for output in Output::ALL {
                let range = from.get(output)..to.get(output);
                found.extend(known.read((task, output), range, &mut outputs)?.series(has_ended));
            }
            Ok(found.into_series())
        };
        let lanes = self.launcher.job_files.folders.of(caller.node, &local.owner);
        let answer: MetricsAnswer = tokio::select! {
            found = lanes.metrics.run(read) => found.map_err(|error| error.to_string()),
            // The home sends nothing more, and closes the stream if its client has left.
            _ = reader.message::<()>() => return Ok(()),
        };
        writer.message(&answer).await
    }
}

/// Where the output of an element starts and ends in that of its task.
fn part_of(request: &MetricsRequest, elements: &[ElementEnd]) -> (Offsets, Option<Offsets>) {
    let Some(number) = request.number else { return (request.from, request.to) };
    let end_of = |number: u32| {
        let end = elements.get(number as usize)?;
        Some(Offsets { stdout: end.stdout, stderr: end.stderr })
    };
    let from = number.checked_sub(1).and_then(end_of).unwrap_or_default();
    (from, end_of(number).or(Some(from)))
}

impl ReadOutputs {
    /// A reader that has taken this part of an output. Blocks.
    fn read(
        &self,
        (task, output): (TaskId, Output),
        Range { start: from, end: to }: Range<u64>,
        outputs: &mut TaskOutputs,
    ) -> io::Result<Reader> {
        let key = (task, output.name().into(), from);
        let reader = Reader::new(Format::Output, output.name());
        let mut read = self.take(&key).unwrap_or(ReadOutput { key, offset: from, reader });
        let mut buffer = vec![0; BUFFER];
        while read.offset < to {
            match outputs.read(output, read.offset, to, &mut buffer)? {
                Chunk::Data(length) => {
                    read.reader.read(&buffer[..length]);
                    read.offset += length as u64;
                }
                Chunk::Gap(end) | Chunk::Damaged(end) if end > read.offset => {
                    read.reader.skip_gap();
                    read.offset = end;
                }
                Chunk::Empty | Chunk::Gap(_) | Chunk::Damaged(_) => break,
            }
        }
        let reader = read.reader.clone();
        if read.offset - from >= REMEMBERED_FROM {
            self.remember(read);
        }
        Ok(reader)
    }

    /// Reads the latest files that may have metrics, the oldest of them first. Blocks.
    fn read_files(
        &self,
        (task, folder): (TaskId, &WorkFolder),
        has_ended: bool,
        found: &mut Collection,
    ) {
        let mut files = written_files(folder);
        files.sort_unstable();
        let mut buffer = vec![0; BUFFER];
        for (_, path, format) in &files[files.len().saturating_sub(FILES_MAX)..] {
            let owner = folder.owner.map(|(user, _)| user);
            let Ok((file, about)) = open_file_below(&folder.top.folder, path, owner) else {
                continue;
            };
            let shown = path.strip_prefix(&folder.start[..]).and_then(|it| it.strip_prefix(b"/"));
            let reader = Reader::new(*format, &String::from_utf8_lossy(shown.unwrap_or(path)));
            let key = (task, path.clone(), about.st_ino);
            let mut read = self.take(&key).unwrap_or(ReadOutput { key, offset: 0, reader });
            while read.offset < FILE_MAX
                && !read.reader.has_given_up()
                && let Ok(length @ 1..) = file.read_at(&mut buffer, read.offset)
            {
                read.reader.read(&buffer[..length]);
                read.offset += length as u64;
            }

            found.extend(read.reader.clone().series(has_ended && read.offset < FILE_MAX));
            // Programs write the other kinds of files again from their beginning.
            if *format == Format::TensorBoard && read.offset >= REMEMBERED_FROM {
                self.remember(read);
            }
        }
    }

    fn take(&self, key: &Key) -> Option<ReadOutput> {
        let mut all = self.0.lock();
        let at = all.iter().position(|read| read.key == *key)?;
        all.remove(at)
    }

    fn remember(&self, read: ReadOutput) {
        let mut all = self.0.lock();
        all.push_front(read);
        let mut bytes = 0;
        all.retain(|read| {
            bytes += read.reader.memory();
            bytes <= REMEMBERED_MAX
        });
    }
}

/// The files with a fitting name that a task has written, each after its time. Blocks.
fn written_files(folder: &WorkFolder) -> Vec<(i64, Vec<u8>, Format)> {
    let mut files = Vec::new();
    let _paused = folder.pause_changes();
    let Ok(mut walk) = Walk::new(&folder.top.folder, b"") else { return files };
    for _ in 0..SEEN_MAX {
        let Some(Ok(visited)) = walk.next() else { break };
        let format = str::from_utf8(visited.name()).ok().and_then(Format::of_file);
        let is_other_file = format.is_none() && visited.listed_type.is_file();
        // wandb has copies of the output, and the figures of the machine.
        if is_other_file || visited.name().starts_with(b".") || visited.name() == b"wandb" {
            continue;
        }
        let Ok(found) = visited.stat() else { continue };
        match (folder.changes.of(&visited.path, &found), format) {
            (Change::Shared | Change::ByProduct, _) => {}
            _ if is_folder(&found) => drop(walk.enter(&visited)),
            (Change::Written, Some(format)) => files.push((modified(&found), visited.path, format)),
            _ => {}
        }
    }
    files
}
