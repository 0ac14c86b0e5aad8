//! Whether the node's driver and GPUs are new enough for the CUDA libraries that a job needs.
//!
//! With an old driver PyTorch says that there is no GPU, and many programs then run on the CPU.
//! With an old GPU it fails with "no kernel image is available".

use std::ffi::OsStr;
use std::fs;
use std::path::Path;

use crate::model::grant::Refusal;

/// Says which driver the node has, if it has GPUs of NVIDIA.
const DRIVER: &str = "/proc/driver/nvidia/version";

/// The oldest driver for each major version of CUDA, from NVIDIA's release notes.
const DRIVERS: [(u32, u32); 3] = [(11, 450), (12, 525), (13, 580)];

/// The first version of CUDA without support for V100, P100 and GTX 10, and the oldest compute
/// capability that it supports.
const DROPS_OLD_GPUS: (u32, [u32; 2]) = (13, [7, 5]);

/// Refuses a task if the node is too old for the packages in a lock file of uv. `capability` is
/// that of its GPUs.
pub(super) fn check(lock: &Path, capability: Option<&OsStr>) -> Result<(), Refusal> {
    // uv explains what is wrong with the lock file.
    let lock = fs::read_to_string(lock).unwrap_or_default();
    match unfit(versions(&lock), capability) {
        Some((why, _)) => Err(Refusal::CannotStart { why, elsewhere: true }),
        None => Ok(()),
    }
}

/// Why the node is too old for what is installed in a virtual environment, if it is. `can_choose`
/// says whether uv could take PyTorch from another index.
pub(super) fn check_installed(
    environment: &Path,
    capability: Option<&OsStr>,
    can_choose: bool,
) -> Option<String> {
    let (why, backend) = unfit(installed(environment), capability)?;
    let other = format!("; for a PyTorch that fits, add `-e UV_TORCH_BACKEND={backend}`");
    Some(if can_choose { why + &other } else { why })
}

/// Why the node cannot run these major versions of CUDA, and the backend of uv that it could.
fn unfit(
    versions: impl Iterator<Item = u32>,
    capability: Option<&OsStr>,
) -> Option<(String, &'static str)> {
    // A lock file may have packages for several versions. Which one is installed is not known here.
    let cuda = versions.min()?;
    // uv's `auto` looks only at the driver.
    let of_gpu = capability.and_then(|it| too_old_gpu(it.to_str()?, cuda));
    let of_driver = || too_old(&fs::read_to_string(DRIVER).ok()?, cuda);
    of_gpu.map(|why| (why, "cu126")).or_else(|| Some((of_driver()?, "auto")))
}

fn too_old_gpu(capability: &str, cuda: u32) -> Option<String> {
    let (from, oldest @ [major, minor]) = DROPS_OLD_GPUS;
    let (first, second) = capability.split_once('.')?;
    (cuda >= from && [first.parse().ok()?, second.parse().ok()?] < oldest).then(|| {
        format!(
            "its GPUs have the compute capability {capability}, and the packages of the job need \
             CUDA {cuda} with {major}.{minor} or more: ask for such GPUs with --gpu-cap \
             {major}.{minor}"
        )
    })
}

/// The major versions of CUDA's runtime in a virtual environment.
fn installed(environment: &Path) -> impl Iterator<Item = u32> {
    let list = |folder| fs::read_dir(folder).into_iter().flatten().flatten();
    let packages = list(environment.join("lib"))
        .flat_map(move |python| list(python.path().join("site-packages")));
    packages.filter_map(|package| {
        major(package.file_name().to_str()?.strip_prefix("nvidia_cuda_runtime")?.split_once('-')?.1)
    })
}

fn too_old(driver: &str, cuda: u32) -> Option<String> {
    let is_version = |word: &&str| word.contains('.') && word.starts_with(|c: char| c.is_numeric());
    let version = driver.split_whitespace().find(is_version)?;
    let (_, oldest) = DRIVERS.into_iter().find(|(of, _)| *of == cuda)?;
    (major(version)? < oldest).then(|| {
        format!(
            "its NVIDIA driver {version} is too old for the packages of the job, which need CUDA \
             {cuda}: update it to {oldest} or later"
        )
    })
}

/// The major versions of CUDA's runtime in a lock file.
fn versions(lock: &str) -> impl Iterator<Item = u32> {
    let is_runtime = |line: &str| line.starts_with("name = \"nvidia-cuda-runtime");
    let lines = lock.lines().zip(lock.lines().skip(1));
    lines
        .filter(move |(name, _)| is_runtime(name))
        .filter_map(|(_, version)| major(version.strip_prefix("version = \"")?))
}

fn major(version: &str) -> Option<u32> {
    version.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: &str = "NVRM version: NVIDIA UNIX Open Kernel Module for x86_64  570.86.15  \
                        Release Build  (dvs-builder@U16)  Thu Jan 23 2025\nGCC version:  gcc 12.2.0";
    const OLD: &str =
        "NVRM version: NVIDIA UNIX x86_64 Kernel Module  470.256.02  Thu May  2 14:37:44 UTC 2024";

    #[test]
    fn a_driver_must_be_as_new_as_the_oldest_cuda_in_the_lock_file() {
        let package = |name: &str, version: &str| {
            format!("[[package]]\nname = \"{name}\"\nversion = \"{version}\"\n")
        };
        let (cu12, cu13) = (
            package("nvidia-cuda-runtime-cu12", "12.8.90"),
            package("nvidia-cuda-runtime", "13.0.96"),
        );
        let too_old = |driver, lock: &str| too_old(driver, versions(lock).min()?);
        let why = too_old(OPEN, &cu13).unwrap();
        assert!(why.contains("570.86.15") && why.contains("CUDA 13: update it to 580"), "{why}");
        assert!(too_old(OLD, &cu12).unwrap().contains("470.256.02"));
        for lock in [&cu12, &format!("{cu13}{cu12}"), &package("torch", "2.9.1")] {
            assert_eq!(too_old(OPEN, lock), None);
        }
    }

    #[test]
    fn a_v100_cannot_run_packages_for_cuda_13() {
        let root = tempfile::tempdir().unwrap();
        let package = "lib/python3.12/site-packages/nvidia_cuda_runtime-13.0.96.dist-info";
        fs::create_dir_all(root.path().join(package)).unwrap();
        let why = check_installed(root.path(), Some("7.0".as_ref()), true).unwrap();
        assert!(why.contains("--gpu-cap 7.5") && why.contains("UV_TORCH_BACKEND=cu126"), "{why}");
        for (capability, cuda) in [("7.5", 13), ("12.0", 13), ("7.0", 12)] {
            assert_eq!(too_old_gpu(capability, cuda), None);
        }
    }

    #[test]
    fn cuda_is_found_among_installed_packages() {
        let root = tempfile::tempdir().unwrap();
        for name in
            ["nvidia", "torch-2.9.1.dist-info", "nvidia_cuda_runtime_cu12-12.8.90.dist-info"]
        {
            fs::create_dir_all(root.path().join("lib/python3.12/site-packages").join(name))
                .unwrap();
        }
        assert_eq!(installed(root.path()).collect::<Vec<_>>(), [12]);
    }
}
