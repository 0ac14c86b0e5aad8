//! Which build of PyTorch a job gets on a machine.
//!
//! [`TorchBuild::choices`] decides that. The scheduler, `--explain` and the installation ask it.
//!
//! The facts are from PyTorch's `RELEASE.md`, its build scripts, and the requirements of its
//! wheels. In doubt a build counts as fitting, because the node checks the installed wheel itself.

mod advice;
#[cfg(test)]
mod tests;

use std::fmt;

use serde::{Deserialize, Serialize};

use super::architecture::Architecture;
use super::cbor::is_default;
use super::filter::Capability;

/// The variable with which uv takes torch from PyTorch's own index.
pub(crate) const BACKEND_VARIABLE: &str = "UV_TORCH_BACKEND";

/// Its value that leaves the choice to the node.
pub(crate) const AUTOMATIC: &str = "auto";

/// The variable with which a job can load another `libcuda` than the node's.
#[cfg(feature = "daemon")]
pub(crate) const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

/// A major and a minor version of torch.
type Version = (u8, u8);

/// One release. A version of CUDA is written as in `cu128`.
struct Release {
    version: Version,
    /// The CUDA of the wheel on PyPI.
    on_pypi: u16,
    /// Those on PyTorch's own index, the oldest first.
    on_index: &'static [u16],
    /// The newest ROCm there, if uv knows it.
    rocm: Option<&'static str>,
}

const fn release(
    version: Version,
    on_pypi: u16,
    on_index: &'static [u16],
    rocm: Option<&'static str>,
) -> Release {
    Release { version, on_pypi, on_index, rocm }
}

const RELEASES: [Release; 18] = [
    release((1, 13), 117, &[116, 117], Some("5.2")),
    release((2, 0), 117, &[117, 118], Some("5.4.2")),
    release((2, 1), 121, &[118, 121], Some("5.6")),
    release((2, 2), 121, &[118, 121], Some("5.7")),
    release((2, 3), 121, &[118, 121], Some("6.0")),
    release((2, 4), 121, &[118, 121, 124], Some("6.1")),
    release((2, 5), 124, &[118, 121, 124], Some("6.2")),
    release((2, 6), 124, &[118, 124, 126], Some("6.2.4")),
    release((2, 7), 126, &[118, 126, 128], Some("6.3")),
    release((2, 8), 128, &[126, 128, 129], Some("6.4")),
    release((2, 9), 128, &[126, 128, 130], Some("6.4")),
    release((2, 10), 128, &[126, 128, 130], Some("7.1")),
    release((2, 11), 130, &[126, 128, 130], Some("7.2")),
    release((2, 12), 130, &[126, 130, 132], Some("7.2")),
    release((2, 13), 130, &[126, 130, 132], Some("7.2")),
    release((2, 14), 130, &[126, 130, 132], None),
    release((2, 15), 132, &[130, 132], None),
    release((2, 16), 132, &[130, 132], None),
];

/// The first release whose wheel for aarch64 on PyPI has CUDA.
const CUDA_ON_ARM_FROM: Version = (2, 11);

/// The newest generation of GPUs that the table knows: Blackwell.
const NEWEST_GENERATION: u16 = 12;

/// The oldest driver for each major version of CUDA, from NVIDIA's release notes.
const DRIVERS: [(u8, u32); 4] = [(10, 410), (11, 450), (12, 525), (13, 580)];

/// Where a wheel of torch comes from.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Backend {
    /// PyPI, which has one build for each architecture.
    #[default]
    Pypi,
    /// PyTorch's index for one version of CUDA.
    Cuda,
    /// PyTorch's index for AMD's GPUs.
    Rocm,
    /// Any other, about which nothing is known.
    #[serde(other)]
    Other,
}

/// The wheels of one release that a job asks for.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(default)]
pub struct TorchBuild {
    version: Version,
    #[serde(skip_serializing_if = "is_default")]
    backend: Backend,
    /// If `backend` or `preferred` is [`Backend::Cuda`]: its version.
    #[serde(skip_serializing_if = "is_default")]
    cuda: u16,
    /// Whether the job's installer ignores [`BACKEND_VARIABLE`], as with a lock file.
    #[serde(skip_serializing_if = "is_default")]
    is_locked: bool,
    /// The build in the user's environment. The job gets the build of PyPI if this one does not
    /// fit. Versions before 0.5 ignore this field, like the next two.
    #[serde(skip_serializing_if = "is_default")]
    preferred: Backend,
    /// Whether the job takes any build of the release that fits.
    #[serde(skip_serializing_if = "is_default")]
    is_automatic: bool,
    /// Whether the job may load a newer `libcuda` than the node's, as `cuda-compat` has one.
    #[serde(skip_serializing_if = "is_default")]
    may_bring_driver: bool,
}

/// The properties of a GPU and of its machine on which a build depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) gpu: GpuKind,
    pub(crate) architecture: Architecture,
    /// The newest major version of CUDA that the driver supports, if that is known.
    pub(crate) cuda_max: Option<u8>,
}

/// The maker and the generation of a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GpuKind {
    Amd,
    /// With its compute capability, as in `sm_86`; 0 if that is unknown.
    Nvidia(u16),
}

impl fmt::Display for GpuKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Amd => f.write_str("AMD's GPUs"),
            Self::Nvidia(0) => f.write_str("NVIDIA's GPUs"),
            Self::Nvidia(number) => {
                write!(f, "GPUs with compute capability {}", Capability(*number))
            }
        }
    }
}

impl TorchBuild {
    /// Reads a version such as `2.6.0` or `2.6.0+cu118`. `backend` is the value of
    /// [`BACKEND_VARIABLE`]. Returns `None` if the table cannot judge that build, or if the user
    /// has chosen the build for CPUs.
    pub fn new(version: &str, backend: Option<&str>) -> Option<Self> {
        let (public, local) = split_build(version);
        let mut numbers = public.split('.').map(str::parse);
        let version = (numbers.next()?.ok()?, numbers.next()?.ok()?);

        let build = Self { version, ..Self::default() };
        let build = match local.or(backend) {
            None => build,
            Some(AUTOMATIC) => Self { backend: Backend::Other, is_automatic: true, ..build },
            Some(name) if name.starts_with("rocm") => Self { backend: Backend::Rocm, ..build },
            Some(name) => build.with_cuda(name.strip_prefix("cu")?.parse().ok()?),
        };
        (version >= RELEASES[0].version).then_some(build)
    }

    /// What a job asks for whose user has this version installed. A value of [`BACKEND_VARIABLE`]
    /// replaces the user's build, and the build of PyPI replaces a build for CPUs.
    #[cfg(any(test, feature = "daemon"))]
    pub(crate) fn like_installed(version: &str, backend: Option<&str>) -> Option<Self> {
        let public = Self::new(split_build(version).0, backend)?;
        match Self::new(version, None) {
            Some(own) if backend.is_none() => {
                Some(Self { preferred: own.backend, cuda: own.cuda, ..public })
            }
            _ => Some(public),
        }
    }

    /// The likely build of a job that has a source of its own. `named` is the build that the
    /// source seems to have, such as `cu121`.
    #[cfg(feature = "daemon")]
    pub(crate) fn guess(version: &str, named: Option<&str>) -> Option<Self> {
        let exists = |build: &Self| match build.backend {
            Backend::Cuda => build.release().on_index.contains(&build.cuda),
            backend => backend != Backend::Pypi,
        };
        let any = || Self::new(split_build(version).0, Some(AUTOMATIC));
        Self::new(version, named).filter(exists).or_else(any)
    }

    /// The same build, for a job that cannot choose another one with [`BACKEND_VARIABLE`].
    #[must_use]
    pub const fn locked(self) -> Self {
        Self { is_locked: true, ..self }
    }

    /// The same build, for a job that sets `LD_LIBRARY_PATH`.
    #[cfg(any(test, feature = "daemon"))]
    pub(crate) const fn with_own_libraries(self) -> Self {
        Self { may_bring_driver: true, ..self }
    }

    /// The same without the build of the user's environment.
    pub(crate) fn without_preference(self) -> Self {
        if self.preferred == Backend::Pypi {
            return self;
        }
        Self { preferred: Backend::Pypi, cuda: 0, ..self }
    }

    /// The builds that the job may get on a machine, the best one first. Without any, the job does
    /// not fit that machine.
    pub(crate) fn choices(self, target: Target) -> impl Iterator<Item = Self> {
        let preferred = self.preferred_build().filter(|build| build.exists_for(target));
        // The table may lack the newest indexes for AMD, so uv chooses among those.
        let is_chosen_here = self.is_automatic && target.gpu != GpuKind::Amd;
        let named = (!is_chosen_here).then(|| self.without_preference());
        let on_index = self.on_index(target).rev().take_while(move |_| is_chosen_here);
        preferred.into_iter().chain(named).chain(on_index).filter(move |build| build.works(target))
    }

    pub(crate) fn fits(self, target: Target) -> bool {
        self.choices(target).next().is_some()
    }

    pub(crate) fn is_from_pypi(self) -> bool {
        self.backend == Backend::Pypi
    }

    /// The name of PyTorch's index with this build, such as `cu126`. `None` unless it is for CUDA.
    pub(crate) fn cuda_index(self) -> Option<String> {
        (self.backend == Backend::Cuda).then(|| format!("cu{}", self.cuda))
    }

    /// The major version of the CUDA that this build needs, if it needs one.
    pub(crate) fn cuda_major(self) -> Option<u8> {
        u8::try_from(self.cuda_version()? / 10).ok()
    }

    fn cuda_version(self) -> Option<u16> {
        match self.backend {
            Backend::Pypi => Some(self.release().on_pypi),
            Backend::Cuda => Some(self.cuda),
            Backend::Rocm | Backend::Other => None,
        }
    }

    const fn with_cuda(self, cuda: u16) -> Self {
        Self { backend: Backend::Cuda, cuda, preferred: Backend::Pypi, is_automatic: false, ..self }
    }

    fn preferred_build(self) -> Option<Self> {
        let build = Self { backend: self.preferred, preferred: Backend::Pypi, ..self };
        (self.preferred != Backend::Pypi).then_some(build)
    }

    /// Later releases count like the last one in the table.
    fn release(self) -> &'static Release {
        let known = RELEASES.iter().rfind(|release| release.version <= self.version);
        known.unwrap_or(&RELEASES[0])
    }

    /// The builds of this release for CUDA on PyTorch's index, the oldest CUDA first.
    fn on_index(self, target: Target) -> impl DoubleEndedIterator<Item = Self> {
        let builds = self.release().on_index.iter().map(move |cuda| self.with_cuda(*cuda));
        builds.filter(move |build| build.exists_for(target))
    }

    /// Whether PyTorch's index has this build for the processor of a machine.
    fn exists_for(self, target: Target) -> bool {
        target.architecture != Architecture::Aarch64
            || self.backend == Backend::Cuda && has_arm_build(self.version, self.cuda)
    }

    /// Whether this one build can use the GPU.
    fn works(self, Target { gpu, architecture, cuda_max }: Target) -> bool {
        let lacks_cuda = architecture == Architecture::Aarch64 && self.version < CUDA_ON_ARM_FROM;
        let (cuda, capability) = match (self.cuda_version(), gpu) {
            (None, _) => return self.backend == Backend::Other || gpu == GpuKind::Amd,
            (Some(_), GpuKind::Amd) => return false,
            _ if self.is_from_pypi() && lacks_cuda => return false,
            (Some(cuda), GpuKind::Nvidia(capability)) => (cuda, capability),
        };
        if !self.may_bring_driver && cuda_max.is_some_and(|max| u16::from(max) < cuda / 10) {
            return false;
        }

        let may_be_supported =
            capability == 0 || capability / 10 > NEWEST_GENERATION && cuda >= 128;
        may_be_supported || has_kernels_for(targets(self.version, cuda, architecture), capability)
    }

    fn name(self) -> String {
        format!("torch {}.{}", self.version.0, self.version.1)
    }
}

/// For example `torch 2.6 from PyPI`.
impl fmt::Display for TorchBuild {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())?;
        match self.preferred_build().unwrap_or(*self).backend {
            Backend::Pypi => f.write_str(" from PyPI"),
            Backend::Cuda => write!(f, " for CUDA {}.{}", self.cuda / 10, self.cuda % 10),
            Backend::Rocm => f.write_str(" for ROCm"),
            Backend::Other => Ok(()),
        }
    }
}

/// Splits a version such as `2.6.0+cu118` into its public part and the name of its build.
pub(crate) fn split_build(version: &str) -> (&str, Option<&str>) {
    version.split_once('+').map_or((version, None), |(public, build)| (public, Some(build)))
}

/// Whether the version of a package depends on the build of torch that needs it.
#[cfg(feature = "daemon")]
pub(crate) fn is_part_of_build(package: &str) -> bool {
    const STARTS: [&str; 6] =
        ["cuda-", "nvidia-cu", "nvidia-nccl", "nvidia-nv", "pytorch-triton", "triton-"];
    package == "triton" || STARTS.iter().any(|start| package.starts_with(start))
}

/// The newest major version of CUDA that a driver such as `550.144.03` supports.
#[cfg(feature = "daemon")]
pub(crate) fn cuda_of_driver(driver: &str) -> Option<u8> {
    let branch: u32 = driver.split('.').next()?.parse().ok()?;
    DRIVERS.into_iter().rfind(|(_, oldest)| *oldest <= branch).map(|(cuda, _)| cuda)
}

/// The oldest driver that supports a major version of CUDA.
pub(crate) fn driver_for_cuda(cuda: u8) -> Option<u32> {
    DRIVERS.into_iter().find(|(major, _)| *major == cuda).map(|(_, oldest)| oldest)
}

/// Whether code for these compute capabilities runs on a GPU: one of them has the same major
/// version, and no higher minor version.
pub(crate) fn has_kernels_for(targets: &[u16], capability: u16) -> bool {
    targets.iter().any(|target| target / 10 == capability / 10 && *target <= capability)
}

/// The lowest compute capability of each generation for which a build has kernels.
fn targets(version: Version, cuda: u16, architecture: Architecture) -> &'static [u16] {
    match (architecture, cuda) {
        (Architecture::Aarch64, ..128) => &[80, 90],
        (Architecture::Aarch64, 128..130) => &[80, 90, 100, 120],
        (Architecture::Aarch64, _) => &[80, 90, 100, 110, 120],
        (_, ..118) => &[37, 50, 60, 70, 80],
        (_, 118) => &[37, 50, 60, 70, 80, 90],
        (_, 119..128) => &[50, 60, 70, 80, 90],
        (_, 128..130) if ((2, 8)..=(2, 10)).contains(&version) => &[70, 80, 90, 100, 120],
        _ => &[75, 80, 90, 100, 120],
    }
}

/// Whether PyTorch's index has a wheel with this CUDA for aarch64.
const fn has_arm_build(version: Version, cuda: u16) -> bool {
    matches!((version, cuda), ((2, 4 | 5), 124) | ((2, 6), 126) | ((2, 7), 128) | ((2, 8), 129))
        || matches!(version, (2, 9..) | (3.., _))
}

/// Whether a variable, or an option of a list of packages, may give a job another torch than that
/// of PyPI. A plain mirror does not.
#[cfg(feature = "daemon")]
pub(crate) fn may_choose_torch(name: &str, value: &str) -> bool {
    const MAKERS: [&str; 6] = ["torch", "/cu1", "rocm", "radeon", "nvidia", "jetson"];

    let name = name.to_lowercase().replace('-', "_");
    let names_file =
        ["find_links", "_config_file", "_override"].iter().any(|end| name.ends_with(end));
    let names_index = name.contains("index") || name == "_i";
    let value = value.to_lowercase();
    name.eq_ignore_ascii_case(BACKEND_VARIABLE)
        || names_file
        || name == "_f"
        || names_index && MAKERS.iter().any(|word| value.contains(word))
}
