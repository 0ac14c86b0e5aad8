//! Results and output wait for their user.

use std::os::unix::fs::PermissionsExt as _;

use crate::live::mesh::Mesh;
use gpuvine::api::JobStatus;
use rustix::process::{Pid, Signal, kill_process};
use test_support::leftovers::belonging;

use super::{GPU, Gate, project, reaches, read, submit};
use crate::support::{call, code, gpuvine, mesh, mesh_of_users, program, text};

/// Ada's job ends while her laptop is off. The nodes are the admin's server, her laptop, her
/// second machine, and that of Bob.
async fn with_undelivered_model() -> (Mesh, String) {
    let mut mesh = mesh_of_users(&[
        ("alpha", "admin", GPU),
        ("old", "ada", "none"),
        ("new", "ada", "none"),
        ("other", "bob", "none"),
    ])
    .await;
    let (gate, folder) = (Gate::new(&mesh), project(&mesh, "project"));
    let script = gate.then("cp input model; echo trained");
    let job = submit(&mesh.nodes[1], &folder, "--out model -o log", &script).await;
    for pid in belonging(&mesh.nodes[1].dir) {
        let _ = kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL);
    }
    mesh.nodes[1].kill().await.unwrap();
    gate.open();
    reaches(&mesh.nodes[0], &job, JobStatus::Succeeded).await;
    (mesh, job)
}

#[deadline::test]
#[ignore = "slow"]
async fn results_and_the_output_file_arrive_when_the_laptop_is_on_again() {
    let (mut mesh, job) = with_undelivered_model().await;
    mesh.nodes[1].start(None).await.unwrap();
    mesh.nodes[1].output(&["wait", &job]).await.unwrap();
    let folder = mesh.root().join("project");
    assert_eq!([read(&folder, "model"), read(&folder, "log")], ["weights\n", "trained\n"]);
    let listed = mesh.nodes[1].output(&["disk"]).await.unwrap();
    assert!(listed.contains("  delivered"), "{listed}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn results_belong_to_the_person_whose_laptop_was_replaced() {
    let (mesh, job) = with_undelivered_model().await;
    let [admin, _, new, bob] = &mesh.nodes[..] else { panic!() };
    admin.output(&["expel", "old"]).await.unwrap();
    let folder = mesh.root().join("pulled");
    let pull = ["pull", &job, "--to", folder.to_str().unwrap()];
    assert_eq!(code(&gpuvine(bob, &pull, b"").await), 1);
    assert!(!folder.join("model").exists());
    new.output(&pull).await.unwrap();
    assert_eq!(read(&folder, "model"), "weights\n");
    let listed = new.output(&["jobs"]).await.unwrap();
    assert!(listed.contains(&job), "{listed}");
    assert_eq!(new.output(&["logs", &job]).await.unwrap(), "trained\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn only_its_user_or_an_admin_removes_an_only_copy_and_only_on_purpose() {
    let (mesh, job) = with_undelivered_model().await;
    let [admin, _, ada, bob] = &mesh.nodes[..] else { panic!() };
    ada.output(&["clean"]).await.unwrap();
    let unasked = gpuvine(ada, &["clean", &job], b"").await;
    assert!(code(&unasked) == 2 && text(&unasked.stderr).contains("--yes"), "{unasked:?}");
    assert_eq!(code(&gpuvine(bob, &["clean", &job, "--yes"], b"").await), 1);
    let listed = ada.output(&["disk"]).await.unwrap();
    assert!(listed.contains(&job) && listed.contains("undelivered results"), "{listed}");
    admin.output(&["clean", "--user", "ada", "--all", "--yes"]).await.unwrap();
    assert!(!ada.output(&["disk"]).await.unwrap().contains(&job));
    let audit = admin.output(&["audit"]).await.unwrap();
    assert!(audit.contains("files of ada"), "{audit}");
    mesh.stop().await.unwrap();
}

/// The last element waits until the result of the one before it is in the user's folder.
#[deadline::test]
#[ignore = "slow"]
async fn elements_arrive_as_they_end_also_after_one_has_failed() {
    let mesh = mesh(&[("alpha", "sim:3xA100-80G"), ("laptop", "none")]).await;
    let (gate, folder) = (Gate::new(&mesh), project(&mesh, "project"));
    let script = format!(
        "i=$GPUVINE_ARRAY_INDEX; [ $i = 0 ] && exit 1; [ $i = 2 ] && {}",
        gate.then("mkdir -p runs; echo $i > runs/$i")
    );
    let job = submit(&mesh.nodes[1], &folder, "--array 0-2 --out runs", &script).await;
    let mut arrived = tokio::process::Command::new("sh");
    arrived.args(["-c", "until [ -e runs/1 ]; do sleep 0.1; done"]).kill_on_drop(true);
    call(arrived.current_dir(&folder), b"").await.unwrap();
    gate.open();
    assert_eq!(code(&gpuvine(&mesh.nodes[1], &["wait", &job], b"").await), 1);
    assert_eq!([read(&folder, "runs/1"), read(&folder, "runs/2")], ["1\n", "2\n"]);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn results_of_a_detached_job_have_the_umask_of_its_user() {
    let mesh = mesh(&[("alpha", GPU)]).await;
    for (umask, modes) in [("077", [0o700, 0o600]), ("002", [0o775, 0o664])] {
        let folder = project(&mesh, umask);
        let script = "umask $1; $0 wait $($0 submit --out r -- sh -c 'mkdir r; cp input r')";
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", script]).arg(program().path).arg(umask).current_dir(&folder);
        let output = call(shell.env("GPUVINE_DIR", &mesh.nodes[0].dir), b"").await.unwrap();
        assert_eq!(code(&output), 0, "{output:?}");
        let mode = |path| folder.join(path).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(["r", "r/input"].map(mode), modes);
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_model_that_a_mistyped_out_has_missed_is_not_delivered() {
    let mesh = mesh(&[("alpha", GPU)]).await;
    let (alpha, folder) = (&mesh.nodes[0], project(&mesh, "project"));
    let job = submit(alpha, &folder, "--out modle", "cp input model").await;
    gpuvine(alpha, &["wait", &job], b"").await;
    alpha.output(&["clean"]).await.unwrap();
    assert_eq!(alpha.output(&["cp", &format!("{job}:model"), "-"]).await.unwrap(), "weights\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn nobody_waits_for_results_on_an_expelled_server() {
    let mut mesh = mesh(&[("alpha", "cpu"), ("beta", GPU), ("laptop", "none")]).await;
    let (gate, folder) = (Gate::new(&mesh), project(&mesh, "project"));
    let job = submit(&mesh.nodes[2], &folder, "--out model", &gate.then("cp input model")).await;
    mesh.nodes[2].kill().await.unwrap();
    gate.open();
    reaches(&mesh.nodes[0], &job, JobStatus::Succeeded).await;
    mesh.nodes[0].output(&["expel", "beta"]).await.unwrap();
    mesh.nodes[1].kill().await.unwrap();
    mesh.nodes[2].start(None).await.unwrap();
    let waited = gpuvine(&mesh.nodes[2], &["wait", &job], b"").await;
    let told = text(&waited.stderr) + &text(&waited.stdout);
    assert!(code(&waited) != 0 && told.contains("was expelled"), "{waited:?}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_part_of_an_array_is_pulled_and_the_rest_is_named() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G")]).await;
    let (alpha, gate, folder) = (&mesh.nodes[0], Gate::new(&mesh), project(&mesh, "project"));
    let script = format!("i=$GPUVINE_ARRAY_INDEX; [ $i = 1 ] && {}", gate.then("echo $i > run$i"));
    let job = submit(alpha, &folder, "--array 0-1", &script).await;
    alpha.output(&["wait", &format!("{job}.0")]).await.unwrap();
    let pulled = gpuvine(alpha, &["pull", &job, "--to", folder.to_str().unwrap()], b"").await;
    assert!(
        code(&pulled) == 1 && text(&pulled.stderr).contains(".1: it has not ended"),
        "{pulled:?}"
    );
    assert_eq!(read(&folder, "run0"), "0\n");
    assert_eq!(code(&gpuvine(alpha, &["clean", &job, "--yes"], b"").await), 1);
    gate.open();
    alpha.output(&["wait", &job]).await.unwrap();
    let listed = alpha.output(&["disk"]).await.unwrap();
    assert!(listed.contains("files without --out, kept until 2"), "{listed}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_laptop_keeps_its_part_of_a_log_that_was_removed_while_it_was_off() {
    let (mut mesh, job) = with_undelivered_model().await;
    std::fs::write(mesh.root().join("project/log"), "the beginning\n").unwrap();
    mesh.nodes[2].output(&["clean", &job, "--yes"]).await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    let waited = gpuvine(&mesh.nodes[1], &["wait", &job], b"").await;
    assert!(text(&waited.stdout).contains("the results are gone"), "{waited:?}");
    assert!(read(mesh.root(), "project/log").starts_with("the beginning\n"));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn nobody_waits_for_a_log_whose_folder_was_renamed() {
    let (mut mesh, job) = with_undelivered_model().await;
    std::fs::rename(mesh.root().join("project"), mesh.root().join("renamed")).unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    let waited = gpuvine(&mesh.nodes[1], &["wait", &job], b"").await;
    let names_folder = text(&waited.stdout).contains("project was moved or deleted");
    assert!(code(&waited) == 1 && names_folder, "{waited:?}");
    mesh.stop().await.unwrap();
}
