//! Runs many seeds on all cores. The first failure is reduced to the smallest run that still fails.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use gpuvine::model::time::Duration;

use super::invariants::Violation;
use super::options::{Faults, Options, Wishes};
use super::sabotage::Sabotage;

/// How many smaller runs to try after a failure.
const TRIES_MAX: usize = 60;

/// A run that breaks a rule.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) seed: u64,
    /// The options that make it small.
    pub(crate) wishes: Wishes,
    pub(crate) violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\nreplay: testnet sim --seed {}", self.violation, self.seed)?;
        let Wishes { mesh, nodes, gpus, jobs, chaos, faults, without, .. } = &self.wishes;
        let Wishes { services, roles, hand_over, share, .. } = self.wishes;
        let flags =
            [("hand-over", hand_over), ("share", share), ("services", services), ("roles", roles)];
        for (flag, _) in flags.into_iter().filter(|(_, is_set)| *is_set) {
            write!(f, " --{flag}")?;
        }
        if let Some(mesh) = mesh {
            write!(f, " --mesh {}", mesh.name())?;
        }
        for (flag, value) in [("nodes", nodes), ("gpus", gpus), ("jobs", jobs)] {
            if let Some(value) = value {
                write!(f, " --{flag} {value}")?;
            }
        }
        if let Some(chaos) = chaos {
            write!(f, " --hours {}", chaos.as_secs_f64() / 3_600.0)?;
        }
        if let Some(without) = without {
            write!(f, " --without {without}")?;
        }
        match faults {
            Some(faults) => write!(f, " --faults {faults}"),
            None => Ok(()),
        }
    }
}

/// A random seed.
pub(crate) fn fresh() -> u64 {
    use std::hash::{BuildHasher as _, Hasher as _};
    // The standard library draws its hash keys from the system. Small numbers are easier to type.
    std::hash::RandomState::new().build_hasher().finish() % 1_000_000_000
}

/// Performs one run. A panic counts as a broken rule.
pub(crate) fn attempt(
    seed: u64,
    wishes: &Wishes,
    sabotage: Option<Sabotage>,
) -> Result<(u64, Duration), Violation> {
    let options = Options::draw(seed, wishes);
    let world = catch_unwind(AssertUnwindSafe(|| super::run(options, false, sabotage)));
    match world {
        Ok(world) => match world.violation() {
            None => Ok((world.events, world.elapsed())),
            Some(violation) => Err(violation.clone()),
        },
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            let what = text.unwrap_or_else(|| "the panic has no message".to_owned());
            Err(Violation { rule: "nothing_panics", what })
        }
    }
}

/// Runs `seeds` seeds, starting with `from`. Returns the number of events and the virtual time, or
/// the first failure, reduced to a small run.
pub(crate) fn sweep(
    from: u64,
    seeds: u64,
    wishes: &Wishes,
) -> Result<(u64, Duration), Box<Failure>> {
    let next = AtomicU64::new(0);
    let bar = indicatif::ProgressBar::new(seeds);
    let results = Mutex::new((0, Duration::ZERO, BTreeMap::new()));
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= seeds {
                return;
            }
            let seed = from.wrapping_add(number);
            let result = attempt(seed, wishes, None);
            let mut results = results.lock().unwrap_or_else(PoisonError::into_inner);
            match result {
                Ok((events, time)) => {
                    results.0 += events;
                    results.1 += time;
                }
                Err(violation) => {
                    // The other threads finish their runs and start no more.
                    next.store(seeds, Ordering::Relaxed);
                    results.2.insert(seed, violation);
                }
            }
            bar.inc(1);
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));
    bar.finish_and_clear();
    let (events, time, mut failures) = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    match failures.pop_first() {
        None => Ok((events, time)),
        Some((seed, violation)) => Err(Box::new(shrink(seed, wishes.clone(), violation))),
    }
}

/// Reduces faults, jobs, machines and time as long as a rule is still broken.
fn shrink(seed: u64, mut wishes: Wishes, mut violation: Violation) -> Failure {
    let mut tries = 0;
    loop {
        let now = Options::draw(seed, &wishes);
        let smaller = candidates(&now, &wishes);
        let better = smaller.into_iter().find_map(|wishes| {
            tries += 1;
            if tries > TRIES_MAX {
                return None;
            }
            attempt(seed, &wishes, None).err().map(|violation| (wishes, violation))
        });
        match better {
            Some((smaller, broken)) => (wishes, violation) = (smaller, broken),
            None => return Failure { seed, wishes, violation },
        }
    }
}

fn candidates(now: &Options, wishes: &Wishes) -> Vec<Wishes> {
    let mut all = Vec::new();
    let nodes = now.gpus.len();
    if nodes > 2 && wishes.mesh.is_none() {
        all.push(Wishes { nodes: Some(nodes - 1), ..wishes.clone() });
    }
    if now.jobs > 1 {
        all.push(Wishes { jobs: Some(now.jobs / 2), ..wishes.clone() });
        all.push(Wishes { jobs: Some(now.jobs - 1), ..wishes.clone() });
    }
    if now.chaos > Duration::from_secs(4) {
        all.push(Wishes { chaos: Some(now.chaos / 2), ..wishes.clone() });
    }
    for fault in &now.faults.0 {
        let mut fewer = now.faults.0.clone();
        fewer.remove(fault);
        all.push(Wishes { faults: Some(Faults(fewer)), ..wishes.clone() });
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_prints_the_command_that_repeats_it() {
        let failure = Failure {
            seed: 7,
            wishes: Wishes { nodes: Some(3), faults: "kill".parse().ok(), ..Wishes::default() },
            violation: Violation { rule: "r", what: "w".into() },
        };
        let command = "BROKEN r: w\nreplay: testnet sim --seed 7 --nodes 3 --faults kill";
        assert_eq!(failure.to_string(), command);
    }
}
