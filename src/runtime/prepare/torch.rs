//! Compares the installed torch with the task's GPUs, without importing it.
//!
//! A wheel names its CUDA or ROCm in `torch/version.py`, and its kernels in a header.

use std::fs;
use std::path::Path;

use super::tell;
use crate::model::torch::{
    AUTOMATIC, BACKEND_VARIABLE, GpuKind, LIBRARY_PATH, Target, TorchBuild, has_kernels_for,
    split_build,
};

/// The header with the options of NVIDIA's compiler, such as `arch=compute_70,code=sm_70`.
const CUDA_CONFIG: &str = "torch/include/ATen/cuda/CUDAConfig.h";

const FOR_CONDA: &str = "choose another build of pytorch in the job's list";

#[derive(Debug)]
pub(super) struct Torch {
    /// Such as `2.6.0`, or `2.6.0+cu118` from another index than PyPI.
    version: String,
    /// What the wheel is built for: `rocm`, or such as `cu124`. `None` for CPUs.
    backend: Option<String>,
    /// The compute capabilities for which it has machine code, and portable code.
    kernels: Vec<u16>,
    portable: Vec<u16>,
    request: Request,
}

/// How a job has asked for torch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Request {
    pub(super) source: Source,
    /// Whether another node may install another build.
    pub(super) is_chosen_here: bool,
    /// Whether its list names a build for CPUs.
    pub(super) names_cpu: bool,
}

/// How a job gets its packages, as far as that matters for the choice of torch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Source {
    /// `uv pip`, which obeys [`BACKEND_VARIABLE`].
    #[default]
    Open,
    Locked,
    Conda,
}

pub(super) struct Mismatch {
    pub(super) why: String,
    /// Set if the scheduler can tell from this build which other nodes fit.
    pub(super) learned: Option<TorchBuild>,
}

impl Torch {
    /// `None` without torch, and beside JAX, for which torch usually only loads the data.
    pub(super) fn find(site_packages: &Path, request: Request) -> Option<Self> {
        let about = fs::read_to_string(site_packages.join("torch/version.py")).ok()?;
        let names = fs::read_dir(site_packages).ok()?.flatten();
        let names: Vec<String> =
            names.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        if names.iter().any(|name| name == "jax") {
            return None;
        }
        // Some packages of conda have no such folder.
        let version = names
            .iter()
            .find_map(|name| name.strip_prefix("torch-")?.strip_suffix(".dist-info"))
            .or_else(|| value_of("__version__", &about))?;

        let backend = match (value_of("hip", &about), value_of("cuda", &about)) {
            (Some(_), _) => Some("rocm".to_owned()),
            (None, Some(cuda)) => {
                Some(format!("cu{}", cuda.split('.').take(2).collect::<String>()))
            }
            (None, None) => None,
        };
        let options = fs::read_to_string(site_packages.join(CUDA_CONFIG)).unwrap_or_default();
        let kernels = numbers_after("code=sm_", &options);
        let portable = numbers_after("code=compute_", &options);
        Some(Self { version: version.to_owned(), backend, kernels, portable, request })
    }

    pub(super) fn mismatch(&self, target: Target) -> Option<Mismatch> {
        let public = split_build(&self.version).0;
        let Some(backend) = &self.backend else { return self.mismatch_of_cpu_build(target) };
        let installed = TorchBuild::new(public, Some(backend))?;

        let has_kernels = match target.gpu {
            GpuKind::Nvidia(capability @ 1..) if !self.kernels.is_empty() => {
                has_kernels_for(&self.kernels, capability)
                    || self.portable.iter().any(|target| *target <= capability)
            }
            _ => installed.fits(Target { cuda_max: None, ..target }),
        };
        let missing_cuda =
            installed.cuda_major().filter(|cuda| target.cuda_max.is_some_and(|max| max < *cuda));

        let named = self.requested().unwrap_or(installed);
        let problem = match missing_cuda {
            _ if !has_kernels => format!("{named} does not support {}", target.gpu),
            Some(cuda) => format!("{named} needs a driver for CUDA {cuda}"),
            None => return None,
        };
        Some(self.explain(&problem, named, target))
    }

    /// A build for CPUs would leave the GPUs idle without an error, so the user has to ask for it.
    fn mismatch_of_cpu_build(&self, target: Target) -> Option<Mismatch> {
        let public = split_build(&self.version).0;
        if self.request.names_cpu {
            tell(&format!(
                "the job's list asks for torch {public} for CPUs; to leave the GPUs to others, add \
                 --gpus 0"
            ));
            return None;
        }
        // On aarch64, the older wheels of PyPI have no CUDA.
        if let Some(named) = self.requested().filter(|build| !build.fits(target)) {
            let problem = format!("{named} does not support {}", target.gpu);
            return Some(self.explain(&problem, named, target));
        }

        let problem = format!("it would get torch {public} for CPUs");
        let why = match TorchBuild::new(public, Some(AUTOMATIC)) {
            Some(any) => self.explain(&problem, any, target).why,
            None => format!("{problem}: use a later version"),
        };
        let why = format!("{why}; to run on the CPU, add `-e {BACKEND_VARIABLE}=cpu`");
        Some(Mismatch { why, learned: None })
    }

    /// The build that the installer has asked for, if its version says that.
    fn requested(&self) -> Option<TorchBuild> {
        if self.request.source == Source::Conda {
            return None;
        }
        TorchBuild::new(&self.version, None)
    }

    fn explain(&self, problem: &str, mut build: TorchBuild, target: Target) -> Mismatch {
        if self.request.source == Source::Locked {
            build = build.locked();
        }
        let fix = match self.request.source {
            Source::Conda => FOR_CONDA.into(),
            Source::Open | Source::Locked => build.fix(target),
        };

        if std::env::var_os(LIBRARY_PATH).is_some() {
            build = build.with_own_libraries();
        }
        let holds_elsewhere = self.requested().is_some() && !self.request.is_chosen_here;
        let learned = (holds_elsewhere && !build.fits(target)).then_some(build);
        Mismatch { why: format!("{problem}: {fix}"), learned }
    }
}

/// The text that a line such as `cuda: Optional[str] = '12.8'` assigns.
fn value_of<'a>(name: &str, module: &'a str) -> Option<&'a str> {
    module.lines().find_map(|line| {
        let (target, value) = line.split_once('=')?;
        let is_meant = target.split(':').next()?.trim() == name;
        is_meant.then(|| value.split(['\'', '"']).nth(1))?
    })
}

fn numbers_after(prefix: &str, text: &str) -> Vec<u16> {
    let rests = text.split(prefix).skip(1);
    rests
        .filter_map(|rest| rest.split(|sign: char| !sign.is_ascii_digit()).next()?.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::platform::Architecture;

    fn installed(version: &str, about: &str, options: &str) -> Torch {
        let site = tempfile::tempdir().unwrap();
        let header = site.path().join(CUDA_CONFIG);
        fs::create_dir_all(header.parent().unwrap()).unwrap();
        fs::create_dir(site.path().join(format!("torch-{version}.dist-info"))).unwrap();
        fs::write(site.path().join("torch/version.py"), about).unwrap();
        fs::write(header, options).unwrap();
        Torch::find(site.path(), Request::default()).unwrap()
    }

    fn on(gpu: GpuKind) -> Target {
        Target { gpu, architecture: Architecture::X86_64, cuda_max: Some(12) }
    }

    #[test]
    fn the_kernels_of_the_wheel_count_before_the_table() {
        let about = "cuda: Optional[str] = '12.4'\nhip: Optional[str] = None\n";
        let blackwell = on(GpuKind::Nvidia(120));
        let has_fault = |options| installed("2.6.0", about, options).mismatch(blackwell).is_some();

        assert!(has_fault("-gencode;arch=compute_90,code=sm_90a"));
        assert!(!has_fault("-gencode;arch=compute_120,code=sm_120"));
        assert!(!has_fault("arch=compute_90,code=sm_90;-gencode;arch=compute_90,code=compute_90"));
    }

    #[test]
    fn each_maker_needs_its_own_build_unless_the_user_has_chosen_that_for_cpus() {
        let for_amd = installed("2.9.1+rocm6.4", "cuda = None\nhip = '6.4.43484'\n", "");
        let for_nvidia = installed("2.9.1", "cuda = '12.8'\nhip = None\n", "");
        let mut for_cpus = installed("2.9.1+cpu", "cuda = None\nhip = None\n", "");

        let faults = |torch: &Torch| {
            [GpuKind::Amd, GpuKind::Nvidia(90)].map(|gpu| torch.mismatch(on(gpu)).is_some())
        };
        assert_eq!(faults(&for_amd), [false, true]);
        assert_eq!(faults(&for_nvidia), [true, false]);
        assert_eq!(faults(&for_cpus), [true, true]);
        for_cpus.request.names_cpu = true;
        assert_eq!(faults(&for_cpus), [false, false]);
    }
}
