//! Does the same work for many files on several threads.

use std::panic::resume_unwind;
use std::thread::{available_parallelism, scope};

use parking_lot::Mutex;

use crate::model::order::Order as _;

/// Most threads for one call.
const THREADS_MAX: usize = 8;

/// So many items get a thread even if no core is free. The kernel's cache seldom has all their
/// files, so threads wait for the disk.
const ITEMS_PER_THREAD: usize = 2_048;

/// Items that a thread takes at once. Starting a thread takes as long as some small files.
const PART: usize = 64;

/// Calls `work` with each item and its index, and returns the results in their order. Each thread
/// has a state of its own, such as a buffer. After an error, no further part is begun. Blocks.
pub(crate) fn map_parallel<T: Sync, S: Default, R: Send, E: Send>(
    items: &[T],
    work: impl Fn(&mut S, usize, &T) -> Result<R, E> + Sync,
) -> Result<Vec<R>, E> {
    map_parts(PART, items, work)
}

/// The same for items that each are much work.
pub(crate) fn map_each<T: Sync, R: Send, E: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, E> + Sync,
) -> Result<Vec<R>, E> {
    map_parts(1, items, |(), _, item| work(item))
}

fn map_parts<T: Sync, S: Default, R: Send, E: Send>(
    part: usize,
    items: &[T],
    work: impl Fn(&mut S, usize, &T) -> Result<R, E> + Sync,
) -> Result<Vec<R>, E> {
    let mut parts: Vec<_> = (0..).step_by(part).zip(items.chunks(part)).collect();
    // A transfer goes from the first file to the last. If the hashing before it and the copying
    // after it go the other way, each step begins with files that are still in the kernel's cache.
    if items.len() > ITEMS_PER_THREAD {
        parts.reverse();
    }
    let parts = Mutex::new(Some(parts.into_iter()));
    let next = || parts.lock().as_mut()?.next();
    let run = || {
        let (mut state, mut done) = (S::default(), Vec::new());
        while let Some((first, part)) = next() {
            let results = (first..).zip(part).map(|(index, item)| work(&mut state, index, item));
            let results: Result<Vec<R>, E> = results.collect();
            done.push((first, results.inspect_err(|_| *parts.lock() = None)?));
        }
        Ok(done)
    };
    let threads = match items.len() / part {
        0 | 1 => 1,
        parts => {
            let cores = available_parallelism().map_or(1, usize::from);
            cores.max(items.len() / ITEMS_PER_THREAD).min(THREADS_MAX).min(parts)
        }
    };
    scope(|scope| {
        let others: Vec<_> = (1..threads).map(|_| scope.spawn(run)).collect();
        let mut done = run()?;
        for other in others {
            done.extend(other.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        done.order_by_key(|(first, _)| *first);
        Ok(done.into_iter().flat_map(|(_, results)| results).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_their_order_and_no_error_is_lost() {
        let items: Vec<usize> = (0..=ITEMS_PER_THREAD).collect();
        let fail_at = |bad| {
            map_parallel(&items, |(), index, item| if *item == bad { Err(bad) } else { Ok(index) })
        };
        assert_eq!(fail_at(usize::MAX).as_ref(), Ok(&items));
        for bad in [0, PART, ITEMS_PER_THREAD] {
            assert_eq!(fail_at(bad), Err(bad));
        }
    }
}
