//! One typed description of a job, whichever source or front end it comes from.

mod buckets;
mod conflicts;
pub(crate) mod groups;
mod merge;
pub(crate) mod notify;
pub(crate) mod output;
pub(crate) mod processes;
mod request;
pub(crate) mod steps;
pub(crate) mod time_limit;
mod versions;

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use bytesize::ByteSize;
use serde_bytes::ByteBuf;

pub(crate) use self::buckets::check_destination;
pub(crate) use self::merge::{Merge, merge_fields};
use self::notify::NotifyOptions;
use self::output::OutputOptions;
use self::processes::Shares;
use self::time_limit::{TimeOption, restart_on, warning};
use super::history::Submission;
use super::when;
use crate::api::{ExpectedEnd, SubmitAfter};
use crate::model::array::Array;
use crate::model::command_line::Details;
use crate::model::contact::ContactLimit;
use crate::model::data::without_keys;
use crate::model::filter::{Capability, Filter};
use crate::model::gang::NODES_MAX;
use crate::model::gpu_spec::GpuSpec;
use crate::model::memory_size;
use crate::model::request::PRIORITY_MAX;
use crate::model::shell_command::ShellCommand;
use crate::model::sweep::Each;
use crate::model::task::Warning;
use crate::model::time::WallTime;
use crate::slurm::processes::Processes;
use crate::slurm::setup::Setup;

pub(crate) const PRIORITIES: RangeInclusive<i64> = -(PRIORITY_MAX as i64)..=PRIORITY_MAX as i64;

/// A job whose sources are merged, and whose script is in its command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Job {
    pub(crate) options: JobOptions,
    /// Where the command starts in the copy of the project, relative to the current directory.
    pub(crate) start_in: PathBuf,
    /// The name of the job if it is a script and has no other.
    pub(crate) script_name: Option<String>,
    /// The command as it was typed, if it was replaced.
    pub(crate) typed: Vec<OsString>,
    /// The program as it was typed, if it is in a virtual environment of the project.
    pub(crate) typed_program: Option<OsString>,
    /// Whether the command is a script for Slurm.
    pub(crate) is_for_slurm: bool,
    /// Whether the command starts the processes on all nodes itself, with `srun` or `mpirun`.
    pub(crate) starts_steps: bool,
    /// What the keeper of its steps is told.
    pub(crate) setup: Setup,
    /// Lines for `sh` that run first on the first node.
    pub(crate) prelude: Vec<String>,
    /// Whether it is only checked: `--test-only`.
    pub(crate) is_test: bool,
    pub(crate) details: Details,
    /// What Slurm would do differently, for the user.
    pub(crate) differences: Vec<String>,
    /// Set if `gpuvine rerun` should be able to repeat it.
    pub(crate) submission: Option<Box<Submission>>,
}

// What one source says about a job. All fields are optional, so that sources can be merged. No
// documentation: clap would show it as that of the command.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct JobOptions {
    /// Number of GPUs per node; 0 for none. Add a model or a minimum memory as in a100:2 or
    /// a100:80G:2. The range 2..8 takes at least 2 GPUs, and up to 8 if they are free [default: 1]
    #[arg(short = 'G', long, aliases = ["gres", "gpus-per-node"])]
    #[arg(value_name = "[MODEL:][SIZE:]N")]
    pub(crate) gpus: Option<GpuSpec>,
    /// Run the job in the background, and print its id
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Name of the job [default: the name of its program, e.g. python]
    #[arg(short = 'J', long, alias = "job-name", value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Directory or file for results: the job starts with your copy, and its changes are
    /// downloaded; may have wildcards, can be repeated. To save what the job prints, use --output
    /// instead [default: new files are downloaded]
    #[arg(long, value_name = "PATH")]
    pub(crate) out: Vec<String>,
    /// Give the job read-only input: a directory or file (even if git ignores it), a URL that the
    /// node downloads, `node:/PATH` for a directory on the nodes, or
    /// hf://ORG/NAME[@REVISION][/FILE] from Hugging Face. The node caches it for later jobs; can be
    /// repeated
    #[arg(long, value_name = "PATH|URL")]
    pub(crate) data: Vec<PathBuf>,
    /// Time limit: 12h, 90m, or as in Slurm 90 (minutes), 1:30:00, 2-12:00 (days-hours:minutes); 0
    /// for no limit
    #[arg(short, long, value_name = "TIME")]
    pub(crate) time: Option<TimeOption>,
    /// Reserve this much RAM for the job, e.g. 32G. The job is killed if it uses more
    #[arg(long, value_parser = memory_size::parse, value_name = "SIZE")]
    pub(crate) mem: Option<u64>,
    /// Set an environment variable; NAME alone copies its value from your shell; can be repeated
    #[arg(short, long = "env", value_name = "NAME[=VALUE]")]
    pub(crate) env: Vec<OsString>,
    /// Run the command in a container, e.g. pytorch/pytorch, with your project in it
    #[arg(long, alias = "container-image", value_name = "IMAGE")]
    pub(crate) image: Option<String>,

    /// GPU model, or part of its name, e.g. a100
    #[arg(long, value_name = "MODEL", help_heading = groups::HARDWARE)]
    pub(crate) gpu_model: Option<String>,
    /// Minimum memory of each GPU, e.g. 40G (GiB)
    #[arg(long, value_parser = memory_size::parse, value_name = "SIZE")]
    #[arg(help_heading = groups::HARDWARE)]
    pub(crate) gpu_mem: Option<u64>,
    /// Minimum CUDA compute capability of each GPU, e.g. 8.0
    #[arg(long, value_name = "VERSION", help_heading = groups::HARDWARE)]
    pub(crate) gpu_cap: Option<Capability>,
    /// Let small runs fill a GPU together: gpuvine measures what they need. With --gpu-mem, the job
    /// gets that much of a GPU that any user may share
    #[arg(long, help_heading = groups::HARDWARE)]
    pub(crate) share: bool,
    /// Reserve N CPUs for the job
    #[arg(short, long, alias = "cpus-per-task", value_name = "N")]
    #[arg(help_heading = groups::HARDWARE)]
    pub(crate) cpus: Option<u32>,
    /// Run only on this node: a name or id
    #[arg(long, alias = "nodelist", short_alias = 'w', value_parser = one_node)]
    #[arg(value_name = "NODE", help_heading = groups::HARDWARE)]
    pub(crate) node: Option<String>,
    /// Do not run on this node: a name or id; can be repeated
    #[arg(short = 'x', long, value_delimiter = ',', value_name = "NODE")]
    #[arg(help_heading = groups::HARDWARE)]
    pub(crate) exclude: Vec<String>,
    /// Condition on the GPUs and their node, e.g. 'memory >= 80G & rack = a' or 'model ~ a100 |
    /// model ~ h100'
    #[arg(long = "where", alias = "constraint", short_alias = 'C', value_name = "CONDITION")]
    #[arg(help_heading = groups::HARDWARE)]
    pub(crate) filter: Option<Filter>,
    /// Run on a node without other jobs, with all its GPUs
    #[arg(long, help_heading = groups::HARDWARE)]
    pub(crate) exclusive: bool,
    /// Do not run the job on a temporary node, such as a rented container
    #[arg(long, help_heading = groups::HARDWARE)]
    pub(crate) no_temporary: bool,

    /// Send the files in this directory [default: the git repository, or the current directory]
    #[arg(long, value_name = "DIR", help_heading = groups::FILES)]
    pub(crate) project: Option<PathBuf>,
    /// Send no files: the command starts in an empty directory
    #[arg(long, help_heading = groups::FILES)]
    pub(crate) no_upload: bool,
    /// Working directory on the node; a relative path starts at the current directory here
    /// [default: a copy of the project]
    #[arg(short = 'D', long, value_name = "DIR")]
    #[arg(help_heading = groups::FILES)]
    pub(crate) chdir: Option<OsString>,
    /// Like --out, but all your jobs and array elements that name this path use one copy, on one
    /// node. A SQLite database in --out is shared automatically; can be repeated
    #[arg(long, value_name = "PATH")]
    #[arg(help_heading = groups::FILES, display_order = groups::LAST)]
    pub(crate) out_shared: Vec<String>,
    /// Start without the existing files in the --out paths. Your local files are kept, and new
    /// files with the same names are renamed
    #[arg(long, help_heading = groups::FILES, display_order = groups::LAST)]
    pub(crate) fresh: bool,
    /// Ask before uploading more than this of the project, or downloading more data for its
    /// gpuvine.toml [default: 200MB]. Above this size, only the newest of the earlier results are
    /// uploaded [default: 5GB]
    #[arg(long, value_name = "SIZE")]
    #[arg(help_heading = groups::FILES, display_order = groups::LAST)]
    pub(crate) upload_max: Option<ByteSize>,

    /// Install the Python packages of this file on the node: uv.lock, requirements.txt,
    /// pyproject.toml, poetry.lock, environment.yml, pixi.toml, or a script with inline metadata;
    /// `none` uses the node's own Python [default: detected in the project]
    #[arg(long, value_name = "FILE", help_heading = groups::ENVIRONMENT)]
    pub(crate) deps: Option<PathBuf>,
    /// Install the latest allowed versions of the packages, instead of reusing an earlier job's
    /// environment, and build those from source again; with --image, look for a newer image
    #[arg(long, help_heading = groups::ENVIRONMENT)]
    pub(crate) refresh: bool,
    /// Replace the image's entry point, as in Docker: this program gets the command as its
    /// arguments; with '' the command runs by itself
    #[arg(long, value_name = "PROGRAM", help_heading = groups::ENVIRONMENT)]
    pub(crate) entrypoint: Option<String>,
    /// Size of /dev/shm in the container, e.g. 8G (GiB)
    #[arg(long, value_parser = memory_size::parse, value_name = "SIZE")]
    #[arg(help_heading = groups::ENVIRONMENT)]
    pub(crate) shm_size: Option<u64>,
    /// Let the job call this service, at the address in GPUVINE_SERVICE_NAME; can be repeated
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    #[arg(help_heading = groups::ENVIRONMENT)]
    pub(crate) service: Vec<String>,
    /// Pass the API keys in the job's requests on to other users' services
    #[arg(long, help_heading = groups::ENVIRONMENT)]
    pub(crate) pass_key: bool,

    /// Start only after JOB has succeeded. any:JOB waits until it has ended in any way, and not:JOB
    /// until it has failed; can be repeated
    #[arg(long, value_parser = awaited, value_name = "[any:|not:]JOB")]
    #[arg(help_heading = groups::SCHEDULING)]
    pub(crate) after: Vec<SubmitAfter>,
    /// Run the command once for each index, as in Slurm: 0-99, 1,3,5 or 0-20:4; 0-99%10 runs at
    /// most 10 at the same time. Implies -d
    #[arg(long, value_name = "INDEXES", help_heading = groups::SCHEDULING)]
    pub(crate) array: Option<Array>,
    /// Run the command once for each value, with {NAME} replaced by it, e.g. lr=1e-3,3e-4 or
    /// seed=0..2; can be repeated for all combinations. Each run has its own results in sweeps/.
    /// Implies -d
    #[arg(long, value_name = "NAME=VALUES")]
    #[arg(help_heading = groups::SCHEDULING)]
    pub(crate) each: Vec<Each>,
    /// Do not start before this time: +2h, 18:00, tomorrow, 2026-12-18T03:00
    #[arg(short, long, value_parser = when::future, value_name = "WHEN")]
    #[arg(help_heading = groups::SCHEDULING)]
    pub(crate) begin: Option<WallTime>,
    /// Hold the job: it does not start before `gpuvine release`
    #[arg(short = 'H', long, help_heading = groups::SCHEDULING)]
    pub(crate) hold: bool,
    /// Jobs with a higher priority come first, as in Slurm; from -20 to 20 [default: 0]
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(i8).range(PRIORITIES))]
    #[arg(help_heading = groups::SCHEDULING)]
    pub(crate) priority: Option<i8>,

    /// Restart the job up to N times if it fails, unless it has reached its time limit
    #[arg(long, value_name = "N", help_heading = groups::RESTARTS)]
    pub(crate) retries: Option<u32>,
    /// With --retries, do not restart the job if it exits with this code
    #[arg(long, value_name = "CODE", help_heading = groups::RESTARTS)]
    pub(crate) no_retry_on: Option<u8>,
    /// Restart the job if its node is lost. A node that has had no contact for TIME stops the
    /// command [default: 5m]
    #[arg(long, value_parser = restart_on, value_name = "node-loss[:TIME]")]
    #[arg(help_heading = groups::RESTARTS)]
    pub(crate) restart_on: Option<ContactLimit>,
    /// Let other jobs preempt this job: it gets SIGTERM, and restarts later with the files that it
    /// has saved in --out. In return it may use lent and reserved GPUs, and exceed your GPU limit
    #[arg(long, help_heading = groups::RESTARTS)]
    pub(crate) preemptible: bool,
    /// Time that a preempted job gets to save its work, e.g. 90s or 5m [default: 1m]
    #[arg(long, value_parser = time_limit::grace, value_name = "TIME")]
    #[arg(help_heading = groups::RESTARTS)]
    pub(crate) grace: Option<u32>,
    /// Send a signal this many seconds before the time limit, e.g. USR1@90 [default: 60 seconds];
    /// B:USR1@90 sends it only to the command itself, not to its children
    #[arg(long, value_parser = warning, value_name = "SIGNAL[@SECONDS]")]
    #[arg(help_heading = groups::RESTARTS)]
    pub(crate) signal: Option<Warning>,

    /// Run the command on N nodes at the same time, e.g. with torchrun
    #[arg(short = 'N', long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    #[arg(help_heading = groups::SEVERAL_NODES)]
    pub(crate) nodes: Option<u32>,
    /// Start N processes of the command on each node, with RANK, LOCAL_RANK and WORLD_SIZE set;
    /// `gpu` starts one per GPU
    #[arg(long, value_name = "N|gpu", help_heading = groups::SEVERAL_NODES)]
    pub(crate) ntasks_per_node: Option<Processes>,
    /// If the command fails on one of several nodes, let the others continue
    #[arg(long, help_heading = groups::SEVERAL_NODES)]
    pub(crate) keep_going: bool,

    #[command(flatten, next_help_heading = groups::OUTPUT)]
    pub(crate) files: OutputOptions,
    /// Run the command in a terminal, as `ssh -t` does; Ctrl-C goes to the command
    #[arg(long, alias = "pty", help_heading = groups::OUTPUT)]
    pub(crate) tty: bool,
    #[command(flatten)]
    pub(crate) notifications: NotifyOptions,

    /// Without asking, give the job what it needs to run as it does here: the packages of your
    /// environment, ignored data, earlier results, and the paths and GPUs that its command names
    #[arg(long, overrides_with = "no_auto")]
    #[arg(help_heading = groups::SUBMISSION, display_order = groups::LAST)]
    pub(crate) auto: bool,
    /// Infer nothing: use only the project's files, its list of packages, and the options
    #[arg(long, overrides_with = "auto")]
    #[arg(help_heading = groups::SUBMISSION, display_order = groups::LAST)]
    pub(crate) no_auto: bool,

    #[command(flatten, next_help_heading = None::<&str>)]
    pub(crate) shares: Shares,
    /// Names that only Slurm knows
    #[arg(long = "partition", aliases = ["account", "qos"], short_alias = 'A', hide = true)]
    #[arg(value_name = "NAME")]
    pub(crate) only_in_slurm: Vec<String>,
    /// The command and its arguments, or a script of the project, e.g. train.py
    #[arg(required_unless_present = "file", trailing_var_arg = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,

    // The `NAME=value` words before the command. They are in `env`, too.
    #[arg(skip)]
    pub(crate) assignments: Vec<OsString>,
    // The data and the image that only the project has named, so that they must be public.
    #[arg(skip)]
    pub(crate) named_by_project: Vec<String>,
    // Those of `env` that only the project has set.
    #[arg(skip)]
    pub(crate) variables_of_project: Vec<String>,
    // Whether the job is only explained and not submitted, so that nothing is downloaded for it.
    #[arg(skip)]
    pub(crate) is_explained: bool,
    // The fields of earlier sources that `rerun --without` unsets.
    #[arg(skip)]
    pub(crate) dropped: Vec<String>,
    // The script from standard input, once that has been read.
    #[arg(skip)]
    pub(crate) piped_script: Option<ByteBuf>,
    // The value of `upload-max` in the options of the project.
    #[arg(skip)]
    pub(crate) upload_max_of_project: Option<ByteSize>,
}

merge_fields!(JobOptions:
    gpus nodes ntasks_per_node shares keep_going gpu_model gpu_mem share gpu_cap filter node
    exclude exclusive cpus mem time signal begin hold after array each retries restart_on priority
    preemptible grace
    name chdir project no_upload data out out_shared named_by_project variables_of_project
    is_explained piped_script auto no_auto assignments
    fresh upload_max upload_max_of_project deps refresh image entrypoint shm_size env files
    notifications detach tty service pass_key no_retry_on no_temporary only_in_slurm; command
    ! dropped
);

/// The default of `--upload-max` for the project.
const UPLOAD_MAX: u64 = 200_000_000;

impl JobOptions {
    /// How many bytes are transferred without a question. The project may come from somebody else,
    /// so the project can lower this limit, but only the user can raise it.
    pub(crate) fn unconfirmed_bytes_max(&self) -> u64 {
        match (self.upload_max, self.upload_max_of_project) {
            (Some(typed), _) => typed.as_u64(),
            (None, Some(of_project)) => of_project.as_u64().min(UPLOAD_MAX),
            (None, None) => UPLOAD_MAX,
        }
    }

    /// The limit on the earlier results that are uploaded, if an option sets one.
    pub(crate) fn results_bytes_max(&self) -> Option<u64> {
        self.upload_max.or(self.upload_max_of_project).map(|max| max.as_u64())
    }

    /// Whether `rerun --without` names the option of this field.
    pub(crate) fn drops(&self, field: &str) -> bool {
        self.dropped.iter().any(|dropped| dropped == field)
    }

    /// The options about files, as words of a command line. URLs lack their keys.
    pub(crate) fn file_options(&self) -> Vec<String> {
        let text = |path: &PathBuf| match path.to_string_lossy() {
            url if url.contains("://") => without_keys(&url),
            path => path.into_owned(),
        };
        let with_values: [(&str, Vec<String>); 8] = [
            ("data", self.data.iter().map(text).collect()),
            ("deps", self.deps.iter().map(text).collect()),
            ("error", Vec::from_iter(self.files.error.clone())),
            ("out", self.out.clone()),
            ("out-shared", self.out_shared.clone()),
            ("output", Vec::from_iter(self.files.output.clone())),
            ("project", self.project.iter().map(text).collect()),
            ("upload-max", self.upload_max.iter().map(|max| max.as_u64().to_string()).collect()),
        ];
        let flags = [
            ("--auto", self.auto),
            ("--fresh", self.fresh),
            ("--no-auto", self.no_auto),
            ("--no-upload", self.no_upload),
            ("--open-mode=append", self.files.open_mode == Some(output::OpenMode::Append)),
        ];

        let mut words = Vec::new();
        for (name, values) in with_values {
            words.extend(values.iter().map(|value| format!("--{name}={value}")));
        }
        words
            .extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| (*flag).to_owned()));
        words
    }

    /// Whether the job gets a copy of the project, if there is one.
    pub(crate) const fn sends_project(&self) -> bool {
        !self.no_upload && self.chdir.is_none()
    }

    /// Whether the job is an array, or becomes one through `--each`.
    pub(crate) const fn is_array(&self) -> bool {
        self.array.is_some() || !self.each.is_empty()
    }

    pub(crate) fn has_several_nodes(&self) -> bool {
        self.nodes.is_some_and(|nodes| nodes > 1)
    }

    /// Whether an option may give a node several processes of the command.
    pub(crate) fn names_processes(&self) -> bool {
        let Shares { ntasks, ntasks_per_gpu, gpus_per_task, .. } = &self.shares;
        self.ntasks_per_node.is_some()
            || ntasks.or(*ntasks_per_gpu).is_some()
            || gpus_per_task.is_some()
    }

    /// The least number of GPUs on each node.
    pub(crate) fn gpu_count(&self) -> u32 {
        self.gpus.as_ref().map_or(1, |gpus| gpus.count)
    }
}

/// Parses the value of `--after`. Accepts the words of Slurm, too.
pub(crate) fn awaited(text: &str) -> Result<SubmitAfter, String> {
    let (end, job) = match text.split_once(':') {
        None => (ExpectedEnd::Success, text),
        Some(("ok" | "afterok", job)) => (ExpectedEnd::Success, job),
        Some(("any" | "afterany", job)) => (ExpectedEnd::Any, job),
        Some(("not" | "afternotok", job)) => (ExpectedEnd::Failure, job),
        Some((word, _)) => return Err(format!("`{word}` is not one of any, not, ok")),
    };
    if job.is_empty() {
        return Err("the name or id of a job is missing".into());
    }
    Ok(SubmitAfter { job: job.into(), end })
}

/// Parses the value of `--node`. In Slurm, it may be a list.
fn one_node(text: &str) -> Result<String, String> {
    let names: Vec<String> = text.split(',').map(|name| format!("node = {name}")).collect();
    match names.len() {
        1 => Ok(text.into()),
        _ => {
            let option = ShellCommand::new("--where").arg(names.join(" | "));
            Err(format!("only one can be named; for any of them: {option}"))
        }
    }
}
