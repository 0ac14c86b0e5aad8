//! Which of the user's jobs wait for which, when each job stands for its latest rerun.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{Submission, folder, ids_in};
use crate::api::client::{Client, ClientError};
use crate::api::{Code, ExpectedEnd, JobStatus, JobView, SubmitAfter};
use crate::model::order::Order as _;

/// The submissions of this account, by the ids of their jobs.
#[derive(Default)]
pub(crate) struct History {
    submissions: BTreeMap<String, Submission>,
    /// For each job that was repeated, the new job.
    reruns: BTreeMap<String, String>,
    /// The jobs that this process has submitted.
    new: BTreeSet<String>,
}

impl History {
    pub(crate) fn read() -> Self {
        let mut history = Self::default();
        let folder = folder();
        ids_in(&folder).for_each(|id| history.load(&folder, id));
        history
    }

    fn load(&mut self, folder: &Path, id: String) {
        if let Some(submission) = Submission::read_in(folder, &id) {
            self.insert(id, submission);
        }
    }

    /// Adds a submission without saving it.
    pub(crate) fn insert(&mut self, id: String, submission: Submission) {
        self.reruns.extend(submission.repeats.clone().map(|old| (old, id.clone())));
        self.submissions.insert(id, submission);
    }

    /// Adds a job that this process has submitted.
    pub(crate) fn add(&mut self, id: &str) {
        self.new.insert(id.into());
        self.load(&folder(), id.into());
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Submission> {
        self.submissions.get(id)
    }

    /// The id of the job that was submitted last with this name.
    pub(crate) fn last_with_name(&self, name: &str) -> Option<&str> {
        let named = self.submissions.iter().filter(|(_, submission)| submission.name == name);
        named.max_by_key(|(_, submission)| submission.at).map(|(id, _)| id.as_str())
    }

    /// The latest rerun of a job, or else the job itself.
    pub(crate) fn latest<'a>(&'a self, id: &'a str) -> &'a str {
        let next = |id: &&'a str| self.reruns.get(*id).map(String::as_str);
        std::iter::successors(Some(id), next).take(self.reruns.len() + 1).last().unwrap_or(id)
    }

    /// The `--after` of a job, as it was submitted.
    fn awaited(&self, id: &str) -> &[SubmitAfter] {
        self.get(id).map_or(&[], |submission| submission.after.as_slice())
    }

    /// The jobs that had to succeed before this one, as they were named at its submission.
    fn required(&self, id: &str) -> Vec<&str> {
        let required = self.awaited(id).iter().filter(|after| after.end == ExpectedEnd::Success);
        required.map(|after| after.job.as_str()).collect()
    }

    /// The jobs that wait for this one, directly or not. Each comes after those that it waits for.
    pub(crate) fn dependents(&self, root: &str) -> Vec<String> {
        let mut children = BTreeMap::<&str, Vec<&str>>::new();
        let mut current: Vec<_> = self.submissions.iter().collect();
        current.retain(|(id, _)| !self.reruns.contains_key(*id));
        current.order_by_key(|(_, submission)| submission.at);
        for (id, submission) in current {
            for after in &submission.after {
                children.entry(self.latest(&after.job)).or_default().push(id);
            }
        }
        // A depth-first search finishes each job after all jobs that wait for it.
        let (mut finished, mut seen) = (Vec::new(), BTreeSet::new());
        let mut open = vec![(root, false)];
        while let Some((id, is_finished)) = open.pop() {
            if is_finished {
                finished.push(id.to_owned());
            } else if seen.insert(id) {
                open.push((id, true));
                open.extend(children.get(id).into_iter().flatten().map(|child| (*child, false)));
            }
        }
        finished.into_iter().rev().skip(1).collect()
    }

    /// Whether a job had to wait for one that did not succeed and has been repeated since.
    pub(crate) async fn is_left_behind(
        &self,
        id: &str,
        client: &Client,
    ) -> Result<bool, ClientError> {
        for parent in self.required(id).into_iter().filter(|it| self.reruns.contains_key(*it)) {
            if find(parent, client).await?.is_none_or(|it| it.state != JobStatus::Succeeded) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a job needs the results of a job that this command has repeated.
    pub(crate) fn reads_replaced_results(&self, id: &str) -> bool {
        self.required(id).into_iter().any(|parent| {
            self.reruns.contains_key(parent) && self.new.contains(self.latest(parent))
        })
    }

    /// The failed job that has to be repeated before this one could start, if there is one.
    pub(crate) async fn obstacle(
        &self,
        id: &str,
        client: &Client,
    ) -> Result<Option<JobView>, ClientError> {
        let mut found: Option<JobView> = None;
        for _ in 0..self.submissions.len() {
            let id = found.as_ref().map_or(id, |job| &job.id);
            let Some(parent) = self.failed_parent(id, client).await? else { break };
            found = Some(parent);
        }
        Ok(found)
    }

    async fn failed_parent(
        &self,
        id: &str,
        client: &Client,
    ) -> Result<Option<JobView>, ClientError> {
        for parent in self.required(id) {
            let parent = self.latest(parent);
            let is_partial = self.get(parent).is_some_and(Submission::leaves_elements);
            // The same jobs follow, however soon a new job fails.
            if self.new.contains(parent) && !is_partial {
                continue;
            }
            if let Some(job) = find(parent, client).await?
                && (is_partial || job.state.is_ended() && job.state != JobStatus::Succeeded)
            {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }
}

/// A job by its id. `None` if the mesh has forgotten it.
pub(crate) async fn find(id: &str, client: &Client) -> Result<Option<JobView>, ClientError> {
    match client.until_answered(async |client| client.find(id).await).await {
        Ok((_, job)) => Ok(Some(job).filter(|job| job.id == id)),
        Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => Ok(None),
        Err(error) => Err(error),
    }
}
