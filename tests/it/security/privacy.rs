//! A daemon under a person's account hides that person's files from the jobs of other users.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tempfile::TempDir;
use test_support::port::ReservedPort;
use tokio::io::AsyncReadExt as _;

use crate::live::mesh::{Mesh, Node, Program};
use crate::security::isolation::{SOMEBODY, as_somebody};
use crate::support::{call, code, gpuvine, lacks, laptop_options, program, skipped, text};

/// Each file contains its own name. `.aws` is a link, as managers of dotfiles create them.
const FILL_HOME: &str = r#"cd
mkdir -p .ssh .cache/huggingface .local/bin "my data/private" results dotfiles/aws
ln -s dotfiles/aws .aws
for file in .ssh/key .bashrc .cache/huggingface/token dotfiles/aws/key notes "my data/set" \
    "my data/private/set"; do echo "$file" > "$file"; done"#;

/// Prints the files that a job can read. `$H` is the home of the server's owner.
const READ: &str = r#"cd "$H"; cat .ssh/key .bashrc .cache/huggingface/token dotfiles/aws/key notes \
    "my data/set" "my data/private/set""#;
const KEYS: &str = ".ssh/key\n.bashrc\n.cache/huggingface/token\ndotfiles/aws/key\n";
const OTHER_FILES: &str = "notes\nmy data/set\nmy data/private/set\n";

/// Tries to change the owner's keys and start-up files, and to uncover them for a later job.
const TAMPER: &str = r#"cd "$H" || exit
mv .cache/huggingface .cache/moved; mv dotfiles/aws dotfiles/moved; rm .aws; chmod 700 .; mkdir .ssh
for file in .bashrc .bash_profile .ssh/authorized_keys .local/bin/sudo; do
    echo changed | tee -a $file
done
unshare -Urm sh -c 'umount -l "$H"; echo changed >> "$H/.bashrc"'"#;

/// Asks for a page with a socket that only a thread with descriptors of its own has.
const CALLS_WITH_HIDDEN_SOCKET: &str = r#"
import ctypes, socket, sys, threading
def call():
    assert ctypes.CDLL(None).unshare(0x400) == 0
    client = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
    client.sendall(b"GET /page HTTP/1.0\r\n\r\n")
    print(client.makefile().read(), end="")
threading.Thread(target=call).start()"#;

/// The first node is a server. All daemons have one ordinary account, and each has its own home.
struct Lab {
    mesh: Mesh,
    /// It is not in `/tmp`, which no job sees anyway.
    homes: TempDir,
}

impl Lab {
    fn empty() -> Self {
        let homes = tempfile::tempdir_in("/var/tmp").unwrap();
        fs::set_permissions(homes.path(), Permissions::from_mode(0o755)).unwrap();
        let mesh = Mesh::empty().unwrap();
        give_to_account(mesh.root());
        Self { mesh, homes }
    }

    /// `None` if this machine cannot isolate jobs.
    async fn new(init: &[&str], settings: &str) -> Option<Self> {
        let lab = Self::empty();
        let server = lab.node("server", &["--gpus", "sim:1xT4-16G"]);
        server.output(&[&["init"], init].concat()).await.unwrap();
        fs::write(server.dir.join("config.toml"), settings).unwrap();
        lab.with_server(server).await
    }

    async fn with_server(mut self, mut server: Node) -> Option<Self> {
        self.as_owner(FILL_HOME).await;
        server.start(None).await.unwrap();
        let notes = server.client().status().await.unwrap().notes;
        self.mesh.nodes.push(server);
        let Some(note) = notes.iter().find(|note| note.starts_with("not isolated")) else {
            return Some(self);
        };
        skipped(&format!("a test of hidden files: {note}"));
        self.mesh.stop().await.unwrap();
        None
    }

    fn home(&self) -> PathBuf {
        self.homes.path().join("server")
    }

    fn program(&self, home: &Path) -> Program {
        let is_root = rustix::process::geteuid().is_root();
        let Program { path, prefix } = if is_root { as_somebody(&self.mesh) } else { program() };
        let words = [format!("HOME={}", home.display()).into(), path.into()];
        Program { path: "env".into(), prefix: words.into_iter().chain(prefix).collect() }
    }

    fn node(&self, name: &str, options: &[&str]) -> Node {
        let home = self.homes.path().join(name);
        let state = home.join(".local/state");
        fs::create_dir_all(state.join(name)).unwrap();
        state.join(name).ancestors().take(4).for_each(give_to_account);
        Node::new(&self.program(&home), &state, name, options)
    }

    /// Returns the index of the new node.
    async fn add(&mut self, name: &str, invite: &[&str], options: &[&str]) -> usize {
        let ticket = self.mesh.nodes[0].output(&[&["invite"], invite].concat()).await.unwrap();
        let mut node = self.node(name, options);
        node.start(Some(ticket.trim())).await.unwrap();
        self.mesh.nodes.push(node);
        self.mesh.settle().await.unwrap();
        self.mesh.nodes.len() - 1
    }

    async fn laptop(&mut self, user: &str) -> usize {
        self.add(user, &["--user", user], &laptop_options()).await
    }

    /// Runs a script on the server, outside of any job.
    async fn as_owner(&self, script: &str) -> String {
        let mut shell = self.program(&self.home());
        shell.prefix.pop();
        let output = call(shell.command().args(["sh", "-ec", script]), b"").await.unwrap();
        assert_eq!(code(&output), 0, "{output:?}");
        text(&output.stdout)
    }

    /// The output of a job on the server. The job has to start, but its script may fail.
    async fn job(&self, from: usize, options: &[&str], script: &str) -> String {
        let (home, script) = (format!("H={}", self.home().display()), format!("({script}); true"));
        let line = [&["run", "-e", &home], options, &["--", "sh", "-c", &script]].concat();
        self.mesh.nodes[from].output(&line).await.unwrap()
    }

    async fn refusal(&self, from: usize, options: &[&str]) -> String {
        let line = [&["run"], options, &["true"]].concat();
        let output = gpuvine(&self.mesh.nodes[from], &line, b"").await;
        assert_ne!(code(&output), 0, "{output:?}");
        text(&output.stderr)
    }

    async fn assert_cannot_tamper(&self, from: usize) {
        self.job(from, &[], TAMPER).await;
        let changed = "cd; grep -rl --exclude-dir state changed . || true";
        assert_eq!(self.as_owner(changed).await, "");
        let all = self.as_owner(&format!("H=~; test -L ~/.aws; {READ}")).await;
        assert_eq!(all, format!("{KEYS}{OTHER_FILES}"));
    }
}

fn give_to_account(path: &Path) {
    if rustix::process::geteuid().is_root() {
        lchown(path, Some(SOMEBODY), Some(SOMEBODY)).unwrap();
    }
}

#[deadline::test]
async fn only_the_owners_jobs_see_the_home_directory() {
    let Some(mut lab) = Lab::new(&["--user", "ada"], "").await else { return };
    let (ada, bob) = (lab.laptop("ada").await, lab.laptop("bob").await);
    let same_account = lab.add("unnamed", &[], &laptop_options()).await;
    let home = lab.home().display().to_string();

    for options in [&[][..], &["-e", &format!("HOME={home}")], &["-D", "/var/tmp"]] {
        assert_eq!(lab.job(bob, options, READ).await, "", "{options:?}");
    }
    assert_eq!(lab.job(same_account, &[], READ).await, "");
    assert_eq!(lab.job(ada, &[], READ).await, format!("{KEYS}{OTHER_FILES}"));
    assert_eq!(lab.job(bob, &[], "echo own > ~/file; cat ~/file").await, "own\n");
    lab.assert_cannot_tamper(bob).await;

    let data = format!("node:{home}/results");
    for options in [["-D", &home], ["--data", &data], ["cat", &format!("{home}/notes")]] {
        let told = lab.refusal(bob, &options).await;
        assert!(told.contains("open_paths"), "{told}");
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_cache_behind_a_link_is_hidden_too() {
    let Some(mut lab) = Lab::new(&["--user", "ada"], "").await else { return };
    let (ada, bob) = (lab.laptop("ada").await, lab.laptop("bob").await);
    let disk = lab.homes.path().join("disk");
    fs::create_dir(&disk).unwrap();
    give_to_account(&disk);
    let disk = disk.display();
    lab.as_owner(&format!("cd; mv .cache {disk}; ln -s {disk}/.cache; echo mine > .cache/a.py"))
        .await;

    let script = format!("cat {disk}/.cache/a.py; echo changed > {disk}/.cache/a.py");
    assert_eq!(lab.job(bob, &[], &script).await, "");
    assert_eq!(lab.job(ada, &[], &script).await, "mine\n");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn only_the_owners_jobs_can_call_a_forwarded_port() {
    if lacks("curl") || lacks("python3") {
        return;
    }
    let Some(mut lab) = Lab::new(&["--user", "ada"], "").await else { return };
    let (ada, bob) = (lab.laptop("ada").await, lab.laptop("bob").await);
    let ports = [ReservedPort::new().unwrap(), ReservedPort::new().unwrap()];
    let [local, inner] = [ports[0].number, ports[1].number];
    let server = &lab.mesh.nodes[0];
    let serve = format!("echo private > page; exec python3 -m http.server -b 127.0.0.1 {inner}");
    let submit = ["submit", "-G0", "--no-upload", "-J", "web", "sh", "-c", &serve];
    server.output(&submit).await.unwrap();
    lab.as_owner(&format!("until curl -s 127.0.0.1:{inner}; do :; done")).await;
    server.output(&["forward", "-d", "web", &format!("{local}:{inner}")]).await.unwrap();

    let call = format!("curl -sf 127.0.0.1:{local}/page");
    assert_eq!(lab.job(bob, &[], &call).await, "");
    assert_eq!(lab.job(ada, &[], &call).await, "private\n");
    assert_eq!(lab.as_owner(&call).await, "private\n");

    // The owner runs a program that hides its descriptors, as sshd does.
    let hides = "import ctypes, sys; ctypes.CDLL(None).prctl(4, 0); print(flush=True); input()";
    let mut owner = lab.program(&lab.home());
    owner.prefix.pop();
    let mut sshd = owner.command();
    sshd.args(["sh", "-c", r#"exec python3 -c "$0""#, hides])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut sshd = sshd.kill_on_drop(true).spawn().unwrap();
    sshd.stdout.take().unwrap().read_u8().await.unwrap();
    let hidden_call = format!("python3 -c '{CALLS_WITH_HIDDEN_SOCKET}' {local} || true");
    assert_eq!(lab.job(bob, &[], &hidden_call).await, "");
    drop(sshd);
    server.output(&["cancel", "web"]).await.unwrap();
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_link_in_the_place_of_an_installer_opens_only_that_installer() {
    let Some(mut lab) = Lab::new(&["--user", "ada"], "").await else { return };
    let bob = lab.laptop("bob").await;
    let links = "cd ~/.local/bin; mkdir ../pipx; echo uv > ../pipx/uv
        ln -s ../pipx/uv uv; ln -s ~ pixi; ln -s ~/notes micromamba";
    lab.as_owner(links).await;

    let read = r#"cd "$H/.local/bin"; cat uv pixi/notes micromamba"#;
    assert_eq!(lab.job(bob, &[], read).await, "uv\n");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_project_may_have_a_path_in_the_hidden_home() {
    let Some(mut lab) = Lab::new(&["--user", "ada"], "").await else { return };
    let bob = lab.laptop("bob").await;
    lab.as_owner("mkdir ~/code; cd ~/code; echo .env > .gitignore; echo key > .env").await;

    let project = lab.home().join("code");
    let script = "chmod 700 ..; touch ../new; cat .env ../notes; pwd > where";
    let mut run = lab.mesh.nodes[bob].gpuvine(&["run", "--out", "where", "sh", "-c", script]);
    let output = call(run.current_dir(&project), b"").await.unwrap();
    assert_eq!((code(&output), text(&output.stdout)), (0, String::new()), "{output:?}");
    assert_eq!(lab.as_owner("cat ~/code/where").await.trim(), project.to_str().unwrap());
    assert!(!lab.home().join("new").exists());
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_write_beside_a_project_that_the_node_lacks_is_kept_or_refused() {
    let Some(mut lab) = Lab::new(&["--user", "ada"], "").await else { return };
    let bob = lab.laptop("bob").await;
    let project = lab.mesh.root().join("code");
    let link = lab.mesh.root().join("latest");
    std::os::unix::fs::symlink("old", &link).unwrap();

    for (from, expected) in [(bob, (1, "old")), (0, (0, "new"))] {
        let node = &lab.mesh.nodes[from];
        fs::create_dir(&project).unwrap();
        fs::write(project.join("job.sh"), "chmod 755 ..; ln -sfn new ../latest").unwrap();
        let mut submit = node.gpuvine(&["submit", "--hold", "sh", "job.sh"]);
        let job = text(&call(submit.current_dir(&project), b"").await.unwrap().stdout);
        fs::remove_dir_all(&project).unwrap();

        node.output(&["release", job.trim()]).await.unwrap();
        let ended = gpuvine(node, &["wait", job.trim()], b"").await;
        assert_eq!(
            (code(&ended), link.read_link().unwrap().to_str().unwrap()),
            expected,
            "{ended:?}"
        );
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn no_option_brings_back_the_owners_agent_or_terminals() {
    let Some(mut lab) = Lab::new(&["--user", "ada"], "").await else { return };
    let bob = lab.laptop("bob").await;
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    let agent = folder.path().join("agent");
    let _listener = UnixListener::bind(&agent).unwrap();
    give_to_account(folder.path());

    let look = format!("test -S {} && echo agent", agent.display());
    let [path, home] =
        ["PATH=/bin:", "HOME="].map(|set| format!("{set}{}", folder.path().display()));
    for options in [["-D", "/tmp"], ["-D", "/usr/../tmp/."], ["-e", &path], ["-e", &home]] {
        assert_eq!(lab.job(bob, &options, &look).await, "", "{options:?}");
        assert_eq!(lab.job(0, &options, &look).await, "agent\n", "{options:?}");
    }

    let _terminal = fs::File::open("/dev/ptmx").unwrap();
    assert_eq!(lab.job(bob, &[], "ls /dev/pts").await, "ptmx\n");
    assert_eq!(lab.job(bob, &[], "ls /dev/pts 3</dev/ptmx").await, "0\nptmx\n");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn settings_open_and_hide_paths() {
    let hidden = "hidden_paths = ['~/my data/private']";
    let cases = [
        ("'~/my data/', '~/missing', '~/my data/private'", "my data/set\n"),
        ("'~'", "notes\nmy data/set\n"),
    ];
    for (open, readable) in cases {
        let settings = format!("{hidden}\nopen_paths = [{open}, '~/results:rw', '~/results/up']");
        let Some(mut lab) = Lab::new(&["--user", "ada"], &settings).await else { return };
        let bob = lab.laptop("bob").await;
        lab.job(bob, &[], r#"ln -s .. "$H/results/up""#).await;
        assert_eq!(lab.job(bob, &[], READ).await, readable);
        assert_eq!(lab.job(0, &[], READ).await, format!("{KEYS}{OTHER_FILES}"));

        lab.job(bob, &[], r#"touch own && cd "$H" && touch "my data/new" results/new new"#).await;
        let new = lab.as_owner("cd; find . -name state -prune -o -name new -print").await;
        assert_eq!(new, "./results/new\n");
        lab.assert_cannot_tamper(bob).await;
        let told = text(&gpuvine(&lab.mesh.nodes[0], &["doctor"], b"").await.stdout);
        assert_eq!(told.contains("missing does not exist"), open.contains("missing"), "{told}");
        lab.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_personal_machine_without_a_gpu_runs_only_its_owners_jobs() {
    let Some(mut lab) = Lab::new(&["--user", "ada"], "").await else { return };
    let (_, bob) = (lab.laptop("ada").await, lab.laptop("bob").await);
    lab.add("desktop", &["--user", "ada"], &["--gpus", "none"]).await;
    let name = "echo $GPUVINE_NODE";
    for node in ["ada", "desktop"] {
        let told = lab.refusal(bob, &["-G0", "--node", node]).await;
        assert!(told.contains("allow_users"), "{told}");
        assert_eq!(lab.job(0, &["-G0", "--node", node], name).await.trim(), node);
    }
    assert_eq!(lab.job(bob, &["-G0"], name).await, "server\n");

    // The desktop is always on, so it still manages the jobs of a laptop that is off.
    lab.mesh.nodes[0].leave().await.unwrap();
    lab.mesh.settle().await.unwrap();
    let job = lab.mesh.nodes[bob].output(&["submit", "--hold", "-G0", "true"]).await.unwrap();
    let shown = lab.mesh.nodes[bob].output(&["show", job.trim(), "--json"]).await.unwrap();
    assert!(shown.contains("desktop"), "{shown}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn machines_without_a_named_user_share_all_but_keys_until_they_are_trusted() {
    let Some(mut lab) = Lab::new(&[], "").await else { return };
    let laptop = lab.add("laptop", &[], &laptop_options()).await;
    assert_eq!(lab.job(0, &["-G0", "--node", "laptop"], "echo runs").await, "runs\n");
    assert_eq!(lab.job(laptop, &[], READ).await, OTHER_FILES);
    lab.job(laptop, &[], r#"cd "$H"; mv notes moved; echo changed >> .bashrc"#).await;
    assert_eq!(lab.as_owner("cd; mv moved notes; cat .bashrc").await, ".bashrc\n");

    let id = lab.mesh.nodes[laptop].client().status().await.unwrap().node;
    let server = &mut lab.mesh.nodes[0];
    fs::write(server.dir.join("config.toml"), format!("trust_accounts_of = ['{id}']")).unwrap();
    server.kill().await.unwrap();
    server.start(None).await.unwrap();
    lab.mesh.settle().await.unwrap();
    assert_eq!(lab.job(laptop, &[], READ).await, format!("{KEYS}{OTHER_FILES}"));
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_node_of_0_3_hides_its_keys_and_keeps_the_rest_as_it_was() {
    let lab = Lab::empty();
    let server = lab.node("server", &["--gpus", "none"]);
    let archive = include_bytes!("../../fixtures/state-17b0b378.tar.gz");
    fs::write(lab.homes.path().join("state.tar.gz"), archive).unwrap();
    lab.as_owner("cd ~/.local/state/server; tar xf ~/../state.tar.gz; rm -f machine").await;
    let Some(mut lab) = lab.with_server(server).await else { return };
    let bob = lab.laptop("bob").await;

    let on_server = ["-G0", "--node", "server"];
    assert_eq!(lab.job(bob, &on_server, READ).await, OTHER_FILES);
    lab.job(bob, &on_server, r#"cd "$H"; echo 1 > new; echo 2 > results/new; echo 3 >> .bashrc"#)
        .await;
    assert_eq!(lab.as_owner("cd; cat new results/new .bashrc").await, "1\n2\n.bashrc\n");
    lab.job(bob, &on_server, TAMPER).await;
    assert_eq!(lab.job(bob, &on_server, "cat $H/.cache/*/token $H/.ssh/*").await, "");
    assert_eq!(lab.as_owner("cd; cat .bashrc .ssh/*; ls .local/bin").await, ".bashrc\n.ssh/key\n");

    let told = text(&gpuvine(&lab.mesh.nodes[0], &["doctor"], b"").await.stdout);
    assert!(told.contains(" start --private"), "{told}");
    lab.mesh.stop().await.unwrap();
}
