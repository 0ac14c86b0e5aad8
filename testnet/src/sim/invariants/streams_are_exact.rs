//! Output and input arrive complete, in order and unchanged.

use std::collections::{BTreeMap, BTreeSet};

use gpuvine::model::stream::Output;
use gpuvine::model::task::{Outcome, TaskId};

use super::{Fact, Invariant};
use crate::sim::machine::ProcessIo;
use crate::sim::streams::content;

#[derive(Debug, Default)]
pub(super) struct Rule {
    /// How much was read of a task's stdout, stderr and input.
    read: BTreeMap<TaskId, [u64; 3]>,
    gone: BTreeMap<TaskId, ProcessIo>,
    stopped: BTreeSet<TaskId>,
    /// The tasks that have started twice, after an old disk. Other rules decide whether they may.
    repeated: BTreeSet<TaskId>,
}

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Started { task, .. } if self.read.contains_key(task) => {
                self.repeated.insert(*task);
            }
            Fact::Read { task, .. } | Fact::Heard { task, .. } if self.repeated.contains(task) => {}
            Fact::Read { task, output, bytes } => {
                let at =
                    &mut self.read.entry(*task).or_default()[output.map_or(2, |it| it as usize)];
                if **bytes != content(task.job, *output, *at, bytes.len() as u64) {
                    return Err(format!("{output:?} of {task} is wrong at offset {at}"));
                }
                *at += bytes.len() as u64;
            }
            Fact::Gone { task, io, .. } => _ = self.gone.insert(*task, *io),
            Fact::Stopping { task } => _ = self.stopped.insert(*task),
            Fact::Heard { task, outcome: Outcome::Exited { .. }, all: true } => {
                let read = self.read.get(task).copied().unwrap_or_default();
                let Some(io) = self.gone.get(task) else { return Ok(()) };
                for output in Output::ALL {
                    let (has, all) = (read[output as usize], io.written.get(output));
                    if has != all {
                        return Err(format!("{output:?} of {task}: {has} of {all} bytes"));
                    }
                }
                if !io.input_ended && io.received > 0 && !self.stopped.contains(task) {
                    return Err(format!("{task} has not got the end of its input"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
