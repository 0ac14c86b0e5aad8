//! Makes the records of the history out of tasks and readings. It does no I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::series::{COARSE, FINE, Series};
use crate::core::executor::ledger::LeaseRecord;
use crate::model::card::card_memory;
use crate::model::cbor::is_default;
use crate::model::id::{GpuUuid, JobId};
use crate::model::report::Gpu;
use crate::model::stream::GpuFigures;
use crate::model::task::TaskId;
use crate::model::time::WallTime;

/// Milliseconds of one coarse sample.
pub(super) const COARSE_STEP: u64 = 5 * 60_000;

/// A slice is an eighth of the time that its task has run before, within these milliseconds. If the
/// machine is lost, so is the task's last slice.
const SLICE_MIN: u64 = 5_000;
const SLICE_MAX: u64 = 10 * 60_000;

/// After a restart, the daemon knows within these milliseconds that a task has died before.
const FOUND_DEAD_WITHIN: u64 = 10_000;

/// Most milliseconds that one sample stands for. Nobody knows what a GPU did while its driver hung.
const MEASURED_MAX: u64 = 15_000;

/// Most slices that wait for a disk that is full or does not answer. Later ones are dropped.
const UNWRITTEN_MAX: usize = 10_000;

/// What is known of a GPU besides its load. `model` is empty if that is nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Card {
    pub(super) uuid: GpuUuid,
    pub(super) index: u32,
    pub(super) model: String,
    pub(super) memory_bytes: u64,
}

impl Card {
    pub(super) fn of(gpu: &Gpu) -> Self {
        let Gpu { uuid, index, model, memory_bytes, .. } = gpu;
        Self {
            uuid: uuid.clone(),
            index: *index,
            model: model.clone(),
            memory_bytes: *memory_bytes,
        }
    }
}

/// A part of the time in which a task had its GPUs. Each repeats the start of the task, so the last
/// one alone tells its GPU time, and a restart of the daemon leaves no gap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Slice {
    pub(super) task: TaskId,
    /// The job that users see.
    pub(super) job: JobId,
    pub(super) name: String,
    pub(super) owner: String,
    /// When the task got its GPUs, and when this slice ends.
    pub(super) since: WallTime,
    pub(super) until: WallTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) waited_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) share_bytes: Option<u64>,
    pub(super) gpus: Vec<GpuUse>,
    /// Whether the task has given way at the end of this slice.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) gave_way: bool,
    /// From when on the task is known to have lived to see this daemon.
    #[serde(skip)]
    alive_from: WallTime,
    /// Whether the task has `--share` without a size. Its share then changes with its neighbours.
    #[serde(skip)]
    is_measured: bool,
}

/// What one GPU did in one slice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct GpuUse {
    pub(super) card: Card,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) measured_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) idle_ms: u64,
    /// `measured_ms`, weighted by the utilization.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) busy_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) memory_peak_bytes: Option<u64>,
}

impl Slice {
    /// Adds what is known of its GPUs.
    pub(super) fn complete(&mut self, cards: &[Card]) {
        for gpu in self.gpus.iter_mut().filter(|gpu| gpu.card.model.is_empty()) {
            if let Some(card) = cards.iter().find(|card| card.uuid == gpu.card.uuid) {
                gpu.card.clone_from(card);
            }
        }
    }
}

/// The load of all GPUs and jobs at one time, or its mean.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) at: WallTime,
    pub(super) gpus: BTreeMap<GpuUuid, Load>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) jobs: Vec<(JobId, JobLoad)>,
}

/// What the processes of a job use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JobLoad {
    /// Processor time in percent of one CPU.
    #[serde(rename = "cpu")]
    pub(super) cpu_percent: u32,
    #[serde(rename = "mib")]
    pub(super) memory_mib: u32,
}

impl JobLoad {
    /// The mean use of CPUs, and the peak of the memory.
    pub(super) fn summary(loads: impl ExactSizeIterator<Item = Self> + Clone) -> Self {
        let sum: u64 = loads.clone().map(|load| u64::from(load.cpu_percent)).sum();
        let cpu_percent = u32::try_from(sum / loads.len().max(1) as u64).unwrap_or(0);
        Self { cpu_percent, memory_mib: loads.map(|load| load.memory_mib).max().unwrap_or(0) }
    }
}

/// Utilization in percent, used memory in MiB, watts and degrees Celsius.
pub(super) type Load = [Option<u32>; 4];

/// Adds up loads for their mean.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mean([(u64, u64); 4]);

impl Mean {
    pub(super) fn add(&mut self, load: Load) {
        for ((sum, count), value) in self.0.iter_mut().zip(load) {
            *sum += u64::from(value.unwrap_or(0));
            *count += u64::from(value.is_some());
        }
    }

    pub(super) fn load(self) -> Load {
        self.0.map(|(sum, count)| u32::try_from((sum + count / 2).checked_div(count)?).ok())
    }
}

/// What has to be written.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) slices: Vec<Slice>,
    pub(super) samples: Vec<(Series, Sample)>,
}

#[derive(Debug, Default)]
pub(super) struct Recorder {
    cards: Vec<Card>,
    /// The next slice of each task. Its `until` is the end of the last one.
    running: BTreeMap<TaskId, Slice>,
    slices: Vec<Slice>,
    samples: Vec<(Series, Sample)>,
    sampled_at: WallTime,
    coarse: BTreeMap<GpuUuid, Mean>,
    /// The latest load of each running job, which the next sample takes.
    pub(super) jobs: BTreeMap<JobId, JobLoad>,
    coarse_jobs: BTreeMap<JobId, Vec<JobLoad>>,
}

impl Recorder {
    pub(super) fn has_tasks(&self) -> bool {
        !self.running.is_empty() || !self.jobs.is_empty()
    }

    pub(super) fn begin(&mut self, lease: &LeaseRecord, waited_ms: Option<u64>, now: WallTime) {
        if self.running.contains_key(&lease.task) {
            return;
        }
        let gpu = |uuid: &GpuUuid| GpuUse {
            card: Card { uuid: uuid.clone(), ..Card::default() },
            ..GpuUse::default()
        };
        let slice = Slice {
            task: lease.task,
            job: lease.array.unwrap_or(lease.task.job),
            name: lease.name.clone(),
            owner: lease.owner.clone(),
            since: lease.since,
            until: lease.since,
            waited_ms,
            share_bytes: lease.share_bytes,
            gave_way: false,
            is_measured: lease.run().is_some(),
            alive_from: WallTime(now.0.saturating_add(FOUND_DEAD_WITHIN)),
            gpus: lease.gpus.iter().map(|(uuid, _)| gpu(uuid)).collect(),
        };
        self.running.insert(lease.task, slice);
        self.cut(lease.task, lease.since);
        self.divide_gpus(now);
    }

    /// Gives the measured runs on each GPU equal parts of it from this time on.
    fn divide_gpus(&mut self, at: WallTime) {
        let mut runs = BTreeMap::<GpuUuid, Vec<TaskId>>::new();
        for slice in self.running.values().filter(|slice| slice.is_measured) {
            for gpu in &slice.gpus {
                runs.entry(gpu.card.uuid.clone()).or_default().push(slice.task);
            }
        }
        for (uuid, tasks) in runs {
            let card = self.cards.iter().find(|card| card.uuid == uuid).filter(|_| tasks.len() > 1);
            let share = card.map(|card| card_memory(card.memory_bytes) / tasks.len() as u64);
            for task in tasks {
                if self.running[&task].share_bytes != share {
                    self.cut(task, at);
                    self.running.entry(task).and_modify(|slice| slice.share_bytes = share);
                }
            }
        }
    }

    pub(super) fn interrupt(&mut self, task: TaskId) {
        self.running.entry(task).and_modify(|slice| slice.gave_way = true);
    }

    /// Returns whether the task had GPUs.
    pub(super) fn end(&mut self, task: TaskId, at: WallTime) -> bool {
        self.cut(task, at);
        let had_gpus = self.running.remove(&task).is_some();
        self.divide_gpus(at);
        had_gpus
    }

    /// The same for a task that has ended without an outcome. If that is noticed right after a
    /// restart, it has died at an unknown time, and counts until its last slice.
    pub(super) fn lose(&mut self, task: TaskId, at: WallTime) -> bool {
        let has_lived = self.running.get(&task).is_some_and(|slice| slice.alive_from <= at);
        self.end(task, if has_lived { at } else { WallTime(0) })
    }

    /// Ends the present slice of a task.
    fn cut(&mut self, task: TaskId, at: WallTime) {
        let Some(slice) = self.running.get_mut(&task) else { return };
        if self.slices.len() >= UNWRITTEN_MAX {
            return;
        }
        slice.until = slice.until.max(at);
        slice.complete(&self.cards);
        self.slices.push(slice.clone());
        for gpu in &mut slice.gpus {
            *gpu = GpuUse { card: std::mem::take(&mut gpu.card), ..GpuUse::default() };
        }
    }

    /// Takes a reading. Returns whether there is something to write.
    pub(super) fn sample(
        &mut self,
        cards: Vec<Card>,
        figures: &[GpuFigures],
        at: WallTime,
    ) -> bool {
        let load = |card: &Card| {
            let figures = figures.iter().find(|figures| figures.uuid == card.uuid)?;
            let used = figures.memory_free_bytes.map(|free| card.memory_bytes.saturating_sub(free));
            let mib = used.and_then(|bytes| u32::try_from(bytes >> 20).ok());
            let percent = figures.utilization.map(|percent| percent.min(100).into());
            let details = &figures.details;
            Some((card.uuid.clone(), [percent, mib, details.power_watts, details.temperature]))
        };
        let jobs = std::mem::take(&mut self.jobs).into_iter().collect();
        let sample = Sample { at, gpus: cards.iter().filter_map(load).collect(), jobs };
        self.cards = cards;
        // The memory of a GPU is not known before the first reading.
        self.divide_gpus(at);
        let before = std::mem::replace(&mut self.sampled_at, at);
        self.measure(&sample, before);
        let has_means = !self.coarse.is_empty() || !self.coarse_jobs.is_empty();
        if before.0 / COARSE_STEP != at.0 / COARSE_STEP && has_means {
            let means = std::mem::take(&mut self.coarse).into_iter();
            let gpus = means.map(|(uuid, mean)| (uuid, mean.load())).collect();
            let at = WallTime(before.0 - before.0 % COARSE_STEP + COARSE_STEP / 2);
            let loads = std::mem::take(&mut self.coarse_jobs).into_iter();
            let jobs =
                loads.map(|(job, loads)| (job, JobLoad::summary(loads.into_iter()))).collect();
            self.samples.push((COARSE, Sample { at, gpus, jobs }));
        }
        for (uuid, load) in &sample.gpus {
            self.coarse.entry(uuid.clone()).or_default().add(*load);
        }
        for (job, load) in &sample.jobs {
            self.coarse_jobs.entry(*job).or_default().push(*load);
        }
        if !sample.gpus.is_empty() || !sample.jobs.is_empty() {
            self.samples.push((FINE, sample));
        }
        self.samples.drain(..self.samples.len().saturating_sub(UNWRITTEN_MAX / 10));
        !self.samples.is_empty() || !self.slices.is_empty()
    }

    /// Adds a sample to the slices of the tasks, and ends those that are long enough.
    fn measure(&mut self, sample: &Sample, before: WallTime) {
        let mut due = Vec::new();
        for slice in self.running.values_mut() {
            let millis = sample.at.0.saturating_sub(before.max(slice.since).0).min(MEASURED_MAX);
            for gpu in &mut slice.gpus {
                let Some([percent, mib, ..]) = sample.gpus.get(&gpu.card.uuid) else { continue };
                // The memory of a shared GPU is also used by other tasks.
                let used =
                    mib.filter(|_| slice.share_bytes.is_none()).map(|mib| u64::from(mib) << 20);
                gpu.memory_peak_bytes = gpu.memory_peak_bytes.max(used);
                if let Some(percent) = percent {
                    gpu.measured_ms += millis;
                    gpu.idle_ms += if *percent == 0 { millis } else { 0 };
                    gpu.busy_ms += millis * u64::from(*percent) / 100;
                }
            }
            let length = ((slice.until.0 - slice.since.0) / 8).clamp(SLICE_MIN, SLICE_MAX);
            let due_at = WallTime(slice.until.0.saturating_add(length)).max(slice.alive_from);
            due.extend((sample.at >= due_at).then_some(slice.task));
        }
        due.into_iter().for_each(|task| self.cut(task, sample.at));
    }

    /// The samples are given away. The slices stay until they are [`Self::written`].
    pub(super) fn pending(&mut self) -> Pending {
        Pending { slices: self.slices.clone(), samples: std::mem::take(&mut self.samples) }
    }

    pub(super) fn written(&mut self, slices: usize) {
        self.slices.drain(..slices);
    }

    /// The slices that are not written, and those of the running tasks as if they ended now.
    pub(super) fn in_memory(&self, now: WallTime) -> (Vec<Slice>, Vec<Slice>) {
        let until_now = |slice: &Slice| Slice { until: slice.until.max(now), ..slice.clone() };
        (self.slices.clone(), self.running.values().map(until_now).collect())
    }
}
