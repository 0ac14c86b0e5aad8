//! The variables that say which GPUs a task has.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::{Variable, pair};
use crate::model::filter::Capability;
use crate::model::id::GpuUuid;

/// The variable with the lowest compute capability of a task's GPUs, such as `8.6`.
pub(in crate::runtime) const CAPABILITY: &str = "GPUVINE_GPU_CAPABILITY";

/// The variable with the maker of a task's GPUs: `amd` or `nvidia`. It is unset without GPUs.
pub(in crate::runtime) const MAKER: &str = "GPUVINE_GPU_MAKER";

/// The variable with the version of NVIDIA's driver, such as `570.86.15`. WSL has no file with it.
pub(in crate::runtime) const DRIVER: &str = "GPUVINE_GPU_DRIVER";

/// The variable with the newest major version of CUDA that the node supports, such as `12`.
pub(in crate::runtime) const CUDA_MAX: &str = "GPUVINE_GPU_CUDA";

/// The variable with the values that `CUDA_VISIBLE_DEVICES` may have. Scripts overwrite that one.
pub(in crate::runtime) const OWN_DEVICES: &str = "GPUVINE_VISIBLE_DEVICES";

/// What a node knows of the GPUs of a task, and of its others.
#[derive(Clone, Debug, Default)]
pub(crate) struct GpuFacts {
    /// The device files of the task's GPUs. `None` if those of other GPUs are not hidden.
    pub(crate) files: Option<Vec<PathBuf>>,
    /// The lowest compute capability of the task's GPUs; 0 if one does not report it.
    pub(crate) capability: Option<u16>,
    /// Whether the task has GPUs, and all of them are AMD's.
    pub(crate) is_amd: bool,
    /// The node's GPUs of AMD.
    pub(crate) amd: BTreeSet<GpuUuid>,
    /// Whether the node offers GPUs of NVIDIA.
    pub(crate) has_nvidia: bool,
    /// The version of NVIDIA's driver, if it is known.
    pub(crate) driver_version: Option<String>,
    /// The newest major version of CUDA that tasks can use, if it is known.
    pub(crate) cuda_max: Option<u8>,
    /// Whether a GPU of the node is broken, so that CUDA may count the others differently.
    pub(crate) has_gap: bool,
    /// Whether the task is a client of MPS, whose server counts the GPUs in its own way.
    pub(crate) uses_mps: bool,
}

/// A GPU with its index in PCI bus order.
type Gpu = (GpuUuid, u32);

/// `share_bytes` is what the task may use of each GPU, if others share them.
pub(super) fn variables(gpus: &[Gpu], facts: &GpuFacts, share_bytes: Option<u64>) -> Vec<Variable> {
    let (amd, nvidia): (Vec<Gpu>, Vec<Gpu>) =
        gpus.iter().cloned().partition(|(uuid, _)| facts.amd.contains(uuid));
    let hides_others = facts.files.as_ref().is_some_and(|files| !files.is_empty());

    // Each maker counts its own GPUs from 0.
    let has_slice = nvidia.iter().any(|(uuid, _)| uuid.is_slice());
    let own_devices = match &nvidia[..] {
        [] => NONE.to_owned(),
        gpus if facts.uses_mps => uuids(gpus),
        // Some programs do not understand UUIDs. CUDA counts only the GPUs that it can open.
        gpus if hides_others => join(0..gpus.len()),
        gpus if facts.has_gap || has_slice => uuids(gpus),
        gpus => indices(gpus),
    };
    // NVIDIA documents only UUIDs for MIG slices.
    let of_nvidia = if has_slice { uuids(&nvidia) } else { own_devices.clone() };
    let of_amd = match &amd[..] {
        [] => NONE.to_owned(),
        gpus if hides_others => join(0..gpus.len()),
        gpus => indices(gpus),
    };

    // vLLM for AMD refuses to start if the two variables differ. They must differ if the indices
    // would lead CUDA to the GPUs of other tasks.
    let reaches_nvidia = !nvidia.is_empty() || facts.has_nvidia && !hides_others;
    let for_cuda = if reaches_nvidia { &of_nvidia } else { &of_amd };
    let for_containers = if nvidia.is_empty() { "void".to_owned() } else { uuids(&nvidia) };

    let mut variables = vec![
        pair("CUDA_VISIBLE_DEVICES", for_cuda),
        pair("CUDA_DEVICE_ORDER", "PCI_BUS_ID"),
        pair("NVIDIA_VISIBLE_DEVICES", &for_containers),
        pair("GPUVINE_GPUS", &uuids(gpus)),
        pair("GPUVINE_GPU_COUNT", &gpus.len()),
        pair("SLURM_GPUS_ON_NODE", &gpus.len()),
        pair("SLURM_JOB_GPUS", &indices(gpus)),
    ];
    if !facts.amd.is_empty() {
        // HIP would also read the variable of CUDA, but Ray does not.
        variables.push(pair("HIP_VISIBLE_DEVICES", &of_amd));
    }
    if !nvidia.is_empty() {
        variables.push(pair(OWN_DEVICES, &own_devices));
        variables.extend(facts.driver_version.as_ref().map(|version| pair(DRIVER, version)));
        variables.extend(facts.cuda_max.map(|version| pair(CUDA_MAX, &version)));
    }
    if !gpus.is_empty() {
        variables.push(pair(MAKER, if facts.is_amd { "amd" } else { "nvidia" }));
    }
    let capability = facts.capability.filter(|number| *number > 0);
    variables.extend(capability.map(|number| pair(CAPABILITY, &Capability(number))));
    if let Some(bytes) = share_bytes {
        // CUDA obeys it if NVIDIA's MPS runs. It counts the visible devices from 0.
        let limits = join((0..gpus.len()).map(|device| format!("{device}={}M", bytes >> 20)));
        variables.push(pair("CUDA_MPS_PINNED_DEVICE_MEM_LIMIT", &limits));
        variables.push(pair("GPUVINE_GPU_MEMORY_BYTES", &bytes));
    }
    variables
}

/// Programs interpret an empty list differently. No device has this index.
const NONE: &str = "-1";

fn uuids(gpus: &[Gpu]) -> String {
    join(gpus.iter().map(|(uuid, _)| uuid))
}

fn indices(gpus: &[Gpu]) -> String {
    let mut indices: Vec<u32> = gpus.iter().map(|(_, index)| *index).collect();
    indices.sort_unstable();
    join(indices)
}

fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of the variables that choose GPUs for CUDA and for HIP.
    fn visible(uuid: &str, facts: &GpuFacts) -> String {
        let variables = variables(&[(GpuUuid(uuid.into()), 2)], facts, None);
        let values = ["CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"].map(|name| {
            let found = variables.iter().find(|it| it.0 == name.as_bytes());
            found.map_or("unset", |it| str::from_utf8(&it.1).unwrap())
        });
        values.join(" ")
    }

    #[test]
    fn an_index_is_given_only_while_it_means_the_same_to_cuda() {
        let open = GpuFacts::default();
        assert_eq!(visible("GPU-a", &open), "2 unset");
        let broken = GpuFacts { has_gap: true, ..open };
        assert_eq!(visible("GPU-a", &broken), "GPU-a unset");
        let hidden = GpuFacts { files: Some(vec!["/dev/nvidia2".into()]), ..broken };
        assert_eq!(visible("GPU-a", &hidden), "0 unset");
    }

    #[test]
    fn a_slice_has_a_number_only_if_the_others_are_hidden() {
        let hidden = Some(vec!["/dev/nvidia2".into()]);
        for (files, expected) in [(None, "MIG-a"), (hidden, "0")] {
            let facts = GpuFacts { files, ..GpuFacts::default() };
            let variables = variables(&[(GpuUuid("MIG-a".into()), 2)], &facts, None);
            assert!(variables.contains(&pair(OWN_DEVICES, expected)));
            assert_eq!(visible("MIG-a", &facts), "MIG-a unset");
        }
    }

    #[test]
    fn a_task_with_a_gpu_of_amd_has_the_same_list_in_both_variables() {
        let open = GpuFacts { amd: [GpuUuid("GPU-amd".into())].into(), ..GpuFacts::default() };
        assert_eq!(visible("GPU-amd", &open), "2 2");
        let hidden = GpuFacts { files: Some(vec!["/dev/kfd".into()]), has_nvidia: true, ..open };
        assert_eq!(visible("GPU-amd", &hidden), "0 0");
    }

    #[test]
    fn on_a_node_with_both_makers_a_task_sees_no_gpu_of_the_other() {
        let amd = [GpuUuid("GPU-amd".into())].into();
        let facts = GpuFacts { amd, has_nvidia: true, ..GpuFacts::default() };
        assert_eq!(visible("GPU-amd", &facts), "-1 2");
        assert_eq!(visible("GPU-nvidia", &facts), "2 -1");
    }
}
