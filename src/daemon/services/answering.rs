//! Answers callers: as the node of a replica, and as the home at which they wait for one.

use tokio::time::sleep;

use super::Services;
use super::inbound::Inbound;
use crate::core::service::Input;
use crate::daemon::executor::Caller;
use crate::model::id::JobId;
use crate::model::service::ServiceState;
use crate::model::service_call::{Ask, Awaited, Claim, Intent, Listings, Refused};
use crate::model::time::Duration;
use crate::wire::stream::{Ends, Reader, StreamError};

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
            Ask::Connect { task, owner, by, purpose, is_guest, is_reusable } => {
                let (services, caller) = (self.clone(), caller.clone());
                let intent = Intent { purpose, is_guest, is_reusable };
                Inbound { services, caller, claim: by, task, owner, intent }.serve(ends).await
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
}
