//! A daemon keeps running when its program is replaced, so it may lack routes and options.

use super::{Client, ClientError};
use crate::api::{Code, NodeView};
use crate::model::compat::features::Release;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Explains the error of a route that the daemon does not have.
pub(super) fn name_old_daemon(error: ClientError) -> ClientError {
    match error {
        ClientError::Api(error) if error.is(Code::NoSuchPath) => {
            let message = "the daemon runs an earlier version of gpuvine, which cannot do this";
            Code::NoSuchPath.error(message).hint("restart it: gpuvine start --restart").into()
        }
        error => error,
    }
}

impl Client {
    /// Names both versions if the daemon could not read a request, and has another one.
    pub(super) async fn name_other_version<T>(
        &self,
        answer: Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let error = match answer {
            Err(ClientError::Api(error)) if error.is(Code::BadRequest) => error,
            answer => return answer,
        };
        match self.status().await {
            Ok(status) if status.version != VERSION => {
                let versions = format!(
                    "the daemon has version {}, and this program {VERSION}",
                    status.version
                );
                let fix =
                    "use the newer one for both; `gpuvine start --restart` replaces the daemon";
                Err(error.hint(format!("{versions}: {fix}")).into())
            }
            _ => Err(error.into()),
        }
    }
}

impl NodeView {
    /// Whether this is a node of 0.1 that a new job may meet. Laptops of others do not count.
    pub(crate) fn holds_back_jobs(&self) -> bool {
        self.may_meet_jobs() && self.is_before_0_2()
    }

    /// Whether this node may run or store a new job of this machine.
    pub(crate) fn may_meet_jobs(&self) -> bool {
        let matters = self.me || self.gpus_total > 0 || self.always_on != Some(false);
        matters && !self.state.has_left()
    }

    pub(crate) fn is_before_0_2(&self) -> bool {
        Release::of(&self.version) < Release::V0_2
    }
}

impl Client {
    /// Whether all nodes that may run or store a job of this machine have at least this release.
    pub(crate) async fn has_only(&self, release: Release) -> Result<bool, ClientError> {
        Ok(self.older_than(release).await?.is_none())
    }

    /// One of those nodes that has an earlier release.
    pub(crate) async fn older_than(
        &self,
        release: Release,
    ) -> Result<Option<NodeView>, ClientError> {
        self.older_among(release, NodeView::may_meet_jobs).await
    }

    /// One of the involved nodes that has an earlier release.
    pub(crate) async fn older_among(
        &self,
        release: Release,
        is_involved: fn(&NodeView) -> bool,
    ) -> Result<Option<NodeView>, ClientError> {
        let nodes = self.until_answered(async |client| client.nodes().await).await?;
        let mut involved = nodes.into_iter().filter(is_involved);
        Ok(involved.find(|node| Release::of(&node.version) < release))
    }
}
