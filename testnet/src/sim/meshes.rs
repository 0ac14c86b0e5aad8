//! The meshes that gpuvine is designed for.

use clap::ValueEnum;

/// A kind of mesh. Its machines without GPUs are laptops, except for the public one of friends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mesh {
    /// One server and five laptops of five people. A laptop has founded it.
    OneServer,
    /// Two servers and three laptops. Servers are drained, stop, and are called lost.
    TwoServers,
    /// Six servers and twenty laptops, with tickets that name their users.
    Lab,
    /// Ten servers on which people log in.
    Slurm,
    /// Four desktops and a small public machine.
    Friends,
}

impl Mesh {
    /// The number of GPUs of each machine.
    pub(crate) fn gpus(self) -> Vec<usize> {
        match self {
            Self::OneServer => vec![0, 2, 0, 0, 0, 0],
            Self::TwoServers => vec![2, 2, 0, 0, 0],
            Self::Lab => [vec![2; 6], vec![0; 20]].concat(),
            Self::Slurm => vec![2; 10],
            Self::Friends => vec![0, 1, 1, 1, 1],
        }
    }

    /// Whether a machine without GPUs runs as a service.
    pub(crate) fn is_service(self, machine: usize) -> bool {
        self == Self::Friends && machine == 0
    }

    /// Whether each machine belongs to another user.
    pub(crate) fn names_users(self) -> bool {
        self != Self::Slurm
    }

    /// The name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}
