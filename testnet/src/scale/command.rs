//! The command `testnet scale`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use comfy_table::{CellAlignment, Table, presets};

use super::phases::Run;
use crate::console::{print, tell};
use crate::figures::{Figure, number};

/// At least four, because the controller and another node are killed. The maximum is below the
/// limit of the core.
const NODES: std::ops::RangeInclusive<u64> = 4..=15_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Scale {
    /// Sizes of the meshes, separated by commas
    #[arg(
        long,
        value_name = "LIST",
        value_delimiter = ',',
        default_value = "10,100,1000",
        value_parser = clap::value_parser!(u64).range(NODES)
    )]
    nodes: Vec<u64>,
    /// Seed of all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Let all nodes share so many cores, and measure joins and a minute of starvation
    #[arg(long, value_name = "N", value_parser = parse_cores)]
    cores: Option<f64>,
    /// With --cores: measure a failover while so many jobs wait, at most 7,900 for each node
    #[arg(long, value_name = "N", requires = "cores")]
    jobs: Option<usize>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

fn parse_cores(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|cores| *cores >= 0.01).ok_or("must be 0.01 or more; example: 2")
}

impl Scale {
    pub(crate) fn run(&self) -> ExitCode {
        let mut all = BTreeMap::new();
        for nodes in &self.nodes {
            let bar = indicatif::ProgressBar::new_spinner();
            let mut told = |what: &str| {
                if bar.is_hidden() {
                    tell(&format!("{nodes} nodes: {what}"));
                }
                bar.set_message(format!("{nodes} nodes: {what}"));
                bar.tick();
            };
            let run = Run::new(*nodes as usize, self.seed, &mut told);
            let measured = match (self.cores, self.jobs) {
                (None, _) => run.measure(),
                (Some(cores), None) => run.crowd(cores),
                (Some(cores), Some(jobs)) => run.queue(cores, jobs),
            };
            bar.finish_and_clear();
            match measured {
                Ok(figures) => _ = all.insert(*nodes, figures),
                Err(why) => {
                    tell(&format!("{nodes} nodes: {why}"));
                    return ExitCode::FAILURE;
                }
            }
        }
        let text = if self.json {
            serde_json::to_string_pretty(&all).unwrap_or_else(|error| error.to_string())
        } else {
            table(&all)
        };
        print(&text);
        ExitCode::SUCCESS
    }
}

/// A Markdown table with one column for each mesh, and one row for each value.
pub(super) fn table(all: &BTreeMap<u64, Vec<Figure>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    let head = all.keys().map(|nodes| format!("{nodes} nodes"));
    table.set_header(std::iter::once(String::new()).chain(head));
    for (row, first) in all.values().next().into_iter().flatten().enumerate() {
        let cells = all.values().filter_map(|figures| figures.get(row).map(cell));
        table.add_row(std::iter::once(first.what.clone()).chain(cells));
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.to_string()
}

/// The median and the 99th percentile, or the only value.
fn cell(figure: &Figure) -> String {
    let text = |value| match figure.unit {
        "ms" if value >= 1_000.0 => format!("{:.2} s", value / 1_000.0),
        "ms" => format!("{value:.1} ms"),
        _ => number(value),
    };
    let p99 = figure.p99.map(|p99| format!(" / {}", text(p99)));
    text(figure.value) + &p99.unwrap_or_default()
}
