//! Sends a job to the daemon: checks it, sends its files, and submits it.

mod drafting;
mod interactive;
mod recording;
mod sweep;

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

pub(crate) use self::drafting::Draft;
use self::sweep::NewFolder;
use super::Error;
use super::history::{Submission, advice, left_elements};
use super::inference::Reason;
use super::job::{Job, JobOptions};
use super::links::Links;
use super::pipeline::{OtherJobs, Planner};
use super::progress::{Notice, Progress, when_ready};
use super::project::direct::Startup;
use super::project::upload::{Sent, Upload};
use super::project::{Project, data, image, packages, revision};
use super::service_data::{left_data, present_version};
use super::start_files::{Named, Others, StartFiles};
use crate::api::client::Client;
use crate::api::{Code, Explained, JobStatus, JobView, Results, Submit};
use crate::api::{ExpectedEnd, NodeView, SubmitFiles, messages};
use crate::content::hash;
use crate::model::command_line::{JobOption, Needs};
use crate::model::compat::features::Release;
use crate::model::compat::task::{ResultFiles, TaskOptions};
use crate::model::image::{RegistryLogin, registry_of};
use crate::model::text::printable;
use crate::results::earlier::{Expected, Resumed};
use crate::results::index::IndexedJob;
use crate::results::indexes::index_of;
use crate::results::wanted;
use crate::slurm::limits::own_umask;
use crate::spawn;

/// The daemon and the user of a submission.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub(crate) client: &'a Client,
    pub(crate) progress: &'a dyn Progress,
    /// Whether the user wants only warnings.
    pub(crate) quiet: bool,
}

/// A job whose files nodes can get.
pub(crate) struct Ready {
    pub(crate) submit: Submit,
    /// What the user gets back, unless the job is detached: then its request says that.
    pub(crate) results: Option<Results>,
    /// The git repository that the project is.
    pub(crate) repository: Option<PathBuf>,
    /// Locks that keep its shared paths on their node until the daemon knows the job.
    pub(crate) held: Vec<std::fs::File>,
    /// To be saved when the job has an id.
    pub(crate) submission: Option<Box<Submission>>,
    /// Set if this process sends files of which the daemon has no copy yet.
    pub(crate) startup: Option<Startup>,
    /// To be saved when the job has an id, if it has results.
    pub(crate) expected: Option<Expected>,
    pub(crate) sent: Box<Sent>,
    new_folder: NewFolder,
}

/// What `--explain` prints.
#[derive(serde::Serialize)]
pub(crate) struct Explanation {
    #[serde(flatten)]
    pub(crate) explained: Explained,
    pub(crate) decision: Vec<Reason>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) variables: Vec<Reason>,
}

impl Sender<'_> {
    fn notice(&self) -> Notice<'_> {
        Notice::new(self.progress, self.quiet)
    }

    /// The login with which the node pulls this image. The user is told whether it is sent.
    async fn registry_login(
        &self,
        pulled: Option<&String>,
        options: &JobOptions,
    ) -> Result<Option<RegistryLogin>, Error> {
        let Some(name) = pulled else { return Ok(None) };
        let (wanted, what) =
            (name.clone(), printable(&format!("your login at {}", registry_of(name))));
        let find = spawn::blocking(move || image::login::find(&wanted));
        let found = self.notice().during(|| format!("looking for {what}"), find).await;
        let why = match found.map_err(std::io::Error::other)? {
            Ok(None) => return Ok(None),
            Ok(login) => {
                let nodes = self.client.until_answered(async |it| it.nodes().await).await?;
                let Some(why) = image::login::obstacle(name, options, &nodes) else {
                    if !self.quiet && !options.is_explained {
                        self.progress.news(&format!("the node gets {what}, only for the pull"));
                    }
                    return Ok(login);
                };
                why
            }
            Err(why) => why,
        };
        self.progress.message(&format!("{what} is not sent: {}", printable(&why)));
        Ok(None)
    }

    /// Gathers the facts that decide the files of a job. `service` is the name of its service.
    async fn start_files(
        &self,
        named: Named,
        options: &JobOptions,
        others: Option<&OtherJobs>,
        service: Option<String>,
    ) -> Result<StartFiles, Error> {
        let mut others = others.map(OtherJobs::files).unwrap_or_default();
        if let Some(name) = service.filter(|_| !options.fresh) {
            others.present = present_version(&name, self.client).await?;
            if !named.shared.is_empty()
                && let Some(told) = left_data(&name, self.client).await
            {
                self.progress.message(&format!("this version starts without earlier data: {told}"));
            }
        }
        let has_project = named.project.is_some();
        let find = move || (find_links(&named, &others), named, others);
        let what = || "looking for links in the data".into();
        // A thread would take longer than a job without files needs for this.
        let (links, named, others) = match has_project {
            true => self
                .notice()
                .during(what, spawn::blocking(find))
                .await
                .map_err(std::io::Error::other)?,
            false => find(),
        };
        let start = StartFiles::of(named, options, others, &links)?;
        start.warnings(&links).for_each(|warning| self.progress.message(&printable(&warning)));
        Ok(start)
    }

    /// Tells the user which results a job will not find, or not bring back.
    fn tell_lost_results(&self, job: &Job, has_project: bool) {
        let options = &job.options;
        wanted::tell_unseen(options, has_project, self.progress);
        if options.preemptible
            && job.details.service.is_none()
            && options.chdir.is_none()
            && (!has_project || options.out.is_empty())
            && !self.quiet
        {
            let lacks = if has_project { "--out" } else { "a project" };
            self.progress.message(&format!(
                "without {lacks}, the job starts from scratch each time it is preempted"
            ));
        }
    }

    /// Refuses a job with an option that a daemon of an earlier release would drop.
    async fn check_versions(&self, job: &Job) -> Result<(), Error> {
        if job.details.service.is_some() {
            self.require("services need", Needs::AllNodes(Release::V0_2)).await?;
        }
        let options: Vec<_> = JobOption::of(&job.details_with_options()).collect();
        for option in options {
            self.require(&format!("--{} needs", option.name), option.needs).await?;
        }
        Ok(())
    }

    async fn require(&self, who_needs: &str, needs: Needs) -> Result<(), Error> {
        let (release, old) = match needs {
            Needs::Nothing => return Ok(()),
            Needs::OwnDaemon(release) => {
                (release, self.client.older_among(release, |node| node.me).await?)
            }
            Needs::AllNodes(release) => (release, self.client.older_than(release).await?),
        };
        let Some(node) = old else { return Ok(()) };

        let told = format!("{who_needs} gpuvine {release}, but {} has {}", node.name, node.version);
        Err(Code::OldDaemon.error(printable(&told)).hint("run `gpuvine upgrade`").into())
    }

    /// Whether the steps of a job may run on a node whose version has no keeper for them.
    async fn needs_scripts(&self, job: &Job) -> Result<bool, Error> {
        let options = &job.options;
        let has_steps = job.is_for_slurm || job.starts_steps;
        let is_new = options.image.is_some() || !has_steps;
        // A node that says that it sees a folder has a keeper.
        if !has_steps && !options.names_processes() || job.setup.is_in_place && !is_new {
            return Ok(false);
        }
        let nodes = self.client.until_answered(async |it| it.nodes().await).await?;
        let is_named = |node: &NodeView| {
            options.node.as_ref().is_some_and(|name| *name == node.name || node.id.ends_with(name))
        };
        let is_earlier = |node: &&NodeView| {
            let matters = node.holds_back_jobs() || is_named(node) && node.is_before_0_2();
            matters && (is_new || !node.runs_steps)
        };
        let Some(earlier) = nodes.iter().find(is_earlier) else { return Ok(false) };
        let cause = format!("{} has an earlier version of gpuvine", printable(&earlier.name));
        if job.setup.allocation.is_some() {
            let told = format!("{cause}, which cannot run this job without a script");
            return Err(Error::usage(told).hint("upgrade it, or use `gpuvine shell`"));
        }
        let is_exposed = has_steps && options.has_several_nodes();
        if is_exposed || !self.quiet {
            let lacks = if is_exposed { "is not encrypted" } else { "may mix lines" };
            self.progress.message(&format!(
                "{cause}, so `srun` is a script that has fewer options and {lacks}: upgrade that node"
            ));
        }
        Ok(true)
    }

    /// Asks where a job would run, and sends no files.
    pub(crate) async fn explain(&self, draft: Draft) -> Result<Explanation, Error> {
        let Draft { submit, options, start, reasons, .. } = draft;
        let mut submit = Submit { results: start.results().cloned(), ..submit };
        if !options.out_shared.is_empty() {
            submit.details.requirements.add_shared_path();
        }
        let data = start.data().to_vec();
        let may_pack = !data.is_empty() && data::without_packs(self.client).await?.is_none();
        let read = spawn::blocking(move || {
            data.iter().map(|data| data.describe(may_pack)).collect::<Result<_, _>>()
        });
        let mut notice = Notice::new(self.progress, false);
        let read = notice.during(|| "reading the data".into(), read).await;
        submit.data = read.map_err(std::io::Error::other)??;
        if !submit.data.is_empty() {
            // Data needs a project, whose files do not matter here.
            let manifest = hash(b"").to_string();
            submit.files = Some(SubmitFiles { manifest, folder: String::new() });
        }
        let (variables, decision) = reasons.into_iter().partition(Reason::is_about_variables);
        Ok(Explanation { explained: self.client.explain(&submit).await?, decision, variables })
    }

    /// Sends the project, the data and the installer of a job.
    pub(crate) async fn send_files(&self, draft: Draft) -> Result<Ready, Error> {
        let Draft { mut submit, options, start, others, mut scan, mut submission, .. } = draft;
        let command = &options.command;
        let project = start.project();
        let data = start.data();
        let results = start.results().cloned();
        let resumed =
            Box::pin(Resumed::find(&start, self.client, self.progress, self.quiet)).await?;
        if project.map(|project| index_of(&project.root).version()) != draft.index_version {
            // Results have arrived since the project was listed.
            scan = None;
        }
        let upload = Upload {
            lending: &resumed.lending,
            client: self.client,
            progress: self.progress,
            quiet: self.quiet,
            max: options.unconfirmed_bytes_max(),
            command,
            start: &start,
            results: None,
            may_lend: false,
            startup: None,
        };
        let startup = (draft.is_repeatable && needs_files_once(&submit)).then(Startup::default);
        let sent =
            Upload { startup: startup.as_ref(), ..upload }.send_all(&mut submit, scan).await?;
        let startup = startup.filter(Startup::is_used);
        self.note_code(submission.as_deref_mut(), &sent, command);
        if project.is_some() {
            let record = submission.get_or_insert_with(|| Submission::only_for_sync().into());
            record.rule_files.clone_from(&sent.rule_files);
            record.rules_before = draft.rules_before;
        }
        if let Some((results, earlier)) = results.as_ref().zip(start.earlier()) {
            let chosen = project.map(|_| &sent.results);
            wanted::tell_earlier(results, earlier, chosen, self.progress, self.quiet);
        }
        let mut packages = draft.list;
        if let Some(project) = project {
            let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec().into();
            let project_dir = submit.files.is_some().then(|| bytes(&project.root));
            let mut task = TaskOptions { project_dir, ..TaskOptions::default() };
            if submit.image.is_none() {
                packages = packages::unless_too_new(packages, upload).await?;
                task.venv = draft.venv.as_deref().map(bytes);
                if let Some(list) = &packages {
                    packages::tell_neighbours(list, project, data, self.progress);
                    let deps = options.deps.as_deref();
                    packages::tell_left_out(list, deps, project, &sent.manifest, upload);
                }
            }
            submit.add_options(&task);
        }
        submit.packages = packages.map(|list| packages::announce(&list, self.progress, self.quiet));
        if submit.image.is_none() && submit.files.is_some() {
            submit.installer = upload.send_installer(&submit).await;
        }
        let mut held = Vec::new();
        if let Some((project, others)) = project.zip(others) {
            let planner = Planner { upload, project, others, is_fresh: options.fresh };
            held = Box::pin(planner.finish(&mut submit, results.as_ref(), &sent.manifest)).await?;
        }
        let new_files = if draft.brings_new_files { project } else { None };
        let new_files = new_files.and_then(|project| new_files_of(&mut submit, project));
        let expected = match (&results, &new_files) {
            (Some(results), _) => {
                Some(resumed.finish(&mut submit, results, &sent, self.client, self.progress).await?)
            }
            (None, Some(files)) => {
                let job = IndexedJob { follows: draft.follows, ..IndexedJob::default() };
                Some(Expected::new(files, job, &mut submit))
            }
            (None, None) => None,
        };
        if submit.detached && expected.is_some() {
            submit.details.umask = Some(own_umask()).filter(|mask| *mask != 0o022);
        }
        if let Some(results) = &results {
            add_results(&mut submit, results);
        }
        let results = if submit.detached { None } else { results.or(new_files) };
        let repository = project.and_then(repository_of);
        if submit.files.is_none() {
            // Without a daemon, the submission would say that it waits for the nodes.
            self.client.connect().await?;
        }
        if !self.quiet {
            self.progress.save_notes();
        }
        Ok(Ready {
            submit,
            results,
            repository,
            held,
            submission,
            startup,
            expected,
            sent: sent.into(),
            new_folder: draft.new_folder,
        })
    }

    /// Submits a detached job. It is an error if its home rejects it at once.
    pub(crate) async fn detach(&self, ready: &Ready) -> Result<JobView, Error> {
        let job = self.submit(ready).await?;
        if job.state != JobStatus::Rejected {
            return Ok(job);
        }
        let mut error =
            Code::Rejected.error(messages::with_reason(&messages::job_state(&job), &job));
        if !ready.submit.after.is_empty() {
            error.hints.extend(advice::after_failure(&job, self.client).await);
        }
        Err(error.into())
    }

    /// Submits a detached job, and tells its home the commit of its repository.
    pub(crate) async fn submit(&self, ready: &Ready) -> Result<JobView, Error> {
        let repository: Option<&Path> = ready.repository.as_deref();
        let (job, revision) = tokio::join!(self.accepted(ready), revision::find(repository));
        let job = job?;
        if let Some(revision) = revision.filter(|_| job.state != JobStatus::Rejected) {
            // An earlier daemon does not know this request.
            let _ = self.client.keep_revision(&job.id, &revision).await;
        }
        Ok(job)
    }

    async fn accepted(
        &self,
        Ready { submit, submission, expected, new_folder, .. }: &Ready,
    ) -> Result<JobView, Error> {
        let send = async |client: &Client| client.submit(submit).await;
        let accepted = when_ready(self.notice(), async || self.client.until_answered(send).await);
        let what = match submit.data.is_empty() {
            true => {
                "copying the files to another node, so that the job no longer needs this machine"
            }
            false => "copying the files and the data to another node",
        };
        let mut notice = Notice::new(self.progress, self.quiet || submit.files.is_none());
        let job = notice.during(|| what.into(), Box::pin(accepted)).await?;
        if job.state != JobStatus::Rejected {
            new_folder.keep();
        }
        if let Some(submission) = submission.clone() {
            submission.save(&job, self.progress);
        }
        if let Some(expected) = expected {
            expected.save(&job, self.progress);
        }
        Ok(job)
    }
}

/// The top of a project that is a git repository.
fn repository_of(project: &Project) -> Option<PathBuf> {
    project.root.join(".git").exists().then(|| project.root.clone())
}

/// Whether a job may start at once, and only once on one node.
fn needs_files_once(submit: &Submit) -> bool {
    let waits = submit.held || submit.begin.is_some() || !submit.after.is_empty();
    let may_restart = submit.may_restart();
    !submit.detached && submit.nodes.is_none_or(|nodes| nodes == 1) && !waits && !may_restart
}

/// Names the results in a submission.
fn add_results(submit: &mut Submit, results: &Results) {
    if submit.detached {
        submit.results = Some(Results { has_project: submit.files.is_some(), ..results.clone() });
    } else {
        let named = Some(ResultFiles::Named(results.wanted.clone()));
        submit.add_options(&TaskOptions { results: named, ..TaskOptions::default() });
    }
}

/// What a job without `--out` brings. The daemon of a detached job is told.
fn new_files_of(submit: &mut Submit, project: &Project) -> Option<Results> {
    // Without files, the tasks of a job have folders of their own, with files of gpuvine in them.
    if submit.files.is_none() && (submit.array.is_some() || submit.nodes.is_some()) {
        return None;
    }
    if submit.detached {
        submit.details.new_files_root = Some(project.root.to_str()?.into());
    }
    let folder = if submit.files.is_some() { project.folder.as_os_str().as_bytes() } else { b"" };
    Some(Results::of_new_files(project.root.clone(), folder))
}

/// Replaces the names of the jobs that have to end first by their ids. If one of them keeps its
/// files from temporary nodes, so does the job that gets its results.
async fn find_awaited(submit: &mut Submit, client: &Client) -> Result<Vec<(JobView, bool)>, Error> {
    let mut jobs = Vec::new();
    for after in &mut submit.after {
        let (home, job) = client.until_answered(async |it| it.find(&after.job).await).await?;
        if home.is_of_other_home() && !submit.detached {
            let told = format!("--after {}: that job was submitted on another machine", after.job);
            return Err(Error::usage(told).hint("only detached jobs can wait for it: add -d"));
        }
        if after.end == ExpectedEnd::Success
            && let Some(left) = left_elements(&after.job, &job)
        {
            return Err(Code::Rejected.error(format!("--after: {left}")).into());
        }
        after.job.clone_from(&job.id);
        submit.details.requirements.avoids_temporary |= job.details.requirements.avoids_temporary;
        jobs.push((job, home.is_of_other_home()));
    }
    Ok(jobs)
}

/// Blocks.
fn find_links(named: &Named, others: &Others) -> Links {
    let Some(project) = &named.project else { return Links::default() };
    let own = named.results.as_ref().map_or(&[][..], |results| &results.wanted.patterns);
    let away = others.stages.iter().filter(|stage| !stage.is_here);
    let awaited: Vec<&String> = away.flat_map(|stage| &stage.results).collect();
    Links::find(&project.root, &named.data, own, &awaited)
}
