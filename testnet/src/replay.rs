//! The command `testnet replay`: how long the jobs of a trace would wait.

mod baselines;
mod cluster;
mod light;
mod plot;
#[cfg(test)]
mod tests;
mod trace;
mod waits;

use std::path::PathBuf;
use std::process::ExitCode;

use gpuvine::model::gang::NODES_MAX;
use gpuvine::model::report::GPUS_MAX;
use gpuvine::model::terms::SHORT;
use gpuvine::model::time::Duration;
use indicatif::ProgressBar;
use rand::rngs::ChaCha12Rng;
use rand::{RngExt as _, SeedableRng as _};

use self::baselines::Order;
use self::trace::Job;
use self::waits::{Comparison, Waits};
use crate::console::{print, tell};

pub(crate) const EXAMPLES: &str = "Examples:
  testnet replay jobs.csv --gpus 64 --preemptible 0.5 --plot waits.svg
  sacct -a -X -S now-30days --parsable2 \\
    -o JobID,User,Submit,Eligible,Start,Elapsed,Timelimit,AllocTRES > month.txt
  testnet replay month.txt --gpus 32 --gpus-per-node 4";

#[derive(Debug, clap::Args)]
pub(crate) struct Replay {
    /// A CSV file with the columns submit_s, duration_s, gpus and user, or the output of
    /// `sacct --parsable2`
    file: PathBuf,
    /// Number of GPUs in the cluster
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16_384))]
    gpus: u32,
    /// Number of GPUs in each node; larger jobs run on several
    #[arg(long, value_name = "N", default_value_t = 8)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=GPUS_MAX as i64))]
    gpus_per_node: u32,
    /// Share of the jobs that agree to interruptions, each of which costs 60 s
    #[arg(long, value_name = "0..1", default_value_t = 0.0, value_parser = share)]
    preemptible: f64,
    /// Share of the users whose jobs on one node are light, and have `--share`
    #[arg(long, value_name = "0..1", default_value_t = 0.0, value_parser = share)]
    #[arg(conflicts_with = "preemptible")]
    light: f64,
    /// Give the jobs of less than 15 minutes `--time 15m`
    #[arg(long)]
    short_time: bool,
    /// Change each duration by up to 2 %, and choose other preemptible jobs
    #[arg(long, value_name = "SEED")]
    vary: Option<u64>,
    /// Draw the waits, as SVG
    #[arg(long, value_name = "FILE", value_parser = plot::path)]
    plot: Option<PathBuf>,
    /// Print JSON instead of tables
    #[arg(long)]
    json: bool,
}

fn share(text: &str) -> Result<f64, &'static str> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or("a share is a number from 0 to 1, such as 0.5")
}

impl Replay {
    pub(crate) fn run(&self) -> ExitCode {
        match self.report() {
            Ok(text) => {
                print(&text);
                ExitCode::SUCCESS
            }
            Err(why) => {
                tell(&why);
                ExitCode::FAILURE
            }
        }
    }

    fn report(&self) -> Result<String, String> {
        let in_file = |why: String| format!("{}: {why}", self.file.display());
        let (mut jobs, left_out) = trace::read(&self.file).map_err(in_file)?;
        if left_out > 0 {
            tell(&format!("jobs that have not run on GPUs are left out: {left_out}"));
        }
        if jobs.iter().all(|job| job.user == trace::NO_USER) {
            tell("all jobs count as those of one user; for the fair share, name a column `user`");
        }
        let firsts = (0..self.gpus).step_by(self.gpus_per_node as usize);
        let nodes: Vec<u32> =
            firsts.map(|first| self.gpus_per_node.min(self.gpus - first)).collect();
        self.prepare(&mut jobs, &nodes).map_err(in_file)?;
        light::choose(&mut jobs, self.light, self.vary.unwrap_or(0));
        let bar = ProgressBar::new(jobs.len() as u64);
        let replayed = cluster::replay(&jobs, &nodes, &bar);
        bar.finish_and_clear();
        let (waits, interruptions) = replayed.map_err(in_file)?;
        let of = |name, waits: Vec<Duration>| Waits::new(name, &jobs, &waits, self.gpus);
        let mut baselines = vec![
            of("order of submission", baselines::replay(&jobs, &nodes, Order::Submission)),
            of("least GPU time first", baselines::replay(&jobs, &nodes, Order::LeastGpuTime)),
        ];
        let recorded: Option<Vec<_>> = jobs.iter().map(|job| job.waited).collect();
        baselines.extend(recorded.map(|waits| of("as recorded", waits)));
        let gpuvine = of("gpuvine", waits);
        let all =
            Comparison { jobs: jobs.len(), gpus: self.gpus, interruptions, gpuvine, baselines };
        if let Some(path) = &self.plot {
            let written = std::fs::write(path, plot::svg(&all));
            written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        }
        match self.json {
            true => serde_json::to_string_pretty(&all).map_err(|error| error.to_string()),
            false => Ok(all.tables()),
        }
    }

    /// Applies the options to the jobs, and spreads each over as many nodes as it needs.
    fn prepare(&self, jobs: &mut [Job], nodes: &[u32]) -> Result<(), String> {
        let mut rng = ChaCha12Rng::seed_from_u64(self.vary.unwrap_or(0));
        for job in jobs {
            if self.vary.is_some() {
                job.runs = job.runs.mul_f64(rng.random_range(0.98..1.02));
            }
            job.is_preemptible = rng.random::<f64>() < self.preemptible;
            if self.short_time && job.runs < SHORT {
                job.limit = Some(job.limit.unwrap_or(SHORT).min(SHORT));
            }
            job.nodes = job.gpus.div_ceil(self.gpus_per_node);
            let able = nodes.iter().filter(|gpus| **gpus >= job.gpus_per_node()).count();
            if job.nodes > NODES_MAX {
                return Err(format!(
                    "line {}: a job runs on at most {NODES_MAX} nodes: raise --gpus-per-node",
                    job.line
                ));
            }
            if able < job.nodes as usize {
                let (line, gpus, all) = (job.line, job.gpus, self.gpus);
                return Err(format!(
                    "line {line}: a job of {gpus} GPUs does not fit into --gpus {all} as {} times \
                     {}: change that or --gpus-per-node",
                    job.nodes,
                    job.gpus_per_node()
                ));
            }
        }
        Ok(())
    }
}
