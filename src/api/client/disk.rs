//! Requests about what jobs have left on their nodes.

use bytes::Bytes;
use hyper::Method;
use serde_json::Value;

use super::{Attached, Client, ClientError, escape, lost};
use crate::api::disk::{Clean, Cleaned, Delivered, DiskItem, DiskQuery, Disks, OutputFollower};
use crate::api::{JobView, NodeStatus, NodeView};
use crate::model::time::Duration;

/// How long a machine that has just woken up may take to find a node.
pub(crate) const FOUND_WITHIN: Duration = Duration::from_secs(10);

impl Client {
    pub(crate) async fn disks(&self, query: &DiskQuery) -> Result<Disks, ClientError> {
        self.query("/v1/disk", query).await
    }

    /// What a node, or each node, keeps of a job or a shared path, with the id of that node. Nodes
    /// that do not answer are left out.
    pub(crate) async fn items_of(&self, id: &str, node: Option<&str>) -> Vec<(String, DiskItem)> {
        let (job, node) = (Some(id.to_owned()), node.map(str::to_owned));
        let disks = self.disks(&DiskQuery { node, job, ..DiskQuery::default() }).await;
        let nodes = disks.unwrap_or_default().nodes.into_iter();
        nodes.flat_map(|node| std::iter::repeat(node.id).zip(node.items)).collect()
    }

    pub(crate) async fn clean(&self, clean: &Clean) -> Result<Cleaned, ClientError> {
        let body = serde_json::to_vec(clean).map_err(lost)?;
        self.exchange(Method::POST, "/v1/disk/clean", body.into()).await
    }

    /// Tells nodes what their user has got. The daemon repeats that if a node does not answer.
    pub(crate) async fn confirm(&self, delivered: &Delivered) {
        let body = serde_json::to_vec(delivered).unwrap_or_default();
        let _: Result<Value, _> =
            self.exchange(Method::POST, "/v1/disk/delivered", body.into()).await;
    }

    /// The same for the results or the `output` of a whole job, if it has ended.
    pub(crate) async fn confirm_job(&self, job: &JobView, output: bool) {
        if let Some(delivered) = Delivered::of(job) {
            self.confirm(&Delivered { output, ..delivered }).await;
        }
    }

    /// Like [`Self::folder`] for an ended task, without the home of its job.
    pub(crate) async fn kept_folder(
        &self,
        node: &str,
        task: &str,
        element: Option<u32>,
    ) -> Result<Attached, ClientError> {
        let element = element.map(|index| format!("?element={index}")).unwrap_or_default();
        let path = format!("/v1/disk/{}/{}/folder{element}", escape(node), escape(task));
        self.upgrade(Method::POST, &path, Bytes::new()).await
    }

    /// Says who writes the output of a job to files, or with `None` that this is done. If it fails,
    /// the daemon does not replace a follower that is gone.
    pub(crate) async fn set_follower(&self, job: &str, follower: Option<&OutputFollower>) {
        let method = if follower.is_some() { Method::PUT } else { Method::DELETE };
        let body = Bytes::from(serde_json::to_vec(&follower).unwrap_or_default());
        let path = format!("/v1/jobs/{}/follower", escape(job));
        let send = async |it: &Self| it.exchange(method.clone(), &path, body.clone()).await;
        let _: Result<Value, _> = self.until_answered(send).await;
    }

    /// Who writes the files with the output of a job, until they are complete.
    pub(crate) async fn follower(&self, job: &str) -> Option<OutputFollower> {
        self.get(&format!("/v1/jobs/{}/follower", escape(job))).await.unwrap_or_default()
    }

    /// Whether a job has run on a node that is not up, as far as the daemon can say.
    pub(crate) async fn is_node_away(&self, job: &JobView) -> bool {
        let Some(node) = &job.node else { return false };
        matches!(self.presence(node).await, Ok(Some(Presence::Away)))
    }

    /// The same for any of the nodes that have results of a job.
    pub(crate) async fn is_any_node_away(&self, job: &JobView) -> bool {
        let Some(gang) = &job.gang else { return self.is_node_away(job).await };
        let nodes = self.nodes().await.unwrap_or_default();
        let mut away = nodes.iter().filter(|node| node.state.presence() == Presence::Away);
        away.any(|node| gang.tasks.iter().any(|task| task.node_name == node.name))
    }

    /// `None` if the daemon has not heard of the node with this id.
    pub(crate) async fn presence(&self, node: &str) -> Result<Option<Presence>, ClientError> {
        let member = self.member(|member| member.id == node).await?;
        Ok(member.map(|member| member.state.presence()))
    }

    /// Finds a member of the mesh. The controller is asked only about nodes that are not up.
    pub(crate) async fn member(
        &self,
        is_meant: impl Fn(&NodeView) -> bool,
    ) -> Result<Option<NodeView>, ClientError> {
        match self.nodes().await?.into_iter().find(|node| node.state.is_alive() && is_meant(node)) {
            None => Ok(self.members().await?.into_iter().find(is_meant)),
            up => Ok(up),
        }
    }

    /// Whether a node that may have output of an array is off.
    pub(crate) async fn is_a_server_away(&self) -> bool {
        let nodes = self.nodes().await.unwrap_or_default();
        nodes
            .iter()
            .any(|node| node.always_on == Some(true) && node.state.presence() == Presence::Away)
    }
}

/// Whether the files on a node can be had at present, later, or never again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Up,
    Away,
    Gone,
}

impl NodeStatus {
    pub(crate) fn presence(self) -> Presence {
        match self {
            Self::Expelled => Presence::Gone,
            _ if self.is_alive() => Presence::Up,
            _ => Presence::Away,
        }
    }
}
