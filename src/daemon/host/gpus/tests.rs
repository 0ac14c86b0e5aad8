//! A GPU driver that hangs must not block anything, and its GPUs must come back when it answers.

use std::path::Path;
use std::sync::mpsc::sync_channel;

use super::*;
use crate::config::{Options, Paths};
use crate::gpu::Simulated;
use crate::model::id::NodeId;

fn reading() -> Reading {
    let gpus: Simulated = "2xA100-80G".parse().unwrap();
    gpus.read(NodeId([1; 32]), Path::new("absent"))
}

/// The health of the GPUs in the next report to the core.
async fn told(requests: &mut mpsc::Receiver<Request>) -> Vec<GpuHealth> {
    loop {
        match requests.recv().await.unwrap() {
            Request::Looking(reply) => drop(reply.send(false)),
            Request::Input(Input::Inventory(gpus, _)) => {
                return gpus.into_iter().map(|gpu| gpu.health).collect();
            }
            _ => {}
        }
    }
}

#[tokio::test]
async fn the_gpus_of_a_driver_that_hangs_are_broken_until_it_answers() {
    // A GPU driver that answers when the test tells it to.
    let (answers, slow) = sync_channel(1);
    let inventory = Box::new(move |_| slow.recv().unwrap_or_default());
    let paths = Paths { dir: "/".into(), socket: "/".into() };
    let config = Config::resolve(paths, Options::default()).unwrap();
    let (gpus, looker) = start(inventory, &config).unwrap();
    let (inbox, mut requests) = Inbox::new();
    tokio::spawn(looker.run(inbox));
    answers.send(reading()).unwrap();
    assert_eq!(told(&mut requests).await, [GpuHealth::Usable, GpuHealth::Usable]);
    // From now on the clock jumps ahead whenever all tasks wait.
    tokio::time::pause();
    let broken = told(&mut requests).await;
    assert!(matches!(&broken[..], [GpuHealth::Broken(_), GpuHealth::Broken(_)]), "{broken:?}");
    assert_eq!(gpus.look(false).await, None);
    // Before the fix, one that was lost meanwhile counted as unknown: its task went on.
    let mut rest = reading();
    let lost = rest.gpus.pop().unwrap().uuid;
    answers.send(rest).unwrap();
    assert_eq!(told(&mut requests).await, [GpuHealth::Usable]);
    let mut readings = gpus.readings();
    let latest = readings.wait_for(|latest| latest.began.is_some()).await.unwrap();
    assert!(latest.conditions[&lost].fault.is_some());
}
