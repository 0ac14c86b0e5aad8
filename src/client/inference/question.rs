//! Asks a user once whether the jobs of a project get the additions that gpuvine has found.

use std::collections::BTreeSet;
use std::path::Path;

use super::consent::{Addition, Consent};
use super::decision::{Action, Decision, PACKAGES_NAMED_MAX, Reason};
use crate::api::messages;
use crate::client::progress::Progress;
use crate::clock;
use crate::model::text::printable;
use crate::model::time::{Duration, WallTime};

const ANSWERED_WITHIN: Duration = Duration::from_secs(30);

/// A script that submits many jobs in a terminal waits for one question, and not for each.
const ASKED_AGAIN_AFTER: Duration = Duration::from_hours(1);

/// Asks about the kinds of additions that have no answer yet, and stores the answer for the project
/// in `root`. Returns whether there was a question.
pub(in crate::client) fn ask(
    decision: &Decision,
    consent: &mut Consent,
    root: &Path,
    progress: &dyn Progress,
) -> bool {
    let since = |at: WallTime| clock::wall().secs().abs_diff(at.secs());
    let is_unattended =
        consent.unanswered_at.is_some_and(|at| since(at) < ASKED_AGAIN_AFTER.as_secs());
    if open(decision, consent).is_empty() || is_unattended || !progress.can_offer() {
        return false;
    }

    let is_open =
        |reason: &&Reason| reason.addition.is_some_and(|addition| consent.is_open(addition));
    let offered: Vec<&Reason> = decision.reasons.iter().filter(is_open).collect();
    progress.message("to run this command as it runs here, gpuvine would also:");
    offered.iter().for_each(|reason| progress.message(&reason.line()));

    let mut additions: BTreeSet<_> = offered.iter().filter_map(|reason| reason.addition).collect();
    match progress
        .offer("do that, for this job and for later jobs of this project?", ANSWERED_WITHIN)
    {
        Some(true) => {
            // A later job starts with the results, which git mostly ignores.
            if additions.contains(&Addition::Results) && consent.is_open(Addition::IgnoredFiles) {
                additions.insert(Addition::IgnoredFiles);
            }
            consent.accepted.append(&mut additions);
            for reason in offered.iter().filter(|reason| reason.action == Action::Install) {
                consent
                    .named_packages
                    .extend(reason.names.iter().take(PACKAGES_NAMED_MAX).cloned());
            }
        }
        Some(false) => consent.declined.append(&mut additions),
        None => consent.unanswered_at = Some(clock::wall()),
    }
    if let Err(error) = consent.save(root) {
        progress.message(&format!("cannot store the answer, so the next job asks again: {error}"));
    }
    true
}

/// Says what has changed among the additions of a project, and names those that have no answer.
/// After a question, the user has seen the additions already.
pub(in crate::client) fn tell(
    decision: &Decision,
    consent: &Consent,
    was_asked: bool,
    progress: &dyn Progress,
) {
    let mut lines = Vec::new();
    for reason in
        decision.reasons.iter().filter(|reason| reason.is_applied && reason.addition.is_some())
    {
        let is_news = progress.note(&format!("{} {:?}", reason.why, reason.names));
        if is_news && !was_asked {
            lines.push(reason.line());
        }
    }
    if !lines.is_empty() {
        progress.message("to run this command as it runs here, gpuvine will also:");
        lines.iter().for_each(|line| progress.message(line));
    }

    for reason in decision.reasons.iter().filter(|reason| reason.is_over_limit) {
        let names = printable(&messages::list(&reason.names));
        progress.message(&format!("the job runs without {names}: {}", reason.why));
    }

    let open = open(decision, consent);
    if open.is_empty() {
        return;
    }
    let is_meant =
        |reason: &&Reason| reason.addition.is_some_and(|addition| open.contains(&addition));
    // Only the first few are named, and a missing package at least ends the job with an error.
    let reasons =
        decision.reasons.iter().rev().filter(is_meant).filter(|reason| reason.is_missed());
    let names = printable(&messages::list(reasons.flat_map(|reason| &reason.names)));
    if !names.is_empty() {
        progress.message(&format!("the job runs without {names}; to add what it has here: --auto"));
    }
}

fn open(decision: &Decision, consent: &Consent) -> BTreeSet<Addition> {
    decision.missing().into_iter().filter(|addition| consent.is_open(*addition)).collect()
}
