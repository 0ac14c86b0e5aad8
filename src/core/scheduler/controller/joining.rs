//! Lets a run that would have to wait join the runs of its user on their GPUs. A run with several
//! GPUs joins only runs with as many, so all runs on a GPU have the same GPUs.
//!
//! A GPU that is refilled all the time never becomes free. So a run passes a waiting request that
//! wants that GPU only while the GPU has a run that got it in its own turn.
//!
//! Always true: sharing delays a request that is ahead in the queue, and lacks only those GPUs, by
//! one run at most. A larger request gets a reservation, as it does beside any small jobs.

use super::gpus_left::{Applicant, GpusLeft};
use super::wait_reasons::Wait;
use super::{Current, Fleet};
use crate::core::scheduler::placement::{Placed, lacks_only};
use crate::core::scheduler::sharing::{self, NoJoin};
use crate::model::report::{Gpu, LeaseView, Report};

/// So many places are named in the note of a run that waits.
const NAMED_MAX: usize = 2;

/// The GPUs with measured runs, for one walk through the queue.
pub(super) struct SharedGpus<'a> {
    current: &'a Current,
    places: Vec<Place<'a>>,
}

/// The GPUs that some runs have together. There is at least one.
struct Place<'a> {
    report: &'a Report,
    gpus: Vec<&'a Gpu>,
    /// Whether an earlier request would start if these GPUs were free.
    is_wanted: bool,
}

/// The place of a run beside others.
pub(super) struct Joined {
    pub(super) place: Placed,
    /// Whether an earlier request waits for those GPUs.
    pub(super) has_passed: bool,
}

impl<'a> SharedGpus<'a> {
    pub(super) fn new(current: &'a Current, fleet: &'a Fleet<'_>) -> Self {
        let mut places = Vec::new();
        for report in &fleet.alive {
            let place = |gpus| Place { report, gpus, is_wanted: false };
            places.extend(sharing::places(report).into_iter().map(place));
        }
        Self { current, places }
    }

    /// Takes note of a request that has to wait for GPUs.
    pub(super) fn note_waiting(&mut self, job: &Applicant<'_>, wait: Wait, left: &GpusLeft<'_>) {
        let other_nodes = job.request.others.len();
        if matches!(wait, Wait::Busy { free, .. } if (free as usize) < other_nodes) {
            return;
        }
        for place in self.places.iter_mut().filter(|place| !place.is_wanted) {
            place.is_wanted = place.is_on_node_of(job)
                && place.gpus.iter().any(|gpu| job.terms.may_use(&gpu.uuid, &left.bookings))
                && lacks_only(&job.request.need, place.report, &place.gpus, false);
        }
    }

    /// Takes note of a request that waits because of a limit. `counts` says whether a run counts
    /// towards that limit.
    pub(super) fn note_limited(&mut self, counts: impl Fn(&LeaseView) -> bool) {
        for place in &mut self.places {
            place.is_wanted |= place.gpus[0].leases().any(&counts);
        }
    }

    /// Gives a request the open place with the fewest runs.
    ///
    /// # Errors
    /// If it cannot join any runs. The text tells its user why, if there are runs to speak of.
    pub(super) fn join(
        &self,
        job: &Applicant<'_>,
        left: &mut GpusLeft<'_>,
    ) -> Result<Joined, Option<String>> {
        let request = &*job.request;
        let Some(by) = request.submitter.filter(|_| request.may_join()) else {
            let is_repeated = request.terms().run.is_some_and(|run| run.is_repeated);
            return Err(is_repeated.then(|| "a repeated run waits for a GPU of its own".into()));
        };
        let sizes = &self.current.run_sizes;
        let newcomer = sizes.of(by, &request.owner);
        let known = |lease: &LeaseView| sizes.of_lease(lease);
        let is_open = |place: &&Place<'_>| {
            place.gpus.iter().all(|gpu| gpu.is_open_to_run(by, &request.owner))
                && place.is_left_for(job, left)
        };

        let (mut with_room, mut reasons) = (Vec::new(), Vec::new());
        for place in self.places.iter().filter(is_open) {
            let has_turn = !place.is_wanted || self.has_run_in_turn(place);
            let obstacle = sharing::obstacle(place.report, &place.gpus, newcomer, &known);
            match obstacle.or_else(|| (!has_turn).then_some(NoJoin::Wanted)) {
                None => with_room.push(place),
                Some(why) if reasons.len() < NAMED_MAX => {
                    let (index, node) = (place.gpus[0].index, &place.report.name);
                    reasons.push(format!("no further run joins GPU {index} of {node}: {why}"));
                }
                Some(_) => {}
            }
        }
        let best = with_room.into_iter().min_by_key(|it| (it.is_wanted, it.runs().count()));
        let Some(Place { report, gpus, is_wanted }) = best else {
            return Err((!reasons.is_empty()).then(|| reasons.join("; ")));
        };
        gpus.iter().for_each(|gpu| left.held.take(report.node, &gpu.uuid, None));
        left.machines.keep(report.node, request.need.machine);
        let gpus = gpus.iter().map(|gpu| (gpu.uuid.clone(), gpu.seq)).collect();
        Ok(Joined { place: (report.node, report.incarnation, gpus), has_passed: *is_wanted })
    }

    /// Whether a run has got these GPUs without passing a request. Of the runs that an earlier
    /// controller has placed, that is not known.
    fn has_run_in_turn(&self, place: &Place<'_>) -> bool {
        let running = &self.current.running;
        let mut started = place.runs().filter_map(|lease| running.get(place.report.node, lease));
        started.any(|started| !started.has_passed)
    }
}

impl Place<'_> {
    fn runs(&self) -> impl Iterator<Item = &LeaseView> {
        self.gpus[0].leases()
    }

    fn is_on_node_of(&self, job: &Applicant<'_>) -> bool {
        job.nodes.fleet.iter().any(|report| report.node == self.report.node)
    }

    /// Whether a request could get just these GPUs if they were free.
    fn is_left_for(&self, job: &Applicant<'_>, left: &GpusLeft<'_>) -> bool {
        let (need, node) = (&job.request.need, self.report.node);
        let taken = |gpu: &&Gpu| job.nodes.taken(node, &gpu.uuid, left.taken(job, node, &gpu.uuid));
        self.is_on_node_of(job)
            && lacks_only(need, self.report, &self.gpus, true)
            && self.gpus.iter().all(|gpu| taken(gpu) == 0)
            && !left.machines.with_room(need, &[self.report]).is_empty()
    }
}
