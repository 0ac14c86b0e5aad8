//! The end of a transfer that needs files: asks for a manifest and for the contents that are
//! missing here.

mod changes;

use std::future::Future;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_bytes::ByteBuf;
use tokio::sync::watch;
use tokio::time::timeout;

use self::changes::receive_changes;
use super::chunks::Earlier;
use super::incoming::{Incoming, Target, WriteError};
use super::selection::Unwanted;
use super::serve::FRAMES;
use super::store::{Folders, Store};
use super::{SILENT_MAX, hash};
use crate::fs::lane::Lane;
use crate::fs::space::Space;
use crate::model::files::{FileHash, MANIFEST_MAX, Manifest, ManifestError};
use crate::model::folder::{FromFolder, ToFolder};
use crate::model::results::Wanted;
use crate::model::stream::{Frame, ProtocolError};
use crate::model::time::Duration;
use crate::model::transfer::{ToFetcher, ToSource};
use crate::wire::stream::{Ends, PIECE, Reader, StreamError};

/// How long the other end may take to read a file again that seems to be damaged.
const CHECKED_WITHIN: Duration = Duration::from_secs(10);

/// Why files did not arrive.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// The connection was lost. [`Fetch::run`] continues on another one.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The other end does not have them, or does not give them to this node.
    #[error("{0}")]
    Refused(String),
    /// A file could not be read to its end.
    #[error("{0}")]
    Unreadable(String),
    /// The content of this file does not match its hash.
    #[error("`{1}` is not as it was when the job was submitted")]
    Changed(u32, String),
    /// The manifest is not acceptable.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// There are other files than those that were asked for.
    #[error(transparent)]
    Unwanted(#[from] Unwanted),
    /// The disk does not accept them.
    #[error("cannot store the files: {0}")]
    Disk(#[from] io::Error),
}

/// Gets the files of one manifest. What has arrived is kept when the connection is lost.
#[derive(Debug)]
pub(crate) struct Fetch {
    store: Store,
    pub(crate) hash: FileHash,
    manifest: Option<(Arc<[u8]>, Arc<Manifest>)>,
    incoming: Option<Incoming<Folders>>,
    /// Bytes that have not arrived yet.
    left: watch::Sender<u64>,
    is_durable: bool,
    /// Whether somebody will wait until the files are on the disk.
    pub(crate) awaits_flush: bool,
    /// Whether to ask only for the changed parts of large files. That tells the other end about
    /// their earlier versions, so it must be their sender. On one machine it saves no time.
    pub(crate) wants_changes: bool,
    /// The free space that the transfer needs, if so many bytes of a manifest are missing.
    pub(crate) room: fn(&Manifest, u64) -> u64,
}

impl Fetch {
    pub(crate) fn new(store: Store, hash: FileHash) -> Self {
        let left = watch::Sender::default();
        Self {
            store,
            hash,
            manifest: None,
            incoming: None,
            left,
            is_durable: false,
            awaits_flush: false,
            wants_changes: false,
            room: |_, missing| missing,
        }
    }

    /// Tells the other end that the files have arrived only when they would survive a loss of
    /// power.
    pub(crate) fn durable(mut self) -> Self {
        self.is_durable = true;
        self.awaits_flush = true;
        self
    }

    /// Follows how many bytes have not arrived yet.
    pub(crate) fn left(&self) -> watch::Receiver<u64> {
        self.left.subscribe()
    }

    /// Gets what is missing from the other end of this stream, and tells it how that has ended.
    pub(crate) async fn run(&mut self, ends: &mut Ends) -> Result<(), FetchError> {
        let place = self.store.transfers.take().await;
        let mut fetched = self.fetch(ends).await;
        // Others need not wait for the flush.
        let _place = fetched.is_err().then_some(place);
        if fetched.is_ok() && self.is_durable && !self.store.saved(self.hash).await {
            fetched = Err(io::Error::other("the disk does not keep them").into());
        }
        let last = match &fetched {
            Ok(()) => ToSource::Done,
            Err(FetchError::Stream(_) | FetchError::Refused(_)) => return fetched,
            Err(FetchError::Changed(index, _)) => ToSource::Changed(*index),
            Err(error) => ToSource::Failed { why: error.to_string() },
        };
        // If it is gone, it does not need the answer.
        let _ = ends.1.message(&last).await;
        if matches!(last, ToSource::Changed(_)) {
            // Its user may send the files again at once. It first has to find out that they are
            // damaged, and then closes the stream.
            let _ = timeout(CHECKED_WITHIN, ends.0.next::<IgnoredAny>()).await;
        }
        fetched
    }

    async fn fetch(&mut self, ends: &mut Ends) -> Result<(), FetchError> {
        let (reader, writer) = ends;
        if self.manifest.is_none() {
            let _stays = self.store.removing.read().await;
            if self.store.is_complete(self.hash).await? {
                return Ok(());
            }
        }
        let (bytes, manifest) = match &self.manifest {
            Some(known) => known.clone(),
            None => {
                writer.message(&ToSource::Manifest(self.hash)).await?;
                let read = manifest(reader, self.hash, &self.store.disk).await?;
                self.manifest.insert(read).clone()
            }
        };
        if self.incoming.is_none() {
            let folders = self.store.folders.clone();
            let (manifest, room) = (Arc::clone(&manifest), self.room);
            let prepare = move || {
                let incoming = Incoming::new(folders.clone(), manifest)?;
                Space::of(&folders.root)?.check_room(room(&incoming.manifest, incoming.left))?;
                Ok(incoming)
            };
            let _stays = self.store.removing.read().await;
            let mut incoming = self.store.disk.run(prepare).await?;
            incoming.awaits_flush = self.awaits_flush || self.store.folders.can_clone;
            self.store.keep_contents(&incoming.manifest);
            self.incoming = Some(incoming);
        }
        self.fetch_contents(&manifest, ends).await?;
        self.incoming = None;
        self.store.add(self.hash, (bytes, manifest)).await;
        Ok(())
    }

    async fn fetch_contents(
        &mut self,
        manifest: &Manifest,
        ends: &mut Ends,
    ) -> Result<(), FetchError> {
        let Self { store: Store { folders, disk, .. }, incoming, left, wants_changes, .. } = self;
        let before = |index: u32| {
            let sender = folders.sender.as_ref().filter(|_| *wants_changes)?;
            sender.earlier(manifest.entries.get(index as usize)?)
        };
        while let Some(missing) = incoming
            && let Some((index, ..)) = missing.next()
        {
            left.send_replace(missing.left);
            if let Some(content) = before(index) {
                let folders = folders.clone();
                // It may have been removed.
                if let Ok(earlier) = disk.run(move || Earlier::read(folders.open(content)?)).await {
                    receive_changes(ends, Arc::new(earlier), incoming, disk, left).await?;
                    continue;
                }
            }
            if let Some((request, bytes)) = missing.request(|index| before(index).is_some()) {
                ends.1.message(&request).await?;
                receive(&mut ends.0, bytes, incoming, disk, left).await?;
            }
        }
        Ok(())
    }
}

impl Drop for Fetch {
    /// What an incomplete transfer leaves counts towards the limit of the store.
    fn drop(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            drop(incoming);
            self.store.grown.notify_one();
        }
    }
}

/// Asks the node of a task for all that is missing, and receives it.
pub(super) async fn receive_all<T: Target>(
    incoming: Incoming<T>,
    (reader, writer): &mut Ends,
    disk: &Lane,
    left: &watch::Sender<u64>,
) -> Result<(), FetchError> {
    left.send_replace(incoming.left);
    let mut incoming = Some(incoming);
    while let Some((request, bytes)) = incoming.as_ref().and_then(|it| it.request(|_| false)) {
        writer.message(&request).await?;
        let received = receive(reader, bytes, &mut incoming, disk, left).await;
        received.map_err(|error| match error {
            // It was there a moment ago: a program is writing it.
            FetchError::Refused(why) => FetchError::Unreadable(why),
            error => error,
        })?;
    }
    Ok(())
}

/// Tells the other end how such a transfer has ended, unless it knows that.
pub(super) async fn tell_end(error: Option<&FetchError>, ends: &mut Ends) {
    let last = match error {
        None => ToSource::Done,
        Some(FetchError::Stream(_) | FetchError::Refused(_) | FetchError::Unreadable(_)) => return,
        Some(FetchError::Changed(index, _)) => ToSource::Changed(*index),
        Some(error) => ToSource::Failed { why: error.to_string() },
    };
    // If it is gone, it does not need the answer.
    let _ = ends.1.message(&last).await;
}

/// Receives the contents that were asked for, which have so many bytes. `incoming` is kept if the
/// connection is lost.
async fn receive<T: Target>(
    reader: &mut Reader,
    bytes: u64,
    incoming: &mut Option<Incoming<T>>,
    disk: &Lane,
    tell: &watch::Sender<u64>,
) -> Result<(), FetchError> {
    if answer(reader).await? != bytes {
        return Err(StreamError::from(ProtocolError("files of another size")).into());
    }
    receive_part(reader, bytes, incoming, disk, tell).await
}

/// Receives so many bytes, which were announced.
async fn receive_part<T: Target>(
    reader: &mut Reader,
    mut left: u64,
    incoming: &mut Option<Incoming<T>>,
    disk: &Lane,
    tell: &watch::Sender<u64>,
) -> Result<(), FetchError> {
    // Without any bytes, contents that are empty are completed.
    let mut pieces = vec![Bytes::new()];
    loop {
        // While these are written, the next ones arrive.
        let next = async { Ok(next_pieces(reader, &mut left, tell).await) };
        let ((), (next, lost)) = tokio::try_join!(write(incoming, pieces, disk), next)?;
        if lost.is_err() || left == 0 {
            write(incoming, next, disk).await?;
            return lost;
        }
        pieces = next;
    }
}

/// Writes bytes that have arrived. After an error, `incoming` is gone.
async fn write<T: Target>(
    incoming: &mut Option<Incoming<T>>,
    pieces: Vec<Bytes>,
    disk: &Lane,
) -> Result<(), FetchError> {
    let Some(mut current) = incoming.take() else { return Ok(()) };
    let write = move || {
        let written = pieces.iter().try_for_each(|bytes| current.write(bytes));
        Ok((current, written))
    };
    let (current, written) = disk.run(write).await?;
    match written {
        Ok(()) => *incoming = Some(current),
        Err(WriteError::Io(error)) => return Err(error.into()),
        Err(WriteError::Changed(index)) => {
            return Err(FetchError::Changed(index, current.manifest.shown(index)));
        }
    }
    Ok(())
}

/// The next bytes of those that are left, and whether more can come.
async fn next_pieces(
    reader: &mut Reader,
    left: &mut u64,
    tell: &watch::Sender<u64>,
) -> (Vec<Bytes>, Result<(), FetchError>) {
    let mut pieces = Vec::new();
    while *left > 0 && pieces.len() < FRAMES {
        match data(reader, *left).await {
            Ok(bytes) => {
                // More bytes than were announced are an error when they are written.
                *left = left.saturating_sub(bytes.len() as u64);
                tell.send_modify(|all| *all = all.saturating_sub(bytes.len() as u64));
                pieces.push(bytes);
            }
            Err(lost) => return (pieces, Err(lost)),
        }
    }
    (pieces, Ok(()))
}

/// Asks the node of a task for files in its folder. Returns the hash of their manifest, `None` if
/// there are none, and the files that cannot be sent.
pub(crate) async fn ask(
    wanted: &Wanted,
    (reader, writer): &mut Ends,
) -> Result<(Option<FileHash>, Vec<(ByteBuf, String)>), FetchError> {
    writer.message(&ToFolder::Get(wanted.clone())).await?;
    found(reader).await
}

/// The answer to [`ask`].
pub(crate) async fn found(
    reader: &mut Reader,
) -> Result<(Option<FileHash>, Vec<(ByteBuf, String)>), FetchError> {
    loop {
        match in_time(reader.message()).await? {
            FromFolder::Reading(_) => {}
            FromFolder::Found { manifest, left_out } => return Ok((manifest, left_out)),
            FromFolder::Refused { why } => return Err(FetchError::Refused(why)),
            FromFolder::Listed { .. } | FromFolder::Ready | FromFolder::Written(_) => {
                return Err(StreamError::from(ProtocolError("another answer")).into());
            }
        }
    }
}

/// Receives the manifest that was asked for, as it was sent and decoded.
pub(super) async fn manifest(
    reader: &mut Reader,
    expected: FileHash,
    disk: &Lane,
) -> Result<(Arc<[u8]>, Arc<Manifest>), FetchError> {
    let len = answer(reader).await?;
    if len > MANIFEST_MAX {
        return Err(StreamError::from(ProtocolError("the manifest is too long")).into());
    }
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < len {
        bytes.extend_from_slice(&data(reader, len - bytes.len() as u64).await?);
    }
    // Other work would wait for a long one.
    let read = move || {
        Ok(match hash(&bytes) == expected {
            true => Manifest::read(&bytes).map(|read| (bytes.into(), Arc::new(read))),
            false => Err(ManifestError::Unreadable("it is another one".into())),
        })
    };
    Ok(disk.run(read).await??)
}

/// How many bytes follow.
pub(super) async fn answer(reader: &mut Reader) -> Result<u64, FetchError> {
    match in_time(reader.message()).await? {
        ToFetcher::Sending(bytes) => Ok(bytes),
        ToFetcher::Refused { why } => Err(FetchError::Refused(why)),
        _ => Err(StreamError::from(ProtocolError("another answer")).into()),
    }
}

/// The next bytes of those that are left. The other end sends them in large pieces. It has a minute
/// for each, however it divides them, so that it cannot keep its place with single bytes.
async fn data(reader: &mut Reader, left: u64) -> Result<Bytes, FetchError> {
    let piece = usize::try_from(left).map_or(PIECE, |left| left.min(PIECE));
    let receive = async {
        let first = next_data(reader).await?;
        if first.len() >= piece {
            return Ok(first);
        }
        let mut bytes = Vec::with_capacity(piece);
        bytes.extend_from_slice(&first);
        while bytes.len() < piece {
            bytes.extend_from_slice(&next_data(reader).await?);
        }
        Ok(bytes.into())
    };
    timeout(SILENT_MAX, receive).await.unwrap_or(Err(StreamError::Closed.into()))
}

pub(super) async fn next_data(reader: &mut Reader) -> Result<Bytes, FetchError> {
    match reader.next().await? {
        Frame::Data { bytes, .. } if !bytes.is_empty() => Ok(bytes),
        Frame::Control(ToFetcher::Refused { why }) => Err(FetchError::Refused(why)),
        _ => Err(StreamError::from(ProtocolError("no data")).into()),
    }
}

/// Waits for work whose result the other end waits for, too. It says nothing meanwhile, so
/// something arrives only if it is gone.
pub(crate) async fn while_wanted<T>(
    reader: &mut Reader,
    work: impl Future<Output = T>,
) -> Result<T, StreamError> {
    tokio::select! {
        biased;
        done = work => Ok(done),
        early = reader.next::<IgnoredAny>() => {
            Err(early.err().unwrap_or_else(|| ProtocolError("a message too early").into()))
        }
    }
}

/// Waits for the other end, which may be silent for a minute.
pub(crate) async fn in_time<T>(
    next: impl Future<Output = Result<T, StreamError>>,
) -> Result<T, StreamError> {
    timeout(SILENT_MAX, next).await.unwrap_or(Err(StreamError::Closed))
}
