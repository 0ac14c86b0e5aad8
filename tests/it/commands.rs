//! What users type and read, whatever their jobs do.

mod after_start;
pub(crate) mod brevity;
mod demo;
mod first_day;
mod first_use;
pub(crate) mod hints;
mod logging;
pub(crate) mod manual;
mod questions;
mod reading_output;
mod terminal;
mod typed_values;
