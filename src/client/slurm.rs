//! The options of Slurm: one table for `#SBATCH` lines, `sbatch`, `srun` and `salloc`.

pub(crate) mod differences;
pub(crate) mod getopt;
pub(crate) mod job;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::str::FromStr;

use self::getopt::Given;
use super::job::output::{OpenMode, pattern};
use super::job::time_limit::{TimeOption, duration, grace, warning};
use super::job::{JobOptions, awaited};
use super::when;
use crate::model::filter::{Comparison, Filter, Text};
use crate::model::gang::NODES_MAX;
use crate::model::gpu_spec::GpuSpec;
use crate::model::memory_size;
use crate::model::request::PRIORITY_MAX;
use crate::model::saved_text::plain;
use crate::slurm::hostlist;
use crate::slurm::processes::count;

/// The options of all three programs, and of Pyxis, their plugin for containers. See
/// [`getopt::scan`].
const COMMON: &str = "account:A= acctg-freq= bb= bbf= begin:b= chdir:D= cluster-constraint= \
    clusters:M= comment= constraint:C= container= container-id= container-image= \
    container-mount-home container-mounts= container-name= container-workdir= container-writable \
    contiguous core-spec:S= cores-per-socket= cpu-freq= cpus-per-gpu= cpus-per-task:c= deadline= \
    delay-boot= dependency:d= distribution:m= error:e= exclude:x= exclusive? export= extra= \
    extra-node-info:B= gid= gpu-bind= gpu-freq= gpus:G= gpus-per-node= gpus-per-socket= \
    gpus-per-task= gres= gres-flags= help:h hint= hold:H input:i= job-name:J= licenses:L= \
    mail-type= mail-user= mcs-label= mem= mem-bind= mem-per-cpu= mem-per-gpu= mincpus= network= \
    nice? no-kill:k? nodefile:F= nodelist:w= nodes:N= ntasks:n= ntasks-per-core= ntasks-per-gpu= \
    ntasks-per-node= ntasks-per-socket= oom-kill-step? open-mode= output:o= overcommit:O \
    oversubscribe:s partition:p= power= prefer= priority= profile= propagate? qos:q= quiet:Q \
    reboot reservation= resv-ports? segment= signal= sockets-per-node= spread-job switches= \
    tasks-per-node= test-only thread-spec= threads-per-core= time:t= time-min= tmp= tres-bind= \
    tres-per-task= uid= usage use-min-nodes verbose:v version:V wckey=";
pub(crate) const SBATCH: [&str; 2] = [
    COMMON,
    "array:a= batch= export-file= get-user-env? ignore-pbs kill-on-invalid-dep= no-requeue \
     parsable requeue stepmgr wait:W wait-all-nodes= wrap= preemptible grace=",
];
pub(crate) const SRUN: [&str; 2] = [
    COMMON,
    "cpu-bind= cpu_bind= exact immediate:I? jobid= kill-on-bad-exit:K? label:l mpi= multi-prog overlap \
     preserve-env:E pty relative:r= unbuffered:u wait:W= compress? disable-status:X msg-timeout= \
     quit-on-interrupt slurmd-debug= threads:T= accel-bind= epilog= prolog= task-epilog= task-prolog=",
];

pub(crate) const SALLOC: [&str; 2] =
    [COMMON, "bell immediate:I? kill-command:K? no-bell no-shell wait-all-nodes="];

/// Most bytes of a file with names of nodes.
const NODE_FILE_MAX: u64 = 1 << 20;

/// The ways to ask for memory, of which a job uses one.
const MEMORY: [&str; 3] = ["mem", "mem-per-cpu", "mem-per-gpu"];

/// What one source of Slurm's options says.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlurmOptions {
    pub(crate) job: JobOptions,
    /// Whether the job gets the variables that `--export` does not name. It does by default.
    pub(crate) exports_all: Option<bool>,
    /// All of them, in their order.
    given: Vec<Given>,
    /// The options without which a job does the same.
    pub(crate) ignored: Vec<Given>,
}

impl SlurmOptions {
    /// The meaning of options.
    ///
    /// # Errors
    /// If a value is wrong, or the job would do something else without an option.
    pub(crate) fn new(given: &[Given]) -> Result<Self, String> {
        let mut options = Self { given: given.to_vec(), ..Self::default() };
        for (position, option) in given.iter().enumerate() {
            // As in Slurm, only the last value of an option counts, also if it is a list.
            if given[position + 1..].iter().any(|later| later.name == option.name) {
                continue;
            }
            let value = option.value.to_string_lossy();
            let is_known = options.set(option, &value).and_then(|is_known| {
                Ok(is_known || set_resources(&mut options.job, option.name, &value)?)
            });
            let space = if value.is_empty() { "" } else { " " };
            if !is_known.map_err(|why| format!("{}{space}{value}: {why}", option.typed))? {
                options.ignored.push(option.clone());
            }
        }
        Ok(options)
    }

    /// These options, overridden by those of another source.
    pub(crate) fn with(&self, later: &Self) -> Result<Self, String> {
        let is_memory = |option: &Given| MEMORY.contains(&option.name);
        let has_memory = later.given.iter().any(is_memory);
        let kept = self.given.iter().filter(|option| !(has_memory && is_memory(option)));
        Self::new(&kept.chain(&later.given).cloned().collect::<Vec<_>>())
    }

    pub(crate) fn is_repeated(&self, name: &str) -> bool {
        self.given.iter().filter(|option| option.name == name).count() > 1
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// The last value of an option; empty for one that takes none.
    pub(crate) fn get(&self, name: &str) -> Option<&OsString> {
        self.given.iter().rfind(|option| option.name == name).map(|option| &option.value)
    }

    /// The same as text; also empty if the option is missing.
    pub(crate) fn text(&self, name: &str) -> String {
        self.get(name).map(|value| value.to_string_lossy().into_owned()).unwrap_or_default()
    }

    /// Sets an option that is not about resources. Returns whether it is one.
    fn set(&mut self, option: &Given, value: &str) -> Result<bool, String> {
        let job = &mut self.job;
        let file = || pattern(if value.eq_ignore_ascii_case("none") { "/dev/null" } else { value });
        match option.name {
            "array" => job.array = Some(parse(without_brackets(value))?),
            "begin" if value.eq_ignore_ascii_case("now") => {}
            "begin" => job.begin = Some(when::future(value)?),
            "chdir" => job.chdir = Some(option.value.clone()),
            // Pyxis separates the registry with `#`.
            "container-image" => job.image = Some(value.replace('#', "/")),
            "dependency" => dependency(job, value)?,
            "error" => job.files.error = Some(file()?),
            "export" => {
                let words = exported(value);
                self.exports_all = Some(words.iter().any(|word| word.eq_ignore_ascii_case("all")));
                // Other words are `ALL` and `NONE`, or variables that Slurm would skip, too.
                let is_set = |word: &String| word.contains('=') || std::env::var_os(word).is_some();
                job.env.extend(words.into_iter().filter(is_set).map(OsString::from));
            }
            "hold" => job.hold = true,
            "grace" => job.grace = Some(grace(value)?),
            "preemptible" => job.preemptible = true,
            "job-name" => job.name = Some(value.into()),
            // A higher value means a lower priority.
            "nice" => job.priority = Some(priority(-i64::from(nice(value)?))),
            "priority" => job.priority = Some(priority(parse(value)?)),
            "kill-on-invalid-dep" if !value.eq_ignore_ascii_case("yes") => {
                return Err("a job that can never start is always cancelled".into());
            }
            "kill-on-invalid-dep" => {}
            "input" | "jobid" | "propagate" | "test-only" => {}
            "open-mode" if value.starts_with(['a', 'A']) => {
                job.files.open_mode = Some(OpenMode::Append);
            }
            "open-mode" if value.starts_with(['t', 'T']) => {
                job.files.open_mode = Some(OpenMode::Truncate);
            }
            "open-mode" => return Err("it is neither append nor truncate".into()),
            "output" => job.files.output = Some(file()?),
            "pty" => job.tty = true,
            "signal" => job.signal = Some(warning(value)?),
            "time" => job.time = Some(TimeOption::exact(time_limit(value)?)),
            "immediate" => _ = patience(value)?,
            name => return refusal(name, value).map_or(Ok(false), |why| Err(why.into())),
        }
        Ok(true)
    }
}

/// Why neither a job nor a step can follow an option that would change what it does.
pub(crate) fn refusal(name: &str, value: &str) -> Option<&'static str> {
    match name {
        "mpi" if value != "none" => Some("use `mpirun` instead"),
        "epilog" | "prolog" | "task-epilog" | "task-prolog" if value != "none" => {
            Some("call it in your command instead")
        }
        "container" | "export-file" | "gid" | "gpus-per-socket" | "multi-prog"
        | "tres-per-task" | "uid" => Some("gpuvine has no such option"),
        _ => None,
    }
}

/// Sets an option about nodes, GPUs, CPUs or memory. Returns whether it is one.
fn set_resources(job: &mut JobOptions, name: &str, value: &str) -> Result<bool, String> {
    let shares = &mut job.shares;
    match name {
        // `[a]` only asks for the same feature on all nodes.
        "constraint" => require(job, parse(without_brackets(value))?),
        "cpus-per-gpu" => shares.cpus_per_gpu = Some(count(value)?.get()),
        "cpus-per-task" => job.cpus = Some(count(value)?.get()),
        "exclude" => job.exclude.extend(node_list(value)?),
        "exclusive" if value.is_empty() => job.exclusive = true,
        "gpus" => shares.gpus_in_all = Some(parse(value)?),
        "gpus-per-node" => job.gpus = first_with_gpus(job.gpus.take(), Some(parse(value)?)),
        "gpus-per-task" => shares.gpus_per_task = Some(parse(value)?),
        "gres" if value.eq_ignore_ascii_case("none") => _ = job.gpus.get_or_insert_default(),
        "gres" if value.split(':').next() == Some("gpu") => {
            job.gpus = first_with_gpus(Some(parse(value)?), job.gpus.take());
        }
        "gres" => return Err("a job gets GPUs and nothing else".into()),
        "mem" => job.mem = memory(value)?,
        "mem-per-cpu" => shares.mem_per_cpu = memory(value)?,
        "mem-per-gpu" => shares.mem_per_gpu = memory(value)?,
        "nodefile" => {
            return set_resources(job, "nodelist", &Path::new(".").join(value).to_string_lossy());
        }
        "nodelist" => match &node_list(value)?[..] {
            [name] => job.node = Some(name.clone()),
            names => {
                job.nodes = job.nodes.or(Some(node_count(&names.len().to_string())?));
                require(job, one_of(&Text::Node, names));
            }
        },
        // `2-4` are at least 2.
        "nodes" => job.nodes = Some(node_count(value.split('-').next().unwrap_or_default())?),
        "ntasks" => shares.ntasks_in_all = Some(count(value)?),
        "ntasks-per-gpu" => shares.ntasks_per_gpu = Some(count(value)?),
        "ntasks-per-node" => job.ntasks_per_node = Some(parse(value)?),
        "oversubscribe" => job.exclusive = false,
        _ => return Ok(false),
    }
    Ok(true)
}

/// As in Slurm, `--gres` overrides `--gpus-per-node` in any order, unless it asks for no GPU.
fn first_with_gpus(gres: Option<GpuSpec>, per_node: Option<GpuSpec>) -> Option<GpuSpec> {
    if gres.as_ref().is_some_and(|gpus| gpus.count > 0) { gres } else { per_node.or(gres) }
}

fn without_brackets(value: &str) -> &str {
    value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(value)
}

/// The entries of a value of `--export`. A comma between quotes belongs to its entry.
pub(crate) fn exported(value: &str) -> Vec<String> {
    let mut quote = None;
    let entries = value.split(|next| {
        match quote {
            None if "\"'".contains(next) && value.matches(next).count() > 1 => quote = Some(next),
            Some(open) if open == next => quote = None,
            _ => {}
        }
        next == ',' && quote.is_none()
    });
    entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
}

/// The names in a value of `--nodelist` or `--exclude`. One with a `/` is a file that has them.
pub(crate) fn node_list(value: &str) -> Result<Vec<String>, String> {
    if !value.contains('/') {
        return hostlist::expand(value);
    }
    let mut saved = Vec::new();
    let read =
        File::open(value).and_then(|file| file.take(NODE_FILE_MAX + 1).read_to_end(&mut saved));
    if read.map_err(|error| format!("cannot read {value}: {error}"))? as u64 > NODE_FILE_MAX {
        return Err(format!("{value} is longer than {NODE_FILE_MAX} bytes: name each node once"));
    }
    let text = String::from_utf8_lossy(&plain(&saved)).into_owned();
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let names: BTreeSet<&str> = lines.flat_map(str::split_whitespace).collect();
    hostlist::expand(&Vec::from_iter(names).join(","))
}

/// Adds a condition on the nodes of a job.
pub(crate) fn require(job: &mut JobOptions, condition: Filter) {
    job.filter = Filter::all(job.filter.take().into_iter().chain([condition]));
}

/// The condition that a text of a node is one of these.
pub(crate) fn one_of(text: &Text, values: &[String]) -> Filter {
    let is = |value: &String| Filter::Text(text.clone(), Comparison::Equal, value.clone());
    match values {
        [only] => is(only),
        _ => Filter::Any(values.iter().map(is).collect()),
    }
}

fn parse<T: FromStr<Err: Display>>(value: &str) -> Result<T, String> {
    value.parse().map_err(|why: T::Err| why.to_string())
}

/// The value of `--nice`.
pub(crate) fn nice(value: &str) -> Result<i32, String> {
    if value.is_empty() { Ok(100) } else { parse(value) }
}

/// The seconds of `--immediate`, if it names any.
pub(crate) fn patience(value: &str) -> Result<Option<u64>, String> {
    let secs = (!value.is_empty()).then(|| value.parse());
    secs.transpose().map_err(|_| "it is not a number of seconds".into())
}

/// The nearest priority that gpuvine has.
pub(crate) fn priority(value: i64) -> i8 {
    value.clamp((-PRIORITY_MAX).into(), PRIORITY_MAX.into()) as i8
}

/// Seconds of a time limit; 0 for none.
pub(crate) fn time_limit(value: &str) -> Result<u64, String> {
    match ["-1", "infinite", "unlimited"].contains(&&*value.to_lowercase()) {
        true => Ok(0),
        false => duration(value),
    }
}

fn node_count(value: &str) -> Result<u32, String> {
    let nodes = count(value)?.get();
    let too_many = || format!("a job has at most {NODES_MAX} nodes");
    (nodes <= NODES_MAX).then_some(nodes).ok_or_else(too_many)
}

/// A number without a unit is in MiB. `None` for 0, which means all memory of the node.
fn memory(value: &str) -> Result<Option<u64>, String> {
    let unit = if value.bytes().all(|byte| byte.is_ascii_digit()) { "M" } else { "" };
    if value.trim_end_matches(char::is_alphabetic).parse() == Ok(0) {
        return Ok(None);
    }
    memory_size::parse(&format!("{value}{unit}")).map(Some)
}

/// Kinds of dependencies that Slurm's commands resolve by looking at the queue.
pub(crate) const BY_QUEUE: [&str; 2] = ["after", "singleton"];

/// Jobs that have to end first, such as `afterok:812:813,afterany:7`.
fn dependency(job: &mut JobOptions, value: &str) -> Result<(), String> {
    for condition in value.split(',').filter(|condition| !condition.is_empty()) {
        let (kind, jobs) = match condition.split_once(':') {
            Some(split) => split,
            None if condition.bytes().all(|byte| byte.is_ascii_digit()) => ("afterany", condition),
            None => (condition, ""),
        };
        let kind = &*kind.to_lowercase();
        if jobs.contains(['?', '+']) || kind == "aftercorr" {
            return Err("aftercorr, `?` and `+MINUTES` do not work here".into());
        }
        if BY_QUEUE.contains(&kind) {
            continue;
        }
        if !["afterok", "afterany", "afternotok"].contains(&kind) {
            return Err("use afterok, afterany, afternotok or singleton".into());
        }
        for other in jobs.split(':') {
            job.after.push(awaited(&format!("{kind}:{}", other.replace('_', ".")))?);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
