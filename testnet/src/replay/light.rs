//! The model of light jobs. Traces say nothing about the load of a GPU, so it is drawn.

use std::collections::BTreeSet;
use std::f64::consts::TAU;

use gpuvine::model::sharing::{Measured, RunSize};
use gpuvine::model::time::Duration;
use rand::rngs::ChaCha12Rng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::trace::Job;

pub(super) const GPU_MIB: u32 = 80 << 10;
/// A light job takes its memory after so long, and is steady from then on.
pub(super) const STARTS_UP_FOR: Duration = Duration::from_secs(30);
/// The median part of a GPU's memory that a light job takes, and the standard deviation of its
/// logarithm.
const MEDIAN_MEMORY: f64 = 0.12;
const SPREAD: f64 = 0.6;
/// The utilization that a light job causes, in percent.
const LOAD: u32 = 20;
/// Each neighbour leaves a job this part of its speed, as pairs of light jobs have in the data of
/// Lucid (Hu and others, ASPLOS 2023).
const SPEED_BESIDE_ONE: f64 = 0.94;

/// Makes a part of the users light: their jobs on one node share their GPUs.
pub(super) fn choose(jobs: &mut [Job], part: f64, seed: u64) {
    let mut rng = ChaCha12Rng::seed_from_u64(!seed);
    let users: BTreeSet<String> = jobs.iter().map(|job| job.user.clone()).collect();
    let mut users = Vec::from_iter(users);
    users.shuffle(&mut rng);
    // The rounding is random, so that the part is right on average, also in a small lab.
    users.truncate((users.len() as f64 * part + rng.random::<f64>()) as usize);
    for job in jobs.iter_mut().filter(|job| job.nodes == 1 && users.contains(&job.user)) {
        let (radius, angle): (f64, f64) = rng.random();
        let normal = (-2.0 * (1.0 - radius).ln()).sqrt() * (TAU * angle).cos();
        let memory = (MEDIAN_MEMORY * (SPREAD * normal).exp()).min(1.0);
        job.shared_mib = Some((memory * f64::from(GPU_MIB)) as u32);
    }
}

/// What the node of a light job measures.
pub(super) fn measured(gpu_mib: u32) -> Measured {
    let size = RunSize { gpu_mib, gpu_load: LOAD, ..RunSize::default() };
    Measured { size, is_steady: true, idle_cpus: 0 }
}

/// How many times as long a job takes if its GPU has so many jobs.
pub(super) fn slowdown(jobs: usize) -> f64 {
    SPEED_BESIDE_ONE.powf(1.0 - jobs.max(1) as f64)
}
