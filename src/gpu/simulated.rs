//! Simulated GPUs for tests, demos and trying out gpuvine.

use std::path::Path;
use std::str::FromStr;

use anyhow::{Result, anyhow, ensure};

use super::{Device, Process, Reading};
use crate::model::card::is_amd;
use crate::model::id::{GpuUuid, NodeId, SIMULATED_GPU};
use crate::model::shell_command::ShellCommand;

/// The file in the state directory that says how the GPUs are used.
pub(crate) const LOAD_FILE: &str = "simulated-processes";

/// Most GPUs that one machine can have.
const GPUS_MAX: u32 = 64;

const EXAMPLE: &str = "4xA100-80G,2xRTX4090-24G";

/// Programs that ask for details must conclude that there is no driver.
const NVIDIA_SMI_START: &str = r#"#!/bin/sh
case "$*" in
'' | -L | --list-gpus) ;;
*) echo "nvidia-smi: the GPUs of this node are simulated, so only -L works" >&2; exit 9 ;;
esac
[ -n "$GPUVINE_GPUS" ] || { echo "No devices were found"; exit 6; }
"#;

/// The compute capabilities of well-known models, from NVIDIA's list of CUDA GPUs.
const CAPABILITIES: [(u16, &[&str]); 12] = [
    (60, &["P100"]),
    (61, &["P4", "P40", "1060", "1070", "1080"]),
    (70, &["V100"]),
    (75, &["T4", "1650", "1660", "2060", "2070", "2080"]),
    (80, &["A30", "A100", "A800"]),
    (86, &["A10", "A40", "A4000", "A5000", "A6000", "3060", "3070", "3080", "3090"]),
    (89, &["L4", "L40", "4060", "4070", "4080", "4090"]),
    (90, &["H20", "H100", "H200", "H800", "GH200"]),
    (100, &["B200", "GB200"]),
    (103, &["B300", "GB300"]),
    (120, &["5060", "5070", "5080", "5090"]),
    (121, &["GB10"]),
];

/// The GPUs to simulate, such as [`EXAMPLE`].
#[derive(Debug)]
pub(crate) struct Simulated(Vec<Kind>);

#[derive(Debug)]
struct Kind {
    count: u32,
    model: String,
    gib: u64,
}

impl FromStr for Simulated {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let kinds = text.split(',').map(|part| {
            kind(part.trim()).map_err(|wrong| {
                anyhow!("`{part}` {wrong}: expected COUNTxMODEL-MEMORYG, e.g. {EXAMPLE}")
            })
        });
        let kinds = kinds.collect::<Result<Vec<Kind>>>()?;
        let count = kinds.iter().fold(0u32, |sum, kind| sum.saturating_add(kind.count));
        ensure!(
            count <= GPUS_MAX,
            "{count} simulated GPUs are too many: a machine can have {GPUS_MAX}"
        );
        Ok(Self(kinds))
    }
}

/// Parses one part. The error says what is wrong with it.
fn kind(part: &str) -> Result<Kind, &'static str> {
    let (count, rest) = part.split_once('x').ok_or("has no `x` after the number of GPUs")?;
    let count = count.parse().ok().filter(|count| *count > 0);
    let count = count.ok_or("does not start with the number of GPUs")?;
    let (model, memory) = rest.rsplit_once('-').ok_or("does not say how much memory a GPU has")?;
    let gib = memory.strip_suffix(['G', 'g']).and_then(|gib| gib.parse().ok());
    let gib = gib.filter(|gib| (1..=4_096).contains(gib));
    let gib = gib.ok_or("does not end with a memory size from 1G to 4096G")?;
    if model.is_empty() {
        return Err("has no model name");
    }
    Ok(Kind { count, model: model.to_owned(), gib })
}

/// The compute capability of a model such as `RTX4090` or `NVIDIA L40S`; 0 if it is unknown.
fn capability(model: &str) -> u16 {
    if is_amd(model) {
        return 0;
    }

    let model = model.to_ascii_uppercase();
    for word in model.split(|character: char| !character.is_ascii_alphanumeric()) {
        // Letters after the number name a variant of the same chip.
        let name = word.trim_start_matches("RTX").trim_start_matches("GTX");
        let name = name.trim_end_matches(|character: char| character.is_ascii_alphabetic());
        if let Some((number, _)) = CAPABILITIES.iter().find(|(_, names)| names.contains(&name)) {
            return *number;
        }
    }
    0
}

impl Simulated {
    /// Their current state. The UUIDs are derived from the node id, so that they are unique and
    /// stable across restarts. `used` is a file with the processes of other programs: one line per
    /// process, with the GPU's index, the process id and MiB of memory, e.g. `0 4711 21504`. A
    /// fourth number is the utilization, and the process 0 stands for a job. The file may be
    /// absent.
    pub(crate) fn read(&self, node: NodeId, used: &Path) -> Reading {
        let (owner, used) = (node.short(), loads(used));
        let models = self.0.iter().flat_map(|kind| (0..kind.count).map(move |_| kind));
        let gpus = (0..).zip(models).map(|(index, kind)| {
            let loads = used.iter().filter(|load| load.index == index);
            let memory = loads.clone().filter_map(|load| load.process.memory_bytes).sum();
            let processes = loads.clone().map(|load| load.process).filter(|it| it.pid != Some(0));
            Device {
                uuid: GpuUuid(format!("{SIMULATED_GPU}{owner}-{index}")),
                index,
                model: kind.model.clone(),
                capability: capability(&kind.model),
                memory_bytes: kind.gib << 30,
                memory_free_bytes: Some((kind.gib << 30).saturating_sub(memory)),
                // A task computes on the CPU, so a utilization of 0 would call it idle.
                utilization: loads.map(|load| load.utilization).max(),
                files: Some(Vec::new()),
                processes: processes.collect(),
                ..Device::default()
            }
        });
        Reading { gpus: gpus.collect(), ..Reading::default() }
    }

    /// A script that stands in for `nvidia-smi` in tasks: it lists the GPUs of the calling task.
    pub(crate) fn nvidia_smi(&self, node: NodeId) -> String {
        let mut script = String::from(NVIDIA_SMI_START);
        for Device { uuid: GpuUuid(uuid), index, model, .. } in self.read(node, Path::new("")).gpus
        {
            let line = format!("GPU {index}: simulated {model} (UUID: {uuid})");
            let print = ShellCommand::new("printf '%s\\n'").arg(line);
            script += &format!("case ,$GPUVINE_GPUS, in *,{uuid},*) {print} ;; esac\n");
        }
        script
    }
}

/// One line of such a file.
struct Load {
    index: u32,
    process: Process,
    utilization: u8,
}

/// The valid lines of such a file.
fn loads(file: &Path) -> Vec<Load> {
    let process = |line: &str| {
        let mut numbers = line.split_ascii_whitespace().map(str::parse::<u32>);
        let mut next = || numbers.next()?.ok();
        let (index, pid, mib) = (next()?, next()?, next()?);
        let memory_bytes = Some(u64::from(mib) << 20);
        let process = Process { pid: Some(pid), memory_bytes, graphics: false };
        Some(Load { index, process, utilization: next().unwrap_or(99).min(100) as u8 })
    };
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().filter_map(process).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_described_in_one_word() {
        let gpus: Simulated = "4xA100-80G,2xRTX4090-24G".parse().unwrap();
        let reading = gpus.read(NodeId([1; 32]), Path::new("absent"));
        assert_eq!(reading.gpus.len(), 6);
        assert_eq!((reading.gpus[5].model.as_str(), reading.gpus[5].index), ("RTX4090", 5));
        assert_eq!(reading.gpus[0].memory_bytes, 80 << 30);
    }

    #[test]
    fn a_well_known_model_has_its_compute_capability() {
        let gpus = "1xV100-16G,1xRTX5090-32G,1xGB10-128G,1xNVIDIA A100-SXM4-80GB-80G,1xa10g-24G,\
                    1xRTX 4070 Ti-12G,1xRTXA4000-16G,1xT400-4G,1xAMD Radeon Pro V100-16G";
        let reading = gpus.parse::<Simulated>().unwrap().read(NodeId([1; 32]), Path::new("absent"));
        let capabilities: Vec<u16> = reading.gpus.iter().map(|gpu| gpu.capability).collect();
        assert_eq!(capabilities, [70, 120, 121, 80, 86, 89, 86, 0, 0]);
    }

    #[test]
    fn a_file_says_which_gpus_are_used() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("processes");
        let gpus: Simulated = "2xA100-80G".parse().unwrap();
        let read = || gpus.read(NodeId([1; 32]), &file).gpus;
        assert!(read().iter().all(|gpu| gpu.processes.is_empty()));
        std::fs::write(&file, "1 4711 21504\nnonsense\n1 2\n").unwrap();
        let used = Process { pid: Some(4711), memory_bytes: Some(21 << 30), graphics: false };
        let seen = read();
        assert_eq!((&seen[0].processes[..], &seen[1].processes[..]), (&[][..], &[used][..]));
        assert_eq!(seen[1].memory_free_bytes, Some(59 << 30));
    }

    #[test]
    fn what_is_not_understood_is_named() {
        let part = |text: &str| text.parse::<Simulated>().unwrap_err();
        assert_eq!(
            part("4xA100-80G,two").to_string(),
            "`two` has no `x` after the number of GPUs: expected COUNTxMODEL-MEMORYG, e.g. \
             4xA100-80G,2xRTX4090-24G"
        );
        assert!(part("4xA100").to_string().contains("`4xA100` does not say how much memory"));
        for bad in ["", "x", "0xA100-80G", "4xA100", "4xA100-0G", "4x-80G", "99999999999xA-1G"] {
            assert!(bad.parse::<Simulated>().is_err(), "{bad}");
        }
        assert!(part("65xA100-80G").to_string().starts_with("65 simulated GPUs are too many"));
    }
}
