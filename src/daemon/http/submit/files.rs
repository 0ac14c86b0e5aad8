//! The files of new jobs, which clients send before they submit them.

use axum::extract::{ConnectInfo, Path, Query, State};
use axum::response::Response;
use serde::Deserialize;

use crate::api::{ApiError, Code};
use crate::content::{self, Fetch, Store};
use crate::core::policy::Action;
use crate::daemon::http::attach::Upgrade;
use crate::daemon::http::{Api, Peer};
use crate::model::files::FileHash;
use crate::model::task::TaskSpec;
use crate::wire::stream::split;

/// Data with more bytes is not copied if its user lends it.
const COPIED_MAX: u64 = 1_000_000_000;

#[derive(Debug, Deserialize)]
pub(in crate::daemon::http) struct Offered {
    /// Set if the client can send the files later, too: their bytes.
    lend: Option<u64>,
    /// Whether it wants to do that whatever their size.
    #[serde(default)]
    direct: bool,
}

/// Asks the client for the files of a manifest that are not here, unless it borrows them.
pub(in crate::daemon::http) async fn receive(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(manifest): Path<String>,
    Query(Offered { lend, direct }): Query<Offered>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    api.check(&peer.user, Action::Submit)?;
    let manifest: FileHash = parse_hash(&manifest)?;
    let store = api.files().of_user(peer.uid()).await.map_err(|error| {
        let message = format!("cannot read which files are here: {error}");
        Code::NotStored.error(message)
    })?;
    let is_large = match lend {
        Some(bytes) => bytes > COPIED_MAX || !store.can_keep(bytes).await.unwrap_or(true),
        None => false,
    };
    let borrows = (direct || is_large)
        && may_lend(&peer)
        && !matches!(store.manifest(manifest).await, Ok(Some(_)));
    Ok(upgrade.accept(async move |stream| {
        let Some(stream) = stream else { return };
        let mut ends = split(content::stream(stream));
        let lenders = &api.streams.executor.launcher.job_files.lenders;
        if borrows {
            return lenders.keep(manifest, ends).await;
        }
        if let Err(error) = Fetch::new(store, manifest).run(&mut ends).await {
            tracing::debug!(%error, "the files of a job did not arrive");
        }
        lenders.resume(manifest);
        ends.1.close().await;
    }))
}

/// A lender does not prove that it has the files, and nodes may have them from another user of this
/// machine. The daemon's own user can read all that it stores anyway.
fn may_lend(peer: &Peer) -> bool {
    peer.uid() == Some(rustix::process::geteuid().as_raw())
}

pub(in crate::daemon::http) fn parse_hash(text: &str) -> Result<FileHash, ApiError> {
    text.parse().map_err(|error| Code::BadHash.error(format!("`{text}`: {error}")))
}

impl Api {
    fn files(&self) -> &Store {
        &self.streams.executor.launcher.job_files.store
    }

    /// Whether a `gpuvine run` on this machine lends some of the files of a job.
    pub(in crate::daemon::http) fn has_lender(&self, command: &TaskSpec) -> bool {
        let lenders = &self.streams.executor.launcher.job_files.lenders;
        let files = command.files.iter().map(|files| files.manifest);
        files.chain(command.shared_manifests()).any(|manifest| lenders.has(manifest))
    }

    /// Refuses a job if its user has not sent its files. Those of a detached job must survive a
    /// loss of power, as its record does.
    pub(in crate::daemon::http) async fn check_files(
        &self,
        command: &TaskSpec,
        peer: &Peer,
        detached: bool,
    ) -> Result<(), ApiError> {
        let files = command.files.iter().map(|files| files.manifest);
        for manifest in files.chain(command.shared_manifests()) {
            let is_here = match self.files().of_user(peer.uid()).await {
                Ok(store) if detached => store.saved(manifest).await,
                Ok(store) => matches!(store.manifest(manifest).await, Ok(Some(_))),
                Err(_) => false,
            };
            let lenders = &self.streams.executor.launcher.job_files.lenders;
            let may_be_lent = !is_here && !detached && may_lend(peer);
            let is_lent = may_be_lent && lenders.wait_for(manifest).await.is_some();
            if !is_here && !is_lent {
                let message = format!("the files {manifest} are not here");
                return Err(Code::NoFiles.error(message).hint("send them again"));
            }
        }
        Ok(())
    }
}
