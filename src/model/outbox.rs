//! A queue of effects. A state machine pushes them, and its caller drains them.
//!
//! If one input causes more than [`EFFECTS_MAX`] effects, the state machine has a bug. Only debug
//! builds check this.

use std::collections::VecDeque;

/// Most effects in an outbox.
pub const EFFECTS_MAX: usize = 1 << 20;

/// Effects, oldest first.
#[derive(Debug, PartialEq, Eq)]
pub struct Outbox<E> {
    effects: VecDeque<E>,
}

impl<E> Default for Outbox<E> {
    fn default() -> Self {
        Self { effects: VecDeque::new() }
    }
}

impl<E> Outbox<E> {
    /// An empty outbox.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends an effect.
    pub fn push(&mut self, effect: E) {
        debug_assert!(self.effects.len() < EFFECTS_MAX, "too many effects in an outbox");
        self.effects.push_back(effect);
    }

    /// Appends an effect, if there is one.
    pub fn extend(&mut self, effect: Option<E>) {
        effect.into_iter().for_each(|effect| self.push(effect));
    }

    /// Removes the oldest effect.
    pub fn pop(&mut self) -> Option<E> {
        self.effects.pop_front()
    }

    /// Removes all effects, oldest first.
    pub fn drain(&mut self) -> impl Iterator<Item = E> + '_ {
        self.effects.drain(..)
    }

    /// Moves some effects before all others. Both groups keep their order.
    pub(crate) fn put_first(&mut self, is_first: impl Fn(&E) -> bool) {
        self.effects.make_contiguous().sort_by_key(|effect| !is_first(effect));
    }

    /// Whether there are no effects.
    pub fn is_empty(&self) -> bool {
        self.effects.is_empty()
    }
}
