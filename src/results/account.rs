//! Lists what a download has not brought of a job's changes, and words that for the user.
//!
//! Each path that a job has changed is here, on its way (`arrival.rs`), kept on a node, or lost.

use std::collections::BTreeMap;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::limits;
use super::scope::{Left, Reason};
use crate::api::messages;
use crate::model::files::{Entry, Manifest, ancestors, is_in_or_at, split};
use crate::model::id::whole_job;
use crate::model::outside::{below_outside, name_in_place};
use crate::model::results::{NEW_BYTES_MAX, NEW_FILES_MAX};
use crate::model::text::printable_bytes;

/// Up to so many files of one folder are listed singly.
const SINGLE_MAX: usize = 3;

/// With more places, the account has the whole project in their stead.
const PLACES_MAX: usize = 50;

/// Most lines about lost files that are stored.
const LOST_MAX: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Account {
    /// What `gpuvine pull` brings.
    pub(crate) kept: Vec<Kept>,
    /// The first files that no download can bring, each with its cause.
    pub(crate) lost: Vec<String>,
    /// Names the files that the job has deleted, and that are still here.
    pub(crate) undeleted: String,
}

/// A file, or some of the files in a folder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Kept {
    pub(crate) reason: Reason,
    /// Empty for the whole project.
    pub(crate) path: ByteBuf,
    pub(crate) is_folder: bool,
    pub(crate) bytes: u64,
}

impl Account {
    /// `left` has what the scope has not let through of these results.
    pub(super) fn of(results: &Manifest, left: &Left) -> Self {
        let mut groups = BTreeMap::<_, Vec<&Entry>>::new();
        for entry in &results.entries {
            if let Some(Some(reason)) = left.get(entry.path.as_slice()) {
                groups.entry((*reason, top_of(&entry.path))).or_default().push(entry);
            }
        }

        let mut kept = Vec::new();
        for ((reason, _), entries) in groups {
            let size = if entries.len() <= SINGLE_MAX { 1 } else { entries.len() };
            kept.extend(entries.chunks(size).map(|entries| Kept::of(reason, entries)));
        }
        let mut account = Self::default();
        account.add(Self { kept, ..Self::default() });
        account
    }

    /// For a job none of whose files was downloaded.
    pub(super) fn of_all(reason: Reason) -> Self {
        let all = Kept { reason, path: ByteBuf::new(), is_folder: true, bytes: 0 };
        Self { kept: vec![all], ..Self::default() }
    }

    pub(super) fn add(&mut self, other: Self) {
        let mut places = BTreeMap::<_, Kept>::new();
        for mut kept in std::mem::take(&mut self.kept).into_iter().chain(other.kept) {
            if places.len() >= PLACES_MAX {
                kept = Kept { path: ByteBuf::new(), is_folder: true, ..kept };
            }
            let bytes = std::mem::take(&mut kept.bytes);
            let key = (kept.reason, kept.path.is_empty(), kept.path.clone());
            let place = places.entry(key).or_insert(kept);
            place.bytes = place.bytes.saturating_add(bytes);
        }
        self.kept = places.into_values().collect();
        self.lost.extend(other.lost);
        self.lost.truncate(LOST_MAX);
        if self.undeleted.is_empty() {
            self.undeleted = other.undeleted;
        }
    }

    /// Names the changes of a job that its scope has held back, and says how to get its files.
    pub(crate) fn kept_line(&self, job: &str) -> Option<String> {
        let whole = whole_job(job);
        let kept = self.kept_names();
        let kept = kept.map(|kept| {
            format!("left on the node: {kept}; to get the files: gpuvine pull {whole}")
        });
        let undeleted = Some(&self.undeleted).filter(|names| !names.is_empty());
        let undeleted = undeleted.map(|names| format!("deleted only in the job: {names}"));

        let parts: Vec<_> = undeleted.into_iter().chain(kept).collect();
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// One line about all files that are not here.
    pub(crate) fn line(&self, job: &str) -> Option<String> {
        let parts: Vec<_> = self.lost.iter().cloned().chain(self.kept_line(job)).collect();
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    fn kept_names(&self) -> Option<String> {
        let parts = self.kept.chunk_by(|one, next| one.reason == next.reason).map(|places| {
            let names = messages::list(places.iter().map(Kept::name));
            format!("{names} ({})", explain(places[0].reason))
        });
        let parts: Vec<_> = parts.collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

impl Kept {
    fn of(reason: Reason, entries: &[&Entry]) -> Self {
        let sizes = entries.iter().filter_map(|entry| Some(entry.kind.content()?.1));
        let path = match entries {
            [only] => &only.path,
            _ => folder_with(entries.iter().map(|entry| entry.path.as_slice())),
        };
        Self {
            reason,
            path: path.to_vec().into(),
            is_folder: entries.len() > 1,
            bytes: sizes.fold(0, u64::saturating_add),
        }
    }

    pub(crate) fn name(&self) -> String {
        let below = below_outside(&self.path).filter(|below| below.contains(&b'/'));
        let name = below.and_then(|below| below.splitn(2, |byte| *byte == b'/').nth(1));
        match printable_bytes(name.unwrap_or(&self.path)) {
            name if name.is_empty() => "files all over the project".into(),
            name if self.is_folder => name + "/",
            name => name,
        }
    }
}

fn explain(reason: Reason) -> String {
    match reason {
        Reason::TooMuch => format!(
            "without --out, the limits are {} and {} files",
            ByteSize(limits::bytes(NEW_BYTES_MAX)).display().si(),
            limits::files(NEW_FILES_MAX)
        ),
        Reason::Yours => "would replace your files".into(),
        Reason::Cut => "the job has ended while it was saving".into(),
        Reason::Outside => "written outside of the project".into(),
        Reason::Code => "hidden, or code".into(),
        Reason::Installed => "installed packages".into(),
    }
}

/// Where the downloaded files are: for each entry at the top of the project, the deepest folder
/// that has all its files. Empty if there are none.
pub(super) fn places_of(results: &Manifest, left: &Left) -> String {
    let mut groups = BTreeMap::<_, Vec<&[u8]>>::new();
    for Entry { path, kind, .. } in &results.entries {
        if kind.content().is_some() && !left.contains_key(path.as_slice()) {
            groups.entry(top_of(path)).or_default().push(path);
        }
    }
    messages::list(groups.into_iter().map(|(top, paths)| {
        match (name_in_place(top), folder_with(paths.into_iter())) {
            (Some(name), _) => printable_bytes(name) + " outside of the project",
            (None, b"") => printable_bytes(top),
            (None, folder) => printable_bytes(folder) + "/",
        }
    }))
}

/// The entry at the top of the project with this path, or the place of a path outside of it.
fn top_of(path: &[u8]) -> &[u8] {
    ancestors(path).filter(|above| below_outside(above) != Some(b"")).last().unwrap_or(path)
}

/// The deepest folder that has all these paths.
fn folder_with<'a>(mut paths: impl Iterator<Item = &'a [u8]>) -> &'a [u8] {
    let first = split(paths.next().unwrap_or_default()).0;
    paths.fold(first, |folder, path| {
        ancestors(folder).find(|above| is_in_or_at(path, above)).unwrap_or_default()
    })
}
