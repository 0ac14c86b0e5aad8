//! The socket of the local API.

use crate::config::Config;
use anyhow::{Context as _, Result, bail};
use std::os::unix::fs::PermissionsExt as _;
use tokio::net::UnixListener;

/// Opens the socket of the local API. Only this user can connect; if the daemon runs as root, also
/// the socket's group.
pub(super) fn listen(config: &Config) -> Result<UnixListener> {
    let path = &config.paths.socket;
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)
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
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot replace {}", path.display()));
        }
        _ => {}
    }
    let listener =
        UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}
