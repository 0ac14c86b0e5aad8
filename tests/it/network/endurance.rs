//! What a mesh must bear for months: jobs that never stop arriving, and daemons that are restarted
//! again and again.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::live::mesh::{Mesh, Node, View};
use futures::future::join_all;
use gpuvine::clock;
use test_support::leftovers::belonging;

use crate::support::{all_free, code, gpuvine, mesh, open_files, rounds, text};

/// The first node frees one GPU after the other for it, because the time limits end soon. Prints
/// how long that took, and how many small jobs ran meanwhile.
#[deadline::test]
#[ignore = "slow"]
async fn a_large_job_starts_although_small_ones_never_stop_arriving() {
    let mesh = mesh(&[("alpha", "sim:8xA100-80G")]).await;
    let (alpha, ended) = (&mesh.nodes[0], AtomicUsize::new(0));
    let (is_over, done) = (AtomicBool::new(false), || ended.load(Ordering::Relaxed));
    let stream = join_all((0..12).map(|_| async {
        while !is_over.load(Ordering::Relaxed) {
            let small = gpuvine(alpha, &["run", "--time", "30m", "--", "sleep", "0.1"], b"").await;
            assert_eq!(code(&small), 0, "{}", text(&small.stderr));
            ended.fetch_add(1, Ordering::Relaxed);
        }
    }));
    let large = async {
        let busy = |view: &View| (view.status.queue > 0).then_some(());
        alpha.until("small jobs wait", busy).await.unwrap();
        let (before, started) = (done(), clock::now());
        let large = gpuvine(alpha, &["run", "--gpus", "8", "--", "true"], b"").await;
        assert_eq!(code(&large), 0, "{}", text(&large.stderr));
        let (waited, meanwhile) = (clock::now().since(started).as_secs_f64(), done() - before);
        println!("8 GPUs after {waited:.1} s; {meanwhile} jobs with one GPU ended meanwhile");
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(stream, large);
    mesh.stop().await.unwrap();
}

/// What a daemon and its node use.
#[derive(Debug)]
struct Used {
    descriptors: usize,
    processes: usize,
    files: usize,
    /// Folders of tasks that are not in the archive yet.
    folders: usize,
    mib: f64,
}

impl Used {
    fn by(mesh: &Mesh) -> Self {
        let node = &mesh.nodes[0];
        let entries = |path: &Path| std::fs::read_dir(path).unwrap().count();
        Self {
            descriptors: open_files(node),
            processes: belonging(mesh.root()).len(),
            files: files(node),
            folders: entries(&node.dir.join("tasks")),
            mib: mesh.resident_mib().unwrap()[0],
        }
    }
}

/// The number of files and folders in a node's state folder. The results of tasks are one of them.
fn files(node: &Node) -> usize {
    std::fs::read_dir(&node.dir).unwrap().count()
}

/// 1,000 rounds run 10,000 tasks. Prints what the node uses at the beginning and in the end.
#[deadline::test]
#[ignore = "slow"]
async fn nothing_accumulates_over_restarts_and_tasks() {
    let mut mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    // The history is in memory. This one is full after 120 rounds.
    std::fs::write(mesh.nodes[0].dir.join("config.toml"), "keep_jobs = 100").unwrap();
    let (rounds, mut before) = (rounds(8), None);
    for round in 0..rounds {
        let alpha = mesh.node("alpha").unwrap();
        alpha.kill().await.unwrap();
        alpha.start(None).await.unwrap();
        let array = ["submit", "--array", "1-9", "--name", &format!("r{round}"), "--", "true"];
        let submitted = gpuvine(alpha, &array, b"").await;
        assert_eq!(code(&submitted), 0, "{}", text(&submitted.stderr));
        let single = gpuvine(alpha, &["run", "--gpus", "1", "--", "echo", "x"], b"").await;
        assert_eq!(text(&single.stdout), "x\n", "{}", text(&single.stderr));
        let waited = gpuvine(alpha, &["wait", &format!("r{round}")], b"").await;
        assert_eq!(code(&waited), 0, "{}", text(&waited.stderr));
        alpha.until("all GPUs are free", all_free).await.unwrap();
        if round == rounds / 4 {
            before = Some(Used::by(&mesh));
        }
    }
    let (before, after) = (before.unwrap(), Used::by(&mesh));
    println!("after {} restarts: {before:?}; after {rounds}: {after:?}", rounds / 4 + 1);
    // A daemon opens and closes connections at any time, and keeps a few supervisors ready.
    assert!(after.descriptors <= before.descriptors + 10, "{before:?}, {after:?}");
    assert!(after.processes <= before.processes + 3, "{before:?}, {after:?}");
    assert!(after.files <= before.files + 1, "{before:?}, {after:?}");
    assert!(after.folders <= before.folders + 200, "{before:?}, {after:?}");
    // The archive of ended tasks has a cache of 4 MiB, and 100 bytes for each task.
    assert!(after.mib <= before.mib + 8.0, "{before:?}, {after:?}");
    mesh.stop().await.unwrap();
}
