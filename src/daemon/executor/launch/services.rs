//! Gives a task the port on which it serves, and the addresses of the services that it calls.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{Launcher, LocalOffer};
use crate::daemon::executor::ForServices;
use crate::daemon::executor::gate::Serves;
use crate::daemon::executor::local_tasks::LocalTask;
use crate::model::grant::Refusal;
use crate::model::id::JobId;
use crate::model::service::ServiceSpec;
use crate::model::service_call::{CALLED_MAX, Pass, address_variable};
use crate::model::signed::Signed;
use crate::model::task::{TaskId, TaskSpec};
use crate::runtime::Backend as _;

/// What a task has to do with services.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Roles {
    pub(crate) serves: Option<Serves>,
    pub(crate) passes: Vec<Signed<Pass>>,
    /// The local port for each pass.
    pub(crate) ports: Vec<u16>,
    /// They keep those ports from before the start of the task. A later daemon binds new ones.
    #[serde(skip)]
    pub(crate) listeners: Vec<Arc<TcpListener>>,
}

/// The replicas on this node, from before their start until their last process is gone.
pub(crate) type Replicas = Mutex<BTreeMap<TaskId, Serves>>;

/// The port of rank 0 is the task's `MASTER_PORT`.
fn port_key(task: TaskId) -> TaskId {
    TaskId { rank: u32::MAX, ..task }
}

fn refuse(why: String) -> Refusal {
    Refusal::CannotStart { why, elsewhere: true }
}

impl Launcher {
    /// Puts the ports of a new task into its command and its variables.
    pub(super) async fn assign_roles(
        &self,
        task: TaskId,
        accepted: &mut LocalOffer,
    ) -> Result<Option<Roles>, Refusal> {
        let command = &mut accepted.offer.command;
        let mut options = command.options();
        let serves = options.serves.take();
        let calls = options.calls.take();
        if serves.is_some() || calls.is_some() {
            // The supervisor runs beside the task, and needs no pass.
            command.set_options(&options);
        }
        let passes = calls.and_then(|calls| calls.decode()).unwrap_or_default();
        let mut roles = Roles { passes, ..Roles::default() };
        if let Some(spec) = serves.filter(|spec| spec.check().is_ok()) {
            roles.serves = Some(self.admit_replica(task, spec, &accepted.user, command).await?);
        }
        for (_, name) in roles.passes.iter().map(|pass| &pass.value().service).take(CALLED_MAX) {
            let failed = |error| refuse(format!("no port is free for --service: {error}"));
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
            let address = listener.local_addr().map_err(failed)?;
            let variable = address_variable(name);
            set(command, &format!("{variable}_PORT"), address.port().to_string());
            set(command, &format!("{variable}_URL"), format!("http://{address}"));
            set(command, &variable, address.to_string());
            roles.ports.push(address.port());
            roles.listeners.push(Arc::new(listener));
        }
        Ok(Some(roles).filter(|roles| roles.serves.is_some() || !roles.passes.is_empty()))
    }

    async fn admit_replica(
        &self,
        task: TaskId,
        spec: ServiceSpec,
        owner: &str,
        command: &mut TaskSpec,
    ) -> Result<Serves, Refusal> {
        let free =
            self.ports.reserve(port_key(task)).ok_or_else(|| refuse("no port is free".into()))?;
        self.ports.hand_over(port_key(task));
        let port = fill_in_port(command, spec.port, free);
        set(command, "PORT", port.to_string());
        let is_taken = port != free && self.is_port_taken(task, port).await;
        let (mut replicas, serves) =
            (self.replicas.lock(), Serves { spec, owner: owner.into(), port });
        check_beside(&serves, is_taken, &replicas)?;
        replicas.insert(task, serves.clone());
        Ok(serves)
    }

    /// The checks of [`Self::admit_replica`], if the task is a replica, once the jobs `leaving`
    /// have given way.
    pub(super) async fn would_admit(
        &self,
        task: TaskId,
        command: &TaskSpec,
        owner: &str,
        leaving: &[JobId],
    ) -> Result<(), Refusal> {
        let Some(spec) = command.options().serves else { return Ok(()) };
        // No replica has port 0, so it stands for a free one.
        let port = spec.port.filter(|_| !move_port(&mut command.args.clone(), spec.port, 0));
        let port = port.unwrap_or(0);
        let mut replicas = self.replicas.lock().clone();
        let is_of_replica = replicas.values().any(|other| other.port == port);
        replicas.retain(|other, _| !leaving.contains(&other.job));
        let is_taken = port != 0 && !is_of_replica && self.is_port_taken(task, port).await;
        check_beside(&Serves { spec, owner: owner.into(), port }, is_taken, &replicas)
    }

    /// The gate would lead to a program of the node if that had the port.
    async fn is_port_taken(&self, task: TaskId, port: u16) -> bool {
        !matches!(self.backend.listens(task, port).await, Ok(false))
    }

    /// Has the replica of a running task probed, and its calls answered.
    pub(super) async fn announce_roles(&self, task: &Arc<LocalTask>, roles: Option<&Roles>) {
        if let Some(roles) = roles {
            // Fails only if the daemon is stopping.
            let _ =
                self.for_services.send(ForServices::Task(Arc::clone(task), roles.clone())).await;
        }
    }

    /// No process of a task is left.
    pub(super) fn release_ports(&self, task: TaskId) {
        self.ports.release(task);
        self.ports.release(port_key(task));
        self.replicas.lock().remove(&task);
    }
}

/// Refuses a replica whose data or port another one has, or whose port `is_taken` by a program.
fn check_beside(
    Serves { spec, owner, port }: &Serves,
    is_taken: bool,
    replicas: &BTreeMap<TaskId, Serves>,
) -> Result<(), Refusal> {
    let has_data = |other: &Serves| {
        other.owner == *owner && other.spec.name == spec.name && other.spec.is_single
    };
    if spec.is_single && replicas.values().any(has_data) {
        return Err(refuse("another replica still works in its --out-shared".into()));
    }
    if is_taken || replicas.values().any(|other| other.port == *port) {
        return Err(refuse(format!(
            "port {port} is in use: write {{port}} in the command for a free one"
        )));
    }
    Ok(())
}

fn set(command: &mut TaskSpec, name: &str, value: String) {
    command.env.push((ByteBuf::from(name), ByteBuf::from(value)));
}

/// Puts a port into the arguments and the variables of a command, and returns that port. Ollama
/// reads its port only from a variable.
fn fill_in_port(command: &mut TaskSpec, named: Option<u16>, free: u16) -> u16 {
    let has_moved = move_port(&mut command.args, named, free);
    let port = named.filter(|_| !has_moved).unwrap_or(free);
    for (_, value) in &mut command.env {
        move_port(std::slice::from_mut(value), None, port);
    }
    port
}

/// Replaces `{port}` and `--port NAMED` by a free port. Returns whether the command will use that.
fn move_port(args: &mut [ByteBuf], named: Option<u16>, free: u16) -> bool {
    let option = |between: &str| {
        Some((format!("--port{between}{}", named?), format!("--port{between}{free}")))
    };
    let forms = [Some(("{port}".into(), free.to_string())), option(" "), option("=")];
    let mut follows_option = false;
    let mut has_moved = false;
    for arg in args {
        // In a script with several lines, these words may mean something else.
        let Some(typed) = str::from_utf8(arg).ok().filter(|word| !word.contains('\n')) else {
            continue;
        };
        let is_value = follows_option && named.is_some() && typed.parse().ok() == named;
        let mut word = if is_value { free.to_string() } else { typed.to_owned() };
        for (old, new) in forms.iter().flatten() {
            for (start, _) in word.clone().rmatch_indices(old) {
                let end = start + old.len();
                if !word[..start].ends_with('$') && !word[end..].starts_with(char::is_numeric) {
                    word.replace_range(start..end, new);
                }
            }
        }
        has_moved |= word != typed || typed.contains("$PORT") || typed.contains("${PORT}");
        follows_option = typed == "--port";
        *arg = ByteBuf::from(word);
    }
    has_moved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_names_its_port_gets_a_free_one() {
        for (typed, expected, moves) in [
            ("x|--port|80|-n|80", "x|--port|9|-n|80", true),
            ("sh|x --port=80 --port 8080 :{port}", "sh|x --port=9 --port 8080 :9", true),
            ("sh|x -p $PORT", "sh|x -p $PORT", true),
            ("sh|x ${port}|80|f'{port}'\n", "sh|x ${port}|80|f'{port}'\n", false),
        ] {
            let words = |line: &str| line.split('|').map(ByteBuf::from).collect::<Vec<_>>();
            let mut args = words(typed);
            assert_eq!((move_port(&mut args, Some(80), 9), args), (moves, words(expected)));
        }
    }
}
