//! What a node says about the results of a task, without their contents.

use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::fetch::{FetchError, found, manifest};
use super::{Appendix, PrivateFolders};
use crate::fs::lane::Lane;
use crate::model::files::{Entry, Manifest};
use crate::model::transfer::ToSource;
use crate::wire::stream::Ends;

#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) manifest: Arc<Manifest>,
    /// The first files that cannot be sent, and why.
    pub(crate) left_out: Vec<(ByteBuf, String)>,
    pub(super) appendix: Appendix,
    pub(super) private_folders: PrivateFolders,
}

impl Listing {
    /// Reads the answer to a request for results. The contents can be asked for afterwards.
    pub(crate) async fn receive(ends: &mut Ends, disk: &Lane) -> Result<Self, FetchError> {
        let (hash, left_out) = found(&mut ends.0).await?;
        let Some(hash) = hash else { return Ok(Self { left_out, ..Self::default() }) };

        ends.1.message(&ToSource::Manifest(hash)).await?;
        let (bytes, manifest) = manifest(&mut ends.0, hash, disk).await?;
        let read = move || Ok((Appendix::read(&bytes), PrivateFolders::read(&bytes)));
        let (appendix, private_folders) = disk.run(read).await?;
        Ok(Self { manifest, left_out, appendix, private_folders })
    }

    /// Whether the task has written a file with this path and content, or has replaced one.
    pub(crate) fn has_had(&self, Entry { path, kind, .. }: &Entry) -> bool {
        let written = self.manifest.find(path).and_then(|result| result.kind.content());
        kind.content().is_some_and(|content| {
            written == Some(content) || self.appendix.replaced.get(path) == Some(&content.0)
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.manifest.entries.is_empty() && self.manifest.removed.is_empty()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.private_folders.encode(&self.manifest);
        self.appendix.append_to(&mut bytes);
        bytes
    }
}
