//! Makes the files of a job from the list of its project, and from what was decided about it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::{Earlier, Folder, Found, Role, Scan, Search, What};
use crate::client::Error;
use crate::client::project::rules::own_rules_above;
use crate::content::checkpoint::LENT_FILE_MIN;
use crate::model::files::{ancestors, split};
use crate::results::indexes::index_of;

/// How the files of a job differ from what the rules and the options say.
#[derive(Clone, Debug, Default)]
pub(in crate::client) struct Additions {
    /// Paths of the project that are sent although a rule of git leaves them out.
    pub(in crate::client) included: BTreeSet<PathBuf>,
    /// Those of them that are inputs. Old results never take their room.
    pub(in crate::client) inputs: Vec<Vec<u8>>,
    /// Whether the files that jobs without `--out` have brought are left out.
    pub(in crate::client) excludes_unasked: bool,
    /// The paths of single files of data, each with the place that it links to.
    pub(in crate::client) links: Vec<(PathBuf, PathBuf)>,
    /// See [`Scan::generated`].
    pub(in crate::client) generated: Vec<(&'static str, String)>,
}

impl Additions {
    /// Whether a path is sent only because of these additions.
    pub(in crate::client) fn includes(&self, path: &[u8]) -> bool {
        !self.included.is_empty()
            && ancestors(path).any(|above| self.included.contains(path_of(above)))
    }
}

impl Scan {
    /// Completes the list of a project. Only the included paths are searched.
    pub(in crate::client) fn complete(
        mut self,
        root: &Path,
        places: &[&Path],
        earlier: Option<&Earlier>,
        additions: &Additions,
    ) -> Result<Self, Error> {
        let linked = additions.links.iter().map(|(link, _)| link.as_path());
        let replaced: BTreeSet<&Path> = additions
            .included
            .iter()
            .map(PathBuf::as_path)
            .chain(places.iter().copied())
            .chain(linked)
            .collect();
        self.left_out
            .retain(|entry| !entry.at.strip_prefix(root).is_ok_and(|path| replaced.contains(path)));
        if additions.excludes_unasked {
            // The index is read after the list was made, because a download may be under way.
            let unasked = self.unasked(root, |path| earlier.is_some_and(|out| out.has(path)));
            self.exclude(&unasked);
        }

        if !additions.included.is_empty() {
            let more = search_included(root, places, earlier, &additions.included)?;
            self.add_included(more, &additions.included);
        }
        if let Some(earlier) = earlier.filter(|earlier| earlier.is_inferred) {
            self.add_downloads(root, places, earlier);
            // They have the limit of results, also if git does not ignore them.
            let results = index_of(root).larger_than(LENT_FILE_MIN).into_iter();
            self.ignored.extend(results.map(|(path, _)| path.into_vec()));
        }
        self.choose(root, earlier);
        self.add_places(places);
        self.add_links(&additions.links);
        self.generated.clone_from(&additions.generated);
        Ok(self)
    }

    fn add_included(&mut self, more: Self, included: &BTreeSet<PathBuf>) {
        self.left_out.extend(more.left_out);
        self.ignored.extend(more.ignored);
        self.results_seen += more.results_seen;
        self.private_folders.add(more.private_folders);
        self.found.extend(more.found);
        self.found.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        self.found.dedup_by(|one, other| one.path == other.path);

        let parents = included.iter().filter_map(|path| path.parent());
        let missing: Vec<&Path> =
            parents.filter(|parent| !self.has(parent.as_os_str().as_bytes())).collect();
        self.add_places(&missing);
    }

    fn add_links(&mut self, links: &[(PathBuf, PathBuf)]) {
        for (link, target) in links {
            let path = link.as_os_str().as_bytes();
            let parent = split(path).0;
            if !self.has(parent) {
                self.add_places(&[path_of(parent)]);
            }

            let up = "../".repeat(ancestors(parent).count());
            let what = What::Link([up.as_bytes(), target.as_os_str().as_bytes()].concat());
            self.found.retain(|found| found.path != path);
            let position = self.found.partition_point(|found| found.path.as_slice() < path);
            self.found.insert(position, Found { path: path.to_vec(), what, modified: None });
        }
    }
}

fn search_included(
    root: &Path,
    places: &[&Path],
    earlier: Option<&Earlier>,
    included: &BTreeSet<PathBuf>,
) -> Result<Scan, Error> {
    let mut search = Search::new(root, places, earlier, Role::InferredData);
    search.is_project = true;
    search.folders.clear();

    let mut by_parent = BTreeMap::<_, BTreeSet<_>>::new();
    for path in included {
        by_parent.entry(path.parent().unwrap_or(path)).or_default().insert(root.join(path));
    }
    for (parent, paths) in by_parent {
        let mut folder = Folder::new(root.join(parent), own_rules_above(root, parent), None);
        for entry in search.entries(&mut folder)? {
            if paths.contains(&entry.path()) {
                search.add(&folder, entry)?;
            }
        }
        search.add_files()?;
    }
    search.finish()
}

fn path_of(bytes: &[u8]) -> &Path {
    std::ffi::OsStr::from_bytes(bytes).as_ref()
}
