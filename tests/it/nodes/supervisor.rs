//! Supervisors that are killed or reused, and what they must not leave behind.

use crate::live::mesh::Node;
use crate::live::task::{Counter, process};
use gpuvine::api::{GpuStatus, JobStatus};
use test_support::leftovers::{belonging, parent, pids};

use crate::support::{all_free, code, gpuvine, mesh, open_files, root_or_skip, text};

/// Prints the supervisor of a task, for [`process`].
const SUPERVISOR: &str = "echo $(readlink /proc/self/ns/pid) $PPID";

/// If a supervisor is killed, the daemon ends the rest of its task, the job is lost and its GPU
/// becomes free.
#[deadline::test]
async fn a_killed_supervisor_costs_its_task_and_nothing_else() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let counter = Counter::start(alpha, None).await.unwrap();
    let supervisor = supervisor_of(alpha);
    rustix::process::kill_process(supervisor, rustix::process::Signal::KILL).unwrap();
    alpha
        .until("the job is lost and its GPU free", |view| {
            let lost = view.jobs.iter().any(|job| job.state == JobStatus::Lost);
            (lost && view.gpus[0].state == GpuStatus::Free).then_some(())
        })
        .await
        .unwrap();
    assert!(!counter.runs_on());
    mesh.stop().await.unwrap();
}

/// The server that forks supervisors may be killed: running tasks continue, and the next task
/// starts a new server.
#[deadline::test]
async fn a_killed_fork_server_costs_nothing() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let counter = Counter::start(alpha, None).await.unwrap();
    let tasks = alpha.dir.join("tasks");
    let idle: Vec<u32> = belonging(&tasks)
        .into_iter()
        .filter(|pid| is_supervisor(*pid) && !has_task(*pid))
        .collect();
    assert!(!idle.is_empty(), "there is a server");
    for pid in idle {
        let pid = rustix::process::Pid::from_raw(pid.try_into().unwrap()).unwrap();
        // The spare supervisor may already have ended together with the server.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
    for _ in 0..3 {
        let output = gpuvine(alpha, &["run", "-q", "--", "true"], b"").await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    }
    assert!(counter.runs_on());
    mesh.stop().await.unwrap();
}

/// A hundred short tasks leave no process and no open file behind.
#[deadline::test]
#[ignore = "slow"]
async fn a_hundred_tasks_leave_nothing_open() {
    let mesh = mesh(&[("alpha", "sim:4xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let files = || open_files(alpha);
    let run = async || {
        let output = gpuvine(alpha, &["run", "-q", "--", "true"], b"").await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    };
    for _ in 0..10 {
        run().await;
    }
    let before = files();
    for _ in 0..100 {
        run().await;
    }
    assert!(files() <= before + 10, "{before} files before, {} after", files());
    alpha.until("all GPUs are free", all_free).await.unwrap();
    // A supervisor leaves its task's folder before it reports the end of the task. Some are kept
    // for the next tasks.
    let tasks = alpha.dir.join("tasks");
    let left = belonging(&tasks);
    if root_or_skip("the working directories of supervisors") {
        for place in left.iter().flat_map(|pid| std::fs::read_link(format!("/proc/{pid}/cwd"))) {
            assert!(place == tasks || !place.starts_with(&tasks), "{place:?}");
        }
    }
    assert!(left.len() <= 1 + 1 + 8, "the daemon, a server, and what it keeps waiting: {left:?}");
    mesh.stop().await.unwrap();
}

/// A supervisor is reused for later tasks. Nothing of the earlier task may remain: no input, no
/// late request, no working directory.
#[deadline::test]
#[ignore = "slow"]
async fn one_supervisor_sees_many_tasks_out_and_tells_none_of_another() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let mut supervisors = std::collections::BTreeSet::new();
    for round in 0..20 {
        let secret = format!("SECRET={round}");
        // The task does not read its input.
        let script = format!("{SUPERVISOR}; echo mine > file");
        let ask = ["run", "-q", "-e", &secret, "--", "sh", "-c", &script];
        let input = vec![b'x'; 1 << 18];
        let output = gpuvine(alpha, &ask, &input).await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        supervisors.insert(text(&output.stdout).trim().to_owned());
        let script = format!("{SUPERVISOR}; ls; echo ${{SECRET-none}}; cat");
        let ask = ["run", "-q", "--", "sh", "-c", &script];
        let output = gpuvine(alpha, &ask, b"end").await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        let said = text(&output.stdout);
        let (supervisor, rest) = said.split_once('\n').unwrap();
        assert_eq!(rest, "none\nend");
        supervisors.insert(supervisor.to_owned());
    }
    assert!(supervisors.len() < 10, "{supervisors:?}");
    // Killing a waiting supervisor has no effect on later tasks.
    for supervisor in supervisors.iter().filter_map(|supervisor| process(supervisor)) {
        let supervisor = rustix::process::Pid::from_raw(supervisor.try_into().unwrap()).unwrap();
        rustix::process::kill_process(supervisor, rustix::process::Signal::KILL).unwrap();
    }
    assert_eq!(code(&gpuvine(alpha, &["run", "-q", "--", "true"], b"").await), 0);
    mesh.stop().await.unwrap();
}

/// The supervisor of the only task on a node.
pub(crate) fn supervisor_of(node: &Node) -> rustix::process::Pid {
    let tasks = node.dir.join("tasks");
    let is_it = |pid: &u32| is_supervisor(*pid) && has_task(*pid);
    let supervisor = belonging(&tasks).into_iter().find(is_it);
    let supervisor = supervisor.expect("there is a supervisor");
    rustix::process::Pid::from_raw(supervisor.try_into().unwrap()).unwrap()
}

/// Whether a supervisor has started a command.
fn has_task(supervisor: u32) -> bool {
    pids().any(|pid| parent(pid) == Some((supervisor, false)) && !is_supervisor(pid))
}

/// Whether a process is a supervisor or the server that forks them.
fn is_supervisor(pid: u32) -> bool {
    let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    command.windows(12).any(|part| part == b"__supervisor")
}
