//! File systems that never answer, such as NFS without its server. They must only affect the tasks
//! that use them.

use std::path::Path;

use crate::live::mesh::{Mesh, Node, View};
use crate::support::dead_disk::DeadDisk;
use gpuvine::api::GpuStatus;

use crate::support::{all_free, code, gpuvine, mesh, program, skipped, text};

/// Mounts a file system that never answers; `None` if that is not possible here.
fn dead_disk(path: &Path) -> Option<DeadDisk> {
    let mounted = DeadDisk::mount(path);
    mounted.inspect_err(|why| skipped(&format!("tests of dead file systems: {why:#}"))).ok()
}

async fn runs(node: &Node) {
    let output = gpuvine(node, &["run", "-q", "--", "echo", "fine"], b"").await;
    assert_eq!((code(&output), text(&output.stdout).as_str()), (0, "fine\n"), "{output:?}");
}

/// Before the fix, a GPU stayed `starting` forever, and after 17 such jobs other jobs hung too.
#[deadline::test]
#[ignore = "slow"]
async fn a_directory_that_never_answers_costs_nobody_else() {
    let mut mesh = Mesh::empty().unwrap();
    // Mounted before the daemon starts, because not every system shows later mounts to tasks in
    // namespaces.
    let directory = mesh.root().join("dead");
    let Some(disk) = dead_disk(&directory) else { return };
    mesh.add(&program(), "alpha", &["--gpus", "sim:2xA100-80G"]).await.unwrap();
    mesh.settle().await.unwrap();
    let alpha = &mesh.nodes[0];
    let directory = directory.to_str().unwrap();
    let mut hung = Vec::new();
    for gpus in std::iter::once("1").chain(std::iter::repeat_n("0", 20)) {
        let mut run = alpha.gpuvine(&["run", "-q", "-G", gpus, "-D", directory, "--", "true"]);
        run.stdin(std::process::Stdio::null()).kill_on_drop(true);
        hung.push(run.spawn().unwrap());
    }
    let submitted = |view: &View| (view.jobs.len() >= hung.len()).then_some(());
    alpha.until("all are submitted", submitted).await.unwrap();
    runs(alpha).await;
    // Each of the two steps has a long timeout.
    let given_up = |view: &View| view.jobs.iter().any(|job| job.state.is_ended()).then_some(());
    alpha.until("a start is given up", given_up).await.unwrap();
    // A process that waits for the disk cannot be killed. Its GPU stays in use, and the reason is
    // shown.
    let stuck =
        |view: &View| view.gpus.iter().any(|gpu| gpu.state == GpuStatus::Quarantined).then_some(());
    alpha.until("its GPU is not given to others", stuck).await.unwrap();
    runs(alpha).await;
    drop(hung);
    drop(disk);
    alpha.until("its GPU is free again", all_free).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Before the fix, one slow `mkdir` blocked the whole node.
#[deadline::test]
#[ignore = "slow"]
async fn a_state_folder_that_never_answers_does_not_stop_the_node() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    runs(alpha).await;
    let Some(disk) = dead_disk(&alpha.dir.join("tasks")) else { return };
    let start = |gpus| {
        let mut run = alpha.gpuvine(&["run", "-q", "-G", gpus, "--", "true"]);
        run.stdin(std::process::Stdio::null()).kill_on_drop(true).spawn().unwrap()
    };
    // More than there are threads for this disk.
    let mut waiting: Vec<_> = std::iter::repeat_n("0", 20).chain(["1"]).map(start).collect();
    // The node still works, and frees the GPU although the disk has not answered.
    let refused = |view: &View| view.jobs.iter().filter(|job| job.attempt > 1).count();
    let all = waiting.len();
    let given_up = |view: &View| (refused(view) == all).then_some(());
    alpha.until("all first attempts are given up", given_up).await.unwrap();
    // Before the fix, it waited for ever for one of the threads, and its home for an answer.
    waiting.push(start("0"));
    let given_up = |view: &View| (refused(view) > all).then_some(());
    alpha.until("a later one is given up, too", given_up).await.unwrap();
    drop(waiting);
    drop(disk);
    alpha.until("its GPU is free", all_free).await.unwrap();
    runs(alpha).await;
    mesh.stop().await.unwrap();
}
