//! Tells the user before the start where a job will see other files than a local command would.

use std::path::Path;

use super::registry::Record;
use super::{Planner, paths};
use crate::api::messages;
use crate::client::Error;
use crate::client::project::editable::path_of;
use crate::client::start_files::Wish;
use crate::model::files::Manifest;
use crate::model::pipeline::overlap;
use crate::model::text::{printable, printable_bytes};
use crate::results::indexes::index_of;

impl Planner<'_> {
    /// Warns of data whose latest files may be on a node: in a shared path, or among the files
    /// of an earlier job without `--out`.
    pub(super) fn tell_stale_data(&self) -> Result<(), Error> {
        let (registry, places) = (&self.others.registry, self.upload.start.places());
        if places.is_empty() {
            return Ok(());
        }
        if let Some(job) = self.others.stages.unnamed(&self.others.after).next() {
            let data = printable(&messages::list(places.iter().map(|it| it.display().to_string())));
            self.upload.progress.message(&format!(
                "if job {job} writes into {data}, this job will not see that; in that case, omit \
                 --data"
            ));
        }
        for Record { shared, .. } in registry.all()? {
            let is_meant =
                |at: &&Path| overlap(at.as_os_str().as_encoded_bytes(), shared.path.as_bytes());
            if registry.is_away(shared.id) && places.iter().any(is_meant) {
                self.upload.progress.message(&format!(
                    "--data sends {} as it is here, but your jobs share it on {}; for their latest \
                     files, use --out-shared",
                    paths::shown(&shared),
                    printable(&shared.node_name)
                ));
            }
        }
        Ok(())
    }

    /// Warns of the paths that other jobs share, and of which this job gets the user's copy.
    pub(super) fn tell_stale_copies(&self, own: &[Wish], sent: &Manifest) {
        let registry = &self.others.registry;
        let inherited = self.others.stages.ordered(&self.others.after, &[]);
        for Record { shared, .. } in registry.all().unwrap_or_default() {
            let path = shared.path.as_bytes();
            let is_current = own.iter().any(|wish| overlap(wish.path.as_bytes(), path))
                || inherited.iter().any(|stage| stage.id == shared.id);
            let is_data = self.upload.start.places().contains(&path_of(path));
            if registry.is_away(shared.id) && !is_current && !is_data && sent.find(path).is_some() {
                self.upload.progress.news(&format!(
                    "the job gets {} as it is here, but your jobs share it on {}; for their latest \
                     files, use --out-shared",
                    paths::shown(&shared),
                    printable(&shared.node_name)
                ));
            }
        }
    }

    /// Warns of a file that the user has pulled and deleted, and that `--after` brings again.
    pub(super) fn tell_deleted_results(&self) {
        let jobs: Vec<_> = self.others.stages.unnamed(&self.others.after).collect();
        if jobs.is_empty() {
            return;
        }
        let root = &self.project.root;
        let deleted = index_of(root).larger_than(0).into_iter().find(|(path, common)| {
            jobs.contains(&&common.job)
                && !common.is_unasked
                && root.join(path_of(path)).symlink_metadata().is_err()
        });
        if let Some((path, common)) = deleted {
            self.upload.progress.message(&format!(
                "the job gets {} of job {}, although you have deleted it here; to start with your \
                 files, omit --after",
                printable_bytes(&path),
                common.job
            ));
        }
    }
}
