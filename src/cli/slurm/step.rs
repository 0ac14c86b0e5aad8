//! `srun` for a job that has its nodes: the options of a step, and the steps that a job has.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use serde_bytes::ByteBuf;
use tokio::time::timeout;

use super::Options;
use crate::api::client::Client;
use crate::api::{JobStatus, JobView};
use crate::client::in_place::is_sent;
use crate::client::job::output::pattern;
use crate::client::slurm::differences::{self, GPUS};
use crate::client::slurm::getopt::Given;
use crate::client::slurm::job::{GPU_MODEL, told};
use crate::client::slurm::{exported, node_list, patience, refusal, time_limit};
use crate::model::command_line::StepView;
use crate::model::gpu_spec::GpuSpec;
use crate::model::time::Duration;
use crate::slurm::limits::Limits;
use crate::slurm::processes::count;
use crate::steps::client::{Connection, Wishes, step_here};
use crate::steps::link::Route;
use crate::steps::messages::{Answer, Request, Shape, Step};
use crate::steps::tell;

/// Options that only a new job can follow.
const ONLY_OF_JOB: [&str; 3] = ["container-image", "nodefile", "test-only"];

/// Options that limit or bind the processes of a step in Slurm, and have no effect here.
const IGNORED: &str = "accel-bind constraint cores-per-socket cpu-freq cpus-per-gpu extra-node-info \
    gpu-freq hint mem mem-bind mem-per-cpu mem-per-gpu mincpus ntasks-per-core ntasks-per-socket \
    preserve-env signal sockets-per-node threads-per-core";

const OF_LAYOUT: &str = "cpus-per-task exclude nodelist nodes ntasks ntasks-per-gpu ntasks-per-node \
    relative";

/// Variables that are defaults of options.
const DEFAULTS: [(&str, &str); 10] = [
    ("SLURM_DISTRIBUTION", "distribution"),
    ("SLURM_EXACT", "exact"),
    ("SLURM_GPU_BIND", "gpu-bind"),
    ("SLURM_KILL_BAD_EXIT", "kill-on-bad-exit"),
    ("SLURM_LABELIO", "label"),
    ("SLURM_OPEN_MODE", "open-mode"),
    ("SLURM_OVERLAP", "overlap"),
    ("SLURM_UNBUFFEREDIO", "unbuffered"),
    ("SRUN_CPUS_PER_TASK", "cpus-per-task"),
    ("SRUN_EXPORT_ENV", "export"),
];

/// How long the keeper of a job may take to answer a question.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// Variables that a step keeps with `--export=NONE`, by their beginning.
const OF_JOB: [&str; 5] = ["CUDA_", "GPUVINE_", "SLURM", "TMPDIR", "PATH"];

/// Where `srun` is, seen from its job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Inside,
    /// On a machine of the job's user, whose environment the job has.
    InPlace,
    /// On such a machine, and the job gets only the variables that its user names.
    Elsewhere,
}

/// The step that these options of `srun` describe.
pub(super) fn describe(
    options: &Options,
    command: &[OsString],
    caller: Caller,
) -> Result<(Step, Wishes), String> {
    let options = &with_defaults(options);
    check_supported(options)?;
    let program = command.first().ok_or("No command given to execute.")?;
    let mut step = step_here()?;
    let (is_outside, exported) =
        (caller != Caller::Inside, exported(&options.get("export").unwrap_or_default()));
    if caller == Caller::Elsewhere {
        step.variables.retain(|(name, _)| exported.iter().any(|it| name == it.as_bytes()));
    }
    export(&mut step.variables, &exported, options.has("export"));
    if is_outside {
        step.variables.retain(|(name, _)| is_sent(std::ffi::OsStr::from_bytes(name)));
        step.outputs = [None; 2];
    }
    tell_options(&mut step.variables, options);
    differences(options, program)
        .iter()
        .for_each(|warning| tell(&format!("srun: warning: {warning}")));
    if let Some(folder) = options.get("chdir") {
        let folder =
            std::fs::canonicalize(&folder).map_err(|error| format!("--chdir {folder}: {error}"))?;
        step.folder = ByteBuf::from(folder.as_os_str().as_bytes());
    }
    choose_input(&mut step, options)?;
    let file = |name| {
        let named = options.get(name).map(|it| if it == "none" { "/dev/null".into() } else { it });
        named
            .filter(|it| it != "all")
            .map(|it| pattern(&it))
            .transpose()
            .map_err(|why| format!("--{name} {why}"))
    };
    let name = Path::new(program).file_name().unwrap_or_default().to_string_lossy();
    let step = Step {
        name: options.get("job-name").unwrap_or_else(|| name.into()),
        command: command.iter().map(|word| ByteBuf::from(word.as_bytes())).collect(),
        shape: shape(options)?,
        layout_options: typed(options, OF_LAYOUT),
        gpu_options: typed(options, &GPUS.join(" ")),
        is_outside,
        is_unbuffered: options.has("unbuffered"),
        has_labels: options.has("label"),
        limits: Limits::own(options.get("propagate").as_deref())?,
        files: [file("output")?, file("error")?],
        appends: options.get("open-mode").is_some_and(|mode| mode.starts_with(['a', 'A'])),
        ..step
    };
    let wishes = wishes(options)?;
    check_folders(&step)?;
    // Labels are added on the way.
    Ok((Step { outputs: if step.has_labels { [None; 2] } else { step.outputs }, ..step }, wishes))
}

fn check_supported(options: &Options) -> Result<(), String> {
    // A later `--mpi=none` overrides the kind that a wrapper has named.
    let has_no_mpi = options.get("mpi").is_some_and(|kind| kind == "none");
    let in_force = options.0.iter().filter(|it| !(has_no_mpi && it.name == "mpi"));
    for Given { name, typed, value } in in_force {
        let of_job = ONLY_OF_JOB.contains(name).then_some("this option does not work here");
        if let Some(why) = refusal(name, &value.to_string_lossy()).or(of_job) {
            return Err(format!("{typed}: {why}"));
        }
    }
    Ok(())
}

fn choose_input(step: &mut Step, options: &Options) -> Result<(), String> {
    match options.get("input").as_deref() {
        None | Some("all") => {}
        Some("none") => step.has_input = false,
        Some(task) if task.parse::<u32>().is_ok() => step.reader = task.parse().ok(),
        Some(file) => {
            let opened =
                std::fs::File::open(file).map_err(|error| format!("--input {file}: {error}"))?;
            rustix::stdio::dup2_stdin(opened).map_err(|error| error.to_string())?;
            step.has_input = true;
        }
    }
    Ok(())
}

fn wishes(options: &Options) -> Result<Wishes, String> {
    let secs = options
        .get("time")
        .map(|it| time_limit(&it))
        .transpose()
        .map_err(|why| format!("--time: {why}"))?
        .filter(|secs| *secs > 0);
    let patience = options
        .get("immediate")
        .map(|value| patience(&value).map_err(|why| format!("--immediate={value}: {why}")))
        .transpose()?;
    Ok(Wishes {
        is_quiet: options.has("quiet"),
        patience: patience.map(|secs| Duration::from_secs(secs.unwrap_or(0))),
        ends_all: options.get("kill-on-bad-exit").map(|value| value != "0"),
        time_limit: secs.map(|secs| Duration::from_secs(secs.next_multiple_of(60))),
    })
}

/// `srun` opens a file that processes share only when they have started.
fn check_folders(step: &Step) -> Result<(), String> {
    let here = Path::new(std::ffi::OsStr::from_bytes(&step.folder));
    for file in step.files.iter().flatten().filter(|_| !step.is_outside) {
        let folder = file.rsplit_once('/').map_or("", |(folder, _)| folder);
        let is_shared = !["%N", "%n", "%t"].iter().any(|own| file.contains(own));
        if is_shared && !folder.contains('%') && !here.join(folder).exists() {
            return Err(format!("cannot write {file}: the directory {folder} does not exist"));
        }
    }
    Ok(())
}

/// Those of some options that the user has given, as they were typed.
fn typed(options: &Options, names: &str) -> String {
    let is_meant = |option: &&Given| names.split_whitespace().any(|name| name == option.name);
    options.0.iter().filter(is_meant).map(|option| &*option.typed).collect::<Vec<_>>().join(", ")
}

/// What Slurm would do differently with these options, whatever the layout of the step is.
fn differences(options: &Options, program: &OsString) -> Vec<String> {
    let ignored = typed(options, IGNORED);
    let mut warnings = Vec::from_iter((!ignored.is_empty()).then(|| format!("ignored {ignored}")));
    warnings.extend(differences::of_any(&options.0));
    if options.get("signal").is_some_and(|value| value.to_lowercase().starts_with("b:")) {
        warnings.push(
            "Slurm would refuse --signal with B: here; it belongs into an #SBATCH line".into(),
        );
    }
    let has_path = |list: String| {
        exported(&list)
            .iter()
            .any(|word| word.eq_ignore_ascii_case("all") || word.starts_with("PATH"))
    };
    if !options.get("export").is_none_or(has_path) && !program.as_bytes().contains(&b'/') {
        warnings.push("with this --export, Slurm would have no PATH for the command".into());
    }
    let files = typed(options, "error output");
    if options.has("chdir") && !files.is_empty() {
        warnings.push(format!(
            "{files} starts at --chdir; in Slurm, a file for all processes does not"
        ));
    }
    warnings.extend(gpu_differences(options));
    warnings
}

/// The value of an option of the job, which Slurm adds to those of each step.
fn inherited(name: &str) -> Option<String> {
    std::env::var(format!("SLURM_{}", name.to_uppercase().replace('-', "_"))).ok()
}

fn gpu_differences(options: &Options) -> Vec<String> {
    let mut warnings = Vec::new();
    let is_inherited = |name: &&str| inherited(name).is_some() && !options.has(name);
    let of_job = std::env::var(GPU_MODEL).ok();
    for Given { typed, value, .. } in options.0.iter().filter(|option| GPUS.contains(&option.name))
    {
        let spec = value.to_string_lossy().parse::<GpuSpec>().ok().filter(|_| value != "none");
        let spec = spec.unwrap_or_default();
        let each = ["cpus-per-gpu", "mem-per-gpu"].into_iter().filter(|_| spec.count == 0);
        for name in each.chain(["gpus", "gpus-per-node", "gpus-per-task"]).filter(is_inherited) {
            warnings.push(format!("{typed} replaces the job's --{name}; Slurm would apply both"));
        }
        if spec.model.is_some() && of_job.is_some() && spec.model != of_job {
            warnings.push(format!("{typed}: a step gets GPUs of its job, of any model"));
        }
    }
    for other in ["gpus-per-task", "ntasks-per-node"] {
        for (own, of_job) in [("ntasks-per-gpu", other), (other, "ntasks-per-gpu")] {
            if options.has(own) && is_inherited(&of_job) {
                warnings.push(format!("Slurm would refuse --{own} with the job's --{of_job}"));
            }
        }
    }
    let each = options.get("gpus-per-task").or_else(|| inherited("gpus-per-task"));
    if let Some(each) = each.filter(|each| each.contains(':')) {
        warnings.push(format!(
            "with --gpus-per-task {each}, a process sees its own GPUs; with a model, Slurm may list none"
        ));
    }
    let ways: Vec<_> = GPUS.into_iter().filter(|name| options.has(name)).collect();
    if ways.len() > 1 {
        warnings
            .push(format!("only one of --{} counts; Slurm would apply each", ways.join(", --")));
    }
    warnings
}

/// Repeats options in the variables of a step, as Slurm does.
fn tell_options(variables: &mut Vec<(ByteBuf, ByteBuf)>, options: &Options) {
    for option in &options.0 {
        let value = option.value.to_string_lossy().into_owned();
        let told = match option.name {
            "distribution" | "hint" | "overcommit" | "threads-per-core" => {
                told(option.name, &value)
            }
            "job-name" => Some(("JOB_NAME", value)),
            "ntasks-per-node" => Some(("NTASKS_PER_NODE", value)),
            _ => None,
        };
        if let Some((name, value)) = told {
            let name = ByteBuf::from(format!("SLURM_{name}"));
            variables.retain(|(known, _)| *known != name);
            variables.push((name, ByteBuf::from(value)));
        }
    }
}

fn with_defaults(options: &Options) -> Options {
    let default = |(variable, name): (&str, &'static str)| {
        let value = std::env::var_os(variable).filter(|value| !value.is_empty())?;
        let is_off = value == "0" && name != "kill-on-bad-exit";
        (!is_off).then(|| Given { name, typed: variable.into(), value })
    };
    Options(DEFAULTS.into_iter().filter_map(default).chain(options.0.iter().cloned()).collect())
}

/// Applies `--export`. As in Slurm, a variable that is sent anyway keeps its value.
fn export(variables: &mut Vec<(ByteBuf, ByteBuf)>, words: &[String], is_given: bool) {
    if is_given && !words.iter().any(|word| word.eq_ignore_ascii_case("all")) {
        let is_kept = |name: &[u8]| {
            let is_of_job = OF_JOB.iter().any(|start| name.starts_with(start.as_bytes()));
            is_of_job || words.iter().any(|word| word.as_bytes() == name)
        };
        variables.retain(|(name, _)| is_kept(name));
    }
    for (name, value) in words.iter().filter_map(|word| word.split_once('=')) {
        if variables.iter().all(|it| it.0 != name.as_bytes()) {
            variables.push((ByteBuf::from(name), ByteBuf::from(value)));
        }
    }
}

fn shape(options: &Options) -> Result<Shape, String> {
    let wrong = |name: &str, value: &str, why: &str| format!("--{name} {value}: {why}");
    let positive = |name: &str| {
        // `2-4` nodes are at least 2.
        let first = |it: &String| count(it.split('-').next().unwrap_or_default());
        let value = options.get(name);
        value.map(|it| first(&it).map(u32::from).map_err(|why| wrong(name, &it, &why))).transpose()
    };
    let gpus = |name: &str| {
        let parse = |value: String| match value.rsplit(':').next().unwrap_or_default() {
            _ if name == "gres"
                && !["gpu", "none"].contains(&value.split(':').next().unwrap_or("")) =>
            {
                Err(wrong(name, &value, "a job gets GPUs and nothing else"))
            }
            "none" => Ok(0),
            "gpu" => Ok(1),
            model if name == "gres" && model.starts_with(char::is_alphabetic) => Ok(1),
            last => last.parse().map_err(|_| wrong(name, &value, "it is not a number of GPUs")),
        };
        options.get(name).map(parse).transpose()
    };
    let nodes = |name| {
        node_list(&options.get(name).unwrap_or_default()).map_err(|why| format!("--{name}: {why}"))
    };
    let distribution = options.get("distribution").map(|text| text.to_lowercase());
    Ok(Shape {
        nodes: positive("nodes")?,
        named: nodes("nodelist")?,
        excluded: nodes("exclude")?,
        skipped: options.get("relative").map_or(Ok(0), |it| {
            it.parse().map_err(|_| wrong("relative", &it, "it is not a number from 0"))
        })?,
        tasks: positive("ntasks")?,
        tasks_per_node: positive("ntasks-per-node")?,
        gpus_in_all: gpus("gpus")?,
        gpus_per_node: gpus("gpus-per-node")?.or(gpus("gres")?),
        gpus_per_task: gpus("gpus-per-task")?,
        tasks_per_gpu: positive("ntasks-per-gpu")?,
        binding: options.get("gpu-bind").map(|text| text.parse()).transpose()?,
        cpus_per_task: positive("cpus-per-task")?,
        is_exact: options.has("cpus-per-task")
            || options.has("exact")
            || options.get("exclusive").is_some_and(|whose| whose.is_empty()),
        overlaps: options.has("overlap"),
        is_cyclic: match distribution.as_deref().and_then(|it| it.split([':', ',']).next()) {
            None | Some("block" | "*") => false,
            Some("cyclic") => true,
            Some(other) => return Err(wrong("distribution", other, "use block or cyclic")),
        },
    })
}

/// Asks the keeper of a running job.
pub(super) async fn ask(
    client: &Client,
    job: &JobView,
    request: Request,
) -> Result<Answer, String> {
    let is_own = std::env::var("GPUVINE_JOB_ID").is_ok_and(|own| own == job.id);
    let route = match is_own && client.is_of_task() {
        true => Route::Socket(crate::inside::steps_folder()),
        false => Route::Job(client.clone(), job.id.clone(), Duration::ZERO),
    };
    let mut keeper = Connection::open(route);
    let answer = timeout(ANSWERS_WITHIN, keeper.ask(request)).await;
    keeper.close().await;
    answer.unwrap_or_else(|_| Err(format!("job {} does not answer", job.number)))
}

/// The steps of a job. With `asks`, also those of one that runs, as far as its keeper answers.
pub(super) async fn list(client: &Client, job: &JobView, asks: bool) -> Vec<StepView> {
    if job.state != JobStatus::Running {
        return job.details.steps.clone();
    }
    match asks {
        true => match ask(client, job, Request::List).await {
            Ok(Answer::Steps(steps)) => steps,
            _ => Vec::new(),
        },
        false => Vec::new(),
    }
}
