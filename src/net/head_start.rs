//! Saves the second handshake when a peer is dialled over TCP and QUIC at once.
//!
//! If TCP connects at once, the peer is near and QUIC would save no time, so it waits. libp2p drops
//! its dial when the other succeeds. TCP also tells at once when the peer's daemon is killed.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

/// The longest round trip to a peer that is near.
const NEAR: Duration = Duration::from_millis(10);
/// How long TCP then has for its handshake, on a busy machine too.
const HANDSHAKE: Duration = Duration::from_secs(3);

/// The address of a QUIC dial, and whether TCP has connected to it.
type Dial = (SocketAddr, AtomicBool);

/// The QUIC dials that have not begun. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct HeadStart(Arc<Mutex<Vec<Weak<Dial>>>>);

impl HeadStart {
    /// Completes when a QUIC dial may begin.
    pub(super) fn wait(&self, to: SocketAddr) -> impl Future<Output = ()> + use<> {
        let (dial, mut dials) = (Arc::new((to, AtomicBool::new(false))), self.0.lock());
        dials.retain(|dial| dial.strong_count() > 0);
        dials.push(Arc::downgrade(&dial));
        async move {
            sleep(NEAR).await;
            if dial.1.load(Ordering::Relaxed) {
                sleep(HANDSHAKE).await;
            }
        }
    }

    pub(super) fn on_tcp_connected(&self, to: SocketAddr) {
        for dial in self.0.lock().iter().filter_map(Weak::upgrade).filter(|dial| dial.0 == to) {
            dial.1.store(true, Ordering::Relaxed);
        }
    }
}
