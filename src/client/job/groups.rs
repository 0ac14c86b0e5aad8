//! The headings under which `--help` lists the options of a job.

pub(crate) const HARDWARE: &str = "Hardware options";
pub(crate) const FILES: &str = "File options";
pub(crate) const ENVIRONMENT: &str = "Environment options";
pub(crate) const SCHEDULING: &str = "Scheduling options";
pub(crate) const RESTARTS: &str = "Restart options";
pub(crate) const SEVERAL_NODES: &str = "Multi-node options";
pub(crate) const OUTPUT: &str = "Output options";
pub(crate) const SUBMISSION: &str = "Submission options";

/// The headings in the order of the help.
pub(crate) const ALL: [&str; 8] =
    [HARDWARE, FILES, ENVIRONMENT, SCHEDULING, RESTARTS, SEVERAL_NODES, OUTPUT, SUBMISSION];

/// The display order of an option that follows those of other structs under its heading.
pub(crate) const LAST: usize = 1_000;
