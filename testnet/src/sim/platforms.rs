//! The machines and jobs of [`Fault::Mixed`](super::options::Fault::Mixed), and which of them fit.
//!
//! This table is independent of the product's, so that the rules notice a mistake there.

use gpuvine::model::id::JobId;
use gpuvine::model::platform::{Architecture, Requirements};
use gpuvine::model::report::Gpu;
use gpuvine::model::torch::TorchBuild;
use rand::RngExt as _;
use rand::rngs::ChaCha12Rng;

const A100: &str = "A100";
const H100: &str = "H100";
const V100: &str = "V100";
const RTX_5090: &str = "RTX 5090";
const SPARK: &str = "GB10";
pub(crate) const RADEON: &str = "AMD Radeon PRO W7900";

/// The models with their compute capabilities.
const CAPABILITIES: [(&str, u16); 5] =
    [(V100, 70), (A100, 80), (H100, 90), (RTX_5090, 120), (SPARK, 121)];

/// A build of torch, and what it can use.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Torch {
    version: &'static str,
    models: &'static [&'static str],
    runs_on_arm: bool,
    needs_cuda_13: bool,
}

const fn with_cuda_12(version: &'static str, models: &'static [&'static str]) -> Torch {
    Torch { version, models, runs_on_arm: false, needs_cuda_13: false }
}

const BUILDS: [Torch; 4] = [
    with_cuda_12("2.6.0", &[V100, A100, H100]),
    with_cuda_12("2.9.1", &[V100, A100, H100, RTX_5090]),
    Torch {
        version: "2.11.0",
        models: &[A100, H100, RTX_5090, SPARK],
        runs_on_arm: true,
        needs_cuda_13: true,
    },
    Torch { version: "2.9.1+rocm6.4", models: &[RADEON], runs_on_arm: false, needs_cuda_13: false },
];

/// What a node has to install for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Software {
    torch: Option<&'static Torch>,
    /// The only architecture for which its image exists.
    image: Option<Architecture>,
    /// Whether the submitter knows this. Otherwise only a node finds it out.
    pub(crate) is_stated: bool,
}

impl Software {
    /// The software of a job, if it has any. A separate random generator draws it, so that the
    /// other choices of a seed remain the same.
    pub(crate) fn draw(job: JobId) -> Option<Self> {
        let mut rng: ChaCha12Rng = rand::SeedableRng::seed_from_u64(job.bits());
        let build = [0, 0, 1, 1, 2, 2, 3].get(rng.random_range(0..9));
        let image = match rng.random_range(0..10) {
            0 | 1 => Some(Architecture::X86_64),
            2 => Some(Architecture::Aarch64),
            _ => None,
        };

        let torch = build.map(|build| &BUILDS[*build]);
        let software = Self { torch, image, is_stated: rng.random_bool(0.5) };
        rng.random_bool(0.6).then_some(software)
    }

    pub(crate) fn needs_amd(self) -> bool {
        self.torch.is_some_and(|torch| torch.models == [RADEON])
    }

    pub(crate) fn requirements(self) -> Requirements {
        let torch = self.torch.and_then(|torch| TorchBuild::new(torch.version, None));
        Requirements { image: self.image, torch, ..Requirements::default() }
    }
}

/// What is wrong with a machine, although its report does not show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    /// It finds out at each start that it can install no software.
    CannotInstall,
    /// Every command begins and fails, except those of services.
    FailsCommands,
}

/// Why a job cannot work on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Misfit {
    Architecture,
    Gpu,
    Defect,
}

/// What matters of a machine besides its GPUs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hardware {
    pub(crate) architecture: Architecture,
    pub(crate) defect: Option<Defect>,
    /// Whether its driver supports only CUDA 12.
    pub(crate) has_old_driver: bool,
}

impl Default for Hardware {
    fn default() -> Self {
        Self { architecture: Architecture::X86_64, defect: None, has_old_driver: false }
    }
}

impl Hardware {
    /// Draws a machine, and changes the models of its GPUs.
    pub(crate) fn draw(gpus: &mut [Gpu], rng: &mut ChaCha12Rng) -> Self {
        let is_arm = rng.random_bool(0.2);
        let models: &[&str] =
            if is_arm { &[SPARK, H100] } else { &[V100, V100, RTX_5090, RTX_5090, A100, RADEON] };
        let has_several_models = rng.random_bool(0.3);

        // Some machines keep the models for which jobs ask by name.
        let mut model = models.get(rng.random_range(0..models.len() + 2));
        for gpu in gpus {
            if let Some(model) = model {
                gpu.model = (*model).into();
            }
            let known = CAPABILITIES.iter().find(|(model, _)| *model == gpu.model);
            gpu.capability = known.map_or(0, |(_, capability)| *capability);
            if has_several_models {
                model = models.get(rng.random_range(0..=models.len()));
            }
        }

        let flaw = rng.random_range(0..7);
        let defect = match flaw {
            0 => Some(Defect::CannotInstall),
            1 => Some(Defect::FailsCommands),
            _ => None,
        };
        let architecture = if is_arm { Architecture::Aarch64 } else { Architecture::X86_64 };
        Self { architecture, defect, has_old_driver: matches!(flaw, 2 | 3) }
    }

    pub(crate) fn cuda_max(self) -> u8 {
        if self.has_old_driver { 12 } else { 13 }
    }

    /// Why software cannot work on this machine with these of its GPUs.
    pub(crate) fn misfit(self, software: Software, gpus: &[&Gpu]) -> Option<Misfit> {
        if software.image.is_some_and(|image| image != self.architecture) {
            return Some(Misfit::Architecture);
        }

        if let Some(torch) = software.torch {
            let has_build = torch.runs_on_arm || self.architecture == Architecture::X86_64;
            let starts = has_build && !(torch.needs_cuda_13 && self.has_old_driver);
            if gpus.iter().any(|gpu| !starts || !torch.models.contains(&gpu.model.as_str())) {
                return Some(Misfit::Gpu);
            }
        }

        (self.defect == Some(Defect::CannotInstall)).then_some(Misfit::Defect)
    }

    /// What a machine tells the home of a job about other machines.
    pub(crate) fn learned(self, software: Software, misfit: Misfit) -> Requirements {
        let nothing = Requirements::default();
        match misfit {
            Misfit::Architecture => {
                Requirements { missing_for: self.architecture.into(), ..nothing }
            }
            Misfit::Gpu => Requirements { torch: software.requirements().torch, ..nothing },
            Misfit::Defect => nothing,
        }
    }
}
