//! Finds the paths of a job that are the same files on this machine, because of the user's links.
//! The job has a copy at each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::project::data::Data;
use crate::model::order::CollectMap as _;
use crate::model::results::literal;
use crate::model::text::escape_glob;

#[derive(Debug, Default)]
pub(super) struct Links {
    /// The place of data in the job, and a result of an earlier job that would change the data.
    pub(super) into_data: BTreeSet<(PathBuf, String)>,
    /// The job's own results that lead to another path of the project, with that path.
    pub(super) in_project: BTreeMap<String, PathBuf>,
}

impl Links {
    /// `own` are the job's results, and `awaited` those of earlier jobs that are not here. Blocks.
    pub(super) fn find(root: &Path, data: &[Data], own: &[String], awaited: &[&String]) -> Self {
        let mut links = Self::default();
        let top = resolved(root, "");
        for pattern in own {
            if let Ok(target) = resolved(root, pattern).strip_prefix(&top)
                && target != Path::new(pattern)
            {
                links.in_project.insert(pattern.clone(), target.to_owned());
            }
        }
        let awaited: BTreeMap<_, _> =
            awaited.iter().map(|pattern| (*pattern, resolved(root, pattern))).collect_map();
        for data in data.iter().filter(|_| !awaited.is_empty()) {
            for source in data.folder().into_iter().flat_map(with_targets) {
                let overlaps = |real: &Path| real.starts_with(&source) || source.starts_with(real);
                let written = awaited.iter().filter(|(_, real)| overlaps(real));
                links.into_data.extend(written.map(|(it, _)| (data.at.clone(), (*it).clone())));
            }
        }
        links
    }
}

/// A pattern of the project as an absolute one without links. The files need not exist yet.
fn resolved(root: &Path, pattern: &str) -> PathBuf {
    let real = Path::new(literal(pattern)).ancestors().find_map(|start| {
        let rest = Path::new(pattern).strip_prefix(start).ok()?;
        Some(as_pattern(&root.join(start))?.join(rest))
    });
    real.unwrap_or_else(|| root.join(pattern))
}

/// A folder, and what the links in it lead to.
fn with_targets(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let all = ignore::WalkBuilder::new(folder).standard_filters(false).build().flatten();
    let meant = all.filter(|entry| entry.depth() == 0 || entry.path_is_symlink());
    meant.filter_map(|entry| as_pattern(entry.path()))
}

fn as_pattern(path: &Path) -> Option<PathBuf> {
    Some(escape_glob(&path.canonicalize().ok()?.to_string_lossy()).into())
}
