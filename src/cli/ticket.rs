//! Reads a ticket from the command line, a file or standard input.
//!
//! A ticket is a secret: error messages never contain it, and it is removed from the process's
//! command line at startup.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use super::exit::Failure;
use crate::auth::{TICKET_TEXT_MAX, Ticket, TicketError};
use crate::model::saved_text::decoded;
use crate::model::shell_command::ShellCommand;

/// Most bytes of a text with a ticket in it, such as a mail.
const TEXT_MAX: usize = 4 * TICKET_TEXT_MAX;

/// A word of at least this many base64 characters may be a ticket or a part of one.
const SECRET_MIN: usize = 32;

/// The value of `--join`.
#[derive(Clone)]
pub(crate) enum Join {
    /// A file that contains the ticket.
    File(PathBuf),
    /// Read the ticket from standard input.
    Stdin,
    /// The ticket itself. It is parsed later, because clap prints values that it cannot parse.
    Text(String),
}

impl fmt::Debug for Join {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Join")
    }
}

impl FromStr for Join {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(match text.strip_prefix('@') {
            Some(path) => Self::File(path.into()),
            None if text == "-" => Self::Stdin,
            None if Path::new(text).exists() => Self::File(text.into()),
            None => Self::Text(text.to_owned()),
        })
    }
}

impl Join {
    /// Reads and parses the ticket.
    pub(crate) fn read(self, stdin: impl Read) -> Result<Ticket, Failure> {
        match self {
            Self::File(path) => parse(&path.display().to_string(), open(&path)?, false),
            // Also if the ticket was moved there, to hide it.
            Self::Stdin => parse("--join", stdin, io::stdin().is_terminal()),
            Self::Text(text) if !may_be_secret(&text) => {
                Err(Failure::usage(format!("--join {text}: this is neither a file nor a ticket")))
            }
            Self::Text(text) => parse("--join", text.as_bytes(), false),
        }
    }

    /// Removes the ticket from this process's command line, which all users of the machine can
    /// read: executes the program again in the same process, with the ticket on standard input.
    /// Returns if there is no ticket on the command line, or if `exec` fails.
    pub(crate) fn hide(&self) {
        let Self::Text(ticket) = self else { return };
        if !may_be_secret(ticket) {
            return;
        }
        let mut found = false;
        let hidden = |argument: OsString| match argument.to_str() {
            Some(text) if text.ends_with(ticket) => {
                found = true;
                OsString::from(format!("{}-", &text[..text.len() - ticket.len()]))
            }
            _ => argument,
        };
        let arguments: Vec<OsString> = std::env::args_os().skip(1).map(hidden).collect();
        // The ticket fits in the pipe's buffer of 64 KiB, so the write does not block.
        if found && ticket.len() <= TEXT_MAX {
            let again = || -> io::Result<Infallible> {
                let (stdin, mut ticket_in) = io::pipe()?;
                ticket_in.write_all(ticket.as_bytes())?;
                drop(ticket_in);
                Err(Command::new(std::env::current_exe()?).args(arguments).stdin(stdin).exec())
            };
            let Err(error) = again();
            tracing::warn!(%error, "cannot hide the ticket from the process list");
        }
    }
}

/// Whether a text may be a ticket, or a part of one.
fn may_be_secret(text: &str) -> bool {
    redact(text) != text
}

/// Removes everything that may be a ticket, or a part of one, from an error message of clap.
pub(crate) fn redact(text: &str) -> String {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_';
    let hide = |part: &str| {
        let word = part.trim_end_matches(is_end);
        if word.len() < SECRET_MIN { part.to_owned() } else { part.replace(word, "...") }
    };
    text.split_inclusive(is_end).map(hide).collect()
}

/// Opens a file that contains a ticket. Refuses files that other users can read.
fn open(path: &Path) -> Result<File, Failure> {
    let fail = |error| Failure::usage(format!("cannot read {}: {error}", path.display()));
    let file = File::open(path).map_err(fail)?;
    let about = file.metadata().map_err(fail)?;
    let mode = about.mode() & 0o777;
    // Pipes such as `@/dev/fd/3` are private whatever their mode.
    if about.is_file() && mode & 0o077 != 0 {
        let protect = ShellCommand::new("chmod 600").arg(path);
        let join = ShellCommand::new("gpuvine up --join - <").arg(path);
        let path = path.display();
        return Err(Failure::usage(format!("others can read {path} (mode {mode:o})"))
            .hint(format!("run `{protect}`, or use `{join}`")));
    }
    Ok(file)
}

/// Reads lines until they contain a ticket. Does not wait for the end of the input, because a user
/// who pastes a ticket only presses Enter. In a terminal, an empty line ends a ticket that is cut
/// off, and two end any other text.
pub(super) fn parse(whence: &str, from: impl Read, is_terminal: bool) -> Result<Ticket, Failure> {
    let fail = |why: &dyn fmt::Display| Failure::usage(format!("{whence}: {why}"));
    let mut from = BufReader::new(from.take(TEXT_MAX as u64));
    let mut bytes = Vec::new();
    loop {
        let len = from.read_until(b'\n', &mut bytes).map_err(|error| fail(&error))?;
        let text = String::from_utf8_lossy(&decoded(&bytes)).into_owned();
        let (error, end) = match Ticket::find_in(&text) {
            Err(error @ TicketError::Damaged) => (error, "\n\n"),
            Err(error @ TicketError::NotATicket) => (error, "\n\n\n"),
            found => return found.map_err(|error| fail(&error)),
        };
        if bytes.len() >= TEXT_MAX {
            return Err(fail(&TicketError::TooLong));
        }
        if len == 0 || is_terminal && text.ends_with(end) {
            let is_empty = text.trim().is_empty();
            return Err(if is_empty { fail(&"it contains no ticket") } else { fail(&error) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::auth::{Grantee, MeshKey, Roles};

    fn ticket() -> Ticket {
        let key = MeshKey::from_seed([1; 32]);
        let grantee = Grantee { roles: Roles::ALL, user: None, expires: None, uses: 1 };
        Ticket { mesh: key.mesh(), token: key.mint(&grantee).unwrap(), addresses: Vec::new() }
    }

    fn read(join: &str, stdin: &str) -> Result<Ticket, String> {
        let Ok(join) = join.parse::<Join>();
        join.read(stdin.as_bytes()).map_err(|failure| failure.error.message)
    }

    #[test]
    fn a_ticket_is_read_from_the_line_from_a_file_and_from_standard_input() {
        let (ticket, folder) = (ticket(), tempfile::tempdir().unwrap());
        let file = folder.path().join("ticket");
        std::fs::write(&file, format!("{ticket}\n")).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        let at = format!("@{}", file.display());
        assert_eq!(read(&ticket.to_string(), "").unwrap(), ticket);
        assert_eq!(read(&at[1..], "").unwrap(), ticket);
        assert_eq!(read(&at, "").unwrap(), ticket);
        assert_eq!(read("-", &format!("  {ticket}\r\n\n")).unwrap(), ticket);
    }

    #[test]
    fn a_ticket_is_found_in_a_mail() {
        let ticket = ticket();
        let line = format!("gpuvine up --join {ticket}");
        let wrapped = |width: usize, between: &str| {
            let lines = line.as_bytes().chunks(width).map(|it| str::from_utf8(it).unwrap());
            lines.collect::<Vec<_>>().join(between)
        };
        for text in [
            line.clone(),
            format!("\u{feff}$ sudo {line} --name gpu7"),
            format!("Hi,\n\nrun `gpuvine up --join gpuvine1...` with \"{ticket}\".\n\nAda"),
            format!("> {}\r\n> Ada", wrapped(72, "\r\n> ")),
            wrapped(76, "=\n"),
            wrapped(60, " \\\n  "),
            wrapped(21, "\n\n"),
        ] {
            assert_eq!(read("-", &text).unwrap(), ticket, "{text}");
        }
        let utf16 = format!("\u{feff}{}\r\n", wrapped(72, "\r\n"));
        let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(parse("x", utf16.as_slice(), false).unwrap(), ticket);
        let cut = format!("{}\n\n", &line[..line.len() - 5]);
        assert!(read("-", &cut).unwrap_err().contains("cut off"));
        // Nothing more comes from a terminal, and a read would wait.
        let mut typed = cut.as_bytes().chain(io::repeat(b'x'));
        assert!(parse("x", &mut typed, true).unwrap_err().error.message.contains("cut off"));
    }

    #[test]
    fn what_is_no_ticket_is_told_with_where_it_came_from() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("ticket");
        let at = format!("@{}", file.display());
        assert!(read(&at, "").unwrap_err().contains("cannot read"));
        std::fs::write(&file, ticket().to_string()).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(read(&at, "").unwrap_err().contains("others can read"));
        assert_eq!(read("-", " \n").unwrap_err(), "--join: it contains no ticket");
        let told = read("typo.txt", "").unwrap_err();
        assert_eq!(told, "--join typo.txt: this is neither a file nor a ticket");
        assert!(read("-", "hello").unwrap_err().contains("not a ticket"));
        assert!(read("-", &"x".repeat(1 << 20)).unwrap_err().contains("too long"));
    }

    #[test]
    fn a_mistyped_ticket_is_not_repeated_in_the_error() {
        let ticket = ticket().to_string();
        for mistyped in [ticket[1..].to_owned(), ticket.replace("gpuvine1", "gpuvine1x")] {
            let told = read(&mistyped, "").unwrap_err();
            assert!(!told.contains(&mistyped[20..30]), "{told}");
        }
        let half = ticket.len() / 2;
        for (told, hidden) in [
            (format!("unexpected argument '{ticket}' found"), "unexpected argument '...' found"),
            (format!("unexpected '--jion={}'\n", &ticket[half..]), "unexpected '--jion=...'\n"),
            ("unexpected argument '--jion' found".into(), "unexpected argument '--jion' found"),
        ] {
            assert_eq!(redact(&told), hidden);
        }
    }
}
