//! Decides which ignored files and which paths outside of the project a job gets.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::Case;
use crate::client::inference::consent::{Addition, Consent, Item};
use crate::client::inference::decision::{Action, Decision, Reason};
use crate::client::inference::facts::{
    Candidate, Contents, Location, Mention, OF_DATA, OF_RESULTS,
};
use crate::client::progress::size;
use crate::client::project::Role;
use crate::client::project::data::Data;
use crate::client::project::outside::{folder_for, place_for};
use crate::fs::kinds::{is_among, is_code, words};
use crate::model::compat::task::OutsidePath;
use crate::model::data::DATA_MAX;
use crate::model::files::split;
use crate::model::results::literal;
use crate::results::limits;

/// Larger data is given to a job as with `--data`, so that nodes keep it and need not copy it.
const COPIED_BYTES_MAX: u64 = 1_000_000_000;
const COPIED_FILES_MAX: usize = 2_000;

/// The limits for all inputs that are copied, and for one input of any kind.
const ALL_BYTES_MAX: u64 = 5_000_000_000;
const ALL_FILES_MAX: usize = 50_000;
const DATA_BYTES_MAX: u64 = 200_000_000_000;

/// Most further values of `--out`.
const OUT_MAX: usize = 8;

/// A file of this size is data, whatever its name. Keys and settings are small.
const SURELY_DATA: u64 = 64 * 1024;

/// Words in the names of options.
const OF_INPUT_OPTIONS: &str = "config eval model test tokenizer train val valid vocab weights";
const OF_SCRATCH: &str = "cache scratch temp tmp";

/// What becomes of a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// It is among the files of the project.
    Input,
    /// The same, but older parts of it are left out above the limit for results.
    EarlierResult,
    /// As with `--data`.
    Data,
    /// As with `--out`.
    Result,
    LeftOut(&'static str),
    OverLimit(Limit),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Bytes(u64),
    Files(usize),
    Inputs,
    Results,
}

impl Limit {
    fn explain(self) -> String {
        let (limit, option) = match self {
            Self::Bytes(bytes) => (size(bytes), "--data"),
            Self::Files(files) => (format!("{files} files"), "--data"),
            Self::Inputs => (format!("{DATA_MAX} inputs"), "--data for a directory above it"),
            Self::Results => (format!("{OUT_MAX} outside paths for results"), "--out"),
        };
        format!("gpuvine adds at most {limit} by itself; name it with {option}")
    }
}

pub(super) fn decide(case: Case<'_>, decision: &mut Decision) {
    let bytes_max = limits::bytes(ALL_BYTES_MAX);
    let files_max = limits::files(ALL_FILES_MAX);
    let mut copied = Contents::default();
    let mut sent: Vec<(&Path, Fate)> = Vec::new();
    let mut data_count = case.facts.data_count + decision.data.len();
    for candidate in &case.facts.candidates {
        // Data has what its links lead to. A folder among the files of the project does not.
        let is_link = matches!(candidate.location, Location::Linked(_));
        let has_it = |(folder, fate): &(&Path, Fate)| {
            candidate.path.starts_with(folder)
                && (!is_link || matches!(fate, Fate::Data | Fate::Result))
        };
        if sent.iter().any(has_it) {
            continue;
        }

        let contents = candidate.contents.unwrap_or_default();
        let answer = candidate.answer(case.consent);
        let fate = match fate_of(candidate, case) {
            fate @ Fate::LeftOut(_) => fate,
            _ if answer.is_none() && !candidate.is_worth_a_question(case.consent) => {
                Fate::LeftOut("git ignores it, and neither the command nor the code names it")
            }
            Fate::Input if copied.bytes + contents.bytes > bytes_max => {
                Fate::OverLimit(Limit::Bytes(bytes_max))
            }
            Fate::Input | Fate::EarlierResult if copied.files > files_max => {
                Fate::OverLimit(Limit::Files(files_max))
            }
            Fate::Data if data_count >= DATA_MAX => Fate::OverLimit(Limit::Inputs),
            Fate::Data if contents.bytes > DATA_BYTES_MAX => {
                Fate::OverLimit(Limit::Bytes(DATA_BYTES_MAX))
            }
            Fate::Result if decision.out.len() >= OUT_MAX => Fate::OverLimit(Limit::Results),
            fate => fate,
        };
        match fate {
            Fate::LeftOut(why) => {
                decision.note(Reason::new(Action::LeaveOut, &candidate.name, why));
                continue;
            }
            Fate::OverLimit(limit) => {
                let is_over_limit =
                    case.consent.allows(candidate.addition()) && answer != Some(false);
                let reason = Reason::new(Action::LeaveOut, &candidate.name, limit.explain());
                decision.note(Reason { is_over_limit, ..reason });
                continue;
            }
            _ if answer == Some(false) => {}
            Fate::Data => data_count += 1,
            Fate::Input | Fate::EarlierResult | Fate::Result => {
                copied.files += contents.files;
                copied.bytes += if fate == Fate::Input { contents.bytes } else { 0 };
            }
        }
        // A path in a folder may have a yes that the folder lacks.
        let has_all = answer == Some(true) || !has_answer_inside(candidate, case);
        sent.extend((contents.is_folder && has_all).then_some((candidate.path.as_path(), fate)));

        let reason = reason_for(candidate, fate).with_size(candidate.contents.as_ref());
        decision.note(reason.needing_own(candidate.addition(), candidate.item(), answer));
        if answer == Some(true) {
            apply(candidate, fate, case, decision);
        }
    }
}

fn has_answer_inside(folder: &Candidate, case: Case<'_>) -> bool {
    let mut inside =
        case.facts.candidates.iter().filter(|other| other.path.starts_with(&folder.path));
    folder.contents.is_some_and(|contents| contents.is_folder)
        && inside.any(|candidate| candidate.answer(case.consent) == Some(true))
}

fn fate_of(candidate: &Candidate, case: Case<'_>) -> Fate {
    if let Some(secrecy) = candidate.secrecy {
        return Fate::LeftOut(secrecy.reason());
    }
    if candidate.option_has(OF_SCRATCH) {
        return Fate::LeftOut("the command names it as a cache");
    }
    match (&candidate.location, &candidate.contents) {
        (Location::Ignored, Some(contents)) => fate_of_ignored(candidate, contents, case),
        _ => fate_of_outside(candidate, case),
    }
}

fn fate_of_ignored(candidate: &Candidate, contents: &Contents, case: Case<'_>) -> Fate {
    let path = candidate.name.trim_end_matches('/').as_bytes();
    let is_known = candidate.option.is_some()
        || candidate.is_downloaded
        || candidate.mention == Mention::Clear;
    if contents.is_built || !is_known && !contents.is_folder && is_code(path) {
        return Fate::LeftOut("git ignores it, and it is code or the output of a build");
    }
    let folder = if contents.is_folder { path } else { split(path).0 };
    let has_telling_name =
        words(folder).any(|word| is_among(word, OF_DATA) || is_among(word, OF_RESULTS));
    let is_large_file = !contents.is_folder && contents.bytes >= SURELY_DATA;
    if !(is_known || contents.has_data || is_large_file || has_telling_name) {
        return Fate::LeftOut("git ignores it, and it looks like settings and not like data");
    }

    if candidate.seems_result() && case.offers_results() {
        return Fate::EarlierResult;
    }
    if !contents.is_large() {
        return Fate::Input;
    }
    let named = case.facts.candidates.iter().filter(|other| other.option.is_some());
    let mut others = named.filter(|other| other.path != candidate.path);
    if contents.is_folder && others.any(|other| other.path.starts_with(&candidate.path)) {
        return Fate::LeftOut("it is large, and the command names only a part of it");
    }
    // What a job writes into data arrives only at its end, and earlier jobs may be writing there.
    let start = case.project.root.join(&case.project.folder);
    let may_be_written = candidate.seems_result() || start.starts_with(&candidate.path);
    if may_be_written && contents.is_folder || !case.options.after.is_empty() {
        return if candidate.seems_result() && candidate.option.is_none() {
            Fate::OverLimit(match contents.bytes > limits::bytes(COPIED_BYTES_MAX) {
                true => Limit::Bytes(limits::bytes(COPIED_BYTES_MAX)),
                false => Limit::Files(limits::files(COPIED_FILES_MAX)),
            })
        } else {
            Fate::Input
        };
    }
    Fate::Data
}

/// For a path outside of the project, and for a link to one.
fn fate_of_outside(candidate: &Candidate, case: Case<'_>) -> Fate {
    let is_output = candidate.option_has(OF_RESULTS) || candidate.contents.is_none();
    let may_be_written = candidate.contents.is_some_and(|contents| {
        contents.is_folder
            && (candidate.seems_result() || !contents.is_large() && !candidate.seems_input())
    });
    let has_place = literal(&candidate.name) == candidate.name && case.facts.old_node.is_none();
    // Only in the command can a node replace the path of a single file.
    let is_file_of_code = candidate.mention == Mention::Clear
        && candidate.contents.is_some_and(|contents| !contents.is_folder);
    let may_come_back =
        case.offers_results() && has_place && !candidate.is_for_programs && !is_file_of_code;

    if (is_output || may_be_written) && may_come_back {
        Fate::Result
    } else if !case.options.out.is_empty() && candidate.contents.is_some() {
        Fate::Data
    } else if !case.options.out.is_empty() {
        Fate::LeftOut("the job may write there, but --out does not name it")
    } else if is_output || may_be_written && !case.facts.is_service {
        Fate::LeftOut("the job may write there, but cannot bring results back from there")
    } else {
        Fate::Data
    }
}

impl Candidate {
    fn addition(&self) -> Addition {
        match self.location {
            Location::Ignored => Addition::IgnoredFiles,
            _ => Addition::OutsidePaths,
        }
    }

    /// A link may lead somewhere else later, so its target is what the user agrees to.
    fn item(&self) -> Item {
        let path = if let Location::Linked(target) = &self.location { target } else { &self.path };
        Item::Path(path.display().to_string())
    }

    /// The yes for a kind of addition covers only paths that have nothing of the user's.
    fn answer(&self, consent: &Consent) -> Option<bool> {
        let has_own_files = self.contents.is_some_and(|contents| contents.has_own_files);
        let of_kind = consent.answer(self.addition()).filter(|is_yes| !(*is_yes && has_own_files));
        consent.answer_for(&self.item()).or(of_kind)
    }

    fn is_worth_a_question(&self, consent: &Consent) -> bool {
        let place = Item::Path(self.path.display().to_string());
        consent.takes_guesses()
            || self.option.is_some()
            || self.mention != Mention::None
            || self.is_downloaded
            || consent.answer_for(&place) == Some(true)
    }

    fn option_has(&self, list: &str) -> bool {
        self.option.iter().any(|option| words(option.as_bytes()).any(|word| is_among(word, list)))
    }

    /// Whether its own name or that of its folder has a word of the list.
    fn name_has(&self, list: &str) -> bool {
        let names = Path::new(&self.name).iter().rev().take(2);
        names.flat_map(|name| words(name.as_bytes())).any(|word| is_among(word, list))
    }

    fn seems_input(&self) -> bool {
        self.option_has(OF_DATA) || self.option_has(OF_INPUT_OPTIONS) || self.name_has(OF_DATA)
    }

    fn seems_result(&self) -> bool {
        let has_weights = self.contents.is_some_and(|contents| contents.has_weights);
        self.option_has(OF_RESULTS)
            || !self.seems_input()
                && (self.is_downloaded || has_weights || self.name_has(OF_RESULTS))
    }
}

impl Contents {
    fn is_large(&self) -> bool {
        self.bytes > limits::bytes(COPIED_BYTES_MAX)
            || self.files > limits::files(COPIED_FILES_MAX)
            || self.is_cut
    }
}

fn reason_for(candidate: &Candidate, fate: Fate) -> Reason {
    let name = match &candidate.location {
        Location::Linked(target) => format!("{} -> {}", candidate.name, target.display()),
        _ => candidate.name.clone(),
    };
    let (action, why) = match (fate, &candidate.location) {
        (Fate::EarlierResult, _) => (Action::Send, "earlier results that git ignores"),
        (Fate::Input, _) => (Action::Send, "data that git ignores"),
        (Fate::Result, _) => {
            (Action::BringBack, "outside of the project; the job starts with what is there")
        }
        (_, Location::Ignored) => (Action::Send, "large data that git ignores"),
        _ => (Action::Send, "data outside of the project"),
    };
    Reason::new(action, name, why)
}

fn apply(candidate: &Candidate, fate: Fate, case: Case<'_>, decision: &mut Decision) {
    let Candidate { name, path, location, contents, .. } = candidate;
    let inside = path.strip_prefix(&case.project.root).ok().map(Path::to_owned);
    if fate != Fate::Data {
        let place = inside.clone().unwrap_or_else(|| place_for(path));
        if fate == Fate::Input {
            decision.files.inputs.push(place.as_os_str().as_bytes().to_vec());
        }
        if fate == Fate::Result {
            let in_project =
                inside.map(|inside| case.project.way_up().join(inside).display().to_string());
            decision.out.push(in_project.unwrap_or_else(|| name.clone()));
        }
        decision.files.included.insert(place);
        return;
    }

    let is_folder = contents.is_some_and(|contents| contents.is_folder);
    let mut data = match (&inside, location) {
        _ if !is_folder => Data::single_file(name.clone(), path, Some(&case.project.root)),
        (Some(inside), Location::Linked(target)) => {
            Data::new(name.clone(), target.clone(), inside.clone())
        }
        (Some(inside), _) => Data::new(name.clone(), path.clone(), inside.clone()),
        (None, _) => Data::new(name.clone(), path.clone(), place_for(path)),
    };
    data.role = Role::InferredData;
    data.is_in_project = inside.is_some() && is_folder;
    if inside.is_none() {
        data.outside = Some(path.clone());
        decision.outside_paths.push(OutsidePath {
            place: place_for(path).display().to_string(),
            path: path.display().to_string(),
            spelling: name.clone(),
        });
    }
    decision.data.push(data);
}

/// The data with which a job gets the source or the wheel of a package.
pub(super) fn package_data(path: &Path, is_folder: bool) -> Data {
    let name = path.display().to_string();
    let mut data = if is_folder {
        Data::new(name, path.to_owned(), place_for(path))
    } else {
        Data::file(path.to_owned(), folder_for(path))
    };
    data.outside = None;
    data.role = Role::InferredPackage;
    data
}
