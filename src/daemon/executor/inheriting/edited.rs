//! Finds the submitted files that replace the results of ended stages, because their user has
//! edited them since.

use std::collections::BTreeSet;

use serde_bytes::ByteBuf;

use super::{Inheriting, attempts_of, name_of};
use crate::content::Listing;
use crate::content::ranks::JobPhase;
use crate::model::files::{Entry, Kind, Manifest};
use crate::model::pipeline::Stage;
use crate::model::text::printable_bytes;

impl Inheriting<'_> {
    /// The submitted files with a content that an ended stage has had. `touch` or a copy of the
    /// project may have given them a later time, but nobody has edited them.
    pub(super) async fn find_unedited(&self) -> BTreeSet<ByteBuf> {
        let mut unedited = BTreeSet::new();
        let stages = self.stages();
        let is_later = |own: &Entry| stages.iter().any(|stage| is_after_end(own, stage));
        if !self.given.entries.iter().any(is_later) {
            return unedited;
        }

        // A stage that cannot be listed is reported when its results are fetched.
        for stage in stages.iter().filter(|stage| stage.ended.is_some()) {
            let tasks = self.tasks_of(stage).await.unwrap_or_default();
            for ranks in attempts_of(&tasks, stage) {
                if self.announce(ranks, &name_of(stage)).is_ok()
                    && let Ok((mut ends, _)) = self.ask(ranks, JobPhase::Succeeded).await
                    && let Ok(listing) =
                        Listing::receive(&mut ends, &self.executor.launcher.files.disk).await
                {
                    let known = self.given.entries.iter().filter(|own| listing.has_had(own));
                    unedited.extend(known.map(|own| own.path.clone()));
                }
            }
        }
        unedited
    }

    /// Names a result in whose place the job gets its user's file.
    pub(super) fn note_edited(&mut self, stage: &Stage, results: &Manifest) {
        let is_replaced = |result: &&Entry| {
            let own = edited(&self.given, &self.unedited, stage, &result.path);
            own.is_some_and(|own| own.kind.content() != result.kind.content())
        };
        if let Some(result) = results.entries.iter().find(is_replaced) {
            let path = printable_bytes(&result.path);
            let name = name_of(stage);
            self.notices
                .push(format!("starting with your {path}, which is newer than that of {name}"));
        }
    }
}

/// The submitted file with this path, if its user has changed its content after the end of a stage.
/// A folder counts as changed if one of its files does.
pub(super) fn edited<'a>(
    given: &'a Manifest,
    unedited: &BTreeSet<ByteBuf>,
    stage: &Stage,
    path: &[u8],
) -> Option<&'a Entry> {
    let is_edited = |own: &Entry| is_after_end(own, stage) && !unedited.contains(&own.path);
    let own = given.find(path)?;
    if own.kind != Kind::Folder {
        return is_edited(own).then_some(own);
    }

    let prefix = [path, b"/"].concat();
    let first = given.entries.partition_point(|entry| entry.path.as_slice() < prefix.as_slice());
    let mut inside =
        given.entries[first..].iter().take_while(|entry| entry.path.starts_with(&prefix));
    inside.any(is_edited).then_some(own)
}

fn is_after_end(own: &Entry, stage: &Stage) -> bool {
    let millis = own.modified.and_then(|nanos| u64::try_from(nanos / 1_000_000).ok());
    own.kind != Kind::Folder && millis.zip(stage.ended).is_some_and(|(millis, end)| millis > end.0)
}
