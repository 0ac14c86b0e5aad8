//! A node dies at a random moment of a job that saves all the time.
//! `GPUVINE_ROUNDS` says how often.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::live::mesh::{Mesh, Node};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt as _;

use super::{IGNORED, succeeds};
use crate::results::{gpuvine, project, read};
use crate::support::{Fifo, code, mesh, program, rounds, skipped, text};

/// The job saves so many versions, each in so many pieces of so many lines.
const VERSIONS: usize = 12;
const PIECES: usize = 8;
const LINES: usize = 20_000;

/// An ext4 file system in a file. It is unmounted when this is dropped.
struct LoopDisk {
    image: PathBuf,
    at: PathBuf,
}

fn sh(script: &str, arguments: [&Path; 2]) -> bool {
    let done = Command::new("sh").args(["-c", script]).args(arguments).output();
    done.is_ok_and(|done| done.status.success())
}

impl LoopDisk {
    fn mount(image: PathBuf, at: PathBuf) -> Option<Self> {
        let script = "PATH=$PATH:/usr/sbin; truncate -s 8G $0 && mkfs.ext4 -q -J size=16 -N 20000 \
                      -E lazy_journal_init=1 $0 && mkdir -p $1 && mount -o loop,noinit_itable $0 $1";
        sh(script, [&image, &at]).then(|| Self { image, at })
    }

    /// Continues with what has reached the image, without what was only in memory.
    fn lose_power(&self) {
        let script = "cp --sparse=always $0 $0.cut && umount --lazy $1 && mv $0.cut $0 && \
                      mount -o loop,noinit_itable $0 $1";
        assert!(sh(script, [&self.image, &self.at]));
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        sh("umount --lazy $1", [&self.image, &self.at]);
    }
}

/// A process and all that it has started.
fn family(process: u32) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let children: String = threads.map(|it| read(it.path().join("children"))).collect();
    let children = children.split_whitespace().filter_map(|child| child.parse().ok());
    Pid::from_raw(process.cast_signed()).into_iter().chain(children.flat_map(family)).collect()
}

/// Ends a daemon with its supervisors and tasks, so that none of them notices the end of another.
async fn kill_machine(node: &mut Node) {
    let all = family(node.pid().unwrap());
    for signal in [Signal::STOP, Signal::KILL] {
        all.iter().for_each(|process| _ = kill_process(*process, signal));
    }
    node.kill().await.unwrap();
}

/// The number of the version that a file has. Fails if it is not a whole one.
fn version(model: &Path) -> usize {
    let content = read(model);
    let line = content.get(..4).unwrap_or_default();
    assert!(!line.is_empty() && content == line.repeat(PIECES * LINES), "{} bytes", content.len());
    line.trim().parse().unwrap()
}

async fn die_again_and_again(mut mesh: Mesh, disk: Option<&LoopDisk>) {
    let root = project(&mesh, &[IGNORED, ("runs/model", "")]);
    let model = root.join("runs/model");
    for round in 0..rounds(3) {
        let mut random = ChaCha8Rng::seed_from_u64(round as u64);
        fs::write(&model, "000\n".repeat(PIECES * LINES)).unwrap();
        let mut progress = Fifo::new(mesh.root().join(format!("progress-{round}")));
        let file = if round % 2 == 0 { "model" } else { "new" };
        let script = format!(
            "cd runs; exec 3> {}; for version in $(seq -f %03g {VERSIONS}); do
                for piece in $(seq {PIECES}); do
                    printf . >&3; yes $version | head -n {LINES}; sleep 0.0$((piece / 2))
                done > {file}; [ -e new ] && mv new model; sleep 0.2
            done; printf . >&3",
            progress.path.display()
        );
        let name = format!("round-{round}");
        succeeds(&mesh.nodes[0], &root, &["--out", "runs", "-dJ", &name], &script).await;
        // In each third round, the laptop sleeps, and the job ends before its node dies.
        let is_asleep = round % 3 == 2;
        let all = VERSIONS * PIECES + 1;
        for piece in 0..if is_asleep { all } else { random.random_range(1..=all) } {
            progress.end.read_u8().await.unwrap();
            version(&model);
            if is_asleep && piece == 0 {
                mesh.nodes[0].signal(Signal::STOP).unwrap();
            }
        }
        let tasks = mesh.nodes[1].dir.join("tasks");
        let has_ended = |task: fs::DirEntry| task.path().join("outcome").exists();
        let has_model = |task: &fs::DirEntry| task.path().join("work/project/runs/model").exists();
        let running =
            || fs::read_dir(&tasks).unwrap().flatten().filter(has_model).any(|it| !has_ended(it));
        while is_asleep && running() {
            gpuvine(&mesh.nodes[1], &root, &["status"]).await;
        }
        kill_machine(&mut mesh.nodes[1]).await;
        disk.iter().for_each(|disk| disk.lose_power());
        mesh.nodes[1].start(None).await.unwrap();
        mesh.nodes[0].signal(Signal::CONT).unwrap();
        let waited = gpuvine(&mesh.nodes[0], &root, &["wait", &name]).await;
        let found = version(&model);
        println!("{name}: exit code {}, version {found}: {}", code(&waited), text(&waited.stdout));
        assert!(code(&waited) != 0 || found == VERSIONS);
        mesh.settle().await.unwrap();
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn after_a_power_cut_the_user_has_a_version_that_the_job_has_completed() {
    let mut mesh = mesh(&[("laptop", "none")]).await;
    let place = tempfile::tempdir().unwrap();
    let Some(disk) = LoopDisk::mount(place.path().join("image"), place.path().join("disk")) else {
        skipped("power cuts: they need root, mkfs.ext4 and a loop device");
        return mesh.stop().await.unwrap();
    };
    fs::set_permissions(place.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    mesh.join(Node::new(&program(), &disk.at, "alpha", &["--gpus", "none"])).await.unwrap();
    mesh.settle().await.unwrap();
    die_again_and_again(mesh, Some(&disk)).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn after_a_node_was_killed_the_user_has_a_version_that_the_job_has_completed() {
    die_again_and_again(mesh(&[("laptop", "none"), ("alpha", "none")]).await, None).await;
}
