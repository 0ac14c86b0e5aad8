//! Requests to make a job of a process that gpuvine has not started, so that a lab can begin to use
//! it while its programs run.

use axum::extract::{ConnectInfo, Path, Query, State};

use super::draft::check_name;
use crate::api::json::Json;
use crate::api::{ApiError, Code, JobReason, JobView};
use crate::core::node::snapshot::JobSnapshot;
use crate::core::policy::Action;
use crate::daemon::host::unix_users;
use crate::daemon::http::{Api, Parameters, Peer, stopping};
use crate::daemon::inbox::{Adoption, Request};
use crate::daemon::views;
use crate::model::command_line::CommandLine;
use crate::model::id::GpuUuid;
use crate::model::report::clip;
use crate::model::stream::GpuFigures;
use crate::model::text::printable;
use crate::runtime::{ForeignProcess, task_above, user_of};
use crate::spawn;

fn refused(why: impl Into<String>) -> ApiError {
    Code::CannotAdopt.error(why)
}

pub(in crate::daemon::http) async fn adopt(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(pid): Path<u32>,
    Query(Parameters { name, .. }): Query<Parameters>,
) -> Result<Json<JobView>, ApiError> {
    api.check(&peer.user, Action::Submit)?;
    check_name(&name)?;
    let load = api.streams.executor.launcher.gpus.look_again().await;
    let load = load.ok_or_else(|| refused("the GPU driver does not answer"))?;
    let user = peer.uid();
    // `/proc` does not always answer.
    let examine = move || {
        let process = examine(pid, user)?;
        let gpus = gpus_of(process, &load)?;
        let (program, command_line) = command_line(pid);
        Ok::<_, ApiError>((process, gpus, program, command_line))
    };
    let examined = spawn::blocking(examine).await.map_err(|_| stopping())?;
    let (process, gpus, program, command_line) = examined?;
    let owner = match api.streams.own.user() {
        Some(user) => user,
        None => unix_users::name_of(process.user).await,
    };
    let name = clip(if name.is_empty() { &program } else { &name });
    let adoption = Box::new(Adoption { process, gpus, owner, name, command_line });
    let mut found = api.ask(|reply| Request::Adopt { adoption, reply }).await??;
    // Then it has a supervisor, or has ended.
    let is_settled = |job: &JobSnapshot| !matches!(job.reason, Some(JobReason::Unreachable { .. }));
    let job = found.changes.wait_for(is_settled).await.map_err(|_| stopping())?.clone();
    let job = views::job(&job);
    if job.state.is_ended() {
        return Err(refused(job.reason.unwrap_or_default()));
    }
    api.stored().await?;
    Ok(Json(job))
}

/// Finds a process, if this user may make a job of it.
fn examine(pid: u32, user: Option<u32>) -> Result<ForeignProcess, ApiError> {
    let process = ForeignProcess::find(pid);
    let process =
        process.ok_or_else(|| refused(format!("there is no process {pid} on this machine")))?;
    let owner = process.user;
    if user != Some(0) && user != Some(owner) {
        let why = format!("process {pid} belongs to another user");
        return Err(refused(why).hint("only that user and root can make a job of it"));
    }
    let own = rustix::process::geteuid();
    if !own.is_root() && own.as_raw() != owner {
        let why = format!("the daemon could not end process {pid}, which belongs to another user");
        return Err(refused(why).hint("run the daemon as root: see `gpuvine service install`"));
    }
    if pid == std::process::id() {
        return Err(refused("this is the gpuvine daemon"));
    }
    if task_above(pid).is_some() {
        return Err(refused(format!("process {pid} already belongs to a job")));
    }
    Ok(process)
}

/// The GPUs that a process uses, or what it has started.
fn gpus_of(process: ForeignProcess, gpus: &[GpuFigures]) -> Result<Vec<GpuUuid>, ApiError> {
    let tree = process.tree();
    if tree.contains(&std::process::id()) {
        let why = "this process has started the daemon, which would end with the job";
        return Err(refused(why).hint("name the one that uses the GPU: see `gpuvine gpus`"));
    }
    let mut used = Vec::new();
    for gpu in gpus {
        let users: Vec<u32> = gpu.processes.iter().filter_map(|(pid, _)| *pid).collect();
        if !users.iter().any(|pid| tree.contains(pid)) {
            continue;
        }
        // Nobody would see that program any more.
        let is_other = |pid: &&u32| user_of(**pid).is_some_and(|user| user != process.user);
        if let Some(other) = users.iter().find(is_other) {
            return Err(refused(format!("process {other} of another user uses the same GPU")));
        }
        used.push(gpu.uuid.clone());
    }
    if used.is_empty() {
        let why = "the process uses no GPU that this node offers";
        return Err(refused(why).hint("`gpuvine gpus` shows the processes that do"));
    }
    Ok(used)
}

/// The name of a process's program, and its command.
fn command_line(pid: u32) -> (String, CommandLine) {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = line.split(|byte| *byte == 0).filter(|word| !word.is_empty());
    let words: Vec<String> = words.map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    let program = words.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).ok();
    let directory = directory.map(|directory| directory.to_string_lossy().into_owned());
    let program = printable(program);
    let line = CommandLine::new(["--".to_owned()].into_iter().chain(words), directory);
    (program, CommandLine { adopted: Some(pid), ..line })
}
