//! The thread that owns the replay, and how requests reach it. A world cannot leave its thread.

use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use gpuvine::api::ApiError;
use gpuvine::daemon::board::Board;
use gpuvine::model::time::WallTime;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::player::Player;
use super::tables::Tables;
use super::workload::Setup;
use crate::sim::world::World;
use crate::stopwatch::Stopwatch;

/// How long the thread simulates before it answers requests, and how often a playing clock moves.
const SLICE: Duration = Duration::from_millis(25);

/// How long a request waits for a change. It is then answered with the present state.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The clock stops when no request has come for so long, so that an unwatched mesh costs nothing.
const UNWATCHED_AFTER: Duration = Duration::from_secs(7);

/// The least real time between two versions of the tables while playing: that of a daemon, and so
/// much for each node. The tables of a large mesh would otherwise take all the time.
const TABLES_EVERY: Duration = Duration::from_millis(250);
const TABLES_EVERY_NODE: Duration = Duration::from_millis(1);

/// Most requests that wait for the thread.
const REQUESTS_MAX: usize = 256;

type Request = Box<dyn FnOnce(&mut State) + Send>;

/// What requests can wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Counts the changes of the tables. It also grows when the time goes back.
    pub(super) version: u64,
    /// See [`Player::is_settled`].
    pub(super) is_settled: bool,
}

/// What requests work on.
pub(super) struct State {
    pub(super) player: Player,
    progress: watch::Sender<Progress>,
    /// The state of the player for which `progress` has its version, and since when.
    shown: (Option<(u64, u64)>, Stopwatch),
    /// The tables that somebody has asked for last, and their version.
    tables: Option<(Tables, u64)>,
}

impl State {
    pub(super) fn version(&self) -> u64 {
        self.progress.borrow().version
    }

    /// The world to answer from. If it has left the state of the version, there will be a new
    /// version, even if it returns to that state.
    pub(super) fn world(&mut self) -> &World {
        self.shown.0.take_if(|shown| Some(*shown) != self.player.state());
        self.player.run().world()
    }

    /// The board and its time.
    pub(super) fn board(&mut self) -> Result<(&mut Board, WallTime), ApiError> {
        let version = self.version();
        let tables = match self.tables.take() {
            Some((tables, of)) if of == version => tables,
            earlier => Tables::of(self.world(), earlier.map(|(tables, _)| tables))?,
        };
        let (tables, _) = self.tables.insert((tables, version));
        Ok((&mut tables.board, tables.at))
    }

    /// Answers requests and simulates, until all senders are gone.
    fn serve(mut self, requests: &Receiver<Request>) {
        let (mut asked, mut ticked) = (None::<Stopwatch>, Stopwatch::start());
        loop {
            let is_watched = asked.is_some_and(|asked| asked.elapsed() < UNWATCHED_AFTER);
            let moves = is_watched && self.player.is_playing();
            let wait = match self.player.is_behind() {
                true => Duration::ZERO,
                false if moves || !self.player.is_settled() => SLICE,
                false => Duration::MAX,
            };
            let first = match requests.recv_timeout(wait) {
                Err(RecvTimeoutError::Disconnected) => return,
                first => first.ok(),
            };
            let passed = std::mem::replace(&mut ticked, Stopwatch::start()).elapsed();
            if moves {
                // A long pause, as for the start of a second run, is not made up for.
                self.player.tick(passed.min(SLICE * 10));
            }
            for request in first.into_iter().chain(requests.try_iter().take(REQUESTS_MAX)) {
                request(&mut self);
                asked = Some(Stopwatch::start());
            }
            self.player.work(SLICE);
            self.publish();
        }
    }

    fn publish(&mut self) {
        let is_settled = self.player.is_settled();
        let mut version = self.version();
        let nodes = self.player.run().world().machines.len() as u32;
        let pause = TABLES_EVERY.max(TABLES_EVERY_NODE * nodes);
        let is_due = self.shown.1.elapsed() >= pause || (is_settled && !self.player.is_playing());
        let state = self.player.state();
        if is_due && state.is_some() && state != self.shown.0 {
            self.shown = (state, Stopwatch::start());
            version += 1;
        }
        let next = Progress { version, is_settled };
        self.progress.send_if_modified(|known| std::mem::replace(known, next) != next);
    }
}

/// A handle of the thread.
#[derive(Clone)]
pub(super) struct Simulation {
    requests: SyncSender<Request>,
    progress: watch::Receiver<Progress>,
}

impl Simulation {
    pub(super) fn start(setup: Setup) -> std::io::Result<Self> {
        let (requests, received) = sync_channel(REQUESTS_MAX);
        let (sender, progress) = watch::channel(Progress::default());
        std::thread::Builder::new().name("simulation".into()).spawn(move || {
            let (player, shown) = (Player::new(setup), (None, Stopwatch::start()));
            State { player, progress: sender, shown, tables: None }.serve(&received);
        })?;
        Ok(Self { requests, progress })
    }

    /// Calls a function on the thread.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut State) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let (reply, answer) = oneshot::channel();
        let request: Request = Box::new(move |state| {
            let answer = call(state);
            // The next request of this client must not find the progress from before this one.
            state.publish();
            let _ = reply.send(answer);
        });
        let busy = || ApiError::new("no_answer", "the simulation does not answer; try again");
        self.requests.try_send(request).map_err(|_| busy())?;
        answer.await.map_err(|_| busy())?
    }

    /// Waits for a condition, but at most [`WAIT_MAX`].
    pub(super) async fn wait_for(&self, condition: impl FnMut(&Progress) -> bool) {
        let mut progress = self.progress.clone();
        let _ = timeout(WAIT_MAX, progress.wait_for(condition)).await;
    }

    /// Returns when the thread has ended, which it does only by a panic.
    pub(super) async fn ended(mut self) {
        while self.progress.changed().await.is_ok() {}
    }
}
