//! The parameters of a run, all drawn from one seed: machines, network, faults and jobs.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use gpuvine::model::time::Duration;
use rand::rngs::ChaCha12Rng;
use rand::{RngExt as _, SeedableRng as _};

use super::members::Member;
use super::meshes::Mesh;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Fault {
    /// A daemon is killed and restarted. Its tasks keep running.
    Kill,
    /// A machine loses power. Its tasks die and writes that were not synced are lost.
    Power,
    /// A daemon is stopped with SIGSTOP and continues later.
    Freeze,
    /// A machine is suspended with all its tasks and wakes up later.
    Suspend,
    /// The mesh is split into two parts.
    Split,
    /// Data from one machine to another is blocked, but not in the other direction.
    OneWay,
    /// One machine is cut off from all others.
    Isolate,
    /// Connections are reset.
    Reset,
    /// A link is a hundred times slower.
    Slow,
    /// Messages between cores are lost, doubled and reordered.
    Lossy,
    /// Gossip is lost.
    GossipLoss,
    /// Clocks run at different rates.
    Drift,
    /// Disks are slow.
    SlowDisk,
    /// GPUs vanish and come back.
    GpuLoss,
    /// Some processes cannot be started.
    NoStart,
    /// Processes ignore SIGTERM, leave child processes behind, or cannot be killed for a while.
    Stubborn,
    /// A daemon leaves the mesh as if its operator had asked for it, and comes back.
    Leave,
    /// Users cancel and hold jobs at any time, and submit some that begin later or after others.
    Cancel,
    /// A machine starts with an old image of its disk.
    OldDisk,
    /// A machine's disk is copied to a second machine, which runs with the same identity.
    Clone,
    /// A crash leaves the last writes incomplete: a commit's counters without its records, or empty
    /// files of a task after a power loss.
    Torn,
    /// A machine disappears forever, with its jobs and tasks.
    Vanish,
    /// Nodes keep the outcomes of very few tasks.
    Prune,
    /// A member sends wrong rumours about who is alive.
    Liar,
    /// Machines without GPUs are laptops. They are closed at any time, and in the end all for a
    /// night.
    Sleep,
    /// Jobs have notifications, and their receiver is slow, fails or refuses them at times.
    Notify,
    /// A machine is drained for a while. It may stop as soon as it has handed its jobs over.
    Drain,
    /// One of two servers loses power for long, and a person calls it lost.
    Lost,
    /// Half of the jobs are preemptible. Owners lend their machines and take them back, and
    /// controllers also ask jobs to give way that have not agreed.
    Preempt,
    /// One daemon or all get so little processor time that their work piles up.
    Overload,
    /// An admin expels the machines that vanish.
    Expel,
    /// An admin has reserved a GPU for somebody else until the faults end.
    Reserve,
    /// Machines have different processors and GPUs, some are broken, and jobs do not fit all.
    Mixed,
    /// Temporary nodes join, run tasks, and leave or vanish.
    Temporary,
    /// In the end, servers are drained and leave for good, one after another.
    Retire,
    /// Attached jobs last and are handed over, and machines fail at each step of that.
    HandOver,
    /// Many jobs have `--share` without a size. Some of their runs grow late, and harm others.
    Share,
}

impl Fault {
    /// Whether it lasts for the whole fault phase instead of happening now and then.
    pub(crate) fn lasts(self) -> bool {
        matches!(
            self,
            Self::Lossy
                | Self::GossipLoss
                | Self::Drift
                | Self::SlowDisk
                | Self::NoStart
                | Self::Stubborn
                | Self::Cancel
                | Self::Torn
                | Self::Prune
                | Self::Notify
                | Self::Expel
                | Self::Reserve
                | Self::Mixed
                | Self::Temporary
                | Self::Retire
                | Self::HandOver
                | Self::Share
        )
    }

    fn name(self) -> String {
        format!("{self:?}").to_ascii_lowercase()
    }
}

/// The faults that may happen in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults(pub(crate) BTreeSet<Fault>);

impl Faults {
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.0.contains(&fault)
    }
}

impl FromStr for Faults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all: BTreeSet<Fault> = Fault::value_variants().iter().copied().collect();
        match text {
            "all" => return Ok(Self(all)),
            "none" => return Ok(Self::default()),
            _ => {}
        }
        let one = |word: &str| {
            all.iter().copied().find(|fault| fault.name() == word.trim()).ok_or_else(|| {
                let known: Vec<String> = all.iter().map(|fault| fault.name()).collect();
                format!("unknown fault `{word}`; use all, none, {}", known.join(", "))
            })
        };
        text.split(',').map(one).collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        let names: Vec<String> = self.0.iter().map(|fault| fault.name()).collect();
        f.write_str(&names.join(","))
    }
}

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    /// Number of GPUs of each machine.
    pub(crate) gpus: Vec<usize>,
    /// The kind of mesh, unless its machines are random.
    pub(crate) mesh: Option<Mesh>,
    /// Number of jobs that users submit during the fault phase.
    pub(crate) jobs: usize,
    /// Length of the fault phase.
    pub(crate) chaos: Duration,
    /// How long the recovery after the last fault may take.
    pub(crate) calm: Duration,
    pub(crate) faults: Faults,
    /// Average time between two faults.
    pub(crate) fault_every: Duration,
    /// Minimum latency of a message.
    pub(crate) latency: Duration,
    /// Whether users also run a service.
    pub(crate) services: bool,
    /// The membership of each machine. If there are none, all machines have all roles.
    pub(crate) members: Vec<Member>,
    /// How many ended jobs a daemon remembers.
    pub(crate) keep_jobs: usize,
}

/// The longest time that a job can use a GPU, including processes that cannot be killed.
const LONGEST_JOB: Duration = Duration::from_secs(60);

/// Parameters that the user has set. The seed decides the others.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Wishes {
    /// A kind of mesh, in place of random machines; its laptops sleep
    #[arg(long, value_name = "KIND", conflicts_with_all = ["nodes", "gpus"])]
    pub(crate) mesh: Option<Mesh>,
    /// Number of nodes
    #[arg(long, value_name = "N")]
    pub(crate) nodes: Option<usize>,
    /// Total number of GPUs
    #[arg(long, value_name = "N")]
    pub(crate) gpus: Option<usize>,
    /// Number of jobs
    #[arg(long, value_name = "N")]
    pub(crate) jobs: Option<usize>,
    /// Virtual hours with faults; may be a fraction
    #[arg(long = "hours", value_name = "HOURS", value_parser = parse_hours)]
    pub(crate) chaos: Option<Duration>,
    /// Faults that may happen: all, none, or a list separated by commas
    #[arg(long, value_name = "SET")]
    pub(crate) faults: Option<Faults>,
    /// Faults that the seed does not draw, separated by commas
    #[arg(long, value_name = "SET")]
    pub(crate) without: Option<Faults>,
    /// Also run a service, in a small mesh with few other jobs
    #[arg(long)]
    pub(crate) services: bool,
    /// Give the machines different roles and users, and cut their network
    #[arg(long, conflicts_with = "services")]
    pub(crate) roles: bool,
    /// Let attached jobs last, so that they are handed over
    #[arg(long)]
    pub(crate) hand_over: bool,
    /// Let runs share GPUs by their measured sizes
    #[arg(long)]
    pub(crate) share: bool,
}

fn parse_hours(text: &str) -> Result<Duration, String> {
    let hours: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    Duration::try_from_secs_f64(hours * 3_600.0).map_err(|error| error.to_string())
}

impl Options {
    /// Draws the parameters of a seed. Each seed has a different set of faults, because frequent
    /// faults can hide the effects of others.
    pub(crate) fn draw(seed: u64, wishes: &Wishes) -> Self {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let nodes = rng.random_range(3..=if wishes.services { 5 } else { 8 });
        let nodes = wishes.nodes.unwrap_or(nodes).max(1);
        let mut gpus: Vec<usize> = (0..nodes)
            .map(|_| if rng.random_bool(0.3) { 0 } else { rng.random_range(1..=3) })
            .collect();
        gpus[0] = gpus[0].max(1);
        if let Some(wanted) = wishes.gpus {
            gpus = (0..nodes)
                .map(|node| wanted / nodes + usize::from(node < wanted % nodes))
                .collect();
        }
        let jobs = rng.random_range(10..=60);
        let jobs = if wishes.services { jobs % 4 } else { jobs };
        let chaos =
            Duration::from_secs(rng.random_range(20..=if wishes.services { 80 } else { 150 }));
        let share = rng.random_range(0.15..0.9);
        let earlier = Fault::value_variants().iter().filter(|it| **it < Fault::Liar);
        let mut drawn: BTreeSet<Fault> =
            earlier.copied().filter(|_| rng.random_bool(share)).collect();
        if drawn.contains(&Fault::Vanish) {
            // `Clone` and `OldDisk` can make two machines lose each other's addresses. If a third
            // one then vanishes, they can only meet again with the help of a person.
            drawn.retain(|fault| !matches!(fault, Fault::Clone | Fault::OldDisk));
        }
        let latency = if rng.random_bool(0.7) { 200..2_000 } else { 10_000..80_000 };
        let fault_every = Duration::from_millis(rng.random_range(500..8_000));
        let latency = Duration::from_micros(rng.random_range(latency));
        // Drawn last: the seeds that earlier bugs and tests name keep their meaning.
        if rng.random_bool(share) {
            drawn.insert(Fault::Liar);
        }
        if rng.random_bool(0.5) {
            drawn.insert(Fault::Sleep);
        }
        drawn.extend((!seed.is_multiple_of(4)).then_some(Fault::Notify));
        drawn.extend((seed % 3 == 2).then_some(Fault::Preempt));
        drawn.extend((seed % 7 < 2).then_some(Fault::Overload));
        drawn.extend((seed % 11 < 7).then_some(Fault::Expel));
        drawn.extend((seed % 13 < 3).then_some(Fault::Reserve));
        drawn.extend((seed % 17 >= 8).then_some(Fault::Mixed));
        drawn.extend(wishes.roles.then_some(Fault::Isolate));
        drawn.extend((seed % 19 < 7).then_some(Fault::Temporary));
        drawn.extend((seed % 23 < 12).then_some(Fault::Retire));
        drawn.extend(wishes.hand_over.then_some(Fault::HandOver));
        drawn.extend(wishes.share.then_some(Fault::Share));
        drawn.retain(|fault| !wishes.without.as_ref().is_some_and(|without| without.has(*fault)));
        let mut faults = wishes.faults.clone().unwrap_or(Faults(drawn));
        let is_open = faults.has(Fault::Sleep) && wishes.nodes.is_none() && wishes.gpus.is_none();
        let fits = |mesh: &Mesh| !wishes.services || !matches!(mesh, Mesh::Lab | Mesh::Slurm);
        let mesh = wishes.mesh.or_else(|| draw_mesh(&mut rng).filter(|it| is_open && fits(it)));
        if let Some(mesh) = mesh {
            gpus = mesh.gpus();
            faults.0.insert(Fault::Sleep);
            if mesh == Mesh::TwoServers && wishes.faults.is_none() {
                faults.0.extend([Fault::Drain, Fault::Lost]);
            }
        }
        // All jobs may still be waiting when the last fault ends.
        let all = u64::try_from(wishes.jobs.unwrap_or(jobs)).unwrap_or(u64::MAX);
        let share_of_one = all / gpus.iter().sum::<usize>().max(1) as u64;
        // Tasks that may lose contact can run for 270 s, start again twice, and wait for others.
        let calm = Duration::from_secs(3_000 + share_of_one.min(10_000) * LONGEST_JOB.as_secs());
        let mut options = Self {
            seed,
            gpus,
            mesh,
            jobs: wishes.jobs.unwrap_or(jobs),
            chaos: wishes.chaos.unwrap_or(chaos),
            calm,
            faults,
            fault_every,
            latency,
            services: wishes.services,
            members: Vec::new(),
            keep_jobs: 10_000,
        };
        if wishes.roles {
            options.members = Member::draw_all(&options.gpus, mesh, options.rng(20));
        }
        options
    }

    /// Whether a machine is always on. Without laptops, all are or none is.
    pub(crate) fn stays_on(&self, machine: usize) -> bool {
        if !self.faults.has(Fault::Sleep) {
            return !self.seed.is_multiple_of(5);
        }
        self.gpus.get(machine).is_some_and(|gpus| *gpus > 0)
            || self.mesh.is_some_and(|mesh| mesh.is_service(machine))
    }

    /// The user that the membership of a machine names.
    pub(crate) fn user(&self, machine: usize) -> Option<String> {
        if let Some(member) = self.members.get(machine) {
            return member.user.clone();
        }
        self.mesh.is_some_and(Mesh::names_users).then(|| format!("user{machine}"))
    }

    /// A random generator for one part of the run, so that a change there does not affect other
    /// parts.
    pub(crate) fn rng(&self, part: u8) -> ChaCha12Rng {
        let mut seed = [part; 32];
        seed[..8].copy_from_slice(&self.seed.to_le_bytes());
        ChaCha12Rng::from_seed(seed)
    }
}

/// Large meshes are rare, because they take long.
fn draw_mesh(rng: &mut ChaCha12Rng) -> Option<Mesh> {
    match rng.random_range(0..20) {
        0 => Some(Mesh::Lab),
        1 => Some(Mesh::Slurm),
        2..=4 => Some(Mesh::Friends),
        5..=9 => Some(Mesh::OneServer),
        10..=12 => Some(Mesh::TwoServers),
        _ => None,
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}: {} nodes, {} GPUs, {} jobs, {} s, latency {:?}, faults {}",
            self.seed,
            self.gpus.len(),
            self.gpus.iter().sum::<usize>(),
            self.jobs,
            self.chaos.as_secs(),
            self.latency,
            self.faults
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_read_back_and_wrong_ones_are_named() {
        let faults: Faults = "kill,split".parse().unwrap();
        assert_eq!(faults.to_string().parse(), Ok(faults));
        assert!("flood".parse::<Faults>().unwrap_err().contains("unknown fault `flood`"));
    }
}
