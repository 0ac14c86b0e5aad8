//! The figures of a replay. A job's wait is its end minus its submission minus its duration, so it
//! includes what interruptions cost.

use std::collections::BTreeMap;

use comfy_table::{CellAlignment, Table, presets};
use gpuvine::model::terms::SHORT;
use gpuvine::model::time::Duration;
use serde::Serialize;

use super::trace::Job;

/// A job with so many GPUs is large.
const LARGE: u32 = 8;

#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    pub(super) jobs: usize,
    pub(super) gpus: u32,
    pub(super) interruptions: u32,
    #[serde(flatten)]
    pub(super) gpuvine: Waits,
    pub(super) baselines: Vec<Waits>,
}

/// What one policy achieves.
#[derive(Debug, Serialize)]
pub(super) struct Waits {
    pub(super) policy: &'static str,
    pub(super) mean_wait_min: f64,
    p95_wait_min: f64,
    short_wait_min: f64,
    short_within_minute_percent: f64,
    worst_large_wait_h: f64,
    /// GPU time in which no job has advanced, up to the end of the last one.
    idle_gpu_hours: f64,
    mean_wait_min_by_user: BTreeMap<String, f64>,
    /// The waits of all jobs, the shortest first.
    #[serde(skip)]
    pub(super) minutes: Vec<f64>,
}

fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0, 0_u32), |(sum, count), value| (sum + value, count + 1));
    sum / f64::from(count.max(1))
}

impl Waits {
    pub(super) fn new(policy: &'static str, jobs: &[Job], waits: &[Duration], gpus: u32) -> Self {
        let all = || jobs.iter().zip(waits.iter().map(|wait| wait.as_secs_f64() / 60.0));
        let short = || all().filter(|(job, _)| job.runs < SHORT).map(|(_, wait)| wait);
        let large = all().filter(|(job, _)| job.gpus >= LARGE).map(|(_, wait)| wait / 60.0);
        let mut minutes: Vec<f64> = all().map(|(_, wait)| wait).collect();
        minutes.sort_by(f64::total_cmp);
        let mut users = BTreeMap::<&str, Vec<f64>>::new();
        all().for_each(|(job, wait)| users.entry(&job.user).or_default().push(wait));
        let ends = all().map(|(job, wait)| (job.submitted + job.runs).as_secs_f64() + wait * 60.0);
        let work: f64 = jobs.iter().map(|job| job.runs.as_secs_f64() * f64::from(job.gpus)).sum();
        Self {
            policy,
            mean_wait_min: mean(minutes.iter().copied()),
            p95_wait_min: minutes[(minutes.len() * 95).div_ceil(100) - 1],
            short_wait_min: mean(short()),
            short_within_minute_percent: 100.0 * mean(short().map(|wait| f64::from(wait <= 1.0))),
            worst_large_wait_h: large.fold(0.0, f64::max),
            idle_gpu_hours: (ends.fold(0.0, f64::max) * f64::from(gpus) - work).max(0.0) / 3_600.0,
            mean_wait_min_by_user: users
                .into_iter()
                .map(|(user, waits)| (user.into(), mean(waits.into_iter())))
                .collect(),
            minutes,
        }
    }
}

impl Comparison {
    pub(super) fn policies(&self) -> impl Iterator<Item = &Waits> {
        [&self.gpuvine].into_iter().chain(&self.baselines)
    }

    pub(super) fn tables(&self) -> String {
        let row = |name: &str, value: &dyn Fn(&Waits) -> f64| -> Vec<String> {
            let cells = self.policies().map(|it| format!("{:.1}", value(it)));
            [name.to_owned()].into_iter().chain(cells).collect()
        };
        let figures = vec![
            row("mean wait, min", &|it| it.mean_wait_min),
            row("95th percentile, min", &|it| it.p95_wait_min),
            row("short jobs (under 15 min), min", &|it| it.short_wait_min),
            row("of those, within a minute, %", &|it| it.short_within_minute_percent),
            row("worst large job (8 GPUs or more), h", &|it| it.worst_large_wait_h),
            row("idle GPU time, h", &|it| it.idle_gpu_hours),
        ];
        let users = self.gpuvine.mean_wait_min_by_user.keys();
        let users = users.map(|user| row(user, &|it| it.mean_wait_min_by_user[user])).collect();
        let (figures, users) =
            (self.table("", figures), self.table("mean wait by user, min", users));
        let Self { jobs, gpus, interruptions, .. } = self;
        format!("{jobs} jobs on {gpus} GPUs; {interruptions} interruptions\n\n{figures}\n\n{users}")
    }

    fn table(&self, title: &str, rows: Vec<Vec<String>>) -> Table {
        let mut table = Table::new();
        table.load_style(presets::ASCII_MARKDOWN);
        table.set_header([title].into_iter().chain(self.policies().map(|it| it.policy)));
        table.add_rows(rows);
        table.column_iter_mut().skip(1).for_each(|it| it.set_cell_alignment(CellAlignment::Right));
        table
    }
}
