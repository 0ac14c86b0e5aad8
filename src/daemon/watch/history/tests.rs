//! Tests of the history, with real files and chosen times.

use std::io::Write as _;

use super::series::{COARSE, DAY, FINE};
use super::*;
use crate::api::history::UsageRow;
use crate::model::id::{Attempt, GpuUuid, LeaseSeq, NodeId};
use crate::model::machine_need::MachineNeed;
use crate::model::stream::{GpuDetails, GpuFigures};

const HOUR: u64 = DAY / 24;

/// 23:00 on a day.
const START: u64 = 20_000 * DAY + 23 * HOUR;

/// A node with two GPUs.
struct Machine {
    root: tempfile::TempDir,
    folder: Folder,
    recorder: Recorder,
}

fn uuid(index: u32) -> GpuUuid {
    GpuUuid(format!("GPU-{index}"))
}

fn cards() -> Vec<Card> {
    let card =
        |index| Card { uuid: uuid(index), index, model: "A100".into(), memory_bytes: 80 << 30 };
    vec![card(0), card(1)]
}

fn lease(job: u64, since: u64) -> LeaseRecord {
    LeaseRecord {
        task: TaskId { job: JobId::from_bits(job), attempt: Attempt(1), rank: 0 },
        gpus: vec![(uuid(0), LeaseSeq(1)), (uuid(1), LeaseSeq(1))],
        home: NodeId([1; 32]).into(),
        owner: "ada".into(),
        submitter: None,
        name: "train".into(),
        since: WallTime(since),
        max_secs: None,
        array: None,
        port: None,
        team: Vec::new(),
        machine: MachineNeed::default(),
        share_bytes: None,
    }
}

impl Machine {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::new(root.path().join("history"));
        Self { root, folder, recorder: Recorder::default() }
    }

    /// Samples every 5 s. GPU 0 works at 80 %, and GPU 1 does nothing.
    fn run(&mut self, from: u64, to: u64) {
        let figures = |index, percent| GpuFigures {
            uuid: uuid(index),
            memory_free_bytes: Some(60 << 30),
            utilization: Some(percent),
            processes: Vec::new(),
            details: GpuDetails::default(),
        };
        for at in (from + 5_000..=to).step_by(5_000) {
            self.recorder.sample(cards(), &[figures(0, 80), figures(1, 0)], WallTime(at));
            self.write(at);
        }
    }

    fn write(&mut self, at: u64) {
        let pending = self.recorder.pending();
        self.folder.append(&USAGE, &pending.slices, WallTime(at)).unwrap();
        self.recorder.written(pending.slices.len());
        for (series, sample) in pending.samples {
            self.folder.append(&series, std::slice::from_ref(&sample), sample.at).unwrap();
        }
    }

    fn past(&self, now: u64) -> HistoryReader<'_> {
        let (unwritten, running) = self.recorder.in_memory(WallTime(now));
        HistoryReader {
            folder: &self.folder,
            now: WallTime(now),
            unwritten,
            running,
            cards: cards(),
        }
    }

    fn usage(&self, by: UsageBy, since: u64, now: u64) -> Vec<UsageRow> {
        let (since, until) = (WallTime(since), WallTime(now));
        let question = NodeQuery { by, since, until, ..NodeQuery::default() };
        usage::read(&self.past(now), &question).unwrap().rows
    }
}

#[test]
fn a_task_counts_once_and_whole_across_restarts() {
    let mut node = Machine::new();
    let task = lease(1, START);
    node.recorder.begin(&task, Some(30_000), WallTime(START));
    node.run(START, START + HOUR / 2);
    // It ends while the daemon is down, and two starts find it before its home knows.
    for day in [2, 3] {
        node.recorder = Recorder::default();
        node.recorder.begin(&task, None, WallTime(START));
        node.recorder.end(task.task, WallTime(START + 3 * HOUR));
        node.write(START + day * DAY);
    }
    let now = START + 4 * DAY;
    let [row] = &node.usage(UsageBy::User, 0, now)[..] else { panic!() };
    assert_eq!((row.gpu_secs, row.starts, row.wait_secs), (6.0 * 3_600.0, 1, 30.0));
    assert_eq!((row.idle_share(), row.utilization()), (Some(0.5), Some(0.4)));
    assert_eq!(row.memory_peak_bytes, Some(20 << 30));
    let hours = |rows: Vec<UsageRow>| -> Vec<_> {
        rows.into_iter().map(|row| (row.key, (row.gpu_secs / 3.6).round() / 1e3)).collect()
    };
    let days = [("2024-10-05".into(), 4.0), ("2024-10-04".into(), 2.0)];
    assert_eq!(hours(node.usage(UsageBy::Day, 0, now)), days);
    assert_eq!(hours(node.usage(UsageBy::Model, START + 2 * HOUR, now)), [("A100".into(), 2.0)]);
}

#[test]
fn a_share_counts_by_its_memory_and_a_running_task_until_now() {
    let mut node = Machine::new();
    node.recorder.begin(
        &LeaseRecord { share_bytes: Some(20 << 30), ..lease(1, START) },
        None,
        WallTime(START),
    );
    let [row] = &node.usage(UsageBy::Job, 0, START + 100_000)[..] else { panic!() };
    assert_eq!((row.gpu_secs, row.idle_share()), (50.0, None));
}

#[test]
fn a_damaged_line_costs_only_itself() {
    let mut node = Machine::new();
    let file = node.root.path().join(format!("history/usage-{}", 20_000 * DAY / 1_000));
    for (job, damage) in
        [&b"\n{\"task\":{\"jo"[..], &[0; 600_000], b"\n\xff\xfe\r\n"].iter().enumerate()
    {
        let task = lease(job as u64, START);
        node.recorder.begin(&task, None, WallTime(START));
        node.recorder.end(task.task, WallTime(START + 10_000));
        node.write(START);
        std::fs::File::options().append(true).open(&file).unwrap().write_all(damage).unwrap();
    }
    assert_eq!(node.usage(UsageBy::User, 0, START + HOUR)[0].gpu_secs, 60.0);
    let text = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
    let changed = text.replacen(&(START + 10_000).to_string(), &(START + 90_000).to_string(), 1);
    std::fs::write(&file, changed).unwrap();
    let all = NodeQuery { until: WallTime(START + HOUR), ..NodeQuery::default() };
    let usage = usage::read(&node.past(START + HOUR), &all).unwrap();
    assert_eq!((usage.rows[0].gpu_secs, usage.damaged), (40.0, 3));
}

#[test]
fn old_load_is_coarse_and_a_pause_is_a_gap() {
    let mut node = Machine::new();
    node.run(START, START + HOUR);
    node.run(START + 2 * HOUR, START + 4 * HOUR - 5_000);
    let now = WallTime(START + 4 * HOUR - 5_000);
    [FINE, COARSE].iter().for_each(|series| node.folder.prune(series, now));
    let question =
        NodeQuery { since: WallTime(START), until: now, points: 240, ..Default::default() };
    let curves = &curves::read(&node.past(now.0), &question).unwrap().curves[0];
    let early = curves.at.iter().filter(|at| **at < (START + HOUR) / 1_000).count();
    assert!(early == 12 && curves.at.len() > 130 && curves.at.is_sorted(), "{:?}", curves.at);
    let gaps = curves.utilization.iter().filter(|percent| **percent != Some(80));
    assert_eq!(gaps.collect::<Vec<_>>(), [&None]);
}

#[test]
fn a_report_says_that_records_were_removed() {
    let node = Machine::new();
    for day in 0..403 {
        node.folder.append(&USAGE, &["no slice"], WallTime(day * DAY)).unwrap();
    }
    node.folder.prune(&USAGE, WallTime(402 * DAY));
    let removed = |day: u64| {
        let question = NodeQuery { since: WallTime(day * DAY), ..NodeQuery::default() };
        usage::read(&node.past(START), &question).unwrap().removed_until
    };
    assert_eq!([removed(1), removed(2)], [Some(WallTime(2 * DAY)), None]);
}

#[test]
fn a_task_that_has_died_with_its_daemon_does_not_count_until_the_restart() {
    let mut node = Machine::new();
    let task = lease(1, START);
    node.recorder.begin(&task, None, WallTime(START));
    node.run(START, START + 30_000);
    node.recorder = Recorder::default();
    node.recorder.begin(&task, None, WallTime(START + DAY));
    node.run(START + DAY, START + DAY + 5_000);
    node.recorder.lose(task.task, WallTime(START + DAY + 6_000));
    assert_eq!(node.usage(UsageBy::User, 0, START + 2 * DAY)[0].gpu_secs, 60.0);
}
