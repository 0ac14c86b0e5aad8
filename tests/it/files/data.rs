//! `--data`: large inputs that all jobs of a user on a node share.

use std::fs::{File, TryLockError};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, Program, View};
use futures::future::select_ok;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{Receiver, channel};

use crate::files::{project, run};
use crate::security::isolation::each_kind;
use crate::support::{
    Fifo, call, code, gpuvine, lacks, mesh, mesh_of_users, program, skipped, text,
};

mod hub;
mod urls;

/// Prints which file it is, and tries to change the data.
const SPOIL: &str = "
cat data/set/x; stat -Lc ' %i' data/set/x; ls data
for change in 'touch new' 'touch x' 'chmod u+w x .' 'rm x' 'mv x y' 'mkdir z'; do
    (cd data/set && $change) 2> /dev/null && echo $change
done
(echo y > data/set/x) 2> /dev/null && echo written
umount data/set 2> /dev/null && echo uncovered
mount -o remount,bind,rw data/set 2> /dev/null && echo remounted
echo end";

/// Runs [`SPOIL`] twice. Both tasks see the same file, whatever the first one has done.
async fn share(mesh: &Mesh) {
    let alpha = &mesh.nodes[0];
    let files = [
        (".gitignore", "data/\n"),
        ("data/other", "not sent"),
        ("data/set/.gitignore", "*"),
        ("data/set/__pycache__/a.pyc", "1"),
        ("data/set/x", "12345"),
        ("main.py", ""),
    ];
    let root = project(mesh, "project", &files);
    let spoil = ["-v", "--data", "data/set", "--", "sh", "-c", SPOIL];
    let first = run(alpha, &root, &spoil).await;
    let told = text(&first.stderr);
    let lines = text(&first.stdout);
    let lines: Vec<&str> = lines.lines().collect();
    assert!(lines[0].starts_with("12345 ") && lines[1] == "set", "{lines:?} {told}");
    assert!(!lines.contains(&"uncovered") && !lines.contains(&"remounted"), "{lines:?}");
    let expected = "data/set/: sent 2 files, 6 B";
    assert!(told.contains(expected) && told.contains("left out 8 B: data/other"), "{told}");
    assert!(told.contains("left out 1 B: __pycache__/ (not data)"), "{told}");
    let second = run(alpha, &root, &spoil).await;
    assert_eq!(second.stdout, first.stdout, "{}", text(&second.stderr));
    assert!(text(&second.stderr).contains("nothing to send: 2 files are unchanged"));
    stays(alpha, &root).await;
}

/// Before the fix, a node could remove the data of a running task.
async fn stays(alpha: &Node, root: &Path) {
    let line = ["run", "-q", "-G0", "--data", "data/set", "--", "sh", "-c", "echo; read end"];
    let mut run = alpha.gpuvine(&line);
    run.current_dir(root).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut run = run.spawn().unwrap();
    run.stdout.as_mut().unwrap().read_exact(&mut [0]).await.unwrap();
    let caches = std::fs::read_dir(alpha.dir.join("tasks/caches")).unwrap().flatten();
    let data = caches.filter(|it| it.file_name().to_string_lossy().starts_with("data-"));
    let data: Vec<_> = data.map(|it| File::open(it.path()).unwrap().try_lock()).collect();
    assert!(matches!(data[..], [Err(TryLockError::WouldBlock)]), "{data:?}");
    drop(run.stdin.take());
    run.wait().await.unwrap();
}

#[deadline::test]
async fn tasks_share_data_and_cannot_change_it() {
    each_kind(share).await;
}

/// Only root can give up the right to create namespaces.
#[deadline::test]
#[ignore = "slow"]
async fn without_namespaces_data_is_protected_by_its_permissions() {
    if !rustix::process::geteuid().is_root() {
        return skipped("a test without namespaces: only root can give up its rights");
    }
    let prefix = vec!["--bounding-set=-sys_admin".into(), program().path.into()];
    let program = Program { path: "setpriv".into(), prefix };
    let mut mesh = Mesh::empty().unwrap();
    let user = ["--gpus", "none", "--task-user", "nobody"];
    mesh.add(&program, "alpha", &user).await.unwrap();
    share(&mesh).await;
    mesh.stop().await.unwrap();
}

/// The data is outside of the project, or behind a link in it. The job has no other files.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_goes_where_its_data_is() {
    let mesh = mesh(&[("laptop", "none"), ("alpha", "none"), ("beta", "none")]).await;
    let laptop = &mesh.nodes[0];
    let root = project(&mesh, "project", &[("main.py", "")]);
    let data = project(&mesh, "disk/set", &[("a/x", "12345")]);
    let named = data.to_str().unwrap();
    let name = "echo $GPUVINE_NODE; cat set/a/x";
    for node in ["beta", "laptop", "alpha"] {
        let set = project(&mesh, &format!("disk-{node}/set"), &[("a/x", node)]);
        let set = set.to_str().unwrap();
        let there = ["--data", set, "--node", node, "--no-upload", "--", "ls"];
        let output = run(laptop, &root, &there).await;
        assert_eq!((code(&output), text(&output.stdout)), (0, "set\n".into()));
        let told = format!("{set} is set/ in the job: sent 1 file, ");
        assert!(text(&output.stderr).contains(&told), "{}", text(&output.stderr));
        for _ in 0..2 {
            let output = run(laptop, &root, &["--data", set, "--", "sh", "-c", name]).await;
            let told = text(&output.stderr);
            assert_eq!(text(&output.stdout), format!("{node}\n{node}"), "{told}");
        }
    }
    symlink(&data, root.join("linked")).unwrap();
    let line = ["--data", "linked", "--array", "0-3", "--", "cat", "linked/a/x"];
    let output = run(laptop, &root, &line).await;
    let job = text(&output.stdout).trim().to_owned();
    laptop.output(&["wait", &job]).await.unwrap();
    assert_eq!(laptop.output(&["logs", &format!("{job}.3")]).await.unwrap(), "12345");
    let output = run(laptop, &root, &["--data", named, "--data", named, "--", "ls"]).await;
    assert_eq!(code(&output), 2, "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// The data of a detached job is not copied with its record. A node that has it needs nobody.
#[deadline::test]
#[ignore = "slow"]
async fn without_its_first_home_a_job_runs_only_where_its_data_is() {
    let nodes =
        [("laptop", "ada", "cpu"), ("alpha", "ada", "cpu"), ("beta", "ada", "sim:1xA100-80G")];
    let mut mesh = mesh_of_users(&nodes).await;
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let root = project(&mesh, "project", &[("known/x", "12345"), ("new/x", "1")]);
    let laptop = mesh.node("laptop").unwrap();
    let submit = async |line: &[&str]| {
        let line = [&["run", "-G1"], line].concat();
        call(laptop.gpuvine(&line).current_dir(&root), b"").await.unwrap()
    };
    assert_eq!(code(&submit(&["--data", "known", "--", "true"]).await), 0);
    // With this limit, beta is reserved for the next job, and fetches no data of the one after it.
    let wait = ["-d", "--time=30m", "--", "sh", "-c", "read go < $0", go_on.path.to_str().unwrap()];
    assert_eq!(code(&submit(&wait).await), 0);
    for name in ["known", "new"] {
        let line = ["-d", "--name", name, "--data", name, "--", "sh", "-c", "cat */x"];
        let output = submit(&line).await;
        let told = text(&output.stderr);
        assert_eq!(code(&output), 0, "{told}");
    }
    laptop.kill().await.unwrap();
    std::fs::remove_dir_all(&laptop.dir).unwrap();
    std::fs::write(&go_on.path, "go\n").unwrap();
    let beta = mesh.node("beta").unwrap();
    let waited = gpuvine(beta, &["wait", "known"], b"").await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stderr));
    // It waits for a node that has the data. One of the nodes that are left is its home.
    let says_why = |view: &View| {
        let job = view.jobs.iter().find(|job| job.name == "new")?;
        job.reason.as_ref().and_then(|why| why.contains("submit it again").then_some(()))
    };
    let left = mesh.nodes.iter().filter(|node| node.name != "laptop");
    let missing = left.map(|node| Box::pin(node.until("the data is missing", says_why)));
    select_ok(missing).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Serves `DATA` at `/set.bin`, and loses the connection in the middle of the first answer. Returns
/// its address, and the requests that it gets.
async fn web_server() -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let (asked, requests) = channel(10);
    tokio::spawn(async move {
        let mut sent = 0;
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = BufReader::new(stream);
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut request).await.unwrap(), 0);
            }
            let range = request.lines().find_map(|it| it.strip_prefix("Range: bytes="));
            let start = range.map_or(0, |range| range.split('-').next().unwrap().parse().unwrap());
            let (status, body) = match request.starts_with("GET /set.bin") {
                true if start > 0 => ("206 Partial Content", &DATA[start..]),
                true => ("200 OK", DATA),
                false => ("404 Not Found", &b""[..]),
            };
            let end = DATA.len();
            let range = format!("Content-Range: bytes {start}-{}/{end}", end - 1);
            let head = format!(
                "HTTP/1.1 {status}\r\nETag: \"1\"\r\nContent-Length: {}\r\n{range}\r\n",
                body.len()
            );
            stream.write_all(format!("{head}Connection: close\r\n\r\n").as_bytes()).await.unwrap();
            let until = if sent == 0 { body.len() / 2 } else { body.len() };
            stream.write_all(&body[..until]).await.unwrap();
            sent += 1;
            // Fails if the test has ended.
            let _ = asked.send(request).await;
        }
    });
    (address, requests)
}

/// What [`web_server`] serves.
const DATA: &[u8] = b"0123456789";

#[deadline::test]
#[ignore = "slow"]
async fn a_node_downloads_data_once_and_continues_after_a_lost_connection() {
    if lacks("curl") {
        return;
    }
    let mesh = mesh(&[("laptop", "none"), ("alpha", "sim:1xA100-80G")]).await;
    let (server, mut requests) = web_server().await;
    let address = format!("{server}/set.bin?key=1");
    let root = project(&mesh, "project", &[("main.py", "")]);
    let read = ["-v", "--data", &address, "--", "sh", "-c", "cat set/*; echo > set/new"];
    for _ in 0..2 {
        let output = run(&mesh.nodes[0], &root, &read).await;
        let told = text(&output.stderr);
        assert_eq!(output.stdout, DATA, "{told}");
        assert!(told.contains(&format!("{server}/set.bin is set/set.bin in the job")), "{told}");
    }
    let (first, second) = (requests.recv().await.unwrap(), requests.recv().await.unwrap());
    assert!(!first.contains("Range") && second.contains("Range: bytes=5-"), "{first}{second}");
    assert!(requests.recv().await.unwrap().contains("Range: bytes=0-0"));
    assert!(requests.try_recv().is_err(), "the second job has downloaded it again");
    let missing = format!("{server}/missing");
    let output = run(&mesh.nodes[0], &root, &["--data", &missing, "--", "true"]).await;
    let told = text(&output.stderr);
    assert!(told.contains("missing: The requested URL returned error: 404"), "{told}");
    assert_eq!(code(&output), 1, "{told}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_node_gets_data_from_another_one_that_has_it() {
    let mesh = mesh(&[("laptop", "none"), ("alpha", "none"), ("beta", "none")]).await;
    let laptop = &mesh.nodes[0];
    let root = project(&mesh, "project", &[("set/x", "12345")]);
    for node in ["alpha", "beta"] {
        let output =
            run(laptop, &root, &["--node", node, "--data", "set", "--", "cat", "set/x"]).await;
        assert_eq!(text(&output.stdout), "12345", "{output:?}");
        if node == "alpha" {
            // The laptop cannot send it a second time.
            let stored = crate::files::files_in(&laptop.dir.join("files/contents"));
            stored.iter().for_each(|file| std::fs::write(file, "wrong").unwrap());
            // A later report of alpha has the data, too.
            mesh.nodes[1].output(&["drain"]).await.unwrap();
            let knows = |view: &View| {
                view.nodes
                    .iter()
                    .any(|it| it.state != gpuvine::api::NodeStatus::Serving)
                    .then_some(())
            };
            mesh.nodes[2].until("beta has that report", knows).await.unwrap();
        }
    }
    mesh.stop().await.unwrap();
}

/// Prints all that a program can see of a data set.
const LIST: &str = "cd set; export LC_ALL=C; \
                    find . -type d -print -o -printf '%p %y %l %T@\\n' | sort | cksum; \
                    find . -type f | sort | xargs cat | cksum; ./0/run";

/// A data set that travels in packs.
fn many_files(root: &Path) {
    for number in 0..5_000 {
        let folder = root.join(format!("set/{}", number % 7));
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(format!("é-{number}")), number.to_string()).unwrap();
    }
    std::fs::create_dir(root.join("set/empty")).unwrap();
    std::fs::write(root.join("set/1/nothing"), "").unwrap();
    std::fs::write(root.join("set/2/large"), vec![7; 2 << 20]).unwrap();
    std::fs::write(root.join("set/0/run"), "#!/bin/sh\necho runs").unwrap();
    let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(root.join("set/0/run"), executable).unwrap();
    symlink("../2/large", root.join("set/3/link")).unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn many_small_files_arrive_in_packs_and_are_repaired() {
    let mut mesh = mesh(&[("laptop", "none"), ("alpha", "none")]).await;
    let root = project(&mesh, "project", &[("main.py", "")]);
    many_files(&root);
    let compare = async |laptop: &Node| {
        let here = std::process::Command::new("sh").args(["-c", LIST]).current_dir(&root).output();
        let line = ["-v", "--node", "alpha", "--data", "set", "--", "sh", "-c", LIST];
        let output = run(laptop, &root, &line).await;
        assert_eq!(text(&output.stdout), text(&here.unwrap().stdout), "{output:?}");
        text(&output.stderr)
    };
    let told = compare(&mesh.nodes[0]).await;
    assert!(told.contains("set/: sent 5003 files, "), "{told}");
    let stored = crate::files::files_in(&mesh.nodes[1].dir.join("files/contents"));
    assert!(stored.len() < 50, "{}", stored.len());
    let told = compare(&mesh.nodes[0]).await;
    assert!(told.contains("nothing to send: 5003 files are unchanged"), "{told}");

    // The disk damages a file and its pack while the daemon is off.
    let alpha = mesh.node("alpha").unwrap();
    alpha.kill().await.unwrap();
    let caches = std::fs::read_dir(alpha.dir.join("tasks/caches")).unwrap().flatten();
    let file = caches.map(|it| it.path().join("3/é-3")).find(|it| it.exists()).unwrap();
    for file in stored.iter().chain([&file]) {
        std::fs::set_permissions(file, std::os::unix::fs::PermissionsExt::from_mode(0o644))
            .unwrap();
        std::fs::write(file, "x").unwrap();
    }
    alpha.start(None).await.unwrap();
    mesh.settle().await.unwrap();
    compare(&mesh.nodes[0]).await;

    std::fs::write(root.join("set/4/é-4"), "changed").unwrap();
    let told = compare(&mesh.nodes[0]).await;
    assert!(told.contains(" unchanged)"), "{told}");
    mesh.stop().await.unwrap();
}

/// Has a content with so many bytes.
fn has_content(node: &Node, bytes: u64) -> bool {
    let stored = crate::files::files_in(&node.dir.join("files/contents"));
    stored.iter().any(|file| file.metadata().is_ok_and(|found| found.len() == bytes))
}

#[deadline::test]
#[ignore = "slow"]
async fn a_node_gets_the_data_of_its_next_job_while_its_gpu_is_in_use() {
    let mesh = mesh(&[("laptop", "none"), ("alpha", "sim:1xA100-80G")]).await;
    let (laptop, alpha) = (&mesh.nodes[0], &mesh.nodes[1]);
    let root = project(&mesh, "project", &[("set/x", &"1".repeat(12_345))]);
    let first = alpha.output(&["submit", "-G1", "--", "sleep", "1000"]).await.unwrap();
    let runs = |view: &View| crate::support::all_free(view).is_none().then_some(());
    laptop.until("the GPU is in use", runs).await.unwrap();
    let start = tokio::time::Instant::now();
    let mut next =
        laptop.gpuvine(&["run", "-q", "-G1", "--data", "set", "--", "wc", "-c", "set/x"]);
    let next = next.current_dir(&root).stdout(Stdio::piped()).spawn().unwrap();
    while !has_content(alpha, 12_345) {
        // A request takes some time, and fails when the daemon is gone.
        alpha.output(&["status"]).await.unwrap();
        assert!(start.elapsed() < crate::live::mesh::PATIENCE, "the data has not arrived");
    }
    alpha.output(&["cancel", first.trim()]).await.unwrap();
    assert_eq!(text(&next.wait_with_output().await.unwrap().stdout), "12345 set/x\n");
    mesh.stop().await.unwrap();
}

/// The laptop has no room in its store, so the command itself sends the data.
#[deadline::test]
async fn large_data_leaves_no_copy_on_the_machine_of_its_user() {
    let mut mesh = Mesh::empty().unwrap();
    std::fs::create_dir(mesh.root().join("laptop")).unwrap();
    std::fs::write(mesh.root().join("laptop/config.toml"), "files_max_bytes = 10000\n").unwrap();
    mesh.add(&program(), "laptop", &crate::support::laptop_options()).await.unwrap();
    for name in ["alpha", "beta"] {
        mesh.add(&program(), name, &["--gpus", "none"]).await.unwrap();
    }
    mesh.settle().await.unwrap();
    let laptop = &mesh.nodes[0];
    let root = project(&mesh, "project", &[("set/x", &"1".repeat(12_345))]);
    let count = async |place: &[&str]| {
        let line = [place, &["--data", "set", "--", "wc", "-c", "set/x"]].concat();
        let output = run(laptop, &root, &line).await;
        assert!(text(&output.stdout).contains("12345 set/x\n"), "{output:?}");
        text(&output.stderr)
    };
    let (told, _) = tokio::join!(count(&["--node", "alpha"]), count(&["--node", "beta"]));
    assert!(told.contains("1 file, 12.3 kB, which must stay unchanged"), "{told}");
    assert!(!has_content(laptop, 12_345));
    count(&["--node", "laptop"]).await;
    mesh.stop().await.unwrap();
}

/// All nodes of a test see the same folders, so the one that is missing is missing on all.
#[deadline::test]
#[ignore = "slow"]
async fn data_that_nodes_have_is_named_and_not_sent() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let alpha = &mesh.nodes[0];
    let (root, set) = (project(&mesh, "project", &[("a", "")]), tempfile::tempdir().unwrap());
    let folder = set.path().join("birds 2");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("x"), "1".repeat(12_345)).unwrap();
    let named = format!("node:{}", folder.display());
    for nodes in ["--nodes=1", "--nodes=2"] {
        let line = ["-v", nodes, "--data", &named, "--", "wc", "-c", "birds 2/x"];
        let read = run(alpha, &root, &line).await;
        assert!(text(&read.stdout).contains("12345 birds 2/x\n"), "{read:?}");
        assert!(text(&read.stderr).contains("is birds 2/ in the job"), "{read:?}");
        let missing = run(alpha, &root, &[nodes, "--data", "node:/no/such", "--", "true"]).await;
        assert!(text(&missing.stderr).contains("`--data node:` does not exist on"), "{missing:?}");
    }
    assert!(!mesh.nodes.iter().any(|node| has_content(node, 12_345)));
    assert!(folder.join("x").exists());
    let relative = run(alpha, &root, &["--data", "node:birds", "--", "true"]).await;
    assert!(text(&relative.stderr).contains("by its whole path"), "{relative:?}");
    mesh.stop().await.unwrap();
}
