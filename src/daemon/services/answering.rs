//! Answers callers: as the node of a replica, and as the home at which they wait for one.

use std::sync::Arc;

use tokio::time::sleep;

use super::Services;
use super::guest::Guest;
use crate::core::policy::offer::Offer;
use crate::core::service::Input;
use crate::daemon::executor::Caller;
use crate::model::id::JobId;
use crate::model::service::ServiceState;
use crate::model::service_call::{Ask, Awaited, Claim, Intent, Listings, Purpose, Refused};
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::proxy;
use crate::wire::stream::{Ends, Reader, StreamError, join, join_until_left, unframed};

/// Most connections that wait for one version: in all, of all other users than its owner, and of
/// each such user.
pub(super) const WAITING_MAX: usize = 512;
const WAITING_OF_GUESTS_MAX: usize = 448;
pub(super) const WAITING_OF_GUEST_MAX: usize = 256;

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
            Ask::Connect { task, owner, by, purpose, is_guest } => {
                self.let_in(caller, &by, (task, &owner), Intent { purpose, is_guest }, ends).await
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
        let user = self.admitted(caller, claim, &version.owner, &version.listing.service.spec);
        let user = user.ok_or(Refused::NotAllowed)?.identity();
        let mut places = self.waits.part(&job.to_string(), WAITING_MAX);
        if user != version.owner {
            places = places.part(&format!("{job} guests"), WAITING_OF_GUESTS_MAX);
            places = places.part(&format!("{job} guest {user}"), WAITING_OF_GUEST_MAX);
        }
        let _place = places.try_take().ok_or(Refused::TooMany)?;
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
        (task, owner): (TaskId, &str),
        Intent { purpose, is_guest }: Intent,
        mut ends: Ends,
    ) -> Result<(), StreamError> {
        let connected = async {
            let local = self.launcher().table.wait(task).await;
            let running = local.filter(|local| local.progress.borrow().ended.is_none());
            let gate = running.and_then(|local| local.gate.clone());
            // A home could list the replica of another user as its own.
            let gate = gate.filter(|gate| gate.serves.owner == owner).ok_or(Refused::NotHere)?;
            let user = self.admitted(caller, claim, owner, &gate.serves.spec);
            let is_owner = user.ok_or(Refused::NotAllowed)?.identity() == owner && !is_guest;
            let entered = gate.enter(purpose)?;
            let offer = if is_owner { Some(Offer::Everything) } else { gate.offer() };
            let offer = offer.ok_or(Refused::NotHere)?;
            let server = gate.connect(task, &self.launcher().files).await.map_err(|error| {
                if error.kind() == std::io::ErrorKind::ConnectionRefused {
                    gate.status.send_modify(|status| status.server = None);
                }
                Refused::NotHere
            })?;
            Ok::<_, Refused>((gate, entered, server, offer))
        };
        let connected = tokio::select! {
            connected = connected => connected,
            left = ends.0.next::<()>() => return left.map(drop),
        };
        ends.1.message(&connected.as_ref().map(|_| ())).await?;
        let Ok((gate, _entered, server, offer)) = connected else {
            ends.1.close().await;
            return Ok(());
        };
        server.set_nodelay(true)?;
        let copy = async {
            if offer != Offer::Everything {
                let guest = Guest::new(self.clone(), (task, Arc::clone(&gate)), offer, server);
                return Box::pin(proxy::serve_admitted(unframed(ends), &guest)).await;
            }
            match purpose {
                Purpose::Request => join_until_left(unframed(ends), server).await,
                Purpose::Greeting | Purpose::Session => join(unframed(ends), server).await,
            }
        };
        gate.is_cut.run_until_cancelled(copy).await;
        Ok(())
    }
}
