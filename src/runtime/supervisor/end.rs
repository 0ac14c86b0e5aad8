//! The end of a task: keeps its results, removes what ends with it, and reports its outcome.

use std::io;
use std::path::Path;

use super::control::Control;
use super::{Supervisor, flush, leftovers};
use crate::clock;
use crate::model::task::Outcome;
use crate::runtime::protocol::ToDaemon;
use crate::runtime::storage::deletions::Deletions;
use crate::runtime::storage::run_place;
use crate::runtime::storage::task_state::{Ending, OUTCOME, SAVED, save};
use crate::runtime::{WorkFolder, WrittenFiles};

impl Supervisor<'_> {
    /// All processes are gone. Reads what is left in the pipes and reports the outcome.
    pub(super) fn finish(mut self, mut outcome: Outcome) -> io::Result<Control> {
        let since = self.entered.at.secs().cast_signed();
        let messages =
            leftovers::collect(self.start, &self.entered.temporary, self.sandbox.as_deref(), since);
        if !messages.is_empty() && self.start.command.options().names_leftovers {
            self.outputs[1].read_rest();
            messages.iter().take(3).for_each(|message| self.tell_last(message));
        }
        self.entered.temporary.empty();
        let (folder, account) = (self.start.folder(), self.start.account.as_ref());
        if let Some(Err(error)) = self.sandbox.as_mut().map(|it| it.finish(folder, account)) {
            outcome = outcome.failed_instead(&error.to_string());
        }
        for live in &self.start.live {
            let kept = live.follow_link(self.start.tasks());
            let shared = live.folder("..".as_ref());
            if let Err(error) = kept.and_then(|()| flush::results(&shared, open(&shared).as_ref()))
            {
                outcome = outcome.failed_instead(&format!("cannot keep {}: {error}", live.path));
            }
        }
        let has_succeeded =
            outcome == (Outcome::Exited { code: 0 }) && !self.elements.is_interrupted;
        // Each element of a batch has noted its own end.
        if !matches!(outcome, Outcome::Batch { .. }) {
            self.shared_deletions().iter_mut().for_each(|shared| shared.note_end(has_succeeded));
        }
        for output in &mut self.outputs {
            output.read_rest();
        }
        let is_lost = matches!(outcome, Outcome::Lost { .. });
        if let Err(error) = run_place::gather(".".as_ref(), is_lost) {
            outcome =
                outcome.failed_instead(&format!("cannot keep the results of its run: {error}"));
        }
        let work = open(".".as_ref());
        let task = self.start.folder().file_name().unwrap_or_default().to_string_lossy();
        if let Some(Err(error)) = work.as_ref().map(|work| work.bundle_new_commits(&task)) {
            outcome = outcome.failed_instead(&format!("cannot keep its git commits: {error}"));
        }
        let has_results = flush::results(".".as_ref(), work.as_ref());
        if matches!(has_results, Ok(true)) {
            self.tell_written(work.as_ref());
            let is_shut_down = self.is_shut_down || self.terminated_at.is_some();
            if is_shut_down && self.running.has_ended_in_order() {
                // Without this file, the user gets the newest results only with `gpuvine cp`.
                let _ = std::fs::File::create_new(SAVED);
            }
        }
        for output in &mut self.outputs {
            output.unsaved.finish(&mut self.control);
        }
        let save = |outcome: &Outcome, totals| {
            let ending = Ending { outcome: outcome.clone(), totals, at: Some(clock::wall()) };
            save(Path::new(OUTCOME), &ending)
        };
        // If only saving the ending of a task without results fails, a connected daemon gets it.
        let mut saved = Ok(());
        let flushed = has_results.and_then(|has_results| match has_results {
            true => save(&outcome, self.totals()).and_then(|()| flush::ending()),
            false => {
                saved = save(&outcome, self.totals());
                Ok(())
            }
        });
        if let Err(error) = flushed {
            let why = format!("its node cannot write its results to the disk: {error}");
            outcome = outcome.failed_instead(&why);
            saved = save(&outcome, self.totals());
        }
        let totals = self.totals();
        // Unlock the files: the task is no longer supervised.
        drop(self.entered);
        std::env::set_current_dir("/")?;
        self.control.send_last(&ToDaemon::Totals(totals));
        self.control.send_last(&ToDaemon::Gone(outcome));
        self.control.finish();
        if self.listener.is_some() {
            self.control.lose();
        }
        saved.map(|()| self.control)
    }

    /// Watches for deletions in the shared paths of the task.
    pub(super) fn shared_deletions(&self) -> Vec<Deletions> {
        let folders = self.start.live.iter().map(|live| live.folder("..".as_ref()));
        folders.filter_map(Deletions::open).collect()
    }

    /// Names the files that the task has written, if its user wants that.
    fn tell_written(&mut self, work: Option<&WorkFolder>) {
        let is_wanted = self.start.command.options().tells_written;
        let job = self.start.variable("GPUVINE_JOB_ID").filter(|_| is_wanted);
        let Some(job) = job.map(|job| job.to_string_lossy()) else { return };
        let Some(work) = work else { return };
        let paths = work.written(&|_| false);
        let written = WrittenFiles { job: &job, paths, ..WrittenFiles::default() };
        if let Some(told) = written.message() {
            self.tell_last(&told);
        }
    }

    /// Adds a line after the output of a command that has ended.
    fn tell_last(&mut self, message: &str) {
        let line = if self.start.command.terminal { "\r\n" } else { "\n" };
        self.outputs[1].append(&format!("gpuvine: {message}{line}"));
    }
}

/// The files of the task or of the shared path with this folder.
fn open(folder: &Path) -> Option<WorkFolder> {
    WorkFolder::open(folder.to_owned(), None).ok()?
}
