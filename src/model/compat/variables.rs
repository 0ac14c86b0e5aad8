//! The names of the variables that carry a task's options, and which of them the task sees.
//!
//! Homes of all versions pass variables on, and a job's mandate covers them. This list is complete:
//! all later options share [`LATER`].

/// The variable with the seconds that a preemptible task has to save its work.
pub const PREEMPTIBLE: &str = "GPUVINE_PREEMPTIBLE";

/// A client sets this variable to the project's path on the user's machine. The supervisor sets it
/// to the path that the task gets.
pub(crate) const PROJECT_DIR: &str = "GPUVINE_PROJECT_DIR";

pub(super) const CALLS: &str = "GPUVINE_CALLS";
pub(super) const DATA_PATHS: &str = "GPUVINE_DATA_PATHS";
pub(super) const PLAN: &str = "GPUVINE_PLAN";
pub(super) const REFRESH: &str = "GPUVINE_REFRESH";
pub(super) const RESULTS: &str = "GPUVINE_RESULTS";
pub(super) const SERVES: &str = "GPUVINE_SERVES";
pub(super) const TELL_WRITTEN: &str = "GPUVINE_TELL_WRITTEN";
pub(super) const USES_STEPS: &str = "GPUVINE_USES_STEPS";
pub(super) const VENV: &str = "GPUVINE_VENV";

/// The variable with all options that were added after 0.2, as one CBOR map in base64.
pub(super) const LATER: &str = "GPUVINE_OPTIONS";

/// A task does not get these variables from its job.
const FOR_NODE: [&str; 6] = [CALLS, LATER, PLAN, PROJECT_DIR, RESULTS, SERVES];

/// A task gets these variables from its job.
const FOR_TASK: [&str; 6] = [DATA_PATHS, PREEMPTIBLE, REFRESH, TELL_WRITTEN, USES_STEPS, VENV];

/// The keeper of a job's steps gets these variables, and its script does not.
pub(crate) const FOR_KEEPER: [&str; 1] = [USES_STEPS];

/// Whether a variable of a job is left out of the environment of its tasks.
pub(crate) fn is_for_node(name: &[u8]) -> bool {
    FOR_NODE.iter().any(|hidden| hidden.as_bytes() == name)
}

/// Whether a client leaves a variable out of a job. A node of 0.2 shows the later options of a job
/// to its task, and a job that this task submits must not inherit them.
pub(crate) fn is_never_inherited(name: &[u8]) -> bool {
    name == LATER.as_bytes()
}

/// The name as a text, if the variable carries an option.
pub(super) fn option_name(name: &[u8]) -> Option<&'static str> {
    FOR_NODE.into_iter().chain(FOR_TASK).find(|known| known.as_bytes() == name)
}
