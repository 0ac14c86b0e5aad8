//! The home's copy of what a job gets from other jobs. With it, the job needs none of their nodes.

use super::refuse;
use crate::content::Merge;
use crate::daemon::executor::Executor;
use crate::daemon::executor::starting::Starting;
use crate::daemon::files::{Inputs, ToStage, Wanted};
use crate::daemon::inbox::Planned;
use crate::model::files::FileHash;
use crate::model::grant::Refusal;
use crate::model::pipeline::Plan;
use crate::model::signed::Signed;
use crate::model::transfer::ToSource;

impl Executor {
    /// Puts the inputs of a job of this home into the store. `None` if some cannot be got.
    pub(crate) async fn copy_inputs(&self, job: &Planned) -> Option<FileHash> {
        let Planned { task, command, .. } = job;
        let (plan, launcher) = (command.options().verified_plan()?, &self.launcher);
        let wanted = Wanted {
            task: *task,
            job: task.job,
            command,
            home: launcher.me,
            home_name: &launcher.name,
            user: &self.user_of(&plan).ok()?,
            account: None,
            variables: &[],
        };
        let inputs = self.inherit(&plan, &wanted, &Starting::default(), Merge::for_store()).await;
        let inputs = inputs.inspect_err(|why| tracing::debug!(%task, ?why, "cannot copy inputs"));
        let inputs = inputs.ok().filter(|inputs| !inputs.lacks_some)?;

        let store = &launcher.job_files.store;
        let given = store.read(command.files.as_ref()?.manifest).await.ok()??;
        let stored = store.add_inherited(&inputs.inherited, &given).await;
        stored.inspect_err(|error| tracing::warn!(%task, %error, "cannot store inputs")).ok()
    }

    /// Gets that copy for a task. `None` if its home has none.
    pub(super) async fn copied_inputs(
        &self,
        plan: &Signed<Plan>,
        Wanted { task, home, home_name, .. }: &Wanted<'_>,
        starting: &Starting,
    ) -> Option<Result<Inputs, Refusal>> {
        let mut ends = self.ask_stage(*home, &ToStage::CopiedInputs(*task)).await.ok()?;
        let answer = crate::content::in_time(ends.0.message::<Option<FileHash>>());
        let hash = answer.await.ok()??;

        let files = &self.launcher.job_files;
        let get = async {
            let first = ToSource::DataForTask(*task, hash);
            let whole = files.manifest(first, hash, *home, home_name, starting).await?;
            let inherited = files.store.inherited(hash, whole).await;
            let inherited = inherited.map_err(|error| refuse(&error.to_string(), true))?.into();
            Ok(Inputs {
                inherited,
                shared: plan.value().inputs.shared.clone(),
                ..Inputs::default()
            })
        };
        Some(get.await)
    }
}
