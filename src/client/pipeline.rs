//! Connects a new job with others: finds the jobs whose results it starts with, and chooses the
//! node for the paths that it shares.

pub(crate) mod arrival;
mod fitting;
mod kept;
mod paths;
pub(crate) mod registry;
mod stages;
mod stale;

use std::collections::BTreeSet;
use std::fs::File;

use self::arrival::Homecoming;
use self::fitting::fitting_nodes;
pub(super) use self::paths::named;
use self::registry::{Record, Registry};
use self::stages::Stages;
use super::Error;
use super::progress::{Notice, Progress};
use super::project::Project;
use super::project::upload::Upload;
use super::start_files::{Others, Wish};
use crate::api::client::Client;
use crate::api::{
    ExpectedEnd, JobView, NodeStatus, NodeView, Results, Submit, SubmitAfter, messages,
};
use crate::clock;
use crate::model::files::Manifest;
use crate::model::id::JobId;
use crate::model::order::Order as _;
use crate::model::pipeline::{Pipeline, SHARED_MAX, STAGES_MAX, SharedPath, overlap};
use crate::model::text::printable;
use crate::results::wanted;

/// The state of the other jobs before the project is read. Results that arrive meanwhile may be
/// missing among the files that are sent.
pub(super) struct OtherJobs {
    registry: Registry,
    stages: Stages,
    /// The ids of the stages directly before the job.
    after: BTreeSet<String>,
    /// See [`Registry::hold`].
    held: Vec<File>,
    /// The ids of those records.
    records: BTreeSet<JobId>,
    /// Whether files of these jobs may have arrived, so that an earlier list of the project is
    /// stale.
    pub(super) may_have_arrived: bool,
}

/// Connects a job whose files are sent.
pub(super) struct Planner<'a> {
    pub(super) upload: Upload<'a>,
    pub(super) project: &'a Project,
    pub(super) others: OtherJobs,
    pub(super) is_fresh: bool,
}

impl OtherJobs {
    /// `after` has the jobs of `--after`, and whether another machine has submitted each.
    pub(super) async fn find(
        project: &Project,
        after: &[(JobView, bool)],
        has_results: bool,
        (client, progress, quiet): (&Client, &dyn Progress, bool),
    ) -> Result<Self, Error> {
        let registry = Registry::of(&project.root, client);
        let (mut stages, mut held, mut records) = (Stages::default(), Vec::new(), BTreeSet::new());
        let shares_paths = (has_results || !after.is_empty()) && !registry.all()?.is_empty();
        let may_have_arrived = shares_paths || !after.is_empty();
        if shares_paths {
            let what = || "getting the shared files of earlier jobs".to_owned();
            let homecoming = Homecoming { registry: &registry, client, until: clock::now() };
            let _lock =
                Notice::new(progress, quiet).during(what, homecoming.of_unused(progress)).await?;
            for record in registry.all()? {
                held.push(registry.hold(&record)?);
                records.insert(record.shared.id);
                stages.has_foreign |= record.has_foreign;
                stages.add_shared(&record.shared, record.after);
            }
        }
        let (jobs, mut after) = (after, BTreeSet::new());
        for (job, is_foreign) in jobs {
            if stages::is_of(job, &project.root) {
                after.extend(stages.add_job(job, *is_foreign, client, &project.root).await);
            } else if wanted::has_results(job) {
                progress.message(&format!(
                    "the job starts without the results of job {}, which has \
                     another project directory",
                    job.id
                ));
            }
        }
        stages.complete(client, &project.root).await?;
        tell_removed(&stages.drop_removed(&after, client).await, jobs, progress)?;
        for job in stages.drop_removed_unnamed(&after, client, &project.root).await {
            progress.message(&format!(
                "the job starts without the files that job {job} has written, because its node \
                 has removed them"
            ));
        }
        for job in stages.partial(&after) {
            progress.message(&format!(
                "the job starts without those results of job {job} that have not been \
                 downloaded: see `gpuvine why {job}`"
            ));
        }
        Ok(Self { registry, stages, after, held, records, may_have_arrived })
    }

    /// What they mean for the files of the job.
    pub(super) fn files(&self) -> Others {
        Others {
            stages: self.stages.files(&self.after),
            records: self.records.clone(),
            present: None,
        }
    }
}

impl Planner<'_> {
    /// Adds the pipeline to a submission with these files. Returns locks, which have to stay until
    /// the daemon knows the job.
    pub(super) async fn finish(
        mut self,
        submit: &mut Submit,
        results: Option<&Results>,
        sent: &Manifest,
    ) -> Result<Vec<File>, Error> {
        let Upload { client, progress, quiet, command, start, .. } = self.upload;
        self.tell_stale_data()?;
        let mut found = Vec::new();
        if let Some(results) = results {
            found.extend(paths::databases(results, sent, (self.project, command)));
            found.extend(paths::in_use(results, &self.joinable()?));
        }
        let wishes = start.shared_with(found)?;
        // A job that calls a service gets its data through that service.
        if submit.details.calls.is_empty() {
            self.tell_stale_copies(&wishes, sent);
        }
        self.tell_deleted_results();
        if wishes.is_empty() && self.others.after.is_empty() {
            return Ok(Vec::new());
        }
        if let Some((saved, own)) = self.others.stages.saved_beside(&self.others.after, sent) {
            progress.message(&printable(&format!(
                "an earlier job has left {saved} beside your {own}; if this job needs that \
                 result, rename it first"
            )));
        }
        let nodes = client.until_answered(async |it| it.nodes().await).await?;
        let root = self.project.root.to_str();
        if let Some(why) = obstacle(&nodes, root.is_some() && submit.files.is_some()) {
            if self.others.stages.ordered(&self.others.after, &[]).iter().any(|it| it.is_named) {
                progress.message(&format!(
                    "the job starts without the results of the jobs that it waits for: {why}"
                ));
            }
            return self.do_without(&wishes, &why).map(|_| Vec::new());
        }
        let shared = match results.filter(|_| !wishes.is_empty()) {
            Some(results) => self.share(wishes, submit, (results, sent)).await?,
            None => Vec::new(),
        };
        self.others.stages.complete(client, &self.project.root).await?;
        if !shared.is_empty() {
            // A shared path that the job has joined may have brought further stages.
            tell_removed(
                &self.others.stages.drop_removed(&self.others.after, client).await,
                &[],
                progress,
            )?;
        }
        let mut stages = self.others.stages.ordered(&self.others.after, &shared);
        if stages.len() > STAGES_MAX {
            progress.message(&format!(
                "the job starts without the results of the jobs before it, which are more \
                     than {STAGES_MAX}; if it needs them, submit it after `gpuvine wait`"
            ));
            stages.clear();
            self.others.after.clear();
        }
        if !quiet && stages.iter().any(|it| it.is_named) {
            progress.news("the job starts with the results of the jobs that it waits for");
        }
        // Later jobs find the jobs before this one by `after`, also if their results are here.
        if !self.others.after.is_empty() || !shared.is_empty() {
            submit.details.pipeline = Some(Box::new(Pipeline {
                root: root.unwrap_or_default().to_owned(),
                has_foreign: self.others.stages.has_foreign,
                after: self.others.after.into_iter().collect(),
                registry: self.others.registry.folder.to_string_lossy().into_owned(),
                shared,
                stages,
                ..Pipeline::default()
            }));
        }
        Ok(self.others.held)
    }

    /// The shared paths that new jobs use.
    fn joinable(&self) -> Result<Vec<Record>, Error> {
        let mut all = self.others.registry.all()?;
        let moved: BTreeSet<String> = all.iter().flat_map(|it| it.after.clone()).collect();
        let continues = |it: &Record| self.upload.start.continues(it.shared.id);
        let is_open = |it: &Record| !it.is_fresh && !moved.contains(&it.shared.id.to_string());
        all.retain(|it| !self.is_fresh && (is_open(it) || continues(it)));
        // After `serve --fresh`, a path has two records until the old version's data has come home.
        all.order_by_key(|record| !continues(record));
        Ok(all)
    }

    /// Refuses `--out-shared`, and warns of each database.
    fn do_without(&self, wishes: &[Wish], why: &str) -> Result<Vec<SharedPath>, Error> {
        if let Some(named) = wishes.iter().find(|it| it.is_named) {
            return Err(Error::usage(format!("--out-shared {}: {why}", printable(&named.path))));
        }
        if let Some(first) = wishes.first() {
            let more = if wishes.len() > 1 { " and other databases" } else { "" };
            self.upload.progress.message(&format!(
                "the job gets its own copy of {}{more}, so run no other \
                     job on that meanwhile: {why}",
                printable(&first.path)
            ));
        }
        Ok(Vec::new())
    }

    /// Binds the job to one node, and returns its shared paths there.
    async fn share(
        &mut self,
        wishes: Vec<Wish>,
        submit: &mut Submit,
        files: (&Results, &Manifest),
    ) -> Result<Vec<SharedPath>, Error> {
        let Upload { client, progress, quiet, .. } = self.upload;
        let _lock = match self.others.registry.lock().await {
            Ok(lock) => lock,
            Err(error) => return self.do_without(&wishes, &error.to_string()),
        };
        // A laptop that has just woken up may not have seen the node that its user has named.
        let nodes = client.members().await?;
        let find = |id: String| nodes.iter().find(|node| node.id == id);
        let is_lost = |shared: &SharedPath| {
            find(shared.node.to_string()).is_some_and(|node| node.state == NodeStatus::Expelled)
        };
        let (lost, open): (Vec<_>, Vec<_>) =
            self.joinable()?.into_iter().partition(|record| is_lost(&record.shared));
        let joined = |wish: &Wish| {
            let writers = self.others.stages.writers(&self.others.after, &wish.path);
            open.iter().find(|it| it.shared.path == wish.path && writers.is_subset(&it.after))
        };
        let joined: Vec<Option<&Record>> = wishes.iter().map(joined).collect();
        let has_company = submit.array.is_some()
            || joined.iter().any(Option::is_some)
            || wishes.iter().any(|it| it.is_named);
        if let Some(why) = unsuited(submit, wishes.len(), has_company) {
            return self.do_without(&wishes, &why);
        }
        let what = || "looking for a node for the shared paths".to_owned();
        let mut notice = Notice::new(progress, quiet);
        let fitting = notice.during(what, fitting_nodes(submit, self.upload)).await?;
        let used = joined.iter().flatten().map(|it| it.shared.node.to_string());
        let is_named = |it: &&NodeView| {
            submit.node.as_ref().is_some_and(|name| [&it.name, &it.id].contains(&name))
        };
        let mut named = nodes.iter().filter(is_named);
        let named = named.next().filter(|_| named.next().is_none());
        let may_fit = |it: &&NodeView| {
            fitting.contains(&it.id) || !it.state.is_alive() && submit.node.is_none()
        };
        let Some(node) =
            used.chain(fitting.first().cloned()).filter_map(find).find(may_fit).or(named)
        else {
            return self.do_without(&wishes, "no node that is up could run the job; see --explain");
        };
        let stays = |it: &&Record| it.shared.node.to_string() == node.id;
        let kept = || joined.iter().flatten().copied().filter(stays);
        let continues = |path: &SharedPath| is_lost(path) || kept().any(|it| it.shared == *path);
        self.upload.start.check_continues(continues)?;
        submit.node = Some(node.id.clone());
        let jobs = client.jobs(false).await?;
        kept().try_for_each(|record| self.refuse_if_it_moves(record, &jobs))?;
        let mut all = Vec::new();
        for (wish, joined) in wishes.iter().zip(joined) {
            let record = match joined.filter(stays) {
                Some(record) => record.clone(),
                None => {
                    let lost = lost.iter().find(|record| record.shared.path == wish.path);
                    lost.inspect(|record| progress.message(&expelled(&record.shared)));
                    self.found(wish, (node, &open, &jobs), files)?
                }
            };
            self.join(&record, submit, (&jobs, files.1))?;
            all.push(record.shared);
        }
        if !quiet {
            let paths: Vec<_> = all.iter().map(paths::shown).collect();
            progress.news(&format!(
                "your jobs share {} on {}, so this one runs there",
                paths.join(", "),
                printable(&node.name)
            ));
            if let Some(file) = all.iter().find(|it| !it.is_folder).map(paths::shown) {
                progress.news(&format!("in the job, {file} is a link; copy it with `cp -L`"));
            }
        }
        Ok(all)
    }

    /// A job that waits for the present version of a service takes the path when an update ends
    /// that version. The new version would go on with a second copy.
    fn refuse_if_it_moves(&self, record: &Record, jobs: &[JobView]) -> Result<(), Error> {
        if !self.upload.start.continues(record.shared.id) {
            return Ok(());
        }
        let all = self.others.registry.all()?;
        let id = record.shared.id.to_string();
        let later = all.iter().filter(|other| !other.is_fresh && other.after.contains(&id));
        let Some(job) = later.flat_map(|other| other.users(jobs)).next() else { return Ok(()) };
        let path = paths::shown(&record.shared);
        let node = printable(&record.shared.node_name);
        let told = format!(
            "the service keeps its data in {path} on {node}, and job {} waits to move that data",
            job.id
        );
        Err(Error::usage(told).hint("first cancel that job, or stop the service"))
    }

    /// Begins to share a path on a node. If that is in use, it moves when those jobs have ended.
    fn found(
        &mut self,
        wish: &Wish,
        (node, open, jobs): (&NodeView, &[Record], &[JobView]),
        (results, sent): (&Results, &Manifest),
    ) -> Result<Record, Error> {
        let shared = SharedPath {
            id: JobId::from_bits(rand::random()),
            node: node.id.parse().map_err(std::io::Error::other)?,
            node_name: node.name.clone(),
            path: wish.path.clone(),
            is_folder: wish.is_folder,
        };
        let mut record = Record::new(shared, results, sent);
        record.is_fresh = self.is_fresh;
        record.has_foreign = self.others.stages.has_foreign;
        record.after = self.others.stages.writers(&self.others.after, &wish.path);
        record.after.extend(self.others.stages.unnamed(&self.others.after).cloned());
        record.waits.clone_from(&record.after);
        // The path begins with their results, so it is the later version wherever both meet.
        record.after.extend(self.others.stages.arrived_writers(&self.others.after, &wish.path));
        for before in
            open.iter().filter(|it| overlap(it.shared.path.as_bytes(), wish.path.as_bytes()))
        {
            self.others.stages.add_shared(&before.shared, before.after.clone());
            record.after.extend(before.after.iter().cloned().chain([before.shared.id.to_string()]));
            record.waits.extend(before.waits.iter().cloned());
            record.waits.extend(before.users(jobs).map(|job| job.id.clone()));
        }
        self.others.registry.add(&record)?;
        Ok(record)
    }

    /// Lets the job wait for all that a shared path needs before its first task.
    fn join(
        &mut self,
        record: &Record,
        submit: &mut Submit,
        (jobs, sent): (&[JobView], &Manifest),
    ) -> Result<(), Error> {
        self.others.held.push(self.others.registry.hold(record)?);
        self.others.registry.set_home(record, false)?;
        let (progress, path) = (self.upload.progress, paths::shown(&record.shared));
        let OtherJobs { stages, after, .. } = &mut self.others;
        if let Some(job) = stages.unnamed(after).find(|job| !record.after.contains(*job)) {
            progress.message(&format!(
                "the job starts without what job {job} writes into {path}, which other jobs \
                 share already; give that job --out"
            ));
        }
        after.extend(record.after.iter().cloned());
        stages.add_shared(&record.shared, record.after.clone());
        let before = submit.after.len();
        let unended = jobs.iter().filter(|it| !it.state.is_ended()).map(|it| &it.id);
        let elsewhere = record.waits.iter().filter(|id| stages.runs_elsewhere(id));
        if let Some(job) = elsewhere.clone().next().filter(|_| !submit.detached) {
            let told = format!("{path} begins with the results of job {job} of another machine");
            return Err(Error::usage(told).hint("only detached jobs can wait for it: add -d"));
        }
        for job in unended.filter(|id| record.waits.contains(*id)).chain(elsewhere) {
            if submit.after.iter().all(|after| after.job != *job) {
                submit.after.push(SubmitAfter { job: job.clone(), end: ExpectedEnd::Any });
            }
        }
        if submit.after.len() > before && !self.upload.quiet {
            progress.message(&format!("the job waits for the jobs that write {path} elsewhere"));
        }
        if let Some(changed) = self.others.registry.changed_here(record, sent)? {
            progress.message(&format!(
                "the job will not see your change to {changed}: {path} is on {} until \
                     its jobs have ended",
                printable(&record.shared.node_name)
            ));
        }
        Ok(())
    }
}

/// Refuses a job if the results of one that its `--after` names are gone. For earlier ones it
/// warns, because their user cannot leave them out.
fn tell_removed(
    removed: &BTreeSet<String>,
    named: &[(JobView, bool)],
    progress: &dyn Progress,
) -> Result<(), Error> {
    let why = "their node has removed them, and they were not delivered to this directory";
    if let Some((job, _)) = named.iter().find(|(job, _)| removed.contains(&job.id)) {
        let told = format!("--after {}: cannot get its results: {why}", job.id);
        return Err(Error::usage(told).hint("when you have them here, leave out this --after"));
    }
    if !removed.is_empty() {
        let jobs = messages::list(removed);
        progress.message(&format!("the job starts without the results of job {jobs}: {why}"));
    }
    Ok(())
}

fn expelled(shared: &SharedPath) -> String {
    let (path, node) = (paths::shown(shared), printable(&shared.node_name));
    format!("the job starts from your copy of {path}: {node}, which had it, was expelled")
}

/// Why no job of a project can get anything from others.
fn obstacle(nodes: &[NodeView], is_sent: bool) -> Option<String> {
    match nodes.iter().find(|node| node.holds_back_jobs()) {
        Some(node) => Some(format!("{} has to be updated first", printable(&node.name))),
        None => (!is_sent).then(|| "the project is empty, or its path is not UTF-8".into()),
    }
}

/// Why a job cannot share so many paths. Without company, it would lose more than it gains.
fn unsuited(submit: &Submit, paths: usize, has_company: bool) -> Option<String> {
    if submit.nodes.is_some_and(|nodes| nodes > 1) {
        Some("a job over several nodes cannot share a path; use a shared file system".into())
    } else if paths > SHARED_MAX {
        Some(format!("a job can share {SHARED_MAX} paths; name their directory with --out-shared"))
    } else if submit.details.grace_secs.is_some() && !has_company {
        Some("with --out-shared, it could not continue on another node".into())
    } else {
        (submit.contact_limit.is_some() && !has_company)
            .then(|| "with --out-shared, it could not leave a lost node".into())
    }
}
