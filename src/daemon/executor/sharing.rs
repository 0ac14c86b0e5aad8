//! What a task with `--share` and no size has been through.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::core::executor::ledger::LeaseRecord;
use crate::model::sharing::Run;

/// What decides whether a task is repeated alone if it fails.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    pub(super) run: Option<Run>,
    /// A mark in its folder says the same to the next daemon.
    pub(super) has_had_neighbour: AtomicBool,
    /// Whether a user or this node has told it to stop.
    pub(super) is_stopped: AtomicBool,
}

impl Sharing {
    pub(super) fn of(lease: &LeaseRecord) -> Self {
        Self { run: lease.run(), ..Self::default() }
    }

    pub(super) fn note_stopped(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
