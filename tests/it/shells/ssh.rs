//! The real OpenSSH client, connected to a running job.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use crate::live::mesh::{Node, PATIENCE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::time::timeout;

use crate::security::isolation::each_kind;
use crate::shells::inside::sleeper;
use crate::support::{call, code, noise, skipped, text};

/// The programs of OpenSSH, set up by `gpuvine ssh-config`.
pub(crate) struct Client {
    config: PathBuf,
}

impl Client {
    pub(crate) async fn new(node: &Node, home: &Path) -> Self {
        let mut install = node.gpuvine(&["ssh-config", "--install"]);
        let installed = call(install.env("HOME", home), b"").await.unwrap();
        assert_eq!(code(&installed), 0, "{installed:?}");
        Self { config: home.join(".ssh/gpuvine_config") }
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.arg("-F").arg(&self.config).args(arguments).kill_on_drop(true);
        // The proxy reads the public key there.
        command.env("HOME", self.config.ancestors().nth(2).unwrap());
        command
    }

    pub(crate) async fn run(&self, program: &str, arguments: &[&str], input: &[u8]) -> Output {
        call(&mut self.command(program, arguments), input).await.unwrap()
    }
}

pub(crate) fn is_missing(program: &str) -> bool {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let mut folders = std::env::split_paths(&folders).chain([PathBuf::from("/usr/sbin")]);
    let is_missing = !folders.any(|folder| folder.join(program).exists());
    if is_missing {
        skipped(&format!("a test of ssh: {program} is not installed"));
    }
    is_missing
}

#[deadline::test]
async fn the_programs_of_openssh_work_in_a_job() {
    if ["ssh", "scp", "sshd"].into_iter().any(is_missing) {
        return;
    }
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let job = sleeper(alpha, &["-e", "FOO=a b \\c"]).await;
        let home = tempfile::tempdir().unwrap();
        // The program may run as another user than this test.
        std::fs::set_permissions(home.path(), Permissions::from_mode(0o777)).unwrap();
        let client = Client::new(alpha, home.path()).await;
        // The user has another name there, and the account of the task may have no shell.
        let host = format!("somebody@{job}.gpuvine");

        let script =
            "pwd; printf '%s ' \"$FOO\"; echo $CUDA_VISIBLE_DEVICES $GPUVINE_JOB_ID; cat; exit 7";
        let output = client.run("ssh", &[&host, script], b"typed").await;
        let folder = format!("{}/tasks/{job}.1/work", alpha.dir.display());
        let expected = format!("{folder}\na b \\c 0 {job}\ntyped");
        assert_eq!((code(&output), text(&output.stdout)), (7, expected), "{output:?}");
        assert!(!text(&output.stderr).contains("gpuvine: "), "{output:?}");
        // Accounts that exist on the node, but have no password.
        for (name, domain) in [("root", "gpuvine"), ("nobody", "GPUVINE")] {
            let host = format!("{name}@{job}.{domain}");
            let output = client.run("ssh", &[&host, "whoami"], b"").await;
            assert_eq!(text(&output.stdout), format!("{name}\n"), "{output:?}");
        }
        let output = client.run("ssh", &["-tt", &host, "tty"], b"").await;
        assert!(text(&output.stdout).contains("/dev/pts/"), "{output:?}");

        let (here, back) = (home.path().join("here"), home.path().join("back"));
        std::fs::write(&here, noise(2_000_000)).unwrap();
        let there = format!("{host}:there");
        for files in [[here.to_str().unwrap(), &there], [&there, back.to_str().unwrap()]] {
            let output = client.run("scp", &["-q", files[0], files[1]], b"").await;
            assert_eq!(code(&output), 0, "{output:?}");
        }
        assert!(std::fs::read(back).unwrap() == noise(2_000_000));

        if !is_missing("rsync") {
            let remote_shell = format!("ssh -F {}", client.config.display());
            let back = home.path().join("synced");
            let there = format!("{host}:./");
            for files in [[here.to_str().unwrap(), &there], [&there, back.to_str().unwrap()]] {
                let mut rsync = Command::new("rsync");
                rsync.args(["-r", "-e", &remote_shell]).args(files).env("HOME", home.path());
                let output = call(&mut rsync, b"").await.unwrap();
                assert_eq!(code(&output), 0, "{output:?}");
            }
            assert!(std::fs::read(back.join("here")).unwrap() == noise(2_000_000));
        }
        for (user, leads_there) in [("somebody", true), ("some';touch here;'body", false)] {
            let (user, host) = (format!("User={user}"), format!("{job}.gpuvine"));
            let output = client.run("ssh", &["-G", "-o", &user, &host], b"").await;
            let configured = text(&output.stdout);
            assert_eq!(configured.contains("ssh-proxy"), leads_there, "{configured}");
        }
        socks(&client, &host).await;

        // What `ssh -L` and VS Code use.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 4];
            stream.read_exact(&mut request).await.unwrap();
            stream.write_all(b"pong").await.unwrap();
        });
        let output = client.run("ssh", &["-W", &address, &host], b"ping").await;
        assert_eq!(text(&output.stdout), "pong", "{output:?}");
        server.await.unwrap();

        cancelled(alpha, &job, &client, &host).await;
        alpha.output(&["wait", &job]).await.unwrap_err();
        let output = client.run("ssh", &[&host, "true"], b"").await;
        assert!(text(&output.stderr).contains("only running jobs"), "{output:?}");
    })
    .await;
}

/// `ssh -D`: a proxy on this machine for connections from the job.
async fn socks(client: &Client, host: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let there = listener.local_addr().unwrap().port().to_be_bytes();
    let server = tokio::spawn(async move {
        listener.accept().await.unwrap().0.write_all(b"pong").await.unwrap();
    });
    // `ssh` cannot choose a free port itself.
    let port = test_support::port::ReservedPort::new().unwrap();
    let free = format!("127.0.0.1:{}", port.number);
    let forward = ["-o", "ExitOnForwardFailure=yes", "-D", &free, host];
    let mut ssh = client.command("ssh", &forward);
    // The proxy is there before the command.
    ssh.args(["echo ready; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut ssh = ssh.spawn().unwrap();
    let mut ready = [0; 6];
    ssh.stdout.as_mut().unwrap().read_exact(&mut ready).await.unwrap();
    let mut stream = TcpStream::connect(free).await.unwrap();
    // SOCKS5 (RFC 1928) without authentication: connect to an IPv4 address.
    stream.write_all(&[5, 1, 0]).await.unwrap();
    stream.write_all(&[[5, 1, 0, 1, 127, 0, 0, 1].as_slice(), &there].concat()).await.unwrap();
    let mut answer = [0; 2 + 10 + 4];
    stream.read_exact(&mut answer).await.unwrap();
    assert!(answer[..4] == [5, 0, 5, 0] && answer.ends_with(b"pong"), "{answer:?}");
    server.await.unwrap();
    ssh.kill().await.unwrap();
}

/// Before the fix, the user saw only that the connection was closed.
async fn cancelled(node: &Node, job: &str, client: &Client, host: &str) {
    let mut session = client.command("ssh", &[host, "echo ready; exec sleep 1000"]);
    session.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut session = session.spawn().unwrap();
    session.stdout.as_mut().unwrap().read_exact(&mut [0; 6]).await.unwrap();
    node.output(&["cancel", job]).await.unwrap();
    let output = timeout(PATIENCE, session.wait_with_output()).await.unwrap().unwrap();
    assert!(text(&output.stderr).contains("was cancelled"), "{output:?}");
}
