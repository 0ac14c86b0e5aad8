//! The user's terminal while a program on another machine uses it: raw mode, size, and input.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write as _};

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::termios::{OptionalActions, OutputModes, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use super::exit::Failure;
use super::run::input::{keys, stdin};
use crate::model::access::{TerminalSize, ToTask};
use crate::model::stream::Frame;
use crate::spawn;
use crate::wire::stream::framed;

/// What the program has changed in the terminal. `None` if it is not in raw mode.
static MODES: Mutex<Option<Modes>> = Mutex::new(None);

/// The mode that shows the cursor. It is on before a program starts.
const CURSOR: u16 = 25;

/// The modes that are changed back (DECSET): the cursor, keys of applications, reports of the mouse
/// and the focus, the alternate screen, and bracketed paste.
const CHANGED_BACK: [u16; 11] = [CURSOR, 1, 47, 1000, 1002, 1003, 1004, 1006, 1047, 1049, 2004];

/// Longest escape sequence that is understood, in bytes.
const SEQUENCE_MAX: usize = 64;

/// Raw mode: every key goes to the program, also Ctrl-C. Ends when this is dropped, also in a
/// panic.
#[derive(Debug)]
pub(super) struct RawMode(Termios);

impl RawMode {
    /// Begins it. `None` if standard input is not a terminal.
    pub(super) fn begin() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok()?;
        *MODES.lock() = Some(Modes::default());
        Some(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let undo = MODES.lock().take().map(|mut modes| modes.undo()).unwrap_or_default();
        // These fail only if the terminal is gone.
        let _ = io::stdout().write_all(undo.as_bytes());
        let _ = io::stdout().flush();
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// The modes of a terminal that a program has changed and not changed back, for example because it
/// was killed.
#[derive(Debug, Default)]
struct Modes {
    /// The escape sequence that the output is in, as far as it has arrived.
    sequence: Vec<u8>,
    changed: BTreeSet<u16>,
}

impl Modes {
    /// Reads output of the program.
    fn follow(&mut self, output: &[u8]) {
        for byte in output {
            match byte {
                b'\x1b' => self.sequence.clear(),
                b'h' | b'l' => {
                    let sequence = String::from_utf8(std::mem::take(&mut self.sequence));
                    let sequence = sequence.unwrap_or_default();
                    let modes = sequence.strip_prefix("\x1b[?").unwrap_or_default().split(';');
                    let modes = modes.filter_map(|mode| mode.parse().ok());
                    for mode in modes.filter(|mode| CHANGED_BACK.contains(mode)) {
                        let is_as_before = (*byte == b'h') == (mode == CURSOR);
                        match is_as_before {
                            true => self.changed.remove(&mode),
                            false => self.changed.insert(mode),
                        };
                    }
                }
                _ => {}
            }
            if self.sequence.len() < SEQUENCE_MAX {
                self.sequence.push(*byte);
            }
        }
    }

    /// What changes them back.
    fn undo(&mut self) -> String {
        let end = |mode| if mode == CURSOR { 'h' } else { 'l' };
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(|mode| format!("\x1b[?{mode}{}", end(mode))).collect()
    }
}

/// Remembers what a program changes in the terminal with this output.
pub(super) fn follow(output: &[u8]) {
    if let Some(modes) = &mut *MODES.lock() {
        modes.follow(output);
    }
}

/// Whether the terminal is in raw mode, perhaps because of `ssh`: lines have to end with `\r\n`.
pub(super) fn is_raw() -> bool {
    tcgetattr(io::stderr()).is_ok_and(|modes| !modes.output_modes.contains(OutputModes::OPOST))
}

/// What ends a line on standard error now.
pub(super) fn line_end() -> &'static str {
    if is_raw() { "\r\n" } else { "\n" }
}

/// The size of the user's terminal.
pub(super) fn size() -> TerminalSize {
    match tcgetwinsize(io::stdin()) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => {
            TerminalSize { rows: size.ws_row, columns: size.ws_col }
        }
        // Some terminals do not know it, such as a serial line.
        _ => TerminalSize { rows: 24, columns: 80 },
    }
}

/// Checks that the user has a terminal that a program can use. `what` needs it.
pub(super) fn require(what: &str) -> Result<(), Failure> {
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        return Ok(());
    }
    let told = format!("{what} needs a terminal, but standard input or output is not one");
    Err(Failure::usage(told).hint(match what {
        "--tty" => "without a terminal, leave out that option",
        _ => "without one, use `gpuvine run` or `gpuvine exec`",
    }))
}

/// What a user sends to a command: input, and the size of the terminal when it changes.
#[derive(Debug)]
pub(super) struct UserInput {
    /// `None` after its end.
    stdin: Option<mpsc::Receiver<Bytes>>,
    resized: Signal,
}

impl UserInput {
    /// Reads keys if the command has a terminal, and otherwise standard input to its end.
    pub(super) fn new(has_terminal: bool) -> io::Result<Self> {
        let stdin = if has_terminal { keys() } else { stdin() };
        Ok(Self { stdin: Some(stdin), resized: signal(SignalKind::window_change())? })
    }

    /// The next frame. Cancel safe.
    pub(super) async fn next(&mut self) -> Frame<ToTask> {
        let Some(stdin) = &mut self.stdin else {
            self.resized.recv().await;
            return Frame::Control(ToTask::Resize(size()));
        };
        tokio::select! {
            bytes = stdin.recv() => match bytes {
                Some(bytes) => Frame::Data { output: None, offset: 0, bytes },
                None => {
                    self.stdin = None;
                    Frame::Control(ToTask::InputEnd)
                }
            },
            _ = self.resized.recv() => Frame::Control(ToTask::Resize(size())),
        }
    }

    /// The input of a task whose own command has a terminal: these frames, as bytes.
    pub(super) fn framed(mut self) -> mpsc::Receiver<Bytes> {
        let (send, receive) = mpsc::channel(1);
        spawn::task(async move {
            let mut next = Frame::Control(ToTask::Resize(size()));
            // Fails when the job has ended.
            while send.send(framed(&next)).await.is_ok() {
                tokio::select! {
                    frame = self.next() => next = frame,
                    () = send.closed() => return,
                }
            }
        });
        receive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_program_leaves_changed_is_undone() {
        let mut modes = Modes::default();
        let mut undone = |output: &[&str]| {
            output.iter().for_each(|piece| modes.follow(piece.as_bytes()));
            modes.undo()
        };
        assert_eq!(undone(&["[?1049h \x1b[1mhello\x1b[?7h\x1b[?1049$p all\x1b[?25h"]), "");
        assert_eq!(undone(&["\x1b[?1049h\x1b[?25l", "text\x1b[?1049l\x1b[?25h"]), "");
        let killed = ["\x1b[?1049;25", "h\x1b[?1006;1000h\x1b[?1", "2;25l"];
        assert_eq!(undone(&killed), "\x1b[?25h\x1b[?1000l\x1b[?1006l\x1b[?1049l");
        assert_eq!(undone(&[]), "");
    }
}
