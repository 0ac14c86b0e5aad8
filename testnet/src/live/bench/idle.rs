//! CPU time and memory of idle daemons.

use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::figures::Figure;
use crate::live::mesh::Mesh;
use crate::live::queue::cpu_percent;

/// Measures a mesh without jobs.
pub(super) async fn watch(mesh: &Mesh, seconds: u64) -> Result<Vec<Figure>> {
    // Wait until the traffic after the joins has ended.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let percent = cpu_percent(mesh, Duration::from_secs(seconds)).await?;
    let of = |what, values, unit| Figure::of(what, values, unit).context("there are no daemons");
    Ok(vec![
        of("idle", percent, "% of a core")?.promise("under 1 %"),
        of("memory", mesh.resident_mib()?, "MiB")?.promise("at most 40 MiB"),
    ])
}
