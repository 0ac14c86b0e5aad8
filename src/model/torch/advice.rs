//! What a user can change if no build of torch fits a machine.

use super::{
    Architecture, BACKEND_VARIABLE, GpuKind, RELEASES, Release, Target, TorchBuild, driver_for_cuda,
};

impl TorchBuild {
    /// The major version of CUDA that the job needs, if only the driver keeps it from a machine.
    pub(crate) fn missing_cuda(self, target: Target) -> Option<u8> {
        let with_any_driver = self.choices(Target { cuda_max: None, ..target });
        let needed = with_any_driver.filter_map(Self::cuda_major).min()?;
        (needed > target.cuda_max?).then_some(needed)
    }

    /// What a user changes so that the job can use a GPU.
    pub(crate) fn fix(self, target: Target) -> String {
        let backend = self.other_backend(target).map(|backend| self.how_to_get(&backend));
        let mut fixes: Vec<String> =
            backend.into_iter().chain(self.other_version(target)).collect();
        if fixes.is_empty() {
            let mut builds = RELEASES.iter().rev().map(of_pypi);
            let other = builds.find_map(|build| Some((build, build.other_backend(target)?)));
            fixes.push(match other {
                Some((build, backend)) => {
                    format!("use {}, and {}", build.name(), self.how_to_get(&backend))
                }
                None => "use an image with a build of torch for this GPU".into(),
            });
        }

        let driver = self.missing_cuda(target).and_then(driver_for_cuda);
        fixes.extend(driver.map(|driver| format!("update the driver to {driver}")));
        fixes.join(", or ")
    }

    /// The backend of uv with which the same release can use a GPU.
    pub(crate) fn other_backend(self, target: Target) -> Option<String> {
        if target.gpu == GpuKind::Amd {
            let rocm = self.release().rocm.filter(|_| target.architecture == Architecture::X86_64);
            return rocm.map(|version| format!("rocm{version}"));
        }

        // An older CUDA works with more drivers, but a DGX Spark compiles kernels only with CUDA
        // 13.
        let mut fitting = self.on_index(target).filter(|build| build.works(target));
        let is_spark = target.gpu == GpuKind::Nvidia(121);
        if is_spark { fitting.next_back() } else { fitting.next() }?.cuda_index()
    }

    /// The advice to take another release from PyPI, if the job takes torch from there.
    fn other_version(self, target: Target) -> Option<String> {
        if !self.is_from_pypi() {
            return None;
        }
        let mut fitting = RELEASES.iter().map(of_pypi).filter(|build| build.works(target));
        let newest = fitting.clone().next_back()?;
        let fits_latest = RELEASES.last().map(of_pypi) == Some(newest);

        match fitting.find(|build| build.version > self.version) {
            Some(later) if fits_latest => Some(format!("use {} or later", later.name())),
            _ => Some(format!("use {}", newest.name())),
        }
    }

    fn how_to_get(self, backend: &str) -> String {
        match self.is_locked {
            true => format!("take torch from https://download.pytorch.org/whl/{backend}"),
            false => format!("add `-e {BACKEND_VARIABLE}={backend}`"),
        }
    }
}

fn of_pypi(release: &Release) -> TorchBuild {
    TorchBuild { version: release.version, ..TorchBuild::default() }
}
