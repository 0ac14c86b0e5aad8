//! Gets the checkpoints that a job's user has not uploaded, because nodes have them.

use super::{Inheriting, Missing, is_in_data, refuse};
use crate::content::{FetchError, found};
use crate::daemon::files::Wanted;
use crate::model::compat::sentences::Sentence;
use crate::model::files::{Kind, is_in_or_at};
use crate::model::grant::Refusal;
use crate::model::pipeline::{Lent, Ran};
use crate::model::results::Carried;
use crate::model::text::printable_bytes;
use crate::model::transfer::ToSource;

impl Inheriting<'_> {
    /// Returns the files that the backups of the job have to contain.
    pub(super) async fn add_lent(&mut self) -> Result<Vec<Vec<u8>>, Refusal> {
        let command = self.wanted.command;
        let backup = command.contact_limit.and(command.carried.as_ref());
        let backup = backup.filter(|backup| !backup.wanted.patterns.is_empty());

        let mut files = Vec::new();
        for lent in &self.plan.value().inputs.lent {
            let job = format!("job {}", lent.job);
            let listed_before = self.merge.paths();
            match self.add_lender(lent, &job).await {
                Ok(added) => files.extend(added),
                // The node that was lost in an earlier attempt may be the one that has lent the
                // files.
                Err(Missing::Away(why) | Missing::Gone(why))
                    if self.merge.paths() == listed_before && self.has_results(backup).await =>
                {
                    self.lacks_some = true;
                    self.notices.push(format!("starting from the backup, not from {job}: {why}"));
                }
                Err(Missing::Away(why)) => {
                    let why = Sentence::AwaitsResults.with(format_args!("{job}: {why}"));
                    return Err(refuse(&why, true));
                }
                Err(Missing::Gone(why) | Missing::None(why)) => {
                    let why =
                        format!("cannot get the results of {job}: {why}; submit this job again");
                    return Err(refuse(&why, false));
                }
            }
        }
        Ok(if backup.is_some() { files } else { Vec::new() })
    }

    /// Whether the home has results of an earlier attempt, and not only edits.
    async fn has_results(&self, backup: Option<&Carried>) -> bool {
        let Some(latest) = backup.and_then(|backup| backup.latest) else { return false };
        let Wanted { task, home, home_name, .. } = *self.wanted;
        let files = &self.executor.launcher.job_files;

        let first = ToSource::CarriedForTask(task);
        files.manifest(first, latest, home, home_name, self.starting).await.is_ok()
            && files
                .store
                .overlay(Some(latest))
                .await
                .is_ok_and(|all| !all.results.entries.is_empty())
    }

    async fn add_lender(&mut self, lent: &Lent, job: &str) -> Result<Vec<Vec<u8>>, Missing> {
        let mut ranks = lent.tasks.clone();
        if ranks.is_empty() {
            ranks = self.locate(lent.job).await?.map_err(Missing::Gone)?;
        }
        let nodes = self.announce(&ranks, job)?;
        self.add_files(lent, &ranks).await.map_err(|error| Missing::after(&error, &nodes))
    }

    async fn add_files(&mut self, lent: &Lent, ranks: &[Ran]) -> Result<Vec<Vec<u8>>, FetchError> {
        let first = ranks.last().ok_or_else(|| gone(b"its directory"))?;
        let (mut ends, ranks) = self.ask(ranks, lent.phase).await?;
        let (manifest, left_out) = found(&mut ends.0).await?;
        let manifest = manifest.ok_or_else(|| gone(b"its directory"))?;
        let store = &self.executor.launcher.job_files.store;
        let store = store.of_results(self.wanted.user, first.node).await?;
        let results = self.merge.list(manifest, &store, &mut ends).await?;
        if let Some(path) = lent.paths.iter().find(|path| results.find(path).is_none()) {
            return Err(gone(path));
        }

        let is_lent = |path: &[u8]| {
            lent.paths.iter().any(|lent| is_in_or_at(path, lent) || is_in_or_at(lent, path))
                && results.find(path).is_some()
                && self.given.find(path).is_none()
        };
        let files = results.entries.iter().filter(|entry| entry.kind != Kind::Folder);
        if files.filter(|entry| is_lent(&entry.path)).count() < lent.files {
            return Err(gone(left_out.first().map_or(&b"a file"[..], |(path, _)| path)));
        }

        let counts = |path: &[u8]| is_lent(path) && !is_in_data(self.wanted, path);
        let paths = results.entries.iter().map(|entry| entry.path.to_vec());
        let added = paths.filter(|path| counts(path)).collect();
        // The results of the jobs in `--after` are newer, and were added before.
        let needed = self.merge.add(self.sources.len(), &results, counts, |_| true);
        self.fetch((results, needed), ranks, &store, &mut ends).await?;
        Ok(added)
    }
}

fn gone(path: &[u8]) -> FetchError {
    FetchError::Refused(format!("{} is gone", printable_bytes(path)))
}
