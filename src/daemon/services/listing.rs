//! Keeps the catalog up to date. A home sends its listings to the nodes that it has links with.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Services;
use crate::clock;
use crate::core::policy::files::user_of_files;
use crate::core::service::{Catalog, Input};
use crate::model::id::{JobId, NodeId};
use crate::model::mandate::Presented;
use crate::model::service::{Listing, VERSIONS_MAX};
use crate::model::service_call::{Ask, Listings};
use crate::model::text::is_name;
use crate::model::time::Duration;
use crate::spawn;
use crate::wire::stream::{Ends, StreamError};

/// How often a home repeats its listings, and how long it waits for an answer.
const REPEAT_EVERY: Duration = Duration::from_secs(10);

/// How long a user waits for homes that do not answer.
const REFRESHED_WITHIN: Duration = Duration::from_secs(2);

/// The pause after a failed exchange.
const TRY_AGAIN: Duration = Duration::from_secs(2);

impl Services {
    /// Lists a version of this home, or removes it. A mere change of its load is sent later.
    pub(in crate::daemon) fn publish(
        &self,
        job: JobId,
        mut listing: Option<Listing>,
        mandate: impl FnOnce() -> Option<Presented>,
    ) {
        self.own.send_if_modified(|own| {
            let mut before = own.versions.extract_if(.., |known| known.job == job).next();
            if let Some(listing) = &mut listing {
                listing.mandate =
                    before.as_ref().and_then(|before| before.mandate.clone()).or_else(mandate);
                if let Some(before) = &mut before {
                    (before.load, before.demand) = (listing.load, listing.demand);
                }
            }
            let has_changed = before != listing;
            own.versions.extend(listing);
            own.unconfirmed.retain(|other| *other != job);
            own.edition.1 += 1;
            has_changed
        });
    }

    /// Keeps one task for each node that has to hear of the services of this one.
    pub(super) async fn spread(self) {
        let mut links = self.streams.links.clone();
        let mut catalog = self.catalog.subscribe();
        let mut tellers = BTreeMap::new();
        // Cannot fail: `self` has the sender.
        let _ = self.own.subscribe().wait_for(|own| !own.versions.is_empty()).await;
        loop {
            let mut nodes = self.sources();
            nodes.extend(&links.borrow_and_update().open);
            tellers.retain(|node, _| nodes.contains(node));
            for node in nodes {
                let teller =
                    || AbortOnDropHandle::new(spawn::task(self.clone().keep_telling(node)));
                tellers.entry(node).or_insert_with(teller);
            }
            tokio::select! {
                Ok(()) = links.changed() => {}
                Ok(()) = catalog.changed() => {}
            }
        }
    }

    async fn keep_telling(self, node: NodeId) {
        let mut own = self.own.subscribe();
        loop {
            let has_any = !own.borrow_and_update().versions.is_empty();
            let pause = match timeout(REPEAT_EVERY, self.exchange_onward(node)).await {
                Ok(Ok(())) if has_any => REPEAT_EVERY,
                Ok(Ok(())) => Duration::MAX,
                _ => TRY_AGAIN,
            };
            tokio::select! {
                _ = own.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// The known homes, the controller and this node.
    fn sources(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.catalog.borrow().homes();
        nodes.extend(self.controller.lock().iter().chain([&self.streams.me]));
        nodes
    }

    /// Gets the present listings of all homes that answer.
    pub(in crate::daemon) async fn refresh(&self) {
        let ask = async |node| timeout(REFRESHED_WITHIN, self.exchange_onward(node)).await;
        join_all(self.sources().into_iter().map(ask)).await;
    }

    /// Exchanges listings with a node. If that is the controller, also with the homes that it adds.
    async fn exchange_onward(&self, node: NodeId) -> Result<(), StreamError> {
        let homes = self.exchange(node).await?;
        if Some(node) == *self.controller.lock() {
            let known = self.sources();
            let new = homes.into_iter().take(VERSIONS_MAX).filter(|home| !known.contains(home));
            join_all(new.map(|home| timeout(REFRESHED_WITHIN, self.exchange(home)))).await;
        }
        Ok(())
    }

    /// Returns the homes that the node knows.
    pub(super) async fn exchange(&self, node: NodeId) -> Result<Vec<NodeId>, StreamError> {
        if node == self.streams.me {
            return Ok(self.learn(node, self.listings()).await);
        }
        self.exchange_on(node, self.ask(node, &Ask::Exchange).await?).await
    }

    pub(super) async fn exchange_on(
        &self,
        node: NodeId,
        (mut reader, mut writer): Ends,
    ) -> Result<Vec<NodeId>, StreamError> {
        let own = self.listings();
        let both = async { tokio::try_join!(writer.message(&own), reader.message()) };
        let ((), theirs) = timeout(REPEAT_EVERY, both).await.map_err(|_| StreamError::Closed)??;
        writer.close().await;
        Ok(self.learn(node, theirs).await)
    }

    fn listings(&self) -> Listings {
        let now = clock::now();
        let fresh = |catalog: &Catalog| -> BTreeSet<_> {
            catalog
                .iter()
                .filter(|version| version.is_fresh(now))
                .map(|version| version.home)
                .collect()
        };
        let homes = fresh(&self.catalog.borrow()).into_iter().collect();
        Listings { homes, ..self.own.borrow().clone() }
    }

    async fn learn(
        &self,
        home: NodeId,
        Listings { edition, versions, unconfirmed, homes }: Listings,
    ) -> Vec<NodeId> {
        let valid = versions
            .into_iter()
            .take(VERSIONS_MAX)
            .filter(|listing| listing.service.spec.check().is_ok());
        let mut proven: Vec<_> = valid.filter_map(|listing| self.prove(home, listing)).collect();
        let is_news = self.catalog.send_if_modified(|catalog| {
            let kept =
                unconfirmed.iter().take(VERSIONS_MAX).filter_map(|job| catalog.find(home, *job));
            proven.extend(kept.map(|version| (version.owner.clone(), version.listing.clone())));
            let is_news = !proven.is_empty() || catalog.homes().contains(&home);
            catalog.update(home, edition, proven, clock::now());
            is_news
        });
        if is_news {
            self.tell_scalers(Input::CatalogChanged).await;
        }
        homes
    }

    /// The owner of a version, and its listing with that owner's name.
    fn prove(&self, home: NodeId, listing: Listing) -> Option<(String, Listing)> {
        let members = &self.streams.executor.members;
        let (node, (rights, user), account) = match &listing.mandate {
            Some(presented) => {
                let mandate = presented.valid_for_service(
                    listing.job,
                    listing.service.spec.digest(),
                    home,
                )?;
                let member = members.recognize(mandate.signer(), &mandate.value().proof).ok()?;
                (mandate.signer(), member, &mandate.value().owner)
            }
            None if home == self.streams.me => {
                (home, (self.me().rights, self.me().user), &listing.account)
            }
            None => {
                let user = members.with(|membership| membership.user_of(home).map(str::to_owned));
                (home, (self.streams.net.rights(home)?, user), &listing.account)
            }
        };
        let account = user.as_ref().unwrap_or(account).clone();
        let owner = user_of_files(user, &account, node);
        (rights.submit && is_name(&account)).then_some((owner, Listing { account, ..listing }))
    }
}
