//! The order of the queue beside a running array, and what views say about it.

use serde_json::Value;

use crate::support::desk::Desk;

/// A server with two GPUs, and the laptops of ada and bob.
async fn desk() -> Desk {
    let nodes =
        [("alpha", "admin", "sim:2xA100-80G"), ("laptop", "ada", "none"), ("other", "bob", "none")];
    Desk::with_nodes(&nodes, &[]).await
}

async fn submit_as_bob(desk: &Desk, name: &str, options: &[&str]) {
    let line = [&["submit", "--no-upload", "-G1", "--name", name], options, &["sleep", "1000"]];
    desk.mesh.nodes[2].output(&line.concat()).await.unwrap();
}

/// The name, the position, the jobs ahead and whether there is an expected start, for each row of
/// the queue that `top` and the page show.
async fn queue(desk: &Desk) -> String {
    let query =
        gpuvine::api::mesh::JobsQuery { state: Some("waiting".into()), ..Default::default() };
    let page = desk.mesh.nodes[0].client().mesh_jobs(&query).await.unwrap();
    let row = |job: &gpuvine::api::mesh::MeshJob| {
        let ahead = serde_json::to_value(&job.job.cause).unwrap().get("ahead").cloned();
        let (name, position) = (&job.job.name, job.position.unwrap_or(0));
        let has_start = job.expected_start.is_some();
        format!("{position} {name} {} {has_start}\n", ahead.unwrap_or(Value::Null))
    };
    page.jobs.iter().map(row).collect()
}

async fn until_queue(desk: &Desk, wanted: &str) {
    let mut ticks = tokio::time::interval(std::time::Duration::from_millis(100));
    let mut shown = String::new();
    let asking = async {
        while shown != wanted {
            ticks.tick().await;
            shown = queue(desk).await;
        }
    };
    let _ = tokio::time::timeout(crate::live::mesh::PATIENCE, asking).await;
    assert_eq!(shown, wanted);
}

#[deadline::test]
async fn a_long_array_of_short_elements_does_not_go_first() {
    let desk = desk().await;
    desk.run("submit -G1 --no-upload --name sweep --array 0-59 --time 10m sleep 1000").await;
    desk.until("gpuvine jobs", "2 running").await;
    submit_as_bob(&desk, "single", &[]).await;
    until_queue(&desk, "1 single 0 false\n2 sweep 1 false\n").await;
    desk.run("gpuvine cancel sweep.0").await;
    desk.until("gpuvine jobs --all | grep single", "running").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_queue_counts_an_array_once_and_shows_who_gets_the_next_gpu() {
    let desk = desk().await;
    submit_as_bob(&desk, "long", &["--time", "2h"]).await;
    desk.until("gpuvine jobs --all", "running").await;
    desk.run("submit -G1 --no-upload --name sweep --array 0-59 --time 10m sleep 1000").await;
    desk.until("gpuvine jobs", "1 running").await;
    submit_as_bob(&desk, "second", &["--time", "2h"]).await;
    desk.run("submit -G1 --no-upload --name after --time 2h sleep 1000").await;
    // The GPU of an element goes to the next one, which does not wait for the end of `long`.
    until_queue(&desk, "1 sweep 0 false\n2 second 1 true\n3 after 2 true\n").await;
    desk.run("gpuvine cancel sweep.0").await;
    desk.until("gpuvine jobs", "58 waiting, 1 running, 1 cancelled").await;
    desk.mesh.stop().await.unwrap();
}
