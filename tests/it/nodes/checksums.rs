//! Damage to stored output and to the archive of ended tasks.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::live::mesh::{Node, PATIENCE};

use crate::support::{Fifo, code, gpuvine, mesh, text};

/// Flips a bit in the first `copies` places at which a file has these bytes.
fn flip(file: &Path, part: &[u8], copies: usize) {
    let mut bytes = fs::read(file).unwrap();
    let places = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(part)).take(copies);
    let places: Vec<usize> = places.collect();
    assert!(!places.is_empty(), "{} has no {}", file.display(), text(part));
    for at in places {
        bytes[at + part.len() - 1] ^= 1;
    }
    fs::write(file, bytes).unwrap();
}

/// Submits a script. Returns the id of the job, and the folder of its task on `runs_on`.
async fn submit(home: &Node, runs_on: &Node, script: &str) -> (String, PathBuf) {
    let id = home.output(&["submit", "--", "sh", "-c", script]).await.unwrap().trim().to_owned();
    let folder = runs_on.dir.join(format!("tasks/{id}.1"));
    (id, folder)
}

/// Waits until a task has moved into the archive.
async fn archived(folder: &Path) {
    let mut look = tokio::time::interval(Duration::from_millis(20));
    let gone = async {
        while folder.exists() {
            look.tick().await;
        }
    };
    tokio::time::timeout(PATIENCE, gone).await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn damage_in_the_folder_of_a_task_is_named_and_the_rest_is_printed() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let (id, folder) = submit(alpha, &mesh.nodes[1], "seq 20000").await;
    let whole = alpha.output(&["logs", "-f", &id]).await.unwrap();
    flip(&folder.join("stdout"), b"\n5000", 1);
    let logs = gpuvine(alpha, &["logs", &id], b"").await;
    let told = "gpuvine: bytes 16384 to 32768 of stdout are damaged on the node's disk";
    assert!(text(&logs.stderr).starts_with(told), "{}", text(&logs.stderr));
    assert!(text(&logs.stdout) == [&whole[..16_384], &whole[32_768..]].concat());
    assert_eq!(code(&logs), 1);
    let json = gpuvine(alpha, &["logs", "--json", &id], b"").await;
    assert!(code(&json) == 1 && text(&json.stdout).contains(r#""damaged":true"#));
    assert_eq!(alpha.output(&["logs", "-n1", &id]).await.unwrap(), "20000\n");
    mesh.stop().await.unwrap();
}

/// The archive must not give damaged output a new checksum.
#[deadline::test]
async fn damage_to_the_output_of_a_running_task_stays_known() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let go_on = Fifo::new(mesh.root().join("go-on"));
    let script = format!("echo loss 0.25; read go < {}; echo done", go_on.path.display());
    let (id, folder) = submit(alpha, alpha, &script).await;
    let printed = async { while alpha.output(&["logs", &id]).await.unwrap().is_empty() {} };
    tokio::time::timeout(PATIENCE, printed).await.unwrap();
    flip(&folder.join("stdout"), b"0.2", 1);
    let is_named = async |range: &str| {
        let logs = gpuvine(alpha, &["logs", &id], b"").await;
        assert_eq!((code(&logs), text(&logs.stdout).as_str()), (1, ""));
        assert!(text(&logs.stderr).contains(&format!("bytes {range} of stdout are damaged")));
    };
    is_named("0 to 10").await;
    fs::write(&go_on.path, "go\n").unwrap();
    alpha.output(&["wait", &id]).await.unwrap();
    // Tasks are archived in order.
    let (next, folder) = submit(alpha, alpha, "echo next").await;
    alpha.output(&["wait", &next]).await.unwrap();
    archived(&folder).await;
    is_named("0 to 15").await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn damage_in_the_archive_is_repaired_or_named() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = mesh.node("alpha").unwrap();
    let (id, folder) = submit(alpha, alpha, "echo loss $((5 * 5)); echo warning >&2").await;
    alpha.output(&["wait", &id]).await.unwrap();
    archived(&folder).await;
    alpha.leave().await.unwrap();
    let archive = alpha.dir.join("tasks/ended.redb");
    let whole = fs::read(&archive).unwrap();
    // The length of standard output in the record, as CBOR.
    let length = b"stdout\x08";
    for (part, copies, exit, stdout, told) in [
        (&b"loss 25"[..], 9, 1, "", "bytes 0 to 8 of stdout are damaged"),
        (length, 1, 0, "loss 25\n", "warning"),
        (length, 9, 1, "", "is damaged; missing: stdout from byte 0 on"),
    ] {
        fs::write(&archive, &whole).unwrap();
        flip(&archive, part, copies);
        alpha.start(None).await.unwrap();
        let logs = gpuvine(alpha, &["logs", &id], b"").await;
        assert!(text(&logs.stderr).contains(told), "{}", text(&logs.stderr));
        assert_eq!((code(&logs), text(&logs.stdout).as_str()), (exit, stdout));
        alpha.leave().await.unwrap();
    }
    mesh.stop().await.unwrap();
}
