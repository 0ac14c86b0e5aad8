//! Turns a yes that 0.4.0 has stored for whole kinds of paths into a yes for each path that such a
//! job has been sent. That version has kept no list of them, so their times decide.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::consent::{Addition, Consent, Item};
use super::decide::decide;
use super::facts::{Candidate, Contents, Facts, Location, Mention};
use crate::best_effort;
use crate::client::history::Submission;
use crate::client::job::JobOptions;
use crate::client::project::shared_folders;
use crate::fs::kinds::is_data;
use crate::fs::lexical::normalized;
use crate::fs::stamp::Stamp;

const NANOS_IN_MILLI: i128 = 1_000_000;

/// Does nothing for answers that have a list of paths. Blocks.
pub(in crate::client) fn adopt(consent: &mut Consent, facts: &Facts, options: &JobOptions) {
    let Some(root) = facts.project.as_ref().map(|project| &project.root) else { return };
    if consent.is_for_all || !facts.runs_code {
        return;
    }
    let Some(answered_at) = consent.old_answers_at.take() else { return };
    if consent.accepted.is_empty() {
        return;
    }

    let mut jobs = Submission::all_of_old_versions();
    jobs.retain(|job| Path::new(&job.directory).starts_with(root) && job.sbatch.is_none());
    let times = jobs.iter().map(|job| i128::from(job.at.0) * NANOS_IN_MILLI);
    let last = times.fold(answered_at, i128::max);
    let named: Vec<_> = jobs.iter().flat_map(named_paths).collect();

    // That version has read no names in the code.
    let as_then = |candidate: &Candidate| {
        let is_named = named.iter().any(|path| path.starts_with(&candidate.path));
        let option = is_named.then(|| candidate.option.clone().unwrap_or_default());
        let has_data = |now: Contents| now.has_data && has_had_data(&candidate.path, last);
        let contents = candidate.contents.map(|now| Contents { has_data: has_data(now), ..now });
        Candidate { option, contents, mention: Mention::None, ..candidate.clone() }
    };
    let inside =
        facts.candidates.iter().filter(|candidate| candidate.location != Location::Outside);
    let candidates =
        inside.filter(|candidate| has_existed(&candidate.path, last)).map(as_then).collect();
    let all = Consent { is_for_all: true, ..Consent::default() };
    let decision = decide(&Facts { candidates, ..facts.clone() }, options, &all);
    for reason in &decision.reasons {
        if reason.addition.is_some_and(|addition| consent.allows(addition)) {
            reason.items.iter().for_each(|item| consent.record(item, true));
        }
    }

    let is_shared = shared_folders();
    let outside = named.iter().filter(|path| !path.starts_with(root) && !root.starts_with(path));
    for path in outside.filter(|path| !is_shared(path)) {
        if consent.allows(Addition::OutsidePaths) {
            consent.record(&Item::Path(path.display().to_string()), true);
        }
    }
    if !options.is_explained {
        best_effort::log("store the answers for", root, consent.save(root));
    }
}

/// The paths that exist among the words of a job's command lines.
fn named_paths(job: &Submission) -> Vec<PathBuf> {
    let words = || job.lines.iter().flatten().filter_map(|word| word.to_str());
    if words().any(|word| word == "--no-auto") {
        return Vec::new();
    }
    let values = words().flat_map(|word| word.split([' ', '='])).filter(|word| !word.is_empty());
    let paths = values.map(|value| normalized(&Path::new(&job.directory).join(value)));
    paths.filter(|path| path.exists()).collect()
}

/// Whether a path was a file of data at a time, or a folder with such a file.
fn has_had_data(path: &Path, time: i128) -> bool {
    let mut open = vec![path.to_owned()];
    while let Some(next) = open.pop() {
        if next.is_dir() && (next == path || !next.is_symlink()) {
            open.extend(
                fs::read_dir(next).into_iter().flatten().flatten().map(|entry| entry.path()),
            );
        } else if is_data(next.as_os_str().as_bytes()) && has_existed(&next, time) {
            return true;
        }
    }
    false
}

/// Whether a path was there at a time. Moving an old file changes its inode, but not its content.
fn has_existed(path: &Path, time: i128) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    let stamp = Stamp::from(&found);
    let birth =
        found.created().ok().and_then(|birth| birth.duration_since(std::time::UNIX_EPOCH).ok());
    let is_older = birth.is_some_and(|birth| birth.as_nanos().cast_signed() <= time);
    stamp.changed <= time || is_older && stamp.modified == stamp.changed
}
