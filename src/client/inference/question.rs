//! Asks a user whether the jobs of a project get the additions that gpuvine has found, and says
//! what a job gets and lacks.

use std::collections::BTreeMap;
use std::path::Path;

use super::consent::{Addition, Consent};
use super::decision::{Action, Decision, PACKAGES_NAMED_MAX, Reason};
use crate::api::messages;
use crate::client::progress::{Progress, Question};
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;

/// More paths that differ only in their numbers are listed as a pattern.
const ALIKE_MAX: usize = 5;

/// Asks about the additions that have no answer yet, and stores the answer for the project in
/// `root`. Returns whether there was a question.
pub(in crate::client) fn ask(
    decision: &Decision,
    consent: &mut Consent,
    root: &Path,
    progress: &dyn Progress,
) -> bool {
    let offered = open(decision, consent);
    if !offered.iter().any(|reason| reason.is_needed) || !progress.can_ask() {
        return false;
    }
    if let Some(answer) = progress.ask(&Question::offer(printable(&sentence(&offered)))) {
        offered.iter().for_each(|reason| record(reason, answer, consent));
        if let Err(error) = consent.save(root) {
            let told = format!("cannot store the answer, so the next job asks again: {error}");
            progress.message(&told);
        }
    }
    true
}

/// The additions that have no answer.
fn open<'a>(decision: &'a Decision, consent: &Consent) -> Vec<&'a Reason> {
    let is_open = |reason: &&Reason| match reason.addition {
        Some(addition) if reason.items.is_empty() => consent.answer(addition).is_none(),
        Some(_) => !reason.is_applied && !reason.is_declined,
        None => false,
    };
    decision.reasons.iter().filter(is_open).collect()
}

fn record(reason: &Reason, answer: bool, consent: &mut Consent) {
    reason.items.iter().for_each(|item| consent.record(item, answer));
    let Some(addition) = reason.addition.filter(|kind| *kind != Addition::Variables) else {
        return;
    };
    if !answer {
        // A no to a further path does not take back an earlier yes.
        if !consent.allows(addition) {
            consent.declined.insert(addition);
        }
        return;
    }

    consent.accepted.insert(addition);
    // A later job starts with the results, which git mostly ignores.
    if addition == Addition::Results && consent.answer(Addition::IgnoredFiles).is_none() {
        consent.accepted.insert(Addition::IgnoredFiles);
    }
    if reason.action == Action::Install {
        consent.named_packages.extend(reason.names.iter().take(PACKAGES_NAMED_MAX).cloned());
    }
}

/// The question. It names every path and every variable that a yes would cover.
fn sentence(offered: &[&Reason]) -> String {
    let mut packages = Vec::new();
    let mut gets = Vec::new();
    let mut places = Vec::new();
    for reason in offered {
        let names = reason.names.iter();
        match reason.action {
            Action::Install => packages.extend(names.cloned()),
            Action::BringBack if reason.items.is_empty() => places.insert(0, "the project".into()),
            Action::Send | Action::BringBack => {
                if reason.action == Action::BringBack {
                    places.extend(names.cloned());
                }
                if reason.action == Action::Send || reason.bytes.is_some() {
                    gets.push(format!("{}{}", grouped(&reason.names).join(", "), reason.size()));
                }
            }
            Action::Pass => gets.extend(names.map(|name| format!("your variable {name}"))),
            Action::Occupy => gets.extend(names.cloned()),
            Action::LeaveOut => {}
        }
    }
    if !packages.is_empty() {
        let more = packages.split_off(packages.len().min(PACKAGES_NAMED_MAX)).len();
        packages.extend((more > 0).then(|| format!("{more} more")));
        let noun = if packages.len() == 1 { "package" } else { "packages" };
        gets.push(format!("your {noun} {}", with_and(&packages)));
    }

    let gets = (!gets.is_empty()).then(|| format!("get {}", with_and(&gets)));
    let writes = (!places.is_empty())
        .then(|| format!("write and delete files in {}, as a local run would", with_and(&places)));
    let wishes: Vec<String> = gets.into_iter().chain(writes).collect();
    format!("may this job and later jobs of this project {}?", wishes.join(", and "))
}

/// Replaces many numbered paths by a pattern, such as `part-*.csv`.
fn grouped(paths: &[String]) -> Vec<String> {
    let mut by_pattern: BTreeMap<String, Vec<&String>> = BTreeMap::new();
    for path in paths {
        let mut signs: Vec<char> =
            path.chars().map(|sign| if sign.is_ascii_digit() { '*' } else { sign }).collect();
        signs.dedup_by(|one, other| *one == '*' && *other == '*');
        by_pattern.entry(String::from_iter(signs)).or_default().push(path);
    }
    let names = by_pattern.into_iter().flat_map(|(pattern, paths)| match paths.len() {
        count if count > ALIKE_MAX => vec![format!("{pattern} ({count} of them)")],
        _ => paths.into_iter().cloned().collect(),
    });
    names.collect()
}

fn with_and(parts: &[String]) -> String {
    match parts {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => parts.concat(),
    }
}

/// Says what has changed among the additions of a project. After a question, the user has seen the
/// additions already.
pub(in crate::client) fn tell(decision: &Decision, was_asked: bool, progress: &dyn Progress) {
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
}

/// Names what a job lacks. If the user wants only warnings, that leaves out what a job of this
/// project has never had.
pub(in crate::client) fn tell_missing(
    decision: &Decision,
    consent: &Consent,
    is_quiet: bool,
    progress: &dyn Progress,
) {
    for reason in decision.reasons.iter().filter(|reason| reason.is_over_limit && !is_quiet) {
        let names = printable(&messages::list(&reason.names));
        progress.message(&format!("the job runs without {names}: {}", reason.why));
    }

    let is_told = |reason: &&Reason| {
        let had_yes = reason.addition.is_some_and(|addition| consent.allows(addition));
        reason.is_missed() && reason.action != Action::Pass && (had_yes || !is_quiet)
    };
    // Only the first few are named, and a missing package at least ends the job with an error.
    let missed: Vec<&Reason> = open(decision, consent).into_iter().filter(is_told).collect();
    let names = printable(&messages::list(missed.iter().rev().flat_map(|reason| &reason.names)));
    if !names.is_empty() {
        progress.message(&format!("the job runs without {names}; to add what it has here: --auto"));
    }

    let [plain, secret] = [&decision.withheld_variables, &decision.secret_variables];
    if let Some(first) = plain.first() {
        let names = plain.join(", ");
        let option = ShellCommand::new("-e").arg(first);
        progress.message(&format!(
            "the job does not get {names}, which you have exported and the code names; to pass a \
             variable: {option}"
        ));
    }
    if let Some(first) = secret.first() {
        progress.message(&format!(
            "the job does not get {}, which the code names and which may be secret; to pass a \
             secret: -e {first}, or for all jobs `gpuvine secret set {first}`",
            secret.join(", ")
        ));
    }
}

/// Names the files that are sent although they may have keys, unless the last job has had them too.
pub(in crate::client) fn tell_untracked_keys(files: &[String], progress: &dyn Progress) {
    let new = files.iter().filter(|file| progress.note(&format!("key {file}")));
    let new: Vec<String> = new.cloned().collect();
    if !new.is_empty() {
        progress.message(&printable(&format!(
            "the job gets {}, which may have a key or a password; to keep a file here, add it to \
             .gitignore or .gpuvineignore",
            grouped(&new).join(", ")
        )));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_stands_only_for_numbered_paths() {
        let mut paths: Vec<String> = (7..13).map(|number| format!("part-{number}.csv")).collect();
        paths.push("salaries.csv".into());
        assert_eq!(grouped(&paths), ["part-*.csv (6 of them)", "salaries.csv"]);
    }
}
