//! Makes a job of a process that already uses GPUs of this node.

use std::sync::Arc;

use super::EventLoop;
use crate::api::{ApiError, Code};
use crate::clock;
use crate::core::executor::ledger::{self, LeaseRecord};
use crate::core::jobs::{self, JobRecord, JobSpec, JobState, Place, StartOptions};
use crate::core::node::Input;
use crate::daemon::inbox::{Adoption, Found};
use crate::model::id::{Attempt, GpuUuid, LeaseSeq};
use crate::model::machine_need::MachineNeed;
use crate::model::replica::Holders;
use crate::model::request::Need;
use crate::model::task::AttemptId;
use crate::spawn;

impl EventLoop {
    /// The numbers of new leases of these GPUs, or which job has one of them.
    fn next_leases(&self, gpus: &[GpuUuid]) -> Result<Vec<(GpuUuid, LeaseSeq)>, String> {
        let mut leased = Vec::new();
        for gpu in self.node.ledger().gpus().iter().filter(|gpu| gpus.contains(&gpu.uuid)) {
            if let Some(lease) = &gpu.lease {
                let (job, name) = (lease.shown_job(), &lease.name);
                let why = format!("GPU {} already belongs to job {job} ({name})", gpu.index);
                return Err(why);
            }
            leased.push((gpu.uuid.clone(), gpu.seq.next()));
        }
        Ok(leased)
    }

    /// Makes a lease and the record of a running job, as if this daemon had found both after a
    /// restart. There is no moment at which another job could get the GPUs.
    pub(super) fn adopt(&mut self, adoption: Adoption) -> Result<Found, ApiError> {
        let Adoption { process, gpus, owner, name, command_line } = adoption;
        let refused = |why: String| Code::CannotAdopt.error(why);
        let leased = self.next_leases(&gpus).map_err(refused)?;
        let (me, now, (id, _)) = (self.node.id(), clock::wall(), self.new_id());
        let attempt = AttemptId { job: id, attempt: Attempt(1) };
        let lease = LeaseRecord {
            task: attempt.task(0),
            gpus: leased,
            home: me.into(),
            owner: owner.clone(),
            submitter: None,
            name: name.clone(),
            since: now,
            max_secs: None,
            array: None,
            port: None,
            team: Vec::new(),
            machine: MachineNeed::default(),
            share_bytes: None,
        };
        let spec = JobSpec {
            id,
            owner,
            in_mesh: self.streams.own.user().is_some(),
            name,
            need: Need { gpus: u32::try_from(gpus.len()).unwrap_or(u32::MAX), ..Need::default() },
            // So it is never started again, here or elsewhere.
            task: None,
            directory: None,
            command_line: Some(Box::new(command_line)),
            submitted: now,
            detached: true,
            priority: 0,
            origin: None,
            secret: 0,
            start: StartOptions::default(),
            array: None,
            batch: None,
            gang: None,
            notify: None,
        };
        let place = Place { node: me, name: self.name.clone(), gpus };
        let record = JobRecord {
            spec,
            attempt,
            key: None,
            state: JobState::Running { place, since: now, connected: false },
            cancelled: false,
            outdated: false,
            epoch: 0,
            holders: Holders::default(),
            held: false,
            earlier: Vec::new(),
            progress: None,
            mandate: None,
            copy_of: None,
            gang: None,
        };
        let launcher = Arc::clone(&self.streams.executor.launcher);
        // The job asks for its task at once.
        launcher.table.begin(lease.task);
        self.input(Input::Ledger(ledger::Input::Adopt(lease.clone())));
        self.input(Input::Job(jobs::Input::Adopt(Box::new(record))));
        spawn::task(launcher.adopt(lease, process, self.store.journaled()));
        self.watch(id).ok_or_else(|| refused("the job was not accepted".into()))
    }
}
