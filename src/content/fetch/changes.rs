//! Receives a large file of which an earlier version is here.

use std::sync::Arc;

use tokio::sync::watch;

use super::{FetchError, in_time, receive_part, write};
use crate::content::chunks::{CHUNK_MIN, Earlier};
use crate::content::incoming::Incoming;
use crate::content::store::Folders;
use crate::fs::lane::Lane;
use crate::model::stream::ProtocolError;
use crate::model::transfer::{ToFetcher, ToSource};
use crate::wire::stream::{Ends, StreamError};

/// Gets the next missing content, without what it has in common with an earlier version.
pub(super) async fn receive_changes(
    (reader, writer): &mut Ends,
    earlier: Arc<Earlier>,
    incoming: &mut Option<Incoming<Folders>>,
    disk: &Lane,
    tell: &watch::Sender<u64>,
) -> Result<(), FetchError> {
    let Some((index, skip, mut left)) = incoming.as_ref().and_then(Incoming::next) else {
        return Ok(());
    };
    let known = earlier.chunks.keys().copied().collect();
    writer.message(&ToSource::Contents { entries: vec![(index, 1)], skip, known }).await?;
    while left > 0 {
        // With small parts, the other end could keep its place for ever.
        let sizes = left.min(CHUNK_MIN as u64)..=left;
        let wrong = || StreamError::from(ProtocolError("a wrong part of a file"));
        left -= match in_time(reader.message()).await? {
            ToFetcher::Sending(len) if sizes.contains(&len) => {
                receive_part(reader, len, incoming, disk, tell).await?;
                len
            }
            ToFetcher::Known(name) => {
                let chunk = earlier.chunks.get(&name).filter(|it| sizes.contains(&(it.1 as u64)));
                let (&(offset, len), earlier) = (chunk.ok_or_else(wrong)?, Arc::clone(&earlier));
                let bytes = disk.run(move || earlier.bytes(offset, len)).await?;
                write(incoming, vec![bytes.into()], disk).await?;
                tell.send_modify(|left| *left = left.saturating_sub(len as u64));
                len as u64
            }
            ToFetcher::Refused { why } => return Err(FetchError::Refused(why)),
            _ => return Err(wrong().into()),
        };
    }
    Ok(())
}
