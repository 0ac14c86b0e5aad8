//! Job files, scripts for Slurm, and files for the output. The examples are those of the docs.

use std::path::Path;

use crate::live::mesh::{Node, PATIENCE};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::OpenOptions;
use tokio::time::timeout;

use crate::support::{Fifo, call, code, mesh, text};

/// The example in this language in the docs. What it runs prints its arguments here.
fn example(language: &str) -> String {
    let docs = match language {
        "bash" => include_str!("../../docs/slurm.md"),
        _ => include_str!("../../docs/jobs/running.md"),
    };
    let (_, example) = docs.split_once(&format!("```{language}\n")).unwrap();
    example.split_once("```").unwrap().0.replace("python", "echo")
}

/// Runs `gpuvine` in a folder. Returns its standard output and standard error.
async fn run(node: &Node, folder: &Path, line: &[&str]) -> (String, String) {
    let output = call(node.gpuvine(line).current_dir(folder), b"").await.unwrap();
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    (text(&output.stdout), text(&output.stderr))
}

/// The only file in a folder: its name and its content.
fn only_file(folder: &Path) -> (String, String) {
    let mut files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let file = files.next().unwrap();
    assert!(files.next().is_none());
    let name = file.file_name().unwrap().to_str().unwrap().to_owned();
    (name, std::fs::read_to_string(&file).unwrap())
}

#[deadline::test]
async fn the_examples_of_the_docs_run() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "sim:2xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    for (language, file, line) in [
        ("toml", "job.toml", &["run", "--file", "job.toml"][..]),
        ("bash", "train.sh", &["run", "train.sh", "--epochs", "3"]),
    ] {
        let folder = mesh.root().join(language);
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join(file), example(language)).unwrap();
        let (stdout, stderr) = run(alpha, &folder, line).await;
        assert_eq!(stdout, "", "{stderr}");
        assert!(stderr.contains("runs on beta, GPUs 0 (") && stderr.contains("12h"), "{stderr}");
        let (name, content) = only_file(&folder.join("logs"));
        assert!(name.starts_with("llama-") && name.ends_with(".out"), "{name}");
        assert_eq!(content, "train.py --epochs 3\n");
    }
    mesh.stop().await.unwrap();
}

/// As with `sbatch`. Before the fix, a command was missing, and the script had no `$LR`.
#[deadline::test]
async fn a_script_for_slurm_comes_from_standard_input_and_sees_its_variables() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let submit = async |script: &str| {
        let mut program = alpha.gpuvine(&["submit"]);
        program.current_dir(mesh.root()).env("LR", "0.1");
        call(&mut program, script.as_bytes()).await.unwrap()
    };
    let submitted = submit("#!/bin/sh\n#SBATCH --job-name=piped\nsrun echo lr=$LR\n").await;
    let told = text(&submitted.stderr);
    assert_eq!(code(&submitted), 0, "{told}");
    assert!(told.contains("only LR and what -e names is sent"), "{told}");
    let (output, _) = run(alpha, mesh.root(), &["attach", "piped"]).await;
    assert_eq!(output, "lr=0.1\n");
    let refused = submit("echo\n").await;
    assert!(text(&refused.stderr).contains("standard input is not a script"), "{refused:?}");
    assert_eq!(code(&refused), 2);
    mesh.stop().await.unwrap();
}

/// Before the fix, the node did not find it: exit code 127.
#[deadline::test]
async fn a_script_without_options_is_sent_too() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let (alpha, folder) = (&mesh.nodes[0], mesh.root());
    std::fs::write(folder.join("plain.sh"), "#!/bin/sh\necho \"$GPUVINE_JOB_NAME $1\"\n").unwrap();
    for script in ["plain.sh", "./plain.sh"] {
        let (stdout, _) = run(alpha, folder, &["run", "-G0", script, "hello"]).await;
        assert_eq!(stdout, "plain.sh hello\n");
    }
    std::fs::write(folder.join("text.sh"), "echo hello\n").unwrap();
    let output = call(alpha.gpuvine(&["run", "-G0", "text.sh"]).current_dir(folder), b"").await;
    let output = output.unwrap();
    assert_eq!(code(&output), 2);
    assert!(text(&output.stderr).contains("scripts begin with `#!`"), "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// The file gets all output of a detached job, although the daemon of its home is killed meanwhile.
#[deadline::test]
#[ignore = "slow"]
async fn the_output_of_a_detached_job_arrives_in_a_file() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:2xA100-80G")]).await;
    let started = Fifo::new(mesh.root().join("started"));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    // The test reads this pipe to its end, so it knows when the output is complete.
    let output = Fifo::new(mesh.root().join("output")).path;
    let mut output = OpenOptions::new().open_receiver(&output).unwrap();
    let folder = mesh.root().to_owned();
    let script = format!("{}echo > $3; read go < $4; seq 9 >&2\n", example("bash"));
    std::fs::write(folder.join("train.sh"), script).unwrap();
    let [started_at, go_on_at] = [&started.path, &go_on.path].map(|path| path.to_str().unwrap());
    let alpha = mesh.node("alpha").unwrap();
    let line = ["submit", "-o", "output", "train.sh", "--epochs", "3", started_at, go_on_at];
    let (_, stderr) = run(alpha, &folder, &line).await;
    assert!(stderr.contains("train.sh: ignored --partition\n"), "{stderr}");
    started.written().await;
    alpha.kill().await.unwrap();
    alpha.start(None).await.unwrap();
    std::fs::write(&go_on.path, "go\n").unwrap();
    let mut read = Vec::new();
    let all = async {
        // Before its first writer, the pipe looks as if it had ended.
        output.readable().await.unwrap();
        output.read_to_end(&mut read).await.unwrap();
    };
    timeout(PATIENCE, all).await.expect("the output ends");
    let expected =
        format!("train.py --epochs 3 {started_at} {go_on_at}\n1\n2\n3\n4\n5\n6\n7\n8\n9\n");
    assert_eq!(text(&read), expected);
    mesh.stop().await.unwrap();
}
