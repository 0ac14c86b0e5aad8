//! The environment of a task: its home, its temporary folders, the path of its project, its network
//! settings, and how it ends.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::live::mesh::{Mesh, Node, Program};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use crate::files::project;
use crate::security::isolation::{each_kind, isolated, without_namespaces};
use crate::support::{call, code, mesh, mesh_of_users, on_all_nodes, program, skipped, text};

/// Runs a shell script as a job that is submitted in this folder.
async fn script(node: &Node, folder: &Path, options: &[&str], script: &str) -> Output {
    let line = [&["run", "-q", "-G0"], options, &["--", "sh", "-ec", script]].concat();
    call(node.gpuvine(&line).current_dir(folder), b"").await.unwrap()
}

/// The output of such a job, which must succeed.
async fn printed(node: &Node, folder: impl AsRef<Path>, options: &[&str], line: &str) -> String {
    let output = script(node, folder.as_ref(), options, line).await;
    assert_eq!(code(&output), 0, "{line}: {output:?}");
    let output = text(&output.stdout);
    if !options.contains(&"--array") {
        return output;
    }
    // An array is detached.
    node.output(&["wait", output.trim()]).await.unwrap();
    node.output(&["logs", &format!("{}.0", output.trim())]).await.unwrap()
}

/// Starts such a job with the name `first`. Returns its first line when it has run the script.
async fn running(node: &Node, folder: impl AsRef<Path>, script: &str) -> (Child, String) {
    let script = format!("{script}; echo; exec sleep 1000");
    let mut run =
        node.gpuvine(&["run", "-q", "-G0", "--name", "first", "--", "sh", "-ec", &script]);
    let mut run =
        run.current_dir(folder).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(run.stdout.take().unwrap()).lines().next_line().await;
    (run, line.unwrap().expect("the script succeeds"))
}

async fn cancel(node: &Node, mut run: Child) {
    node.output(&["cancel", "first"]).await.unwrap();
    run.wait().await.unwrap();
}

fn open_to_all(folder: &Path) {
    fs::set_permissions(folder, Permissions::from_mode(0o777)).unwrap();
}

/// Whether a file with this name is somewhere below a folder.
fn has_file(folder: &Path, name: &str) -> bool {
    let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .any(|it| it.file_name() == name || !it.path().is_symlink() && has_file(&it.path(), name))
}

/// As `from_pretrained` does it.
const DOWNLOAD: &str = "[ -e ~/.cache/model ] && echo cached || \
                        { mkdir -p ~/.cache; touch ~/.cache/model; echo downloaded; }";

#[deadline::test]
async fn each_user_downloads_a_model_once_on_each_node() {
    let nodes = [("gpu", "admin", "none"), ("laptop", "ada", "none"), ("pc", "bob", "none")];
    let mesh = mesh_of_users(&nodes).await;
    let [_, ada, bob] = &mesh.nodes[..] else { unreachable!() };
    let jobs = [(ada, "downloaded\n"), (ada, "cached\n"), (bob, "downloaded\n"), (bob, "cached\n")];
    let script = format!("case $HOME in */tasks/caches/*) {DOWNLOAD}; esac");
    for (user, expected) in jobs {
        assert_eq!(printed(user, "/", &["--node", "gpu"], &script).await, expected);
    }
    assert_eq!(printed(ada, "/", &["--node", "gpu", "-eHOME=/x"], "echo $HOME").await, "/x\n");
    // On her own machine, a daemon without root gives her the home of its account.
    let own = printed(ada, "/", &["--node", "laptop"], "echo $HOME").await;
    assert_eq!(own.contains("/tasks/"), rustix::process::geteuid().is_root(), "{own}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_task_of_a_root_daemon_has_a_shell_and_a_home_that_is_not_removed_under_it() {
    if !rustix::process::geteuid().is_root() {
        return skipped("a test of a daemon that runs as root");
    }
    let mesh = isolated(true).await;
    let alpha = &mesh.nodes[0];
    assert_eq!(printed(alpha, "/", &[], "$SHELL -c 'echo works'").await, "works\n");
    assert_eq!(printed(alpha, "/", &[], &format!("{DOWNLOAD}; chmod 0 ~")).await, "downloaded\n");
    assert_eq!(printed(alpha, "/", &["--array", "0"], DOWNLOAD).await, "cached\n");
    let (run, home) = running(alpha, "/", "echo $HOME").await;
    // The daemon removes only what it can lock.
    assert!(fs::File::open(&home).unwrap().try_lock().is_err(), "{home}");
    cancel(alpha, run).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn temporary_files_and_shared_memory_are_private_and_end_with_the_task() {
    let of_node = tempfile::NamedTempFile::new_in("/tmp").unwrap();
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let write = "head -c 50M /dev/zero > /dev/shm/left-over; mkdir /tmp/closed; \
                     touch /tmp/closed/left-over; chmod 0 /tmp/closed; stat -c %d /tmp . | uniq | wc -l";
        let (run, disks) = running(alpha, "/", write).await;
        assert_eq!(disks, "1", "/tmp is on the disk of the state folder");
        assert!(!Path::new("/dev/shm/left-over").exists() && has_file(&alpha.dir, "closed"));
        let look = format!("ls -A /dev/shm; ! ls -d /tmp/closed {:?} 2>&-", of_node.path());
        assert_eq!(printed(alpha, "/", &[], &look).await, "");
        let joined = alpha.output(&["exec", "first", "--", "ls", "/dev/shm"]).await.unwrap();
        assert_eq!(joined, "left-over\n");
        cancel(alpha, run).await;
        assert!(!has_file(&alpha.dir, "closed"));
        // This one gets the same supervisor.
        assert_eq!(printed(alpha, "/", &[], &look).await, "");
    })
    .await;
}

#[deadline::test]
async fn a_task_finds_its_directory_its_program_and_its_state_folder_in_tmp() {
    let folders = [(); 3].map(|()| tempfile::tempdir_in("/tmp").unwrap());
    let [state, directory, programs] = folders.each_ref().map(|folder| folder.path());
    let mut mesh = Mesh::empty().unwrap();
    mesh.join(Node::new(&program(), state, "alpha", &["--gpus", "none"])).await.unwrap();
    let alpha = &mesh.nodes[0];
    open_to_all(directory);
    let linked = mesh.root().join("linked");
    symlink(directory, &linked).unwrap();
    for (number, chdir) in [directory, &linked].into_iter().enumerate() {
        printed(alpha, "/", &["-D", chdir.to_str().unwrap()], &format!("touch {number}")).await;
        assert!(directory.join(number.to_string()).exists());
    }
    let name = directory.file_name().unwrap().display();
    let all = printed(alpha, "/", &["-D", "/tmp"], &format!("touch $TMPDIR/x; ls {name}")).await;
    assert_eq!(all, "0\n1\n");
    let echo = programs.join("echo");
    symlink("/bin/echo", &echo).unwrap();
    let said = alpha.output(&["run", "-G0", "--", echo.to_str().unwrap(), "found"]).await;
    assert_eq!(said.unwrap(), "found\n");
    assert_eq!(printed(alpha, "/", &[], "echo kept > file; cat $PWD/file").await, "kept\n");
    assert!(directory.join("0").exists() && echo.exists());
    mesh.stop().await.unwrap();
    test_support::leftovers::end_leftovers(state);
}

/// The workers of a `DataLoader` pass their tensors through such a socket.
#[deadline::test]
async fn sockets_can_be_made_in_tmpdir_however_long_the_path_of_the_state_folder_is() {
    if !on_all_nodes("python3") {
        return skipped("a test of TMPDIR: it needs python3");
    }
    let listen = "python3 -c 'import multiprocessing.connection as c; c.Listener()'; \
                  touch $TMPDIR/left-over";
    let mut programs = vec![program()];
    if rustix::process::geteuid().is_root() {
        let prefix = vec!["--bounding-set=-sys_admin".into(), program().path.into()];
        programs.push(Program { path: "setpriv".into(), prefix });
    }
    for program in programs {
        let mut mesh = Mesh::empty().unwrap();
        let name = "x".repeat(85 - mesh.root().as_os_str().len().min(80));
        let mut node = Node::new(&program, mesh.root(), "alpha", &["--gpus", "none"]);
        node.dir = mesh.root().join(name);
        mesh.join(node).await.unwrap();
        printed(&mesh.nodes[0], "/", &[], listen).await;
        assert!(!has_file(mesh.root(), "left-over"));
        mesh.stop().await.unwrap();
    }
}

/// Prints where the task is, once if all answers are the same.
const WHERE: &str =
    "{ pwd -P; printenv PWD SLURM_SUBMIT_DIR; echo $GPUVINE_PROJECT_DIR/src; } | uniq";

#[deadline::test]
#[ignore = "slow"]
async fn a_task_has_the_path_that_the_project_has_on_the_machine_of_its_user() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let files = [(".git/HEAD", ""), ("src/main.py", ""), ("set/x", "data\n")];
        let root = project(mesh, "project", &files);
        let src = root.join("src");
        let look = format!("{WHERE}; cat $GPUVINE_PROJECT_DIR/set/x; echo > made");
        let expected = |root: &Path| format!("{}/src\ndata\n", root.display());
        assert_eq!(
            printed(alpha, &src, &["--no-auto", "--data", "../set"], &look).await,
            expected(&root)
        );
        assert!(!src.join("made").exists() && has_file(&alpha.dir, "made"));
        let (run, _) = running(alpha, &src, "echo > of-first").await;
        let joined = alpha.output(&["exec", "first", "--", "sh", "-c", "pwd -P; ls of*"]).await;
        assert_eq!(joined.unwrap(), format!("{}\nof-first\n", src.display()));
        cancel(alpha, run).await;

        // Paths of other machines. The last one is in a folder that tasks cannot enter.
        let closed = mesh.root().join("closed");
        fs::create_dir(&closed).unwrap();
        fs::set_permissions(&closed, Permissions::from_mode(0o0)).unwrap();
        let absent = ["/Users-of-a-mac/ada/x", "/home/nobody-here/x", "/tmp/not-here/x"];
        for path in absent.map(Path::new).into_iter().chain([&*closed.join("x")]) {
            let claim = format!("-eGPUVINE_PROJECT_DIR={}", path.display());
            let options = [&claim, "--data", "../set", "--array", "0"];
            assert_eq!(printed(alpha, &src, &options, &look).await, expected(path));
            assert!(
                !path.exists() && (path.starts_with(&closed) || !path.parent().unwrap().exists())
            );
        }
        fs::remove_dir(closed).unwrap();
        assert_eq!(printed(alpha, "/", &[], "ls -d /Users-of-a-mac 2>&- || true").await, "");
    })
    .await;
}

/// The project is in a home directory that the node has, too, but without the project.
#[deadline::test]
#[ignore = "slow"]
async fn files_next_to_a_project_that_the_node_lacks_are_those_of_the_node() {
    each_kind(async |mesh| {
        let root = project(mesh, "project", &[("main.py", "")]);
        let home = tempfile::tempdir_in("/var/tmp").unwrap();
        let home = home.path();
        fs::create_dir(home.join("old")).unwrap();
        fs::write(home.join("file"), "of the node\n").unwrap();
        symlink("file", home.join("link")).unwrap();
        [home, &home.join("old")].into_iter().for_each(open_to_all);
        let claim = format!("-eGPUVINE_PROJECT_DIR={}/code/x", home.display());
        let write = "cd ../..; cat link; echo > old/a; mkdir new; echo > new/b";
        assert_eq!(printed(&mesh.nodes[0], &root, &[&claim], write).await, "of the node\n");
        assert!(["old/a", "new/b", "link"].iter().all(|file| home.join(file).exists()));
        assert!(!home.join("code").exists());
    })
    .await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_task_is_told_why_it_does_not_get_the_path_of_its_project() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let root = project(mesh, "project", &[("main.py", "")]);
        let linked = mesh.root().join("linked");
        symlink("/etc", &linked).unwrap();
        let look =
            "ls $GPUVINE_PROJECT_DIR; test -e /etc/passwd; test $GPUVINE_PROJECT_DIR = $(pwd -P)";
        let system = ["/etc", "/usr/bin", "/proc/self", "/tmp/../etc", "x"].map(Path::new);
        for path in system.into_iter().chain([&*linked, &alpha.dir.join("x")]) {
            let claim = format!("-eGPUVINE_PROJECT_DIR={}", path.display());
            let output = script(alpha, &root, &[&claim], look).await;
            assert_eq!(
                (code(&output), text(&output.stdout)),
                (0, "main.py\n".into()),
                "{output:?}"
            );
            let told = format!("/work/project, not in {}: ", path.display());
            assert!(text(&output.stderr).contains(&told), "{output:?}");
        }
        for path in ["".as_ref(), "/".as_ref(), mesh.root()] {
            let claim = format!("-eGPUVINE_PROJECT_DIR={}", path.display());
            let output = script(alpha, &root, &[&claim], look).await;
            assert_eq!((code(&output), text(&output.stderr)), (0, String::new()));
        }
        // The node has the project too, with a virtual environment that is not sent.
        let files = [(".gitignore", "env/\n"), ("env/bin/python", "")];
        let shared = project(mesh, "shared", &files);
        let path = format!("-ePATH={}/env/bin:/usr/bin:/bin", shared.display());
        let output = script(alpha, &shared, &[&path], "ls ${PATH%%:*}").await;
        assert_eq!(text(&output.stdout), "python\n", "{output:?}");
    })
    .await;
}

#[deadline::test]
async fn steps_on_other_nodes_start_in_the_same_folder_of_the_project() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let root = project(&mesh, "project", &[("main.py", "")]);
    let output = printed(&mesh.nodes[0], &root, &["-N2"], "mkdir new; cd new; srun pwd -P").await;
    assert_eq!(output, format!("{}/new\n", root.display()).repeat(2));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn without_namespaces_a_task_is_told_the_path_of_its_copy() {
    let Some(mesh) = without_namespaces().await else {
        return skipped("a test without namespaces: only root can give up its rights");
    };
    let root = project(&mesh, "project", &[(".git/HEAD", ""), ("src/main.py", "")]);
    let output = printed(&mesh.nodes[0], root.join("src"), &[], WHERE).await;
    assert!(output.ends_with("/work/project/src\n") && output.lines().count() == 1, "{output}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn files_written_next_to_data_are_private_and_end_with_the_task() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let files = [("set/part/x", "data\n"), ("set/part/x.lock", ""), ("main.py", "")];
        let root = project(mesh, "project", &files);
        open_to_all(&root);
        let write = "cd set/part; ls; cat x x.lock; echo 1 > x.lock; echo > ../left-over; \
                     mkdir cache; echo other > cache/x; mv -f cache/x x; cat x";
        for _ in 0..2 {
            let output = printed(alpha, &root, &["--data", "set", "--out", "."], write).await;
            assert_eq!(output, "x\nx.lock\ndata\nother\n");
            assert!(!has_file(mesh.root(), "left-over"));
        }
    })
    .await;
}

/// `torchrun` takes the default of `--master-port` from this variable, and else 29500.
#[deadline::test]
async fn two_jobs_on_one_node_get_different_ports_for_torchrun() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let (run, first) = running(alpha, "/", "echo ${PET_MASTER_PORT:-29500}").await;
    let second = printed(alpha, "/", &[], "echo ${PET_MASTER_PORT:-29500}").await;
    assert_ne!(first, second.trim());
    assert_eq!(printed(alpha, "/", &["-ePET_MASTER_PORT=7"], "echo $PET_MASTER_PORT").await, "7\n");
    cancel(alpha, run).await;
    mesh.stop().await.unwrap();
}

/// Saves on the signal in its argument. That takes a while and needs its worker, which SIGTERM and
/// SIGINT would end, as with a `DataLoader`.
const TRAINER: &str = r#"
import multiprocessing, signal, sys, time
# Trainers share their output, and `print` writes the end of a line separately.
say = lambda line: sys.stdout.write(line + "\n")
def work(pipe):
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    while True:
        pipe.send(pipe.recv())
near, far = multiprocessing.Pipe()
worker = multiprocessing.get_context("fork").Process(target=work, args=[far], daemon=True)
worker.start()
far.close()
signals = []
if sys.argv[1] == "TERM":
    signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
try:
    say("ready")
    while not signals:
        time.sleep(0.01)
except KeyboardInterrupt:
    signals.append(1)
for _ in range(50):
    near.send("batch")
    near.recv()
    time.sleep(0.01)
say(f"saved after {len(signals)}")
"#;

/// Passes SIGTERM on to the whole process group of its command, as the real one does.
const TORCHRUN: &str = "import os, signal, subprocess, sys
command = subprocess.Popen(sys.argv[1:], start_new_session=True)
signal.signal(signal.SIGTERM, lambda *_: os.killpg(command.pid, signal.SIGTERM))
command.wait()";

/// Runs so many trainers with this command line, and stops the job when all are ready.
async fn stop_trainers(node: &Node, root: &Path, line: &[&str], trainers: usize, interrupt: bool) {
    let mut run = node.gpuvine(&[&["run", "-q", "-G0", "--name", "first"], line].concat());
    run.current_dir(root).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut run = run.spawn().unwrap();
    let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
    let mut expect = async |expected: &str| {
        for _ in 0..trainers {
            assert_eq!(said.next_line().await.unwrap().as_deref(), Some(expected), "{line:?}");
        }
    };
    expect("ready").await;
    match interrupt {
        true => {
            let pid = Pid::from_raw(run.id().unwrap().cast_signed()).unwrap();
            kill_process(pid, Signal::INT).unwrap();
        }
        false => drop(node.output(&["cancel", "first"]).await.unwrap()),
    }
    expect("saved after 1").await;
    assert_eq!(said.next_line().await.unwrap(), None, "{line:?}");
    let status = run.wait().await.unwrap();
    assert!(!interrupt || status.signal() == Some(Signal::INT.as_raw()), "{line:?}: {status}");
}

#[deadline::test]
async fn ctrl_c_ends_a_script_whose_trainer_writes_into_a_pipe() {
    if !on_all_nodes("python3") {
        return skipped("a test of stop signals: it needs python3");
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let piped = "python3 train.py INT | tee log; echo next";
    let root = project(&mesh, "project", &[("train.py", TRAINER), ("train.sh", piped)]);
    let trapped = format!("trap 'trap - INT; kill -INT $$' INT; {piped}");
    let misleading = format!("# trap INT\ntrue bootstrap CHECKPOINT; {piped}");
    for script in [piped, "bash train.sh; echo next", "sh train.sh", &trapped, &misleading] {
        stop_trainers(&mesh.nodes[0], &root, &["--", "bash", "-c", script], 1, true).await;
    }

    let cleans_up = format!("trap 'echo clean' EXIT; {piped}");
    let mut run = mesh.nodes[0].gpuvine(&["run", "-q", "-G0", "bash", "-c", &cleans_up]);
    let mut run =
        run.current_dir(&root).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
    assert_eq!(said.next_line().await.unwrap().as_deref(), Some("ready"));
    kill_process(Pid::from_raw(run.id().unwrap().cast_signed()).unwrap(), Signal::INT).unwrap();
    for expected in [Some("saved after 1"), Some("clean"), None] {
        assert_eq!(said.next_line().await.unwrap().as_deref(), expected);
    }
    run.wait().await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_trainer_saves_with_its_workers_whatever_has_started_it() {
    if !on_all_nodes("python3") {
        return skipped("a test of stop signals: it needs python3");
    }
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let alpha = &mesh.nodes[0];
    let files = [
        ("train.py", TRAINER),
        ("torchrun", TORCHRUN),
        ("train.sh", "python3 train.py TERM\necho next\n"),
    ];
    let root = project(&mesh, "project", &files);
    let mut scripts = vec![
        "exec python3 train.py TERM",
        "python3 train.py TERM; echo next",
        "bash train.sh | tee log",
        "trap 'true' TERM EXIT; python3 train.py TERM; true",
        "trap 'kill $!; wait $!' TERM; python3 train.py TERM & wait",
        "python3 torchrun bash train.sh",
        "timeout 1000 python3 train.py TERM; true",
        "exec python3 -c 'import os; os.system(\"python3 train.py TERM\")'",
    ];
    scripts.extend(on_all_nodes("uv").then_some("uv run --no-project bash train.sh"));
    for script in scripts {
        stop_trainers(alpha, &root, &["--", "bash", "-c", script], 1, false).await;
    }
    let copies = ["--ntasks-per-node", "2", "--", "bash", "train.sh"];
    stop_trainers(alpha, &root, &copies, 2, false).await;
    let steps = ["-N2", "--", "sh", "-c", "srun python3 torchrun python3 train.py TERM; true"];
    stop_trainers(alpha, &root, &steps, 2, false).await;
    mesh.stop().await.unwrap();
}

/// Does what a supervisor does to end a job, while the keeper of the steps gets no processor time.
const ENDS_ON_A_BUSY_NODE: &str = "import os, signal, sys, time
keeper, shell = int(sys.argv[1]), os.getppid()
os.kill(keeper, signal.SIGSTOP)
os.kill(keeper, signal.SIGVTALRM)
os.kill(shell, signal.SIGTERM)
while os.getppid() == shell:
    time.sleep(0.01)
os.kill(keeper, signal.SIGCONT)
time.sleep(1)
print('saved')";

#[deadline::test]
#[ignore = "slow"]
async fn a_trainer_saves_if_the_end_of_its_shell_is_noticed_first() {
    if !on_all_nodes("python3") {
        return skipped("a test of stop signals: it needs python3");
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, "project", &[("train.py", ENDS_ON_A_BUSY_NODE)]);
    let line = "[ $SLURM_PROCID = 1 ] || python3 train.py $PPID; true";
    // The keeper takes the two events in any order.
    for _ in 0..12 {
        let output = script(&mesh.nodes[0], &root, &["--ntasks-per-node", "2"], line).await;
        assert_eq!(text(&output.stdout), "saved\n");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_trainer_saves_at_its_time_limit_and_other_processes_are_asked_before_they_are_killed() {
    if !on_all_nodes("python3") {
        return skipped("a test of stop signals: it needs python3");
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, "project", &[("train.py", TRAINER)]);
    let output = script(&mesh.nodes[0], &root, &["-t3s"], "python3 train.py TERM; true").await;
    assert_eq!((code(&output), text(&output.stdout)), (124, "ready\nsaved after 1\n".into()));
    // The main process never ends.
    let stubborn = "exec python3 -c 'import os, signal, time\n\
                    signal.signal(15, lambda *_: print(name))\n\
                    name = \"main\" if os.fork() else \"worker\"\ntime.sleep(1000)'";
    let output = script(&mesh.nodes[0], &root, &["-t3s"], stubborn).await;
    assert_eq!((code(&output), text(&output.stdout)), (124, "main\nworker\n".into()));
    mesh.stop().await.unwrap();
}

/// Runs a program of the system, and returns whether it has succeeded.
fn system(line: &str) -> bool {
    Command::new("sh").args(["-c", line]).status().is_ok_and(|status| status.success())
}

/// A copy of the image of a disk has what the disk has after a loss of power.
#[deadline::test]
#[ignore = "slow"]
async fn the_results_of_a_job_that_has_succeeded_are_on_the_disk() {
    let mut mesh = Mesh::empty().unwrap();
    let top = mesh.root().display().to_string();
    let mount = "truncate -s 400M disk && /sbin/mkfs.ext4 -q disk && mkdir alpha after && \
                 mount -o loop,commit=600 disk alpha";
    if !rustix::process::geteuid().is_root() || !system(&format!("cd {top} && {mount}")) {
        return skipped("a test of a loss of power: it needs root, mkfs.ext4 and a loop device");
    }
    mesh.add(&program(), "alpha", &["--gpus", "none"]).await.unwrap();
    let root = project(&mesh, "project", &[("model", "of yesterday")]);
    let few = "mkdir runs; seq 9999 > runs/new; seq 9999 > model";
    let many =
        "mkdir runs; for name in $(seq 99) new; do seq 9999 > runs/$name; done; cp runs/1 model";
    let mut found = Vec::new();
    for write in [few, many] {
        let task =
            printed(&mesh.nodes[0], &root, &[], &format!("{write}; echo $GPUVINE_TASK")).await;
        // The mount namespace of another test may still hold the last copy, and `mount` would
        // show that one again if the file were the same.
        let check = format!(
            "cd {top} && rm -f copy && cp disk copy && mount -o loop copy after || exit\n\
             (cd after/tasks/{} && grep -q exited outcome && test -s begun && cd work/project && \
             seq 9999 | cmp - model && cmp model runs/new)\n\
             code=$?; umount after; exit $code",
            task.trim()
        );
        found.push(system(&check));
    }
    system(&format!("umount --lazy {top}/alpha"));
    mesh.stop().await.unwrap();
    assert_eq!(found, [true, true]);
}

/// A project whose packages are installed by this script, in the place of uv. Returns the option
/// with which a job finds it.
fn with_installer(mesh: &Mesh, script: &str) -> (std::path::PathBuf, String) {
    let uv = format!("#!/bin/sh\n{script}\nPATH=/usr/local/bin:/usr/bin:/bin exec uv \"$@\"\n");
    let bin = project(mesh, "bin", &[("uv", &uv)]);
    open_to_all(&bin.join("uv"));
    let root = project(mesh, "project", &[("requirements.txt", "# nothing\n")]);
    (root, format!("-ePATH={}:/usr/local/bin:/usr/bin:/bin", bin.display()))
}

#[deadline::test]
#[ignore = "slow"]
async fn preparing_does_not_count_towards_the_time_limit() {
    if !["uv", "python3"].into_iter().all(on_all_nodes) {
        return skipped("a test of the time limit: it needs uv and python3");
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let (root, path) = with_installer(&mesh, "case \"$*\" in *install*) sleep 3; esac");
    let options = [&path, "--deps", "requirements.txt", "-t2s"];
    let output = script(&mesh.nodes[0], &root, &options, "echo begun; sleep 1000").await;
    assert_eq!((code(&output), text(&output.stdout)), (124, "begun\n".into()), "{output:?}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn packages_are_fetched_through_the_proxy_of_the_daemon() {
    if !["uv", "python3"].into_iter().all(on_all_nodes) {
        return skipped("a test of proxies: it needs uv and python3");
    }
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let variable = format!("http_proxy=http://{}", proxy.local_addr().unwrap());
    let prefix = vec![variable.into(), "NO_PROXY=lab".into(), program().path.into()];
    let mesh = Mesh::start(&Program { path: "env".into(), prefix }, &[("alpha", "none")]).await;
    let mesh = mesh.unwrap();
    let alpha = &mesh.nodes[0];
    let own =
        printed(alpha, "/", &["-eHTTP_PROXY=x"], "echo $http_proxy$HTTP_PROXY $NO_PROXY").await;
    assert_eq!(own, "x lab\n");
    let root = project(&mesh, "project", &[("requirements.txt", "six\n")]);
    let index = format!("-eUV_DEFAULT_INDEX=http://{}/simple", proxy.local_addr().unwrap());
    let options = ["--deps", "requirements.txt", &index];
    let asked = async { BufReader::new(proxy.accept().await?.0).lines().next_line().await };
    let request = tokio::select! {
        request = asked => request.unwrap().unwrap(),
        output = script(alpha, &root, &options, "true") => panic!("{output:?}"),
    };
    // Only a proxy is told the whole address.
    assert!(request.starts_with("GET http://127.0.0.1:"), "{request}");
    mesh.stop().await.unwrap();
}
