//! What a job gets besides its options, and why.

use std::path::PathBuf;

use serde::Serialize;

use super::consent::{Addition, Item};
use super::facts::Contents;
use crate::client::progress::size;
use crate::client::project::Additions;
use crate::client::project::data::Data;
use crate::model::compat::task::OutsidePath;
use crate::model::text::printable;
use crate::model::torch::TorchBuild;
use crate::model::user_environment::UserEnvironment;

/// How many names a line has. Only packages that a question has named are built from source.
pub(super) const PACKAGES_NAMED_MAX: usize = 40;
const PATHS_NAMED_MAX: usize = 6;

#[derive(Debug, Default)]
pub(in crate::client) struct Decision {
    /// The list of packages, relative to the folder in which the command starts.
    pub(in crate::client) list: Option<PathBuf>,
    pub(in crate::client) environment: Option<UserEnvironment>,
    /// The build of torch that those packages have, if that is known here.
    pub(in crate::client) torch: Option<TorchRequest>,
    /// The place of the user's virtual environment in the project.
    pub(in crate::client) venv: Option<PathBuf>,
    /// The variables of Slurm that the job does not get.
    pub(in crate::client) unset_variables: Vec<String>,
    /// Whether the node has to adapt Python also outside of the environments that it creates.
    pub(in crate::client) adapts_python: bool,
    /// The lines of the job's code that may not work on a node, each as a message.
    pub(in crate::client) warnings: Vec<String>,
    /// The exported variables that the job gets, each with its value.
    pub(in crate::client) variables: Vec<(String, String)>,
    /// The names of those that lack a yes, and of those that no yes passes.
    pub(in crate::client) withheld_variables: Vec<String>,
    pub(in crate::client) secret_variables: Vec<String>,
    /// Whether the code starts a launcher that connects the nodes of a job.
    pub(in crate::client) has_launcher: bool,
    pub(in crate::client) files: Additions,
    /// Further values of `--data`. A job has values for `--out` and `--gpus` only if no option has.
    pub(in crate::client) data: Vec<Data>,
    pub(in crate::client) out: Vec<String>,
    pub(in crate::client) gpus: Option<u32>,
    /// The paths of that data which the command names.
    pub(in crate::client) outside_paths: Vec<OutsidePath>,
    pub(in crate::client) brings_new_files: bool,
    /// Whether the node names the files that the job writes where no download finds them.
    pub(in crate::client) names_leftovers: bool,
    pub(in crate::client) reasons: Vec<Reason>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) struct TorchRequest {
    pub(in crate::client) build: TorchBuild,
    /// Whether the job may get another build. A guess chooses among nodes, but refuses no job.
    pub(in crate::client) is_guess: bool,
}

/// One line of a decision.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Reason {
    pub(super) action: Action,
    pub(super) names: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) bytes: Option<u64>,
    /// Whether not all files were counted.
    #[serde(skip)]
    pub(super) has_more_bytes: bool,
    pub(super) why: String,
    /// Set if the line needs the user's consent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) addition: Option<Addition>,
    /// False if that consent is missing.
    #[serde(rename = "applies")]
    pub(super) is_applied: bool,
    /// What needs an answer of its own. If this is empty, the answer for the kind counts.
    #[serde(skip)]
    pub(super) items: Vec<Item>,
    /// Whether the user has said no to those items.
    #[serde(skip)]
    pub(super) is_declined: bool,
    /// Whether the line is worth a question by itself.
    #[serde(skip)]
    pub(super) is_needed: bool,
    /// Whether the user has agreed to these paths, and a limit leaves them out.
    #[serde(skip)]
    pub(super) is_over_limit: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Install,
    Send,
    Pass,
    BringBack,
    Occupy,
    LeaveOut,
}

impl Decision {
    /// Adds a reason. Names with the same reason share a line.
    pub(super) fn note(&mut self, reason: Reason) {
        let is_alike = |other: &&mut Reason| {
            (other.action, &other.why, other.addition)
                == (reason.action, &reason.why, reason.addition)
                && (other.is_applied, other.is_declined) == (reason.is_applied, reason.is_declined)
        };
        let Some(line) = self.reasons.iter_mut().find(is_alike) else {
            let position = self.reasons.partition_point(|other| other.action <= reason.action);
            return self.reasons.insert(position, reason);
        };
        line.names.extend(reason.names);
        line.items.extend(reason.items);
        line.bytes = line.bytes.into_iter().chain(reason.bytes).reduce(u64::saturating_add);
        line.has_more_bytes |= reason.has_more_bytes;
    }

    /// Whether the node may need the empty list with this name.
    pub(in crate::client) fn needs_list(&self, name: &str) -> bool {
        let may_replace =
            self.environment.as_ref().is_some_and(|wanted| wanted.without_list.is_some());
        may_replace || self.list.as_ref().is_some_and(|list| list.ends_with(name))
    }

    /// Whether the user's environment has packages that `--auto` would add.
    pub(in crate::client) fn lacks_packages(&self) -> bool {
        let mut missing =
            self.reasons.iter().filter(|reason| !reason.is_applied && reason.is_needed);
        missing.any(|reason| reason.addition == Some(Addition::Packages))
    }
}

impl Reason {
    pub(super) fn new(action: Action, name: impl Into<String>, why: impl Into<String>) -> Self {
        Self {
            action,
            names: vec![name.into()],
            bytes: None,
            has_more_bytes: false,
            why: why.into(),
            addition: None,
            is_applied: true,
            items: Vec::new(),
            is_declined: false,
            is_needed: true,
            is_over_limit: false,
        }
    }

    pub(super) fn with_size(self, contents: Option<&Contents>) -> Self {
        let has_more_bytes = contents.is_some_and(|contents| contents.is_cut);
        Self { bytes: contents.map(|contents| contents.bytes), has_more_bytes, ..self }
    }

    pub(super) fn needing(self, addition: Addition, is_applied: bool) -> Self {
        Self { addition: Some(addition), is_applied, ..self }
    }

    pub(super) fn needing_own(self, addition: Addition, item: Item, answer: Option<bool>) -> Self {
        let reason = self.needing(addition, answer == Some(true));
        Self { items: vec![item], is_declined: answer == Some(false), ..reason }
    }

    /// Whether the line passes variables. Released programs that read the JSON know no such line.
    pub(in crate::client) fn is_about_variables(&self) -> bool {
        self.action == Action::Pass
    }

    /// Whether the job starts without something if the consent for this line is missing.
    pub(super) fn is_missed(&self) -> bool {
        self.is_needed
            && (self.action, self.addition) != (Action::BringBack, Some(Addition::Results))
    }

    pub(super) fn line(&self) -> String {
        let action = match self.action {
            Action::Install => "install",
            Action::Send => "send",
            Action::Pass => "pass",
            Action::BringBack => "bring back",
            Action::Occupy => "occupy",
            Action::LeaveOut => "leave out",
        };
        let most =
            if self.action == Action::Install { PACKAGES_NAMED_MAX } else { PATHS_NAMED_MAX };
        let mut names = self.names[..most.min(self.names.len())].join(", ");
        if self.names.len() > most {
            names.push_str(&format!(" and {} more", self.names.len() - most));
        }

        printable(&format!("  {action:<10}  {names}{}: {}", self.size(), self.why))
    }

    /// Its size in brackets after a space, or nothing.
    pub(super) fn size(&self) -> String {
        let least = if self.has_more_bytes { "at least " } else { "" };
        self.bytes.map(|bytes| format!(" ({least}{})", size(bytes))).unwrap_or_default()
    }
}

/// The lines of `--explain`.
pub(crate) fn table<'a>(reasons: impl Iterator<Item = &'a Reason>) -> Vec<String> {
    let (applied, missing): (Vec<_>, Vec<_>) = reasons.partition(|reason| reason.is_applied);
    let mut lines = Vec::new();
    for (title, reasons) in
        [("gpuvine would:", applied), ("after a yes, or with --auto, it would also:", missing)]
    {
        if !reasons.is_empty() {
            lines.push(title.to_owned());
            lines.extend(reasons.into_iter().map(Reason::line));
        }
    }
    lines
}
