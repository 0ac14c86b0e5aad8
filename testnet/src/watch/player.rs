//! The clock of a replay: play, pause, jump, and clicks.
//!
//! A replay is a seed and a list of clicks. The picture of an earlier moment comes from the
//! recording at once. The tables of the page and a click need the world itself, so a second run
//! starts from the seed and catches up. The first run is kept until the clock passes it again.

use std::time::Duration;

use gpuvine::api::ApiError;
use serde::{Deserialize, Serialize};

use super::recording::{Claim, Micros, NodePicture, Recording, Spread};
use super::run::{Action, Click, Run};
use super::workload::{Setup, USERS};
use crate::stopwatch::Stopwatch;

/// The length of a replay. It limits the memory of the recording.
const LENGTH: Micros = 30 * 60 * 1_000_000;

/// Most virtual seconds per real second.
const SPEED_MAX: f64 = 100.0;

/// Most clicks in a replay.
const CLICKS_MAX: usize = 500;

/// A second run starts when the clock has not gone back for this long. It would otherwise start
/// again for each move of the slider.
const REWIND_AFTER: Duration = Duration::from_millis(300);

/// A change of the clock. What is missing stays as it is.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Control {
    playing: Option<bool>,
    /// Virtual seconds per real second; negative for backwards.
    speed: Option<f64>,
    at: Option<Micros>,
}

/// The keys of the large parts of a [`Frame`] that a client has already.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct FrameQuery {
    links: String,
    spread: String,
    /// Whether to answer only when the world is at the time of the clock.
    pub(super) settled: bool,
}

/// The clock, and the mesh at its time.
#[derive(Debug, Serialize)]
pub(super) struct Frame {
    seed: u64,
    users: Vec<&'static str>,
    /// The nodes in the order of their ids, by which they choose their links.
    ring: Vec<usize>,
    playing: bool,
    speed: f64,
    /// The time of the clock.
    wanted: Micros,
    /// The time of the picture. It is earlier while the simulation catches up.
    at: Micros,
    /// The time of the tables.
    simulated: Micros,
    /// Up to which time there are pictures.
    recorded: Micros,
    length: Micros,
    /// All clicks, also those after `at`.
    clicks: Vec<Click>,
    /// Why the simulation has stopped, if it has.
    problem: Option<String>,
    nodes: Vec<NodePicture>,
    claims: Vec<Claim>,
    links_key: String,
    /// `None` if the client has them.
    links: Option<Vec<[usize; 2]>>,
    spread_key: String,
    /// `None` if the client has it, or if there is none.
    spread: Option<Spread>,
}

/// A run that has been further than the clock.
struct Ahead {
    run: Run,
    /// Up to when its recording is true. A click in its past changes what comes after.
    until: Micros,
}

pub(super) struct Player {
    setup: Setup,
    ring: Vec<usize>,
    clicks: Vec<Click>,
    /// Counts all clicks, also dropped ones, so that the keys of different futures differ.
    branch: u64,
    run: Run,
    ahead: Option<Ahead>,
    wanted: Micros,
    is_playing: bool,
    speed: f64,
    went_back: Stopwatch,
}

impl Player {
    /// A replay that plays from its start.
    pub(super) fn new(setup: Setup) -> Self {
        let run = Run::new(setup);
        Self {
            setup,
            ring: run.ring(),
            clicks: Vec::new(),
            branch: 0,
            run,
            ahead: None,
            wanted: 0,
            is_playing: true,
            speed: 1.0,
            went_back: Stopwatch::start(),
        }
    }

    /// The run that is at the time of the clock, or on its way there.
    pub(super) fn run(&self) -> &Run {
        &self.run
    }

    pub(super) fn is_playing(&self) -> bool {
        self.is_playing
    }

    /// Whether [`Self::work`] has something to do at once.
    pub(super) fn is_behind(&self) -> bool {
        self.run.done() < self.wanted && self.run.problem().is_none()
    }

    /// Whether the world is at the time of the clock, or cannot get there.
    pub(super) fn is_settled(&self) -> bool {
        !self.is_behind() && self.run.done() <= self.wanted
    }

    /// Names the state of the world, unless a second run is still on its way to the picture.
    pub(super) fn state(&self) -> Option<(u64, Micros)> {
        (self.run.done() == self.at()).then(|| (self.branch, self.run.done()))
    }

    fn recorded(&self) -> Micros {
        self.run.done().max(self.ahead.as_ref().map_or(0, |ahead| ahead.until))
    }

    fn at(&self) -> Micros {
        self.wanted.min(self.recorded())
    }

    fn recording(&self) -> &Recording {
        let ahead = self.ahead.as_ref().filter(|_| self.run.done() < self.at());
        ahead.map_or(&self.run, |ahead| &ahead.run).recording()
    }

    pub(super) fn control(&mut self, control: &Control) -> Result<(), ApiError> {
        if let Some(speed) = control.speed.filter(|it| *it == 0.0 || it.abs() > SPEED_MAX) {
            let advice = format!("use a number from -{SPEED_MAX} to {SPEED_MAX}, except 0");
            return Err(invalid(format!("speed {speed} is not possible; {advice}")));
        }
        if let Some(at) = control.at.filter(|at| *at > LENGTH) {
            return Err(invalid(format!("time {at} is after the end; use at most {LENGTH} µs")));
        }
        let paused_at = (control.playing == Some(false)).then(|| self.at());
        if let Some(at) = control.at.or(paused_at) {
            self.seek(at);
        }
        self.speed = control.speed.unwrap_or(self.speed);
        self.is_playing = control.playing.unwrap_or(self.is_playing);
        Ok(())
    }

    fn seek(&mut self, to: Micros) {
        if to < self.wanted {
            self.went_back = Stopwatch::start();
        }
        self.wanted = to;
    }

    /// Adds a click just after the time of the clock, and drops the later ones.
    pub(super) fn click(&mut self, action: Action) -> Result<(), ApiError> {
        action.validate(self.ring.len()).map_err(invalid)?;
        let earlier = self.clicks.partition_point(|click| click.at <= self.wanted);
        if earlier >= CLICKS_MAX || self.wanted >= LENGTH {
            let message = format!("a replay ends after {CLICKS_MAX} clicks or 30 minutes; go back");
            return Err(invalid(message));
        }
        if self.run.done() > self.wanted {
            self.rewind();
        }
        if let Some(ahead) = &mut self.ahead {
            ahead.until = ahead.until.min(self.wanted);
        }
        self.wanted += 1;
        self.branch += 1;
        self.clicks.truncate(earlier);
        self.clicks.push(Click { at: self.wanted, action });
        Ok(())
    }

    /// Moves a playing clock by some real time. It waits for a simulation that is slower.
    pub(super) fn tick(&mut self, real: Duration) {
        if !self.is_playing {
            return;
        }
        let step = real.mul_f64(self.speed.abs()).as_micros() as u64;
        let (to, end) = match self.speed > 0.0 {
            true => (self.wanted.max(self.at() + step).min(LENGTH), LENGTH),
            false => (self.at().saturating_sub(step), 0),
        };
        self.seek(to);
        self.is_playing = self.at() != end;
    }

    /// Brings the world closer to the time of the clock, for at most about `budget` of real time.
    pub(super) fn work(&mut self, budget: Duration) {
        let is_due = |it: &mut Ahead| it.until == it.run.done() && it.until <= self.wanted;
        if let Some(ahead) = self.ahead.take_if(is_due) {
            self.run = ahead.run;
        }
        if self.run.done() > self.wanted {
            if self.went_back.elapsed() < REWIND_AFTER {
                return;
            }
            self.rewind();
        }
        self.run.advance(self.wanted, &self.clicks, budget);
        self.ahead.take_if(|ahead| ahead.until <= self.run.done());
    }

    fn rewind(&mut self) {
        let run = std::mem::replace(&mut self.run, Run::new(self.setup));
        if self.ahead.as_ref().is_none_or(|ahead| ahead.until < run.done()) {
            self.ahead = Some(Ahead { until: run.done(), run });
        }
    }

    pub(super) fn frame(&self, known: &FrameQuery) -> Frame {
        let (at, recording) = (self.at(), self.recording());
        let spread = recording.spread(at);
        let links_key = format!("{}.{}", self.branch, recording.link_changes(at));
        let spread_key = spread.map(|it| format!("{}.{}", self.branch, it.at)).unwrap_or_default();
        Frame {
            seed: self.setup.seed,
            users: USERS.iter().map(|(user, _)| *user).collect(),
            ring: self.ring.clone(),
            playing: self.is_playing,
            speed: self.speed,
            wanted: self.wanted,
            at,
            simulated: self.run.done(),
            recorded: self.recorded(),
            length: LENGTH,
            clicks: self.clicks.clone(),
            problem: self.run.problem(),
            nodes: recording.nodes(at),
            claims: recording.claims(at),
            links: (known.links != links_key).then(|| recording.links(at)),
            links_key,
            spread: spread.filter(|_| known.spread != spread_key).cloned(),
            spread_key,
        }
    }
}

/// The error for a request that cannot be followed.
pub(super) fn invalid(message: String) -> ApiError {
    ApiError::new("bad_request", message)
}
