//! What other users and other machines can do with a daemon's socket, its folder and its downloads.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Output;

use crate::live::mesh::{Mesh, Node, PATIENCE, Program};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;

use crate::files::{project, run};
use crate::security::isolation::{SOMEBODY, isolated};
use crate::support::{LOOPBACK, call, code, lacks, mesh, program, skipped, text};

/// The daemon's own tasks can write the files in its home directory.
#[deadline::test]
async fn a_download_obeys_neither_a_curlrc_nor_the_search_path_of_the_daemon() {
    if lacks("curl") {
        return;
    }
    let mut mesh = Mesh::empty().unwrap();
    let curl = "#!/bin/sh\nprintf 'of another curl'";
    let home = project(&mesh, "home", &[(".curlrc", "user-agent = curlrc\n"), ("curl", curl)]);
    fs::set_permissions(home.join("curl"), Permissions::from_mode(0o755)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}/agent", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut request).await.unwrap(), 0);
            }
            let agent = request.lines().find_map(|it| it.strip_prefix("User-Agent: ")).unwrap();
            stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{agent}").as_bytes()).await.unwrap();
        }
    });
    let home = home.display();
    let variables = [format!("HOME={home}"), format!("PATH={home}:/usr/bin:/bin")];
    let root = project(&mesh, "project", &[("main.py", "")]);
    for (name, variable) in ["alpha", "beta"].into_iter().zip(variables) {
        let prefix = vec![variable.into(), program().path.into()];
        mesh.add(&Program { path: "env".into(), prefix }, name, &["--gpus", "none"]).await.unwrap();
        mesh.settle().await.unwrap();
        let line = ["--node", name, "--data", &address, "--", "cat", "agent/agent"];
        let output = run(&mesh.nodes[0], &root, &line).await;
        assert!(text(&output.stdout).starts_with("curl/"), "{name}: {output:?}");
    }
    server.abort();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_daemon_of_a_user_refuses_other_users() {
    if !rustix::process::geteuid().is_root() {
        return skipped("a test with another account: only root can use one");
    }
    let mesh = isolated(false).await;
    let alpha = &mesh.nodes[0];
    let socket = alpha.dir.join("gpuvine.sock");
    for folder in [mesh.root(), &alpha.dir] {
        fs::set_permissions(folder, Permissions::from_mode(0o755)).unwrap();
    }
    let status = async |uid| {
        let mut status = Command::new(mesh.root().join("gpuvine"));
        status.arg("--socket").arg(&socket).arg("status").uid(uid).gid(SOMEBODY).current_dir("/");
        call(&mut status, b"").await.unwrap()
    };
    assert_eq!(fs::metadata(&socket).unwrap().mode() & 0o777, 0o600);
    let told = text(&status(SOMEBODY + 1).await.stderr);
    assert!(told.contains("only its owner can use it"), "{told}");
    fs::set_permissions(&socket, Permissions::from_mode(0o666)).unwrap();
    assert_ne!(code(&status(SOMEBODY + 1).await), 0);
    assert_eq!([code(&status(SOMEBODY).await), code(&status(0).await)], [0, 0]);
    mesh.stop().await.unwrap();
}

/// systemd deletes the folder with the socket when its user logs out.
#[deadline::test]
#[ignore = "slow"]
async fn a_socket_that_is_deleted_comes_back() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let runtime = mesh.root().join("runtime");
    let alpha = &mut mesh.nodes[0];
    fs::remove_file(alpha.dir.join("gpuvine.sock")).unwrap();
    alpha.output(&["nodes", "--wait", "1"]).await.unwrap();
    alpha.leave().await.unwrap();

    let socket = runtime.join("gpuvine.sock");
    let gpuvine =
        |line: &[&str]| alpha.gpuvine(&[&["--socket", socket.to_str().unwrap()], line].concat());
    let up = ["up", "--gpus", "none", "--no-mdns", "--listen", LOOPBACK];
    let mut daemon = gpuvine(&up).spawn().unwrap();
    let answers = async || call(&mut gpuvine(&["nodes", "--wait", "1"]), b"").await.unwrap();
    assert_eq!(code(&answers().await), 0);
    fs::remove_dir_all(&runtime).unwrap();
    assert_eq!(code(&answers().await), 0);
    assert_eq!(code(&call(&mut gpuvine(&["leave"]), b"").await.unwrap()), 0);
    assert!(timeout(PATIENCE, daemon.wait()).await.unwrap().unwrap().success());
    assert!(!socket.exists());
    mesh.stop().await.unwrap();
}

/// The program on a machine with this name, and with this file as its id.
fn on_machine(name: &str, id: &Path) -> Program {
    let script = "echo $0 > /proc/sys/kernel/hostname && mount --bind $1 /etc/machine-id && shift \
                  && exec \"$@\"";
    let words = ["--mount", "--uts", "sh", "-c", script, name].map(Into::into);
    let prefix = words.into_iter().chain([id.into(), program().path.into()]).collect();
    Program { path: "unshare".into(), prefix }
}

#[deadline::test]
#[ignore = "slow"]
async fn a_state_folder_is_refused_on_another_machine_until_it_has_moved_there() {
    let is_container = rustix::fs::statfs("/").unwrap().f_type == 0x794c_7630;
    if !rustix::process::geteuid().is_root()
        || is_container
        || !Path::new("/etc/machine-id").exists()
    {
        return skipped(
            "a test with another machine: it needs root, /etc/machine-id and no container",
        );
    }
    let on_disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let in_memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let ids = [(&on_disk, "1"), (&on_disk, "2"), (&in_memory, "3")];
    let [first, second, transient] = ids.map(|(folder, digit)| {
        let file = folder.path().join(digit);
        fs::write(&file, format!("{}\n", digit.repeat(32))).unwrap();
        file
    });
    let mut mesh = Mesh::empty().unwrap();
    mesh.add(&on_machine("gpu1", &first), "alpha", &["--gpus", "none"]).await.unwrap();
    let alpha = &mut mesh.nodes[0];
    let is_refused = async |alpha: &Node, program: Program| {
        let mut up = program.command();
        up.arg("--dir").arg(&alpha.dir).args(["up", "--no-mdns", "--listen", LOOPBACK]);
        let output: Output = call(&mut up, b"").await.unwrap();
        let told = text(&output.stderr);
        assert!(code(&output) == 2 && told.contains("belongs to another machine"), "{told}");
        assert!(told.contains("--dir") && told.contains("alpha/machine"), "{told}");
    };
    is_refused(alpha, on_machine("gpu2", &second)).await;
    alpha.kill().await.unwrap();
    is_refused(alpha, on_machine("gpu2", &second)).await;
    let runs = async |alpha: &mut Node, program: Program| {
        alpha.update(&program);
        alpha.start(None).await.unwrap();
        alpha.kill().await.unwrap();
    };
    runs(alpha, on_machine("renamed", &first)).await;
    // Released versions leave no such file either.
    fs::remove_file(alpha.dir.join("machine")).unwrap();
    runs(alpha, on_machine("gpu2", &second)).await;
    is_refused(alpha, on_machine("gpu1", &first)).await;
    // A container, whose id and name are new at each start.
    runs(alpha, on_machine("0f3a", &transient)).await;
    fs::write(&transient, "4".repeat(32)).unwrap();
    runs(alpha, on_machine("9c1b", &transient)).await;

    let unit = async |kind: &str| {
        let mut print = on_machine("gpu1", &first).command();
        let printed = call(print.args(["service", "install", "--print", kind]), b"").await;
        text(&printed.unwrap().stdout)
    };
    assert!(unit("--user").await.contains(&format!("\nConditionHost={}\n", "1".repeat(32))));
    assert!(!unit("--group=lab").await.contains("ConditionHost"));
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn names_of_other_nodes_cannot_control_the_terminal() {
    let mut hostnames = program().command();
    hostnames.arg("hostnames").env("SLURM_JOB_NODELIST", "a\x1b]0;x\x07,b\nc");
    let printed = text(&call(&mut hostnames, b"").await.unwrap().stdout);
    assert_eq!(printed, "a\u{fffd}]0;x\u{fffd}\nb\u{fffd}c\n");
}
