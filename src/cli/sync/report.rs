//! Tells the user what has become of their edits. While they watch, each problem is told once.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;
use tokio::time::timeout;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::client::Error;
use crate::client::edits::{Synced, Syncer};
use crate::client::progress::size;
use crate::client::task_files::files_of;
use crate::model::edits::Skipped;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable_bytes;
use crate::model::time::Duration;

/// Most files that one round names.
const NAMED_MAX: usize = 10;

/// After this time, the user should know that the job may lack an edit.
const SLOW: Duration = Duration::from_secs(10);

pub(super) struct Report<'a> {
    printer: &'a Printer,
    /// Whether the job has the terminal, so that only warnings are printed.
    quiet: bool,
    /// The files of the last round that the user was warned of, with the reasons.
    warned: BTreeSet<(Vec<u8>, &'static str)>,
    /// How many rounds in a row have failed.
    failures: u64,
    /// How many rounds in a row could not store the edits for the next start.
    unstored: u64,
    /// Whether the user was told that edits do not arrive.
    is_interrupted: bool,
}

impl<'a> Report<'a> {
    pub(super) const fn new(printer: &'a Printer, quiet: bool) -> Self {
        Self {
            printer,
            quiet,
            warned: BTreeSet::new(),
            failures: 0,
            unstored: 0,
            is_interrupted: false,
        }
    }

    /// Waits for a round, and says so if that takes long.
    pub(super) async fn unless_slow<T>(
        &mut self,
        job: &str,
        mut round: impl Future<Output = T> + Unpin,
    ) -> T {
        if let Ok(done) = timeout(SLOW, &mut round).await {
            return done;
        }
        if !std::mem::replace(&mut self.is_interrupted, true) {
            self.printer.message(&format!("edits for job {job} are delayed; still trying"));
        }
        round.await
    }

    /// A single failure is usual: the job has just ended, or a file was saved during its transfer.
    pub(super) fn failure(&mut self, mut failure: Error, job: &str) {
        self.failures += 1;
        if self.failures == 2 {
            self.is_interrupted = true;
            let why = &failure.error.message;
            failure.error.message = format!("your edits do not reach job {job}: {why}");
            self.printer.error(&failure.into());
        }
    }

    /// Reports one of many rounds.
    pub(super) fn round(&mut self, mut synced: Synced, syncer: &Syncer, job: &str) {
        self.failures = 0;
        if std::mem::take(&mut self.is_interrupted) {
            self.printer.message(&format!("your edits reach job {job} again"));
        }
        self.unstored = if synced.unstored.is_some() { self.unstored + 1 } else { 0 };
        if let Some(why) = &synced.unstored
            && self.unstored == 2
        {
            self.warn_of_restart(why, job);
        }
        // The next round offers such a file again.
        synced.skipped.retain(|_, why| *why != Skipped::Changing);
        let has_warned = self.warn(&synced, syncer, job);
        let is_news = synced.written + synced.deleted > 0 || has_warned && self.printer.json;
        if is_news && !self.quiet {
            // Edits are wanted even if nobody reads this.
            let _ = self.summarize(&synced, job);
        }
    }

    pub(super) fn warn_of_restart(&self, why: &str, job: &str) {
        self.printer.message(&format!(
            "job {job} has your edits, but would lack them after a restart: {why}; to try again: \
             gpuvine sync {job}"
        ));
    }

    /// Names the files that were skipped for a new reason. Returns whether there are any.
    pub(super) fn warn(&mut self, synced: &Synced, syncer: &Syncer, job: &str) -> bool {
        let key = |(path, why): (&Vec<u8>, &Skipped)| (path.clone(), reason(why));
        let before = std::mem::replace(&mut self.warned, synced.skipped.iter().map(key).collect());
        let new: Vec<_> = synced.skipped.iter().filter(|it| !before.contains(&key(*it))).collect();
        for (path, why) in new.iter().take(NAMED_MAX) {
            self.printer.message(&warning(path, why, syncer, job));
        }
        if new.len() > NAMED_MAX {
            let more = new.len() - NAMED_MAX;
            let told = format!("{more} more were skipped; to list them: gpuvine sync --json {job}");
            self.printer.message(&told);
        }
        !new.is_empty()
    }

    pub(super) fn summarize(&self, synced: &Synced, job: &str) -> Result<Exit, Failure> {
        let Synced { written, bytes, deleted, skipped, .. } = synced;
        if self.printer.json {
            let describe = |(path, why): (&Vec<u8>, &Skipped)| json!({ "path": String::from_utf8_lossy(path), "reason": reason(why) });
            let skipped: Vec<_> = skipped.iter().map(describe).collect();
            let value = json!({
                "job": job, "sent": written, "bytes": bytes, "deleted": deleted, "skipped": skipped,
            });
            return self.printer.line(&value.to_string());
        }
        let sent = format!("sent {}, {}", files_of(*written), size(*bytes));
        let removed = format!("deleted {} in the job", files_of(*deleted));
        self.printer.message(&match (written, deleted) {
            (0, 0) if skipped.is_empty() => "nothing to send: you have no new edits".into(),
            (0, 0) => "nothing else to send".into(),
            (_, 0) => sent,
            (0, _) => removed,
            _ => format!("{sent}, and {removed}"),
        });
        Ok(Exit::Done)
    }
}

const fn reason(why: &Skipped) -> &'static str {
    match why {
        Skipped::Conflict => "conflict",
        Skipped::NotDeleted => "not_deleted",
        Skipped::TooLarge(_) => "too_large",
        Skipped::Changing => "changing",
        Skipped::WasIgnored | Skipped::RulesLost => "was_ignored",
        Skipped::Failed(_) => "failed",
    }
}

/// How the user names a file of the project in the current directory.
fn local_path(inside: &Path, syncer: &Syncer) -> PathBuf {
    let file = syncer.source.root.join(inside);
    match file.strip_prefix(std::env::current_dir().unwrap_or_default()) {
        Ok(below) => Path::new(".").join(below),
        Err(_) => file,
    }
}

/// The command that replaces a file in a job with the user's version.
fn overwrite_command(inside: &Path, syncer: &Syncer, job: &str) -> ShellCommand {
    let depth = Path::new(OsStr::from_bytes(syncer.start())).iter().count();
    let in_job = |prefix: &str| {
        let mut word = OsString::from(format!("{prefix}{}", "../".repeat(depth)));
        word.push(inside);
        word
    };

    let local = local_path(inside, syncer);
    if inside.to_str().is_some_and(|name| !name.contains(char::is_control)) {
        return ShellCommand::new("gpuvine cp").arg(local).arg(in_job(&format!("{job}:")));
    }
    // `gpuvine cp` refuses such a name.
    let write = ShellCommand::new("gpuvine exec").arg(job).literal("-- dd").arg(in_job("of="));
    write.literal("<").arg(local)
}

fn warning(path: &[u8], why: &Skipped, syncer: &Syncer, job: &str) -> String {
    let inside = Path::new(OsStr::from_bytes(path));
    let path = printable_bytes(path);
    let include = || {
        let sync = ShellCommand::new("gpuvine sync").arg(job).literal("--include");
        sync.arg(local_path(inside, syncer))
    };
    match why {
        Skipped::Conflict => {
            let copy = overwrite_command(inside, syncer, job);
            format!(
                "{path} was not sent, because the job has changed it; to overwrite the job's \
                 version: {copy}"
            )
        }
        Skipped::NotDeleted => format!("{path} was not deleted in the job, which has written it"),
        Skipped::TooLarge(bytes) => format!(
            "{path} ({}) was not sent, because the edits are larger than {}: add it to \
             .gpuvineignore, or raise --upload-max",
            size(*bytes),
            size(syncer.source.bytes_max)
        ),
        Skipped::Changing => format!("{path} has changed while it was sent: run the command again"),
        Skipped::WasIgnored => {
            format!("{path} was not sent, because it was ignored before; to send it: {}", include())
        }
        Skipped::RulesLost => format!(
            "{path} was not sent, because the stored ignore rules are missing; to send it: {}",
            include()
        ),
        Skipped::Failed(why) => format!("cannot write {path} in the job: {why}"),
    }
}
