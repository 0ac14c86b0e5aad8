//! Has the driver limit the GPU memory of control groups.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use tokio::time::timeout;

use crate::fs::lane::Lane;
use crate::gpu::limits;
use crate::model::id::GpuUuid;
use crate::model::time::Duration;
use crate::runtime::ControlGroups;

/// How long the driver may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// The limit with which a node tries whether its driver enforces any.
const TRIAL_BYTES: u64 = 1 << 30;

#[derive(Debug)]
pub(crate) struct ShareLimits {
    /// The setting `nvml_library`.
    library: Option<PathBuf>,
    /// Whether a trial has shown that the driver has such limits.
    pub(super) are_enforced: AtomicBool,
    lane: Lane,
}

impl ShareLimits {
    pub(crate) fn new(library: Option<PathBuf>) -> Self {
        Self { library, are_enforced: AtomicBool::new(false), lane: Lane::new(1) }
    }

    /// Limits the group of a supervisor.
    pub(super) async fn set(&self, pid: u32, gpus: Vec<GpuUuid>, bytes: u64) -> io::Result<()> {
        let library = self.library.clone();
        let work = move || {
            let group = ControlGroups::find().for_gpu_limit(pid)?;
            std::fs::write(group.join("cgroup.procs"), pid.to_string())?;
            limits::set(library.as_deref(), &group, &gpus, bytes).map_err(io::Error::other)
        };
        timeout(PATIENCE, self.lane.run(work)).await?
    }

    /// Limits an empty group, and removes that group again.
    pub(super) async fn try_out(&self, gpus: Vec<GpuUuid>) -> io::Result<()> {
        let library = self.library.clone();
        let work = move || {
            // The id of this process names no supervisor's group.
            let group = ControlGroups::find().for_gpu_limit(std::process::id())?;
            let limited = limits::set(library.as_deref(), &group, &gpus, TRIAL_BYTES);
            // The next sweep of the groups tries again.
            let _ = std::fs::remove_dir(group);
            limited.map_err(io::Error::other)
        };
        timeout(PATIENCE, self.lane.run(work)).await?
    }
}
