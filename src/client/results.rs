//! `--out`: the files that a job has created or changed come back.

pub(crate) mod elements;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use serde_bytes::ByteBuf;

use super::job::JobOptions;
use super::project::upload::Upload;
use super::project::{Chosen, Earlier, Project, RESULTS_MAX, is_summary};
use crate::api::client::Client;
use crate::api::{Code, JobStatus, JobView, Results};
use crate::client::Error;
use crate::client::progress::Notice;
use crate::client::progress::{Progress, size};
use crate::client::task_files::{LeftOut, TaskFiles, files_of, not_copied, received};
use crate::content::sqlite::is_database;
use crate::model::compat::sentences::Sentence;
use crate::runtime::Replaced;

use crate::content::{Destination, Guard, Kept, Receipt, SIDE_FILES, Selection, is_link};
use crate::fs::lane::Lane;
use crate::fs::stamp::file_time;
use crate::model::array::PLACES_MAX;
use crate::model::folder::resolve;
use crate::model::id::split_element;
use crate::model::results::Wanted;
use crate::model::text::{escape_glob, printable};

/// How the names of SQLite databases end.
pub(super) const DATABASES: [&str; 3] = [".db", ".sqlite", ".sqlite3"];

/// The results of one job on their way to its user.
pub(crate) struct Arriving {
    results: Results,
    destination: Destination,
    /// See [`Guard::checkpointed`].
    pub(super) checkpointed: Replaced,
    /// Whether the job is an element of an array of which none has failed.
    is_array_intact: bool,
}

/// How far the jobs are from which results come.
#[derive(Default)]
pub(super) struct Phase {
    pub(super) suffix: String,
    pub(super) attempt: u64,
    pub(super) is_early: bool,
    pub(super) has_succeeded: bool,
    /// Whether a missing file may have been deleted on purpose.
    pub(super) deletes: bool,
}

/// What is told about results that have arrived.
pub(crate) struct Received {
    /// How much has arrived, and where it is.
    pub(crate) summary: String,
    /// The same in numbers.
    pub(crate) receipt: Receipt,
    /// What the user has to know in any case.
    pub(crate) notes: Vec<String>,
    /// Whether no file was left out.
    pub(crate) is_all: bool,
}

impl Received {
    pub(crate) fn nothing() -> Self {
        Self {
            summary: String::new(),
            receipt: Receipt::default(),
            notes: Vec::new(),
            is_all: true,
        }
    }

    pub(super) fn add(&mut self, Self { receipt, notes, is_all, .. }: Self) {
        self.receipt.files += receipt.files;
        self.receipt.deleted += receipt.deleted;
        self.receipt.bytes = self.receipt.bytes.saturating_add(receipt.bytes);
        self.notes.extend(notes);
        self.is_all &= is_all;
    }
}

/// The results that a user wants, checked before the job is submitted. `None` if there are none.
/// `data`: where the job can only read.
pub(super) fn wanted(
    args: &JobOptions,
    project: Option<&Project>,
    data: &[&Path],
) -> Result<Option<Results>, Error> {
    let named = &args.out;
    if named.is_empty() {
        return Ok(None);
    }
    if args.chdir.is_some() {
        let told = "--out: with --chdir, the files of the job stay in that directory of the node";
        return Err(Error::usage(told).hint("leave out one of the two"));
    }
    if args.array.as_ref().is_some_and(|array| array.indexes.len() as usize > PLACES_MAX) {
        let told = format!("--out: an array remembers the nodes of only {PLACES_MAX} elements");
        return Err(Error::usage(told).hint("submit several smaller arrays"));
    }
    let root = match project {
        Some(project) => project.root.clone(),
        None => std::env::current_dir()?,
    };
    let folder = project.map(|project| project.folder.as_path()).unwrap_or_else(|| Path::new(""));
    let patterns = named.iter().map(|named| pattern(named, &root, folder, data));
    let mut patterns = patterns.collect::<Result<Vec<String>, Error>>()?;
    let is_database = |it: &&String| DATABASES.iter().any(|ending| it.ends_with(ending));
    let side_files = |database: &String| format!("{database}{{{}}}", SIDE_FILES.join(","));
    let side_files: Vec<String> = patterns.iter().filter(is_database).map(side_files).collect();
    patterns.extend(side_files);
    Selection::new(&patterns).map_err(|error| Error::usage(format!("--out: {error}")))?;
    if args.detach && root.to_str().is_none() {
        let told =
            format!("--out: {} is not valid UTF-8, so it works only without -d", root.display());
        return Err(Error::usage(told));
    }
    let cannot = |error| {
        let told = format!("--out: cannot write into {}: {error}", root.display());
        Error::usage(told).hint("start the job in a directory that you may change")
    };
    let since = File::open(&root).and_then(|root| file_time(&root.into())).map_err(cannot)?;
    let up = vec![".."; folder.components().count()].join("/");
    let wanted = Wanted { folder: ByteBuf::from(up), patterns, changed: true, bytes_max: u64::MAX };
    Ok(Some(Results { root, wanted, named: named.clone(), since, ..Results::default() }))
}

/// Which earlier results a job with these `--out` paths gets.
pub(super) fn earlier(
    args: &JobOptions,
    project: Option<&Project>,
    results: Option<&Results>,
) -> Result<Option<Earlier>, Error> {
    let Some(results) = results else { return Ok(None) };
    let start = project.map_or_else(|| Path::new(""), |project| &project.folder);
    let max = args.upload_max.map(|max| max.as_u64());
    let earlier = Earlier::new(&results.wanted.patterns, start, args.fresh, max);
    if args.fresh && project.is_some() && earlier.as_ref().is_some_and(|it| it.includes_code) {
        let named = printable(&results.named.join(", "));
        let told = format!("--fresh: `--out {named}` also means your code, which the job needs");
        return Err(Error::usage(told).hint("name the results, for example --out runs"));
    }
    Ok(earlier)
}

/// Tells a user which results a job will not find, although it would locally.
pub(super) fn tell_unseen(args: &JobOptions, has_project: bool, progress: &dyn Progress) {
    if args.out.is_empty() {
        return;
    }
    let named = printable(&args.out.join(", "));
    if !args.after.is_empty() && !has_project {
        progress.message(
            "the job starts without the results of the jobs that it waits for, as \
             no project is sent",
        );
    }
    if args.array.is_some()
        && !args.preemptible
        && args.out_shared.is_empty()
        && (args.retries.is_some() || args.restart_on.is_some())
    {
        progress.message(&format!(
            "an element that starts again gets {named} as it is now, without its own checkpoints; \
             if it needs them, use --out-shared"
        ));
    }
}

/// Protects the earlier results that a job does not get, and tells its user about them before it
/// starts. `chosen` is `None` if no project is sent.
pub(super) fn note_earlier(
    results: &mut Results,
    earlier: &Earlier,
    chosen: Option<&Chosen>,
    Upload { progress, quiet, .. }: Upload<'_>,
) {
    const KEPT: &str = "files that are there stay, and new ones with their names get other names";
    // Every file counts as changed then, also for a daemon that does not know `unsent`.
    const NEVER_REPLACED: (i64, i64) = (0, 0);
    let named = printable(&results.named.join(", "));
    let Some(Chosen { files, bytes, are_too_many, are_sent, unsent, protects_sent }) = chosen
    else {
        results.unsent = vec![ByteBuf::new()];
        results.since = NEVER_REPLACED;
        let is_here = |path: &String| results.root.join(path).symlink_metadata().is_ok();
        if results.wanted.patterns.iter().any(is_here) {
            progress
                .message(&format!("the job starts without {named}, as no project is sent; {KEPT}"));
        }
        return;
    };
    results.unsent.clone_from(unsent);
    if !are_sent && !unsent.is_empty() {
        results.since = NEVER_REPLACED;
    }
    if *protects_sent && *are_sent {
        progress.message(&format!(
            "too many files in {named} are left out to list them, so in their directories {KEPT}; \
             move those files away"
        ));
    }
    let all = format!("{}, {}", files_of(files.len()), size(*bytes));
    let (told, is_warning) = match earlier.bytes_max {
        _ if files.is_empty() && !are_too_many => return,
        _ if *are_sent => (format!("the job starts with what is in {named}: {all}"), false),
        None => (format!("the job starts without what is in {named}; {KEPT}"), false),
        Some(max) => {
            let why = match are_too_many {
                true => format!("it has more than {RESULTS_MAX} files; name a smaller directory"),
                false => format!(
                    "{} is more than the limit of {}; to send it, add --upload-max {}GB",
                    size(*bytes),
                    size(max),
                    bytes.div_ceil(1_000_000_000),
                ),
            };
            (format!("the job starts without what is in {named}: {why}; {KEPT}"), true)
        }
    };
    if is_warning || !quiet {
        progress.message(&told);
    }
}

impl Arriving {
    /// Fails if the folder for the results is gone.
    pub(crate) fn new(results: Results) -> Result<Self, Error> {
        let selection = Selection::new(&results.wanted.patterns)
            .map_err(|error| Error::usage(format!("--out: {error}")))?;
        let root = File::open(&results.root).map_err(|error| {
            let root = results.root.display();
            Error::usage(match error.kind() {
                std::io::ErrorKind::NotFound => {
                    format!("{root} is gone; use `gpuvine pull` in another folder")
                }
                _ => format!("cannot write results to {root}: {error}"),
            })
        })?;
        let destination = Destination::new(root.into(), selection);
        Ok(Self { destination, results, checkpointed: Replaced::new(), is_array_intact: false })
    }

    /// Continues what earlier processes with this journal have begun.
    pub(crate) fn continue_with(&self, journal: File) -> Result<(), Error> {
        Ok(self.destination.continue_with(journal)?)
    }

    /// Gets what is new, and removes what the job has deleted. Otherwise one that keeps its last
    /// three checkpoints would fill the disk with all of them.
    pub(crate) async fn fetch(
        &self,
        job: &JobView,
        client: &Client,
    ) -> Result<(bool, LeftOut), Error> {
        let files = TaskFiles::new(client, &job.id);
        self.fetch_from(&files, &self.phase(job), Some((client, &job.id))).await
    }

    fn phase(&self, job: &JobView) -> Phase {
        let has_succeeded = job.state == JobStatus::Succeeded;
        // Other elements have worked in the same folder.
        let is_sound = job.batch.is_none() || has_succeeded && self.is_array_intact;
        Phase {
            suffix: suffix(job),
            attempt: job.attempt,
            is_early: !job.state.is_ended(),
            has_succeeded,
            deletes: is_sound && job.state != JobStatus::Lost,
        }
    }

    fn guarded(&self, phase: &Phase) -> Destination {
        self.destination.clone().guard(Guard {
            since: self.results.since,
            unsent: self.results.unsent.as_slice().into(),
            suffix: phase.suffix.clone(),
            attempt: phase.attempt,
            is_early: phase.is_early,
            has_failed: !phase.is_early && !phase.has_succeeded,
            checkpointed: self.checkpointed.clone(),
        })
    }

    /// The first of these files that results would not replace.
    pub(super) fn first_changed<'a>(
        &self,
        mut paths: impl Iterator<Item = &'a [u8]>,
    ) -> Option<&'a [u8]> {
        let destination = self.guarded(&Phase::default());
        paths.find(|path| destination.has_changed(path))
    }

    /// See [`Self::fetch`]. `job` is set if the files may become those of another attempt.
    pub(super) async fn fetch_from(
        &self,
        files: &TaskFiles<'_>,
        phase: &Phase,
        job: Option<(&Client, &str)>,
    ) -> Result<(bool, LeftOut), Error> {
        let Phase { attempt, is_early, has_succeeded, deletes, .. } = *phase;
        let destination = self.guarded(phase);
        let wanted = Wanted { bytes_max: destination.size(), ..self.results.wanted.clone() };
        let missing = |(has_some, left_out): &(bool, LeftOut)| {
            // Without new results, the node may have lost them, or the job may have failed after
            // it had cleaned up.
            let counts = has_succeeded || destination.has_got_files();
            // The user must not end up with neither the old checkpoint nor the new one.
            let counts = counts && (is_early || left_out.iter().all(|(_, why)| is_link(why)));
            match *has_some && counts && deletes {
                true => destination.deleted(attempt, has_succeeded, left_out),
                false => BTreeSet::new(),
            }
        };
        let got = files.get(&wanted, &destination).await?;
        let mut deleted = missing(&got);
        if is_early && !deleted.is_empty() {
            // The job may just have been renaming them, or may have started again without them.
            deleted = &deleted & &missing(&files.get(&wanted, &destination).await?);
            if let Some((client, job)) = job
                && client.job(job).await?.attempt != attempt
            {
                deleted.clear();
            }
        }
        if !deleted.is_empty() {
            Lane::new(1).run(move || destination.remove_all(&deleted)).await?;
        }
        Ok(got)
    }

    /// Gets the results of a job that has ended.
    pub(crate) async fn receive(
        &self,
        job: &JobView,
        client: &Client,
        notice: &mut Notice<'_>,
    ) -> Result<Received, Error> {
        let node = job.node_name.as_deref().unwrap_or("its node");
        let what = || format!("getting the results from {node}");
        let got = notice.during(what, Box::pin(self.fetch(job, client))).await;
        let got = got.map_err(|failure| {
            if Sentence::of(&failure.error.message) == Some(Sentence::FilesRemoved) {
                let told = format!("the results are gone: {}", failure.error.message);
                return Error { error: Code::NoFiles.error(told), ..failure };
            }
            let told = format!("the results are still on {node}: {}", failure.error.message);
            let hint = format!("to get them: gpuvine pull {}", job.id);
            Error { error: Code::NoResults.error(told), ..failure }.hint(hint)
        })?;
        Ok(self.report(got, &self.phase(job), job.batch.as_ref().map(|_| job.id.as_str())))
    }

    fn named(&self) -> String {
        printable(&self.results.named.join(", "))
    }

    /// Adds what has come of the job's shared paths.
    pub(crate) fn with_shared(&self, mut own: Received, shared: Option<Received>) -> Received {
        if let Some(shared) = shared {
            own.add(shared);
            own.summary = format!("{}: {}", received(&own.receipt), self.named());
        }
        own
    }

    /// Says what has arrived. `element` is the id of the job, if it is one of an array.
    pub(super) fn report(
        &self,
        (has_some, mut left_out): (bool, LeftOut),
        phase: &Phase,
        element: Option<&str>,
    ) -> Received {
        let (mut receipt, named) = (self.destination.take_receipt(), self.named());
        left_out.append(&mut receipt.refused);
        // Nodes of earlier versions name the `.git` that the job was given.
        let is_here = |path: &[u8]| self.results.root.join(OsStr::from_bytes(path)).exists();
        left_out.retain(|(path, _)| !(is_summary(path) && is_here(path)));
        let summary = match has_some {
            true if receipt.files + receipt.deleted == 0 && !left_out.is_empty() => {
                format!("no new files have come: {named}")
            }
            true => format!("{}: {named}", received(&receipt)),
            false => format!("no results: the job has not changed anything in {named}"),
        };
        let suffix = format!(".{}", phase.suffix);
        let beside = receipt.beside.iter().map(|(path, why)| {
            let yours = path.rsplit_once(&suffix).map_or(path.as_str(), |(yours, _)| yours);
            if let (Kept::Changed, Some(element)) = (why, element) {
                return format!("{yours} was already there; that of {element} is {path}");
            }
            let why = match why {
                Kept::Changed => "which has changed meanwhile",
                Kept::Unsent => "which the job has not got",
                Kept::Longer => "because the job seems to have ended while it wrote a new one",
            };
            format!("kept your {yours}, {why}; that of the job is {path}")
        });
        let is_split = |(path, why): &&(String, Kept)| {
            *why == Kept::Changed
                && File::open(self.results.root.join(path)).is_ok_and(|it| is_database(&it))
        };
        // Programs would go on with one copy, and lack the rows of the other.
        let split = receipt.beside.iter().find(is_split).map(|(path, _)| {
            format!(
                "{path} is a second copy of a database; jobs work in one if --out-shared names it, \
                 and no program here writes to it meanwhile"
            )
        });
        let is_all = is_complete(&left_out, &self.results.wanted) && split.is_none();
        let notes = split.into_iter().chain(not_copied(&left_out)).chain(beside).collect();
        Received { summary, receipt, notes, is_all }
    }

    /// Returns when the results that have arrived are on disk.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.destination.sync().map_err(|error| {
            let root = self.results.root.display();
            Code::NoResults.error(format!("cannot write results to {root}: {error}")).into()
        })
    }
}

/// What is added to the name of a result if that is taken.
fn suffix(job: &JobView) -> String {
    let index = split_element(&job.id).map(|(_, index)| format!(".{index}"));
    format!("job-{}{}", job.number, index.unwrap_or_default())
}

/// A pattern relative to the topmost folder.
pub(super) fn pattern(
    named: &str,
    root: &Path,
    folder: &Path,
    data: &[&Path],
) -> Result<String, Error> {
    let outside = || {
        let told = format!("--out {}: not in the directory that is sent", printable(named));
        Error::usage(told).hint("results come back to where the job has them: use a path in it")
    };
    let path = match Path::new(named).strip_prefix(root) {
        Ok(inside) => resolve(b"", inside.as_os_str().as_bytes()),
        Err(_) => {
            let folder = escape_glob(&folder.to_string_lossy());
            resolve(folder.as_bytes(), named.as_bytes())
        }
    };
    let path = path.and_then(|path| String::from_utf8(path).ok()).ok_or_else(outside)?;
    let is_data = |at: &&Path| Path::new(&path).starts_with(escape_glob(&at.to_string_lossy()));
    if data.iter().any(is_data) {
        let named = printable(named);
        let told = format!("--out {named}: --data names it too, and a job can only read its data");
        let hint = "let the job write into another directory, and name that with --out";
        return Err(Error::usage(told).hint(hint));
    }
    Ok(path)
}

/// Whether no result is among the files that were left out. A program such as wandb links to its
/// own files elsewhere.
pub(crate) fn is_complete(left_out: &LeftOut, wanted: &Wanted) -> bool {
    let is_named = |path: &[u8]| wanted.patterns.iter().any(|it| it.as_bytes() == path);
    left_out.iter().all(|(path, why)| is_link(why) && !is_named(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_start_where_the_user_is() {
        let pattern = |named: &str| {
            pattern(named, Path::new("/home/ada/x"), Path::new("src[1]/in"), &[]).ok()
        };
        for (named, expected) in [
            ("runs", "src[[]1[]]/in/runs"),
            ("./runs/", "src[[]1[]]/in/runs"),
            ("../../runs/*.pt", "runs/*.pt"),
            ("/home/ada/x/runs", "runs"),
            ("../..", ""),
        ] {
            assert_eq!(pattern(named).as_deref(), Some(expected), "{named}");
        }
        for named in ["../../../runs", "/etc"] {
            assert_eq!(pattern(named), None, "{named}");
        }
    }

    /// Before the fix, the job failed when it wrote there.
    #[test]
    fn data_cannot_be_a_result() {
        let data = [Path::new("set"), Path::new("data/a[1]")];
        let pattern = |named: &str| pattern(named, Path::new("/x"), Path::new(""), &data);
        for named in ["set", "./set/", "set/*.pt", "data/a[[]1[]]/x"] {
            let told = pattern(named).unwrap_err().error.message;
            assert!(told.contains("can only read"), "{told}");
        }
        for named in [".", "sets", "data", "data/a"] {
            pattern(named).unwrap();
        }
    }
}
