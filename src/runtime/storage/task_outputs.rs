//! The two outputs of a task, for one reader. When a short task has ended, its output moves into
//! the archive, also while somebody reads it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::archive::{Archive, Outputs};
use super::output::{Chunk, OutputReader};
use super::task_folders::WORK;
use crate::model::stream::{Latest, Offsets, Output};
use crate::model::task::TaskId;

/// See the module.
#[derive(Debug)]
pub(crate) struct TaskOutputs {
    readers: [OutputReader; 2],
    /// Where to look for them when the task's folder is gone.
    archive: Option<(Arc<Archive>, TaskId, PathBuf)>,
}

impl From<Outputs> for TaskOutputs {
    /// Outputs from the archive.
    fn from(outputs: Outputs) -> Self {
        Self { readers: outputs.map(OutputReader::Memory), archive: None }
    }
}

impl TaskOutputs {
    pub(crate) fn new(task: TaskId, folder: PathBuf, archive: Arc<Archive>) -> Self {
        let readers = Output::ALL.map(|output| OutputReader::new(&folder, output));
        Self { readers, archive: Some((archive, task, folder)) }
    }

    /// Outputs that the node has discarded.
    pub(crate) fn removed() -> Self {
        Self { readers: [OutputReader::Removed, OutputReader::Removed], archive: None }
    }

    /// See [`OutputReader::read_cached`].
    pub(crate) fn read_cached(
        &mut self,
        output: Output,
        offset: u64,
        total: u64,
        buffer: &mut [u8],
    ) -> io::Result<Chunk> {
        self.readers[output as usize].read_cached(offset, total, buffer)
    }

    /// See [`OutputReader::read`].
    pub(crate) fn read(
        &mut self,
        output: Output,
        offset: u64,
        total: u64,
        buffer: &mut [u8],
    ) -> io::Result<Chunk> {
        let chunk = self.readers[output as usize].read(offset, total, buffer)?;
        if matches!(chunk, Chunk::Gap(_)) && self.follow_to_archive() {
            return self.readers[output as usize].read(offset, total, buffer);
        }
        Ok(chunk)
    }

    /// Where the latest part of each output starts. `written` are the lengths of the outputs.
    pub(crate) fn latest(&mut self, written: Offsets, part: Latest) -> io::Result<Offsets> {
        let mut found = Offsets::default();
        for (output, reader) in Output::ALL.into_iter().zip(&mut self.readers) {
            let total = written.get(output);
            let lines = part.lines.map_or(Ok(0), |lines| reader.tail(total, lines))?;
            let since = part.since.map_or(Ok(0), |time| reader.since(total, time))?;
            *found.of(output) = lines.max(since);
        }
        if self.follow_to_archive() { self.latest(written, part) } else { Ok(found) }
    }

    /// Whether the outputs have just been found in the archive. On a full disk they may be nowhere.
    fn follow_to_archive(&mut self) -> bool {
        let Some((archive, task, folder)) = &self.archive else { return false };
        // The private folder is removed first, before the outputs and the folder itself.
        if folder.join(WORK).exists() {
            return false;
        }
        let Ok(Some((_, Some(outputs)))) = archive.get(*task) else { return false };
        *self = outputs.into();
        true
    }
}
