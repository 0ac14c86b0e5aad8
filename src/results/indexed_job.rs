//! What the index of a project knows about one job.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::account::Account;
use super::scope::Scope;
use crate::model::results::Results;
use crate::model::time::WallTime;
use crate::runtime::Replaced;

/// A job whose results go to the project.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct IndexedJob {
    pub(crate) id: String,
    /// Without the path of the project.
    pub(crate) results: Results,
    /// When it was submitted, by the clock of this machine. 0 if that is not known.
    pub(crate) submitted: WallTime,
    /// The jobs with whose results it has started although they had not arrived.
    pub(crate) continues: BTreeSet<String>,
    /// The jobs that had ended before its submission, although their results had not arrived.
    pub(crate) follows: BTreeSet<String>,
    /// For an attached job: the boot and the id of the process that downloads its results.
    pub(crate) downloader: Option<(String, u32)>,
    /// Whether its download has ended, and when that has first happened.
    pub(crate) has_arrived: bool,
    pub(crate) arrived: WallTime,
    pub(crate) account: Account,
    /// Whether gpuvine 0.4 has kept files on its node. That version has written no account.
    pub(crate) has_withheld: bool,
    /// Whether new jobs start without the results that have not arrived.
    pub(crate) is_given_up: bool,
    /// Whether it has started without the results of the jobs before it.
    pub(crate) is_fresh: bool,
    /// Whether gpuvine has chosen its results, and not its user.
    pub(crate) is_inferred: bool,
    /// Whether it was submitted in the project of which this one is a copy.
    pub(crate) is_of_original: bool,
    /// What it was given in its `--out` paths, if its node may be too old to say that.
    pub(crate) given: Replaced,
}

impl IndexedJob {
    pub(crate) fn scope(&self) -> Scope {
        match self.is_inferred {
            true => Scope::Agreed,
            false if self.results.are_new_files() => Scope::Plain,
            false => Scope::Named,
        }
    }

    /// Whether `gpuvine pull` would bring further files.
    pub(crate) fn has_kept(&self) -> bool {
        self.has_withheld || !self.account.kept.is_empty()
    }
}
