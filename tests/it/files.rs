//! The files of a job travel with it.

mod data;
mod direct_upload;
mod git;
pub(crate) mod inference;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::JobStatus;

use crate::support::{Fifo, call, code, gpuvine, lacks, mesh, noise, text};

/// Creates a folder with these files.
pub(crate) fn project(mesh: &Mesh, name: &str, files: &[(&str, &str)]) -> PathBuf {
    let root = mesh.root().join(name);
    for (path, text) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

pub(crate) async fn run(node: &Node, folder: &Path, line: &[&str]) -> Output {
    let line = [&["run", "-G0"], line].concat();
    call(node.gpuvine(&line).current_dir(folder), b"").await.unwrap()
}

/// All files in a folder below it.
pub(crate) fn files_in(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files_in(&path)),
            false => found.push(path),
        }
    }
    found
}

#[deadline::test]
#[ignore = "slow"]
async fn a_project_is_sent_as_it_is_and_again_only_where_it_has_changed() {
    if lacks("python3") {
        return;
    }
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let beta = &mesh.nodes[1];
    let files = [
        (".git/HEAD", ""),
        (".gitignore", "data/\n"),
        ("data/large", "12345"),
        ("lib.txt", "one"),
        ("tool", "#!/bin/sh\ncat ../lib.txt; pwd; ls ..; test -u $0 || echo \"$@\""),
        ("src/main.py", "print(open('../lib.txt').read(), __import__('sys').argv[1:])"),
    ];
    let root = project(&mesh, "project", &files);
    // The setuid bit and the pipe do not travel.
    fs::set_permissions(root.join("tool"), fs::Permissions::from_mode(0o4755)).unwrap();
    let _pipe = Fifo::new(root.join("pipe"));
    let on_alpha = ["--node", "alpha", "--", "../tool", "a b"];
    let output = run(beta, &root.join("src"), &on_alpha).await;
    let told = text(&output.stderr);
    assert_eq!(code(&output), 0, "{told}");
    let lines = text(&output.stdout);
    let lines: Vec<_> = lines.lines().collect();
    assert_eq!(lines[0], format!("one{}/src", root.display()));
    assert_eq!(lines[1..], ["lib.txt", "src", "tool", "a b"]);
    assert!(told.contains("sent 4 files, "), "{told}");
    assert!(told.contains(", left out 5 B: data/ (.gitignore), pipe (not a file)"), "{told}");

    fs::write(root.join("lib.txt"), "two").unwrap();
    let output = run(beta, &root.join("src"), &["--node", "alpha", "main.py", "--lr", "3"]).await;
    let told = text(&output.stderr);
    assert_eq!(text(&output.stdout), "two ['--lr', '3']\n", "{told}");
    assert!(told.contains("sent 1 file, 3 B (3 unchanged)"), "{told}");

    // A task gets copies. Whatever it does to them, the next one starts with the same files.
    let spoil = ["--", "sh", "-c", "cat lib.txt; for f in *; do echo x > $f; done"];
    for _ in 0..2 {
        let output = run(beta, &root, &[&["--node", "alpha"], &spoil[..]].concat()).await;
        assert_eq!(text(&output.stdout), "two");
    }
    let output = run(beta, &root, &["--", "cat", "data/large"]).await;
    let told = text(&output.stderr);
    let expected = "data/large was not sent (.gitignore); `!data/` in .gpuvineignore sends it";
    assert!(code(&output) == 1 && told.contains(expected), "{told}");
    let output = run(beta, &root.join("data"), &["--", "pwd"]).await;
    let told = text(&output.stderr);
    assert!(code(&output) == 2 && told.contains("data/ is not sent (.gitignore), so"), "{told}");
    let output = run(beta, &root, &["--no-upload", "--", "ls", "-A"]).await;
    assert_eq!((text(&output.stdout), code(&output)), (String::new(), 0));
    mesh.stop().await.unwrap();
}

/// The next job gets whole folders from the last one.
#[deadline::test]
#[ignore = "slow"]
async fn no_job_sees_what_the_last_one_did_to_the_project() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let files =
        [("a/1", "one"), ("a/in/2", "two"), ("b/3", "three"), ("c/in/4", "four"), ("5", "")];
    let root = project(&mesh, "project", &files);
    let list = "ls -lR --time-style=+ | grep -v ^total | cut -d' ' -f 1,5-; cat $(find . -type f)";
    let spoil = "mkdir a/in/new; echo x > b/more; chmod 700 c; rm 5; ln -s 3 b/link; mv a/1 a/0";
    let mut told = Vec::new();
    for script in [list, &format!("{spoil}; mkdir c/in/__pycache__"), list, list, "true", list] {
        let output = run(alpha, &root, &["-q", "--", "sh", "-c", script]).await;
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        told.push(text(&output.stdout));
    }
    assert!(told[0].contains("four") && told[0].contains("./c/in:"), "{}", told[0]);
    assert_eq!([&told[2], &told[3], &told[5]], [&told[0]; 3]);
    // One folder is now another one, and one is there twice.
    fs::write(root.join("a/in/2"), "TWO").unwrap();
    fs::create_dir_all(root.join("d/in")).unwrap();
    fs::write(root.join("d/in/4"), "four").unwrap();
    for _ in 0..2 {
        let output = run(alpha, &root, &["-q", "--", "sh", "-c", "cat a/in/* a/1 c/in/* d/*/*"]);
        assert_eq!(text(&output.await.stdout), "TWOonefourfour");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_that_waits_runs_the_code_as_it_was() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, "project", &[("a.txt", "before")]);
    let output = run(alpha, &root, &["-d", "--hold", "--", "cat", "a.txt"]).await;
    let job = text(&output.stdout).trim().to_owned();
    fs::write(root.join("a.txt"), "after").unwrap();
    alpha.output(&["release", &job]).await.unwrap();
    alpha.output(&["wait", &job]).await.unwrap();
    assert_eq!(alpha.output(&["logs", &job]).await.unwrap(), "before");
    mesh.stop().await.unwrap();
}

/// All elements of an array see the same copy: a batch has one.
#[deadline::test]
async fn the_elements_of_an_array_start_in_the_project() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let root = project(&mesh, "project", &[("7.txt", "seven"), ("8.txt", "eight")]);
    let command = ["--array", "7,8", "--", "sh", "-c", "cat $GPUVINE_ARRAY_INDEX.txt"];
    let output = run(alpha, &root, &command).await;
    let job = text(&output.stdout).trim().to_owned();
    alpha.output(&["wait", &job]).await.unwrap();
    assert_eq!(alpha.output(&["logs", &format!("{job}.8")]).await.unwrap(), "eight");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn damaged_files_are_noticed_and_sent_again() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let root = project(&mesh, "project", &[("a.txt", "whole")]);
    // Otherwise the next job would get the same copy.
    let cat = ["--node", "alpha", "--", "sh", "-c", "cat a.txt; echo >> a.txt"];
    let damage = |node: &Node| {
        let contents = files_in(&node.dir.join("files/contents"));
        contents.iter().for_each(|content| fs::write(content, "wrong").unwrap());
    };
    assert_eq!(text(&run(beta, &root, &cat).await.stdout), "whole");
    damage(alpha);
    assert_eq!(text(&run(beta, &root, &cat).await.stdout), "whole");
    damage(alpha);
    damage(beta);
    let output = run(beta, &root, &cat).await;
    assert_eq!((text(&output.stdout), code(&output)), (String::new(), 1));
    let told = text(&output.stderr);
    assert!(told.contains("was rejected") && told.contains("a.txt"), "{told}");
    assert_eq!(text(&run(beta, &root, &cat).await.stdout), "whole");
    mesh.stop().await.unwrap();
}

/// Nobody wants to send their whole home directory.
#[deadline::test]
async fn the_home_directory_is_not_sent() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let home = project(&mesh, "home", &[("notes.txt", "private"), ("project/a.txt", "a")]);
    let run = async |folder: &Path, line: &[&str]| {
        let line = [&["run", "-G0"], line].concat();
        let mut command = alpha.gpuvine(&line);
        call(command.current_dir(folder).env("HOME", &home), b"").await.unwrap()
    };
    let output = run(&home, &["--", "ls", "-A"]).await;
    let told = text(&output.stderr);
    assert_eq!((text(&output.stdout), told.lines().count()), (String::new(), 1), "{told}");
    let output = run(&home, &["--", "cat", "notes.txt"]).await;
    let told = text(&output.stderr);
    assert!(told.contains("notes.txt is not sent: nothing is sent from"), "{told}");
    assert_eq!(code(&run(&home, &["--project", ".", "--", "ls"]).await), 2);
    let output = run(&home, &["--project", "project", "--", "ls"]).await;
    assert_eq!(text(&output.stdout), "a.txt\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn much_is_sent_only_if_the_user_allows_it() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let large = "x".repeat(3_000);
    let root = project(&mesh, "project", &[("a.txt", "a"), ("data/b", &large)]);
    let output = run(alpha, &root, &["--upload-max", "1KB", "--", "ls"]).await;
    let told = text(&output.stderr);
    assert_eq!(code(&output), 2, "{told}");
    let expected = "3.0 kB is more than the limit of 1.0 kB: data/ (3.0 kB), a.txt (1 B)";
    assert!(told.contains(expected), "{told}");
    assert!(alpha.client().jobs(false).await.unwrap().is_empty());
    let output = run(alpha, &root, &["--upload-max", "4KB", "--", "ls"]).await;
    assert_eq!(text(&output.stdout), "a.txt\ndata\n");
    // What is there already does not count.
    let output = run(alpha, &root, &["--upload-max", "1KB", "--", "ls"]).await;
    assert_eq!(text(&output.stdout), "a.txt\ndata\n");
    let job = alpha.client().jobs(false).await.unwrap();
    assert!(job.iter().all(|job| job.state == JobStatus::Succeeded));
    mesh.stop().await.unwrap();
}

/// The machine that submitted it is gone for good while the job waits for a GPU.
#[deadline::test]
#[ignore = "slow"]
async fn the_files_of_a_detached_job_outlive_the_machine_that_submitted_it() {
    let mut mesh = mesh(&[("laptop", "none"), ("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let (go_on, result) =
        (Fifo::new(mesh.root().join("go-on")), Fifo::new(mesh.root().join("result")));
    let path = |fifo: &Fifo| fifo.path.to_str().unwrap().to_owned();
    let beta = mesh.node("beta").unwrap();
    let wait = ["run", "-d", "--", "sh", "-c", "read go < $0", &path(&go_on)];
    assert_eq!(code(&gpuvine(beta, &wait, b"").await), 0);
    let root = project(
        &mesh,
        "project",
        &[(".git/HEAD", ""), ("a.txt", "from the laptop"), ("src/b.txt", "")],
    );
    let laptop = mesh.node("laptop").unwrap();
    let script = "cat ../a.txt > $0";
    let line = ["run", "-d", "--name", "llama", "--", "sh", "-c", script, &path(&result)];
    let output = call(laptop.gpuvine(&line).current_dir(root.join("src")), b"").await.unwrap();
    let told = text(&output.stderr);
    assert!(code(&output) == 0 && !told.contains("keep this machine running"), "{told}");
    laptop.kill().await.unwrap();
    fs::remove_dir_all(&laptop.dir).unwrap();
    fs::remove_dir_all(&root).unwrap();
    fs::write(&go_on.path, "go\n").unwrap();
    result.written().await;
    let mut bytes = [0; 64];
    let len = result.end.try_read(&mut bytes).unwrap();
    assert_eq!(text(&bytes[..len]), "from the laptop");
    mesh.stop().await.unwrap();
}

/// Submits a job whose node has to copy a large file first. Returns the project.
async fn submit_with_large_file(mesh: &Mesh, command: &[&str]) -> PathBuf {
    let root = project(mesh, "project", &[("a.txt", "end")]);
    fs::write(root.join("large"), noise(150 << 20)).unwrap();
    let line = [&["-d", "--name", "llama", "--node", "alpha", "--"], command].concat();
    assert_eq!(code(&run(&mesh.nodes[1], &root, &line).await), 0);
    root
}

/// Both daemons are killed while the files are on their way.
#[deadline::test]
#[ignore = "slow"]
async fn a_transfer_survives_restarts_of_both_ends() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let root = submit_with_large_file(&mesh, &["sh", "-c", "cksum < large; cat a.txt"]).await;
    let beta = mesh.node("beta").unwrap();
    let is_starting = |view: &View| {
        let job = view.jobs.iter().find(|job| job.name == "llama")?;
        (job.state != JobStatus::Waiting).then_some(())
    };
    beta.until("the files are on their way", is_starting).await.unwrap();
    for name in ["alpha", "beta"] {
        let node = mesh.node(name).unwrap();
        node.kill().await.unwrap();
        node.start(None).await.unwrap();
    }
    let beta = mesh.node("beta").unwrap();
    let waited = gpuvine(beta, &["wait", "llama"], b"").await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stderr));
    let mut sum = std::process::Command::new("sh");
    let sum = sum.args(["-c", "cksum < large"]).current_dir(&root);
    let expected = sum.output().unwrap().stdout;
    let logs = gpuvine(beta, &["logs", "llama"], b"").await;
    assert_eq!(text(&logs.stdout), format!("{}end", text(&expected)));
    mesh.stop().await.unwrap();
}

/// A user who has submitted the wrong thing does not wait until all of it has arrived.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_can_be_cancelled_while_its_files_are_on_their_way() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    submit_with_large_file(&mesh, &["sleep", "600"]).await;
    let beta = mesh.node("beta").unwrap();
    assert_eq!(code(&gpuvine(beta, &["cancel", "llama"], b"").await), 0);
    assert_ne!(code(&gpuvine(beta, &["wait", "llama"], b"").await), 0);
    let alpha = mesh.node("alpha").unwrap();
    let is_free = |view: &View| view.jobs.is_empty().then_some(());
    alpha.until("nothing is left of it", is_free).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Before the fix, a node got each content that another one had if it knew the hash.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_gets_only_contents_that_its_own_node_has() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let (alpha, beta) = (&mesh.nodes[0], &mesh.nodes[1]);
    let root = project(&mesh, "project", &[(".git/HEAD", ""), ("file", "secret")]);
    assert_eq!(
        text(&run(beta, &root, &["--node", "beta", "--", "cat", "file"]).await.stdout),
        "secret"
    );
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let path = go_on.path.to_str().unwrap();
    let blocker = ["run", "-d", "--no-upload", "--", "sh", "-c", "read go < $0", path];
    let blocked = call(&mut beta.gpuvine(&blocker), b"").await.unwrap();
    assert_eq!(code(&blocked), 0, "{}", text(&blocked.stderr));
    let mut thief = alpha.gpuvine(&["run", "--name", "thief", "--", "cat", "file"]);
    let change = async {
        while !alpha.client().jobs(false).await.unwrap().iter().any(|job| job.name == "thief") {
            call(&mut alpha.gpuvine(&["status"]), b"").await.unwrap();
        }
        // Now its node only knows the hash and the size.
        for content in files_in(&alpha.dir.join("files/contents")) {
            if fs::read(&content).unwrap() == b"secret" {
                fs::write(content, "dummy!").unwrap();
            }
        }
        fs::write(path, "go\n").unwrap();
    };
    let (output, ()) = tokio::join!(call(thief.current_dir(&root), b""), change);
    let output = output.unwrap();
    let told = text(&output.stderr);
    assert!(code(&output) != 0 && output.stdout.is_empty(), "{told}");
    assert!(told.contains("`file` is not as it was when the job was submitted"), "{told}");
    mesh.stop().await.unwrap();
}

/// Parsl refuses certificates in a directory that others may enter.
#[deadline::test]
async fn a_private_directory_is_private_in_the_job() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let root = project(&mesh, "project", &[("keys/in/a", "1"), ("open/b", "2")]);
    // The second job takes over the copies of the first.
    for mode in [0o700, 0o755] {
        fs::set_permissions(root.join("keys"), fs::Permissions::from_mode(mode)).unwrap();
        let line = ["--node", "alpha", "--", "stat", "-c%a", "keys", "keys/in", "open"];
        let output = run(&mesh.nodes[1], &root, &line).await;
        assert_eq!(text(&output.stdout), format!("{mode:o}\n755\n755\n"));
    }
    mesh.stop().await.unwrap();
}
