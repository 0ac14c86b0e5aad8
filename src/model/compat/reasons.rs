//! Reasons that nodes send each other as text, and that the receiver acts on.
//!
//! Nodes of other versions look for these words, so they cannot be changed.

use std::fmt::Display;

/// Why a node has left a file out of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Omission {
    /// The path is a link that cannot be sent. No content is missing.
    Link,
    /// The job is still writing the file. A later transfer brings it.
    BeingWritten,
    /// The file cannot be read or sent.
    Other,
}

impl Omission {
    pub(crate) const BEING_WRITTEN: &str = "the job is writing it";
    pub(crate) const LINK_LEADS_OUT: &str = "a link that leads out of the directory";
    pub(crate) const LINK_TO_NO_FILE: &str = "a link, and not to a file: name what it leads to";

    pub(crate) fn parse(reason: &str) -> Self {
        if reason == Self::BEING_WRITTEN {
            Self::BeingWritten
        } else if reason.starts_with("a link") {
            Self::Link
        } else {
            Self::Other
        }
    }
}

/// Why a peer has not admitted this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRefusal {
    Expelled,
    Other,
}

impl PeerRefusal {
    pub(crate) const EXPELLED: &str =
        "it was expelled from the mesh: it can join only as a new node, with a new ticket";

    /// The start of `message` may say which node has refused which.
    pub(crate) fn parse(message: &str) -> Self {
        if message.ends_with(Self::EXPELLED) { Self::Expelled } else { Self::Other }
    }
}

/// What is wrong with a node, its driver or one of its GPUs. Reports have only a message, and
/// `gpuvine doctor` chooses its fix by the words of the fault in that message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    AmdDriverNotLoaded,
    AppArmor,
    ComputeModeProhibited,
    CudaTimeout,
    DriverDenied,
    DriverMissing,
    DriverNotLoaded,
    DriverUpdated,
    GpuDenied,
    GpuLost,
    GpuMissing,
    MaskHidesAll,
    MigWithoutSlices,
    NeedsReset,
    NftMissing,
    /// The driver has reported an error with an XID number.
    Xid,
}

impl Fault {
    /// The words that each message about this fault contains.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::AmdDriverNotLoaded => "the kernel's driver amdgpu is not loaded",
            Self::AppArmor => "AppArmor forbids namespaces",
            Self::ComputeModeProhibited => "its compute mode allows no programs",
            Self::CudaTimeout => "no answer in time",
            Self::DriverDenied => "no permission to use the NVIDIA driver",
            Self::DriverMissing => "no NVIDIA driver is installed",
            Self::DriverNotLoaded => "the NVIDIA driver is not loaded",
            Self::DriverUpdated => {
                "the NVIDIA driver was updated: reload it or restart the machine"
            }
            Self::GpuDenied => "no permission to use it",
            Self::GpuLost => "lost: ",
            Self::GpuMissing => "missing since a restart",
            Self::MaskHidesAll => "the daemon's CUDA_VISIBLE_DEVICES hides all GPUs",
            Self::MigWithoutSlices => "MIG is enabled, but there are no slices",
            Self::NeedsReset => "needs a reset",
            Self::NftMissing => "nft is missing",
            Self::Xid => "XID ",
        }
    }

    /// The message that has the words of this fault, followed by `details`.
    pub(crate) fn with(self, details: impl Display) -> String {
        format!("{}{details}", self.text())
    }

    /// Whether a message names this fault. One message can name several faults.
    pub(crate) fn is_in(self, message: &str) -> bool {
        message.contains(self.text())
    }

    /// The details of a message that [`Self::with`] has made.
    pub(crate) fn details_in(self, message: &str) -> Option<&str> {
        message.strip_prefix(self.text())
    }
}
