//! Bugs that the simulator found in the core.

use gpuvine::core::jobs::JobState;
use gpuvine::core::jobs::stream::First;
use gpuvine::core::node::Input;
use gpuvine::model::id::{JobId, Term};
use gpuvine::model::task::Outcome;
use gpuvine::model::time::Duration;

use super::Scenario;
use super::story::{
    Story, all_see_all, has_ended, is_well, need, node, runs, secs, sees, state, waits,
};
use crate::sim::disk::{Image, Write};
use crate::sim::machine::{Opening, Temper};
use crate::sim::options::Fault;
use crate::sim::world::World;

pub(super) const ALL: &[Scenario] = &[
    ("an isolated founder joins the mesh again", &[1, 1, 1, 1], founder_cut_off),
    ("two nodes that lost each other reconnect", &[1, 1], two_dead),
    ("halves restarted during a split reconnect", &[1, 1, 1, 1, 1], restarted_halves),
    ("a controller can restart unnoticed", &[1, 1, 1, 1], unnoticed_restart),
    ("a node with an old disk joins again", &[1, 1, 1], old_disk),
    ("a job that its home has forgotten still runs", &[1, 1, 0, 0], forgotten_job),
    ("a laptop learns that all holders have lost its job", &[1, 1, 1, 0], lost_by_all),
    ("a laptop learns an end that the home has lost", &[1, 1, 1, 0], end_lost_by_home),
    ("a new home gets the waiting change of a laptop at once", &[1, 1, 1, 0], wish_for_new_home),
    ("an attempt lost from disk is not repeated", &[1, 1, 0], lost_attempt),
    ("a lost withdrawal is noticed later", &[1, 0, 0], lost_withdrawal),
    ("an impossible job is rejected during a link loss", &[1, 1, 2], impossible_lost),
    ("nodes learn of a lost claim later", &[1; 6], lost_claim),
    ("a queue place survives a split", &[1, 0, 0, 1, 0, 0], split_queue),
    ("a machine can replace its copy", &[1, 1, 1], in_its_place),
    ("a newer offer replaces a late stream", &[1, 0], late_stream),
    ("streams end with a daemon that never noticed their reset", &[1, 0], unnoticed_reset),
    ("a job with a deleted outcome is not repeated", &[4, 0, 0], given_up),
    ("a request survives changes of its reason", &[1, 0], busy_news),
    ("after a power cut, jobs wait for booting nodes", &[1, 4, 0], power_cut),
    ("a home killed during a start asks the node first", &[1, 0], killed_at_start),
    ("a home without other holders keeps a cancellation", &[1, 0, 0], cancelled_alone),
    ("of three nodes, one can restart before the home is lost", &[1, 0, 0], short_absence),
];

fn founder_cut_off(story: &mut Story) {
    // The others know the founder's address, but it knows none of theirs.
    story.world.machines[0].disk.image.reports.clear();
    story.world.isolate(0);
    story.until("it sees no other node", |world| sees(world, 0) == 0);
    story.until("no other node sees it", |world| (1..4).all(|at| sees(world, at) == 2));
    story.world.run(secs(60));
    story.world.heal();
    story.until("it is back", all_see_all);
}

fn two_dead(story: &mut Story) {
    for _ in 0..4 {
        story.world.isolate(0);
        story.until("each is alone", |world| sees(world, 0) == 0 && sees(world, 1) == 0);
        story.world.heal();
        story.until("they reconnect", all_see_all);
    }
}

fn restarted_halves(story: &mut Story) {
    story.world.split(&[0, 1]);
    story.until("the halves are apart", |world| sees(world, 0) == 1 && sees(world, 4) == 2);
    // Restarted daemons have no directory, so no node remembers the other half as dead.
    for machine in 0..5 {
        story.world.kill(machine);
    }
    story.world.run(secs(1));
    for machine in 0..5 {
        story.world.start(machine);
    }
    story.until("each half is complete", |world| sees(world, 0) == 1 && sees(world, 4) == 2);
    story.world.heal();
    story.until("they reconnect", all_see_all);
}

fn unnoticed_restart(story: &mut Story) {
    for _ in 0..5 {
        let Some(old) = story.controller(0) else { break };
        story.world.kill(old);
        // Too soon for any node to consider it dead.
        story.world.run(Duration::from_millis(20));
        story.world.start(old);
        story.until("the mesh recovers", is_well);
    }
}

fn old_disk(story: &mut Story) {
    let image = story.world.machines[2].disk.image.clone();
    for _ in 0..4 {
        story.world.kill(2);
        story.world.start(2);
        story.until("the mesh recovers", is_well);
    }
    story.world.power_off(2);
    story.world.run(secs(1));
    story.world.restore(2, image);
    story.world.start(2);
    story.until("all nodes see it", all_see_all);
    story.until("its incarnation is new", |world| {
        node(world, 2).is_some_and(|node| node.report().incarnation.0 > 5)
    });
}

/// Before the fix, the job waited until its home was off for half a minute.
fn forgotten_job(story: &mut Story) {
    let blocking = [0, 1].map(|home| story.run(home, 1, secs(60)));
    story.until("the GPUs are taken", |world| (0..2).all(|at| runs(world, at, blocking[at])));
    let image = story.world.machines[2].disk.image.clone();
    let job = story.submit(2, need(1), Temper { detached: true, ..Temper::default() });
    story.until("its record is stored", |world| {
        waits(world, 2, job) && node(world, 2).is_some_and(|it| !it.replicas().is_writing(job))
    });
    story.world.power_off(2);
    story.world.restore(2, image);
    story.world.start(2);
    story.until("all nodes see its home again", all_see_all);
    story.expect("its home does not know it", |world| state(world, 2, job).is_none());
    story.until("it has run", |world| (0..4).any(|at| has_ended(world, at, job)));
}

/// Makes the fourth machine a laptop that submits a job. Returns the servers' disks from before.
fn submit_on_laptop(story: &mut Story, runs_for: Duration) -> (JobId, [Image; 3]) {
    // With this fault, a machine without GPUs starts as a laptop.
    story.world.options.faults.0.insert(Fault::Sleep);
    story.world.power_off(3);
    story.world.start(3);
    story.until("the laptop is back", is_well);
    let images = [0, 1, 2].map(|server| story.world.machines[server].disk.image.clone());
    let job =
        story.submit(3, need(1), Temper { detached: true, runs: runs_for, ..Temper::default() });
    story.until("it runs", |world| runs(world, 3, job));
    (job, images)
}

fn end_lost_by_home(story: &mut Story) {
    let (job, images) = submit_on_laptop(story, secs(20));
    story.world.power_off(3);
    story.until("it has ended", |world| (0..3).any(|server| has_ended(world, server, job)));
    story.world.run(secs(5));
    let Some(home) = (0..3).find(|server| has_ended(&story.world, *server, job)) else { return };
    story.world.power_off(home);
    story.world.restore(home, images[home].clone());
    story.world.start(home);
    story.world.run(secs(30));
    story.world.start(3);
    story.until("the laptop knows the end", |world| has_ended(world, 3, job));
}

fn lost_by_all(story: &mut Story) {
    let (job, images) = submit_on_laptop(story, secs(600));
    for (server, image) in images.into_iter().enumerate() {
        story.world.power_off(server);
        story.world.restore(server, image);
    }
    (0..3).for_each(|server| story.world.start(server));
    story.until("the laptop gives it up", |world| has_ended(world, 3, job));
}

/// The laptop repeats its change with growing pauses while the job has no home.
fn wish_for_new_home(story: &mut Story) {
    const LAPTOP: usize = 3;
    story.make_laptops();
    let temper = Temper { runs: secs(60), detached: true, held: true, ..Temper::default() };
    let job = story.submit(LAPTOP, need(1), temper);
    story.world.run(secs(5));
    let home = |world: &World| {
        let copy = node(world, LAPTOP)?.jobs().find(job)?;
        world.machine_of(copy.copy_of?.node)
    };
    story.expect("a server is the home", |world| home(world).is_some());
    let Some(first) = home(&story.world) else { return };

    story.world.leave(first);
    story.world.hold(LAPTOP, job, false);
    story.until("the job has a new home", |world| home(world) != Some(first));
    story.world.run(secs(1));

    story.expect("the job runs", |world| runs(world, LAPTOP, job));
}

fn lost_attempt(story: &mut Story) {
    story.world.starts_fail = true;
    let job = story.run(2, 1, secs(2));
    story.until("a refused attempt is on disk", |world| {
        let on_disk = world.machines[2].disk.image.jobs.get(&job);
        on_disk.is_some_and(|record| matches!(record.state, JobState::Starting { .. }))
    });
    let before = story.world.machines[2].disk.clone();
    story.world.starts_fail = false;
    story.until("a later attempt runs", |world| runs(world, 2, job));
    // Lose everything that was written since then.
    story.world.power_off(2);
    story.world.machines[2].disk = before.copy();
    story.world.start(2);
    story.until("the job is reported as lost", |world| {
        let lost = |state: &JobState| {
            matches!(state, JobState::Ended { outcome: Outcome::Lost { .. }, .. })
        };
        state(world, 2, job).is_none_or(lost)
    });
}

/// Before the fix, users were told to submit the job again although its task ran to its end.
fn killed_at_start(story: &mut Story) {
    story.world.run(secs(1));
    // No commit is scheduled for this write and those that follow: they are only in the journal.
    let is_first = story.world.machines[1].disk.ask(Write::Term(Term(0)));
    story.expect("the disk was idle", |_| is_first);
    let job = story.run(1, 1, secs(30));
    let starts = |world: &World| world.machines[0].running().next().is_some();
    story.until_the_moment("its task runs", starts);
    story.expect("the database does not have the start", |world| {
        let record = world.machines[1].disk.image.jobs.get(&job);
        record.is_none_or(|record| matches!(record.state, JobState::Waiting { .. }))
    });
    story.world.kill(1);
    story.world.run(secs(1));
    story.world.start(1);
    story.until("it is found again", |world| runs(world, 1, job));
    story.until("its end is known", |world| {
        let exited = |state: &JobState| {
            matches!(state, JobState::Ended { outcome: Outcome::Exited { code: 0 }, .. })
        };
        state(world, 1, job).is_some_and(exited)
    });
}

/// A detached job of machine 1 that waits, because one of machine 0 has the only GPU for a while.
fn waiting_detached(story: &mut Story) -> JobId {
    let blocking = story.run(0, 1, secs(100));
    story.until("the GPU is taken", |world| runs(world, 0, blocking));
    let job = story.submit(1, need(1), Temper { detached: true, ..Temper::default() });
    story.until("its record is stored", |world| {
        waits(world, 1, job) && node(world, 1).is_some_and(|it| !it.replicas().is_writing(job))
    });
    job
}

/// Found by reading the code. Before the fix, the job ran, although its user had been told that
/// this node keeps the cancellation.
fn cancelled_alone(story: &mut Story) {
    let job = waiting_detached(story);
    (0..3).for_each(|machine| story.world.power_off(machine));
    story.world.start(1);
    story.world.run(secs(1));
    story.world.cancel(1, job, false);
    story.world.run(secs(1));
    story.world.kill(1);
    (0..3).for_each(|machine| story.world.start(machine));
    story.until("it is rejected", |world| {
        matches!(state(world, 1, job), Some(JobState::Rejected { .. }))
    });
}

/// Found by reading the code. Before the fix, the home had the only record five seconds after the
/// other node was gone, and so the job waited until the home was back.
fn short_absence(story: &mut Story) {
    let job = waiting_detached(story);
    story.world.power_off(2);
    story.world.run(secs(30));
    story.world.power_off(1);
    story.world.run(secs(1));
    story.world.start(2);
    story.until("it has run", |world| [0, 2].iter().any(|home| has_ended(world, *home, job)));
}

fn lost_withdrawal(story: &mut Story) {
    let holder = story.run(1, 1, secs(20));
    story.until("the GPU is taken", |world| runs(world, 1, holder));
    let job = story.run(2, 1, secs(1));
    story.until("it waits", |world| waits(world, 2, job));
    story.world.network.lossy = 1.0;
    story.world.cancel(2, job, false);
    story.world.network.lossy = 0.0;
    story.world.run(secs(1));
    story.expect("the controller does not know", |world| {
        (0..3).any(|at| node(world, at).is_some_and(|node| node.controller().waiting() > 0))
    });
}

fn impossible_lost(story: &mut Story) {
    let Some(controller) = story.controller(0) else { return };
    let lost = story.world.machines[2].id;
    story.world.input(controller, Input::Unlinked(lost));
    let asker = (controller + 1) % 2;
    let (never, later) = (story.run(asker, 9, secs(1)), story.run(asker, 2, secs(1)));
    story.world.run(Duration::from_millis(100));
    story.expect("the impossible job is rejected", |world| {
        matches!(state(world, asker, never), Some(JobState::Rejected { .. }))
    });
    story.expect("the other job waits", |world| waits(world, asker, later));
    let link = story.world.network.link(controller, 2);
    if let Some(link) = link {
        story.world.reset(link, None);
    }
    story.until("it has run", |world| has_ended(world, asker, later));
}

fn lost_claim(story: &mut Story) {
    let Some(old) = story.controller(0) else { return };
    story.world.network.gossip_loss = 1.0;
    story.world.network.lossy = 1.0;
    story.world.kill(old);
    let claims = |world: &World| {
        (0..6).any(|at| node(world, at).is_some_and(|node| node.election().is_controller()))
    };
    story.until("a node claims a term", claims);
    story.world.network.lossy = 0.0;
    story.until("all nodes follow the same controller", |world| {
        let leads: Vec<_> = (0..6)
            .filter_map(|at| node(world, at))
            .map(|node| node.election().leadership())
            .collect();
        leads.len() == 5 && leads.windows(2).all(|two| two[0] == two[1])
    });
}

fn split_queue(story: &mut Story) {
    for home in [1, 4] {
        let job = story.run(home, 1, secs(100));
        story.until("a GPU is taken", |world| runs(world, home, job));
    }
    story.world.split(&[0, 1, 2]);
    story.until("each half has a controller", |world| {
        let leadership = |at: usize| node(world, at).and_then(|node| node.election().leadership());
        sees(world, 0) == 2 && sees(world, 3) == 2 && leadership(0) != leadership(3)
    });
    for _ in 0..3 {
        story.run(2, 1, secs(1));
        story.run(5, 1, secs(1));
        story.world.run(Duration::from_millis(50));
    }
    story.world.run(secs(5));
    story.world.heal();
    story.until("they reconnect", all_see_all);
}

fn in_its_place(story: &mut Story) {
    let Some(copy) = story.world.copy(1) else { return };
    story.world.kill(1);
    story.world.start(copy);
    let shows = |world: &World, machine: usize| {
        let id = world.machines[1].id;
        let report = node(world, 0).and_then(|node| Some(node.directory().get(id)?.report()));
        report.is_some_and(|report| report.gpu(&world.machines[machine].gpus[0].uuid).is_some())
    };
    story.until("the others see the copy", |world| shows(world, copy));
    story.world.run(secs(10));
    story.world.remove(copy);
    story.world.run(secs(30));
    // It has the same incarnation and version as its copy had.
    story.world.start(1);
    story.until("the others see the original", |world| shows(world, 1));
}

/// The streams that machine 1 is opening.
fn opening(world: &World) -> impl Iterator<Item = &Opening> {
    world.machines[1].memory.openings.iter()
}

/// Found with real daemons. Their homes kept one stream, those of the simulator kept many.
fn late_stream(story: &mut Story) {
    let job = story.run(1, 1, secs(1));
    story.until_the_moment("it is offered", |world| !world.streams.is_empty());
    for link in story.world.network.of(1) {
        story.world.reset(link, None);
    }
    story.until_the_moment("its home reconnects", |world| opening(world).count() == 1);
    let node = story.world.machines[0].id;
    story.world.input(1, Input::Linked(node));
    story.expect("it opens two streams", |world| opening(world).count() == 2);
    let Some(late) = story.world.machines[1].memory.openings.pop() else { return };
    let offered =
        |world: &World| opening(world).find(|it| matches!(it.first, First::Open(_))).cloned();
    story.until_the_moment("it is offered again", |world| offered(world).is_some());
    let Some(again) = offered(&story.world) else { return };
    // Both nodes may have dialled, and only one of the two links is left.
    let late = Opening { on: again.on, ..late };
    let number = late.number;
    story.world.machines[1].memory.openings.push(late);
    story.world.on_opened(1, number);
    story.world.on_opened(1, again.number);
    story.until("it has run", |world| has_ended(world, 1, job));
}

fn unnoticed_reset(story: &mut Story) {
    let job = story.run(1, 1, secs(5));
    story.until("it runs", |world| runs(world, 1, job));
    for link in story.world.network.of(0) {
        story.world.reset(link, None);
    }
    story.world.kill(0);
    story.expect("none is open", |world| world.streams.values().all(|it| !it.node_open));
}

fn given_up(story: &mut Story) {
    story.world.options.faults.0.insert(Fault::Prune);
    for _ in 0..3 {
        let job = story.run(1, 1, secs(3));
        story.until("it runs", |world| runs(world, 1, job));
    }
    let job = story.run(1, 1, Duration::from_millis(10));
    let running = |world: &World| world.machines[0].running().count();
    story.until_the_moment("the last one starts", |world| running(world) == 4);
    // Its home learns neither that it was accepted nor how the jobs end.
    story.world.isolate(1);
    story.until("its outcome is deleted", |world| world.machines[0].processes.len() == 2);
    story.world.run(secs(30));
    story.world.heal();
    story.until("the job is reported as lost", |world| {
        let state = state(world, 1, job);
        matches!(state, Some(JobState::Ended { outcome: Outcome::Lost { .. }, .. }))
    });
}

fn busy_news(story: &mut Story) {
    let job = story.run(1, 1, secs(2));
    story.until("it runs", |world| runs(world, 1, job));
    for _ in 0..60 {
        story.run(1, 1, secs(2));
    }
    // The wait reasons change every two seconds for two minutes. No request may be dropped and lose
    // its place.
    for left in (0..60).rev() {
        story.until("the next job starts", |world| {
            let waiting = node(world, 0).map_or(0, |node| node.controller().waiting())
                + node(world, 1).map_or(0, |node| node.controller().waiting());
            waiting == left
        });
    }
}

/// Found by reading the code. Before the fix, the first running node only knew about its own GPUs.
fn power_cut(story: &mut Story) {
    (0..3).for_each(|machine| story.world.power_off(machine));
    story.world.run(secs(10));
    story.world.start(0);
    story.until("the first node works alone", |world| {
        node(world, 0).is_some_and(|node| node.election().is_controller())
    });
    let (later, never) = (story.run(0, 4, secs(1)), story.run(0, 5, secs(1)));
    story.world.run(secs(5));
    story.expect("a job for a missing node waits", |world| waits(world, 0, later));
    story.expect("an impossible job is rejected", |world| {
        matches!(state(world, 0, never), Some(JobState::Rejected { .. }))
    });
    story.world.start(1);
    story.until("it has run", |world| has_ended(world, 0, later));
    story.world.start(2);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::sabotage::Sabotage;

    /// A home that keeps the late stream waits forever. Before the fix, the daemon did so.
    #[test]
    fn a_home_that_keeps_its_stream_is_seen() {
        let mut story = Story::of(&[1, 0]);
        story.world.sabotage = Some(Sabotage::KeepStreams);
        late_stream(&mut story);
        assert_eq!(story.world.violation().map(|broken| broken.rule), Some("the_story_goes_on"));
    }
}
