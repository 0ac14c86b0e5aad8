//! Both ends of the stream between the home of a replica and its gate.

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::Services;
use crate::core::service::Input;
use crate::daemon::executor::Caller;
use crate::model::backoff::Backoff;
use crate::model::id::{JobId, NodeId};
use crate::model::service::{GateStatus, MODEL_NAME_MAX, MODELS_MAX};
use crate::model::service_call::Ask;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::spawn;
use crate::wire::stream::{Ends, StreamError};

const REOPEN: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// The least time between two messages of an open gate about its load.
const LOAD_EVERY: Duration = Duration::from_millis(200);

/// Follows a gate until it is dropped.
pub(in crate::daemon) struct Follower {
    /// Closes the gate, also again after a restart of its daemon.
    pub(in crate::daemon) closes: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

impl Services {
    pub(in crate::daemon) fn follow(
        &self,
        job: JobId,
        (node, task): (NodeId, TaskId),
        secret: u64,
    ) -> Follower {
        let closes = CancellationToken::new();
        let (services, order) = (self.clone(), closes.clone());
        let work = async move {
            for tries in 0..=u32::MAX {
                if let Ok(ends) = services.ask(node, &Ask::Follow { task, secret }).await {
                    services.listen_to_gate(job, task, &order, ends).await;
                }
                sleep(REOPEN.wait(tries)).await;
            }
        };
        Follower { closes, _task: AbortOnDropHandle::new(spawn::task(work)) }
    }

    async fn listen_to_gate(
        &self,
        job: JobId,
        task: TaskId,
        closes: &CancellationToken,
        (mut reader, mut writer): Ends,
    ) {
        let listen = async {
            while let Ok(mut status) = reader.message::<GateStatus>().await {
                if let Some(server) = &mut status.server {
                    server.models.retain(|name| name.len() <= MODEL_NAME_MAX);
                    server.models.truncate(MODELS_MAX);
                }
                self.tell_scalers(Input::Gate(job, task, status)).await;
            }
        };
        let order = async {
            closes.cancelled().await;
            writer.message(&()).await
        };
        tokio::select! {
            () = listen => {}
            Err(_) = order => {}
        }
    }

    /// Sends the status of a gate to its home, until the replica has ended or has another home.
    pub(super) async fn report(
        &self,
        caller: &Caller,
        (task, secret): (TaskId, u64),
        (mut reader, mut writer): Ends,
    ) -> Result<(), StreamError> {
        let Some(local) = self.launcher().table.wait(task).await else { return Ok(()) };
        let Some(gate) = &local.gate else { return Ok(()) };
        let is_home = || local.is_open_to(caller.node, secret);
        let tell = async {
            let mut changes = gate.status.subscribe();
            while is_home() {
                changes.mark_unchanged();
                let mut status = GateStatus::default();
                gate.status.send_if_modified(|present| {
                    status.clone_from(present);
                    present.peak = present.open();
                    false
                });
                writer.message(&status).await?;
                let _ = timeout(
                    LOAD_EVERY,
                    changes.clone().wait_for(|new| !new.accepts() || !status.accepts()),
                )
                .await;
                let _ = changes.changed().await;
            }
            Ok(())
        };
        let obey = async {
            while reader.message::<()>().await.is_ok() && is_home() {
                gate.close();
            }
        };
        let mut progress = local.progress.clone();
        tokio::select! {
            told = tell => told,
            () = obey => Ok(()),
            _ = progress.wait_for(|task| task.ended.is_some()) => Ok(()),
        }
    }
}
