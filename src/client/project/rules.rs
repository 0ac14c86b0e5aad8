//! Decides which files of a project are left out: those that git ignores, and those that
//! `.gpuvineignore` names. With `!`, that file brings others back. The backup of an ignored file is
//! left out, too.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ignore::gitignore::{Gitignore, gitconfig_excludes_path};

use super::copies::originals_of;
use super::sweeps::is_of_sweep;
use crate::client::project::git::{GitError, GitFolders, git, ignore_file};
use crate::fs::stamp::UNFINISHED;
use crate::model::outside::OUTSIDE;

/// The names of the files with rules.
pub(super) const OWN: &str = ignore_file::OWN;
pub(super) const GIT: &str = ".gitignore";

/// Picks the rules of one of these files.
type RulesOfKind = fn(&Rules) -> Option<&Gitignore>;
const OWN_RULES: RulesOfKind = |rules| rules.own.as_ref();
const GIT_RULES: RulesOfKind = |rules| rules.git.as_ref();

/// The rules that apply in one folder.
#[derive(Debug)]
pub(super) struct Rules {
    own: Option<Gitignore>,
    git: Option<Gitignore>,
    /// Git ignores the whole folder, so that its files are sent only if they are tracked.
    only_tracked: bool,
    /// False for data.
    follows_git: bool,
    tracked: Rc<Tracked>,
    above: Option<Rc<Self>>,
}

/// What happens to a file or folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Send,
    /// A rule of git matches it, but git tracks this file, or files in this folder.
    SendTracked,
    /// Leave it out, for this reason.
    LeaveOut(&'static str),
}

/// The files that git tracks. Git does not ignore them, whatever the rules say.
#[derive(Debug)]
pub(crate) struct Tracked {
    root: PathBuf,
    /// Relative to `root`. Git is asked only if a rule leaves something out.
    paths: OnceCell<BTreeSet<Vec<u8>>>,
}

impl Rules {
    /// The rules of git that are in no folder of the project.
    pub(super) fn of_git(root: &Path) -> Rc<Self> {
        let tracked = Rc::new(Tracked::of(root));
        let rules = |git, above| {
            let tracked = Rc::clone(&tracked);
            Rc::new(Self { own: None, git, only_tracked: false, follows_git: true, tracked, above })
        };
        let outer = outer_rule_files(root).rev().map(|file| ignore_file::of_git(root, &file));
        outer.fold(rules(None, None), |above, git| rules(git, Some(above)))
    }

    /// The rules for data in this folder. Those of git do not matter.
    pub(super) fn of_data(root: &Path) -> Rc<Self> {
        let tracked = Rc::new(Tracked::of(root));
        Rc::new(Self {
            own: None,
            git: None,
            only_tracked: false,
            follows_git: false,
            tracked,
            above: None,
        })
    }

    /// Adds the rules in a folder.
    pub(super) fn in_folder(
        above: &Rc<Self>,
        folder: &Path,
        has_own: bool,
        has_git: bool,
    ) -> Rc<Self> {
        if !has_own && !has_git {
            return Rc::clone(above);
        }
        let own = has_own.then(|| ignore_file::own(folder)).flatten();
        let git = has_git.then(|| ignore_file::of_git(folder, &folder.join(GIT))).flatten();
        above.below(own, git, above.only_tracked)
    }

    /// The rules in a folder of which only tracked files are sent.
    pub(super) fn only_tracked(self: &Rc<Self>) -> Rc<Self> {
        self.below(None, None, true)
    }

    fn below(
        self: &Rc<Self>,
        own: Option<Gitignore>,
        git: Option<Gitignore>,
        only_tracked: bool,
    ) -> Rc<Self> {
        let (tracked, above) = (Rc::clone(&self.tracked), Some(Rc::clone(self)));
        Rc::new(Self { own, git, only_tracked, follows_git: self.follows_git, tracked, above })
    }

    /// Whether one kind of rules ignores a path. `None` if no rule names the path.
    fn ignores(&self, kind: RulesOfKind, path: &Path, is_folder: bool) -> Option<bool> {
        let all = std::iter::successors(Some(self), |rules| rules.above.as_deref());
        let mut matches = all.filter_map(kind).map(|rules| rules.matched(path, is_folder));
        matches.find(|found| !found.is_none()).map(|found| found.is_ignore())
    }

    /// Whether a file or folder is sent.
    pub(super) fn decide(&self, path: &Path, is_folder: bool) -> Decision {
        let decision = self.decide_by_name(path, is_folder);
        if is_folder || decision != Decision::Send {
            return decision;
        }

        for original in originals_of(path) {
            if let Decision::LeaveOut(why @ (GIT | OWN)) = self.decide_by_name(&original, false)
                && self.ignores(OWN_RULES, path, false).is_none()
                && (why == OWN || self.ignores(GIT_RULES, path, false).is_none())
                && !self.tracked.has(path)
            {
                return Decision::LeaveOut(why);
            }
        }
        decision
    }

    fn decide_by_name(&self, path: &Path, is_folder: bool) -> Decision {
        match self.ignores(OWN_RULES, path, is_folder) {
            Some(true) => return Decision::LeaveOut(OWN),
            Some(false) => return Decision::Send,
            None => {}
        }
        match path.file_name().and_then(|name| name.to_str()) {
            Some(".git" | "__pycache__") => return Decision::LeaveOut(""),
            Some(OUTSIDE) => return Decision::LeaveOut(GIT),
            Some(name) if name.as_bytes().starts_with(UNFINISHED) => return Decision::LeaveOut(""),
            _ if is_folder && is_environment(path) => {
                return Decision::LeaveOut("virtual environment");
            }
            _ if is_folder && self.follows_git && is_of_sweep(path) && !self.tracked.has(path) => {
                return Decision::LeaveOut(GIT);
            }
            _ if is_folder && is_state(path) => {
                return Decision::LeaveOut("state directory of gpuvine");
            }
            _ => {}
        }
        if !self.only_tracked && self.ignores(GIT_RULES, path, is_folder) != Some(true) {
            Decision::Send
        } else if self.tracked.has(path) {
            Decision::SendTracked
        } else {
            Decision::LeaveOut(GIT)
        }
    }
}

impl Tracked {
    pub(crate) fn of(root: &Path) -> Self {
        Self { root: root.to_owned(), paths: OnceCell::new() }
    }

    /// Whether git tracks this file, or files in this folder.
    pub(crate) fn has(&self, path: &Path) -> bool {
        let Ok(path) = path.strip_prefix(&self.root) else { return false };
        let paths = self.paths.get_or_init(|| self.ask_git().unwrap_or_default());
        let (path, folder) = (path.as_os_str().as_bytes(), [path.as_os_str().as_bytes(), b"/"]);
        let folder = folder.concat();
        let first = paths.range(folder.clone()..).next();
        paths.contains(path) || first.is_some_and(|first| first.starts_with(&folder))
    }

    /// `None` if there is no git repository, or if git cannot read it.
    fn ask_git(&self) -> Option<BTreeSet<Vec<u8>>> {
        let list = ["ls-files", "-z", "--cached", "--recurse-submodules"];
        let error = match git(&self.root).args(list).output() {
            Ok(listed) if listed.status.success() => {
                let paths = listed.stdout.split(|byte| *byte == 0).filter(|path| !path.is_empty());
                return Some(paths.map(<[u8]>::to_vec).collect());
            }
            Ok(listed) => GitError::failed(listed.status, &listed.stderr),
            Err(_) if GitFolders::of(&self.root).is_none() => return None,
            Err(error) => GitError::Start(error),
        };
        error.warn("tracked files that match .gitignore are not sent");
        None
    }
}

/// The rules of the files `.gpuvineignore` above a path of the project.
pub(super) fn own_rules_above(root: &Path, path: &Path) -> Rc<Rules> {
    let above: Vec<&Path> = path.ancestors().skip(1).collect();
    let mut rules = Rules::of_data(root);
    for folder in above.into_iter().rev().map(|folder| root.join(folder)) {
        rules = Rules::in_folder(&rules, &folder, folder.join(OWN).exists(), false);
    }
    rules
}

/// Whether a line with `!` in a `.gpuvineignore` names this path of the project.
pub(super) fn is_brought_back(root: &Path, path: &Path, is_folder: bool) -> bool {
    own_rules_above(root, path).ignores(OWN_RULES, &root.join(path), is_folder) == Some(false)
}

/// Git's files with rules that are in no folder of a project, in the order in which they apply.
pub(super) fn outer_rule_files(root: &Path) -> impl DoubleEndedIterator<Item = PathBuf> {
    let exclude = GitFolders::of(root).map(|folders| folders.exclude());
    exclude.into_iter().chain(gitconfig_excludes_path())
}

/// Whether a folder is a Python environment: it works only on the machine where it was created.
fn is_environment(folder: &Path) -> bool {
    folder.join("pyvenv.cfg").exists() || folder.join("conda-meta").exists()
}

/// Whether a folder has the secret keys of a node.
fn is_state(folder: &Path) -> bool {
    folder.join("identity.key").exists() && folder.join("mesh").exists()
}
