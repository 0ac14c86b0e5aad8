//! Tries the GPUs of this node in real jobs: with their user, their namespaces and their variables.

use std::process::Stdio;

use futures::future::join_all;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{Finding, Machine, State};
use crate::api::maintenance::Setup;
use crate::api::{GpuStatus, GpuView};
use crate::gpu::{Findings, Order, PROBE};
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

/// Uses each free GPU in a job of its own, then all in one job, and then one in a container of
/// `image`.
pub(crate) async fn check(machine: &Machine, image: Option<&str>) -> Vec<Finding> {
    let start = format!("{} start", machine.gpuvine());
    // A daemon that had just started when `Machine` asked it had not read its GPUs yet.
    let asked = tokio::try_join!(machine.client.setup(), machine.client.live_gpus());
    let (Some(daemon), Ok((setup, mut gpus))) = (&machine.daemon, asked) else {
        return vec![
            Finding::problem("jobs", "they need a running daemon of this version").fix(start),
        ];
    };
    gpus.retain(|gpu| gpu.node == daemon.node.id);
    let is_free = |gpu: &&GpuView| gpu.state == GpuStatus::Free && !is_amd(&gpu.model);
    let (free, others): (Vec<&GpuView>, Vec<&GpuView>) = gpus.iter().partition(is_free);
    let not_tried = |gpu: &&GpuView| {
        let why = if is_amd(&gpu.model) { "is AMD's".into() } else { format!("is {}", gpu.state) };
        Finding::warning("jobs", format!("GPU {} was not tried: it {why}", gpu.index))
    };
    let mut found: Vec<Finding> = others.iter().map(not_tried).collect();
    if free.is_empty() {
        let finding = Finding::problem("jobs", "this node has no free GPU of NVIDIA to try");
        found.push(finding.fix("gpuvine gpus    # then run this command on a node that has one"));
        return found;
    }
    let jobs = Jobs { machine, node: &daemon.node.id, gpus: &gpus, setup };
    // Each keeps its GPU until all have answered, so that they get different ones.
    let each = join_all(free.iter().map(|_| jobs.probe(1))).await;
    for (findings, child) in each {
        found.push(jobs.judge(findings));
        end(child).await;
    }
    let whole = free.iter().filter(|gpu| !gpu.uuid.starts_with("MIG-")).count();
    if whole > 1 {
        let (findings, child) = jobs.probe(whole).await;
        found.extend(findings.as_ref().ok().filter(|it| it.cuda.is_ok()).map(nccl));
        found.push(jobs.judge(findings));
        end(child).await;
    }
    if let Some(image) = image {
        found.push(jobs.container(image, IMAGE_WITHIN).await);
    } else if jobs.setup.nvml_library.is_none() && can_run_containers(&free[0].uuid) {
        let tried = jobs.container(DEFAULT_IMAGE, DEFAULT_IMAGE_WITHIN).await;
        // The node may not reach Docker Hub, and works without containers.
        let state = if tried.state == State::Ok { State::Ok } else { State::Warning };
        found.push(Finding { state, ..tried });
    }
    found
}

fn can_run_containers(gpu: &str) -> bool {
    let podman = find_program("podman".as_ref(), PATH.as_ref());
    podman.is_some_and(|podman| GpuDriver::find(&podman, PATH.as_ref(), &[gpu.into()]).is_ok())
}

struct Jobs<'a> {
    machine: &'a Machine,
    node: &'a str,
    gpus: &'a [GpuView],
    setup: Setup,
}

impl Jobs<'_> {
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
    async fn probe(&self, gpus: usize) -> (Result<Findings, String>, Option<Child>) {
        let order =
            Order { nvml: self.setup.nvml_library.clone(), allocates: true, ..Order::default() };
        let spawned = self.run(gpus).and_then(|mut command| {
            command
                .arg("--")
                .arg(&self.setup.program)
                .arg(PROBE)
                .arg(serde_json::to_string(&order)?)
                .spawn()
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
                let said = child.wait_with_output().await.map(|it| it.stderr).unwrap_or_default();
                (Err(last_line(&said)), None)
            }
            Err(_) => (Err(format!("no answer within {} s", RUNS_WITHIN.as_secs())), None),
        }
    }

    fn judge(&self, findings: Result<Findings, String>) -> Finding {
        let Findings { driver, cuda, at_indices, .. } = match findings {
            Ok(findings) => findings,
            Err(why) => {
                return Finding::problem("jobs", format!("a job has failed: {why}"))
                    .fix("gpuvine why doctor");
            }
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
        let edit = format!("{}    # add: hide_gpus = false", self.machine.edit_settings());
        Finding::problem("jobs", why).fix(edit)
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

fn nccl(findings: &Findings) -> Finding {
    match &findings.nccl {
        None => Finding::ok("NCCL", "not tried: the machine has no libnccl.so.2, and jobs bring their own"),
        Some(Ok(())) => Finding::ok("NCCL", "it connects the GPUs"),
        Some(Err(error)) => Finding::problem("NCCL", error.to_string())
            .fix("gpuvine run -e NCCL_DEBUG=INFO --gpus 2 YOUR_PROGRAM    # then try -e NCCL_P2P_DISABLE=1"),
    }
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
