//! Which variables of a job may be secrets. Nodes remove those from their disks when it has ended.

/// Whether gpuvine sets a variable with this name itself.
pub(crate) fn is_ours(name: &[u8]) -> bool {
    name == b"TERM" || name.starts_with(b"GPUVINE_") || name.starts_with(b"SLURM_")
}
