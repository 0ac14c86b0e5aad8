//! Says what a download has brought, and what it has not.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;

use super::{Download, Fetched, Origin};
use crate::api::{JobView, messages};
use crate::client::project::is_summary;
use crate::client::project::sweeps::SWEEPS;
use crate::client::task_files::{LeftOut, not_copied, received};
use crate::content::ranks::{RANK_SUFFIX, is_of_other_rank, why_all_is_missing};
use crate::content::sqlite::is_database;
use crate::content::{NOT_A_FILE, Receipt};
use crate::model::compat::reasons::Omission;
use crate::model::files::{Manifest, ancestors, split};
use crate::model::id::split_element;
use crate::model::text::{printable, printable_bytes};
use crate::results::account::{Account, places_of};
use crate::results::rule::Conflict;
use crate::results::scope::{Scope, is_by_product};
use crate::runtime::GIT;

/// Most notes about single files and elements of an array.
const NOTES_MAX: usize = 3;

/// What has come from one folder or from several.
#[derive(Clone, Debug)]
pub(crate) struct Received {
    pub(crate) receipt: Receipt,
    pub(crate) account: Account,
    /// What the user has to know in any case, without the kept files of the account.
    pub(crate) notes: Vec<String>,
    /// Where the files are, if the user has not named them.
    pub(crate) places: String,
    /// Whether the job has changed any file that was asked for.
    pub(crate) has_some: bool,
    /// Whether no result is lost. The exit code depends on this.
    pub(crate) is_all: bool,
    /// Whether a task of a job on several nodes was lost or does not answer.
    pub(crate) lacks_part: bool,
}

impl Received {
    pub(crate) fn nothing() -> Self {
        Self {
            receipt: Receipt::default(),
            account: Account::default(),
            notes: Vec::new(),
            places: String::new(),
            has_some: false,
            is_all: true,
            lacks_part: false,
        }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.receipt.files += other.receipt.files;
        self.receipt.open += other.receipt.open;
        self.receipt.deleted += other.receipt.deleted;
        self.receipt.bytes = self.receipt.bytes.saturating_add(other.receipt.bytes);
        self.account.add(other.account);
        self.notes.extend(other.notes);
        if self.places.is_empty() {
            self.places = other.places;
        }
        self.has_some |= other.has_some;
        self.is_all &= other.is_all;
        self.lacks_part |= other.lacks_part;
    }

    /// The lines that the user of a job gets even with `--quiet`.
    pub(crate) fn warnings(&self, job: &str) -> impl Iterator<Item = String> {
        self.notes.iter().cloned().chain(self.account.kept_line(job))
    }
}

impl Download {
    /// Says how much has arrived, and where. `None` if a job without `--out` has brought nothing.
    pub(crate) fn summary(&self, all: &Received) -> Option<String> {
        let named = printable(&self.results.named.join(", "));
        let named = match self.scope() {
            Scope::Named => named,
            Scope::Agreed if named.starts_with(SWEEPS) => named,
            _ if all.places.is_empty() => "the project".into(),
            _ => all.places.clone(),
        };
        let count = all.receipt.files + all.receipt.deleted;
        Some(match self.scope() {
            Scope::Plain if count == 0 => return None,
            _ if !all.has_some => {
                format!("no results: the job has not changed anything in {named}")
            }
            Scope::Agreed if count == 0 && all.places.is_empty() => {
                "no results were downloaded".into()
            }
            _ if count == 0 && !all.is_all => format!("no new files were downloaded: {named}"),
            _ => format!("{}: {named}", received(&all.receipt)),
        })
    }

    /// The notes for the daemon to store. Views add the account, which changes with `gpuvine pull`.
    pub(crate) fn stored_notes(&self, received: &Received, job: &str) -> Vec<String> {
        let indexed = self.index.as_ref().and_then(|index| index.job(job));
        match indexed.is_some_and(|indexed| indexed.account == received.account) {
            true => received.notes.clone(),
            false => received.warnings(job).collect(),
        }
    }

    /// Sums up what has arrived from a folder since the last call.
    pub(crate) fn report(
        &self,
        (has_some, mut left_out): Fetched,
        origin: &Origin,
        has_ranks: bool,
    ) -> Received {
        let mut receipt = self.destination.take_receipt();
        let (latest, left) = if has_some { self.destination.latest() } else { Default::default() };
        let lacks_part = has_ranks && why_all_is_missing(&left_out).is_some();
        left_out.append(&mut receipt.refused);
        left_out.retain(|(path, why)| self.is_missed(path, why, origin));

        let lost: Vec<_> = not_copied(&left_out).collect();
        let second_copy = if origin.is_pulled { None } else { self.split_database(&receipt) };
        let is_all = self.is_complete(&left_out, origin) && second_copy.is_none();
        let mut notes: Vec<_> = second_copy.into_iter().chain(lost.iter().cloned()).collect();
        notes.extend(receipt.beside.iter().map(|(path, why)| beside(path, *why, origin)));
        if !receipt.set_aside.is_empty() {
            let names = messages::list(&receipt.set_aside);
            notes.push(format!("kept the results of another job as {names}"));
        }
        if has_ranks {
            notes.extend(differing_ranks(&latest));
        }

        let mut account = Account::of(&latest, &left);
        let undeleted = self.undeleted(&latest, origin);
        account.add(Account { lost, undeleted, ..Account::default() });
        let places = places_of(&latest, &left);
        Received { receipt, account, notes, places, has_some, is_all, lacks_part }
    }

    /// Names the files that a job has deleted, and that its scope has left here.
    fn undeleted(&self, results: &Manifest, origin: &Origin) -> String {
        let has_failed = self.scope() == Scope::Named && !origin.has_succeeded;
        if has_failed || origin.is_pulled || !origin.deletes {
            return String::new();
        }
        let here = results.removed.iter().filter(|path| {
            let found = self.results.root.join(OsStr::from_bytes(path)).symlink_metadata();
            found.is_ok_and(|found| !found.is_dir()) && !ancestors(path).any(is_by_product)
        });
        messages::list(here.map(|path| printable_bytes(path)))
    }

    /// Whether the user would miss a file that its node cannot send.
    fn is_missed(&self, path: &[u8], why: &str, origin: &Origin) -> bool {
        // Nodes of earlier versions name the `.git` that the job was given.
        if is_summary(path) && self.results.root.join(OsStr::from_bytes(path)).exists() {
            return false;
        }
        // A socket or a cloned repository is no result unless the user has named it.
        let is_minor = why == NOT_A_FILE
            || ancestors(path).any(|above| split(above).1 == GIT || is_by_product(above));
        let is_of_tool = Omission::parse(why) == Omission::Link && !self.is_in_scope(path, origin);
        !(is_minor || is_of_tool) || self.scope() == Scope::Named || origin.is_pulled
    }

    fn is_in_scope(&self, path: &[u8], origin: &Origin) -> bool {
        origin.is_pulled || self.scope().admits_name(path)
    }

    /// Whether no result is among the files that were left out. A program such as wandb links to
    /// its own files elsewhere.
    fn is_complete(&self, left_out: &LeftOut, origin: &Origin) -> bool {
        let patterns = &self.results.wanted.patterns;
        let is_named = |path: &[u8]| patterns.iter().any(|pattern| pattern.as_bytes() == path);
        left_out.iter().all(|(path, why)| {
            Omission::parse(why) == Omission::Link && !is_named(path)
                || !self.is_in_scope(path, origin)
        })
    }

    /// Programs would go on with one copy of a database, and lack the rows of the other.
    fn split_database(&self, receipt: &Receipt) -> Option<String> {
        let (path, _) = receipt.beside.iter().find(|(path, why)| {
            matches!(why, Conflict::Changed | Conflict::Unsent)
                && !self.job.is_fresh
                && File::open(self.results.root.join(path)).is_ok_and(|file| is_database(&file))
        })?;
        Some(format!(
            "{path} is a second copy of a database; jobs work in one if --out-shared names it, and \
             no program here writes to it meanwhile"
        ))
    }
}

/// Shortens the notes about the elements of an array.
pub(super) fn shorten(notes: &mut Vec<String>) {
    if notes.len() > NOTES_MAX {
        notes.splice(NOTES_MAX.., ["and more".to_owned()]);
    }
}

/// Explains a result that has not got its name.
fn beside(path: &str, conflict: Conflict, origin: &Origin) -> String {
    let suffix = format!(".{}", origin.suffix);
    let yours = path.rsplit_once(&suffix).map_or(path, |(yours, _)| yours);
    let why = match conflict {
        _ if origin.is_pulled => return format!("kept your file; the job's version is {path}"),
        Conflict::Changed | Conflict::Unsent if split_element(&origin.id).is_some() => {
            return format!("{yours} was already there; the version of {} is {path}", origin.id);
        }
        Conflict::Deleted => {
            return format!("{yours} was deleted here meanwhile; the job's version is {path}");
        }
        Conflict::Changed => "which has changed meanwhile",
        Conflict::Unsent => "which was not sent to the job",
        Conflict::Cut => "because the job seems to have ended while it wrote a new one",
    };
    format!("kept your {yours}, {why}; the job's version is {path}")
}

/// Names the first result of which the nodes of a job have written different versions.
fn differing_ranks(results: &Manifest) -> Option<String> {
    let mut renamed = results.entries.iter().filter(|entry| is_of_other_rank(&entry.path));
    let other = printable_bytes(&renamed.next()?.path);
    let (path, rank) = other.rsplit_once(RANK_SUFFIX)?;
    let more = if renamed.next().is_some() { ", and more files are named like that" } else { "" };
    Some(format!(
        "the nodes have written different versions of {path}; that of node {rank} is {other}{more}"
    ))
}

/// The beginning of a note about a download for which a new job has had to wait.
pub(crate) fn came_first(job: &str) -> String {
    format!("the results of job {job} came first: ")
}

/// The names of the nodes that have the results of a job.
pub(crate) fn nodes_of(job: &JobView) -> String {
    match job.gang.as_ref().filter(|gang| !gang.tasks.is_empty()) {
        Some(gang) => printable(&messages::list(gang.tasks.iter().map(|task| &task.node_name))),
        None => printable(job.node_name.as_deref().unwrap_or("its node")),
    }
}
