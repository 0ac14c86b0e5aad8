//! The rules hold, the models reach everything they should, and each rule detects its deliberate
//! bug.

use super::*;
use crate::exhaustive::checker::search;
use crate::exhaustive::models::{CONTESTED, LASTING, RECORDS};

/// Small enough for a debug build.
const SMALL: Limits = Limits { numbers: 5, ..CONTESTED };

fn holds(limits: Limits) {
    let mut model = Recording::new(limits, None);
    let found = search(&mut model, &mut |_, _| {});
    if let Some(broken) = found.broken {
        panic!("\n{broken}");
    }
    assert_eq!(model.missing(found.sights), Vec::<&str>::new());
}

/// Checks that `rule` detects a deliberate bug.
fn caught(sabotage: Sabotage, limits: Limits, rule: &'static str) {
    let mut model = Recording::new(limits, Some(sabotage));
    let found = search(&mut model, &mut |_, _| {});
    let Some(broken) = found.broken else { panic!("{sabotage:?} breaks nothing") };
    assert_eq!(broken.violation.rule, rule, "\n{broken}");
}

#[test]
fn two_nodes_that_want_to_be_the_home_agree() {
    holds(SMALL);
}

#[test]
fn a_home_that_crashes_continues_and_starts_nothing_twice() {
    let (_, limits) = RECORDS[0];
    assert_eq!((limits.crash, limits.grants), (Some(0), 2));
    holds(limits);
}

#[test]
fn a_home_that_relies_on_the_memory_of_others_is_seen() {
    let limits = Limits { crash: Some(2), ..SMALL };
    caught(Sabotage::AnswerFirst, limits, "stored_before_told");
}

#[test]
fn a_record_that_goes_back_is_seen() {
    caught(Sabotage::HideValue, Limits { grants: 1, ..SMALL }, "acknowledged_is_kept");
}

#[test]
fn two_homes_of_one_epoch_are_seen() {
    caught(Sabotage::KeepEpoch, SMALL, "one_home_per_epoch");
}

#[test]
fn two_attempts_at_once_and_a_second_run_are_seen() {
    let (_, limits) = RECORDS[0];
    caught(Sabotage::DenyTask, limits, "one_attempt_at_a_time");
    caught(Sabotage::ForgetTask, limits, "no_second_run");
}

#[test]
fn an_offer_before_its_record_is_seen() {
    caught(Sabotage::OfferFirst, Limits { grants: 1, ..SMALL }, "decided_before_offered");
}

#[test]
fn a_lasting_job_runs_once_whenever_its_home_loses_power() {
    holds(LASTING);
}

#[test]
fn a_second_run_of_a_lasting_job_is_seen() {
    caught(Sabotage::ForgetTask, LASTING, "no_second_run");
}
