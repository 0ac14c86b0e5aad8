//! Says whether this node would start a task, as far as only the node can know. Starts no task.

use std::ffi::OsStr;
use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::hiding::hides_folder_of;
use super::{DIRECTORY_FOUND_WITHIN, Launcher};
use crate::daemon::executor::owner::Owner;
use crate::daemon::executor::{Caller, Executor, ForServices};
use crate::daemon::host::accounts::TaskUser;
use crate::daemon::host::look_as::look_as;
use crate::daemon::inbox::Request;
use crate::fs::lane::Lane;
use crate::model::grant::Refusal;
use crate::model::service_call::CALLED_MAX;
use crate::model::stream::Offer;
use crate::model::task::TaskSpec;

/// Most threads that one home can leave hanging in a dead file system.
const OF_HOME_MAX: usize = 2;

/// In later attempts, a caller starts before its services. Perhaps they can never run beside it.
const SERVICES_FIRST_MAX: u64 = 4;

impl Offer {
    /// Whether the task calls services, which get their GPUs first. A caller on the last GPU would
    /// wait for a service that waits for this GPU.
    pub(in crate::daemon) fn lets_services_go_first(&self) -> bool {
        self.command.options().calls.is_some()
            && self.grant.value().attempt.0 <= self.restarts.saturating_add(SERVICES_FIRST_MAX)
    }
}

impl Executor {
    /// A user who may not run jobs here learns nothing about this node.
    pub(in crate::daemon::executor) async fn preflight(
        &self,
        caller: &Caller,
        offer: Offer,
    ) -> Option<Refusal> {
        let owner = Owner::of(&offer, caller, |node, proof| self.members.recognize(node, proof));
        let (launcher, (account_on, name)) = (&self.launcher, owner.user());
        let mesh = launcher.inbox.ask(Request::Snapshot).await?;
        let report = mesh.nodes.get(&mesh.me)?.report();
        if !owner.may_submit || owner.refusal.is_some() || !report.allows(account_on, name) {
            return owner.refusal;
        }
        let lane = launcher.directories.part(&format!("proofs of {}", caller.node), OF_HOME_MAX);
        let runs_as = launcher.accounts.of(name, &owner.cache_user, &launcher.files).await.ok();
        let hiding = launcher.hidden_from(owner.user());
        if hiding.is_some_and(|hiding| hides_folder_of(hiding, &offer.command))
            || lacks(&offer.command, runs_as, &lane).await
        {
            return Some(Refusal::NoDirectory);
        }
        let task = offer.grant.value().attempt_id().task(0);
        let gpus = offer.grant.value().gpus.iter().filter_map(|(gpu, _)| report.gpu(gpu));
        let leaving: Vec<_> = gpus.flat_map(|gpu| gpu.leases()).map(|lease| lease.job).collect();
        let user = &owner.cache_user;
        if let Err(refusal) = launcher.would_admit(task, &offer.command, user, &leaving).await {
            return Some(refusal);
        }
        launcher.refusal_for_now(&offer, user, true).await
    }
}

impl Launcher {
    /// Why a task gets no lease at present.
    pub(in crate::daemon::executor) async fn refusal_for_now(
        &self,
        offer: &Offer,
        user: &str,
        has_gpus: bool,
    ) -> Option<Refusal> {
        if let Some(refusal) = self.disk_guard.refusal(user).await {
            return Some(refusal);
        }
        if !has_gpus || !offer.lets_services_go_first() {
            return None;
        }
        let grant = offer.grant.value();
        let taken = if grant.share_bytes.is_some() { 0 } else { grant.gpus.len() };
        let mesh = self.inbox.ask(Request::Snapshot).await?;
        // A service could never run beside a caller that takes all GPUs of the mesh.
        mesh.nodes.values().flat_map(|node| &node.report().gpus).nth(taken)?;
        let passes = offer.command.options().calls?.decode()?;
        for pass in passes.into_iter().take(CALLED_MAX) {
            let (reply, answer) = oneshot::channel();
            self.for_services.send(ForServices::Wake(pass, reply)).await.ok()?;
            if let Ok(Some(why)) = answer.await {
                return Some(Refusal::CannotStart { why, elsewhere: true });
            }
        }
        None
    }
}

/// Whether a folder that a task needs is certainly missing, or closed to the task's user if that is
/// known. If its file system does not answer, the start of the task finds out.
pub(super) async fn lacks(command: &TaskSpec, user: Option<TaskUser>, lane: &Lane) -> bool {
    let paths: Vec<PathBuf> =
        command.node_folders().map(|path| OsStr::from_bytes(path).into()).collect();
    if paths.is_empty() {
        return false;
    }
    let look = lane.run(move || {
        // To find `.` in a folder, one must be allowed to enter it.
        let is_missing = |path: &PathBuf| match path.join(".").metadata().map_err(|it| it.kind()) {
            Err(NotFound | NotADirectory) => true,
            Err(PermissionDenied) => user.is_some(),
            _ => false,
        };
        match user.as_ref().and_then(|user| user.account.as_ref()) {
            Some(account) => look_as(account, || paths.iter().any(is_missing)),
            None => Ok(paths.iter().any(is_missing)),
        }
    });
    matches!(timeout(DIRECTORY_FOUND_WITHIN, look).await, Ok(Ok(true)))
}
