//! The GPUs of this node: which of them have a lease.

#[cfg(feature = "daemon")]
pub(crate) mod disk_watch;
pub mod gpu_watch;
#[doc(hidden)]
pub mod harm;
pub mod input;
pub mod ledger;
pub mod stream;
