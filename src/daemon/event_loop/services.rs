//! Performs what the core decides for the services of this home.

use std::collections::HashMap;

use super::EventLoop;
use crate::api::messages;
use crate::clock;
use crate::core::jobs::{JobRecord, JobState};
use crate::core::node::Input;
use crate::core::service::{Scalers, Step};
use crate::daemon::services::{Follower, Services};
use crate::model::id::JobId;
use crate::model::service::Listing;
use crate::model::task::TaskId;

pub(in crate::daemon) struct OwnServices {
    pub(super) scalers: Scalers,
    pub(super) shared: Services,
    followers: HashMap<(JobId, TaskId), Follower>,
}

impl OwnServices {
    pub(in crate::daemon) fn new(shared: Services) -> Self {
        Self { scalers: Scalers::default(), shared, followers: HashMap::new() }
    }
}

impl EventLoop {
    /// Has other nodes keep the listings of the daemon before this one.
    pub(super) fn recall_services(&self) {
        let services = self.node.jobs().iter().filter(|record| record.spec.service().is_some());
        let unconfirmed = services.map(|record| record.spec.id).collect();
        self.services.shared.own.send_modify(|own| own.unconfirmed = unconfirmed);
    }

    pub(super) fn steer_services(&mut self) {
        self.services.shared.own.send_if_modified(|own| {
            let may_be_here =
                |record: &JobRecord| !record.state.is_ended() && record.copy_of.is_none();
            own.unconfirmed.retain(|job| self.node.jobs().find(*job).is_some_and(may_be_here));
            false
        });
        loop {
            let OwnServices { scalers, shared, followers } = &mut self.services;
            let next = scalers.next(&self.node, &shared.catalog.borrow(), clock::now());
            let Some((job, Step { inputs, gates, listing })) = next else { return };
            followers.retain(|(version, task), _| *version != job || gates.contains_key(task));
            for (task, (node, closes)) in gates {
                let secret =
                    self.node.jobs().find(job).map_or(0, |record| record.spec.task_secret());
                let follow = || shared.follow(job, (node, task), secret);
                let follower = followers.entry((job, task)).or_insert_with(follow);
                if closes {
                    follower.closes.cancel();
                }
            }
            let listing =
                listing.map(|listing| Listing { reason: self.reason_to_wait(job), ..listing });
            self.services.shared.publish(job, listing, || self.mandate(job));
            inputs.into_iter().for_each(|input| self.input(Input::Job(input)));
        }
    }

    fn reason_to_wait(&self, job: JobId) -> Option<String> {
        let jobs = self.node.jobs();
        let queued =
            jobs.batches(job).find(|batch| !matches!(batch.state, JobState::Running { .. }));
        let record = queued.or_else(|| jobs.blocked(job).and_then(|_| jobs.find(job)))?;
        messages::job_reason(&self.node.job_snapshot(record, clock::now()))
    }
}
