//! Joins the series of a job's attempts into curves, and chooses one source for each metric.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Format;
use super::names::{is_metric, is_of_validation, key_of};
use super::series::{Point, SERIES_MAX, Series};
use crate::model::order::Order as _;

/// How often the steps in a file may go back. A resumed training appends to its file.
const RESUMPTIONS_MAX: usize = 16;

/// One metric of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Curve {
    pub(crate) name: String,
    /// `stdout`, `stderr` or the path of a file.
    pub(crate) source: String,
    pub(crate) axis: Axis,
    /// Positions on the axis with their values. A value is `null` if it is NaN or infinite.
    pub(crate) points: Vec<(f64, Option<f64>)>,
    /// The latest value; `null` if it is NaN or infinite.
    pub(crate) last: Option<f64>,
    pub(crate) min: Option<f64>,
    pub(crate) max: Option<f64>,
    /// How often its count begins in the latest attempt, as with several trainings in one job.
    /// `last` is from the last of them.
    pub(crate) beginnings: usize,
}

/// What the positions of a curve count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Axis {
    Step,
    Epoch,
    /// The program names no step, so the positions only say in which order the values came.
    #[serde(other)]
    Order,
}

/// The points that all attempts have for one series.
struct Joined {
    series: Series,
    restarts: usize,
    /// The latest attempt among them.
    attempt: usize,
    /// Where the points of that attempt start.
    latest_from: usize,
}

impl Curve {
    /// Keeps at most so many evenly spaced points, with the last one.
    pub(crate) fn thin(&mut self, most: usize) {
        let stride = self.points.len().div_ceil(most.max(1)).max(1);
        self.points = self.points.iter().copied().rev().step_by(stride).take(most).collect();
        self.points.reverse();
    }

    /// The position of the latest value.
    pub(crate) fn position(&self) -> Option<f64> {
        self.points.last().map(|(position, _)| *position).filter(|_| self.axis != Axis::Order)
    }
}

/// The curves of a job, given the series of each attempt. The loss comes first.
pub(crate) fn curves(attempts: Vec<Vec<Series>>) -> Vec<Curve> {
    let mut joined: Vec<Joined> = Vec::new();
    for (attempt, all) in attempts.into_iter().enumerate() {
        for mut series in all.into_iter().take(SERIES_MAX).map(Series::checked) {
            match joined.iter_mut().find(|known| known.series.is_continued_by(&series)) {
                Some(known) => {
                    known.latest_from = known.series.points.len();
                    known.series.points.append(&mut series.points);
                    known.series.source = series.source;
                    known.restarts += 1;
                    known.attempt = attempt;
                }
                None => joined.push(Joined { series, restarts: 0, attempt, latest_from: 0 }),
            }
        }
    }

    let candidates = joined
        .into_iter()
        .filter_map(|joined| Some((joined.series.format, joined.attempt, curve(joined)?)));
    let mut candidates: Vec<_> = candidates.collect();
    candidates.order_by_key(|(format, attempt, curve)| {
        Reverse((curve.points.len() > 1, *format, *attempt, curve.points.len()))
    });
    let mut chosen: Vec<(Format, String, Curve)> = Vec::new();
    for (format, _, curve) in candidates {
        let key = key_of(&curve.name);
        // One source may have both `loss` and `train_loss`, which then differ.
        let is_known = chosen.iter().any(|(other_format, other_key, other)| {
            other.name == curve.name || *other_key == key && *other_format != format
        });
        if !is_known {
            chosen.push((format, key, curve));
        }
    }
    chosen.order_by_key(|(_, key, curve)| (rank(key, &curve.name), Reverse(curve.points.len())));
    chosen.into_iter().map(|(.., curve)| curve).take(SERIES_MAX).collect()
}

/// The loss of the training comes first, and then the metrics of the validation.
pub(crate) fn rank(key: &str, name: &str) -> u8 {
    let is_loss = key.contains("loss");
    match (is_metric(name), is_of_validation(name)) {
        _ if matches!(key, "loss" | "xent" | "nll" | "cost") => 0,
        (true, false) if is_loss => 1,
        (true, true) if is_loss => 2,
        (true, true) => 3,
        (true, false) => 4,
        (false, _) => 5,
    }
}

fn curve(Joined { series, restarts, latest_from, .. }: Joined) -> Option<Curve> {
    let (mut axis, mut positions) = positions(&series.points);
    let beginnings = beginnings(&positions[latest_from..]);
    let falls = positions.windows(2).filter(|pair| pair[1] < pair[0]).count();
    let resumptions = if series.format == Format::Output { 0 } else { RESUMPTIONS_MAX };
    if falls > restarts + resumptions || !positions.iter().all(|it| it.is_finite()) {
        (axis, positions) = in_order(&series.points);
    }

    // A resumed training repeats the steps after its checkpoint, and its values replace the others.
    let mut points: Vec<(f64, Option<f64>)> = Vec::new();
    for (position, Point { value, .. }) in positions.into_iter().zip(series.points) {
        points.truncate(points.partition_point(|(earlier, _)| *earlier < position));
        points.push((position, value.is_finite().then_some(value)));
    }
    let values = points.iter().filter_map(|(_, value)| *value);
    let (min, max) = (values.clone().reduce(f64::min), values.reduce(f64::max));
    let last = points.last()?.1;
    Some(Curve {
        name: series.name,
        source: series.source,
        axis,
        points,
        last,
        min,
        max,
        beginnings,
    })
}

/// How often some positions start with their first one, or below it.
fn beginnings(positions: &[f64]) -> usize {
    let returns = positions.windows(2).filter(|pair| pair[1] < pair[0] && pair[1] <= positions[0]);
    1 + returns.count()
}

fn in_order(points: &[Point]) -> (Axis, Vec<f64>) {
    (Axis::Order, (1..=points.len()).map(|number| number as f64).collect())
}

/// Steps are the axis unless they begin again in each epoch. A progress bar is taken to do so,
/// until it shows the opposite.
fn positions(points: &[Point]) -> (Axis, Vec<f64>) {
    let last = points.last().copied().unwrap_or_default();
    let is_turn = |pair: &&[Point]| pair[1].epoch.unwrap_or(0.0) > pair[0].epoch.unwrap_or(0.0);
    let mut turns = points.windows(2).filter(is_turn).peekable();
    let counts_each_epoch = match turns.peek() {
        Some(_) => turns.any(|pair| pair[1].step <= pair[0].step),
        None => last.epoch.is_some() && last.part.is_some(),
    };
    match last {
        Point { step: Some(_), .. } if !counts_each_epoch => {
            (Axis::Step, points.iter().map(|point| point.step.unwrap_or(0.0)).collect())
        }
        Point { epoch: Some(_), .. } => (Axis::Epoch, epochs(points)),
        _ => in_order(points),
    }
}

/// With one point for each epoch, the numbers that the program gives to its epochs. With more
/// points, how many epochs were done at each point.
fn epochs(points: &[Point]) -> Vec<f64> {
    let epoch_of = |point: &Point| point.epoch.unwrap_or(0.0);
    let groups = points.chunk_by(|one, next| one.epoch == next.epoch);
    let has_parts = points.iter().any(|point| point.part.is_some());
    let is_whole = points.iter().all(|point| epoch_of(point).fract() == 0.0);
    if !is_whole || !has_parts && points.len() < 2 * groups.clone().count() {
        return points.iter().map(epoch_of).collect();
    }

    let first = if points.iter().any(|point| epoch_of(point) < 1.0) { 0.0 } else { 1.0 };
    let longest = groups.clone().map(<[Point]>::len).max().unwrap_or(1) as f64;
    let mut positions = Vec::new();
    for group in groups {
        for (number, point) in (1..).zip(group) {
            let part = point.part.unwrap_or_else(|| f64::from(number) / longest);
            positions.push(epoch_of(point) - first + part);
        }
    }
    positions
}
