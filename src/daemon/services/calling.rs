//! Opens a connection to a service for a user of this machine, or for a job on it.
//!
//! No byte of the client is sent before a gate has accepted. So another replica can be tried
//! without repeating a request.

use std::sync::{Arc, Weak};

use tokio::time::{sleep, timeout};

use super::Services;
use super::answering::{ANSWERED_WITHIN, WAITING_MAX, WAITING_OF_GUEST_MAX};
use crate::api::{ApiError, Code, messages};
use crate::clock;
use crate::core::service::{Catalog, Version};
use crate::daemon::executor::gate::CONNECTIONS_MAX;
use crate::fs::permits::Permit;
use crate::model::backoff::Backoff;
use crate::model::id::NodeId;
use crate::model::order::Order as _;
use crate::model::service_call::{Ask, Awaited, Claim, Intent, Purpose, Refused};
use crate::model::task::TaskId;
use crate::model::time::Duration;
use crate::spawn;
use crate::wire::stream::{Duplex, StreamError, TaskStream, join, unframed};

/// Most connections to services from one node, and for one user of it. Each is one of the 1,024
/// task streams to another node, which jobs need, too.
pub(super) const OF_NODE_MAX: u32 = 768;
const OF_USER_MAX: usize = 512;

/// Most connections of a user that the holders of that user's keys can have.
const OF_KEYS_MAX: usize = 448;

/// How long a gate may take to accept before the next one is tried.
const ACCEPTS_WITHIN: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(12));

/// For how long the replicas of a node that has not answered are tried last.
const AVOIDED_FOR: Duration = Duration::from_secs(30);

/// The pause after all replicas, or the home, have failed.
const TRY_AGAIN: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// For how long no home may list a service: it may be on its way from one to another.
const UNLISTED_MAX: Duration = Duration::from_secs(3);
const SETTLES_WITHIN: Duration = Duration::from_secs(30);

/// An accepted connection.
pub(in crate::daemon) struct Call {
    stream: TaskStream,
    _counts: (Permit, Arc<()>),
}

impl Call {
    pub(in crate::daemon) async fn join(mut self, client: impl Duplex) {
        join(client, &mut self.stream).await;
    }
}

impl Services {
    pub(in crate::daemon) fn may_call(&self, claim: &Claim, version: &Version) -> bool {
        self.admitted(&self.me(), claim, &version.owner, &version.listing.service.spec).is_some()
    }

    /// Whether the home of a version is within reach.
    pub(in crate::daemon) fn hears(&self, version: &Version) -> bool {
        let is_linked = version.home == self.streams.me
            || self.streams.links.borrow().open.contains(&version.home);
        is_linked && version.is_fresh(clock::now())
    }

    /// Connects to a replica of a service, and has one started if none is ready.
    pub(in crate::daemon) async fn call(
        &self,
        (owner, name): (&str, &str),
        claim: &Claim,
        intent: Intent,
    ) -> Result<Call, ApiError> {
        let version = self.current(owner, name).await?;
        let service = &version.listing.service;
        let user = self.admitted(&self.me(), claim, owner, &service.spec);
        let user = user.ok_or_else(|| refusal(Refused::NotAllowed, &version))?;
        if intent.purpose == Purpose::Greeting
            && service.server.as_ref().is_some_and(|server| server.is_http)
        {
            return Err(Code::BadRequest.error(format!("{name} speaks HTTP: send a request")));
        }
        let mut places = self.calls.part(&user.identity(), OF_USER_MAX);
        if intent.is_guest {
            places = places.part(&format!("keys of {}", user.identity()), OF_KEYS_MAX);
        }
        let place = places.try_take().ok_or_else(|| {
            Code::ServiceBusy.error(format!(
                "too many connections to services: a user may have {OF_USER_MAX}, {OF_KEYS_MAX} of them \
                 with keys, and a machine {OF_NODE_MAX}"
            ))
        })?;
        let limit = Duration::from_secs(service.spec.wait_secs);
        if let Ok(reached) = timeout(limit, self.reach(version, claim, intent)).await {
            return reached.map(|(stream, in_use)| Call { stream, _counts: (place, in_use) });
        }
        let version = self.current(owner, name).await?;
        let state = messages::service_state(&version, self.hears(&version));
        let limit = humantime::format_duration(limit);
        Err(Code::ServiceUnavailable
            .error(format!("{name} was not ready within its --max-wait of {limit}: {state}")))
    }

    async fn current(&self, owner: &str, name: &str) -> Result<Version, ApiError> {
        let find = |catalog: &Catalog| catalog.current(owner, name).cloned();
        if let Some(known) = find(&self.catalog.borrow()) {
            return Ok(known);
        }
        let mut catalog = self.catalog.subscribe();
        let listed = async {
            self.refresh().await;
            find(&*catalog.wait_for(|catalog| find(catalog).is_some()).await.ok()?)
        };
        // After its own restart, this node may not have heard from the home yet.
        let limit = UNLISTED_MAX.max((self.started + SETTLES_WITHIN).since(clock::now()));
        timeout(limit, listed).await.ok().flatten().ok_or_else(|| {
            Code::ServiceUnavailable
                .error(format!("{owner}/{name} was stopped, or its nodes are out of reach"))
        })
    }

    async fn reach(
        &self,
        mut version: Version,
        claim: &Claim,
        intent: Intent,
    ) -> Result<(TaskStream, Arc<()>), ApiError> {
        let mut catalog = self.catalog.subscribe();
        let mut round = 0;
        loop {
            let is_outdated = |catalog: &Catalog| {
                let place = |version: &Version| {
                    (version.home, version.listing.job, version.listing.ready.clone())
                };
                catalog.current(&version.owner, version.name()).map(place) != Some(place(&version))
            };
            // The dropped branch has sent nothing to a replica.
            let reached = tokio::select! {
                biased;
                reached = self.try_version(&version, claim, intent, round) => reached,
                _ = catalog.wait_for(is_outdated) => Err(Refused::NotHere),
            };
            match reached {
                Ok(connection) => return Ok(connection),
                Err(Refused::NotHere) => round += 1,
                Err(refused) => {
                    return Err(refusal(
                        refused,
                        &self.current(&version.owner, version.name()).await?,
                    ));
                }
            }
            version = self.current(&version.owner, version.name()).await?;
        }
    }

    /// Tries the listed replicas, and then those that the home names.
    async fn try_version(
        &self,
        version: &Version,
        claim: &Claim,
        intent: Intent,
        round: u32,
    ) -> Result<(TaskStream, Arc<()>), Refused> {
        let Version { home, listing, .. } = version;
        if !version.is_fresh(clock::now()) {
            self.renew(*home);
        }
        match self.try_gates((&version.owner, listing.ready.clone()), claim, intent, round).await {
            Err(Refused::NotHere) => {}
            answer => return answer,
        }
        let awaited = async {
            let mut ends =
                self.ask(*home, &Ask::Await { job: listing.job, by: claim.clone() }).await?;
            ends.0.message::<Awaited>().await
        };
        let answer = match timeout(2 * ANSWERED_WITHIN, awaited).await {
            Ok(Ok(Ok(ready))) if ready.is_empty() => return Err(Refused::NotHere),
            Ok(Ok(Ok(ready))) => {
                self.try_gates((&version.owner, ready), claim, intent, round).await
            }
            Ok(Ok(Err(refused))) => Err(refused),
            _ => Err(Refused::NotHere),
        };
        if matches!(answer, Err(Refused::NotHere)) {
            self.renew(*home);
            sleep(TRY_AGAIN.wait(round)).await;
        }
        answer
    }

    /// Refreshes the catalog in the background, once for all connections to the services of a home.
    fn renew(&self, home: NodeId) {
        let Some(place) = self.waits.part(&home.to_string(), 1).try_take() else { return };
        let services = self.clone();
        spawn::task(async move {
            tokio::join!(services.refresh(), sleep(TRY_AGAIN.longest()));
            drop(place);
        });
    }

    /// Tries replicas, first those to which this node has the fewest connections.
    async fn try_gates(
        &self,
        (owner, mut ready): (&str, Vec<(NodeId, TaskId)>),
        claim: &Claim,
        intent: Intent,
        round: u32,
    ) -> Result<(TaskStream, Arc<()>), Refused> {
        self.failed_at.lock().retain(|_, at| clock::now().since(*at) < AVOIDED_FOR);
        ready.order_by_cached_key(|(node, task)| {
            let has_failed = self.failed_at.lock().contains_key(node);
            (
                has_failed,
                self.in_use.lock().get(task).map_or(0, Weak::strong_count),
                rand::random::<u8>(),
            )
        });
        let mut refused = Refused::NotHere;
        for (node, task) in ready {
            let in_use = self.count_use(task);
            let connect = async {
                let Intent { purpose, is_guest, is_reusable } = intent;
                let (owner, by) = (owner.into(), claim.clone());
                let asked = Ask::Connect { task, owner, by, purpose, is_guest, is_reusable };
                let mut ends = self.ask(node, &asked).await?;
                let answer = ends.0.message::<Result<(), Refused>>().await?;
                Ok::<_, StreamError>(answer.map(|()| unframed(ends)))
            };
            match timeout(ACCEPTS_WITHIN.wait(round), connect).await {
                Ok(Ok(Ok(stream))) => return Ok((stream, in_use)),
                Ok(Ok(Err(Refused::NotHere))) => {}
                Ok(Ok(Err(why))) => refused = why,
                _ => _ = self.failed_at.lock().insert(node, clock::now()),
            }
        }
        Err(refused)
    }

    fn count_use(&self, task: TaskId) -> Arc<()> {
        let mut all = self.in_use.lock();
        all.retain(|_, users| users.strong_count() > 0);
        let in_use = all.get(&task).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(task, Arc::downgrade(&in_use));
        in_use
    }
}

fn refusal(refused: Refused, version: &Version) -> ApiError {
    let name = version.name();
    match refused {
        Refused::NotAllowed => messages::service_denied(&version.listing.account, name),
        Refused::TooMany => Code::ServiceBusy.error(format!(
            "{name} is full: {WAITING_MAX} connections may wait, {WAITING_OF_GUEST_MAX} of them for \
             each other user than its owner, and a replica takes {CONNECTIONS_MAX}"
        )),
        Refused::Failing | Refused::NotHere => {
            let state = messages::service_state(version, true);
            Code::ServiceUnavailable.error(format!("{name} keeps failing: {state}"))
        }
    }
}
