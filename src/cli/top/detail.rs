//! Draws the page of one job, and that of one node.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Style;

use super::canvas::{
    BAD, BOLD, FAINT, PLAIN, Pen, WARNING, between, count, secs, take_left, take_top, width, wrap,
};
use super::gpus::{self, Columns, GpuLine};
use super::jobs::{expected_start, reason, state_style};
use super::selected::{JobDetail, Lower};
use super::state::{Page, State};
use super::{curves, tables};
use crate::api::history::MachineCurves;
use crate::api::mesh::{MeshGpu, MeshJob, MeshNode};
use crate::api::{JobStatus, messages};
use crate::cli::jobs;
use crate::cli::usage::span;
use crate::clock;
use crate::results::arrival;

/// The column of the names of facts.
const NAME: usize = 9;

/// Most lines of one fact.
const FACT_MAX: usize = 5;

/// Lowest and highest chart.
const CURVES_MIN: usize = 5;
const CURVES_MAX: usize = 14;

/// Lines that the log keeps before charts get any.
const LOG_MIN: usize = 5;

/// A name, its value, and the style of that.
type Fact = (&'static str, String, Style);

pub(super) fn job(buffer: &mut Buffer, mut area: Rect, state: &mut State) {
    let Page::Job(detail) = &state.page else { return };
    let found = detail.job.as_ref().and_then(|job| job.as_ref().ok());
    let title = take_top(&mut area, 1);
    let mut pen = Pen::new(buffer, title, 0);
    let name = found.map_or(detail.target.name.as_str(), |it| jobs::name(&it.job));
    let most = width(name).min(pen.room() / 2);
    pen.skip(1).left(name, most, BOLD).skip(2);
    if let Some(found) = found {
        pen.text(&jobs::state(&found.job), state_style(&found.job)).skip(2);
    }
    pen.text(&detail.target.owner, state.color(&detail.target.owner));
    pen.skip(2).text(&detail.target.id, FAINT);
    if !detail.is_log_only {
        draw_facts(buffer, &mut area, &job_facts(detail, state));
        let id = &detail.target.id;
        let gpus =
            state.mesh.nodes.iter().flat_map(|node| node.gpus.iter().map(move |it| (node, it)));
        let gpus: Vec<_> = gpus.filter(|(_, gpu)| gpu.jobs.iter().any(|it| it.id == *id)).collect();
        let most = usize::from(area.height) / 3;
        draw_gpus(buffer, &mut area, state, &gpus, most);
        let has_started = found.is_some_and(|found| found.job.started.is_some());
        let height = usize::from(area.height);
        if has_started && detail.lower == Lower::Log && height >= CURVES_MIN + LOG_MIN {
            let lines = (height * 2 / 5).clamp(CURVES_MIN, CURVES_MAX);
            curves::draw(buffer, take_top(&mut area, lines), state.history());
        }
    }

    if detail.lower == Lower::Processes {
        return tables::processes(buffer, area, state);
    }
    match &mut state.page {
        Page::Job(detail) if detail.lower == Lower::Elements => {
            tables::elements(buffer, area, detail);
        }
        Page::Job(detail) => draw_log(buffer, area, detail),
        _ => {}
    }
}

fn job_facts(detail: &JobDetail, state: &State) -> Vec<Fact> {
    let found = match &detail.job {
        None => return Vec::new(),
        Some(Err(why)) => return vec![("error", why.to_string(), BAD)],
        Some(Ok(found)) => found,
    };
    let job = &found.job;
    let place = match (jobs::nodes(job), job.gpus.as_slice()) {
        (nodes, _) if job.details.running.is_some() => format!("{} on {nodes}", jobs::gpus(job)),
        _ if job.details.service.is_some() => format!("{} for each replica", jobs::gpus(job)),
        _ if job.array.is_some() => format!("{} for each element", jobs::gpus(job)),
        (nodes, _) if nodes.is_empty() => format!("needs {}", jobs::gpus(job)),
        (nodes, _) if job.gang.is_some() => format!("{} on {nodes}", jobs::gpus(job)),
        (nodes, []) => format!("none, on {nodes}"),
        (nodes, gpus) => format!("{nodes}{}", messages::on_gpus(job, gpus)),
    };
    let is_idle = detail.usage.as_ref().is_some_and(|line| line.starts_with("mostly idle"));
    let diagnosis = state.diagnoses.get(&job.id);
    let facts = [
        ("why", reason(job), PLAIN),
        ("error", diagnosis.and_then(|diagnosis| diagnosis.error_line(job)), BAD),
        ("hint", diagnosis.and_then(|diagnosis| diagnosis.hint.clone()), PLAIN),
        ("time", Some(times(found)), PLAIN),
        ("GPUs", Some(place), PLAIN),
        ("GPU use", detail.usage.clone(), if is_idle { WARNING } else { PLAIN }),
        ("CPU, RAM", if job.state.is_ended() { None } else { machine_use(state) }, PLAIN),
        ("command", job.command.clone(), PLAIN),
        ("results", arrival::describe(job), PLAIN),
    ];
    facts.into_iter().filter_map(|(name, value, style)| Some((name, value?, style))).collect()
}

/// The latest use of all nodes of the open job together, such as `3.5 CPUs, 12 GiB`.
fn machine_use(state: &State) -> Option<String> {
    let nodes = &state.history()?.as_ref().ok()?.nodes;
    let running = nodes.iter().filter(|node| !node.processes.is_empty());
    let latest =
        |curves: &MachineCurves| Some((*curves.cpu_percent.last()?, *curves.memory_bytes.last()?));
    let (percent, bytes) = running
        .filter_map(|node| latest(node.machine.as_ref()?))
        .reduce(|sum, node| (sum.0.saturating_add(node.0), sum.1.saturating_add(node.1)))?;
    Some(format!("{:.1} CPUs, {}", f64::from(percent) / 100.0, tables::memory(bytes)))
}

/// For example `waited 2m, running for 1h05m, limit 4h00m`.
fn times(found: &MeshJob) -> String {
    let (job, now) = (&found.job, Some(clock::wall().secs()));
    let [submitted, started, ended] =
        [&job.submitted, &job.started, &job.ended].map(|time| secs(time.as_deref()));
    let is_service = job.details.service.is_some();
    let is_known = job.state != JobStatus::Lost && !is_service;
    let parts = [
        submitted.map(|_| match is_service {
            true => format!("submitted {} ago", between(submitted, now)),
            false => format!("waited {}", between(submitted, started.or(ended).or(now))),
        }),
        found.position.map(|place| format!("place {place} in the queue")),
        expected_start(found).map(|when| format!("starts {when} at the latest")),
        started.filter(|_| is_known).map(|_| match ended {
            Some(_) => format!("ran {}", between(started, ended)),
            None => format!("running for {}", between(started, now)),
        }),
        found.time_limit_secs.map(|limit| format!("limit {}", span(limit))),
        ended.map(|_| format!("ended {} ago", between(ended, now))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Draws facts at the top of an area, and removes their lines from it.
fn draw_facts(buffer: &mut Buffer, area: &mut Rect, facts: &[Fact]) {
    let columns = usize::from(area.width).saturating_sub(NAME + 2);
    for (name, value, style) in facts {
        let mut lines = wrap(value, columns);
        // The last line is too long then, and ends with `…`.
        let most = (usize::from(area.height) / 4).clamp(1, FACT_MAX);
        if lines.len() > most {
            let rest = lines.split_off(most - 1).join(" ");
            lines.push(rest);
        }
        for (at, line) in lines.iter().enumerate() {
            let mut pen = Pen::new(buffer, take_top(area, 1), 0);
            pen.skip(1).left(if at == 0 { name } else { "" }, NAME, FAINT).text(line, *style);
        }
    }
    take_top(area, usize::from(area.height > 20));
}

/// Draws GPUs in at most `most` lines at the top of an area, and removes these from it.
fn draw_gpus(
    buffer: &mut Buffer,
    area: &mut Rect,
    state: &State,
    gpus: &[(&MeshNode, &MeshGpu)],
    most: usize,
) {
    if gpus.is_empty() || most < 2 {
        return;
    }
    let (columns, mut lines) = (Columns::new(state, *area), Rect { height: 0, ..*area });
    let nodes = || gpus.chunk_by(|a, b| a.0.id == b.0.id);
    lines.height = take_top(area, (gpus.len() + nodes().count()).min(most)).height;
    for of_node in nodes() {
        let mut pen = Pen::new(buffer, take_top(&mut lines, 1), 0);
        let node = of_node[0].0;
        match gpus::silence(state, node) {
            Some(why) => _ = pen.skip(1).text(&node.name, BOLD).skip(2).text(&why, BAD),
            None => columns.header(&mut pen, &node.name, BOLD),
        }
        for (node, gpu) in of_node {
            let line = GpuLine { state, columns, node, gpu, job: 0, is_selected: false };
            line.draw(Pen::new(buffer, take_top(&mut lines, 1), 0).skip(1));
        }
    }
    take_top(area, usize::from(area.height > 20));
}

/// For example `LOG of rank 1 on beta (2 of 4)`.
fn log_title(detail: &JobDetail) -> String {
    let of_task = || {
        let (job, tasks) = (detail.view()?, detail.tasks()?);
        let index = tasks.get(detail.task)?;
        let task = match job.gang.as_ref().map(|gang| gang.tasks.get(index as usize)) {
            Some(Some(task)) => format!("rank {index} on {}", task.node_name),
            Some(None) => format!("rank {index}"),
            None => format!("element {index}"),
        };
        Some(format!("LOG of {task} ({} of {})", detail.task + 1, tasks.len()))
    };
    of_task().unwrap_or_else(|| "LOG".into())
}

fn draw_log(buffer: &mut Buffer, mut area: Rect, detail: &mut JobDetail) {
    let mut title = log_title(detail);
    let log = &mut detail.log;
    // Programs draw 80 columns into a pipe. In fewer, their bars would wrap.
    let margin = (area.width != 80).into();
    take_left(&mut area, margin);
    let header = take_top(&mut area, 1);
    log.draw(buffer, area);

    if !log.search.is_empty() {
        title = format!("{title}, lines with `{}`", log.search);
    }
    match (log.scrolled(), &log.note) {
        (0, Some(note)) if !log.is_empty() => title = format!("{title}: {note}"),
        (0, _) => {}
        (lines, _) => title = format!("{title}: {} below; G follows", count(lines, "line")),
    }
    if log.transcript.is_cut {
        title += "; the start is in `gpuvine logs`";
    }
    Pen::new(buffer, header, 0).label(&title, usize::from(area.width).saturating_sub(1), BOLD);

    if log.is_empty() {
        let told = match &log.note {
            _ if !log.search.is_empty() => "no line has this text",
            Some(note) => note,
            None => "no output yet",
        };
        for (line, text) in wrap(told, usize::from(area.width)).iter().enumerate() {
            Pen::new(buffer, area, line).text(text, FAINT);
        }
    }
}

pub(super) fn node(buffer: &mut Buffer, mut area: Rect, state: &State, id: &str) {
    let mut pen = Pen::new(buffer, take_top(&mut area, 1), 0);
    let Some(node) = state.mesh.nodes.iter().find(|node| node.id == id) else {
        pen.skip(1).text("this node is no longer a member", FAINT);
        return;
    };
    pen.skip(1).text(&node.name, BOLD).skip(2).text(&node.state.to_string(), PLAIN).skip(2);
    pen.text(if node.controller { "controller" } else { "" }, FAINT);
    let memory = messages::gib(node.memory_bytes);
    let machine = format!("{} CPUs, {memory}, gpuvine {}", node.cpus, node.version);
    let labels = node.labels.iter().map(|(name, value)| format!("{name}={value}"));
    let facts = [
        ("problem", gpus::silence(state, node).unwrap_or_default(), BAD),
        ("note", node.note.clone().unwrap_or_default(), WARNING),
        ("limits", messages::not_enforced(&node.not_enforced).unwrap_or_default(), PLAIN),
        ("GPUs", gpus::models(node), PLAIN),
        ("machine", machine, PLAIN),
        ("labels", labels.collect::<Vec<_>>().join(" "), PLAIN),
    ];
    draw_facts(buffer, &mut area, &facts);
    let gpus: Vec<_> = node.gpus.iter().map(|gpu| (node, gpu)).collect();
    let most = usize::from(area.height);
    draw_gpus(buffer, &mut area, state, &gpus, most);
    let lines = (usize::from(area.height) / 2).min(CURVES_MAX);
    if !gpus.is_empty() && lines >= CURVES_MIN {
        curves::draw(buffer, take_top(&mut area, lines), state.history());
    }
    tables::processes(buffer, area, state);
}
