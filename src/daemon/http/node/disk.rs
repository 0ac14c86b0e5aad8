//! Requests about what jobs have left on the disks of the nodes. They go to those nodes, not to the
//! homes of the jobs, which may be gone.

use std::io;
use std::sync::{Arc, LazyLock};

use axum::extract::{ConnectInfo, Path, State};
use axum::http;
use axum::response::Response;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::api::disk::{Clean, Cleaned, Delivered, DiskQuery, Disks, NodeDisk, OutputFollower};
use crate::api::json::Json;
use crate::api::mesh::SilentNode;
use crate::api::{ApiError, Code, DeliveryState, NodeRef};
use crate::auth::Deed;
use crate::core::policy::Action;
use crate::core::policy::files::{FileUser, user_of_files};
use crate::daemon::http::admin::{invalid, parse};
use crate::daemon::http::attach::Upgrade;
use crate::daemon::http::jobs::folder;
use crate::daemon::http::{Api, Peer, User, no_such_path};
use crate::daemon::inbox::Request;
use crate::daemon::parameters::Checked;
use crate::daemon::watch::members_api::{self, MemberError};
use crate::fs::permits::Permits;
use crate::model::backoff::Backoff;
use crate::model::folder::FolderOf;
use crate::model::id::{JobId, NodeId};
use crate::model::time::{Duration, WallTime};
use crate::runtime::task_of;
use crate::spawn;

/// How long a node may take: for a brief list, for an answer from its memory, and for reading or
/// removing folders.
const BRIEF_WITHIN: Duration = Duration::from_millis(300);
const TOLD_WITHIN: Duration = Duration::from_secs(5);
const DONE_WITHIN: Duration = Duration::from_mins(5);

/// When a confirmation is repeated, which ends after about a day, and how many may wait for that.
const REPEAT_AFTER: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));
const REPEATS: u32 = 300;
static REPEATING: LazyLock<Permits> = LazyLock::new(|| Permits::new(256));

/// Nodes that are asked at once, and the open orders of one node.
const AT_ONCE: usize = 64;
const ORDERS_MAX: usize = 64;

/// What a node asks of another one for one of its users.
#[derive(Debug, Serialize, Deserialize)]
struct Question {
    account: String,
    as_admin: bool,
    order: Order,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Order {
    List(DiskQuery),
    Clean(Clean),
    Delivered(Delivered),
    /// Whether this task is the user's.
    Owns(String),
}

impl Api {
    async fn carry_out(&self, user: FileUser, order: Order) -> io::Result<Value> {
        let launcher = Arc::clone(&self.streams.executor.launcher);
        timeout(DONE_WITHIN, launcher.files.archive_loaded()).await?;
        Ok(match order {
            Order::List(query) => {
                let lane = launcher.files.surveys.part(&user.name, 1);
                json!(lane.run(move || launcher.disk(&user, &query)).await?)
            }
            Order::Clean(clean) => json!(launcher.clean(&user, &clean).await?),
            Order::Delivered(delivered) => json!(launcher.on_delivered(&user, &delivered).await),
            Order::Owns(task) => json!(launcher.has_left(&user, task).await?),
        })
    }

    /// Gives an order of a local user to a node. An error continues a sentence after its name.
    async fn order<T: DeserializeOwned + Send + 'static>(
        &self,
        peer: &Peer,
        node: NodeId,
        order: Order,
        within: Duration,
    ) -> Result<T, String> {
        let own = self.streams.own.user();
        let account = if own.is_none() { peer.account().await } else { None }.unwrap_or_default();
        if node == self.streams.me {
            let is_admin = self.check(&peer.user, Action::EndTasks).is_ok();
            let user = FileUser { name: user_of_files(own, &account, node), is_admin };
            let done = timeout(within, self.carry_out(user, order)).await.map_err(io::Error::from);
            return done.and_then(|it| Ok(serde_json::from_value(it?)?)).map_err(|it| failed(&it));
        }
        let question = Question { account, as_admin: self.check_admin(peer).is_ok(), order };
        let request = (http::Request::post(members_api::DISK), json!(question).to_string().into());
        let answer = members_api::ask((&self.streams, &self.inbox), node, request, within).await;
        answer.map_err(|error| error.to_string())?
    }

    /// The nodes that may have files of jobs: those that are up, and the servers that are not.
    async fn nodes_with_disks(&self, only: Option<String>) -> Result<[Vec<NodeRef>; 2], ApiError> {
        let snapshot = self.ask(Request::Snapshot).await?;
        if let Some(name) = only {
            let id = self.ask(|reply| Request::Resolve { name, reply }).await??;
            return Ok([vec![NodeRef { id, name: snapshot.name(id) }], Vec::new()]);
        }
        let (mut up, mut away) = (Vec::new(), snapshot.expected.clone());
        for node in snapshot.in_join_order().into_iter().filter(|node| node.may_run_tasks) {
            let found = NodeRef { id: node.report().node, name: node.report().name.clone() };
            match node.state.is_alive() {
                true => up.push(found),
                false => away.extend((!node.report().sleeps()).then_some(found)),
            }
        }
        Ok([up, away])
    }
}

fn failed(error: &io::Error) -> String {
    format!("cannot use its disk: {error}")
}

pub(in crate::daemon::http) async fn for_member(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Result<Value, String>>, ApiError> {
    let _place = api.admit_requests(&peer, members_api::DISK, ORDERS_MAX)?;
    let (User::Remote { name, is_admin }, Some(node)) = (peer.user, peer.node) else {
        return Err(no_such_path());
    };
    let Question { account, as_admin, order } = parse(&body)?;
    let user =
        FileUser { name: user_of_files(name, &account, node), is_admin: is_admin && as_admin };
    if user.is_admin && matches!(order, Order::Clean(Clean { only_copies: true, .. })) {
        // The admin's node records the act only if the answer reaches it.
        let snapshot = api.ask(Request::Snapshot).await?;
        let deed = Deed::Clean { node: snapshot.name(snapshot.me), owners: "its users".into() };
        let by = format!("an admin on {}", snapshot.name(node));
        api.administration.record_here(by, &deed).await;
    }
    Ok(Json(api.carry_out(user, order).await.map_err(|error| failed(&error))))
}

pub(in crate::daemon::http) async fn list(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Checked(query): Checked<DiskQuery>,
) -> Result<Json<Disks>, ApiError> {
    let [mut up, away] = api.nodes_with_disks(query.node.clone()).await?;
    if query.brief {
        up.retain(|it| it.id == api.streams.me || api.streams.links.borrow().open.contains(&it.id));
    }
    let within = if query.brief { BRIEF_WITHIN } else { DONE_WITHIN };
    let (api, peer, order) = (&api, &peer, &Order::List(query));
    let ask = |node: NodeRef| async move {
        (api.order(peer, node.id, order.clone(), within).await, node)
    };
    let mut answers: Vec<(Result<NodeDisk, _>, _)> =
        stream::iter(up).map(ask).buffered(AT_ONCE).collect().await;
    answers.extend(away.into_iter().map(|it| (Err(MemberError::Unreachable.to_string()), it)));
    let mut disks = Disks::default();
    for (answer, NodeRef { id, name }) in answers {
        match answer {
            Ok(disk) => disks.nodes.push(NodeDisk { id: id.to_string(), name, ..disk }),
            Err(why) => {
                disks.silent.push(SilentNode { id: id.to_string(), name, why, age_secs: None });
            }
        }
    }
    for item in disks.nodes.iter_mut().flat_map(|node| &mut node.items) {
        let delivery = item.id.parse().ok().and_then(|job| api.deliveries.find(job));
        item.is_coming = delivery.is_some_and(|it| it.state == DeliveryState::Coming);
    }
    Ok(Json(disks))
}

pub(in crate::daemon::http) async fn clean(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Cleaned>, ApiError> {
    let clean: Clean = parse(&body)?;
    let id = api.ask(|reply| Request::Resolve { name: clean.node.clone(), reply }).await??;
    let node = api.ask(Request::Snapshot).await?.name(id);
    let done = api.order::<Option<Cleaned>>(&peer, id, Order::Clean(clean), DONE_WITHIN).await;
    let done = done.map_err(|why| Code::NoAnswer.error(format!("{node} {why}")))?;
    let not_yours = || Code::NotYours.error("only an admin can remove the files of other users");
    let done = done.ok_or_else(not_yours)?;
    if !done.of_others.is_empty() {
        let owners = crate::model::text::shorten(done.of_others.join(", "), 200);
        api.record(&peer, Deed::Clean { node, owners }, |_, _| false).await;
    }
    Ok(Json(done))
}

pub(in crate::daemon::http) async fn delivered(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<Value>, ApiError> {
    let delivered: Delivered = parse(&body)?;
    for task in delivered.ids.iter().filter_map(|id| task_of(id)) {
        api.deliveries.retry(task.job);
    }
    let [up, _] = api.nodes_with_disks(delivered.node.clone()).await?;
    let (api, peer, delivered) = (&api, &peer, &delivered);
    let tell = |node: NodeRef| async move {
        let order = Order::Delivered(delivered.clone());
        if api.order::<()>(peer, node.id, order, TOLD_WITHIN).await.is_err() {
            spawn::task(repeat(api.clone(), peer.clone(), node.id, delivered.clone()));
        }
    };
    stream::iter(up).for_each_concurrent(AT_ONCE, tell).await;
    Ok(Json(json!({})))
}

/// Repeats a confirmation that a node has missed, for example during a restart. Otherwise that node
/// would keep the results for ever.
async fn repeat(api: Api, peer: Peer, node: NodeId, delivered: Delivered) -> Option<()> {
    let _place = REPEATING.try_take()?;
    let confirmed = ends_of(&api, &delivered.ids).await?;
    for tries in 0..REPEATS {
        tokio::time::sleep(REPEAT_AFTER.wait(tries)).await;
        // A job that was requeued has new results, which the confirmation does not cover.
        if ends_of(&api, &delivered.ids).await? != confirmed {
            break;
        }
        let order = Order::Delivered(delivered.clone());
        if api.order::<()>(&peer, node, order, TOLD_WITHIN).await.is_ok() {
            break;
        }
    }
    Some(())
}

/// When the whole jobs among these ids have ended. `None` if an id may get new files, as an unended
/// job does. So does a shared path, whose id is that of no job.
async fn ends_of(api: &Api, ids: &[String]) -> Option<Vec<WallTime>> {
    let mut ends = Vec::new();
    for id in ids {
        let task = task_of(id);
        let prefix = task.map_or_else(|| id.clone(), |task| task.job.to_string());
        let found = api.ask(|reply| Request::Job { prefix, reply }).await.ok()?.ok()?;
        if task.is_none() {
            ends.push(found.job.ended?);
        }
    }
    Some(ends)
}

#[derive(Debug, Deserialize)]
pub(in crate::daemon::http) struct Element {
    element: Option<u32>,
}

/// Connects a client to the folder of an ended task of its user.
pub(in crate::daemon::http) async fn open_folder(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path((node, name)): Path<(String, String)>,
    Checked(Element { element }): Checked<Element>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let node: NodeId = node.parse().map_err(invalid)?;
    let silent = |why| Code::NoAnswer.error(format!("the node with task {name} {why}"));
    let owns =
        api.order(&peer, node, Order::Owns(name.clone()), TOLD_WITHIN).await.map_err(silent)?;
    let unknown = || {
        Code::NoFiles.error(format!(
            "the node has no files of yours under the id {name}: no job has started with them, \
             or they were removed"
        ))
    };
    let task = task_of(&name).filter(|_| owns).ok_or_else(unknown)?;
    let stream = folder::stream_to(&api, node, FolderOf { task, secret: 0, element }).await;
    folder::pass_on(&api, upgrade, stream.map_err(|why| silent(format!("is away: {why}")))?)
}

/// With PUT, names the follower of a job's output; with DELETE, says that it is done. Answers
/// whether the job has one.
pub(in crate::daemon::http) async fn follower(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(job): Path<String>,
    method: http::Method,
    body: Bytes,
) -> Result<Json<Option<OutputFollower>>, ApiError> {
    let job: JobId = job.parse().map_err(invalid)?;
    let (followers, uid) = (&api.deliveries.followers(), peer.uid());
    if method != http::Method::GET {
        let new = (method == http::Method::PUT).then(|| parse::<OutputFollower>(&body));
        followers.set(job, uid, new.transpose()?).await?;
    }
    Ok(Json(uid.and_then(|uid| followers.get(job, uid))))
}
