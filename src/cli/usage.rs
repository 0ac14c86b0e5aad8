//! `gpuvine usage`

mod summary;

use std::io;

pub(super) use self::summary::{of_long_job, summary, tell};
use super::exit::{Exit, Failure};
use super::output::{Narrow, Printer, without_formulas};
use crate::api::client::Client;
use crate::api::history::{Usage, UsageBy, UsageQuery, UsageRow};
use crate::api::{GpuView, messages};
use crate::client::when;
use crate::clock;
use crate::model::text::{NAME_RULE, is_name};
use crate::model::time::WallTime;

const HOUR_SECS: f64 = 3_600.0;
const DAY_MILLIS: u64 = 86_400_000;

/// Days before the end of a period in which changes of the clocks are looked for.
const CLOCK_CHANGES_WITHIN: u64 = 800;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine usage --by user --since 30d\n  gpuvine usage --by job --user alice --since yesterday\n  gpuvine usage --by day --since 2026-12-01 --until 2027-01-01 --csv > december.csv"
)]
pub(crate) struct Args {
    /// Group the rows by this field
    #[arg(long, value_enum, default_value_t = By::User, value_name = "WHAT")]
    by: By,
    /// Start of the period: 30d (ago), 18:00, yesterday, 2026-12-01
    #[arg(long, value_parser = when::past, default_value = "30d", value_name = "WHEN")]
    since: WallTime,
    /// End of the period; now by default
    #[arg(long, value_parser = when::past, value_name = "WHEN")]
    until: Option<WallTime>,
    /// Count only the jobs of this user
    #[arg(long, value_parser = user, value_name = "NAME")]
    user: Option<String>,
    /// Print CSV, for spreadsheets
    #[arg(long)]
    csv: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum By {
    User,
    Job,
    Node,
    Model,
    Day,
}

impl By {
    fn in_query(self) -> UsageBy {
        match self {
            Self::User => UsageBy::User,
            Self::Job => UsageBy::Job,
            Self::Node => UsageBy::Node,
            Self::Model => UsageBy::Model,
            Self::Day => UsageBy::Day,
        }
    }

    /// The names of the columns that identify a row.
    fn columns(self) -> &'static [&'static str] {
        match self {
            Self::User => &["user"],
            Self::Job => &["job", "name", "user"],
            Self::Node => &["node"],
            Self::Model => &["model"],
            Self::Day => &["day"],
        }
    }

    /// The cells of these columns.
    fn cells(self, row: &UsageRow) -> impl Iterator<Item = String> + use<> {
        let all = [Some(row.key.clone()), row.name.clone(), row.owner.clone()];
        all.into_iter().take(self.columns().len()).map(Option::unwrap_or_default)
    }
}

/// Parses the name of a user.
pub(super) fn user(text: &str) -> Result<String, String> {
    is_name(text).then(|| text.to_owned()).ok_or_else(|| NAME_RULE.to_owned())
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    if args.csv && printer.json {
        return Err(Failure::usage("--csv and --json cannot be combined; choose one"));
    }
    let (since, end) = (args.since, args.until.unwrap_or_else(clock::wall));
    let (from, to) = (when::local_text(since), when::local_text(end));
    if since > end || args.until == Some(since) {
        let told = format!("--since {from} is not before the end, {to}; choose an earlier start");
        return Err(Failure::usage(told).hint("a date means the beginning of that day"));
    }
    let query = UsageQuery {
        by: args.by.in_query(),
        since: Some(format!("{since:.3}")),
        until: args.until.map(|until| format!("{until:.3}")),
        owner: args.user.clone(),
        ..UsageQuery::default()
    };
    let mut usage = match args.by {
        By::Day => by_day(client, query, since, end).await?,
        _ => client.usage(&query).await?,
    };
    if !usage.silent.is_empty() {
        let nodes = usage.silent.iter().map(ToString::to_string);
        printer.message(&format!("some GPU time may be missing: {}", messages::list(nodes)));
    }
    if args.csv {
        return printer.line(&to_csv(&usage, args.by).map_err(io::Error::other)?);
    }
    if args.by == By::Model && !printer.json {
        mark_simulated(&mut usage.rows, &client.gpus().await?);
    }
    let reserved = (!usage.reservations.is_empty())
        .then(|| super::reserve::table(&usage.reservations, printer));
    let used = match (usage.rows.is_empty(), &args.user) {
        (false, _) => table(&usage, args.by, printer),
        (true, _) if !usage.silent.is_empty() => format!("no record is known from {from} to {to}"),
        (true, None) => format!("no job had GPUs from {from} to {to}"),
        (true, Some(user)) => format!("no job of `{user}` had GPUs from {from} to {to}"),
    };
    printer.value(&usage, |_| [used].into_iter().chain(reserved).collect::<Vec<_>>().join("\n\n"))
}

/// Calls a model simulated if all GPUs of that model in the mesh are. The rows have no UUIDs.
fn mark_simulated(rows: &mut [UsageRow], gpus: &[GpuView]) {
    for row in rows {
        let of_model = gpus.iter().filter(|gpu| gpu.model == row.key);
        let names: Vec<String> =
            of_model.map(|gpu| messages::gpu_model(&gpu.uuid, &gpu.model)).collect();
        if !names.contains(&row.key)
            && let Some(name) = names.into_iter().next()
        {
            row.key = name;
        }
    }
}

/// Asks once for each part of the period between two changes of daylight saving time: the nodes
/// know only one offset from UTC.
async fn by_day(
    client: &Client,
    query: UsageQuery,
    since: WallTime,
    end: WallTime,
) -> Result<Usage, Failure> {
    let offset = |at: u64| clock::local(WallTime(at)).offset().seconds();
    let starts = starts_of_offsets(since.0, end.0, offset);
    let text = |at: &u64| format!("{:.3}", WallTime(*at));
    let mut all = Usage { since: text(&since.0), ..Usage::default() };
    for (index, start) in starts.iter().enumerate() {
        let next = starts.get(index + 1);
        let part = UsageQuery {
            since: Some(text(start)),
            until: next.map(text).or_else(|| query.until.clone()),
            utc_offset_secs: offset(next.map_or(end.0, |next| next - 1)),
            ..query.clone()
        };
        let Usage { until, rows, mut silent, mut reservations, .. } = client.usage(&part).await?;
        for row in rows {
            match all.rows.last_mut().filter(|last| last.key == row.key) {
                Some(last) => last.add(&row),
                None => all.rows.push(row),
            }
        }
        silent.retain(|node| !all.silent.contains(node));
        all.silent.extend(silent);
        reservations.retain(|it| !all.reservations.contains(it));
        all.reservations.extend(reservations);
        all.until = until;
    }
    Ok(all)
}

/// `since`, and the later times up to `end` at which the offset from UTC changes.
fn starts_of_offsets(since: u64, end: u64, offset: impl Fn(u64) -> i32) -> Vec<u64> {
    let mut starts = vec![since];
    let first = since.max(end.saturating_sub(CLOCK_CHANGES_WITHIN * DAY_MILLIS));
    for mut before in (first..end).step_by(DAY_MILLIS as usize) {
        let mut after = end.min(before + DAY_MILLIS);
        if offset(before) == offset(after) {
            continue;
        }
        while after - before > 1 {
            let middle = before.midpoint(after);
            match offset(middle) == offset(before) {
                true => before = middle,
                false => after = middle,
            }
        }
        starts.push(after);
    }
    starts
}

fn table(usage: &Usage, by: By, printer: &Printer) -> String {
    let keys: Vec<String> = by.columns().iter().map(|name| name.to_uppercase()).collect();
    let figures = ["GPU-HOURS", "IDLE", "UTIL", "STARTS", "MEAN-WAIT", "MAX-WAIT"];
    let gave_way = usage.rows.iter().any(|row| row.interruptions > 0).then_some("GAVE-WAY");
    let header: Vec<&str> =
        keys.iter().map(String::as_str).chain(figures).chain(gave_way).collect();
    let mut total = UsageRow { key: "(total)".into(), ..UsageRow::default() };
    usage.rows.iter().for_each(|row| total.add(row));
    let hours = |row: &UsageRow| format!("{:.2}", row.gpu_secs / HOUR_SECS);
    let widest = hours(&total).len().max(figures[0].len());
    let cells = |row: &UsageRow| {
        let share =
            |share: Option<f64>| format!("{:>4}", share.map_or_else(|| "-".into(), percent));
        let wait = |secs: Option<f64>| secs.map_or_else(|| "-".into(), |it| span(it as u64));
        let figures = [
            format!("{:>widest$}", hours(row)),
            share(row.idle_share()),
            share(row.utilization()),
            format!("{:>6}", row.starts),
            format!("{:>9}", wait(row.mean_wait_secs())),
            format!("{:>8}", wait(longest_wait_secs(row))),
        ];
        by.cells(row)
            .chain(figures)
            .chain(gave_way.map(|_| format!("{:>8}", row.interruptions)))
            .collect::<Vec<_>>()
    };
    let total = (usage.rows.len() > 1).then_some(&total);
    let narrow =
        Narrow { optional: &["MAX-WAIT", "MEAN-WAIT", "GAVE-WAY", "STARTS"], cuts_notes: false };
    printer.table_with(narrow, &header, usage.rows.iter().chain(total).map(cells).collect())
}

fn longest_wait_secs(row: &UsageRow) -> Option<f64> {
    (row.waits > 0).then_some(row.wait_max_secs)
}

fn to_csv(usage: &Usage, by: By) -> anyhow::Result<String> {
    let figures = [
        "gpu_hours",
        "idle_share",
        "utilization",
        "memory_peak_bytes",
        "starts",
        "mean_wait_secs",
        "max_wait_secs",
    ];
    let mut writer = csv::Writer::from_writer(Vec::new());
    writer.write_record(by.columns().iter().chain(&figures))?;
    for row in &usage.rows {
        let number = |value: Option<f64>| value.map(|it| format!("{it:.3}")).unwrap_or_default();
        let figures = [
            format!("{:.6}", row.gpu_secs / HOUR_SECS),
            number(row.idle_share()),
            number(row.utilization()),
            row.memory_peak_bytes.map(|bytes| bytes.to_string()).unwrap_or_default(),
            row.starts.to_string(),
            number(row.mean_wait_secs()),
            number(longest_wait_secs(row)),
        ];
        writer.write_record(by.cells(row).map(|cell| without_formulas(&cell)).chain(figures))?;
    }
    Ok(String::from_utf8(writer.into_inner().map_err(|error| error.into_error())?)?)
}

/// A share from 0 to 1, e.g. `87%`.
fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

/// A duration in at most six characters, e.g. `45s`, `12m` or `2h05m`.
pub(super) fn span(secs: u64) -> String {
    match secs {
        0..120 => format!("{secs}s"),
        120..3_600 => format!("{}m", secs / 60),
        3_600..172_800 => format!("{}h{:02}m", secs / 3_600, secs / 60 % 60),
        172_800..8_640_000 => format!("{}d{:02}h", secs / 86_400, secs / 3_600 % 24),
        _ => format!("{}d", secs / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_split_where_the_clocks_change() {
        let summer = 3 * DAY_MILLIS + 7..200 * DAY_MILLIS;
        let offset = |at| if summer.contains(&at) { 7_200 } else { 3_600 };
        assert_eq!(starts_of_offsets(5, 300 * DAY_MILLIS, offset), [5, summer.start, summer.end]);
        assert_eq!(starts_of_offsets(5, DAY_MILLIS, offset), [5]);
    }
}
