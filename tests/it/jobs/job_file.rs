//! Job files, scripts for Slurm, and files for the output. The examples are those of the docs.

use std::path::Path;

use crate::live::mesh::{Node, PATIENCE};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::OpenOptions;
use tokio::time::timeout;

use crate::files::project;
use crate::support::{Fifo, call, code, mesh, text};

/// The example in this language in the docs. What it runs prints its arguments here.
fn example(language: &str) -> String {
    let docs = match language {
        "bash" => include_str!("../../../docs/slurm.md"),
        _ => include_str!("../../../docs/jobs/running.md").split_once("## Job files").unwrap().1,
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
    assert!(
        text(&output.stderr).contains("begin the script with `#!`"),
        "{}",
        text(&output.stderr)
    );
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

/// Before the fix, the file was not read, and nothing said so.
#[deadline::test]
async fn the_options_of_a_project_apply_although_it_is_not_sent() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let options = "gpus = 2\ntime = '3h'\nenv.A = 'b'\nout = 'runs'\ndata = 'set'\ndeps = 'r.txt'";
    let show = "echo $GPUVINE_GPU_COUNT $A; ls set 2>/dev/null; true";
    let script = format!("#!/bin/sh\n#SBATCH --chdir=/\n{show}");
    let files = [("gpuvine.toml", options), ("set/x", "1"), ("job.sh", script.as_str())];
    let folder = project(&mesh, "project", &files);
    for (line, winner) in [
        (&["run", "--chdir", "/", "sh", "-c", show][..], "--chdir"),
        (&["run", "--no-upload", "sh", "-c", show], "--no-upload"),
        (&["run", "job.sh"], "--chdir"),
    ] {
        let (printed, told) = run(&mesh.nodes[0], &folder, line).await;
        assert_eq!(printed, "2 b\n", "{told}");
        let lost = format!("{winner} overrides --data, --deps, --out of gpuvine.toml\n");
        assert!(told.contains(&lost) && told.contains("3h"), "{told}");
    }
    mesh.stop().await.unwrap();
}

/// The options of a file, those that are typed, and a part of the job as `--explain` repeats it.
const OVERRIDES: [(&str, &str, &str); 22] = [
    ("gpus = 'a100:2'", "--gpu-model h100", "--gpus=h100:2"),
    ("gpus = 'a100:80G:2'", "--gpu-mem 40G", "--gpus=a100:40G:2"),
    ("gpu-model = 'a100'\ngpu-mem = '80G'", "-G h100:40G:2", "--gpus=h100:40G:2"),
    ("gpus-per-task = 'a100:1'", "--gpu-model h100", "--gpus=h100:1"),
    ("share = true\ngpu-mem = '8G'\ngpu-cap = 8.0", "-G0", "--gpus=0 -- "),
    ("gpus = 0", "--gpu-model h100", "--gpus=h100:1"),
    ("share = true\ngpu-mem = '8G'", "--exclusive", "--exclusive"),
    ("exclusive = true", "--share --gpu-mem 8G", "--share"),
    ("gpus = '1..2'", "--exclusive", "--gpus=1 "),
    ("gpus = '1..2'", "-N2", "--gpus=1 "),
    ("node = 'alpha'", "-N2", "--nodes=2"),
    ("nodes = 2\nkeep-going = true", "--node alpha", "--node=alpha"),
    ("array = '0-3'", "-N2", "--nodes=2"),
    ("exclude = 'alpha'", "--node alpha", "--node=alpha -- "),
    ("node = 'alpha'", "-x alpha", "--gpus=1 '--where"),
    ("mem = '2G'", "--mem-per-gpu 1G", "--mem=1G"),
    ("cpus-per-gpu = 2", "-c1", "--cpus=1"),
    ("ntasks = 4", "--ntasks-per-node 2 -c1", "--cpus=2"),
    ("image = 'a'\nshm-size = '1G'", "--deps none", "--gpus=1 -- "),
    ("data = 'set'", "--out set/", "--out=set/"),
    ("out = 'set'", "--data ./set", "--data=./set"),
    ("data = 'set'\nout = 'runs'", "--chdir /", "--chdir=/"),
];

/// Before the fix, most of these were refused as contradictions, and in the others the file won.
async fn the_command_line_overrides(file: &str, names_file: &[&str]) {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let folder = project(&mesh, "project", &[("set/x", "1")]);
    for (options, typed, expected) in OVERRIDES {
        std::fs::write(folder.join(file), options).unwrap();
        let mut command = mesh.nodes[0].gpuvine(&["run", "--explain"]);
        command.args(names_file).args(typed.split(' ')).arg("true").current_dir(&folder);
        let told = text(&call(&mut command, b"").await.unwrap().stderr);
        let job = told.split_once("not submitted: ").map(|(_, job)| job);
        assert!(job.is_some_and(|job| job.contains(expected)), "{options} and {typed}: {told}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_command_line_overrides_the_project() {
    the_command_line_overrides("gpuvine.toml", &[]).await;
}

#[deadline::test]
async fn the_command_line_overrides_a_job_file() {
    the_command_line_overrides("job.toml", &["--file", "job.toml"]).await;
}

#[deadline::test]
async fn a_script_overrides_the_project_and_one_source_cannot_contradict_itself() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let script = "#!/bin/sh\n#SBATCH --gpus=a100:2\n";
    let folder = project(&mesh, "project", &[("job.sh", script)]);
    for (options, typed, expected) in [
        ("gpus = 1\ngpu-model = 'h100'", "job.sh", "--gpus=a100:2"),
        ("", "--gpu-model h100 job.sh", "--gpus=h100:2"),
        ("gpus = 'a100:2'\ngpu-model = 'h100'", "true", "contradict each other"),
        ("share = true\nexclusive = true", "true", "--share cannot be used with --exclusive"),
    ] {
        std::fs::write(folder.join("gpuvine.toml"), options).unwrap();
        let mut command = mesh.nodes[0].gpuvine(&["run", "--explain"]);
        command.args(typed.split(' ')).current_dir(&folder);
        let told = text(&call(&mut command, b"").await.unwrap().stderr);
        assert!(told.contains(expected), "{options} and {typed}: {told}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_project_sets_upload_max_but_only_its_user_confirms_a_large_upload() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let folder = project(&mesh, "project", &[("gpuvine.toml", "upload-max = '1TB'")]);
    assert_eq!(run(alpha, &folder, &["run", "ls"]).await.0, "gpuvine.toml\n");

    for (limit, bytes, refusal) in [
        ("1TB", 201_000_000, "201.0 MB is more than the limit of 200.0 MB"),
        ("1kB", 5_000, "5.0 kB is more than the limit of 1.0 kB"),
    ] {
        std::fs::write(folder.join("gpuvine.toml"), format!("upload-max = '{limit}'")).unwrap();
        std::fs::File::create(folder.join("large")).unwrap().set_len(bytes).unwrap();
        let output = call(alpha.gpuvine(&["run", "ls"]).current_dir(&folder), b"").await.unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(text(&output.stderr).contains(refusal), "{output:?}");
    }

    let (listed, _) = run(alpha, &folder, &["run", "--upload-max=1MB", "ls"]).await;
    assert_eq!(listed, "gpuvine.toml\nlarge\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_mistake_in_a_project_does_not_stop_a_job_that_does_not_use_the_project() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let folder = project(&mesh, "project", &[("gpuvine.toml", "port = 80")]);
    for option in ["--no-upload", "--chdir=/"] {
        let (printed, message) =
            run(&mesh.nodes[0], &folder, &["run", "-q", option, "echo", "ran"]).await;
        assert_eq!(printed, "ran\n");
        assert_eq!(
            message,
            "gpuvine: ignored the options of the project: gpuvine.toml line 1: a project cannot \
             set `port`; if you want that, use the command line or --file\n"
        );
    }
    mesh.stop().await.unwrap();
}
