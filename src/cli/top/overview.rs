//! Divides the screen between the GPUs and the lists of jobs.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;

use super::canvas::{take_left, take_top};
use super::state::{Pane, State};
use super::{curves, gpus, jobs};

/// From this width, the jobs are beside the GPUs.
const BESIDE_FROM: u16 = 150;

/// With fewer lines, only the list with the focus is shown.
const STACKED_FROM: u16 = 12;

/// The lines that a less important list gets even beside long lists: its header and two jobs.
const GLIMPSE: usize = 3;

/// Lowest and highest chart of the whole mesh, in lines that no list needs.
const CURVES_MIN: u16 = 7;
const CURVES_MAX: usize = 14;

pub(super) fn draw(buffer: &mut Buffer, mut area: Rect, state: &mut State) {
    let mut spare = if area.width >= BESIDE_FROM {
        let columns = usize::from(area.width) * 56 / 100;
        let left = take_left(&mut area, columns);
        take_left(&mut area, 1);
        stack(buffer, area, state, &Pane::ALL[1..]);
        stack(buffer, left, state, &[Pane::Gpus])
    } else if area.height >= STACKED_FROM {
        stack(buffer, area, state, &Pane::ALL)
    } else {
        stack(buffer, area, state, &[state.focus])
    };
    state.has_curves =
        spare.height >= CURVES_MIN && state.totals.gpus > 0 && state.filter.is_empty();
    if state.has_curves {
        curves::draw(buffer, take_top(&mut spare, CURVES_MAX), state.history());
    }
}

/// Draws lists below each other. Returns the area that is left.
fn stack(buffer: &mut Buffer, mut area: Rect, state: &mut State, panes: &[Pane]) -> Rect {
    let need = |pane: &Pane| {
        let lines = match pane {
            Pane::Gpus => 1 + state.rows.len().max(1),
            pane => jobs::height(state, *pane, area.width, usize::MAX),
        };
        let weight = match pane {
            _ if *pane == state.focus => 12,
            Pane::Gpus | Pane::Queue => 6,
            // The list of GPUs has the running jobs, too.
            _ if panes.contains(&Pane::Gpus) => 0,
            _ => 3,
        };
        (lines, weight)
    };
    let mut needs: Vec<(usize, usize)> = panes.iter().map(need).collect();
    let all = usize::from(area.height);
    let important: usize =
        needs.iter().map(|(lines, weight)| if *weight > 0 { *lines } else { 2 }).sum();
    let gap = usize::from(all >= 36 || important + panes.len() <= all);
    let lines = all.saturating_sub(gap * (panes.len() - 1));
    // A job in the queue has one or two lines, so the queue may leave some to the other lists.
    if let Some(at) = panes.iter().position(|pane| *pane == Pane::Queue) {
        needs[at].0 = jobs::height(state, Pane::Queue, area.width, divide(lines, &needs)[at]);
    }
    let heights = divide(lines, &needs);
    for (pane, lines) in panes.iter().zip(heights) {
        let pane_area = take_top(&mut area, lines);
        match pane {
            Pane::Gpus => gpus::draw(buffer, pane_area, state, state.focus == Pane::Gpus),
            pane => jobs::draw(buffer, pane_area, state, *pane),
        }
        take_top(&mut area, gap);
    }
    area
}

/// The list for which this is lowest gets the next line.
fn cost_of_line(height: usize, weight: usize) -> (bool, usize) {
    match weight {
        0 => (height >= GLIMPSE, height * 3),
        weight => (false, height * 12 / weight),
    }
}

/// Divides lines by weight between lists, each given by the lines that it needs and its weight.
/// Each gets its header. Beyond [`GLIMPSE`], those of weight 0 share what the others do not need.
fn divide(lines: usize, needs: &[(usize, usize)]) -> Vec<usize> {
    let mut heights = vec![1; needs.len()];
    for _ in needs.len()..lines {
        let short = (0..needs.len()).filter(|at| heights[*at] < needs[*at].0);
        let Some(next) = short.min_by_key(|at| cost_of_line(heights[*at], needs[*at].1)) else {
            break;
        };
        heights[next] += 1;
    }
    heights
}
