//! The socket of the local API.

use std::fs::{self, DirBuilder, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use axum::serve::Listener;
use rustix::process::geteuid;
use tokio::net::{UnixListener, UnixSocket, UnixStream};
use tokio::sync::mpsc;

use crate::best_effort;
use crate::config::{Config, Paths};
use crate::model::time::Duration;
use crate::runtime::environment::TASK_SOCKET;
use crate::spawn;
use crate::wire::short_path::ShortPath;

/// Time between two checks whether the socket still exists.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Most connections that wait to be accepted. The system lowers it to its own limit.
const BACKLOG: u32 = 65_535;

/// Accepts the clients of the local API. Only the daemon's user and root can connect; if the daemon
/// runs as root, also the socket's group.
#[derive(Debug)]
pub(in crate::daemon) struct ApiSocket {
    listener: UnixListener,
    /// Sockets that replace a deleted one.
    renewed: mpsc::Receiver<UnixListener>,
}

/// Opens the socket of the local API.
pub(super) fn listen(config: &Config) -> Result<ApiSocket> {
    let path = &config.paths.socket;
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
    }
    // This daemon holds the database lock, so a socket in this folder is left from a daemon that
    // was killed. A path from --socket may belong to another folder's daemon.
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        bail!(
            "another daemon is listening on {}: choose another socket with --socket",
            path.display()
        );
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot replace {}", path.display()));
        }
        _ => {}
    }
    ApiSocket::bind(config.paths.clone())
}

/// Opens the socket for tasks in the folder that they all see. Each needs its key there. Without
/// the socket, only jobs with steps on several nodes fail.
pub(in crate::daemon) async fn listen_for_tasks(folder: PathBuf) -> Option<UnixListener> {
    let listen = move || {
        fs::create_dir_all(&folder)?;
        let short = ShortPath::new(&folder, TASK_SOCKET)?;
        best_effort::remove_file(&short.path);
        let listener = bind(&short.path)?;
        if geteuid().is_root() {
            fs::set_permissions(&short.path, Permissions::from_mode(0o666))?;
        }
        std::io::Result::Ok(listener)
    };
    let listener = spawn::blocking(listen).await.ok()?;
    listener.inspect_err(|error| tracing::warn!(%error, "cannot listen for tasks")).ok()
}

impl ApiSocket {
    /// Creates the socket, and again whenever it is deleted. systemd deletes `XDG_RUNTIME_DIR` at
    /// the last logout, while a daemon under `nohup` or tmux goes on.
    pub(in crate::daemon) fn bind(paths: Paths) -> Result<Self> {
        let listener = bind(&paths.socket)
            .with_context(|| format!("cannot listen on {}", paths.socket.display()))?;
        let (renew, renewed) = mpsc::channel(1);
        spawn::task(async move {
            while tokio::time::timeout(LOOK_EVERY, renew.closed()).await.is_err() {
                let paths = paths.clone();
                let new = spawn::blocking(move || bind_if_deleted(&paths)).await;
                if let Ok(Some(new)) = new {
                    tracing::info!("the socket was deleted, and is there again");
                    // Fails if the daemon is stopping.
                    let _ = renew.send(new).await;
                }
            }
        });
        Ok(Self { listener, renewed })
    }

    /// The next client that may connect.
    pub(in crate::daemon) async fn accept(&mut self) -> UnixStream {
        loop {
            tokio::select! {
                (stream, _) = Listener::accept(&mut self.listener) => if may_connect(&stream) {
                    return stream;
                },
                Some(new) = self.renewed.recv() => self.listener = new,
            }
        }
    }
}

/// Without root, tasks run as the daemon's user, so each client could run code as that user.
fn may_connect(client: &UnixStream) -> bool {
    let own = geteuid();
    own.is_root() || client.peer_cred().is_ok_and(|it| [0, own.as_raw()].contains(&it.uid()))
}

fn bind(path: &Path) -> std::io::Result<UnixListener> {
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    // Nobody can connect before `listen`, whatever the umask is.
    let mode = if geteuid().is_root() { 0o660 } else { 0o600 };
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    socket.listen(BACKLOG)
}

/// `None` also if that is not possible yet: only a login creates `/run/user/UID`.
fn bind_if_deleted(Paths { dir, socket }: &Paths) -> Option<UnixListener> {
    let is_deleted = socket.symlink_metadata().err()?.kind() == ErrorKind::NotFound;
    // A state folder that is being removed must not come back.
    if !is_deleted || !dir.join("tasks").exists() {
        return None;
    }
    let folder = socket.parent().map(PathBuf::from).unwrap_or_default();
    let mode = if geteuid().is_root() { 0o755 } else { 0o700 };
    // Not its parents: they may be a file system that is not mounted at the moment.
    let _ = DirBuilder::new().mode(mode).create(folder);
    bind(socket).ok()
}
