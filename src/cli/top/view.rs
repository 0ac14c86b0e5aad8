//! Draws the whole screen: the sums at the top, the page, the keys at the bottom, and the help.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;

use super::canvas::{
    ACCENT, BAD, BOLD, FAINT, GOOD, PLAIN, Pen, SELECTED, WARNING, cells, count, take_top, width,
};
use super::selected::{Lower, Request};
use super::state::{Mode, Page, Pane, State};
use super::{detail, gpus, jobs, overview};
use crate::api::messages;
use crate::cli::usage::span;
use crate::clock;

/// From these heights, the top has a bar of the users, and then an empty line.
const USERS_FROM: u16 = 18;
const SPACIOUS_FROM: u16 = 30;

const HELP: [(&str, &str); 22] = [
    ("↑ ↓ j k", "select, or scroll a log"),
    ("pgup pgdn", "the same by a page"),
    ("g G", "to the start, or the end"),
    ("tab", "next list, rank or element"),
    ("/", "filter the lists, or the log"),
    ("o", "sort jobs by the next column"),
    ("enter", "open the job or node"),
    ("l", "log of the job"),
    ("e", "elements of an open array"),
    ("p", "processes of an open job"),
    ("s", "shell in the job"),
    ("c", "cancel the job; asks first"),
    ("r", "rerun the job; asks first"),
    ("H", "hold or release the job"),
    ("space", "fold or unfold the node"),
    ("v", "fold or unfold all nodes"),
    ("esc", "back, or clear the filter"),
    ("q", "back, or quit"),
    ("", ""),
    ("▁▄▇", "load of a folded node's GPU"),
    ("○ ×", "free, broken"),
    ("? -", "not known, not available"),
];

/// The columns of the keys in the help, and of all of it.
const HELP_KEYS: usize = 10;
const HELP_WIDTH: usize = 44;

pub(super) fn draw(buffer: &mut Buffer, state: &mut State) {
    let mut area = buffer.area;
    let height = area.height;
    let mut body = take_top(&mut area, usize::from(height).saturating_sub(1));
    sums(&mut Pen::new(buffer, take_top(&mut body, 1), 0), state);
    if height >= USERS_FROM && matches!(state.page, Page::Overview) && state.totals.gpus > 0 {
        users(&mut Pen::new(buffer, take_top(&mut body, 1), 0), state);
    }
    take_top(&mut body, usize::from(height >= SPACIOUS_FROM));
    match &state.page {
        Page::Overview => overview::draw(buffer, body, state),
        Page::Job(_) => detail::job(buffer, body, state),
        Page::Node(id) => detail::node(buffer, body, state, id),
    }
    if let Mode::Help(first) = &mut state.mode {
        help(buffer, body, first);
    }
    footer(Pen::new(buffer, area, 0).skip(1), state);
}

/// A picture with all GPUs and the queue, as high as that needs.
pub(super) fn whole(state: &mut State, columns: u16) -> Buffer {
    state.is_folded = false;
    state.on_folded();
    // No list in the picture has the focus, so nothing is selected.
    state.focus = Pane::Ended;
    let rows = state.rows.len().max(1) + 1;
    let queue = jobs::height(state, Pane::Queue, columns, usize::MAX);
    let mut area = Rect::new(0, 0, columns, cells(rows + queue + 4));
    let mut buffer = Buffer::empty(area);
    sums(&mut Pen::new(&mut buffer, take_top(&mut area, 1), 0), state);
    users(&mut Pen::new(&mut buffer, take_top(&mut area, 2), 0), state);
    gpus::draw(&mut buffer, take_top(&mut area, rows), state, false);
    take_top(&mut area, 1);
    jobs::draw(&mut buffer, area, state, Pane::Queue);
    buffer
}

/// The first line. The last parts are left out if they do not fit.
fn sums(pen: &mut Pen<'_>, state: &State) {
    pen.skip(1);
    if let Some(why) = &state.trouble {
        let age = span(clock::now().since(state.mesh_at).as_secs());
        pen.text(&format!("{why}; values are {age} old"), BAD.patch(BOLD));
        return;
    }
    if pen.room() >= 70 {
        pen.text("gpuvine", ACCENT).skip(2);
    }
    let (totals, mesh) = (&state.totals, &state.mesh);
    let some = |number: usize, text: String| (number > 0).then_some(text);
    let free = format!("{} of {} free", totals.free, count(totals.gpus, "GPU"));
    let power = match totals.watts {
        0 => None,
        watts @ 1..1_000 => Some(format!("{watts} W")),
        watts => Some(format!("{:.1} kW", watts as f64 / 1_000.0)),
    };
    let parts = [
        (Some(free), if totals.free > 0 { GOOD.patch(BOLD) } else { BOLD }),
        (some(totals.silent, format!("{} silent", count(totals.silent, "node"))), BAD),
        (some(totals.broken, format!("{} broken", count(totals.broken, "GPU"))), BAD),
        (some(mesh.jobs_waiting, format!("{} waiting", mesh.jobs_waiting)), WARNING),
        (Some(format!("{} running", mesh.jobs_running)), PLAIN),
        (totals.utilization.map(|percent| format!("{percent}% utilization")), PLAIN),
        (power, PLAIN),
        (Some(count(totals.nodes, "node")), PLAIN),
    ];
    let parts = parts.into_iter().filter_map(|(text, style)| Some((text?, style)));
    for (at, (text, style)) in parts.enumerate() {
        match at {
            0 => _ = pen.text(&text, style),
            _ if width(&text) + 3 <= pen.room() => _ = pen.text(" · ", FAINT).text(&text, style),
            _ => break,
        }
    }
}

/// A bar of all GPUs by user, and its legend.
fn users(pen: &mut Pen<'_>, state: &State) {
    let (totals, all) = (&state.totals, state.totals.gpus.max(1));
    let columns = (pen.skip(1).room() / 3).min(48);
    // Each GPU of a small mesh has the same number of columns.
    let columns = if all <= columns { columns / all * all } else { columns };
    let (mut gpus_before, mut drawn) = (0, 0);
    for (user, gpus) in &totals.users {
        gpus_before += gpus;
        let end = gpus_before * columns / all;
        pen.repeat("■", end - drawn, state.color(user));
        drawn = end;
    }
    let free = (totals.free * columns).div_ceil(all).min(columns - drawn);
    pen.repeat("■", columns - drawn - free, FAINT).repeat("·", free, GOOD);
    for (at, (user, gpus)) in totals.users.iter().enumerate() {
        let (gpus, more) = (format!(" {gpus}"), format!("+{}", totals.users.len() - at));
        let after = if at + 1 < totals.users.len() { more.len() + 2 } else { 0 };
        if 2 + width(user) + gpus.len() + after > pen.room() {
            pen.skip(2).text(&more, FAINT);
            break;
        }
        pen.skip(2).text(user, state.color(user)).text(&gpus, PLAIN);
    }
}

/// The last line: a question, a message, or the keys.
fn footer(pen: &mut Pen<'_>, state: &State) {
    match (&state.mode, state.message()) {
        (Mode::Confirm(request, job), _) => {
            let verb = request.verb();
            let (style, end) = (BAD.patch(SELECTED), "? [y/N] ");
            let room = pen.room().saturating_sub(end.len());
            // The selected GPU may run only one element of an array, or one task of many.
            let gpus = state.mesh.nodes.iter().flat_map(|node| &node.gpus);
            let gpus = gpus.filter(|gpu| gpu.jobs.iter().any(|it| it.id == job.id)).count();
            let mut text = match (request, gpus) {
                (Request::Cancel, 2..) => format!(" {verb} {job} on all its {gpus} GPUs"),
                _ => format!(" {verb} {job}"),
            };
            if width(&text) > room {
                text = format!(" {verb} {} of {}", job.name, job.owner);
            }
            pen.left(&text, width(&text).min(room), style).text(end, style);
        }
        (Mode::Filter, _) => {
            let filter = match &state.page {
                Page::Job(detail) => &detail.log.search,
                Page::Overview | Page::Node(_) => &state.filter,
            };
            // The end of a long filter stays visible.
            let hidden = filter.chars().count().saturating_sub(pen.room().saturating_sub(3));
            let shown: String = filter.chars().skip(hidden).collect();
            pen.text("/", ACCENT).text(&shown, BOLD).text(" ", SELECTED).skip(2);
            hints(pen, &[("enter", "keep"), ("esc", "clear")]);
        }
        (Mode::Help(_), _) => hints(pen, &[("esc", "close"), ("↑↓", "scroll")]),
        (Mode::Normal, Some(Ok(text))) => _ = pen.text(text, BOLD),
        (Mode::Normal, Some(Err(error))) => _ = pen.text(&error.to_string(), BAD),
        (Mode::Normal, None) => page_hints(pen, state),
    }
}

fn page_hints(pen: &mut Pen<'_>, state: &State) {
    let mut keys = vec![("?", "help")];
    match &state.page {
        Page::Overview => {
            if !state.filter.is_empty() {
                pen.text("/", ACCENT).text(&state.filter, WARNING.patch(BOLD)).skip(2);
                keys.push(("esc", "clear"));
            }
            keys.extend([("q", "quit"), ("tab", "next list"), ("/", "filter"), ("enter", "open")]);
            keys.extend(state.target().map(|_| ("l", "log")));
        }
        Page::Job(detail) if detail.lower == Lower::Elements => {
            keys.extend([("esc", "back"), ("enter", "log of the element"), ("r", "rerun it")]);
        }
        Page::Job(detail) if detail.is_log_only => keys.extend([("esc", "back"), ("↑↓", "scroll")]),
        Page::Job(_) => keys.extend([("esc", "back"), ("l", "only the log")]),
        Page::Node(_) => keys.push(("esc", "back")),
    }
    if let Page::Job(detail) = &state.page {
        if detail.is_array() && detail.lower != Lower::Elements {
            keys.extend([("e", "elements"), ("tab", "next element")]);
        }
        keys.extend(detail.view().and_then(|job| job.gang.as_ref()).map(|_| ("tab", "next rank")));
        keys.extend([("/", "search"), ("p", "processes")]);
    }
    if state.target().is_some() {
        keys.extend([("s", "shell"), ("c", "cancel")]);
    }
    if matches!(state.page, Page::Overview) && state.focus == Pane::Gpus {
        keys.push(("v", if state.is_folded { "unfold" } else { "fold" }));
    } else if matches!(state.page, Page::Overview) {
        keys.push(("o", "sort"));
    }
    hints(pen, &keys);
    if let Some(Ok(page)) = state.list(Pane::Queue)
        && matches!(state.page, Page::Overview)
        && !page.silent.is_empty()
        && pen.room() > 24
    {
        let homes = messages::list(page.silent.iter().map(|node| &node.name));
        pen.text(&format!("old or missing: jobs of {homes}"), WARNING);
    }
}

/// Keys with their meanings, as many as fit.
fn hints(pen: &mut Pen<'_>, keys: &[(&str, &str)]) {
    for (key, meaning) in keys {
        if width(key) + 1 + width(meaning) <= pen.room() {
            pen.text(key, BOLD).skip(1).text(meaning, FAINT).skip(2);
        }
    }
}

/// Draws a box over the middle of the page. `first` is limited to what can be scrolled.
fn help(buffer: &mut Buffer, page: Rect, first: &mut usize) {
    let (columns, lines) =
        (cells(HELP_WIDTH).min(page.width), cells(HELP.len() + 2).min(page.height));
    let (x, y) = (page.x + (page.width - columns) / 2, page.y + (page.height - lines) / 2);
    let area = Rect::new(x, y, columns, lines);
    for position in area.positions() {
        buffer[position].reset();
    }
    let (inner, shown) =
        (usize::from(columns).saturating_sub(2), usize::from(lines).saturating_sub(2));
    *first = (*first).min(HELP.len() - shown);
    let mut pen = Pen::new(buffer, area, 0);
    pen.text("╭─ ", FAINT).label("KEYS", inner.saturating_sub(2), ACCENT).text("╮", FAINT);
    for (line, (key, meaning)) in HELP.iter().skip(*first).take(shown).enumerate() {
        let mut pen = Pen::new(buffer, area, line + 1);
        pen.text("│ ", FAINT).left(key, HELP_KEYS, BOLD);
        pen.left(meaning, inner.saturating_sub(HELP_KEYS + 1), PLAIN).text("│", FAINT);
    }
    let mut pen = Pen::new(buffer, area, shown + 1);
    pen.text("╰", FAINT).repeat("─", inner, FAINT).text("╯", FAINT);
}
