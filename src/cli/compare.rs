//! `gpuvine compare`

use super::exit::{Exit, Failure};
use super::output::{Printer, without_formulas};
use crate::api::client::Client;
use crate::client::comparison::{Comparison, Ranking, Run, short_position, short_value};
use crate::client::progress::Notice;
use crate::metrics::{Axis, Curve};
use crate::model::text::shorten;

/// The metrics that the table has unless its user names some.
const METRICS_MAX: usize = 4;

/// Most characters of an argument in the table.
const ARGUMENT_MAX: usize = 30;

/// The points of a curve in the table, and with `--json`.
const SKETCHED_POINTS: usize = 8;
const POINTS: usize = 100;

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine compare train.py\n  gpuvine compare sweep --sort val_acc --best\n  gpuvine compare 3f9k 7h2m --csv\n\n\
    The metrics come from the output of the jobs, and from the CSV, JSON Lines and TensorBoard \
    files that they write. If the latest job with a name is an array, the name means its elements. \
    Otherwise it means all your jobs with that name or script."
)]
pub(crate) struct Args {
    /// The jobs: names, scripts, or the starts of ids [default: those like your latest job]
    #[arg(value_name = "JOB")]
    jobs: Vec<String>,
    /// Put the run first that is best in this metric [default: the loss of the validation]
    #[arg(long, value_name = "METRIC")]
    sort: Option<String>,
    /// Use the best value of each curve, and not its last one
    #[arg(long)]
    best: bool,
    /// Show these metrics [default: the first four, and all with --csv]
    #[arg(short, long, value_delimiter = ',', value_name = "METRIC")]
    metric: Vec<String>,
    /// Print CSV
    #[arg(long)]
    csv: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    if args.csv && printer.json {
        return Err(Failure::usage("--csv and --json cannot be combined; choose one"));
    }
    let ranking = Ranking { metric: args.sort, takes_best: args.best };
    let points = if printer.json { POINTS } else { SKETCHED_POINTS };
    let compare = Box::pin(Comparison::of(&args.jobs, &ranking, points, client));
    let what = || "reading the output of the jobs".to_owned();
    let comparison = Notice::new(printer, false).during(what, compare).await?;
    for why in &comparison.missing {
        printer.message(&format!("some values are missing: {why}"));
    }

    let named = args.metric.iter().map(|name| comparison.metric(name));
    let mut metrics = named.collect::<Result<Vec<_>, _>>()?;
    if args.csv {
        metrics.extend(comparison.metrics.iter().filter(|_| args.metric.is_empty()));
        return printer.line(&csv(&comparison, &metrics).map_err(std::io::Error::other)?);
    }
    if metrics.is_empty() {
        metrics.extend(comparison.metrics.iter().take(METRICS_MAX));
    }
    metrics.extend(comparison.sorted_by.iter().find(|name| !metrics.contains(name)));
    let exit = printer.value(&comparison, |all| table(all, &metrics, printer))?;
    if !printer.json {
        verdict(&comparison).inspect(|verdict| printer.message(verdict));
    }
    Ok(exit)
}

fn table(all: &Comparison, metrics: &[&String], printer: &Printer) -> String {
    let counts_epochs = all.runs.iter().all(|run| run.axis != Some(Axis::Step))
        && all.runs.iter().any(|run| run.axis == Some(Axis::Epoch));
    let mut header = vec!["run"];
    header.extend(all.arguments.iter().map(String::as_str));
    header.extend(["state", if counts_epochs { "epoch" } else { "step" }]);
    header.extend(metrics.iter().map(|name| name.as_str()));
    let header: Vec<String> = header.iter().map(|title| title.to_uppercase()).collect();

    let row = |run: &Run| {
        let mut cells = vec![run.run.clone()];
        let arguments = all.arguments.iter().map(|name| run.arguments.get(name).cloned());
        cells.extend(arguments.map(|value| shorten(value.unwrap_or_default(), ARGUMENT_MAX)));
        let is_epoch = run.axis == Some(Axis::Epoch) && !counts_epochs;
        let unit = if is_epoch { "ep" } else { "" };
        let position = run.position.map(|position| short_position(position) + unit);
        cells.extend([run.state.to_string(), position.unwrap_or_default()]);
        for (at, name) in metrics.iter().enumerate() {
            let value = run.values.get(*name).copied().map(short_value);
            let sketch = run.curves.get(*name).filter(|_| at == 0).map(sketch).unwrap_or_default();
            cells.push(sketch + &value.unwrap_or_else(|| "-".into()));
        }
        cells
    };
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    printer.table(&header, all.runs.iter().map(row).collect())
}

/// A curve as bars, and the space before its value. A value that is not finite is `!`.
fn sketch(curve: &Curve) -> String {
    let values = curve.points.iter().filter_map(|(_, value)| *value);
    let low = values.clone().fold(f64::INFINITY, f64::min);
    let range = values.fold(low, f64::max) - low;
    let bars = curve.points.iter().map(|(_, value)| match value {
        Some(value) => BARS[(((value - low) / range * 7.0).round() as usize).min(7)],
        None => '!',
    });
    format!("{:SKETCHED_POINTS$}  ", bars.collect::<String>())
}

/// Names the best run, or says why the table has no metrics.
fn verdict(all: &Comparison) -> Option<String> {
    let has_started = all.runs.iter().any(|run| run.state != crate::api::JobStatus::Waiting);
    if all.metrics.is_empty() && has_started && all.missing.is_empty() {
        return Some("no metrics were found; a line such as `step 10 loss 0.53` is enough".into());
    }
    let (best, metric) = (all.runs.first()?, all.sorted_by.as_ref()?);
    all.best.as_ref().filter(|_| all.runs.len() > 1)?;
    let value = short_value(*best.values.get(metric)?);
    let so_far = if all.runs.iter().all(|run| run.state.is_ended()) { "" } else { " so far" };
    let results = best.results.as_ref().filter(|_| best.state.is_ended());
    let results = results.map(|place| format!("; its results: {place}")).unwrap_or_default();
    Some(format!("the best run{so_far} is {}, with {metric} {value}{results}", best.run))
}

fn csv(all: &Comparison, metrics: &[&String]) -> anyhow::Result<String> {
    // A negative number is no formula.
    let text = |text: &String| match text.parse::<f64>() {
        Ok(number) if number.is_finite() => text.clone(),
        _ => without_formulas(text),
    };
    let mut writer = csv::Writer::from_writer(Vec::new());
    let mut header = vec!["run".to_owned(), "job".into()];
    header.extend(all.arguments.iter().map(text));
    header.extend(["state", "step", "epoch"].map(String::from));
    writer.write_record(header.into_iter().chain(metrics.iter().map(|name| text(name))))?;

    for run in &all.runs {
        let mut cells = vec![text(&run.run), text(&run.id)];
        let arguments = all.arguments.iter().map(|name| run.arguments.get(name).map(text));
        cells.extend(arguments.map(Option::unwrap_or_default));
        cells.push(run.state.to_string());
        let positions =
            [Axis::Step, Axis::Epoch].map(|it| run.position.filter(|_| run.axis == Some(it)));
        let values = metrics.iter().map(|name| Some(run.values.get(*name)?.unwrap_or(f64::NAN)));
        let numbers = positions.into_iter().chain(values);
        cells.extend(numbers.map(|number| number.map(|it| it.to_string()).unwrap_or_default()));
        writer.write_record(cells)?;
    }
    Ok(String::from_utf8(writer.into_inner().map_err(|error| error.into_error())?)?)
}
