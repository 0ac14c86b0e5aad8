//! The environment variables of a task. From the daemon, it inherits only `network.rs`.
//!
//! The user's variables override a small base. Ours override the user's, so that users cannot give
//! themselves GPUs by setting a variable. The names are those that scripts already read: CUDA's and
//! the container runtime's, Slurm's, and `GPUVINE_*` for the same values.

pub(crate) mod gpus;
pub(crate) mod network;
pub(crate) mod team;

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::LazyLock;

use serde_bytes::ByteBuf;

use crate::model::array::Batch;
use crate::model::compat::task::TaskOptions;
use crate::model::compat::variables::is_for_node;
use crate::model::id::{GpuUuid, JobId, NodeId};
use crate::model::machine_need::MachineNeed;
use crate::model::service_call::ADDRESS_PREFIX;
use crate::model::task::TaskId;

use self::gpus::GpuFacts;
use self::team::{NO_MPIRUN, TeamContext};
use super::os::processes::MARK;
use super::os::programs::shown_program;
use super::storage::task_folders::{SHORT_PATH, SHORT_PATHS};

/// Name and value of a variable.
pub(crate) type Variable = (ByteBuf, ByteBuf);

/// Default search path for programs.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The same with the folder in which WSL has `nvidia-smi`, if there is one.
static USUAL_PATH: LazyLock<String> = LazyLock::new(|| {
    let wsl = "/usr/lib/wsl/lib";
    if std::path::Path::new(wsl).is_dir() { format!("{PATH}:{wsl}") } else { PATH.to_owned() }
});

/// CPUs of this node that tasks may use. Cached, because the query is slow.
static CPUS: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get));

/// What a task's environment says about the task.
#[derive(Clone, Debug)]
pub(crate) struct TaskContext<'a> {
    pub(crate) task: TaskId,
    /// The elements that it runs, if the job is an array.
    pub(crate) batch: Option<&'a Batch>,
    /// The other tasks, if the job runs on several nodes.
    pub(crate) team: Option<&'a TeamContext>,
    /// A port that no other task of the node has got, if the job runs on one node.
    pub(crate) port: Option<u16>,
    /// How often the job has run before.
    pub(crate) restarts: u64,
    pub(crate) job_name: &'a str,
    pub(crate) owner: &'a str,
    pub(crate) node_name: &'a str,
    pub(crate) node: NodeId,
    pub(crate) home_name: &'a str,
    /// The GPUs, with their indices in PCI bus order.
    pub(crate) gpus: &'a [(GpuUuid, u32)],
    pub(crate) gpu_facts: &'a GpuFacts,
    /// The setting `task_env` of the node.
    pub(crate) node_variables: &'a BTreeMap<String, String>,
    /// The CPUs and the memory that are kept for the task.
    pub(crate) machine: MachineNeed,
    /// Memory that it may use of each, in bytes, if others share them.
    pub(crate) share_bytes: Option<u64>,
    /// Whether it has `--share` without a size.
    pub(crate) is_measured: bool,
    /// The task's private folder.
    pub(crate) work: &'a std::path::Path,
    /// Variables of the account that the task runs as: HOME, USER and the like.
    pub(crate) account: &'a [Variable],
}

/// Variables that choose among the GPUs of a machine with AMD's software.
const AMD_CHOICES: [&str; 3] =
    ["HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL"];

/// The environment of a task. `user` has the variables that the user set.
pub(crate) fn environment(context: &TaskContext<'_>, user: &[Variable]) -> Vec<Variable> {
    let mut variables: Vec<Variable> = vec![
        path(context),
        pair("LANG", "C.UTF-8"),
        // Otherwise Python buffers output to a pipe in blocks of 8 KiB.
        pair("PYTHONUNBUFFERED", "1"),
        // SLURM_JOBID makes Open MPI's `mpirun` ask Slurm for nodes. These variables disable
        // that in versions 4 and 5.
        pair("OMPI_MCA_ras", "^slurm"),
        pair("PRTE_MCA_ras", "^slurm"),
    ];
    if context.team.is_some() {
        variables.push(pair("OMPI_MCA_orte_default_hostfile", NO_MPIRUN));
        variables.push(pair("PRTE_MCA_prte_default_hostfile", NO_MPIRUN));
    }
    // Otherwise `torchrun` takes port 29500 in every job.
    variables.extend(context.port.map(|port| pair("PET_MASTER_PORT", &port)));
    if context.machine.cpus > 0 {
        // Otherwise libraries start a thread for each CPU of the node.
        variables.push(pair("OMP_NUM_THREADS", &context.machine.cpus));
    }
    variables.extend(context.team.into_iter().flat_map(TeamContext::interfaces));
    if context.share_bytes.is_some() || context.is_measured {
        // Otherwise JAX and TensorFlow take most of the GPU's memory when they start.
        variables.push(pair("XLA_PYTHON_CLIENT_PREALLOCATE", "false"));
        variables.push(pair("TF_FORCE_GPU_ALLOW_GROWTH", "true"));
    }
    variables.extend(network::inherited(user));
    let calls_services = user.iter().any(|(name, _)| name.starts_with(ADDRESS_PREFIX.as_bytes()));
    let ours = ours(context, user);
    let unset = unset_by(user);
    // They would choose other GPUs than those of the task.
    let chooses = |name: &[u8]| AMD_CHOICES.iter().any(|choice| choice.as_bytes() == name);
    let user = user.iter().filter(|(name, _)| !chooses(name) && !is_for_node(name));
    let name = user.clone().filter(|(name, _)| name == JOB_NAME.as_bytes()).cloned();
    variables.extend_from_slice(context.account);
    let of_node = context.node_variables.iter().filter(|(name, _)| *name != "PATH");
    variables.extend(of_node.map(|(name, value)| pair(name, value)));
    variables.extend(user.cloned().chain(ours).chain(name));
    if calls_services {
        network::reach_loopback_directly(&mut variables);
    }
    // The last value of a variable counts. Users may set hundreds of thousands.
    let mut seen = HashSet::new();
    let is_last: Vec<bool> = variables.iter().rev().map(|(name, _)| seen.insert(name)).collect();
    let mut is_last = is_last.into_iter().rev();
    variables.retain(|(name, _)| is_last.next().unwrap_or_default() && !unset.contains(name));
    variables
}

/// The variables of Slurm that a task does not get: those that its options name, and those to which
/// its user has given an empty value. Some programs behave differently if one of them exists.
fn unset_by(user: &[Variable]) -> HashSet<ByteBuf> {
    let options = TaskOptions::read(user.iter().map(|(name, value)| (name, value)));
    let empty = user.iter().filter(|(_, value)| value.is_empty()).map(|(name, _)| name.clone());
    let names = options.unset_variables.into_iter().map(ByteBuf::from).chain(empty);
    names.filter(|name| name.starts_with(b"SLURM_") && name != JOB_NAME.as_bytes()).collect()
}

/// The options that reach the process which installs a task's packages.
pub(crate) struct InstallOptions {
    pub(crate) venv: Option<ByteBuf>,
    pub(crate) refreshes: bool,
}

/// Reads them from the variables of this process.
pub(crate) fn install_options() -> InstallOptions {
    let bytes = OsString::into_encoded_bytes;
    let variables = std::env::vars_os().map(|(name, value)| (bytes(name), bytes(value)));
    let TaskOptions { venv, refreshes, .. } = TaskOptions::read(variables);
    InstallOptions { venv, refreshes }
}

/// Has the value of `LD_PRELOAD` while this program runs in a container.
pub(crate) const PRELOAD: &str = "GPUVINE_PRELOAD";

/// The path of this program in a task with steps. The socket for tasks is beside it.
pub(crate) const PROGRAM: &str = "GPUVINE_PROGRAM";
pub(crate) const TASK_SOCKET: &str = "socket";

/// Proves on that socket which task asks.
pub(crate) const TASK_KEY: &str = "GPUVINE_TASK_KEY";

/// The only variable of Slurm that a job can set itself.
pub(crate) const JOB_NAME: &str = "SLURM_JOB_NAME";

/// Where a task gets a link to its temporary folder, if it needs one. It is the same on all nodes
/// of a job, and short: the path of a Unix socket may have 107 bytes.
pub(crate) fn short_path(context: &TaskContext<'_>) -> ByteBuf {
    let job = context.team.map_or(context.task.job, |it| it.team.job);
    ByteBuf::from(format!("{SHORT_PATHS}/{SHORT_PATH}{job}.{}", context.task.attempt.0))
}

/// The search path for programs. This one is its last, so that an installed version is preferred.
fn path(context: &TaskContext<'_>) -> Variable {
    let tasks = context.work.ancestors().nth(2).unwrap_or(context.work);
    let own = shown_program(tasks);
    let first = context.node_variables.get("PATH").unwrap_or(&USUAL_PATH);
    let path = [first.as_bytes(), b":", own.as_os_str().as_bytes()].concat();
    (ByteBuf::from("PATH"), ByteBuf::from(path))
}

/// Variables that the user cannot override.
fn ours(context: &TaskContext<'_>, user: &[Variable]) -> Vec<Variable> {
    // Users see only the array, not the jobs that run its batches.
    let job = context.batch.map(|batch| batch.array);
    let job = job.or_else(|| Some(context.team?.team.job)).unwrap_or(context.task.job);
    let attempt = match context.batch {
        Some(_) => context.restarts + 1,
        None => context.task.attempt.0,
    };
    let count = context.gpus.len();
    let MachineNeed { cpus, memory_bytes } = context.machine;
    let cpus_here = if cpus > 0 { cpus as usize } else { *CPUS };
    let mut variables = vec![
        pair(MARK, &context.task),
        pair("GPUVINE_JOB_ID", &job),
        pair("GPUVINE_JOB_NAME", context.job_name),
        pair("GPUVINE_ATTEMPT", &attempt),
        pair("GPUVINE_OWNER", context.owner),
        pair("GPUVINE_NODE", context.node_name),
        pair("GPUVINE_NODE_ID", &context.node),
        pair("GPUVINE_SUBMIT_NODE", context.home_name),
        // As in an `sbatch` script: one process, which may start others. SLURM_NODELIST, the old
        // name of SLURM_JOB_NODELIST, is left out: it makes MPICH's `mpiexec` look for `srun`.
        pair("SLURM_JOB_ID", &job.number()),
        pair("SLURM_JOBID", &job.number()),
        pair(JOB_NAME, context.job_name),
        pair("SLURM_JOB_USER", context.owner),
        pair("SLURM_JOB_NODELIST", context.node_name),
        pair("SLURM_JOB_NUM_NODES", "1"),
        pair("SLURM_NNODES", "1"),
        pair("SLURM_NODEID", "0"),
        pair("SLURMD_NODENAME", context.node_name),
        pair("SLURM_TASKS_PER_NODE", "1"),
        pair("SLURM_PROCID", "0"),
        pair("SLURM_LOCALID", "0"),
        pair("SLURM_GTIDS", "0"),
        pair("SLURM_CPUS_ON_NODE", &cpus_here),
        pair("SLURM_JOB_CPUS_PER_NODE", &cpus_here),
        pair("SLURM_SUBMIT_HOST", context.home_name),
    ];
    variables.extend(gpus::variables(context.gpus, context.gpu_facts, context.share_bytes));
    if let Some(Batch { indexes, .. }) = context.batch {
        let whole = TaskOptions::read(user.iter().map(|(name, value)| (name, value))).whole_array;
        let indexes = whole.as_ref().unwrap_or(indexes);
        variables.extend([
            pair("GPUVINE_ARRAY_ID", &job),
            pair("SLURM_ARRAY_JOB_ID", &job.number()),
            pair("SLURM_ARRAY_TASK_COUNT", &indexes.len()),
            pair("SLURM_ARRAY_TASK_MIN", &indexes.min()),
            pair("SLURM_ARRAY_TASK_MAX", &indexes.max()),
        ]);
    }
    if cpus > 0 {
        variables.push(pair("SLURM_CPUS_PER_TASK", &cpus));
    }
    if memory_bytes > 0 {
        // In megabytes.
        variables.push(pair("SLURM_MEM_PER_NODE", &(memory_bytes >> 20)));
    }
    if context.restarts > 0 {
        // As in Slurm, unset in the first run.
        variables.push(pair("SLURM_RESTART_COUNT", &context.restarts));
    }
    if context.gpus.len() <= 1 {
        // PyTorch Lightning reads SLURM_NTASKS as the number of processes that Slurm has started.
        // It would start none itself and use only one of several GPUs.
        variables.extend([pair("SLURM_NTASKS", "1"), pair("SLURM_NPROCS", "1")]);
    }
    variables.extend(context.team.into_iter().flat_map(|it| it.variables(count, context.work)));
    variables
}

/// Variables of one element of an array, which its supervisor adds to those of the task.
pub(super) fn of_element(index: u32, task: &[Variable]) -> Vec<Variable> {
    let value = |name: &str| task.iter().find(|it| it.0 == name.as_bytes()).map(|it| &it.1);
    let array: Option<JobId> =
        value("GPUVINE_ARRAY_ID").and_then(|id| str::from_utf8(id).ok()?.parse().ok());
    let ids = array.into_iter().flat_map(|array| {
        // Scripts use it in the names of files, so it is different for each element.
        let number = array.element_number(index);
        let id = pair("GPUVINE_JOB_ID", &format!("{array}.{index}"));
        let of_slurm = ["SLURM_JOB_ID", "SLURM_JOBID"].into_iter();
        let of_slurm = of_slurm.filter(|name| value(name).is_some());
        of_slurm.map(move |name| pair(name, &number)).chain([id])
    });
    let index = ["GPUVINE_ARRAY_INDEX", "SLURM_ARRAY_TASK_ID"].map(|name| pair(name, &index));
    index.into_iter().chain(ids).collect()
}

fn pair(name: &str, value: &(impl ToString + ?Sized)) -> Variable {
    let mut value = value.to_string().into_bytes();
    // A value cannot contain NUL. Names come from other members and are cut there.
    value.truncate(value.iter().position(|byte| *byte == 0).unwrap_or(value.len()));
    (ByteBuf::from(name), ByteBuf::from(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::array::Tries;
    use crate::model::id::Attempt;

    fn environment_with(gpus: &[(GpuUuid, u32)], user: &[Variable]) -> Vec<Variable> {
        environment_of(None, gpus, user, std::path::Path::new("/w"))
    }

    fn environment_of(
        batch: Option<&Batch>,
        gpus: &[(GpuUuid, u32)],
        user: &[Variable],
        work: &std::path::Path,
    ) -> Vec<Variable> {
        let context = TaskContext {
            task: TaskId { job: JobId::from_bits(1), attempt: Attempt(2), rank: 0 },
            batch,
            team: None,
            port: None,
            restarts: 1,
            job_name: "train",
            owner: "ada",
            node_name: "alpha",
            node: NodeId([1; 32]),
            home_name: "beta",
            gpus,
            gpu_facts: &GpuFacts::default(),
            node_variables: &[("CUDA_HOME".into(), "/opt/cuda".into())].into(),
            machine: MachineNeed { cpus: 8, memory_bytes: 32 << 30 },
            share_bytes: Some(12 << 30),
            is_measured: false,
            work,
            account: &[pair("HOME", "/home/ada")],
        };
        environment(&context, user)
    }

    fn value<'a>(variables: &'a [Variable], name: &str) -> &'a [u8] {
        let mut found = variables.iter().filter(|(key, _)| key == name.as_bytes());
        let value = &found.next().unwrap().1;
        assert!(found.next().is_none(), "{name} is there twice");
        value
    }

    /// Before the fix, half a million variables blocked the daemon for minutes.
    #[test]
    fn the_last_value_of_each_of_many_variables_counts() {
        let number = |number: u32| pair(&(number % 200_000).to_string(), &number);
        let user: Vec<Variable> = (0..400_000).map(number).collect();
        let variables = environment_with(&[], &user);
        assert_eq!(value(&variables, "7"), b"200007");
        assert!(variables.len() < 200_100);
    }

    #[test]
    fn gpus_are_indices_in_bus_order_and_uuids() {
        let gpus = [(GpuUuid("GPU-b".into()), 3), (GpuUuid("GPU-a".into()), 1)];
        let variables = environment_with(&gpus, &[]);
        assert_eq!(value(&variables, "CUDA_VISIBLE_DEVICES"), b"1,3");
        assert_eq!(value(&variables, "CUDA_DEVICE_ORDER"), b"PCI_BUS_ID");
        assert_eq!(value(&variables, "NVIDIA_VISIBLE_DEVICES"), b"GPU-b,GPU-a");
        assert_eq!(value(&variables, "SLURM_GPUS_ON_NODE"), b"2");
        // It shares both.
        let limit = value(&variables, "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT");
        assert_eq!(limit, b"0=12288M,1=12288M");
    }

    #[test]
    fn libraries_use_the_cpus_that_a_task_has_asked_for() {
        let variables = environment_with(&[], &[]);
        for name in ["OMP_NUM_THREADS", "SLURM_CPUS_PER_TASK", "SLURM_CPUS_ON_NODE"] {
            assert_eq!(value(&variables, name), b"8", "{name}");
        }
        assert_eq!(value(&variables, "SLURM_MEM_PER_NODE"), b"32768");
        let variables = environment_with(&[], &[pair("OMP_NUM_THREADS", "1")]);
        assert_eq!(value(&variables, "OMP_NUM_THREADS"), b"1");
    }

    #[test]
    fn a_slice_of_a_gpu_is_named_by_its_uuid() {
        let variables = environment_with(&[(GpuUuid("MIG-a".into()), 3)], &[]);
        for name in ["CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES"] {
            assert_eq!(value(&variables, name), b"MIG-a");
        }
        assert_eq!(value(&variables, "SLURM_JOB_GPUS"), b"3");
    }

    #[test]
    fn the_state_folder_may_have_any_name() {
        let work = std::path::Path::new(std::ffi::OsStr::from_bytes(b"/w\xff/tasks/1/work"));
        let variables = environment_of(None, &[], &[], work);
        assert!(value(&variables, "PATH").ends_with(b":/w\xff/bin"));
    }

    #[test]
    fn a_task_without_gpus_sees_none() {
        let variables = environment_with(&[], &[]);
        assert_eq!(value(&variables, "CUDA_VISIBLE_DEVICES"), b"-1");
        assert_eq!(value(&variables, "NVIDIA_VISIBLE_DEVICES"), b"void");
    }

    #[test]
    fn the_user_overrides_the_base_and_never_the_gpus() {
        let other = AMD_CHOICES.map(|name| pair(name, "0"));
        let seen = environment_with(&[], &other);
        assert!(seen.iter().all(|variable| !other.contains(variable)));
        let user = [
            pair("CUDA_VISIBLE_DEVICES", "0,1,2,3"),
            pair("PATH", "/opt/bin"),
            (ByteBuf::from("RAW"), ByteBuf::from(b"\xff\xfe")),
        ];
        let variables = environment_with(&[], &user);
        assert_eq!(value(&variables, "CUDA_VISIBLE_DEVICES"), b"-1");
        assert_eq!(value(&variables, "PATH"), b"/opt/bin");
        assert_eq!(value(&variables, "RAW"), b"\xff\xfe");
        assert_eq!(value(&variables, "HOME"), b"/home/ada");
        assert_eq!(value(&variables, "CUDA_HOME"), b"/opt/cuda");
        let variables = environment_with(&[], &[pair("CUDA_HOME", "/mine")]);
        assert_eq!(value(&variables, "CUDA_HOME"), b"/mine");
    }

    /// Before the fix, the output appeared only at the end.
    #[test]
    fn python_prints_at_once_unless_the_user_wants_it_otherwise() {
        assert_eq!(value(&environment_with(&[], &[]), "PYTHONUNBUFFERED"), b"1");
        let variables = environment_with(&[], &[pair("PYTHONUNBUFFERED", "")]);
        assert_eq!(value(&variables, "PYTHONUNBUFFERED"), b"");
    }

    /// JAX uses it modulo 4,096, PyTorch Lightning uses the last four digits.
    #[test]
    fn slurms_job_id_is_a_decimal_number() {
        let variables = environment_with(&[], &[]);
        assert_eq!(value(&variables, "SLURM_JOB_ID"), b"1073741825");
        assert_eq!(value(&variables, "SLURM_JOBID"), b"1073741825");
        assert_eq!(value(&variables, "GPUVINE_JOB_ID"), b"000000000001");
        assert_eq!(value(&variables, "SLURM_RESTART_COUNT"), b"1");
    }

    /// The batches of an array are jobs of their own, but users never see them.
    #[test]
    fn an_element_sees_the_id_of_its_array() {
        let indexes = "10-30:10".parse().unwrap();
        let (array, tries) = (JobId::from_bits(7), Tries::default());
        let batch = Batch { array, indexes, first: 1, count: 2, last_from: None, tries };
        let variables = environment_of(Some(&batch), &[], &[], std::path::Path::new("/w"));
        let number = batch.array.number().to_string();
        for name in ["SLURM_JOB_ID", "SLURM_JOBID", "SLURM_ARRAY_JOB_ID"] {
            assert_eq!(value(&variables, name), number.as_bytes());
        }
        assert_eq!(value(&variables, "GPUVINE_ARRAY_ID"), b"000000000007");
        let of_element = of_element(20, &variables);
        assert_eq!(value(&of_element, "GPUVINE_JOB_ID"), b"000000000007.20");
        assert_eq!(value(&of_element, "SLURM_JOB_ID"), format!("{number}20").as_bytes());
        assert_eq!(value(&of_element, "SLURM_ARRAY_TASK_ID"), b"20");
        let sizes = ["COUNT", "MIN", "MAX"].map(|of| format!("SLURM_ARRAY_TASK_{of}"));
        assert_eq!(sizes.each_ref().map(|name| value(&variables, name)), [&b"3"[..], b"10", b"30"]);
    }

    #[test]
    fn libraries_start_a_process_for_each_of_several_gpus() {
        let gpu = |index: u32| (GpuUuid(format!("GPU-{index}")), index);
        let has = |gpus: &[_]| {
            environment_with(gpus, &[]).iter().any(|(name, _)| name == b"SLURM_NTASKS")
        };
        assert!(has(&[]) && has(&[gpu(0)]) && !has(&[gpu(0), gpu(1)]));
    }
}
