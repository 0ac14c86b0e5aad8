//! What a job has written may go to the next job, whatever its name and whatever git says about it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::rc::Rc;

use super::{Earlier, Found, Scan, What};
use crate::client::project::rules::{Decision, OWN, Rules, own_rules_above};
use crate::client::project::sweeps::is_of_sweep;
use crate::fs::lexical::path_in;
use crate::fs::stamp::Stamp;
use crate::model::files::{ancestors, split};
use crate::model::outside::below_outside;
use crate::results::indexes::index_of;

impl Scan {
    /// Adds the unedited downloads that only the rules of git, or a guess, have left out.
    pub(super) fn add_downloads(&mut self, root: &Path, data: &[&Path], earlier: &Earlier) {
        let mut added = Vec::new();
        let mut folders = BTreeSet::new();
        let mut rules = BTreeMap::new();
        for (path, common) in index_of(root).files_in(b"") {
            let relative = Path::new(OsStr::from_bytes(&path));
            let is_second_version = split(&path).1.windows(5).any(|part| part == b".job-");
            let is_elsewhere = data.iter().any(|place| relative.starts_with(place))
                || below_outside(&path).is_some();
            if self.has(&path) || is_second_version || is_elsewhere || !earlier.has(&path) {
                continue;
            }

            let at = root.join(relative);
            if !earlier.is_result(&path) && at.ancestors().any(is_of_sweep) {
                continue;
            }
            let Ok(found) = at.symlink_metadata() else { continue };
            if common.is_at(&at, Stamp::from(&found)) && self.may_add(root, &path, &mut rules) {
                let what = match at.read_link() {
                    Ok(target) => What::Link(target.as_os_str().as_bytes().to_vec()),
                    Err(_) => Found::new(Vec::new(), &found).what,
                };
                added.push(Found { what, ..Found::new(path.to_vec(), &found) });
                folders.extend(ancestors(&path).skip(1).map(<[u8]>::to_vec));
            }
        }

        folders.retain(|folder| !self.has(folder));
        for folder in &folders {
            let found = root.join(OsStr::from_bytes(folder)).metadata();
            added.extend(found.map(|found| Found::new(folder.clone(), &found)));
        }
        self.ignored.extend(added.iter().map(|found| found.path.clone()));
        self.found.extend(added);
        self.found.sort_unstable_by(|one, other| one.path.cmp(&other.path));

        let mut left_out = std::mem::take(&mut self.left_out);
        left_out.retain(|entry| {
            let path = path_in(root, &entry.at);
            if entry.path.ends_with('/') {
                return !self.has_all_in(root, &entry.at);
            }
            // The other files behind such a link are still left out.
            folders.contains(path) || !self.ignored.contains(path)
        });
        self.left_out = left_out;
    }

    /// Whether a folder is sent with all that is in it.
    fn has_all_in(&self, root: &Path, folder: &Path) -> bool {
        let mut entries = ignore::WalkBuilder::new(folder).standard_filters(false).build();
        entries.all(|entry| entry.is_ok_and(|entry| self.has(path_in(root, entry.path()))))
    }

    /// False if `.gpuvineignore` leaves a path out, or if the job has a link in the place of one
    /// of its folders. `rules` remembers the rules in each folder.
    fn may_add(&self, root: &Path, path: &[u8], rules: &mut BTreeMap<Vec<u8>, Rc<Rules>>) -> bool {
        ancestors(path).all(|above| match self.find(above) {
            Some(found) => found.what == What::Folder,
            None => {
                let relative = Path::new(OsStr::from_bytes(above));
                let rules = rules.entry(split(above).0.to_vec());
                let rules = rules.or_insert_with(|| own_rules_above(root, relative));
                rules.decide(&root.join(relative), above != path) != Decision::LeaveOut(OWN)
            }
        })
    }
}
