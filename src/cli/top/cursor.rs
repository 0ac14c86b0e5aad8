//! The selection in a list of `top`, and the part of the list that is visible.

/// The position in a list.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursor {
    pub(super) selected: usize,
    /// The first entry that is visible, and how many fit.
    pub(super) first: usize,
    pub(super) visible: usize,
}

impl Cursor {
    /// Scrolls as little as is needed to show the selection. Returns the visible entries.
    pub(super) fn show(&mut self, len: usize, visible: usize) -> std::ops::Range<usize> {
        let lowest = (self.selected + 1).saturating_sub(visible.max(1));
        self.first = self.first.clamp(lowest, self.selected).min(len.saturating_sub(visible));
        self.visible = visible;
        self.first..len.min(self.first + visible)
    }

    /// Follows the selected entry to its new index, or stays near its place if it is gone.
    pub(super) fn follow(&mut self, index: Option<usize>, len: usize) {
        self.selected = index.unwrap_or(self.selected).min(len.saturating_sub(1));
    }
}
