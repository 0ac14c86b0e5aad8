//! The results that a new job gets from the nodes of earlier jobs. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::model::files::{Kind, Manifest, ancestors, is_in_or_at, split};
use crate::model::id::JobId;
use crate::model::pipeline::{JobPhase, Lent};

#[derive(Clone, Debug, Default)]
pub(crate) struct Lending {
    /// The job that has each path. `None` if a job has deleted the path.
    pub(crate) sources: BTreeMap<Vec<u8>, Option<JobId>>,
    pub(super) listed: Vec<Listed>,
    /// The modification time of the newest large file among the lent ones.
    pub(crate) newest: Option<i64>,
}

/// The results of one of those jobs.
#[derive(Clone, Debug)]
pub(super) struct Listed {
    pub(super) job: JobId,
    pub(super) phase: JobPhase,
    pub(super) results: Arc<Manifest>,
    /// If not empty, the job has further results beside these paths.
    pub(super) only: Vec<Vec<u8>>,
    /// See [`Facts::is_optional`](super::plan::Facts::is_optional).
    pub(super) is_optional: bool,
}

impl Lending {
    /// Whether the job does without the user's file at this path.
    pub(crate) fn replaces(&self, path: &[u8]) -> bool {
        self.sources.contains_key(path)
    }

    pub(crate) fn lends(&self, path: &[u8]) -> bool {
        self.sources.get(path).is_some_and(Option::is_some)
    }

    pub(crate) fn lends_in(&self, folder: &[u8]) -> bool {
        self.sources.iter().any(|(path, job)| job.is_some() && is_in_or_at(path, folder))
    }

    pub(super) fn is_optional(&self, job: JobId) -> bool {
        self.listed.iter().any(|listed| listed.job == job && listed.is_optional)
    }

    /// Names the lent files with as few paths as possible. The job has the files `sent`, and must
    /// get nothing of the `excluded` paths.
    pub(crate) fn plan(&self, sent: &Manifest, excluded: &BTreeSet<Vec<u8>>) -> Vec<Lent> {
        let mut plan = Vec::new();
        for Listed { job, phase, results, only, .. } in &self.listed {
            let files = results.entries.iter().filter(|entry| entry.kind != Kind::Folder);
            let paths = files.map(|entry| entry.path.as_slice());
            let (lent, unwanted): (Vec<_>, Vec<_>) =
                paths.filter(|path| sent.find(path).is_none()).partition(|path| {
                    self.sources.get(*path) == Some(&Some(*job))
                        && !ancestors(path).any(|above| excluded.contains(above))
                });

            let unlisted = only.iter().map(|path| split(path).0);
            let mixed: BTreeSet<&[u8]> =
                unwanted.into_iter().chain(unlisted).flat_map(ancestors).collect();
            let files = lent.len();
            let mut paths = BTreeSet::new();
            for path in lent {
                paths.extend(ancestors(path).take_while(|above| !mixed.contains(above)).last());
            }
            if !paths.is_empty() {
                let paths = paths.into_iter().map(|path| path.to_vec().into()).collect();
                plan.push(Lent { job: *job, phase: *phase, paths, files, tasks: Vec::new() });
            }
        }
        plan
    }
}
