//! Draws the queue, and the lists of running and ended jobs.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Style;

use super::canvas::{
    ACCENT, BAD, BOLD, FAINT, GOOD, PLAIN, Pen, SELECTED, WARNING, between, secs, take_top, width,
};
use super::gpus::scrollbar;
use super::state::{Pane, State};
use crate::api::mesh::{JobPage, MeshJob};
use crate::api::{JobReason, JobStatus, JobView};
use crate::cli::jobs;
use crate::cli::usage::span;
use crate::client::when;
use crate::clock;
use crate::model::time::WallTime;

/// In a narrower queue, the reason of a job has a line of its own.
const REASON_BESIDE_FROM: u16 = 150;

/// A narrower list leaves out columns for the sake of the reasons.
const ALL_COLUMNS_FROM: u16 = 100;

/// A queue with fewer lines shows more jobs rather than their reasons, unless all fit.
const REASON_BELOW_FROM: usize = 6;

/// The column of the place in the queue.
const POSITION: usize = 4;

/// A column after the name and the user.
#[derive(Clone, Copy, Debug)]
enum Column {
    Gpus,
    Waited,
    Starts,
    Time,
    Left,
    Ago,
    Node,
    State,
    Id,
}

impl Column {
    /// The columns of a list, each with the width of the list from which it is shown.
    fn of(pane: Pane) -> &'static [(Self, u16)] {
        use Column::{Ago, Gpus, Id, Left, Node, Starts, State, Time, Waited};
        match pane {
            Pane::Queue => &[(Gpus, 0), (Waited, 52), (Starts, 0), (Id, 90)],
            Pane::Gpus | Pane::Running => &[(Gpus, 0), (Time, 0), (Left, 60), (Node, 50), (Id, 90)],
            Pane::Ended => &[(Gpus, 52), (Time, 60), (Ago, 0), (State, 0), (Id, 90)],
        }
    }

    /// The label, the width, and whether the text is at the right.
    fn layout(self) -> (&'static str, usize, bool) {
        match self {
            Self::Gpus => ("GPUS", 4, true),
            Self::Waited => ("WAITED", 6, true),
            Self::Starts => ("AT LATEST", 9, false),
            Self::Time => ("TIME", 6, true),
            Self::Left => ("LEFT", 6, true),
            Self::Ago => ("AGO", 6, true),
            Self::Node => ("NODE", 12, false),
            Self::State => ("STATE", 9, false),
            Self::Id => ("ID", 12, false),
        }
    }

    fn cell(self, entry: &MeshJob) -> (String, Style) {
        let (job, now) = (&entry.job, Some(clock::wall().secs()));
        let (started, ended) = (secs(job.started.as_deref()), secs(job.ended.as_deref()));
        match self {
            Self::Gpus => (jobs::gpus(job), PLAIN),
            // A service was submitted long before its replica began to wait.
            Self::Waited if job.details.service.is_some() => ("-".into(), FAINT),
            Self::Waited => (between(secs(job.submitted.as_deref()), now), FAINT),
            Self::Starts => {
                expected_start(entry).map_or_else(|| ("-".into(), FAINT), |it| (it, GOOD))
            }
            // A lost job may have ended long before that was noticed.
            Self::Time if job.state == JobStatus::Lost => (String::new(), FAINT),
            Self::Time if job.state == JobStatus::Waiting => (jobs::state(job), FAINT),
            Self::Time => (between(started, ended.or(now)), FAINT),
            Self::Left => (between(now, secs(job.ends_by.as_deref())), FAINT),
            Self::Ago => (between(ended, now), FAINT),
            Self::Node => (jobs::nodes(job), PLAIN),
            Self::State => (job.state.to_string(), state_style(job)),
            Self::Id => (job.id.clone(), FAINT),
        }
    }

    fn write(self, pen: &mut Pen<'_>, text: &str, style: Style) {
        match self.layout() {
            (_, columns, true) => pen.skip(1).right(text, columns, style),
            (_, columns, false) => pen.skip(2).left(text, columns, style),
        };
    }
}

/// When a waiting job starts at the latest, e.g. `in 12m`.
pub(super) fn expected_start(job: &MeshJob) -> Option<String> {
    Some(match secs(job.expected_start.as_deref())?.saturating_sub(clock::wall().secs()) {
        0 => "soon".into(),
        secs => format!("in {}", span(secs)),
    })
}

pub(super) fn state_style(job: &JobView) -> Style {
    match job.state {
        JobStatus::Waiting if job.details.service.is_some() && job.cause.is_none() => FAINT,
        JobStatus::Running | JobStatus::Succeeded => GOOD,
        JobStatus::Waiting | JobStatus::Starting => WARNING,
        JobStatus::Failed | JobStatus::Lost | JobStatus::Rejected => BAD,
        JobStatus::Cancelled | JobStatus::Unknown => FAINT,
    }
}

/// The lines of each job in a list that has so many columns and lines.
fn lines_of_job(state: &State, pane: Pane, columns: u16, lines: usize) -> usize {
    let has_room = lines > REASON_BELOW_FROM.min(2 * state.len(pane));
    if pane == Pane::Queue && columns < REASON_BESIDE_FROM && has_room { 2 } else { 1 }
}

/// How many of the offered lines a list can fill with its header and whole jobs.
pub(super) fn height(state: &State, pane: Pane, columns: u16, offered: usize) -> usize {
    let each = lines_of_job(state, pane, columns, offered);
    let jobs = state.len(pane).min(offered.saturating_sub(1) / each);
    (1 + (jobs * each).max(1)).min(offered)
}

/// The widths of the name and the user, and the other columns.
struct Table {
    name: usize,
    user: usize,
    columns: Vec<Column>,
}

impl Table {
    fn new(state: &State, pane: Pane, area: Rect, lines_of_job: usize) -> Self {
        let shown = Column::of(pane).iter().filter(|(_, from)| area.width >= *from);
        let mut columns: Vec<Column> = shown.map(|(column, _)| *column).collect();
        // In a narrow list, why a job waits or has failed matters more than these columns.
        let is_narrow = area.width < ALL_COLUMNS_FROM;
        match pane {
            Pane::Queue if is_narrow && lines_of_job == 1 => columns.truncate(1),
            Pane::Ended if is_narrow => {
                columns.retain(|column| matches!(column, Column::Ago | Column::State));
            }
            _ => {}
        }

        let layouts = columns.iter().map(|column| column.layout());
        let fixed: usize =
            layouts.map(|(_, width, is_right)| width + 2 - usize::from(is_right)).sum();
        // The same for all lists, so that their columns are aligned.
        let all = || Pane::ALL.into_iter().flat_map(|pane| state.jobs(pane)).map(|it| &it.job);
        let user = all().map(|job| width(&job.owner)).max().unwrap_or(0);
        let user = user.min(usize::from(area.width) / 7).max(4);
        let name = all().map(|job| width(jobs::name(job))).max().unwrap_or(0) + POSITION;
        let room = usize::from(area.width).saturating_sub(fixed + user + 3);
        let name_max = (usize::from(area.width) / 4).clamp(18, 36);
        Self { name: name.clamp(18, name_max).min(room), user, columns }
    }
}

/// Draws a list with its header.
pub(super) fn draw(buffer: &mut Buffer, mut area: Rect, state: &mut State, pane: Pane) {
    let each = lines_of_job(state, pane, area.width, usize::from(area.height));
    let header = take_top(&mut area, 1);
    let (lines, len) = (usize::from(area.height), state.len(pane));
    let visible = state.cursors[pane as usize].show(len, lines / each);
    let state = &*state;
    let table = Table::new(state, pane, area, each);
    let selected = (state.focus == pane).then_some(state.cursors[pane as usize].selected);
    let mut pen = Pen::new(buffer, header, 0);
    draw_header(pen.skip(1), state, pane, (!visible.is_empty()).then_some(&table));
    if len == 0 {
        let (text, style) = match (state.list(pane), state.filter.trim(), pane) {
            (None, ..) => ("loading", FAINT),
            (Some(Err(why)), ..) => (&*why.to_string(), BAD),
            (_, "", Pane::Queue) => ("no job waits", FAINT),
            (_, "", _) => ("no jobs", FAINT),
            _ => ("no job matches the filter", FAINT),
        };
        Pen::new(buffer, area, 0).skip(1).text(text, style);
    }
    for (line, at) in visible.clone().enumerate() {
        let (entry, is_selected) = (&state.jobs(pane)[at], selected == Some(at));
        let mut pen = Pen::new(buffer, area, line * each);
        pen.mark(is_selected);
        let mut name = table.name;
        if pane == Pane::Queue {
            let position = entry.position.map_or_else(|| "-".into(), |at| at.to_string());
            let columns = (position.len() + 1).max(POSITION - 1);
            pen.right(&position, columns - 1, FAINT).skip(1);
            name = name.saturating_sub(columns);
        }
        pen.left(jobs::name(&entry.job), name, if is_selected { SELECTED } else { PLAIN }).skip(1);
        pen.left(&entry.job.owner, table.user, state.color(&entry.job.owner));
        for column in &table.columns {
            let (text, style) = column.cell(entry);
            column.write(&mut pen, &text, style);
        }
        if each > 1 {
            pen = Pen::new(buffer, area, line * each + 1);
            pen.mark(is_selected).skip(1);
        }
        if pen.room() > 12 {
            let room = pen.room() - 3;
            let remark = remark(entry, state);
            pen.skip(2).left(&remark, room, if remark.ends_with(" NaN") { BAD } else { FAINT });
        }
    }
    scrollbar(buffer, area, &visible, len);
}

/// Why a job waits or has failed, with local times in the place of the daemon's UTC.
pub(super) fn reason(job: &JobView) -> Option<String> {
    let reason = job.reason.as_deref().filter(|_| job.state != JobStatus::Succeeded)?;
    Some(when::rewrite_times(reason, short_time))
}

/// A local time. The date of today is left out.
fn short_time(time: WallTime) -> String {
    let time = clock::local(time);
    let is_today = time.date() == clock::local(clock::wall()).date();
    let date = if is_today { String::new() } else { format!("{} ", time.date()) };
    format!("{date}{:02}:{:02}", time.hour(), time.minute())
}

/// Why a job waits or has failed, or what is unusual about it.
fn remark(entry: &MeshJob, state: &State) -> String {
    let job = &entry.job;
    let diagnosis = if job.state.is_ended() { state.diagnoses.get(&job.id) } else { None };
    if let Some(line) = diagnosis.and_then(|diagnosis| diagnosis.error_line(job)) {
        // A time limit or a lack of memory says more than the line at which it has hit the job.
        if !job.cause.as_ref().is_some_and(JobReason::is_from_node) {
            return line;
        }
    }
    match reason(job).filter(|reason| *reason != job.state.to_string()) {
        Some(reason) => reason.strip_prefix("waits: ").unwrap_or(&reason).into(),
        None if job.array.is_some() && !job.state.is_ended() => jobs::state(job),
        None if jobs::may_train(job) => state.progress.get(&job.id).cloned().unwrap_or_default(),
        None => String::new(),
    }
}

fn draw_header(pen: &mut Pen<'_>, state: &State, pane: Pane, table: Option<&Table>) {
    let name = match pane {
        Pane::Queue => "QUEUE",
        Pane::Gpus | Pane::Running => "RUNNING",
        Pane::Ended => "ENDED",
    };
    let selected = state.cursors[pane as usize].selected;
    let title = match state.list(pane) {
        Some(Ok(JobPage { jobs, total, .. }))
            if selected + 1 == jobs.len() && *total > jobs.len() =>
        {
            let told = format!("{name} {} of {total}; / finds the others", jobs.len());
            pen.label(&told, pen.room().saturating_sub(1), ACCENT);
            return;
        }
        Some(Ok(page)) if page.total > 0 => format!("{name} {}", page.total),
        _ => name.into(),
    };
    let style = if state.focus == pane { ACCENT } else { BOLD };
    let Some(table) = table else {
        pen.label(&title, pen.room().saturating_sub(1), style);
        return;
    };
    pen.label(&title, table.name, style).skip(1).left("USER", table.user, FAINT);
    for column in &table.columns {
        column.write(pen, column.layout().0, FAINT);
    }
}
