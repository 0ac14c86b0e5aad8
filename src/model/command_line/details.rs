//! The further options of a job and parts of its state, and one row for each of those options.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

#[cfg(feature = "daemon")]
use super::BYTES_MAX;
use super::CommandLine;
use crate::model::cbor::is_default;
use crate::model::exit_status::ExitStatus;
use crate::model::id::GpuUuid;
use crate::model::pipeline::Pipeline;
use crate::model::platform::Requirements;
use crate::model::results::DeliveryState;
use crate::model::service::Service;
use crate::model::terms::{Interruptions, Standing};
use crate::model::time::WallTime;

/// Most bytes that are kept of each text in [`Details`].
#[cfg(feature = "daemon")]
const DETAIL_MAX: usize = 1_024;

/// Further options of a job, and parts of its state. This type can get new fields; those that
/// contain it cannot. Texts may be empty.
#[serde_with::apply(_ => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Details {
    /// Its time limit.
    pub time_limit_secs: Option<u64>,
    /// The number of its processes, if its user has named one.
    pub tasks: Option<u32>,
    /// The value of `--partition`.
    pub partition: String,
    /// The value of `--account`.
    pub account: String,
    /// The value of `--comment`. Only the job's user sees this field and the following ones.
    pub comment: String,
    /// The value of `--constraint`.
    pub constraint: String,
    /// The value of `--dependency`.
    pub dependency: String,
    /// The path of its script.
    pub script: String,
    /// Its working directory.
    pub directory: String,
    /// The file for its standard output, with patterns. Empty unless it is a batch job.
    pub output: String,
    /// The same for its standard error.
    pub error: String,
    /// The value of `--nice`.
    pub nice: i32,
    /// Whether it has `--no-requeue`.
    pub forbids_requeue: bool,
    /// Whether it runs in its user's own directory and environment.
    pub in_place: bool,
    /// Whether its user holds it, or did when it was cancelled.
    pub held: bool,
    /// The umask with which its results are written, if that is not 022.
    pub umask: Option<u32>,
    /// Whether it is held because it may have started on a node that was lost.
    pub may_have_run: bool,
    /// Whether it is attached, and has `--out`.
    pub(crate) brings_results: bool,
    /// The patterns of that `--out`, from the top of its project. Its words do not have them.
    pub(crate) results: Vec<String>,
    /// The steps that it has run, once its script has ended.
    pub steps: Vec<StepView>,
    /// The most memory that its script has used, without its steps.
    pub(crate) max_rss_bytes: Option<u64>,
    /// The jobs whose results it gets, and the paths that it shares.
    pub(crate) pipeline: Option<Box<Pipeline>>,
    /// In a submission: the file with the index of the job's project, on the user's machine.
    pub(crate) result_index: Option<Box<str>>,
    /// Whether gpuvine has chosen the results, and not the job's user.
    pub(crate) infers_results: bool,
    /// In a submission without results: the project on the user's machine that gets its new files.
    pub(crate) new_files_root: Option<Box<str>>,
    /// Where those files are. Only the node on which the job was submitted knows that.
    pub(crate) new_files: Option<Box<DeliveryState>>,
    /// The node on which it was submitted, if it has a project. `None` before 0.5.0.
    pub(crate) submitted_on: Option<crate::model::id::NodeId>,
    /// The services that it calls.
    pub(crate) calls: Vec<String>,
    /// Whether it has `--pass-key`.
    pub(crate) passes_key: bool,
    /// The value of `--no-retry-on`: an exit code after which it is not retried.
    pub(crate) no_retry_on: Option<u8>,
    /// The temporary nodes of its latest attempt, or the one to which it is bound. The mesh forgets
    /// such nodes, so the record has to say what they were.
    pub(crate) temporary_nodes: Vec<crate::model::id::NodeId>,
    /// The index and the model of each GPU that it has had on such a node.
    pub(crate) temporary_gpus: Vec<(GpuUuid, u32, String)>,
    /// Its options about files, as its user has given them. The words of a command line lack some
    /// of them, and have what gpuvine has inferred. `None` if they are not known.
    pub(crate) file_options: Option<Vec<String>>,
    /// The manifest of its home's copy of what it gets from other jobs. No view has this.
    pub(crate) copied_inputs: Option<crate::model::files::FileHash>,
    /// Whether files that `--out` does not name have stayed on a temporary node.
    pub(crate) has_lost_unnamed: bool,
    /// Whether only its `gpuvine run` had some of its files when it got holders.
    pub(crate) lends_files: bool,
    /// Set if it has `--each`.
    pub(crate) sweep: Option<Box<crate::model::sweep::Sweep>>,
    /// Set if it is preemptible: the seconds that it has to save its work. All users see this field
    /// and the following ones.
    pub grace_secs: Option<u32>,
    /// Whether it has `--share` without a size.
    pub(crate) measures_share: bool,
    /// Whether its node keeps it from taking more than its share of a GPU's memory.
    pub(crate) is_share_enforced: bool,
    /// Whether it belongs to a `gpuvine run`, and has holders like a detached job.
    pub(crate) lasts: bool,
    /// Whether its `gpuvine run` has to act on a `gpuvine detach`: the job has no holders yet, or
    /// is preemptible, and so was detached from the start.
    pub(crate) is_to_detach: bool,
    pub(crate) interruptions: Option<Interruptions>,
    pub(crate) standing: Option<Box<Standing>>,
    /// For an array or a service: where its elements run now.
    pub(crate) running: Option<Box<RunningElements>>,
    /// For an element: whether its times are those of a task that also runs other elements.
    pub(crate) shares_task: bool,
    /// What it requires of its nodes besides resources.
    #[doc(hidden)]
    pub requirements: Requirements,
    /// In an explanation: why no node could ever run the job.
    pub(crate) unfit: Option<Box<str>>,
    /// For an array: the nodes on which each element has failed, and how many attempts those were.
    pub(crate) failing_nodes: Vec<(String, u32)>,
    /// Set if it is a version of a service. Others see only its options.
    #[doc(hidden)]
    pub service: Option<Box<Service>>,
}

/// The running elements of an array, or the replicas of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RunningElements {
    /// The names of their nodes.
    pub(crate) nodes: Vec<String>,
    /// The number of GPUs that they have together.
    pub(crate) gpus: usize,
    /// For some of their tasks: its job, and the indexes of its first and its last element.
    pub(crate) tasks: Vec<(crate::model::id::JobId, u32, u32)>,
}

/// What one `srun` has started in a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StepView {
    /// Its number in the job, from 0.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// The ranks of its nodes.
    pub ranks: Vec<u32>,
    /// The number of its processes.
    pub tasks: u32,
    /// When it started.
    pub started: Option<WallTime>,
    /// When it ended.
    pub ended: Option<WallTime>,
    /// How its worst process ended.
    pub status: Option<ExitStatus>,
    /// Its CPUs and its GPUs, on all nodes together.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) resources: Option<(u32, usize)>,
    /// The most memory that one of its processes has used, with the children of that process.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_rss_bytes: Option<u64>,
}

impl Details {
    /// Its requirements, with those that follow from its other options. A temporary node has
    /// neither the routes of services nor the user's own directory.
    pub(crate) fn all_requirements(&self) -> Requirements {
        let has_shared_path =
            self.pipeline.as_ref().is_some_and(|pipeline| !pipeline.shared.is_empty());
        let uses_services = self.service.is_some() || !self.calls.is_empty();
        let mut all = self.requirements;
        all.avoids_temporary |= uses_services || self.in_place;
        if has_shared_path {
            all.add_shared_path();
        }
        all
    }

    /// The details in a command line. Jobs of early versions have no command line.
    pub(crate) fn of(line: Option<&CommandLine>) -> &Self {
        static NONE: LazyLock<Details> = LazyLock::new(Details::default);
        line.map_or_else(|| &*NONE, |line| &line.details)
    }
}

#[cfg(feature = "daemon")]
impl Details {
    /// The fields that all users see.
    pub(crate) fn public(&self) -> Self {
        let Self { time_limit_secs, tasks, grace_secs, interruptions, .. } = *self;
        let standing = self.standing.clone();
        let options = |whole: &Service| Service { spec: whole.spec.clone(), ..Service::default() };
        let service = self.service.as_deref().map(options).map(Box::new);
        let (partition, account) = (self.partition.clone(), self.account.clone());
        Self {
            time_limit_secs,
            tasks,
            partition,
            account,
            grace_secs,
            measures_share: self.measures_share,
            is_share_enforced: self.is_share_enforced,
            lasts: self.lasts,
            is_to_detach: self.is_to_detach,
            interruptions,
            standing,
            running: self.running.clone(),
            shares_task: self.shares_task,
            requirements: self.requirements,
            service,
            ..Self::default()
        }
    }

    /// Keeps as many of these patterns as a record has room for.
    pub(crate) fn set_results(&mut self, patterns: Vec<String>) {
        let mut bytes = 0;
        let fits = |pattern: &String| {
            bytes += pattern.len() + 1;
            bytes <= BYTES_MAX
        };
        self.results = patterns.into_iter().take_while(fits).collect();
    }

    /// The same with texts that are cut to a length that a record has room for.
    pub(crate) fn shortened(mut self) -> Self {
        let names = [&mut self.partition, &mut self.account, &mut self.comment];
        let conditions = [&mut self.constraint, &mut self.dependency];
        let paths = [&mut self.script, &mut self.directory, &mut self.output, &mut self.error];
        for text in names.into_iter().chain(conditions).chain(paths) {
            text.truncate(text.floor_char_boundary(DETAIL_MAX));
        }
        self.steps.clear();
        self.temporary_gpus.clear();
        self.result_index = None;
        self.new_files_root = None;
        self.new_files = None;
        self.results.clear();
        self.failing_nodes.clear();
        self.unfit = None;
        self.running = None;
        (self.shares_task, self.is_share_enforced) = (false, false);
        (self.copied_inputs, self.has_lost_unnamed) = (None, false);
        (self.lends_files, self.lasts, self.is_to_detach) = (false, false, false);
        let is_too_long = |options: &mut Vec<String>| {
            options.iter().map(|option| option.len() + 1).sum::<usize>() > BYTES_MAX
        };
        self.file_options.take_if(is_too_long);
        self.sweep.take_if(|sweep| sweep.is_too_long());
        self.service = self.public().service;
        (self.interruptions, self.standing) = (None, None);
        self.pipeline = self.pipeline.map(|whole| {
            let Pipeline { root, after, shared, has_foreign, .. } = *whole;
            Box::new(Pipeline { root, after, shared, has_foreign, ..Pipeline::default() })
        });
        self
    }
}

#[cfg(feature = "daemon")]
pub(super) mod options {
    use super::Details;
    use crate::model::compat::features::Release;

    /// An option of `gpuvine run` whose value is in [`Details`].
    pub(crate) struct JobOption {
        /// The long name, without its hyphens.
        pub(crate) name: &'static str,
        /// A text for each time that a job has the option. The text of a flag is empty.
        values: fn(&Details) -> Vec<String>,
        pub(crate) needs: Needs,
    }

    /// The daemons that would ignore an option unless they have a certain release.
    #[derive(Clone, Copy)]
    pub(crate) enum Needs {
        /// The option does no harm if it is ignored, or the controller checks a `Feature`.
        Nothing,
        /// The daemon to which the job is submitted.
        OwnDaemon(Release),
        /// All nodes that may run or store the job.
        AllNodes(Release),
    }

    const JOB_OPTIONS: &[JobOption] = &[
        JobOption {
            name: "no-retry-on",
            values: |details| details.no_retry_on.iter().map(u8::to_string).collect(),
            needs: Needs::Nothing,
        },
        JobOption {
            name: "no-temporary",
            values: |details| flag(details.requirements.avoids_temporary),
            needs: Needs::OwnDaemon(Release::V0_4),
        },
        JobOption {
            name: "preemptible",
            values: |details| flag(details.grace_secs.is_some()),
            needs: Needs::Nothing,
        },
        JobOption {
            name: "grace",
            values: |details| {
                details.grace_secs.iter().map(|secs| time_text((*secs).into())).collect()
            },
            needs: Needs::Nothing,
        },
        JobOption {
            name: "each",
            values: |details| {
                let each = details.sweep.iter().flat_map(|sweep| &sweep.each);
                each.map(ToString::to_string).collect()
            },
            needs: Needs::AllNodes(Release::V0_5),
        },
        JobOption {
            name: "service",
            values: |details| details.calls.clone(),
            needs: Needs::AllNodes(Release::V0_2),
        },
        JobOption {
            name: "pass-key",
            values: |details| flag(details.passes_key),
            needs: Needs::Nothing,
        },
    ];

    fn flag(is_set: bool) -> Vec<String> {
        Vec::from_iter(is_set.then(String::new))
    }

    /// A number of seconds in the largest unit that fits.
    pub(crate) fn time_text(secs: u64) -> String {
        match secs {
            secs if secs % 3_600 == 0 => format!("{}h", secs / 3_600),
            secs if secs % 60 == 0 => format!("{}m", secs / 60),
            secs => format!("{secs}s"),
        }
    }

    impl JobOption {
        /// The options that a job has.
        pub(crate) fn of(details: &Details) -> impl Iterator<Item = &'static Self> {
            JOB_OPTIONS.iter().filter(|option| !(option.values)(details).is_empty())
        }

        /// This option of a job, as words of a command line.
        pub(crate) fn words(&self, details: &Details) -> impl Iterator<Item = String> {
            let name = self.name;
            (self.values)(details).into_iter().map(move |value| {
                if value.is_empty() { format!("--{name}") } else { format!("--{name}={value}") }
            })
        }
    }
}
