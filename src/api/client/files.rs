//! Offers the files of a new job to the daemon.

use bytes::Bytes;
use hyper::Method;

use super::{Attached, Client, ClientError};
use crate::model::files::FileHash;

impl Client {
    /// Offers the files of a job. The daemon asks for those that it lacks over the returned stream,
    /// with the messages of [`crate::model::transfer`].
    ///
    /// # Errors
    /// See [`Client::status`].
    pub async fn files(&self, manifest: FileHash) -> Result<Attached, ClientError> {
        self.upgrade(Method::POST, &format!("/v1/files/{manifest}"), Bytes::new()).await
    }

    /// Like [`Self::files`], if this client can send so many bytes until its job has ended.
    pub(crate) async fn lend(&self, data: FileHash, bytes: u64) -> Result<Attached, ClientError> {
        self.upgrade(Method::POST, &format!("/v1/files/{data}?lend={bytes}"), Bytes::new()).await
    }
}
