//! Requests about jobs between nodes, so that users can use their jobs from any of their machines.
//!
//! A node passes a request on unchanged, over a stream to the job's home. The home serves it with
//! the handlers of its own API, but only those for existing jobs and to drain the node, and only
//! for the user that the membership of the other node names. An admin may also look at the jobs of
//! all users, cancel them, and drain or upgrade the node.

use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{self, HeaderName, HeaderValue, Method, StatusCode, Uri};
use axum::response::Response;
use axum::serve::{IncomingStream, Listener};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::clients::LocalClient;
use super::hangup::Hangup;
use super::{Api, Peer, User, no_such_path};
use crate::api::{ApiError, Code, JobStatus, JobView, TASK_KEY_HEADER};
use crate::auth::Deed;
use crate::content;
use crate::core::node::Input;
use crate::daemon::executor::Caller;
use crate::daemon::inbox;
use crate::model::id::{JobId, NodeId};
use crate::model::limits::API_STREAMS_MAX;
use crate::model::report::clip;
use crate::model::time::Duration;
use crate::spawn;
use crate::wire::stream::{TaskStream, join};

/// Requests that this node passes on at once. Fewer than another node accepts from it.
const FORWARDED_MAX: usize = API_STREAMS_MAX / 2;

/// How long the other node may take to answer. It answers before the first byte of output.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// The header with which a node says that its user asks as an admin.
const AS_ADMIN: &str = "gpuvine-admin";

/// The header with which a node says for which job it asks.
pub(super) const FOR_JOB: &str = "gpuvine-job";

/// For whom a node asks another one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Asker {
    /// The user that its membership names.
    User,
    Admin,
    /// A job that it has submitted or runs. That needs no user in its membership.
    Job(JobId),
}

impl Asker {
    /// An admin if the caller is one.
    pub(super) fn strongest(api: &Api, peer: &Peer) -> Self {
        if api.check_admin(peer).is_ok() { Self::Admin } else { Self::User }
    }
}

/// Bytes of the answer to a cancellation.
const JOB_VIEW_MAX: usize = 1024 * 1024;

/// How many requests each user of this machine has open to other nodes. A forwarded port needs one
/// for each connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Forwarded(Arc<Mutex<HashMap<Option<u32>, usize>>>);

impl Forwarded {
    /// A user can have as many as there are left, so that nobody takes the places of all others.
    fn take(&self, uid: Option<u32>) -> Result<ForwardPermit, ApiError> {
        let mut users = self.0.lock();
        let left = FORWARDED_MAX.saturating_sub(users.values().sum());
        let own = users.entry(uid).or_default();
        if *own >= left {
            let message = format!("you already have {own} open requests to other nodes");
            let hint = "close some of them: each connection to a forwarded port is one";
            return Err(Code::TooManyRequests.error(message).hint(hint));
        }
        *own += 1;
        Ok(ForwardPermit(self.clone(), uid))
    }
}

/// An open request of a user. Dropped when its connection is closed.
pub(super) struct ForwardPermit(Forwarded, Option<u32>);

impl Drop for ForwardPermit {
    fn drop(&mut self) {
        let mut users = self.0.0.lock();
        if let Some(own) = users.get_mut(&self.1) {
            *own -= 1;
        }
        users.retain(|_, own| *own > 0);
    }
}

/// A stream with a request of another node.
pub(in crate::daemon) type RemoteClient = (Caller, TaskStream);

/// Accepts requests of other nodes.
pub(super) struct RemoteClients(pub(super) mpsc::Receiver<RemoteClient>);

impl Listener for RemoteClients {
    type Io = TaskStream;
    type Addr = Caller;

    async fn accept(&mut self) -> (TaskStream, Caller) {
        match self.0.recv().await {
            Some((caller, stream)) => (stream, caller),
            // The daemon is stopping.
            None => pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Caller> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Connected<IncomingStream<'_, RemoteClients>> for Peer {
    fn connect_info(stream: IncomingStream<'_, RemoteClients>) -> Self {
        let Caller { node, rights, user, .. } = stream.remote_addr();
        let user = User::Remote { name: user.clone(), is_admin: rights.admin };
        Self { user, node: Some(*node), hangup: Hangup::unknown(), client: LocalClient::default() }
    }
}

/// Whether a request of another node is made as an admin.
pub(super) fn is_as_admin(request: &Request) -> bool {
    request.headers().contains_key(AS_ADMIN) && is_for_admins(request)
}

/// Shells, ports and files of jobs are only for their owners, and so is every change of a job but
/// its cancellation.
fn is_for_admins(request: &Request) -> bool {
    let path = request.uri().path();
    // A job may have that name, so only the first part after the node counts.
    let first = path.split('/').nth(if path.starts_with("/v1/admin/") { 4 } else { 2 });
    request.method() == Method::GET
        || first == Some("upgrade")
        || ["/attach", "/cancel", "/drain", "/end", "/lost"].iter().any(|end| path.ends_with(end))
}

/// Passes a request for `/v1/nodes/{node}/jobs...` on to that node, as `/v1/jobs...`. One for
/// `/v1/admin/{node}/jobs...` is made as an admin.
pub(super) async fn forward(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
) -> Result<Response, ApiError> {
    let path = request.uri().path_and_query().map_or("", |path| path.as_str());
    let as_admin = path.starts_with("/v1/admin/");
    if as_admin {
        api.check_admin(&peer)?;
        if !is_for_admins(&request) {
            let message = "the job is not one of yours: an admin can only look at it or cancel it";
            return Err(Code::NotYours.error(message));
        }
    }
    let mut parts = path.splitn(5, '/').skip(3);
    let (Some(node), Some(rest)) = (parts.next(), parts.next()) else { return Err(no_such_path()) };
    let node: NodeId = node.parse().map_err(|_| {
        let message = format!("`{node}` is not a node id: see `gpuvine nodes --json`");
        Code::BadNode.error(message)
    })?;
    if node == api.streams.me {
        return Err(Code::BadNode.error(format!("this is the node itself: use /v1/{rest}")));
    }
    let path = format!("/v1/{rest}");
    let asker = if as_admin { Asker::Admin } else { Asker::User };
    pass_on(&api, &peer, (node, &path), request, asker).await
}

/// Sends a request to this path of a node, and joins the two connections if they are upgraded.
pub(super) async fn pass_on(
    api: &Api,
    peer: &Peer,
    (node, path): (NodeId, &str),
    mut request: Request,
    asker: Asker,
) -> Result<Response, ApiError> {
    *request.uri_mut() = path.parse::<Uri>().map_err(|_| no_such_path())?;
    let has_files = ["/edits", "/folder"].iter().any(|end| request.uri().path().ends_with(end));
    let is_cancel = ["/cancel", "/end"].iter().any(|end| request.uri().path().ends_with(end));
    let client = request.extensions_mut().remove::<OnUpgrade>();
    let (mut response, place) = send(api, peer, node, request, asker).await?;
    if asker == Asker::Admin && is_cancel && response.status().is_success() {
        return record_cancel(api, peer, response.map(Body::new)).await;
    }
    if let (StatusCode::SWITCHING_PROTOCOLS, Some(client)) = (response.status(), client) {
        let home = hyper::upgrade::on(&mut response);
        spawn::task(async move {
            // Fails if one side disconnected before the upgrade. Then the other is closed too.
            if let Ok((client, home)) = tokio::try_join!(client, home) {
                let (client, home) = (TokioIo::new(client), TokioIo::new(home));
                match has_files {
                    true => join(content::stream(client), content::stream(home)).await,
                    // Users may stop to read output for as long as they like.
                    false => join(client, home).await,
                }
            }
            drop(place);
        });
    }
    Ok(response.map(Body::new))
}

/// Records that an admin has cancelled a job of another home, and returns the answer of that.
async fn record_cancel(api: &Api, peer: &Peer, response: Response) -> Result<Response, ApiError> {
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, JOB_VIEW_MAX).await;
    let body = body.map_err(|error| Code::NoAnswer.error(error.to_string()))?;
    if let Ok(job) = serde_json::from_slice::<JobView>(&body)
        && (!job.state.is_ended() || job.state == JobStatus::Cancelled)
    {
        let deed = Deed::Cancel { job: clip(&job.id), owner: clip(&job.owner) };
        api.record(peer, deed, |_, _| false).await;
    }
    Ok(Response::from_parts(head, body.into()))
}

/// Sends a request to another node. Also returns its place, to be kept while the connection is
/// used.
pub(super) async fn send(
    api: &Api,
    peer: &Peer,
    node: NodeId,
    mut request: Request,
    asker: Asker,
) -> Result<(http::Response<Incoming>, Arc<ForwardPermit>), ApiError> {
    // Any user of this machine could have set them.
    for name in [AS_ADMIN, FOR_JOB, TASK_KEY_HEADER] {
        request.headers_mut().remove(name);
    }
    let claim = match asker {
        Asker::User => None,
        Asker::Admin => Some((AS_ADMIN, "1".to_owned())),
        Asker::Job(job) => Some((FOR_JOB, job.to_string())),
    };
    if let Some((name, value)) = claim {
        request
            .headers_mut()
            .extend(HeaderValue::try_from(value).map(|it| (HeaderName::from_static(name), it)));
    }
    let place = Arc::new(api.forwarded.take(peer.uid())?);
    let answer = async {
        // In a large mesh there may be no link yet; the stream waits for one.
        api.inbox.input(Input::RequestLink(node)).await;
        let stream = api.streams.open_api(node).await.map_err(|error| error.to_string())?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(|error| error.to_string())?;
        let kept = Arc::clone(&place);
        spawn::task(async move {
            // The request fails with the same error.
            let _ = connection.with_upgrades().await;
            drop(kept);
        });
        sender.send_request(request).await.map_err(|error| error.to_string())
    };
    let answer = timeout(ANSWER_WITHIN, answer).await;
    match answer.unwrap_or_else(|_| Err("it did not answer in time".into())) {
        Ok(response) => Ok((response, place)),
        Err(why) => {
            let name = api.ask(inbox::Request::Snapshot).await?.name(node);
            Err(Code::NoAnswer.error(format!("cannot reach {name}: {why}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Before the fix, one user could take all places.
    #[test]
    fn one_user_leaves_places_for_others() {
        let forwarded = Forwarded::default();
        let take_all = |uid| {
            std::iter::from_fn(|| forwarded.take(Some(uid)).ok()).collect::<Vec<ForwardPermit>>()
        };
        let taken = [1, 2, 3].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [64, 32, 16]);
        assert_eq!(forwarded.take(Some(1)).err().unwrap().code, "too_many_requests");
        drop(taken);
        assert!(forwarded.0.lock().is_empty());
    }
}
