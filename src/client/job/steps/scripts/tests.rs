//! Tests of the script `srun`, on one node and on several.

use std::env;
use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use test_support::lacks;
use test_support::port::ReservedPort;

use super::*;

/// A job on two nodes.
struct Job {
    folder: tempfile::TempDir,
    port: u16,
}

impl Job {
    fn new(port: u16) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // It changes the path, as that of pyenv does.
        let path = env::var("PATH").unwrap();
        let python = format!("#!/bin/sh\nPATH={path}\nPATH=/pyenv:$PATH exec python3 \"$@\"\n");
        fs::write(folder.path().join("python3"), python).unwrap();
        let executable = Permissions::from_mode(0o700);
        fs::set_permissions(folder.path().join("python3"), executable).unwrap();
        Self { folder, port }
    }

    fn start(&self, rank: u8, script: &str) -> Child {
        self.start_at(rank, script, self.port)
    }

    /// It uses this port to connect to the first node.
    fn start_at(&self, rank: u8, script: &str, port: u16) -> Child {
        let folder = self.folder.path().join(rank.to_string());
        fs::create_dir(&folder).unwrap();
        let hosts = "127.0.0.1 slots=2\n127.0.0.2 slots=2\n";
        fs::write(folder.join("hosts"), hosts).unwrap();
        let mut start = Command::new("sh");
        start.args(["-c", START, "gpuvine", SRUN, SCONTROL, NODES, "sh", "-c", script]);
        start.env("TMPDIR", &folder).env("GPUVINE_HOSTFILE", folder.join("hosts"));
        start.env("RAY_TMPDIR", self.folder.path().join("link")).env(KEY, self.port.to_string());
        start.env("MASTER_ADDR", "127.0.0.1").env("MASTER_PORT", port.to_string());
        start.env("NODE_RANK", rank.to_string()).env("SLURM_NODEID", rank.to_string());
        start.env("GPUVINE_NODE", ["alpha", "beta"][usize::from(rank)]);
        start.env("SLURM_NNODES", "2").env("SLURM_JOB_NODELIST", "alpha,beta");
        let path = format!("{}:{}", self.folder.path().display(), env::var("PATH").unwrap());
        start.env("CUDA_VISIBLE_DEVICES", "0,1").env("PATH", path).current_dir(folder);
        start.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        start.spawn().unwrap()
    }

    fn connect(&self) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.port)).unwrap()
    }
}

/// Runs a script on two nodes. Returns its exit code and the lines that both nodes have printed,
/// in order.
fn run(script: &str) -> (Option<i32>, Vec<String>) {
    let reserved = ReservedPort::new().unwrap();
    let job = Job::new(reserved.number);
    let (first, other) = (job.start(0, script), job.start(1, script));
    let first = first.wait_with_output().unwrap();
    let code = first.status.code();
    let other = other.wait_with_output().unwrap();
    // For a test that fails.
    eprintln!("{first:?}\n{other:?}");
    assert!(other.status.success());
    let lines = [first, other].iter().flat_map(lines).collect::<Vec<_>>();
    (code, lines)
}

fn lines(output: &Output) -> Vec<String> {
    let text = String::from_utf8_lossy(&output.stdout);
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn strangers_can_neither_give_commands_nor_get_them() {
    if lacks("python3") {
        return;
    }
    // One of them takes the port before the first node does.
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let job = Job::new(stranger.local_addr().unwrap().port());
    let other = job.start(1, "");
    let (mut asking, _) = stranger.accept().unwrap();
    writeln!(asking, "{:064}", 0).unwrap();
    let mut question = String::new();
    BufReader::new(&asking).read_line(&mut question).unwrap();
    write!(asking, "{:064}\n{:064} [[\"echo\"], {{}}, \"/\", []]\n", 0, 0).unwrap();
    drop((asking, stranger));

    let mut first = job.start(0, "echo; read -r go; srun sh -c 'echo $GPUVINE_NODE'");
    let mut output = BufReader::new(first.stdout.take().unwrap());
    output.read_line(&mut String::new()).unwrap();
    // More of them than are served at the same time, and they stay.
    let _silent: Vec<TcpStream> = (0..300).map(|_| job.connect()).collect();
    for asks in [question.as_str(), "1 2 3\n", "\n", "\u{e9} ( [\n"] {
        let mut stream = job.connect();
        stream.write_all(asks.as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut answer = String::new();
        // The connection may be reset: there is unread input.
        let _ = stream.read_to_string(&mut answer);
        assert!(answer.lines().count() <= 1, "{answer}");
    }
    writeln!(first.stdin.take().unwrap()).unwrap();
    assert_eq!(lines(&other.wait_with_output().unwrap()), ["beta"]);
    assert!(first.wait().unwrap().success());
}

#[test]
fn a_script_runs_once_and_starts_processes_on_all_nodes() {
    if lacks("python3") {
        return;
    }
    let names = "srun -n4 sh -c 'echo $RANK/$WORLD_SIZE/$LOCAL_RANK/$GPUVINE_NODE'; echo once";
    let expected = ["0/4/0/alpha", "1/4/1/alpha", "once", "2/4/0/beta", "3/4/1/beta"];
    assert_eq!(run(names), (Some(0), expected.map(str::to_owned).into()));
    // The output of the other node comes back, and it gets what the script has set.
    let copied = "export A=b; PATH=/x:$PATH; mkdir new; cd new; \
                  srun sh -c 'echo $A/${PWD##*/}/${PATH%%:*}/$GPUVINE_JOB_KEY' | sort | uniq -c";
    let (code, lines) = run(copied);
    assert_eq!((code, lines.len(), lines[0].trim()), (Some(0), 1, "2 b/new//x/"));
    // Before the fix, half of it was lost, because its reader was slow.
    let slow = "srun -w beta seq 60000 | { sleep 2; wc -l; }";
    assert_eq!(run(slow), (Some(0), vec!["60000".into()]));
    let chosen = "srun -w beta sh -c 'echo $GPUVINE_NODE/$RANK/$SLURM_NNODES'; \
                  srun -N1 sh -c 'echo $GPUVINE_NODE'; srun -N3 true || echo $?";
    assert_eq!(run(chosen), (Some(0), ["2", "alpha", "beta/0/1"].map(str::to_owned).into()));
}

#[test]
fn each_process_of_a_step_can_have_its_own_file() {
    if lacks("python3") {
        return;
    }
    let script = "srun true; echo old >../1_00.log
        srun -n 3 -o ../%s_%2t.log -e ../errors sh -c 'echo $SLURM_STEP_NODELIST; echo e >&2'
        cd .. && grep . 1_*.log errors";
    let logs = ["00", "01", "02"].map(|rank| format!("1_{rank}.log:alpha,beta"));
    assert_eq!(run(script), (Some(0), [logs, ["errors:e"; 3].map(String::from)].concat()));
}

#[test]
fn each_process_on_the_first_node_gets_the_input() {
    if lacks("python3") {
        return;
    }
    let script = "echo 'echo $SLURM_PROCID $A' | srun -N 1 -n 2 --export=ALL,A=b sh";
    assert_eq!(run(script), (Some(0), vec!["0 b".to_owned(), "1 b".into()]));
}

#[test]
fn the_first_failure_ends_the_step_on_all_nodes() {
    if lacks("python3") {
        return;
    }
    for rank in [0, 1] {
        // It fails when the other one can save its work.
        let script = format!(
            "srun sh -c 'if [ $RANK = {rank} ]; then until [ -e $RAY_TMPDIR.ready ]; do sleep 0.01; \
             done; exit 5; fi; trap \"echo saved; exit\" TERM; touch $RAY_TMPDIR.ready; \
             while :; do sleep 0.01; done'; echo $?; exit 3"
        );
        assert_eq!(run(&script), (Some(3), ["5", "saved"].map(str::to_owned).into()));
    }
    let goes_on = "srun -K0 sh -c '[ $RANK = 1 ] && exit 5; echo done'; exit $?";
    assert_eq!(run(goes_on), (Some(5), vec!["done".to_owned()]));
}

/// Also after the job has emptied its folder for temporary files.
#[test]
fn a_process_that_ignores_the_end_of_its_step_is_killed() {
    if lacks("python3") {
        return;
    }
    for rank in [0, 1] {
        let script = format!(
            "SRUN_KILL_WAIT=1 srun sh -c 'if [ $RANK = {rank} ]; then until [ -e $RAY_TMPDIR.ready ]; \
             do sleep 0.01; done; rm -rf $TMPDIR/srun*; exit 5; fi; trap \"\" TERM; \
             touch $RAY_TMPDIR.ready; (sleep 60; echo survived); true'"
        );
        assert_eq!(run(&script), (Some(5), Vec::new()));
    }
}

/// Connects the second node with the first one, until the network fails.
fn forward(to: u16) -> (u16, Arc<Mutex<Vec<TcpStream>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let connections = Arc::new(Mutex::new(Vec::new()));
    let kept = connections.clone();
    thread::spawn(move || {
        for near in listener.incoming().map(Result::unwrap) {
            let Ok(far) = TcpStream::connect(("127.0.0.1", to)) else { continue };
            for (from, to) in [(&near, &far), (&far, &near)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
            kept.lock().unwrap().extend([near, far]);
        }
    });
    (port, connections)
}

#[test]
fn a_step_fails_if_its_connection_is_lost_and_the_next_one_works() {
    if lacks("python3") {
        return;
    }
    let reserved = ReservedPort::new().unwrap();
    let job = Job::new(reserved.number);
    let (port, connections) = forward(job.port);
    let script = "srun -w beta sh -c 'echo $$; exec sleep 1000'; echo $?; srun -w beta echo next";
    let (first, mut other) = (job.start(0, script), job.start_at(1, "", port));
    let mut output = BufReader::new(other.stdout.take().unwrap());
    let mut started = String::new();
    output.read_line(&mut started).unwrap();
    for connection in connections.lock().unwrap().drain(..) {
        // The other end may have closed it.
        let _ = connection.shutdown(Shutdown::Both);
    }
    let first = first.wait_with_output().unwrap();
    assert_eq!(lines(&first), ["1"]);
    assert!(String::from_utf8_lossy(&first.stderr).contains("lost the connection to node 1"));
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "next\n");
    assert!(other.wait().unwrap().success());
    assert!(!Path::new("/proc").join(started.trim()).exists());
}

/// Before the fix, the second one could get a GPU on one node, and wait for another one for ever.
#[test]
fn steps_at_the_same_time_get_different_gpus_on_all_nodes() {
    if lacks("python3") {
        return;
    }
    let script = "for step in 1 2 3 4; do srun -N1 -n1 --gpus=1 sh -c '\
                      mkdir $0/$GPUVINE_NODE.$CUDA_VISIBLE_DEVICES; \
                      while [ $(ls -d $0/*.[01] | wc -l) -lt 4 ]; do sleep 0.05; done' $PWD & \
                  done; wait; ls -d *.[01]";
    let expected = ["alpha.0", "alpha.1", "beta.0", "beta.1"];
    assert_eq!(run(script), (Some(0), expected.map(str::to_owned).into()));
}

/// Before the fix, it was not found, although `gpuvine run -- python` worked.
#[test]
fn python_means_python3_if_there_is_no_other() {
    if lacks("python3") {
        return;
    }
    use std::os::unix::fs::symlink;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("programs");
    fs::create_dir(&path).unwrap();
    let folders = env::var_os("PATH").unwrap();
    for name in ["sh", "mkdir", "chmod", "ln"] {
        let mut found = env::split_paths(&folders).map(|folder| folder.join(name));
        symlink(found.find(|file| file.exists()).unwrap(), path.join(name)).unwrap();
    }
    let python3 = path.join("python3");
    fs::write(&python3, "#!/bin/sh\necho \"$1\"\n").unwrap();
    fs::set_permissions(&python3, Permissions::from_mode(0o700)).unwrap();
    let run = |command: &[&str]| {
        let mut program = Command::new(command[0]);
        program.args(&command[1..]).env("PATH", &path).env("TMPDIR", folder.path());
        String::from_utf8(program.output().unwrap().stdout).unwrap()
    };
    let script = ["sh", "-c", "python a; srun python b"];
    assert_eq!(run(&[&start(false)[..], &script].concat()), "a\nb\n");
    assert_eq!(run(&["sh", "-c", SRUN, "srun", "python", "c"]), "c\n");
}

#[test]
fn srun_runs_the_command_with_any_options() {
    if lacks("python3") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let run = |options: &[&str]| {
        let command = [&start(false)[..], &["srun"], options].concat();
        let mut program = Command::new(command[0]);
        program.env("TMPDIR", folder.path()).env("CUDA_VISIBLE_DEVICES", "0");
        let output = program.args(&command[1..]).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    for options in [
        &["-n1", "--gres=gpu:1", "--cpu-bind", "none", "-l", "--", "echo", "-n", "x"][..],
        &["--ntasks", "1", "-N", "1", "-u", "-c4", "--exact", "echo", "-n", "x"],
        &["echo", "-n", "x"],
    ] {
        assert_eq!(run(options), "x", "{options:?}");
    }
    let first = ["sh", "-c", "scontrol show hostnames a,b | head -n1 | tr -d '\\n'"];
    assert_eq!(run(&first), "a");
    for options in ["-N2", "--nodes=2", "-nx", "-G2", "--time=1", "--nosuch=3", "--gres=a:1"] {
        assert_eq!(run(&[options, "echo"]), "", "{options:?}");
    }
}

/// Before the fix, each of them got all GPUs of the job and used the first one.
#[test]
fn steps_at_the_same_time_get_different_gpus_or_wait() {
    let folder = tempfile::tempdir().unwrap();
    let step = |options: &[&str]| {
        let script = ["sh", "-c", "echo $CUDA_VISIBLE_DEVICES; cat"];
        let mut program = Command::new("sh");
        program.args(["-c", SRUN, "srun"]).args(options).args(script);
        program.env("TMPDIR", folder.path()).env("CUDA_VISIBLE_DEVICES", "0,1");
        let program = program.stdin(Stdio::piped()).stdout(Stdio::piped());
        program.stderr(Stdio::piped()).spawn().unwrap()
    };
    let line = |output: &mut dyn std::io::Read| {
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line).unwrap();
        line
    };
    let mut one = step(&["--exact", "-n1", "--gpus=1"]);
    assert_eq!(line(one.stdout.as_mut().unwrap()), "0\n");
    let mut two = step(&["-n", "1", "--gres=gpu:1"]);
    assert_eq!(line(two.stdout.as_mut().unwrap()), "1\n");
    let mut three = step(&["-n1", "--gpus-per-task=1"]);
    assert!(line(three.stderr.as_mut().unwrap()).contains("waits for other steps"));
    // Closes its input.
    one.wait().unwrap();
    assert_eq!(line(three.stdout.as_mut().unwrap()), "0\n");
    assert!(two.wait().unwrap().success() && three.wait().unwrap().success());
}

#[test]
fn srun_starts_several_processes_that_know_each_other_and_end_together() {
    if lacks("python3") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let hosts = folder.path().join("hosts");
    fs::write(&hosts, "10.0.0.1 slots=2\n10.0.0.2 slots=4\n").unwrap();
    let run = |options: &[&str], script: &str| {
        let line = [&["-c", SRUN, "srun"], options, &["sh", "-c", script]].concat();
        let mut program = Command::new("sh");
        program.args(line).env("TMPDIR", folder.path());
        let cpus = ["SLURM_CPUS_ON_NODE", "SLURM_CPUS_PER_TASK", "OMP_NUM_THREADS"];
        program.envs(cpus.map(|name| (name, "8")));
        program.env("CUDA_VISIBLE_DEVICES", "0,2,5,7").env("GPUVINE_HOSTFILE", &hosts);
        let output = program.env("SLURM_NNODES", "2").env("SLURM_NODEID", "1").output().unwrap();
        let mut lines: Vec<String> =
            String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect();
        lines.sort();
        (output.status.code(), lines.join(" "))
    };
    let names = "echo $RANK/$WORLD_SIZE/$LOCAL_RANK/$SLURM_PROCID/$SLURM_NTASKS";
    let options = ["--ntasks-per-node=2"];
    assert_eq!(run(&options, names), (Some(0), "2/4/0/2/4 3/4/1/3/4".into()));
    // Before the fix, they counted as if both nodes had four GPUs.
    let names = "echo $RANK/$WORLD_SIZE/$LOCAL_RANK";
    assert_eq!(run(&["-ngpu"], names), (Some(0), "2/6/0 3/6/1 4/6/2 5/6/3".into()));
    let options = ["--ntasks-per-node=2", "--gpus-per-task=2"];
    let devices = "echo $LOCAL_RANK:$CUDA_VISIBLE_DEVICES:$SLURM_CPUS_PER_TASK:$OMP_NUM_THREADS";
    assert_eq!(run(&options, devices), (Some(0), "0:0,2:4:4 1:5,7:4:4".into()));
    let fails = "[ $LOCAL_RANK = 1 ] && exit 5; exec sleep 1000";
    assert_eq!(run(&options, fails), (Some(5), String::new()));
    let goes_on = "[ $LOCAL_RANK = 1 ] && exit 5; sleep 0.1; echo done";
    let options = ["--kill-on-bad-exit=0", "-n", "2"];
    assert_eq!(run(&options, goes_on), (Some(5), "done".into()));
    // Before the fix, it had succeeded.
    let cleans = "sleep 0.2; rm -rf $TMPDIR/*; exit 3";
    assert_eq!(run(&options, cleans), (Some(3), String::new()));
}

/// Before the fix, nothing happened, and a script that ended its server so waited for it forever.
#[test]
fn a_signal_for_srun_reaches_its_processes_once() {
    let folder = tempfile::tempdir().unwrap();
    let step =
        "trap 'echo saved' USR1; trap 'exit 7' TERM; echo ready; while :; do sleep 0.1; done";
    // After one has ended, the others still get signals.
    let step = format!("[ $RANK = 0 ] && exit; sleep 0.1; {step}");
    let mut program = Command::new("sh");
    program.args(["-c", SRUN, "srun", "-n3", "--kill-on-bad-exit=0", "sh", "-c", &step]);
    program.env("TMPDIR", folder.path()).stdout(Stdio::piped());
    let mut srun = program.spawn().unwrap();
    let mut output = BufReader::new(srun.stdout.take().unwrap()).lines();
    let mut both = || [(); 2].map(|()| output.next().unwrap().unwrap());
    let send = |signal| kill_process(Pid::from_child(&srun), signal);
    assert_eq!(both(), ["ready", "ready"]);
    send(Signal::USR1).unwrap();
    assert_eq!(both(), ["saved", "saved"]);
    send(Signal::TERM).unwrap();
    assert_eq!(output.next().map(Result::unwrap), None);
    assert_eq!(srun.wait().unwrap().code(), Some(7));
}

/// Other nodes choose their names.
#[test]
fn names_of_nodes_are_compared_as_text() {
    if lacks("python3") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let hosts = folder.path().join("hosts");
    let names = ["ab", "a.", "x/y/;w${IFS}written;#", r"c\0054d", "*", "-n"];
    let lines: Vec<String> = (1..=names.len()).map(|last| format!("10.0.0.{last}")).collect();
    fs::write(&hosts, lines.join(" slots=1\n") + " slots=1\n").unwrap();
    let run = |script: &str, arguments: &[&str]| {
        let mut shell = Command::new("sh");
        shell.args(["-c", script, "sh"]).args(arguments).current_dir(&folder);
        shell.env("GPUVINE_HOSTFILE", &hosts).env("SLURM_JOB_NODELIST", names.join(","));
        shell.env("SRUN_NODES", names.len().to_string()).env("TMPDIR", folder.path());
        shell.env("CUDA_VISIBLE_DEVICES", "-1").output().unwrap()
    };
    let listed = run(SCONTROL, &["show", "hostnames"]);
    assert_eq!(String::from_utf8_lossy(&listed.stdout), lines.join("\n") + "\n", "{listed:?}");
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    let told = run(SRUN, &["-w", "d", "true"]).stderr;
    assert!(String::from_utf8_lossy(&told).contains("the job has no node d"));
}
