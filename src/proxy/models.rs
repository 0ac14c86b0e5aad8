//! One OpenAI-compatible address for all services: lists their models, and routes by `model`.

mod field;
mod responses;
mod route;

use std::collections::BTreeMap;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures::TryStreamExt as _;
use hyper::Uri;
use hyper::header::{
    CONTENT_LENGTH, CONTENT_SECURITY_POLICY, HeaderValue, SET_COOKIE, TRANSFER_ENCODING,
};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

use self::field::ModelField;
use self::responses::Responses;
use self::route::{full_name, name_at_server, route};
use super::keys::{Scope, check_scope};
use super::named::Named;
use super::owners::Owners;
use super::pool::Pool;
use super::{Upstream, of_daemon};
use crate::api::client::Client;
use crate::api::json::Json;
use crate::api::services::ServiceView;
use crate::api::{ApiError, Code};
use crate::core::policy::offer::Offer;

/// Most MiB of one request, and of all that have no answer yet. `model` may be at their end.
const BODY_MIB: usize = 100;
const HELD_MIB: usize = 1_024;

const ALONE: &str = "`gpuvine connect NAME` passes on all that a service offers you";

pub(crate) struct Models {
    client: Client,
    owners: Owners,
    /// The services at the start of `gpuvine connect`, which has shown their owners to the user.
    shown: Vec<ServiceView>,
    pool: Pool,
    responses: Responses,
    /// A permit for each byte.
    room: Semaphore,
}

impl Upstream for Models {
    async fn answer(&self, request: Request) -> Result<Response, ApiError> {
        let (mut head, body) = request.into_parts();
        head.uri = without_extra_prefix(&head.uri).unwrap_or(head.uri);
        let (path, scope) = (head.uri.path().to_owned(), head.extensions.get::<Scope>().cloned());
        if let Some(rest) = path.strip_prefix("/v1/models").filter(|_| head.method == "GET") {
            let described = self.describe(rest.trim_start_matches('/'), scope.as_ref()).await;
            return described.map(|list| Json(list).into_response());
        }
        if !Offer::Inference.includes(head.method.as_str(), &path) {
            let message = format!("this address has only the paths for inference; {ALONE}");
            return Err(Code::NotAllowed.error(message));
        }
        let (mut body, _room) = self.read(body).await?;
        let service = match ModelField::find(&head.uri, &body) {
            Some(field) => {
                let service = self.find(&field.name, scope.as_ref()).await?;
                let model = name_at_server(&service, &field.name)?.to_owned();
                // Callers can make up any number of names below that of a service.
                if model == field.name || service.models.contains(&model) {
                    self.owners.note_use(&field.name, &service);
                }
                if model != field.name {
                    field.replace(&model, &mut head.uri, &mut body);
                }
                service
            }
            None => self.responses.service_of(&path).ok_or_else(|| {
                Code::BadRequest.error(format!(
                    "the request has no `model`, and no id of a response from this address; \
                     /v1/models lists the models, and {ALONE}"
                ))
            })?,
        };
        if head.headers.remove(TRANSFER_ENCODING).is_some() || !body.is_empty() {
            head.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        let named = Named::new(self.client.clone(), self.pool.clone(), service.clone(), false);
        let mut response = named.answer(Request::from_parts(head, body.into())).await?;
        // All services share this origin, so none may set its cookies or run a script in it.
        response.headers_mut().remove(SET_COOKIE);
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        Ok(if path == responses::PATH {
            self.responses.watch(&service, response)
        } else {
            response
        })
    }
}

impl Models {
    pub(crate) fn new(client: Client, owners: Owners, shown: Vec<ServiceView>) -> Self {
        let (responses, room) = (Responses::default(), Semaphore::new(HELD_MIB << 20));
        Self { client, owners, shown, pool: Pool::default(), responses, room }
    }

    async fn find(&self, model: &str, scope: Option<&Scope>) -> Result<ServiceView, ApiError> {
        let known = self.client.services(false).await.map_err(of_daemon)?;
        let users = if model.contains('/') { self.users().await? } else { Vec::new() };
        if let Ok(service) = self.resolve(&known, &users, model, scope) {
            return Ok(service);
        }
        self.resolve(&self.client.services(true).await.map_err(of_daemon)?, &users, model, scope)
    }

    fn resolve(
        &self,
        all: &[ServiceView],
        users: &[String],
        model: &str,
        scope: Option<&Scope>,
    ) -> Result<ServiceView, ApiError> {
        let service = self.owners.resolve(model, all, |all| route(all, users, model).cloned())?;
        let has_name = |shown: &ServiceView| shown.is_named(model) || shown.has_model(model);
        if !self.shown.iter().any(|shown| shown.owner_id == service.owner_id && has_name(shown)) {
            self.owners.check_chosen(model, &service)?;
        }
        check_scope(scope, &service).map(|()| service)
    }

    async fn users(&self) -> Result<Vec<String>, ApiError> {
        let nodes = self.client.members().await.map_err(of_daemon)?;
        Ok(nodes.into_iter().filter_map(|node| node.user).collect())
    }

    /// The list of all models, or one of them. No service is started for that.
    async fn describe(&self, escaped: &str, scope: Option<&Scope>) -> Result<Value, ApiError> {
        let named =
            serde_urlencoded::from_str::<Vec<(String, String)>>(escaped).unwrap_or_default();
        if let Some((model, _)) = named.first() {
            return Ok(entry(model, &self.find(model, scope).await?));
        }
        let all = self.client.services(true).await.map_err(of_daemon)?;
        let users = self.users().await?;
        let mut models = BTreeMap::new();
        for service in all.iter().filter(|it| it.current && check_scope(scope, it).is_ok()) {
            for model in &service.models {
                let leads_here =
                    self.resolve(&all, &users, model, scope).is_ok_and(|it| it == *service);
                let id = if leads_here { model.clone() } else { full_name(service, model) };
                models.insert(id.clone(), entry(&id, service));
            }
        }
        Ok(json!({ "object": "list", "data": models.values().collect::<Vec<_>>() }))
    }

    async fn read(&self, body: Body) -> Result<(Vec<u8>, SemaphorePermit<'_>), ApiError> {
        let take = |bytes: usize| {
            self.room.try_acquire_many(bytes as u32).map_err(|_| {
                Code::ServiceBusy
                    .error(format!("the requests that wait have {HELD_MIB} MiB already"))
            })
        };
        let announced = body.size_hint().lower() as usize;
        let mut pieces = body.into_data_stream();
        let mut bytes = Vec::new();
        let mut room = take(0)?;
        while announced.max(bytes.len()) <= BODY_MIB << 20 {
            let piece = pieces
                .try_next()
                .await
                .map_err(|error| Code::BadRequest.error(error.to_string()))?;
            let Some(piece) = piece else { return Ok((bytes, room)) };
            room.merge(take(piece.len())?);
            bytes.extend_from_slice(&piece);
        }
        Err(Code::TooLarge.error(format!("the request has more than {BODY_MIB} MiB; {ALONE}")))
    }
}

/// The printed address ends with `/v1`, but the clients of Anthropic and Ollama add whole paths.
fn without_extra_prefix(uri: &Uri) -> Option<Uri> {
    let rest = uri.path_and_query()?.as_str().strip_prefix("/v1")?;
    (rest.starts_with("/v1/") || rest.starts_with("/api/")).then(|| rest.parse().ok())?
}

fn entry(id: &str, service: &ServiceView) -> Value {
    json!({ "id": id, "object": "model", "created": 0, "owned_by": service.owner })
}
