//! The folders with the results of sweeps. They are many and large, so a later job gets only what
//! its command or its options name.

use std::path::Path;
use std::{fs, io};

use crate::api::JobView;
use crate::model::id::split_element;

/// Has a folder for each sweep that was submitted in the directory above it.
pub(crate) const SWEEPS: &str = "sweeps";

/// The file that marks the folder of a sweep, and how its text begins.
pub(in crate::client) const MARK: &str = ".gitignore";
const MARK_START: &str = "# The results of gpuvine's sweep ";

/// The folder with the results of a job, if the job is a run of a sweep.
pub(in crate::client) fn place_of(job: &JobView) -> Option<String> {
    job.details.sweep.as_ref()?.place(split_element(&job.id)?.1)
}

pub(in crate::client) fn mark(folder: &Path, sweep: u64) -> io::Result<()> {
    fs::write(folder.join(MARK), format!("{MARK_START}{sweep}.\n*\n"))
}

pub(in crate::client) fn has_mark(folder: &Path, sweep: u64) -> bool {
    mark_begins_with(folder, &format!("{MARK_START}{sweep}."))
}

pub(in crate::client) fn is_of_sweep(folder: &Path) -> bool {
    folder.parent().is_some_and(|parent| parent.ends_with(SWEEPS))
        && mark_begins_with(folder, MARK_START)
}

/// Whether a folder is that of a sweep, or the one above it.
pub(in crate::client) fn has_sweep(folder: &Path) -> bool {
    let inside = || fs::read_dir(folder).into_iter().flatten().flatten();
    is_of_sweep(folder) || folder.ends_with(SWEEPS) && inside().any(|it| is_of_sweep(&it.path()))
}

fn mark_begins_with(folder: &Path, start: &str) -> bool {
    fs::read(folder.join(MARK)).is_ok_and(|text| text.starts_with(start.as_bytes()))
}
