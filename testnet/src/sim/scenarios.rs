//! Runs the fixed scenarios of its modules.

mod changes;
pub(crate) mod field;
pub(crate) mod notifications;
mod regressions;
mod retiring;
mod services;
mod story;
pub(crate) mod temporary;

use self::story::Story;
use super::sabotage::Sabotage;
use super::world::World;

/// A fixed scenario: its name, the number of GPUs of each machine, and what happens.
pub(crate) type Scenario = (&'static str, &'static [usize], fn(&mut Story));

/// All scenarios.
pub(crate) fn all() -> impl Iterator<Item = &'static Scenario> {
    let modules = [
        field::ALL,
        regressions::ALL,
        changes::ALL,
        notifications::ALL,
        retiring::ALL,
        services::ALL,
        temporary::ALL,
    ];
    modules.into_iter().flatten()
}

/// Runs a scenario, then ends all faults and checks that the mesh recovers.
pub(crate) fn play((_, gpus, scenario): &Scenario, sabotage: Option<Sabotage>) -> World {
    let mut story = Story::of(gpus);
    story.world.sabotage = sabotage;
    scenario(&mut story);
    let mut world = story.world;
    if world.violation().is_none() {
        world.on_calm();
        world.settle();
    }
    world
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn every_story_has_a_good_end_and_a_name_of_its_own() {
        let mut names = std::collections::BTreeSet::new();
        for scenario in all() {
            let name = scenario.0;
            assert!(names.insert(name), "duplicate name: {name}");
            assert_eq!(play(scenario, None).violation(), None, "{name}");
        }
    }
}
