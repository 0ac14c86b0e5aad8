//! The ports on localhost at which a task reaches the services of `--service`.

use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use futures::future::join_all;
use tokio::net::TcpListener;

use super::Services;
use crate::api::ApiError;
use crate::daemon::executor::launch::services::Roles;
use crate::model::service_call::{Claim, Purpose};
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::proxy::{self, Audience, Upstream};
use crate::spawn;
use crate::wire::stream::{TaskStream, pipe};

/// An outgoing connection may have got the port while the daemon was restarted.
const BIND_AGAIN: Duration = Duration::from_secs(1);

struct OfJob {
    services: Services,
    service: (String, String),
    claim: Claim,
}

impl Upstream for OfJob {
    async fn open(&self, purpose: Purpose) -> Result<TaskStream, ApiError> {
        let (owner, name) = &self.service;
        let call = self.services.call((owner, name), &self.claim, purpose).await?;
        let (near, far) = pipe();
        spawn::task(call.join(far));
        Ok(near)
    }
}

impl Services {
    /// Passes on the connections of a task. Runs until it is dropped.
    pub(super) async fn answer_job(&self, task: TaskId, roles: &Roles) {
        let serve = async |number: usize| loop {
            match self.listen(task, roles, number).await {
                Ok((listener, uid)) => {
                    let pass = &roles.passes[number];
                    let claim = Claim::Job(pass.clone());
                    let upstream = OfJob {
                        services: self.clone(),
                        service: pass.value().service.clone(),
                        claim,
                    };
                    proxy::serve(vec![listener], Audience::Account(uid), Arc::new(upstream)).await;
                }
                Err(error) => tracing::warn!(%task, %error, "cannot listen for --service"),
            }
            tokio::time::sleep(BIND_AGAIN).await;
        };
        join_all((0..roles.ports.len().min(roles.passes.len())).map(&serve)).await;
    }

    /// Also returns the id of the task's user.
    async fn listen(
        &self,
        task: TaskId,
        roles: &Roles,
        number: usize,
    ) -> io::Result<(TcpListener, u32)> {
        let files = &self.launcher().files;
        let work = files.work(task);
        let uid = files.disk.run(move || Ok(work.symlink_metadata()?.uid())).await?;
        let Some(bound) = roles.listeners.get(number) else {
            return Ok((TcpListener::bind((Ipv4Addr::LOCALHOST, roles.ports[number])).await?, uid));
        };
        bound.set_nonblocking(true)?;
        Ok((TcpListener::from_std(bound.try_clone()?)?, uid))
    }
}
