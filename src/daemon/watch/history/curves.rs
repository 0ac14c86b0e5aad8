//! Reads the tenures and the load of one node's GPUs, reduced to what a chart can show.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

use super::recorder::{COARSE_STEP, Card, Load, Mean, Sample, Slice};
use super::series::{COARSE, FINE};
use super::{HistoryReader, NodeQuery};
use crate::api::history::{Curves, NodeHistory, Tenure};
use crate::model::id::GpuUuid;
use crate::model::order::Order as _;
use crate::model::task::TaskId;
use crate::model::time::WallTime;

/// Most tasks that are collected before the shortest ones are left out.
const COLLECTED_MAX: usize = 20_000;

/// Fine samples that are further apart than these milliseconds have a gap between them.
const FINE_GAP: u64 = 60_000;

pub(super) fn read(history: &HistoryReader<'_>, question: &NodeQuery) -> io::Result<NodeHistory> {
    // The last slice of each task, and whether it runs.
    let mut tasks: BTreeMap<TaskId, (Slice, bool)> = BTreeMap::new();
    let mut tenures_omitted = 0;
    history.slices(question, |slice, is_running| {
        let is_later = |(known, _): &(Slice, bool)| slice.until >= known.until;
        if slice.since <= question.until
            && slice.until >= question.since
            && tasks.get(&slice.task).is_none_or(is_later)
        {
            tasks.insert(slice.task, (slice.clone(), is_running));
        }
        if tasks.len() > COLLECTED_MAX {
            tenures_omitted += keep_longest(&mut tasks, COLLECTED_MAX / 2);
        }
    })?;
    let curves = match question.points {
        0 => Vec::new(),
        _ => {
            curves(history, question, &tasks.values().map(|(slice, _)| slice).collect::<Vec<_>>())?
        }
    };
    tenures_omitted += keep_longest(&mut tasks, question.tenures);
    let mut tenures: Vec<Tenure> = tasks.into_values().map(tenure).collect();
    tenures.order_by(|one, other| one.since.cmp(&other.since));
    Ok(NodeHistory { curves, tenures, tenures_omitted, ..NodeHistory::default() })
}

/// Keeps running tasks and the longest others, and returns how many it has removed.
fn keep_longest(tasks: &mut BTreeMap<TaskId, (Slice, bool)>, most: usize) -> usize {
    let mut all: Vec<_> = std::mem::take(tasks).into_iter().collect();
    all.order_by_key(|(_, (slice, is_running))| {
        Reverse((*is_running, slice.until.0.saturating_sub(slice.since.0)))
    });
    let removed = all.len().saturating_sub(most);
    tasks.extend(all.into_iter().take(most));
    removed
}

fn tenure((slice, is_running): (Slice, bool)) -> Tenure {
    Tenure {
        job: slice.job.to_string(),
        gpus: slice.gpus.iter().map(|gpu| gpu.card.index).collect(),
        gpu_uuids: slice.gpus.iter().map(|gpu| gpu.card.uuid.0.clone()).collect(),
        since: format!("{:.3}", slice.since),
        until: (!is_running).then(|| format!("{:.3}", slice.until)),
        name: slice.name,
        owner: slice.owner,
    }
}

/// The samples of one GPU within one step.
#[derive(Debug, Default)]
struct Point {
    at: WallTime,
    mean: Mean,
    /// The next point is not connected if it comes later than this.
    reach: u64,
}

fn curves(
    history: &HistoryReader<'_>,
    question: &NodeQuery,
    tasks: &[&Slice],
) -> io::Result<Vec<Curves>> {
    // For a job: the times in which it had each GPU.
    let mut spans: BTreeMap<&GpuUuid, Vec<(WallTime, WallTime)>> = BTreeMap::new();
    let mut cards: Vec<&Card> = history.cards.iter().filter(|_| question.job.is_none()).collect();
    let (mut since, mut until) = (question.since, question.until.min(history.now));
    if question.job.is_some() {
        for slice in tasks {
            for gpu in &slice.gpus {
                cards.extend((!spans.contains_key(&gpu.card.uuid)).then_some(&gpu.card));
                spans.entry(&gpu.card.uuid).or_default().push((slice.since, slice.until));
            }
        }
        since = tasks.iter().map(|slice| slice.since).min().unwrap_or(until).max(since);
        until = tasks.iter().map(|slice| slice.until).max().unwrap_or(since).min(until);
    }
    let step = until.0.saturating_sub(since.0) / question.points as u64 + 1;
    let mut points: BTreeMap<GpuUuid, BTreeMap<u64, Point>> = BTreeMap::new();
    let mut add = |Sample { at, gpus, .. }: Sample, gap: u64| {
        for (uuid, load) in gpus.into_iter().filter(|_| (since..=until).contains(&at)) {
            let mut spans = spans.get(&uuid).into_iter().flatten();
            if question.job.is_none() || spans.any(|(from, to)| (from..=to).contains(&&at)) {
                let point = points.entry(uuid).or_default().entry((at.0 - since.0) / step);
                let point = point.or_default();
                point.at = point.at.max(at);
                point.reach = point.at.0.saturating_add(gap.max(step.saturating_mul(2)));
                point.mean.add(load);
            }
        }
    };
    let mut fine_since = WallTime(u64::MAX);
    history.folder.read(&FINE, since..=until, |sample: Sample| {
        fine_since = fine_since.min(sample.at);
        add(sample, FINE_GAP);
    })?;
    history.folder.read(&COARSE, since..=until.min(fine_since), |sample: Sample| {
        // A coarse sample stands in the middle of its time, all of which has to be before that.
        if sample.at.0.saturating_add(COARSE_STEP / 2) <= fine_since.0 {
            add(sample, 2 * COARSE_STEP);
        }
    })?;
    cards.order_by_key(|card| card.index);
    let of = |card: &Card| curve(card, points.remove(&card.uuid).unwrap_or_default());
    Ok(cards.into_iter().map(of).collect())
}

fn curve(card: &Card, points: BTreeMap<u64, Point>) -> Curves {
    let Card { uuid, index, memory_bytes, .. } = card;
    let mut curves = Curves {
        uuid: uuid.0.clone(),
        index: *index,
        memory_bytes: *memory_bytes,
        ..Curves::default()
    };
    let mut push = |at: u64, [percent, mib, watts, celsius]: Load| {
        curves.at.push(at / 1_000);
        curves.utilization.push(percent.and_then(|percent| percent.try_into().ok()));
        curves.memory_used_bytes.push(mib.map(|mib| u64::from(mib) << 20));
        curves.power_watts.push(watts);
        curves.temperature.push(celsius);
    };
    let mut before: Option<Point> = None;
    for point in points.into_values() {
        if let Some(before) = before.filter(|before| before.reach < point.at.0) {
            push(before.at.0.midpoint(point.at.0), [None; 4]);
        }
        push(point.at.0, point.mean.load());
        before = Some(point);
    }
    curves
}
