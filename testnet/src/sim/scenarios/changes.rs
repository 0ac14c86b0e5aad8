//! A user changes a job on a server that another server replaces as the job's home.

use gpuvine::core::jobs::{self, JobRecord};
use gpuvine::core::node::Input;
use gpuvine::model::contact::ContactLimit;
use gpuvine::model::id::JobId;

use super::Scenario;
use super::story::{Story, has_ended, need, node, secs, sees, state, waits};
use crate::sim::machine::Temper;
use crate::sim::world::World;

pub(super) const ALL: &[Scenario] = &[
    ("an old release does not undo a hold at the next home", &[1, 1], old_release),
    ("a release takes effect on a home that has missed the hold", &[1, 1, 1], late_release),
    ("a replaced home passes on a cancellation after its restart", &[1, 1], late_cancellation),
    ("what a server cancels while it is cut off stays cancelled", &[1, 1, 0], |story| {
        lone_cancellation(story, |_| {});
    }),
    ("what a server cancels while it is cut off outlives its restart", &[1, 1, 0], |story| {
        lone_cancellation(story, |world| {
            world.kill(FIRST);
            world.start(FIRST);
        });
    }),
    ("what a server holds while it is cut off does not start", &[1, 1], lone_hold),
];

const FIRST: usize = 0;
const SECOND: usize = 1;
const LAPTOP: usize = 2;

/// Submits a job on the first server that cannot start during the next minutes.
fn submit_for_later(story: &mut Story) -> JobId {
    let temper = Temper { runs: secs(1), detached: true, begins: secs(150), ..Temper::default() };
    let job = story.submit(FIRST, need(1), temper);
    story.world.run(secs(5));
    job
}

/// The record of a job on a machine that takes itself for the job's home.
fn own_record(world: &World, machine: usize, job: JobId) -> Option<&JobRecord> {
    node(world, machine)?.jobs().find(job).filter(|record| record.copy_of.is_none())
}

fn next_home(world: &World, job: JobId) -> Option<usize> {
    (SECOND..world.machines.len()).find(|machine| own_record(world, *machine, job).is_some())
}

fn is_held_at_next_home(world: &World, job: JobId) -> bool {
    let record = next_home(world, job).and_then(|home| own_record(world, home, job));
    record.is_some_and(|record| record.held)
}

/// The second of two servers becomes the home, because the first one does not answer.
fn declare_first_lost(story: &mut Story, job: JobId, was_cut_off: bool) {
    story.until("the first server is missed", |world| sees(world, SECOND) == 0);
    story.world.declare_lost(SECOND, FIRST, was_cut_off);
    story.until("the job has another home", |world| next_home(world, job).is_some());
}

fn hold_at_next_home(story: &mut Story, job: JobId) {
    story.until("the job has another home", |world| next_home(world, job).is_some());
    if let Some(home) = next_home(&story.world, job) {
        story.world.hold(home, job, true);
    }
    story.world.run(secs(1));
    story.expect("the next home holds the job", |world| is_held_at_next_home(world, job));
}

fn old_release(story: &mut Story) {
    let job = submit_for_later(story);
    story.world.hold(FIRST, job, false);
    story.world.run(secs(5));

    story.world.freeze(FIRST, false);
    declare_first_lost(story, job, false);
    hold_at_next_home(story, job);

    story.world.thaw(FIRST);
    story.until("the first server follows", |world| own_record(world, FIRST, job).is_none());
    story.world.run(secs(30));
    story.expect("the job is still held", |world| is_held_at_next_home(world, job));
    story.world.hold(SECOND, job, false);
}

fn late_release(story: &mut Story) {
    let job = submit_for_later(story);
    story.world.isolate(FIRST);
    hold_at_next_home(story, job);

    story.world.hold(FIRST, job, false);
    story.world.heal();
    story.until("the job ends", |world| has_ended(world, FIRST, job));
}

fn late_cancellation(story: &mut Story) {
    let job = submit_for_later(story);
    story.world.kill(FIRST);
    declare_first_lost(story, job, false);
    story.world.run(secs(1));

    story.world.isolate(FIRST);
    story.world.start(FIRST);
    story.world.cancel(FIRST, job, false);
    story.world.heal();
    story.world.run(secs(60));
    story.expect("the job is cancelled", |world| {
        state(world, SECOND, job).is_some_and(|state| state.is_ended())
    });
}

/// The first server is the home of jobs from itself and from a laptop, and cancels them alone.
fn lone_cancellation(story: &mut Story, before_return: fn(&mut World)) {
    story.make_laptops();
    story.world.input(SECOND, Input::Drain(Some(String::new())));
    let held = Temper { runs: secs(1), detached: true, held: true, ..Temper::default() };
    let whole = [FIRST, LAPTOP].map(|machine| story.submit(machine, need(1), held));
    let array = Temper { elements: 3, ..held };
    let arrays = [FIRST, LAPTOP].map(|machine| story.submit(machine, need(1), array));
    let all = [whole, arrays].concat();
    story.world.run(secs(5));
    story.world.input(SECOND, Input::Drain(None));
    story.expect("the first server is the home", |world| {
        all.iter().all(|job| own_record(world, FIRST, *job).is_some())
    });

    story.world.split(&[SECOND]);
    declare_first_lost(story, whole[0], true);
    whole.iter().for_each(|job| story.world.cancel(FIRST, *job, false));
    for array in arrays {
        let cancel = jobs::Input::CancelElement { array, index: 1, now: false };
        story.world.input(FIRST, Input::Job(cancel));
    }
    story.until("the first server has confirmed the changes", |world| {
        let replicas = node(world, FIRST).map(|node| node.replicas());
        replicas.is_some_and(|replicas| all.iter().all(|job| !replicas.is_writing(*job)))
    });
    story.world.run(secs(1));

    before_return(&mut story.world);
    story.world.heal();
    story.world.run(secs(60));
    story.expect("no server has a cancelled job that waits", |world| {
        whole.iter().all(|job| !waits(world, FIRST, *job) && !waits(world, SECOND, *job))
    });
    for array in arrays {
        let records = [FIRST, SECOND].map(|server| own_record(&story.world, server, array));
        let progress = records.into_iter().flatten().filter_map(|it| it.progress.as_ref());
        let cancelled: Vec<_> = progress.map(|progress| progress.is_cancelled(1)).collect();
        story.expect("the one home has cancelled the element", |_| cancelled == [Some(true)]);
        story.world.hold(next_home(&story.world, array).unwrap_or(FIRST), array, false);
    }
}

fn lone_hold(story: &mut Story) {
    let later = Temper { runs: secs(1), detached: true, begins: secs(150), ..Temper::default() };
    let may_restart = Temper { contact_limit: Some(ContactLimit::OF_OFFER), ..later };
    let job = story.submit(FIRST, need(1), may_restart);
    story.world.run(secs(5));

    story.world.isolate(FIRST);
    story.world.hold(FIRST, job, true);
    declare_first_lost(story, job, true);
    story.expect("the next home holds the job", |world| is_held_at_next_home(world, job));
    story.world.heal();
    story.world.hold(SECOND, job, false);
}
