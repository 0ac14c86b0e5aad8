//! Requests of `gpuvine upgrade` and `gpuvine doctor`.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::versions::name_old_daemon;
use super::{Client, ClientError, Method};
use crate::api::NodeView;
use crate::api::maintenance::{Checked, ProgramView, Reach, Setup};
use crate::model::files::FileHash;

impl Client {
    /// The program of a node.
    pub(crate) async fn program(&self, node: &NodeView) -> Result<ProgramView, ClientError> {
        self.upgrade_request(node, Method::GET, "", Bytes::new()).await
    }

    /// Sends a node a part of a new program.
    pub(crate) async fn send_program(
        &self,
        node: &NodeView,
        offset: usize,
        part: Bytes,
    ) -> Result<Value, ClientError> {
        self.upgrade_request(node, Method::PUT, &format!("?offset={offset}"), part).await
    }

    /// Lets a node check that the program has arrived whole, and accepts its settings.
    pub(crate) async fn check_program(
        &self,
        node: &NodeView,
        hash: FileHash,
    ) -> Result<Checked, ClientError> {
        self.upgrade_request(node, Method::POST, &format!("/check?hash={hash}"), Bytes::new()).await
    }

    /// Lets a node restart with the program that it has checked.
    pub(crate) async fn start_program(
        &self,
        node: &NodeView,
        hash: FileHash,
    ) -> Result<Value, ClientError> {
        self.upgrade_request(node, Method::POST, &format!("/start?hash={hash}"), Bytes::new()).await
    }

    /// Lets a node delete a program that it has not started.
    pub(crate) async fn discard_program(&self, node: &NodeView) -> Result<Value, ClientError> {
        self.upgrade_request(node, Method::DELETE, "", Bytes::new()).await
    }

    async fn upgrade_request<T: DeserializeOwned>(
        &self,
        node: &NodeView,
        method: Method,
        rest: &str,
        body: Bytes,
    ) -> Result<T, ClientError> {
        let path = match node.me {
            true => format!("/v1/upgrade{rest}"),
            false => format!("/v1/admin/{}/upgrade{rest}", node.id),
        };
        self.exchange(method, &path, body).await.map_err(name_old_daemon)
    }

    pub(crate) async fn reachability(&self) -> Result<Vec<Reach>, ClientError> {
        self.get("/v1/reachability").await.map_err(name_old_daemon)
    }

    pub(crate) async fn setup(&self) -> Result<Setup, ClientError> {
        self.get("/v1/setup").await.map_err(name_old_daemon)
    }
}
