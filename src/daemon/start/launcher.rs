//! Starts what runs tasks, and what keeps their files.

use super::identity::Identity;
use crate::best_effort;
use crate::config::{Config, machine};
use crate::core::executor::ledger;
use crate::core::node::Input;
use crate::daemon::executor::ForServices;
use crate::daemon::executor::departure::Departure;
use crate::daemon::executor::disk_watch::DiskGuard;
use crate::daemon::executor::launch::{DIRECTORY_THREADS, Launcher, TaskKeys};
use crate::daemon::executor::lending::Lender;
use crate::daemon::executor::local_tasks::Table;
use crate::daemon::executor::share_limits::ShareLimits;
use crate::daemon::executor::writeback;
use crate::daemon::files::{Files, report_data};
use crate::daemon::host::accounts::Accounts;
use crate::daemon::host::disk;
use crate::daemon::host::gpus::{Gpus, simulated};
use crate::daemon::host::isolation::isolate;
use crate::daemon::host::privacy::Privacy;
use crate::daemon::inbox::Inbox;
use crate::daemon::watch::history::{History, RunningTasks};
use crate::fs::lane::Lane;
use crate::runtime::{Limits, ProcessBackend, TaskFiles};
use crate::spawn;
use anyhow::{Context as _, Result};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The launcher and, if tasks are not fully isolated, what is missing and why.
pub(super) async fn launcher(
    config: &Config,
    member: &Identity,
    name: &str,
    inbox: &Inbox,
    (job_files, gpus): (Files, Gpus),
    for_services: mpsc::Sender<ForServices>,
) -> Result<(Arc<Launcher>, Option<String>)> {
    if let Err(error) = machine::record(&config.paths.dir) {
        // The daemon must start also on a full disk.
        tracing::warn!(%error, "cannot record that the state directory belongs to this machine");
    }
    let program =
        crate::runtime::installed_program().context("cannot find the path of this program")?;
    let tasks = config.paths.dir.join("tasks");
    let files = TaskFiles::open(tasks.clone())
        .with_context(|| format!("cannot create {}", tasks.display()))?;
    let backend = ProcessBackend::new(files.clone(), program);
    let stand_in = files.program_folder().join("nvidia-smi");
    match simulated(&config.gpus)? {
        Some(gpus) => write_script(&stand_in, &gpus.nvidia_smi(member.key.id())),
        None => best_effort::remove_file(&stand_in),
    }
    let extra = config.extra()?;
    let mut accounts = Accounts::new(config, &extra, member.key.id(), member.own.user())?;
    let isolation =
        isolate((config, &extra), member.mesh, &backend.supervisors, &mut accounts).await;
    let privacy = Privacy::new(&config.paths.dir, &extra, member.key.id(), member.own.user())?;
    let (table, (wanted_in, wanted)) = (Table::default(), mpsc::channel(1));
    let running = RunningTasks { table: table.clone(), files: files.clone() };
    let launcher = Launcher {
        backend,
        disk_guard: DiskGuard::new(name, files.clone(), table.clone(), wanted_in),
        extra,
        lender: Lender::open(config.paths.dir.join("lending")),
        keep_for: config.keep_for,
        files,
        job_files,
        file_streams: Arc::default(),
        inbox: inbox.clone(),
        table,
        replicas: Default::default(),
        for_services,
        ports: crate::daemon::executor::team::Ports::default(),
        directories: Lane::new(DIRECTORY_THREADS),
        me: member.key.id(),
        name: name.to_owned(),
        accounts,
        privacy,
        keys: TaskKeys::new(&member.seed, member.own.user()),
        output_max: config.output_max_bytes,
        grace: config.kill_grace,
        history: History::start(config.paths.dir.join("history"), gpus.clone(), running),
        gpus,
        ends_over_share: config.end_over_share,
        share_limits: ShareLimits::new(config.nvml_library.clone()),
        hides_gpus: config.hide_gpus,
        variables: config.task_env.clone(),
        departure: member.own.temporary_role().map(|_| Departure::default()),
    };
    let limits = Limits {
        keep_for: config.keep_for,
        undelivered_for: launcher.extra.keep_undelivered_for,
        user_bytes: config.keep_user_bytes,
        free_bytes: config.keep_free_bytes,
    };
    spawn::task(archive(limits.clone(), &launcher));
    spawn::task(launcher.job_files.clone().keep_room(launcher.files.clone(), limits, wanted));
    spawn::task(launcher.disk_guard.clone().run());
    spawn::task(writeback::run(launcher.files.clone(), launcher.table.clone()));
    spawn::task(report_data(launcher.files.clone(), inbox.clone()));
    spawn::task(disk::watch(config.paths.dir.clone(), inbox.clone()));
    Ok((Arc::new(launcher), isolation))
}

fn write_script(path: &Path, text: &str) {
    let written = fs::write(path, text);
    let written = written.and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o755)));
    best_effort::log("write", path, written);
}

fn archive(limits: Limits, launcher: &Launcher) -> impl Future<Output = ()> + use<> {
    let Launcher { files, inbox, table, .. } = launcher;
    let (files, inbox, table) = (files.clone(), inbox.clone(), table.clone());
    let release = Box::new(move |task| table.release(task));
    // Remember removed tasks, so that a home that asks later learns that they ran here.
    let give_up = move |task, home| {
        inbox.input_blocking(Input::Ledger(ledger::Input::GivenUp { task, home }));
    };
    async move { files.archive(limits, release, Box::new(give_up)).await }
}
