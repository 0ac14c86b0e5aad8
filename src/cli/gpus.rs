//! `gpuvine gpus`

use super::exit::{Exit, Failure};
use super::output::{Narrow, Printer, ago};
use crate::api::client::Client;
use crate::api::messages::{gib, gpu_model};
use crate::api::{GpuStatus, GpuView, ShareView};
use crate::clock;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  gpuvine gpus --free")]
pub(crate) struct Args {
    /// Show only free GPUs
    #[arg(long)]
    free: bool,
    /// Include GPUs of nodes whose daemon was stopped
    #[arg(short, long)]
    all: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let mut gpus = client.live_gpus().await?;
    gpus.retain(|gpu| !args.free || gpu.state == GpuStatus::Free);
    gpus.retain(|gpu| args.all || gpu.state != GpuStatus::Left);
    let now = clock::wall().secs();
    printer.value(&gpus, |gpus| table(gpus, now, printer))
}

/// Something about all jobs that share a GPU, or about the only one.
fn of_all(gpu: &GpuView, of: fn(&ShareView) -> &String, of_one: &Option<String>) -> String {
    let mut all: Vec<&str> = gpu.shares.iter().map(|share| of(share).as_str()).collect();
    all.dedup();
    if all.is_empty() { of_one.clone().unwrap_or_default() } else { all.join(", ") }
}

pub(crate) fn table(gpus: &[GpuView], now: u64, printer: &Printer) -> String {
    let header = [
        "NODE", "GPU", "MODEL", "MEMORY", "FREE", "UTIL", "STATE", "JOB", "NAME", "OWNER", "SINCE",
        "WHY",
    ];
    let row = |gpu: &GpuView| {
        // 0 means that the driver does not report the memory.
        let known = gpu.memory_bytes > 0;
        vec![
            gpu.node_name.clone(),
            gpu.index.to_string(),
            gpu_model(&gpu.uuid, &gpu.model),
            match gpu {
                GpuView { unified_memory: true, .. } => {
                    format!("{} unified", gib(gpu.memory_bytes))
                }
                _ if known => gib(gpu.memory_bytes),
                _ => "unknown".into(),
            },
            gpu.memory_free_bytes.filter(|_| known).map_or_else(String::new, gib),
            gpu.utilization.map_or_else(String::new, |util| format!("{util}%")),
            gpu.state.to_string(),
            of_all(gpu, |share| &share.job, &gpu.job),
            of_all(gpu, |share| &share.name, &gpu.job_name),
            of_all(gpu, |share| &share.owner, &gpu.owner),
            ago(gpu.since.as_deref(), now),
            gpu.why.clone().unwrap_or_default(),
        ]
    };
    if gpus.is_empty() {
        return "no GPUs; run `gpuvine nodes` to see why".into();
    }
    let narrow = Narrow { optional: &["SINCE", "FREE", "NAME", "UTIL"], cuts_notes: false };
    printer.table_with(narrow, &header, gpus.iter().map(row).collect())
}
