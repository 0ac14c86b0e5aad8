//! Keeps a task from abstract Unix sockets that it has not created, with Landlock (Linux 6.12).
//!
//! These sockets have no file and no permissions, so every process with the machine's network can
//! connect to them. Python's `multiprocessing` runs what arrives at one.

use std::io;
use std::sync::LazyLock;

#[cfg(target_os = "linux")]
use landlock::{CompatLevel, Compatible as _, Ruleset, RulesetAttr as _, RulesetCreated, Scope};

/// Whether the kernel can do it.
pub(crate) fn can_separate() -> bool {
    static CAN_SEPARATE: LazyLock<bool> = LazyLock::new(|| ruleset().is_ok());
    *CAN_SEPARATE
}

/// Lets this process and its future children connect only to each other's abstract sockets.
#[cfg(target_os = "linux")]
pub(crate) fn separate() -> io::Result<()> {
    use landlock::RulesetCreatedAttr as _;

    // The sandbox decides when a task loses the right to gain privileges.
    ruleset()?.no_new_privs(false).restrict_self().map(drop).map_err(io::Error::other)
}

#[cfg(target_os = "linux")]
fn ruleset() -> io::Result<RulesetCreated> {
    let ruleset = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    ruleset.scope(Scope::AbstractUnixSocket).and_then(Ruleset::create).map_err(io::Error::other)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn separate() -> io::Result<()> {
    ruleset()
}

#[cfg(not(target_os = "linux"))]
fn ruleset() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
