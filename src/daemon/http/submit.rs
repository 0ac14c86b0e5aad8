//! Requests that create jobs, and the checks of what users submit.

pub(super) mod accepted;
pub(super) mod adopt;
pub(super) mod command_line;
pub(super) mod draft;
pub(super) mod explain;
pub(super) mod files;
pub(super) mod in_place;
pub(super) mod plan;
pub(super) mod revision;
