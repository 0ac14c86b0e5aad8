//! The rule holds, the model reaches everything it should, and the rule detects its deliberate bug.

use super::*;
use crate::exhaustive::checker::search;
use crate::exhaustive::models::LOST_NODES;

const SMALL: Limits = Limits { steps: 4, heals: 0, ..LOST_NODES };

#[test]
#[ignore = "slow"]
fn no_attempt_starts_while_a_task_of_the_one_before_may_be_alive() {
    let mut model = Gangs::new(SMALL, None);
    let found = search(&mut model, &mut |_, _| {});
    if let Some(broken) = found.broken {
        panic!("\n{broken}");
    }
    assert_eq!(model.missing(found.sights), Vec::<&str>::new());
}

#[test]
#[ignore = "slow"]
fn a_task_that_outlives_its_contact_is_seen() {
    let mut model = Gangs::new(SMALL, Some(Sabotage::IgnoreContact));
    let found = search(&mut model, &mut |_, _| {});
    assert_eq!(found.broken.unwrap().violation.rule, "one_attempt");
}
