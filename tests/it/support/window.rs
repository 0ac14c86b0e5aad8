//! A user who types into an interactive shell in a terminal.

use pty_process::Pty;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Child;

use super::desk::Desk;
use super::text;

const PROMPT: &str = "prompt> ";
const QUESTIONS: [&str; 2] = ["[Y/n]", "[y/N]"];

pub(crate) struct Window {
    terminal: Pty,
    /// What the terminal has shown, and no method has returned yet.
    unread: String,
    _shell: Child,
}

impl Window {
    pub(crate) async fn open(desk: &Desk) -> Self {
        let (terminal, inner) = pty_process::open().unwrap();
        let shell = pty_process::Command::new("bash").args(["--norc", "--noprofile", "-i"]);
        let own = [("PS1", PROMPT), ("TERM", "dumb"), ("HISTFILE", "")];
        let shell = shell.env_clear().envs(desk.variables()).envs(own).current_dir(&desk.folder);
        let shell = shell.kill_on_drop(true).spawn(inner).unwrap();
        let mut window = Self { terminal, unread: String::new(), _shell: shell };
        window.until(&[PROMPT]).await;
        window
    }

    pub(crate) async fn types(&mut self, keys: &str) {
        self.terminal.write_all(keys.as_bytes()).await.unwrap();
    }

    /// Returns the screen up to the first of these texts, with that text.
    pub(crate) async fn until(&mut self, marks: &[&str]) -> String {
        loop {
            let ends = marks.iter().filter_map(|mark| Some(self.unread.find(mark)? + mark.len()));
            if let Some(end) = ends.min() {
                return self.unread.drain(..end).collect();
            }
            let mut bytes = Vec::new();
            assert_ne!(self.terminal.read_buf(&mut bytes).await.unwrap(), 0, "{}", self.unread);
            self.unread.push_str(&text(&bytes).replace('\r', ""));
        }
    }

    /// Returns the screen up to the next prompt. No question may come before it.
    pub(crate) async fn until_prompt(&mut self) -> String {
        let shown = self.until(&[PROMPT, QUESTIONS[0], QUESTIONS[1]]).await;
        assert!(shown.ends_with(PROMPT), "a question: {shown}");
        shown
    }

    /// Runs a line that must not ask, and returns the screen.
    pub(crate) async fn run(&mut self, line: &str) -> String {
        self.types(&format!("{line}\n")).await;
        self.until_prompt().await
    }

    /// Starts a line that must ask, and returns its question.
    pub(crate) async fn question_of(&mut self, line: &str) -> String {
        self.types(&format!("{line}\n")).await;
        let shown = self.until(&[PROMPT, QUESTIONS[0], QUESTIONS[1]]).await;
        assert!(!shown.ends_with(PROMPT), "no question: {shown}");
        shown.lines().last().unwrap().to_owned()
    }
}
