//! Gets the results of the jobs before a task, from the nodes on which those have run.

mod copy;
mod edited;
mod lent;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, stream};
use serde_bytes::ByteBuf;
use tokio::time::timeout;

use self::edited::edited;
use super::starting::Starting;
use super::{Caller, Executor};
use crate::content::ranks::{JobPhase, Joined};
use crate::content::{self, Clash, FetchError, Merge, Selection, Store, found};
use crate::core::node::Input;
use crate::core::node::snapshot::Snapshot;
use crate::core::policy::Rights;
use crate::core::policy::files::speaks_for;
use crate::daemon::files::{Inputs, ToStage, Wanted, tell_progress};
use crate::daemon::inbox::Request;
use crate::model::compat::folder_id::FolderId;
use crate::model::compat::reasons::Omission;
use crate::model::compat::sentences::Sentence;
use crate::model::files::{FileHash, Kind, Manifest, is_in_or_at};
use crate::model::grant::Refusal;
use crate::model::id::{JobId, NodeId};
use crate::model::pipeline::{Plan, Ran, Stage, Whereabouts};
use crate::model::signed::Signed;
use crate::model::text::{printable, printable_bytes, shorten};
use crate::model::time::Duration;
use crate::model::transfer::ToSource;
use crate::spawn;
use crate::wire::stream::{Ends, pipe, split};

/// How long a node may take to say where a job has run, and how many are asked at once.
const LOCATED_WITHIN: Duration = Duration::from_secs(5);
const ASKED_AT_ONCE: usize = 32;

/// Most messages before the output of a task.
const NOTICES_MAX: usize = 5;

/// Why the results of a stage are missing.
enum Missing {
    /// They may come later.
    Away(String),
    Gone(String),
    /// The stage has ended in a way that leaves none.
    None(String),
}

impl Missing {
    fn after(error: &FetchError, nodes: &str) -> Self {
        match error {
            FetchError::Changed(_, path) => Self::Gone(format!("{path} is damaged on {nodes}")),
            FetchError::Refused(_) | FetchError::Manifest(_) | FetchError::Unwanted(_) => {
                Self::Gone(format!("{nodes}: {error}"))
            }
            _ => Self::Away(error.to_string()),
        }
    }
}

/// The results for one job, while they are collected.
struct Inheriting<'a> {
    executor: &'a Executor,
    plan: &'a Signed<Plan>,
    wanted: &'a Wanted<'a>,
    starting: &'a Starting,
    mesh: Snapshot,
    /// The files that the job was submitted with.
    given: Arc<Manifest>,
    /// See [`Self::find_unedited`].
    unedited: BTreeSet<ByteBuf>,
    ancestors: Vec<BTreeSet<usize>>,
    /// The position of the stage, and the task, for each source of `merge`.
    sources: Vec<(usize, Ran)>,
    merge: Merge,
    notices: Vec<String>,
    /// Set if the job's data is older than the results that it has waited for.
    stale: Option<String>,
    /// See [`Inputs::lacks_some`].
    lacks_some: bool,
}

fn refuse(why: &str, elsewhere: bool) -> Refusal {
    Refusal::CannotStart { why: shorten(printable(why), 500), elsewhere }
}

impl Executor {
    /// What a task gets from other jobs. The tasks of an array share that work.
    pub(super) async fn inputs(
        &self,
        wanted: &Wanted<'_>,
        starting: &Starting,
    ) -> Result<Inputs, Refusal> {
        let Some((plan, sent)) =
            wanted.command.options().verified_plan().zip(wanted.command.files.as_ref())
        else {
            return Ok(Inputs::default());
        };
        if self.user_of(&plan).map_err(|why| refuse(&why, false))? != wanted.user {
            return Err(refuse(
                "the earlier jobs or shared paths are those of another user",
                false,
            ));
        }
        let files = &self.launcher.job_files;
        let collect = async {
            let inputs = Box::pin(self.inherit(&plan, wanted, starting, Merge::default())).await;
            if inputs.as_ref().is_ok_and(|inputs| !inputs.lacks_some) {
                return inputs;
            }
            Box::pin(self.copied_inputs(&plan, wanted, starting)).await.unwrap_or(inputs)
        };
        let key = content::hash(
            &[plan.bytes(), &sent.manifest.0, &wanted.job.bits().to_le_bytes()].concat(),
        );
        tokio::select! {
            inputs = files.inputs_once(key, Box::pin(collect)) => inputs,
            () = starting.stopped() => Err(refuse("it was cancelled", false)),
        }
    }

    /// Gets the inputs of a job from the nodes that have written them.
    async fn inherit(
        &self,
        plan: &Signed<Plan>,
        wanted: &Wanted<'_>,
        starting: &Starting,
        merge: Merge,
    ) -> Result<Inputs, Refusal> {
        let Some(sent) = &wanted.command.files else { return Ok(Inputs::default()) };
        let (files, first) = (&self.launcher.job_files, ToSource::ForTask(wanted.task));
        let given = files.manifest(first, sent.manifest, wanted.home, wanted.home_name, starting);
        let inheriting = Inheriting {
            executor: self,
            plan,
            wanted,
            starting,
            given: given.await?,
            unedited: BTreeSet::new(),
            mesh: self.launcher.inbox.ask(Request::Snapshot).await.ok_or(Refusal::NotServing)?,
            ancestors: plan.value().inputs.ancestors(),
            sources: Vec::new(),
            merge,
            notices: Vec::new(),
            stale: None,
            lacks_some: false,
        };
        inheriting.run().await
    }

    /// Opens a stream for files to a node, which may be this one.
    pub(crate) async fn ask_stage(
        &self,
        node: NodeId,
        asked: &ToStage,
    ) -> Result<Ends, FetchError> {
        if node != self.launcher.me {
            // In a large mesh there may be no link yet; the stream waits for one.
            self.launcher.inbox.input(Input::RequestLink(node)).await;
            return self.launcher.job_files.connect(node, asked).await;
        }
        let mut ends = self.stream_to_itself();
        ends.1.message(asked).await?;
        Ok(ends)
    }

    /// This is not async: the server may ask in turn, and a future cannot depend on its own type.
    fn stream_to_itself(&self) -> Ends {
        let (near, far) = pipe();
        let caller = Caller { node: self.launcher.me, rights: Rights::ALL, user: None };
        spawn::task(self.clone().serve_files(caller, far));
        split(content::stream(near))
    }
}

impl<'a> Inheriting<'a> {
    fn stages(&self) -> &'a [Stage] {
        &self.plan.value().inputs.stages
    }

    async fn run(mut self) -> Result<Inputs, Refusal> {
        self.unedited = Box::pin(self.find_unedited()).await;
        for (position, stage) in self.stages().iter().enumerate().rev() {
            let name = name_of(stage);
            match self.add_stage(position, stage).await {
                Ok(()) => {}
                Err(Missing::Away(why)) if stage.is_named => {
                    return Err(refuse(
                        &Sentence::AwaitsResults.with(format_args!("{name}: {why}")),
                        true,
                    ));
                }
                Err(Missing::Gone(why)) if stage.is_named => {
                    let how = "when they are in your directory, submit this job without --after";
                    return Err(refuse(
                        &format!("cannot get the results of {name}: {why}; {how}"),
                        false,
                    ));
                }
                Err(missing) => {
                    self.lacks_some |= !matches!(missing, Missing::None(_));
                    let (Missing::Away(why) | Missing::Gone(why) | Missing::None(why)) = missing;
                    self.notices.push(format!("starting without what {name} has written: {why}"));
                }
            }
        }
        if let Some(told) = &self.stale {
            return Err(refuse(&format!("{told}; submit the job again, or without --data"), false));
        }
        for clash in std::mem::take(&mut self.merge.clashes) {
            self.on_clash(clash)?;
        }
        let backed_up = self.add_lent().await?;
        self.notices.truncate(NOTICES_MAX);
        let shared = self.plan.value().inputs.shared.clone();
        Ok(Inputs {
            inherited: self.merge.finish().into(),
            notices: self.notices,
            shared,
            backed_up,
            lacks_some: self.lacks_some,
        })
    }

    /// Refuses the job, unless nobody has named the file: most jobs also write logs and caches.
    fn on_clash(&mut self, Clash { path, sources }: Clash) -> Result<(), Refusal> {
        let [one, other] = sources.map(|source| &self.stages()[self.sources[source].0]);
        let writers = match one.id == other.id {
            true => format!("two elements of {}", name_of(one)),
            false => format!("{} and {}", name_of(one), name_of(other)),
        };
        let told = format!("{writers} have left different versions of {}", printable_bytes(&path));
        if one.is_named || other.is_named {
            let how = "let them write different files, or share that one with --out-shared";
            return Err(refuse(&format!("{told}; {how}"), false));
        }
        let notice = format!("{told}, so this job gets neither");
        if self.notices.len() < NOTICES_MAX && !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
        self.merge.leave_out(path);
        Ok(())
    }

    /// Notes a result in whose place the job has data, which its submitter could not foresee.
    fn note_hidden(&mut self, stage: &Stage, results: &Manifest) {
        let files = results.entries.iter().filter(|entry| entry.kind != Kind::Folder);
        let mut paths = files.map(|entry| &entry.path).chain(&results.removed);
        let Some(path) = paths.find(|path| is_in_data(self.wanted, path)) else { return };
        let told = format!(
            "{} of --after has changed {}, and --data has sent that directory as it was at the \
             submission",
            name_of(stage),
            printable_bytes(path)
        );
        // The data may have the results of a stage that had ended by then. Without `--out`, the
        // file is probably a cache.
        match stage.is_named && stage.ended.is_none() {
            true => self.stale = Some(told),
            false => self.notices.push(told),
        }
    }

    async fn tasks_of(&self, stage: &Stage) -> Result<Vec<Ran>, Missing> {
        if let Some(shared) = &stage.shared {
            return Ok(vec![Ran { task: shared.task(), node: shared.node, elements: 0..0 }]);
        }
        self.locate(stage.id).await?.map_err(|why| match Sentence::of(&why) {
            Some(Sentence::LostWithNode) => Missing::None(why),
            _ => Missing::Gone(why),
        })
    }

    async fn add_stage(&mut self, position: usize, stage: &Stage) -> Result<(), Missing> {
        let tasks = self.tasks_of(stage).await?;
        for ranks in attempts_of(&tasks, stage) {
            let nodes = self.announce(ranks, &name_of(stage))?;
            match self.add_task(position, ranks).await {
                Err(error @ FetchError::Changed(..)) if stage.shared.is_some() => {
                    return Err(Missing::Away(error.to_string()));
                }
                added => added.map_err(|error| Missing::after(&error, &nodes))?,
            }
        }
        Ok(())
    }

    /// Tells the user from which nodes results come, and returns their names.
    fn announce(&self, ranks: &[Ran], job: &str) -> Result<String, Missing> {
        for ran in ranks {
            let node = self.mesh.name(ran.node);
            if self.executor.members.all_expelled().contains(&ran.node) {
                return Err(Missing::Gone(format!("{node} was expelled from the mesh")));
            }
            if !self.mesh.nodes.get(&ran.node).is_some_and(|node| node.state.is_alive()) {
                return Err(Missing::Away(format!("{node} is not up")));
            }
        }
        let nodes = self.names(ranks);
        self.starting.tell(format!("getting the results of {job} from {nodes}"));
        Ok(nodes)
    }

    fn names(&self, ranks: &[Ran]) -> String {
        crate::api::messages::list(ranks.iter().rev().map(|ran| self.mesh.name(ran.node)))
    }

    /// Asks for the results of the tasks of one attempt. The task with rank 0 is the last. Also
    /// returns the tasks whose nodes have agreed: only their folders may be read.
    async fn ask<'r>(
        &self,
        ranks: &'r [Ran],
        phase: JobPhase,
    ) -> Result<(Ends, &'r [Ran]), FetchError> {
        let ask = |rank: usize| {
            let Ran { task, node, .. } = ranks[ranks.len() - 1 - rank];
            let asked = ToStage::Results(self.plan.clone(), task);
            async move { self.executor.ask_stage(node, &asked).await }.boxed()
        };
        if ranks.len() == 1 {
            return Ok((ask(0).await?, ranks));
        }

        let joined = Joined::list(ranks.len(), &ask, phase).await?;
        // With 0.3, only the first node knows which files are results.
        if !joined.has_reports() {
            return Ok((ask(0).await?, &ranks[ranks.len() - 1..]));
        }
        match joined.missing_part() {
            Some(why) => Err(FetchError::Refused(why.to_owned())),
            None => Ok((joined.into_stream(Selection::everything()), ranks)),
        }
    }

    /// Gets the needed contents of their results, and tells the user how far that is.
    async fn fetch(
        &mut self,
        needed: (Arc<Manifest>, HashSet<FileHash>),
        ranks: &[Ran],
        store: &Store,
        ends: &mut Ends,
    ) -> Result<(), FetchError> {
        let launcher = &self.executor.launcher;
        let here = ranks.iter().find(|ran| {
            ran.node == launcher.me && matches!(FolderId::read(ran.task), FolderId::Task(_))
        });
        let here = here.map(|ran| launcher.files.folder(ran.task));

        let nodes = self.names(ranks);
        let tell = tell_progress(self.merge.left.subscribe(), &nodes, self.starting);
        tokio::select! {
            fetched = self.merge.fetch(needed, here, store, ends) => fetched,
            never = tell => never,
        }
    }

    /// Asks the nodes that may have a job's record. Other members could name any files.
    async fn locate(&self, job: JobId) -> Result<Whereabouts, Missing> {
        let executor = self.executor;
        let ask = move |node| async move {
            let answer = async {
                let mut ends = executor.ask_stage(node, &ToStage::Locate(job)).await.ok()?;
                ends.0.message::<Option<Whereabouts>>().await.ok()?
            };
            timeout(LOCATED_WITHIN, answer).await.ok().flatten()
        };
        if let Some(known) = ask(self.wanted.home).await {
            return Ok(known);
        }
        // Only the machine that has submitted an attached job knows it.
        let users = executor.launcher.inbox.ask(Request::Users).await.unwrap_or_default();
        let mut others = Vec::new();
        for (id, node) in &self.mesh.nodes {
            let holds_jobs = node.may_run_tasks && node.report().stays_on();
            let is_of_user = speaks_for(*id, users.get(id).map(String::as_str), self.wanted.user);
            let is_believed = holds_jobs || is_of_user || *id == self.mesh.me;
            others.extend((node.state.is_alive() && is_believed).then_some(*id));
        }
        let mut answers = stream::iter(others).map(ask).buffer_unordered(ASKED_AT_ONCE);
        while let Some(answer) = answers.next().await {
            if let Some(known) = answer {
                return Ok(known);
            }
        }
        Err(Missing::Away("no node that is up knows where it has run".into()))
    }

    async fn add_task(&mut self, position: usize, ranks: &[Ran]) -> Result<(), FetchError> {
        let (launcher, stages) = (&self.executor.launcher, self.stages());
        let stage = &stages[position];
        let Some(ran) = ranks.last().cloned() else { return Ok(()) };
        let (mut ends, ranks) = self.ask(ranks, JobPhase::Succeeded).await?;
        let (manifest, left_out) = found(&mut ends.0).await?;
        for (path, why) in left_out.iter().filter(|(_, why)| Omission::parse(why) != Omission::Link)
        {
            let told = format!("{} of {}: {why}", printable_bytes(path), name_of(stage));
            // In a shared folder, the writer may be a job that runs for weeks.
            if Omission::parse(why) == Omission::BeingWritten
                && stage.shared.as_ref().is_none_or(|shared| !shared.is_folder)
            {
                return Err(FetchError::Unreadable(told));
            }
            self.notices.push(format!("starting without {told}"));
        }
        let Some(manifest) = manifest else { return Ok(()) };
        let store = launcher.job_files.store.of_results(self.wanted.user, ran.node).await?;
        let results = self.merge.list(manifest, &store, &mut ends).await?;
        self.note_hidden(stage, &results);
        self.note_edited(stage, &results);
        let counts = |path: &[u8]| {
            edited(&self.given, &self.unedited, stage, path).is_none()
                && !is_in_data(self.wanted, path)
        };
        let gives_way = |source: usize| {
            let (later, task) = &self.sources[source];
            let has_run_again =
                task.elements.start < ran.elements.end && ran.elements.start < task.elements.end;
            self.ancestors[*later].contains(&position)
                || *later == position && has_run_again
                || stages[*later].is_named && !stage.is_named
        };
        let needed = self.merge.add(self.sources.len(), &results, counts, |source| {
            source == self.sources.len() || gives_way(source)
        });
        self.sources.push((position, ran));
        let fetched =
            self.fetch((Arc::clone(&results), needed.clone()), ranks, &store, &mut ends).await;
        if fetched.is_err() {
            // The job may start without this stage, but not with contents that are missing.
            let lacks = |kind: &Kind| kind.content().is_some_and(|it| needed.contains(&it.0));
            for entry in results.entries.iter().filter(|entry| lacks(&entry.kind)) {
                self.merge.leave_out(entry.path.clone());
            }
        }
        fetched
    }
}

/// Groups the tasks of a stage, the latest first. Those of a job on several nodes have worked as in
/// one folder.
fn attempts_of<'a>(tasks: &'a [Ran], stage: &Stage) -> std::slice::RChunks<'a, Ran> {
    let has_ranks = tasks.last().is_some_and(|last| last.task.job == stage.id);
    tasks.rchunks(if has_ranks { tasks.len() } else { 1 })
}

fn is_in_data(wanted: &Wanted<'_>, path: &[u8]) -> bool {
    wanted.command.data.iter().any(|data| is_in_or_at(path, &data.path))
}

fn name_of(stage: &Stage) -> String {
    match &stage.shared {
        Some(shared) => format!("the jobs in {}", shared.path),
        None => format!("job {}", stage.id),
    }
}
