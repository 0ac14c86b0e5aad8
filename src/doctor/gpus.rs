//! Checks the driver, CUDA, and what containers need to get GPUs.

use std::fs;
use std::path::Path;

use super::{Finding, Machine, output};
use crate::api::GpuView;
use crate::api::messages::gpu_model;
use crate::clock;
use crate::config::Config;
use crate::config::machine::is_wsl;
use crate::daemon::{ROSTER, inventory, probe};
use crate::gpu::{
    CudaError, Device, FABRIC_NOT_READY, Findings, HidingVerdict, Mask, Query, Reading,
    overruns_process_lists,
};
use crate::model::card::is_amd;
use crate::model::compat::reasons::Fault;
use crate::model::id::NodeId;
use crate::model::report::GpuHealth;
use crate::model::shell_command::ShellCommand;
use crate::model::time::Duration;
use crate::runtime::environment::PATH;
use crate::runtime::{GpuDriver, cdi, find_program};

/// How long CUDA may take to start. The whole check has a second more.
const CUDA_WITHIN: Duration = Duration::from_secs(7);

const RELOAD: &str = "sudo rmmod nvidia_uvm nvidia_drm nvidia_modeset nvidia; sudo nvidia-smi";

pub(super) fn check(machine: &Machine) -> Vec<Finding> {
    let config = Config { check_cuda: false, ..machine.config.clone() };
    let reads_nvidia = ["all", "auto"].contains(&config.gpus.as_str());
    let (reading, findings) = std::thread::scope(|scope| {
        let tried = reads_nvidia.then(|| scope.spawn(|| try_cuda(&config)));
        let read = inventory(&config, NodeId([0; 32]), &|name| machine.variable(name));
        let reading = read.map(|mut read| read(Query { details: true, ..Query::default() }));
        (reading.unwrap_or_default(), tried.and_then(|thread| thread.join().ok()))
    });
    let mut found = driver(&reading, machine);
    found.extend(missing(machine));
    let is_nvidia = |gpu: &&Device| !is_amd(&gpu.model) && gpu.health == GpuHealth::Usable;
    let nvidia: Vec<&Device> = reading.gpus.iter().filter(is_nvidia).collect();
    if let (Some(findings), false) = (findings, nvidia.is_empty()) {
        match findings {
            Ok((findings, verdict)) => {
                found.push(cuda(&findings, &nvidia, machine));
                found.extend(hiding(&verdict, machine));
            }
            Err(error) => found.push(Finding::problem("CUDA", format!("cannot try it: {error:#}"))),
        }
        found.extend(containers(&nvidia));
        found.extend(mask(&nvidia, machine));
    }
    found
}

/// Tries CUDA on all GPUs, and then on one while the others are hidden.
fn try_cuda(config: &Config) -> anyhow::Result<(Findings, HidingVerdict)> {
    let until = clock::now() + CUDA_WITHIN;
    let probe = probe(config)?;
    let findings = probe.run(CUDA_WITHIN)?;
    let verdict = probe.try_hiding(&findings, until.since(clock::now()))?;
    Ok((findings, verdict))
}

fn hiding(verdict: &HidingVerdict, machine: &Machine) -> Option<Finding> {
    match verdict {
        // CUDA may only be slow. The daemon waits longer.
        HidingVerdict::Unknown | HidingVerdict::Hangs => None,
        HidingVerdict::Works => {
            Some(Finding::ok("hidden GPUs", "CUDA and NVML work while the other GPUs are hidden"))
        }
        HidingVerdict::BreaksCuda(_) | HidingVerdict::BreaksNvml(_) => {
            Some(machine.advise_not_to_hide(Finding::problem("hidden GPUs", verdict.fault()?)))
        }
    }
}

/// Whether jobs may read the performance counters of NVIDIA's GPUs, if the driver says.
pub(super) fn profiling() -> Option<Finding> {
    let parameters = fs::read_to_string("/proc/driver/nvidia/params").ok()?;
    let value = parameters.lines().find_map(|line| line.strip_prefix("RmProfilingAdminOnly:"))?;
    if value.trim() == "0" {
        return Some(Finding::ok("profiling", "jobs can use Nsight Compute"));
    }

    let why =
        "Nsight Compute fails in jobs with ERR_NVGPUCTRPERM: the driver allows it only to root";
    let option = "options nvidia NVreg_RestrictProfilingToAdminUsers=0";
    let finding = Finding::warning("profiling", why)
        .fix(format!("echo '{option}' | sudo tee /etc/modprobe.d/nvidia-profiling.conf"))
        .fix("sudo update-initramfs -u && sudo reboot");
    Some(finding)
}

fn driver(reading: &Reading, machine: &Machine) -> Vec<Finding> {
    let Some(first) = reading.gpus.first() else {
        return vec![no_gpus(reading.note.as_deref(), machine)];
    };
    let details = &first.details;
    let versions = details.driver_version.iter().zip(&details.cuda_version);
    let versions: String =
        versions.map(|(it, cuda)| format!("; driver {it}, CUDA up to {cuda}")).collect();
    let model = gpu_model(&first.uuid.0, &first.model);
    let about = match reading.gpus.len() {
        1 => format!("{model}{versions}"),
        count => format!("{count} GPUs, such as {model}{versions}"),
    };
    let broken = |gpu: &Device| {
        // Only the daemon has seen the errors that the driver has reported since its start.
        let of_daemon = machine.daemon.iter().flat_map(|daemon| &daemon.gpus);
        let of_daemon =
            of_daemon.filter(|it| it.uuid == gpu.uuid.0).filter_map(|it| it.why.as_ref());
        let why = match &gpu.health {
            GpuHealth::Broken(why) => why,
            _ => of_daemon.into_iter().find(|why| Fault::Xid.is_in(why))?,
        };
        let finding = Finding::problem("driver", format!("GPU {}: {why}", gpu.index));
        Some(repair(why, gpu.index, machine).into_iter().fold(finding, Finding::fix))
    };
    let faulty = details.driver_version.as_ref().filter(|it| overruns_process_lists(it));
    let faulty = faulty.map(|version| {
        let why = format!("{version} lists processes wrongly; 535.98 or later does not");
        let update = if is_wsl() {
            "wsl.exe --shutdown    # after you have updated the driver in Windows"
        } else {
            "sudo apt upgrade && sudo reboot"
        };
        Finding::warning("driver", why).fix(update)
    });
    [Finding::ok("driver", about)]
        .into_iter()
        .chain(faulty)
        .chain(reading.gpus.iter().filter_map(broken))
        .collect()
}

/// The GPUs that the daemon knows from an earlier start, and that the driver does not report.
fn missing(machine: &Machine) -> impl Iterator<Item = Finding> {
    let gpus = machine.daemon.iter().flat_map(|daemon| &daemon.gpus);
    let is_missing =
        |gpu: &&GpuView| gpu.why.as_ref().is_some_and(|why| Fault::GpuMissing.is_in(why));
    gpus.filter(is_missing).map(|gpu| {
        let why = format!("{} ({}) is {}", gpu.uuid, gpu.model, Fault::GpuMissing.text());
        let remove = ShellCommand::new("rm").arg(machine.config.paths.dir.join(ROSTER));
        let gpuvine = machine.gpuvine();
        let sudo = if gpuvine.starts_with("sudo") { "sudo " } else { "" };
        Finding::problem("driver", why)
            .fix("lspci -d 10de:; sudo dmesg | grep NVRM    # check its slot and its power cable")
            .fix(format!("{sudo}{remove} && {gpuvine} start --restart    # if you have removed it"))
    })
}

/// The commands for a GPU that is broken for this reason.
fn repair(why: &str, index: u32, machine: &Machine) -> Vec<String> {
    if Fault::GpuDenied.is_in(why) {
        vec![open_devices()]
    } else if Fault::NeedsReset.is_in(why) {
        while_drained(&format!("sudo nvidia-smi -i {index} --gpu-reset"), machine)
    } else if Fault::ComputeModeProhibited.is_in(why) {
        vec![format!("sudo nvidia-smi -i {index} -c DEFAULT")]
    } else if Fault::MigWithoutSlices.is_in(why) {
        while_drained(&format!("sudo nvidia-smi -i {index} -mig 0"), machine)
    } else {
        vec!["sudo reboot".into()]
    }
}

/// The daemon keeps the driver open, unless its node is drained and idle.
fn while_drained(command: &str, machine: &Machine) -> Vec<String> {
    let gpuvine = machine.gpuvine();
    match machine.daemon {
        Some(_) => {
            let drain = format!("{gpuvine} drain --wait");
            vec![drain, command.to_owned(), format!("{gpuvine} undrain")]
        }
        None => vec![command.to_owned()],
    }
}

fn open_devices() -> String {
    "sudo chmod a+rw /dev/nvidia*    # for good: NVreg_DeviceFileMode=0666 in /etc/modprobe.d"
        .into()
}

fn no_gpus(note: Option<&str>, machine: &Machine) -> Finding {
    let Some(note) = note else { return Finding::ok("driver", "this node offers no GPUs") };
    let problem = Finding::problem("driver", note);

    if Fault::DriverUpdated.is_in(note) {
        let reload = while_drained(&format!("{RELOAD}    # or: sudo reboot"), machine);
        reload.into_iter().fold(problem, Finding::fix)
    } else if Fault::DriverMissing.is_in(note) && !has_nvidia_card() {
        Finding::ok("driver", "this machine has no GPU of NVIDIA; it can submit jobs")
    } else if Fault::DriverMissing.is_in(note) {
        problem.fix("sudo ubuntu-drivers install    # Debian: sudo apt install nvidia-driver")
    } else if Fault::DriverNotLoaded.is_in(note) {
        problem.fix(load_module("nvidia"))
    } else if Fault::DriverDenied.is_in(note) {
        problem.fix(open_devices())
    } else if Fault::MaskHidesAll.is_in(note) {
        problem.fix(set_mask(None, machine))
    } else if Fault::AmdDriverNotLoaded.is_in(note) {
        problem.fix(load_module("amdgpu"))
    } else {
        problem.fix("nvidia-smi; sudo dmesg | grep NVRM")
    }
}

fn load_module(name: &str) -> String {
    format!("sudo modprobe {name}    # if it fails, see `sudo dmesg | tail`")
}

/// Whether the PCI bus has a display controller of NVIDIA, with or without a driver.
fn has_nvidia_card() -> bool {
    fs::read_dir("/sys/bus/pci/devices").into_iter().flatten().flatten().any(|device| {
        let read = |name| fs::read_to_string(device.path().join(name)).unwrap_or_default();
        read("vendor").trim() == "0x10de" && read("class").starts_with("0x03")
    })
}

fn cuda(findings: &Findings, gpus: &[&Device], machine: &Machine) -> Finding {
    let user = match rustix::process::geteuid().is_root() {
        true => "the user of tasks",
        false => "your user",
    };
    let problem = |error: &CudaError| {
        Finding::problem("CUDA", format!("it does not start as {user}: {error}"))
    };
    let gpus_of_daemon = machine.daemon.iter().flat_map(|daemon| &daemon.gpus);
    let daemon_has_timed_out =
        gpus_of_daemon.filter_map(|gpu| gpu.why.as_ref()).any(|why| Fault::CudaTimeout.is_in(why));
    match (&findings.cuda, findings.driver.as_deref().unwrap_or_default()) {
        (Ok(seen), known) => {
            let is_divided = gpus.iter().any(|gpu| gpu.parent.is_some());
            match gpus.iter().find(|gpu| !is_divided && Findings::lacks(&gpu.uuid.0, known, seen)) {
                Some(gpu) => Finding::problem(
                    "CUDA",
                    format!("it does not show GPU {} to {user}", gpu.index),
                )
                .fix(open_devices()),
                None => Finding::ok("CUDA", format!("it starts as {user}")),
            }
        }
        // The daemon waits longer.
        (Err(error), _) if Fault::CudaTimeout.is_in(&error.why) && !daemon_has_timed_out => {
            Finding::warning(
                "CUDA",
                format!("it takes more than {} s to start", CUDA_WITHIN.as_secs()),
            )
            .fix("sudo nvidia-smi -pm 1    # keeps the driver loaded between programs")
        }
        (Err(error @ CudaError { code: Some(FABRIC_NOT_READY), .. }), _) => {
            let version = gpus.iter().find_map(|gpu| gpu.details.driver_version.as_deref());
            let branch = version.and_then(|it| it.split('.').next()).unwrap_or("VERSION");
            Finding::problem("Fabric Manager", format!("GPUs behind an NVSwitch need it: {error}"))
                .fix(format!("sudo apt install nvidia-fabricmanager-{branch}    # the same version as the driver"))
                .fix("sudo systemctl enable --now nvidia-fabricmanager")
        }
        // CUDA_ERROR_SYSTEM_DRIVER_MISMATCH and CUDA_ERROR_COMPAT_NOT_SUPPORTED_ON_DEVICE
        (Err(error @ CudaError { code: Some(803 | 804), .. }), _) => problem(error)
            .fix("ldconfig -p | grep libcuda.so    # it is not that of the driver")
            .fix("sudo apt remove 'cuda-compat-*'    # after an update of the driver: sudo reboot"),
        // CUDA_ERROR_NO_DEVICE and CUDA_ERROR_OPERATING_SYSTEM
        (Err(error @ CudaError { code: Some(100 | 304), .. }), _) => {
            problem(error).fix(open_devices())
        }
        (Err(error @ CudaError { code: None, .. }), _) if error.why.contains("libcuda") => {
            problem(error).fix("sudo apt install libcuda1    # Ubuntu: libnvidia-compute-VERSION")
        }
        (Err(error), _) if !Path::new("/dev/nvidia-uvm").exists() => {
            problem(error).fix("sudo nvidia-modprobe -u -c=0")
        }
        (Err(error), _) => {
            while_drained(RELOAD, machine).into_iter().fold(problem(error), Finding::fix)
        }
    }
}

fn containers(gpus: &[&Device]) -> Option<Finding> {
    let podman = find_program("podman".as_ref(), PATH.as_ref())?;
    let uuids: Vec<String> = gpus.iter().map(|gpu| gpu.uuid.0.clone()).collect();
    Some(match GpuDriver::find(&podman, PATH.as_ref(), &uuids) {
        Ok(GpuDriver::Toolkit { .. }) => {
            Finding::ok("CDI", "not needed: nvidia-container-cli gives the GPUs to containers")
        }
        Ok(_) => Finding::ok("CDI", "podman can give the GPUs to containers"),
        Err(cdi::Problem { why, fix }) => {
            let finding =
                Finding::warning("CDI", format!("jobs with --image get no GPUs here: {why}"));
            match output("nvidia-ctk", &["--version"]) {
                Some(_) => finding.fix(fix),
                None => finding
                    .fix("sudo apt install nvidia-container-toolkit    # from NVIDIA's repository"),
            }
        }
    })
}

/// An index means another GPU after a start at which one has failed.
fn mask(gpus: &[&Device], machine: &Machine) -> Option<Finding> {
    let value = machine.variable("CUDA_VISIBLE_DEVICES");
    let uuids: Vec<&str> = gpus.iter().map(|gpu| gpu.uuid.0.as_str()).collect();
    let why = "CUDA_VISIBLE_DEVICES has indices, which change if a GPU fails";
    let finding = Finding::warning("GPU mask", why).fix(set_mask(Some(&uuids.join(",")), machine));
    Mask::new(value.as_deref()).has_indices().then_some(finding)
}

/// The command that gives the daemon this mask, or none.
fn set_mask(value: Option<&str>, machine: &Machine) -> String {
    let line = value.map(|value| format!("CUDA_VISIBLE_DEVICES={value}"));
    let Some((file, _)) = &machine.kept_variables else {
        return line.map_or_else(
            || "unset CUDA_VISIBLE_DEVICES".into(),
            |line| ShellCommand::new("export").arg(line).to_string(),
        );
    };
    let edit = line.map_or_else(|| "d".to_owned(), |line| format!("c {line}"));
    let gpuvine = machine.gpuvine();
    let sudo = if gpuvine.starts_with("sudo") { "sudo " } else { "" };
    let file = ShellCommand::default().arg(file);
    format!("{sudo}sed -i '/^CUDA_VISIBLE_DEVICES/{edit}' {file} && {gpuvine} start --restart")
}
