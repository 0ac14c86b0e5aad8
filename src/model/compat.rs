//! Reads and writes the encodings that released versions use for data that has no field of its own.
//!
//! Released types cannot get fields or variants, and old nodes drop fields that they do not know.
//! So some data travels in variables, labels, sentences and other messages. Those bytes must stay.
//! Only this module knows them; all other code sees types.

pub(crate) mod features;
pub(crate) mod folder_id;
pub(crate) mod loan;
pub(crate) mod messages;
pub(crate) mod reasons;
pub(crate) mod sentences;
pub(crate) mod task;
pub(crate) mod terms;
#[cfg(test)]
mod tests;
pub(crate) mod variables;
