//! The handshake on every new connection: both sides send credentials before anything else is
//! served. `daemon/mesh/admission.rs` checks them.
//!
//! This runs on the first substream of a connection, below libp2p's swarm, so the swarm never sees
//! a refused connection. The dialer sends [`ADMIT`] and its credential. The listener checks it and
//! answers with its own credential, or with the reason for a refusal. The dialer checks that and
//! confirms or refuses. This is the same on TCP and QUIC, where TLS has already proved both peer
//! ids.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures::future::poll_fn;
use futures::{AsyncReadExt as _, AsyncWriteExt as _, FutureExt as _};
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt as _, SubstreamBox};
use libp2p::core::{ConnectedPoint, Endpoint};
use libp2p::{Multiaddr, PeerId};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::address::{node_of, remote, split_peer};
use super::budget::Budgets;
use super::frames::{read_frame, write_frame};
use super::unadmitted::Unadmitted;
use super::{Command, Event, presence};
use crate::core::mesh::duplicate::{Presence, Verdict};
use crate::core::policy::Rights;
use crate::model::id::NodeId;
use crate::model::limits::{ADMIT_MAX, ADMIT_TIMEOUT, BARRED_FOR, PRESENCE_MAX};
use crate::model::signed::Signed;
use crate::model::text::printable;
use crate::wire::ADMIT;
use crate::wire::codec::{decode, encode};

/// Decides which peers are admitted. The messages are opaque to this module.
pub trait Admission: Send + Sync + 'static {
    /// The dialer's first message.
    fn hello(&self) -> Vec<u8>;

    /// Checks a dialer's message and returns the listener's reply.
    ///
    /// # Errors
    /// If the peer is not a member: the reason, for both sides.
    fn welcome(&self, peer: NodeId, word: &[u8]) -> Result<(Admitted, Vec<u8>), String>;

    /// Checks a listener's reply.
    ///
    /// # Errors
    /// If the peer is not a member: the reason, for both sides.
    fn accept(&self, peer: NodeId, word: &[u8]) -> Result<Admitted, String>;

    /// Compares this daemon with another machine that has the same identity.
    fn meet(&self, other: &Signed<Presence>) -> Verdict;

    /// Whether an admitted peer has said that it reads compressed streams.
    #[doc(hidden)]
    fn has_zstd(&self, _peer: NodeId) -> bool {
        false
    }
}

/// The rights of an admitted peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// Whether it may run tasks, and whether it may submit jobs.
    pub rights: Rights,
    /// The user who owns its jobs, if its token names one.
    pub user: Option<String>,
    /// Identifies the start of its daemon; `None` if its version does not send it.
    pub presence: Option<Signed<Presence>>,
}

/// Why a connection was not admitted.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdmitError {
    /// Another machine with the same identity is connected and responds.
    #[error("refused: another machine, at {at}, has the same identity and connected first")]
    Duplicate {
        /// The other machine's answer, passed on to this peer.
        answer: Signed<Presence>,
        /// The other machine's address.
        at: Multiaddr,
    },
    /// The peer is another program.
    #[error("refused: it does not support gpuvine's protocol")]
    Foreign,
    /// The address belongs to another member now, or in this network.
    #[error("another machine has this address")]
    OtherNode,
    /// The connection failed, or the other side sent something invalid.
    #[error("the connection closed during admission")]
    Io(#[from] io::Error),
    /// This node refused the peer.
    #[error("refused: {0}")]
    RefusedHere(String),
    /// The peer refused this node.
    #[error("refused by the other side: {0}")]
    RefusedThere(String),
    /// Another machine with the same identity was admitted during this admission.
    #[error("refused: another machine with the same identity connected at the same time")]
    SameTime,
    /// Admission took too long.
    #[error("the other side did not identify itself in time")]
    Timeout,
}

/// First byte of the listener's reply, and of the dialer's confirmation.
const WELCOME: u8 = 1;
const REFUSAL: u8 = 0;
/// A refusal, followed by the answer of another machine with the same identity.
const DUPLICATE: u8 = 2;

/// Longest reason for a refusal, in bytes.
const SENTENCE_MAX: usize = 1_024;

/// Admits connections and remembers the admitted peers.
#[derive(Clone)]
pub(super) struct Admitter {
    pub(super) admission: Arc<dyn Admission>,
    pub(super) admitted_peers: AdmittedPeers,
    pub(super) budgets: Budgets,
    pub(super) commands: mpsc::WeakSender<Command>,
    /// Refusals are sent here if there is room.
    pub(super) events: mpsc::Sender<Event>,
}

/// Peers with an admitted connection, or one that is being set up.
#[derive(Clone, Debug, Default)]
pub(super) struct AdmittedPeers(Arc<Mutex<BTreeMap<NodeId, Arc<AdmittedPeer>>>>);

/// The latest admission of a peer.
#[derive(Debug)]
pub(super) struct AdmittedPeer {
    pub(super) admitted: Admitted,
    pub(super) address: Multiaddr,
}

impl AdmittedPeer {
    /// Whether `new` is another start of a daemon with this identity.
    fn is_other(&self, new: &Admitted) -> bool {
        let instance = |of: &Admitted| Some(of.presence.as_ref()?.value().instance);
        instance(&self.admitted).zip(instance(new)).is_some_and(|(known, new)| known != new)
    }
}

impl AdmittedPeers {
    /// Adds a peer, unless another instance of it was admitted in the meantime.
    pub(super) fn insert(&self, node: NodeId, peer: AdmittedPeer) -> Result<(), AdmitError> {
        let mut peers = self.0.lock();
        if peers.get(&node).is_some_and(|known| known.is_other(&peer.admitted)) {
            return Err(AdmitError::SameTime);
        }
        peers.insert(node, Arc::new(peer));
        Ok(())
    }

    /// The latest admission of a peer.
    pub(super) fn find(&self, node: NodeId) -> Option<Arc<AdmittedPeer>> {
        self.0.lock().get(&node).cloned()
    }

    /// Forgets a peer whose last connection closed, unless it was admitted again since.
    pub(super) fn remove(&self, node: NodeId, known: &Arc<AdmittedPeer>) {
        let mut peers = self.0.lock();
        if peers.get(&node).is_some_and(|latest| Arc::ptr_eq(latest, known)) {
            peers.remove(&node);
        }
    }
}

impl Admitter {
    /// Admits or refuses a connection.
    pub(super) async fn admit(
        self,
        peer: PeerId,
        connection: Unadmitted,
        point: ConnectedPoint,
    ) -> Result<(PeerId, StreamMuxerBox), AdmitError> {
        let Unadmitted { mut muxer, widen } = connection;
        // When a hole is punched, both sides dial, and one of them acts as the listener.
        let dials = matches!(point, ConnectedPoint::Dialer { role_override: Endpoint::Dialer, .. });
        let address = remote(&point);
        let wanted = split_peer(address.clone()).0.filter(|_| point.is_dialer());
        if wanted.is_some_and(|wanted| wanted != peer) {
            // The other addresses still count. Otherwise the first connection would.
            return Err(AdmitError::OtherNode);
        }
        let result = match node_of(&peer) {
            Some(node) => {
                let exchange = self.exchange(node, dials, &address, &mut muxer);
                let result = tokio::time::timeout(ADMIT_TIMEOUT, exchange).await;
                result.unwrap_or(Err(AdmitError::Timeout)).and_then(|admitted| {
                    let address = address.clone();
                    self.admitted_peers.insert(node, AdmittedPeer { admitted, address })
                })
            }
            None => Err(AdmitError::RefusedHere("its key is not an ed25519 key".into())),
        };
        if let Err(error) = result {
            // A peer dials TCP and QUIC at once, and closes the slower one. That is no refusal.
            let is_closed = |cause: &io::Error| cause.kind() != io::ErrorKind::InvalidData;
            if !dials && matches!(&error, AdmitError::Io(cause) if is_closed(cause)) {
                tracing::debug!(%peer, %address, %error);
                return Err(error);
            }
            if self.budgets.strangers.may_log() {
                tracing::warn!(%peer, %address, %error, "a peer was not admitted");
            }
            let _ = self.events.try_send(Event::Refused {
                peer: node_of(&peer),
                address,
                by_peer: matches!(error, AdmitError::RefusedThere(_)),
                why: error.to_string(),
            });
            return Err(error);
        }
        widen();
        Ok((peer, muxer))
    }

    async fn exchange(
        &self,
        peer: NodeId,
        dials: bool,
        at: &Multiaddr,
        muxer: &mut StreamMuxerBox,
    ) -> Result<Admitted, AdmitError> {
        let mut stream = poll_fn(|cx| {
            if let Poll::Ready(Err(error)) = muxer.poll_unpin(cx) {
                return Poll::Ready(Err(error));
            }
            if dials { muxer.poll_outbound_unpin(cx) } else { muxer.poll_inbound_unpin(cx) }
        })
        .await?;
        let talk = async {
            let result = match dials {
                true => self.dial(peer, at, &mut stream).await,
                false => self.listen(peer, at, &mut stream).await,
            };
            if let Err(error) = &result {
                // The other side may be gone already.
                let _ = self.refuse(&mut stream, error).await;
            }
            result
        };
        let mut talk = pin!(talk);
        // The stream only makes progress while its connection is polled.
        let failed = async {
            loop {
                if let Err(error) = poll_fn(|cx| muxer.poll_unpin(cx)).await {
                    break error;
                }
            }
        };
        tokio::select! {
            biased;
            result = &mut talk => result,
            // The exchange may have finished because the connection closed.
            error = failed => talk.now_or_never().unwrap_or_else(|| Err(error.into())),
        }
    }

    async fn dial(
        &self,
        peer: NodeId,
        at: &Multiaddr,
        stream: &mut SubstreamBox,
    ) -> Result<Admitted, AdmitError> {
        stream.write_all(ADMIT.as_bytes()).await?;
        stream.write_all(b"\n").await?;
        write_frame(stream, &self.admission.hello()).await?;
        stream.flush().await?;
        self.read_verdict(stream).await?;
        let word = read_frame(stream, ADMIT_MAX).await?;
        let admitted = self.admission.accept(peer, &word).map_err(AdmitError::RefusedHere)?;
        self.check_barred(peer)?;
        self.check_duplicate(peer, at, &admitted).await?;
        stream.write_all(&[WELCOME]).await?;
        stream.flush().await?;
        Ok(admitted)
    }

    async fn listen(
        &self,
        peer: NodeId,
        at: &Multiaddr,
        stream: &mut SubstreamBox,
    ) -> Result<Admitted, AdmitError> {
        let mut magic = [0; ADMIT.len() + 1];
        stream.read_exact(&mut magic).await?;
        if magic[..ADMIT.len()] != *ADMIT.as_bytes() {
            return Err(AdmitError::Foreign);
        }
        let word = read_frame(stream, ADMIT_MAX).await?;
        let (admitted, welcome) =
            self.admission.welcome(peer, &word).map_err(AdmitError::RefusedHere)?;
        self.check_barred(peer)?;
        self.check_duplicate(peer, at, &admitted).await?;
        stream.write_all(&[WELCOME]).await?;
        write_frame(stream, &welcome).await?;
        stream.flush().await?;
        self.read_verdict(stream).await?;
        Ok(admitted)
    }

    fn check_barred(&self, peer: NodeId) -> Result<(), AdmitError> {
        let Some(limit) = self.budgets.of(peer).barred() else { return Ok(()) };
        Err(AdmitError::RefusedHere(format!("it {limit} for {} s", BARRED_FOR.as_secs())))
    }

    /// Checks that no other machine with the peer's identity is connected. An old connection that
    /// does not respond belongs to a daemon that was restarted; it is closed.
    async fn check_duplicate(
        &self,
        peer: NodeId,
        at: &Multiaddr,
        admitted: &Admitted,
    ) -> Result<(), AdmitError> {
        let Some(presence) = &admitted.presence else { return Ok(()) };
        let other = || self.admitted_peers.find(peer).filter(|known| known.is_other(admitted));
        while let Some(known) = other() {
            if let Some(answer) = presence::ask(&self.commands, peer, presence, at).await {
                return Err(AdmitError::Duplicate { answer, at: known.address.clone() });
            }
            if other().is_none() {
                // The new instance was admitted in the meantime, on another connection.
                return Ok(());
            }
            let (done, hung_up) = oneshot::channel();
            let commands = self.commands.upgrade().ok_or(AdmitError::Timeout)?;
            // If the network has stopped, the next line fails.
            let _ = commands.send(Command::Disconnect(peer, Some(done))).await;
            hung_up.await.map_err(|_| AdmitError::Timeout)?;
            // The connection may still be closing, or may never have been established.
            self.admitted_peers.remove(peer, &known);
        }
        Ok(())
    }

    /// Sends the other side the reason if this node refuses it.
    async fn refuse(&self, stream: &mut SubstreamBox, why: &AdmitError) -> io::Result<()> {
        let (kind, sentence) = match why {
            AdmitError::RefusedHere(sentence) => (REFUSAL, sentence.clone()),
            AdmitError::Duplicate { at, .. } => (DUPLICATE, at.to_string()),
            _ => return Ok(()),
        };
        let cut = sentence.floor_char_boundary(SENTENCE_MAX);
        stream.write_all(&[kind]).await?;
        write_frame(stream, &sentence.as_bytes()[..cut]).await?;
        if let AdmitError::Duplicate { answer, .. } = why {
            write_frame(stream, &encode(answer)).await?;
        }
        stream.flush().await?;
        // Wait until the other side has read the reason and closes the stream.
        let _ = stream.read_exact(&mut [0]).await;
        Ok(())
    }

    /// Reads whether the other side admits this node, and if not, why.
    async fn read_verdict(&self, stream: &mut SubstreamBox) -> Result<(), AdmitError> {
        let mut kind = [0];
        stream.read_exact(&mut kind).await?;
        if kind == [WELCOME] {
            return Ok(());
        }
        let sentence = read_frame(stream, SENTENCE_MAX).await?;
        let mut sentence = printable(&String::from_utf8_lossy(&sentence));
        if kind == [DUPLICATE] {
            let other = read_frame(stream, PRESENCE_MAX).await?;
            let other = decode(&other).map_err(io::Error::other)?;
            presence::on_statement(&*self.admission, &self.events, &other, &sentence);
            sentence = format!("another machine, at {sentence}, has this node's identity");
        }
        Err(AdmitError::RefusedThere(sentence))
    }
}

/// For fuzzing: one side of a handshake on a stream, without a swarm and without other peers.
#[cfg(any(test, fuzzing))]
pub(crate) async fn is_admitted_on(
    mut stream: SubstreamBox,
    admission: Arc<dyn Admission>,
    peer: NodeId,
    dials: bool,
) -> bool {
    let (events, commands) = (mpsc::channel(1).0, mpsc::channel(1).0.downgrade());
    let (admitted_peers, budgets) = (AdmittedPeers::default(), Budgets::new(events.downgrade()));
    let admitter = Admitter { admission, admitted_peers, budgets, commands, events };
    let at = Multiaddr::empty();
    match dials {
        true => admitter.dial(peer, &at, &mut stream).await.is_ok(),
        false => admitter.listen(peer, &at, &mut stream).await.is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::mesh::duplicate::Instance;
    use crate::model::signed::Key;

    /// What a start of a daemon is admitted with.
    fn admitted(instance: u64) -> AdmittedPeer {
        let presence = Presence { instance: Instance(instance), age_ms: 0, met: None };
        let presence = Some(Key::from_seed(&[1; 32]).sign(presence));
        let admitted = Admitted { rights: Rights::ALL, user: None, presence };
        AdmittedPeer { admitted, address: Multiaddr::empty() }
    }

    /// Before the fix, a peer that reconnected before its old connection timed out got no messages.
    #[test]
    fn the_end_of_an_old_connection_does_not_undo_a_new_one() {
        let peers = AdmittedPeers::default();
        let peer = NodeId([1; 32]);
        peers.insert(peer, admitted(1)).unwrap();
        let old = peers.find(peer).unwrap();
        peers.insert(peer, admitted(1)).unwrap();
        peers.remove(peer, &old);
        peers.remove(peer, &peers.find(peer).unwrap());
        assert!(peers.find(peer).is_none());
    }

    /// Before the fix, the log said that the peer did not identify itself in time.
    #[test]
    fn two_machines_with_one_identity_that_connect_at_once_get_the_real_reason() {
        let peers = AdmittedPeers::default();
        let peer = NodeId([1; 32]);
        peers.insert(peer, admitted(1)).unwrap();
        let second = peers.insert(peer, admitted(2)).unwrap_err();
        assert!(second.to_string().contains("same identity"), "{second}");
    }
}
