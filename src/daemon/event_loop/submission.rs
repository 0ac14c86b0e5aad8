//! Accepts or refuses new jobs: finds the node that a user has named, and chooses ids, secrets and
//! holders.

use std::collections::BTreeSet;

use rand::RngExt as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::{oneshot, watch};

use super::EventLoop;
use crate::api::{ApiError, Code, messages};
use crate::clock;
use crate::core::jobs::replicas::HOLDERS;
use crate::core::jobs::{self, JobSpec, replicas};
use crate::core::node::Input;
use crate::core::node::snapshot::JobSnapshot;
use crate::daemon::inbox::{CancelOnDrop, Draft, Safety, Submitted};
use crate::model::filter::{Comparison, Filter, FilterError, Text};
use crate::model::id::{JobId, NodeId};
use crate::model::report::{NodeState, Report};
use crate::model::request::Need;
use crate::model::time::Duration;
use crate::spawn;

/// For this long after its start, a node may not know the whole mesh yet: admission takes a second
/// or two, and other nodes may be starting too.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

/// What the secrets of a node's jobs are derived from.
pub(in crate::daemon) fn job_secrets(seed: &[u8; 32]) -> [u8; 32] {
    Sha256::new().chain_update("gpuvine job secrets").chain_update(seed).finalize().into()
}

impl EventLoop {
    pub(super) fn submit(&mut self, mut draft: Draft) -> Result<Submitted, ApiError> {
        let known = draft.key.map(|key| self.secret_for(&draft.owner, key));
        if let Some(id) = known.map(JobId::from_secret)
            && let Some(found) = self.watch(id)
        {
            // The answer to the first submission was lost, perhaps before the job was handed over.
            let record = self.node.jobs().find(id);
            let record = record.filter(|it| it.copy_of.is_none() && !it.state.is_ended());
            // After a restart, the record lacks its task until the holders have answered.
            let task = Some(draft.command.into());
            let safety = record
                .map(|it| self.safety(&JobSpec { task, ..it.spec.clone() }, &it.holders.nodes));
            return Ok(self.submitted(id, found.changes, safety.unwrap_or_default()));
        }
        let is_copied = draft.attachment.is_none() && replicas::fits(&draft.command);
        self.check_room(&draft, is_copied)?;
        if let Some(why) = self.diagnostics.not_admitted() {
            return Err(self.too_early(why));
        }
        if self.diagnostics.is_expelled() {
            let told = "this machine was expelled from the mesh, so no node runs its jobs";
            return Err(not_taken_on(told).hint("ask an admin for a new ticket"));
        }
        let need = self.need(draft.need, draft.node)?;
        let (id, secret) =
            known.map_or_else(|| self.new_id(), |secret| (JobId::from_secret(secret), secret));
        let is_detached = draft.attachment.is_none();
        let requirements = &mut draft.command_line.details.requirements;
        let reports = self.node.directory().iter().map(|(_, entry)| entry.report());
        *requirements = requirements.with_features(&draft.command, draft.array.is_some(), reports);
        let spec = JobSpec {
            id,
            owner: draft.owner,
            in_mesh: self.streams.own.user().is_some(),
            name: draft.name,
            need,
            directory: draft.command.chdir.clone(),
            task: Some(draft.command.into()),
            command_line: Some(Box::new(draft.command_line)),
            submitted: clock::wall(),
            detached: is_detached,
            origin: is_detached.then(|| self.node.id()),
            secret,
            start: draft.start,
            priority: draft.priority,
            array: draft.array,
            batch: None,
            gang: draft.gang,
            notify: draft.notify.map(Box::new),
        };
        let holders = self.holders(&spec, is_copied, known.is_some())?;
        self.check_disks(&holders)?;
        let safety = self.safety(&spec, &holders);
        if let Some(attachment) = draft.attachment {
            self.start_home(id, attachment);
        }
        self.input(Input::Job(jobs::Input::Submit(Box::new(spec), holders)));
        let found = self.watch(id).ok_or_else(|| not_taken_on("the job was not accepted"))?;
        Ok(self.submitted(id, found.changes, safety))
    }

    fn submitted(
        &self,
        job: JobId,
        changes: watch::Receiver<JobSnapshot>,
        safety: Safety,
    ) -> Submitted {
        let user = CancelOnDrop::new(job, self.inbox.clone());
        Submitted { changes, user, safety }
    }

    /// Begins to follow a job and its files on their way to these holders.
    pub(super) fn safety(&self, spec: &JobSpec, holders: &[NodeId]) -> Safety {
        let Some(task) = spec.task.as_ref().filter(|_| !holders.is_empty()) else {
            return Safety::default();
        };
        let is_handed_over = !holders.contains(&self.node.id());
        let sharing = (is_handed_over || holders.len() > 1 && task.files.is_some()).then(|| {
            let hand_over = is_handed_over.then(|| self.keep_unless_handed_over(spec.id));
            self.streams.executor.launcher.job_files.jobs.share(spec.id, hand_over)
        });
        let has_others = self.node.directory().alive().nth(1).is_some();
        let stored_alone = holders.len() == 1 && has_others && replicas::fits(task);
        Safety { sharing, stored_alone, warnings: self.warnings(spec, holders) }
    }

    /// Refuses a job whose only holder is another node that could not store it.
    fn check_disks(&self, holders: &[NodeId]) -> Result<(), ApiError> {
        let [holder] = holders else { return Ok(()) };
        let other = self.node.directory().get(*holder).filter(|_| *holder != self.node.id());
        let Some(Report { name, disk_full: Some(why), .. }) = other.map(|it| it.report()) else {
            return Ok(());
        };
        Err(not_taken_on(format!("{name} has to store the job, but cannot: {why}")).hint(format!(
            "run `gpuvine doctor` on {name} for the fix, and then submit the job again"
        )))
    }

    /// Starts a job from this node when the sender is dropped, if it has no other home by then.
    fn keep_unless_handed_over(&self, job: JobId) -> oneshot::Sender<()> {
        let (waits, has_waited) = oneshot::channel();
        let inbox = self.inbox.clone();
        spawn::task(async move {
            let _ = has_waited.await;
            inbox.job(jobs::Input::Keep(job)).await;
        });
        waits
    }

    /// Finds the nodes that a user has named in a need, or beside it.
    pub(super) fn need(&self, mut need: Need, node: Option<String>) -> Result<Need, ApiError> {
        need.node = node.map(|name| self.resolve(&name)).transpose()?;
        need.filter = need.filter.map(|filter| self.checked(filter)).transpose()?;
        Ok(need)
    }

    /// Refuses a job if its user has too many.
    fn check_room(&self, draft: &Draft, is_copied: bool) -> Result<(), ApiError> {
        let jobs = self.node.jobs();
        if !jobs.has_room_for(&draft.owner) {
            let (all, own) = (jobs.unended(), jobs.unended_of(&draft.owner));
            return Err(not_taken_on(format!(
                "this node cannot accept another job of yours: it has {all} unfinished jobs, \
                 {own} of them yours"
            ))
            .hint("wait until some have ended, or submit many similar jobs as one `--array`"));
        }
        if is_copied && !jobs.has_room_to_copy(&draft.owner, &draft.command) {
            let told = "the commands and variables of your unfinished jobs take too much space \
                        on the nodes that keep copies of them";
            return Err(not_taken_on(told)
                .hint("wait until some have ended, or put long scripts and values into files"));
        }
        Ok(())
    }

    /// Checks that the nodes and labels exist that a condition compares: `node != bta` would be
    /// true of all nodes. Names nodes by their ids only if others have the same name.
    fn checked(&self, mut filter: Filter) -> Result<Filter, ApiError> {
        let now = clock::now();
        let directory = self.node.directory().iter().map(|(_, entry)| entry.report());
        let known: Vec<&Report> = directory.chain(self.node.expected(now)).collect();
        for (what, how, text) in filter.texts() {
            match what {
                Text::Node if how == Comparison::Equal => {
                    let node = self.resolve(text)?;
                    let named = |name| known.iter().filter(|it| it.name == name).count();
                    let found = known.iter().find(|it| it.node == node);
                    let name = found.map(|it| it.name.as_str()).filter(|name| named(*name) == 1);
                    *text = name.map_or_else(|| node.to_string(), str::to_owned);
                }
                Text::Label(key) if !known.iter().any(|it| it.labels.contains_key(key)) => {
                    let labels: BTreeSet<_> =
                        known.iter().flat_map(|it| it.labels.keys()).collect();
                    let labels = match labels.is_empty() {
                        true => "no node has any; see `gpuvine up --label`".into(),
                        false => format!("there are {}", messages::list(labels)),
                    };
                    return Err(self.too_early(format!("no node has a label `{key}`: {labels}")));
                }
                _ => {}
            }
        }
        // It may be too long now.
        let written = filter.to_string().parse();
        written.map_err(|error: FilterError| Code::BadCondition.error(error.to_string()))
    }

    /// The nodes that will hold the record of a new job.
    fn holders(
        &self,
        spec: &JobSpec,
        is_copied: bool,
        may_be_known: bool,
    ) -> Result<Vec<NodeId>, ApiError> {
        if !is_copied {
            return Ok(spec.origin.into_iter().collect());
        }
        let holders = self.node.holders_of_new(spec);
        if may_be_known && holders.len() < HOLDERS && self.is_settling() && self.expects_holders() {
            // They may have the record of an earlier submission, whose answer was lost.
            let told = "the nodes that store the records of jobs are not connected yet";
            return Err(self.too_early(told.into()));
        }
        Ok(holders)
    }

    /// The secret of a job that its user may submit again. It is the same then, and with it the
    /// job's id: other nodes may have the record of the first time.
    fn secret_for(&self, owner: &str, key: u64) -> u64 {
        let hash = Sha256::new().chain_update(self.job_secrets).chain_update(key.to_le_bytes());
        let hash = hash.chain_update(owner).finalize();
        hash.first_chunk().map_or(0, |bits| u64::from_le_bytes(*bits))
    }

    /// The id of a new job, and the secret of its record.
    pub(super) fn new_id(&mut self) -> (JobId, u64) {
        loop {
            let secret = self.rng.random();
            let id = JobId::from_secret(secret);
            if self.node.jobs().find(id).is_none() {
                return (id, secret);
            }
        }
    }

    fn is_settling(&self) -> bool {
        clock::now().since(self.started) < SETTLES_WITHIN
    }

    /// Whether a node that could hold records has not been seen since the start. Laptops hold none
    /// if any node is always on.
    fn expects_holders(&self) -> bool {
        let has_servers = self.node.directory().alive().any(Report::stays_on);
        let mut expected =
            self.node.expected(clock::now()).filter(|it| it.state != NodeState::Leaving);
        expected.any(|report| !has_servers || !report.sleeps())
    }

    /// Right after the start the client may retry, because the problem may be temporary.
    fn too_early(&self, message: String) -> ApiError {
        match self.is_settling() {
            true => Code::NotReady.error(message),
            false => not_taken_on(message),
        }
    }

    /// Finds a node by its id, its short id or, if there is none, its name. Ids come first, because
    /// a node can have any name, even another node's id.
    pub(super) fn resolve(&self, name: &str) -> Result<NodeId, ApiError> {
        let now = clock::now();
        let directory = || self.node.directory().iter().map(|(_, entry)| entry.report());
        let known = || directory().chain(self.node.expected(now));
        let find = |fits: &dyn Fn(&Report) -> bool| -> Vec<NodeId> {
            known().filter(|report| fits(report)).map(|report| report.node).collect()
        };
        let mut found = find(&|it| it.node.to_string() == name || it.node.short() == name);
        if found.is_empty() {
            found = find(&|it| it.name == name);
        }
        if found.len() > 1 {
            // A reinstalled machine often has the name of the node that was expelled for it.
            let expelled = self.member_filter.policy.all_expelled();
            if !found.iter().all(|node| expelled.contains(node)) {
                found.retain(|node| !expelled.contains(node));
            }
            // It takes the place of a dead node only if their memberships name the same user.
            let user = |node: &NodeId| {
                self.member_filter.policy.with(|it| it.user_of(*node).map(str::to_owned))
            };
            let is_alive =
                |node: &NodeId| self.node.directory().get(*node).is_some_and(|it| it.is_alive());
            if found.iter().any(is_alive)
                && found.windows(2).all(|two| user(&two[0]) == user(&two[1]))
            {
                found.retain(is_alive);
            }
        }
        match found.as_slice() {
            [one] => Ok(*one),
            [] => {
                let names = messages::list(known().map(|report| &report.name));
                Err(self.too_early(format!("there is no node `{name}`; known nodes: {names}")))
            }
            several => Err(not_taken_on(format!(
                "{} nodes are named `{name}`: use a node id instead (see `gpuvine nodes`)",
                several.len()
            ))),
        }
    }
}

fn not_taken_on(message: impl Into<String>) -> ApiError {
    Code::NotTakenOn.error(message)
}
