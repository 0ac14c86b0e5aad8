//! Notifications of jobs whose attempts, homes and holders change.

use gpuvine::core::jobs::replicas::record;
use gpuvine::model::id::JobId;
use gpuvine::model::notify::NotifyEvent;

use super::Scenario;
use super::story::{Story, has_ended, is_well, need, runs, secs};
use crate::sim::machine::Temper;
use crate::sim::options::Fault;
use crate::sim::world::World;

pub(crate) const RESTARTS: &str = "a job that starts again notifies its start once";

pub(super) const ALL: &[Scenario] = &[
    (RESTARTS, &[1, 0, 0], restarts),
    ("a notification outlives one holder after the other", &[1, 0, 0, 0, 0], holders_vanish),
    ("a notification that its home has forgotten is sent", &[1, 0, 0, 0], forgotten_by_home),
    ("a holder that missed the end loses the URL", &[1, 0, 0], missed_end),
    ("a holder that was replaced loses the URL", &[1, 0, 0, 0, 0], replaced_holder),
    ("the only holder notifies after a crash in its takeover", &[1, 0], crash_in_takeover),
];

/// Submits a job on the second machine, and waits until it runs.
fn submit(story: &mut Story) -> JobId {
    let notify_on = &[NotifyEvent::End];
    let temper = Temper { detached: true, runs: secs(5), notify_on, ..Temper::default() };
    let job = story.submit(1, need(1), temper);
    story.until("it runs", |world| runs(world, 1, job));
    job
}

/// Lets a job end while the receiver is down.
fn end_unnotified(story: &mut Story) -> JobId {
    story.world.receiver_is_down = true;
    let job = submit(story);
    story.until("it has ended", |world| has_ended(world, 1, job));
    story.world.run(secs(2));
    job
}

fn other_holder(world: &World, job: JobId) -> usize {
    let holds = |at: &usize| world.machines[*at].disk.image.registers.contains_key(&job);
    (2..world.machines.len()).find(holds).unwrap_or(0)
}

fn has_arrived(world: &World, job: JobId) -> bool {
    world.notified.contains(&(job, false))
}

/// Each attempt ends while the request for the start may be waiting for its answer.
fn restarts(story: &mut Story) {
    let (notify_on, runs) = (&[NotifyEvent::Start, NotifyEvent::End], secs(1) / 20);
    let temper = Temper { detached: true, code: 1, retries: 2, ..Temper::default() };
    for _ in 0..20 {
        let job = story.submit(1, need(1), Temper { runs, notify_on, ..temper });
        story.until("its end has arrived", |world| has_arrived(world, job));
    }
}

fn holders_vanish(story: &mut Story) {
    let job = end_unnotified(story);
    story.world.remove(other_holder(&story.world, job));
    story.world.run(secs(60));
    story.world.remove(1);
    story.world.receiver_is_down = false;
    story.until("it has arrived", |world| has_arrived(world, job));
}

fn forgotten_by_home(story: &mut Story) {
    let image = story.world.machines[1].disk.image.clone();
    let job = end_unnotified(story);
    story.world.power_off(1);
    story.world.restore(1, image);
    story.world.start(1);
    story.world.receiver_is_down = false;
    story.until("it has arrived", |world| has_arrived(world, job));
}

fn missed_end(story: &mut Story) {
    let job = submit(story);
    story.world.kill(2);
    story.until("it has arrived", |world| has_arrived(world, job));
    story.world.run(secs(10));
    // The home forgets that a holder lacks its last write.
    story.world.kill(1);
    story.world.start(1);
    story.world.start(2);
    story.until("no disk has the URL", |world| world.notifications_at_rest().is_ok());
}

fn replaced_holder(story: &mut Story) {
    let job = end_unnotified(story);
    let holder = other_holder(&story.world, job);
    story.world.kill(holder);
    story.world.run(secs(60));
    story.world.start(holder);
    story.world.run(secs(30));
    story.world.receiver_is_down = false;
    story.until("its disk has a record without the URL", |world| {
        let register = world.machines[holder].disk.image.registers.get(&job);
        let notify = register.and_then(|it| record(it.replica()?)?.spec.notify);
        notify.is_some_and(|it| !it.has_url())
    });
}

fn crash_in_takeover(story: &mut Story) {
    // With this fault, a machine without GPUs starts as a laptop.
    story.world.options.faults.0.insert(Fault::Sleep);
    story.world.power_off(1);
    story.world.start(1);
    story.until("the laptop is back", is_well);
    story.world.receiver_is_down = true;
    let temper = Temper { detached: true, notify_on: &[NotifyEvent::End], ..Temper::default() };
    let job = story.submit(1, need(1), temper);
    story.world.cancel(1, job, false);
    story.world.run(secs(1));
    story.world.power_off(1);
    story.until_the_moment("the server has stored that it is the home", |world| {
        let server = &world.machines[0];
        let replica = server.disk.image.registers.get(&job).and_then(|it| it.replica());
        replica.is_some_and(|it| it.home == server.id)
    });
    story.world.power_off(0);
    // The record of the job was not synced yet.
    story.world.machines[0].disk.image.jobs.remove(&job);
    story.world.start(0);
    story.world.receiver_is_down = false;
    story.until("it has arrived", |world| has_arrived(world, job));
}
