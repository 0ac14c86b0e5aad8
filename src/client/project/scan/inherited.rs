//! The results of the jobs that a new job waits for, as far as the user's folder has them.
//!
//! While such a job runs, its results go from node to node, where no ignore rule applies. So they
//! are sent whatever the rules say, and the new job gets the same files whenever it is submitted.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::{Earlier, Found, RESULTS_MAX, Scan, What, list_project};
use crate::client::progress::size;
use crate::model::files::ancestors;
use crate::model::folder::PATTERNS_MAX;
use crate::model::order::CollectMap as _;
use crate::model::text::{printable, shorten};
use crate::model::time::WallTime;
use crate::results::indexes::Writer;

#[derive(Debug)]
pub(in crate::client) struct Inherited {
    /// Their `--out` paths. One selection takes only so many.
    groups: Vec<Earlier>,
    pub(in crate::client) jobs: EarlierJobs,
    /// The paths, for the user.
    named: String,
}

/// The jobs that the new job waits for.
#[derive(Debug)]
pub(in crate::client) struct EarlierJobs {
    /// The ids of these jobs, and of the paths that they have shared.
    pub(in crate::client) ids: BTreeSet<String>,
    /// Whether the indexes of the project list all results of these jobs. They lack the jobs of
    /// 0.3, and the shared paths of 0.4.
    pub(in crate::client) is_indexed: bool,
    /// What was changed before this time is no result of theirs. Later changes may be the user's.
    pub(in crate::client) since: WallTime,
}

/// The `--out` paths of those jobs, by who has chosen them.
#[derive(Debug, Default)]
pub(in crate::client) struct Patterns<'a> {
    pub(in crate::client) typed: BTreeSet<&'a String>,
    pub(in crate::client) inferred: BTreeSet<&'a String>,
}

/// Why the new job may lack results of those jobs.
#[derive(Debug, thiserror::Error)]
enum Lack {
    #[error("{0}")]
    Unreadable(String),
    #[error("they are more than {RESULTS_MAX}; send them with --data")]
    TooMany,
    #[error(
        "{} is more than the limit of {}; to send them, add --upload-max {}GB",
        size(*bytes),
        size(*max),
        bytes.div_ceil(1_000_000_000)
    )]
    TooLarge { bytes: u64, max: u64 },
    #[error("this machine has no list of those results; send them with --data")]
    NotIndexed,
    #[error(
        "you have edited {0} after another job had written it; a line with `!` in .gpuvineignore \
         sends such files"
    )]
    Edited(String),
}

impl Inherited {
    /// `start` is the folder of the project in which the new job starts.
    pub(in crate::client) fn new(
        Patterns { typed, inferred }: &Patterns<'_>,
        start: &Path,
        jobs: EarlierJobs,
        upload_max: Option<u64>,
    ) -> Option<Self> {
        let mut groups = Vec::new();
        for (patterns, is_inferred) in [(typed, false), (inferred, true)] {
            let patterns: Vec<String> = patterns.iter().copied().cloned().collect();
            for chunk in patterns.chunks(PATTERNS_MAX) {
                let group = Earlier::new(chunk, start, false, upload_max);
                groups.extend(group.map(|group| group.overriding(is_inferred)));
            }
        }
        let patterns = typed.union(inferred);
        let named: Vec<_> = patterns.map(|path| if path.is_empty() { "." } else { path }).collect();
        let named = shorten(printable(&named.join(", ")), 200);
        (!groups.is_empty()).then_some(Self { groups, jobs, named })
    }

    /// Adds the results to a scan, of which `own` has chosen the job's own `--out` paths. Returns a
    /// warning if some are not sent.
    pub(in crate::client) fn add_to(
        &self,
        writer_of: &dyn Fn(&[u8]) -> Writer,
        scan: &mut Scan,
        (root, data): (&Path, &[&Path]),
        own: Option<&Earlier>,
    ) -> Option<String> {
        let add = |group| self.add_group(group, writer_of, scan, (root, data), own);
        let lack = self.groups.iter().filter_map(add).last()?;
        Some(format!(
            "the job starts without the ignored files in {}, which the jobs before it write: {lack}",
            self.named
        ))
    }

    /// The scan is unchanged if the files cannot be listed, or exceed a limit.
    fn add_group(
        &self,
        group: &Earlier,
        writer_of: &dyn Fn(&[u8]) -> Writer,
        scan: &mut Scan,
        (root, data): (&Path, &[&Path]),
        own: Option<&Earlier>,
    ) -> Option<Lack> {
        let mut all = match list_project(root, data, Some(group)) {
            Ok(all) => all,
            Err(failure) => return Some(Lack::Unreadable(failure.error.message)),
        };
        all.choose(root, Some(group));
        if all.results.are_too_many {
            return Some(Lack::TooMany);
        }
        let is_wanted = |found: &Found, writer: Writer| {
            // The index has no folders. A folder by itself reveals nothing but its name.
            let is_result = match found.what {
                What::Folder => self.is_new(found) && (!group.is_inferred || is_empty(found, root)),
                _ => writer == Writer::Job,
            };
            // The user's own files stay out where the user has asked for that, and in a path that
            // nobody has named, because they may be private.
            let is_excluded = ancestors(&found.path).any(|path| all.excluded.contains(path));
            let is_own = own.is_some_and(|own| own.is_result(&found.path));
            let is_named = !group.is_inferred && group.is_result(&found.path);
            is_result || is_named && !is_excluded && !is_own
        };
        let (mut taken, mut incomplete) = (BTreeSet::new(), BTreeSet::new());
        let (mut files, mut bytes) = (Vec::new(), 0);
        let mut lack = None;
        for found in all.found.iter().filter(|found| group.has(&found.path)) {
            let is_sent = scan.found.binary_search_by(|it| it.path.cmp(&found.path)).is_ok()
                || own.is_some_and(|own| own.lending.replaces(&found.path));
            let writer = writer_of(&found.path);
            let is_wanted = is_wanted(found, writer);
            if !is_sent {
                let with_folders = ancestors(&found.path).map(<[u8]>::to_vec);
                if is_wanted {
                    taken.extend(with_folders);
                } else {
                    incomplete.extend(with_folders);
                    lack = lack.or_else(|| self.doubt_about(found, writer));
                }
            }
            if let Some(stamp) = found.stamp().filter(|_| is_wanted) {
                bytes += if is_sent { 0 } else { stamp.size };
                files
                    .extend((!is_sent || group.is_result(&found.path)).then(|| found.path.clone()));
            }
        }
        if let Some(max) = group.bytes_max.filter(|max| bytes > *max) {
            return Some(Lack::TooLarge { bytes, max });
        }
        // A folder takes the place of a link that the earlier job has written through.
        let added = all.found.into_iter().filter(|found| taken.contains(&found.path));
        let merged = std::mem::take(&mut scan.found).into_iter().chain(added);
        let merged: BTreeMap<_, _> = merged.map(|found| (found.path.clone(), found)).collect_map();
        scan.found = merged.into_values().collect();
        let is_whole =
            |path: &[u8]| taken.contains(path) && group.has(path) && !incomplete.contains(path);
        scan.left_out.retain(|it| {
            !it.at.strip_prefix(root).is_ok_and(|path| is_whole(path.as_os_str().as_bytes()))
        });
        // What no rule sends, such as a virtual environment, is named in the place of its folder.
        for left_out in all.left_out {
            let folder = left_out.at.parent().and_then(|it| it.strip_prefix(root).ok());
            if folder.is_some_and(|it| is_whole(it.as_os_str().as_bytes()))
                && scan.left_out.iter().all(|it| it.at != left_out.at)
            {
                scan.left_out.push(left_out);
            }
        }
        scan.results.inherited.extend(files);
        lack
    }

    /// Why a file that is left out may yet have something that those jobs have written.
    fn doubt_about(&self, found: &Found, writer: Writer) -> Option<Lack> {
        if found.what == What::Folder || !self.is_new(found) {
            return None;
        }
        if writer == Writer::UserAfterOtherJob {
            return Some(Lack::Edited(printable(&String::from_utf8_lossy(&found.path))));
        }
        (!self.jobs.is_indexed).then_some(Lack::NotIndexed)
    }

    /// Some file systems keep only whole seconds.
    fn is_new(&self, found: &Found) -> bool {
        let secs = match &found.what {
            What::File { stamp, .. } => Some(stamp.changed_at().0),
            What::Folder | What::Link(_) => found.modified.map(|nanos| nanos / 1_000_000_000),
        };
        secs.is_some_and(|secs| secs + 1 >= self.jobs.since.secs().cast_signed())
    }
}

fn is_empty(folder: &Found, root: &Path) -> bool {
    let entries = root.join(OsStr::from_bytes(&folder.path)).read_dir();
    entries.is_ok_and(|mut entries| entries.next().is_none())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::client::project::scan::scan;

    const FILES: [&str; 4] = ["set/a", "set/old/b", "logs/c", "other/d"];

    /// The files that a job gets which waits for one with this `--out`, and the warning. `results`
    /// is `None` if the index lacks that job.
    fn sent(
        out: &str,
        results: Option<&[&str]>,
        own: Option<&Earlier>,
        max: u64,
    ) -> (String, Option<String>) {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        for file in FILES {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), "12345").unwrap();
        }
        fs::write(root.join(".gitignore"), "set/\nother/\n.*\n").unwrap();
        fs::write(root.join(".gpuvineignore"), "old/\nlogs/\n").unwrap();
        let out = out.to_owned();
        let patterns = Patterns { typed: [&out].into(), ..Patterns::default() };
        let is_indexed = results.is_some();
        let jobs = EarlierJobs { ids: BTreeSet::new(), is_indexed, since: WallTime(0) };
        let inherited = Inherited::new(&patterns, "".as_ref(), jobs, Some(max)).unwrap();
        let writer_of = |path: &[u8]| {
            let is_result = results.into_iter().flatten().any(|result| result.as_bytes() == path);
            if is_result { Writer::Job } else { Writer::User }
        };
        let mut found = scan(root, &[], own).unwrap();
        let warning = inherited.add_to(&writer_of, &mut found, (root, &[]), own);
        let files = found.found.iter().filter(|it| it.stamp().is_some());
        (files.map(|it| str::from_utf8(&it.path).unwrap()).collect::<Vec<_>>().join(" "), warning)
    }

    #[test]
    fn results_are_sent_whatever_the_rules_say_and_other_files_only_if_git_ignores_them() {
        let fresh = Earlier::new(&["set".into()], "".as_ref(), true, None);
        for (out, are_results, own, expected) in [
            ("set", true, None, "set/a set/old/b"),
            ("set", false, None, "set/a"),
            ("set", true, fresh.as_ref(), "set/a set/old/b"),
            ("set", false, fresh.as_ref(), ""),
            ("logs", true, None, "logs/c"),
            ("logs", false, None, ""),
            ("", true, None, "logs/c other/d set/a set/old/b"),
            ("", false, None, ""),
        ] {
            let results: &[&str] = if are_results { &FILES } else { &[] };
            let sent = sent(out, Some(results), own, 100);
            assert_eq!(sent, (expected.into(), None), "{out}, {are_results}");
        }
    }

    #[test]
    fn without_the_index_a_new_ignored_file_is_not_sent_and_the_user_is_warned() {
        let warning = "the job starts without the ignored files in set, which the jobs before it \
            write: this machine has no list of those results; send them with --data";
        assert_eq!(sent("set", None, None, 100), ("set/a".into(), Some(warning.into())));
    }

    #[test]
    fn too_many_bytes_are_named_and_none_is_sent() {
        let (files, warning) = sent("set", Some(&FILES), None, 9);
        assert_eq!(files, "");
        assert!(warning.unwrap().contains("in set, which the jobs before it write: 10 B is more"));
    }
}
