//! What a keeper prepares in its task: a folder with Slurm's commands, and the variables with which
//! scripts and `mpirun` find them.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde_bytes::ByteBuf;

use super::commands::{self, quoted, script};
use super::messages::{Folder, NodeFacts};
use crate::api::client::Client;
use crate::inside::{STEPS_FOLDER, steps_folder};
use crate::model::compat::variables::{FOR_KEEPER, PROJECT_DIR};
use crate::runtime::environment::{PROGRAM, TASK_KEY, TASK_SOCKET};
use crate::runtime::{REMOTE, find_program};
use crate::slurm::hostlist;
use crate::slurm::processes::TASKS;
use crate::slurm::setup::Setup;
use crate::wire::short_path::ShortPath;

/// The variable with the names of a job's nodes, by rank and without ranges.
const NODES: &str = "GPUVINE_NODES";

/// Set in a job of `gpuvine run`, whose `srun` has the exit codes of gpuvine.
pub(crate) const OF_RUN: &str = "GPUVINE_OF_RUN";

/// The address at which the other nodes of the job reach this one.
pub(super) const ADDRESS: &str = "GPUVINE_NODE_ADDRESS";

/// What `mpirun` is told: that of Open MPI 4, of Open MPI 5, and of MPICH. `@` is the folder of the
/// commands.
const FOR_MPI: [(&str, &str); 15] = [
    ("OMPI_MCA_plm", "rsh"),
    ("OMPI_MCA_plm_rsh_agent", "@remote"),
    ("OMPI_MCA_plm_rsh_no_tree_spawn", "1"),
    // Otherwise the others look for the agent, too, at a path that only this node has.
    ("OMPI_MCA_plm_rsh_pass_environ_mca_params", "0"),
    ("OMPI_MCA_orte_default_hostfile", "@hosts"),
    ("OMPI_ALLOW_RUN_AS_ROOT", "1"),
    ("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1"),
    ("PRTE_MCA_plm", "ssh"),
    ("PRTE_MCA_plm_ssh_agent", "@remote"),
    ("PRTE_MCA_plm_ssh_no_tree_spawn", "1"),
    ("PRTE_MCA_plm_ssh_pass_environ_mca_params", "0"),
    ("PRTE_MCA_prte_default_hostfile", "@hosts"),
    ("HYDRA_LAUNCHER", "rsh"),
    ("HYDRA_LAUNCHER_EXEC", "@remote"),
    ("HYDRA_HOST_FILE", "@hosts.mpich"),
];

/// Variables of a job on several nodes that each step sets for itself.
const OF_STEPS: [&str; 5] =
    ["MASTER_PORT", "PET_NNODES", "PET_NODE_RANK", "PET_MASTER_ADDR", "PET_MASTER_PORT"];

/// A node of the job.
#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    pub(super) name: String,
    /// Empty if the job has only this node.
    pub(super) address: String,
    /// How many processes `mpirun` starts there by default.
    pub(super) slots: String,
}

/// The task of a keeper.
#[derive(Debug)]
pub(super) struct KeeperContext {
    pub(super) setup: Setup,
    pub(super) folder: PathBuf,
    /// The variables of the script, and of the processes of steps before their changes.
    pub(super) variables: BTreeMap<OsString, OsString>,
    pub(super) rank: usize,
    pub(super) hosts: Vec<Host>,
    /// The folders of [`Folder::Below`].
    roots: Vec<Option<PathBuf>>,
    /// The device and the inode of each output.
    pub(super) outputs: [Option<(u64, u64)>; 2],
}

impl KeeperContext {
    pub(super) fn prepare(setup: Setup) -> io::Result<Self> {
        let real = |path: Option<PathBuf>| path?.canonicalize().ok();
        let path = |name| std::env::var_os(name).map(PathBuf::from);
        let private = path("GPUVINE_HOSTFILE").and_then(|file| Some(file.parent()?.to_owned()));
        let mut place = Self {
            setup,
            folder: steps_folder(),
            variables: super::own_variables().collect(),
            rank: 0,
            hosts: hosts("SLURM_JOB_NODELIST"),
            roots: vec![real(path(PROJECT_DIR)), real(private)],
            outputs: [identity(io::stdout()), identity(io::stderr())],
        };
        place.rank = place.number("SLURM_NODEID").unwrap_or(0) as usize;
        place.link_commands()?;
        if !place.setup.is_slurm {
            place.set(OF_RUN, "1");
        }
        if place.setup.copies.is_some() {
            // It would make the command pass for a step inside of a step.
            place.unset("SLURM_STEP_ID");
            return Ok(place);
        }
        if let Some((root, folder)) = path(PROJECT_DIR).zip(place.setup.submitted_in.clone()) {
            place.set("SLURM_SUBMIT_DIR", root.join(folder).components().as_path());
        }
        place.count_processes();
        if place.hosts.len() > 1 {
            place.prepare_mpi()?;
            place.use_common_path();
        } else if let Some(each @ 2..) = place.number("SLURM_NTASKS_PER_NODE") {
            place.prepare_local_mpi(each)?;
        }
        if place.setup.follows_slurm() {
            place.follow_slurm();
        }
        Ok(place)
    }

    /// Whether `sacct` shows the steps of the job.
    pub(super) fn is_accounted(&self) -> bool {
        self.setup.follows_slurm() && self.text("GPUVINE_ARRAY_ID").is_empty()
    }

    /// Whether the command of the job runs on this node.
    pub(super) fn has_script(&self) -> bool {
        self.rank == 0 || self.setup.copies.is_some()
    }

    /// How many copies of the command `--ntasks-per-node` starts on each node.
    pub(super) fn copies(&self) -> Option<Vec<u32>> {
        let copies = self.setup.copies?;
        let own = self.number("GPUVINE_GPU_COUNT").unwrap_or(0);
        Some(
            self.hosts
                .iter()
                .map(|host| copies.number(host.slots.parse().unwrap_or(own)))
                .collect(),
        )
    }

    /// A list of nodes for a variable. Scripts of `gpuvine run` may split it at commas.
    pub(super) fn list(&self, names: &[&str]) -> String {
        if self.setup.is_slurm { hostlist::compress(names) } else { names.join(",") }
    }

    pub(super) fn text(&self, name: &str) -> String {
        let value = self.variables.get(OsStr::new(name));
        value.map(|value| value.to_string_lossy().into_owned()).unwrap_or_default()
    }

    pub(super) fn number(&self, name: &str) -> Option<u32> {
        self.text(name).parse().ok()
    }

    fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.variables.insert(name.into(), value.into());
    }

    fn unset(&mut self, name: &str) {
        self.variables.remove(OsStr::new(name));
    }

    fn bin(&self) -> PathBuf {
        self.folder.join("bin")
    }

    fn search_path(&self) -> OsString {
        self.variables.get(OsStr::new("PATH")).cloned().unwrap_or_default()
    }

    /// Scripts must find these commands also if the node has Slurm, which does not know the job.
    fn link_commands(&mut self) -> io::Result<()> {
        let (bin, program) = (self.bin(), self.text(PROGRAM));
        fs::create_dir_all(std::env::temp_dir())?;
        // Fails if somebody else has created it.
        DirBuilder::new().mode(0o700).create(&self.folder)?;
        fs::create_dir(&bin)?;
        let commands = commands::link(&self.folder, program.as_ref())?;
        // Debian has no `python` but `python3`.
        let find = |name: &str| find_program(name.as_ref(), &self.search_path());
        if let (None, Some(python3)) = (find("python"), find("python3")) {
            script(&bin.join("python"), &format!("exec {} \"$@\"", quoted(&python3)))?;
        }
        if let (Some(hostname), Some(own), 2..) =
            (find("hostname"), self.hosts.get(self.rank), self.hosts.len())
        {
            // Scripts ask for the address of their node. On Debian, that would be 127.0.1.1.
            let asks = "-i | -I | --ip-address | --all-ip-addresses";
            let (address, real) = (quoted(own.address.as_ref()), quoted(&hostname));
            let line =
                format!("case $1 in {asks}) exec echo {address} ;; esac; exec {real} \"$@\"");
            script(&bin.join("hostname"), &line)?;
        }
        let path =
            [commands.into(), bin.into_os_string(), self.search_path()].join(OsStr::new(":"));
        self.set("PATH", path);
        self.set(STEPS_FOLDER, self.folder.clone());
        self.set(NODES, self.text("SLURM_JOB_NODELIST"));
        for name in FOR_KEEPER {
            self.unset(name);
        }
        Ok(())
    }

    /// The job has CPUs for all processes that `srun` starts. A script is told how many each gets.
    fn count_processes(&mut self) {
        let each = self.number("SLURM_NTASKS_PER_NODE").unwrap_or(1).max(1);
        let nodes = self.hosts.len() as u32;
        let tasks = self.number(TASKS).unwrap_or_else(|| each.saturating_mul(nodes));
        if each > 1 {
            self.set("SLURM_NTASKS", tasks.to_string());
            self.set("SLURM_NPROCS", tasks.to_string());
            self.set("SLURM_TASKS_PER_NODE", counts(&vec![each; nodes as usize]));
        }
        if let Some(cpus) = self.number("SLURM_CPUS_PER_TASK").filter(|cpus| *cpus >= each) {
            self.set("SLURM_CPUS_PER_TASK", (cpus / each).to_string());
            if self.number("OMP_NUM_THREADS") == Some(cpus) {
                self.set("OMP_NUM_THREADS", (cpus / each).to_string());
            }
        }
    }

    /// Makes `mpirun` start so many processes on the only node, unless it is told another number.
    fn prepare_local_mpi(&mut self, count: u32) -> io::Result<()> {
        let bin = self.bin();
        fs::write(bin.join("hosts"), format!("localhost slots={count}\n"))?;
        fs::write(bin.join("hosts.mpich"), format!("localhost:{count}\n"))?;
        for (name, file) in FOR_MPI.into_iter().filter(|(_, value)| value.starts_with("@hosts")) {
            self.set(name, bin.join(&file[1..]));
        }
        self.set("OMPI_MCA_rmaps_base_oversubscribe", "1");
        self.set("PRTE_MCA_rmaps_default_mapping_policy", ":oversubscribe");
        Ok(())
    }

    fn prepare_mpi(&mut self) -> io::Result<()> {
        let bin = self.bin();
        let line = format!("exec {} {REMOTE} \"$@\"", quoted(self.text(PROGRAM).as_ref()));
        script(&bin.join("remote"), &line)?;
        let each = self.number("SLURM_NTASKS_PER_NODE").map(|each| each.to_string());
        for (name, between) in [("hosts", " slots="), ("hosts.mpich", ":")] {
            let line = |host: &Host| {
                format!("{}{between}{}\n", host.address, each.as_ref().unwrap_or(&host.slots))
            };
            fs::write(bin.join(name), self.hosts.iter().map(line).collect::<String>())?;
        }
        for (name, value) in FOR_MPI {
            self.set(
                name,
                value.strip_prefix('@').map_or_else(|| value.into(), |file| bin.join(file)),
            );
        }
        if !self.text("SHELL").ends_with("sh") {
            // Open MPI warns about accounts that cannot log in.
            self.set("SHELL", "/bin/sh");
        }
        if self.hosts.iter().any(|host| host.address == "127.0.0.2") {
            // Nodes that are all on this machine would share names in /dev/shm.
            self.set("OMPI_MCA_btl", "^vader");
        }
        let own = self.hosts.get(self.rank).map(|host| host.address.clone());
        self.set(ADDRESS, own.unwrap_or_default());
        OF_STEPS.iter().for_each(|name| self.unset(name));
        Ok(())
    }

    /// `mpirun` needs a working directory that has the same path on all nodes. The short path of
    /// the private folder is one.
    fn use_common_path(&mut self) {
        let short = PathBuf::from(self.text("RAY_TMPDIR"));
        let Some(private) =
            self.roots[1].clone().filter(|it| short.canonicalize().ok() == Some(it.clone()))
        else {
            return;
        };
        let submitted = PathBuf::from(self.text("SLURM_SUBMIT_DIR"));
        let here = std::env::current_dir().unwrap_or_default();
        for (name, path) in [("PWD", here), ("SLURM_SUBMIT_DIR", submitted)] {
            if let Ok(rest) = path.strip_prefix(&private) {
                self.set(name, short.join(rest).components().as_path());
            }
        }
    }

    fn follow_slurm(&mut self) {
        let names: Vec<&str> = self.hosts.iter().map(|host| host.name.as_str()).collect();
        let list = self.list(&names);
        self.set("SLURM_JOB_NODELIST", &list);
        self.set("SLURM_NODELIST", list);
        // Otherwise that variable makes MPICH start its processes with options that `srun` lacks.
        self.set("HYDRA_RMK", "user");
        if self.hosts.len() == 1 {
            self.set("HYDRA_LAUNCHER", "fork");
        }
        if self.facts().gpus.is_empty() {
            self.unset("SLURM_GPUS_ON_NODE");
            self.unset("SLURM_JOB_GPUS");
            if self.setup.is_slurm && !can_open_a_gpu() {
                self.unset("CUDA_VISIBLE_DEVICES");
            }
        }
        for (name, value) in [&self.setup.variables[..], &self.setup.hidden].concat() {
            match value {
                Some(value) => self.set(&name, value),
                None => self.unset(&name),
            }
        }
        let of_node = || std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u32);
        let cpus = self.number("SLURM_CPUS_ON_NODE").unwrap_or_else(of_node);
        self.set("SLURM_CPUS_ON_NODE", cpus.to_string());
        let on_each_node = |count| counts(&vec![count; self.hosts.len()]);
        let fitting =
            on_each_node((cpus / self.number("SLURM_CPUS_PER_TASK").unwrap_or(1).max(1)).max(1));
        self.set("SLURM_JOB_CPUS_PER_NODE", on_each_node(cpus));
        if self.number("SLURM_NTASKS").is_none() {
            self.set("SLURM_TASKS_PER_NODE", fitting);
        }
    }

    pub(super) fn facts(&self) -> NodeFacts {
        let mut listed = self.text("CUDA_VISIBLE_DEVICES");
        if listed.is_empty() {
            // A container has only the GPUs of its job, and no list of them.
            let all = 0..self.number("GPUVINE_GPU_COUNT").unwrap_or(0);
            listed = all.map(|gpu| gpu.to_string()).collect::<Vec<_>>().join(",");
        }
        let gpus = listed.split(',').filter(|gpu| !["", "-1"].contains(gpu)).map(str::to_owned);
        let names = self.variables.keys().filter_map(|name| name.to_str());
        let of_job = names.filter(|name| name.starts_with("SLURM_"));
        let variables = of_job.map(|name| (name.to_owned(), self.text(name))).collect();
        let cpus = self.number("SLURM_CPUS_ON_NODE").filter(|_| self.setup.is_slurm);
        NodeFacts { gpus: gpus.collect(), cpus, variables }
    }

    /// Describes a folder of this node for all nodes.
    pub(super) fn describe(&self, folder: &[u8]) -> Folder {
        let path = Path::new(OsStr::from_bytes(folder));
        let below = |(number, root): (usize, &Option<PathBuf>)| {
            let rest = path.strip_prefix(root.as_ref()?).ok()?;
            Some(Folder::Below(number, ByteBuf::from(rest.as_os_str().as_bytes())))
        };
        self.roots
            .iter()
            .enumerate()
            .find_map(below)
            .unwrap_or_else(|| Folder::Path(folder.to_vec().into()))
    }

    /// That folder on this node.
    pub(super) fn find(&self, folder: &Folder) -> io::Result<PathBuf> {
        match folder {
            Folder::Below(number, rest) => {
                let root = self.roots.get(*number).cloned().flatten();
                let path = root.ok_or(io::ErrorKind::NotFound)?.join(OsStr::from_bytes(rest));
                // The script may have created it on the first node.
                fs::create_dir_all(&path).map(|()| path.components().collect())
            }
            Folder::First => std::env::current_dir(),
            Folder::Path(path) => {
                fs::metadata(OsStr::from_bytes(path)).map(|_| OsStr::from_bytes(path).into())
            }
        }
    }
}

impl Drop for KeeperContext {
    fn drop(&mut self) {
        // What is left goes with the temporary folder of the task.
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// The nodes of this job. `list` names the variable that has their names.
fn hosts(list: &str) -> Vec<Host> {
    let file = std::env::var_os("GPUVINE_HOSTFILE").and_then(|it| fs::read_to_string(it).ok());
    let mut lines = file.as_deref().unwrap_or_default().lines();
    let host = |name: &str| {
        let (address, slots) =
            lines.next().and_then(|it| it.split_once(" slots=")).unwrap_or_default();
        Host { name: name.into(), address: address.into(), slots: slots.into() }
    };
    std::env::var(list).unwrap_or_default().split(',').map(host).collect()
}

/// What programs in this job can connect to, for the name of one of its nodes. That is its address,
/// unless the job is one of Slurm's commands and the name leads there.
pub(crate) fn host_of(name: String) -> String {
    let host = hosts(NODES).into_iter().find(|host| host.name == name);
    let Some(address) = host.and_then(|host| host.address.parse::<IpAddr>().ok()) else {
        return name;
    };
    let is_it = |found: IpAddr| found == address || found.is_loopback() && address.is_loopback();
    let is_known =
        || (&*name, 0).to_socket_addrs().is_ok_and(|mut all| all.any(|it| is_it(it.ip())));
    match std::env::var_os("SLURM_JOB_UID").is_some() && is_known() {
        true => name,
        false => address.to_string(),
    }
}

/// The client with which this task reaches its daemon, if this is a task that has one.
pub(crate) fn task_client() -> Option<Client> {
    let (program, key) = (std::env::var_os(PROGRAM)?, std::env::var(TASK_KEY).ok()?);
    let socket = ShortPath::new(Path::new(&program).parent()?, TASK_SOCKET).ok()?;
    // The path is valid only while its folder is open.
    Some(Client::new(Box::leak(Box::new(socket)).path.clone()).of_task(key))
}

/// `2(x3),1` for these numbers.
pub(super) fn counts(numbers: &[u32]) -> String {
    let run = |run: &[u32]| match run.len() {
        1 => run[0].to_string(),
        len => format!("{}(x{len})", run[0]),
    };
    numbers.chunk_by(|one, other| one == other).map(run).collect::<Vec<_>>().join(",")
}

/// The device and the inode of a file.
pub(super) fn identity(file: impl AsFd) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt as _;
    let found = File::from(file.as_fd().try_clone_to_owned().ok()?).metadata().ok()?;
    Some((found.dev(), found.ino()))
}

/// Without `CUDA_VISIBLE_DEVICES`, a program would use such a GPU although it is not its own.
fn can_open_a_gpu() -> bool {
    let is_gpu = |name: &str| {
        let number = name.strip_prefix("nvidia").is_some_and(|it| it.parse::<u32>().is_ok());
        number || ["dxg", "kfd"].contains(&name)
    };
    let mut files = fs::read_dir("/dev").into_iter().flatten().flatten();
    files.any(|it| is_gpu(&it.file_name().to_string_lossy()) && File::open(it.path()).is_ok())
}
