//! A fake of the libraries of NVIDIA's driver, NVML and CUDA, for tests without a GPU.
//!
//! The shared library answers from a scenario: a JSON file beside it, which it reads at each call.
//! So a test can lose a GPU while the daemon runs. [`FakeNvml`] makes a copy of the library with a
//! scenario of its own, because the same file would be loaded only once in a process.

mod allocations;
mod cuda;
mod functions;
mod indices;
mod installed;
mod limits;
mod scenario;
mod state;

pub use self::installed::FakeNvml;
pub use self::scenario::{Errors, Gpu, Process, Scenario, code};
