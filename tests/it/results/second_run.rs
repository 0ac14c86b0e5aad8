//! A job that runs again finds its results, as it does locally.

mod damage;
mod power_cuts;
mod whole;

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::live::mesh::{Mesh, Node};

use crate::results::{gpuvine, project, read, run};
use crate::support::{call, code, mesh, noise, on_all_nodes, skipped, text};

const OUT: [&str; 2] = ["--out", "runs"];
const IGNORED: (&str, &str) = (".gitignore", "runs/\n");

/// A node named `alpha`, and a laptop.
async fn two_machines() -> Mesh {
    mesh(&[("alpha", "none"), ("laptop", "none")]).await
}

/// Runs a script that succeeds, and returns its standard output and standard error.
async fn succeeds(node: &Node, root: &Path, options: &[&str], script: &str) -> (String, String) {
    let output = run(node, root, options, script).await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    (text(&output.stdout), text(&output.stderr))
}

fn names(folder: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn set_time(path: impl AsRef<Path>, secs: u64) {
    let time = SystemTime::UNIX_EPOCH + Duration::new(secs, 123_456_789);
    File::open(path).unwrap().set_modified(time).unwrap();
}

fn time(path: impl AsRef<Path>) -> Duration {
    let modified = fs::metadata(path).unwrap().modified().unwrap();
    modified.duration_since(SystemTime::UNIX_EPOCH).unwrap()
}

#[deadline::test]
#[ignore = "slow"]
async fn each_run_leaves_the_files_that_it_leaves_locally() {
    let mesh = two_machines().await;
    let files =
        [IGNORED, ("runs/last.pt", "8\n"), ("runs/checkpoint-8/model", "8"), ("runs/x", "")];
    let root = project(&mesh, &files);
    let local = mesh.root().join("local");
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&root, &local])
            .status()
            .unwrap()
            .success()
    );
    // It resumes, takes the next free version, and keeps only its last checkpoint.
    let script = "cd runs; read step < last.pt; next=$((step + 4)); echo $next > last.pt
        version=0; while [ -e version_$version ]; do version=$((version + 1)); done
        mkdir version_$version checkpoint-$next; echo $next > checkpoint-$next/model
        rm -r checkpoint-$step; echo from $step | tee -a log
        if [ -d x ]; then rm -r x; touch x; else rm x; mkdir x; touch x/y; fi";
    let list = |folder: &Path, script: &str| {
        let output =
            std::process::Command::new("sh").args(["-c", script]).current_dir(folder).output();
        text(&output.unwrap().stdout)
    };
    let all = "find runs | sort; grep -r . runs | sort";
    for _ in 0..3 {
        let (printed, told) =
            succeeds(&mesh.nodes[1], &root, &["-v", "--out", "runs"], script).await;
        assert_eq!(printed, list(&local, script), "{told}");
        assert_eq!(list(&root, all), list(&local, all), "{told}");
        assert!(told.contains("the job starts with the files in runs: "), "{told}");
    }
    assert_eq!(read(root.join("runs/last.pt")), "20\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn earlier_results_are_found_by_every_kind_of_path() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let rules =
        [(".gitignore", "runs/\n*.pt\n.env\ndata/\n"), (".gpuvineignore", "runs/a/secret\n")];
    let files =
        ["runs/a/1", "runs/a/secret", "runs/b/1", "last.pt", ".env", "data/x"].map(|it| (it, "1"));
    let root = project(&mesh, &[&rules[..], &files].concat());
    fs::create_dir(mesh.root().join("disk")).unwrap();
    fs::write(mesh.root().join("disk/1"), "1").unwrap();
    symlink(mesh.root().join("disk"), root.join("linked")).unwrap();
    symlink("runs/b", root.join("inner")).unwrap();
    let list = "find . -name .git -prune -o -type f ! -name '*ignore' -print | sort | xargs";
    for (out, expected) in [
        ("runs/a", "./runs/a/1"),
        ("runs/*/1", "./runs/a/1 ./runs/b/1"),
        ("*.pt", "./last.pt"),
        ("linked", "./linked/1"),
        ("inner", "./inner/1"),
        (".", "./data/x ./last.pt ./runs/a/1 ./runs/b/1"),
    ] {
        let (printed, told) = succeeds(&mesh.nodes[0], &root, &["--out", out], list).await;
        assert_eq!(printed.trim(), expected, "{out}: {told}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_file_that_the_job_could_not_see_is_never_replaced() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[IGNORED, ("runs/model", &"good".repeat(500))]);
    let script = "mkdir -p runs; ls runs; echo new > runs/model";
    for (number, (options, why)) in (2..).zip([
        (&["--fresh"][..], "the job starts without the files in runs"),
        (&["--no-upload"], "the job starts without runs"),
        (&["--fresh", "-d", "-Jlater"], "the job starts without the files in runs"),
    ]) {
        let (printed, mut told) = succeeds(alpha, &root, &[&OUT, options].concat(), script).await;
        assert!(told.contains(why) && !printed.contains("model"), "{told}");
        if options.contains(&"-d") {
            told = text(&gpuvine(alpha, &root, &["wait", "later"]).await.stdout);
        }
        assert!(told.contains("kept your runs/model, which was not sent to the job"), "{told}");
        assert_eq!(read(root.join("runs/model")).len(), 2_000);
        assert_eq!(names(root.join("runs")).len(), number);
    }
    mesh.stop().await.unwrap();
}

/// They would be more than the limit of the project.
#[deadline::test]
async fn results_that_git_does_not_ignore_do_not_keep_the_next_job_from_starting() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[("runs/model", &"x".repeat(2_000))]);
    let options = ["--out", "runs", "--upload-max", "1kB"];
    let (printed, told) = succeeds(&mesh.nodes[0], &root, &options, "ls runs").await;
    assert!(printed == "model\n", "{told}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn modification_times_travel_in_both_directions() {
    let mesh = two_machines().await;
    let steps = ["step-800", "step-900", "step-1000"].map(|step| format!("runs/{step}/model"));
    let files: Vec<_> = steps.iter().map(|path| (path.as_str(), "")).collect();
    let root = project(&mesh, &[&files[..], &[IGNORED, ("set/a", "1"), ("set/b", "1")]].concat());
    for (secs, path) in (1_000..).zip(&steps) {
        set_time(root.join(path), secs);
        set_time(root.join(path).parent().unwrap(), secs);
    }
    set_time(root.join(".gitignore"), 7);
    set_time(root.join("set/a"), 8);
    set_time(root.join("set/b"), 9);
    let script = "ls -t runs | xargs; stat -c %.9Y runs/step-900/model .gitignore set/a set/b
        mkdir runs/new; touch -d @5.25 runs/new/model runs/step-800/model; touch -d @6 runs/new";
    let options = ["--out", "runs", "--data", "set"];
    let (printed, _) = succeeds(&mesh.nodes[1], &root, &options, script).await;
    let times = ["1001", "7", "8", "9"].map(|secs| format!("{secs}.123456789\n")).concat();
    assert_eq!(printed, format!("step-1000 step-900 step-800\n{times}"));
    let times = ["new/model", "step-800/model", "new"].map(|it| time(root.join("runs").join(it)));
    assert_eq!(times, [5_250, 5_250, 6_000].map(Duration::from_millis));
    mesh.stop().await.unwrap();
}

/// An offline run of wandb links to a log in the user's cache.
#[deadline::test]
async fn a_link_out_of_the_results_is_named_and_no_failure() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[]);
    let links = "mkdir runs; for n in $(seq 12); do ln -s /var/log/core.log runs/$n.log; done";
    let (_, told) = succeeds(&mesh.nodes[0], &root, &OUT, links).await;
    assert!(told.contains(".log (a link that leads out of the directory)"), "{told}");
    fs::remove_dir(root.join("runs")).unwrap();
    for (out, script) in
        [("runs", format!("{links}; mkfifo runs/z")), ("m", "ln -s /etc/hosts m".into())]
    {
        let output = run(&mesh.nodes[0], &root, &["--out", out], &script).await;
        assert_eq!(code(&output), 1, "{}", text(&output.stderr));
    }
    mesh.stop().await.unwrap();
}

/// The laptop's daemon loses its copy, so the job can only have got it from its node.
#[deadline::test]
#[ignore = "slow"]
async fn results_are_not_sent_to_the_node_from_which_they_came() {
    let mut mesh = two_machines().await;
    let root = project(&mesh, &[IGNORED]);
    let script = "mkdir runs; head -c 300000 /dev/urandom > runs/model";
    succeeds(&mesh.nodes[1], &root, &OUT, script).await;
    mesh.nodes[0].kill().await.unwrap();
    mesh.nodes[0].start(None).await.unwrap();
    mesh.settle().await.unwrap();
    let laptop = &mesh.nodes[1];
    let options = ["-v", "--out", "runs", "-d", "--hold", "-Jsecond"];
    let (_, told) = succeeds(laptop, &root, &options, "cat runs/model").await;
    assert!(told.contains("nothing to send"), "{told}");
    let model = fs::read(root.join("runs/model")).unwrap();
    fs::remove_file(damage::stored(&laptop.dir.join("files/contents"), &model)).unwrap();
    laptop.output(&["release", "second"]).await.unwrap();
    laptop.output(&["wait", "second"]).await.unwrap();
    assert!(gpuvine(laptop, &root, &["logs", "second"]).await.stdout == model);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_retry_continues_where_the_attempt_before_has_stopped() {
    let mesh = two_machines().await;
    let laptop = &mesh.nodes[1];
    let root = project(&mesh, &[IGNORED, ("runs/step-0", "")]);
    let script = "mkdir -p runs; cd runs; echo $(ls -t); rm -f step-$((GPUVINE_ATTEMPT - 2))
        touch -d @$((2000000000 - GPUVINE_ATTEMPT)) step-$GPUVINE_ATTEMPT; [ $GPUVINE_ATTEMPT = 3 ]";
    let bare = mesh.root().join("bare");
    fs::create_dir(&bare).unwrap();
    for (folder, name, upload) in [(&root, "sent", "-q"), (&bare, "bare", "--no-upload")] {
        let options = ["--out", "runs", "-d", "--retries", "2", "-J", name, upload];
        succeeds(laptop, folder, &options, script).await;
        laptop.output(&["wait", name]).await.unwrap();
        assert_eq!(laptop.output(&["logs", name]).await.unwrap().trim(), "step-1 step-2");
        assert_eq!(names(folder.join("runs")), ["step-2", "step-3"]);
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_without_downloads_says_what_it_has_written_and_how_to_get_it() {
    let mesh = two_machines().await;
    let laptop = &mesh.nodes[1];
    let root = project(&mesh, &[("src/train.txt", "")]);
    let start = root.join("src");
    let (_, told) = succeeds(laptop, &start, &[], "mkdir empty; cat train.txt").await;
    assert!(!told.contains("written"), "{told}");
    let script = "mkdir -p runs/1 ../logs; echo 1 | tee runs/1/model ../logs/a 'a b'";
    succeeds(laptop, &start, &["--no-auto", "-dJllama"], script).await;
    let waited = text(&gpuvine(laptop, &start, &["wait", "llama"]).await.stderr);
    let (_, told) = succeeds(laptop, &start, &["--no-auto"], script).await;
    for told in [&waited, &told] {
        assert!(told.contains("the job has written ../logs/, a b, runs/ on its node"), "{told}");
    }
    let job = told.split_once("gpuvine pull ").unwrap().1.split_once(" (").unwrap().0;
    assert_eq!(code(&gpuvine(laptop, &start, &["pull", job]).await), 0);
    assert_eq!(["runs/1/model", "a b", "../logs/a"].map(|it| read(start.join(it))), ["1\n"; 3]);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_list_of_the_nodes_is_no_file_that_the_job_has_written() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let line = ["run", "--no-upload", "-G0", "-N2", "--", "touch", "model"];
    let told = text(&gpuvine(&mesh.nodes[0], mesh.root(), &line).await.stderr);
    assert!(told.contains("the job has written model on its node"), "{told}");
    mesh.stop().await.unwrap();
}

/// A new database with the log of the old one is corrupt.
#[deadline::test]
async fn a_database_travels_with_its_side_files() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root =
        project(&mesh, &[(".gitignore", "study*"), ("study.db", "1"), ("study.db-wal", "2")]);
    let out = ["--out", "study.db"];
    run(&mesh.nodes[0], &root, &out, "cat study.db-wal >> study.db; rm study.db-wal; false").await;
    assert!(read(root.join("study.db")) == "12" && !root.join("study.db-wal").exists());
    succeeds(&mesh.nodes[0], &root, &out, "printf 3 > study.db-wal").await;
    assert_eq!(read(root.join("study.db-wal")), "3");
    mesh.stop().await.unwrap();
}

/// The node prepares an environment for it, and holds the input back until then.
#[deadline::test]
async fn a_python_program_without_a_time_limit_gets_its_input() {
    if !on_all_nodes("python3") {
        return skipped("the input of a Python program: it needs python3");
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[("echo.py", "print(input())")]);
    let mut command = mesh.nodes[0].gpuvine(&["run", "-G0", "echo.py"]);
    let output = call(command.current_dir(root), b"typed\n").await.unwrap();
    assert_eq!(text(&output.stdout), "typed\n", "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// With another name, Lightning numbers its runs by `SLURM_JOB_ID`.
#[deadline::test]
async fn a_plain_job_does_not_look_like_a_batch_job() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[("train.sh", "#!/bin/sh\necho $SLURM_JOB_NAME $GPUVINE_JOB_NAME")]);
    for (option, names) in [("-q", "interactive train.sh\n"), ("-Jllama", "llama llama\n")] {
        let output = gpuvine(&mesh.nodes[0], &root, &["run", "-G0", option, "train.sh"]).await;
        assert_eq!(text(&output.stdout), names, "{}", text(&output.stderr));
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn data_may_consist_of_links_as_in_the_cache_of_hugging_face() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[("a", "")]);
    let cache = mesh.root().join("cache");
    for folder in ["blobs", "snapshots/main/pooling", "images", ".ssh"] {
        fs::create_dir_all(cache.join(folder)).unwrap();
    }
    for (file, content) in [("blobs/1", noise(10)), ("images/cat", noise(3)), (".ssh/id", noise(1))]
    {
        fs::write(cache.join(file), content).unwrap();
    }
    for (link, to) in [
        ("snapshots/main/weights", "../../blobs/1"),
        ("snapshots/main/pooling/config", "../../../blobs/1"),
        ("snapshots/main/images", "../../images"),
        ("images/again", "../blobs/1"),
        ("snapshots/main/key", "../../.ssh/id"),
        ("snapshots/main/up", ".."),
    ] {
        symlink(to, cache.join(link)).unwrap();
    }
    let snapshot = cache.join("snapshots/main");
    let script = "cd main; for file in $(find -L . -type f | sort); do wc -c $file; done | xargs";
    let options = ["--data", snapshot.to_str().unwrap()];
    let (printed, told) = succeeds(&mesh.nodes[0], &root, &options, script).await;
    let expected = "10 ./images/again 3 ./images/cat 10 ./pooling/config 10 ./weights";
    assert_eq!(printed.trim(), expected, "{told}");
    assert!(told.contains("key (link to ../../.ssh/id)"), "{told}");
    mesh.stop().await.unwrap();
}
