//! Lets a run that would have to wait join the runs of its user on a GPU.
//!
//! A GPU that is refilled all the time never becomes free. So a run passes a waiting request that
//! wants that GPU only while the GPU has a run that got it in its own turn.
//!
//! Always true: sharing delays a request that is ahead in the queue by one run at most.

use super::gpus_left::{Applicant, GpusLeft};
use super::wait_reasons::Wait;
use super::{Current, Fleet};
use crate::core::scheduler::placement::{Placed, lacks_only};
use crate::core::scheduler::sharing::{self, NoJoin};
use crate::model::report::{Gpu, LeaseView, Report};

/// So many GPUs are named in the note of a run that waits.
const NAMED_MAX: usize = 2;

/// The GPUs with measured runs, for one walk through the queue.
pub(super) struct SharedGpus<'a> {
    current: &'a Current,
    all: Vec<SharedGpu<'a>>,
}

struct SharedGpu<'a> {
    report: &'a Report,
    gpu: &'a Gpu,
    /// Whether an earlier request would start if this GPU were free.
    is_wanted: bool,
}

/// The place of a run beside others.
pub(super) struct Joined {
    pub(super) place: Placed,
    /// Whether an earlier request waits for that GPU.
    pub(super) has_passed: bool,
}

impl<'a> SharedGpus<'a> {
    pub(super) fn new(current: &'a Current, fleet: &'a Fleet<'_>) -> Self {
        let mut all = Vec::new();
        for report in &fleet.alive {
            let has_runs = |gpu: &&Gpu| gpu.lease.iter().any(|lease| lease.terms().run.is_some());
            let gpus = report.gpus.iter().filter(has_runs);
            all.extend(gpus.map(|gpu| SharedGpu { report, gpu, is_wanted: false }));
        }
        Self { current, all }
    }

    /// Takes note of a request that has to wait for GPUs.
    pub(super) fn note_waiting(&mut self, job: &Applicant<'_>, wait: Wait, left: &GpusLeft<'_>) {
        let other_nodes = job.request.others.len();
        if matches!(wait, Wait::Busy { free, .. } if (free as usize) < other_nodes) {
            return;
        }
        for shared in self.all.iter_mut().filter(|shared| !shared.is_wanted) {
            shared.is_wanted = shared.is_on_node_of(job)
                && job.terms.may_use(&shared.gpu.uuid, &left.bookings)
                && lacks_only(&job.request.need, shared.report, shared.gpu);
        }
    }

    /// Gives a request the open GPU with the fewest runs.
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
        let is_open = |shared: &&SharedGpu<'_>| {
            sharing::is_open_to(shared.gpu, by, &request.owner) && shared.is_left_for(job, left)
        };

        let (mut with_room, mut reasons) = (Vec::new(), Vec::new());
        for shared in self.all.iter().filter(is_open) {
            let has_turn = !shared.is_wanted || self.has_run_in_turn(shared);
            let obstacle = sharing::obstacle(shared.report, shared.gpu, newcomer, &known);
            match obstacle.or((!has_turn).then_some(NoJoin::Wanted)) {
                None => with_room.push(shared),
                Some(why) if reasons.len() < NAMED_MAX => {
                    let (index, node) = (shared.gpu.index, &shared.report.name);
                    reasons.push(format!("no further run joins GPU {index} of {node}: {why}"));
                }
                Some(_) => {}
            }
        }
        let best = with_room.into_iter().min_by_key(|it| (it.is_wanted, it.gpu.leases().count()));
        let Some(SharedGpu { report, gpu, is_wanted }) = best else {
            return Err((!reasons.is_empty()).then(|| reasons.join("; ")));
        };
        left.held.take(report.node, &gpu.uuid, None);
        left.machines.keep(report.node, request.need.machine);
        let place = (report.node, report.incarnation, vec![(gpu.uuid.clone(), gpu.seq)]);
        Ok(Joined { place, has_passed: *is_wanted })
    }

    /// The runs that an earlier controller has placed may all have passed others.
    fn has_run_in_turn(&self, SharedGpu { report, gpu, .. }: &SharedGpu<'_>) -> bool {
        let mut started = gpu.leases().filter_map(|it| self.current.running.get(report.node, it));
        started.any(|started| !started.has_passed)
    }
}

impl SharedGpu<'_> {
    fn is_on_node_of(&self, job: &Applicant<'_>) -> bool {
        job.nodes.fleet.iter().any(|report| report.node == self.report.node)
    }

    /// Whether a request would get this GPU if it were free.
    fn is_left_for(&self, job: &Applicant<'_>, left: &GpusLeft<'_>) -> bool {
        let (need, node, uuid) = (&job.request.need, self.report.node, &self.gpu.uuid);
        self.is_on_node_of(job)
            && lacks_only(need, self.report, self.gpu)
            && job.nodes.taken(node, uuid, left.taken(job, node, uuid)) == 0
            && !left.machines.with_room(need, &[self.report]).is_empty()
    }
}
