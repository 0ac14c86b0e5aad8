//! Tries the GPUs of this node in real jobs: with their user, their namespaces and their variables.

mod amd;
mod nccl;
mod share;

use std::process::{Output, Stdio};

use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{Finding, Machine, State, gpus, system_name};
use crate::api::maintenance::Setup;
use crate::api::{GpuStatus, GpuView};
use crate::config::machine::is_wsl;
use crate::gpu::{Findings, Order, PROBE, is_jetson};
use crate::model::card::is_amd;
use crate::model::time::Duration;
use crate::runtime::environment::PATH;
use crate::runtime::{GpuDriver, find_program};

/// How long a job may wait and run, and one that has to get an image first.
const RUNS_WITHIN: Duration = Duration::from_secs(60);
const IMAGE_WITHIN: Duration = Duration::from_mins(30);

/// A small image with the C library that `nvidia-smi` needs.
const DEFAULT_IMAGE: &str = "ubuntu:24.04";

/// How long the job with that image of 30 MB may take. A firewall may drop the node's requests.
const DEFAULT_IMAGE_WITHIN: Duration = Duration::from_mins(2);

/// The program with which containers get their GPUs on a node without CDI.
const TOOLKIT: &str = "nvidia-container-cli";

/// Uses each free GPU in a job of its own, then several and all in one job, and then one in a
/// container of `image`.
pub(crate) async fn check(machine: &Machine, image: Option<&str>) -> Vec<Finding> {
    let mut found = vec![system()];
    found.extend(gpus::profiling());

    // A daemon that had just started when `Machine` asked it had not read its GPUs yet.
    let asked = tokio::try_join!(machine.client.setup(), machine.client.live_gpus());
    let (Some(daemon), Ok((setup, mut gpus))) = (&machine.daemon, asked) else {
        let finding = Finding::problem("jobs", "they need a running daemon of this version");
        found.push(finding.fix(format!("{} start", machine.gpuvine())));
        return found;
    };
    gpus.retain(|gpu| gpu.node == daemon.node.id);

    let (free, others): (Vec<&GpuView>, Vec<&GpuView>) =
        gpus.iter().partition(|gpu| gpu.state == GpuStatus::Free);
    found.extend(others.into_iter().map(not_tried));
    if free.is_empty() {
        let finding = Finding::problem("jobs", "this node has no free GPU to try");
        found.push(finding.fix("gpuvine gpus    # then run this command on a node that has one"));
        return found;
    }

    let hides_gpus = !daemon.node.not_enforced.iter().any(|limit| limit == "GPUs");
    let jobs = Jobs { machine, node: &daemon.node.id, gpus: &gpus, setup, hides_gpus };
    let (amd, nvidia): (Vec<&GpuView>, Vec<&GpuView>) =
        free.into_iter().partition(|gpu| is_amd(&gpu.model));
    found.extend(jobs.try_amd(amd.len()).await);
    if let Some(first) = nvidia.first() {
        found.extend(jobs.try_nvidia(&nvidia).await);
        found.extend(jobs.toolkit().await);
        found.extend(jobs.try_image(image, &first.uuid).await);
    }
    found
}

/// What the reader of a bug report has to know of the machine.
fn system() -> Finding {
    let mut about = format!(
        "gpuvine {} on {}, kernel {}, {}",
        env!("CARGO_PKG_VERSION"),
        system_name().unwrap_or_else(|| std::env::consts::OS.to_owned()),
        rustix::system::uname().release().to_string_lossy(),
        std::env::consts::ARCH,
    );
    if is_wsl() {
        about.push_str(", under WSL");
    }
    if is_jetson() {
        about.push_str(", a Jetson");
    }
    Finding::ok("system", about)
}

fn not_tried(gpu: &GpuView) -> Finding {
    let mut why = format!("GPU {} was not tried: it is {}", gpu.index, gpu.state);
    // Other reasons may name the programs of users.
    if let (GpuStatus::Broken, Some(fault)) = (gpu.state, &gpu.why) {
        why = format!("{why}: {fault}");
    }
    Finding::warning("jobs", why)
}

/// Jobs compare the version of the driver with what their packages need.
fn driver_version(findings: &Findings) -> Finding {
    match &findings.driver_version {
        Some(version) => Finding::ok("driver version", format!("jobs know that it is {version}")),
        None => Finding::warning(
            "driver version",
            "jobs are not told it, so packages for a newer CUDA may be installed and fail",
        ),
    }
}

struct Jobs<'a> {
    machine: &'a Machine,
    node: &'a str,
    gpus: &'a [GpuView],
    setup: Setup,
    /// Whether a job can open only its own GPUs.
    hides_gpus: bool,
}

impl Jobs<'_> {
    /// Tries these free GPUs of NVIDIA.
    async fn try_nvidia(&self, free: &[&GpuView]) -> Vec<Finding> {
        let order =
            Order { nvml: self.setup.nvml_library.clone(), allocates: true, ..Order::default() };
        let mut results = Vec::new();

        // Each keeps its GPU until all have answered, so that they get different ones.
        let each = join_all(free.iter().map(|_| self.probe::<Findings>(1, &order))).await;
        for (findings, child) in each {
            results.push(findings);
            end(child).await;
        }

        // NCCL may work on all GPUs of a node, and fail on a part of them.
        let whole = free.iter().filter(|gpu| !gpu.uuid.starts_with("MIG-")).count();
        let counts = match whole {
            0 | 1 => Vec::new(),
            2 => vec![2],
            _ => vec![2, whole],
        };
        for count in counts {
            let (findings, child) = self.probe(count, &order).await;
            results.push(findings);
            end(child).await;
        }

        let mut found: Vec<Finding> = results.iter().cloned().map(|one| self.judge(one)).collect();
        let working = || results.iter().flatten().filter(|findings| findings.cuda.is_ok());
        for finding in working().map(|findings| self.judge_nccl(findings)) {
            if !found.contains(&finding) {
                found.push(finding);
            }
        }
        found.extend(working().next().map(driver_version));
        if let Some(findings) = working().next().filter(|_| whole > 0) {
            found.push(self.try_share(findings.driver_version.as_deref(), &order).await);
        }
        found
    }

    /// Tries a container of `image`. Without one, tries the default image if podman can give it the
    /// GPU with this UUID.
    async fn try_image(&self, image: Option<&str>, gpu: &str) -> Option<Finding> {
        if let Some(image) = image {
            return Some(self.container(image, IMAGE_WITHIN).await);
        }
        if self.setup.nvml_library.is_some() {
            return None;
        }
        let podman = find_program("podman".as_ref(), PATH.as_ref())?;
        GpuDriver::find(&podman, PATH.as_ref(), &[gpu.into()]).ok()?;

        let tried = self.container(DEFAULT_IMAGE, DEFAULT_IMAGE_WITHIN).await;
        // The node may not reach Docker Hub, and works without containers.
        let state = if tried.state == State::Ok { State::Ok } else { State::Warning };
        Some(Finding { state, ..tried })
    }

    /// Lets NVIDIA's program for containers list the GPUs in a job. That needs no image, and also
    /// runs on a node whose containers use CDI.
    async fn toolkit(&self) -> Option<Finding> {
        let program = find_program(TOOLKIT.as_ref(), PATH.as_ref())?;
        let ran: std::io::Result<Output> = async {
            let mut command = self.run(1)?;
            command.arg("--").arg(program).args(["--user", "info"]).stdin(Stdio::null());
            timeout(RUNS_WITHIN, command.output()).await?
        }
        .await;

        let why = match ran {
            Ok(output) if output.status.success() => {
                let count = String::from_utf8_lossy(&output.stdout).matches("GPU UUID:").count();
                let found = format!("{TOOLKIT} works in a job with one GPU, and lists {count}");
                return Some(Finding::ok("toolkit", found));
            }
            Ok(output) => last_line(&output.stderr),
            Err(error) => error.to_string(),
        };
        let found = format!("{TOOLKIT} fails in a job, so containers need CDI here: {why}");
        let generate = "sudo nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml";
        Some(Finding::warning("toolkit", found).fix(generate))
    }

    /// `gpuvine run` for so many GPUs of this node. Its job is cancelled if it is dropped.
    fn run(&self, gpus: usize) -> std::io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--socket").arg(self.machine.client.socket());
        command.args(["run", "--quiet", "--no-upload", "--name=doctor", "--node", self.node]);
        command.arg(format!("--gpus={gpus}")).current_dir("/").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }

    /// Runs a probe as a job. Returns what it has found, and the command while the job still runs.
    async fn probe<T: DeserializeOwned>(
        &self,
        gpus: usize,
        order: &Order,
    ) -> (Result<T, String>, Option<Child>) {
        let spawned = self.run(gpus).and_then(|mut command| {
            if order.is_for_amd {
                command.arg("--gpu-model=AMD");
            }
            if order.excess_bytes.is_some() {
                command.args(["--share", "--gpu-mem", share::SHARE]);
            }
            command.arg("--").arg(&self.setup.program).arg(PROBE);
            command.arg(serde_json::to_string(order)?).spawn()
        });
        let mut child = match spawned {
            Ok(child) => child,
            Err(error) => return (Err(error.to_string()), None),
        };
        let output = child.stdout.take();
        let read = async {
            let mut lines = BufReader::new(output?).lines();
            // The libraries may print, too.
            while let Some(line) = lines.next_line().await.ok()? {
                if let Ok(findings) = serde_json::from_str(&line) {
                    return Some(findings);
                }
            }
            None
        };
        match timeout(RUNS_WITHIN, read).await {
            Ok(Some(findings)) => (Ok(findings), Some(child)),
            Ok(None) => {
                let why = match child.wait_with_output().await {
                    Ok(output) if output.stderr.is_empty() => {
                        format!("the probe has ended with {}", output.status)
                    }
                    Ok(output) => last_line(&output.stderr),
                    Err(error) => error.to_string(),
                };
                (Err(why), None)
            }
            Err(_) => (Err(format!("no answer within {} s", RUNS_WITHIN.as_secs())), None),
        }
    }

    fn judge(&self, findings: Result<Findings, String>) -> Finding {
        let Findings { driver, cuda, at_indices, .. } = match findings {
            Ok(findings) => findings,
            Err(why) => return failed(&why),
        };
        let mut given = driver.unwrap_or_default();
        given.sort();
        let own = self.gpus.iter().filter(|gpu| given.contains(&gpu.uuid));
        let indices: Vec<String> = own.map(|gpu| gpu.index.to_string()).collect();
        let name = format!("GPU {}", indices.join(","));
        let mut seen = match cuda {
            Ok(seen) => seen,
            Err(error) => {
                let look = format!("nvidia-smi -q -i {}; sudo dmesg | grep Xid", indices.join(","));
                return Finding::problem("jobs", format!("{name}: {error}")).fix(look);
            }
        };
        let misnumbered = at_indices.filter(|of_nvml| *of_nvml != seen);
        seen.sort();
        // CUDA names a MIG slice by the UUID of its GPU.
        let is_slice = given.iter().any(|uuid| uuid.starts_with("MIG-"));
        let why = if seen != given && !(is_slice && seen.len() == given.len()) {
            format!("the job with {name} saw {} instead", seen.join(", "))
        } else if let Some(of_nvml) = misnumbered {
            // vLLM and PyTorch pass the indices of CUDA to NVML.
            format!("NVML and CUDA number {name} differently: NVML has {}", of_nvml.join(", "))
        } else {
            let found = format!("{name}: a job has written and read its memory, and saw no other");
            return Finding::ok("jobs", found);
        };
        self.machine.advise_not_to_hide(Finding::problem("jobs", why))
    }

    /// NVIDIA's toolkit brings `nvidia-smi` into every image.
    async fn container(&self, image: &str, within: Duration) -> Finding {
        let ran = async {
            let mut command = self.run(1)?;
            command
                .arg(format!("--image={image}"))
                .args(["--", "nvidia-smi", "-L"])
                .stdin(Stdio::null());
            let late = |_| {
                let minutes = within.as_secs() / 60;
                let why =
                    format!("no answer within {minutes} min; does the node reach its registry?");
                std::io::Error::other(why)
            };
            timeout(within, command.output()).await.map_err(late)?
        };
        let why = match ran.await {
            Ok(output) if output.status.success() => {
                let listed = String::from_utf8_lossy(&output.stdout);
                match listed.lines().filter(|line| line.starts_with("GPU ")).count() {
                    1 => {
                        return Finding::ok(
                            "image",
                            format!("a container of {image} sees its GPU and no other"),
                        );
                    }
                    count => format!("it sees {count} GPUs instead of one"),
                }
            }
            Ok(output) => last_line(&output.stderr),
            Err(error) => error.to_string(),
        };
        Finding::problem("image", format!("{image}: {why}")).fix("gpuvine why doctor")
    }
}

fn failed(why: &str) -> Finding {
    Finding::problem("jobs", format!("a job has failed: {why}")).fix("gpuvine why doctor")
}

/// Lets a job end by closing its input.
async fn end(child: Option<Child>) {
    if let Some(mut child) = child {
        let _ = timeout(RUNS_WITHIN, child.wait()).await;
    }
}

fn last_line(said: &[u8]) -> String {
    let said = String::from_utf8_lossy(said);
    let line =
        said.lines().rfind(|line| !line.starts_with("hint: ")).unwrap_or("it has said nothing");
    line.trim_start_matches("gpuvine: ").to_owned()
}
