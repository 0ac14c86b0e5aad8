//! `gpuvine run`: input, output and exit codes.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::process::Stdio;
use std::time::Duration;

use crate::live::mesh::Node;
use crate::live::mesh::{PATIENCE, View};
use gpuvine::api::JobStatus;
use tokio::io::AsyncReadExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::support::{call, code, gpuvine, mesh, noise, text};

/// A node without GPUs submits jobs. The user sees where the job runs, and gets its exit code.
#[deadline::test]
async fn a_node_without_gpus_runs_on_anothers_and_every_exit_code_comes_back() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G"), ("beta", "none")]).await;
    let beta = &mesh.nodes[1];
    let script = "echo \"$GPUVINE_NODE $CUDA_VISIBLE_DEVICES $SLURM_GPUS_ON_NODE\"; exit 7";
    let output = gpuvine(beta, &["run", "--gpus", "2", "--", "sh", "-c", script], b"").await;
    assert_eq!(code(&output), 7);
    assert_eq!(text(&output.stdout), "alpha 0,1 2\n");
    let told = text(&output.stderr);
    assert!(told.contains("alpha, GPUs 0 (simulated A100), 1 (simulated A100)"), "{told}");

    let run = async |command: &[&str]| {
        gpuvine(beta, &[&["run", "-q", "--"], command].concat(), b"").await
    };
    assert_eq!(code(&run(&["true"]).await), 0);
    assert_eq!(code(&run(&["sh", "-c", "kill -9 $$"]).await), 137);
    let missing = run(&["no-such\x1b[2Jcommand"]).await;
    assert_eq!(code(&missing), 127);
    // Escape sequences must not reach the terminal.
    assert_eq!(text(&missing.stderr), "gpuvine: no-such\u{fffd}[2Jcommand: command not found\n");
    assert_eq!(code(&run(&["/etc/passwd"]).await), 126);
    let zero = ["run", "-q", "-G", "0", "--", "sh", "-c", "echo $CUDA_VISIBLE_DEVICES"];
    assert_eq!(text(&gpuvine(beta, &zero, b"").await.stdout), "-1\n");
    mesh.stop().await.unwrap();
}

/// 64 MiB of output, 10,000 lines of input and output, and bytes that are not valid UTF-8 in
/// arguments, environment and output.
#[deadline::test]
#[ignore = "slow"]
async fn bytes_arrive_as_they_were_sent() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "none")]).await;
    let beta = &mesh.nodes[1];
    let bytes = noise(64 << 20);
    let file = mesh.root().join("noise");
    std::fs::write(&file, &bytes).unwrap();
    let path = file.to_str().unwrap();
    let output = gpuvine(beta, &["run", "-q", "--", "cat", path], b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    assert!(output.stdout == bytes, "{} bytes came", output.stdout.len());

    let lines: String = (0..10_000).map(|line| format!("line {line}\n")).collect();
    let output = gpuvine(beta, &["run", "-q", "--", "cat"], lines.as_bytes()).await;
    assert_eq!(code(&output), 0);
    assert!(output.stdout == lines.as_bytes());

    let raw = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
    let mut command = beta.gpuvine(&["run", "-q"]);
    command.arg("-e").arg(raw(b"VALUE=\xff\xfe")).args(["--", "sh", "-c"]);
    command.args(["printf '%s|%s|\\200' \"$VALUE\" \"$1\"", "sh"]).arg(raw(b"\xc3\x28 \"'\\"));
    let output = call(&mut command, b"").await.unwrap();
    assert_eq!(output.stdout, b"\xff\xfe|\xc3\x28 \"'\\|\x80", "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// Stdout and stderr are returned separately, even if stdin is closed at once.
#[deadline::test]
async fn both_outputs_come_back_apart_and_a_private_folder_is_the_place() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let script = "cat; echo out; echo err >&2; pwd; touch left; ls";
    let output = gpuvine(alpha, &["run", "-q", "--", "sh", "-c", script], b"").await;
    assert_eq!(text(&output.stderr), "err\n");
    let out = text(&output.stdout);
    assert!(out.starts_with("out\n") && out.ends_with("/work\nleft\n"), "{out}");

    let chdir = ["run", "-q", "-D", "/usr", "--", "pwd"];
    assert_eq!(text(&gpuvine(alpha, &chdir, b"").await.stdout), "/usr\n");
    let job = alpha.output(&["jobs", "--json"]).await.unwrap();
    let jobs: serde_json::Value = serde_json::from_str(&job).unwrap();
    // The start time is still known after the end.
    assert!(jobs[0]["started"].is_string() && jobs[0]["ended"].is_string(), "{job}");
    let (id, number) = (jobs[0]["id"].as_str().unwrap(), jobs[0]["number"].to_string());
    assert_eq!(alpha.output(&["logs", "--stdout", &id[..6]]).await.unwrap(), out);
    assert_eq!(alpha.output(&["logs", "--stdout", &number]).await.unwrap(), out);
    mesh.stop().await.unwrap();
}

/// Before the fix, a job with a directory that no node has waited forever, with the reason "no
/// living node has 1 GPU".
#[deadline::test]
async fn a_directory_that_is_on_no_node_ends_the_job_and_is_named_with_the_nodes() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let output = gpuvine(alpha, &["run", "-D", "/typo", "--", "true"], b"").await;
    let told = text(&output.stderr);
    assert_eq!((code(&output), told.lines().count()), (1, 1), "{told}");
    assert!(told.contains("directory /typo does not exist on "), "{told}");
    assert!(told.contains("alpha") && told.contains("beta"), "{told}");
    // If only some nodes have the directory, the job runs on one of them.
    let here = mesh.root().join("shared");
    std::fs::create_dir(&here).unwrap();
    let mut command = alpha.gpuvine(&["run", "-q", "-D", "shared", "--", "pwd"]);
    let output = call(command.current_dir(mesh.root()), b"").await.unwrap();
    assert_eq!(text(&output.stdout).trim_end(), here.to_str().unwrap());
    mesh.stop().await.unwrap();
}

/// With `--json`, stdout contains exactly one JSON value, whatever the job prints.
#[deadline::test]
async fn json_is_one_value_also_where_bytes_are_watched() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let script = "echo out; echo err >&2; exit 3";
    let output = gpuvine(alpha, &["--json", "run", "-q", "--", "sh", "-c", script], b"").await;
    let job: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((code(&output), &job["state"], &job["exit_code"]), (3, &"failed".into(), &3.into()));
    let mut lines: Vec<String> = text(&output.stderr).lines().map(str::to_owned).collect();
    lines.sort();
    assert_eq!(lines, ["err", "out"]);

    let id = job["id"].as_str().unwrap();
    let logs = alpha.output(&["logs", "--json", id]).await.unwrap();
    let pieces: Vec<serde_json::Value> = serde_json::from_str(&logs).unwrap();
    assert_eq!(pieces.last().unwrap()["job"]["id"], id);
    let out = pieces.iter().find(|piece| piece["stream"] == "stdout").unwrap();
    assert_eq!(out["base64"], "b3V0Cg==");

    let output = gpuvine(alpha, &["--json", "run", "--gpus", "9", "--", "true"], b"").await;
    let job: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((code(&output), &job["state"]), (1, &"rejected".into()));
    mesh.stop().await.unwrap();
}

/// `gpuvine invite` prints only the ticket to stdout, once.
#[deadline::test]
async fn an_invitation_is_printed_once() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let output = gpuvine(&mesh.nodes[0], &["invite"], b"").await;
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(out.starts_with("gpuvine1") && out.lines().count() == 1, "{out}");
    assert!(err.lines().count() <= 2 && !err.contains(out.trim()), "{err}");
    mesh.stop().await.unwrap();
}

/// The whole mesh is stopped while `gpuvine run` is waiting: it ends with one line.
#[deadline::test]
async fn a_run_whose_whole_node_is_gone_ends_with_one_line() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let mut command = mesh.nodes[0].gpuvine(&["run", "-q", "--", "sh", "-c", "echo; sleep 1000"]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut run = command.spawn().unwrap();
    // The task can start before `run` has the answer to its submission.
    run.stdout.as_mut().unwrap().read_u8().await.unwrap();
    mesh.stop().await.unwrap();
    let ended = timeout(PATIENCE, run.wait_with_output()).await;
    let output = ended.unwrap().unwrap();
    let told = text(&output.stderr);
    // On a slow machine, it first says that the daemon is gone.
    let is_early = |line: &str| line.contains("daemon has stopped") || line.contains("no daemon");
    let told: Vec<&str> = told.lines().filter(|line| !is_early(line)).collect();
    assert_eq!((code(&output), told.len()), (1, 1), "{told:?}");
    assert!(told[0].contains("the state directory of its node was deleted"), "{told:?}");
}

/// Mistakes are reported in one line, with the right exit code.
#[deadline::test]
#[ignore = "slow"]
async fn mistakes_teach() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let cases: [(&[&str], i32, &str); 10] = [
        (&["run", "--gpu-mem", "40", "--", "true"], 2, "use 40G"),
        (&["run", "-e", "NOT_SET_HERE", "--", "true"], 2, "the variable is not set"),
        (&["run", "--node", "gamma", "--", "true"], 1, "known nodes: alpha"),
        (&["run", "--gpus", "9", "--", "true"], 1, "alpha comes closest with 1"),
        (&["cancel", "zzz"], 1, "there is no job `zzz` on this node"),
        (&["run"], 2, "COMMAND"),
        (&["up", "--gpus", "sim:4A100"], 2, "--gpus sim:4A100: `4A100` has no `x`"),
        (&["up", "--gpus", "4xA100-80G"], 2, "use sim:4xA100-80G"),
        (&["up", "--listen", "47600"], 2, "--listen 47600: not a multiaddress"),
        (&["up", "--peer", "gpu1:ssh"], 2, "--peer gpu1:ssh: not an address"),
    ];
    for (arguments, exit, sentence) in cases {
        let output = gpuvine(alpha, arguments, b"").await;
        let told = text(&output.stderr);
        assert_eq!(code(&output), exit, "{arguments:?}: {told}");
        assert!(told.contains(sentence), "{arguments:?}: {told}");
    }
    let second = Node::new(&crate::support::program(), mesh.root(), "second", &[]);
    second.output(&["init"]).await.unwrap();
    for address in alpha.client().addresses().await.unwrap().addresses {
        let port = address.split("/p2p/").next().unwrap();
        let output = gpuvine(&second, &["up", "--no-mdns", "--listen", port], b"").await;
        let told = text(&output.stderr);
        let why = if port.contains("/tcp/") { "another program" } else { "Address already in use" };
        assert!(told.contains(&format!("cannot listen on {port}: {why}")), "{told}");
        assert!(code(&output) == 1 && !told.contains("error=\n"), "{told}");
    }

    let mut away = crate::support::program().command();
    away.arg("--dir").arg(mesh.root().join("nowhere")).arg("status");
    let output = call(&mut away, b"").await.unwrap();
    assert_eq!(code(&output), 3);
    assert!(text(&output.stderr).contains("gpuvine up"), "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// A killed `gpuvine run` is noticed even if its input was not read. The stream reports its end
/// only after that input.
#[deadline::test]
async fn a_killed_user_is_missed_though_their_input_is_unread() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let mut command = alpha.gpuvine(&["run", "-q", "--gpus", "1", "--", "sleep", "600"]);
    let mut user = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut stdin = user.stdin.take().unwrap();
    let state = |wanted: JobStatus| {
        move |view: &View| view.jobs.iter().any(|job| job.state == wanted).then_some(())
    };
    alpha.until("the job runs", state(JobStatus::Running)).await.unwrap();
    // Fill all buffers between the user and the task.
    let piece = vec![0; 64 * 1024];
    while let Ok(written) = timeout(Duration::from_secs(1), stdin.write(&piece)).await {
        written.unwrap();
    }
    user.kill().await.unwrap();
    alpha.until("the job is cancelled", state(JobStatus::Cancelled)).await.unwrap();
    mesh.stop().await.unwrap();
}
