//! What released versions have written or offered.

mod program_3df14bfa;
mod program_5792daa2;
mod program_7a481795;
mod records;

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use gpuvine::api::{GpuView, JobStatus};
use serde_json::{Value, json};

use crate::live::mesh::{Mesh, Node, View};
use crate::support::{call, code, gpuvine, lacks, mesh, program, text};

async fn unpack(fixture: &str, folder: &Path, options: &[&str]) {
    let archive = format!("{}/tests/fixtures/{fixture}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let mut tar = tokio::process::Command::new("tar");
    tar.args(["-xzf", &archive, "-C"]).arg(folder).args(options);
    assert!(tar.status().await.unwrap().success());
}

/// Starts a daemon on a state folder that `tests/fixtures/make-state.sh` has packed, and checks the
/// jobs that had ended.
async fn opened(commit: &str) -> Mesh {
    let mut mesh = Mesh::empty().unwrap();
    let options = ["--gpus", "sim:1xA100-80G", "--keep-for", "100years"];
    let mut node = Node::new(&program(), mesh.root(), "old", &options);
    std::fs::create_dir(&node.dir).unwrap();
    unpack(&format!("state-{commit}"), &node.dir, &[]).await;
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
    mesh.nodes.push(node);
    mesh
}

async fn check_new_job(node: &Node) {
    assert_eq!(node.output(&["run", "-q", "--", "echo", "new"]).await.unwrap(), "new\n");
}

#[deadline::test]
async fn a_state_folder_of_format_1_opens_whole() {
    let mesh = opened("828d138").await;
    check_new_job(&mesh.nodes[0]).await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_state_folder_of_format_2_opens_whole() {
    for commit in ["5792daa2", "3df14bfa"] {
        let mesh = opened(commit).await;
        let node = &mesh.nodes[0];
        check_new_job(node).await;
        assert!(node.output(&["why", "held"]).await.unwrap().contains("held"));
        node.output(&["release", "held"]).await.unwrap();
        assert_eq!(node.output(&["logs", "-f", "held"]).await.unwrap(), "kept\n");
        assert!(node.output(&["ls", "failed"]).await.unwrap().contains("model.pt"));
        mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_state_folder_keeps_services_shared_paths_reservations_and_preempted_jobs() {
    check_all_kinds_of_job(&Stored {
        commit: "7a481795",
        reservation_id: "4f0be8ae",
        reserved_from: "2026-12-31T17:04:42.786Z",
        preemption: "gave way to a job of ada",
    })
    .await;
}

#[deadline::test]
async fn a_state_folder_of_0_3_opens_whole() {
    check_all_kinds_of_job(&Stored {
        commit: "17b0b378",
        reservation_id: "82ac041c",
        reserved_from: "2027-01-02T15:49:25.123Z",
        preemption: "preempted by a job of ada",
    })
    .await;
}

#[deadline::test]
async fn a_state_folder_of_0_4_opens_whole() {
    check_all_kinds_of_job(&Stored {
        commit: "82c8a0c3",
        reservation_id: "85d04bb5",
        reserved_from: "2027-01-04T21:43:07.985Z",
        preemption: "preempted by a job of ada",
    })
    .await;
}

#[deadline::test]
async fn a_released_history_repeats_a_failed_element_and_the_job_after_it() {
    for commit in ["17b0b378", "82c8a0c3"] {
        check_history(commit).await;
    }
}

async fn check_history(commit: &str) {
    let mut mesh = opened(commit).await;
    let node = &mesh.nodes[0];
    // With their stored times, the submissions would expire some day.
    unpack(&format!("records-{commit}"), mesh.root(), &["--touch"]).await;

    let mut rerun = node.gpuvine(&["rerun", "sweep", "-e", "MENDED=yes"]);
    let output = call(rerun.env("XDG_STATE_HOME", mesh.root()), b"").await.unwrap();
    assert_eq!(code(&output), 0, "{output:?}");

    assert_eq!(node.output(&["logs", "-f", "summary"]).await.unwrap(), "summed\n");
    assert_eq!(node.output(&["logs", "sweep.1"]).await.unwrap(), "saved 1\n");
    assert_eq!(node.client().job("sweep").await.unwrap().array.unwrap().succeeded, 1);
    mesh.nodes[0].leave().await.unwrap();
    mesh.stop().await.unwrap();
}

/// The values that differ between the fixtures.
struct Stored {
    commit: &'static str,
    reservation_id: &'static str,
    reserved_from: &'static str,
    preemption: &'static str,
}

async fn check_all_kinds_of_job(stored: &Stored) {
    // The server of the stored service is a Perl script.
    if lacks("perl") {
        return;
    }
    let mut mesh = opened(stored.commit).await;
    let node = &mesh.nodes[0];
    check_service(node).await;
    // Only the shared path has the file that this job prints.
    assert_eq!(release_and_finish(node, "reader").await, "shared\n");
    // The only GPU is still reserved here, and a preemptible job may use it.
    check_preempted_job(node, stored.preemption).await;
    check_reservation(node, stored.reservation_id, stored.reserved_from).await;
    assert!(node.output(&["ls", "failed"]).await.unwrap().contains("model.pt"));
    check_new_job(node).await;
    mesh.nodes[0].leave().await.unwrap();
    mesh.stop().await.unwrap();
}

/// The list that a command prints with `--json`.
async fn listed(node: &Node, command: &str) -> Vec<Value> {
    serde_json::from_str(&node.output(&[command, "--json"]).await.unwrap()).unwrap()
}

/// Releases a held job, checks that it succeeds, and returns its output. `gpuvine wait` would also
/// wait for results, but the project folder of the fixture does not exist any more.
async fn release_and_finish(node: &Node, name: &str) -> String {
    let client = node.client();
    let mut job = client.release(name).await.unwrap();
    while !job.state.is_ended() {
        job = client.wait(&job.id).await.unwrap();
    }
    assert_eq!((job.state, job.exit_code), (JobStatus::Succeeded, Some(0)), "{:?}", job.reason);
    node.output(&["logs", name]).await.unwrap()
}

/// Wakes the service `store`, and asks it for the word that it has stored.
async fn check_service(node: &Node) {
    // The daemon may publish its services after it has become ready.
    let mut services = Vec::new();
    while services.is_empty() {
        services = listed(node, "services").await;
    }
    assert_eq!(services.len(), 1, "{services:?}");
    for (field, value) in [
        ("name", json!("store")),
        ("owner", json!("ada")),
        ("state", json!("idle")),
        ("proven", json!(true)),
        ("replicas_min", json!(0)),
        ("replicas_max", json!(1)),
    ] {
        assert_eq!(services[0][field], value, "{field}");
    }
    let script = "exec 3<>/dev/tcp/127.0.0.1/$GPUVINE_SERVICE_STORE_PORT; echo get >&3; cat <&3";
    let call = ["run", "-q", "--gpus", "0", "--service", "store", "--", "bash", "-c", script];
    assert_eq!(node.output(&call).await.unwrap(), "stored\n");
}

/// Lets `trainer` continue from the checkpoint that it saved when it gave way.
async fn check_preempted_job(node: &Node, reason: &str) {
    let job = node.client().job("trainer").await.unwrap();
    assert_eq!((job.state, job.attempt, job.details.grace_secs), (JobStatus::Waiting, 2, Some(45)));
    let [first] = job.earlier.as_slice() else { panic!("{:?}", job.earlier) };
    assert_eq!((first.attempt, first.node_name.as_str(), first.exit_code), (1, "old", 75));
    assert_eq!(first.reason, reason);
    assert_eq!(json!(job.details)["interruptions"]["count"], 1);
    assert_eq!(release_and_finish(node, "trainer").await, "step 7\n");
}

/// Checks that the reservation of another user keeps `held` waiting until it is removed.
async fn check_reservation(node: &Node, id: &str, from: &str) {
    let reservation = json!({
        "id": id,
        "user": "bob",
        "gpus": 1,
        "nodes": "old",
        "from": from,
        "until": "2200-01-01T00:00:00.000Z",
    });
    assert_eq!(listed(node, "reserve").await, [reservation]);
    node.output(&["release", "held"]).await.unwrap();
    let is_kept_out = |view: &View| {
        let job = view.jobs.iter().find(|job| job.name == "held")?;
        let names_reservation = job.reason.as_ref()?.contains("reserved for bob");
        (job.state == JobStatus::Waiting && names_reservation).then_some(())
    };
    node.until("the reservation keeps the job waiting", is_kept_out).await.unwrap();
    node.output(&["reserve", "--remove", id]).await.unwrap();
    assert_eq!(node.output(&["logs", "-f", "held"]).await.unwrap(), "kept\n");
}

#[deadline::test]
async fn programs_for_released_libraries_work() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let socket = mesh.nodes[0].dir.join("gpuvine.sock");
    program_5792daa2::run(&socket).await.unwrap();
    program_3df14bfa::run(&socket).await.unwrap();
    program_7a481795::run(&socket).await.unwrap();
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
