//! Lets the disk read the next small files while the present one is used. The kernel reads ahead
//! only within a file, so each file that is not in its cache would wait for the disk.

use std::collections::VecDeque;
use std::fs::File;

/// How many files are open before their turn.
const FILES: usize = if cfg!(target_os = "linux") { 16 } else { 0 };

/// The items of `files` in their order. Each is taken from `files` some items before its turn, and
/// none before the first call of `next`.
pub(crate) fn open_early<T>(files: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let (mut files, mut open) = (files.fuse(), VecDeque::new());
    std::iter::from_fn(move || {
        open.extend(files.by_ref().take(FILES + 1 - open.len()));
        open.pop_front()
    })
}

/// Begins to read the start of a file, and does not wait for the disk.
#[cfg(target_os = "linux")]
pub(crate) fn begin(file: &File) {
    use rustix::fs::{Advice, fadvise};

    const BYTES: u64 = 256 * 1024;

    // The read itself reports any error.
    let _ = fadvise(file, 0, std::num::NonZero::new(BYTES), Advice::WillNeed);
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn begin(_: &File) {}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_some_files_are_open_and_all_keep_their_order() {
        let opened = Cell::new(0);
        let mut files = open_early((0..100).inspect(|_| opened.set(opened.get() + 1)));
        assert_eq!(opened.get(), 0);
        assert_eq!((files.nth(9), opened.get()), (Some(9), 10 + FILES));
        assert!(files.eq(10..100));
    }
}
