//! Goes through the queue in order, and leaves out the rest of a long one if nothing there can
//! start. So the time for a new request or a free GPU does not grow with the queue.

use std::collections::BTreeSet;

use super::TOLD_MAX;
use crate::core::scheduler::queue::{InOrder, Queue, Waiting};
use crate::model::task::AttemptId;

/// Most new requests that are examined without those ahead of them.
const NEW_MAX: usize = 1_024;

/// One walk through the queue.
pub(super) struct Walk<'a> {
    queue: &'a Queue,
    order: InOrder<'a>,
    /// How many requests were taken in their order.
    pub(super) length: usize,
    /// Those of them whose homes were told nothing yet.
    untold: BTreeSet<AttemptId>,
    /// Set when only these new requests are left, the first one last.
    new: Option<Vec<&'a Waiting>>,
    /// Set when the rest of the queue cannot be left out, so that its classes are not asked again.
    is_whole: bool,
}

impl<'a> Walk<'a> {
    pub(super) const fn new(queue: &'a Queue, order: InOrder<'a>) -> Self {
        Self { queue, order, length: 0, untold: BTreeSet::new(), new: None, is_whole: false }
    }

    /// The next request to examine, and how many are ahead of it. Behind the front of the queue,
    /// those that `must_wait` are left out. That may depend only on the class of a request, and
    /// must stay true for the rest of the walk.
    pub(super) fn next(
        &mut self,
        must_wait: impl Fn(&'a Waiting) -> bool,
    ) -> Option<(usize, &'a Waiting)> {
        loop {
            let looks = !self.is_whole && self.length > 0 && self.length.is_multiple_of(TOLD_MAX);
            if self.new.is_none() && looks && self.queue.one_of_each_class().all(&must_wait) {
                self.new = self.only_new();
                self.is_whole = self.new.is_none();
            }
            if let Some(new) = &mut self.new {
                let waiting = new.pop()?;
                return Some((self.queue.ahead_of_last(waiting).max(self.length), waiting));
            }
            let (ahead, waiting) = (self.length, self.order.next()?);
            self.length += 1;
            if waiting.told.is_none() {
                self.untold.insert(waiting.request.attempt);
            } else if ahead >= TOLD_MAX && must_wait(waiting) {
                continue;
            }
            return Some((ahead, waiting));
        }
    }

    /// The requests that have arrived since the last walk. They are examined in that order, as if
    /// each had had a walk of its own. `None` if some have waited at an earlier controller.
    fn only_new(&self) -> Option<Vec<&'a Waiting>> {
        let mut new = Vec::new();
        for (count, waiting) in self.queue.untold().enumerate() {
            if waiting.request.key.is_some() || count >= NEW_MAX {
                return None;
            }
            new.extend((!self.untold.contains(&waiting.request.attempt)).then_some(waiting));
        }
        new.sort_unstable_by_key(|waiting| std::cmp::Reverse(waiting.key));
        Some(new)
    }
}
