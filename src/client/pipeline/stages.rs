//! The jobs and shared paths before a new job, and which of their results this machine lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures::{StreamExt as _, stream};

use super::kept::{is_all_here, is_removed};
use crate::api::client::{Client, ClientError};
use crate::api::{Code, DeliveryState, JobView};
use crate::client::Error;
use crate::client::start_files::EarlierStage;
use crate::clock;
use crate::content::Selection;
use crate::model::files::{Manifest, is_in_or_at};
use crate::model::id::JobId;
use crate::model::pipeline::{STAGES_MAX, SharedPath, Stage, overlap};
use crate::model::text::escape_glob;
use crate::model::time::WallTime;
use crate::results::indexes::{index_of, lists_all_of};
use crate::results::wanted::{has_results, option_values, pattern, patterns_of};

/// Stages about which their nodes are asked at the same time.
const ASKED_AT_ONCE: usize = 16;

/// By their ids. `None` for a job that is long forgotten, or a shared path of no known job.
#[derive(Default)]
pub(super) struct Stages {
    known: BTreeMap<String, Option<Known>>,
    /// Whether another machine has submitted one of the jobs. Only then are other nodes asked.
    pub(super) has_foreign: bool,
    /// The stages that no node has any more.
    removed: BTreeSet<String>,
}

struct Known {
    stage: Stage,
    after: BTreeSet<String>,
    files: EarlierStage,
    /// Whether only a part of its results has arrived.
    is_partial: bool,
    is_foreign: bool,
    /// Whether it is a job that has started and ended.
    has_finished: bool,
    /// What follows `.job-` in the name of a result whose own name was taken.
    suffixes: Vec<String>,
    /// The part of its results that is shared.
    shared: Vec<SharedPath>,
}

impl Known {
    fn may_write(&self, path: &[u8]) -> bool {
        Selection::new(&self.files.results).is_ok_and(|results| results.reaches(path))
    }
}

fn directory(job: &JobView) -> Option<&Path> {
    Some(job.command_line.as_ref()?.directory.as_deref()?.as_ref())
}

/// Whether a job seems to have this project. Its node knows for certain.
pub(super) fn is_of(job: &JobView, root: &Path) -> bool {
    let is_current = |it: &Path| std::env::current_dir().is_ok_and(|current| current == it);
    directory(job).is_some_and(|it| it.starts_with(root) || is_current(it))
        && option_values(job, "--chdir=").next().is_none()
}

/// The ids of those of these stages whose files their nodes have removed.
async fn removed(stages: Vec<Stage>, client: &Client) -> Vec<JobId> {
    let ask = |stage: Stage| async move { is_removed(&stage, client).await.then_some(stage.id) };
    let answers: Vec<_> = stream::iter(stages).map(ask).buffered(ASKED_AT_ONCE).collect().await;
    answers.into_iter().flatten().collect()
}

impl Stages {
    pub(super) fn add_shared(&mut self, shared: &SharedPath, after: BTreeSet<String>) {
        let stage = Stage {
            id: shared.id,
            after: Vec::new(),
            is_named: true,
            ended: None,
            shared: Some(shared.clone()),
        };
        let files = EarlierStage::default();
        let known = Known {
            stage,
            after,
            files,
            is_partial: false,
            is_foreign: false,
            has_finished: false,
            suffixes: Vec::new(),
            shared: Vec::new(),
        };
        self.known.insert(shared.id.to_string(), Some(known));
    }

    /// Adds a path that an ended job of this machine has shared, unless it is still on its node.
    /// Like a job whose results are here, it may have deleted the files of an earlier stage.
    fn add_arrived(
        &mut self,
        shared: &SharedPath,
        after: &BTreeSet<String>,
        ended: Option<WallTime>,
    ) {
        let id = shared.id.to_string();
        let is_new = !matches!(self.known.get(&id), Some(Some(_)));
        if is_new {
            self.add_shared(shared, BTreeSet::new());
        }
        if let Some(Some(known)) = self.known.get_mut(&id)
            && (is_new || known.files.is_here)
        {
            known.files.is_here = true;
            known.after.extend(after.iter().cloned());
            known.stage.ended = known.stage.ended.max(ended);
        }
    }

    fn is_away(&self, shared: &SharedPath) -> bool {
        matches!(self.known.get(&shared.id.to_string()), Some(Some(it)) if !it.files.is_here)
    }

    /// Returns the ids of the job and of its shared paths.
    pub(super) async fn add_job(
        &mut self,
        job: &JobView,
        is_foreign: bool,
        client: &Client,
        root: &Path,
    ) -> Vec<String> {
        let Ok(id) = job.id.parse() else { return Vec::new() };
        let pipeline = job.details.pipeline.clone().unwrap_or_default();
        let after = BTreeSet::from_iter(pipeline.after);
        let mut ids = vec![job.id.clone()];
        for shared in &pipeline.shared {
            ids.push(shared.id.to_string());
            if is_foreign {
                self.add_shared(shared, after.clone());
            }
        }
        self.has_foreign |= is_foreign || pipeline.has_foreign;
        let is_here = job.state.is_ended()
            && (!job.has_run()
                || !is_foreign && has_results(job) && is_all_here(job, root, client).await);
        let is_on_way = !job.state.is_ended() || job.results == Some(DeliveryState::Coming);
        let folder =
            directory(job).and_then(|it| it.strip_prefix(root).ok()).unwrap_or_else(|| "".as_ref());
        let time = |at: &Option<String>| at.as_ref().and_then(|at| at.parse::<WallTime>().ok());
        let as_file_time = |at: WallTime| {
            WallTime(clock::file_time().0.saturating_sub(clock::wall().0.saturating_sub(at.0)))
        };
        let files = EarlierStage {
            job: job.id.clone(),
            ids: ids.clone(),
            results: patterns_of(job, root, folder),
            data: option_values(job, "--data=")
                .flat_map(|value| pattern(value, root, folder))
                .collect(),
            is_inferred: job.details.infers_results,
            is_unnamed: !has_results(job),
            is_here,
            is_coming: is_on_way && !is_foreign,
            is_indexed: is_foreign || lists_all_of(root, &job.id, &pipeline.shared),
            submitted: time(&job.submitted).map(as_file_time),
        };
        let (is_named, ended) = (has_results(job), time(&job.ended));
        let has_finished = job.state.is_ended() && job.started.is_some();
        if has_finished && !is_foreign {
            pipeline.shared.iter().for_each(|shared| self.add_arrived(shared, &after, ended));
        }
        let known = Known {
            stage: Stage { id, after: Vec::new(), is_named, ended, shared: None },
            is_partial: files.is_here && matches!(job.results, Some(DeliveryState::Partial(_))),
            shared: pipeline.shared,
            is_foreign,
            has_finished,
            suffixes: ids.iter().cloned().chain([job.number.to_string()]).collect(),
            files,
            after,
        };
        self.known.insert(job.id.clone(), Some(known));
        ids
    }

    /// Adds all that comes before the known stages.
    pub(super) async fn complete(&mut self, client: &Client, root: &Path) -> Result<(), Error> {
        let mut open: Vec<String> =
            self.known.values().flatten().flat_map(|it| it.after.clone()).collect();
        let mut failures = Vec::new();
        while let Some(id) = open.pop().filter(|_| self.known.len() <= 2 * STAGES_MAX) {
            if self.known.contains_key(&id) {
                continue;
            }
            self.known.insert(id.clone(), None);
            let find = async |client: &Client| match self.has_foreign {
                true => client.find(&id).await,
                false => client.job(&id).await.map(|job| (client.clone(), job)),
            };
            match client.until_answered(find).await {
                Ok((home, job)) => {
                    open.extend(job.details.pipeline.iter().flat_map(|it| it.after.clone()));
                    self.add_job(&job, home.is_of_other_home(), client, root).await;
                }
                Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => {}
                Err(error) => failures.push((id, error)),
            }
        }
        // A machine that is off cannot say that the id of a shared path is that of no job.
        let shared = self.known.values().flatten().flat_map(|known| &known.shared);
        let shared: BTreeSet<String> = shared.map(|path| path.id.to_string()).collect();
        let Some((id, error)) = failures.into_iter().find(|(id, _)| !shared.contains(id)) else {
            return Ok(());
        };
        let error = Error::from(error);
        if !error.error.is(Code::NoAnswer) {
            return Err(error);
        }
        Err(error.hint(format!(
            "--after includes the results of the earlier job {id}; switch on the machine that has \
             submitted that job, and try again"
        )))
    }

    /// Leaves out the stages that their nodes have removed. Returns the jobs among these stages and
    /// before them whose results are then neither here nor on a node.
    pub(super) async fn drop_removed(
        &mut self,
        last: &BTreeSet<String>,
        client: &Client,
    ) -> BTreeSet<String> {
        // For each stage that has run: its job, and whether the user's folder has its results.
        let mut finished = BTreeMap::new();
        for (job, known) in self.up_to(last).into_iter().filter(|(_, it)| it.has_finished) {
            finished.insert(known.stage.id, (job.clone(), known.files.is_here));
            let shared = known.shared.iter().filter(|it| known.is_foreign || !self.is_away(it));
            finished.extend(shared.map(|shared| (shared.id, (job.clone(), !known.is_foreign))));
        }
        let mut stages = self.ordered(last, &[]);
        stages.retain(|stage| stage.is_named && finished.contains_key(&stage.id));
        let removed = removed(stages, client).await;
        self.removed.extend(removed.iter().map(ToString::to_string));
        let jobs = removed.iter().filter_map(|id| finished.remove(id));
        jobs.filter(|(_, is_here)| !is_here).map(|(job, _)| job).collect()
    }

    /// Of these jobs, finds those without `--out` whose files their nodes have removed. What has
    /// arrived of those is sent from the project. Returns the jobs of which a part has not arrived.
    pub(super) async fn drop_removed_unnamed(
        &mut self,
        jobs: &BTreeSet<String>,
        client: &Client,
        root: &Path,
    ) -> Vec<JobId> {
        let known = jobs.iter().filter_map(|id| self.known.get(id)?.as_ref());
        let unnamed = known.filter(|known| known.has_finished && !known.stage.is_named);
        let removed = removed(unnamed.map(|known| known.stage.clone()).collect(), client).await;

        let mut incomplete = Vec::new();
        for job in removed {
            let id = job.to_string();
            let indexed = index_of(root).job(&id).filter(|indexed| indexed.has_arrived);
            if !indexed.as_ref().is_some_and(|indexed| indexed.account.kept.is_empty()) {
                incomplete.push(job);
            }
            if indexed.is_some()
                && let Some(Some(known)) = self.known.get_mut(&id)
            {
                known.files.results = vec![String::new()];
                known.files.is_inferred = true;
                known.files.is_here = true;
                self.removed.insert(id);
            }
        }
        incomplete
    }

    /// These stages and all before them, each after its own.
    fn up_to(&self, last: &BTreeSet<String>) -> Vec<(&String, &Known)> {
        let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
        let mut open: Vec<(&String, bool)> = last.iter().map(|id| (id, false)).collect();
        while let Some((id, is_complete)) = open.pop() {
            let Some((id, Some(known))) = self.known.get_key_value(id) else { continue };
            if is_complete {
                all.push((id, known));
            } else if seen.insert(id) {
                open.push((id, true));
                open.extend(known.after.iter().map(|before| (before, false)));
            }
        }
        all
    }

    /// Those whose results a job with these shared paths gets from nodes. One that is here counts
    /// if an earlier one does, because it may have replaced its files.
    pub(super) fn ordered(&self, last: &BTreeSet<String>, own: &[SharedPath]) -> Vec<Stage> {
        let mut stages = Vec::new();
        // A removed stage has the positions of those before it, so that their order holds.
        let mut positions = BTreeMap::<&String, Vec<usize>>::new();
        for (id, Known { stage, after, files, .. }) in self.up_to(last) {
            let after = after.iter().filter_map(|it| positions.get(it)).flatten().copied();
            let after = Vec::from_iter(after.collect::<BTreeSet<usize>>());
            if self.removed.contains(id) {
                positions.insert(id, after);
            } else if (!files.is_here || !after.is_empty())
                && own.iter().all(|shared| shared.id != stage.id)
            {
                positions.insert(id, vec![stages.len()]);
                stages.push(Stage { after, ..stage.clone() });
            }
        }
        stages
    }

    /// What the jobs among them write. A path that a job has shared may be away, although the rest
    /// of its results is here.
    pub(super) fn files(&self, last: &BTreeSet<String>) -> Vec<EarlierStage> {
        let is_away = |shared: &&SharedPath| self.is_away(shared);
        let mut all = Vec::new();
        for (_, Known { files, shared, .. }) in self.up_to(last) {
            let results = shared.iter().filter(is_away).map(|it| escape_glob(&it.path)).collect();
            let away = EarlierStage { results, is_here: false, is_unnamed: false, ..files.clone() };
            all.extend([files.clone(), away]);
        }
        all
    }

    /// The jobs among them of whose results the user's folder lacks a part.
    pub(super) fn partial(&self, last: &BTreeSet<String>) -> impl Iterator<Item = &String> {
        self.up_to(last).into_iter().filter(|(_, it)| it.is_partial).map(|(id, _)| id)
    }

    /// A file of a manifest that one of them has saved beside the user's own, and the path of that.
    pub(super) fn saved_beside<'a>(
        &self,
        last: &BTreeSet<String>,
        sent: &'a Manifest,
    ) -> Option<(&'a str, &'a str)> {
        let here = self.up_to(last).into_iter().filter(|(_, it)| it.files.is_here);
        let names: BTreeSet<&str> =
            here.flat_map(|(_, it)| it.suffixes.iter().map(String::as_str)).collect();
        sent.entries.iter().find_map(|entry| {
            let path = str::from_utf8(&entry.path).ok()?;
            let (own, suffix) = path.rsplit_once(".job-")?;
            names.contains(suffix.split(['.', '-']).next()?).then_some((path, own))
        })
    }

    /// The jobs among them without `--out`. Nobody knows what they write.
    pub(super) fn unnamed(&self, last: &BTreeSet<String>) -> impl Iterator<Item = &String> {
        let is_unnamed = |it: &Known| !it.stage.is_named && !it.files.is_here;
        self.up_to(last).into_iter().filter(move |(_, it)| is_unnamed(it)).map(|(id, _)| id)
    }

    /// Whether this is a job of another machine that has not ended.
    pub(super) fn runs_elsewhere(&self, id: &str) -> bool {
        matches!(self.known.get(id), Some(Some(it)) if it.is_foreign && it.stage.ended.is_none())
    }

    /// The jobs among them whose results have arrived, and may include a path.
    pub(super) fn arrived_writers(&self, last: &BTreeSet<String>, path: &str) -> Vec<String> {
        let mut stages = self.up_to(last);
        stages.retain(|(_, known)| known.files.is_here && known.may_write(path.as_bytes()));
        stages.into_iter().map(|(id, _)| id.clone()).collect()
    }

    /// The stages among them that may write another copy of a path than this machine shares.
    pub(super) fn writers(&self, last: &BTreeSet<String>, path: &str) -> BTreeSet<String> {
        let path = path.as_bytes();
        let writes = |(_, it): &(&String, &Known)| {
            !it.files.is_here
                && it.may_write(path)
                && (it.is_foreign
                    || !it.shared.iter().any(|shared| is_in_or_at(path, shared.path.as_bytes())))
        };
        let mut writers = BTreeSet::new();
        for (id, known) in self.up_to(last).into_iter().filter(writes) {
            let copies = known
                .shared
                .iter()
                .filter(|it| known.is_foreign && overlap(it.path.as_bytes(), path));
            writers.extend(copies.map(|it| it.id.to_string()).chain([id.clone()]));
        }
        writers
    }
}
