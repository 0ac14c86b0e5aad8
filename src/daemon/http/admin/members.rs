//! Members that are not there: lists those that were last seen long ago, and calls one lost.

use axum::body::Body;
use axum::extract::{ConnectInfo, State};
use axum::http;
use bytes::Bytes;
use serde_json::json;
use tokio::time::timeout;

use super::{invalid, parse};
use crate::api::admin::{Continued, Lost};
use crate::api::json::Json;
use crate::api::{ApiError, Code, ErrorBody, NodeStatus};
use crate::auth::Deed;
use crate::core::node::snapshot::{NodeSnapshot, Snapshot};
use crate::core::policy::Action;
use crate::daemon::http::remote::{self, Asker};
use crate::daemon::http::{Api, Peer};
use crate::daemon::inbox::{AboutServers, Request};
use crate::daemon::watch::members_api;
use crate::model::cbor;
use crate::model::id::NodeId;
use crate::model::report::{NodeState, Report};
use crate::model::shell_command::ShellCommand;
use crate::model::signed::Signed;
use crate::model::time::Duration;
use crate::spawn;

/// How long a list of members waits for the controller, and the bytes of its answer.
const LISTED_WITHIN: Duration = Duration::from_secs(1);
const ANSWER_MAX: usize = 16 << 20;

impl Api {
    /// The stored members that are not in a snapshot.
    async fn absent(&self, snapshot: &Snapshot) -> Result<Vec<Signed<Report>>, ApiError> {
        let mut reports = self.ask(|reply| Request::Servers(AboutServers::Members(reply))).await?;
        reports.retain(|report| !snapshot.nodes.contains_key(&report.signer()));
        Ok(reports)
    }

    /// The mesh with all members that this node or the controller has ever seen: an admin's laptop
    /// may never have been open together with another one.
    pub(in crate::daemon::http) async fn all_members(
        &self,
        with_expelled: bool,
    ) -> Result<Snapshot, ApiError> {
        let mut snapshot = self.ask(Request::Snapshot).await?;
        let mut reports = self.absent(&snapshot).await?;
        if let Some(node) =
            snapshot.controller.as_ref().map(Signed::signer).filter(|it| *it != snapshot.me)
        {
            let request = http::Request::get(members_api::ABSENT);
            let answer = members_api::send(&self.streams, node, request, Bytes::new(), ANSWER_MAX);
            if let Ok(Ok((_, body))) = timeout(LISTED_WITHIN, answer).await {
                let decode = move || cbor::decode::<Vec<Signed<Report>>>(&body).unwrap_or_default();
                reports.extend(spawn::blocking(decode).await.unwrap_or_default());
            }
        }
        let expelled = self.administration.policy.all_expelled();
        for report in reports.into_iter().filter(|it| it.signer() == it.value().node) {
            let state = match (expelled.contains(&report.signer()), report.value().state) {
                (true, _) if !with_expelled => continue,
                (true, _) => NodeStatus::Expelled,
                (false, NodeState::Leaving) => NodeStatus::Left,
                (false, _) => NodeStatus::Down,
            };
            let node =
                NodeSnapshot { report, state, is_linked: false, relay: None, may_run_tasks: true };
            snapshot.nodes.entry(node.report.signer()).or_insert(node);
        }
        snapshot.expected.retain(|node| !snapshot.nodes.contains_key(&node.id));
        Ok(snapshot)
    }

    async fn lost_here(&self, peer: &Peer, lost: &Lost, name: &str) -> Result<usize, ApiError> {
        let only_admins = |_| Code::NotAllowed.error("only an admin can call a server lost");
        self.check(&peer.user, Action::Drain).map_err(only_admins)?;
        let (node, was_cut_off) = (lost.node.parse().map_err(invalid)?, lost.cut_off);
        let question = |reply| Request::Servers(AboutServers::Lost { node, was_cut_off, reply });
        let jobs = self.ask(question).await?;
        let is_up = || Code::NotLost.error(format!("{name} still answers"));
        let drain = ShellCommand::new("gpuvine drain").arg(name);
        jobs.ok_or_else(|| is_up().hint(format!("to hand its jobs over: {drain}")))
    }

    async fn lost_on(&self, peer: &Peer, server: NodeId, lost: &Lost) -> Result<usize, ApiError> {
        let request = http::Request::post("/v1/lost").header(http::header::HOST, "gpuvine");
        let request = request.body(Body::from(json!(lost).to_string())).map_err(invalid)?;
        let asker = Asker::strongest(self, peer);
        let (answer, _place) = remote::send(self, peer, server, request, asker).await?;
        let body = axum::body::to_bytes(Body::new(answer.into_body()), ANSWER_MAX).await;
        let body = body.map_err(|error| Code::NoAnswer.error(error.to_string()))?;
        match parse::<ErrorBody>(&body) {
            Ok(refusal) => Err(refusal.error),
            Err(_) => Ok(parse::<Continued>(&body)?.jobs),
        }
    }
}

pub(in crate::daemon::http) async fn absent(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Result<Vec<u8>, ApiError> {
    let _place = api.admit_member(&peer, members_api::ABSENT)?;
    Ok(cbor::encode(&api.absent(&api.ask(Request::Snapshot).await?).await?))
}

/// Tells the servers that a node is lost. A request of another node is only for this one.
pub(in crate::daemon::http) async fn lost(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Continued>, ApiError> {
    let lost: Lost = parse(&body)?;
    let node: NodeId = lost.node.parse().map_err(invalid)?;
    let snapshot = api.ask(Request::Snapshot).await?;
    let name = snapshot.name(node);
    if peer.node.is_some() {
        return Ok(Json(Continued { jobs: api.lost_here(&peer, &lost, &name).await? }));
    }
    api.check(&peer.user, Action::Drain)?;
    if node == snapshot.me {
        let error = Code::BadRequest.error(format!("{name} is this node, so it is not lost"));
        return Err(error.hint("to hand its jobs over: gpuvine drain"));
    }
    let servers = snapshot.nodes.iter().filter(|(id, it)| {
        **id != node && it.state.is_alive() && it.may_run_tasks && it.report().can_stand_by()
    });
    let (mut jobs, mut refusal) = (None, None);
    for (server, _) in servers {
        let told = match *server == snapshot.me {
            true => api.lost_here(&peer, &lost, &name).await,
            false => api.lost_on(&peer, *server, &lost).await,
        };
        match told {
            Ok(more) => jobs = Some(more.saturating_add(jobs.unwrap_or(0))),
            Err(error) => refusal = Some(error),
        }
    }
    let none =
        || Code::NotLost.error(format!("no other server is up that could continue for {name}"));
    let jobs = match (jobs, refusal) {
        (None | Some(0), Some(refusal)) => return Err(refusal),
        (jobs, _) => jobs.ok_or_else(none)?,
    };
    api.record(&peer, Deed::Lost { node: name }, |_, _| false).await;
    Ok(Json(Continued { jobs }))
}
