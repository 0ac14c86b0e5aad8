//! Describes a task for its supervisor.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde_bytes::ByteBuf;
use tokio::time::timeout;

use super::{DIRECTORY_FOUND_WITHIN, Launcher, bytes};
use crate::core::executor::ledger::LeaseRecord;
use crate::daemon::executor::team::has_infiniband;
use crate::daemon::host::accounts::TaskUser;
use crate::gpu::MPS;
use crate::model::id::GpuUuid;
use crate::model::stream::Offer;
use crate::runtime::environment::gpus::GpuFacts;
use crate::runtime::environment::team::{TeamContext, nccl_knows_better};
use crate::runtime::environment::{TaskContext, environment, short_path};
use crate::runtime::{CUDA_FOR_CONDA, Start, is_for_conda};

impl Launcher {
    /// Whether NCCL in a task is left to choose its network interface. `home` is the one that the
    /// task gets in the place of that of its account.
    pub(super) async fn nccl_chooses(
        &self,
        offer: &Offer,
        runs_as: &TaskUser,
        home: Option<&ByteBuf>,
    ) -> bool {
        let variables = || offer.command.env.iter().chain(&runs_as.variables);
        let value = |name: &[u8]| variables().find(|it| it.0 == name).map(|it| &it.1);
        if value(b"NCCL_CONF_FILE").is_some() {
            return true;
        }
        let home = home.or_else(|| value(b"HOME"));
        let own = home.map(|home| Path::new(OsStr::from_bytes(home)).join(".nccl.conf"));
        let settings: Vec<_> = own.into_iter().chain(["/etc/nccl.conf".into()]).collect();
        let team = offer.team.clone();
        let look =
            move || Ok(team.is_some_and(|it| has_infiniband(&it)) || nccl_knows_better(&settings));
        matches!(timeout(DIRECTORY_FOUND_WITHIN, self.directories.run(look)).await, Ok(Ok(true)))
    }

    /// The CUDA version of the driver, if a task has conda packages. Their installers ask
    /// `nvidia-smi`, which fails in a task without GPUs, and then choose builds for CPUs.
    async fn cuda_for_conda(&self, offer: &Offer) -> Option<String> {
        offer.command.packages.as_ref().filter(|list| is_for_conda(list))?;
        self.gpus.recent().await?.into_iter().find_map(|gpu| gpu.details.cuda_version)
    }

    /// What the supervisor of a task is told.
    pub(super) async fn spec(
        &self,
        record: &LeaseRecord,
        (gpus, mut gpu_facts): (&[(GpuUuid, u32)], GpuFacts),
        offer: Offer,
        runs_as: &TaskUser,
        team: Option<&TeamContext>,
    ) -> Start {
        let task = record.task;
        let work = self.files.work(task);
        gpu_facts.uses_mps = self.extra.mps && !gpus.is_empty() && has_mps();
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
            gpu_facts: &gpu_facts,
            node_variables: &self.variables,
            machine: offer.machine,
            share_bytes: record.share_bytes,
            is_measured: record.run().is_some(),
            work: &work,
            account: &runs_as.variables,
        };
        let short_path = short_path(&context);
        let mut env = environment(&context, &offer.command.env);
        let keys = self.key_variables(record, &offer.command).await;
        env.retain(|(name, _)| keys.iter().all(|(ours, _)| ours != name));
        env.extend(keys);
        if env.iter().all(|(name, _)| name != CUDA_FOR_CONDA.as_bytes()) {
            let version = self.cuda_for_conda(&offer).await;
            env.extend(version.map(|it| (ByteBuf::from(CUDA_FOR_CONDA), ByteBuf::from(it))));
        }
        Start {
            folder: bytes(self.files.folder(task)),
            env,
            account: runs_as.account.clone(),
            separates_sockets: self.accounts.separates_sockets,
            uses_mps: gpu_facts.uses_mps,
            grace_ms: self.grace_ms(offer.command.grace_secs()),
            command: offer.command,
            output_max: self.output_max,
            batch: offer.batch,
            machine: offer.machine,
            node_variables: self.variables.keys().cloned().collect(),
            gpu_files: gpu_facts.files.map(|files| files.into_iter().map(bytes).collect()),
            host_file: team.map(TeamContext::host_file),
            hosts: team
                .map(|it| it.hosts(&hostname::get().unwrap_or_default().to_string_lossy()))
                .unwrap_or_default(),
            short_path: Some(short_path),
            ..Start::default()
        }
    }
}

/// Whether the operator has started MPS. Any account could create its folder in `/tmp`.
fn has_mps() -> bool {
    let owners = [0, rustix::process::geteuid().as_raw()];
    let is_operators = |it: &Path| it.symlink_metadata().is_ok_and(|it| owners.contains(&it.uid()));
    Path::new(MPS).ancestors().take(2).all(is_operators)
}
