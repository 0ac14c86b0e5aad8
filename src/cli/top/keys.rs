//! Reads keys. crossterm's reader needs a thread, which would take keys from a shell, and never
//! returns from a terminal that was closed.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::net::unix::pipe::Receiver;

/// A key that `top` knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Char(char),
    /// Ctrl and a lower-case letter.
    Ctrl(char),
    Enter,
    Escape,
    Backspace,
    Tab,
    BackTab,
    Up,
    Down,
    Left,
    Right,
    PageUp,
    PageDown,
    Home,
    End,
}

/// Standard input, which is a terminal in raw mode. tokio's type for pipes can wait for any
/// descriptor without `unsafe`.
pub(super) struct Keys(Receiver);

impl Keys {
    pub(super) fn new() -> io::Result<Self> {
        Receiver::from_owned_fd_unchecked(io::stdin().as_fd().try_clone_to_owned()?).map(Self)
    }

    /// The keys that have arrived together. `None` if the terminal is closed. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Vec<Key>> {
        let mut bytes = [0_u8; 4_096];
        loop {
            self.0.readable().await.ok()?;
            match self.0.try_io(|| read_now(&self.0, &mut bytes)).map_err(|error| error.kind()) {
                Err(ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Ok(0) | Err(_) => return None,
                Ok(len) => return Some(decode(&String::from_utf8_lossy(&bytes[..len]))),
            }
        }
    }
}

/// Reads without waiting. The descriptor has to stay blocking, because the user's shell shares it.
fn read_now(terminal: &Receiver, bytes: &mut [u8]) -> io::Result<usize> {
    match poll(&mut [PollFd::new(terminal, PollFlags::IN)], Some(&Timespec::default()))? {
        0 => Err(ErrorKind::WouldBlock.into()),
        _ => Ok(rustix::io::read(terminal, bytes)?),
    }
}

fn decode(text: &str) -> Vec<Key> {
    let (mut keys, mut letters) = (Vec::new(), text.chars().peekable());
    while let Some(letter) = letters.next() {
        keys.extend(match letter {
            '\x1b' => match letters.next_if(|next| matches!(next, '[' | 'O')) {
                Some(_) => sequence(&mut letters),
                None => Some(Key::Escape),
            },
            '\r' | '\n' => Some(Key::Enter),
            '\t' => Some(Key::Tab),
            '\x7f' | '\x08' => Some(Key::Backspace),
            '\x01'..='\x1a' => Some(Key::Ctrl(char::from(letter as u8 - 1 + b'a'))),
            letter => (!letter.is_control()).then_some(Key::Char(letter)),
        });
    }
    keys
}

/// Reads the rest of an escape sequence: parameters, and a letter that ends it.
fn sequence(letters: &mut impl Iterator<Item = char>) -> Option<Key> {
    let mut parameters = String::new();
    let last = loop {
        match letters.next()? {
            letter @ ' '..='?' => parameters.push(letter),
            letter => break letter,
        }
    };
    Some(match (last, parameters.split(';').next()?) {
        ('A', _) => Key::Up,
        ('B', _) => Key::Down,
        ('C', _) => Key::Right,
        ('D', _) => Key::Left,
        ('Z', _) => Key::BackTab,
        ('H', _) | ('~', "1" | "7") => Key::Home,
        ('F', _) | ('~', "4" | "8") => Key::End,
        ('~', "5") => Key::PageUp,
        ('~', "6") => Key::PageDown,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_sequences_are_not_read_as_letters() {
        let keys = decode("é\x1b[A\x1bOB\x1b[15~\x1b[?62;4c\x1b[6;5~\x03\x1b");
        let known =
            [Key::Char('é'), Key::Up, Key::Down, Key::PageDown, Key::Ctrl('c'), Key::Escape];
        assert_eq!(keys, known);
    }
}
