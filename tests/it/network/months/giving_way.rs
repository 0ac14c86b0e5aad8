//! Preemptible jobs give way to other jobs and to owners, and continue from their results.

use std::path::Path;

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::JobStatus;

use super::{GPU, Gate, project, reaches, read, submit};
use crate::security::admin::has_act;
use crate::support::{Fifo, call, code, gpuvine, mesh_of_users, text};

/// Bob has a laptop, and is the admin. The machines with a GPU are Ada's.
async fn lab(servers: &[&str]) -> Mesh {
    let servers = servers.iter().map(|name| (*name, "ada", GPU));
    let mesh =
        mesh_of_users(&[("laptop", "bob", "none")].into_iter().chain(servers).collect::<Vec<_>>())
            .await;
    all_know_the_gpus(&mesh).await;
    mesh
}

async fn all_know_the_gpus(mesh: &Mesh) {
    let knows = |view: &View| {
        view.nodes.iter().filter(|it| it.gpus_free > 0).nth(mesh.nodes.len() - 2).map(drop)
    };
    for node in &mesh.nodes {
        node.until("all GPUs are known", knows).await.unwrap();
    }
}

/// Saves on SIGTERM and exits with 0, as trainers do. It finishes when it finds what it has saved.
fn training(gate: &Gate, ready: &Fifo) -> String {
    format!(
        "f=runs/log$SLURM_ARRAY_TASK_ID; mkdir -p runs
         if [ -e $f ]; then echo finished | tee -a $f; exit 0; fi
         trap 'echo saved | tee $f; exit 0' TERM
         ({}) & [ ${{SLURM_NODEID:-0}} != 0 ] || echo > {}; wait",
        gate.then("true"),
        ready.path.display()
    )
}

async fn has_continued(laptop: &Node, job: &str, folder: &Path, file: &str) {
    laptop.output(&["wait", job]).await.unwrap();
    assert_eq!(read(folder, file), "saved\nfinished\n");
}

#[deadline::test]
async fn a_job_gives_way_to_another_and_everybody_can_see_that() {
    let mut mesh = lab(&["alpha"]).await;
    mesh.nodes[1].leave().await.unwrap();
    let path = mesh.nodes[1].dir.join("config.toml");
    let settings = std::fs::read_to_string(&path).unwrap_or_default();
    std::fs::write(path, format!("least_run_time = \"1s\"\n{settings}")).unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    mesh.settle().await.unwrap();
    all_know_the_gpus(&mesh).await;
    let [laptop, alpha] = &mesh.nodes[..] else { panic!() };
    let (gate, ready, folder) =
        (Gate::new(&mesh), Fifo::new(mesh.root().join("ready")), project(&mesh, "project"));
    let mut run = laptop.gpuvine(&["run", "--preemptible", "--out", "runs", "--", "sh", "-c"]);
    let other = async {
        ready.taken().await;
        alpha.output(&["run", "--no-upload", "--", "echo", "first"]).await.unwrap()
    };
    let (output, other) =
        tokio::join!(call(run.arg(training(&gate, &ready)).current_dir(&folder), b""), other);
    let output = output.unwrap();
    assert_eq!((code(&output), other.as_str()), (0, "first\n"), "{}", text(&output.stderr));
    assert!(text(&output.stdout).ends_with("finished\n"));
    assert_eq!(read(&folder, "runs/log"), "saved\nfinished\n");
    assert!(laptop.output(&["why", "sh"]).await.unwrap().contains("preempted by a job of ada"));
    assert!(alpha.output(&["events"]).await.unwrap().contains("interrupted"));
    assert!(alpha.output(&["usage"]).await.unwrap().contains("GAVE-WAY"));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_element_continues_on_another_node_and_keeps_its_retry() {
    let mesh = lab(&["alpha", "beta"]).await;
    let [laptop, alpha, beta] = &mesh.nodes[..] else { panic!() };
    let (gate, ready, folder) =
        (Gate::new(&mesh), Fifo::new(mesh.root().join("ready")), project(&mesh, "project"));
    for command in ["lend", "reclaim"] {
        beta.output(&[command]).await.unwrap();
    }
    alpha.output(&["lend"]).await.unwrap();
    let script =
        format!("[ \"$SLURM_RESTART_COUNT\" != 1 ] || exit 3; {}", training(&gate, &ready));
    let job =
        submit(laptop, &folder, "--preemptible --array 7 --retries 1 --out runs", &script).await;
    ready.taken().await;
    alpha.output(&["reclaim"]).await.unwrap();
    beta.output(&["lend"]).await.unwrap();
    has_continued(laptop, &job, &folder, "runs/log7").await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_run_of_a_sweep_continues_from_its_own_files_on_another_node() {
    let mesh = lab(&["alpha", "beta"]).await;
    let [laptop, alpha, beta] = &mesh.nodes[..] else { panic!() };
    let (gate, ready, folder) =
        (Gate::new(&mesh), Fifo::new(mesh.root().join("ready")), project(&mesh, "project"));
    for command in ["lend", "reclaim"] {
        beta.output(&[command]).await.unwrap();
    }
    alpha.output(&["lend"]).await.unwrap();
    let script = format!("echo {{lr}}; {}", training(&gate, &ready));
    let job = submit(laptop, &folder, "--preemptible --name fit --each lr=7", &script).await;
    ready.taken().await;
    alpha.output(&["reclaim"]).await.unwrap();
    beta.output(&["lend"]).await.unwrap();
    has_continued(laptop, &job, &folder, "sweeps/fit/lr=7/runs/log0").await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn all_nodes_of_a_job_give_way_with_one() {
    let mesh = lab(&["alpha", "beta"]).await;
    let [laptop, _, beta] = &mesh.nodes[..] else { panic!() };
    let (gate, ready, folder) =
        (Gate::new(&mesh), Fifo::new(mesh.root().join("ready")), project(&mesh, "project"));
    beta.output(&["lend"]).await.unwrap();
    let job = submit(
        laptop,
        &folder,
        "--preemptible -N2 --keep-going --out runs",
        &training(&gate, &ready),
    )
    .await;
    ready.taken().await;
    for command in ["reclaim", "lend"] {
        beta.output(&[command]).await.unwrap();
    }
    has_continued(laptop, &job, &folder, "runs/log").await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_program_of_the_owner_takes_a_workstation_back_also_after_a_restart() {
    let mut mesh = lab(&["alpha"]).await;
    let (gate, ready, folder) =
        (Gate::new(&mesh), Fifo::new(mesh.root().join("ready")), project(&mesh, "project"));
    mesh.nodes[1].output(&["lend", "--idle", "1s"]).await.unwrap();
    let job =
        submit(&mesh.nodes[0], &folder, "--preemptible --out runs", &training(&gate, &ready)).await;
    ready.taken().await;
    reaches(&mesh.nodes[0], &job, JobStatus::Running).await;
    mesh.nodes[1].kill().await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    let [laptop, alpha] = &mesh.nodes[..] else { panic!() };
    let programs = alpha.dir.join("simulated-processes");
    std::fs::write(&programs, format!("0 {} 4096\n", std::process::id())).unwrap();
    let has_left = |view: &View| view.jobs.iter().find(|it| !it.earlier.is_empty()).map(drop);
    laptop.until("the job has given way", has_left).await.unwrap();
    std::fs::remove_file(programs).unwrap();
    has_continued(laptop, &job, &folder, "runs/log").await;
    let refused = gpuvine(laptop, &["run", "--no-upload", "--", "true"], b"").await;
    assert!(text(&refused.stderr).contains("needs --preemptible"), "{}", text(&refused.stderr));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_inherited_variable_is_no_agreement() {
    let mesh = lab(&["alpha"]).await;
    let [laptop, alpha] = &mesh.nodes[..] else { panic!() };
    let (gate, folder) = (Gate::new(&mesh), project(&mesh, "project"));
    let job = submit(laptop, &folder, "-e GPUVINE_PREEMPTIBLE=1", &gate.then("true")).await;
    reaches(laptop, &job, JobStatus::Running).await;
    alpha.output(&["lend"]).await.unwrap();
    assert!(text(&gpuvine(alpha, &["reclaim", "--now"], b"").await.stderr).contains(&job));
    gate.open();
    laptop.output(&["wait", &job]).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_admin_reserves_for_a_group_and_caps_the_others() {
    let mesh = lab(&["alpha"]).await;
    let [laptop, alpha] = &mesh.nodes[..] else { panic!() };
    let told = async |line: &str| {
        let output = gpuvine(laptop, &line.split(' ').collect::<Vec<_>>(), b"").await;
        text(&output.stdout) + &text(&output.stderr)
    };
    assert!(told("limits set @vision --members ada --share 2").await.contains("members: ada"));
    let reserve = "reserve @vision -G 1 --until +1d";
    assert!(told(reserve).await.contains("alpha") && told(reserve).await.contains("only 0 such"));
    told("limits set bob --max-time 1h --max-priority 0").await;
    has_act(alpha, "laptop limit bob mesh").await;
    assert!(told("submit --no-upload -t 2h true").await.contains("capped --time at 1h"));
    assert!(told("submit --no-upload --priority 1 true").await.contains("capped --priority at 0"));
    assert!(told("submit --no-upload -J kept true").await.contains("time limit 1h"));
    let says_why = |view: &View| {
        view.jobs.first()?.reason.as_ref()?.contains("reserved for @vision").then_some(())
    };
    laptop.until("the job says why it waits", says_why).await.unwrap();
    laptop.output(&["run", "--no-upload", "--preemptible", "true"]).await.unwrap();
    alpha.output(&["run", "--no-upload", "true"]).await.unwrap();
    let mut view = laptop.client().mesh(None).await.unwrap();
    while view.nodes[1].gpus[0].reserved_for.as_ref().is_none_or(|it| !it.starts_with("@vision")) {
        view = laptop.client().mesh(Some(view.version)).await.unwrap();
    }
    let all: serde_json::Value =
        serde_json::from_str(&laptop.output(&["reserve", "--json"]).await.unwrap()).unwrap();
    laptop.output(&["reserve", "--remove", all[0]["id"].as_str().unwrap()]).await.unwrap();
    laptop.output(&["wait", "kept"]).await.unwrap();
    mesh.stop().await.unwrap();
}
