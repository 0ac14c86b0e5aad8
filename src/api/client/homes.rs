//! Jobs whose home is another node of the same user.

use futures::StreamExt as _;
use futures::stream;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Client, ClientError};
use crate::api::{ApiError, Code, JobView, NodeView, messages};
use crate::clock::Wait;
use crate::model::id::{JobId, split_element, whole_job};
use crate::model::order::Order as _;
use crate::model::time::Duration;

/// How often a job may get another home during one request.
const MOVES_MAX: usize = 2;

/// Nodes that are asked at once.
const AT_ONCE: usize = 16;

/// Time for the answers of all nodes together.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// How long after its start a node may not know the others, and how often they are looked for.
const SETTLES_SECS: u64 = 10;
const SETTLES_PAUSE: Duration = Duration::from_millis(250);

/// How long another node may take to become the home of a job whose home is gone.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(60);

/// How long the other nodes may take to notice that a node is gone. They then show its jobs.
const NOTICED_WITHIN: Duration = Duration::from_secs(8);

/// How long after a node has left its jobs may be missing in the lists of the others.
const LISTED_WITHIN: Duration = Duration::from_secs(1);

/// The answer of a node.
struct Answer<T> {
    /// A client for the jobs of this node.
    client: Client,
    result: Result<T, ClientError>,
    /// Whether the node is up, as far as this one knows.
    is_up: bool,
}

/// The jobs of a user on other nodes.
#[derive(Default)]
struct Found {
    jobs: Vec<JobView>,
    /// For each node that did not answer, why.
    missing: Vec<String>,
    /// Whether one of these may be gone, and the others will know soon.
    is_unsure: bool,
}

impl Client {
    /// The jobs of this node's user on other nodes, and for each node that did not answer, why.
    ///
    /// If a node was lost a moment ago, this waits until the others show its jobs: a script would
    /// believe that they have ended. Ask for the jobs of this node after that, for the same reason.
    ///
    /// # Errors
    /// If the daemon cannot be reached or answers with an error.
    pub async fn jobs_elsewhere(&self) -> Result<(Vec<JobView>, Vec<String>), ClientError> {
        let asked = Instant::now();
        let mut found = self.ask_for_jobs().await?;
        if found.is_unsure {
            let missing = messages::list(&found.missing);
            (self.tell)(&format!("{missing}; waiting until other nodes show its jobs"));
            let mut wait = Wait::new("the homes of jobs to answer", SETTLES_PAUSE);
            while found.is_unsure && asked.elapsed() < NOTICED_WITHIN {
                wait.pause().await;
                found = self.ask_for_jobs().await?;
            }
            // The others may notice the loss a moment later than this node.
            tokio::time::sleep(LISTED_WITHIN).await;
            found = self.ask_for_jobs().await?;
        }
        Ok((found.jobs, found.missing))
    }

    async fn ask_for_jobs(&self) -> Result<Found, ClientError> {
        let mut found = Found::default();
        let answers = self.ask_homes(async |home| home.jobs(false).await).await?;
        for Answer { result, is_up, .. } in answers.into_iter().flatten() {
            match result {
                Ok(more) => found.jobs.extend(more),
                Err(error) => {
                    found.is_unsure |= is_up && error.is_temporary();
                    found.missing.push(error.to_string());
                }
            }
        }
        Ok(found)
    }

    /// Makes a request about a job to its home: this node or another one of the same user. The
    /// request gets the job's id, which is unique.
    ///
    /// # Errors
    /// If the request fails, or if the job is not found or is one of several.
    pub async fn at_home<T>(
        &self,
        job: &str,
        request: impl AsyncFn(&Self, &str) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let (mut home, mut job) = self.find(job).await?;
        for _ in 0..MOVES_MAX {
            match request(&home, &job.id).await {
                Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => {}
                result => return result,
            }
            (home, job) = self.find(&job.id).await?;
        }
        request(&home, &job.id).await
    }

    /// Finds a job and a client for its home. If the home is gone, this waits for the next one.
    ///
    /// # Errors
    /// If the job is not found or is one of several.
    pub async fn find(&self, text: &str) -> Result<(Self, JobView), ClientError> {
        let asked = Instant::now();
        let mut is_known = false;
        let mut wait = Wait::new("the home of a job", SETTLES_PAUSE);
        loop {
            let mut is_unsure = false;
            let mut error = match self.find_now(text, &mut is_unsure).await {
                Err(ClientError::Api(error)) if is_without_home(&error) => error,
                Err(ClientError::Api(error)) if error.is(Code::AmbiguousJob) => {
                    let job = self.remaining_version(text, error).await?;
                    return self.find_now(&job, &mut is_unsure).await;
                }
                found => return found,
            };
            if is_known || self.is_listed(text).await? {
                if error.is(Code::NoSuchJob) {
                    // All nodes have answered, because its home has left the mesh.
                    let message = format!("job `{text}` has no home now");
                    error = Code::NoAnswer.error(message);
                }
                if !std::mem::replace(&mut is_known, true) {
                    let what = format!("{}; waiting until another node continues", error.message);
                    (self.tell)(&what);
                }
            } else if let Some(found) = self.find_as_admin(text).await? {
                return Ok(found);
            }
            let patience = match (is_known, is_unsure) {
                (true, _) => TAKEN_OVER_WITHIN,
                (false, true) => NOTICED_WITHIN,
                (false, false) if self.has_one_left().await? => LISTED_WITHIN,
                (false, false) => Duration::ZERO,
            };
            if asked.elapsed() >= patience {
                return Err(self.with_owner(error, text).await.into());
            }
            wait.pause().await;
        }
    }

    /// Says whose job it is, if a job that was not found belongs to another user.
    async fn with_owner(&self, error: ApiError, text: &str) -> ApiError {
        let is_meant = |job: &JobView| {
            job.name == text || job.id.parse::<JobId>().is_ok_and(|id| id.is_meant_by(text))
        };
        if !error.is(Code::NoSuchJob) {
            return error;
        }

        let mut found = self.jobs(true).await.unwrap_or_default().into_iter().find(is_meant);
        if found.is_none() {
            // Only the queue of the mesh has the waiting jobs of other homes.
            let visit = self.visit_jobs(None, |job| {
                if is_meant(job) {
                    found = Some(job.clone());
                }
            });
            // Without the queue, the message is only less exact.
            let _ = timeout(ANSWERS_WITHIN, Box::pin(visit)).await;
        }
        let nodes = self.nodes().await.unwrap_or_default();
        let Some(JobView { id, owner, home, .. }) = found else {
            let is_node = nodes.iter().any(|node| node.name == text);
            if let Some(hint) = other_meaning(text, is_node) {
                return ApiError { hints: vec![hint], ..error };
            }
            let is_similar =
                |job: &JobView| text.len() > 3 && strsim::osa_distance(&job.name, text) == 1;
            let own = self.own_jobs().await.unwrap_or_default();
            return match own.into_iter().find(is_similar) {
                Some(job) => error.hint(format!("a job with a similar name is `{}`", job.name)),
                None => error,
            };
        };
        if !nodes.iter().any(|node| node.name == home && node.state.is_alive()) {
            let message =
                format!("job {id} of {owner} is kept on {home}, which is off or expelled");
            let hint = format!("if the job's node is up, an admin can run `gpuvine cancel {id}`");
            return ApiError { message, ..error }.hint(hint);
        }
        let told =
            format!("job {id} belongs to {owner} on {home}; an admin can show or cancel it by id");
        ApiError { message: told, ..error }.hint(format!(
            "only {owner} can read its output or enter it; to offer a server to others, {owner} \
             can use `gpuvine serve --allow`"
        ))
    }

    /// Waits a moment if the daemon has just started, because it may not know the other nodes yet.
    /// Returns whether it has waited, so that a search is worth repeating.
    pub(crate) async fn waits_for_nodes(&self) -> Result<bool, ClientError> {
        let is_new = self.status().await?.uptime_secs < SETTLES_SECS;
        if is_new {
            tokio::time::sleep(SETTLES_PAUSE).await;
        }
        Ok(is_new)
    }

    /// Whether a node has left the mesh. Its jobs may get another home.
    async fn has_one_left(&self) -> Result<bool, ClientError> {
        Ok(self.nodes().await?.iter().any(|node| node.state.has_left()))
    }

    /// The jobs that the user's nodes show. A job may be there several times.
    pub(super) async fn listed_anywhere(&self) -> Result<Vec<JobView>, ClientError> {
        let mut jobs = self.jobs(false).await?;
        jobs.extend(self.ask_for_jobs().await?.jobs);
        Ok(jobs)
    }

    /// Whether any node shows this job, as it was last known. It may have no home now.
    async fn is_listed(&self, text: &str) -> Result<bool, ClientError> {
        let jobs = self.listed_anywhere().await?;
        let array = split_element(text).map(|(array, _)| array);
        Ok(jobs.iter().any(|job| {
            let is_meant = |text: &str| {
                job.id.starts_with(&text.to_ascii_lowercase())
                    || job.name == text
                    || job.number.to_string() == text
            };
            let has_parts = job.array.is_some() || job.gang.is_some();
            is_meant(text) || has_parts && array.is_some_and(is_meant)
        }))
    }

    /// Sets `is_unsure` if a node did not answer that may be gone: the others will know soon.
    pub(crate) async fn find_now(
        &self,
        text: &str,
        is_unsure: &mut bool,
    ) -> Result<(Self, JobView), ClientError> {
        let is_id = |job: &JobView| {
            let (id, text) = without_index(job, text);
            id.eq_ignore_ascii_case(text) || job.number.to_string() == text
        };
        let has_name = |job: &JobView| !is_id(job) && without_index(job, text).1 == job.name;
        let is_named = |job: &JobView| has_name(job) || job.runs_script(without_index(job, text).1);
        // A name means a job that has not ended, wherever it is, or else the latest. It is more
        // than the start of an id.
        let (mut found, unknown) = match self.job(text).await {
            Ok(job) if is_id(&job) || has_name(&job) && !job.state.is_ended() => {
                return Ok((self.clone(), job));
            }
            Ok(job) => (vec![(self.clone(), job)], None),
            Err(ClientError::Api(error)) if error.is(Code::NoSuchJob) => (Vec::new(), Some(error)),
            Err(ClientError::Api(error)) if self.has_only_ids_like(text, &error).await => {
                (Vec::new(), Some(error))
            }
            Err(error) => return Err(error),
        };
        let mut several_ids = unknown.clone().filter(|error| error.is(Code::AmbiguousJob));
        let own = found.first().cloned();
        let mut missing = Vec::new();
        let answers = loop {
            let answers = self.ask_homes(async |home| home.job(text).await).await?;
            let is_found = !found.is_empty() || answers.as_ref().is_none_or(|all| !all.is_empty());
            if is_found || !self.waits_for_nodes().await? {
                break answers.unwrap_or_default();
            }
        };
        let is_alone = answers.is_empty();
        for Answer { client, result, is_up } in answers {
            match result {
                Ok(job) => found.push((client, job)),
                // A server is also the home of other users' jobs.
                Err(ClientError::Api(error))
                    if error.is(Code::NoSuchJob) || error.is(Code::NotYours) => {}
                Err(ClientError::Api(error)) if client.has_only_ids_like(text, &error).await => {
                    several_ids = Some(error);
                }
                Err(ClientError::Api(error))
                    if error.is(Code::AmbiguousJob) || error.is(Code::NoSuchElement) =>
                {
                    return Err(error.into());
                }
                Err(error) => {
                    missing.push(error.to_string());
                    *is_unsure |= is_up;
                }
            }
        }
        keep_one_of_each(&mut found, |(_, job)| job);
        if found.iter().any(|(_, job)| has_name(job)) {
            found.retain(|(_, job)| has_name(job));
        } else if found.iter().any(|(_, job)| is_named(job)) {
            found.retain(|(_, job)| is_named(job));
        } else if let Some(error) = several_ids {
            return Err(error.into());
        }
        if found.iter().any(|(_, job)| !is_named(job) || !job.state.is_ended()) {
            found.retain(|(_, job)| !is_named(job) || !job.state.is_ended());
        } else {
            found.order_by(|(_, one), (_, other)| one.submitted.cmp(&other.submitted));
            found.drain(..found.len().saturating_sub(1));
        }
        if found.len() > 1 {
            let names = found.iter().map(|(_, job)| format!("{} on {}", job.id, job.home));
            let message = format!("`{text}` matches several jobs: {}", messages::list(names));
            return Err(Code::AmbiguousJob.error(message).into());
        }
        if let Some(found) = found.pop() {
            // Its home may know its end first, but only this node knows about its download.
            return Ok(own.filter(|(_, job)| job.id == found.1.id).unwrap_or(found));
        }
        let unknown = unknown.unwrap_or_else(|| Code::NoSuchJob.error(""));
        Err(if is_alone {
            unknown.hint(messages::ONE_USER)
        } else if missing.is_empty() {
            let message = format!("there is no job `{text}` on this node or your other nodes");
            ApiError { message, ..unknown }
        } else {
            let message = format!("cannot find job `{text}`: {}", messages::list(missing));
            Code::NoAnswer.error(message)
        }
        .into())
    }

    /// Whether this home has refused a text because it begins the ids of several jobs, and is the
    /// name of none. Another home may then have a job with that name.
    async fn has_only_ids_like(&self, text: &str, error: &ApiError) -> bool {
        let name = whole_job(text);
        let is_named = |job: &JobView| job.name == name || job.runs_script(name);
        error.is(Code::AmbiguousJob)
            && self.own_jobs().await.is_ok_and(|jobs| !jobs.iter().any(is_named))
    }

    /// Asks the other nodes whose memberships name the same user as that of this node. If one of
    /// them is gone, any node may have taken over its jobs. `None` if this node's membership names
    /// no user.
    async fn ask_homes<T>(
        &self,
        ask: impl AsyncFn(&Self) -> Result<T, ClientError>,
    ) -> Result<Option<Vec<Answer<T>>>, ClientError> {
        let nodes = self.nodes().await?;
        let Some(user) = nodes.iter().find(|node| node.me).and_then(|node| node.user.clone())
        else {
            return Ok(None);
        };
        let is_mine = |node: &NodeView| node.user.as_ref() == Some(&user);
        // Servers have the jobs of a machine that was replaced, or has been off for days.
        let is_server = |node: &NodeView| node.always_on == Some(true) && node.linked;
        let is_one_gone = nodes.iter().any(|node| is_mine(node) && !node.state.is_alive());
        let homes = nodes.iter().filter(|node| {
            let has_left = node.state.has_left();
            let may_have = (is_one_gone || is_server(node)) && node.state.is_alive();
            !node.me && (is_mine(node) && !has_left || may_have)
        });
        let until = Instant::now() + ANSWERS_WITHIN;
        let ask = &ask;
        let answers = homes.map(async |node| {
            let client = self.of_home(node.id.clone());
            let result = match node.state.is_alive() {
                true => timeout_at(until, ask(&client)).await.ok(),
                false => None,
            };
            let silent = || Code::NoAnswer.error(format!("{} does not answer", node.name));
            let result = result.unwrap_or_else(|| Err(silent().into()));
            Answer { client, result, is_up: node.state.is_alive() }
        });
        Ok(Some(stream::iter(answers).buffered(AT_ONCE).collect().await))
    }
}

impl JobView {
    /// Whether the job may have written files. The view of an array names no node.
    pub(crate) const fn has_run(&self) -> bool {
        self.node.is_some() || self.array.is_some()
    }

    /// Whether a user would mean this job by the path or the name of a script.
    pub(crate) fn runs_script(&self, named: &str) -> bool {
        self.command_line.as_ref().is_some_and(|line| line.runs_script(named))
    }
}

/// Whether a job that was not found may exist.
fn is_without_home(error: &ApiError) -> bool {
    matches!(error.known_code(), Some(Code::NoAnswer | Code::NoSuchJob))
}

/// The id of a job, and the text with which its user means it. For an element of an array, both are
/// those of the array.
fn without_index<'a>(job: &'a JobView, text: &'a str) -> (&'a str, &'a str) {
    match (job.id.split_once('.'), split_element(text)) {
        (Some((id, _)), Some((text, _))) => (id, text),
        _ => (&job.id, text),
    }
}

/// Keeps one view of each job. While its home is gone, several nodes may know how it ended.
pub(crate) fn keep_one_of_each<T>(views: &mut Vec<T>, job: impl Fn(&T) -> &JobView) {
    let key = |view: &T| (job(view).id.clone(), !job(view).state.is_ended());
    views.order_by_cached_key(key);
    views.dedup_by(|later, first| job(later).id == job(first).id);
}

/// What a user may have meant by a word that names no job.
fn other_meaning(text: &str, is_node: bool) -> Option<String> {
    match text.split_once('/') {
        Some((kind @ ("job" | "jobs" | "pod" | "pods"), _)) => {
            Some(format!("name the job without `{kind}/`"))
        }
        _ if is_node => Some(format!(
            "{text} is a node: `gpuvine top {text}` shows its GPUs and jobs, and `gpuvine run` and \
             `gpuvine shell` take --node {text}"
        )),
        _ if text == "last" || text == "latest" => {
            Some("without a job, `gpuvine logs` and `gpuvine why` show your latest job".into())
        }
        _ if text == "all" => Some("`cancel` and `jobs` take --all".into()),
        _ => None,
    }
}
