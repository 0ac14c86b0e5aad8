//! Draws the load of GPUs over time.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Style;

use super::canvas::{
    BAD, BOLD, FAINT, LEVELS, LOAD, MEMORY, Pen, WARNING, take_left, take_top, width,
};
use crate::api::history::{Curves, History};
use crate::clock;
use crate::model::time::WallTime;

/// Narrowest chart.
const WIDTH_MIN: usize = 36;

/// The column of the scale.
const SCALE: usize = 6;

/// A point is drawn until the next one, unless that is so many usual intervals later.
const GAP_FROM: u64 = 3;

const GIB: f64 = (1_u64 << 30) as f64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    Utilization,
    Memory,
    Power,
    Temperature,
}

impl Metric {
    const ALL: [Self; 4] = [Self::Utilization, Self::Memory, Self::Power, Self::Temperature];

    /// The title, the unit and the colour.
    fn look(self) -> (&'static str, &'static str, Style) {
        match self {
            Self::Utilization => ("UTILIZATION", "%", LOAD),
            Self::Memory => ("MEMORY", "G", MEMORY),
            Self::Power => ("POWER", "W", WARNING),
            Self::Temperature => ("TEMPERATURE", "°C", BAD),
        }
    }

    fn value(self, gpu: &Curves, point: usize) -> Option<f64> {
        match self {
            Self::Utilization => gpu.utilization.get(point)?.map(f64::from),
            Self::Memory => gpu.memory_used_bytes.get(point)?.map(|bytes| bytes as f64 / GIB),
            Self::Power => gpu.power_watts.get(point)?.map(f64::from),
            Self::Temperature => gpu.temperature.get(point)?.map(f64::from),
        }
    }

    fn is_known(self, gpus: &[&Curves]) -> bool {
        gpus.iter().any(|gpu| (0..gpu.at.len()).any(|point| self.value(gpu, point).is_some()))
    }

    /// The value at the top of a chart.
    fn top(self, gpus: &[&Curves], highest: f64) -> f64 {
        let memory = gpus.iter().map(|gpu| gpu.memory_bytes as f64 / GIB).sum::<f64>();
        match self {
            Self::Utilization | Self::Temperature => 100.0,
            Self::Memory => (memory / gpus.len() as f64).max(highest).max(1.0),
            Self::Power => (highest / 50.0).ceil().max(1.0) * 50.0,
        }
    }
}

/// Draws as many charts as fit side by side. Each shows the mean of all GPUs.
pub(super) fn draw(buffer: &mut Buffer, mut area: Rect, history: Option<&Result<History, String>>) {
    let nodes = history.and_then(|it| it.as_ref().ok()).into_iter().flat_map(|it| &it.nodes);
    let gpus: Vec<&Curves> = nodes.flat_map(|node| &node.curves).collect();
    let most = (usize::from(area.width) / WIDTH_MIN).max(1);
    let metrics: Vec<_> =
        Metric::ALL.into_iter().filter(|it| it.is_known(&gpus)).take(most).collect();
    if metrics.is_empty() {
        let silent = history.and_then(|it| it.as_ref().ok()?.silent.first());
        let told = match (history, silent) {
            (None, _) => "loading".into(),
            (Some(Err(why)), _) => why.clone(),
            (_, Some(node)) => node.to_string(),
            _ => "nothing was measured yet".into(),
        };
        let columns = usize::from(area.width).saturating_sub(2);
        Pen::new(buffer, area, 0).skip(1).label("UTILIZATION", columns, BOLD);
        Pen::new(buffer, area, 1).skip(1).text(&told, FAINT);
        return;
    }
    let each = usize::from(area.width) / metrics.len();
    for metric in metrics {
        let mut chart_area = take_left(&mut area, each);
        take_left(&mut chart_area, 1);
        chart_area.width = chart_area.width.saturating_sub(1);
        chart(buffer, chart_area, &gpus, metric);
    }
}

fn chart(buffer: &mut Buffer, mut area: Rect, gpus: &[&Curves], metric: Metric) {
    let times = || gpus.iter().flat_map(|gpu| gpu.at.iter().copied());
    let (Some(from), Some(to)) = (times().min(), times().max()) else { return };
    let columns = usize::from(area.width).saturating_sub(SCALE);
    let values = means(gpus, metric, (from, to), columns);
    let top = metric.top(gpus, values.iter().flatten().copied().fold(0.0, f64::max));
    let (title, unit, style) = metric.look();
    let title = match gpus.len() {
        1 => title.into(),
        gpus => format!("{title}, mean of {gpus} GPUs"),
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

/// For each column, the mean of the GPUs that have a value then.
fn means(
    gpus: &[&Curves],
    metric: Metric,
    (from, to): (u64, u64),
    columns: usize,
) -> Vec<Option<f64>> {
    let column = |at: u64| {
        (at.saturating_sub(from) as f64 / (to - from).max(1) as f64 * columns as f64) as usize
    };
    let mut sums = vec![(0.0, 0.0); columns];
    for gpu in gpus {
        let mut steps: Vec<u64> = gpu.at.windows(2).map(|it| it[1].saturating_sub(it[0])).collect();
        steps.sort_unstable();
        let usual = steps.get(steps.len() / 2).copied().unwrap_or(1);
        for (point, at) in gpu.at.iter().copied().enumerate() {
            let Some(value) = metric.value(gpu, point) else { continue };
            let next = gpu.at.get(point + 1).copied();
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
