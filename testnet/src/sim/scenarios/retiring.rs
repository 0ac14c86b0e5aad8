//! Servers that are drained and leave for good, one after another.

use gpuvine::core::node::Input;
use gpuvine::model::id::JobId;

use super::Scenario;
use super::story::{Story, has_ended, need, node, secs, sees, state};
use crate::sim::machine::Temper;
use crate::sim::world::World;

pub(super) const ALL: &[Scenario] = &[
    ("a laptop releases a job whose first holders have retired", &[1, 1, 1, 1, 0], held_job),
    ("a laptop learns of an end whose holders have retired", &[1, 1, 1, 1, 0], ended_job),
    ("a server retires while it is becoming a standby", &[1, 1], new_standby),
];

const LAPTOP: usize = 4;

/// Lets the laptop submit a job, and closes the laptop. Returns the job and its holders.
fn submit_and_close(story: &mut Story, held: bool) -> (JobId, Vec<usize>) {
    story.make_laptops();
    let temper = Temper { runs: secs(20), detached: true, held, ..Temper::default() };
    let job = story.submit(LAPTOP, need(1), temper);
    story.world.run(secs(5));

    let record = node(&story.world, LAPTOP).and_then(|laptop| laptop.jobs().find(job));
    let holders = record.into_iter().flat_map(|record| record.holders.all());
    let holders = holders.filter_map(|holder| story.world.machine_of(holder)).collect();
    story.world.leave(LAPTOP);
    (job, holders)
}

fn retire_and_open(story: &mut Story, servers: Vec<usize>) {
    story.expect("the job has three holders", |_| servers.len() == 3);
    servers.into_iter().for_each(|server| drop(story.world.retire(server)));
    story.world.start(LAPTOP);
}

fn held_job(story: &mut Story) {
    let (job, holders) = submit_and_close(story, true);
    retire_and_open(story, holders);

    story.world.hold(LAPTOP, job, false);
    story.until("the job ends", |world| has_ended(world, LAPTOP, job));
}

fn ended_job(story: &mut Story) {
    let (job, holders) = submit_and_close(story, false);
    story.until("the job ends", |world| world.end_on_servers(job).is_some());
    retire_and_open(story, holders);

    story.until("the laptop knows the end", |world| {
        state(world, LAPTOP, job) == world.end_on_servers(job).map(|it| it.state).as_ref()
    });
}

/// The write that makes the second server a standby is on its way when that server has to leave.
fn new_standby(story: &mut Story) {
    story.world.leave(1);
    story.until("the home is alone", |world| sees(world, 0) == 0);
    let temper = Temper { runs: secs(1), detached: true, held: true, ..Temper::default() };
    let job = story.submit(0, need(1), temper);
    story.world.start(1);
    story.world.input(1, Input::Drain(Some(String::new())));

    let has_standby = |world: &World| {
        let holders = node(world, 0).and_then(|home| home.replicas().holders(job));
        holders.is_some_and(|holders| holders.nodes.len() == 2)
    };
    story.until_the_moment("the home adds the standby", has_standby);
    story.world.retire(1);
    story.world.kill(0);
    story.world.start(0);

    story.world.hold(0, job, false);
    story.until("the job ends", |world| has_ended(world, 0, job));
}
