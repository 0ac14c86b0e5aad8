//! Many detached jobs while one controller after the other is killed.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::support::witness::{Told, Witness};
use crate::support::{code, gpuvine, mesh_of_users, rounds, text};

/// Jobs for each controller that is killed. They keep all GPUs busy until then.
const JOBS: usize = 12;

/// 25 rounds have 300 jobs and take two minutes. Prints how long GPUs were idle while jobs waited,
/// and how many later jobs overtook one.
#[deadline::test]
#[ignore = "slow"]
async fn all_jobs_run_once_while_controllers_are_killed() {
    let nodes = ["alpha", "beta", "gamma", "delta"].map(|name| (name, "ada", "sim:2xA100-80G"));
    let mut mesh = mesh_of_users(&nodes).await;
    let (rounds, witness) = (rounds(2), Witness::new(mesh.root()).unwrap());
    let alpha = mesh.node("alpha").unwrap();
    let names: Vec<String> = (0..rounds * JOBS).map(|job| format!("{job:04}")).collect();
    let submit = async |name: &String| {
        let mut command = witness.run(name, 3.0);
        command.insert(1, "-d".into());
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        let output = gpuvine(alpha, &command, b"").await;
        anyhow::ensure!(code(&output) == 0, "{}", text(&output.stderr));
        Ok(())
    };
    stream::iter(&names).map(submit).buffered(4).try_collect::<()>().await.unwrap();
    let mut pace = tokio::time::interval(Duration::from_secs(5));
    for _ in 0..rounds {
        pace.tick().await;
        let controller = mesh.settle().await.unwrap();
        mesh.node(&controller).unwrap().kill().await.unwrap();
        mesh.node(&controller).unwrap().start(None).await.unwrap();
    }
    mesh.settle().await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    let wait = async |job: String| {
        let waited = gpuvine(alpha, &["wait", &job], b"").await;
        Told { job, code: waited.status.code(), stderr: text(&waited.stderr) }
    };
    let told: Vec<Told> = stream::iter(names).map(wait).buffered(4).collect().await;
    assert!(told.iter().all(|told| told.code == Some(0)), "{told:?}");
    assert_eq!(witness.judge(&told).unwrap(), told.len());
    let (idle, overtaken) = witness.order().unwrap();
    println!(
        "{} jobs; a GPU was idle for {idle:.1} s at most, {overtaken} overtook one",
        told.len()
    );
    mesh.stop().await.unwrap();
}
