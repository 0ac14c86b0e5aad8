//! Options that every subcommand accepts.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Stdio;

use clap::Arg;

use super::exit::Failure;
use super::stderr;
use crate::api::client::Client;
use crate::config::{Paths, SYSTEM_DIR, SYSTEM_SOCKET};
use crate::model::time::Duration;

/// How long to wait for a daemon that is just starting.
const PATIENCE: Duration = Duration::from_secs(1);

/// The heading of [`Globals`] in the help.
pub(super) const GLOBAL_OPTIONS: &str = "Global options";

/// Options that every subcommand accepts.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = GLOBAL_OPTIONS)]
pub(crate) struct Globals {
    /// State directory of the node: keys, database, tasks
    #[arg(long, global = true, value_name = "DIR", env = "GPUVINE_DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Socket of the daemon
    #[arg(long, global = true, value_name = "PATH", env = "GPUVINE_SOCKET")]
    pub(crate) socket: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Verbose output; repeat for more
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// When to use colour; auto means on a terminal, unless NO_COLOR is set
    #[arg(long, global = true, value_enum, default_value_t = Color::Auto, value_name = "WHEN")]
    pub(crate) color: Color,
}

/// An environment variable with an empty value counts as not set. The help shows no values: the
/// ticket in `GPUVINE_JOIN` is a secret.
pub(crate) fn from_environment(option: Arg) -> Arg {
    match option.get_env().and_then(std::env::var_os) {
        Some(value) if value.is_empty() => option.env(None::<&'static str>),
        _ => option.hide_env_values(true),
    }
}

/// The words of a command line without the program's name, the options, and the values of the
/// global options.
pub(super) fn words(arguments: &[OsString]) -> Vec<&str> {
    let mut words = Vec::new();
    let mut rest = arguments.iter().skip(1).map(|word| word.to_str().unwrap_or_default());
    while let Some(word) = rest.next() {
        if ["--color", "--dir", "--socket"].contains(&word) {
            rest.next();
        } else if !word.starts_with('-') {
            words.push(word);
        }
    }
    words
}

/// When to use colour. Comments on the values would make `clap` use its long layout in every help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Color {
    Always,
    Auto,
    Never,
}

impl Color {
    /// Whether to use colour on this output.
    pub(crate) fn on(self, place: &impl IsTerminal) -> bool {
        match self {
            Self::Always => true,
            Self::Never => false,
            Self::Auto => {
                place.is_terminal()
                    && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            }
        }
    }
}

impl Globals {
    /// The state folder and the socket of the current user's node.
    pub(crate) fn paths(&self) -> Result<Paths, Failure> {
        self.paths_of(rustix::process::geteuid().is_root())
    }

    /// The state folder and the socket of the machine's node (`root`) or of the user's own.
    pub(crate) fn paths_of(&self, root: bool) -> Result<Paths, Failure> {
        let (dir, socket) = (self.dir.clone(), self.socket.clone());
        let mut paths = Paths::resolve(dir, socket, &|name| std::env::var_os(name), root)
            .map_err(|error| Failure::usage(error.to_string()))?;
        // Supervisors have another working directory than the daemon.
        paths.dir = std::path::absolute(&paths.dir)?;
        Ok(paths)
    }

    /// The state folder, if the socket is in it. If that folder is deleted, the daemon will not
    /// come back.
    pub(crate) fn own_folder(&self, client: &Client) -> Result<Option<PathBuf>, Failure> {
        let dir = self.paths()?.dir;
        let socket = std::path::absolute(client.socket())?;
        Ok((socket.parent() == Some(&dir)).then_some(dir))
    }

    /// A subcommand that continues after this one, with the same daemon.
    pub(crate) fn in_background(
        &self,
        client: &Client,
        name: &str,
    ) -> Result<std::process::Command, Failure> {
        let mut command = std::process::Command::new(std::env::current_exe()?);
        command.arg("--socket").arg(client.socket()).arg("--dir").arg(self.paths()?.dir);
        // A process group of its own: it gets no signal when the terminal is closed.
        command.args([name, "--background"]).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(command)
    }

    /// A client of the user's own daemon. Falls back to the machine's daemon if the user's own does
    /// not run and none was chosen by option or variable.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let Paths { dir, socket: own } = self.paths()?;
        let is_named = self.dir.is_some() || self.socket.is_some();
        // Without systemd, `gpuvine start` puts the socket into the state folder.
        let mut others = vec![dir.join("gpuvine.sock"), SYSTEM_SOCKET.into()];
        others.retain(|other| !is_named && *other != own && other.exists());
        // Connects only if there is more than one to choose from.
        let answers = |socket: &PathBuf| UnixStream::connect(socket).is_ok();
        let socket = match others.last() {
            Some(last) if !answers(&own) => {
                others.iter().find(|it| answers(it)).unwrap_or(last).clone()
            }
            // The machine's service is stopped, or it is restarting.
            None if !is_named
                && !dir.exists()
                && std::path::Path::new(SYSTEM_DIR).exists()
                && !own.exists() =>
            {
                SYSTEM_SOCKET.into()
            }
            _ => own,
        };
        Ok(Client::new(socket).retry_for(PATIENCE).tell(stderr::message))
    }
}
