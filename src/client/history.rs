//! The user's own record of how each job was submitted, from which `gpuvine rerun` repeats it.
//!
//! The command line that a home keeps would not do. It lacks options and the values of variables,
//! and another node could choose with it which files and variables leave this machine.

pub(crate) mod advice;
pub(crate) mod code;
pub(crate) mod elements;
pub(crate) mod graph;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::folders::{StateFolder, or_temporary};
use super::progress::Progress;
use super::project::rule_log::VersionId;
use crate::api::{JobView, SubmitAfter};
use crate::best_effort;
use crate::clock;
use crate::content::hash;
use crate::fs::create_private_folder;
use crate::model::array::Indexes;
use crate::model::cbor;
use crate::model::id::JobId;
use crate::model::shell_command::ShellCommand;
use crate::model::sweep::Sweep;
use crate::model::text::printable;
use crate::model::time::{Duration, WallTime};
use crate::results::coverage::IndexMark;

/// How many submissions stay, and for how long.
const KEPT_MAX: usize = 10_000;
const KEPT_FOR: Duration = Duration::from_hours(90 * 24);

/// The shortest time between two searches for old submissions.
const PRUNED_EVERY: Duration = Duration::from_hours(1);

/// The absolute paths that `sync --include` has named, each with the versions of the ignore rules
/// that had vanished by then.
pub(crate) type Overrides = BTreeMap<ByteBuf, BTreeSet<VersionId>>;

/// How one job was submitted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Submission {
    pub(crate) directory: OsString,
    /// The arguments of `sbatch`, if that has submitted the first job.
    pub(crate) sbatch: Option<Vec<OsString>>,
    /// Whole command lines of `gpuvine`. Each overrides those before it.
    pub(crate) lines: Vec<Vec<OsString>>,
    /// The value of `--file`.
    pub(crate) job_file: Option<OsString>,
    /// The script, if it came from standard input.
    pub(crate) piped_script: Option<ByteBuf>,
    /// The URL of `--notify`, which is removed from the command line.
    pub(crate) notify: Option<String>,
    /// The variables that were copied from the environment, with the hashes of their values.
    pub(crate) variables: BTreeMap<String, [u8; 3]>,
    /// Whether the job read a pipe or a file as its standard input.
    pub(crate) has_input: bool,
    /// Whether the user's environment has packages that the job did not get without `--auto`.
    pub(crate) lacks_packages: bool,
    /// The exported variables that the code names, and that the job did not get.
    pub(crate) lacks_variables: Vec<String>,
    /// The version of gpuvine that has submitted the job. `None` before 0.5.0.
    pub(crate) version: Option<String>,
    /// The jobs of `--after`, by id, because a name may mean another job later.
    pub(crate) after: Vec<SubmitAfter>,
    /// The time of `--begin`, which may have been typed as `+2h`.
    pub(crate) begin: Option<WallTime>,
    /// What `gpuvine update` can change, as it was at first.
    pub(crate) name: String,
    pub(crate) priority: i8,
    pub(crate) time_limit_secs: Option<u64>,
    /// When it was submitted, by the clock that gives files their times.
    pub(crate) at: WallTime,
    /// `None` outside of a project, and before 0.5.0.
    pub(crate) index: Option<IndexMark>,
    pub(crate) code: code::Fingerprint,
    /// The path and the text of each file with ignore rules, for `gpuvine sync`.
    pub(crate) rule_files: Vec<(OsString, String)>,
    /// The latest stored version of the project's ignore rules when the submission began.
    pub(crate) rules_before: Option<VersionId>,
    pub(crate) overrides: Overrides,
    /// Set for a job that cannot be repeated, such as a shell. Only `sync` reads that record.
    pub(crate) is_only_for_sync: bool,
    /// The id of the job that this one repeats.
    pub(crate) repeats: Option<String>,
    /// Set if the job repeats only some elements of an array.
    pub(crate) part: Option<Part>,
    /// Set if the job has `--each`. Its reruns have the same places for their results.
    pub(crate) sweep: Option<Box<Sweep>>,
    /// See [`lock`]. It is held at least until this submission is saved.
    #[serde(skip)]
    pub(crate) lock: Option<Arc<File>>,
}

/// The array of which a job repeats some elements.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The indexes of the first array.
    pub(crate) whole: Indexes,
    /// The elements that have not succeeded, and that the job does not repeat.
    pub(crate) left: Vec<u32>,
}

impl Submission {
    /// Begins the record of a job that is submitted now. `None` if the directory was removed.
    pub(crate) fn here() -> Option<Self> {
        let directory = std::env::current_dir().ok()?.into();
        let version = Some(env!("CARGO_PKG_VERSION").into());
        Some(Self { directory, at: clock::file_time(), version, ..Self::default() })
    }

    pub(crate) fn only_for_sync() -> Self {
        Self { is_only_for_sync: true, ..Self::here().unwrap_or_default() }
    }

    /// Notes the present values of the variables that these values of `-e` copy.
    pub(crate) fn note_variables<'a>(&mut self, words: impl Iterator<Item = &'a OsString>) {
        for word in words.filter_map(|word| word.to_str()) {
            match word.split_once('=') {
                Some((name, _)) => _ = self.variables.remove(name),
                None => self.variables.extend(value_hash(word).map(|hash| (word.to_owned(), hash))),
            }
        }
    }

    /// The copied variables that have another value now or none, and those that only `new` has.
    pub(crate) fn changed_variables<'a>(&'a self, new: &'a Self) -> impl Iterator<Item = &'a str> {
        let changed = self.variables.iter().filter(|(name, old)| value_hash(name) != Some(**old));
        let added = new.variables.iter().filter(|(name, _)| !self.variables.contains_key(*name));
        changed.chain(added).map(|(name, _)| name.as_str())
    }

    /// The job file, if it was temporary or a pipe, or has been removed.
    pub(crate) fn missing_job_file(&self) -> Option<PathBuf> {
        let path = Path::new(&self.directory).join(self.job_file.as_ref()?);
        (!is_lasting_file(&path)).then_some(path)
    }

    /// Whether elements of its array have failed that the job does not repeat.
    pub(crate) fn leaves_elements(&self) -> bool {
        self.part.as_ref().is_some_and(|part| !part.left.is_empty())
    }

    /// Reads the submission of a job. A file that is damaged, or that another account may have
    /// written, counts as missing.
    pub(crate) fn read(job: &str) -> Option<Self> {
        Self::read_in(&folder(), job)
    }

    /// Reads the record of any job. It is empty if this machine has none.
    pub(crate) fn for_sync(job: &str) -> Self {
        // The two folders differ if the home directory is read-only.
        let folders = [folder(), StateFolder::History.path()];
        let record = folders.iter().find_map(|folder| Self::read_any(folder, job));
        record.unwrap_or_else(Self::only_for_sync)
    }

    /// All submissions, by the ids of their jobs. Blocks.
    pub(crate) fn all() -> BTreeMap<String, Self> {
        let folder = folder();
        let read = |job: String| Self::read_in(&folder, &job).map(|submission| (job, submission));
        ids_in(&folder).filter_map(read).collect()
    }

    /// The submissions of versions before 0.5.0. Blocks.
    pub(crate) fn all_of_old_versions() -> Vec<Self> {
        Self::all().into_values().filter(|submission| submission.version.is_none()).collect()
    }

    fn read_in(folder: &Path, job: &str) -> Option<Self> {
        Self::read_any(folder, job).filter(|record| !record.is_only_for_sync)
    }

    fn read_any(folder: &Path, job: &str) -> Option<Self> {
        let mut file = File::open(path_of(folder, job).ok()?).ok()?;
        if file.metadata().ok()?.uid() != rustix::process::geteuid().as_raw() {
            return None;
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).ok()?;
        cbor::decode(&bytes).ok()
    }

    /// Saves it for the job that the daemon has made of it. A user without a home directory can
    /// still run jobs, so a failure is at most a warning.
    pub(crate) fn save(mut self, job: &JobView, progress: &dyn Progress) {
        self.name.clone_from(&job.name);
        self.time_limit_secs = job.details.time_limit_secs.or(self.time_limit_secs);
        let written = self.write(&job.id);
        match (&written, &self.repeats) {
            _ if self.is_only_for_sync => {}
            (Err(error), Some(old)) => progress.message(&format!(
                "cannot note in {} that job {old} was repeated, so no jobs follow it: {error}",
                folder().display()
            )),
            (Err(error), None) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
                progress.message(&format!(
                    "{} is read-only, so `gpuvine rerun` has no record of this job",
                    folder().display()
                ));
            }
            _ => {}
        }
        best_effort::log("save the submission in", &folder(), written);

        // The next submission tries again.
        best_effort::log("prune", &folder(), prune(&folder(), KEPT_MAX));
        drop(self.lock);
    }

    /// Adds to the record of a job what `sync --include` has named. Blocks.
    pub(crate) fn add_overrides(job: &str, overrides: Overrides) -> io::Result<()> {
        let mut record = Self::for_sync(job);
        record.overrides.extend(overrides);

        create_private_folder(folder())?;
        let path = path_of(&folder(), job)?;
        let new = path.with_extension(format!("{:x}", rand::random::<u64>()));
        record.write_to(&new)?;
        fs::rename(new, path)
    }

    fn write(&self, job: &str) -> io::Result<()> {
        create_private_folder(folder())?;
        self.write_to(&path_of(&folder(), job)?)
    }

    fn write_to(&self, path: &Path) -> io::Result<()> {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(&cbor::encode(self))
    }
}

/// Says which elements of an array have not succeeded, if its user has `typed` the array's name,
/// and that name means a rerun of other elements.
pub(crate) fn left_elements(typed: &str, job: &JobView) -> Option<String> {
    if typed != job.name || job.array.is_none() {
        return None;
    }
    let left = Submission::read(&job.id)?.part?.left;
    let first = left.first()?;
    let more = if left.len() > 1 { format!(" and {} more", left.len() - 1) } else { String::new() };
    let rerun = ShellCommand::new("gpuvine rerun").arg(typed);
    Some(format!("{} still lacks element {first}{more}; to repeat that: {rerun}", printable(typed)))
}

/// Whether standard input is a pipe or a file.
pub(crate) fn has_input() -> bool {
    use rustix::fs::FileType;
    let kind = rustix::fs::fstat(io::stdin()).map(|found| FileType::from_raw_mode(found.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::RegularFile))
}

/// Waits until no other process repeats a job, so that two of them do not repeat the same one.
/// `None` on a read-only file system, where no rerun is recorded.
pub(crate) async fn lock() -> io::Result<Option<Arc<File>>> {
    let path = folder().join("lock");
    let open = |()| File::options().append(true).create(true).open(&path);
    match create_private_folder(folder()).and_then(open) {
        Ok(lock) => Ok(Some(Arc::new(super::locked(lock).await))),
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(None),
        Err(error) => Err(io::Error::other(format!("cannot write {}: {error}", path.display()))),
    }
}

/// Long enough to notice a change, and too short to identify a password.
fn value_hash(name: &str) -> Option<[u8; 3]> {
    hash(std::env::var_os(name)?.as_encoded_bytes()).0.first_chunk().copied()
}

/// Whether another process would find the same file at a path.
fn is_lasting_file(path: &Path) -> bool {
    path.is_file() && !["/dev/stdin", "/dev/fd", "/proc"].iter().any(|it| path.starts_with(it))
}

fn folder() -> PathBuf {
    or_temporary(StateFolder::History.path())
}

/// The id comes from another node, so it is checked before it becomes a path.
fn path_of(folder: &Path, job: &str) -> io::Result<PathBuf> {
    let id: JobId = job.parse().map_err(|_| io::Error::other("the job has no valid id"))?;
    Ok(folder.join(id.to_string()))
}

/// The ids of the jobs that have a file in a folder.
fn ids_in(folder: &Path) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.parse::<JobId>().is_ok())
}

/// Removes old submissions and all but the latest `most`, unless that was done recently.
fn prune(folder: &Path, most: usize) -> io::Result<()> {
    let age = |path: &Path| path.metadata().ok()?.modified().ok()?.elapsed().ok();
    let mark = folder.join("pruned");
    if age(&mark).is_some_and(|age| age < PRUNED_EVERY) {
        return Ok(());
    }
    fs::write(mark, "\n")?;
    let paths = ids_in(folder).map(|id| folder.join(id));
    let mut files: Vec<_> = paths.map(|path| (age(&path).unwrap_or_default(), path)).collect();
    files.sort_unstable();
    for (rank, (age, path)) in files.into_iter().enumerate() {
        if rank >= most || age > KEPT_FOR {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_submissions_stay() {
        let id = |days: u64| JobId::from_bits(days).to_string();
        for (most, expected) in [(9, vec![id(1), id(89)]), (1, vec![id(1)])] {
            let folder = tempfile::tempdir().unwrap();
            for days in [1, 89, 91] {
                let file = File::create(folder.path().join(id(days))).unwrap();
                let now = file.metadata().unwrap().modified().unwrap();
                file.set_modified(now - Duration::from_hours(days * 24)).unwrap();
            }
            prune(folder.path(), most).unwrap();
            let mut left: Vec<_> = ids_in(folder.path()).collect();
            left.sort();
            assert_eq!(left, expected);
        }
    }

    #[test]
    fn the_id_of_a_job_cannot_name_another_file() {
        assert!(path_of(&folder(), "../../.netrc").is_err());
    }
}
