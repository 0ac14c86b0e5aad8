//! Problems that users of other systems reported, and the correct behaviour.

use gpuvine::core::jobs::{JobState, Rejection};
use gpuvine::model::contact::ContactLimit;
use gpuvine::model::id::NodeId;
use gpuvine::model::report::GpuHealth;
use gpuvine::model::time::Duration;

use super::Scenario;
use super::story::{
    Story, all_see_all, has_ended, is_well, need, node, runs, secs, sees, state, waits,
};
use crate::sim::machine::Temper;
use crate::sim::world::World;

pub(crate) const LOST_NODE: &str = "a job leaves a lost node if its user allows it";
pub(crate) const LOST_NODE_OF_ELEMENT: &str = "an element of an array does so, too";

pub(crate) const LOST_BEFORE_START: &str = "a job leaves a node that is lost before its start";
pub(crate) const LOST_HALF: &str = "a job on two nodes ends if one is lost, also if it is the home";

pub(super) const ALL: &[Scenario] = &[
    ("a lost GPU does not affect the others of its node", &[0, 4], one_gpu_lost),
    ("a leased GPU that breaks is counted once", &[1, 1], leased_gpu_breaks),
    ("a node restarted five times is the same node", &[1, 1, 1], five_restarts),
    ("a node that left can come back", &[1, 1, 1], leave_and_return),
    ("a slow node does not make others look dead", &[1; 6], slow_node),
    ("a request of an old term blocks no GPU", &[1, 1, 0], stale_request),
    ("a controller stopped for 90 s kills nothing", &[1, 2, 1], stalled_controller),
    ("ten controllers fail one by one", &[1, 1, 1, 1], ten_takeovers),
    ("a start whose answer is lost happens once", &[0, 1], lost_answer),
    ("a refused start frees its GPU", &[0, 1], refused_start),
    ("a task cancelled while offline stops later", &[0, 1, 0], stop_offline),
    ("a big job is not starved by small ones", &[4, 0], big_job),
    ("an impossible job is rejected at once", &[2, 1, 0], impossible),
    ("one job on an idle mesh starts at once", &[1, 1, 0], idle_mesh),
    ("cancelling works in every state", &[0, 1], cancel_everywhere),
    ("a flapping node causes no election", &[1, 1, 1, 1], flapping_member),
    ("a lost home does not block the queue", &[1, 0, 0], vanished_home),
    ("a copy of a machine stops by itself", &[1, 1, 1], copied),
    ("a copy stops when its original returns", &[1, 1, 1], copied_meanwhile),
    ("a killed home finds its job again", &[1, 1, 0], killed_home),
    (LOST_NODE, &[0, 1, 1, 0], |story| lost_node(story, 0)),
    (LOST_NODE_OF_ELEMENT, &[0, 1, 1, 0], |story| lost_node(story, 1)),
    (LOST_HALF, &[1, 1], lost_half),
    (LOST_BEFORE_START, &[0, 1, 1, 0], lost_before_start),
    ("a minute after a node is lost, three others store the job", &[1, 0, 0, 0, 0], lost_holders),
    ("a record does not move to nodes that have just died", &[1, 0, 0], dead_holders),
    ("a GPU with an unkillable process is not reused", &[0, 2], stuck),
    ("two jobs that want the same nodes never keep half of them each", &[1, 1, 1], two_on_all),
];

/// A job, or an array with this many elements.
fn lost_node(story: &mut Story, elements: u32) {
    let contact_limit = Some(ContactLimit(20));
    let temper = Temper { runs: secs(40), detached: true, contact_limit, ..Temper::default() };
    let temper = Temper { elements, ..temper };
    let job = story.submit(0, need(1), temper);
    let at =
        |world: &World| (1..3).find(|machine| world.machines[*machine].running().next().is_some());
    story.until("it runs", |world| {
        let batches = node(world, 0).into_iter().flat_map(|home| home.jobs().batches(job));
        let mut tasks = batches.map(|batch| batch.spec.id).chain([job]);
        tasks.any(|job| runs(world, 0, job))
    });
    let Some(lost) = at(&story.world) else { return };
    story.world.isolate(lost);
    story.world.run(secs(19));
    story.expect("its task still runs", |world| at(world) == Some(lost));
    story.until("it runs elsewhere", |world| at(world) == Some(3 - lost));
    story.until("it has ended", |world| has_ended(world, 0, job));
}

/// The node sleeps with the offer and must not start the task when it wakes up.
fn lost_before_start(story: &mut Story) {
    let contact_limit = Some(ContactLimit(20));
    let temper = Temper { runs: secs(60), detached: true, contact_limit, ..Temper::default() };
    let job = story.submit(0, need(1), temper);
    let leases =
        |world: &World, at: usize| node(world, at).is_some_and(|it| it.ledger().tasks() > 0);
    story.until_the_moment("a node has accepted it", |world| leases(world, 1) || leases(world, 2));
    let lost = if leases(&story.world, 1) { 1 } else { 2 };
    story.world.freeze(lost, true);
    story.until("it runs elsewhere", |world| runs(world, 0, job));
    story.world.thaw(lost);
    story.until("it has ended", |world| has_ended(world, 0, job));
}

fn lost_holders(story: &mut Story) {
    let temper = Temper { runs: secs(240), detached: true, ..Temper::default() };
    let job = story.submit(0, need(1), temper);
    let are_up = |world: &World| {
        let is_up = |id: &&NodeId| {
            world.machines.iter().any(|machine| machine.id == **id && machine.node.is_some())
        };
        let holders = node(world, 0).and_then(|node| node.replicas().holders(job));
        holders.map_or(0, |holders| holders.nodes.iter().filter(is_up).count()) == 3
    };
    story.until("three nodes store it", are_up);
    for lost in 1..3 {
        story.world.kill(lost);
        story.world.run(secs(60));
        story.expect("three nodes store it again", are_up);
    }
    (1..3).for_each(|lost| story.world.start(lost));
    story.until("it has ended", |world| has_ended(world, 0, job));
}

fn dead_holders(story: &mut Story) {
    (1..3).for_each(|other| story.world.kill(other));
    story.world.run(secs(60));
    let temper = Temper { runs: secs(60), detached: true, ..Temper::default() };
    let job = story.submit(0, need(1), temper);
    story.world.run(secs(20));
    (1..3).for_each(|other| story.world.start(other));
    // Until just before the home looks for holders.
    story.world.run(Duration::from_millis(4_800));
    (1..3).for_each(|other| story.world.kill(other));
    story.world.run(secs(60));
    story.expect("its end is stored", |world| {
        has_ended(world, 0, job) && node(world, 0).is_some_and(|it| !it.replicas().is_writing(job))
    });
    (1..3).for_each(|other| story.world.start(other));
}

fn lost_half(story: &mut Story) {
    let contact_limit = Some(ContactLimit(20));
    let temper = Temper { runs: secs(600), nodes: 2, contact_limit, ..Temper::default() };
    story.submit(0, need(1), temper);
    let runs = |world: &World, machine: usize| world.machines[machine].running().next().is_some();
    story.until("both tasks run", |world| runs(world, 0) && runs(world, 1));
    story.world.remove(0);
    story.world.run(secs(180));
    story.expect("the other task has ended", |world| !runs(world, 1));
}

fn two_on_all(story: &mut Story) {
    let contact_limit = Some(ContactLimit::DEFAULT);
    let temper = Temper { runs: secs(1), nodes: 3, contact_limit, ..Temper::default() };
    // Without optimization, more would take minutes.
    for round in 0..if cfg!(debug_assertions) { 100 } else { 1_000 } {
        let begun = story.world.now;
        let first = story.submit(0, need(1), temper);
        // Their messages meet differently each time.
        story.world.run(Duration::from_micros(round * 10));
        let second = story.submit(2, need(1), temper);
        let is_over = |world: &World| has_ended(world, 0, first) && has_ended(world, 2, second);
        story.until("both have run", is_over);
        // Each takes nine seconds, because its tasks do not end together.
        let time = |world: &World| world.now.since(begun);
        story.expect("none waits for another half", |world| time(world) < secs(2 * 9 + 10));
    }
}

fn one_gpu_lost(story: &mut Story) {
    let lost = story.world.machines[1].gpus[3].uuid.clone();
    story.world.machines[1].gone_gpus.insert(lost.clone());
    story.world.look(1);
    let job = story.run(0, 3, secs(60));
    story.until("the job runs on three GPUs", |world| runs(world, 0, job));
    story.expect("the lost GPU is shown as broken", |world| {
        let report = node(world, 1).map(|node| node.report().clone());
        report
            .and_then(|report| report.gpu(&lost).map(|gpu| gpu.health.clone()))
            .is_some_and(|health| matches!(health, GpuHealth::Broken(_)))
    });
}

fn leased_gpu_breaks(story: &mut Story) {
    let job = story.run(0, 1, secs(30));
    story.until("it runs", |world| runs(world, 0, job));
    for machine in 0..2 {
        let gpus = story.world.machines[machine].gpus.clone();
        story.world.machines[machine].gone_gpus.extend(gpus.into_iter().map(|gpu| gpu.uuid));
        story.world.look(machine);
    }
    let next = story.run(1, 1, secs(1));
    story.until("the next job waits", |world| waits(world, 1, next));
    story.until("the first job ends", |world| has_ended(world, 0, job));
    story.expect("the next job still waits", |world| waits(world, 1, next));
}

fn five_restarts(story: &mut Story) {
    for _ in 0..5 {
        story.world.kill(2);
        story.world.run(secs(1));
        story.world.start(2);
        story.until("the mesh recovers", is_well);
    }
    story.expect("three nodes are known, the third after six starts", |world| {
        node(world, 0).is_some_and(|seen| {
            let third = seen.directory().get(world.machines[2].id);
            seen.directory().len() == 3
                && third.is_some_and(|entry| entry.report().incarnation.0 >= 6)
        })
    });
}

fn leave_and_return(story: &mut Story) {
    story.world.leave(1);
    story.until("it is gone", |world| sees(world, 0) == 1 && sees(world, 2) == 1);
    story.world.run(secs(30));
    story.world.start(1);
    story.until("it is back", is_well);
}

fn slow_node(story: &mut Story) {
    for _ in 0..5 {
        story.world.freeze(5, false);
        for _ in 0..20 {
            story.world.run(Duration::from_millis(100));
            for good in 0..5 {
                story.expect("the others see each other", |world| sees(world, good) >= 4);
            }
        }
        story.world.thaw(5);
        story.world.run(secs(3));
    }
}

fn stale_request(story: &mut Story) {
    let (one, two) = (story.run(2, 1, secs(5)), story.run(2, 1, secs(5)));
    story.until("both GPUs are taken", |world| runs(world, 2, one) && runs(world, 2, two));
    let waiting = story.run(2, 1, secs(1));
    story.until("the third waits", |world| waits(world, 2, waiting));
    story.world.kill(0);
    story.world.power_off(2);
    story.until("there is a new controller", |world| {
        node(world, 1).is_some_and(|node| node.election().is_controller())
    });
}

fn stalled_controller(story: &mut Story) {
    let job = story.run(2, 2, secs(150));
    story.until("it runs", |world| runs(world, 2, job));
    let Some(old) = story.controller(2) else { return };
    story.world.freeze(old, false);
    story.until("there is a new controller", |world| {
        node(world, 2)
            .and_then(|node| node.election().leadership())
            .is_some_and(|leadership| leadership.controller != world.machines[old].id)
    });
    story.world.run(secs(90));
    story.world.thaw(old);
    story.world.run(secs(10));
    story.expect("it still runs", |world| runs(world, 2, job));
}

fn ten_takeovers(story: &mut Story) {
    for _ in 0..10 {
        let Some(old) = story.controller(0).or_else(|| story.controller(1)) else { break };
        story.world.kill(old);
        let asker = (old + 1) % 4;
        let job = story.run(asker, 1, Duration::from_millis(100));
        story.until("a new job runs", |world| has_ended(world, asker, job));
        story.world.start(old);
        story.until("the mesh recovers", is_well);
    }
}

fn lost_answer(story: &mut Story) {
    let job = story.run(0, 1, secs(5));
    story.until("it is leased", |world| {
        node(world, 1).is_some_and(|node| node.ledger().tasks() == 1)
    });
    for link in story.world.network.of(1) {
        story.world.reset(link, None);
    }
    story.until("its home has found it again", |world| runs(world, 0, job));
    story.until("it ends", |world| has_ended(world, 0, job));
}

fn refused_start(story: &mut Story) {
    // Nothing can be started until its machine is up again.
    story.world.starts_fail = true;
    let job = story.run(0, 1, secs(1));
    story.world.run(secs(5));
    story.expect("it has not run", |world| !has_ended(world, 0, job));
    story.world.starts_fail = false;
    story.until("it has run", |world| has_ended(world, 0, job));
}

fn vanished_home(story: &mut Story) {
    let job = story.run(1, 1, secs(30));
    story.until("it runs", |world| runs(world, 1, job));
    story.run(1, 1, secs(30));
    let next = story.run(2, 1, secs(1));
    story.until("two wait", |world| node(world, 0).is_some_and(|n| n.controller().waiting() == 2));
    story.world.remove(1);
    story.world.run(secs(15));
    story.expect("its task keeps running", |world| world.machines[0].running().count() == 1);
    // Requests of a lost home do not block later ones.
    story.until("the next job ends", |world| has_ended(world, 2, next));
    story
        .expect("the lost home's job does not run", |world| world.machines[0].processes.len() == 2);
}

fn copied(story: &mut Story) {
    let job = story.run(1, 1, secs(40));
    story.until("it runs", |world| runs(world, 1, job));
    let copy = story.world.copy(1);
    story.expect("there is a copy", |_| copy.is_some());
    let Some(copy) = copy else { return };
    story.world.start(copy);
    story.world.run(secs(10));
    story.expect("the copy has stopped", |world| !world.machines[copy].is_up());
    let leadership = |world: &World| node(world, 0).and_then(|node| node.election().leadership());
    let before = leadership(&story.world);
    for _ in 0..5 {
        story.world.start(copy);
        story.world.run(secs(3));
        story.run(0, 1, secs(1));
        story.run(2, 1, secs(1));
    }
    story.expect("the controller is the same", |world| leadership(world) == before);
    story.expect("the job is still running", |world| runs(world, 1, job));
    story.until("it has ended once", |world| has_ended(world, 1, job));
}

/// The original cannot be reached while its copy starts, so the copy takes its place. The original
/// started earlier, so the copy stops when the original returns.
fn copied_meanwhile(story: &mut Story) {
    story.world.run(secs(30));
    story.world.isolate(1);
    story.world.run(secs(30));
    let copy = story.world.copy(1);
    story.expect("there is a copy", |_| copy.is_some());
    let Some(copy) = copy else { return };
    story.world.heal();
    story.world.isolate(1);
    story.world.start(copy);
    story.world.run(secs(20));
    story.expect("the copy is running", |world| world.machines[copy].is_up());
    story.world.heal();
    story.until("the copy has stopped", |world| !world.machines[copy].is_up());
    story.expect("the original still runs", |world| world.machines[1].is_up());
}

fn stop_offline(story: &mut Story) {
    let job = story.run(0, 1, secs(3_000));
    story.until("it runs", |world| runs(world, 0, job));
    story.world.isolate(1);
    story.world.run(secs(20));
    story.world.cancel(0, job, false);
    story.world.run(secs(20));
    story.expect("the task still runs", |world| world.machines[1].running().count() == 1);
    story.world.heal();
    story.until("it ends", |world| has_ended(world, 0, job));
}

fn big_job(story: &mut Story) {
    // GPUs are kept for it because the time limits of the small ones end soon.
    let small = Temper { runs: secs(2), limit_secs: Some(1_800), ..Temper::default() };
    for _ in 0..4 {
        story.submit(1, need(1), small);
    }
    let big = story.run(1, 4, secs(1));
    for _ in 0..100 {
        story.submit(0, need(1), small);
        story.world.run(Duration::from_millis(400));
    }
    story.expect("the big job has run", |world| has_ended(world, 1, big));
}

fn impossible(story: &mut Story) {
    let job = story.run(2, 999, secs(1));
    story.world.run(Duration::from_millis(100));
    story.expect("it is rejected with the number of available GPUs", |world| {
        let Some(JobState::Rejected { why, .. }) = state(world, 2, job) else { return false };
        matches!(why, Rejection::Infeasible { best } if best.gpus == 2)
    });
}

fn idle_mesh(story: &mut Story) {
    let job = story.run(2, 1, secs(10));
    story.world.run(Duration::from_millis(200));
    story.expect("it runs", |world| runs(world, 2, job));
}

fn cancel_everywhere(story: &mut Story) {
    let tempers = [
        Temper { runs: secs(100), ..Temper::default() },
        Temper { runs: secs(100), ignores_term: true, lingers: secs(3), ..Temper::default() },
    ];
    // Cancel at every stage, from before the grant until long after the start.
    for step in 0..60 {
        for temper in tempers {
            let job = story.submit(0, need(1), temper);
            story.world.run(Duration::from_micros(step * 400));
            story.world.cancel(0, job, false);
            story.world.run(secs(15));
            story.expect("nothing is left", |world| {
                let ended = state(world, 0, job).is_some_and(JobState::is_ended);
                let leases = node(world, 1).map_or(9, |node| node.ledger().tasks());
                ended && world.machines[1].running().next().is_none() && leases == 0
            });
        }
    }
}

fn flapping_member(story: &mut Story) {
    let job = story.run(1, 1, secs(100));
    story.until("it runs", |world| runs(world, 1, job));
    let before = node(&story.world, 0).map(|node| node.election().term());
    for _ in 0..10 {
        story.world.kill(3);
        story.world.run(secs(1));
        story.world.start(3);
        story.world.run(secs(2));
    }
    story.until("all nodes see each other", all_see_all);
    story.expect("the term is the same", |world| {
        node(world, 0).map(|node| node.election().term()) == before
    });
    story.expect("the task is still running", |world| runs(world, 1, job));
}

fn killed_home(story: &mut Story) {
    let job = story.run(2, 1, secs(60));
    story.until("it runs", |world| runs(world, 2, job));
    story.world.run(secs(1));
    story.world.kill(2);
    story.world.run(secs(10));
    story.world.start(2);
    story.until("it is found again", |world| runs(world, 2, job));
    story.until("its end is known", |world| has_ended(world, 2, job));
}

fn stuck(story: &mut Story) {
    let unkillable = secs(120);
    let temper = Temper { runs: secs(500), unkillable, ignores_term: true, ..Temper::default() };
    let job = story.submit(0, need(1), temper);
    story.until("it runs", |world| runs(world, 0, job));
    story.world.cancel(0, job, true);
    story.world.run(secs(20));
    let (one, two) = (story.run(0, 1, secs(30)), story.run(0, 1, secs(1)));
    story.until("the next job gets the other GPU", |world| runs(world, 0, one));
    story.expect("the last job waits", |world| waits(world, 0, two));
    story.until("all end", |world| [job, one, two].iter().all(|job| has_ended(world, 0, *job)));
}
