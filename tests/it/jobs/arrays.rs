//! Arrays: one command for many indexes.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use crate::live::mesh::{Mesh, Node, PATIENCE, View, share_with_tasks};
use gpuvine::api::{ArrayView, JobStatus, JobView};
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe::OpenOptions;
use tokio::time::timeout;

use crate::network::survival::next_home;
use crate::support::{Fifo, all_free, call, code, gpuvine, mesh, mesh_of_users, text};

/// Creates a folder in which each element leaves a file with its index as name.
fn folder(mesh: &Mesh) -> String {
    let folder = mesh.root().join("ran");
    std::fs::create_dir(&folder).unwrap();
    share_with_tasks(&folder).unwrap();
    folder.to_str().unwrap().to_owned()
}

/// How often each element has run.
fn ran(folder: &str) -> BTreeMap<u32, usize> {
    let runs = |path: &Path| std::fs::read_to_string(path).unwrap().lines().count();
    let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let index = |path: &Path| path.file_name().unwrap().to_str().unwrap().parse().unwrap();
    files.map(|path| (index(&path), runs(&path))).collect()
}

fn once_each(indexes: impl Iterator<Item = u32>) -> BTreeMap<u32, usize> {
    indexes.map(|index| (index, 1)).collect()
}

fn progress(view: &View) -> Option<ArrayView> {
    view.jobs.first()?.array.clone()
}

/// Submits an array on one GPU for each element. `$0` is the path, `$i` the index. Returns its id.
async fn submit(node: &Node, indexes: &str, script: &str, path: &str) -> String {
    let script = format!("i=$GPUVINE_ARRAY_INDEX; {script}");
    let line = ["run", "--array", indexes, "--name", "sweep", "--", "sh", "-c", &script, path];
    let output = gpuvine(node, &line, b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    let (id, told) = (text(&output.stdout).trim().to_owned(), text(&output.stderr));
    assert!(told.contains(&format!("to see its output: gpuvine logs -f {id}\n")), "{told}");
    id
}

/// Before the fix, elements that were being started on the node meanwhile ran again.
#[deadline::test]
#[ignore = "slow"]
async fn no_element_runs_twice_if_a_daemon_is_stopped_for_a_while() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "sim:8xA100-80G")]).await;
    let (alpha, beta, folder) = (&mesh.nodes[0], &mesh.nodes[1], folder(&mesh));
    let id = submit(alpha, "0-299", "echo >> $0/$i; sleep 0.1", &folder).await;
    let some = |view: &View| progress(view).filter(|array| array.succeeded > 20).map(drop);
    alpha.until("some have ended", some).await.unwrap();
    beta.signal(Signal::STOP).unwrap();
    // Longer than a task may take to start.
    tokio::time::sleep(Duration::from_secs(17)).await;
    beta.signal(Signal::CONT).unwrap();
    let waited = gpuvine(alpha, &["wait", &id], b"").await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stdout));
    assert_eq!(ran(&folder), once_each(0..300));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn each_element_runs_once_and_has_its_own_output_and_exit_code() {
    let mesh = mesh_of_users(&[("alpha", "ada", "none"), ("beta", "ada", "sim:2xA100-80G")]).await;
    let (alpha, beta, folder) = (&mesh.nodes[0], &mesh.nodes[1], folder(&mesh));
    let script = "echo $SLURM_ARRAY_TASK_ID >> $0/$i; echo first; echo out $i; echo err $i >&2; \
                  [ $((i % 7)) != 3 ] || exit $i";
    let id = submit(alpha, "0-19", script, &folder).await;
    // From another machine of the same user.
    let waited = gpuvine(beta, &["wait", "sweep"], b"").await;
    assert_ne!(code(&waited), 0);
    assert!(text(&waited.stdout).contains("17 succeeded, 3 failed: "), "{}", text(&waited.stdout));
    assert_eq!(ran(&folder), once_each(0..20));

    let listed = text(&gpuvine(alpha, &["jobs"], b"").await.stdout);
    assert_eq!(listed.lines().count(), 2, "{listed}");
    let listed = alpha.output(&["jobs", "--json"]).await.unwrap();
    let listed: Vec<JobView> = serde_json::from_str(&listed).unwrap();
    let array = listed[0].array.as_ref().unwrap();
    assert_eq!((array.spec.as_str(), array.succeeded, array.failed), ("0-19", 17, 3));
    let failures = array.failures.iter().map(|it| (it.indexes.as_str(), it.exit_code.unwrap()));
    assert!(failures.eq([("3", 3), ("10", 10), ("17", 17)]));
    for index in [0, 7, 13, 17, 19] {
        for (node, job) in [(alpha, &id), (beta, &id), (beta, &"sweep".to_owned())] {
            let logs = gpuvine(node, &["logs", &format!("{job}.{index}")], b"").await;
            assert_eq!(text(&logs.stdout), format!("first\nout {index}\n"));
            assert_eq!(text(&logs.stderr), format!("err {index}\n"));
        }
        let last = gpuvine(alpha, &["logs", "-n", "1", &format!("{id}.{index}")], b"").await;
        assert_eq!(text(&last.stdout), format!("out {index}\n"));
        let all = gpuvine(alpha, &["logs", "-n", "9", &format!("{id}.{index}")], b"").await;
        assert_eq!(text(&all.stdout), format!("first\nout {index}\n"));
    }
    assert_eq!(code(&gpuvine(alpha, &["wait", &format!("{id}.9")], b"").await), 0);
    assert_eq!(code(&gpuvine(beta, &["wait", &format!("{id}.10")], b"").await), 10);
    let all = gpuvine(beta, &["logs", &id], b"").await;
    let errors: String = (0..20).map(|index| format!("{index}: err {index}\n")).collect();
    assert_eq!(text(&all.stderr), errors);
    let unknown = gpuvine(alpha, &["logs", "sweep.20"], b"").await;
    assert!(text(&unknown.stderr).contains("has no element"), "{}", text(&unknown.stderr));
    mesh.stop().await.unwrap();
}

/// The first element has the only GPU. Those that wait can be cancelled and watched.
#[deadline::test]
async fn elements_are_watched_and_cancelled_one_by_one() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = "echo begin $i; [ $i != 0 ] || read go < $0; echo end $i";
    let id = submit(alpha, "0-4", script, go_on.path.to_str().unwrap()).await;
    let follow = |index: u32| {
        let mut logs = alpha.gpuvine(&["logs", "-f", &format!("{id}.{index}")]);
        let mut logs = logs.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(logs.stdout.take().unwrap());
        (logs, output)
    };
    let (_first, mut of_first) = follow(0);
    let (_last, mut of_last) = follow(4);
    let mut said = String::new();
    of_first.read_line(&mut said).await.unwrap();
    assert_eq!(said, "begin 0\n");

    let cancelled = alpha.output(&["cancel", &format!("{id}.2")]).await.unwrap();
    assert_eq!(cancelled, format!("{id}.2 cancelled\n"));
    assert_eq!(code(&gpuvine(alpha, &["wait", "sweep.2"], b"").await), 130);
    let held = gpuvine(alpha, &["hold", "sweep.3"], b"").await;
    assert!(text(&held.stderr).contains("only for a whole array"), "{}", text(&held.stderr));

    std::fs::write(&go_on.path, "go\n").unwrap();
    of_first.read_to_string(&mut said).await.unwrap();
    assert_eq!(said, "begin 0\nend 0\n");
    said.clear();
    of_last.read_to_string(&mut said).await.unwrap();
    assert_eq!(said, "begin 4\nend 4\n");
    let ended = |view: &View| view.jobs.first().filter(|job| job.state.is_ended()).cloned();
    let array = alpha.until("the array has ended", ended).await.unwrap().array.unwrap();
    assert_eq!((array.succeeded, array.cancelled, array.failed), (4, 1, 0));
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn cancelling_an_array_ends_all_of_it() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let (alpha, folder) = (&mesh.nodes[0], folder(&mesh));
    let id = submit(alpha, "0-99", "echo >> $0/$i; exec sleep 1000", &folder).await;
    let runs = |view: &View| progress(view).filter(|array| array.running > 0);
    alpha.until("elements run", runs).await.unwrap();
    alpha.output(&["cancel", &id]).await.unwrap();
    assert_eq!(code(&gpuvine(alpha, &["wait", &id], b"").await), 143);
    alpha.until("its GPUs are free", all_free).await.unwrap();
    assert_eq!(alpha.client().job(&id).await.unwrap().state, JobStatus::Cancelled);
    assert!(ran(&folder).len() <= 2);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn no_more_elements_run_at_once_than_the_user_allows() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G"), ("beta", "sim:2xA100-80G")]).await;
    let (alpha, folder) = (&mesh.nodes[0], folder(&mesh));
    let script = "mkdir $0.lock || exit 9; echo >> $0/$i; sleep 0.05; rmdir $0.lock";
    submit(alpha, "1-20%1", script, &folder).await;
    let waited = gpuvine(alpha, &["wait", "sweep"], b"").await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stdout));
    assert_eq!(ran(&folder), once_each(1..21));
    mesh.stop().await.unwrap();
}

/// The elements continue while their home is down, and it learns how they ended.
#[deadline::test]
#[ignore = "slow"]
async fn each_element_runs_once_although_the_daemon_of_its_home_is_killed() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:2xA100-80G")]).await;
    let folder = folder(&mesh);
    let alpha = mesh.node("alpha").unwrap();
    submit(alpha, "0-99", "echo >> $0/$i; sleep 0.05", &folder).await;
    for done in [5, 50] {
        let is_so_far = |view: &View| progress(view).filter(|array| array.succeeded >= done);
        alpha.until("some elements have ended", is_so_far).await.unwrap();
        alpha.kill().await.unwrap();
        alpha.start(None).await.unwrap();
    }
    let waited = gpuvine(alpha, &["wait", "sweep"], b"").await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stdout));
    assert_eq!(ran(&folder), once_each(0..100));
    mesh.stop().await.unwrap();
}

/// Even elements succeed the second time, the others at once.
#[deadline::test]
#[ignore = "slow"]
async fn elements_that_fail_start_again_and_know_their_attempt() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let (alpha, folder) = (&mesh.nodes[0], folder(&mesh));
    let script = "i=$GPUVINE_ARRAY_INDEX; echo $GPUVINE_ATTEMPT >> $0/$i; \
                  echo attempt $GPUVINE_ATTEMPT, ${SLURM_RESTART_COUNT-first}; \
                  [ $i != 9 ] && [ $((i % 2)) = 1 -o $GPUVINE_ATTEMPT = 2 ]";
    let options = ["--array", "0-19", "--retries=1", "--restart-on=node-loss", "--name=sweep"];
    let line = [&["submit"], &options[..], &["--", "sh", "-c", script, &folder]].concat();
    let output = gpuvine(alpha, &line, b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    let waited = gpuvine(alpha, &["wait", "sweep"], b"").await;
    let told = "19 succeeded, 1 failed: element 9 (exit code 1)";
    assert!(text(&waited.stdout).contains(told), "{}", text(&waited.stdout));
    for index in 0..20 {
        let attempts = std::fs::read_to_string(format!("{folder}/{index}")).unwrap();
        let has_failed = index % 2 == 0 || index == 9;
        assert_eq!(attempts, if has_failed { "1\n2\n" } else { "1\n" }, "element {index}");
    }
    for (attempt, printed) in [("1", "attempt 1, first\n"), ("2", "attempt 2, 1\n")] {
        let logs = gpuvine(alpha, &["logs", "--attempt", attempt, "sweep.8"], b"").await;
        assert_eq!(text(&logs.stdout), printed, "{}", text(&logs.stderr));
    }
    let files = format!("--output={folder}/out/%a");
    assert_eq!(code(&gpuvine(alpha, &["attach", &files, "sweep"], b"").await), 1);
    for (index, written) in [(7, "attempt 1, first\n"), (8, "attempt 2, 1\n")] {
        let file = format!("{folder}/out/{index}");
        assert_eq!(std::fs::read_to_string(file).unwrap(), written);
    }
    let logs = gpuvine(alpha, &["logs", "--attempt=3", "sweep.8"], b"").await;
    assert!(text(&logs.stderr).contains("has no attempt 3, only 1, 2"), "{}", text(&logs.stderr));
    let why = gpuvine(alpha, &["why", "sweep.9"], b"").await;
    let told = "exit code 1; attempt 2, after attempt 1 on alpha: exit code 1";
    assert!(text(&why.stdout).contains(told), "{}", text(&why.stdout));
    mesh.stop().await.unwrap();
}

/// Before the fix, the output of elements that had ended under an earlier home was not found.
#[deadline::test]
#[ignore = "slow"]
async fn the_output_of_elements_is_found_when_their_home_has_changed() {
    let adas = ["laptop", "alpha", "beta"].map(|name| (name, "ada", "none"));
    // The node of another user does not become the home.
    let nodes = [&adas[..], &[("worker", "bob", "sim:2xA100-80G")]].concat();
    let mut mesh = mesh_of_users(&nodes).await;
    let (go_on, folder) = (Fifo::new(mesh.root().join("go-on")), folder(&mesh));
    let pipe = go_on.path.to_str().unwrap();
    // The last element waits, the others share tasks.
    let script = format!("echo out $i; echo >> $0/$i; [ $i != 39 ] || read go < {pipe}");
    let laptop = mesh.node("laptop").unwrap();
    submit(laptop, "0-39", &script, &folder).await;
    let ended = |view: &View| progress(view).filter(|array| array.succeeded == 39);
    laptop.until("the others have ended", ended).await.unwrap();
    laptop.kill().await.unwrap();
    let home = next_home(&mesh, &["laptop".to_owned()]).await;
    let home = mesh.node(&home).unwrap();
    std::fs::write(&go_on.path, "go\n").unwrap();
    let waited = gpuvine(home, &["wait", "sweep"], b"").await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stderr));
    for index in [0, 7, 38, 39] {
        let logs = gpuvine(home, &["logs", &format!("sweep.{index}")], b"").await;
        assert_eq!(text(&logs.stdout), format!("out {index}\n"), "{}", text(&logs.stderr));
    }
    assert_eq!(ran(&folder), once_each(0..40));
    mesh.stop().await.unwrap();
}

/// Each element writes to a file of its own, although the daemon of its home is killed meanwhile.
#[deadline::test]
#[ignore = "slow"]
async fn the_output_of_each_element_arrives_in_its_file() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:2xA100-80G")]).await;
    let (started, go_on) =
        (Fifo::new(mesh.root().join("started")), Fifo::new(mesh.root().join("go-on")));
    let folder = mesh.root().to_owned();
    let script = "#!/bin/sh\n#SBATCH --job-name=sweep --array=0-19 --gres=gpu:1 --hold\n\
                  #SBATCH --output=logs/%x_%A_%a.out\n\
                  echo out $SLURM_ARRAY_TASK_ID; echo $SLURM_JOB_ID >&2\n\
                  [ $SLURM_ARRAY_TASK_ID != 9 ] || { echo > $1; read go < $2; }\necho end\n";
    std::fs::write(folder.join("sweep.sh"), script).unwrap();
    let alpha = mesh.node("alpha").unwrap();
    let pipes = [&started.path, &go_on.path].map(|path| path.to_str().unwrap());
    let line = ["submit", "sweep.sh", pipes[0], pipes[1]];
    let submitted = call(alpha.gpuvine(&line).current_dir(&folder), b"").await.unwrap();
    assert_eq!(code(&submitted), 0, "{}", text(&submitted.stderr));
    assert!(text(&submitted.stderr).contains("; held until `gpuvine release"), "{submitted:?}");

    // The test reads these pipes to their ends, so it knows when the files are complete.
    let number = alpha.client().job("sweep").await.unwrap().number;
    let name = |index: u32| folder.join(format!("logs/sweep_{number}_{index}.out"));
    let pipe = |index: u32| {
        let made = std::process::Command::new("mkfifo").arg(name(index)).status().unwrap();
        assert!(made.success());
        OpenOptions::new().open_receiver(name(index)).unwrap()
    };
    let files: Vec<_> = (0..20).map(pipe).collect();
    assert_eq!(code(&gpuvine(alpha, &["release", "sweep"], b"").await), 0);
    started.written().await;
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    std::fs::write(&go_on.path, "go\n").unwrap();
    for (index, mut file) in (0..).zip(files) {
        let mut read = String::new();
        let all = async {
            // Before its first writer, the pipe looks as if it had ended.
            file.readable().await.unwrap();
            file.read_to_string(&mut read).await.unwrap();
        };
        timeout(PATIENCE, all).await.unwrap_or_else(|_| panic!("the output of {index} ends"));
        let mut lines: Vec<&str> = read.lines().collect();
        lines.sort_unstable();
        assert_eq!(lines, [format!("{number}{index}"), "end".into(), format!("out {index}")]);
    }
    // Our own commands understand the number that the element has seen, and the form of Slurm.
    for element in [format!("{number}7"), format!("{number}_7"), "sweep_7".into()] {
        let logs = gpuvine(alpha, &["logs", "--stdout", &element], b"").await;
        assert_eq!(text(&logs.stdout), "out 7\nend\n", "{}", text(&logs.stderr));
    }
    mesh.stop().await.unwrap();
}

/// Elements that never ran get no file, and without `%a` in its name there is only one.
#[deadline::test]
#[ignore = "slow"]
async fn elements_can_share_a_file() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let (alpha, folder) = (&mesh.nodes[0], folder(&mesh));
    let id = submit(alpha, "0-29", "echo begin $i; echo end $i", &folder).await;
    assert_eq!(code(&gpuvine(alpha, &["wait", &id], b"").await), 0);
    let attach = async |file: &str, job: &str| {
        let file = format!("--output={folder}/{file}");
        gpuvine(alpha, &["attach", &file, job], b"").await
    };
    let attached = attach("all", &id).await;
    assert_eq!(code(&attached), 0, "{}", text(&attached.stderr));
    let written = std::fs::read_to_string(format!("{folder}/all")).unwrap();
    assert_eq!(written.lines().count(), 60);
    for pair in written.lines().collect::<Vec<_>>().chunks(2) {
        assert_eq!(pair[0].strip_prefix("begin "), pair[1].strip_prefix("end "), "{written}");
    }

    let held = ["submit", "--hold", "--array=0-9", "--name=held", "--", "true"];
    assert_eq!(code(&gpuvine(alpha, &held, b"").await), 0);
    assert_eq!(code(&gpuvine(alpha, &["cancel", "held"], b"").await), 0);
    assert_eq!(code(&attach("never/%a", "held").await), 130);
    assert!(!Path::new(&format!("{folder}/never")).exists());
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_elements_of_a_rejected_array_do_not_wait() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let submit = async |line: &[&str]| {
        let id = alpha.output(&[&["submit", "--no-upload"], line].concat()).await.unwrap();
        id.trim().to_owned()
    };
    let first = submit(&["--hold", "false"]).await;
    let array = submit(&["--array", "0-2", "--after", &first, "true"]).await;
    alpha.output(&["release", &first]).await.unwrap();
    let ended = gpuvine(alpha, &["wait", &array, &format!("{array}.1")], b"").await;
    assert!(text(&ended.stdout).contains(&format!("{array}.1 rejected")), "{ended:?}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_rest_of_a_running_array_can_be_held() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let id = submit(alpha, "0-2%1", "tail -f $0", "/dev/null").await;
    let first = format!("{id}.0");
    while code(&gpuvine(alpha, &["exec", &first, "--", "true"], b"").await) != 0 {}
    assert_eq!(alpha.output(&["hold", &id]).await.unwrap(), format!("{id} held\n"));
    alpha.output(&["cancel", &first]).await.unwrap();
    let is_held = |view: &View| {
        view.jobs.first()?.reason.as_ref().filter(|it| it.contains("held by its user")).cloned()
    };
    alpha.until("the other elements are held", is_held).await.unwrap();
    mesh.stop().await.unwrap();
}
