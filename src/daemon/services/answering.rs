//! Answers callers: as the node of a replica, and as the home at which they wait for one.

use tokio::time::sleep;

use super::Services;
use crate::core::service::Input;
use crate::daemon::executor::Caller;
use crate::model::id::JobId;
use crate::model::service::ServiceState;
use crate::model::service_call::{Ask, Awaited, Claim, Listings, Purpose, Refused};
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::wire::stream::{Ends, Reader, StreamError, join, join_until_left, unframed};

/// Most connections that wait for one version.
pub(super) const WAITING_MAX: usize = 512;

/// After this time, a home answers that no replica is ready. The caller then knows that it lives.
pub(super) const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// From so many failures in a row on, connections do not wait through the pause before a restart.
const FAILURES_MAX: u32 = 3;

impl Services {
    pub(super) async fn answer(
        &self,
        caller: &Caller,
        ask: Ask,
        mut ends: Ends,
    ) -> Result<(), StreamError> {
        match ask {
            Ask::Await { job, by } => {
                let answer = self.hold(caller, &by, job, &mut ends.0).await;
                ends.1.message(&answer).await?;
                ends.1.close().await;
                Ok(())
            }
            Ask::Connect { task, owner, by, purpose } => {
                self.let_in(caller, &by, (task, &owner, purpose), ends).await
            }
            Ask::Exchange => self.exchange_on(caller.node, ends).await.map(drop),
            Ask::Follow { task, secret } => self.report(caller, (task, secret), ends).await,
        }
    }

    /// Counts a connection as load until a replica is ready, or its caller has left.
    async fn hold(
        &self,
        caller: &Caller,
        claim: &Claim,
        job: JobId,
        reader: &mut Reader,
    ) -> Awaited {
        let version =
            self.catalog.borrow().find(self.streams.me, job).cloned().ok_or(Refused::NotHere)?;
        self.admitted(caller, claim, &version.owner, &version.listing.service.spec)
            .ok_or(Refused::NotAllowed)?;
        let _place =
            self.waits.part(&job.to_string(), WAITING_MAX).try_take().ok_or(Refused::TooMany)?;
        let verdict = |own: &Listings| {
            let Some(listing) = own.versions.iter().find(|listing| listing.job == job) else {
                return Some(Err(Refused::NotHere));
            };
            match listing.state {
                ServiceState::Failing if listing.service.failures() >= FAILURES_MAX => {
                    Some(Err(Refused::Failing))
                }
                ServiceState::Ready => Some(Ok(listing.ready.clone())),
                ServiceState::Stopping => Some(Err(Refused::NotHere)),
                _ => None,
            }
        };
        let mut own = self.own.subscribe();
        self.tell_scalers(Input::Waits(job, true)).await;
        let answer = tokio::select! {
            Ok(own) = own.wait_for(|own| verdict(own).is_some()) => verdict(&own),
            _ = reader.next::<()>() => None,
            () = sleep(ANSWERED_WITHIN) => None,
        };
        self.tell_scalers(Input::Waits(job, false)).await;
        answer.unwrap_or(Ok(Vec::new()))
    }

    /// Joins a stream with a new connection to a replica.
    async fn let_in(
        &self,
        caller: &Caller,
        claim: &Claim,
        (task, owner, purpose): (TaskId, &str, Purpose),
        mut ends: Ends,
    ) -> Result<(), StreamError> {
        let connected = async {
            let local = self.launcher().table.wait(task).await;
            let running = local.filter(|local| local.progress.borrow().ended.is_none());
            let gate = running.and_then(|local| local.gate.clone());
            // A home could list the replica of another user as its own.
            let gate = gate.filter(|gate| gate.serves.owner == owner).ok_or(Refused::NotHere)?;
            self.admitted(caller, claim, &gate.serves.owner, &gate.serves.spec)
                .ok_or(Refused::NotAllowed)?;
            let entered = gate.enter(purpose)?;
            let server = gate.connect(task, &self.launcher().files).await.map_err(|error| {
                if error.kind() == std::io::ErrorKind::ConnectionRefused {
                    gate.status.send_modify(|status| status.server = None);
                }
                Refused::NotHere
            })?;
            Ok::<_, Refused>((gate, entered, server))
        };
        let connected = tokio::select! {
            connected = connected => connected,
            left = ends.0.next::<()>() => return left.map(drop),
        };
        ends.1.message(&connected.as_ref().map(|_| ())).await?;
        let Ok((gate, _entered, server)) = connected else {
            ends.1.close().await;
            return Ok(());
        };
        server.set_nodelay(true)?;
        let copy = async {
            match purpose {
                Purpose::Request => join_until_left(unframed(ends), server).await,
                Purpose::Greeting | Purpose::Session => join(unframed(ends), server).await,
            }
        };
        gate.is_cut.run_until_cancelled(copy).await;
        Ok(())
    }
}
