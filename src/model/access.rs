//! Access to running tasks: what it is for, and what a user and the process that serves them in the
//! task say to each other.
//!
//! An access stream goes from any member through the job's home to the node that runs the task.
//! After the request was accepted, it carries bytes that only its two ends understand.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::task::Outcome;

/// Most bytes of input that are on their way to a command. The process in the task takes all of
/// them, so that they never hide that the user is gone. It says how many the command has read in
/// the offsets of data frames that belong to no output and are empty.
pub const INPUT_AHEAD: u64 = 4 * 1024 * 1024;

/// What an access stream is connected to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AccessTo {
    /// A TCP port on localhost, as the task sees it.
    Port(u16),
    /// Nothing: this only waits until such a port is open.
    PortOpen(u16),
    /// A new process in the task. The user sends [`ToTask`], the process answers with [`ToUser`].
    /// Their input and output are data frames.
    Process {
        /// The name of an account that the process must find, if possible: SSH servers let nobody
        /// in without one. It is another name for the account of the task.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        login: Option<LoginName>,
    },
}

/// The name of an account. It can be written into `/etc/passwd`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LoginName(String);

impl TryFrom<String> for LoginName {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        let is_valid = name.chars().all(is_plain) && !name.starts_with('-');
        match is_valid && (1..=32).contains(&name.len()) {
            true => Ok(Self(name)),
            false => Err("this is not the name of an account"),
        }
    }
}

impl From<LoginName> for String {
    fn from(name: LoginName) -> Self {
        name.0
    }
}

/// Why a task cannot be accessed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NoAccess {
    /// It is not running.
    NotRunning,
    /// Nothing listens on the port.
    PortClosed,
    /// Another task listens on the port.
    PortOfOther,
    /// Another reason, for the user.
    Other(String),
}

/// From a user to the process in the task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToTask {
    /// First message: run this command.
    Run(Command),
    /// First message: be an SSH server for the owner of this public key. After [`ToUser::Ready`],
    /// the stream carries only the SSH protocol.
    Ssh {
        /// A line as in `authorized_keys`.
        key: String,
    },
    /// First message: connect the stream to the keeper of the task's steps. [`ToUser::Ready`]
    /// answers.
    Steps,
    /// The user's terminal has this size now.
    Resize(TerminalSize),
    /// The input has ended.
    InputEnd,
}

/// A command to run in a task, in its environment and directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The program and its arguments.
    pub args: Vec<ByteBuf>,
    /// Variables that are added to those of the task.
    pub env: Vec<(ByteBuf, ByteBuf)>,
    /// The size of its terminal; `None` if it gets none.
    pub terminal: Option<TerminalSize>,
}

/// The size of a terminal in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TerminalSize {
    /// Lines.
    pub rows: u16,
    /// Characters in a line.
    pub columns: u16,
}

/// From the process in the task to its user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToUser {
    /// The command has ended, and all of its output was sent.
    Ended(Outcome),
    /// This is not possible, and why.
    Failed(String),
    /// The SSH server is starting, or the keeper is connected.
    Ready,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It becomes a part of `/etc/passwd`.
    #[test]
    fn a_login_name_has_only_letters_digits_and_a_few_signs() {
        let is_valid = |name: &str| LoginName::try_from(name.to_owned()).is_ok();
        assert!(["ada", "Ada.L-2_x", "0"].into_iter().all(is_valid));
        let long = "a".repeat(33);
        let wrong = ["", "-x", "a:0", "a b", "a\nb", "a/b", "\u{e4}", &long];
        assert!(!wrong.into_iter().any(is_valid));
    }
}
