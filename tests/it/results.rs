//! The files that a job creates come back to its user.

mod account;
mod next_job;
mod pipelines;
mod rule;
mod second_run;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::live::mesh::{Mesh, Node};

use crate::support::{Fifo, call, code, mesh, mesh_of_users, text};

/// Creates a project with these files. A `.git` folder makes it one.
pub(crate) fn project(mesh: &Mesh, files: &[(&str, &str)]) -> PathBuf {
    let root = mesh.root().join("project");
    for (path, text) in [&[(".git/HEAD", "")], files].concat() {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

pub(crate) async fn gpuvine(node: &Node, folder: &Path, line: &[&str]) -> Output {
    call(node.gpuvine(line).current_dir(folder), b"").await.unwrap()
}

/// Runs a script on the node `alpha`.
pub(crate) async fn run(node: &Node, folder: &Path, options: &[&str], script: &str) -> Output {
    let line = [&["run", "-G0", "--node", "alpha"], options, &["--", "sh", "-c", script]].concat();
    gpuvine(node, folder, &line).await
}

pub(crate) fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    fs::read_to_string(path).unwrap_or_else(|error| format!("{}: {error}", path.display()))
}

#[deadline::test]
async fn results_come_back_to_where_the_user_is() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let beta = &mesh.nodes[1];
    let files =
        [("src/train.txt", "code"), ("src/state", "1"), ("runs/old", "old"), ("lib", "lib")];
    let root = project(&mesh, &files);
    let script = "mkdir -p runs/1 ../logs; echo model > runs/1/model.pt; ln -s 1 runs/last
        ln -s $PWD/runs/1/ runs/absolute; ln -s ../../lib runs/lib
        echo 2 > state; echo log > ../logs/a.log; echo log > ../logs/a.txt; echo x > rest
        chmod +x runs/1/model.pt; exit 3";
    let out = ["--out", "runs", "--out", "state", "--out", "../logs/*.log"];
    let output = run(beta, &root.join("src"), &out, script).await;
    let told = text(&output.stderr);
    assert_eq!(code(&output), 3, "{told}");
    assert!(told.contains("received 6 files, 15 B: runs, state, ../logs/*.log"), "{told}");
    assert_eq!(read(root.join("src/runs/last/model.pt")), "model\n");
    assert_eq!(
        (read(root.join("src/state")), read(root.join("logs/a.log"))),
        ("2\n".into(), "log\n".into())
    );
    // Links among the results stay links. Another one is a copy, so that nobody writes through it.
    assert_eq!(fs::read_link(root.join("src/runs/absolute")).unwrap(), Path::new("1"));
    let lib = root.join("src/runs/lib");
    assert!(read(&lib) == "lib" && !lib.is_symlink());
    for absent in ["logs/a.txt", "src/rest"] {
        assert!(!root.join(absent).exists(), "{absent}");
    }

    let hostile = "mkdir -p runs/.git; echo x > runs/.git/config; ln -s /etc/passwd runs/link
        mkfifo runs/fifo; truncate -s 10T runs/hole";
    let output = run(beta, &root, &["--out", "runs/[!h]*"], hostile).await;
    let told = text(&output.stderr);
    for path in [".git (git", "link (a link that leads out", "fifo (not a file)"] {
        assert!(told.contains(&format!("not copied: runs/{path}")), "{told}");
    }
    let output = run(beta, &root, &["--out", "runs"], hostile).await;
    let told = text(&output.stderr);
    assert!(
        told.contains("but the disk for them has only") && told.contains("hint: to get"),
        "{told}"
    );
    assert_eq!((code(&output), fs::read_dir(root.join("runs")).unwrap().count()), (1, 1));

    let output = run(beta, &root, &["--out", "runs"], "cat runs/old").await;
    let told = text(&output.stderr);
    assert!(told.contains("no results: the job has not changed anything in runs"), "{told}");
    assert_eq!(code(&output), 0, "{told}");
    mesh.stop().await.unwrap();
}

/// Nothing is lost when a user goes on working.
#[deadline::test]
async fn files_that_were_changed_here_stay() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[("notes", "before"), ("log", "before")]);
    let (started, go_on) =
        (Fifo::new(mesh.root().join("started")), Fifo::new(mesh.root().join("go-on")));
    let script = "echo job > early; echo > $0; read go < $1; echo job > notes; echo job > log";
    let paths = [&started, &go_on].map(|fifo| fifo.path.to_str().unwrap().to_owned());
    let line = ["run", "-G0", "--out", "*", "--", "sh", "-c", script];
    let line = [&line[..], &[&paths[0], &paths[1]]].concat();
    let change = async {
        started.written().await;
        fs::write(root.join("notes"), "mine").unwrap();
        // Results also come while the job runs.
        while !root.join("early").exists() {
            gpuvine(alpha, &root, &["status"]).await;
        }
        fs::write(&go_on.path, "go\n").unwrap();
    };
    let (output, ()) = tokio::join!(gpuvine(alpha, &root, &line), change);
    let told = text(&output.stderr);
    let number = alpha.client().jobs(false).await.unwrap()[0].number;
    let beside = format!("notes.job-{number}");
    let expected =
        format!("kept your notes, which has changed meanwhile; the job's version is {beside}");
    assert!(told.contains(&expected), "{told}");
    let found = ["notes", "log", &beside].map(|name| read(root.join(name)));
    assert_eq!(found, ["mine", "job\n", "job\n"]);
    mesh.stop().await.unwrap();
}

/// Its user closes the laptop. The results are there when it is on again.
#[deadline::test]
#[ignore = "slow"]
async fn the_results_of_a_detached_job_arrive_by_themselves() {
    let nodes = [("laptop", "ada", "none"), ("alpha", "ada", "none"), ("beta", "ada", "none")];
    let mut mesh = mesh_of_users(&nodes).await;
    let root = project(&mesh, &[("a.txt", "")]);
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let path = go_on.path.to_str().unwrap().to_owned();
    let script = "read go < $0; mkdir runs; echo model > runs/model.pt";
    let line = ["run", "-d", "-G0", "--node", "alpha", "--name", "llama", "--out", "runs"];
    let line = [&line[..], &["--", "sh", "-c", script, &path]].concat();
    let laptop = mesh.node("laptop").unwrap();
    let output = gpuvine(laptop, &root, &line).await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    laptop.kill().await.unwrap();
    fs::write(&go_on.path, "go\n").unwrap();
    let beta = mesh.node("beta").unwrap();
    let waited = gpuvine(beta, &root, &["wait", "llama"]).await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stderr));
    assert!(!root.join("runs").exists());
    let laptop = mesh.node("laptop").unwrap();
    laptop.start(None).await.unwrap();
    // `wait` fetches nothing itself.
    let told = text(&gpuvine(laptop, &root, &["wait", "llama"]).await.stdout);
    assert!(told.contains("received 1 file, 6 B: runs in "), "{told}");
    assert_eq!(read(root.join("runs/model.pt")), "model\n");
    mesh.stop().await.unwrap();
}

/// As without `-d`, missing results must not look like success.
#[deadline::test]
async fn a_detached_job_without_all_of_its_results_has_not_succeeded() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[]);
    let script = "mkdir runs; echo x > runs/a; mkfifo runs/fifo";
    let line = ["run", "-d", "-G0", "--name", "llama", "--out", "runs", "--", "sh", "-c", script];
    assert_eq!(code(&gpuvine(alpha, &root, &line).await), 0);
    let waited = gpuvine(alpha, &root, &["wait", "llama"]).await;
    let told = text(&waited.stdout);
    assert_eq!(code(&waited), 1, "{told}");
    assert!(told.contains("not copied: runs/fifo (not a file)"), "{told}");
    assert_eq!(read(root.join("runs/a")), "x\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn files_are_copied_between_a_job_and_any_machine_of_its_user() {
    let nodes = [("alpha", "ada", "none"), ("beta", "ada", "none"), ("gamma", "bob", "none")];
    let mesh = mesh_of_users(&nodes).await;
    let (alpha, beta, gamma) = (&mesh.nodes[0], &mesh.nodes[1], &mesh.nodes[2]);
    let root = project(&mesh, &[("src/in.txt", "given"), ("lib.txt", "lib")]);
    let (started, go_on) =
        (Fifo::new(mesh.root().join("started")), Fifo::new(mesh.root().join("go-on")));
    let script = "mkdir -p runs/1 runs/empty; echo one > runs/1/a.pt; echo two > runs/b.pt
        echo > $0; read go < $1; cat config.yaml typed; ls given";
    let paths = [&started, &go_on].map(|fifo| fifo.path.to_str().unwrap().to_owned());
    let line = ["run", "-d", "-G0", "--node", "gamma", "--name", "llama", "--", "sh", "-c", script];
    let line = [&line[..], &[&paths[0], &paths[1]]].concat();
    assert_eq!(code(&gpuvine(alpha, &root.join("src"), &line).await), 0);
    started.written().await;

    let here = mesh.root().join("here");
    fs::create_dir(&here).unwrap();
    fs::write(here.join("config.yaml"), "lr: 3\n").unwrap();
    let call = async |node, line: &[&str]| {
        let output = gpuvine(node, &here, line).await;
        (code(&output), text(&output.stdout), text(&output.stderr))
    };
    let (_, listed, told) = call(beta, &["ls", "llama", "runs"]).await;
    let names: Vec<_> = listed.lines().filter_map(|line| line.split_whitespace().last()).collect();
    assert_eq!(names, ["NAME", "1/", "b.pt", "empty/"], "{told}");
    for (from, to, file, expected) in [
        ("llama:runs", ".", "runs/1/a.pt", "one\n"),
        ("llama:runs/b.pt", "best.pt", "best.pt", "two\n"),
        ("llama:runs/*.pt", ".", "b.pt", "two\n"),
        ("llama:../lib.txt", ".", "lib.txt", "lib"),
        ("llama:runs/.", "all", "all/1/a.pt", "one\n"),
    ] {
        let (code, _, told) = call(beta, &["cp", from, to]).await;
        assert_eq!((code, read(here.join(file)).as_str()), (0, expected), "{from}: {told}");
    }
    assert!(here.join("runs/empty").is_dir());
    // Only regular files are replaced.
    fs::write(here.join("real.pt"), "longer than before").unwrap();
    symlink("real.pt", here.join("link.pt")).unwrap();
    let (code, _, told) = call(beta, &["cp", "llama:runs/b.pt", "link.pt"]).await;
    assert_eq!((code, read(here.join("real.pt"))), (0, "two\n".into()), "{told}");
    assert!(here.join("link.pt").is_symlink());
    symlink("real.pt", here.join("a.pt")).unwrap();
    let (code, _, told) = call(beta, &["cp", "llama:runs/1/a.pt", "."]).await;
    assert_eq!((code, read(here.join("real.pt"))), (0, "one\n".into()), "{told}");
    assert!(here.join("a.pt").is_symlink());
    let (code, printed, told) = call(beta, &["cp", "llama:runs/b.pt", "-"]).await;
    assert_eq!((code, printed), (0, "two\n".into()), "{told}");
    fs::create_dir_all(here.join("given/empty")).unwrap();
    let (code, _, told) = call(beta, &["cp", "config.yaml", "given", "llama:"]).await;
    assert_eq!(code, 0, "{told}");
    let mut typed = beta.gpuvine(&["cp", "-", "llama:typed"]);
    let output = crate::support::call(&mut typed, b"by hand\n").await.unwrap();
    assert!(output.status.success(), "{output:?}");
    for (line, expected) in [
        (["cp", "-", "llama:"], "standard input has no name"),
        (["cp", "llama:../../x", "."], "is not in the directory of the job"),
        (["cp", "llama:nothing", "."], "has no file nothing"),
        (["cp", "llama:runs", "missing/x"], "cannot write missing/x"),
        (["cp", "llama:runs/*.pt", "missing"], "missing: there is no such directory"),
        (["cp", "llama:runs/*.pt", "best.pt"], "best.pt: it is not a directory"),
        (["cp", "config.yaml", "llama:no/where"], "no/where"),
        (["cp", "config.yaml", "."], "write JOB:PATH"),
    ] {
        let (code, _, told) = call(beta, &line).await;
        assert!(code != 0 && told.contains(expected), "{line:?}: {told}");
    }
    let (code, _, told) = call(gamma, &["cp", "llama:runs", "."]).await;
    assert!(code != 0, "another user: {told}");

    fs::write(&go_on.path, "go\n").unwrap();
    assert_eq!(call(beta, &["wait", "llama"]).await.0, 0);
    assert_eq!(call(beta, &["logs", "llama"]).await.1, "lr: 3\nby hand\nempty\n");
    fs::remove_dir_all(here.join("runs")).unwrap();
    let (code, _, told) = call(beta, &["cp", "llama:runs", "."]).await;
    assert_eq!((code, read(here.join("runs/1/a.pt"))), (0, "one\n".into()), "{told}");
    let (code, _, told) = call(beta, &["cp", "config.yaml", "llama:"]).await;
    assert!(code != 0 && told.contains("the job has ended"), "{told}");
    mesh.stop().await.unwrap();
}

/// Each has a folder of its own, on whichever node.
#[deadline::test]
#[ignore = "slow"]
async fn the_files_of_each_element_of_an_array_can_be_copied() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let alpha = &mesh.nodes[0];
    let folder = mesh.root().to_owned();
    let script = "echo $SLURM_ARRAY_TASK_ID > out";
    let line = ["run", "-G0", "--no-upload", "--name", "sweep", "--array", "3-6"];
    let line = [&line[..], &["--", "sh", "-c", script]].concat();
    assert_eq!(code(&gpuvine(alpha, &folder, &line).await), 0);
    assert_eq!(code(&gpuvine(alpha, &folder, &["wait", "sweep"]).await), 0);
    for element in ["3", "4", "5", "6"] {
        let from = format!("sweep.{element}:out");
        let output = gpuvine(alpha, &folder, &["cp", &from, element]).await;
        let told = text(&output.stderr);
        assert_eq!(read(folder.join(element)), format!("{element}\n"), "{told}");
    }
    let refused = gpuvine(alpha, &folder, &["ls", "sweep"]).await;
    assert!(text(&refused.stderr).contains("hint: for example: "), "{refused:?}");
    // Before the fix, files went to a folder in which the job has not started.
    let line = ["run", "-G0", "-D", "/", "--name", "elsewhere", "--", "true"];
    assert_eq!(code(&gpuvine(alpha, &folder, &line).await), 0);
    for line in [["ls", "elsewhere", "."], ["cp", "elsewhere:etc/hostname", "."]] {
        let refused = gpuvine(alpha, &folder, &line).await;
        assert!(text(&refused.stderr).contains("it uses / on its node"), "{refused:?}");
    }
    mesh.stop().await.unwrap();
}

/// A training run continues on another node from its last checkpoint.
#[deadline::test]
#[ignore = "slow"]
async fn checkpoints_follow_a_job_whose_node_is_lost() {
    let nodes = [("alpha", "cpu"), ("beta", "sim:1xA100-80G"), ("gamma", "sim:1xA100-80G")];
    let mut mesh = mesh(&nodes).await;
    let root = project(&mesh, &[("runs/step", "0"), ("steps/a", "")]);
    // In one step, because the results may be fetched at any time.
    let script = "read step < runs/step; [ -e runs/new ] && read step < runs/new/step
        echo step $step; [ $step = 7 ] && exit
        mkdir next; echo 7 > next/step; echo x > next/a; mv next runs/new; exec sleep 1000";
    let line = ["run", "-d", "--restart-on", "node-loss:10s", "--name", "long", "--out", "runs"];
    let line = [&line[..], &["--", "sh", "-c", script]].concat();
    let alpha = mesh.node("alpha").unwrap();
    assert_eq!(code(&gpuvine(alpha, &root, &line).await), 0);
    // The home stores the files of the job first, and then its results.
    let manifests = alpha.dir.join("files/manifests");
    while fs::read_dir(&manifests).unwrap().count() < 2 {
        gpuvine(alpha, &root, &["status"]).await;
    }
    let place = alpha.client().job("long").await.unwrap().node_name.unwrap();
    mesh.node(&place).unwrap().kill().await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    let waited = gpuvine(alpha, &root, &["wait", "long"]).await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stderr));
    let logs = gpuvine(alpha, &root, &["logs", "long"]).await;
    assert_eq!(text(&logs.stdout), "step 7\n");
    // The results of the first attempt are also those of the second.
    assert_eq!(
        (read(root.join("runs/new/step")), read(root.join("runs/new/a"))),
        ("7\n".into(), "x\n".into())
    );
    mesh.stop().await.unwrap();
}

fn manifests(node: &Node) -> usize {
    fs::read_dir(node.dir.join("files/manifests")).unwrap().count()
}

/// The home of the job is lost with all that it has.
#[deadline::test]
#[ignore = "slow"]
async fn checkpoints_outlive_the_machine_that_submitted_the_job() {
    let gpu = "sim:1xA100-80G";
    let mut mesh = mesh(&[("laptop", "cpu"), ("a", "cpu"), ("b", gpu), ("c", gpu)]).await;
    let root = project(&mesh, &[("runs/step", "0")]);
    let result = Fifo::new(mesh.root().join("result"));
    let script = "read step < runs/step; [ $step = 7 ] && echo > $0 && exit
        echo 7 > runs/step; exec sleep 1000";
    let line = ["run", "-d", "--restart-on", "node-loss:10s", "--out", "runs", "--", "sh", "-c"];
    let line = [&line[..], &[script, result.path.to_str().unwrap()]].concat();
    let laptop = mesh.node("laptop").unwrap();
    assert_eq!(code(&gpuvine(laptop, &root, &line).await), 0);
    // Both others that store the record have the results: it names them.
    while mesh.nodes[1..].iter().filter(|node| manifests(node) > 1).count() < 2 {
        gpuvine(&mesh.nodes[1], &root, &["status"]).await;
    }
    let laptop = mesh.node("laptop").unwrap();
    laptop.kill().await.unwrap();
    fs::remove_dir_all(&laptop.dir).unwrap();
    result.written().await;
    mesh.stop().await.unwrap();
}

/// Before the fix, the job was rejected for ever.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_starts_with_older_results_if_the_latest_are_damaged() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[("runs/step", "0")]);
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = "read step < runs/step; echo step $step; [ $GPUVINE_ATTEMPT = 2 ] && exit
        echo 1 > runs/step; read go < $0; echo 2 > runs/step; read go < $0; exit 3";
    let line = ["run", "-d", "-G0", "--restart-on", "node-loss", "--retries", "1"];
    let line =
        [&line[..], &["--name", "llama", "--out", "runs", "--", "sh", "-c", script]].concat();
    let line = [&line[..], &[go_on.path.to_str().unwrap()]].concat();
    assert_eq!(code(&gpuvine(alpha, &root, &line).await), 0);
    // Each version has two manifests: as the task has sent it, and merged with the one before.
    for known in [3, 5] {
        while manifests(alpha) < known {
            gpuvine(alpha, &root, &["status"]).await;
        }
        for folder in fs::read_dir(alpha.dir.join("files/contents")).unwrap() {
            for content in fs::read_dir(folder.unwrap().path()).unwrap() {
                let content = content.unwrap().path();
                if read(&content) == "2\n" {
                    fs::write(content, "x\n").unwrap();
                }
            }
        }
        fs::write(&go_on.path, "go\n").unwrap();
    }
    let waited = gpuvine(alpha, &root, &["wait", "llama"]).await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stdout));
    assert_eq!(text(&gpuvine(alpha, &root, &["logs", "llama"]).await.stdout), "step 1\n");
    mesh.stop().await.unwrap();
}

/// Rank 0 has the checkpoints, and its node is lost.
#[deadline::test]
#[ignore = "slow"]
async fn a_training_on_several_nodes_starts_again_on_others_with_its_checkpoints() {
    let gpu = "sim:1xA100-80G";
    let mut mesh = mesh(&[("laptop", "cpu"), ("a", gpu), ("b", gpu), ("c", gpu)]).await;
    let root = project(&mesh, &[("runs/step", "0")]);
    let lock = mesh.root().join("lock");
    let script = "if [ $GPUVINE_ATTEMPT = 1 ]; then
            exec 9> $0.$NODE_RANK; flock 9; echo first $NODE_RANK
            [ $NODE_RANK = 0 ] && echo 7 > runs/step; exec sleep 1000
        fi
        flock -sn $0.0 true && flock -sn $0.1 true || echo overlap
        echo $NODE_RANK/$SLURM_RESTART_COUNT: $(cat runs/step)";
    let line = ["run", "-d", "-N", "2", "--restart-on", "node-loss:10s", "--out", "runs"];
    let command = ["--name", "train", "--", "sh", "-c", script, lock.to_str().unwrap()];
    let laptop = mesh.node("laptop").unwrap();
    assert_eq!(code(&gpuvine(laptop, &root, &[&line[..], &command].concat()).await), 0);
    while manifests(laptop) < 2 {
        gpuvine(laptop, &root, &["status"]).await;
    }
    let first = laptop.client().job("train").await.unwrap().gang.unwrap().tasks.remove(0);
    mesh.node(&first.node_name).unwrap().kill().await.unwrap();
    let laptop = mesh.node("laptop").unwrap();
    assert_eq!(code(&gpuvine(laptop, &root, &["wait", "train"]).await), 0);
    let logs = text(&gpuvine(laptop, &root, &["logs", "train"]).await.stdout);
    let mut lines: Vec<&str> = logs.lines().collect();
    lines.sort();
    assert_eq!(lines, ["0/1: 7", "1/1: 7"]);
    let logs = gpuvine(laptop, &root, &["logs", "--attempt", "1", "--rank", "1", "train"]).await;
    assert_eq!(text(&logs.stdout), "first 1\n");
    let why = text(&gpuvine(laptop, &root, &["why", "train"]).await.stdout);
    let expected = format!("after attempt 1 on {}: lost: its node did not answer", first.node_name);
    assert!(why.contains(&expected), "{why}");
    mesh.stop().await.unwrap();
}

/// Waits until a file has this text. No event tells that.
pub(crate) async fn arrived(path: PathBuf, text: &str) {
    let mut look = tokio::time::interval(std::time::Duration::from_millis(50));
    let arrived = async {
        while read(path.clone()) != text {
            look.tick().await;
        }
    };
    tokio::time::timeout(crate::live::mesh::PATIENCE, arrived).await.expect(text);
}

#[deadline::test]
#[ignore = "slow"]
async fn the_results_of_a_detached_job_follow_it_while_it_runs() {
    let mut mesh = mesh(&[("alpha", "none"), ("laptop", "none")]).await;
    let root = project(&mesh, &[("runs/old", "")]);
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script =
        "mkdir -p new/1; for file in 1/model.pt edited kept log old z; do echo 1 > new/$file; done
        rm -r runs; mv new runs; read go < $0; cd runs; rm -r 1 kept old; echo 2 | tee edited log";
    let line = ["run", "-d", "-G0", "--node", "alpha", "--name", "llama", "--out", "runs", "--"];
    let line = [&line[..], &["sh", "-c", script, go_on.path.to_str().unwrap()]].concat();
    let (laptop, runs) = (mesh.node("laptop").unwrap(), root.join("runs"));
    assert_eq!(code(&gpuvine(laptop, &root, &line).await), 0);
    arrived(runs.join("z"), "1\n").await;
    // The next daemon knows which files are those of the job.
    laptop.kill().await.unwrap();
    laptop.start(None).await.unwrap();
    for mine in ["edited", "kept"] {
        fs::write(runs.join(mine), "mine").unwrap();
    }
    fs::write(&go_on.path, "go\n").unwrap();
    let told = text(&gpuvine(laptop, &root, &["wait", "llama"]).await.stdout);
    assert!(told.contains("received 3 files") && told.contains("kept your runs/edited"), "{told}");
    assert_eq!(["edited", "kept", "log"].map(|it| read(runs.join(it))), ["mine", "mine", "2\n"]);
    assert_eq!(fs::read_dir(&runs).unwrap().count(), 5, "what the job has deleted is gone");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_results_of_all_elements_of_an_array_arrive() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA100-80G")]).await;
    let (alpha, root) = (&mesh.nodes[0], project(&mesh, &[("a.txt", "")]));
    let script =
        "mkdir -p runs; echo $SLURM_ARRAY_TASK_ID | tee -a runs/all runs/$SLURM_ARRAY_TASK_ID";
    let line =
        ["run", "--array", "1-30", "--name", "sweep", "--out", "runs", "--", "sh", "-c", script];
    assert_eq!(code(&gpuvine(alpha, &root, &line).await), 0);
    let waited = gpuvine(alpha, &root, &["wait", "sweep"]).await;
    assert!(
        code(&waited) == 0 && text(&waited.stdout).contains("runs/all was already there"),
        "{waited:?}"
    );
    // No task has replaced the file of another one.
    let all: String = crate::files::files_in(&root.join("runs")).into_iter().map(read).collect();
    for index in (1..=30).map(|index| index.to_string()) {
        assert_eq!(all.lines().filter(|line| *line == index).count(), 2, "{index}");
    }
    // Without a project, each element has a folder of its own.
    let line = ["run", "--array", "1-30", "-Jbare", "--no-upload", "--out", "*.csv", "--"];
    gpuvine(alpha, &root, &[&line[..], &["sh", "-c", "touch $SLURM_ARRAY_TASK_ID.csv"]].concat())
        .await;
    let told = text(&gpuvine(alpha, &root, &["wait", "bare"]).await.stdout);
    assert!(told.contains("received 30 files"), "{told}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn early_results_stand_in_the_way_of_no_others() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let (alpha, root) = (&mesh.nodes[0], project(&mesh, &[("a.txt", "")]));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = "mkdir -p new/folder; cd new; echo 1 | tee file folder/x old same z
        ln -s /etc/passwd link; while :; do echo $((i += 1)) 1<> db; done &
        mv ../new ../runs; read go < $0; kill $!
        rm -r file folder old same; mkdir file; echo 2 | tee file/x folder";
    let line = ["run", "-G0", "--out", "runs", "-dJllama", "--", "sh", "-c", script];
    gpuvine(alpha, &root, &[&line[..], &[go_on.path.to_str().unwrap()]].concat()).await;
    arrived(root.join("runs/z"), "1\n").await;
    let same = ["--no-upload", "--", "sh", "-c", "mkdir runs; echo 1 > runs/same"];
    assert_eq!(code(&gpuvine(alpha, &root, &[&line[..4], &same].concat()).await), 0);
    fs::write(&go_on.path, "go\n").unwrap();
    let waited = gpuvine(alpha, &root, &["wait", "llama"]).await;
    let found = ["file/x", "folder", "same"].map(|it| read(root.join("runs").join(it)));
    assert_eq!(found, ["2\n", "2\n", "1\n"], "{waited:?}");
    assert!(!root.join("runs/old").exists());
    mesh.stop().await.unwrap();
}

/// The job for `pull` and the options for the next time, from the hint about written files.
fn advice(output: &Output) -> (String, Vec<String>) {
    let told = text(&output.stderr);
    let (_, advice) = told.split_once("gpuvine pull ").unwrap_or_else(|| panic!("{told}"));
    let (job, options) = advice.lines().next().unwrap().split_once(" (or next time: ").unwrap();
    (job.into(), shlex::split(options.strip_suffix(')').expect(&told)).unwrap())
}

/// Before the fix, the hint named only the first path, such as `mlflow.db` without `mlruns/`.
#[deadline::test]
#[ignore = "slow"]
async fn each_advice_about_written_files_brings_all_of_them() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let cases: [(&[&str], &str); 4] = [
        (&["mlflow.db", "mlruns/1/model"], "--out mlflow.db --out mlruns"),
        (&["../up", "-v", "a [1]", "~"], "--out ../up --out ./-v --out a [[]1[]] --out ~"),
        (&["1", "2", "3", "4", "5", "6", "7", "../z"], "--out .."),
        (&["a\u{200b}b"], "--out ."),
    ];
    for (number, (paths, expected)) in cases.into_iter().enumerate() {
        let [first, second] = ["pulled", "named"].map(|name| {
            let files = [(".git/HEAD", ""), ("src/train", "")];
            crate::files::project(&mesh, &format!("{name}{number}"), &files).join("src")
        });
        let words = shlex::try_join(paths.iter().copied()).unwrap();
        let script =
            format!("for f in {words}; do mkdir -p \"$(dirname \"./$f\")\"; echo 1 > \"$f\"; done");
        let (job, options) = advice(&run(alpha, &first, &["--no-auto"], &script).await);
        assert_eq!(options.join(" "), expected);
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        let pulled = gpuvine(alpha, &first, &["pull", &job]).await;
        let named = run(alpha, &second, &options, &script).await;
        for (output, start) in [(pulled, first), (named, second)] {
            assert_eq!(code(&output), 0, "{}", text(&output.stderr));
            for path in paths {
                assert_eq!(read(start.join(path)), "1\n");
            }
        }
    }
    mesh.stop().await.unwrap();
}

/// Before the fix, `pull` refused the id of the element that the hint had named.
#[deadline::test]
async fn the_advice_for_an_element_is_about_its_array() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[("train", "")]);
    run(alpha, &root, &["-Jsweep", "--array", "0-1"], "echo 1 > $SLURM_ARRAY_TASK_ID").await;
    gpuvine(alpha, &root, &["wait", "sweep"]).await;
    let (job, options) = advice(&gpuvine(alpha, &root, &["wait", "sweep.1"]).await);
    assert_eq!(options, ["--out", "."]);
    assert_eq!(code(&gpuvine(alpha, &root, &["pull", &job]).await), 0);
    assert_eq!(["0", "1"].map(|name| read(root.join(name))), ["1\n"; 2]);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn results_arrive_behind_a_link_to_another_disk() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[("runs/log", "")]);
    let disk = crate::files::project(&mesh, "disk", &[("a/old", "mine"), ("b/old", "mine")]);
    symlink(disk.join("a"), root.join("artifacts")).unwrap();
    symlink("../../disk/b", root.join("runs/large")).unwrap();
    let write =
        |folder: &str| format!("mkdir -p {folder}/1; echo 1 | tee {folder}/1/new {folder}/old");
    let (job, _) = advice(&run(alpha, &root, &["--no-auto"], &write("artifacts")).await);
    let pulled = gpuvine(alpha, &root, &["pull", &job]).await;
    let script = format!("{}; ln -s ../log runs/large/up", write("runs/large"));
    let named = run(alpha, &root, &["--out", "runs"], &script).await;
    for (output, folder) in [(pulled, "a"), (named, "b")] {
        let told = text(&output.stderr);
        assert_eq!(code(&output), 0, "{told}");
        assert_eq!(read(disk.join(folder).join("1/new")), "1\n");
        // The job has not seen this file.
        assert_eq!(read(disk.join(folder).join("old")), "mine");
        assert!(told.contains("/old.job-"), "{told}");
    }
    assert!(root.join("artifacts").is_symlink() && !disk.join("b/up").is_symlink());
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn no_result_is_written_through_a_link_to_keys_or_to_the_project() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[("train", "")]);
    let files =
        [".ssh/id", ".local/lib/x", "code/.git/HEAD", "bin/x", "conda/bin/x", "conda/lib/x"]
            .map(|path| (path, ""));
    let home = crate::files::project(&mesh, "ada", &files);
    let (job, _) =
        advice(&run(alpha, &root, &["--no-auto"], "mkdir linked; echo 1 > linked/new").await);
    let unmounted = mesh.root().join("unmounted");
    let inside = [root.join(".git"), root.clone(), mesh.root().to_owned()];
    let outside = [".ssh", ".local/lib", "code/.git", "bin", "conda", "conda/lib", ""];
    for target in inside.into_iter().chain(outside.map(|it| home.join(it))).chain([unmounted]) {
        symlink(&target, root.join("linked")).unwrap();
        let told = text(&gpuvine(alpha, &root, &["pull", &job]).await.stderr);
        assert!(told.contains("linked is a file or a link here; move it away, or"), "{told}");
        assert!(!target.join("new").exists());
        fs::remove_file(root.join("linked")).unwrap();
    }
    assert_eq!(code(&gpuvine(alpha, &root, &["pull", &job, "--to", "other"]).await), 0);
    assert_eq!(read(root.join("other/linked/new")), "1\n");
    mesh.stop().await.unwrap();
}

/// An offline run names the files of its tables and models by their paths in that directory.
#[deadline::test]
async fn what_wandb_keeps_for_an_upload_comes_back_with_its_run() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[("train", "")]);
    let stage = "d=${WANDB_DATA_DIR:?}/artifacts/staging; mkdir -p $d; echo 1 > $d/model";
    let cases: [(&[&str], &str); 3] = [
        (&["--out", "wandb"], "wandb"),
        (&["--out", "logs", "-e", "WANDB_DIR=logs"], "logs/wandb"),
        (&["--out", "mine", "-e", "WANDB_DATA_DIR=mine"], "mine"),
    ];
    for (options, folder) in cases {
        let told = text(&run(alpha, &root, options, stage).await.stderr);
        assert_eq!(read(root.join(folder).join("artifacts/staging/model")), "1\n", "{told}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_private_directory_of_a_job_is_private_here_and_in_the_next_job() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &[("train", "")]);
    let make =
        "umask 022; mkdir -p runs/open; mkdir -m700 runs/keys runs/empty; echo > runs/keys/a";
    assert_eq!(code(&run(alpha, &root, &["-dJfirst"], make).await), 0);
    let list = "stat -c%a runs/keys runs/empty runs/open";
    let next = run(alpha, &root, &["--after", "first"], list).await;
    assert_eq!(text(&next.stdout), "700\n700\n755\n", "{}", text(&next.stderr));
    for line in [&["pull", "first"][..], &["cp", "first:runs", "copy"]] {
        assert_eq!(code(&gpuvine(alpha, &root, line).await), 0);
    }
    let mode = |path: &str| fs::metadata(root.join(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["runs/keys", "runs/empty", "copy/keys"].map(mode), [0o700; 3]);
    assert_eq!(mode("runs/open"), mode(".git"));
    mesh.stop().await.unwrap();
}
