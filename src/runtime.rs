//! Runs tasks: their supervisors, folders and output. Each task is watched by its own supervisor
//! process.
//!
//! A supervisor is this same program, forked from a fork server that the daemon starts with
//! [`SUPERVISOR`] as its first argument. It outlives the daemon, tracks all descendants of its
//! task, writes their output to capped files, and reports to the daemon that connects to it.
//!
//! The daemon uses [`Backend`] to run tasks and [`TaskFiles`] to read what they leave.

mod backend;
pub(crate) mod environment;
pub(crate) mod hiding;
pub(crate) mod os;
mod prepare;
mod protocol;
mod storage;
mod supervisor;

pub(crate) use self::backend::Backend;
pub(crate) use self::backend::process_backend::ProcessBackend;
pub(crate) use self::backend::recovery::Recovered;
pub(crate) use self::backend::supervisor_pool::{NewSupervisor, SupervisorPool};
pub(crate) use self::backend::task::{Event, StartError, Task, TaskControl};
pub(crate) use self::os::account::{Account, OwnId};
pub(crate) use self::os::control_groups::ControlGroups;
pub(crate) use self::os::load::{ProcessLoad, loads_below};
pub(crate) use self::os::open_files::raise as raise_open_files;
pub(crate) use self::os::owner::task_above;
pub(crate) use self::os::port::{connect_as, ports_of};
pub(crate) use self::os::processes::{
    self, ForeignProcess, descendants, is_outside_of_tasks, is_running, user_of,
};
pub(crate) use self::os::programs::{
    find_program, installed_program, is_for_this_machine, not_started, only_root_can_replace,
    running_program, shown_program,
};
pub(crate) use self::prepare::{
    CUDA_FOR_CONDA, GpuDriver, INSTALLER, UV_MIN, cdi, conda_name, find_installer,
    find_installer_of_user, installers_of_user, is_for_conda, site_packages,
};
pub use self::prepare::{PREPARE, prepare_main};
pub(crate) use self::protocol::SharedPathMount;
pub(crate) use self::protocol::Start;
pub(crate) use self::storage::archive::{Files, Kept, Limits, Notice, Outputs, Record, Removal};
pub(crate) use self::storage::beside_project::RESCUED;
pub(crate) use self::storage::caches::{InUse, UserFolder};
pub(crate) use self::storage::change_records::ChangeRecord;
pub(crate) use self::storage::changes::{Change, TaskChanges};
pub(crate) use self::storage::copies::{
    Copies, GIT, Given, NO_FILE, Placed, Project, Replaced, modified, remove_bytecode,
};
pub(crate) use self::storage::data::{DataFolder, Download};
pub(crate) use self::storage::keeping::{Keeping, Left, Owed, ResultsState};
pub(crate) use self::storage::moving::{Arriving, MOVED_RECORDS, WorkPlace};
pub(crate) use self::storage::needs::Needs;
pub(crate) use self::storage::output::Chunk;
pub(crate) use self::storage::removal::{Cause, Stored, StoredKind, Worth, may_remove};
pub(crate) use self::storage::shared_data::SharedData;
pub(crate) use self::storage::shared_paths::SharedPathFolder;
pub(crate) use self::storage::spare_copies::{Copied, FOLDER, Spare, SpareSet, spare_folder};
pub(crate) use self::storage::task_files::TaskFiles;
pub(crate) use self::storage::task_folders::{
    SHORT_PATHS, bytes as bytes_in, remove as remove_folder, remove_dead_links,
};
pub(crate) use self::storage::task_outputs::TaskOutputs;
pub(crate) use self::storage::task_state::{Ending, task_of};
pub(crate) use self::storage::task_state::{HAD_NEIGHBOUR, SAVED};
pub(crate) use self::storage::unsaved::{Reading, Unsaved};
pub(crate) use self::storage::work_folder::WorkFolder;
pub(crate) use self::storage::written::WrittenFiles;
pub(crate) use self::supervisor::hide_gpus_from_process;
pub(crate) use self::supervisor::leftovers::FROM_TEMPORARY;
pub(crate) use self::supervisor::outside::names_path;
pub use self::supervisor::supervisor_main;

/// First argument that makes this program run as the fork server for supervisors.
pub const SUPERVISOR: &str = "__supervisor";

/// First argument that makes this program serve a user inside a task. Standard input is the user's
/// stream. The next argument is the process id of the task's command, and then [`IN_CONTAINER`] if
/// that runs in a container.
pub const INSIDE: &str = "__inside";

/// See [`INSIDE`].
pub const IN_CONTAINER: &str = "container";

/// First argument that makes this program give the command of a task a terminal.
pub const TERMINAL: &str = "__terminal";

/// For fuzzing: decodes the private files of a task's folder, and returns whether they are valid.
/// Unlike recovery, it never signals the processes that they name.
#[cfg(any(test, fuzzing))]
pub(crate) fn decode_task_folder(path: &std::path::Path) -> bool {
    use self::storage::{output, task_state};

    output::written(path);
    task_state::load_about(path).is_ok() && task_state::trail(path).is_some()
}

/// First argument that makes this program the keeper of a task's steps, and the one that makes it
/// start a command on another node for `mpirun`.
pub(crate) const STEPS: &str = "__steps";
pub(crate) const REMOTE: &str = "__remote";

/// The commands of Slurm that this program can be.
pub(crate) const SLURM_COMMANDS: [&str; 10] = [
    "sacct", "sacctmgr", "salloc", "sbatch", "scancel", "scontrol", "sinfo", "squeue", "srun",
    "sshare",
];

/// The signals that tell a keeper that its job is being ended, and that the time limit is the
/// reason. `--signal` can choose neither.
pub(crate) const JOB_ENDS: rustix::process::Signal = rustix::process::Signal::VTALARM;
pub(crate) const TIME_IS_OVER: rustix::process::Signal = rustix::process::Signal::PROF;
