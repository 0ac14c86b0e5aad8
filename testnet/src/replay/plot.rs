//! Draws, for each policy, the share of the jobs that have waited for longer than a time.

use std::path::PathBuf;

use super::waits::Comparison;

/// The edges of the diagram, in pixels.
const LEFT: f64 = 64.0;
const RIGHT: f64 = 720.0;
const TOP: f64 = 64.0;
const BOTTOM: f64 = 360.0;

/// The logarithmic axis goes from one minute to a week.
const LONGEST: f64 = 10_080.0;
const TICKS: [(f64, &str); 6] = [
    (1.0, "1 min"),
    (10.0, "10 min"),
    (60.0, "1 h"),
    (360.0, "6 h"),
    (1_440.0, "1 day"),
    (LONGEST, "1 week"),
];

/// People with colour blindness can tell these apart (Okabe and Ito).
const COLORS: [&str; 4] = ["#009e73", "#d55e00", "#0072b2", "#555555"];

pub(super) fn path(text: &str) -> Result<PathBuf, &'static str> {
    let is_other = [".png", ".pdf", ".jpg", ".jpeg", ".csv", ".txt"]
        .iter()
        .any(|it| text.to_lowercase().ends_with(it));
    if is_other { Err("the picture is SVG: use a name such as waits.svg") } else { Ok(text.into()) }
}

fn text((x, y): (f64, f64), anchor: &str, color: &str, words: &str) -> String {
    format!(r#"<text x="{x:.0}" y="{y:.0}" text-anchor="{anchor}" fill="{color}">{words}</text>"#)
}

fn line(points: impl IntoIterator<Item = (f64, f64)>, color: &str, width: f64) -> String {
    let points: Vec<String> = points.into_iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let points = points.join(" ");
    format!(r#"<polyline points="{points}" fill="none" stroke="{color}" stroke-width="{width}"/>"#)
}

fn percent_over(sorted: &[f64], minutes: f64) -> f64 {
    100.0 - 100.0 * sorted.partition_point(|wait| *wait <= minutes) as f64 / sorted.len() as f64
}

pub(super) fn svg(all: &Comparison) -> String {
    let highest = all.policies().map(|it| percent_over(&it.minutes, 1.0)).fold(1.0, f64::max);
    let step = (highest / 20.0).ceil() * 5.0;
    let x = |minutes: f64| LEFT + (RIGHT - LEFT) * minutes.log(LONGEST);
    let y = |percent: f64| BOTTOM - (BOTTOM - TOP) * percent / (4.0 * step);
    let title =
        format!("Share of {} jobs on {} GPUs that wait longer than a time", all.jobs, all.gpus);
    let mut parts = vec![
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 430" width="760""#.into(),
        r#"font-family="sans-serif" font-size="14"><rect width="760" height="430" fill="white"/>"#
            .into(),
        text((LEFT, 34.0), "start", "#111", &title),
    ];
    for percent in (0..=4).map(|tick| f64::from(tick) * step) {
        parts.push(line([(LEFT, y(percent)), (RIGHT, y(percent))], "#e4e4e4", 1.0));
        parts.push(text((LEFT - 8.0, y(percent) + 5.0), "end", "#555", &format!("{percent} %")));
    }
    for (minutes, name) in TICKS {
        parts.push(line([(x(minutes), BOTTOM), (x(minutes), BOTTOM + 5.0)], "#555", 1.0));
        parts.push(text((x(minutes), BOTTOM + 22.0), "middle", "#555", name));
    }
    for ((row, waits), color) in (0..).zip(all.policies()).zip(COLORS) {
        let times = (0..=120).map(|step| LONGEST.powf(f64::from(step) / 120.0));
        parts.push(line(times.map(|it| (x(it), y(percent_over(&waits.minutes, it)))), color, 2.5));
        let name = format!("{}: mean {:.0} min", waits.policy, waits.mean_wait_min);
        let at = (LEFT + f64::from(row % 2) * 330.0, BOTTOM + 44.0 + f64::from(row / 2) * 18.0);
        parts.push(text(at, "start", color, &name));
    }
    parts.join("\n") + "\n</svg>\n"
}
