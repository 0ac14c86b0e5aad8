//! `gpuvine demo` gives a first job, and leaves nothing behind.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;

use crate::support::{call, code, mesh, on_all_nodes, program, skipped, text};

/// The home directory and the temporary directory of the demo's user.
fn place() -> tempfile::TempDir {
    let place = tempfile::tempdir_in("/var/tmp").unwrap();
    fs::set_permissions(place.path(), fs::Permissions::from_mode(0o755)).unwrap();
    place
}

fn demo(place: &Path, script: &str) -> Command {
    let mut command = Command::new(program().path);
    command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", place).env("TMPDIR", place);
    command.args(["demo", "--", "sh", "-ec", script]).current_dir(place).kill_on_drop(true);
    command
}

fn assert_nothing_is_left(place: &Path) {
    let files: Vec<_> = place.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(files.is_empty(), "{files:?}");
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let line = text(&fs::read(process.path().join("cmdline")).unwrap_or_default());
        assert!(!line.contains(place.to_str().unwrap()), "{line}");
    }
}

#[deadline::test]
async fn the_tour_works_beside_a_real_mesh() {
    let (place, real) = (place(), mesh(&[("real", "sim:1xT4-16G")]).await);
    let tour = "gpuvine gpus; gpuvine run -- nvidia-smi -L; gpuvine wait -q too-big || true
                gpuvine why too-big; gpuvine top; ls examples/finetune
                echo x | gpuvine secret set TOKEN; gpuvine slurm install --hide-slurm
                test $(stat -c %a $GPUVINE_DEMO/web.log) = 600; gpuvine start --new || exit 7";
    let mut command = demo(place.path(), tour);
    let output = call(command.env("GPUVINE_DIR", &real.nodes[0].dir), b"").await.unwrap();
    let printed = text(&[&output.stdout[..], &output.stderr].concat());
    assert_eq!(code(&output), 7, "{printed}");
    let parts = ["http://localhost:", "llama", ": simulated ", "--gpu-mem 80G", "train.py"];
    for part in parts.into_iter().chain(["already set up"]) {
        assert!(printed.contains(part), "{part}: {printed}");
    }

    assert_nothing_is_left(place.path());
    assert_eq!(real.nodes[0].output(&["jobs", "--json"]).await.unwrap().trim(), "[]");
    real.stop().await.unwrap();
}

#[deadline::test]
async fn the_sweep_of_the_readme_has_the_winner_that_it_shows() {
    if !on_all_nodes("python3") {
        return skipped("the sweep of the README: it needs python3");
    }
    let place = place();
    let script = "cd examples/finetune; cd ../sweep
                  gpuvine run --each lr=0.01,0.1,1,10 python3 train.py --lr {lr}
                  gpuvine wait train.py; gpuvine compare train.py
                  until gpuvine gpus | grep -q '[789][0-9]% *leased'; do :; done";
    let output = call(&mut demo(place.path(), script), b"").await.unwrap();
    let told = text(&output.stderr);
    let verdict = told.lines().find(|line| line.contains("the best run is")).expect(&told);
    assert!(crate::commands::manual::read("README.md").contains(verdict), "{verdict}");
}

#[deadline::test]
async fn nothing_is_left_after_a_signal() {
    for signal in [Signal::HUP, Signal::KILL] {
        let place = place();
        let mut command = demo(place.path(), "echo ready; read line");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), "ready");

        kill_process(Pid::from_raw(child.id().unwrap().cast_signed()).unwrap(), signal).unwrap();
        let mut stderr = child.stderr.take().unwrap();
        child.wait().await.unwrap();
        // The process that removes the mesh is the last one that has this pipe.
        stderr.read_to_end(&mut Vec::new()).await.unwrap();
        assert_nothing_is_left(place.path());
    }
}

#[deadline::test]
async fn the_next_demo_removes_one_that_was_killed_with_its_keeper() {
    let place = place();
    let keeper = "$(grep -la '__mes[h].'$GPUVINE_DEMO /proc/[0-9]*/cmdline | cut -d / -f 3)";
    let mut killed = demo(place.path(), &format!("kill -9 {keeper} $PPID"));
    killed.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status().await.unwrap();
    assert_eq!(place.path().read_dir().unwrap().count(), 1);

    assert_eq!(code(&call(&mut demo(place.path(), "true"), b"").await.unwrap()), 0);
    assert_nothing_is_left(place.path());
}
