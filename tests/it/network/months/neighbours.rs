//! One user's job does not harm another's.

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::{JobStatus, JobView};

use super::{GPU, Gate, project, reaches, submit};
use crate::support::small_disk::SmallDisk;
use crate::support::{mesh_of_users, on_all_nodes, program, root_or_skip, skipped};

/// The laptops of Ada and Bob, and the server alpha with a disk of 128 MiB.
async fn with_small_server(gpus: &str) -> (Mesh, SmallDisk) {
    let mut mesh = mesh_of_users(&[("one", "ada", "none"), ("two", "bob", "none")]).await;
    let disk = SmallDisk::mount(&mesh.root().join("alpha"), 128).unwrap();
    let options = ["--gpus", gpus, "--always-on", "true"];
    mesh.join(Node::new(&program(), mesh.root(), "alpha", &options)).await.unwrap();
    mesh.settle().await.unwrap();
    (mesh, disk)
}

/// Bob's job runs on alpha until its reason has these words.
async fn misbehave(mesh: &Mesh, options: &str, script: &str, words: &str) -> String {
    let (bob, options) = (&mesh.nodes[1], format!("-G0 --node alpha {options}"));
    let job = submit(bob, &project(mesh, "greedy"), &options, script).await;
    let is_told = |job: &&JobView| job.reason.iter().any(|it| it.contains(words));
    bob.until(words, |view: &View| view.jobs.iter().find(is_told).map(drop)).await.unwrap();
    job
}

/// Leaves less than the margin of alpha's disk free, but enough to start a job.
fn nearly_fill_disk(mesh: &Mesh) {
    let file = std::fs::File::create(mesh.root().join("alpha/ballast")).unwrap();
    // The daemon may be writing, too, so the free space is measured before each step.
    loop {
        let disk = rustix::fs::fstatvfs(&file).unwrap();
        let step = (disk.f_bavail * disk.f_frsize).saturating_sub(9 << 20).min(1 << 20);
        if step == 0 {
            return;
        }
        let end = file.metadata().unwrap().len();
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), end, step).unwrap();
    }
}

/// After each failure of a job, alpha looks at its disk.
async fn let_node_look(mesh: &Mesh) {
    let_fail(mesh, &held_failure(mesh).await).await;
}

async fn held_failure(mesh: &Mesh) -> String {
    submit(&mesh.nodes[0], &project(mesh, "project"), "--hold -G0 --node alpha", "false").await
}

async fn let_fail(mesh: &Mesh, job: &str) {
    mesh.nodes[0].output(&["release", job]).await.unwrap();
    reaches(&mesh.nodes[0], job, JobStatus::Failed).await;
}

fn filling(place: &str) -> String {
    format!("while :; do head -c 1000000 /dev/zero {place}; sleep 0.05; done")
}

#[deadline::test]
async fn a_job_that_fills_the_disk_is_stopped_while_another_can_still_save() {
    if !root_or_skip("a job that fills a disk") {
        return;
    }
    for place in [">> dump", ">> /tmp/dump", ">> ~/dump", ""] {
        let (mesh, _disk) = with_small_server(GPU).await;
        let (ada, gate, folder) = (&mesh.nodes[0], Gate::new(&mesh), project(&mesh, "project"));
        let save = gate.then("head -c 2000000 /dev/zero > model");
        let training = submit(ada, &folder, "--out model", &save).await;
        reaches(ada, &training, JobStatus::Running).await;
        misbehave(&mesh, "", &filling(place), "it was filling the disk").await;
        gate.open();
        ada.output(&["wait", &training]).await.unwrap();
        assert_eq!(folder.join("model").metadata().unwrap().len(), 2_000_000);
        mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn many_short_jobs_that_fill_the_disk_wait_while_those_of_others_run() {
    if !root_or_skip("jobs that fill a disk") {
        return;
    }
    let (mesh, _disk) = with_small_server(GPU).await;
    let script = "head -c 3000000 /dev/zero > dump$GPUVINE_ARRAY_INDEX; sleep 0.6";
    misbehave(&mesh, "--array 1-60%1", script, "earlier jobs of this user have left").await;
    let (ada, folder) = (&mesh.nodes[0], project(&mesh, "project"));
    let training = submit(ada, &folder, "--out model", "head -c 2000000 /dev/zero > model").await;
    ada.output(&["wait", &training]).await.unwrap();
    assert_eq!(folder.join("model").metadata().unwrap().len(), 2_000_000);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn jobs_start_although_another_has_filled_the_disk_of_their_home() {
    if !root_or_skip("a job that fills a disk") {
        return;
    }
    let (mut mesh, _disk) = with_small_server("none").await;
    let job = submit(&mesh.nodes[0], &project(&mesh, "project"), "--hold -G0", "true").await;
    misbehave(&mesh, "", &filling(">> /tmp/dump"), "it was filling the disk").await;
    mesh.add(&program(), "beta", &["--gpus", GPU]).await.unwrap();
    mesh.nodes[0].output(&["release", &job]).await.unwrap();
    mesh.nodes[0].output(&["wait", &job]).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_home_that_is_in_use_loses_only_what_has_filled_the_disk() {
    if !root_or_skip("a job that fills a disk") {
        return;
    }
    let (mesh, _disk) = with_small_server(GPU).await;
    let (bob, folder) = (&mesh.nodes[1], project(&mesh, "project"));
    let script = "echo kept > ~/notes
        until [ -e ~/begun ] && [ ! -e ~/dump ]; do sleep 0.1; done; cat ~/notes";
    let training = submit(bob, &folder, "", script).await;
    reaches(bob, &training, JobStatus::Running).await;
    // One call takes all but 4 MiB, so the node cannot stop it on the way.
    let fill = "head -c 2000000 /dev/zero > ~/dump; touch ~/begun
        fallocate -l $(($(df -k --output=avail ~ | tail -1) - 2048))K ~/dump; sleep 1000";
    misbehave(&mesh, "", fill, "it was filling the disk").await;
    bob.output(&["wait", &training]).await.unwrap();
    assert_eq!(bob.output(&["logs", &training]).await.unwrap(), "kept\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_flood_in_a_shared_path_costs_no_checkpoint_of_another_job() {
    if !root_or_skip("a job that fills a disk") {
        return;
    }
    let (mesh, _disk) = with_small_server(GPU).await;
    let (bob, gate, folder) = (&mesh.nodes[1], Gate::new(&mesh), project(&mesh, "greedy"));
    // The checkpoint is newer than the start of the other job, and larger than its files.
    let save = "until [ -e runs/begun ]; do sleep 0.1; done
        head -c 3000000 /dev/zero >runs/best.ckpt; touch runs/saved";
    let script = format!("{save}; {}", gate.then("true"));
    let training = submit(bob, &folder, "--out-shared runs", &script).await;
    reaches(bob, &training, JobStatus::Running).await;
    let fill = "touch runs/begun; until [ -e runs/saved ]; do sleep 0.1; done
        while :; do i=$((i + 1)); head -c 1000000 /dev/zero >runs/dump$i; sleep 0.05; done";
    misbehave(&mesh, "--out-shared runs", fill, "its files stay in the shared runs").await;
    gate.open();
    bob.output(&["wait", &training]).await.unwrap();
    assert_eq!(folder.join("runs/best.ckpt").metadata().unwrap().len(), 3_000_000);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_earlier_flood_in_a_shared_path_is_not_blamed_on_an_idle_job() {
    if !root_or_skip("a job that fills a disk") {
        return;
    }
    let (mesh, _disk) = with_small_server(GPU).await;
    let ballast = mesh.root().join("alpha/ballast");
    std::fs::write(&ballast, vec![0; 36 << 20]).unwrap();

    let bob = &mesh.nodes[1];
    let gate = Gate::new(&mesh);
    let idle =
        submit(bob, &project(&mesh, "greedy"), "--out-shared runs", &gate.then("true")).await;
    reaches(bob, &idle, JobStatus::Running).await;
    // If the flood fills the whole disk, alpha refuses submissions until its next check.
    let failing = held_failure(&mesh).await;
    misbehave(&mesh, "--out-shared runs", &filling(">> runs/dump"), "it was filling the disk")
        .await;

    // The shortage ends, alpha sees that after a failure, and the shortage returns.
    std::fs::remove_file(ballast).unwrap();
    let_fail(&mesh, &failing).await;
    nearly_fill_disk(&mesh);
    let_node_look(&mesh).await;

    gate.open();
    bob.output(&["wait", &idle]).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_files_of_an_ended_job_are_not_blamed_on_an_idle_job() {
    if !root_or_skip("a job that fills a disk") {
        return;
    }
    // The first job fills the disk between two looks of the node. The second job leaves room.
    for script in ["exec cat /dev/zero >runs/dump", "head -c 44M /dev/zero >runs/dump"] {
        let (mesh, _disk) = with_small_server(GPU).await;
        let bob = &mesh.nodes[1];
        let gate = Gate::new(&mesh);
        let folder = project(&mesh, "greedy");
        let waits = format!("echo waiting; {}", gate.then("true"));
        let idle = submit(bob, &folder, "--out-shared runs", &waits).await;
        reaches(bob, &idle, JobStatus::Running).await;

        let script = format!("mkdir -p runs; {script}");
        let writer = submit(bob, &folder, "-G0 --node alpha --out-shared runs", &script).await;
        if bob.output(&["wait", &writer]).await.is_ok() {
            nearly_fill_disk(&mesh);
            let_node_look(&mesh).await;
        }

        gate.open();
        reaches(bob, &idle, JobStatus::Succeeded).await;
        mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn the_first_files_of_a_shared_path_are_not_blamed_on_an_idle_job() {
    if !root_or_skip("a disk that is nearly full") {
        return;
    }
    let (mesh, _disk) = with_small_server(GPU).await;
    let bob = &mesh.nodes[1];
    let gate = Gate::new(&mesh);
    let idle = submit(bob, &project(&mesh, "idle"), "", &gate.then("true")).await;
    reaches(bob, &idle, JobStatus::Running).await;

    let folder = project(&mesh, "sharing");
    std::fs::create_dir(folder.join("runs")).unwrap();
    std::fs::write(folder.join("runs/model"), vec![1; 44 << 20]).unwrap();
    let sharing =
        submit(bob, &folder, "-G0 --node alpha --out-shared runs", &gate.then("true")).await;
    reaches(bob, &sharing, JobStatus::Running).await;

    nearly_fill_disk(&mesh);
    let_node_look(&mesh).await;

    gate.open();
    bob.output(&["wait", &idle, &sharing]).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_database_with_a_log_can_leave_a_full_disk() {
    if !root_or_skip("a database on a full disk") {
        return;
    }
    if !on_all_nodes("python3") {
        return skipped("a test of a database: it needs python3 in /usr/local/bin or /usr/bin");
    }
    let (mesh, disk) = with_small_server(GPU).await;
    let (ada, folder) = (&mesh.nodes[0], project(&mesh, "project"));
    let write = "import os, sqlite3; study = sqlite3.connect('study.db')
study.executescript('pragma journal_mode = wal; create table trials(loss)'); os._exit(0)";
    let job = submit(ada, &folder, "--node alpha", &format!("python3 -c \"{write}\"")).await;
    ada.output(&["wait", &job]).await.unwrap();
    disk.fill().unwrap();
    ada.output(&["pull", &job, "--to", folder.to_str().unwrap()]).await.unwrap();
    let database = std::fs::read(folder.join("study.db")).unwrap();
    assert!(String::from_utf8_lossy(&database).contains("trials(loss)"));
    mesh.stop().await.unwrap();
}
