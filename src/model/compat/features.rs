//! Which version of gpuvine supports what.

use crate::model::report::Report;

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
    /// It copies the files of jobs.
    Files,
    /// It runs a task of a job over several nodes.
    Gangs,
    /// It holds the records of other nodes' jobs.
    Holding,
    /// It installs images and Python packages.
    Installing,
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
    /// It gives a terminal to a command.
    Terminals,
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
            Feature::LentResults => Release::of(&self.software) >= Release::V0_4,
            Feature::Mandates => self.always_on.is_some(),
            Feature::Notifying => self.notifies,
            Feature::PackedData => self.unpacks_data,
            Feature::SharedGpus => self.shares_gpus,
            Feature::Steps => self.runs_steps,
            Feature::Terminals => self.gives_terminals,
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

/// The major and the minor number of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release(u32, u32);

impl Release {
    pub(crate) const V0_2: Self = Self(0, 2);
    pub(crate) const V0_4: Self = Self(0, 4);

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
