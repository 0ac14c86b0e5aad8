//! What the keys do.

use super::keys::Key;
use super::selected::{JobDetail, Lower, Request, Target};
use super::state::{Mode, ORDERS, Page, Pane, State};
use crate::cli::exit::Exit;
use crate::cli::terminal;

/// Most characters of a filter.
const FILTER_MAX: usize = 100;

/// A log moves by the height of the terminal for a page, less so many lines.
const PAGE_MARGIN: usize = 4;

/// Something for which `top` gives the terminal back.
#[derive(Debug)]
pub(super) enum Action {
    Quit(Exit),
    Redraw,
    Shell(Target),
    Suspend,
}

/// Handles keys that have arrived together.
pub(super) fn on_keys(state: &mut State, keys: &[Key]) -> Option<Action> {
    for key in keys {
        let action = on_key(state, *key);
        // Pasted text must not answer a question that the user has not seen.
        if action.is_some() || matches!(state.mode, Mode::Confirm(..)) {
            return action;
        }
    }
    None
}

fn on_key(state: &mut State, key: Key) -> Option<Action> {
    state.dismiss_message();
    match (key, std::mem::replace(&mut state.mode, Mode::Normal)) {
        (Key::Ctrl('c'), _) => return Some(Action::Quit(Exit::Done)),
        (Key::Ctrl('z'), _) => return Some(Action::Suspend),
        (Key::Ctrl('l'), _) => return Some(Action::Redraw),
        (_, Mode::Normal) => return on_page_key(state, key),
        (_, Mode::Filter) => on_filter_key(state, key),
        (_, Mode::Help(first)) => {
            if let Some(lines) = movement(key, 1) {
                state.mode = Mode::Help(first.saturating_add_signed(lines));
            }
        }
        (Key::Char('y' | 'Y'), Mode::Confirm(request, job)) => ask(state, request, job),
        (_, Mode::Confirm(..)) => {}
    }
    None
}

fn ask(state: &mut State, request: Request, job: Target) {
    state.tell(Ok(format!("asking to {} job {}", request.verb(), job.id)));
    state.requests.insert((job.id, request));
}

fn on_filter_key(state: &mut State, key: Key) {
    if !matches!(key, Key::Enter | Key::Escape | Key::Up | Key::Down | Key::Tab) {
        state.mode = Mode::Filter;
    }
    let filter = state.edited_filter();
    match key {
        Key::Char(letter) if filter.chars().count() < FILTER_MAX => filter.push(letter),
        Key::Backspace => _ = filter.pop(),
        Key::Escape | Key::Ctrl('u') => filter.clear(),
        _ => return,
    }
    if matches!(state.page, Page::Overview) {
        state.on_filter();
    }
}

/// How many lines a key moves down.
fn movement(key: Key, page: usize) -> Option<isize> {
    let page = page.max(1).cast_signed();
    Some(match key {
        Key::Up | Key::Char('k') => -1,
        Key::Down | Key::Char('j') => 1,
        Key::PageUp | Key::Ctrl('b') => -page,
        Key::PageDown | Key::Ctrl('f') => page,
        Key::Home | Key::Char('g') => -isize::MAX,
        Key::End | Key::Char('G') => isize::MAX,
        _ => return None,
    })
}

fn on_page_key(state: &mut State, key: Key) -> Option<Action> {
    match (key, state.target()) {
        (Key::Char('?' | 'h'), _) => state.mode = Mode::Help(0),
        (Key::Char('l' | 's' | 'c' | 'r' | 'H'), None) => {
            state.tell(Err(anyhow::anyhow!("select a job first")));
        }
        (Key::Char('s'), Some(job)) => return Some(Action::Shell(job)),
        (Key::Char(letter @ ('c' | 'H' | 'r')), Some(mut job)) => {
            let request = match letter {
                'c' => Request::Cancel,
                'H' => Request::HoldOrRelease,
                _ => Request::Rerun,
            };
            // Only a whole array can be held.
            if let Page::Job(detail) = &state.page
                && request != Request::HoldOrRelease
                && let Some(index) = detail.selected_element()
            {
                job.id = format!("{}.{index}", job.id);
            }
            state.mode = Mode::Confirm(request, job);
        }
        (_, job) => match &mut state.page {
            Page::Overview => return on_overview_key(state, key, job),
            Page::Job(detail) if key == Key::Char('/') => {
                detail.lower = Lower::Log;
                state.mode = Mode::Filter;
            }
            Page::Job(detail) => {
                if on_job_key(detail, key) {
                    state.page = Page::Overview;
                }
            }
            Page::Node(_) if is_back(key) => state.page = Page::Overview,
            Page::Node(_) => {}
        },
    }
    None
}

fn is_back(key: Key) -> bool {
    matches!(key, Key::Escape | Key::Char('q') | Key::Left | Key::Backspace)
}

/// Returns whether the user leaves the page.
fn on_job_key(detail: &mut JobDetail, key: Key) -> bool {
    let page = usize::from(terminal::size().rows).saturating_sub(PAGE_MARGIN);
    match (key, movement(key, page)) {
        (_, Some(rows)) if detail.lower == Lower::Elements => {
            let last = detail.tasks().map_or(0, |tasks| tasks.len().saturating_sub(1) as usize);
            let cursor = &mut detail.element_cursor;
            cursor.selected = cursor.selected.saturating_add_signed(rows).min(last);
        }
        (_, Some(lines)) => detail.log.scroll(lines),
        (Key::Char('l'), _) if detail.lower != Lower::Log => detail.lower = Lower::Log,
        (Key::Char('l'), _) => detail.is_log_only = !detail.is_log_only,
        (Key::Char('e'), _) if detail.is_array() => toggle(detail, Lower::Elements),
        (Key::Char('p'), _) => toggle(detail, Lower::Processes),
        (Key::Enter, _) if detail.lower == Lower::Elements => {
            let selected = detail.selected_element().zip(detail.tasks());
            if let Some(position) = selected.and_then(|(index, tasks)| tasks.position(index)) {
                detail.task = position;
                detail.lower = Lower::Log;
            }
        }
        (Key::Tab | Key::BackTab, _) => {
            let all = detail.tasks().map_or(1, |tasks| tasks.len().max(1));
            detail.task = (detail.task + if key == Key::Tab { 1 } else { all - 1 }) % all;
        }
        (Key::Enter, _) => (detail.is_log_only, detail.is_opened) = (false, true),
        _ if !is_back(key) => {}
        _ if detail.lower != Lower::Log => detail.lower = Lower::Log,
        (Key::Escape, _) if !detail.log.search.is_empty() => detail.log.search.clear(),
        _ if detail.is_log_only && detail.is_opened => detail.is_log_only = false,
        _ => return true,
    }
    false
}

fn toggle(detail: &mut JobDetail, lower: Lower) {
    detail.lower = if detail.lower == lower { Lower::Log } else { lower };
}

fn on_overview_key(state: &mut State, key: Key, job: Option<Target>) -> Option<Action> {
    let focus = state.focus as usize;
    let row = state.selected_row().filter(|_| state.focus == Pane::Gpus);
    let node = row.map(|row| row.of(&state.mesh).0);
    let node = node.map(|node| (node.id.clone(), state.is_node_folded(node)));
    match (key, job, node) {
        (Key::Char('q'), ..) => return Some(Action::Quit(Exit::Done)),
        (Key::Char('/'), ..) => state.mode = Mode::Filter,
        (Key::Escape, ..) if !state.filter.is_empty() => on_filter_key(state, key),
        (Key::Tab | Key::BackTab, ..) => state.move_focus(key == Key::Tab),
        (Key::Enter | Key::Char('l'), Some(target), _) => {
            state.page = Page::Job(Box::new(JobDetail::new(target, key == Key::Enter)));
        }
        (Key::Char(letter @ ('e' | 'p')), Some(target), _) => {
            let lower = if letter == 'e' { Lower::Elements } else { Lower::Processes };
            state.page = Page::Job(Box::new(JobDetail { lower, ..JobDetail::new(target, true) }));
        }
        (Key::Enter, None, Some((id, _))) => state.page = Page::Node(id),
        (Key::Char(' '), _, Some((id, _)))
        | (Key::Left, _, Some((id, false)))
        | (Key::Right, _, Some((id, true))) => {
            if !state.toggled.remove(&id) {
                state.toggled.insert(id);
            }
            state.on_folded();
        }
        (Key::Char('o'), ..) => {
            state.order = (state.order + 1) % ORDERS.len();
            state.tell(Ok(format!("jobs are sorted by {}", ORDERS[state.order].1)));
        }
        (Key::Char('v'), ..) => {
            state.is_folded = !state.is_folded;
            state.toggled.clear();
            state.on_folded();
        }
        _ => {
            let last = state.len(state.focus).saturating_sub(1);
            let cursor = &mut state.cursors[focus];
            let lines = movement(key, cursor.visible)?;
            cursor.selected = cursor.selected.saturating_add_signed(lines).min(last);
            state.chosen = state.focus;
        }
    }
    None
}
