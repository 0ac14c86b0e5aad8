//! What a client tells the keeper of a job's steps.

use serde::{Deserialize, Serialize};

use super::limits::Limits;
use super::processes::Processes;

/// What the keeper of a job's steps is told.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Setup {
    /// Whether the job gets scripts in the place of a keeper.
    #[serde(skip)]
    pub(crate) uses_scripts: bool,
    /// Whether it came through one of Slurm's commands. `docs/slurm.md` lists what that changes.
    pub(crate) is_slurm: bool,
    /// Whether Slurm's options describe it, by any command. Earlier versions do not set this.
    pub(crate) is_batch: bool,
    /// Set if each node starts so many copies of the command by itself.
    pub(crate) copies: Option<Processes>,
    pub(crate) limits: Limits,
    /// The directory of the project in which it was submitted, if it starts in another one.
    pub(crate) submitted_in: Option<String>,
    /// Whether it has the folders and the environment of its user.
    pub(crate) is_in_place: bool,
    /// The signal before the time limit.
    pub(crate) warning: Option<(i32, Receivers)>,
    /// Variables of Slurm that differ from those of the node: their values, or `None` to unset
    /// them.
    pub(crate) variables: Vec<(String, Option<String>)>,
    /// The same for variables from which a keeper before 0.2 reads the layout of steps.
    pub(crate) hidden: Vec<(String, Option<String>)>,
    /// Set if the job has no script.
    pub(crate) allocation: Option<Allocation>,
}

impl Setup {
    /// Whether the job gets Slurm's variables and messages.
    pub(crate) fn follows_slurm(&self) -> bool {
        self.is_batch || self.is_slurm
    }
}

/// Which processes of a job get a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Receivers {
    All,
    Script,
    Step(u32),
    Steps,
}

/// When a job without a script ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Allocation {
    /// With the command that has submitted it.
    Held,
    /// When it is cancelled.
    Kept,
}
