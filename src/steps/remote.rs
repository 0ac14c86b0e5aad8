//! Starts the daemon of `mpirun` on another node, in the place of `ssh`.
//!
//! That daemon connects back to `mpirun` without encryption, for the command and its output. So it
//! gets an address on its own node instead, and the connection travels as the input and output of
//! a step.

use std::ffi::OsString;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd as _;

use serde_bytes::ByteBuf;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::process::Command;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;

use super::client::{Connection, Wishes, step_here};
use super::link::Route;
use super::messages::{Shape, Step};
use super::place::ADDRESS;
use super::{own_variables, status_of};
use crate::inside::steps_folder;
use crate::model::time::Duration;
use crate::runtime::REMOTE;
use crate::runtime::environment::PROGRAM;
use crate::wire::stream::join;

/// Takes the place of the node in the arguments of the process that runs there.
const HERE: &str = "--here";

/// How long `mpirun` may take to read the rest after its daemon has ended.
const CLOSED_WITHIN: Duration = Duration::from_secs(3);

/// The arguments are a node and the words of a line for a shell.
pub(super) async fn run(arguments: &[OsString]) -> Result<u8, String> {
    let words: Vec<_> = arguments.iter().map(|word| word.to_string_lossy()).collect();
    let (node, line) = words.split_first().ok_or("a node is missing")?;
    // Open MPI writes the line for the shell of the user. Its daemon must not leave the job.
    let is_csh = std::env::var("SHELL").is_ok_and(|shell| shell.ends_with("csh"));
    let shell = if is_csh { "csh" } else { "sh" };
    let line = line.join(" ").replace(" --daemonize", "");
    let failed = |error| format!("cannot connect the daemon of mpirun: {error}");
    // Loopback needs no protection, and the line has room only for an address of IPv4.
    let callback =
        Callback::find(&line).filter(|_| !node.starts_with("127.") && !node.contains(':'));
    // The keeper of a node before 0.2 sets no address.
    let far_end = format!(
        r#"[ "${ADDRESS}" ] || exec {shell} -c "$0" >&2; exec "${PROGRAM}" {REMOTE} {HERE} "$0""#
    );
    let mut copying = None;
    let command = match &callback {
        Some(callback) if node == HERE => {
            return callback.serve(shell, &line).await.map_err(failed);
        }
        Some(callback) => {
            copying = Some(callback.take_over_stdio().map_err(failed)?);
            vec!["sh", "-c", &far_end, &line]
        }
        None => vec![shell, "-c", &line],
    };
    let step = Step {
        command: command.into_iter().map(ByteBuf::from).collect(),
        shape: Shape { named: vec![node.to_string()], overlaps: true, ..Shape::default() },
        is_plain: true,
        has_input: callback.is_some(),
        ..step_here()?
    };
    let mut keeper = Connection::open(Route::Socket(steps_folder()));
    let code = keeper.run(step, Wishes::default()).await?;
    if let Some(copying) = copying {
        // The last message of the daemon has the exit codes of its processes.
        let _ = rustix::net::shutdown(io::stdout(), rustix::net::Shutdown::Write);
        let _ = timeout(CLOSED_WITHIN, copying).await;
    }
    match code {
        127 => Err(format!("{node} needs the same version of MPI as the first node")),
        code => Ok(code),
    }
}

/// The address of `mpirun` in the command line of its daemon.
#[derive(Debug, PartialEq, Eq)]
struct Callback {
    /// Where the line has `HOSTS:PORT`.
    at: Range<usize>,
    port: u16,
}

impl Callback {
    /// Reads the options of MPICH and of Open MPI.
    fn find(line: &str) -> Option<Self> {
        let after = |sign: &str| Some(line.find(sign)? + sign.len());
        let start = after("--control-port ").or_else(|| after(";tcp://"))?;
        let (hosts, rest) = line[start..].split_once(':')?;
        let port = rest.split(|next: char| !next.is_ascii_digit()).next()?;
        Some(Self { at: start..start + hosts.len() + 1 + port.len(), port: port.parse().ok()? })
    }

    /// Makes standard input and output a connection to `mpirun`, from the first byte of output on.
    fn take_over_stdio(&self) -> io::Result<JoinHandle<io::Result<()>>> {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        rustix::stdio::dup2_stdin(&other)?;
        rustix::stdio::dup2_stdout(&other)?;
        own.set_nonblocking(true)?;
        let mut own = BufReader::new(UnixStream::from_std(own)?);
        let port = self.port;
        Ok(spawn_local(async move {
            if own.fill_buf().await?.is_empty() {
                return Ok(());
            }
            // Both MPIs listen on all addresses.
            let mpirun = TcpStream::connect(("127.0.0.1", port)).await?;
            mpirun.set_nodelay(true)?;
            join(own, mpirun).await;
            Ok(())
        }))
    }

    /// Runs the daemon, and joins its connection with standard input and output.
    async fn serve(&self, shell: &str, line: &str) -> io::Result<u8> {
        // Open MPI does not use loopback on a machine that has another interface.
        let listener = TcpListener::bind((std::env::var(ADDRESS).unwrap_or_default(), 0)).await?;
        let own = listener.local_addr()?;
        let line = line.replace(&line[self.at.clone()], &own.to_string());
        let mut command = Command::new(shell);
        command.args(["-c", &line]).envs(own_variables());
        let mut daemon = command.stdin(std::process::Stdio::null()).stdout(io::stderr()).spawn()?;
        let from_here = async {
            loop {
                let (connection, from) = listener.accept().await?;
                if from.ip() == own.ip() {
                    return io::Result::Ok(connection);
                }
            }
        };
        let accepted = tokio::select! {
            accepted = from_here => Some(accepted?),
            _ = daemon.wait() => None,
        };
        drop(listener);
        if let Some(connection) = accepted {
            connection.set_nodelay(true)?;
            let mut input = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
            let mut output = Sender::from_owned_fd(io::stdout().as_fd().try_clone_to_owned()?)?;
            let (mut from_daemon, mut to_daemon) = connection.into_split();
            spawn_local(async move {
                let _ = tokio::io::copy(&mut input, &mut to_daemon).await;
                to_daemon.shutdown().await
            });
            // The daemon may reset the connection when it ends.
            let _ = tokio::io::copy(&mut from_daemon, &mut output).await;
        }
        Ok(status_of(daemon.wait().await?).exit_code() as u8)
    }
}
