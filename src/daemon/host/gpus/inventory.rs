//! Chooses by the setting `gpus` which drivers are read.

use std::path::Path;

use anyhow::{Context as _, Result, bail};

use super::programs::sees_all_processes;
use crate::config::Config;
use crate::config::machine::is_wsl;
use crate::daemon::host::accounts::Accounts;
use crate::daemon::host::memory::memory;
use crate::gpu::{Amd, Host, Inventory, Mask, Nvml, Order, Probe, Reading, Simulated, UserIds};
use crate::model::id::NodeId;
use crate::runtime::running_program;

/// The GPUs to simulate, if any.
pub(crate) fn simulated(which: &str) -> Result<Option<Simulated>> {
    let told = || format!("--gpus {which}");
    match which.strip_prefix("sim:") {
        Some(spec) => Ok(Some(spec.parse().with_context(told)?)),
        None if matches!(which, "all" | "amd" | "auto" | "none") => Ok(None),
        None if which.parse::<Simulated>().is_ok() => {
            bail!("--gpus {which}: to simulate these GPUs, use sim:{which}")
        }
        None => {
            bail!("--gpus {which}: use auto, amd, all, none, or simulated GPUs: sim:4xA100-80G")
        }
    }
}

/// Tries CUDA as the user of tasks.
pub(crate) fn probe(config: &Config) -> Result<Probe> {
    // The default account is the same for every node id.
    let account =
        Accounts::new(config, &config.extra()?, NodeId([0; 32]), None)?.default().cloned();
    let user = account.map(|it| UserIds { uid: it.uid, gid: it.gid, groups: it.groups });
    let library_path = config.task_env.get("LD_LIBRARY_PATH").cloned();
    let order = Order { nvml: config.nvml_library.clone(), user, library_path, ..Order::default() };
    Ok(Probe::new(running_program()?, order).with_hiding(config.hide_gpus))
}

/// The GPUs that a node offers, with the variables of its daemon.
pub(crate) fn inventory(
    config: &Config,
    node: NodeId,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Inventory> {
    let mask = |name| Mask::new(variable(name).as_deref());
    let nvidia = || {
        let host = Host {
            memory,
            hides_processes: !sees_all_processes(),
            is_wsl: is_wsl(),
            ignored_bytes: config.gpu_ignored_bytes,
        };
        let probe = config.check_cuda.then(|| probe(config)).transpose()?;
        anyhow::Ok(Nvml::new(
            config.nvml_library.clone(),
            mask("CUDA_VISIBLE_DEVICES"),
            host,
            probe,
        ))
    };
    let amd = |variable| Amd::new(Path::new("/"), mask(variable), memory);
    Ok(match config.gpus.as_str() {
        "all" => {
            let mut nvml = nvidia()?;
            let amd = amd("HIP_VISIBLE_DEVICES");
            Box::new(move |query| nvml.read(query).and(amd.read()))
        }
        "amd" => {
            let amd = amd("CUDA_VISIBLE_DEVICES");
            Box::new(move |_| amd.read())
        }
        "auto" => {
            let mut nvml = nvidia()?;
            Box::new(move |query| nvml.read(query))
        }
        other => match simulated(other)? {
            Some(simulated) => {
                let processes = config.paths.dir.join(crate::gpu::simulated::LOAD_FILE);
                Box::new(move |_| simulated.read(node, &processes))
            }
            None => Box::new(|_| Reading::default()),
        },
    })
}
