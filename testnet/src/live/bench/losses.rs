//! How long the other nodes need to notice that a daemon was killed.

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use gpuvine::api::client::Client;

use crate::figures::Figure;
use crate::live::mesh::{Mesh, PATIENCE};
use crate::live::report::distribution;
use crate::stopwatch::Stopwatch;

/// Which daemon to kill.
#[derive(Clone, Copy, Debug)]
pub(in crate::live) enum Role {
    /// The others notice when they follow a new controller.
    Controller,
    /// The others notice when they consider it dead.
    Member,
}

/// Kills a daemon, measures how long it takes until all others know, and restarts it; `kills`
/// times.
pub(super) async fn measure(mesh: &mut Mesh, kills: usize, role: Role) -> Result<Figure> {
    let mut times = Vec::new();
    for round in 0..kills {
        let leads = mesh.settle().await?;
        let others: Vec<String> = mesh.nodes.iter().map(|node| node.name.clone()).collect();
        let others: Vec<&String> = others.iter().filter(|name| **name != leads).collect();
        let lost = match role {
            Role::Controller => leads.clone(),
            Role::Member => others[round % others.len()].clone(),
        };
        let watch = Stopwatch::start();
        mesh.node(&lost)?.kill().await?;
        noticed(mesh, role, &lost).await?;
        times.push(watch.ms());
        mesh.node(&lost)?.start(None).await?;
    }
    let what = match role {
        Role::Controller => "failover",
        Role::Member => "a death known to all",
    };
    distribution(what, times)
}

/// Waits until all running daemons know that `lost` is dead.
pub(in crate::live) async fn noticed(mesh: &Mesh, role: Role, lost: &str) -> Result<()> {
    let others = mesh.nodes.iter().filter(|node| node.runs());
    try_join_all(others.map(|node| known(node.client(), role, lost))).await?;
    Ok(())
}

/// Waits until a daemon knows that `lost` is dead. Checks after every change there.
async fn known(client: Client, role: Role, lost: &str) -> Result<()> {
    let wait = async {
        let mut seen = 0;
        loop {
            let known = match role {
                Role::Controller => {
                    let controller = client.status().await?.controller;
                    controller.is_some_and(|controller| controller.name != lost)
                }
                Role::Member => {
                    let nodes = client.nodes().await?;
                    !nodes.iter().any(|node| node.name == lost && node.state.is_alive())
                }
            };
            if known {
                return Ok(());
            }
            seen = client.changes(seen).await?;
        }
    };
    let done = tokio::time::timeout(PATIENCE, wait).await;
    done.with_context(|| format!("not all nodes noticed the death of {lost} in time"))?
}
