//! Draws the load of GPUs over time, and the CPU and RAM that a job uses.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Style;

use super::canvas::{
    BAD, BOLD, FAINT, GOOD, LEVELS, LOAD, MEMORY, Pen, WARNING, take_left, take_top, width,
};
use crate::api::history::{Curves, History, MachineCurves};
use crate::clock;
use crate::model::time::WallTime;

/// Narrowest chart.
const WIDTH_MIN: usize = 26;

/// The column of the scale.
const SCALE: usize = 6;

/// A point is drawn until the next one, unless that is so many usual intervals later.
const GAP_FROM: u64 = 3;

const GIB: f64 = (1_u64 << 30) as f64;

/// The values of one GPU or one node, with the time of each in seconds.
struct Series<'a> {
    at: &'a [u64],
    values: Vec<Option<f64>>,
}

/// What one chart shows: the mean of its series.
struct Metric<'a> {
    title: &'static str,
    unit: &'static str,
    style: Style,
    /// What each series belongs to, in the plural.
    sources: &'static str,
    series: Vec<Series<'a>>,
    /// The top of the chart is the first multiple of this value that no point exceeds.
    top_step: f64,
}

/// The charts that have values, the most useful first.
fn metrics(history: &History) -> Vec<Metric<'_>> {
    let gpus: Vec<&Curves> = history.nodes.iter().flat_map(|node| &node.curves).collect();
    let of_gpus = |(title, unit, style), top_step, values: fn(&Curves) -> Vec<Option<f64>>| {
        let series = gpus.iter().map(|gpu| Series { at: &gpu.at, values: values(gpu) }).collect();
        Metric { title, unit, style, sources: "GPUs", series, top_step }
    };
    let of_nodes = |(title, unit, style), values: fn(&MachineCurves) -> Vec<Option<f64>>| {
        let nodes = history.nodes.iter().filter_map(|node| node.machine.as_ref());
        let series = nodes.map(|node| Series { at: &node.at, values: values(node) }).collect();
        Metric { title, unit, style, sources: "nodes", series, top_step: 1.0 }
    };
    let memory = gpus.iter().map(|gpu| gib(gpu.memory_bytes)).sum::<f64>() / gpus.len() as f64;

    let mut all = vec![
        of_gpus(("UTILIZATION", "%", LOAD), 100.0, |gpu| numbers(&gpu.utilization)),
        of_gpus(("MEMORY", "G", MEMORY), memory.max(1.0), |gpu| {
            gpu.memory_used_bytes.iter().map(|bytes| bytes.map(gib)).collect()
        }),
        of_nodes(("CPUS", "", GOOD), |node| {
            node.cpu_percent.iter().map(|percent| Some(f64::from(*percent) / 100.0)).collect()
        }),
        of_nodes(("RAM", "G", MEMORY), |node| {
            node.memory_bytes.iter().map(|bytes| Some(gib(*bytes))).collect()
        }),
        of_gpus(("POWER", "W", WARNING), 50.0, |gpu| numbers(&gpu.power_watts)),
        of_gpus(("TEMPERATURE", "°C", BAD), 100.0, |gpu| numbers(&gpu.temperature)),
    ];
    all.retain(|metric| {
        metric.series.iter().any(|series| series.values.iter().any(Option::is_some))
    });
    all
}

fn numbers<T: Copy + Into<f64>>(values: &[Option<T>]) -> Vec<Option<f64>> {
    values.iter().map(|value| value.map(Into::into)).collect()
}

fn gib(bytes: u64) -> f64 {
    bytes as f64 / GIB
}

/// Draws as many charts as fit side by side.
pub(super) fn draw(buffer: &mut Buffer, mut area: Rect, history: Option<&anyhow::Result<History>>) {
    let known = history.and_then(|history| history.as_ref().ok());
    let mut metrics = known.map(metrics).unwrap_or_default();
    metrics.truncate((usize::from(area.width) / WIDTH_MIN).max(1));
    if metrics.is_empty() {
        let silent = history.and_then(|it| it.as_ref().ok()?.silent.first());
        let told = match (history, silent) {
            (None, _) => "loading".into(),
            (Some(Err(why)), _) => why.to_string(),
            (_, Some(node)) => node.to_string(),
            _ => "nothing was measured yet".into(),
        };
        let columns = usize::from(area.width).saturating_sub(2);
        Pen::new(buffer, area, 0).skip(1).label("UTILIZATION", columns, BOLD);
        Pen::new(buffer, area, 1).skip(1).text(&told, FAINT);
        return;
    }
    let each = usize::from(area.width) / metrics.len();
    for metric in &metrics {
        let mut chart_area = take_left(&mut area, each);
        take_left(&mut chart_area, 1);
        chart_area.width = chart_area.width.saturating_sub(1);
        chart(buffer, chart_area, metric);
    }
}

fn chart(buffer: &mut Buffer, mut area: Rect, metric: &Metric<'_>) {
    let Metric { title, unit, style, sources, ref series, top_step } = *metric;
    let times = || series.iter().flat_map(|series| series.at.iter().copied());
    let (Some(from), Some(to)) = (times().min(), times().max()) else { return };
    let columns = usize::from(area.width).saturating_sub(SCALE);
    let values = means(series, (from, to), columns);
    let highest = values.iter().flatten().copied().fold(0.0, f64::max);
    let top = (highest / top_step).ceil().max(1.0) * top_step;
    let title = match series.len() {
        1 => title.into(),
        count => format!("{title}, mean of {count} {sources}"),
    };
    let header = take_top(&mut area, 1);
    Pen::new(buffer, header, 0).label(&title, usize::from(area.width), BOLD);
    let lines = usize::from(area.height).saturating_sub(1);
    for line in 0..lines {
        let scale = match line {
            0 => format!("{top:.0}{unit}"),
            _ if line + 1 == lines => "0".into(),
            _ => String::new(),
        };
        let mut pen = Pen::new(buffer, area, line);
        pen.right(&scale, SCALE - 1, FAINT).skip(1);
        let below = (lines - 1 - line) * LEVELS.len();
        for value in &values {
            // A value of 0 has the lowest block, to tell it from an unknown one.
            let eighths =
                |value: f64| (value / top * (lines * LEVELS.len()) as f64).round().max(1.0);
            match value.map_or(0, |value| (eighths(value) as usize).saturating_sub(below)) {
                0 => pen.skip(1),
                eighths => pen.repeat(LEVELS[eighths.min(LEVELS.len()) - 1], 1, style),
            };
        }
    }
    let (start, end) = (time_label(from, to - from), time_label(to, to - from));
    let mut pen = Pen::new(buffer, area, lines);
    pen.skip(SCALE).text(&start, FAINT).right(&end, columns.saturating_sub(width(&start)), FAINT);
}

/// A local time, as exact as a chart over `period` seconds needs it.
fn time_label(secs: u64, period: u64) -> String {
    let time = clock::local(WallTime(secs.saturating_mul(1_000)));
    let minute = format!("{:02}:{:02}", time.hour(), time.minute());
    match period {
        0..600 => format!("{minute}:{:02}", time.second()),
        600..86_400 => minute,
        _ => format!("{} {minute}", time.date()),
    }
}

/// For each column, the mean of the series that have a value then.
fn means(all: &[Series<'_>], (from, to): (u64, u64), columns: usize) -> Vec<Option<f64>> {
    let column = |at: u64| {
        (at.saturating_sub(from) as f64 / (to - from).max(1) as f64 * columns as f64) as usize
    };
    let mut sums = vec![(0.0, 0.0); columns];
    for series in all {
        let mut steps: Vec<u64> =
            series.at.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).collect();
        steps.sort_unstable();
        let usual = steps.get(steps.len() / 2).copied().unwrap_or(1);
        for (point, at) in series.at.iter().copied().enumerate() {
            let Some(value) = series.values.get(point).copied().flatten() else { continue };
            let next = series.at.get(point + 1).copied();
            let next =
                next.filter(|next| next.saturating_sub(at) <= usual.saturating_mul(GAP_FROM));
            let first = column(at).min(columns.saturating_sub(1));
            let end = column(next.unwrap_or_else(|| at.saturating_add(usual))).max(first + 1);
            for (sum, count) in sums.iter_mut().take(end).skip(first) {
                *sum += value;
                *count += 1.0;
            }
        }
    }
    sums.into_iter().map(|(sum, count)| (count > 0.0).then(|| sum / count)).collect()
}
