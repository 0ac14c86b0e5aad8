//! Makes a draft of a job: reads what its options name, observes the project, and decides the rest.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures::future::OptionFuture;

use super::{Sender, find_awaited, interactive, recording, sweep};
use crate::api::Submit;
use crate::client::Error;
use crate::client::history::Submission;
use crate::client::inference::{self, Consent, Decision, Depth, Observed, Reason, decide, observe};
use crate::client::job::time_limit::TimeOption;
use crate::client::job::{Job, JobOptions};
use crate::client::pipeline::{self, OtherJobs};
use crate::client::progress::telling;
use crate::client::project::rule_log::{RuleLog, VersionId};
use crate::client::project::{self, Project, Scan, data, hub, image, outside, packages};
use crate::client::start_files::{Named, StartFiles};
use crate::client::when;
use crate::clock;
use crate::model::compat::features::Release;
use crate::model::compat::task::TaskOptions;
use crate::model::gpu_spec::GpuSpec;
use crate::model::text::printable;
use crate::model::user_environment::{CONDA_LIST, ENVIRONMENT_FILE, PIP_LIST};
use crate::results::earlier::recent::Recent;
use crate::results::indexes::{index_of, start_index};
use crate::results::wanted::wanted;
use crate::runtime::environment::JOB_NAME;
use crate::runtime::find_program;
use crate::runtime::os::open_files;

/// A job that is checked and decided, but whose files are not sent yet.
pub(crate) struct Draft {
    pub(super) submit: Submit,
    pub(super) options: JobOptions,
    pub(super) start: StartFiles,
    /// Set if the job has a project.
    pub(super) others: Option<OtherJobs>,
    /// The list of the project, and the version that the project's index had before it was made.
    pub(super) scan: Option<Scan>,
    pub(super) index_version: Option<(u64, usize)>,
    /// See [`Submission::rules_before`].
    pub(super) rules_before: Option<VersionId>,
    /// The list of packages, relative to the folder in which the command starts.
    pub(super) list: Option<PathBuf>,
    /// The place of the user's virtual environment in the project.
    pub(super) venv: Option<PathBuf>,
    pub(super) brings_new_files: bool,
    /// The ended jobs whose results have not arrived.
    pub(super) follows: BTreeSet<String>,
    pub(super) submission: Option<Box<Submission>>,
    pub(super) new_folder: sweep::NewFolder,
    pub(crate) reasons: Vec<Reason>,
    /// Whether the caller can submit the job again if a file changes before its start.
    pub(crate) is_repeatable: bool,
}

impl Sender<'_> {
    /// Finds what a job needs, and refuses it if something is wrong.
    pub(crate) async fn draft(&self, mut job: Job) -> Result<Draft, Error> {
        self.check(&mut job).await?;
        if job.submission.is_some() && !job.is_for_slurm {
            job.details.file_options = Some(job.options.file_options());
        }
        let mut task = TaskOptions { open_files: open_files::of_user(), ..TaskOptions::default() };
        let sweep::Places { new_folder, is_inferred } = sweep::place_results(&mut job)?;
        task.sweep = job.details.sweep.as_deref().cloned();
        let mut named = Box::pin(self.read_options(&mut job, &mut task)).await?;
        named.infers_results = is_inferred;

        let rules_before =
            named.project.as_ref().and_then(|project| RuleLog::of(&project.root).latest_or_begin());
        let mut recent = Recent::default();
        if let Some(Project { root, .. }) = &named.project {
            start_index(root);
            recent = Box::pin(Recent::after(&job.options.after, root, self.client)).await;
            if named.results.is_none() {
                Box::pin(recent.add_kept(root, self.client)).await;
            }
        }
        let index_version = named.project.as_ref().map(|project| index_of(&project.root).version());
        let (mut scan, mut decision) =
            Box::pin(self.observe_and_decide(&job, &named, &recent)).await?;
        task.names_leftovers = decision.names_leftovers && !self.quiet;
        apply(&mut decision, &mut job.options, &mut named, &mut task)?;
        task.has_launcher = decision.has_launcher;
        task.adapts_python = decision.adapts_python;
        task.unset_variables = std::mem::take(&mut decision.unset_variables);
        job.details.requirements.torch = decision.torch.map(|torch| torch.build);
        decision.warnings.iter().for_each(|warning| self.progress.message(&printable(warning)));
        self.tell_lost_results(&job, named.project.is_some());

        let options = job.options.clone();
        let is_interactive = interactive::is_plain(&job)
            && (options.name.is_none()
                || interactive::has_lightning(named.project.as_ref(), &decision));
        let service = job.details.service.as_ref().map(|service| service.spec.name.clone());
        let mut submission = job.submission.take();
        let mut submit = job.request()?;
        submit.add_options(&task);
        if is_interactive && !options.is_explained {
            submit.add_variable(JOB_NAME.as_bytes(), interactive::NAME);
        }

        let has_guess = decision.torch.is_some_and(|torch| torch.is_guess);
        if has_guess && !Box::pin(self.surely_fits(&submit)).await {
            submit.details.requirements.torch = None;
        }
        if submit.details.requirements.image.is_some() && !options.is_explained {
            Box::pin(self.check_fit(&submit)).await?;
        }

        recording::continue_array(submission.as_deref(), &mut submit);
        let after = find_awaited(&mut submit, self.client).await?;
        if let Some(submission) = &mut submission {
            recording::note_options(submission, &options, &submit);
            recording::note_decision(submission, &decision);
        }
        let user = (self.client, self.progress, self.quiet);
        let find =
            |project| Box::pin(OtherJobs::find(project, &after, named.results.is_some(), user));
        let others = OptionFuture::from(named.project.as_ref().map(find)).await.transpose()?;
        scan.take_if(|_| others.as_ref().is_some_and(|others| others.may_have_arrived));

        let start = Box::pin(self.start_files(named, &options, others.as_ref(), service)).await?;
        let Decision { list, venv, brings_new_files, reasons, .. } = decision;
        Ok(Draft {
            submit,
            options,
            start,
            others,
            scan,
            index_version,
            rules_before,
            list,
            venv,
            brings_new_files,
            follows: recent.ended,
            submission,
            new_folder,
            reasons,
            is_repeatable: false,
        })
    }

    /// Checks the options that concern no files.
    async fn check(&self, job: &mut Job) -> Result<(), Error> {
        sweep::check(job)?;
        self.check_versions(job).await?;
        job.options.detach |= job.options.array.is_some();
        // As in Slurm, the job does not wait. It may be a mistake in the date.
        let past = job.options.begin.take_if(|begin| *begin < clock::wall());
        job.setup.uses_scripts = self.needs_scripts(job).await?;

        let options = &job.options;
        if let Some(begin) =
            past.filter(|begin| !self.quiet && clock::wall().secs() - begin.secs() > 60)
        {
            let begin = when::local_text(begin);
            let told = format!("--begin: {begin} has passed, so the job does not wait for it");
            self.progress.message(&told);
        }
        if !options.only_in_slurm.is_empty() && !self.quiet {
            let names = printable(&options.only_in_slurm.join(", "));
            let why = "only sbatch and srun know partitions, and gpuvine has no accounts or QOS";
            self.progress.message(&format!("ignored {names}: {why}"));
        }
        if !self.quiet {
            self.tell_node_as_program(options).await;
            options.time.and_then(TimeOption::reading).inspect(|told| self.progress.news(told));
        }
        if !job.is_for_slurm && !job.setup.is_slurm {
            options.files.mistaken_for_results().inspect(|told| self.progress.news(told));
        }
        if options.is_explained { Ok(()) } else { options.files.create_folders() }
    }

    /// Says so if a command begins with the name of a node. The job runs all the same, because the
    /// nodes may have a program with that name.
    async fn tell_node_as_program(&self, options: &JobOptions) {
        let Some(first) = options.command.first() else { return };
        let path = std::env::var_os("PATH").unwrap_or_default();
        if options.node.is_some() || options.image.is_some() || find_program(first, &path).is_some()
        {
            return;
        }
        let nodes = self.client.nodes().await.unwrap_or_default();
        if let Some(node) = nodes.iter().find(|node| *first == *node.name) {
            let name = printable(&node.name);
            let told =
                format!("{name} is run as a program; to choose that node, use --node {name}");
            self.progress.message(&told);
        }
    }

    /// Finds the project, and the data and the results that the options name.
    async fn read_options(&self, job: &mut Job, task: &mut TaskOptions) -> Result<Named, Error> {
        let project = Project::find(&job.options, &job.start_in)?;
        let shared = pipeline::named(&mut job.options, project.as_ref())?;
        let of_hub =
            hub::take(&mut job.options, project.as_ref(), self.progress, self.quiet).await?;
        let options = &job.options;
        if project.is_none() && !self.quiet {
            project::tell_unsent(options, self.progress);
        }

        let data = data::find(&options.data, project.as_ref());
        let mut data = data.map_err(|error| match options.after.is_empty() {
            true => error,
            false => error.hint("the job gets the results of the jobs in --after without --data"),
        })?;
        data.extend(of_hub.folders);
        task.hub_models = of_hub.models;
        let own_image = image::find(options, self.notice(), self.progress).await?;
        let pulled = if own_image.is_none() { options.image.as_ref() } else { None };
        task.registry_login = Box::pin(self.registry_login(pulled, options)).await?;
        job.details.requirements.image = own_image.as_ref().and_then(image::architecture_of);
        data.extend(own_image);
        data::check_count(data.len())?;

        let results = wanted(options, project.as_ref())?;
        if let Some(project) = &project {
            task.outside_paths = outside::prepare_results(&options.out, project, options)?;
        }
        if let Some(first) = task.outside_paths.first()
            && let Some(node) = self.old_node().await?
        {
            let told =
                format!("--out {}: a path outside of the project needs gpuvine 0.4", first.path);
            return Err(Error::usage(printable(&told)).hint(format!("update {node} first")));
        }
        Ok(Named { project, data, results, shared, ..Named::default() })
    }

    /// Returns the list of the project, unless the user has had time to edit it since.
    async fn observe_and_decide(
        &self,
        job: &Job,
        named: &Named,
        recent: &Recent,
    ) -> Result<(Option<Scan>, Decision), Error> {
        let options = &job.options;
        let root = named.project.as_ref().map(|project| project.root.as_path());
        let mut consent = Consent::find(options, root)?;
        let may_ask = !self.quiet && !options.is_explained && self.progress.can_ask();
        let depth = if consent.is_off || job.is_for_slurm {
            Depth::Project
        } else if options.is_explained || may_ask && !consent.has_answers() {
            Depth::Sizes
        } else {
            Depth::Kinds
        };

        let read = || observe(job, named, depth);
        let Observed { mut facts, mut scan } = self.slowly("reading the project", read)?;
        facts.recent.clone_from(recent);
        if facts.runs_code && (may_ask || consent.has_answers() || facts.script.is_some()) {
            facts.old_node = self.old_node().await?;
        }
        inference::adopt(&mut consent, &facts, options);
        let mut decision = decide(&facts, options, &consent);

        let was_asked = may_ask
            && root
                .is_some_and(|root| inference::ask(&decision, &mut consent, root, self.progress));
        if was_asked {
            decision = decide(&facts, options, &consent);
            scan = None;
        }
        let find_keys = || inference::mark_keys(&mut facts, &decision);
        if !decision.data.is_empty() && self.slowly("checking the files to send", find_keys) {
            decision = decide(&facts, options, &consent);
        }

        if !options.is_explained {
            if !self.quiet {
                inference::tell(&decision, was_asked, self.progress);
            }
            inference::tell_missing(&decision, &consent, self.quiet, self.progress);
            inference::tell_untracked_keys(&facts.untracked_keys, self.progress);
        }
        Ok((scan, decision))
    }

    /// Does work that may read many files.
    fn slowly<T>(&self, what: &str, work: impl FnOnce() -> T) -> T {
        telling(self.progress, self.quiet, what, work)
    }

    /// Refuses a job that no node fits, before its image is uploaded.
    async fn check_fit(&self, submit: &Submit) -> Result<(), Error> {
        // The submission itself reports all other problems.
        let explained = self.client.explain(submit).await.ok();
        match explained.and_then(|explained| explained.command_line.details.unfit) {
            Some(why) => Err(Error::usage(printable(&why))),
            None => Ok(()),
        }
    }

    /// Whether the daemon confirms that a node meets the requirements of a job.
    async fn surely_fits(&self, submit: &Submit) -> bool {
        let explained = self.client.explain(submit).await;
        explained.is_ok_and(|explained| explained.command_line.details.unfit.is_none())
    }

    /// The name of a node before 0.4 that may get a job of this machine.
    async fn old_node(&self) -> Result<Option<String>, Error> {
        let old = self.client.older_than(Release::V0_4).await?;
        Ok(old.map(|node| printable(&node.name)))
    }
}

/// Turns a decision into options and files of the job.
fn apply(
    decision: &mut Decision,
    options: &mut JobOptions,
    named: &mut Named,
    task: &mut TaskOptions,
) -> Result<(), Error> {
    let variables = decision.variables.iter();
    options.env.extend(variables.map(|(name, value)| format!("{name}={value}").into()));
    let Some(project) = &named.project else { return Ok(()) };
    if let Some(count) = decision.gpus {
        options.gpus = Some(GpuSpec { count, ..GpuSpec::default() });
    }

    named.data.append(&mut decision.data);
    task.outside_paths.append(&mut decision.outside_paths);
    if let Some(list) = &decision.list {
        let wheels = packages::wheels(list, project, &named.data);
        named.data.extend(wheels);
    }

    if !decision.out.is_empty() {
        task.outside_paths.extend(outside::prepare_results(&decision.out, project, options)?);
        named.infers_results = true;
        options.out = std::mem::take(&mut decision.out);
        named.results = wanted(options, Some(project))?;
    }

    named.additions = std::mem::take(&mut decision.files);
    if let Some(environment) = &decision.environment {
        let text = serde_json::to_string_pretty(environment).map_err(std::io::Error::other)?;
        named.additions.generated.push((ENVIRONMENT_FILE, text));
    }
    for (name, text) in [(PIP_LIST, "\n"), (CONDA_LIST, "dependencies:\n  - pip\n")] {
        if decision.needs_list(name) {
            named.additions.generated.push((name, text.to_owned()));
        }
    }
    Ok(())
}
