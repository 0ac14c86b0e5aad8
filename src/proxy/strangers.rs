//! Keeps clients without a key from taking all connections of a port.

use std::collections::VecDeque;
use std::net::IpAddr;

use tokio::task::AbortHandle;

use super::guard::UsedKey;

/// Most connections from one address that have not shown a key yet. The clients behind one router
/// may open many at once.
const OF_ADDRESS_MAX: usize = 512;

/// The connections that have not shown a key yet, the oldest first.
#[derive(Default)]
pub(super) struct Strangers(VecDeque<(IpAddr, UsedKey, AbortHandle)>);

impl Strangers {
    pub(super) fn add(&mut self, from: IpAddr, key: UsedKey, connection: AbortHandle) {
        self.0.push_back((from, key, connection));
    }

    /// Closes the oldest such connection of an address that has too many, or the oldest of all if
    /// the port is full. Returns whether a connection was closed.
    pub(super) fn make_room(&mut self, from: IpAddr, is_full: bool) -> bool {
        self.0.retain(|(_, key, connection)| key.lock().is_none() && !connection.is_finished());
        let mut own = self.0.iter().enumerate().filter(|(_, (address, ..))| *address == from);
        let oldest = match own.next() {
            Some((position, _)) if own.count() + 1 >= OF_ADDRESS_MAX => Some(position),
            _ => is_full.then_some(0),
        };
        let closed = oldest.and_then(|position| self.0.remove(position));
        closed.inspect(|(.., connection)| connection.abort()).is_some()
    }
}
