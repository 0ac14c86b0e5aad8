//! Which version of gpuvine supports what.

use crate::model::report::Report;
pub(crate) use crate::model::requirements::Features;
use crate::model::service::ServiceSpec;
use crate::model::task::TaskSpec;

/// Something that not all versions in a mesh can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// It runs the elements of arrays.
    Arrays,
    /// It asks a task's home before it starts any task whose offer says so.
    AskingAlways,
    /// It asks the home before it starts a task that has a contact limit.
    AskingBeforeStart,
    /// As controller, it knows names of GPUs such as `A100-80GB` and `H100-SXM`.
    CloudGpuNames,
    /// It gets the data of jobs, and keeps the files of the jobs that it holds.
    Data,
    /// It builds nothing when it gets the packages of a waiting job.
    DownloadsAhead,
    /// It replaces the entry point of an image.
    EntryPoints,
    /// It copies the files of jobs.
    Files,
    /// It runs a task of a job over several nodes.
    Gangs,
    /// It holds the records of other nodes' jobs.
    Holding,
    /// It installs images and Python packages.
    Installing,
    /// It can be the home of an attached job of another node, and passes its input on.
    LastingJobs,
    /// It gets the checkpoints of a job from the nodes of earlier jobs.
    LentResults,
    /// It runs a job as the user that the job's mandate names.
    Mandates,
    /// It sends the notifications of other nodes' jobs.
    Notifying,
    /// It takes data in packs or from its own folders, and says where to get data.
    PackedData,
    /// As controller, it takes the renewal of many requests in one page.
    Pages,
    /// It can be one of two holders, and follows a job that has two.
    Pairs,
    /// It tells repeated elements the size of their first array.
    PartialArrays,
    /// It reports its platform, and hears from nodes that they do not fit a job.
    Platforms,
    /// It shows a folder of its own as data in a container.
    NodeDataInImages,
    /// It opens ports at which the other nodes of a job try their connections.
    PortTrials,
    /// It lets preemptible tasks give way.
    Preemption,
    /// As a home, it ends the services and the waiting jobs of an expelled machine.
    Departures,
    /// It shortens the grace of a task to the cap of an admin.
    GraceCaps,
    /// It lets callers of a service use only the paths that its owner offers, and knows `--model`.
    OfferedPaths,
    /// It says whether it would start a task, without starting it.
    Preflight,
    /// It knows all rules of the queue, not only the limit and the priority of a user.
    QueueRules,
    /// It gives the login at a registry to the pull, and hides that login from the command.
    RegistryLogins,
    /// It runs replicas of services, and tasks that call services.
    Services,
    /// It lets tasks share a GPU.
    SharedGpus,
    /// Its program is `srun` in its tasks.
    Steps,
    /// It gives each run of a sweep its values.
    Sweeps,
    /// It gives a terminal to a command.
    Terminals,
    /// It installs the build of torch that the user's environment has.
    TorchBuilds,
}

impl Report {
    /// Whether the node has a feature. The builds of 0.1 differ, and have a field of the report for
    /// each feature. For all later features, the version decides.
    pub(crate) fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::Arrays => self.runs_arrays,
            Feature::AskingAlways => self.asks_always,
            Feature::AskingBeforeStart => self.asks_before_start,
            Feature::Data => self.data.is_some(),
            Feature::Files => self.takes_files,
            Feature::Gangs => self.runs_gangs,
            Feature::Holding => self.holds_jobs,
            Feature::Installing => self.installs,
            Feature::DownloadsAhead
            | Feature::EntryPoints
            | Feature::LentResults
            | Feature::NodeDataInImages
            | Feature::Platforms
            | Feature::PortTrials => Release::of(&self.software) >= Release::V0_4,
            Feature::Mandates => self.always_on.is_some(),
            Feature::Notifying => self.notifies,
            Feature::PackedData => self.unpacks_data,
            Feature::SharedGpus => self.shares_gpus,
            Feature::Steps => self.runs_steps,
            Feature::Terminals => self.gives_terminals,
            Feature::LastingJobs | Feature::Sweeps | Feature::TorchBuilds => {
                Release::of(&self.software) > Release::V0_4
            }
            Feature::CloudGpuNames
            | Feature::Departures
            | Feature::GraceCaps
            | Feature::OfferedPaths
            | Feature::PartialArrays
            | Feature::Preflight
            | Feature::RegistryLogins => Release::of(&self.software) > Release::V0_2,
            Feature::Pages
            | Feature::Pairs
            | Feature::Preemption
            | Feature::QueueRules
            | Feature::Services => Release::of(&self.software) >= Release::V0_2,
        }
    }

    /// Whether the node has GPUs, and a version that knows no mandates.
    pub(crate) fn is_earlier_server(&self) -> bool {
        !self.supports(Feature::Mandates) && !self.gpus.is_empty()
    }

    /// Whether the node can be one of a pair of holders.
    pub(crate) fn can_stand_by(&self) -> bool {
        self.stays_on() && self.supports(Feature::Pairs)
    }
}

/// The features that a job can need of its executor, with their names for users. A position is a
/// bit of [`Features`], so new ones go to the end.
const FOR_JOBS: [(Feature, &str); 16] = [
    (Feature::LentResults, "checkpoints from other nodes"),
    (Feature::Arrays, "arrays"),
    (Feature::PartialArrays, "reruns of a part of an array"),
    (Feature::Files, "the files of jobs"),
    (Feature::Data, "the data of jobs"),
    (Feature::PackedData, "data with many files, or of its own"),
    (Feature::Services, "services"),
    (Feature::OfferedPaths, "--paths and --model of services"),
    (Feature::Terminals, "terminals for commands"),
    (Feature::AskingBeforeStart, "jobs that leave a lost node"),
    (Feature::Installing, "images and Python packages"),
    (Feature::RegistryLogins, "logins at registries"),
    (Feature::Mandates, "jobs of other homes"),
    (Feature::EntryPoints, "--entrypoint"),
    (Feature::NodeDataInImages, "--data node: with --image"),
    (Feature::Sweeps, "--each"),
];

impl Features {
    fn those(is_meant: impl Fn(Feature) -> bool) -> Self {
        let bits = (0..).zip(FOR_JOBS).filter(|(_, (feature, _))| is_meant(*feature));
        Self(bits.fold(0, |all, (bit, _)| all | 1 << bit))
    }

    pub(crate) fn only(wanted: Feature) -> Self {
        Self::those(|feature| feature == wanted)
    }

    /// The features that a node lacks. A node without a report lacks all.
    pub(crate) fn lacked_by(report: Option<&Report>) -> Self {
        Self::those(|feature| report.is_none_or(|report| !report.supports(feature)))
    }

    /// Those of these features that a task needs.
    pub(crate) fn needed_by(self, task: &TaskSpec, is_array: bool) -> Self {
        if self.is_empty() {
            return self;
        }
        let options = task.options();
        let has_node_data = task.data.iter().any(|data| data.node_folder().is_some());
        let needed = Self::those(|feature| match feature {
            Feature::LentResults => {
                options.verified_plan().is_some_and(|plan| !plan.value().inputs.lent.is_empty())
            }
            Feature::Arrays => is_array,
            Feature::PartialArrays => options.whole_array.is_some(),
            Feature::Sweeps => options.sweep.is_some(),
            Feature::Files => task.files.is_some(),
            Feature::Data => !task.data.is_empty(),
            Feature::PackedData => has_node_data || task.data.iter().any(|data| data.packed),
            Feature::Services => options.serves.is_some() || options.calls.is_some(),
            Feature::OfferedPaths => options.serves.as_ref().is_some_and(ServiceSpec::names_offer),
            Feature::Terminals => task.terminal,
            Feature::AskingBeforeStart => task.contact_limit.is_some(),
            Feature::Installing => task.needs_installation(),
            Feature::RegistryLogins => options.registry_login.is_some(),
            Feature::EntryPoints => options.entry_point.is_some(),
            Feature::NodeDataInImages => has_node_data && task.image.is_some(),
            _ => false,
        });
        self.and(needed)
    }

    pub(crate) const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The name of the first of these features that a node lacks.
    pub(crate) fn first_lacked_by(self, report: Option<&Report>) -> Option<&'static str> {
        if self.is_empty() {
            return None;
        }
        let first = self.and(Self::lacked_by(report)).0.trailing_zeros();
        FOR_JOBS.get(first as usize).map(|(_, name)| *name)
    }
}

/// The major and the minor number of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release(u32, u32);

impl std::fmt::Display for Release {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl Release {
    pub(crate) const V0_2: Self = Self(0, 2);
    pub(crate) const V0_4: Self = Self(0, 4);
    #[cfg(feature = "daemon")]
    pub(crate) const V0_5: Self = Self(0, 5);

    /// Reads a version such as `0.2.1`. Any other text, such as the simulator's, counts as the
    /// latest version.
    pub(crate) fn of(version: &str) -> Self {
        let mut numbers = version.split('.').map(str::parse);
        match (numbers.next(), numbers.next()) {
            (Some(Ok(major)), Some(Ok(minor))) => Self(major, minor),
            _ => Self(u32::MAX, u32::MAX),
        }
    }
}
