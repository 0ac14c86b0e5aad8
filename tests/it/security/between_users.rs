//! Tasks of different users cannot reach each other.

mod local;

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, PATIENCE, Program};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::support::{call, gpuvine, node_program, on_all_nodes, program, skipped, text};

const SERVE: &str = include_str!("between_users/serve.py");
const REACH: &str = include_str!("between_users/reach.py");

/// A running job whose input and output are lines.
pub(crate) struct Talk {
    run: Child,
    said: Lines<BufReader<ChildStdout>>,
}

impl Talk {
    /// Starts a command on alpha.
    pub(crate) fn start(from: &Node, command: &[&str]) -> Self {
        let line = [&["run", "-q", "-G0", "--node", "alpha", "--"], command].concat();
        let mut run = from.gpuvine(&line);
        let mut run = run.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let said = BufReader::new(run.stdout.take().unwrap()).lines();
        Self { run, said }
    }

    pub(crate) async fn line(&mut self) -> String {
        timeout(PATIENCE, self.said.next_line()).await.unwrap().unwrap().expect("a line")
    }

    async fn ask(&mut self, line: &str) -> String {
        let input = self.run.stdin.as_mut().unwrap();
        input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
        self.line().await
    }

    /// Closes its input, and waits for its end.
    async fn end(mut self) {
        drop(self.run.stdin.take());
        timeout(PATIENCE, self.run.wait()).await.unwrap().unwrap();
    }
}

/// Whether these tests can run here.
pub(crate) fn is_possible() -> bool {
    let can = rustix::process::geteuid().is_root()
        && on_all_nodes("python3")
        && Path::new("/usr/sbin/nft").exists();
    if !can {
        skipped("a test of users' ids: it needs root, python3 and nft");
    }
    can
}

/// A mesh of alpha, which runs after this shell command in these new namespaces.
async fn alpha_after(namespaces: &str, script: &str) -> Mesh {
    let Program { path, prefix } = program();
    let script = format!("PATH=$PATH:/usr/sbin; {script} && exec \"$@\"");
    let words = [namespaces.into(), "sh".into(), "-c".into(), script.into(), "sh".into()];
    let prefix = words.into_iter().chain([path.into()]).chain(prefix).collect();
    let mut mesh = Mesh::empty().unwrap();
    let program = Program { path: "unshare".into(), prefix };
    mesh.add(&program, "alpha", &["--gpus", "none"]).await.unwrap();
    mesh
}

/// What a script prints in a job on alpha.
async fn sh(from: &Node, script: &str) -> String {
    let line = ["run", "-q", "-G0", "--node", "alpha", "--", "sh", "-ec", script];
    from.output(&line).await.unwrap().trim().to_owned()
}

async fn restart(node: &mut Node) {
    node.kill().await.unwrap();
    node.start(None).await.unwrap();
}

/// The server alpha, and the laptops of ada and bob.
pub(crate) async fn lab() -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    mesh.add(&program(), "alpha", &["--gpus", "none"]).await.unwrap();
    for user in ["ada", "bob"] {
        let ticket = mesh.nodes[0].output(&["invite", "--user", user]).await.unwrap();
        let mut node = Node::new(&program(), mesh.root(), user, &["--gpus", "none"]);
        node.start(Some(ticket.trim())).await.unwrap();
        mesh.nodes.push(node);
    }
    mesh.settle().await.unwrap();
    mesh
}

#[deadline::test]
async fn a_task_reaches_neither_the_files_nor_the_ports_of_another_user() {
    if !is_possible() {
        return;
    }
    let mesh = lab().await;
    let [alpha, ada, bob] = &mesh.nodes[..] else { panic!() };
    let notes = alpha.client().status().await.unwrap().notes.join("; ");
    let shared = tempfile::tempdir_in("/var/tmp").unwrap();
    fs::set_permissions(&shared, Permissions::from_mode(0o1777)).unwrap();
    let mut server = Talk::start(ada, &["python3", "-c", SERVE, shared.path().to_str().unwrap()]);
    let places = server.line().await;
    let [mut of_ada, mut of_bob] = [ada, bob].map(|it| Talk::start(it, &["python3", "-c", REACH]));
    // Landlock separates abstract sockets from its version 6 on, which this system call returns.
    let ask = "import ctypes; print(ctypes.CDLL(None).syscall(444, None, 0, 1))";
    let landlock =
        call(Command::from(node_program("python3")).args(["-c", ask]), b"").await.unwrap();
    let is_separated = text(&landlock.stdout).trim().parse::<i32>().unwrap() >= 6;
    assert_eq!(notes.contains("abstract Unix sockets"), !is_separated, "{notes}");
    let anybody = if is_separated { "" } else { " abstract" };
    assert_eq!(of_bob.ask(&places).await, format!("got:{anybody}"), "{notes}");
    let ports = "127.0.0.1 ::1 0.0.0.0 mapped";
    assert_eq!(of_ada.ask(&places).await, format!("got: home shared {ports}{anybody}"));
    // Programs of the machine are not affected.
    let mut outside = Command::from(node_program("python3"));
    let outside = call(outside.args(["-c", REACH]), places.as_bytes()).await.unwrap();
    assert!(text(&outside.stdout).ends_with(&format!("{ports} abstract\n")), "{outside:?}");
    // A command that joins the job has all that the job has.
    let job = ada.client().jobs(false).await.unwrap();
    let mut got = Vec::new();
    for job in job.iter().filter(|job| job.owner == "ada") {
        let line = ["exec", &job.id, "--", "python3", "-c", REACH];
        got.push(text(&gpuvine(ada, &line, places.as_bytes()).await.stdout));
    }
    assert!(got.contains(&format!("got: shm tmp home shared {ports} abstract\n")), "{got:?}");
    // The tasks of a job on several nodes have one id, also with several daemons on one machine.
    let ids = ada.output(&["run", "-q", "-N2", "-G0", "--", "id", "-u"]).await.unwrap();
    let id = sh(ada, "id -u").await;
    assert_eq!(ids, format!("{id}\n{id}\n"));
    assert_ne!(sh(bob, "id -u").await, id);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_filter_stays_as_long_as_a_task_or_the_daemon_and_no_longer() {
    if !is_possible() {
        return;
    }
    let mut mesh = alpha_after("--net", "ip link set lo up").await;
    let alpha = &mut mesh.nodes[0];
    let network = File::open(format!("/proc/{}/ns/net", alpha.pid().unwrap())).unwrap();
    let network = format!("--net=/proc/{}/fd/{}", std::process::id(), network.as_raw_fd());
    let nft = async |command: &str| {
        let mut nft = Command::new("nsenter");
        let output = call(nft.args([&network, "/usr/sbin/nft", command]), b"").await.unwrap();
        assert!(output.status.success(), "{output:?}");
        text(&output.stdout)
    };
    let mut task = Talk::start(alpha, &["sh", "-c", "echo; exec sleep 1000"]);
    task.line().await;
    alpha.kill().await.unwrap();
    // What a firewall does when it is reloaded.
    nft("flush ruleset").await;
    assert!(nft("list tables").await.starts_with("table inet gpuvine_"));
    drop(task);
    // Ends the task and its supervisor. `nft` is no child of theirs.
    mesh.stop().await.unwrap();
    timeout(PATIENCE, async { while !nft("list tables").await.is_empty() {} }).await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn nodes_says_what_users_share_if_the_machine_cannot_keep_it_apart() {
    if !is_possible() {
        return;
    }
    let without_nft = "mount --bind /bin/false /usr/sbin/nft";
    let cookies = "ip link set lo up && echo 2 > /proc/sys/net/ipv4/tcp_syncookies";
    for (namespace, script, why) in
        [("--mount", without_nft, "nft: it has ended"), ("--net", cookies, "net.ipv4.tcp_syn")]
    {
        let mesh = alpha_after(namespace, script).await;
        let nodes = mesh.nodes[0].output(&["nodes"]).await.unwrap();
        assert!(nodes.contains(&format!("users share ports ({why}")), "{nodes}");
        assert_eq!(sh(&mesh.nodes[0], "id -un").await, "gpuvine-root");
        mesh.stop().await.unwrap();
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn an_id_has_a_name_survives_a_restart_and_is_none_of_the_machine() {
    if !is_possible() {
        return;
    }
    let etc = tempfile::tempdir().unwrap();
    fs::set_permissions(&etc, Permissions::from_mode(0o755)).unwrap();
    let file = |name: &str| etc.path().join(name);
    for name in ["group", "ld.so.cache", "nsswitch.conf", "passwd"] {
        fs::copy(Path::new("/etc").join(name), file(name)).unwrap();
    }
    let script = format!("mount --bind {} /etc", etc.path().display());
    let mut mesh = alpha_after("--mount", &script).await;
    let alpha = &mut mesh.nodes[0];
    let python = "import os, pwd; me = pwd.getpwuid(os.getuid()); \
                  print(me.pw_name, me.pw_dir == os.environ['HOME'])";
    let named = sh(alpha, &format!("python3 -c \"{python}\"; id -gn; echo $USER")).await;
    assert_eq!(named, "gpuvine-root True\ngpuvine-root\ngpuvine-root");
    let id = sh(alpha, "id -u").await;
    restart(alpha).await;
    assert_eq!(sh(alpha, "id -u").await, id);

    // `useradd` replaces the file while a task runs.
    let script = "echo; read go; until id -u carol >/dev/null 2>&1 && id -un 2>&1 | grep gpuvine-; \
                  do :; done";
    let mut task = Talk::start(alpha, &["sh", "-c", script]);
    task.line().await;
    let accounts = fs::read_to_string(file("passwd")).unwrap();
    fs::write(file("passwd+"), format!("{accounts}carol:x:{id}:100::/:/bin/sh\n")).unwrap();
    fs::set_permissions(file("passwd+"), Permissions::from_mode(0o644)).unwrap();
    fs::rename(file("passwd+"), file("passwd")).unwrap();
    assert_eq!(task.ask("").await, "gpuvine-root");
    task.end().await;

    restart(alpha).await;
    let second = sh(alpha, "id -u").await;
    fs::write(file("subuid"), format!("carol:{second}:1\n")).unwrap();
    restart(alpha).await;
    let third = sh(alpha, "id -u").await;
    assert!(second != id && third != id && third != second, "{id} {second} {third}");
    mesh.stop().await.unwrap();
}

/// With `task_user = "nobody"`, a daemon leaves the same folders as a released one.
#[deadline::test]
#[ignore = "slow"]
async fn a_home_of_nobody_goes_to_its_user_when_no_earlier_task_uses_it() {
    if !is_possible() {
        return;
    }
    let mut mesh = Mesh::empty().unwrap();
    let config = mesh.root().join("alpha/config.toml");
    fs::create_dir(config.parent().unwrap()).unwrap();
    fs::write(&config, "task_user = 'nobody'").unwrap();
    mesh.add(&program(), "alpha", &["--gpus", "none"]).await.unwrap();
    let outside = mesh.root().join("outside");
    fs::write(&outside, "").unwrap();
    let alpha = &mut mesh.nodes[0];
    let nobody: u32 = sh(alpha, "id -u").await.parse().unwrap();
    chown(&outside, Some(nobody), None).unwrap();
    let fill = format!("umask 77; cd; mkdir -p a/b; ln -s {} a/link; pwd", outside.display());
    let home = sh(alpha, &fill).await;
    let append = "cd; id -un >> a/b/users; touch a/b/$$; pwd; cat a/b/users";
    let job = crate::shells::inside::sleeper(alpha, &["-G0"]).await;

    fs::write(&config, "").unwrap();
    restart(alpha).await;
    assert_eq!(sh(alpha, append).await, format!("{home}\nnobody"));
    alpha.output(&["cancel", &job]).await.unwrap();
    gpuvine(alpha, &["wait", &job], b"").await;
    assert_eq!(sh(alpha, append).await, format!("{home}\nnobody\ngpuvine-root"));
    assert_eq!(fs::metadata(&outside).unwrap().uid(), nobody);

    fs::write(&config, "task_user = 'nobody'").unwrap();
    restart(alpha).await;
    assert_eq!(sh(alpha, append).await, format!("{home}\nnobody\ngpuvine-root\nnobody"));
    mesh.stop().await.unwrap();
}

/// Answers each connection with the user id of its client and with its own.
const WHO: &str = r#"
import os, socket
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
while True:
    client, (_, port) = server.accept()
    ends = [f"0100007F:{it:04X}" for it in (port, server.getsockname()[1])]
    rows = [line.split() for line in open("/proc/net/tcp")]
    uid = next(row[7] for row in rows if row[1:3] == ends)
    client.sendall(f"{uid} {os.getuid()}".encode())
    client.close()
"#;

#[deadline::test]
#[ignore = "slow"]
async fn forward_connects_as_the_task_and_only_for_its_own_user() {
    if !is_possible() {
        return;
    }
    let mesh = lab().await;
    let ada = &mesh.nodes[1];
    let mut server = Talk::start(ada, &["python3", "-c", WHO]);
    let port = server.line().await.parse().unwrap();
    let job = ada.client().jobs(false).await.unwrap().remove(0).id;
    let (_forward, local) = crate::shells::inside::forward(ada, &job, port).await;
    let ask = async |uid: u32, host: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("cat < /dev/tcp/{host}/{local}")]).uid(uid).current_dir("/");
        text(&call(&mut bash, b"").await.unwrap().stdout)
    };
    let id = sh(ada, "id -u").await;
    for host in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
        assert_eq!(ask(0, host).await, format!("{id} {id}"), "{host}");
        assert_eq!(ask(crate::security::isolation::SOMEBODY, host).await, "", "{host}");
    }
    mesh.stop().await.unwrap();
}
