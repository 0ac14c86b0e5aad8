//! Services on the network: listings, the streams between homes and gates, and connections.
//!
//! ```text
//! client -- gpuvine connect -- its daemon ---------------- gate -- replica
//!                                  | only while none is ready | status, close
//!                                  `---------- home ----------'
//! ```
//!
//! A connection needs neither the home nor the controller while a replica is ready.

mod answering;
mod calling;
mod following;
mod inbound;
mod listing;
mod of_jobs;
mod probe;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

pub(super) use self::following::Follower;
use super::executor::launch::Launcher;
use super::executor::{Caller, ForServices};
use super::inbox::Request;
use super::streams::Streams;
use crate::core::node::Input;
use crate::core::policy::Action;
use crate::core::policy::services::ServiceUser;
use crate::core::service::{self, Catalog};
use crate::fs::permits::Permits;
use crate::model::cbor;
use crate::model::id::NodeId;
use crate::model::service::ServiceSpec;
use crate::model::service_call::{Ask, Claim, Listings};
use crate::model::stream::Frame;
use crate::model::task::TaskId;
use crate::model::time::Instant;
use crate::spawn;
use crate::wire::stream::{Ends, StreamError, split};

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Services {
    pub(super) streams: Streams,
    started: Instant,
    pub(super) catalog: watch::Sender<Catalog>,
    /// Knows the homes to which this node has no link.
    pub(super) controller: Arc<Mutex<Option<NodeId>>>,
    pub(super) own: watch::Sender<Listings>,
    /// Limit the connections from this node, and those that wait at this home.
    calls: Permits,
    waits: Permits,
    /// Each connection from this node to a replica holds a reference.
    in_use: Arc<Mutex<HashMap<TaskId, Weak<()>>>>,
    /// When the gates of a node have last not answered.
    failed_at: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

impl Services {
    pub(super) fn start(streams: Streams, mut from_executor: mpsc::Receiver<ForServices>) -> Self {
        let services = Self {
            streams,
            started: crate::clock::now(),
            catalog: watch::Sender::default(),
            controller: Arc::default(),
            own: watch::Sender::new(Listings {
                edition: (rand::random(), 0),
                ..Listings::default()
            }),
            calls: Permits::new(calling::OF_NODE_MAX),
            waits: Permits::default(),
            in_use: Arc::default(),
            failed_at: Arc::default(),
        };
        spawn::task(services.clone().spread());
        let shared = services.clone();
        spawn::task(async move {
            while let Some(work) = from_executor.recv().await {
                spawn::task(shared.clone().perform(work));
            }
        });
        services
    }

    async fn perform(self, work: ForServices) {
        match work {
            ForServices::Stream(caller, first, ends) => {
                let Ok(ask) = cbor::decode(&first) else { return };
                if let Err(error) = self.answer(&caller, ask, ends).await {
                    tracing::debug!(peer = ?caller.node, %error, "a stream of a service ended");
                }
            }
            ForServices::Wake(pass, reply) => _ = reply.send(Box::pin(self.wake(pass)).await),
            ForServices::Task(task, roles) => {
                let work =
                    async { tokio::join!(self.probe(&task), self.answer_job(task.task, &roles)) };
                let mut progress = task.progress.clone();
                // The wait also ends if the daemon has lost the supervisor. It then finds the task
                // anew.
                tokio::select! {
                    _ = Box::pin(work) => {}
                    _ = progress.wait_for(|task| task.ended.is_some()) => {}
                }
            }
        }
    }

    fn launcher(&self) -> &Launcher {
        &self.streams.executor.launcher
    }

    async fn tell_scalers(&self, input: service::Input) {
        self.launcher().inbox.tell(Request::Service(input)).await;
    }

    async fn ask(&self, node: NodeId, ask: &Ask) -> Result<Ends, StreamError> {
        if node != self.streams.me && !self.streams.links.borrow().open.contains(&node) {
            self.launcher().inbox.input(Input::RequestLink(node)).await;
        }
        let (reader, mut writer) =
            split(self.streams.open(node).await.map_err(std::io::Error::other)?);
        writer.put(&Frame::<()>::Data { output: None, offset: 0, bytes: cbor::encode(ask).into() });
        writer.send().await?;
        Ok((reader, writer))
    }

    fn me(&self) -> Caller {
        Caller {
            node: self.streams.me,
            rights: self.streams.own.rights(),
            user: self.streams.own.user(),
        }
    }

    /// The person for whom a node calls, if that person may call this service.
    fn admitted(
        &self,
        caller: &Caller,
        claim: &Claim,
        owner: &str,
        spec: &ServiceSpec,
    ) -> Option<ServiceUser> {
        let members = &self.streams.executor.members;
        let Caller { node, rights, user } = caller.clone();
        let user = match claim {
            Claim::Account(account) => ServiceUser { node, rights, user, account: account.clone() },
            Claim::Job(signed) => {
                let pass = signed.value();
                let (whose, name) = &pass.service;
                if whose != owner || *name != spec.name || !caller.may(Action::RunTasks) {
                    return None;
                }
                let (rights, user) = members.recognize(signed.signer(), &pass.proof).ok()?;
                ServiceUser { node: signed.signer(), rights, user, account: pass.account.clone() }
            }
        };
        let decisions = members.with(|membership| membership.decisions());
        user.may_call(owner, &spec.allow, &decisions.rules).then_some(user)
    }
}
