//! One service, through the daemon of this machine.

use axum::extract::Request;
use axum::response::Response;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::keys::check_scope;
use super::pool::{Pool, intent_of};
use super::shield::{HasOwnCookies, Shield};
use super::site::{host_name, is_localhost};
use super::{TRY_AGAIN, Upstream, header, hosts, of_daemon};
use crate::api::ApiError;
use crate::api::client::{Client, ClientError};
use crate::api::services::ServiceView;
use crate::clock;
use crate::model::service_call::Intent;
use crate::model::time::{Duration, Instant};
use crate::wire::stream::TaskStream;

const VIEW_VALID_FOR: Duration = Duration::from_millis(100);

pub(crate) struct Named {
    client: Client,
    pool: Pool,
    service: ServiceView,
    own_host: String,
    /// `None` for a service of the caller.
    shield: Option<Shield>,
    /// What the daemon has last said about the server, and when.
    takes_any_host: Mutex<(bool, Instant)>,
}

impl Named {
    pub(crate) fn new(client: Client, pool: Pool, service: ServiceView, passes_key: bool) -> Self {
        let shield = (!service.own).then(|| Shield::new(passes_key));
        let takes_any_host = Mutex::new((service.takes_any_host, clock::now()));
        Self { client, pool, own_host: hosts::own_host(&service), service, shield, takes_any_host }
    }

    /// Asks the daemon from time to time, because the service may get another version.
    async fn takes_any_host(&self) -> bool {
        let (known, at) = *self.takes_any_host.lock();
        if clock::now().since(at) < VIEW_VALID_FOR {
            return known;
        }
        let ServiceView { owner_id, name, .. } = &self.service;
        let mut all = self.client.services(false).await.unwrap_or_default().into_iter();
        let found = all.any(|it| {
            it.current && it.takes_any_host && it.owner_id == *owner_id && it.name == *name
        });
        *self.takes_any_host.lock() = (found, clock::now());
        found
    }
}

impl Upstream for Named {
    async fn open(&self, intent: Intent) -> Result<TaskStream, ApiError> {
        let mut opened = self.client.call(&self.service, intent).await;
        if matches!(opened, Err(ClientError::ConnectionFailed(_))) {
            // The daemon was restarted while the connection waited.
            sleep(TRY_AGAIN).await;
            opened = self.client.call(&self.service, intent).await;
        }
        Ok(Box::new(opened.map_err(of_daemon)?))
    }

    async fn answer(&self, mut request: Request) -> Result<Response, ApiError> {
        check_scope(request.extensions().get(), &self.service)?;
        if self.shield.is_some()
            && let Some(redirect) = hosts::redirect(&request, &self.own_host)
        {
            return Ok(redirect);
        }
        let host = header(&request, "host").unwrap_or_default().to_owned();
        if self.own_host.eq_ignore_ascii_case(host_name(&host)) {
            request.extensions_mut().insert(HasOwnCookies);
        }
        let server = self.pool.connect(&self.own_host, self, intent_of(&request)).await?;
        let needs_localhost = !is_localhost(&host) && !self.takes_any_host().await;
        if needs_localhost {
            hosts::address_to_localhost(&mut request);
        }
        let mut response = match &self.shield {
            Some(shield) => shield.exchange(request, server).await?,
            None => server.exchange(request).await?,
        };
        if needs_localhost {
            hosts::address_to_caller(&mut response);
        }
        Ok(response)
    }

    fn own_host(&self) -> Option<&str> {
        Some(&self.own_host)
    }
}
