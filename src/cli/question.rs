//! Asks all questions of the command line.
//!
//! A question must not disturb a script that runs in a terminal. So it has a time limit, and leaves
//! all other input to the shell or to the job.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionread};

use super::stderr;
use crate::client::StateFolder;
use crate::client::progress::Question;
use crate::fs::stamp::FileTime;
use crate::model::time::Duration;
use crate::{best_effort, clock};

/// The longest answer is `yes` and Enter.
const ANSWER_BYTES_MAX: usize = 4;

/// Some systems do not note when a terminal is read, so a terminal counts as attended again then.
const UNATTENDED_FOR: Duration = Duration::from_hours(1);

pub(super) fn can_ask() -> bool {
    let input = io::stdin();
    input.is_terminal()
        && io::stdout().is_terminal()
        && io::stderr().is_terminal()
        && rustix::termios::tcgetpgrp(&input) == Ok(rustix::process::getpgrp())
        && !has_input(Duration::ZERO)
        && !is_unattended()
}

/// `None` if nobody has answered. Blocks.
pub(super) fn ask(question: &Question) -> Option<bool> {
    if !can_ask() {
        return None;
    }
    let choices = if question.default { "[Y/n]" } else { "[y/N]" };
    stderr::message(&format!("{} {choices}", question.text));
    if !has_input(question.within) {
        let time = humantime::format_duration(question.within);
        stderr::message(&format!("no answer within {time}"));
        note_unattended();
        return None;
    }

    // Where Enter means no, only a yes agrees.
    read_answer(question.default).or_else(|| (!question.default).then_some(false))
}

/// `None` at the end of the input, and if the line is no answer.
fn read_answer(of_enter: bool) -> Option<bool> {
    // A terminal tells how long a line is, but not what the line says.
    if ioctl_fionread(io::stdin()).ok()? > ANSWER_BYTES_MAX as u64 {
        return None;
    }
    let mut line = [0; ANSWER_BYTES_MAX];
    let len = rustix::io::read(io::stdin(), &mut line).ok().filter(|len| *len > 0)?;
    match &line[..len].trim_ascii().to_ascii_lowercase()[..] {
        b"" => Some(of_enter),
        b"y" | b"yes" => Some(true),
        b"n" | b"no" => Some(false),
        _ => {
            give_back(&line[..len]);
            None
        }
    }
}

/// Waits for a line, or for the end of the input.
fn has_input(within: Duration) -> bool {
    let input = io::stdin();
    let give_up_at = clock::now() + within;
    loop {
        let left = Timespec::try_from(give_up_at.since(clock::now())).unwrap_or_default();
        match poll(&mut [PollFd::new(&input, PollFlags::IN)], Some(&left)) {
            Err(Errno::INTR) => {}
            ready => return ready != Ok(0),
        }
    }
}

/// Returns a short command such as `ls` to the terminal. Some kernels forbid that.
#[expect(unsafe_code, reason = "no crate has a safe function for TIOCSTI")]
fn give_back(line: &[u8]) {
    // SAFETY: TIOCSTI only reads the one byte to which the reference points.
    let push = |byte: &u8| unsafe { nix::libc::ioctl(0, nix::libc::TIOCSTI, byte) } == 0;
    if !line.iter().all(push) {
        let line = String::from_utf8_lossy(line);
        stderr::message(&format!(
            "`{}` is no answer; if it is a command, type it again",
            line.trim()
        ));
    }
}

/// Whether nobody has typed in this terminal since a question has got no answer there. A script
/// that submits many jobs then waits for one question, and not for each.
fn is_unattended() -> bool {
    let Some((file, last_read)) = terminal() else { return false };
    let age = file.metadata().and_then(|found| found.modified()).map(|time| time.elapsed());
    age.is_ok_and(|age| age.is_ok_and(|age| age < UNATTENDED_FOR))
        && std::fs::read_to_string(file).is_ok_and(|noted| noted == format!("{last_read:?}"))
}

fn note_unattended() {
    if let Some((file, last_read)) = terminal()
        && file.parent().is_some_and(|folder| std::fs::create_dir_all(folder).is_ok())
    {
        best_effort::write(file, format!("{last_read:?}"));
    }
}

/// The file with the note about this terminal, and when a program has last read from the terminal.
fn terminal() -> Option<(PathBuf, FileTime)> {
    let found = rustix::fs::fstat(io::stdin()).ok()?;
    let file = StateFolder::Unanswered.path().join(found.st_rdev.to_string());
    Some((file, (found.st_atime, i64::try_from(found.st_atime_nsec).ok()?)))
}
