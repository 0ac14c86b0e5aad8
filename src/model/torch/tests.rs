//! The builds that jobs get on well-known machines.

use super::*;
use crate::model::cbor;
use crate::model::platform::Architecture::{Aarch64, X86_64};

const fn machine(gpu: GpuKind, architecture: Architecture) -> Target {
    Target { gpu, architecture, cuda_max: None }
}

const V100: Target = machine(GpuKind::Nvidia(70), X86_64);
const RTX_4090: Target = machine(GpuKind::Nvidia(89), X86_64);
const RTX_5090: Target = machine(GpuKind::Nvidia(120), X86_64);
const SPARK: Target = machine(GpuKind::Nvidia(121), Aarch64);
const RADEON: Target = machine(GpuKind::Amd, X86_64);
const MACHINES: [Target; 5] = [V100, RTX_4090, RTX_5090, SPARK, RADEON];

const fn with_cuda_12(target: Target) -> Target {
    Target { cuda_max: Some(12), ..target }
}

fn build(version: &str) -> TorchBuild {
    TorchBuild::new(version, None).unwrap()
}

#[test]
fn each_build_uses_the_gpus_that_pytorch_lists_for_it() {
    for (version, expected) in [
        ("2.6.0", [true, true, false, false, false]),
        ("2.7.1", [true, true, false, false, false]),
        ("2.7.1+cu128", [false, true, true, true, false]),
        ("2.9.1", [true, true, true, false, false]),
        ("2.11.0", [false, true, true, true, false]),
        ("2.14.1+cu126", [true, true, false, false, false]),
        ("2.9.1+rocm6.4", [false, false, false, false, true]),
        ("3.0.0", [false, true, true, true, false]),
    ] {
        assert_eq!(MACHINES.map(|target| build(version).fits(target)), expected, "{version}");
    }
}

#[test]
fn a_job_gets_the_users_build_if_that_fits_and_else_the_build_of_pypi() {
    for (installed, backend, target, expected) in [
        ("2.12.1+cu126", None, with_cuda_12(RTX_4090), Some("torch 2.12 for CUDA 12.6")),
        ("2.12.1+cu126", None, RTX_4090, Some("torch 2.12 for CUDA 12.6")),
        ("2.12.1+cu126", None, RTX_5090, Some("torch 2.12 from PyPI")),
        ("2.12.1+cu126", None, with_cuda_12(RTX_5090), None),
        ("2.12.1+cu126", Some("cu130"), RTX_4090, Some("torch 2.12 for CUDA 13.0")),
        ("2.12.1+cpu", None, RTX_4090, Some("torch 2.12 from PyPI")),
        ("2.12.1", None, with_cuda_12(RTX_4090), None),
        ("2.9.1+rocm6.4", None, RADEON, Some("torch 2.9 for ROCm")),
        ("2.9.1+rocm6.4", None, RTX_4090, Some("torch 2.9 from PyPI")),
        ("2.12.1", Some("auto"), with_cuda_12(RTX_4090), Some("torch 2.12 for CUDA 12.6")),
        ("2.12.1", Some("auto"), V100, Some("torch 2.12 for CUDA 12.6")),
        ("2.12.1", Some("auto"), RTX_4090, Some("torch 2.12 for CUDA 13.2")),
        ("2.16.0", Some("auto"), with_cuda_12(RTX_4090), None),
    ] {
        let asked = TorchBuild::like_installed(installed, backend).unwrap();
        let chosen = asked.choices(target).next().map(|build| build.to_string());
        assert_eq!(chosen.as_deref(), expected, "{installed} {backend:?} {target:?}");
    }
}

#[test]
fn a_job_with_its_own_libraries_is_not_judged_by_the_driver() {
    let build = build("2.12.1").with_own_libraries();
    assert!(build.fits(with_cuda_12(RTX_4090)) && !build.fits(V100));
}

#[test]
fn a_fix_names_a_backend_a_version_or_a_driver() {
    let driver = "or update the driver to 580";
    for (version, target, expected) in [
        ("2.6.0", RTX_5090, "use torch 2.8 or later"),
        ("2.6.0", with_cuda_12(RTX_5090), "use torch 2.10"),
        ("2.7.1", RTX_5090, "add `-e UV_TORCH_BACKEND=cu128`, or use torch 2.8 or later"),
        ("2.9.1", SPARK, "add `-e UV_TORCH_BACKEND=cu130`, or use torch 2.11 or later"),
        ("2.9.1", RADEON, "add `-e UV_TORCH_BACKEND=rocm6.4`"),
        ("2.14.1", V100, "add `-e UV_TORCH_BACKEND=cu126`, or use torch 2.10"),
        ("2.14.1", RADEON, "use torch 2.13, and add `-e UV_TORCH_BACKEND=rocm7.2`"),
        ("2.16.0", with_cuda_12(RTX_4090), &format!("use torch 2.10, {driver}")),
        (
            "2.12.1",
            with_cuda_12(RTX_4090),
            &format!("add `-e UV_TORCH_BACKEND=cu126`, or use torch 2.10, {driver}"),
        ),
    ] {
        assert_eq!(build(version).fix(target), expected);
    }
}

#[test]
fn each_backend_that_a_fix_names_can_use_the_gpu() {
    for Release { version: (major, minor), .. } in RELEASES {
        let version = format!("{major}.{minor}.0");
        for target in MACHINES.into_iter().chain(MACHINES.map(with_cuda_12)) {
            let Some(backend) = build(&version).other_backend(target) else { continue };
            let fixed = TorchBuild::like_installed(&version, Some(&backend)).unwrap();
            assert!(fixed.fits(target), "{fixed} on {target:?}");
        }
    }
}

#[test]
fn a_build_for_cpus_or_of_an_unknown_source_is_not_judged() {
    for (version, backend) in
        [("2.6.0+cpu", None), ("2.6.0", Some("xpu")), ("1.4.0", None), ("main", None)]
    {
        assert_eq!(TorchBuild::new(version, backend), None, "{version}");
    }
}

#[test]
fn version_0_4_takes_a_preferred_build_for_that_of_pypi_and_does_not_judge_an_automatic_one() {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Released {
        backend: Backend,
    }

    for (backend, expected) in [(None, Backend::Pypi), (Some(AUTOMATIC), Backend::Other)] {
        let sent = cbor::encode(&TorchBuild::like_installed("2.12.1+cu126", backend).unwrap());
        assert_eq!(cbor::decode::<Released>(&sent).unwrap().backend, expected);
    }
}
