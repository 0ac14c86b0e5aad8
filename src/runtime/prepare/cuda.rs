//! Whether the packages of a job can use the node's driver and the task's GPUs.
//!
//! With an old driver PyTorch says that there is no GPU, and many programs then run on the CPU.
//! With an old GPU it fails with "no kernel image is available".

use std::fs;
use std::path::Path;

use super::torch::{Mismatch, Torch};
pub(super) use super::torch::{Request, Source};
use super::{PrepareError, site_packages};
use crate::model::filter::Capability;
use crate::model::platform::Requirements;
use crate::model::torch::{
    BACKEND_VARIABLE, GpuKind, LIBRARY_PATH, Target, cuda_of_driver, driver_for_cuda,
};
use crate::runtime::environment::gpus::{CAPABILITY, CUDA_MAX, DRIVER, MAKER};
use crate::runtime::os::architecture;

/// The first version of CUDA without support for V100, P100 and GTX 10, and the oldest compute
/// capability that it supports.
const DROPS_OLD_GPUS: (u8, Capability) = (13, Capability(75));

/// The GPUs of this task, or the oldest of them.
pub(super) fn own_gpu() -> Option<GpuKind> {
    if std::env::var(MAKER).ok()? == "amd" {
        return Some(GpuKind::Amd);
    }
    let capability = std::env::var(CAPABILITY).ok().and_then(|text| text.parse().ok());
    Some(GpuKind::Nvidia(capability.map_or(0, |Capability(number)| number)))
}

/// What the packages of this task have to fit. `None` without GPUs, or if the user has said that
/// torch need not use them.
pub(super) fn own_target() -> Option<Target> {
    if std::env::var(BACKEND_VARIABLE).is_ok_and(|backend| backend == "cpu") {
        return None;
    }
    let of_node: Option<u8> = std::env::var(CUDA_MAX).ok().and_then(|text| text.parse().ok());
    let of_node = of_node.or_else(|| cuda_of_driver(&std::env::var(DRIVER).ok()?));
    let cuda_max = of_node.map(|of_node| of_node.max(cuda_of_own_library().unwrap_or(0)));
    Some(Target { gpu: own_gpu()?, architecture: architecture(), cuda_max })
}

/// The CUDA of a `libcuda` in the task's search path for libraries. NVIDIA's `cuda-compat` has a
/// link to a file such as `libcuda.so.580.95.05`, which is named after its driver.
fn cuda_of_own_library() -> Option<u8> {
    let folders = std::env::var_os(LIBRARY_PATH)?;
    let library = std::env::split_paths(&folders)
        .find_map(|folder| folder.join("libcuda.so.1").canonicalize().ok())?;
    cuda_of_driver(library.file_name()?.to_str()?.strip_prefix("libcuda.so.")?)
}

/// Checks the packages in a lock file of uv, before they are downloaded.
pub(super) fn check_lock(lock: &Path) -> Result<(), PrepareError> {
    // uv explains what is wrong with the lock file.
    let lock = fs::read_to_string(lock).unwrap_or_default();
    // A lock file may have packages for several versions. Which one is installed is not known here.
    own_target().map_or(Ok(()), |target| check_runtime(target, versions(&lock).min()))
}

/// Checks what is installed in an environment.
pub(super) fn check_installed(environment: &Path, request: Request) -> Result<(), PrepareError> {
    let (Some(target), Some(site)) = (own_target(), site_packages(environment)) else {
        return Ok(());
    };
    let torch = Torch::find(&site, request);
    if let Some(Mismatch { why, learned }) = torch.and_then(|torch| torch.mismatch(target)) {
        return Err(unfit(why, Requirements { torch: learned, ..Requirements::default() }));
    }
    check_runtime(target, installed(&site).min())
}

/// `cuda` is the major version of the runtime among the packages, if they have one.
fn check_runtime(target: Target, cuda: Option<u8>) -> Result<(), PrepareError> {
    let (GpuKind::Nvidia(capability), Some(cuda)) = (target.gpu, cuda) else { return Ok(()) };
    let why = too_old_gpu(capability, cuda).or_else(|| too_old_driver(target.cuda_max?, cuda));
    why.map_or(Ok(()), |why| Err(unfit(why, Requirements::default())))
}

fn unfit(why: String, learned: Requirements) -> PrepareError {
    PrepareError::Unfit { what: "use its GPUs for this job".into(), why, learned }
}

fn too_old_gpu(capability: u16, cuda: u8) -> Option<String> {
    let (from, oldest) = DROPS_OLD_GPUS;
    (cuda >= from && (1..oldest.0).contains(&capability)).then(|| {
        format!(
            "its GPUs have the compute capability {}, and the packages of the job need CUDA {cuda} \
             with {oldest} or more: use packages for CUDA 12",
            Capability(capability)
        )
    })
}

/// The major versions of CUDA's runtime among installed packages.
fn installed(site_packages: &Path) -> impl Iterator<Item = u8> {
    fs::read_dir(site_packages).into_iter().flatten().flatten().filter_map(|package| {
        major(package.file_name().to_str()?.strip_prefix("nvidia_cuda_runtime")?.split_once('-')?.1)
    })
}

fn too_old_driver(cuda_max: u8, cuda: u8) -> Option<String> {
    let driver = std::env::var(DRIVER).unwrap_or_default();
    let oldest = driver_for_cuda(cuda)?;
    (cuda_max < cuda).then(|| {
        format!(
            "its NVIDIA driver {driver} is too old for the packages of the job, which need CUDA \
             {cuda}: use packages for CUDA {cuda_max}, or update it to {oldest} or later"
        )
    })
}

/// The major versions of CUDA's runtime in a lock file.
fn versions(lock: &str) -> impl Iterator<Item = u8> {
    let is_runtime = |line: &str| line.starts_with("name = \"nvidia-cuda-runtime");
    let lines = lock.lines().zip(lock.lines().skip(1));
    lines
        .filter(move |(name, _)| is_runtime(name))
        .filter_map(|(_, version)| major(version.strip_prefix("version = \"")?))
}

fn major(version: &str) -> Option<u8> {
    version.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: &str = "570.86.15";
    const OLD: &str = "470.256.02";

    #[test]
    fn a_driver_must_be_as_new_as_the_oldest_cuda_in_the_lock_file() {
        let package = |name: &str, version: &str| {
            format!("[[package]]\nname = \"{name}\"\nversion = \"{version}\"\n")
        };
        let (cu12, cu13) = (
            package("nvidia-cuda-runtime-cu12", "12.8.90"),
            package("nvidia-cuda-runtime", "13.0.96"),
        );
        let too_old =
            |driver, lock: &str| too_old_driver(cuda_of_driver(driver)?, versions(lock).min()?);
        let why = too_old(OPEN, &cu13).unwrap();
        assert!(
            why.ends_with("13: use packages for CUDA 12, or update it to 580 or later"),
            "{why}"
        );
        assert!(too_old(OLD, &cu12).unwrap().contains("use packages for CUDA 11"));
        for lock in [&cu12, &format!("{cu13}{cu12}"), &package("torch", "2.9.1")] {
            assert_eq!(too_old(OPEN, lock), None);
        }
    }

    #[test]
    fn a_v100_cannot_run_packages_for_cuda_13() {
        assert!(
            too_old_gpu(70, 13).unwrap().contains("7.0, and the packages of the job need CUDA 13")
        );
        for (capability, cuda) in [(75, 13), (120, 13), (70, 12), (0, 13)] {
            assert_eq!(too_old_gpu(capability, cuda), None);
        }
    }

    #[test]
    fn cuda_is_found_among_installed_packages() {
        let root = tempfile::tempdir().unwrap();
        for name in
            ["nvidia", "torch-2.9.1.dist-info", "nvidia_cuda_runtime_cu12-12.8.90.dist-info"]
        {
            fs::create_dir_all(root.path().join(name)).unwrap();
        }
        assert_eq!(installed(root.path()).collect::<Vec<_>>(), [12]);
    }
}
