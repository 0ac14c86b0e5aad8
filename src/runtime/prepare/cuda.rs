//! Whether the node's driver is new enough for the CUDA libraries that a job needs.
//!
//! Otherwise PyTorch says that there is no GPU, and many programs then run on the CPU.

use std::fs;
use std::path::Path;

use crate::model::grant::Refusal;

/// Says which driver the node has, if it has GPUs of NVIDIA.
const DRIVER: &str = "/proc/driver/nvidia/version";

/// The oldest driver for each major version of CUDA, from NVIDIA's release notes.
const DRIVERS: [(u32, u32); 3] = [(11, 450), (12, 525), (13, 580)];

/// Refuses a task if the node's driver is too old for the packages in a lock file of uv.
pub(super) fn check(lock: &Path) -> Result<(), Refusal> {
    let Ok(driver) = fs::read_to_string(DRIVER) else { return Ok(()) };
    // uv explains what is wrong with the lock file.
    let lock = fs::read_to_string(lock).unwrap_or_default();
    match too_old(&driver, versions(&lock)) {
        Some(why) => Err(Refusal::CannotStart { why, elsewhere: true }),
        None => Ok(()),
    }
}

/// Why the node's driver is too old for what is installed in a virtual environment, if it is.
pub(super) fn check_installed(environment: &Path) -> Option<String> {
    too_old(&fs::read_to_string(DRIVER).ok()?, installed(environment))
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

fn too_old(driver: &str, versions: impl Iterator<Item = u32>) -> Option<String> {
    let is_version = |word: &&str| word.contains('.') && word.starts_with(|c: char| c.is_numeric());
    let version = driver.split_whitespace().find(is_version)?;
    // A lock file may have packages for several versions. Which one is installed is not known here.
    let cuda = versions.min()?;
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
        let why = too_old(OPEN, versions(&cu13)).unwrap();
        assert!(why.contains("570.86.15") && why.contains("CUDA 13: update it to 580"), "{why}");
        assert!(too_old(OLD, versions(&cu12)).unwrap().contains("470.256.02"));
        for lock in [&cu12, &format!("{cu13}{cu12}"), &package("torch", "2.9.1")] {
            assert_eq!(too_old(OPEN, versions(lock)), None);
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
