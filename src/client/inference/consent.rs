//! What a user has agreed to add to the jobs of a project. It is stored on the user's machine, so a
//! cloned project cannot agree by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use crate::client::job::JobOptions;
use crate::client::{Error, StateFolder};
use crate::content::hash;
use crate::fs::create_private_folder;
use crate::fs::stamp::Stamp;
use crate::model::text::printable;

const VARIABLE: &str = "GPUVINE_AUTO";

/// A kind of addition that sends, installs or occupies more than the options say.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Addition {
    Packages,
    IgnoredFiles,
    OutsidePaths,
    Results,
    Gpus,
    /// Each variable has its own answer, and this kind has none.
    Variables,
}

/// Something of the user's that needs an answer of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// An absolute path, with all that is in it.
    Path(String),
    Variable(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::client) struct Consent {
    /// Whether the user wants no inference at all.
    #[serde(skip)]
    pub(in crate::client) is_off: bool,
    /// Whether the user agrees to everything, for this job only.
    #[serde(skip)]
    pub(super) is_for_all: bool,
    pub(super) accepted: BTreeSet<Addition>,
    pub(super) declined: BTreeSet<Addition>,
    /// The packages that an accepted question has named.
    pub(super) named_packages: BTreeSet<String>,
    /// The answers for single paths and variables.
    pub(super) paths: BTreeMap<String, bool>,
    pub(super) variables: BTreeMap<String, bool>,
    /// When 0.4.0 has stored its answers for whole kinds of paths, in nanoseconds since 1970.
    /// `None` once they have become answers for single paths.
    pub(super) old_answers_at: Option<i128>,
}

impl Consent {
    /// What the options, the variable and the stored answers for the project in `root` say.
    pub(in crate::client) fn find(
        options: &JobOptions,
        root: Option<&Path>,
    ) -> Result<Self, Error> {
        let value = std::env::var(VARIABLE).unwrap_or_default().to_lowercase();
        let stored = || root.and_then(read).unwrap_or_default();
        match value.trim() {
            _ if options.no_auto => Ok(Self { is_off: true, ..Self::default() }),
            _ if options.auto => Ok(Self { is_for_all: true, ..stored() }),
            "1" | "true" | "yes" => Ok(Self { is_for_all: true, ..stored() }),
            "0" | "false" | "no" => Ok(Self { is_off: true, ..Self::default() }),
            "ask" => Ok(Self::default()),
            "" => Ok(stored()),
            other => {
                Err(Error::usage(format!("{VARIABLE}={}: write 1, 0 or ask", printable(other))))
            }
        }
    }

    pub(super) fn allows(&self, addition: Addition) -> bool {
        self.answer(addition) == Some(true)
    }

    /// The answer for a kind of addition. `None` if the user has given none.
    pub(super) fn answer(&self, addition: Addition) -> Option<bool> {
        if self.is_for_all || self.accepted.contains(&addition) {
            return Some(true);
        }
        self.declined.contains(&addition).then_some(false)
    }

    /// The answer for an item. A path has the answer of the nearest folder that has one.
    pub(super) fn answer_for(&self, item: &Item) -> Option<bool> {
        match item {
            _ if self.is_for_all => Some(true),
            Item::Variable(name) => self.variables.get(name).copied(),
            Item::Path(path) => {
                let mut folders = Path::new(path).ancestors().filter_map(Path::to_str);
                folders.find_map(|folder| self.paths.get(folder).copied())
            }
        }
    }

    pub(super) fn record(&mut self, item: &Item, answer: bool) {
        match item {
            Item::Path(path) => self.paths.insert(path.clone(), answer),
            Item::Variable(name) => self.variables.insert(name.clone(), answer),
        };
    }

    pub(in crate::client) fn has_answers(&self) -> bool {
        self.is_for_all || !self.accepted.is_empty() || !self.declined.is_empty()
    }

    /// Whether ignored paths are offered that nothing names. Only the first question lists them.
    pub(super) fn takes_guesses(&self) -> bool {
        self.is_for_all || !self.has_answers()
    }

    pub(super) fn save(&self, root: &Path) -> io::Result<()> {
        let file = file_for(root)?;
        let folder = file.parent().unwrap_or(&file);
        create_private_folder(folder)?;

        let new = file.with_extension(std::process::id().to_string());
        fs::write(&new, serde_json::to_vec_pretty(self)?)?;
        fs::rename(new, file)
    }
}

/// A damaged file counts as no answer.
fn read(root: &Path) -> Option<Consent> {
    let file = file_for(root).ok()?;
    let bytes = fs::read(&file).ok()?;
    let mut consent: Consent = serde_json::from_slice(&bytes).ok()?;
    if serde_json::from_slice::<serde_json::Value>(&bytes).ok()?.get("paths").is_none() {
        consent.old_answers_at = Some(Stamp::from(&file.metadata().ok()?).changed);
    }
    Some(consent)
}

/// Another project that is cloned to the same path has a folder with another time of birth.
fn file_for(root: &Path) -> io::Result<PathBuf> {
    let folder = root.metadata()?;
    let birth = folder.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let identity =
        format!("{} {} {}", root.display(), folder.ino(), birth.unwrap_or_default().as_nanos());
    Ok(StateFolder::Answers.path().join(&hash(identity.as_bytes()).to_string()[..32]))
}
