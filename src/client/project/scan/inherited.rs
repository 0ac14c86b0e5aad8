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

#[derive(Debug)]
pub(in crate::client) struct Inherited {
    /// Their `--out` paths. One selection takes only so many.
    groups: Vec<Earlier>,
    /// The ids of these jobs, and of the paths that they have shared.
    pub(in crate::client) awaited: BTreeSet<String>,
    /// Whether the indexes of the project list all results of these jobs. They lack the jobs of
    /// 0.3, and the shared paths of 0.4.
    pub(in crate::client) is_indexed: bool,
    /// What was changed before this time is no result of theirs. Later changes may be the user's.
    since: WallTime,
    /// The paths, for the user.
    named: String,
}

/// The `--out` paths of those jobs, by who has chosen them.
#[derive(Debug, Default)]
pub(in crate::client) struct Patterns<'a> {
    pub(in crate::client) typed: BTreeSet<&'a String>,
    pub(in crate::client) inferred: BTreeSet<&'a String>,
}

impl Inherited {
    /// `start` is the folder of the project in which the new job starts.
    pub(in crate::client) fn new(
        Patterns { typed, inferred }: &Patterns<'_>,
        start: &Path,
        since: WallTime,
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
        let awaited = BTreeSet::new();
        (!groups.is_empty()).then_some(Self { groups, awaited, is_indexed: false, since, named })
    }

    /// Adds the results to a scan, of which `own` has chosen the job's own `--out` paths. Returns a
    /// warning if they cannot be sent. `is_delivered` says whether a path has a result.
    pub(in crate::client) fn add_to(
        &self,
        is_delivered: &dyn Fn(&[u8]) -> bool,
        scan: &mut Scan,
        (root, data): (&Path, &[&Path]),
        own: Option<&Earlier>,
    ) -> Option<String> {
        let add = |group| match self.add_group(group, is_delivered, scan, (root, data), own) {
            Ok(may_lack_result) if may_lack_result && !self.is_indexed => {
                Some("this machine has no list of those results; send them with --data".into())
            }
            added => added.err(),
        };
        let why = self.groups.iter().filter_map(add).last()?;
        Some(format!(
            "the job starts without the ignored files in {}, which the jobs before it write: {why}",
            self.named
        ))
    }

    /// Returns whether a file is left out that is new enough to be a result. After an error, the
    /// scan is unchanged.
    fn add_group(
        &self,
        group: &Earlier,
        is_delivered: &dyn Fn(&[u8]) -> bool,
        scan: &mut Scan,
        (root, data): (&Path, &[&Path]),
        own: Option<&Earlier>,
    ) -> Result<bool, String> {
        let mut all = list_project(root, data, Some(group)).map_err(|error| error.error.message)?;
        all.choose(root, Some(group));
        if all.results.are_too_many {
            return Err(format!("they are more than {RESULTS_MAX}; send them with --data"));
        }
        let is_wanted = |found: &Found| {
            // The index has no folders. A folder by itself reveals nothing but its name.
            let is_result = match found.what {
                What::Folder => self.is_new(found) && (!group.is_inferred || is_empty(found, root)),
                _ => is_delivered(&found.path),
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
        let mut may_lack_result = false;
        for found in all.found.iter().filter(|found| group.has(&found.path)) {
            let is_sent = scan.found.binary_search_by(|it| it.path.cmp(&found.path)).is_ok()
                || own.is_some_and(|own| own.lending.replaces(&found.path));
            match (is_wanted(found), is_sent) {
                (true, false) => taken.extend(ancestors(&found.path).map(<[u8]>::to_vec)),
                (false, false) => {
                    incomplete.extend(ancestors(&found.path).map(<[u8]>::to_vec));
                    may_lack_result |= found.what != What::Folder && self.is_new(found);
                }
                (_, true) => {}
            }
            if let Some(stamp) = found.stamp().filter(|_| is_wanted(found)) {
                bytes += if is_sent { 0 } else { stamp.size };
                files
                    .extend((!is_sent || group.is_result(&found.path)).then(|| found.path.clone()));
            }
        }
        if let Some(max) = group.bytes_max.filter(|max| bytes > *max) {
            let (size, max, gb) = (size(bytes), size(max), bytes.div_ceil(1_000_000_000));
            return Err(format!(
                "{size} is more than the limit of {max}; to send them, add --upload-max {gb}GB"
            ));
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
        Ok(may_lack_result)
    }

    /// Some file systems keep only whole seconds.
    fn is_new(&self, found: &Found) -> bool {
        let secs = match &found.what {
            What::File { stamp, .. } => Some(stamp.changed_at().0),
            What::Folder | What::Link(_) => found.modified.map(|nanos| nanos / 1_000_000_000),
        };
        secs.is_some_and(|secs| secs + 1 >= self.since.secs().cast_signed())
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
        let mut inherited = Inherited::new(&patterns, "".as_ref(), WallTime(0), Some(max)).unwrap();
        inherited.is_indexed = results.is_some();
        let is_delivered =
            |path: &[u8]| results.into_iter().flatten().any(|it| it.as_bytes() == path);
        let mut found = scan(root, &[], own).unwrap();
        let warning = inherited.add_to(&is_delivered, &mut found, (root, &[]), own);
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
