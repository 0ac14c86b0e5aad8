//! Answers the nodes of later jobs: where a job has run, and what its tasks have left here.

use std::collections::BTreeSet;
use std::io;

use super::folder::{Reader, send_files};
use super::{Caller, Executor, Served};
use crate::clock;
use crate::core::policy::files::user_of_files;
use crate::daemon::files::ToStage;
use crate::daemon::home::edits;
use crate::daemon::inbox::Request;
use crate::model::compat::folder_id::FolderId;
use crate::model::folder::FromFolder;
use crate::model::id::{JobId, NodeId};
use crate::model::pipeline::Plan;
use crate::model::replica::TaskHome;
use crate::model::results::Wanted;
use crate::model::signed::Signed;
use crate::model::task::{Outcome, TaskId};
use crate::model::text::printable_bytes;
use crate::runtime::{Kept, Left, SharedPathFolder, UserFolder, WorkFolder};
use crate::wire::stream::Ends;

/// Homes send their lists at each change, and each renewal is written to the archive.
const RENEWED_AFTER_SECS: u64 = 30 * 60;

/// The folder of a task or of a shared path, and which files in it are results.
struct Results {
    folder: Option<WorkFolder>,
    ended: Option<Outcome>,
    patterns: Option<Vec<String>>,
}

impl Executor {
    /// The user for whom a member has signed a plan.
    pub(super) fn user_of(&self, plan: &Signed<Plan>) -> Result<String, String> {
        let Plan { account, proof, inputs } = plan.value();
        let member = self.members.recognize(plan.signer(), proof);
        let (_, user) = member.map_err(|why| format!("its submitter is not a member: {why}"))?;
        match inputs.is_valid() {
            true => Ok(user_of_files(user, account, plan.signer())),
            false => Err("its list of earlier jobs and shared paths is invalid".into()),
        }
    }

    pub(super) async fn serve_stage(
        &self,
        caller: &Caller,
        asked: ToStage,
        ends: &mut Ends,
    ) -> Served {
        match asked {
            ToStage::Locate(job) => {
                let known = self.launcher.inbox.ask(|reply| Request::Locate(job, reply)).await;
                let shown = if self.takes_tasks(caller) { known.flatten() } else { None };
                ends.1.message(&shown).await
            }
            ToStage::Install(offer) => {
                Box::pin(self.install_ahead(caller, *offer, ends)).await;
                Ok(())
            }
            ToStage::Preflight(offer) => {
                ends.1.message(&Box::pin(self.preflight(caller, *offer)).await).await
            }
            ToStage::Edits(job, running) => {
                Box::pin(edits::serve(&self.launcher.job_files, caller.node, job, running, ends))
                    .await
            }
            ToStage::TryPorts(addresses) => {
                Box::pin(self.serve_trial(caller, &addresses, ends)).await
            }
            ToStage::Move(task, secret, step) => {
                Box::pin(self.serve_move(caller, (task, secret), step, ends)).await
            }
            ToStage::CopiedInputs(task) => {
                let ask = |reply| Request::CopiedInputs(task, caller.node, reply);
                ends.1.message(&self.launcher.inbox.ask(ask).await.flatten()).await
            }
            ToStage::KeepOutput(task, secret) => {
                let home = TaskHome { node: caller.node, epoch: 0, secret };
                if let Some(local) = self.find(task).await?
                    && local.home.lock().has_successor(&home)
                    && local.progress.borrow().ended.is_none()
                {
                    local.keeping.lock().owed.output = true;
                }
                Ok(())
            }
            ToStage::Copying => {
                if self.takes_tasks(caller) {
                    self.launcher.files.needs.note_copying();
                }
                Ok(())
            }
            ToStage::Metrics(request) => Box::pin(self.serve_metrics(caller, request, ends)).await,
            ToStage::Renew(stages) => Ok(self.note_needs(caller.node, stages).await?),
            // The nodes that hold a job have its plan, too.
            ToStage::Results(..) if !self.takes_tasks(caller) => {
                ends.1
                    .message(&FromFolder::Refused {
                        why: "only nodes that run tasks get results".into(),
                    })
                    .await
            }
            ToStage::Results(plan, task) => {
                let answer = match self.results(&plan, task).await? {
                    Ok(Results { folder, ended, patterns }) => {
                        let wanted = Wanted {
                            folder: folder.as_ref().map(WorkFolder::way_up).unwrap_or_default(),
                            patterns: patterns.unwrap_or_else(|| vec![String::new()]),
                            changed: true,
                            bytes_max: u64::MAX,
                        };
                        let lanes = self
                            .launcher
                            .job_files
                            .folders
                            .of(plan.signer(), &plan.value().account);
                        send_files((folder, ended), (wanted, Reader::NextJob), ends, &lanes).await?
                    }
                    Err(why) => Err(why),
                };
                match answer.unwrap_or_else(|why| Some(FromFolder::Refused { why })) {
                    Some(answer) => ends.1.message(&answer).await,
                    None => Ok(()),
                }
            }
        }
    }

    /// The results of a task, if the plan names its job and is signed for its user.
    async fn results(
        &self,
        plan: &Signed<Plan>,
        task: TaskId,
    ) -> io::Result<Result<Results, String>> {
        let user = match self.user_of(plan) {
            Ok(user) => user,
            Err(why) => return Ok(Err(why)),
        };
        let inputs = &plan.value().inputs;
        let allows =
            |id: JobId, whose: &str| whose == user && inputs.sources().any(|source| source == id);
        let unknown = || Ok(Err("that node has no such files of this user".into()));
        if let FolderId::SharedPath(id) = FolderId::read(task) {
            let Some((live, folder)) = self.launcher.files.shared_path_files(id).await? else {
                if self.launcher.files.has_shared(id).await? {
                    return Ok(Err("it has removed them".into()));
                }
                // None of its jobs has started.
                return Ok(Ok(Results { folder: None, ended: None, patterns: None }));
            };
            let results = Results { folder, ended: None, patterns: None };
            return if allows(id, &live.user) { Ok(Ok(results)) } else { unknown() };
        }
        // After a restart the supervisor may not have answered yet.
        self.launcher.table.wait(task).await;
        let Some(local) = self.find(task).await? else { return unknown() };
        let keeping = local.keeping();
        let ended = local.progress.borrow().ended.clone().map(|(how, _)| how);
        let job = keeping.job.unwrap_or(task.job);
        if ended.is_none() || !allows(job, &keeping.user) {
            return unknown();
        }
        if let Some(why) = local.removed().map(str::to_owned).or(keeping.files_removed) {
            return Ok(Err(why));
        }
        let folder = self.launcher.files.started_in(task, None).await?;
        let project = folder.as_ref().map_or(&[][..], |it| &it.top.seen_at);
        // The submitter has chosen the lent files for its project, which it may have renamed.
        let is_lent = inputs.lent.iter().any(|lent| lent.job == job);
        if !is_lent && !project.is_empty() && project != inputs.root.as_bytes() {
            let project = printable_bytes(project);
            return Ok(Err(format!("its project is {project}; give both jobs the same --project")));
        }
        let folder = folder.filter(|_| !keeping.has_element_folders);
        Ok(Ok(Results { folder, ended, patterns: keeping.wanted.map(|it| it.patterns) }))
    }

    /// Notes what the jobs of a home need. Any member may send such a list: a full disk gives up
    /// delivered files all the same.
    async fn note_needs(&self, home: NodeId, needed: BTreeSet<JobId>) -> io::Result<()> {
        let (files, now) = (self.launcher.files.clone(), clock::wall());
        // Their days begin again, too, so that they outlast a home that is off for some of them.
        let is_due = |it: &Kept| it.since().secs() + RENEWED_AFTER_SECS <= now.secs();
        let aged = files.kept(|_, it| it.has_files && is_due(it) && needed.contains(&it.job));
        let note = move || {
            let stored = files.needs.set(home, &needed);
            let is_needed = |it: &UserFolder| it.shared.is_some_and(|id| needed.contains(&id));
            let shared = files.user_folders().filter(is_needed);
            let mut shared = shared.filter_map(|it| SharedPathFolder::open(it.path).ok()?);
            shared.try_for_each(|live| live.renew()).and(stored)
        };
        let noted = self.launcher.files.disk.part(&home.to_string(), 1).run(note).await;
        if !aged.is_empty() {
            let tasks = aged.into_iter().map(|(task, _)| task).collect();
            self.launcher.files.deliver(tasks, Left::Renewed).await;
        }
        noted
    }
}
