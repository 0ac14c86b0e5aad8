//! Files that a job is writing while its results are fetched.

use std::fs::{self, File};
use std::io::read_to_string;

use super::{IGNORED, OUT, names, succeeds, two_machines};
use crate::results::{arrived, gpuvine, project, read, run};
use crate::support::{Fifo, code, mesh, text};

#[deadline::test]
#[ignore = "slow"]
async fn a_reader_of_a_growing_file_gets_the_rest_and_half_a_checkpoint_stays_away() {
    let mesh = two_machines().await;
    let root = project(&mesh, &[IGNORED, ("runs/model", "old"), ("runs/table.csv", "a,b\n")]);
    let runs = root.join("runs");
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = format!(
        "cd runs; mkdir step-5; exec 3>> points 4> events.out.tfevents.1 5> model 6> step-5/optimizer
        exec 7> table.csv; echo weights > step-5/weights; echo c,d,e >&7; printf n >&5; printf n >&6
        echo 1 >&4; echo 1 >&3; read go < {0}; echo 2 >&4; echo 2 >&3; echo 2 > z; read go < {0}
        printf ew >&5; echo 3 >&4; echo 3 >&3",
        go_on.path.display()
    );
    let follow = async {
        let growing = ["points", "events.out.tfevents.1"];
        for name in growing {
            arrived(runs.join(name), "1\n").await;
        }
        let readers = growing.map(|name| File::open(runs.join(name)).unwrap());
        fs::write(&go_on.path, "go\n").unwrap();
        arrived(runs.join("z"), "2\n").await;
        assert_eq!(["model", "table.csv"].map(|it| read(runs.join(it))), ["old", "a,b\n"]);
        assert!(!runs.join("step-5").exists());
        fs::write(&go_on.path, "go\n").unwrap();
        readers
    };
    let (_, readers) = tokio::join!(succeeds(&mesh.nodes[1], &root, &OUT, &script), follow);
    assert_eq!(readers.map(|it| read_to_string(it).unwrap()), ["1\n2\n3\n"; 2]);
    assert_eq!(["model", "table.csv"].map(|it| read(runs.join(it))), ["new", "c,d,e\n"]);
    assert_eq!(names(runs.join("step-5")), ["optimizer", "weights"]);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_next_attempt_gets_the_last_whole_checkpoint() {
    let gpu = "sim:1xA100-80G";
    let mut mesh = mesh(&[("laptop", "cpu"), ("a", gpu), ("b", gpu)]).await;
    let root = project(&mesh, &[IGNORED]);
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = "[ $GPUVINE_ATTEMPT = 2 ] && exec cat runs/model runs/marker
        mkdir runs; echo whole > runs/model; read go < $0
        exec 3> runs/model; printf half >&3; echo marker > runs/marker; exec sleep 1000";
    let line =
        ["run", "-dJlong", "--restart-on", "node-loss:10s", "--out", "runs", "--", "sh", "-c"];
    let line = [&line[..], &[script, go_on.path.to_str().unwrap()]].concat();
    let laptop = mesh.node("laptop").unwrap();
    assert_eq!(code(&gpuvine(laptop, &root, &line).await), 0);
    // The files of the job, and then each version of its results.
    for content in ["whole\n", "marker\n"] {
        let has = |path: &std::path::PathBuf| read(path) == content;
        while !crate::files::files_in(&laptop.dir.join("files/contents")).iter().any(has) {
            gpuvine(laptop, &root, &["status"]).await;
        }
        fs::write(&go_on.path, "go\n").unwrap();
    }
    let place = laptop.client().job("long").await.unwrap().node_name.unwrap();
    mesh.node(&place).unwrap().kill().await.unwrap();
    let laptop = mesh.node("laptop").unwrap();
    gpuvine(laptop, &root, &["wait", "long"]).await;
    let logs = text(&gpuvine(laptop, &root, &["logs", "long"]).await.stdout);
    assert!(logs.starts_with("whole\n"), "{logs}");
    assert_eq!(read(root.join("runs/model")), "whole\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_that_dies_while_it_saves_leaves_the_good_file() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[IGNORED, ("runs/model", &"x".repeat(9_000)), ("runs/step", "99")]);
    let script = "echo > runs/step; exec 3> runs/model; head -c 4000 /dev/zero >&3; kill -9 $$";
    let output = run(&mesh.nodes[0], &root, &OUT, script).await;
    let told = text(&output.stderr);
    assert!(told.contains("kept your runs/model, because the job seems to have ended"), "{told}");
    assert_eq!(["model", "step"].map(|it| read(root.join("runs").join(it)).len()), [9_000, 2]);
    let output = run(&mesh.nodes[0], &root, &OUT, "rm runs/*; echo 1 > runs/a.log; false").await;
    assert_eq!((code(&output), names(root.join("runs")).len()), (1, 5));
    // One process dies while it saves, and the others go on for a while.
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script =
        format!(": > runs/model; echo 1 > runs/z; read go < {}; false", go_on.path.display());
    let watch = async {
        arrived(root.join("runs/z"), "1\n").await;
        fs::write(&go_on.path, "go\n").unwrap();
    };
    tokio::join!(run(&mesh.nodes[0], &root, &OUT, &script), watch);
    assert_eq!(read(root.join("runs/model")).len(), 9_000);
    mesh.stop().await.unwrap();
}
