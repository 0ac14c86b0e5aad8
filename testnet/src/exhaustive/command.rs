//! The command `testnet exhaust`.

use std::process::ExitCode;

use gpuvine::model::time::Duration;
use indicatif::HumanCount;

use super::checker::{Found, Model, search};
use super::electing::Electing;
use super::gangs::Gangs;
use super::leasing::Leasing;
use super::models;
use super::recording::Recording;
use crate::console::{print, tell};
use crate::stopwatch::Stopwatch;

/// Time between two progress reports.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct Exhaust {
    /// Check only the model with this name
    model: Option<String>,
}

impl Exhaust {
    pub(crate) fn run(&self) -> ExitCode {
        let wanted = |name: &str| self.model.as_deref().is_none_or(|wanted| wanted == name);
        let mut results = Vec::new();
        for (name, limits) in models::LEASES.iter().filter(|(name, _)| wanted(name)) {
            results.push(check(name, &format!("{limits:?}"), &mut Leasing::new(*limits, None)));
        }
        for (name, limits) in models::ELECTIONS.iter().filter(|(name, _)| wanted(name)) {
            results.push(check(name, &format!("{limits:?}"), &mut Electing::new(*limits, None)));
        }
        for (name, limits) in models::RECORDS.iter().filter(|(name, _)| wanted(name)) {
            results.push(check(name, &format!("{limits:?}"), &mut Recording::new(*limits, None)));
        }
        for (name, limits) in models::GANGS.iter().filter(|(name, _)| wanted(name)) {
            results.push(check(name, &format!("{limits:?}"), &mut Gangs::new(*limits, None)));
        }
        if results.is_empty() {
            tell("unknown model; run without a name to check all models");
            return ExitCode::FAILURE;
        }
        let unique: usize = results.iter().map(|(unique, _)| unique).sum();
        let holds = results.iter().all(|(_, holds)| *holds);
        let verdict = if holds { "all rules hold" } else { "BROKEN" };
        print(&format!("{} models, {unique} states: {verdict}", results.len()));
        if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// Visits all states of a model and prints the result. Returns the number of states, and whether
/// all rules hold.
fn check<M: Model>(name: &str, limits: &str, model: &mut M) -> (usize, bool) {
    let watch = Stopwatch::start();
    let mut told = PATIENCE;
    let found = search(model, &mut |known, visited| {
        if watch.elapsed() >= told {
            told = watch.elapsed() + PATIENCE;
            let (visited, known) = (HumanCount(visited as u64), HumanCount(known as u64));
            tell(&format!("{name}: visited {visited} of {known} known states"));
        }
    });
    let (Found { explored, unique, depth, .. }, time) = (&found, watch.elapsed().as_secs_f64());
    print(&format!("{name}: {limits}"));
    print(&format!("  {explored} states explored, {unique} unique, depth {depth}, {time:.1} s"));
    let missing = model.missing(found.sights);
    match &found.broken {
        Some(broken) => print(&broken.to_string()),
        None if missing.is_empty() => return (*unique, true),
        None => print(&format!("BROKEN reaches: this never happened: {}", missing.join(", "))),
    };
    (*unique, false)
}
