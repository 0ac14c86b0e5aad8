//! Draws nodes and their GPUs.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Style;

use super::canvas::{
    ACCENT, BAD, BOLD, FAINT, GOOD, LEVELS, LOAD, MEMORY, PLAIN, Pen, SELECTED, WARNING, between,
    secs, take_top, width,
};
use super::rows::is_broken;
use super::state::{Pane, State};
use crate::api::mesh::{GpuJob, MeshGpu, MeshNode};
use crate::api::{GpuStatus, NodeStatus, messages};
use crate::cli::usage::span;
use crate::clock;

/// Widths of the columns that do not depend on the terminal's, each with the space before it.
const INDEX: usize = 4;
const PERCENT: usize = 5;
const GIBS: usize = 9;
const SENSOR: usize = 6;
const TIME: usize = 7;
const ID: usize = 14;

/// Widest bar.
const BAR_MAX: usize = 40;

/// The column of the models in the line of a folded node, so that its users are aligned.
const MODELS: usize = 18;

/// From so many spare columns, a folded node has bars of this width for the means of its GPUs.
const MEANS_FROM: usize = 88;
const MEANS_BAR: usize = 10;

/// GPUs in the line of a folded node.
const STRIP_MAX: usize = 16;

/// From these temperatures in °C, a GPU is close to throttling, and probably throttles.
const WARM: u32 = 80;
const HOT: u32 = 88;

/// From this share of the memory, the next allocation may fail.
const NEARLY_FULL: f64 = 0.95;

const GIB: f64 = (1_u64 << 30) as f64;

/// The widths of the columns; 0 leaves one out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Columns {
    load: usize,
    memory: usize,
    sensor: usize,
    job: usize,
    user: usize,
    time: usize,
    left: usize,
    id: usize,
}

impl Columns {
    pub(super) fn new(state: &State, area: Rect) -> Self {
        let (all, totals) = (usize::from(area.width), &state.totals);
        let from = |least: usize, columns: usize| if all >= least { columns } else { 0 };
        let sensor = if totals.has_sensors { from(80, SENSOR) } else { 0 };
        let (time, left, id) = (from(60, TIME), from(100, TIME), from(135, ID));
        let user = totals.user_width.min(all / 7).max(4);
        let job = totals.job_width.min(all / 5).max(8);
        let fixed = INDEX + PERCENT + 1 + GIBS + 2 * sensor + 2 + job + 2 + user + time + left + id;
        let bars = all.saturating_sub(fixed + 1);
        let memory = if bars >= 10 { (bars / 2).min(BAR_MAX) } else { 0 };
        let load = (bars - memory).min(BAR_MAX);
        Self { load, memory, sensor, job: job + bars - load - memory, user, time, left, id }
    }

    /// Writes the labels. `title` is that of the first columns.
    pub(super) fn header(self, pen: &mut Pen<'_>, title: &str, style: Style) {
        pen.skip(1)
            .label(title, INDEX - 1 + self.load, style)
            .right("UTIL", PERCENT, FAINT)
            .skip(1);
        match self.memory {
            0 => pen.right("MEMORY", GIBS, FAINT),
            bar => pen.skip(1).repeat("─", bar - 1, FAINT).right("MEMORY", GIBS, FAINT),
        };
        pen.right("POWER", self.sensor, FAINT).right("TEMP", self.sensor, FAINT).skip(2);
        pen.label("JOB", self.job, FAINT).skip(2).left("USER", self.user, FAINT);
        pen.right("TIME", self.time, FAINT).right("LEFT", self.left, FAINT);
        pen.left("  ID", self.id, FAINT);
    }
}

/// Draws the list of GPUs with its header.
pub(super) fn draw(buffer: &mut Buffer, mut area: Rect, state: &mut State, has_focus: bool) {
    let (header, columns) = (take_top(&mut area, 1), Columns::new(state, area));
    let (len, lines) = (state.rows.len(), usize::from(area.height));
    let visible = state.cursors[Pane::Gpus as usize].show(len, lines);
    let (state, style) = (&*state, if has_focus { ACCENT } else { BOLD });
    let is_node = |at: usize| state.rows[at].of(&state.mesh).1.is_none();
    // The line of the first GPU's node may have scrolled away.
    let title = match state.rows.get(visible.start).filter(|_| !is_node(visible.start)) {
        Some(row) => &row.of(&state.mesh).0.name,
        None => "GPUS",
    };
    let mut pen = Pen::new(buffer, header, 0);
    match visible.clone().all(is_node) {
        true => _ = pen.skip(1).label("GPUS", usize::from(area.width).saturating_sub(2), style),
        false => columns.header(&mut pen, title, style),
    }
    if len == 0 {
        Pen::new(buffer, area, 0).skip(1).text("no GPU matches the filter", FAINT);
    }
    let selected = state.cursors[Pane::Gpus as usize].selected;
    for (line, at) in visible.clone().enumerate() {
        let (row, is_selected) = (state.rows[at], has_focus && at == selected);
        let mut pen = Pen::new(buffer, area, line);
        pen.mark(is_selected);
        match row.of(&state.mesh) {
            (node, None, _) => node_line(&mut pen, state, node, is_selected),
            (node, Some(gpu), _) => {
                GpuLine { state, columns, node, gpu, job: row.job, is_selected }.draw(&mut pen);
            }
        }
    }
    scrollbar(buffer, area, &visible, len);
}

/// Shows in the last column which part of a list is visible, unless all of it is.
pub(super) fn scrollbar(
    buffer: &mut Buffer,
    area: Rect,
    visible: &std::ops::Range<usize>,
    len: usize,
) {
    let lines = usize::from(area.height);
    if visible.len() >= len || lines < 2 {
        return;
    }
    let first = (visible.start * lines / len).min(lines - 1);
    let end = (visible.end * lines).div_ceil(len).max(first + 1);
    for line in 0..lines {
        let (symbol, style) =
            if (first..end).contains(&line) { ("┃", PLAIN) } else { ("│", FAINT) };
        let mut pen = Pen::new(buffer, area, line);
        pen.skip(usize::from(area.width).saturating_sub(1));
        pen.repeat(symbol, 1, Style::reset().patch(style));
    }
}

/// Why the values of a node are old, and how old.
pub(super) fn silence(state: &State, node: &MeshNode) -> Option<String> {
    let why = match node.state {
        NodeStatus::Down => "does not answer",
        _ if node.is_silent => "no load data",
        _ => return None,
    };
    let since_answer = clock::now().since(state.mesh_at).as_secs();
    Some(match node.age_secs.filter(|_| !node.gpus.is_empty()) {
        Some(age) => format!("{why}; values are {} old", span(age.saturating_add(since_answer))),
        None => why.into(),
    })
}

/// The GPUs of a node by model, e.g. `4× A100 80G`.
pub(super) fn models(node: &MeshNode) -> String {
    let same = |a: &MeshGpu, b: &MeshGpu| a.model == b.model && a.memory_bytes == b.memory_bytes;
    let group = |gpus: &[MeshGpu]| {
        let model = gpus[0].model.trim_start_matches("NVIDIA ").trim_start_matches("GeForce ");
        let model = messages::gpu_model(&gpus[0].uuid, model);
        let size = format!("{:.0}G", gpus[0].memory_bytes as f64 / GIB);
        match gpus[0].memory_bytes == 0 || model.contains(&size) {
            true => format!("{}× {model}", gpus.len()),
            false => format!("{}× {model} {size}", gpus.len()),
        }
    };
    match node.gpus.is_empty() {
        true => "no GPUs".into(),
        false => node.gpus.chunk_by(same).map(group).collect::<Vec<_>>().join(", "),
    }
}

fn node_line(pen: &mut Pen<'_>, state: &State, node: &MeshNode, is_selected: bool) {
    let style = match (is_selected, node.gpus.is_empty()) {
        (true, _) => SELECTED,
        (false, true) => PLAIN,
        (false, false) => BOLD,
    };
    let name = state.totals.node_width.min(pen.room() / 3);
    pen.left(&node.name, name, style).skip(2);
    let is_folded = state.is_node_folded(node) && !node.gpus.is_empty();
    if is_folded {
        strip(pen, state, node);
        if pen.room() >= MEANS_FROM {
            means(pen, state, node);
        }
    }
    let free = node.gpus.iter().filter(|gpu| gpu.is_open()).count();
    match silence(state, node) {
        Some(why) => _ = pen.text(&why, BAD).skip(2),
        None if node.state != NodeStatus::Serving => {
            pen.text(&node.state.to_string(), WARNING).skip(2);
        }
        None if node.gpus.is_empty() => {}
        None => _ = pen.left(&format!("{free} free"), 8, if free > 0 { GOOD } else { FAINT }),
    }
    let models = models(node);
    pen.left(&models, width(&models).max(if is_folded { MODELS } else { 0 }), FAINT).skip(2);
    if is_folded {
        let jobs = node.gpus.iter().flat_map(|gpu| &gpu.jobs);
        let mut users: Vec<&str> = jobs.map(|job| job.owner.as_str()).collect();
        users.sort_unstable();
        for same in users.chunk_by(|a, b| a == b) {
            pen.text(&format!("{} {}", same[0], same.len()), state.color(same[0])).skip(2);
        }
    }
    let roles = [(node.controller, "controller"), (node.me, "this machine")];
    for (_, role) in roles.into_iter().filter(|(has_it, _)| *has_it) {
        if pen.room() > width(role) {
            pen.text(role, FAINT).skip(2);
        }
    }
    if let Some(note) = node.note.as_ref().filter(|_| !node.gpus.is_empty()) {
        pen.text(note, WARNING);
    }
}

/// Draws each GPU as a block: its height is the utilization, its colour the user.
fn strip(pen: &mut Pen<'_>, state: &State, node: &MeshNode) {
    let each = if pen.room() >= 60 { 2 } else { 1 };
    let places = node.gpus.len().next_multiple_of(8).min(STRIP_MAX);
    for gpu in node.gpus.iter().take(places) {
        // The highest block leaves a gap to the line above.
        let level = LEVELS[usize::from(gpu.utilization.unwrap_or(0).min(100)) * 6 / 100];
        let (symbol, style) = match gpu.jobs.first() {
            _ if is_broken(gpu) => ("×", BAD),
            _ if node.is_silent && gpu.state != GpuStatus::Free => ("?", FAINT),
            Some(job) => (level, state.color(&job.owner)),
            None if gpu.is_open() => ("○", GOOD),
            None if gpu.state == GpuStatus::Free => ("r", WARNING),
            None if gpu.state == GpuStatus::Busy => (level, FAINT),
            None => ("-", FAINT),
        };
        pen.repeat(symbol, 1, style).skip(each - 1);
    }
    pen.skip(places.saturating_sub(node.gpus.len()) * each);
    pen.left(if node.gpus.len() > places { "+" } else { "" }, 2, FAINT);
}

/// Draws the mean utilization of a node's GPUs, and the used share of all their memory.
fn means(pen: &mut Pen<'_>, state: &State, node: &MeshNode) {
    let sum = |of: fn(&MeshGpu) -> f64| node.gpus.iter().map(of).sum::<f64>();
    let load = sum(|gpu| gpu.utilization.unwrap_or(0).into()) / node.gpus.len() as f64;
    let used = sum(|gpu| gpu.memory_used_bytes.unwrap_or(0) as f64);
    let memory = used / sum(|gpu| gpu.memory_bytes as f64).max(1.0);
    let style = |style| if node.is_silent || state.trouble.is_some() { FAINT } else { style };
    pen.bar(load / 100.0, MEANS_BAR, style(LOAD));
    pen.right(&format!("{load:.0}%"), PERCENT, style(PLAIN)).skip(2);
    pen.bar(memory, MEANS_BAR, style(MEMORY));
    pen.right(&format!("{:.0}G", used / GIB), SENSOR, style(PLAIN)).skip(3);
}

/// The line of a GPU with one of its jobs.
pub(super) struct GpuLine<'a> {
    pub(super) state: &'a State,
    pub(super) columns: Columns,
    pub(super) node: &'a MeshNode,
    pub(super) gpu: &'a MeshGpu,
    /// The index of the job. Only the line of the first has the bars.
    pub(super) job: usize,
    pub(super) is_selected: bool,
}

impl GpuLine<'_> {
    /// Old values have no colour.
    fn style(&self, style: Style) -> Style {
        if self.node.is_silent || self.state.trouble.is_some() { FAINT } else { style }
    }

    /// Draws all but the first column, which is for the mark of the selection.
    pub(super) fn draw(&self, pen: &mut Pen<'_>) {
        let Columns { load, memory, sensor, .. } = self.columns;
        match self.job {
            0 => self.load(pen),
            _ => _ = pen.skip(INDEX - 1 + load + PERCENT + 1 + memory + GIBS + 2 * sensor),
        }
        pen.skip(2);
        match self.gpu.jobs.get(self.job) {
            Some(job) => self.holder(pen, job),
            None => self.without_job(pen),
        }
    }

    fn load(&self, pen: &mut Pen<'_>) {
        let (gpu, columns) = (self.gpu, self.columns);
        let figure = self.style(if gpu.state == GpuStatus::Free { FAINT } else { PLAIN });
        pen.right(&gpu.index.to_string(), INDEX - 2, FAINT).skip(1);
        let is_wasted = gpu.utilization == Some(0) && !gpu.jobs.is_empty();
        let percent = gpu.utilization.map_or_else(|| "-".into(), |percent| format!("{percent}%"));
        pen.bar(f64::from(gpu.utilization.unwrap_or(0)) / 100.0, columns.load, self.style(LOAD));
        pen.right(&percent, PERCENT, if is_wasted { self.style(WARNING) } else { figure }).skip(1);

        let (used, all) = (gpu.memory_used_bytes.map(|it| it as f64 / GIB), gpu.memory_bytes);
        let all = all as f64 / GIB;
        let share = used.filter(|_| all > 0.0).map_or(0.0, |used| used / all);
        let gibs = match used {
            _ if gpu.memory_bytes == 0 => "-".into(),
            Some(used) if (0.05..9.95).contains(&used) => format!("{used:.1}/{all:.0}G"),
            Some(used) => format!("{used:.0}/{all:.0}G"),
            None => format!("-/{all:.0}G"),
        };
        if columns.memory > 0 {
            pen.skip(1).bar(share, columns.memory - 1, self.style(MEMORY));
        }
        pen.right(&gibs, GIBS, if share >= NEARLY_FULL { self.style(WARNING) } else { figure });

        let power = gpu.power_watts.map(|watts| format!("{watts}W")).unwrap_or_default();
        let heat = gpu.temperature.map(|degrees| format!("{degrees}°C")).unwrap_or_default();
        let heat_style = match gpu.temperature {
            Some(HOT..) => self.style(BAD),
            Some(WARM..) => self.style(WARNING),
            _ => figure,
        };
        pen.right(&power, columns.sensor, figure).right(&heat, columns.sensor, heat_style);
    }

    fn holder(&self, pen: &mut Pen<'_>, job: &GpuJob) {
        let (columns, now) = (self.columns, Some(clock::wall().secs()));
        let name = job.label();
        let (name, style) = match self.gpu.state {
            state if is_broken(self.gpu) => (format!("{state}: {}", job.name), BAD),
            _ if job.gives_way => (format!("preempted: {}", job.name), self.style(WARNING)),
            _ if job.preemptible => (format!("{name} (preemptible)"), self.style(PLAIN)),
            _ => (name, self.style(PLAIN)),
        };
        pen.left(&name, columns.job, if self.is_selected { SELECTED } else { style }).skip(2);
        pen.left(&job.owner, columns.user, self.style(self.state.color(&job.owner)));
        pen.right(&between(secs(Some(&job.since)), now), columns.time, FAINT);
        pen.right(&between(now, secs(job.ends_by.as_deref())), columns.left, FAINT);
        pen.left(&format!("  {}", job.id), columns.id, FAINT);
    }

    fn without_job(&self, pen: &mut Pen<'_>) {
        if let Some(whom) =
            self.gpu.reserved_for.as_ref().filter(|_| self.gpu.state == GpuStatus::Free)
        {
            pen.text(
                &format!("reserved for {whom}"),
                if self.is_selected { SELECTED } else { self.style(WARNING) },
            );
            return;
        }
        let style = match self.gpu.state {
            _ if self.is_selected => SELECTED,
            _ if is_broken(self.gpu) => BAD,
            GpuStatus::Free => GOOD,
            GpuStatus::Busy => self.style(WARNING),
            _ => FAINT,
        };
        pen.text(&self.gpu.state.to_string(), style);
        // The line of a silent node has the reason.
        if let Some(why) = self.gpu.why.as_ref().filter(|_| !self.node.is_silent) {
            pen.text(&format!(": {why}"), FAINT);
        }
    }
}
