//! `gpuvine run`

mod attached;
mod data;
pub(super) mod deliver;
mod detached;
mod explain;
mod git;
mod image;
pub(super) mod input;
mod interactive;
mod interpreter;
mod interrupts;
pub(super) mod notify;
pub(super) mod output_files;
mod packages;
mod printing;
mod processes;
mod project;
mod results;
mod revision;
mod sbatch;
pub(super) mod session;
mod slurm;
pub(super) mod sources;
mod steps;
mod time_limit;
mod upload;

use std::ffi::{OsStr, OsString};
use std::mem::take;
use std::ops::RangeInclusive;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::PathBuf;

use bytesize::ByteSize;
use data_encoding::BASE64;

use self::attached::Attached;
use self::detached::{follow, tell_accepted};
use self::notify::NotifyOptions;
use self::output_files::OutputOptions;
use self::processes::{Processes, Shares};
use self::project::Project;
use self::slurm::{OnlyInSlurm, one_node};
use self::time_limit::{duration, restart_on, warning};
use self::upload::Upload;
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::forward::Ports;
use super::output::Printer;
use super::{terminal, when};
use crate::api::client::Client;
use crate::api::{ExpectedEnd, Results, Submit, SubmitAfter};
use crate::model::array::Array;
use crate::model::contact::ContactLimit;
use crate::model::files::PROJECT_DIR;
use crate::model::filter::{Capability, Comparison, Filter, Text};
use crate::model::gang::NODES_MAX;
use crate::model::gpu_spec::GpuSpec;
use crate::model::machine_need::MachineNeed;
use crate::model::memory_size;
use crate::model::request::PRIORITY_MAX;
use crate::model::task::{Image, Warning};
use crate::model::text::printable;
use crate::model::time::WallTime;
use crate::runtime::environment::JOB_NAME;

/// The command of a job whose script comes from standard input.
pub(super) const STDIN: &str = "/dev/stdin";

/// The default of `--upload-max` for the project.
const UPLOAD_MAX: u64 = 200_000_000;

const PRIORITIES: RangeInclusive<i64> = -(PRIORITY_MAX as i64)..=PRIORITY_MAX as i64;

/// The end of the help.
pub(crate) const EXAMPLES: &str = "\
Examples:
\x20 gpuvine run -- nvidia-smi
\x20 gpuvine run --gpus a100:40G:2 -e WANDB_KEY -- python train.py
\x20 gpuvine run -d --name llama -- python train.py
\x20 gpuvine run --data data/imagenet train.py

The exit code is that of the command (128 + signal if it was killed), 124 if it reached its time \
limit, or 1 if it did not run.
Press Ctrl-C to cancel, and again to kill the command immediately.
With --json, the command's output goes to standard error and the job is printed as JSON.";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of GPUs, all on one node; 0 for none. With a model or a minimum memory: a100:2,
    /// a100:80G:2. 2..8 starts with 2, or up to 8 if they are free. With --nodes, on each node
    #[arg(short = 'G', long, aliases = ["gres", "gpus-per-node"], default_value = "1")]
    #[arg(value_name = "[MODEL:][SIZE:]N")]
    gpus: GpuSpec,
    /// Run the command on N nodes at the same time, e.g. with torchrun
    #[arg(short = 'N', long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u32>,
    /// Start so many processes of the command on each node, with RANK, LOCAL_RANK and WORLD_SIZE;
    /// `gpu` for one for each GPU
    #[arg(long, conflicts_with = "tty", value_name = "N|gpu")]
    ntasks_per_node: Option<Processes>,
    #[command(flatten)]
    shares: Shares,
    /// If the command fails on one of several nodes, let the others continue
    #[arg(long, requires = "nodes")]
    keep_going: bool,
    /// Begin each line of output with the number of the node that printed it
    #[arg(short, long, requires = "nodes")]
    label: bool,
    /// GPU model, or part of its name, e.g. a100
    #[arg(long, value_name = "MODEL")]
    gpu_model: Option<String>,
    /// Minimum memory of each GPU, e.g. 40G (GiB)
    #[arg(long, value_parser = memory_size::parse, value_name = "SIZE")]
    gpu_mem: Option<u64>,
    /// Share each GPU with other jobs, and get only --gpu-mem of it
    #[arg(long, conflicts_with = "exclusive")]
    share: bool,
    /// Minimum CUDA compute capability of each GPU, e.g. 8.0
    #[arg(long, value_name = "VERSION")]
    gpu_cap: Option<Capability>,
    /// Condition on the GPUs and their node, e.g. 'memory >= 80G & rack = a'; see docs/jobs/gpus.md
    #[arg(long = "where", alias = "constraint", short_alias = 'C', value_name = "CONDITION")]
    filter: Option<Filter>,
    /// Run only on this node: a name or id
    #[arg(long, alias = "nodelist", short_alias = 'w', value_parser = one_node)]
    #[arg(value_name = "NODE")]
    node: Option<String>,
    /// Do not run on this node: a name or id; can be repeated
    #[arg(short = 'x', long, value_delimiter = ',', value_name = "NODE")]
    exclude: Vec<String>,
    /// Run on a node without other jobs, with all its GPUs
    #[arg(long)]
    exclusive: bool,
    /// Keep N CPUs of the node for the job
    #[arg(short, long, alias = "cpus-per-task", value_name = "N", default_value_t)]
    #[arg(hide_default_value = true)]
    cpus: u32,
    /// Keep this much memory of the node for the job, e.g. 32G. The job is ended if it uses more
    #[arg(long, value_parser = memory_size::parse, value_name = "SIZE")]
    mem: Option<u64>,
    /// End the command after this time: 12h, 90m, or as in Slurm 90 (minutes), 1:30:00, 2-12:00
    /// (days-hours:minutes); 0 for no limit
    #[arg(short, long, value_parser = duration, value_name = "TIME")]
    time: Option<u64>,
    /// Send a signal this many seconds before the time limit, e.g. USR1@90 [default: 60 seconds];
    /// B:USR1@90 sends it only to the command itself, not to its children
    #[arg(long, value_parser = warning, value_name = "SIGNAL[@SECONDS]")]
    signal: Option<Warning>,
    /// Do not start before this time: +2h, 18:00, tomorrow, 2026-12-18T03:00
    #[arg(short, long, value_parser = when::future, value_name = "WHEN")]
    begin: Option<WallTime>,
    /// Hold the job: it does not start before `gpuvine release`
    #[arg(short = 'H', long)]
    hold: bool,
    /// Start only after another job has succeeded; any:JOB after it has ended, not:JOB after it has
    /// failed; can be repeated
    #[arg(long, value_parser = awaited, value_name = "[any:|not:]JOB")]
    after: Vec<SubmitAfter>,
    /// Run the command once for each index, as in Slurm: 0-99, 1,3,5 or 0-20:4; 0-99%10 runs at
    /// most 10 at the same time. Implies -d
    #[arg(long, value_name = "INDEXES")]
    array: Option<Array>,
    /// Start the job again if it fails, up to N times; not after its time limit; needs -d
    #[arg(long, value_name = "N")]
    retries: Option<u32>,
    /// Start the job again if its node is lost; needs -d. The node ends the command itself after a
    /// time without contact [default: 5m]
    #[arg(long, value_parser = restart_on, value_name = "node-loss[:TIME]")]
    restart_on: Option<ContactLimit>,
    /// Jobs with a higher priority come first, as in Slurm; from -20 to 20
    #[arg(long, default_value_t = 0, allow_negative_numbers = true, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(i8).range(PRIORITIES))]
    priority: i8,
    /// Name of the job [default: the command]
    #[arg(short = 'J', long, alias = "job-name", value_name = "NAME")]
    pub(super) name: Option<String>,
    /// Working directory on the node; a relative path starts at the current directory here
    /// [default: a copy of the project]
    #[arg(short = 'D', long, value_name = "DIR")]
    chdir: Option<OsString>,
    /// Where the command starts in the copy of the project, relative to the current directory.
    #[arg(skip)]
    start_in: PathBuf,
    /// The name of the job if it is a script and has no other.
    #[arg(skip)]
    script_name: Option<String>,
    /// The command as it was typed, if it was replaced.
    #[arg(skip)]
    typed: Vec<OsString>,
    /// Whether the command is a script with `#SBATCH` lines.
    #[arg(skip)]
    is_for_slurm: bool,
    /// Whether the command starts the processes on all nodes itself, with `srun` or `mpirun`.
    #[arg(skip)]
    starts_steps: bool,
    /// Send the files in this directory [default: the git repository, or the current directory]
    #[arg(long, conflicts_with_all = ["chdir", "no_upload"], value_name = "DIR")]
    project: Option<PathBuf>,
    /// Send no files: the command starts in an empty directory
    #[arg(long)]
    no_upload: bool,
    /// Give the job this directory, too, also if git ignores it, or a file that the node downloads;
    /// read-only. The node keeps it for your next jobs. Can be repeated
    #[arg(long, conflicts_with = "chdir", value_name = "DIR|URL")]
    data: Vec<PathBuf>,
    /// Share this directory or file with the job: it finds what is there, and its changes come
    /// back; may have wildcards, can be repeated
    #[arg(long, value_name = "PATH")]
    out: Vec<String>,
    /// Start without what is in the --out paths. Those files stay: new ones get other names
    #[arg(long, requires = "out")]
    fresh: bool,
    /// Ask before sending more than this of the project [default: 200MB], and leave out larger
    /// earlier results [default: 5GB]
    #[arg(long, value_name = "SIZE")]
    upload_max: Option<ByteSize>,
    /// Install the Python packages of this file on the node: uv.lock, requirements.txt,
    /// pyproject.toml, poetry.lock, environment.yml, pixi.toml, or a script with inline metadata;
    /// `none` uses the node's own Python [default: the one that is there]
    #[arg(long, conflicts_with = "image", value_name = "FILE")]
    deps: Option<PathBuf>,
    /// Run the command in a container, e.g. pytorch/pytorch, with your project in it
    #[arg(long, alias = "container-image", value_name = "IMAGE")]
    image: Option<String>,
    /// Size of /dev/shm in the container, e.g. 8G (GiB)
    #[arg(long, requires = "image", value_parser = memory_size::parse, value_name = "SIZE")]
    shm_size: Option<u64>,
    /// Set an environment variable; without a value, copy it from here; can be repeated
    #[arg(short, long = "env", value_name = "NAME[=VALUE]")]
    env: Vec<OsString>,
    #[command(flatten)]
    files: OutputOptions,
    #[command(flatten)]
    notifications: NotifyOptions,
    /// Read options and the command from a TOML file; the command line overrides it
    #[arg(long, value_name = "JOB.TOML")]
    file: Option<PathBuf>,
    /// Return when the job is accepted, and print its id; it continues without this command
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Run the command in a terminal, as `ssh -t` does; Ctrl-C goes to the command
    #[arg(long, alias = "pty", conflicts_with_all = ["detach", "array", "output", "error", "signal"])]
    pub(super) tty: bool,
    /// Make a port on localhost in the job available on this machine; 9000:8888 makes it port 9000
    /// here; can be repeated
    #[arg(short, long, conflicts_with = "array", value_name = "[LOCAL:]PORT")]
    port: Vec<Ports>,
    #[command(flatten)]
    only_in_slurm: OnlyInSlurm,
    /// Submit nothing: say which node and GPUs the job would get now if no others waited, and why
    #[arg(long)]
    explain: bool,
    /// Do not print where the job runs
    #[arg(short, long)]
    quiet: bool,
    /// The command and its arguments, or a script of the project, e.g. train.py
    #[arg(required_unless_present = "file", trailing_var_arg = true, value_name = "COMMAND")]
    pub(super) command: Vec<OsString>,
}

#[expect(clippy::too_many_lines, reason = "the steps of a submission, in their order")]
pub(crate) async fn run(
    mut args: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    if args.tty {
        terminal::require("--tty")?;
    }
    let (quiet, has_labels, explains) = (args.quiet, args.label, args.explain);
    let files = args.files.clone();
    let first = args.array.as_ref().and_then(|array| array.indexes.get(0));
    args.detach |= first.is_some();
    slurm::tell_ignored(&mut args, printer);
    files.check()?;
    let project = Project::find(&args)?;
    if project.is_none() {
        project::tell_unsent(&args, printer);
    }
    let mut data = data::find(&args.data, project.as_ref())?;
    data.extend(image::find(&args, printer).await?);
    let places: Vec<_> = data.iter().map(|data| data.at.as_path()).collect();
    let mut results = results::wanted(&args, project.as_ref(), &places)?;
    let repository = project.as_ref().map(|project| project.root.clone());
    let repository = repository.filter(|root| root.join(".git").exists());
    results::tell_unseen(&args, printer);
    let earlier = results::earlier(&args, project.as_ref(), results.as_ref())?;
    let command = args.command.clone();
    let upload = Upload {
        client,
        printer,
        quiet,
        max: args.upload_max.map_or(UPLOAD_MAX, |max| max.as_u64()),
        command: &command,
        places: &places,
        earlier: earlier.as_ref(),
        results: None,
    };
    let (ports, deps) = (take(&mut args.port), args.deps.take());
    let mut packages =
        packages::on_node(deps.as_deref(), project.is_some() || args.chdir.is_some())?;
    let is_plain = interactive::is_plain(&args);
    let is_named = args.name.is_some();
    let mut submit = submit(args)?;
    find_awaited(&mut submit, client).await?;
    if explains {
        return explain::run(Submit { results, ..submit }, &data, client, printer).await;
    }
    let sent = upload.send_all(project.as_ref(), &data, &mut submit).await?;
    if let Some((results, earlier)) = results.as_mut().zip(earlier.as_ref()) {
        results::note_earlier(results, earlier, project.as_ref().map(|_| &sent.results), upload);
    }
    if let Some(project) = &project {
        if submit.files.is_some() {
            set_variable(&mut submit, PROJECT_DIR, project.root.as_os_str().as_bytes());
        }
        if submit.image.is_none() {
            packages = packages::of_project(deps.as_deref(), project, &sent.manifest, &command)?;
        }
    }
    let list = project.zip(packages.as_ref()).map(|(it, list)| it.root.join(it.folder).join(list));
    if is_plain && (!is_named || list.is_some_and(|list| interactive::has_lightning(&list))) {
        set_variable(&mut submit, JOB_NAME, interactive::NAME);
    }
    submit.packages = packages.map(|list| packages::announce(&list, printer, quiet));
    if submit.image.is_none() && submit.files.is_some() {
        submit.installer = upload.send_installer(&submit).await;
    }
    if submit.detached {
        submit.results = results.map(|it| Results { has_project: submit.files.is_some(), ..it });
        let job = detached::submit(&submit, repository.as_deref(), client, printer, quiet).await?;
        if !quiet {
            tell_accepted(&submit, &job, first, printer);
        }
        follow(&job.id, &files, &ports, globals, client, printer)?;
        return printer.value(&job, |job| job.id.clone());
    }
    let attached = Attached { files, ports, results, repository, quiet, has_labels };
    attached.run(submit, globals, client, printer).await
}

fn set_variable(submit: &mut Submit, name: &str, value: &[u8]) {
    submit.env.push((BASE64.encode(name.as_bytes()), BASE64.encode(value)));
}

/// Replaces the names of the jobs that have to end first by their ids.
async fn find_awaited(submit: &mut Submit, client: &Client) -> Result<(), Failure> {
    for after in &mut submit.after {
        let (home, job) = client.until_answered(async |it| it.find(&after.job).await).await?;
        if home.is_of_other_home() && !submit.detached {
            let told = format!("--after {}: that job was submitted on {}", after.job, job.home);
            return Err(Failure::usage(told).hint("only detached jobs can wait for it: add -d"));
        }
        after.job = job.id;
    }
    Ok(())
}

/// The request to the daemon.
fn submit(mut args: Args) -> Result<Submit, Failure> {
    processes::add_up(&mut args)?;
    let typed = if args.typed.is_empty() { args.command.clone() } else { take(&mut args.typed) };
    let program = typed.first().map(|program| program.to_string_lossy().into_owned());
    if args.is_for_slurm || args.starts_steps {
        steps::enable(&mut args);
    }
    let gpus = processes::gpus(args.gpus, args.gpu_model, args.gpu_mem)?;
    let encode = |text: &[u8]| BASE64.encode(text);
    let name = args.name.or(args.script_name).or_else(|| {
        program.map(|program| printable(program.rsplit('/').next().unwrap_or_default()))
    });
    let mut env = Vec::new();
    if let Some(kind) = std::env::var_os("TERM").filter(|_| args.tty) {
        env.push((encode(b"TERM"), encode(kind.as_bytes())));
    }
    for variable in args.env {
        let (name, value) = variable_of(&variable)?;
        env.push((encode(&name), encode(&value)));
    }
    let excluded = |node| Filter::Text(Text::Node, Comparison::Equal, node).negated();
    let conditions = args.filter.into_iter().chain(args.gpu_cap.map(Capability::or_more));
    let conditions = conditions.chain(args.exclude.into_iter().map(excluded));
    let command = steps::start_copies(args.ntasks_per_node, args.keep_going, args.command);
    let is_replaced = command != typed;
    let [command, typed] =
        [command, typed].map(|words| words.iter().map(|word| encode(word.as_bytes())).collect());
    // Like srun: useful if the nodes share a file system.
    let directory = args.chdir.as_ref().map(std::path::absolute).transpose()?;
    Ok(Submit {
        name: name.unwrap_or_default(),
        gpus: gpus.count,
        gpus_most: gpus.most,
        gpu_model: gpus.model,
        gpu_memory_bytes: gpus.memory_bytes,
        nodes: args.nodes,
        keep_going: args.keep_going,
        node: args.node,
        filter: Filter::all(conditions),
        exclusive: args.exclusive,
        machine: MachineNeed { cpus: args.cpus, memory_bytes: args.mem.unwrap_or_default() },
        shared: args.share,
        args: command,
        typed: if is_replaced { typed } else { Vec::new() },
        env,
        chdir: directory.map(|directory| encode(directory.as_os_str().as_bytes())),
        stdin: !args.detach,
        terminal: args.tty,
        detached: args.detach,
        key: args.detach.then(rand::random),
        array: args.array.map(|array| array.to_string()),
        held: args.hold,
        begin: args.begin.map(|begin| begin.to_string()),
        after: args.after,
        retries: args.retries.filter(|retries| *retries > 0),
        contact_limit: args.restart_on,
        files: None,
        data: Vec::new(),
        results: None,
        packages: None,
        installer: None,
        image: args.image.map(|name| Image { name, shm_bytes: args.shm_size }),
        directory: std::env::current_dir().ok().map(|it| it.to_string_lossy().into_owned()),
        time_limit: time_limit::limit(args.time, args.signal)?,
        priority: args.priority,
        notify: args.notifications.chosen()?,
    })
}

/// Parses the value of `--after`. Accepts the words of Slurm, too.
fn awaited(text: &str) -> Result<SubmitAfter, String> {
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

/// Parses `NAME=VALUE`, or `NAME` with the value from this process's environment.
fn variable_of(variable: &OsStr) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    let bytes = variable.as_bytes().to_vec();
    let (name, value) = match bytes.iter().position(|byte| *byte == b'=') {
        Some(at) => (bytes[..at].to_vec(), bytes[at + 1..].to_vec()),
        None => match std::env::var_os(variable) {
            Some(value) => (bytes, value.into_vec()),
            None => {
                let name = variable.to_string_lossy().into_owned();
                let told = Failure::usage(format!("-e {name}: the variable is not set"));
                return Err(told.hint(format!("give it a value: -e {name}=...")));
            }
        },
    };
    if name.is_empty() {
        let text = variable.to_string_lossy();
        return Err(Failure::usage(format!("-e {text}: the variable has no name")));
    }
    Ok((name, value))
}

#[cfg(test)]
mod tests;
