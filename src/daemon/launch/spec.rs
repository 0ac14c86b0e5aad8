//! Describes a task for its supervisor.

use std::path::PathBuf;

use super::{Launcher, bytes};
use crate::core::executor::ledger::LeaseRecord;
use crate::daemon::accounts::TaskUser;
use crate::model::id::GpuUuid;
use crate::model::stream::Offer;
use crate::runtime::Start;
use crate::runtime::environment::team::TeamContext;
use crate::runtime::environment::{TaskContext, environment, short_path};

impl Launcher {
    /// What the supervisor of a task is told.
    pub(super) fn spec(
        &self,
        record: &LeaseRecord,
        (gpus, gpu_files): (&[(GpuUuid, u32)], Option<Vec<PathBuf>>),
        offer: Offer,
        runs_as: &TaskUser,
        team: Option<&TeamContext>,
    ) -> Start {
        let task = record.task;
        let work = self.files.work(task);
        let context = TaskContext {
            task,
            batch: offer.batch.as_ref(),
            team,
            port: team.is_none().then(|| self.ports.reserve(task)).flatten(),
            restarts: offer.restarts,
            job_name: &offer.name,
            owner: &offer.owner,
            node_name: &self.name,
            node: self.me,
            home_name: &offer.home_name,
            gpus,
            hides_other_gpus: gpu_files.as_ref().is_some_and(|files| !files.is_empty()),
            machine: offer.machine,
            share_bytes: record.share_bytes,
            work: &work,
            account: &runs_as.variables,
        };
        let (short_path, env) = (short_path(&context), environment(&context, &offer.command.env));
        Start {
            folder: bytes(self.files.folder(task)),
            env,
            account: runs_as.account.clone(),
            separates_sockets: self.accounts.separates_sockets,
            command: offer.command,
            output_max: self.output_max,
            grace_ms: self.grace_ms(),
            batch: offer.batch,
            machine: offer.machine,
            gpu_files: gpu_files.map(|files| files.into_iter().map(bytes).collect()),
            host_file: team.map(TeamContext::host_file),
            hosts: team.map(TeamContext::hosts).unwrap_or_default(),
            short_path: Some(short_path),
            ..Start::default()
        }
    }
}
