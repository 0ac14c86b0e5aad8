//! The ports on localhost at which a task reaches the services of `--service`.

use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use futures::future::join_all;
use tokio::net::TcpListener;

use super::Services;
use crate::api::ApiError;
use crate::clock;
use crate::clock::Wait;
use crate::core::service::Version;
use crate::daemon::executor::launch::services::Roles;
use crate::model::service::ServiceState;
use crate::model::service_call::{Ask, Claim, Intent, Pass};
use crate::model::signed::Signed;
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::proxy::local_peer::Account;
use crate::proxy::pool::{Pool, intent_of};
use crate::proxy::shield::Shield;
use crate::proxy::{self, Audience, Guard, Upstream};
use crate::spawn;
use crate::wire::stream::{TaskStream, pipe};

/// An outgoing connection may have got the port while the daemon was restarted.
const BIND_AGAIN: Duration = Duration::from_secs(1);

/// How long a task waits with its GPUs for a service to get others, and how often it looks.
const PLACED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(100);

struct OfJob {
    services: Services,
    service: (String, String),
    claim: Claim,
    pool: Pool,
    /// `None` if the service may get the keys of the job.
    shield: Option<Shield>,
}

impl Upstream for OfJob {
    async fn open(&self, intent: Intent) -> Result<TaskStream, ApiError> {
        let (owner, name) = &self.service;
        let call = self.services.call((owner, name), &self.claim, intent).await?;
        let (near, far) = pipe();
        spawn::task(call.join(far));
        Ok(near)
    }

    async fn answer(&self, request: Request) -> Result<Response, ApiError> {
        let server = self.pool.connect(&self.service.1, self, intent_of(&request)).await?;
        match &self.shield {
            Some(shield) => shield.exchange(request, server).await,
            None => server.exchange(request).await,
        }
    }
}

impl Services {
    /// Has a replica of a service started, unless one runs. Returns why a caller has to wait. If
    /// the service fails or is gone, the caller may start, and hears that with its first request.
    pub(super) async fn wake(&self, pass: Signed<Pass>) -> Option<String> {
        let (owner, name) = pass.value().service.clone();
        let current = || self.catalog.borrow().current(&owner, &name).cloned();
        let is_unplaced = |Version { listing, .. }: &Version| {
            matches!(listing.state, ServiceState::Idle | ServiceState::Waiting)
                && listing.service.failure.is_none()
        };
        if current().is_none_or(|it| !it.is_fresh(clock::now())) {
            self.refresh().await;
        }
        let by = Claim::Job(pass);
        let version = current().filter(|it| is_unplaced(it) && self.may_call(&by, it))?;
        let placed = async {
            // The home counts this stream as a connection that waits.
            let asked = Ask::Await { job: version.listing.job, by };
            let waiting = self.ask(version.home, &asked).await;
            let mut wait = Wait::new("a replica to get a node", LOOK_AGAIN);
            while waiting.is_ok() && current().as_ref().is_some_and(is_unplaced) {
                wait.pause().await;
                let _ = self.exchange(version.home).await;
            }
        };
        tokio::time::timeout(PLACED_WITHIN, placed).await.err()?;
        Some(format!(
            "the job calls {name}, which gets its GPUs first: see `gpuvine services`, or use -G0"
        ))
    }

    /// Passes on the connections of a task. Runs until it is dropped.
    pub(super) async fn answer_job(&self, task: TaskId, roles: &Roles) {
        let serve = async |number: usize| loop {
            match self.listen(task, roles, number).await {
                Ok((listener, account)) => {
                    let pass = &roles.passes[number];
                    let claim = Claim::Job(pass.clone());
                    let upstream = OfJob {
                        services: self.clone(),
                        service: pass.value().service.clone(),
                        claim,
                        pool: Pool::default(),
                        shield: pass.value().withholds_key.then(Shield::default),
                    };
                    let guard = Guard::of(Audience::Account(account));
                    proxy::serve(vec![listener], guard, Arc::new(upstream)).await;
                }
                Err(error) => tracing::warn!(%task, %error, "cannot listen for --service"),
            }
            tokio::time::sleep(BIND_AGAIN).await;
        };
        join_all((0..roles.ports.len().min(roles.passes.len())).map(&serve)).await;
    }

    /// Also returns the account of the task.
    async fn listen(
        &self,
        task: TaskId,
        roles: &Roles,
        number: usize,
    ) -> io::Result<(TcpListener, Account)> {
        let files = &self.launcher().files;
        let work = files.work(task);
        let of_task = files.clone();
        let find = move || {
            Ok(Account {
                user: work.symlink_metadata()?.uid(),
                supervisor: of_task.supervisor(task),
            })
        };
        let account = files.disk.run(find).await?;
        let Some(bound) = roles.listeners.get(number) else {
            return Ok((
                TcpListener::bind((Ipv4Addr::LOCALHOST, roles.ports[number])).await?,
                account,
            ));
        };
        bound.set_nonblocking(true)?;
        Ok((TcpListener::from_std(bound.try_clone()?)?, account))
    }
}
