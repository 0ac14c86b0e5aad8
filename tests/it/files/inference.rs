//! A command works without options: gpuvine finds its inputs, its results and its GPUs.

mod mentions;
pub(crate) mod outside;
pub(crate) mod question;
mod secrets;

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::live::mesh::Node;
use crate::results::{gpuvine, project, read};
use crate::support::{call, code, mesh, text};

/// Resumes from `out/step`, and prints its data.
const TRAIN: &str = "cat data/train.bin; mkdir -p out; step=$(cat out/step 2>&-)
    echo $((step + 1)) > out/step";

const PROJECT: [(&str, &str); 3] =
    [(".gitignore", "*.bin\nout/\n"), ("data/train.bin", "tokens"), ("train.sh", TRAIN)];

/// The outputs of a command of gpuvine that succeeds. Its words have no spaces.
async fn succeeds(node: &Node, folder: &Path, line: &str) -> (String, String) {
    let output = gpuvine(node, folder, &line.split(' ').collect::<Vec<_>>()).await;
    assert_eq!(code(&output), 0, "{line}: {}", text(&output.stderr));
    (text(&output.stdout), text(&output.stderr))
}

#[deadline::test]
async fn new_files_come_home_and_nothing_else_changes() {
    let mesh = mesh(&[("alpha", "none"), ("laptop", "none")]).await;
    let laptop = &mesh.nodes[1];
    let script = "mkdir -p runs .vscode; echo $1 > runs/$1.pt; echo job > notes; rm gone
        echo x > conftest.py; echo x > .vscode/tasks.json; echo x > tool; chmod +x tool";
    let root = project(&mesh, &[("train.sh", script), ("notes", "mine"), ("gone", "mine")]);

    let (_, told) = succeeds(laptop, &root, "run -G0 --node alpha sh train.sh attached").await;
    assert!(told.contains("received 1 file, 9 B: runs/"), "{told}");
    assert!(told.contains("left on the node: notes (would replace your files)"), "{told}");
    let (job, _) = succeeds(laptop, &root, "submit -G0 --node alpha sh train.sh detached").await;
    succeeds(laptop, &root, &format!("wait {}", job.trim())).await;
    succeeds(laptop, &root, "run -G0 --node alpha --no-auto sh train.sh off").await;

    assert_eq!(read(root.join("runs/attached.pt")), "attached\n");
    assert_eq!(read(root.join("runs/detached.pt")), "detached\n");
    assert_eq!([read(root.join("notes")), read(root.join("gone"))], ["mine", "mine"]);
    for path in ["runs/off.pt", "conftest.py", ".vscode", "tool"] {
        assert!(!root.join(path).exists(), "{path}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn without_a_yes_a_job_starts_without_the_new_files_of_the_job_before_it() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let script = "set -e; mkdir out; echo $1 > out/last.pt; echo $1 > logs/$1";
    let root = project(&mesh, &[("train.sh", script), ("look.sh", "cat out/last.pt")]);
    fs::create_dir(root.join("logs")).unwrap();

    succeeds(alpha, &root, "run -G0 sh train.sh 1").await;
    let (_, told) = succeeds(alpha, &root, "run -G0 -J second sh train.sh 2").await;
    assert!(told.contains("the job runs without logs/1, out/last.pt; to add"), "{told}");
    let told = text(&gpuvine(alpha, &root, &["run", "-G0", "sh", "look.sh"]).await.stderr);
    assert!(told.contains("was not sent (a result of an earlier job)"), "{told}");
    assert_eq!(succeeds(alpha, &root, "run -G0 --auto sh look.sh").await.0, "2\n");
    succeeds(alpha, &root, "pull second").await;
    assert_eq!(succeeds(alpha, &root, "run -G0 sh look.sh").await.0, "2\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_with_out_resumes_from_a_plain_job() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &PROJECT);
    for (line, step) in [("run -G0 sh train.sh", "1\n"), ("run -G0 --out out sh train.sh", "2\n")] {
        succeeds(&mesh.nodes[0], &root, line).await;
        assert_eq!(read(root.join("out/step")), step);
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_after_one_with_inferred_results_gets_its_files_and_no_private_ones() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let rules = [(".gitignore", "*.json\nout"), (".gpuvineignore", "private.txt")];
    let root =
        project(&mesh, &[&rules[..], &[("first.sh", "mkdir -p out; touch out/$1")]].concat());
    for (options, file) in [("--array 0", "a.bin"), ("-d", "b.py")] {
        let line = format!("submit -G0 --auto {options} sh first.sh {file}");
        let job = succeeds(alpha, &root, &line).await.0;
        succeeds(alpha, &root, &format!("wait {}", job.trim())).await;
        for private in ["kaggle.json", "private.txt"] {
            fs::write(root.join(private), "").unwrap();
        }

        let line = format!("run -G0 --no-auto --after {} ls . out", job.trim());
        let (printed, told) = succeeds(alpha, &root, &line).await;
        assert!(printed.starts_with(".:\nfirst.sh\nout\n\n"), "{printed} {told}");
        assert!(printed.contains(file), "{printed} {told}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn new_files_above_the_limit_stay_on_the_node_and_the_job_succeeds() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[("train.sh", "truncate -s 3G huge.pt")]);
    let (_, told) = succeeds(&mesh.nodes[0], &root, "run -G0 sh train.sh").await;
    assert!(told.contains("huge.pt (without --out, the limits are 2"), "{told}");
    assert!(told.contains("gpuvine pull") && !root.join("huge.pt").exists(), "{told}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn with_a_yes_a_job_has_ignored_data_and_resumes() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, &PROJECT);

    let (printed, told) = succeeds(alpha, &root, "run -G0 sh train.sh").await;
    assert!(printed.is_empty() && told.contains("runs without data/train.bin; "), "{told}");
    for step in ["2\n", "3\n"] {
        assert_eq!(succeeds(alpha, &root, "run -G0 --auto sh train.sh").await.0, "tokens");
        assert_eq!(read(root.join("out/step")), step);
    }

    let mut run = alpha.gpuvine(&["run", "-G0", "sh", "train.sh"]);
    let output = call(run.current_dir(&root).env("GPUVINE_AUTO", "1"), b"").await.unwrap();
    assert_eq!(
        (text(&output.stdout), read(root.join("out/step"))),
        ("tokens".into(), "4\n".into())
    );

    fs::write(root.join("gpuvine.toml"), "auto = true").unwrap();
    let output = gpuvine(alpha, &root, &["run", "-G0", "sh", "train.sh"]).await;
    assert_eq!((code(&output), text(&output.stdout)), (2, String::new()));
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn no_key_leaves_because_of_a_guess() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let home = mesh.root().join("home");
    let ignored = ".env*\ndata/\nsecrets/\n*.json\n*.yaml\nwandb_key.txt\n";
    let keys = [
        "project/.env",
        "project/.env.bak",
        "project/data/.netrc",
        "project/data/id_rsa",
        "project/data/login.yaml",
        "project/kaggle.json",
        "project/secrets/a.bin",
        "project/wandb_key.txt",
        "home/.bashrc",
        "home/.ssh/id_dummy",
        "home/datasets/.env",
        "home/datasets/server.pem",
    ];
    let look = r#"grep -Rs dummy-ke[y] . "$@"; cat data/train.bin $1/train.bin"#;
    let root = project(&mesh, &[(".gitignore", ignored), ("look.sh", look)]);
    let data = ["project/data/train.bin", "home/datasets/train.bin"];
    for (paths, content) in [(&keys[..], "password: dummy-key"), (&data, "data ")] {
        for path in paths.iter().map(|path| mesh.root().join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }
    std::os::unix::fs::symlink(home.join(".ssh"), root.join("linked")).unwrap();

    // The test's own paths are visible to a task that is not isolated, but `~` is not.
    let line =
        "run -G0 --auto sh look.sh ~/datasets ~/.ssh ~/.ssh/id_dummy ~/.bashrc ~/ linked .env";
    let mut run = mesh.nodes[0].gpuvine(&line.split(' ').collect::<Vec<_>>());
    let output = call(run.current_dir(&root).env("HOME", &home), b"").await.unwrap();
    assert_eq!(text(&output.stdout), "data data ", "{}", text(&output.stderr));
    for key in keys {
        assert_eq!(read(mesh.root().join(key)), "password: dummy-key");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn explain_has_each_part_of_the_decision_with_its_reason() {
    let mesh = mesh(&[("alpha", "sim:4xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let launch = ("launch.sh", "torchrun --nproc_per_node=4 train.py");
    let built = [("target/CACHEDIR.TAG", ""), ("target/model.bin", "")];
    let more = [launch, (".gitignore", "*.bin\n.env\ntarget"), (".env", "A=1"), built[0], built[1]];
    let root = project(&mesh, &[&PROJECT[..], &more].concat());

    let (_, told) = succeeds(alpha, &root, "run --explain sh launch.sh").await;
    let (always, after_yes) = told.split_once("after a yes, or with --auto").unwrap();
    assert!(always.contains("leave out   .env: hidden") && always.contains("new files"), "{told}");
    assert!(always.contains("target/: git ignores it, and it is code or the output"), "{told}");
    assert!(after_yes.contains("send        data/train.bin (6 B): data that git"), "{told}");

    for (options, gpus) in [("--auto", 4), ("--auto -G2", 2), ("--no-auto", 1)] {
        let line = format!("run --explain --json {options} sh launch.sh");
        let json: Value = serde_json::from_str(&succeeds(alpha, &root, &line).await.0).unwrap();
        assert_eq!(json["nodes"][0]["gpus"].as_array().unwrap().len(), gpus, "{json}");
        let occupies = |reason: &Value| reason["action"] == "occupy" && reason["applies"] == true;
        let reasons = json["decision"].as_array().unwrap();
        assert_eq!(reasons.iter().any(occupies), gpus == 4, "{json}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_hint_for_a_missing_file_has_the_command_that_sends_it() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let files = [(".gitignore", "*.cfg"), ("local.cfg", "mine"), ("train.sh", "cat local.cfg")];
    let root = project(&mesh, &files);

    let told = text(&gpuvine(alpha, &root, &["run", "-G0", "sh", "train.sh"]).await.stderr);
    assert!(told.contains("local.cfg is on this machine, but was not sent (.gitignore)"), "{told}");
    let advice = told.lines().find_map(|line| line.split_once("to send it: gpuvine ")).unwrap().1;
    assert_eq!(succeeds(alpha, &root, advice).await.0, "mine");
    mesh.stop().await.unwrap();
}
