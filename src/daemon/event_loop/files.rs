//! Which files the jobs of this node need, and which nodes may get them.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use tokio::sync::oneshot;

use super::EventLoop;
use crate::content;
use crate::core::jobs::{Blocked, JobRecord, JobState};
use crate::core::policy::{Action, Principal, Rights};
use crate::daemon::files::ToStage;
use crate::daemon::home::carrying::{Occasion, carry, carry_once};
use crate::daemon::inbox::{Carrying, Planned, Starts, Which};
use crate::model::compat::features::Feature;
use crate::model::files::FileHash;
use crate::model::id::{JobId, NodeId};
use crate::model::pipeline::Whereabouts;
use crate::model::replica::Holders;
use crate::model::request::WaitReason;
use crate::model::task::TaskId;
use crate::spawn;
use crate::wire::stream::split;

impl EventLoop {
    /// The manifests of all jobs that have not ended.
    pub(super) fn files_in_use(&self) -> BTreeSet<FileHash> {
        let unended = self.node.jobs().iter().filter(|record| !record.state.is_ended());
        let tasks = unended.filter_map(|record| record.spec.task.as_ref());
        let own = tasks.flat_map(|task| {
            let files = task.files.as_ref().map(|files| files.manifest);
            let carried = task.carried.iter().flat_map(|it| [it.latest, it.before]);
            files.into_iter().chain(task.shared_manifests()).chain(carried.flatten())
        });
        let held = self.node.replicas().all_files();
        let held = held.flat_map(|(_, files)| {
            [files.manifest].into_iter().chain(files.carried).chain(files.data)
        });
        let of_elements = self.node.jobs().iter().flat_map(JobRecord::results_of_elements);
        let inputs = self.node.jobs().iter().filter_map(JobRecord::copied_inputs);
        own.chain(of_elements).chain(inputs).chain(held).collect()
    }

    /// The manifest of a job, if this node may get its files: it runs this task of the job, or
    /// stores the job's record. It may get them already while it is reserved for the task.
    pub(super) fn files_of(
        &self,
        job: JobId,
        task: Option<TaskId>,
        which: Which,
        from: NodeId,
    ) -> Option<FileHash> {
        let (manifest, needed_by) = match task {
            Some(task) => {
                let is_meant =
                    |record: &&JobRecord| record.task().attempt_id() == task.attempt_id();
                let record = self.node.jobs().find(job).filter(is_meant)?;
                let executor = match &record.state {
                    JobState::Starting { grant } => grant.node,
                    JobState::Running { place, .. } => place.node,
                    _ if matches!(which, Which::Data(_) | Which::Sent) => {
                        self.reserved_for(record)?
                    }
                    _ => return None,
                };
                let spec = record.spec.task.as_ref()?;
                let jobs = self.node.jobs();
                let inputs = || jobs.find(jobs.stored_with(job))?.copied_inputs();
                let manifest = match which {
                    Which::Sent => spec.files.as_ref()?.manifest,
                    Which::Carried => spec.carried.as_ref()?.latest?,
                    Which::CarriedBefore => spec.carried.as_ref()?.before?,
                    Which::Inputs => inputs()?,
                    Which::Data(data) => {
                        spec.shared_manifests().chain(inputs()).find(|it| *it == data)?
                    }
                };
                (manifest, vec![executor])
            }
            None => {
                let files = self.node.replicas().files_to_give(job, self.node.jobs().find(job))?;
                let manifest = match which {
                    Which::Sent => files.manifest,
                    Which::Carried => files.carried?,
                    Which::Data(data) => files.data.iter().copied().find(|it| *it == data)?,
                    // Only the home has them.
                    Which::CarriedBefore | Which::Inputs => return None,
                };
                (manifest, files.nodes)
            }
        };
        let action = Action::FetchFiles { needed_by: &needed_by };
        Principal::Peer(from, Rights::NONE).may(action).then_some(manifest)
    }

    pub(super) fn locate(&self, job: JobId) -> Option<Whereabouts> {
        let gang = self.node.jobs().with_other_tasks(job);
        let own = gang.as_ref().or_else(|| self.node.jobs().find(job));
        let own = own.and_then(JobRecord::whereabouts);
        own.or_else(|| self.node.replicas().held_record(job)?.whereabouts())
    }

    pub(super) fn planned(&self) -> Vec<Planned> {
        let is_meant = |record: &&JobRecord| {
            let job = record.spec.id;
            // After a restart, the files stay protected until a majority says who the home is.
            let may_be_home =
                self.node.replicas().is_home(job) || !self.node.jobs().is_confirmed(job);
            let is_own = record.copy_of.is_none() && may_be_home;
            // A laptop that hands a job over may be closed before it could take its list back.
            let holders = &record.holders;
            let stays = holders.is_empty() || holders.all().any(|node| node == self.node.id());
            record.spec.details().pipeline.is_some() && !record.state.is_ended() && is_own && stays
        };
        let meant = self.node.jobs().iter().filter(is_meant);
        let planned = |record: &JobRecord| {
            let spec = &record.spec;
            let runs = matches!(record.state, JobState::Running { .. });
            let may_start = !runs || spec.may_restart() || spec.array.is_some();
            Some(Planned {
                task: record.task(),
                command: spec.task.clone()?,
                needs_sources: may_start && record.copied_inputs().is_none(),
                is_home: self.node.replicas().is_home(spec.id),
                is_blocked: matches!(self.node.jobs().blocked(spec.id), Some(Blocked::After(_))),
                holders: record.holders.all().collect(),
            })
        };
        meant.filter_map(planned).collect()
    }

    /// The node that the controller keeps for a waiting job of this home, if it may run it.
    fn reserved_for(&self, record: &JobRecord) -> Option<NodeId> {
        let JobState::Waiting { reason: WaitReason::Busy { reserved, .. } } = record.state else {
            return None;
        };
        reserved.filter(|node| record.copy_of.is_none() && self.node.may_run_tasks(*node))
    }

    /// Tells the node that is reserved for a job which data the job reads.
    pub(super) fn announce_data(&self, job: JobId) {
        let Some(record) = self.node.jobs().find(job) else { return };
        let Some(node) = self.reserved_for(record) else { return };
        let data = record.spec.task.iter().flat_map(|task| &task.data);
        let data: Vec<_> = data.filter(|it| it.address.is_none()).map(|it| it.manifest).collect();
        let knows_how = self
            .node
            .directory()
            .get(node)
            .is_some_and(|entry| entry.report().supports(Feature::PackedData));
        if knows_how && node != self.node.id() && !data.is_empty() {
            self.streams.executor.launcher.job_files.announce(node, record.task(), data);
        }
    }

    /// Lets the node that is reserved for a job install its packages, once.
    pub(super) fn announce_packages(&mut self, job: JobId) {
        let whole = self.node.jobs().stored_with(job);
        let Some(record) = self.node.jobs().find(job).filter(|it| !it.state.is_ended()) else {
            self.installing.remove(&job);
            return;
        };
        let Some(node) = self.reserved_for(record) else { return };
        let Some(command) = record.spec.task.as_ref().filter(|it| it.packages.is_some()) else {
            return;
        };
        let report = self.node.directory().get(node).map(|entry| entry.report());
        if !report.is_some_and(|report| report.supports(Feature::DownloadsAhead)) {
            return;
        }
        let Entry::Vacant(place) = self.installing.entry(whole).or_default().entry(node) else {
            return;
        };
        let (wanted, unwanted) = oneshot::channel();
        place.insert(wanted);
        let (streams, grant) =
            (self.streams.clone(), self.unreal_grant(record.task(), node, Vec::new()));
        let asked = ToStage::Install(Box::new(self.offer_of(record, command, grant)));
        spawn::task(async move {
            let Ok(stream) = streams.open_files(node).await else { return };
            let mut ends = split(content::stream(stream));
            if ends.1.message(&asked).await.is_err() {
                return;
            }
            tokio::select! { _ = ends.0.message::<()>() => {}, _ = unwanted => {} }
            ends.1.close().await;
        });
    }

    /// The results of a running task that the next attempt of its job gets.
    pub(super) fn carrying(&mut self, task: TaskId) -> Option<Carrying> {
        let carrying = self.find_carrying(task);
        if carrying.is_none() && self.carried.get(&task.job) == Some(&task) {
            // If the job comes back to this home, it begins again.
            self.carried.remove(&task.job);
        }
        carrying
    }

    fn find_carrying(&self, task: TaskId) -> Option<Carrying> {
        let record = self.node.jobs().find(task.job).filter(|record| record.task() == task)?;
        let first = record.spec.member().map_or(task.job, |(first, _)| first);
        let record = self.node.jobs().find(first)?;
        let JobState::Running { place, .. } = &record.state else { return None };
        if record.copy_of.is_some() {
            return None;
        }
        let spec = record.spec.task.as_ref()?;
        let carried = spec.carried.clone()?;
        if record.cancelled || carried.wanted.patterns.is_empty() {
            return None;
        }
        let failures = record
            .earlier
            .iter()
            .filter(|it| !it.outcome.is_fault_of_node() && !it.outcome.is_requeued())
            .count();
        let others = self.node.jobs().other_tasks(first).map(|other| match &other.state {
            JobState::Running { place, .. } | JobState::Ended { place: Some(place), .. } => {
                Some(place.node)
            }
            JobState::Starting { grant } => Some(grant.node),
            _ => None,
        });
        Some(Carrying {
            first: record.task(),
            nodes: [Some(place.node)].into_iter().chain(others).collect::<Option<_>>()?,
            failure: record.gang.as_ref().and_then(|gang| Some(gang.failure.clone()?.1)),
            secret: record.spec.task_secret(),
            carried,
            files: spec.files.as_ref()?.manifest,
            is_preemptible: record.spec.is_preemptible(),
            has_retries: failures < record.spec.start.retries as usize
                || record.spec.gang.is_some() && record.spec.leaves_lost_nodes(),
            restarts_by_itself: record.spec.start.retries > 0
                || record.spec.leaves_lost_nodes()
                || record.spec.is_preemptible(),
        })
    }

    pub(super) fn keeper_of_edits(&self, job: JobId) -> Option<NodeId> {
        let record = self.node.jobs().find(job).filter(|record| record.needs_files())?;
        record.spec.task.as_ref()?.carried.as_ref()?;
        let home = record.copy_of.map_or_else(|| self.node.id(), |ballot| ballot.node);
        (!record.state.is_ended() && record.spec.array.is_none()).then_some(home)
    }

    /// A node that is starting a task asks for the manifest in its offer, so that must not change.
    pub(super) fn starts(&self, job: JobId) -> Option<Starts> {
        let record = self.node.jobs().find(job).filter(|record| record.copy_of.is_none())?;
        let command = record.spec.task.clone()?;
        let stored_with = self.node.jobs().stored_with(job);
        let holders = self.node.replicas().holders(stored_with).into_iter().flat_map(Holders::all);
        Some(Starts {
            task: record.task(),
            is_running: match record.state {
                JobState::Running { .. } => true,
                JobState::Waiting { .. } => false,
                _ => return None,
            },
            may_restart: record.spec.may_restart(),
            files: command.files.as_ref()?.manifest,
            latest: command.carried.as_ref()?.latest,
            command,
            origin: record.spec.origin,
            stored_with,
            holders: holders.filter(|node| *node != self.node.id()).collect(),
        })
    }

    /// Begins to get the results of a task for the next attempt of its job, if its node may be
    /// lost or taken back.
    pub(super) fn carry(&mut self, job: JobId) {
        let Some(record) = self.node.jobs().find(job) else { return };
        let task = record.task();
        let may_move = record.spec.leaves_lost_nodes() || record.spec.is_preemptible();
        let is_carried = may_move && self.find_carrying(task).is_some_and(|all| all.first == task);
        if is_carried && self.carried.insert(job, task) != Some(task) {
            spawn::task(carry(self.streams.clone(), self.inbox.clone(), task));
        }
    }

    /// Gets the results that [`Self::carry`] follows without waiting for their turn.
    pub(super) fn carry_now(&self, job: JobId, done: oneshot::Sender<()>) {
        let Some(task) = self.carried.get(&job).copied() else { return };
        let streams = self.streams.clone();
        let inbox = self.inbox.clone();
        spawn::task(async move {
            let _ = carry_once(&streams, &inbox, task, Occasion::Backup { only_here: false }).await;
            drop(done);
        });
    }

    /// Gets all that the home of a job needs, and tells the core when it is here.
    pub(super) fn fetch_files(&self, job: JobId) {
        let Some(held) = self.node.replicas().files(job) else { return };
        spawn::task(self.streams.executor.launcher.job_files.clone().hold_as_home(job, held));
    }

    /// Gets the files of a job whose record this node stores, or forgets a job that has ended.
    pub(super) fn hold_files(&self, job: JobId) {
        let files = &self.streams.executor.launcher.job_files;
        match self.node.replicas().files(job) {
            Some(held) => {
                if self.node.replicas().needs_data(job) {
                    files.hold_data(job, &held);
                }
                files.hold(job, held);
            }
            None => files.jobs.release(job),
        }
    }
}
