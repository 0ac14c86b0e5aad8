//! What released versions have written or offered.

mod program_3df14bfa;
mod program_5792daa2;

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use gpuvine::api::{GpuView, JobStatus};
use testnet::live::mesh::{Mesh, Node};

use crate::support::{code, gpuvine, mesh, program, text};

/// Starts a daemon on a state folder that `tests/fixtures/make-state.sh` has packed, and checks the
/// jobs that had ended.
async fn opened(commit: &str) -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    let options = ["--gpus", "sim:1xA100-80G", "--keep-for", "100years"];
    let mut node = Node::new(&program(), mesh.root(), "old", &options);
    std::fs::create_dir(&node.dir).unwrap();
    let archive = format!("{}/tests/fixtures/state-{commit}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = tokio::process::Command::new("tar");
    assert!(tar.args(["-xzf", &archive, "-C"]).arg(&node.dir).status().await.unwrap().success());
    let numbers: String = (1..=10_000).map(|number| format!("{number}\n")).collect();
    // The second start reads what the first one has converted.
    for is_first in [true, false] {
        node.start(None).await.unwrap();
        let status = node.client().status().await.unwrap();
        assert!(!format!("{:?}", status.notes).contains("database"), "{:?}", status.notes);
        let jobs = node.client().jobs(false).await.unwrap();
        for (name, state, exit_code, stdout, stderr) in [
            ("short", JobStatus::Succeeded, 0, "out\n", "err\n"),
            ("long", JobStatus::Succeeded, 0, numbers.as_str(), ""),
            ("failed", JobStatus::Failed, 3, "failing\n", ""),
        ] {
            let job = jobs.iter().find(|job| job.name == name).unwrap();
            assert_eq!((job.state, job.exit_code), (state, Some(exit_code)));
            let logs = gpuvine(&node, &["logs", &job.id], b"").await;
            assert_eq!((code(&logs), text(&logs.stderr).as_str()), (0, stderr), "{name}");
            assert!(text(&logs.stdout) == stdout, "{name}");
        }
        if is_first {
            node.leave().await.unwrap();
        }
    }
    assert_eq!(node.output(&["run", "-q", "--", "echo", "new"]).await.unwrap(), "new\n");
    mesh.nodes.push(node);
    mesh
}

#[deadline::test]
async fn a_state_folder_of_format_1_opens_whole() {
    opened("828d138").await.stop().await.unwrap();
}

#[deadline::test]
async fn a_state_folder_of_format_2_opens_whole() {
    for commit in ["5792daa2", "3df14bfa"] {
        let mesh = opened(commit).await;
        let node = &mesh.nodes[0];
        assert!(node.output(&["why", "held"]).await.unwrap().contains("held"));
        node.output(&["release", "held"]).await.unwrap();
        assert_eq!(node.output(&["logs", "-f", "held"]).await.unwrap(), "kept\n");
        assert!(node.output(&["ls", "failed"]).await.unwrap().contains("model.pt"));
        mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn programs_for_released_libraries_work() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let socket = mesh.nodes[0].dir.join("gpuvine.sock");
    program_5792daa2::run(&socket).await.unwrap();
    program_3df14bfa::run(&socket).await.unwrap();
    mesh.stop().await.unwrap();
}

/// The GPUs as a client without options gets them.
fn plain_gpus(node: &Node) -> Vec<GpuView> {
    let mut socket = UnixStream::connect(node.dir.join("gpuvine.sock")).unwrap();
    socket.write_all(b"GET /v1/gpus HTTP/1.0\r\nhost: gpuvine\r\n\r\n").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[deadline::test]
async fn gpus_have_numbers_without_live() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA10-24G")]).await;
    let load = |gpus: Vec<GpuView>| -> Vec<_> {
        gpus.iter().map(|gpu| (gpu.utilization, gpu.memory_free_bytes)).collect()
    };
    let idle = [(Some(0), Some(80 << 30)), (Some(0), Some(24 << 30))];
    assert_eq!(load(mesh.nodes[0].client().gpus().await.unwrap()), idle);
    assert_eq!(load(plain_gpus(&mesh.nodes[0])), idle);
    mesh.nodes[1].kill().await.unwrap();
    assert_eq!(load(mesh.nodes[0].client().live_gpus().await.unwrap())[1], (None, None));
    assert_eq!(load(plain_gpus(&mesh.nodes[0])), idle);
    mesh.stop().await.unwrap();
}
