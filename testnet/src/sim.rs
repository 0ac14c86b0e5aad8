//! The simulator: the daemon's core in virtual time, on one thread, with injected faults. One seed
//! decides everything.
//!
//! A run starts a mesh, submits jobs and injects faults. Then it ends all faults and waits until
//! the mesh has recovered. [`invariants`] lists what must hold at any time, [`liveness`] what must
//! happen in the end.

pub(crate) mod agenda;
pub(crate) mod churn;
pub(crate) mod command;
pub(crate) mod disk;
pub(crate) mod invariants;
pub(crate) mod liveness;
pub(crate) mod machine;
pub(crate) mod members;
pub(crate) mod meshes;
pub(crate) mod network;
pub(crate) mod options;
pub(crate) mod platforms;
pub(crate) mod processor;
pub(crate) mod sabotage;
pub(crate) mod scenarios;
pub(crate) mod serving;
pub(crate) mod streams;
pub(crate) mod sweep;
pub(crate) mod trace;
pub(crate) mod world;

use self::options::{Fault, Options};
use self::sabotage::Sabotage;
use self::world::World;

/// Performs one run: first faults, then recovery.
pub(crate) fn run(options: Options, keep_trace: bool, sabotage: Option<Sabotage>) -> World {
    let mut world = World::new(options, keep_trace);
    // Other sabotages would keep the mesh from forming.
    world.sabotage = sabotage.filter(|it| *it == Sabotage::LaptopsStayOn);
    world.admit_members(sabotage);
    world.found();
    world.sabotage = sabotage;
    world.plan_work();
    if world.options.services {
        world.plan_service();
    }
    if world.options.faults.has(Fault::Temporary) {
        world.plan_temporary_nodes();
    }
    world.begin_chaos();
    let chaos = world.options.chaos;
    world.run(chaos);
    if world.options.services && world.settle_service().is_none() {
        return world;
    }
    if world.violation().is_none() {
        world.settle();
    }
    let has_night = world.options.faults.has(Fault::Sleep) && !world.options.services;
    if world.violation().is_none() && has_night {
        world.spend_a_night();
    }
    let retires = world.options.faults.has(Fault::Retire) && !world.options.services;
    if world.violation().is_none() && retires {
        world.retire_servers();
    }
    world
}

#[cfg(test)]
mod tests {
    use test_support::effort;

    use super::options::Wishes;
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        for seed in effort(4..5, 2..5) {
            let one = run(Options::draw(seed, &Wishes::default()), true, None);
            let two = run(Options::draw(seed, &Wishes::default()), true, None);
            assert_eq!(one.trace.lines(), two.trace.lines());
            assert!(one.trace.lines().len() > 100);
        }
    }

    #[test]
    fn a_few_seeds_break_no_rule() {
        for number in effort(6..9, 0..20) {
            let world = run(Options::draw(number, &Wishes::default()), false, None);
            assert_eq!(world.violation(), None, "seed {number}");
        }
    }

    #[test]
    fn a_few_seeds_with_lasting_jobs_break_no_rule() {
        for number in effort(6..8, 0..20) {
            let wishes = Wishes { hand_over: true, ..Wishes::default() };
            assert_eq!(
                run(Options::draw(number, &wishes), false, None).violation(),
                None,
                "{number}"
            );
        }
    }

    /// Seeds that broke a rule: number of jobs, faults, and what went wrong.
    const FOUND: [(u64, Option<usize>, &str, &str); 15] = [
        (
            1_225_002_055,
            None,
            "kill,suspend,split,oneway,isolate,reset,slow,gossiploss,drift,slowdisk,stubborn,torn,\
             vanish,liar",
            "a rule took a task for failed that had succeeded just before it was killed",
        ),
        (
            379_583_180,
            Some(3),
            "power,freeze,split,oneway,reset,lossy,gossiploss,stubborn,leave,cancel,olddisk,clone",
            "the rules did not know that a machine had become a holder before it was cloned",
        ),
        (
            424_242_607,
            Some(2),
            "kill,power,freeze,suspend,oneway,isolate,reset,slow,lossy,gossiploss,leave,cancel,torn,\
             vanish",
            "a task on a second node asked a home for ever that had given the job back",
        ),
        (
            7_003_217,
            Some(8),
            "suspend,lossy,gossiploss,stubborn,cancel,clone",
            "a task waited for input for ever, because a clone of its machine had reported it lost",
        ),
        (
            930_007_451,
            None,
            "suspend,isolate,gossiploss,drift,cancel",
            "a job started after one whose end only a holder knew",
        ),
        (
            941_005_306,
            Some(30),
            "kill,power,freeze,suspend,oneway,isolate,reset,slow,lossy,gossiploss,gpuloss,nostart,\
             leave,cancel,olddisk,prune",
            "a home with an old disk read its job's register again and again",
        ),
        (
            943_004_279,
            Some(11),
            "kill,freeze,suspend,split,oneway,isolate,reset,lossy,gossiploss,gpuloss,stubborn,\
             cancel,olddisk,clone,prune",
            "a home with an old disk repeated a write that no holder could accept",
        ),
        (
            944_000_418,
            None,
            "kill,freeze,suspend,split,slow,lossy,gossiploss,gpuloss,leave,cancel,torn,vanish",
            "a home that was also the controller stored an older record after a newer one",
        ),
        (
            970_007_793,
            None,
            "kill,freeze,suspend,split,oneway,isolate,slow,drift,slowdisk,gpuloss,stubborn,leave,\
             cancel,torn,vanish",
            "a job started after one that had ended when its new home took it over",
        ),
        (
            995_001_810,
            None,
            "kill,power,suspend,split,oneway,isolate,reset,slow,lossy,drift,slowdisk,gpuloss,\
             nostart,stubborn,leave,cancel,torn,vanish,prune",
            "a node that became a home again stored an end that the new record did not know",
        ),
        (
            251,
            None,
            "kill,power,freeze,suspend,slow,lossy,gossiploss,nostart,torn,liar,sleep,notify",
            "a job on several nodes waited again while its start was sent, and sent it twice",
        ),
        (
            710_000_201,
            None,
            "kill,freeze,suspend,oneway,isolate,slow,drift,slowdisk,gpuloss,nostart,stubborn,cancel,\
             olddisk,torn,sleep,notify",
            "a former holder became the home of an ended job, and told the laptop an old record",
        ),
        (
            710_000_237,
            None,
            "kill,power,split,oneway,isolate,reset,slow,lossy,gossiploss,drift,slowdisk,gpuloss,\
             nostart,leave,torn,vanish,prune,liar,notify",
            "a restarted home asked the first holders of an ended job, which had vanished",
        ),
        (
            720_000_162,
            None,
            "power,slow,olddisk,liar,sleep,notify",
            "a holder kept the URL of a job, because it did not know the last home",
        ),
        (
            3_053,
            None,
            "power,drift,slowdisk,stubborn,olddisk,torn,notify,preempt,overload,mixed",
            "a job on several nodes failed without a start, because its first task was lost",
        ),
    ];

    #[test]
    #[ignore = "slow"]
    fn found_seeds_break_no_rule_any_more() {
        for (seed, jobs, faults, what) in FOUND {
            let wishes = Wishes { jobs, faults: faults.parse().ok(), ..Wishes::default() };
            let world = run(Options::draw(seed, &wishes), false, None);
            assert_eq!(world.violation(), None, "seed {seed}: {what}");
        }
    }
}
