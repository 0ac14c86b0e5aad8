//! What the record of a job says about its terms and its interruptions.

use serde::{Deserialize, Serialize};

use super::{JobRecord, JobSpec};
use crate::model::files::FileHash;
use crate::model::sharing::Run;
use crate::model::terms::{CheckedNodes, Interruptions, RequestTerms};
use crate::model::time::{Duration, WallTime};

/// A shorter wait hardly changes a job's turn at a new controller, and is left out of requests.
const WAIT_TOLD_FROM: Duration = Duration::from_mins(10);

/// An element of a preemptible array that has run and has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Resumed {
    /// How many of its tries were interruptions, which use no retry.
    pub(super) interruptions: u8,
    /// Names the manifest of its results so far.
    pub(super) results: Option<FileHash>,
}

impl JobSpec {
    /// Only a detached job can start again.
    fn grace_secs(&self) -> Option<u32> {
        self.task.as_ref().filter(|_| self.detached)?.grace_secs()
    }

    pub(crate) fn is_preemptible(&self) -> bool {
        self.grace_secs().is_some()
    }

    /// Whether it has `--share` without a size.
    pub(super) fn measures_share(&self) -> bool {
        self.task.as_ref().is_some_and(|task| task.measured_command.is_some())
    }
}

impl JobRecord {
    /// The terms of its request, so long after its first one.
    pub(super) fn terms(&self, since_first: Duration, checked: CheckedNodes) -> RequestTerms {
        let spans = self.earlier.iter().filter_map(|it| it.at.0.checked_sub(it.started?.0));
        let ran = Duration::from_millis(spans.fold(0, u64::saturating_add));
        let waited = Some(since_first.saturating_sub(ran)).filter(|it| *it >= WAIT_TOLD_FROM);
        let (grace_secs, task) = (self.spec.grace_secs(), self.spec.task.as_ref());
        RequestTerms {
            grace_secs,
            ran_secs: grace_secs.map_or(0, |_| u32::try_from(ran.as_secs()).unwrap_or(u32::MAX)),
            waited_mins: waited
                .map_or(0, |it| u32::try_from(it.as_secs() / 60).unwrap_or(u32::MAX)),
            is_element: grace_secs.is_some() && self.spec.batch.is_some(),
            is_replica: task.is_some_and(|task| task.is_replica),
            checked: task.is_some_and(|task| task.needs_preflight).then_some(checked),
            requirements: self.spec.details().all_requirements(),
            elements: self.spec.batch.as_ref().map_or(0, |batch| batch.indexes.len()),
            run: task.and_then(|task| Some(Run::new(task.measured_command?, self.restarts()))),
            ..RequestTerms::default()
        }
    }

    /// The manifest with which the job continues. For an array it is that of some element, which
    /// tells its holders that the record names more.
    pub(super) fn carried(&self) -> Option<FileHash> {
        let own = self.spec.task.as_ref()?.carried.as_ref()?.latest;
        own.or_else(|| self.results_of_elements().next())
    }

    /// The manifest of its home's copy of what an unended job gets from other jobs.
    pub(crate) fn copied_inputs(&self) -> Option<FileHash> {
        self.spec.details().copied_inputs.filter(|_| !self.state.is_ended())
    }

    /// The manifests with which the elements of an array continue.
    pub(crate) fn results_of_elements(&self) -> impl Iterator<Item = FileHash> {
        self.progress.iter().flat_map(|it| it.resumed.values()).filter_map(|it| it.results)
    }

    /// Whether the element at this position has.
    #[cfg(feature = "daemon")]
    pub(crate) fn has_given_way(&self, position: u32) -> bool {
        self.progress
            .as_ref()
            .and_then(|it| it.resumed.get(&position))
            .is_some_and(|it| it.interruptions > 0)
    }

    /// The job, or an element of it, has given way.
    pub(super) fn count_interruption(&mut self, at: WallTime) {
        let all = &mut self.spec.details_mut().interruptions;
        let count = all.map_or(0, |it| it.count).saturating_add(1);
        *all = Some(Interruptions { count, last_at: at });
    }
}
