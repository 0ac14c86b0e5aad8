//! Working inside a running job: commands, ports and edits.

mod edits;
pub(crate) mod inside;
pub(crate) mod ssh;
