//! Sends the project of a new job to the daemon, and tells the user what was sent.

mod data;
mod offer;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use data_encoding::BASE64;

use self::offer::Way;
use super::direct::Startup;
use super::hashes::UNASKED_READ_MAX;
use super::once_ignored::OnceIgnored;
use super::outgoing::Secrecy;
use super::rule_log::{RuleFiles, RuleLog};
use super::seen_rules::read_rules;
use super::{Chosen, LINK_TO, LeftOut, Project, Scan, Sources, is_summary, list_project, unread};
use crate::api::client::Client;
use crate::api::{ApiError, Code, SubmitFiles, messages};
use crate::client::Error;
use crate::client::progress::Notice;
use crate::client::progress::{Progress, Question, size, telling};
use crate::client::start_files::StartFiles;
use crate::content::checkpoint::LARGE_FILE;
use crate::content::{Open, PrivateFolders, Serve, hash};
use crate::fs::lane::Lane;
use crate::fs::logs::is_log;
use crate::model::files::{Entry, FileHash, Manifest, is_in_or_at};
use crate::model::order::Order as _;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;
use crate::results::indexes::{index_of, writers_in};
use crate::results::lending::Lending;
use crate::spawn;

/// How often a transfer starts again because a file has changed or the connection was lost.
pub(in crate::client) const TRIES: usize = 5;

/// How many of the largest paths are named before much is sent.
const LARGEST: usize = 5;

/// How many of the paths that are left out are named.
const NAMED: usize = 3;

/// How the files get to the daemon.
#[derive(Clone, Copy)]
pub(in crate::client) struct Upload<'a> {
    pub(in crate::client) client: &'a Client,
    pub(in crate::client) progress: &'a dyn Progress,
    pub(in crate::client) quiet: bool,
    /// Asks before more bytes are sent.
    pub(in crate::client) max: u64,
    /// The command. Files that it names should be sent.
    pub(in crate::client) command: &'a [OsString],
    pub(in crate::client) start: &'a StartFiles,
    pub(in crate::client) lending: &'a Lending,
    /// The earlier results that a scan has found.
    pub(in crate::client) results: Option<&'a Chosen>,
    /// Whether the daemon may do without a copy of large files until the job has ended.
    pub(in crate::client) may_lend: bool,
    /// Set if the files may go directly to a node that starts the job at once.
    pub(in crate::client) startup: Option<&'a Startup>,
}

/// What a job has of its project.
#[derive(Default)]
pub(crate) struct Sent {
    /// `None` if there are no files.
    pub(in crate::client) files: Option<SubmitFiles>,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) results: Chosen,
    /// The ignore rules that the project has had.
    pub(in crate::client) rule_files: RuleFiles,
}

impl Sent {
    /// The small files that were edited since an earlier submission, without results and logs.
    pub(crate) fn edited_since<'a>(&'a self, first: &'a Self) -> impl Iterator<Item = &'a [u8]> {
        let edited = first.manifest.changed_since(&self.manifest).filter(|(_, old)| {
            let new = self.manifest.find(&old.path).and_then(|new| new.kind.content());
            old.kind.content().is_some_and(|old| old.1 < LARGE_FILE && Some(old) != new)
        });
        let paths = edited.map(|(_, entry)| entry.path.as_slice());
        paths.filter(|path| {
            !is_summary(path) && !is_log(path) && !first.results.files.contains(*path)
        })
    }
}

/// How a transfer has ended.
pub(in crate::client) enum End {
    /// Nodes can get all files.
    Done(Way),
    /// These entries have more bytes than allowed.
    TooMuch(Vec<u32>),
    /// The project has changed, or the connection was lost.
    Again(ApiError),
}

impl Upload<'_> {
    /// Sends what the daemon lacks, and returns what the job has.
    async fn send(mut self, project: &Project, mut listed: Option<Scan>) -> Result<Sent, Error> {
        let mut why = not_sent("");
        let places = self.start.places();
        let earlier = self.start.earlier().map(|earlier| earlier.with_lending(self.lending));
        let earlier = earlier.as_ref();
        let mut has_agreed = !self.progress.can_ask();
        for _ in 0..TRIES {
            let listed = match listed.take() {
                Some(listed) => listed,
                // Only an option sends whatever is in a path. `complete` adds the inferred ones.
                None if self.start.infers_results() => list_project(&project.root, &places, None)?,
                None => list_project(&project.root, &places, earlier)?,
            };
            let rule_files = read_rules(&project.root, &listed.rule_files);
            RuleLog::of(&project.root).add(&rule_files);
            // `complete` forgets the ignored paths that the job gets, and finds others in them.
            let mut once_ignored = listed.left_out.clone();
            let additions = self.start.additions();
            let complete = || listed.complete(&project.root, &places, earlier, additions);
            let mut found = match additions.included.is_empty() {
                true => complete()?,
                false => self.searching(complete)?,
            };
            let warning = self.start.inherited().and_then(|inherited| {
                let writer_of = writers_in(&project.root, &inherited.jobs.ids);
                inherited.add_to(&writer_of, &mut found, (&project.root, &places), earlier)
            });
            let unlisted =
                earlier.and_then(|earlier| found.unlisted_results(&project.root, &places, earlier));
            let left_out = found.left_out.clone();
            once_ignored.extend_from_slice(&left_out);
            OnceIgnored::default().update(&project.root, &once_ignored);
            let results = found.results.clone();
            let mut upload = Upload { results: Some(&results), ..self };
            project.check_start(&left_out)?;

            if !std::mem::replace(&mut has_agreed, true) {
                self.confirm_checkpoint(&results)?;
            }

            // It would take minutes to read all of them first.
            let unread_max =
                if self.progress.can_ask() { self.max } else { self.max.max(UNASKED_READ_MAX) };
            let mut unread = unread(&project.root, &found, unread_max);
            unread.retain(|(path, _)| upload.counts(path));
            if unread.iter().map(|(_, bytes)| bytes).sum::<u64>() > unread_max {
                self.confirm(&unread)?;
                self.max = u64::MAX;
                upload.max = u64::MAX;
            }

            let (hash, manifest, end) = upload.send_files(&project.root, found).await?;
            match end {
                End::Done(way) => {
                    upload.tell(project, &manifest, &way, &left_out);
                    warning.iter().chain(&unlisted).for_each(|line| self.progress.message(line));
                    let folder = BASE64.encode(project.folder.as_os_str().as_bytes());
                    let files = Some(SubmitFiles { manifest: hash.to_string(), folder });
                    return Ok(Sent { files, manifest, results, rule_files });
                }
                End::TooMuch(wanted) => {
                    self.confirm(&upload.counted(&manifest, &wanted))?;
                    self.max = u64::MAX;
                }
                End::Again(error) => why = error,
            }
        }
        Err(why.into())
    }

    /// Whether a file counts as one of the project. Earlier results and what git needs have limits
    /// of their own.
    fn counts(&self, path: &[u8]) -> bool {
        let is_result = |it: &Chosen| it.files.contains(path) || it.inherited.contains(path);
        !is_summary(path)
            && !self.results.is_some_and(is_result)
            && !self.start.additions().includes(path)
    }

    /// The paths and sizes of those of these entries that count towards the limit.
    fn counted<'a>(&self, manifest: &'a Manifest, entries: &[u32]) -> Vec<(&'a [u8], u64)> {
        let file = |index: &u32| {
            let entry = manifest.entries.get(*index as usize)?;
            Some((entry.path.as_slice(), entry.kind.content()?.1))
        };
        entries.iter().filter_map(file).filter(|(path, _)| self.counts(path)).collect()
    }

    /// Sends what the daemon lacks of the files in a folder, once.
    pub(in crate::client) async fn send_files(
        &self,
        root: &Path,
        found: Scan,
    ) -> Result<(FileHash, Arc<Manifest>, End), Error> {
        let (folder, private) = (root.to_owned(), found.private_folders.clone());
        let (sources, manifest) = self.reading(root, move || Sources::read(folder, found)).await?;
        let open: Open = Arc::new(move |entry| sources.open(&entry.path));
        self.send_contents(root, manifest, &private, open).await
    }

    /// Does work that may read many files to find keys.
    fn searching<T>(&self, search: impl FnOnce() -> T) -> T {
        telling(self.progress, self.quiet, "listing and checking the files to send", search)
    }

    /// Does work that reads the files in a folder.
    async fn reading<T: Send + 'static>(
        &self,
        root: &Path,
        read: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let what = || format!("reading the files in {}", printable(&root.to_string_lossy()));
        let read = spawn::blocking(read);
        let read = Notice::new(self.progress, self.quiet).during(what, read).await;
        read.map_err(std::io::Error::other)?
    }

    /// Sends what the daemon lacks of the contents of a manifest, once.
    async fn send_contents(
        &self,
        root: &Path,
        manifest: Manifest,
        private: &PrivateFolders,
        open: Open,
    ) -> Result<(FileHash, Arc<Manifest>, End), Error> {
        manifest.check().map_err(|error| Error::usage(error.to_string()))?;
        let bytes: Arc<[u8]> = private.encode(&manifest).into();
        let hash = hash(&bytes);
        let serve = Serve { bytes, manifest: Arc::new(manifest), open, disk: Lane::new(1) };
        let manifest = Arc::clone(&serve.manifest);
        Ok((hash, manifest, self.offer(root, serve, hash).await?))
    }

    /// Asks whether to send these files, which have so many bytes.
    fn confirm(&self, files: &[(&[u8], u64)]) -> Result<(), Error> {
        let all = size(files.iter().map(|(_, bytes)| bytes).sum());
        let largest = largest(files);
        let question = format!("send {all} with this job, mainly {largest}?");
        if self.progress.ask(&Question::required(question)) == Some(true) {
            return Ok(());
        }
        let told = Error::usage(format!(
            "not sent: {all} is more than the limit of {}: {largest}",
            size(self.max)
        ));
        let told = told
            .hint("if the job resumes from these files, name them with --out")
            .hint("leave out what the command does not need: add it to .gpuvineignore");
        Err(told.hint(
            "or send it with --upload-max on the command line, for example --upload-max 10GB",
        ))
    }

    /// Asks before the upload of a checkpoint that is larger than the limit.
    fn confirm_checkpoint(&self, results: &Chosen) -> Result<(), Error> {
        let limit = self.start.earlier().and_then(|earlier| earlier.bytes_max);
        if !results.are_sent || limit.is_none_or(|limit| results.bytes <= limit) {
            return Ok(());
        }
        let message = format!("the latest checkpoint has {}", size(results.bytes));
        let tops: BTreeSet<_> = results.files.iter().map(|path| top_name(path)).collect();
        let question = format!(
            "send the latest checkpoint in {} ({}), so that the job can resume?",
            messages::list(tops),
            size(results.bytes)
        );
        if self.progress.ask(&Question::caution(&question)) != Some(false) {
            return Ok(());
        }
        Err(Error::usage(format!("not sent: {message}")).hint("to start without it, add --fresh"))
    }

    /// Tells the user that the command names a file that was not sent.
    fn warn(&self, root: &Path, manifest: &Manifest, left_out: &[LeftOut]) {
        for word in self.command {
            let Ok(path) = std::path::absolute(word) else { continue };
            let Some(path) = path.strip_prefix(root).ok().filter(|_| path.exists()) else {
                continue;
            };
            let named = path.as_os_str().as_bytes();
            // An ignored folder stays left out if only some of its files are results.
            let is_inherited = |results: &Chosen| results.inherited.contains(named);
            if self.start.supplies(path) || self.results.is_some_and(is_inherited) {
                continue;
            }
            let cause = left_out.iter().find(|it| path.starts_with(&it.path));
            if let Some(LeftOut { path, why, .. }) = cause.filter(|it| !it.why.is_empty()) {
                let mut files = manifest.entries.iter().filter(|it| it.kind.content().is_some());
                let is_partly_sent = files.any(|file| is_in_or_at(&file.path, named));
                let option = ShellCommand::new("--data").arg(path);
                let (word, path) = (printable(&word.to_string_lossy()), printable(path));
                // A link that leads out of the project.
                let advice = if why.starts_with(LINK_TO) {
                    format!("`{option}` sends it")
                } else {
                    format!("`!{path}` in .gpuvineignore sends it")
                };
                let why = printable(why);
                let fate = if is_partly_sent { "was sent only in part" } else { "was not sent" };
                self.progress.message(&format!("{word} {fate} ({why}); {advice}"));
            }
        }
    }

    /// Tells the user that `--out .` does not send the earlier results behind a link.
    fn warn_of_links(&self, root: &Path, left_out: &[LeftOut]) {
        let sends_all_results = self.start.earlier().is_some_and(|earlier| {
            earlier.includes_code && !earlier.is_inferred && earlier.bytes_max.is_some()
        });
        if !sends_all_results {
            return;
        }
        let links = left_out.iter().filter(|entry| entry.why.starts_with(LINK_TO));
        let folders = links.filter(|link| {
            link.at.is_dir() && !self.start.supplies(link.at.strip_prefix(root).unwrap_or(&link.at))
        });
        let names = messages::list(folders.map(|link| printable(&link.path)));
        if !names.is_empty() {
            self.progress.message(&format!(
                "the job starts without the files behind the link {names}; to send them, name the \
                 link with --out or --data"
            ));
        }
    }

    /// Tells the user how many files and bytes were sent, and what not.
    fn tell(&self, project: &Project, manifest: &Manifest, way: &Way, left_out: &[LeftOut]) {
        let receipt = receipt(manifest, way, left_out, |path| self.counts(path).into());
        if let Some(mut receipt) = receipt {
            if self.start.infers_results() {
                // With a new index, the same ignored paths may have results that the job lacks.
                receipt.fact = format!("{} {}", receipt.fact, index_of(&project.root).since().0);
            }
            receipt.tell("", self);
        }
        self.warn(&project.root, manifest, left_out);
        self.warn_of_links(&project.root, left_out);
    }
}

/// The line about a transfer.
pub(in crate::client) struct Receipt {
    text: String,
    /// The number of files and the paths that were left out. It has no sizes, because logs grow.
    fact: String,
    /// Whether the daemon had all files already.
    is_unchanged: bool,
    /// The files that were left out because they may have keys.
    keys: Vec<String>,
}

impl Receipt {
    /// Prints the line after `prefix`, unless nothing has changed since the last submission.
    fn tell(&self, prefix: &str, Upload { progress, quiet, .. }: &Upload<'_>) {
        if !quiet && (progress.note(&format!("{prefix}{}", self.fact)) || !self.is_unchanged) {
            progress.message(&format!("{prefix}{}", self.text));
        }
        // A wrong guess would thin out a data set, so the user is told each time.
        if !self.keys.is_empty() {
            progress.message(&format!(
                "{prefix}not sent: {} ({}); to send such a file, name it or its directory with --data",
                printable(&messages::list(&self.keys)),
                Secrecy::Credentials.reason()
            ));
        }
    }
}

/// What was sent, and what was left out. `None` if there was nothing. `files_in` says how many of
/// the user's files an entry stands for.
pub(in crate::client) fn receipt(
    manifest: &Manifest,
    way: &Way,
    left_out: &[LeftOut],
    files_in: impl Fn(&[u8]) -> usize,
) -> Option<Receipt> {
    let counted = |entry: &Entry| {
        let (_, size) = entry.kind.content()?;
        Some((files_in(&entry.path), size)).filter(|(files, _)| *files > 0)
    };
    let all: usize = manifest.entries.iter().filter_map(counted).map(|it| it.0).sum();
    let is_lent = matches!(way, Way::Lent);
    let (verb, sent) = match way {
        Way::Copied(new) => ("sent", &new[..]),
        Way::Direct(new) => ("sending", &new[..]),
        Way::Lent => ("sending", &[][..]),
    };
    let sent = sent.iter().filter_map(|index| counted(manifest.entries.get(*index as usize)?));
    let (sent, bytes) = sent.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    let files = if sent == 1 { "file" } else { "files" };
    let told = match (sent, all - sent) {
        _ if is_lent => {
            let (files, bytes) = (if all == 1 { "file" } else { "files" }, size(manifest.bytes()));
            format!("{all} {files}, {bytes}, which must stay unchanged until the job has ended")
        }
        (0, 0) => "no files to send".to_owned(),
        (0, 1) => "nothing to send: 1 file is unchanged".to_owned(),
        (0, unchanged) => format!("nothing to send: {unchanged} files are unchanged"),
        (_, 0) => format!("{verb} {sent} {files}, {}", size(bytes)),
        (_, unchanged) => format!("{verb} {sent} {files}, {} ({unchanged} unchanged)", size(bytes)),
    };
    let (mut left, is_all) = LeftOut::measure(left_out);
    let keys = left.extract_if(.., |(_, entry)| entry.why == Secrecy::Credentials.reason());
    let keys: Vec<String> = keys.map(|(_, entry)| entry.path.clone()).collect();
    let paths: BTreeSet<_> = left.iter().map(|(_, it)| &it.path).collect();
    let fact = format!("{all} {paths:?}");
    let is_unchanged = sent == 0 && !is_lent;
    let name =
        |(_, it): &(u64, &LeftOut)| format!("{} ({})", printable(&it.path), printable(&it.why));
    let (largest, rest) = left.split_at(NAMED.min(left.len()));
    let mut settings: Vec<_> = rest.iter().filter(|(_, it)| is_setting(&it.path)).collect();
    settings.order_by_key(|(_, it)| !it.path.contains(".env"));
    let mut names: Vec<String> = largest.iter().map(name).collect();
    names.extend(settings.into_iter().take(NAMED).map(name));
    if left.len() > names.len() {
        names.push(format!("{} more", left.len() - names.len()));
    }
    if names.is_empty() {
        let is_worth_telling = all > 0 || !keys.is_empty();
        return is_worth_telling.then_some(Receipt { text: told, fact, is_unchanged, keys });
    }
    let bytes = match left.iter().map(|(bytes, _)| bytes).sum::<u64>() {
        // Links, for example.
        0 => String::new(),
        bytes if is_all => format!("{}: ", size(bytes)),
        bytes => format!("at least {}: ", size(bytes)),
    };
    let text = format!("{told}, left out {bytes}{}", names.join(", "));
    Some(Receipt { text, fact, is_unchanged, keys })
}

/// Whether a file that is left out may have settings or keys that the command reads. Such files are
/// small, so they would never be among the largest.
fn is_setting(path: &str) -> bool {
    const ENDINGS: [&str; 8] = [".cfg", ".conf", ".ini", ".json", ".py", ".toml", ".yaml", ".yml"];
    let name = path.rsplit('/').next().unwrap_or_default();
    name.contains(".env") || name.ends_with("rc") || ENDINGS.iter().any(|it| name.ends_with(it))
}

pub(in crate::client) fn not_sent(why: &str) -> ApiError {
    Code::NotSent.error(format!("cannot send the files: {why}"))
}

/// A file was not as it was a moment ago.
fn changed(why: &str) -> ApiError {
    not_sent(why).hint("if it changes all the time, leave it out: add it to .gpuvineignore")
}

/// The entry at the top of the project that has a path. A folder ends with a slash.
fn top_name(path: &[u8]) -> String {
    let top = path.split_inclusive(|byte| *byte == b'/').next().unwrap_or_default();
    printable(&String::from_utf8_lossy(top))
}

/// The largest of these files. Those in the same folder of the project count together.
fn largest(files: &[(&[u8], u64)]) -> String {
    let mut sizes: BTreeMap<String, u64> = BTreeMap::new();
    for (path, bytes) in files {
        *sizes.entry(top_name(path)).or_default() += bytes;
    }
    let mut sizes: Vec<_> = sizes.into_iter().collect();
    sizes.order_by_key(|(_, bytes)| Reverse(*bytes));
    let named =
        sizes.iter().take(LARGEST).map(|(path, bytes)| format!("{path} ({})", size(*bytes)));
    named.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::client::project::hashed;
    use crate::client::project::scan::scan;

    #[test]
    fn what_was_left_out_is_always_named() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let receipt = |sent: &[u32]| {
            let found = scan(root, &[], None).unwrap();
            let left_out = found.left_out.clone();
            receipt(&hashed(root, found).unwrap(), &Way::Copied(sent.into()), &left_out, |_| 1)
                .map(|it| it.text)
        };
        assert_eq!(receipt(&[]), None);
        std::os::unix::fs::symlink("/mnt/x", root.join("x")).unwrap();
        let told = receipt(&[]).unwrap();
        assert_eq!(told, "no files to send, left out x (link to /mnt/x)");
        fs::write(root.join(".gitignore"), "a.log\n").unwrap();
        fs::write(root.join("a.log"), "12345").unwrap();
        let left = "left out 5 B: a.log (.gitignore), x (link to /mnt/x)";
        let told = receipt(&[]).unwrap();
        assert_eq!(told, format!("nothing to send: 1 file is unchanged, {left}"));
        assert_eq!(receipt(&[0]).unwrap(), format!("sent 1 file, 6 B, {left}"));
        fs::write(root.join(".gitignore"), ".env\n?/\n").unwrap();
        fs::write(root.join(".env"), "A=1").unwrap();
        for folder in ["a", "b", "c", "d"] {
            fs::create_dir(root.join(folder)).unwrap();
            fs::write(root.join(folder).join("x"), "12345").unwrap();
        }
        let told = receipt(&[]).unwrap();
        assert!(told.ends_with("c/ (.gitignore), .env (.gitignore), 2 more"), "{told}");
    }

    #[test]
    fn a_file_that_changes_all_the_time_can_be_left_out() {
        let error = changed("`w.bin` has changed meanwhile");
        assert!(error.hints[0].contains(".gpuvineignore"), "{error:?}");
    }
}
