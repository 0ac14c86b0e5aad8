//! Offers the files of a new job to the daemon.

use bytes::Bytes;
use hyper::Method;

use super::{Attached, Client, ClientError};
use crate::model::files::FileHash;

/// Whether the daemon stores the files that are offered, or passes the requests of nodes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Copy,
    /// The daemon decides. The files have so many bytes.
    CopyIfSmall(u64),
    /// The daemon of another account, or of an earlier version, takes a copy nevertheless.
    Direct,
}

impl Client {
    /// Offers the files of a job. The daemon asks for those that it lacks over the returned stream,
    /// with the messages of [`crate::model::transfer`].
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn files(&self, manifest: FileHash) -> Result<Attached, ClientError> {
        self.offer_files(manifest, Delivery::Copy).await
    }

    /// Like [`Self::files`]. Without a copy, this client has to answer until its job has ended.
    pub(crate) async fn offer_files(
        &self,
        manifest: FileHash,
        delivery: Delivery,
    ) -> Result<Attached, ClientError> {
        let query = match delivery {
            Delivery::Copy => String::new(),
            Delivery::CopyIfSmall(bytes) => format!("?lend={bytes}"),
            Delivery::Direct => "?direct=true".into(),
        };
        self.upgrade(Method::POST, &format!("/v1/files/{manifest}{query}"), Bytes::new()).await
    }
}
