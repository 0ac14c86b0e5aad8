//! Several jobs in one table: the arguments in which they differ, and their metrics. `gpuvine
//! compare`, the page and the Python package show it.

mod arguments;
mod choice;

use std::collections::BTreeMap;
use std::path::Path;

use futures::{StreamExt as _, stream};
use serde::Serialize;

use super::Error;
use super::project::sweeps::{has_mark, place_of};
use crate::api::client::{Client, ClientError, Metrics};
use crate::api::{Code, JobStatus, JobView};
use crate::metrics::{Axis, Curve, is_better_when_low, is_metric, is_of_validation, key_of, rank};
use crate::model::id::{split_element, whole_job};
use crate::model::order::Order as _;
use crate::model::text::printable;

/// Jobs that are asked for at the same time.
const AT_ONCE: usize = 16;

#[derive(Debug, Serialize)]
pub(crate) struct Comparison {
    /// The arguments in which the runs differ.
    pub(crate) arguments: Vec<String>,
    /// The metrics of all runs. The loss of the training comes first.
    pub(crate) metrics: Vec<String>,
    /// The metric that decides the order.
    pub(crate) sorted_by: Option<String>,
    /// The id of the first run, unless that has failed or lacks a value.
    pub(crate) best: Option<String>,
    pub(crate) runs: Vec<Run>,
    /// Why runs or values are missing.
    pub(crate) missing: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Run {
    pub(crate) id: String,
    /// Its index, if all runs are of one array, and otherwise its id.
    pub(crate) run: String,
    pub(crate) state: JobStatus,
    pub(crate) arguments: BTreeMap<String, String>,
    /// Where this machine has its results, if it is a run of a sweep.
    pub(crate) results: Option<String>,
    /// How far its first metric is, and what that counts.
    pub(crate) position: Option<f64>,
    pub(crate) axis: Option<Axis>,
    /// The last or the best value of each metric. `None` if that is not finite.
    pub(crate) values: BTreeMap<String, Option<f64>>,
    pub(crate) curves: BTreeMap<String, Curve>,
}

/// What decides the order of the runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranking {
    /// `None` lets gpuvine choose.
    pub(crate) metric: Option<String>,
    /// Whether the best value of each curve counts, and not its last one.
    pub(crate) takes_best: bool,
}

impl Ranking {
    /// The value that stands for a curve. `None` if it is not finite.
    fn value_of(&self, curve: &Curve) -> Option<f64> {
        match (self.takes_best && is_metric(&curve.name), is_better_when_low(&curve.name)) {
            (false, _) => curve.last,
            (true, true) => curve.min,
            (true, false) => curve.max,
        }
    }
}

impl Comparison {
    /// Compares the jobs that these words mean, with at most so many points of each curve.
    pub(crate) async fn of(
        named: &[String],
        ranking: &Ranking,
        points: usize,
        client: &Client,
    ) -> Result<Self, Error> {
        let (chosen, mut missing) = choice::runs(named, client).await?;
        let read = stream::iter(&chosen).map(|(home, id)| read(home, id, points));
        let (mut found, mut errors) = (Vec::new(), Vec::new());
        for read in read.buffered(AT_ONCE).collect::<Vec<_>>().await {
            match read {
                Ok(run) => found.push(run),
                Err(error) => errors.push(error),
            }
        }
        if let Some(error) = errors.pop_if(|_| found.is_empty()) {
            return Err(error.into());
        }
        missing.extend(errors.iter().map(ToString::to_string));
        missing.extend(found.iter().filter_map(|(_, metrics)| metrics.missing.clone()));
        missing.extend(found.iter().find_map(|(_, metrics)| several_trainings(&metrics.curves)));
        missing.sort_unstable();
        missing.dedup();
        let mut comparison = Self::new(found, ranking, missing);
        comparison.sort(ranking)?;
        Ok(comparison)
    }

    fn new(found: Vec<(JobView, Metrics)>, ranking: &Ranking, missing: Vec<String>) -> Self {
        let jobs: Vec<&JobView> = found.iter().map(|(job, _)| job).collect();
        let (arguments, values) = arguments::differing(&jobs);
        let is_one_array = jobs.windows(2).all(|pair| choice::are_siblings(pair[0], pair[1]));
        // Runs may have one metric under different names, as long as some have written no file yet.
        let mut columns: Vec<(String, String)> = Vec::new();
        let mut runs = Vec::new();
        for ((job, Metrics { curves, .. }), arguments) in found.into_iter().zip(values) {
            let index = split_element(&job.id).map(|(_, index)| index);
            let mut run = Run {
                run: index
                    .filter(|_| is_one_array)
                    .map_or_else(|| job.id.clone(), |it| it.to_string()),
                state: job.state,
                arguments,
                results: results_of(&job),
                position: curves.first().and_then(Curve::position),
                axis: curves.first().map(|curve| curve.axis),
                values: BTreeMap::new(),
                curves: BTreeMap::new(),
                id: job.id,
            };
            let names: Vec<String> = curves.iter().map(|curve| curve.name.clone()).collect();
            for curve in curves {
                let key = key_of(&curve.name);
                let is_free = |name| !names.contains(name) && !run.curves.contains_key(name);
                let exact = columns.iter().find(|(_, name)| *name == curve.name);
                let alike = columns.iter().find(|(known, name)| *known == key && is_free(name));
                let known = exact.or(alike).map(|(_, name)| name.clone());
                columns.extend(known.is_none().then(|| (key, curve.name.clone())));
                let name = known.unwrap_or_else(|| curve.name.clone());
                run.values.insert(name.clone(), ranking.value_of(&curve));
                run.curves.insert(name, curve);
            }
            runs.push(run);
        }
        columns.order_by_key(|(key, name)| rank(key, name));
        let metrics = columns.into_iter().map(|(_, name)| name).collect();
        Self { arguments, metrics, sorted_by: None, best: None, runs, missing }
    }

    /// The metric that a user means by a name.
    pub(crate) fn metric(&self, name: &str) -> Result<&String, Error> {
        let exact = self.metrics.iter().find(|metric| *metric == name);
        let with_key = |key: String| self.metrics.iter().find(|metric| key_of(metric) == key);
        // `acc` means `val_acc` rather than `train_acc`.
        let of_validation =
            with_key(format!("val_{}", key_of(name))).filter(|_| !name.contains("train"));
        let found = exact.or(of_validation).or_else(|| with_key(key_of(name)));
        found.ok_or_else(|| {
            let told = Error::usage(format!("no run has the metric `{}`", printable(name)));
            match self.metrics.is_empty() {
                true => told,
                false => told.hint(format!("the runs have {}", self.metrics.join(", "))),
            }
        })
    }

    /// Puts the best run first. Runs that have failed or lack a finite value come last.
    fn sort(&mut self, ranking: &Ranking) -> Result<(), Error> {
        let usual = self.metrics.iter().filter(|name| is_metric(name));
        // The loss of an agent says little about how well it acts.
        let is_reward = |name: &str| name.contains("rew") || name.contains("return");
        let usual = usual.min_by_key(|name| {
            let is_of_one_batch = name.ends_with("step");
            (!is_reward(name), !is_of_validation(name), name.contains("test"), is_of_one_batch)
        });
        let named = ranking.metric.as_deref().map(|name| self.metric(name)).transpose()?;
        let Some(metric) = named.or(usual).cloned() else { return Ok(()) };
        let sign = if is_better_when_low(&metric) { 1.0 } else { -1.0 };
        let score = |run: &Run| {
            let has_failed = run.state.is_ended() && run.state != JobStatus::Succeeded;
            let value = run.values.get(&metric).copied().flatten();
            (value.is_none(), has_failed, sign * value.unwrap_or(0.0))
        };
        self.runs.order_by(|one, other| {
            score(one).partial_cmp(&score(other)).unwrap_or(std::cmp::Ordering::Equal)
        });
        let best = self.runs.first().filter(|run| matches!(score(run), (false, false, _)));
        self.best = best.map(|run| run.id.clone());
        self.sorted_by = Some(metric);
        Ok(())
    }
}

/// The place of a run's results, unless its sweep's folder is gone or belongs to another sweep.
fn results_of(job: &JobView) -> Option<String> {
    let (sweep, place) = (job.details.sweep.as_ref()?, place_of(job)?);
    let folder = Path::new(sweep.folder.as_ref()?);
    if has_mark(folder, sweep.id) {
        return Some(place);
    }

    let directory = Path::new(job.command_line.as_ref()?.directory.as_ref()?);
    has_mark(&directory.join(folder), sweep.id).then(|| directory.join(place).display().to_string())
}

fn several_trainings(curves: &[Curve]) -> Option<String> {
    let Curve { name, beginnings, .. } = curves.first().filter(|curve| curve.beginnings > 1)?;
    Some(format!(
        "the steps of {name} begin {beginnings} times in one job, as with several trainings, and \
         only the last one counts; --each gives each training a run"
    ))
}

async fn read(home: &Client, id: &str, points: usize) -> Result<(JobView, Metrics), ClientError> {
    let job = home.job(id).await?;
    let metrics = match home.metrics(id, points).await {
        Err(ClientError::Api(error)) if error.is(Code::NoSuchPath) => {
            let missing = Some(format!("{} has a version before 0.5", job.home));
            Metrics { curves: Vec::new(), missing }
        }
        Ok(Metrics { curves, missing: None }) if job.files_removed.is_some() => {
            let job = whole_job(id);
            Metrics { curves, missing: Some(format!("the nodes have removed the files of {job}")) }
        }
        metrics => metrics?,
    };
    Ok((job, metrics))
}

/// How far a running job is, as in `step 6100, loss 0.264`. `None` if it has no metrics.
pub(crate) async fn progress_of(job: &str, client: &Client) -> Option<String> {
    let metrics = client.at_home(job, async |home, job| home.metrics(job, 1).await).await.ok()?;
    let curve = metrics.curves.first().filter(|curve| is_metric(&curve.name))?;
    let axis = if curve.axis == Axis::Epoch { "epoch" } else { "step" };
    let position =
        curve.position().map(|position| format!("{axis} {}, ", short_position(position)));
    Some(format!("{}{} {}", position.unwrap_or_default(), curve.name, short_value(curve.last)))
}

pub(crate) fn short_position(position: f64) -> String {
    ((position * 100.0).round() / 100.0).to_string()
}

/// A value with about four digits.
pub(crate) fn short_value(value: Option<f64>) -> String {
    match value.map(|value| (value, value.abs())) {
        None => "NaN".into(),
        Some((_, 0.0)) => "0".into(),
        Some((value, ..0.0001 | 1e6..)) => format!("{value:.2e}"),
        Some((value, size)) => {
            let decimals = (3.0 - size.log10().floor()).max(0.0) as usize;
            let text = format!("{value:.decimals$}");
            // The program may have printed fewer digits.
            text.parse::<f64>().map_or(text, |rounded| rounded.to_string())
        }
    }
}
