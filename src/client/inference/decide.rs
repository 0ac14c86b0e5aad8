//! Decides what a job gets besides its options. This module does no I/O.
//!
//! Options win over inference. Whatever sends, installs or occupies more needs the user's consent;
//! without it, the decision has the reason, but not the effect.

mod assumptions;
mod dependencies;
mod files;
mod gpus;
mod packages;
mod torch;

use super::consent::{Addition, Consent, Item};
use super::decision::{Action, Decision, Reason};
use super::facts::{Facts, Value, Variable};
use crate::client::job::JobOptions;
use crate::client::progress::size;
use crate::client::project::Project;
use crate::model::data::without_keys;
use crate::model::results::NEW_BYTES_MAX;
use crate::results::wanted::ELEMENTS_MAX;

/// All that a decision depends on.
#[derive(Clone, Copy)]
struct Case<'a> {
    facts: &'a Facts,
    project: &'a Project,
    options: &'a JobOptions,
    consent: &'a Consent,
}

pub(in crate::client) fn decide(
    facts: &Facts,
    options: &JobOptions,
    consent: &Consent,
) -> Decision {
    let mut decision =
        Decision { list: facts.list.clone(), venv: facts.venv.clone(), ..Decision::default() };
    note_options(options, &mut decision);

    if let Some(project) = &facts.project {
        decision.names_leftovers = true;
        let case = Case { facts, project, options, consent };
        packages::decide(case, &mut decision);
        files::decide(case, &mut decision);
        decide_results(case, &mut decision);
        gpus::decide(case, &mut decision);
    }
    decide_variables(facts, consent, &mut decision);
    for file in &facts.untracked_keys {
        let why = "may have a key or a password, and neither git nor .gpuvineignore ignores it";
        decision.note(Reason::new(Action::Send, file, why));
    }
    decision.has_launcher = facts.assumptions.has_launcher;
    assumptions::decide(&facts.assumptions, options, &mut decision);
    decision.torch = torch::decide(facts, options, &decision);
    decision
}

impl Case<'_> {
    /// Whether gpuvine chooses the job's `--out` if the user agrees.
    fn offers_results(self) -> bool {
        // The daemon of this machine may be the old one, and would write whatever the job sends.
        let is_too_old = self.facts.old_node.is_some() && self.options.detach;
        self.options.out.is_empty()
            && self.facts.runs_code
            && !self.facts.is_service
            && !self.has_too_many_elements()
            && !is_too_old
            && self.project.root.to_str().is_some()
    }

    fn has_too_many_elements(self) -> bool {
        self.options.array.as_ref().is_some_and(|array| array.indexes.len() as usize > ELEMENTS_MAX)
    }
}

fn note_options(options: &JobOptions, decision: &mut Decision) {
    if let Some(list) = &decision.list {
        let why =
            if options.deps.is_some() { "--deps names it" } else { "the list of the project" };
        decision.note(Reason::new(Action::Install, list.display().to_string(), why));
    }
    for data in &options.data {
        let name = without_keys(&data.to_string_lossy());
        decision.note(Reason::new(Action::Send, name, "--data names it"));
    }
    for out in &options.out {
        decision.note(Reason::new(Action::BringBack, out, "--out names it"));
    }
}

fn decide_variables(facts: &Facts, consent: &Consent, decision: &mut Decision) {
    for Variable { name, value } in &facts.variables {
        let value = match value {
            Value::Plain(value) => value,
            Value::Secret => {
                let why = "a variable that may be secret; pass it with -e or `gpuvine secret set`";
                decision.note(Reason::new(Action::LeaveOut, name, why));
                decision.secret_variables.push(name.clone());
                continue;
            }
            Value::Doubtful => {
                let why = "a variable that may describe your machine; pass it with -e";
                decision.note(Reason::new(Action::LeaveOut, name, why));
                decision.withheld_variables.push(name.clone());
                continue;
            }
        };
        let item = Item::Variable(name.clone());
        let answer = consent.answer_for(&item);
        let reason =
            Reason::new(Action::Pass, name, "exported in your shell, and named in the code");
        decision.note(reason.needing_own(Addition::Variables, item, answer));
        match answer {
            Some(true) => decision.variables.push((name.clone(), value.clone())),
            _ => decision.withheld_variables.push(name.clone()),
        }
    }
}

fn decide_results(case: Case<'_>, decision: &mut Decision) {
    let Case { facts, options, consent, .. } = case;
    let is_allowed = consent.allows(Addition::Results);
    if case.offers_results() {
        let why = "later jobs start with it, and with data and results that git ignores";
        let reason = Reason::new(Action::BringBack, "what the job writes or deletes", why);
        // A local trial has probably written those weights, and the job will write them again.
        let is_needed = facts.has_untracked_weights || !facts.recent.changed.is_empty();
        decision.note(Reason { is_needed, ..reason.needing(Addition::Results, is_allowed) });
    }
    if is_allowed && case.offers_results() {
        let top = case.project.way_up().display().to_string();
        decision.out.insert(0, if top.is_empty() { ".".into() } else { top });
    }

    if is_allowed && case.has_too_many_elements() {
        let why =
            format!("results are downloaded only for arrays of up to {ELEMENTS_MAX} elements");
        let reason = Reason::new(Action::LeaveOut, "a download", why);
        decision.note(Reason { is_over_limit: true, ..reason });
    }

    // A script that expects each job to start afresh must not resume from the job before it.
    if !is_allowed {
        let here =
            facts.unasked.files.iter().filter(|(path, _)| !facts.recent.inherited.contains(*path));
        let here = here.map(|(path, bytes)| (String::from_utf8_lossy(path).into(), Some(*bytes)));
        let kept = facts.recent.too_large.iter().map(|kept| (kept.name(), Some(kept.bytes)));
        let coming =
            facts.recent.unarrived.iter().map(|job| (format!("the files of job {job}"), None));
        let on_nodes = kept.chain(coming).filter(|_| case.offers_results());
        for (name, bytes) in here.chain(on_nodes) {
            let reason = Reason::new(Action::Send, name, "results of earlier jobs");
            decision.note(Reason { bytes, ..reason.needing(Addition::Results, false) });
        }
        decision.files.excludes_unasked = true;
    }

    if options.out.is_empty() && decision.out.is_empty() && !facts.is_service {
        decision.brings_new_files = true;
        let limit = size(NEW_BYTES_MAX);
        let why =
            format!("up to {limit}; no hidden file or code, and no file of yours is replaced");
        decision.note(Reason::new(Action::BringBack, "new files", why));
    }
}

#[cfg(test)]
mod tests;
