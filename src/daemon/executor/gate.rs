//! The gate before a replica of a service: it counts connections, and can refuse or cut them.

use std::fs::Metadata;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::sync::{OnceCell, watch};
use tokio_util::sync::CancellationToken;

use crate::core::policy::offer::Offer;
use crate::model::service::{GateStatus, ServiceSpec};
use crate::model::service_call::{Purpose, Refused};
use crate::model::task::TaskId;
use crate::runtime::{TaskFiles, connect_as};

/// Most connections to one replica.
pub(crate) const CONNECTIONS_MAX: u32 = 2_048;

/// What a task serves. It is stored for a later daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Serves {
    pub(crate) spec: ServiceSpec,
    /// As proven: a user of the mesh, or `ACCOUNT@NODE`.
    pub(crate) owner: String,
    pub(crate) port: u16,
}

#[derive(Debug)]
pub(crate) struct Gate {
    pub(crate) serves: Serves,
    pub(crate) status: watch::Sender<GateStatus>,
    /// Ends all connections.
    pub(crate) is_cut: CancellationToken,
    /// Read once, so that no request waits for the disk.
    folder: OnceCell<Metadata>,
}

/// A connection counts until this is dropped.
pub(crate) struct Entered(Arc<Gate>, Purpose);

fn count(status: &mut GateStatus, purpose: Purpose) -> &mut u32 {
    if purpose == Purpose::Request { &mut status.requests } else { &mut status.sessions }
}

impl Gate {
    pub(crate) fn new(serves: Serves) -> Self {
        Self {
            serves,
            status: watch::Sender::default(),
            is_cut: CancellationToken::new(),
            folder: OnceCell::new(),
        }
    }

    /// Connects to the server, without counting that.
    pub(crate) async fn connect(&self, task: TaskId, files: &TaskFiles) -> io::Result<TcpStream> {
        let work = files.work(task);
        let folder =
            self.folder.get_or_try_init(|| files.disk.run(move || work.symlink_metadata()));
        connect_as(folder.await?, self.serves.port).await
    }

    /// What others than the owner may ask. `None` unless the server is ready.
    pub(crate) fn offer(&self) -> Option<Offer> {
        self.status.borrow().server.as_ref().map(|server| Offer::of(&self.serves.spec, server))
    }

    pub(crate) fn enter(self: &Arc<Self>, purpose: Purpose) -> Result<Entered, Refused> {
        let mut entered = Err(Refused::NotHere);
        self.status.send_if_modified(|status| {
            if status.open() >= CONNECTIONS_MAX {
                entered = Err(Refused::TooMany);
            } else if status.accepts() {
                *count(status, purpose) += 1;
                status.peak = status.peak.max(status.open());
                entered = Ok(Entered(Arc::clone(self), purpose));
            }
            entered.is_ok()
        });
        entered
    }

    pub(crate) fn close(&self) {
        self.status.send_modify(|status| status.is_closed = true);
    }

    /// Closes it, and waits for the end of its connections.
    pub(crate) async fn drain(&self) {
        self.close();
        // Cannot fail: this has the sender.
        let _ = self.status.subscribe().wait_for(|status| status.open() == 0).await;
    }

    /// After SIGTERM, llama-server and PostgreSQL stay for as long as they have a connection.
    pub(crate) fn cut(&self) {
        self.close();
        self.is_cut.cancel();
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        let Self(gate, purpose) = self;
        gate.status.send_modify(|status| *count(status, *purpose) -= 1);
    }
}
