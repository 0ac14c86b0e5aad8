//! Measures the most memory that a process has used with its children: `MaxRSS` of `sacct`.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::sys::resource::{UsageWho, getrusage};
use tokio::process::Child;
use tokio::time::timeout;

use crate::model::backoff::Backoff;
use crate::model::exit_status::ExitStatus;
use crate::model::time::Duration;
use crate::runtime::descendants;
use crate::spawn;

/// The waits between two samples. Slurm takes one every 30 seconds.
const SAMPLES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// Bytes in a unit of `ru_maxrss`.
const RSS_UNIT: u64 = if cfg!(target_os = "macos") { 1 } else { 1024 };

/// Waits for the end of a process. Also returns the most bytes that it has used, if measured.
pub(super) async fn wait(child: &mut Child, is_measured: bool) -> (ExitStatus, u64) {
    if !is_measured {
        return (child.wait().await.map_or(ExitStatus::Lost, super::status_of), 0);
    }
    let mut most = child.id().and_then(resident).map_or(0, |(_, peak)| peak);
    let mut samples = 0;
    loop {
        if let Ok(status) = timeout(SAMPLES.wait(samples), child.wait()).await {
            return (status.map_or(ExitStatus::Lost, super::status_of), most.max(new_record()));
        }
        // A sample reads all of `/proc`, and output must not wait for that.
        let pid = child.id();
        most = most.max(spawn::blocking(move || pid.map_or(0, sample)).await.unwrap_or(0));
        samples += 1;
    }
}

fn sample(pid: u32) -> u64 {
    let children = descendants(pid).into_iter().map(|pid| pid.as_raw_pid().cast_unsigned());
    let all: Vec<_> = children.chain([pid]).filter_map(resident).collect();
    let together = all.iter().map(|(present, _)| present).sum();
    all.iter().map(|(_, peak)| *peak).fold(together, u64::max)
}

/// The bytes that a process has in memory, and the most that it ever had.
fn resident(pid: u32) -> Option<(u64, u64)> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let bytes = |name| {
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(value.trim_end_matches("kB").trim().parse::<u64>().ok()? * 1024)
    };
    bytes("VmRSS:").zip(bytes("VmHWM:"))
}

/// The peak of the child that has just ended, or 0. The kernel reports only the highest peak of all
/// ended children, but also one between two samples.
fn new_record() -> u64 {
    static RECORD: AtomicU64 = AtomicU64::new(0);
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN);
    let peak = usage.map_or(0, |usage| usage.max_rss() as u64 * RSS_UNIT);
    if RECORD.fetch_max(peak, Ordering::Relaxed) < peak { peak } else { 0 }
}
