//! The simulated network: its links, delays and cuts. Links deliver messages in order, like TCP.
//! The medium below can be slow, cut or lossy.
//!
//! When a link is cut, it keeps the data until the cut heals. After [`GIVE_UP`] it is reset, like
//! TCP connections with the daemon's settings.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gpuvine::core::mesh::message::Message;
use gpuvine::model::time::{Duration, Instant};
use rand::RngExt as _;
use rand::rngs::ChaCha12Rng;

use super::serving::ServiceMessage;
use super::streams::{LinkId, Packet, StreamId};

/// How long sent data may stay unacknowledged before the link is reset.
pub(crate) const GIVE_UP: Duration = Duration::from_secs(10);

/// How long a dial waits for an answer.
pub(crate) const DIAL_FOR: Duration = Duration::from_secs(5);

/// What a link carries.
#[derive(Clone, Debug)]
pub(crate) enum Cargo {
    Message(Message),
    Packet(StreamId, Packet),
    Service(ServiceMessage),
}

#[derive(Debug)]
pub(crate) struct Link {
    /// The two machines.
    pub(crate) ends: [usize; 2],
    /// Whether each end knows about the connection and has not lost it.
    pub(crate) known: [bool; 2],
    /// When the last message in each direction arrives. Later messages must not overtake it.
    last: [Instant; 2],
    /// Data that waits for a cut to heal, for each direction.
    stalled: [Vec<Cargo>; 2],
}

impl Link {
    /// The index of a machine in `ends`.
    pub(crate) fn end(&self, machine: usize) -> usize {
        usize::from(self.ends[1] == machine)
    }

    /// The machine at the other end.
    pub(crate) fn other(&self, machine: usize) -> usize {
        self.ends[1 - self.end(machine)]
    }
}

/// The last hop of gossip to a machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hop {
    #[cfg_attr(not(feature = "live"), expect(dead_code, reason = "`testnet watch` draws it"))]
    pub(crate) from: usize,
    pub(crate) to: usize,
    /// The delay of all hops up to `to`.
    pub(crate) delay: Duration,
}

/// The maximum latency of a message.
const SLOWEST: Duration = Duration::from_secs(3);

/// All links and the current faults of the medium.
#[derive(Debug)]
pub(crate) struct Network {
    rng: ChaCha12Rng,
    latency: Duration,
    /// Probability that a message between cores is lost. Duplicates and delays are as likely.
    pub(crate) lossy: f64,
    /// Probability that gossip does not reach a machine.
    pub(crate) gossip_loss: f64,
    cuts: BTreeSet<(usize, usize)>,
    /// Machines that cannot send or receive.
    pub(crate) silent: BTreeSet<usize>,
    slow: BTreeMap<(usize, usize), u32>,
    /// At most one between two machines.
    links: BTreeMap<LinkId, Link>,
    /// The links of each machine with their other ends, the oldest first.
    peers: Vec<Vec<(LinkId, usize)>>,
    pub(crate) dialling: BTreeSet<(usize, usize)>,
}

impl Network {
    pub(crate) fn new(rng: ChaCha12Rng, latency: Duration) -> Self {
        Self {
            rng,
            latency,
            lossy: 0.0,
            gossip_loss: 0.0,
            cuts: BTreeSet::new(),
            silent: BTreeSet::new(),
            slow: BTreeMap::new(),
            links: BTreeMap::new(),
            peers: Vec::new(),
            dialling: BTreeSet::new(),
        }
    }

    /// The random latency of one message.
    pub(crate) fn delay(&mut self, from: usize, to: usize) -> Duration {
        let factor = self.slow.get(&(from, to)).copied().unwrap_or(1);
        let tail = self.rng.random_range(0.0f64..1.0).powi(4) * 4.0;
        (self.latency.mul_f64(1.0 + tail) * factor).min(SLOWEST)
    }

    /// Whether data from one machine to the other is blocked.
    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.silent.contains(&from) || self.silent.contains(&to) || self.cuts.contains(&(from, to))
    }

    /// Whether data is blocked in any direction.
    pub(crate) fn is_blocked(&self, a: usize, b: usize) -> bool {
        self.is_cut(a, b) || self.is_cut(b, a)
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        if from != to {
            self.cuts.insert((from, to));
        }
    }

    pub(crate) fn slow_down(&mut self, a: usize, b: usize, factor: u32) {
        self.slow.extend([((a, b), factor), ((b, a), factor)]);
    }

    /// Ends all cuts and delays, but `silent` machines stay silent.
    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
        self.slow.clear();
    }

    /// The link between two machines, if `from` knows about it.
    pub(crate) fn link(&self, from: usize, to: usize) -> Option<LinkId> {
        let id = self.any_link(from, to)?;
        let link = &self.links[&id];
        link.known[link.end(from)].then_some(id)
    }

    /// The link between two machines, even if neither knows about it.
    pub(crate) fn any_link(&self, a: usize, b: usize) -> Option<LinkId> {
        self.peers(a).iter().find(|(_, peer)| *peer == b).map(|(id, _)| *id)
    }

    /// The links of a machine with their other ends.
    pub(crate) fn peers(&self, machine: usize) -> &[(LinkId, usize)] {
        self.peers.get(machine).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn get(&mut self, id: LinkId) -> Option<&mut Link> {
        self.links.get_mut(&id)
    }

    /// All links of a machine.
    pub(crate) fn of(&self, machine: usize) -> Vec<LinkId> {
        self.peers(machine).iter().map(|(id, _)| *id).collect()
    }

    /// All links that cannot deliver data, or only in one direction.
    pub(crate) fn blocked(&self) -> Vec<LinkId> {
        self.links.keys().copied().filter(|id| self.is_link_blocked(*id)).collect()
    }

    /// Whether a link is open and cannot deliver data, or only in one direction.
    pub(crate) fn is_link_blocked(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(|Link { ends: [a, b], .. }| self.is_blocked(*a, *b))
    }

    /// Creates a connection. Neither end knows about it yet; the last does at `open`.
    pub(crate) fn connect(&mut self, id: LinkId, ends: [usize; 2], open: Instant) {
        let stalled = [Vec::new(), Vec::new()];
        self.links.insert(id, Link { ends, known: [false; 2], last: [open; 2], stalled });
        let [a, b] = ends;
        self.peers.resize_with(self.peers.len().max(a.max(b) + 1), Vec::new);
        self.peers[a].push((id, b));
        self.peers[b].push((id, a));
    }

    /// Closes and returns a link.
    pub(crate) fn reset(&mut self, id: LinkId) -> Option<Link> {
        let link = self.links.remove(&id)?;
        for end in link.ends {
            self.peers[end].retain(|(other, _)| *other != id);
        }
        Some(link)
    }

    /// Sends data and returns its arrival times: one, or none or two because of a fault. Returns
    /// `None` if the link is closed or cut.
    pub(crate) fn send(
        &mut self,
        id: LinkId,
        from: usize,
        cargo: &Cargo,
        now: Instant,
    ) -> Option<Vec<Instant>> {
        let to = self.links.get(&id)?.other(from);
        let blocked = self.is_cut(from, to);
        let delay = self.delay(from, to);
        let fate = match cargo {
            Cargo::Message(_) if self.lossy > 0.0 => self.rng.random_range(0.0..1.0) / self.lossy,
            _ => 9.0,
        };
        let link = self.links.get_mut(&id)?;
        let direction = link.end(from);
        if blocked {
            link.stalled[direction].push(cargo.clone());
            return None;
        }
        let at = (now + delay).max(link.last[direction]);
        Some(match fate {
            fate if fate < 1.0 => Vec::new(),
            fate if fate < 2.0 => vec![at, at + delay],
            fate if fate < 3.0 => vec![at + delay * 8],
            _ => {
                link.last[direction] = at;
                vec![at]
            }
        })
    }

    /// Takes the stalled data of links that are no longer cut: link, sender, data.
    pub(crate) fn unstall(&mut self) -> Vec<(LinkId, usize, Cargo)> {
        let mut freed = Vec::new();
        let mut links = std::mem::take(&mut self.links);
        for (id, link) in &mut links {
            for (end, cargo) in link.stalled.iter_mut().enumerate() {
                let (from, to) = (link.ends[end], link.ends[1 - end]);
                if !self.is_cut(from, to) {
                    freed.extend(cargo.drain(..).map(|cargo| (*id, from, cargo)));
                }
            }
        }
        self.links = links;
        freed
    }

    /// All machines that gossip from `origin` reaches now, in their order.
    pub(crate) fn reach(&mut self, origin: usize) -> Vec<Hop> {
        let mut reached: Vec<Option<Hop>> = vec![None; self.peers.len()];
        let mut edge = VecDeque::from([(origin, Duration::ZERO)]);
        while let Some((from, so_far)) = edge.pop_front() {
            for (id, to) in self.peers(from).to_vec() {
                let is_new = to != origin && reached[to].is_none();
                if is_new && self.links[&id].known == [true; 2] && !self.is_cut(from, to) {
                    let delay = so_far + self.delay(from, to);
                    reached[to] = Some(Hop { from, to, delay });
                    edge.push_back((to, delay));
                }
            }
        }
        let (reached, loss) = (reached.into_iter().flatten(), self.gossip_loss);
        reached.filter(|_| loss == 0.0 || !self.rng.random_bool(loss)).collect()
    }
}
