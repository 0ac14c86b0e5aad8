//! Accepts local clients: who they are, whether they are in a task or a sandbox, and how many
//! connections each user has.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use axum::serve::Listener;
use futures::future::OptionFuture;
use rustix::process::{Resource, getrlimit};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::daemon::start::socket::ApiSocket;
use crate::runtime::is_outside_of_tasks;

/// Most connections of one user, if the daemon may open enough files. An attached user needs two.
const CONNECTIONS_MAX: u64 = 4_096;

/// A client takes two descriptors, and may need a third to another node. So this part of the limit
/// leaves more than half to others.
const PART_OF_FILES: u64 = 8;

/// The socket of the API.
#[derive(Debug)]
pub(super) struct LocalClients {
    listener: ApiSocket,
    /// The socket that tasks see. All its clients count as tasks.
    for_tasks: Option<UnixListener>,
    /// How many more connections each user may open. Tasks count apart from their users.
    free: HashMap<(Option<u32>, bool), Arc<Semaphore>>,
    most: usize,
    /// The setting `allow_sandboxes`.
    allows_sandboxes: bool,
}

/// Who has connected.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalClient {
    pub(super) uid: Option<u32>,
    /// Whether it is in a task, or in a sandbox that may not use the daemon.
    pub(super) is_contained: bool,
    /// Whether it is in a sandbox or a container that is no task.
    pub(super) is_sandboxed: bool,
    /// Given back when the connection is closed.
    _place: Option<Arc<OwnedSemaphorePermit>>,
}

impl LocalClients {
    pub(super) fn new(
        listener: ApiSocket,
        for_tasks: Option<UnixListener>,
        allows_sandboxes: bool,
    ) -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        // At most `CONNECTIONS_MAX`.
        let most = (files / PART_OF_FILES).min(CONNECTIONS_MAX) as usize;
        Self { listener, for_tasks, free: HashMap::new(), most, allows_sandboxes }
    }

    /// The client of a connection. `None` if its user has too many.
    fn admit(&mut self, stream: &UnixStream, is_task: bool) -> Option<LocalClient> {
        let peer = stream.peer_cred().ok();
        let uid = peer.map(|peer| peer.uid());
        let is_apart = peer.is_some_and(|peer| in_other_pid_namespace(peer.uid(), peer.pid()));
        let pid = peer.and_then(|peer| u32::try_from(peer.pid()?).ok());
        let is_sandboxed = is_apart && !is_task && pid.is_some_and(is_outside_of_tasks);
        let is_contained = is_task || is_apart && !(is_sandboxed && self.allows_sandboxes);
        let new = || Arc::new(Semaphore::new(self.most));
        let free = self.free.entry((uid, is_contained)).or_insert_with(new);
        let place = free.clone().try_acquire_owned().ok()?;
        if free.available_permits() == 0 {
            let most = self.most;
            tracing::warn!(?uid, "a user has {most} connections: more are closed at once");
        }
        Some(LocalClient { uid, is_contained, is_sandboxed, _place: Some(Arc::new(place)) })
    }
}

impl Listener for LocalClients {
    type Io = UnixStream;
    type Addr = LocalClient;

    async fn accept(&mut self) -> (UnixStream, LocalClient) {
        loop {
            let of_task = OptionFuture::from(self.for_tasks.as_mut().map(Listener::accept));
            let (stream, is_task) = tokio::select! {
                stream = self.listener.accept() => (stream, false),
                Some((stream, _)) = of_task => (stream, true),
            };
            if let Some(client) = self.admit(&stream, is_task) {
                return (stream, client);
            }
        }
    }

    fn local_addr(&self) -> io::Result<LocalClient> {
        Ok(LocalClient::default())
    }
}

/// Whether a process is in another PID namespace than the daemon, as tasks are.
fn in_other_pid_namespace(uid: u32, pid: Option<i32>) -> bool {
    let space = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/pid")).ok();
    let Some(own) = space("self") else { return false };
    match pid.and_then(|pid| space(&pid.to_string())) {
        Some(other) => other != own,
        // A process that should be readable has ended. A task may have its connection.
        None => can_read_processes_of(uid),
    }
}

/// Only root can read the namespaces of other users' processes.
fn can_read_processes_of(uid: u32) -> bool {
    let own = rustix::process::geteuid();
    own.is_root() || uid == own.as_raw()
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_user_with_too_many_connections_gets_no_more_until_one_is_closed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let paths = crate::config::Paths { dir: folder.path().into(), socket: path.clone() };
        let mut clients = LocalClients::new(ApiSocket::bind(paths).unwrap(), None, false);
        clients.most = 2;
        let connect = || UnixStream::connect(&path);
        let _users = [connect().await.unwrap(), connect().await.unwrap()];
        let [first, _second] = [clients.accept().await, clients.accept().await];
        let (mut refused, mut buffer) = (connect().await.unwrap(), [0]);
        tokio::select! {
            biased;
            _ = clients.accept() => panic!("accepted"),
            read = refused.read(&mut buffer) => assert_eq!(read.unwrap(), 0),
        }
        drop(first);
        let _user = connect().await.unwrap();
        clients.accept().await;
    }

    /// Before the fix, a task's child could connect, pass the connection on and end.
    #[test]
    fn a_client_that_has_ended_counts_as_a_task() {
        let mut ended = std::process::Command::new("true").spawn().unwrap();
        let pid = i32::try_from(ended.id()).unwrap();
        ended.wait().unwrap();
        let own = rustix::process::geteuid().as_raw();
        assert!(in_other_pid_namespace(own, Some(pid)));
        assert!(!in_other_pid_namespace(own, Some(rustix::process::getpid().as_raw_pid())));
        assert_eq!(can_read_processes_of(own + 1), own == 0);
    }
}
