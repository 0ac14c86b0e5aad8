//! Which build of torch a job gets on nodes with old and new drivers.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use fake_nvml::{Gpu, Scenario};

use super::index::Lab;
use super::run;
use crate::nodes::nvml::until;
use crate::support::program;

/// A uv for which our server takes the place of PyTorch's indexes. With `auto`, it finds no driver
/// and takes the index for CPUs, like the real one.
const UV: &str = r#"#!/bin/sh
[ "$UV_TORCH_BACKEND" != auto ] || UV_TORCH_BACKEND=cpu
[ -z "$UV_TORCH_BACKEND" ] || export UV_INDEX=URL/$UV_TORCH_BACKEND
exec env -u UV_TORCH_BACKEND PATH=/usr/local/bin:/usr/bin:/bin uv "$@"
"#;

const SHOW: [&str; 3] = ["python", "-c", "import torch; print(torch.__version__)"];

const FROM_PYPI: &str = "uv pip install --default-index URL/pypi";

/// Adds a node with one A100 for each name and driver.
async fn lab(drivers: &[(&str, &str, Option<i32>)]) -> Option<Lab> {
    let mut lab = Lab::new(&[]).await?;
    for (number, (name, driver, cuda_version)) in (0..).zip(drivers) {
        let scenario = Scenario {
            driver_version: Some((*driver).into()),
            cuda_version: *cuda_version,
            ..Scenario::new([Gpu::numbered(number)])
        };
        lab.mesh.add_with_driver(&program(), name, &scenario).await.unwrap();
    }
    lab.mesh.settle().await.unwrap();
    until(&lab.mesh.nodes[0], "all GPUs work", |gpus| {
        gpus.iter().filter(|gpu| gpu.why.is_none()).count() == drivers.len()
    })
    .await;

    let bin = lab.project("bin", &[("uv", UV)]);
    fs::set_permissions(bin.join("uv"), fs::Permissions::from_mode(0o755)).unwrap();
    Some(lab)
}

impl Lab {
    /// A project with this list, and a virtual environment after this script.
    async fn with_venv(&self, name: &str, list: &str, script: &str) -> PathBuf {
        let root = self.project(name, &[("requirements.txt", list)]);
        self.locally(&root, &format!("uv venv; {script}")).await;
        root
    }

    /// The version of torch in a job with one GPU, or else the job's messages.
    async fn torch(&self, project: &Path, options: &str) -> Result<String, String> {
        let index = format!("UV_DEFAULT_INDEX={}/pypi", self.url);
        let path = format!("PATH={}/bin:/usr/bin:/bin", self.mesh.root().display());
        let options: Vec<&str> = options.split(' ').collect();
        let line = [&["-G1", "-e", &index, "-e", &path], &options[..], &SHOW].concat();
        let (code, printed, told) = run(&self.mesh.nodes[0], project, &line).await;
        if code == 0 { Ok(printed.trim().to_owned()) } else { Err(told) }
    }
}

#[track_caller]
fn assert_refused(result: Result<String, String>, expected: &str) {
    let told = result.unwrap_err();
    assert!(told.contains(expected), "{told}");
}

#[deadline::test]
async fn a_job_gets_the_build_of_its_users_environment() {
    let Some(lab) = lab(&[("old", "550.144.03", None)]).await else { return };
    // The first installation leaves its libraries behind.
    let script = format!("{FROM_PYPI} torch==2.12.1; {FROM_PYPI} -U --index URL/cu126 torch");
    let root = lab.with_venv("project", "torch", &script).await;
    assert_eq!(lab.torch(&root, "-q").await.unwrap(), "2.12.1+cu126");

    let (_, _, told) = run(&lab.mesh.nodes[0], &root, &["-G1", "--explain", "python"]).await;
    assert!(told.contains("torch 2.12.1+cu126: as in .venv"), "{told}");
    assert!(!told.contains("nvidia-cuda-runtime"), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_build_comes_from_a_mirror_or_from_pytorch_however_the_list_names_it() {
    let Some(lab) = lab(&[("old", "535.230.02", None)]).await else { return };
    let script = format!("{FROM_PYPI} --index URL/cu126 torch");
    let lists = ["torch==2.12.1", "torch>=2", "torch==2.12.1+cu126", ""];
    for (number, list) in lists.into_iter().enumerate() {
        let root = lab.with_venv(&format!("project-{number}"), list, &script).await;
        assert_eq!(lab.torch(&root, "--auto").await.unwrap(), "2.12.1+cu126", "{list}");
    }

    let root = lab.with_venv("mirrored", "--extra-index-url URL/cu126\ntorch", &script).await;
    fs::write(lab.mesh.root().join("bin/uv"), UV.replace("URL", "/nowhere")).unwrap();
    assert_eq!(lab.torch(&root, "-q").await.unwrap(), "2.12.1+cu126");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_torch_for_cuda_13_goes_to_a_new_driver_or_is_refused_with_a_fix_that_works() {
    let drivers = [("old", "550.144.03", None), ("new", "580.95.05", None)];
    let Some(lab) = lab(&drivers).await else { return };
    let root = lab.with_venv("project", "torch", &format!("{FROM_PYPI} torch==2.12.1")).await;
    assert_eq!(lab.torch(&root, "-q").await.unwrap(), "2.12.1");

    let refusal = "no node fits this job: old has no driver for CUDA 13, which torch 2.12 from PyPI \
        needs: add `-e UV_TORCH_BACKEND=cu126`, or use torch 2.10, or update the driver to 580";
    assert_refused(lab.torch(&root, "--node old").await, refusal);
    for backend in ["cu126", "auto"] {
        let options = format!("--node old -e UV_TORCH_BACKEND={backend}");
        assert_eq!(lab.torch(&root, &options).await.unwrap(), "2.12.1+cu126");
    }

    // Only the node finds out which version a list without an environment gets.
    let open = lab.project("open", &[("requirements.txt", "torch")]);
    let found = "torch 2.16 from PyPI needs a driver for CUDA 13: use torch 2.10";
    assert_refused(lab.torch(&open, "--node old").await, found);
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_with_gpus_gets_a_torch_for_cpus_only_if_its_user_asks_for_that() {
    let Some(lab) = lab(&[("old", "550.144.03", None)]).await else { return };
    let automatic = "-e UV_TORCH_BACKEND=auto";
    let fix = "use torch 2.14, and add `-e UV_TORCH_BACKEND=cu126`";
    let root = lab.with_venv("project", "torch", &format!("{FROM_PYPI} torch")).await;
    assert_refused(lab.torch(&root, automatic).await, &format!("torch 2.16 needs: {fix}"));
    let open = lab.project("open", &[("requirements.txt", "torch>=2.15")]);
    assert_refused(lab.torch(&open, automatic).await, &format!("2.16.0 for CPUs: {fix}"));

    assert_eq!(lab.torch(&root, "-e UV_TORCH_BACKEND=cpu").await.unwrap(), "2.16.0+cpu");
    let list = "--extra-index-url URL/cpu\ntorch==2.16.0+cpu";
    let listed = lab.project("listed", &[("requirements.txt", list)]);
    assert_eq!(lab.torch(&listed, "-q").await.unwrap(), "2.16.0+cpu");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn cuda_compat_of_the_node_or_of_the_job_lets_an_old_driver_run_cuda_13() {
    let drivers = [("old", "550.144.03", None), ("compatible", "550.144.03", Some(13))];
    let Some(lab) = lab(&drivers).await else { return };
    let root = lab.project("project", &[("requirements.txt", "torch==2.12.1")]);
    assert_eq!(lab.torch(&root, "--node compatible").await.unwrap(), "2.12.1");

    let compat = lab.project("compat", &[("libcuda.so.580.95.05", "")]);
    let options = format!("--node old -e LD_LIBRARY_PATH={}", compat.display());
    assert_refused(lab.torch(&root, &options).await, "needs a driver for CUDA 13");
    symlink("libcuda.so.580.95.05", compat.join("libcuda.so.1")).unwrap();
    assert_eq!(lab.torch(&root, &options).await.unwrap(), "2.12.1");
    lab.mesh.stop().await.unwrap();
}
