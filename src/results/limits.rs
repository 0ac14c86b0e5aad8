//! Lets `tests/e2e/lab` reach the limits of results with small files.
//!
//! A debug build lowers the limits if a file with the extension `small-limits` is beside it.

use std::sync::LazyLock;

static ARE_SMALL: LazyLock<bool> = LazyLock::new(|| {
    cfg!(debug_assertions)
        && std::env::current_exe().is_ok_and(|path| path.with_extension("small-limits").exists())
});

pub(crate) fn bytes(limit: u64) -> u64 {
    if *ARE_SMALL { limit / 10_000 } else { limit }
}

pub(crate) fn files(limit: usize) -> usize {
    if *ARE_SMALL { limit / 100 } else { limit }
}
