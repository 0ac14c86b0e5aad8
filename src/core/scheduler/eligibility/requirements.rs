//! Compares what a job's image and packages require with a node's processor, GPUs and version.

use std::collections::BTreeSet;

use super::{JobTerms, Obstacle};
use crate::core::scheduler::placement::matching;
use crate::model::compat::features::Feature;
use crate::model::id::{GpuUuid, NodeId};
use crate::model::order::Order as _;
use crate::model::platform::{Architecture, Requirements};
use crate::model::report::{Gpu, Report};
use crate::model::torch::{GpuKind, Target};

/// So many different reasons fit into the message of a job that no node fits.
const REASONS_MAX: usize = 4;

impl JobTerms<'_> {
    /// The message for a job that no node fits, unless resources alone are the cause. `found_by`
    /// returns the reason that a node has given itself. Each reason names only its first node.
    pub(crate) fn why_none_fits<'a>(
        &self,
        known: impl Iterator<Item = &'a Report>,
        found_by: impl Fn(NodeId) -> Option<&'a str>,
    ) -> Option<String> {
        let mut reasons: Vec<(&str, String)> = Vec::new();
        for report in known.filter(|report| self.is_admitted_to(report) && self.fits(report)) {
            let why = found_by(report.node).map(str::to_owned);
            let why = why.or_else(|| Some(self.mismatch(report)?.to_string()));
            reasons.extend(why.map(|why| (report.name.as_str(), why)));
        }
        reasons.order_by(Ord::cmp);

        let mut told: Vec<&str> = Vec::new();
        let mut kinds: Vec<&str> = Vec::new();
        for (name, why) in &reasons {
            let kind = why.strip_prefix(name).unwrap_or(why);
            if !kinds.contains(&kind) && kinds.len() < REASONS_MAX {
                kinds.push(kind);
                told.push(why);
            }
        }
        let none = if self.nodes > 1 { "too few nodes fit" } else { "no node fits" };
        (!told.is_empty()).then(|| format!("{none} this job: {}", told.join("; ")))
    }

    /// Why the job can never work on a node, however long it waits.
    pub(crate) fn mismatch<'a>(&self, report: &'a Report) -> Option<Obstacle<'a>> {
        if self.requirements == Requirements::default() {
            return None;
        }
        let Requirements { image, missing_for, features, .. } = self.requirements;
        if let Some(feature) = features.first_lacked_by(Some(report)) {
            return Some(Obstacle::OldVersion(report, feature));
        }

        if let Some(platform) = self.platforms.of(report.node) {
            if self.requirements.avoids_temporary && platform.stay.is_some() {
                return Some(Obstacle::Temporary(report));
            }
            let architecture = platform.architecture;
            if let Some(image) = image.filter(|image| *image != architecture) {
                return Some(Obstacle::ForeignImage { report, architecture, image });
            }
            if missing_for.has(architecture) {
                return Some(Obstacle::NoBuild(report, architecture));
            }
        }

        let gpus = || matching(self.need, report);
        let usable = gpus().filter(|gpu| self.can_use(report, gpu)).count();
        // A job that takes a whole node gets all its GPUs.
        if self.need.gpus == 0 || usable >= self.need.gpus as usize && !self.need.exclusive {
            return None;
        }
        gpus().find_map(|gpu| self.gpu_mismatch(report, gpu))
    }

    /// Why the job's packages cannot use one GPU of a node.
    pub(crate) fn gpu_mismatch<'a>(
        &self,
        report: &'a Report,
        gpu: &'a Gpu,
    ) -> Option<Obstacle<'a>> {
        let mut build = self.requirements.torch?;
        if !report.supports(Feature::TorchBuilds) {
            build = build.without_preference();
        }
        let platform = self.platforms.of(report.node);
        let target = Target {
            gpu: GpuKind::of(gpu),
            architecture: platform.map_or(Architecture::X86_64, |platform| platform.architecture),
            cuda_max: platform.and_then(|platform| platform.cuda_max),
        };
        if build.fits(target) {
            return None;
        }

        // A node before 0.4 does not say whether its operator has chosen another build.
        let may_be_replaced = match platform {
            Some(platform) => platform.chooses_torch,
            None => build.other_backend(target).is_some(),
        };
        let obstacle = Obstacle::Torch { report, gpu, target, build };
        (!may_be_replaced || !build.is_from_pypi()).then_some(obstacle)
    }

    pub(super) fn can_use(&self, report: &Report, gpu: &Gpu) -> bool {
        self.gpu_mismatch(report, gpu).is_none()
    }

    /// The GPUs of these nodes that the job's packages cannot use. A node may have several models.
    pub(in crate::core::scheduler) fn unusable_gpus<'a>(
        &self,
        fleet: &[&'a Report],
    ) -> BTreeSet<(NodeId, &'a GpuUuid)> {
        let mut unusable = BTreeSet::new();
        if self.requirements.torch.is_some() {
            for report in fleet {
                let gpus = report.gpus.iter().filter(|gpu| !self.can_use(report, gpu));
                unusable.extend(gpus.map(|gpu| (report.node, &gpu.uuid)));
            }
        }
        unusable
    }
}
