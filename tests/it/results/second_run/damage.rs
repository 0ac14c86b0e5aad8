//! Stored files in which a bit has flipped.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use super::{IGNORED, succeeds, two_machines};
use crate::files::files_in;
use crate::results::{gpuvine, project, read};
use crate::support::{Fifo, code, text};

/// The file with this content below a folder.
pub(super) fn stored(folder: &Path, content: &[u8]) -> PathBuf {
    let has = |path: &PathBuf| path.is_file() && fs::read(path).is_ok_and(|it| it == content);
    files_in(folder).into_iter().find(has).expect("it is stored")
}

/// Changes the first byte of a file, but neither its length nor its modification time.
fn flip(path: &Path) {
    let before = fs::metadata(path).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&[fs::read(path).unwrap()[0] ^ 1], 0).unwrap();
    file.set_modified(before.modified().unwrap()).unwrap();
    fs::set_permissions(path, before.permissions()).unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn damaged_data_is_fetched_again() {
    let mut mesh = two_machines().await;
    let root = project(&mesh, &[("a", "code"), ("set/weights", "weights")]);
    // From the laptop, and from the node itself, which has no other copy than the user's.
    for (from, restarts) in [(1, true), (1, false), (0, true)] {
        let options = ["--data", "set"];
        succeeds(&mesh.nodes[from], &root, &options, "true").await;
        if restarts {
            mesh.nodes[0].kill().await.unwrap();
        }
        let contents = mesh.nodes[0].dir.join("files/contents");
        flip(&stored(&contents, b"weights"));
        if restarts {
            flip(&stored(&contents, b"code"));
            mesh.nodes[0].start(None).await.unwrap();
            mesh.settle().await.unwrap();
        }
        let (printed, _) = succeeds(&mesh.nodes[from], &root, &options, "cat a set/weights").await;
        assert_eq!(printed, "codeweights");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_damaged_result_is_named_and_replaces_nothing() {
    let mesh = two_machines().await;
    let [alpha, laptop] = &mesh.nodes[..] else { panic!() };
    let root = project(&mesh, &[IGNORED, ("runs/model", "old")]);
    let started = Fifo::new(mesh.root().join("started"));
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = format!(
        "echo > {}; read go < {}; printf new > runs/model; echo 1 > runs/other",
        started.path.display(),
        go_on.path.display()
    );
    succeeds(laptop, &root, &["--out", "runs", "-dJllama"], &script).await;
    started.written().await;
    laptop.signal(Signal::STOP).unwrap();
    fs::write(&go_on.path, "go\n").unwrap();
    let tasks = alpha.dir.join("tasks");
    let is_sealed =
        |task: fs::DirEntry| fs::read(task.path().join("checksums")).is_ok_and(|it| !it.is_empty());
    while !fs::read_dir(&tasks).unwrap().flatten().any(is_sealed) {
        gpuvine(alpha, &root, &["status"]).await;
    }
    flip(&stored(&tasks, b"new"));
    laptop.signal(Signal::CONT).unwrap();
    let waited = gpuvine(laptop, &root, &["wait", "llama"]).await;
    let told = text(&waited.stdout);
    assert!(told.contains("runs/model (it is damaged on the disk of its node)"), "{told}");
    assert_eq!(code(&waited), 1);
    assert_eq!(["model", "other"].map(|it| read(root.join("runs").join(it))), ["old", "1\n"]);
    mesh.stop().await.unwrap();
}
