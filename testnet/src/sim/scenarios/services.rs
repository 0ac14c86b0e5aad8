//! Updates of a service while its homes and nodes fail. Replicas run on the last machine.

use gpuvine::model::id::JobId;
use gpuvine::model::request::Need;
use gpuvine::model::service::{Listing, ServiceSpec, ServiceState};

use super::Scenario;
use super::story::{Story, need, secs};
use crate::sim::world::World;
use crate::sim::world::service_users::Program;

pub(super) const ALL: &[Scenario] = &[
    ("a replaced version waits for a replica that is cut off", &[1, 0, 0, 0, 1], silent_replica),
    ("a gate that has restarted is closed again", &[1, 0, 0, 0, 1], restarted_gate),
    ("a former home does not end a version that is proven", &[1, 0, 0, 0, 1], former_home),
];

const HOME: usize = 1;
const NODE: usize = 4;

fn serve(story: &mut Story, node: usize, program: Program) -> JobId {
    let need = Need { node: Some(story.world.machines[node].id), ..need(1) };
    let scale = ServiceSpec { least: 1, most: 1, idle_secs: 10, ..ServiceSpec::default() };
    story.world.serve(HOME, program, need, scale)
}

fn until_listed(story: &mut Story, job: JobId, state: ServiceState) {
    let is_so = |world: &World| {
        let mut all = world.machines.iter().filter_map(|it| it.memory.serving.own.get(&job));
        all.any(|listing: &Listing| listing.state == state)
    };
    story.until_the_moment(&format!("it is {state:?}"), is_so);
}

fn serve_and_call(story: &mut Story) -> JobId {
    let job = serve(story, NODE, Program::Good);
    until_listed(story, job, ServiceState::Ready);
    let call = story.world.call(NODE, secs(70), secs(10));
    story.until("it answers", |world| world.service.answers.contains_key(&call));
    job
}

fn heal_and_stop(story: &mut Story) {
    story.world.heal();
    story.world.run(secs(120));
    story.expect("one replica is left", |world| world.running_replicas() == 1);
    story.world.stop_service();
}

fn silent_replica(story: &mut Story) {
    let old = serve_and_call(story);
    story.world.isolate(NODE);
    story.world.run(secs(25));
    serve(story, 0, Program::Good);
    until_listed(story, old, ServiceState::Stopping);
    heal_and_stop(story);
}

fn restarted_gate(story: &mut Story) {
    let old = serve_and_call(story);
    // This caller keeps the listing of the old version.
    (0..NODE).for_each(|other| story.world.network.cut(other, 3));
    serve(story, 0, Program::Good);
    until_listed(story, old, ServiceState::Stopping);
    story.world.run(secs(29));
    story.world.kill(NODE);
    story.world.network.cut(HOME, NODE);
    story.world.start(NODE);
    let call = story.world.call(3, secs(70), secs(10));
    story.until("it answers", |world| world.service.answers.contains_key(&call));
    heal_and_stop(story);
}

fn former_home(story: &mut Story) {
    story.run(0, 1, secs(10));
    story.run(0, 1, secs(10));
    story.world.run(secs(1));
    let job = serve(story, NODE, Program::Good);
    story.world.run(secs(1));
    story.world.isolate(HOME);
    serve(story, 0, Program::NeverReady);
    until_listed(story, job, ServiceState::Ready);
    heal_and_stop(story);
}
