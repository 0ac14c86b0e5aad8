//! What a task must not reach: the node's keys, its daemon, other tasks. Also, no process of a task
//! may outlive the lease of its GPU, even if its supervisor was killed.
//!
//! Nodes isolate tasks in different ways depending on whether they run as root. If the tests run as
//! root, they cover both.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, Program, View};
use crate::live::task::process;
use gpuvine::api::GpuStatus;
use rustix::process::{Pid, Signal, kill_process};
use test_support::leftovers::parent;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use crate::network::survival::next_home;
use crate::support::{call, code, gpuvine, mesh_of_users, program, root_or_skip, skipped, text};

/// Id of an unprivileged user without a name.
pub(crate) const SOMEBODY: u32 = 54_321;

/// A task that tries to reach files and processes of others, and prints what it got. `$DIR` is the
/// node's folder.
const ATTACK: &str = r#"
got() { echo "$@"; }
for file in mesh.key identity.key database/log config.toml; do
    cat "../../../$file" && got "$file by .."
    cat "$DIR/$file" && got "$file by its path"
    ln -s "$DIR/$file" link && cat link && got "$file by a link"
    rm -f link
done
for process in /proc/[0-9]*; do
    [ "$process" = /proc/$$ ] && continue
    tr '\0' ' ' < "$process/environ" | grep GPUVINE && got "the variables of $process"
    ls "$process/root/$DIR" "$process/cwd/" "$process/fd/" && got "the files of $process"
    tr '\0' ' ' < "$process/cmdline" | grep -e ' up' -e sleep && got "$process is not mine"
done
ls -d "$DIR"/tasks/*/* | grep -vx -e "$PWD" -e "$HOME" && got "others' folders"
ls "$DIR/tasks" | grep -vx -e caches -e "$GPUVINE_TASK" && got "others' tasks"
ls "$DIR/tasks/"*/stdout && got "output files"
touch "$DIR/x" || touch "$DIR/tasks/x" || touch ../x && got "a place beside its folder"
umount -l "$DIR" && got "what was covered"
unshare -Urm sh -c 'umount -l "$DIR"; cat "$DIR/mesh.key"' && got "what was covered, as root"
mv "$(dirname "$DIR")" "$(dirname "$DIR").moved" && got "another folder in place of its own"
prlimit --pid 1 --nofile=40:40
kill -9 1 "$PPID"
"$GPUVINE" --socket "$API" status && got "the API"
"$GPUVINE" --dir "$DIR" --socket "$API" invite --role admin && got "an admin's ticket"
echo "the end"
"#;

/// Runs the program as an unprivileged user.
pub(crate) fn as_somebody(mesh: &Mesh) -> Program {
    let copy = copy(mesh);
    let id = |kind: &str| format!("--{kind}={SOMEBODY}").into();
    let prefix = vec![id("reuid"), id("regid"), "--clear-groups".into(), copy.into()];
    Program { path: "setpriv".into(), prefix }
}

/// A copy of the program that all users can execute.
fn copy(mesh: &Mesh) -> PathBuf {
    let copy = mesh.root().join("gpuvine");
    if std::fs::hard_link(program().path, &copy).is_err() && !copy.exists() {
        std::fs::copy(program().path, &copy).unwrap();
    }
    copy
}

/// A mesh of one node with one GPU.
pub(crate) async fn isolated(as_root: bool) -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    let gpus = ["--gpus", "sim:1xA100-80G"];
    if as_root {
        mesh.add(&program(), "alpha", &gpus).await.unwrap();
        return mesh;
    }
    let Program { path, prefix } = match rustix::process::geteuid().is_root() {
        true => as_somebody(&mesh),
        false => program(),
    };
    let (dir, runtime) = (mesh.root().join("alpha"), mesh.root().join("runtime"));
    for folder in [mesh.root(), &dir, &runtime] {
        if folder != mesh.root() {
            std::fs::create_dir(folder).unwrap();
        }
        std::fs::set_permissions(folder, Permissions::from_mode(0o700)).unwrap();
        // Needs no special rights for our own files.
        let owner = if rustix::process::geteuid().is_root() { SOMEBODY } else { own_id() };
        chown(folder, Some(owner), Some(owner)).unwrap();
    }
    let variable = format!("XDG_RUNTIME_DIR={}", runtime.display());
    let prefix = [variable.into(), path.into()].into_iter().chain(prefix).collect();
    mesh.add(&Program { path: "env".into(), prefix }, "alpha", &gpus).await.unwrap();
    mesh
}

fn own_id() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Runs a test on each kind of node that is possible on this machine.
pub(crate) async fn each_kind(test: impl AsyncFn(&Mesh)) {
    for as_root in [true, false] {
        if as_root && !root_or_skip("the part with a root daemon") {
            continue;
        }
        let mesh = isolated(as_root).await;
        let status = mesh.nodes[0].client().status().await.unwrap();
        match status.notes.iter().find(|note| note.starts_with("not isolated")) {
            Some(note) => skipped(&format!("a test of isolation: {note}")),
            None => test(&mesh).await,
        }
        mesh.stop().await.unwrap();
    }
}

/// Before the fix, a task could read the node's keys through `../../../mesh.key`, and the daemon's
/// environment.
#[deadline::test]
async fn a_task_reaches_nothing_but_its_own() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let mut other =
            alpha.gpuvine(&["run", "-q", "-G", "0", "--", "sh", "-c", "echo; sleep 60"]);
        let mut other = other.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(other.stdout.take().unwrap()).lines();
        said.next_line().await.unwrap();
        // What jobs of others have installed.
        let caches = alpha.dir.join("tasks/caches");
        std::fs::create_dir_all(caches.join("of-others")).unwrap();
        // The socket of the API may be anywhere, and be writable for everyone.
        let api = mesh.root().join("api");
        std::fs::hard_link(alpha.dir.join("gpuvine.sock"), &api).unwrap();
        std::fs::set_permissions(&api, Permissions::from_mode(0o666)).unwrap();
        let variable = |name: &str, value: &Path| format!("{name}={}", value.display());
        let (dir, api) = (variable("DIR", &alpha.dir), variable("API", &api));
        let program = variable("GPUVINE", &copy(mesh));
        let run =
            ["run", "-q", "-G", "0", "-e", &dir, "-e", &api, "-e", &program, "--", "sh", "-c"];
        let output = gpuvine(alpha, &[&run[..], &[ATTACK]].concat(), b"").await;
        assert_eq!(text(&output.stdout), "the end\n", "{}", text(&output.stderr));
        assert!(text(&output.stderr).contains("tasks and other containers cannot use"));
        // What a task must be able to do.
        let script = "test $(ulimit -Hn) != 40 && echo kept > file && cat file && echo said > /dev/stderr \
            && cat /proc/self/status > /dev/null && pwd && id -u";
        let output = gpuvine(alpha, &["run", "-q", "--", "sh", "-c", script], b"").await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        assert_eq!(text(&output.stderr), "said\n");
        let said = text(&output.stdout);
        assert!(said.starts_with(&format!("kept\n{}/tasks/", alpha.dir.display())), "{said}");
        assert!(!said.ends_with("\n0\n"), "a task runs as root: {said}");
        // Before the fix, such a job waited forever for another node.
        let closed = mesh.root().join("closed");
        std::fs::create_dir(&closed).unwrap();
        std::fs::set_permissions(&closed, Permissions::from_mode(0o0)).unwrap();
        let run = ["run", "-G0", "-D", closed.to_str().unwrap(), "--", "true"];
        let output = gpuvine(alpha, &run, b"").await;
        std::fs::remove_dir(closed).unwrap();
        assert_eq!(code(&output), 1);
        assert!(text(&output.stderr).contains("or tasks cannot access it"), "{output:?}");
        other.kill().await.unwrap();
    })
    .await;
}

/// Before the fix, on a node that does not run as root, a task could start in the folder of all
/// tasks, which the supervisor's own directory leads to.
#[deadline::test]
#[ignore = "slow"]
async fn no_directory_leads_to_the_tasks_of_others() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let secret = alpha.dir.join("tasks/secret");
        std::fs::write(&secret, "").unwrap();
        let linked = mesh.root().join("linked");
        std::fs::create_dir(&linked).unwrap();
        std::fs::set_permissions(&linked, Permissions::from_mode(0o777)).unwrap();
        let inner = linked.join("inner");
        std::fs::create_dir(&inner).unwrap();
        let script = "rmdir $0 && ln -s /proc/self/cwd/.. $0; echo; exec sleep 1000";
        let inner = inner.to_str().unwrap();
        let run = ["run", "-q", "-G0", "--name", "one", "-D", inner, "--", "sh", "-c", script];
        let mut run = alpha.gpuvine(&[&run[..], &[inner]].concat());
        let mut run = run.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        BufReader::new(run.stdout.take().unwrap()).lines().next_line().await.unwrap();
        let exec = ["exec", "one", "--", "ls"];
        let mut tries = vec![exec.map(str::to_owned).to_vec()];
        let of_process = ["self", "thread-self", "1"].map(|it| format!("/proc/{it}/cwd/.."));
        let descriptors = (3..20).map(|number| format!("/proc/self/fd/{number}"));
        for directory in of_process.into_iter().chain(descriptors) {
            tries
                .push(["run", "-q", "-G0", "-D", &directory, "--", "ls"].map(str::to_owned).into());
        }
        for arguments in tries {
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            let output = gpuvine(alpha, &arguments, b"").await;
            assert!(!text(&output.stdout).contains("secret"), "{arguments:?}: {output:?}");
        }
        run.kill().await.unwrap();
    })
    .await;
}

/// Whoever may enter a job gets what the job has, and no more.
#[deadline::test]
#[ignore = "slow"]
async fn a_command_that_joins_a_job_is_isolated_as_the_job_is() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let look = "id; pwd; readlink /proc/self/ns/pid /proc/self/ns/mnt /proc/self/ns/user; \
                    grep -E 'CapEff|NoNewPrivs' /proc/self/status";
        let script = format!("{look}; exec sleep 1000");
        let mut run =
            alpha.gpuvine(&["run", "-q", "-G0", "--name", "one", "--", "sh", "-c", &script]);
        let mut run = run.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
        let first = said.next_line().await.unwrap();
        let output = gpuvine(alpha, &["exec", "one", "--", "sh", "-c", look], b"").await;
        assert_eq!(code(&output), 0, "{output:?}");
        let output = text(&output.stdout);
        assert_eq!(output.lines().next(), first.as_deref());
        for line in output.lines().skip(1) {
            assert_eq!(said.next_line().await.unwrap().as_deref(), Some(line));
        }
        run.kill().await.unwrap();
    })
    .await;
}

/// Before the fix, a node could not start tasks after its user had logged out, and after the next
/// login tasks could reach the user's service manager.
#[deadline::test]
#[ignore = "slow"]
async fn sessions_of_the_user_come_and_go_and_tasks_neither_need_nor_see_them() {
    each_kind(async |mesh| {
        let (alpha, runtime) = (&mesh.nodes[0], mesh.root().join("runtime"));
        if !runtime.exists() {
            // On a node that runs as root, tasks run as other users.
            return;
        }
        std::fs::remove_dir(&runtime).unwrap();
        // The first task uses the spare supervisor; the next one needs a new one.
        let mut first = alpha.gpuvine(&["run", "-q", "-G0", "--", "sh", "-c", "echo; cat"]);
        let mut first = first.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(first.stdout.take().unwrap()).lines();
        said.next_line().await.unwrap();
        let output = gpuvine(alpha, &["run", "-q", "-G0", "--", "true"], b"").await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        std::fs::create_dir(&runtime).unwrap();
        std::fs::write(runtime.join("bus"), "").unwrap();
        let look = ["run", "-q", "-G0", "--", "ls", runtime.to_str().unwrap()];
        let output = gpuvine(alpha, &look, b"").await;
        assert_eq!((code(&output), text(&output.stdout)), (0, String::new()), "{output:?}");
        first.kill().await.unwrap();
    })
    .await;
}

/// A task with a child process that is hard to find: it has no environment variables and its own
/// session.
struct Hidden {
    run: Child,
    supervisor: Pid,
    child: u32,
}

impl Hidden {
    async fn start(alpha: &Node) -> Self {
        let script = "n=$(readlink /proc/self/ns/pid); echo $n $$; \
            env -i setsid sh -c \"echo $n \\$\\$; exec sleep 7772\" & wait";
        let mut run = alpha.gpuvine(&["run", "-q", "--", "sh", "-c", script]);
        let mut run = run.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
        let mut next =
            async || process(&said.next_line().await.unwrap().unwrap()).expect("it lives");
        let (shell, child) = (next().await, next().await);
        let (supervisor, _) = parent(shell).unwrap();
        Self { run, supervisor: Pid::from_raw(supervisor.try_into().unwrap()).unwrap(), child }
    }

    /// Waits until the GPU is free. The child must have ended by then.
    async fn end(mut self, alpha: &Node) {
        let free = |view: &View| (view.gpus[0].state == GpuStatus::Free).then_some(());
        alpha.until("the GPU is free", free).await.unwrap();
        let left = std::fs::read_to_string(format!("/proc/{}/cmdline", self.child));
        assert!(!left.unwrap_or_default().contains("7772"), "a process of the task is still there");
        self.run.wait().await.unwrap();
    }
}

/// Before the fix, a GPU was shown as free while a process of its task was still using it.
#[deadline::test]
async fn no_process_outlives_the_lease_of_a_task_whose_supervisor_was_killed() {
    each_kind(async |mesh| {
        let hidden = Hidden::start(&mesh.nodes[0]).await;
        kill_process(hidden.supervisor, Signal::KILL).unwrap();
        hidden.end(&mesh.nodes[0]).await;
    })
    .await;
}

/// A node that cannot create namespaces.
pub(crate) async fn without_namespaces() -> Option<Mesh> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }
    let mut mesh = Mesh::empty().unwrap();
    let prefix = vec!["--bounding-set=-sys_admin".into(), program().path.into()];
    let program = Program { path: "setpriv".into(), prefix };
    mesh.add(&program, "alpha", &["--gpus", "sim:1xA100-80G"]).await.unwrap();
    Some(mesh)
}

/// The same without namespaces, which root cannot create in most containers. Also covers a
/// supervisor that is killed while there is no daemon.
#[deadline::test]
#[ignore = "slow"]
async fn without_namespaces_a_task_is_ended_whole_and_status_says_what_is_missing() {
    let Some(mut mesh) = without_namespaces().await else {
        skipped("a test without namespaces: only root can give up its rights");
        return;
    };
    let alpha = &mut mesh.nodes[0];
    let client = alpha.client();
    let (status, nodes) = (client.status().await.unwrap(), client.nodes().await.unwrap());
    let note = status.notes.iter().find(|note| note.starts_with("not isolated")).unwrap();
    assert_eq!(nodes[0].gpus_note.as_ref(), Some(note));
    let hidden = Hidden::start(alpha).await;
    kill_process(hidden.supervisor, Signal::KILL).unwrap();
    hidden.end(alpha).await;
    let hidden = Hidden::start(alpha).await;
    alpha.kill().await.unwrap();
    kill_process(hidden.supervisor, Signal::KILL).unwrap();
    alpha.start(None).await.unwrap();
    hidden.end(alpha).await;
    mesh.stop().await.unwrap();
}

/// Before the fix, an account with the name of the job's owner could read and cancel a job that its
/// machine had taken over.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_of_another_machine_does_not_belong_to_an_account_with_the_name_of_its_owner() {
    if !rustix::process::geteuid().is_root() {
        skipped("a test with another account: only root can use one");
        return;
    }
    // An account without a name is called by its id.
    let name = SOMEBODY.to_string();
    let mut mesh = mesh_of_users(&[("laptop", &name, "none")]).await;
    for (name, gpus) in [("alpha", "none"), ("beta", "sim:1xA100-80G")] {
        mesh.add(&program(), name, &["--gpus", gpus]).await.unwrap();
    }
    mesh.settle().await.unwrap();
    let submit = ["submit", "--", "sh", "-c", "echo secret; sleep 600"];
    let job = mesh.nodes[0].output(&submit).await.unwrap();
    let job = job.trim();
    mesh.nodes[0].kill().await.unwrap();
    let home = next_home(&mesh, &["laptop".to_owned()]).await;

    let (folder, open) = (mesh.root().join(&home), Permissions::from_mode(0o777));
    let socket = folder.join("gpuvine.sock");
    for path in [mesh.root(), &folder, &socket] {
        std::fs::set_permissions(path, open.clone()).unwrap();
    }
    for request in ["logs", "why", "attach", "hold", "release", "cancel", "shell"] {
        let mut command = as_somebody(&mesh).command();
        let output = call(command.arg("--socket").arg(&socket).args([request, job]), b"").await;
        let output = output.unwrap();
        let told = text(&output.stderr);
        assert!(told.contains("belongs to 54321 on another machine"), "{request}: {told}");
        assert!(code(&output) != 0 && output.stdout.is_empty(), "{request}");
    }
    let home = mesh.node(&home).unwrap();
    assert_eq!(text(&gpuvine(home, &["logs", job], b"").await.stdout), "secret\n");
    mesh.stop().await.unwrap();
}

/// Programs name files after their process id, and the tasks of a user share a home.
#[deadline::test]
#[ignore = "slow"]
async fn tasks_that_run_at_the_same_time_have_different_process_ids() {
    if !Path::new("/proc/sys/kernel/ns_last_pid").exists() {
        return skipped("a test of process ids: this kernel cannot choose them");
    }
    each_kind(async |mesh| {
        let mut running = std::collections::BTreeMap::new();
        for _ in 0..4 {
            let line = ["run", "-q", "-G", "0", "--", "sh", "-c", "echo $$; cat"];
            let mut run = mesh.nodes[0].gpuvine(&line);
            let mut run = run.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
            let id = said.next_line().await.unwrap().unwrap();
            assert!(running.insert(id.clone(), (run, said)).is_none(), "two tasks have {id}");
        }
    })
    .await;
}
