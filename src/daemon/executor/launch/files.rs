//! Gives a task that is about to start its project, its data, and what other jobs have written.

use super::Launcher;
use crate::content::CopyOwner;
use crate::daemon::executor::Executor;
use crate::daemon::executor::starting::Starting;
use crate::daemon::files::{Inputs, Sharing, Wanted, places};
use crate::model::files::is_path;
use crate::model::gang::Team;
use crate::model::grant::Refusal;
use crate::runtime::{Project, SharedData, SharedPathMount, spare_folder};

#[derive(Default)]
pub(super) struct Given {
    pub(super) project: Option<Project>,
    pub(super) data: Vec<SharedData>,
    pub(super) live: Vec<SharedPathMount>,
    pub(super) notices: Vec<String>,
}

impl Launcher {
    pub(super) async fn give_files(
        &self,
        wanted: &Wanted<'_>,
        team: Option<&Team>,
        executor: &Executor,
        starting: &Starting,
    ) -> Result<Given, Refusal> {
        let Wanted { task, command, user, account, .. } = *wanted;
        let Some(files) = &command.files else {
            if !command.data.is_empty() {
                // Their manifest says where it appears.
                let why = "its data has no place without other files".to_owned();
                return Err(Refusal::CannotStart { why, elsewhere: false });
            }
            return Ok(Given::default());
        };
        // Before anything that may take hours: it has a time limit, in case the disk hangs.
        let spare = spare_folder(&self.files.copies(user, account.map(|it| it.uid)).await?);
        let Inputs { inherited, notices, shared, backed_up, .. } =
            executor.inputs(wanted, starting).await?;
        let data = self.job_files.data(wanted, &self.files, starting).await?;
        let has_results = command.options().results.is_some();
        let owner =
            CopyOwner { account: account.cloned(), spare: Some(spare), inherited, has_results };
        self.files.copies_collected().await;
        let is_isolated = self.backend.supervisors.isolates();
        let places = places(command, &data, is_isolated);
        let options = command.options();
        let root = &options.project_dir.unwrap_or_default();
        let sharing = Sharing { paths: &shared, user, root, tasks: &self.files, is_isolated };
        let files = (task, files, command.carried.as_ref());
        let home = (wanted.home, wanted.home_name);
        let copied = self.job_files.prepare(files, (&places, &sharing), home, &owner, starting);
        let mut project = Box::pin(copied).await?;
        // The home knows only the uploaded files.
        let has_more = command.carried.is_some() && !owner.inherited.changes.entries.is_empty();
        if team.is_none() && !has_more {
            project.copies.at_start = None;
        }
        backed_up.iter().for_each(|path| project.copies.count_as_result(path));
        project.seen_at.clone_from(root);
        let edits = &mut project.copies.edits;
        edits.root = Some(root.clone());
        edits.data = places.iter().map(|place| place.at.clone()).collect();
        edits.tag = rand::random();
        project.copies.shared =
            shared.iter().map(|it| it.path.clone().into_bytes().into()).collect();
        project.copies.environment =
            options.venv.filter(|place| is_path(place) && !project.copies.has(place));
        Ok(Given { project: Some(project), data, live: sharing.live(), notices })
    }
}
