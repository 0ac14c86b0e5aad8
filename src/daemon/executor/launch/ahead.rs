//! Downloads the packages of a waiting job on the node that is reserved for it, so that no GPU
//! waits for a download.
//!
//! That is a task of the job's user without a lease, GPUs or a command, and only its cache outlasts
//! it. If it fails or is lost, the job installs its packages at its start, and reports what fails.
//! It builds nothing: a package that finds no GPU would leave out its kernels.
//!
//! Each node of a job on several nodes runs such a task with the job's GPUs, too, before it tells
//! the home that it is ready. So the commands begin together.

use std::sync::Arc;

use tokio::time::timeout;

use super::{Launcher, LocalOffer};
use crate::clock;
use crate::clock::Wait;
use crate::core::executor::ledger::LeaseRecord;
use crate::daemon::executor::owner::Owner;
use crate::daemon::executor::starting::Starting;
use crate::daemon::executor::{Caller, Executor};
use crate::daemon::files::takes_any_task;
use crate::daemon::inbox::Request;
use crate::model::compat::task::TaskOptions;
use crate::model::replica::TaskHome;
use crate::model::stream::Offer;
use crate::model::task::{TaskSpec, TimeLimit};
use crate::model::time::Duration;
use crate::runtime::StartError;
use crate::spawn;
use crate::wire::stream::Ends;

const INSTALLED_WITHIN: Duration = Duration::from_mins(30);

/// Time between two checks that the node still has room, and is not drained.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Most installations of one home that wait for their turn. A node does one at a time.
const WAITING_MAX: usize = 4;

impl Executor {
    /// Serves a home's offer without a grant of the controller, until the home closes the stream.
    pub(in crate::daemon::executor) async fn install_ahead(
        &self,
        caller: &Caller,
        offer: Offer,
        ends: &mut Ends,
    ) {
        let owner = Owner::of(&offer, caller, |node, proof| self.members.recognize(node, proof));
        let is_allowed =
            owner.may_submit && owner.submitter.is_some() && offer.command.packages.is_some();
        let turns = &self.launcher.job_files.preparing;
        let place = turns.part(&format!("packages of {}", caller.node), WAITING_MAX).try_take();
        let Some(_place) = place.filter(|_| is_allowed) else { return };
        let _turn = turns.part("packages", 1).take().await;
        if !self.launcher.may_install_ahead().await {
            return;
        }
        let record = LeaseRecord {
            // No task with a lease has this rank, so its folder is that of no other.
            task: offer.grant.value().attempt_id().task(1),
            gpus: Vec::new(),
            home: TaskHome { node: caller.node, epoch: 0, secret: 0 },
            owner: owner.name.clone(),
            submitter: owner.submitter,
            name: offer.name.clone(),
            since: clock::wall(),
            max_secs: None,
            array: offer.part_of(),
            port: None,
            team: Vec::new(),
            machine: Default::default(),
            share_bytes: None,
        };
        let accepted = LocalOffer {
            offer: Offer { owner: owner.name, ..only_installing(offer) },
            gpus: Vec::new(),
            gpu_facts: self.launcher.gpus.facts(&[]),
            user: owner.cache_user,
            notice: None,
            executor: self.clone(),
        };
        let starting = Arc::new(Starting::default());
        // In a tokio task of its own, it cleans up whatever becomes of this stream.
        let (launcher, stop) = (Arc::clone(&self.launcher), Arc::clone(&starting));
        let mut installing =
            spawn::task(async move { launcher.install(record, accepted, &stop).await });
        let is_wanted = async {
            let mut wait = Wait::new("a reason to end an installation ahead", LOOK_EVERY);
            while self.launcher.may_install_ahead().await {
                wait.pause().await;
            }
        };
        tokio::select! {
            _ = &mut installing => return,
            _ = timeout(INSTALLED_WITHIN, is_wanted) => {}
            _ = ends.0.message::<()>() => {}
        }
        starting.stop();
        let _ = installing.await;
    }
}

/// An offer that prepares the same packages, and runs nothing.
fn only_installing(mut offer: Offer) -> Offer {
    let options =
        TaskOptions { plan: None, steps: None, only_downloads: true, ..offer.command.options() };
    offer.command.set_options(&options);
    let TaskSpec { env, chdir, files, data, packages, installer, .. } = offer.command;
    let command = TaskSpec {
        args: vec![b"true".to_vec().into()],
        time_limit: Some(TimeLimit { secs: INSTALLED_WITHIN.as_secs(), warning: None }),
        env,
        chdir,
        files,
        data,
        packages,
        installer,
        ..TaskSpec::default()
    };
    Offer { command, asks: false, batch: None, team: None, machine: Default::default(), ..offer }
}

impl Launcher {
    async fn may_install_ahead(&self) -> bool {
        let Some(mesh) = self.inbox.ask(Request::Snapshot).await else { return false };
        let has_gpus = mesh.nodes.get(&self.me).is_some_and(|it| !it.report().gpus.is_empty());
        has_gpus && takes_any_task(&mesh, self.me) && self.disk_guard.has_much_room().await
    }

    /// Installs what a task of a job on several nodes needs. Its own start reports what fails.
    pub(super) async fn install_before_others(
        &self,
        lease: &LeaseRecord,
        accepted: &LocalOffer,
        starting: &Starting,
    ) {
        let LocalOffer { offer, gpus, gpu_facts, user, executor, .. } = accepted;
        let options = offer.command.options();
        // With `--refresh`, all nodes install again at their start.
        if offer.team.is_none() || !offer.command.needs_installation() || options.refreshes {
            return;
        }
        let mut trial = only_installing(offer.clone());
        let options = trial.command.options();
        trial.command.set_options(&TaskOptions {
            only_downloads: false,
            only_prepares: true,
            ..options
        });
        trial.command.args.clone_from(&offer.command.args);
        trial.command.image.clone_from(&offer.command.image);
        let trial = LocalOffer {
            offer: trial,
            gpus: gpus.clone(),
            gpu_facts: gpu_facts.clone(),
            user: user.clone(),
            notice: None,
            executor: executor.clone(),
        };
        let task = lease.task.attempt_id().task(2);
        let record = LeaseRecord { task, port: None, team: Vec::new(), ..lease.clone() };
        let notices = starting.take_notices();
        self.install(record, trial, starting).await;
        notices.into_iter().for_each(|notice| starting.add_notice(notice));
    }

    async fn install(&self, record: LeaseRecord, accepted: LocalOffer, starting: &Starting) {
        let task = record.task;
        // Without a record beside it, the next daemon ends the task and removes its folder.
        match self.start((&record, Vec::new()), accepted, starting).await.map(Box::new) {
            Ok(mut started) | Err(StartError::Late(mut started)) => {
                starting.tell("installing what the job needs".into());
                let ended = async { while started.events.next().await.is_some() {} };
                let stop = async {
                    starting.stopped().await;
                    let _ = started.control.stop(Duration::ZERO).await;
                    std::future::pending::<()>().await;
                };
                tokio::select! { () = ended => {}, () = stop => {} }
            }
            Err(StartError::Refused(refusal)) => {
                tracing::debug!(%task, ?refusal, "cannot install packages ahead");
            }
        }
        self.ports.release(task);
        self.job_files.store.remove_copy(task.to_string()).await;
        self.files.forget(task).await;
    }
}
