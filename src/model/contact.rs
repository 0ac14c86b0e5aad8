//! How long a task continues without its home, so that the home knows when the task has stopped.
//!
//! This is a lease as in Gray and Cheriton (1989). Before the task starts, and then again and
//! again, the executor asks whether the job still belongs to the home, and the home answers only if
//! a majority of the holders of the job's record agree. The executor counts from its question and
//! the home from its answer, which is later. So no message is too slow, and clocks only have to run
//! at about the same rate.

use serde::{Deserialize, Serialize};

use super::time::Duration;

/// Seconds without an answer after which the task is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ContactLimit(pub u64);

impl ContactLimit {
    /// Longer than the restart of a switch or a daemon, and than the change to another home.
    pub const DEFAULT: Self = Self(5 * 60);
    /// Below this, a busy disk could end tasks.
    pub const MIN: Self = Self(10);
    /// The longest.
    pub const MAX: Self = Self(24 * 3600);
    /// For tasks that need their home only before they start.
    pub const OF_OFFER: Self = Self(60);

    /// After this time without an answer, the task gets SIGTERM.
    pub const fn time(self) -> Duration {
        // The limit comes from another node, and the multiples below must not overflow.
        Duration::from_secs(if self.0 < Self::MAX.0 { self.0 } else { Self::MAX.0 })
    }

    /// How long a node keeps GPUs for a task that its home has not allowed to start yet.
    #[doc(hidden)]
    pub fn starts_within(self) -> Duration {
        self.min(Self::DEFAULT).time()
    }

    /// How often the executor asks.
    pub fn ask_every(self) -> Duration {
        self.time() / 5
    }

    /// After this time, all processes of the task get SIGKILL.
    pub fn killed_after(self) -> Duration {
        self.time() * 5 / 4
    }

    /// After this time, the home can rely on that.
    pub fn gone_after(self) -> Duration {
        self.time() * 3 / 2
    }
}
