//! How long a node keeps the files of ended tasks, and what it does when its disk is full.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::live::mesh::{Mesh, Node, View};
use crate::support::small_disk::SmallDisk;
use futures::StreamExt as _;
use gpuvine::api::{GpuStatus, NodeStatus};

use crate::files::{project, run};
use crate::support::{Fifo, code, gpuvine, mesh, noise, program, skipped, text};

/// Starts alpha without GPUs, and beta with its state folder on a small disk. `None` if this
/// machine cannot mount one.
async fn with_small_disk(mebibytes: u32) -> Option<(Mesh, SmallDisk)> {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let disk = match SmallDisk::mount(&mesh.root().join("beta"), mebibytes) {
        Ok(disk) => disk,
        Err(error) => {
            skipped(&format!("tests of full disks: {error}"));
            return None;
        }
    };
    let gpus = ["--gpus", "sim:1xA100-80G"];
    mesh.join(Node::new(&program(), mesh.root(), "beta", &gpus)).await.unwrap();
    mesh.settle().await.unwrap();
    Some((mesh, disk))
}

/// Before the fix, none of 14.9 MB of output arrived.
#[deadline::test]
#[ignore = "slow"]
async fn a_user_gets_the_output_that_a_full_disk_does_not_take() {
    let Some((mesh, disk)) = with_small_disk(16).await else { return };
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let bytes = noise(15_000_000);
    std::fs::write(mesh.root().join("noise"), &bytes).unwrap();
    let (started, go) = (Fifo::new(mesh.root().join("started")), mesh.root().join("go"));
    let _go = Fifo::new(go.clone());
    let script = format!(
        "echo > {}; head -n1 {} >&2; cat {}; echo end >&2",
        started.path.display(),
        go.display(),
        mesh.root().join("noise").display()
    );
    let run = ["run", "-q", "--node", "beta", "--", "sh", "-c", &script];
    let (output, ()) = tokio::join!(gpuvine(alpha, &run, b""), async {
        started.written().await;
        disk.fill().unwrap();
        std::fs::write(&go, "go\n").unwrap();
    });
    assert_eq!((code(&output), text(&output.stderr)), (0, "go\nend\n".into()));
    assert!(output.stdout == bytes, "{} of {} bytes", output.stdout.len(), bytes.len());
    // The node accepts tasks again when its disk has space.
    disk.free().unwrap();
    let room = |view: &View| (view.status.state == NodeStatus::Serving).then_some(());
    beta.until("its disk has space again", room).await.unwrap();
    let output = gpuvine(alpha, &["run", "-q", "--", "echo", "hi"], b"").await;
    assert_eq!((code(&output), text(&output.stdout)), (0, "hi\n".into()));
    mesh.stop().await.unwrap();
}

/// Before the fix, the supervisor could not record how the task had ended, and its job was `lost`.
#[deadline::test]
#[ignore = "slow"]
async fn the_outcome_of_a_task_is_recorded_on_a_full_disk() {
    let Some((mut mesh, disk)) = with_small_disk(16).await else { return };
    let (started, go) = (Fifo::new(mesh.root().join("started")), mesh.root().join("go"));
    let _go = Fifo::new(go.clone());
    let script = format!("echo > {}; read line < {}; exit 7", started.path.display(), go.display());
    let (alpha, beta) = mesh.nodes.split_at_mut(1);
    let run = ["run", "-q", "--node", "beta", "--", "sh", "-c", &script];
    let (output, ()) = tokio::join!(gpuvine(&alpha[0], &run, b""), async {
        started.written().await;
        disk.fill().unwrap();
        beta[0].kill().await.unwrap();
        let mut tasks = std::fs::read_dir(beta[0].dir.join("tasks")).unwrap().flatten();
        let locked = tasks.find_map(|it| std::fs::File::open(it.path().join("begun")).ok());
        let locked = locked.unwrap();
        std::fs::write(&go, "go\n").unwrap();
        // Unlocked when the supervisor has recorded the outcome.
        tokio::task::spawn_blocking(move || locked.lock_shared()).await.unwrap().unwrap();
        beta[0].start(None).await.unwrap();
    });
    assert_eq!((code(&output), output.stdout.len()), (7, 0), "{output:?}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_with_a_shared_path_waits_for_the_full_disk_of_the_only_server() {
    let Some((mesh, disk)) = with_small_disk(16).await else { return };
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, "project", &[("job.sh", "echo 1 > runs/a"), ("runs/a", "")]);
    disk.fill().unwrap();
    let is_full = |view: &View| view.nodes.iter().any(|node| node.state == NodeStatus::DiskFull);
    alpha.until("the disk is full", |view| is_full(view).then_some(())).await.unwrap();

    let job = async {
        let output = run(alpha, &root, &["--out-shared=runs", "sh", "job.sh"]).await;
        assert_eq!(code(&output), 0, "{output:?}");
    };
    let make_room = async {
        let mut seen = 0;
        while alpha.client().jobs(false).await.unwrap().is_empty() {
            seen = alpha.client().changes(seen).await.unwrap();
        }
        disk.free().unwrap();
    };
    tokio::join!(job, make_room);
    assert_eq!(std::fs::read_to_string(root.join("runs/a")).unwrap(), "1\n");
    mesh.stop().await.unwrap();
}

/// A node with a full disk reports that, gets no new jobs, and recovers by itself.
#[deadline::test]
async fn a_node_with_a_full_disk_is_closed_until_there_is_room() {
    let Some((mut mesh, disk)) = with_small_disk(16).await else { return };
    disk.fill().unwrap();
    // Before the fix, a daemon could not start while its disk was full.
    mesh.nodes[1].kill().await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let full = |view: &View| {
        let node = view.nodes.iter().find(|node| node.name == "beta")?;
        let [gpu] = &view.gpus[..] else { return None };
        let told = |text: &Option<String>| text.as_ref().is_some_and(|t| t.contains("disk full: "));
        (node.state == NodeStatus::DiskFull
            && told(&node.gpus_note)
            && (node.gpus_free, gpu.state) == (0, GpuStatus::Closed)
            && told(&gpu.why))
        .then_some(())
    };
    alpha.until("beta's disk is full", full).await.unwrap();
    let status = beta.output(&["status"]).await.unwrap();
    assert!(status.contains("disk full, up"), "{status}");
    let run = ["run", "-q", "-G1", "--node", "beta", "--", "echo", "hi"];
    let (output, ()) = tokio::join!(gpuvine(alpha, &run, b""), async {
        let waits = |view: &View| {
            let reason = view.jobs.first()?.reason.as_ref()?;
            reason.starts_with("beta accepts no new jobs: disk full: ").then_some(())
        };
        alpha.until("its job waits for room", waits).await.unwrap();
        disk.free().unwrap();
    });
    assert_eq!((code(&output), text(&output.stdout)), (0, "hi\n".into()), "{output:?}");
    mesh.stop().await.unwrap();
}

/// Keeps programs from writing to a folder, until it is dropped.
pub(crate) struct ReadOnly(PathBuf);

impl ReadOnly {
    pub(crate) fn new(folder: PathBuf) -> Option<Self> {
        // Root ignores permissions.
        let is_done = if rustix::process::geteuid().is_root() {
            Command::new("mount").args(["--bind", "-o", "ro"]).args([&folder, &folder]).status()
        } else {
            Command::new("chmod").args(["-R", "u-w"]).arg(&folder).status()
        };
        is_done.unwrap().success().then(|| Self(folder))
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        let is_root = rustix::process::geteuid().is_root();
        let line: &[&str] = if is_root { &["umount", "--lazy"] } else { &["chmod", "-R", "u+w"] };
        let _ = Command::new(line[0]).args(&line[1..]).arg(&self.0).status();
    }
}

/// Before the fix, no view and no log showed why jobs avoided the node.
#[deadline::test]
async fn a_node_that_cannot_write_its_tasks_says_so_until_it_is_repaired() {
    const FAULT: &str = "cannot write to tasks/ in its state directory: ";
    let mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let Some(read_only) = ReadOnly::new(beta.dir.join("tasks")) else {
        skipped("a test of a read-only folder: it cannot mount");
        return;
    };

    let is_closed = |view: &View| (view.gpus.first()?.state == GpuStatus::Closed).then_some(());
    alpha.until("beta takes no jobs", is_closed).await.unwrap();
    for (node, command) in [(alpha, "nodes"), (alpha, "gpus"), (beta, "status")] {
        let printed = node.output(&[command]).await.unwrap();
        assert!(printed.contains(FAULT), "{command}: {printed}");
    }
    assert!(beta.log_tail().contains(FAULT), "{}", beta.log_tail());
    let doctor = text(&gpuvine(beta, &["doctor"], b"").await.stdout);
    assert!(doctor.contains("cannot write to ") && doctor.contains("findmnt"), "{doctor}");

    let run = ["run", "-q", "--name=hi", "--node=beta", "--", "echo", "hi"];
    let (output, ()) = tokio::join!(gpuvine(alpha, &run, b""), async {
        let waits = |view: &View| view.jobs.first()?.reason.as_ref()?.contains(FAULT).then_some(());
        alpha.until("the job waits for the repair", waits).await.unwrap();
        let why = alpha.output(&["why", "hi"]).await.unwrap();
        assert!(why.contains(FAULT), "{why}");
        drop(read_only);
    });
    assert_eq!((code(&output), text(&output.stdout)), (0, "hi\n".into()), "{output:?}");
    assert!(!alpha.output(&["nodes"]).await.unwrap().contains(FAULT));
    mesh.stop().await.unwrap();
}

/// Runs a job that leaves a file in its private folder. Returns the job's id and the path of the
/// file.
async fn leave_a_file(home: &Node, node: &Path) -> (String, PathBuf) {
    let script = "echo result > model.pt; echo $GPUVINE_JOB_ID";
    let output = gpuvine(home, &["run", "-q", "--", "sh", "-c", script], b"").await;
    assert_eq!(code(&output), 0, "{output:?}");
    let job = text(&output.stdout).trim().to_owned();
    let file = node.join("tasks").join(format!("{job}.1")).join("work/model.pt");
    (job, file)
}

/// Before the fix, both were removed after 258 short tasks.
#[deadline::test]
#[ignore = "slow"]
async fn a_result_and_a_log_outlive_hundreds_of_short_tasks_and_a_restart() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = mesh.node("alpha").unwrap();
    let (job, file) = leave_a_file(alpha, &alpha.dir.clone()).await;
    let last = gpuvine(alpha, &["run", "-q", "--", "sh", "-c", "echo $GPUVINE_JOB_ID"], b"").await;
    let home: &Node = alpha;
    let runs = (0..300).map(move |_| gpuvine(home, &["run", "-q", "-G0", "--", "true"], b""));
    let codes: Vec<i32> =
        futures::stream::iter(runs).buffer_unordered(8).map(|output| code(&output)).collect().await;
    assert_eq!(codes, [0; 300]);
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    assert_eq!(std::fs::read(&file).unwrap(), b"result\n");
    for job in [job, text(&last.stdout).trim().to_owned()] {
        let output = gpuvine(alpha, &["logs", &job], b"").await;
        assert_eq!((code(&output), text(&output.stdout)), (0, format!("{job}\n")), "{output:?}");
    }
    mesh.stop().await.unwrap();
}

/// The reason must be shown, not just "unknown".
#[deadline::test]
#[ignore = "slow"]
async fn jobs_and_logs_say_when_files_were_removed_and_why() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let beta = Node::new(&program(), mesh.root(), "beta", &["--gpus", "sim:1xA100-80G"]);
    std::fs::create_dir_all(&beta.dir).unwrap();
    std::fs::write(beta.dir.join("config.toml"), "keep_for = '1ms'").unwrap();
    mesh.join(beta).await.unwrap();
    mesh.settle().await.unwrap();
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let (job, file) = leave_a_file(alpha, &beta.dir).await;
    let removed = async {
        loop {
            // Files that are too old are removed whenever a task ends.
            gpuvine(alpha, &["run", "-q", "--", "true"], b"").await;
            let jobs = alpha.client().jobs(false).await.unwrap();
            let found = jobs.into_iter().find(|found| found.id == job).unwrap();
            if let Some(why) = found.files_removed {
                return why;
            }
        }
    };
    let why = tokio::time::timeout(std::time::Duration::from_secs(60), removed).await.unwrap();
    assert!(why.starts_with("files removed 20") && why.ends_with("Z: files are kept for 1ms"));
    assert!(!file.exists());
    let jobs = alpha.output(&["jobs"]).await.unwrap();
    // People get the time in their own zone.
    let in_table = jobs.contains("; files removed 20") && jobs.contains(": files are kept for 1ms");
    assert!(jobs.contains("exit code 0; ran ") && in_table, "{jobs}");
    let output = gpuvine(alpha, &["logs", &job], b"").await;
    assert_eq!(code(&output), 1);
    assert!(text(&output.stderr).contains(": files are kept for 1ms"), "{output:?}");
    mesh.stop().await.unwrap();
}

/// The disk is far from full, so the earlier data would otherwise stay for `keep_for`.
#[deadline::test]
#[ignore = "slow"]
async fn unused_data_gives_way_to_a_job_that_needs_its_room() {
    let Some((mesh, _disk)) = with_small_disk(64).await else { return };
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let root = project(&mesh, "project", &[("main.py", "")]);
    for (name, mebibytes, unused_for) in [("old", 24, 30), ("newer", 8, 20), ("large", 40, 0)] {
        let folder = mesh.root().join(name);
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("x"), vec![mebibytes as u8; mebibytes << 20]).unwrap();
        let count = format!("wc -c < {name}/x");
        let line = ["--node", "beta", "--data", folder.to_str().unwrap(), "--", "sh", "-c", &count];
        let ran = run(alpha, &root, &line).await;
        assert_eq!(text(&ran.stdout), format!("{}\n", mebibytes << 20), "{}", text(&ran.stderr));
        // Not before the task has let go of it: the daemon renews the time of what is in use.
        for data in data_of(beta) {
            std::fs::File::open(data).unwrap().lock().unwrap();
        }
        let mut age = Command::new("find");
        age.args([beta.dir.join("files"), beta.dir.join("tasks/caches")]).args(["-mmin", "-5"]);
        let time = format!("{unused_for} minutes ago");
        assert!(age.args(["-exec", "touch", "-chd", &time, "{}", "+"]).status().unwrap().success());
    }
    let size = |data: PathBuf| data.join("x").metadata().unwrap().len() >> 20;
    let mut kept: Vec<u64> = data_of(beta).map(size).collect();
    kept.sort_unstable();
    assert_eq!(kept, [8, 40]);
    mesh.stop().await.unwrap();
}

fn data_of(node: &Node) -> impl Iterator<Item = PathBuf> {
    let caches = std::fs::read_dir(node.dir.join("tasks/caches")).unwrap().flatten();
    caches.filter(|it| it.file_name().to_string_lossy().starts_with("data-")).map(|it| it.path())
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_does_not_start_again_without_a_checkpoint_that_its_home_cannot_store() {
    let Some((mesh, _disk)) = with_small_disk(32).await else { return };
    let root = project(&mesh, "project", &[("code", "")]);
    let script = "mkdir -p runs; head -c 20000000 /dev/urandom >runs/last.pt; false";
    let beta = &mesh.nodes[1];
    run(beta, &root, &["-dJa", "--retries", "1", "--out", "runs", "--", "sh", "-c", script]).await;

    let waited = gpuvine(beta, &["wait", "a"], b"").await;
    let why = "exit code 1; it was not started again, because its home cannot store its results";
    assert!(text(&waited.stdout).contains(why), "{waited:?}");
    assert_eq!(root.join("runs/last.pt").metadata().unwrap().len(), 20_000_000);
    mesh.stop().await.unwrap();
}
