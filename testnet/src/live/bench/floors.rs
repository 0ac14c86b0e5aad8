//! What this machine can do at best. gpuvine cannot be faster.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};

use super::streams;
use crate::figures::Figure;
use crate::live::report::distribution;
use crate::stopwatch::Stopwatch;

/// How often processes and syncs are measured.
const ROUNDS: usize = 200;

/// Size of the synced record in bytes, similar to a job's record.
const RECORD: usize = 1_024;

pub(super) async fn measure(folder: &Path, bytes: u64) -> Result<Vec<Figure>> {
    let mut spawns = Vec::new();
    for _ in 0..ROUNDS {
        let watch = Stopwatch::start();
        let mut command = tokio::process::Command::new("true");
        let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status().await?;
        ensure!(status.success(), "`true` ended with {status}");
        spawns.push(watch.ms());
    }
    let path = folder.join("floor");
    let syncs = tokio::task::spawn_blocking(move || -> Result<Vec<f64>> {
        let mut file = std::fs::File::create(&path)?;
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            let watch = Stopwatch::start();
            file.write_all(&[7; RECORD])?;
            file.sync_data()?;
            times.push(watch.ms());
        }
        std::fs::remove_file(&path)?;
        Ok(times)
    });
    Ok(vec![
        distribution("floor: start and end of a process", spawns)?,
        distribution("floor: 1 KiB written and synced", syncs.await??)?,
        Figure::new("floor: copy over TCP", streams::tcp(bytes).await?, "MiB/s"),
    ])
}
