//! What users read and type: tails with progress bars, both outputs in order, the logs of arrays,
//! tables in a narrow terminal, and the names of GPUs.

use std::fs::File;
use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;

use crate::live::mesh::{Mesh, Node};
use crate::support::{Fifo, call, code, gpuvine, mesh, program, text};

async fn submit(node: &Node, name: &str, options: &[&str], script: &str) -> String {
    let start = ["submit", "--no-upload", "--name", name];
    let id = node.output(&[&start, options, &["--", "sh", "-c", script]].concat()).await;
    id.unwrap().trim().to_owned()
}

fn command_line(node: &Node, arguments: &str) -> String {
    format!("{} --dir {} {arguments}", program().path.display(), node.dir.display())
}

/// A command whose two outputs go into one pipe.
fn merged(node: &Node, arguments: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("exec {} 2>&1", command_line(node, arguments))]);
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    shell
}

async fn printed(node: &Node, arguments: &str) -> String {
    let output = merged(node, arguments).output().await.unwrap();
    assert_eq!(code(&output), 0, "{arguments}: {}", text(&output.stdout));
    text(&output.stdout)
}

/// A shell command that waits for a line, and the file to write that line to.
fn gate(mesh: &Mesh) -> (String, File) {
    let fifo = Fifo::new(mesh.root().join("gate"));
    let file = File::options().read(true).write(true).open(&fifo.path).unwrap();
    (format!("read go < {}", fifo.path.display()), file)
}

#[deadline::test]
async fn a_progress_bar_is_one_line_of_a_tail_and_the_whole_log_is_exact() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let wide = format!("\r{} %s", "#".repeat(70));
    for (name, redraw, last) in [
        ("tqdm", wide.as_str(), format!("{} 18000", "#".repeat(70))),
        ("nested", "\router\n\rinner %s\x1b[A", "outer\ninner 18000".to_owned()),
        ("keras", "\x08\x08\x08\x08\x08%s", "18000".to_owned()),
    ] {
        let script = format!("printf 'old\\nwarning\\r\\n'; printf '{redraw}' $(seq 18000)");
        submit(alpha, name, &[], &script).await;
        alpha.output(&["wait", name]).await.unwrap();
        for command in ["logs", "attach -q"] {
            let tail = printed(alpha, &format!("{command} --tail 2 {name}")).await;
            assert!(tail == format!("warning\r\n{last}"), "{command} {name}: {tail:.200}");
        }
        let all: String = (1..=18_000).map(|n| redraw.replace("%s", &n.to_string())).collect();
        assert!(printed(alpha, &format!("logs {name}")).await == format!("old\nwarning\r\n{all}"));
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_followed_bar_continues_after_its_last_state_also_across_a_restart() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let (wait, mut go) = gate(&mesh);
    let alpha = &mut mesh.nodes[0];
    submit(alpha, "bar", &[], &format!(r"printf '\r1\r2\r3'; {wait}; printf '\r4\r5\n'")).await;
    let mut whole = merged(alpha, "logs -f bar").spawn().unwrap();
    whole.stdout.as_mut().unwrap().read_exact(&mut [0; 6]).await.unwrap();
    whole.kill().await.unwrap();
    let mut tail = alpha.gpuvine(&["logs", "-f", "-n", "1", "bar"]);
    let mut tail = tail.stdout(Stdio::piped()).spawn().unwrap();
    assert_eq!(tail.stdout.as_mut().unwrap().read_u8().await.unwrap(), b'3');
    // The daemon has sent the offsets after the bar when it answers a later request.
    assert_eq!(printed(alpha, "logs -n 1 bar").await, "3");
    assert!(printed(alpha, "logs --json -n 1 bar").await.contains("DTENMg0z"), "JSON is exact");
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    writeln!(go).unwrap();
    assert_eq!(text(&tail.wait_with_output().await.unwrap().stdout), "\r4\r5\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn both_outputs_are_printed_in_their_order_also_from_the_archive() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let (wait, mut go) = gate(&mesh);
    let script = format!("for n in 1 2 3; do echo e$n >&2; {wait}; echo o$n; {wait}; done");
    let id = submit(alpha, "turns", &[], &script).await;
    let all = "e1\no1\ne2\no2\ne3\no3\n";
    let mut follower = merged(alpha, "logs -f turns").spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    for line in all.lines() {
        // The task writes its next line only when the node has seen this one.
        assert_eq!(lines.next_line().await.unwrap().unwrap(), line);
        if line == "o3" {
            assert_eq!(printed(alpha, "logs turns").await, all);
        }
        writeln!(go).unwrap();
    }
    assert!(follower.wait().await.unwrap().success());
    let has_folder = || {
        let mut tasks = std::fs::read_dir(alpha.dir.join("tasks")).unwrap().flatten();
        tasks.any(|task| task.file_name().to_string_lossy().starts_with(&id))
    };
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    while has_folder() {
        ticks.tick().await;
    }
    for command in ["logs turns", "logs -f turns", "attach -q turns"] {
        assert_eq!(printed(alpha, command).await, all, "{command}");
    }
    assert_eq!(printed(alpha, "logs --tail 2 turns").await, "e2\no2\ne3\no3\n");
    assert_eq!(printed(alpha, "logs --stderr turns").await, "e1\ne2\ne3\n");
    mesh.stop().await.unwrap();
}

/// There are more elements than are read at once, and short elements share a task.
#[deadline::test]
async fn the_log_of_an_array_has_each_element_with_its_index() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let (wait, mut go) = gate(&mesh);
    let script =
        format!("i=$SLURM_ARRAY_TASK_ID; echo begin; [ $i != 2 ] || {wait}; printf 'end %s' $i");
    submit(alpha, "sweep", &["--array", "2-140:2"], &script).await;
    let indexes = || (2..=140).step_by(2);
    let all: String = indexes().map(|it| format!("{it}: begin\n{it}: end {it}\n")).collect();
    let mut follower = merged(alpha, "logs -f --tail 1 sweep").spawn().unwrap();
    let mut output = BufReader::new(follower.stdout.take().unwrap());
    let mut followed = String::new();
    output.read_line(&mut followed).await.unwrap();
    let so_far = printed(alpha, "logs sweep").await;
    assert!(
        so_far.starts_with("2: begin\ngpuvine: elements that are still waiting: 69;"),
        "{so_far}"
    );
    writeln!(go).unwrap();
    output.read_to_string(&mut followed).await.unwrap();
    assert!(follower.wait().await.unwrap().success(), "{followed}");
    let mut followed: Vec<&str> = followed.split_inclusive('\n').collect();
    followed.sort_by_key(|line| line.split(':').next().unwrap().parse::<u32>().unwrap());
    assert_eq!(followed.concat(), all);

    assert_eq!(printed(alpha, "logs sweep").await, all);
    let ends: String = indexes().map(|it| format!("{it}: end {it}\n")).collect();
    assert_eq!(printed(alpha, "logs --tail 1 sweep").await, ends);
    let pieces = printed(alpha, "logs --json --tail 1 sweep").await;
    let pieces: Vec<Value> = serde_json::from_str(&pieces).unwrap();
    assert_eq!(
        pieces[1],
        serde_json::json!({ "index": 4, "stream": "stdout", "base64": "ZW5kIDQ=" })
    );
    assert_eq!(pieces[70]["job"]["name"], "sweep");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_large_cancelled_array_has_the_output_of_the_element_that_ran() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let begun = Fifo::new(mesh.root().join("begun"));
    let script = format!("echo begin; echo > {}; exec sleep 600", begun.path.display());
    submit(alpha, "sweep", &["--array", "1-90000"], &script).await;
    begun.written().await;
    alpha.output(&["cancel", "sweep"]).await.unwrap();
    gpuvine(alpha, &["wait", "sweep"], b"").await;
    assert_eq!(printed(alpha, "logs sweep").await, "1: begin\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn tables_fit_a_terminal_of_80_columns_and_a_pipe_gets_everything() {
    let mesh = mesh(&[("gpu-server-in-the-basement-01", "sim:1xNVIDIA A100-SXM4-80GB-80G")]).await;
    let node = &mesh.nodes[0];
    let name = "finetune-llama-with-a-lower-learning-rate";
    let id = submit(node, name, &[], "exec sleep 600").await;
    submit(node, "next", &[], "true").await;
    node.until("the job has its GPU", |view| view.gpus.first()?.job.clone()).await.unwrap();
    for (command, kept) in [("jobs", &*id), ("jobs --all", &id), ("gpus", &id), ("nodes", "-01")] {
        let line = format!("stty cols 80; {} --color never", command_line(node, command));
        let mut terminal = Command::new("script");
        terminal.args(["-qec", &line, "/dev/null"]);
        let table = text(&call(&mut terminal, b"").await.unwrap().stdout);
        assert!(table.contains(kept), "{table}");
        assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
    }
    let piped = node.output(&["jobs"]).await.unwrap();
    assert!(piped.contains(name) && piped.contains("HOME") && !piped.contains('…'), "{piped}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn gpus_are_found_by_their_names_in_skypilot_and_modal() {
    let gpus = "sim:2xNVIDIA A100-SXM4-80GB-80G,1xNVIDIA H100 80GB HBM3-80G,1xV100-32G";
    let mesh = mesh(&[("alpha", gpus)]).await;
    let alpha = &mesh.nodes[0];
    let run = async |gpus: &str| {
        let arguments = ["run", "-q", "--no-upload", "--gpus", gpus, "--", "true"];
        gpuvine(alpha, &arguments, b"").await
    };
    for gpus in ["A100-80GB:2", "A100-80GB-SXM", "H100-SXM", "H100!:1", "V100-32GB"] {
        let output = run(gpus).await;
        assert_eq!(code(&output), 0, "{gpus}: {}", text(&output.stderr));
    }
    for gpus in ["A100-80GB:3", "A100-40GB", "H100-NVL", "V100-16GB", "A10G"] {
        let told = text(&run(gpus).await.stderr);
        assert!(told.contains("no node in the mesh has") && !told.contains("spelling"), "{told}");
    }
    mesh.stop().await.unwrap();
}
