//! The values of metrics in the order in which they were reported, within fixed limits.

use serde::{Deserialize, Serialize};

use super::Format;
use super::line::Line;
use super::names::{is_metric, split_in};
use crate::model::order::Order as _;
use crate::model::text::{printable, shorten};

/// Most series of a source or a task. With their points, they fit into one message.
pub(super) const SERIES_MAX: usize = 64;

/// Series without the name of a metric leave room for those with one.
const OTHERS_MAX: usize = 40;

/// Most evenly spaced points of a series.
pub(super) const POINTS_MAX: usize = 1_000;

/// Most characters of a name and of the path of a source.
const NAME_MAX: usize = 80;
const SOURCE_MAX: usize = 200;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "PackedPoint", into = "PackedPoint")]
pub(super) struct Point {
    pub(super) epoch: Option<f64>,
    pub(super) step: Option<f64>,
    /// How much of its progress bar is filled, from 0 to 1.
    pub(super) part: Option<f64>,
    pub(super) value: f64,
}

type PackedPoint = (Option<f64>, Option<f64>, Option<f64>, f64);

/// What a line has besides its metrics. Lines of different shapes may use one name for different
/// things, such as the loss of a batch and that of an epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shape {
    has_epoch: bool,
    has_step: bool,
    /// The end of its counter.
    total: Option<u64>,
    /// Whether it is a progress bar of tqdm, which repeats old values whenever it is drawn.
    is_redrawn: bool,
}

/// What it takes to believe that a series is a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    OneValue,
    TwoValues,
    ChangingValues,
}

/// The points of one metric in one source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Series {
    pub(super) name: String,
    pub(super) format: Format,
    pub(super) source: String,
    pub(super) shape: Shape,
    pub(super) points: Vec<Point>,
}

/// The series of one source, or of all sources of a task.
#[derive(Clone, Debug)]
pub(crate) struct Collection {
    format: Format,
    source: String,
    all: Vec<Growing>,
    /// How many points were added to all series.
    added: u64,
}

/// A series that grows. Each point has its number among all that were added.
#[derive(Clone, Debug)]
struct Growing {
    series: Series,
    evidence: Evidence,
    count: u64,
    /// Only the points whose numbers are multiples of this are kept.
    stride: u64,
    even: Vec<Point>,
    marked: Marked,
    /// The numbers of its first and its last point among those of its source.
    span: (u64, u64),
}

/// The points of a series that are kept in any case, with their numbers.
#[derive(Clone, Copy, Debug, Default)]
struct Marked {
    last: Option<(u64, Point)>,
    lowest: Option<(u64, Point)>,
    highest: Option<(u64, Point)>,
    first_not_finite: Option<(u64, Point)>,
}

impl From<PackedPoint> for Point {
    fn from((epoch, step, part, value): PackedPoint) -> Self {
        Self { epoch, step, part, value }
    }
}

impl From<Point> for PackedPoint {
    fn from(Point { epoch, step, part, value }: Point) -> Self {
        (epoch, step, part, value)
    }
}

impl Shape {
    pub(super) fn of(line: &Line<'_>) -> Self {
        let total = line.bar.map(|(_, total)| total as u64);
        let Line { epoch, step, is_redrawn, .. } = *line;
        Self { has_epoch: epoch.is_some(), has_step: step.is_some(), total, is_redrawn }
    }

    const fn names_position(self) -> bool {
        self.has_epoch || self.has_step
    }

    fn counts_like(self, other: Self) -> bool {
        (self.has_epoch, self.has_step) == (other.has_epoch, other.has_step)
    }
}

impl Series {
    /// Whether another series continues this one, as after a restart.
    pub(super) fn is_continued_by(&self, other: &Self) -> bool {
        // The next file of a log has another number or time in its name, or another folder.
        let kind =
            |source: &str| source.rsplit('/').next().map(|it| it.replace(char::is_numeric, ""));
        (&self.name, self.format, self.shape) == (&other.name, other.format, other.shape)
            && (self.format == Format::TensorBoard || kind(&self.source) == kind(&other.source))
    }

    /// Keeps to the limits, whatever another node has sent.
    pub(super) fn checked(mut self) -> Self {
        self.name = shorten(printable(&self.name), NAME_MAX);
        self.source = shorten(printable(&self.source), SOURCE_MAX);
        self.points.truncate(2 * POINTS_MAX);
        self
    }
}

impl Collection {
    pub(super) fn of_source(format: Format, source: &str) -> Self {
        Self { format, source: source.into(), all: Vec::new(), added: 0 }
    }

    pub(crate) fn of_task() -> Self {
        Self::of_source(Format::Output, "")
    }

    pub(super) const fn format(&self) -> Format {
        self.format
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn memory(&self) -> usize {
        let points: usize = self.all.iter().map(|growing| growing.even.capacity()).sum();
        self.all.len() * size_of::<Growing>() + points * size_of::<Point>()
    }

    pub(super) fn add(&mut self, name: &str, shape: Shape, evidence: Evidence, point: Point) {
        let name = &name[..name.floor_char_boundary(4 * NAME_MAX)];
        let is_meant = |it: &&mut Growing| it.series.shape == shape && it.series.name == name;
        self.added += 1;
        if let Some(growing) = self.all.iter_mut().find(is_meant) {
            growing.span.1 = self.added;
            growing.evidence = growing.evidence.min(evidence);
            return growing.push(point);
        }
        if self.has_room_for(name) {
            let (name, format, source) = (name.into(), self.format, self.source.clone());
            let series = Series { name, format, source, shape, points: vec![point] };
            let span = (self.added, self.added);
            self.all.push(Growing { span, ..Growing::new(series, evidence) });
        }
    }

    /// Adds the series of a source. One that continues a known series is appended to that.
    pub(crate) fn extend(&mut self, all: Vec<Series>) {
        for series in all {
            if let Some(growing) = self.all.iter_mut().find(|it| it.series.is_continued_by(&series))
            {
                growing.series.source = series.source;
                series.points.into_iter().for_each(|point| growing.push(point));
            } else if self.has_room_for(&series.name) {
                self.all.push(Growing::new(series, Evidence::OneValue));
            }
        }
    }

    fn has_room_for(&self, name: &str) -> bool {
        self.all.len() < OTHERS_MAX || self.all.len() < SERIES_MAX && is_metric(name)
    }

    pub(crate) fn into_series(self) -> Vec<Series> {
        // Keras has the same names in the folders `train` and `validation`.
        let split = self.source.rsplit('/').take(2).find_map(|name| split_of_file(name));
        let mut all: Vec<_> =
            join_phases(self.all).into_iter().filter_map(Growing::finish).collect();
        for series in &mut all {
            if let Some(split) = split.filter(|_| split_in(series.name.as_bytes()).is_none()) {
                series.name.insert_str(0, &format!("{split}_"));
            }
        }
        all.into_iter().map(Series::checked).collect()
    }
}

/// A training may change the shape of its lines, as when it goes on to fine-tuning. The later
/// series then continues the earlier one. If the later one may be an evaluation, it gets a name of
/// its own.
fn join_phases(all: Vec<Growing>) -> Vec<Growing> {
    let mut joined: Vec<Growing> = Vec::new();
    for mut later in all {
        let ended = joined.iter_mut().filter(|earlier| earlier.has_ended_before(&later));
        let shape = later.series.shape;
        match ended.max_by_key(|earlier| (earlier.series.shape.counts_like(shape), earlier.count)) {
            Some(earlier) if later.is_training_after(earlier) => earlier.append(&later),
            Some(_) if later.count > 1 => {
                later.series.name.push_str("#2");
                joined.push(later);
            }
            _ => joined.push(later),
        }
    }
    joined
}

/// The split that a file or a folder has as its name. `test_run` is the name of an experiment.
fn split_of_file(name: &str) -> Option<&'static str> {
    let words: Vec<_> = name.split(|letter: char| !letter.is_ascii_alphanumeric()).collect();
    let is_about_metrics = |word: &&str| {
        split_in(word.as_bytes()).is_some()
            || is_metric(word)
            || ["log", "metrics", "history", "csv", "jsonl", "txt"].contains(word)
    };
    let split = split_in(name.as_bytes()).filter(|_| words.iter().all(is_about_metrics))?;
    Some(split.word()).filter(|word| *word != "train")
}

impl Growing {
    fn new(mut series: Series, evidence: Evidence) -> Self {
        let points = std::mem::take(&mut series.points);
        let (even, marked) = (Vec::new(), Marked::default());
        let mut growing =
            Self { series, evidence, count: 0, stride: 1, even, marked, span: (0, 0) };
        points.into_iter().for_each(|point| growing.push(point));
        growing
    }

    fn push(&mut self, point: Point) {
        let Marked { last, lowest, highest, first_not_finite } = &mut self.marked;
        let is_same = last.is_some_and(|(_, last)| last.value == point.value);
        if is_same && self.series.shape.is_redrawn {
            return;
        }
        let numbered = Some((self.count, point));
        *last = numbered;
        if point.value.is_finite() {
            if lowest.is_none_or(|(_, lowest)| point.value < lowest.value) {
                *lowest = numbered;
            }
            if highest.is_none_or(|(_, highest)| point.value > highest.value) {
                *highest = numbered;
            }
        } else {
            *first_not_finite = first_not_finite.or(numbered);
        }

        if self.even.len() == POINTS_MAX {
            self.even = self.even.iter().copied().step_by(2).collect();
            self.stride *= 2;
        }
        if self.count.is_multiple_of(self.stride) {
            self.even.push(point);
        }
        self.count += 1;
    }

    fn has_ended_before(&self, later: &Self) -> bool {
        self.count > 1 && self.span.1 < later.span.0 && self.series.name == later.series.name
    }

    /// Whether this series is neither a summary nor an evaluation of an earlier one.
    fn is_training_after(&self, earlier: &Self) -> bool {
        let shape = self.series.shape;
        let has_epochs = self.even.iter().any(|point| point.epoch != self.even[0].epoch);
        let counts_on = self.count > 1 || shape.counts_like(earlier.series.shape);
        self.marked.first_not_finite.is_some() || has_epochs || shape.names_position() && counts_on
    }

    fn append(&mut self, later: &Self) {
        self.span.1 = later.span.1;
        later.points().into_iter().for_each(|point| self.push(point));
    }

    /// The points that are kept, in their order.
    fn points(&self) -> Vec<Point> {
        let Marked { last, lowest, highest, first_not_finite } = self.marked;
        let marked = [last, lowest, highest, first_not_finite].into_iter().flatten();
        let even = (0..).map(|at| at * self.stride).zip(self.even.iter().copied());
        let mut points: Vec<_> = even.chain(marked).collect();
        points.order_by_key(|(number, _)| *number);
        points.dedup_by_key(|(number, _)| *number);
        points.into_iter().map(|(_, point)| point).collect()
    }

    /// `None` if the points do not show that this is a metric.
    fn finish(self) -> Option<Series> {
        let [lowest, highest] = [self.marked.lowest, self.marked.highest]
            .map(|marked| marked.map(|(_, point)| point.value));
        let is_metric = match self.evidence {
            Evidence::OneValue => true,
            Evidence::TwoValues => self.count > 1,
            Evidence::ChangingValues => lowest != highest,
        };
        let points = self.points();
        is_metric.then_some(Series { points, ..self.series })
    }
}
