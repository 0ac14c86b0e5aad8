//! One OpenAI-compatible address for all services: lists their models, and routes by `model`.

use std::collections::BTreeMap;
use std::ops::Range;

use axum::Json;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures::TryStreamExt as _;
use hyper::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{Named, Upstream, of_daemon};
use crate::api::client::Client;
use crate::api::services::{ServiceView, choose};
use crate::api::{ApiError, Code};
use crate::model::service_call::Purpose;
use crate::wire::stream::TaskStream;

/// Most MiB of one request, and of all that have no answer yet. `model` may be at their end.
const BODY_MIB: usize = 100;
const HELD_MIB: usize = 1_024;

const ALONE: &str = "`gpuvine connect NAME` passes on any request";

pub(crate) struct Models {
    client: Client,
    /// A permit for each byte.
    room: Semaphore,
}

impl Upstream for Models {
    async fn open(&self, _: Purpose) -> Result<TaskStream, ApiError> {
        Err(Code::BadRequest.error(format!("this address speaks only HTTP; {ALONE}")))
    }

    async fn answer(&self, request: Request) -> Result<Response, ApiError> {
        let (mut head, body) = request.into_parts();
        if let Some(rest) =
            head.uri.path().strip_prefix("/v1/models").filter(|_| head.method == "GET")
        {
            return self
                .describe(rest.trim_start_matches('/'))
                .await
                .map(|list| Json(list).into_response());
        }
        let (mut body, _room) = self.read(body).await?;
        let in_json = model_in_json(&body);
        let is_json = in_json.is_some();
        let (model, at) = in_json.or_else(|| model_in_form(&body)).ok_or_else(|| {
            Code::BadRequest
                .error(format!("the request is no JSON or form with a `model`; {ALONE}"))
        })?;
        let service = self.find(&model).await?;
        // Servers refuse a name that only the service has.
        if let Some(own) = service.models.first().filter(|_| !has_model(&service, &model)) {
            body.splice(
                at,
                if is_json { json!(own).to_string() } else { own.clone() }.into_bytes(),
            );
        }
        head.headers.remove(TRANSFER_ENCODING);
        head.headers.insert(CONTENT_LENGTH, body.len().into());
        Named(self.client.clone(), service).answer(Request::from_parts(head, body.into())).await
    }
}

impl Models {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, room: Semaphore::new(HELD_MIB << 20) }
    }

    async fn find(&self, model: &str) -> Result<ServiceView, ApiError> {
        let known = self.client.services(false).await.map_err(of_daemon)?;
        let users = if model.contains('/') { self.users().await? } else { Vec::new() };
        if let Ok(service) = route(&known, &users, model) {
            return Ok(service.clone());
        }
        route(&self.client.services(true).await.map_err(of_daemon)?, &users, model).cloned()
    }

    async fn users(&self) -> Result<Vec<String>, ApiError> {
        let nodes = self.client.members().await.map_err(of_daemon)?;
        Ok(nodes.into_iter().filter_map(|node| node.user).collect())
    }

    /// The list of all models, or one of them. No service is started for that.
    async fn describe(&self, escaped: &str) -> Result<Value, ApiError> {
        let named =
            serde_urlencoded::from_str::<Vec<(String, String)>>(escaped).unwrap_or_default();
        if let Some((model, _)) = named.first() {
            return Ok(entry(model, &self.find(model).await?));
        }
        let all = self.client.services(true).await.map_err(of_daemon)?;
        let users = self.users().await?;
        let mut models = BTreeMap::new();
        for service in all.iter().filter(|service| service.current) {
            for model in &service.models {
                let leads_here =
                    |name: &String| route(&all, &users, name).is_ok_and(|found| found == service);
                let id =
                    Some(model.clone()).filter(leads_here).unwrap_or_else(|| service.full_name());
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

fn entry(id: &str, service: &ServiceView) -> Value {
    json!({ "id": id, "object": "model", "created": 0, "owned_by": service.owner })
}

/// A name such as `ada/chat` leads only to `ada`, or to the caller. Otherwise anybody could give
/// it to a model, and get the requests while her service is stopped.
fn route<'a>(
    all: &'a [ServiceView],
    users: &[String],
    model: &str,
) -> Result<&'a ServiceView, ApiError> {
    if all.iter().any(|service| service.full_name() == model) {
        return choose(all, model, |service| service.full_name() == model);
    }
    let mut users = users.iter().chain(all.iter().map(|service| &service.owner));
    let prefix = model.split_once('/').map(|(prefix, _)| prefix);
    let owner = prefix.filter(|prefix| prefix.contains('@') || users.any(|user| user == prefix));
    choose(all, model, |service| {
        let may_have_name = service.own || owner.is_none_or(|owner| owner == service.owner);
        may_have_name && (service.is_named(model) || has_model(service, model))
    })
}

/// Ollama lists `smol` as `smol:latest`.
fn has_model(service: &ServiceView, model: &str) -> bool {
    service.models.iter().any(|own| own == model || own.strip_suffix(":latest") == Some(model))
}

/// The model, and where the body has it. The rest must stay as it is: schemas depend on its order.
fn model_in_json(body: &[u8]) -> Option<(String, Range<usize>)> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        model: &'a RawValue,
    }
    let text = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let quoted = serde_json::from_slice::<Fields<'_>>(text).ok()?.model.get();
    let start = quoted.as_ptr().addr() - body.as_ptr().addr();
    Some((serde_json::from_str(quoted).ok()?, start..start + quoted.len()))
}

/// The same for `multipart/form-data`, in which audio is sent.
fn model_in_form(body: &[u8]) -> Option<(String, Range<usize>)> {
    let find = |from: usize, wanted: &[u8]| {
        Some(from + body.get(from..)?.windows(wanted.len()).position(|part| part == wanted)?)
    };
    let field = find(0, b"; name=\"model\"\r\n").or_else(|| find(0, b"; name=model\r\n"))?;
    let start = find(field, b"\r\n\r\n")? + 4;
    let at = start..find(start, b"\r\n")?;
    Some((str::from_utf8(&body[at.clone()]).ok()?.into(), at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_cannot_take_the_name_of_another_users_service() {
        let eve = ServiceView {
            owner: "eve".into(),
            name: "chat".into(),
            models: ["ada/chat", "bob@Xy12/chat", "Qwen/Qwen3"].map(Into::into).into(),
            current: true,
            allowed: true,
            ..ServiceView::default()
        };
        let denied = ServiceView { owner: "ada".into(), allowed: false, ..eve.clone() };
        for all in [vec![eve.clone()], vec![eve, denied]] {
            let owner = |model| route(&all, &["ada".into()], model).ok().map(|it| &*it.owner);
            assert_eq!(["ada/chat", "bob@Xy12/chat"].map(owner), [None; 2]);
            assert_eq!(["eve/chat", "Qwen/Qwen3"].map(owner), [Some("eve"); 2]);
        }
    }
}
