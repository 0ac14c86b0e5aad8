//! Draws the elements of an array, and the processes of a job or a node.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;

use super::canvas::{BAD, BOLD, FAINT, PLAIN, Pen, SELECTED, between, secs, take_top};
use super::jobs::state_style;
use super::selected::JobDetail;
use super::state::State;
use crate::api::{JobView, messages};
use crate::clock;

pub(super) fn elements(buffer: &mut Buffer, mut area: Rect, detail: &mut JobDetail) {
    let total = detail.tasks().map_or(0, |indexes| indexes.len() as usize);
    let mut pen = Pen::new(buffer, take_top(&mut area, 1), 0);
    pen.skip(1).right("ELEMENT", 7, BOLD).skip(2).left("STATE", 10, FAINT).left("NODE", 12, FAINT);
    pen.right("TIME", 7, FAINT).skip(2).text("LAST LINE", FAINT);

    let visible = detail.element_cursor.show(total, usize::from(area.height));
    let (first, rows) = match &detail.elements {
        Some((first, Ok(rows))) => (*first, &rows.elements),
        Some((_, Err(why))) => {
            Pen::new(buffer, area, 0).skip(1).text(&why.to_string(), BAD);
            return;
        }
        None => {
            Pen::new(buffer, area, 0).skip(1).text("loading", FAINT);
            return;
        }
    };
    for (line, row) in visible.enumerate() {
        let is_selected = row == detail.element_cursor.selected;
        let mut pen = Pen::new(buffer, area, line);
        pen.mark(is_selected);
        let Some(element) = row.checked_sub(first).and_then(|at| rows.get(at)) else { continue };

        let job = &element.job;
        pen.right(&element.index.to_string(), 7, if is_selected { SELECTED } else { PLAIN });
        pen.skip(2).left(&job.state.to_string(), 10, state_style(job));
        pen.left(job.node_name.as_deref().unwrap_or_default(), 12, PLAIN);
        pen.right(&run_time(job), 7, FAINT).skip(2);
        pen.text(element.last_line.as_deref().unwrap_or_default(), PLAIN);
    }
}

/// Short elements share a task, and only the time of that task is known.
fn run_time(element: &JobView) -> String {
    let ended = secs(element.ended.as_deref());
    let until = if element.state.is_ended() { ended } else { Some(clock::wall().secs()) };
    match between(secs(element.started.as_deref()), until) {
        time if element.details.shares_task && element.started.is_some() && until.is_some() => {
            format!("≤{time}")
        }
        time => time,
    }
}

/// The processes in the history of the open page.
pub(super) fn processes(buffer: &mut Buffer, mut area: Rect, state: &State) {
    let nodes = state.history().and_then(|history| history.as_ref().ok());
    let nodes = nodes.into_iter().flat_map(|history| &history.nodes);
    let all: Vec<_> =
        nodes.flat_map(|node| node.processes.iter().map(move |process| (node, process))).collect();

    let mut pen = Pen::new(buffer, take_top(&mut area, 1), 0);
    pen.skip(1).left("PROCESS", 16, BOLD).right("PID", 8, FAINT).right("CPU", 7, FAINT);
    pen.right("RAM", 10, FAINT).right("GPU MEM", 10, FAINT).skip(2).text("JOB", FAINT);
    if all.is_empty() {
        Pen::new(buffer, area, 0).skip(1).text("no process of a job was measured yet", FAINT);
    }

    for (line, (node, process)) in all.into_iter().take(usize::from(area.height)).enumerate() {
        let mut pen = Pen::new(buffer, area, line);
        pen.skip(1).left(&process.program, 16, PLAIN).right(&process.pid.to_string(), 8, FAINT);
        pen.right(&format!("{}%", process.cpu_percent), 7, PLAIN);
        pen.right(&memory(process.memory_bytes), 10, PLAIN);
        pen.right(&process.gpu_memory_bytes.map_or_else(|| "-".into(), memory), 10, PLAIN);
        pen.skip(2)
            .text(&process.job, FAINT)
            .skip(1)
            .text(&process.owner, state.color(&process.owner));
        pen.text(&format!(" on {}", node.name), FAINT);
    }
}

pub(super) fn memory(bytes: u64) -> String {
    if bytes < 1 << 30 { format!("{} MiB", bytes >> 20) } else { messages::gib(bytes) }
}
