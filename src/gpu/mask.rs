//! The daemon's own `CUDA_VISIBLE_DEVICES`, which says what GPUs it offers.

use super::Device;
use crate::model::compat::reasons::Fault;
use crate::model::id::GpuUuid;

/// The GPUs that the daemon may offer: indices, and UUIDs or their beginnings. All without a mask.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mask(Option<Vec<String>>);

impl Mask {
    pub(crate) fn new(variable: Option<&str>) -> Self {
        let list = |mask: &str| {
            // Like CUDA, ignore the first invalid entry and everything after it.
            mask.split(',')
                .map(str::trim)
                .take_while(|entry| !entry.is_empty() && !entry.starts_with('-'))
                .map(str::to_owned)
                .collect()
        };
        Self(variable.map(list))
    }

    /// Replaces each index by the UUID of the GPU that has it now. Drivers skip a GPU that fails,
    /// and the index would then mean the next one.
    pub(super) fn pin(&mut self, devices: &[Device]) {
        for entry in self.0.iter_mut().flatten() {
            if let Some(device) = devices.iter().find(|it| entry.parse() == Ok(it.index)) {
                entry.clone_from(&device.card().0);
            }
        }
    }

    /// Whether it names a GPU by its index.
    pub(crate) fn has_indices(&self) -> bool {
        self.0.iter().flatten().any(|entry| entry.parse::<u32>().is_ok())
    }

    /// Whether it contains a GPU, or the one that a slice belongs to.
    pub(super) fn offers(&self, device: &Device) -> bool {
        let uuids = [Some(&device.uuid), device.parent.as_ref()];
        let named = |entry: &String| {
            let is_uuid = entry.starts_with("GPU-") || entry.starts_with("MIG-");
            let is_meant = |uuid: &GpuUuid| uuid.0.starts_with(entry.as_str());
            entry.parse() == Ok(device.index)
                || is_uuid && uuids.into_iter().flatten().any(is_meant)
        };
        self.0.as_ref().is_none_or(|mask| mask.iter().any(named))
    }
}

/// Why a node with GPUs offers none.
pub(super) const HIDES_ALL: &str = Fault::MaskHidesAll.text();
