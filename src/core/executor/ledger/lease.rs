//! One lease, and how reports show it.

use super::LeaseRecord;
use super::run_meter::RunMeter;
use crate::model::id::GpuUuid;
use crate::model::report::{LeaseState, LeaseView};

/// One lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lease {
    pub(super) record: LeaseRecord,
    pub(super) state: LeaseState,
    pub(super) stuck: Option<String>,
    /// See [`LeaseView::excess_bytes`].
    pub(super) excess: Option<u64>,
    pub(super) meter: RunMeter,
}

impl Lease {
    pub(super) fn new(record: LeaseRecord, state: LeaseState) -> Self {
        Self { record, state, stuck: None, excess: None, meter: RunMeter::default() }
    }

    pub(super) fn has(&self, gpu: &GpuUuid) -> bool {
        self.record.gpus.iter().any(|(uuid, _)| uuid == gpu)
    }

    pub(super) fn view(&self) -> LeaseView {
        let record = &self.record;
        LeaseView {
            job: record.task.job,
            attempt: record.task.attempt,
            name: record.name.clone(),
            owner: record.owner.clone(),
            home: record.home.node,
            submitter: record.submitter.filter(|it| it.adds_to(record.home.node)),
            since: record.since,
            state: self.state,
            max_secs: record.max_secs,
            array: record.array,
            machine: record.machine,
            share_bytes: record.share_bytes,
            excess_bytes: self.excess,
        }
    }
}
