//! What `srun` and the keepers say to each other. Their versions may differ: a job outlives
//! updates, so new fields need a default.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::binding::Binding;
use crate::model::command_line::StepView;
use crate::model::exit_status::ExitStatus;
use crate::model::order::CollectMap as _;
use crate::model::stream::Output;
use crate::slurm::limits::Limits;
use crate::slurm::setup::Receivers;

/// To a keeper.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// [`Answer::Node`] answers.
    Describe,
    /// The job has no script, and ends when this client is gone.
    Hold,
    /// [`Answer::Steps`] answers.
    List,
    /// For the step of this client.
    Order(Order),
    /// From the first keeper, for the processes that the step with this key has on this node.
    Part(u64, Order),
    /// Ends a task that has no script, with this exit code.
    Release(u8),
    /// Starts a step when its GPUs are free. A client has one.
    Run(Box<Step>),
    /// [`Answer::Done`] answers.
    Signal(Receivers, i32),
}

/// For the processes of a step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Nobody reads their output any more.
    Discard,
    /// [`Report::InputTaken`] answers. No more may be sent before.
    Input(ByteBuf),
    InputEnd,
    Signal(i32),
    Start(Box<Part>),
    /// SIGTERM, and SIGKILL after so many seconds.
    Stop(u64),
    /// So many bytes of output from the node with this rank were written.
    Taken(usize, u32),
}

/// From a keeper.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Done,
    Node(NodeFacts),
    Refused(String),
    /// About the step with this key, from the node with this rank.
    Report(u64, usize, Report),
    Started(Started),
    /// The steps that run, and the last ones that have ended.
    Steps(Vec<StepView>),
    /// Other steps have the GPUs or the CPUs.
    Waits,
}

/// From the processes of a step on one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The process with this number has ended, after all of its output.
    Exited(u32, ExitStatus),
    InputTaken,
    /// A process that is about to be reported as exited has used so many bytes. Only for a first
    /// keeper that has set [`Part::reports_memory`]: earlier versions cannot read this.
    Memory(u64),
    Output(u32, Output, ByteBuf),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeFacts {
    /// The entries of `CUDA_VISIBLE_DEVICES`.
    pub(crate) gpus: Vec<String>,
    /// The CPUs that steps divide among them; `None` if they do not.
    pub(crate) cpus: Option<u32>,
    /// The variables that describe the job.
    pub(crate) variables: Vec<(String, String)>,
}

/// What `srun` asks for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Step {
    pub(crate) name: String,
    pub(crate) command: Vec<ByteBuf>,
    pub(crate) shape: Shape,
    /// The options that choose its processes and nodes, as they were typed.
    pub(crate) layout_options: String,
    /// The same for its GPUs.
    pub(crate) gpu_options: String,
    pub(crate) variables: Vec<(ByteBuf, ByteBuf)>,
    pub(crate) folder: ByteBuf,
    pub(crate) umask: u32,
    pub(crate) limits: Limits,
    /// Whether `srun` is not a process of the job.
    pub(crate) is_outside: bool,
    /// Whether it gets neither a number nor the variables of a step.
    pub(crate) is_plain: bool,
    pub(crate) has_input: bool,
    /// Whether output is passed on before the end of its line.
    pub(crate) is_unbuffered: bool,
    /// Whether each line begins with the number of its process.
    pub(crate) has_labels: bool,
    /// The only process that gets the input.
    pub(crate) reader: Option<u32>,
    /// The device and the inode of each output of `srun`. If that is the output of the task, the
    /// processes write to that of their own task.
    pub(crate) outputs: [Option<(u64, u64)>; 2],
    /// The values of `--output` and `--error`.
    pub(crate) files: [Option<String>; 2],
    pub(crate) appends: bool,
}

impl Step {
    /// Adds the options that make the step too large to the reason why it does not fit its job.
    pub(super) fn refusal(&self, why: String) -> String {
        let options = format!("{}, {}", self.layout_options, self.gpu_options);
        match options.trim_matches([',', ' ']) {
            "" => why,
            options => format!("{why}: change {options}, or the job"),
        }
    }

    /// The patterns of the files for its two outputs.
    pub(super) fn patterns(&self) -> [Option<&String>; 2] {
        let [output, error] = self.files.each_ref().map(Option::as_ref);
        [output, error.or(output)]
    }
}

/// The options of a step that choose its nodes, processes and GPUs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Shape {
    pub(crate) nodes: Option<u32>,
    /// Names or addresses.
    pub(crate) named: Vec<String>,
    pub(crate) excluded: Vec<String>,
    /// So many of the job's first nodes are left out.
    pub(crate) skipped: u32,
    pub(crate) tasks: Option<u32>,
    pub(crate) tasks_per_node: Option<u32>,
    pub(crate) gpus_in_all: Option<u32>,
    pub(crate) gpus_per_node: Option<u32>,
    pub(crate) gpus_per_task: Option<u32>,
    pub(crate) tasks_per_gpu: Option<u32>,
    pub(crate) binding: Option<Binding>,
    pub(crate) cpus_per_task: Option<u32>,
    /// Whether it waits until other steps leave it CPUs.
    pub(crate) is_exact: bool,
    /// Whether it shares GPUs and CPUs with other steps.
    pub(crate) overlaps: bool,
    /// Whether the nodes take turns in getting processes.
    pub(crate) is_cyclic: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Started {
    /// For each process, the rank and the name of its node.
    pub(crate) nodes: Vec<(usize, String)>,
    /// Files that all processes share, which `srun` writes.
    pub(crate) files: [Option<String>; 2],
    /// Whether the job came through one of Slurm's commands.
    pub(crate) is_slurm: bool,
    /// Whether the job was described with Slurm's options.
    pub(crate) is_batch: bool,
    /// What Slurm would have done differently.
    pub(crate) warnings: Vec<String>,
}

impl Started {
    /// The rank of the node of each process, by the number of the process.
    pub(super) fn ranks(&self) -> BTreeMap<u32, usize> {
        (0..).zip(self.nodes.iter().map(|node| node.0)).collect_map()
    }
}

/// The processes of a step on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Part {
    pub(crate) command: Vec<ByteBuf>,
    /// How their variables differ from those of the keeper.
    pub(crate) changes: Vec<(ByteBuf, Change)>,
    pub(crate) folder: Folder,
    pub(crate) umask: u32,
    pub(crate) limits: Limits,
    pub(crate) has_input: bool,
    pub(crate) reader: Option<u32>,
    /// For each output, whether it is that of the keeper.
    pub(crate) inherits: [bool; 2],
    /// Whether the keeper writes those outputs itself, in whole lines.
    pub(crate) joins_lines: bool,
    /// The number of digits in a label, if lines in the files of its processes get one.
    pub(crate) label: Option<usize>,
    pub(crate) reports_memory: bool,
    pub(crate) appends: bool,
    pub(crate) processes: Vec<Process>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Process {
    /// Its number in the step.
    pub(crate) task: u32,
    pub(crate) variables: Vec<(String, String)>,
    /// The files for its outputs.
    pub(crate) files: [Option<String>; 2],
}

/// A change of a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    /// This comes before and after the node's own value, as in `PATH=new:$PATH`.
    Around(ByteBuf, ByteBuf),
    Set(ByteBuf),
    Unset,
}

/// A working directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Folder {
    /// A path below a folder that each node has at its own place: the project, or the private one.
    Below(usize, ByteBuf),
    /// That in which the task has started.
    #[default]
    First,
    Path(ByteBuf),
}
