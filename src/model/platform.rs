//! What kind of machine a node is, as its reports say.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use super::architecture::{Architecture, Architectures};
use super::card::is_amd;
use super::cbor::{self, is_default};
use super::id::NodeId;
use super::report::{Gpu, Report};
pub use super::requirements::{AvoidedNodes, Features, Requirements, Unfit};
use super::signed::Signed;
use super::temporary::Stay;
use super::torch::GpuKind;

/// What a node says about itself in the appendix of its signed report. Versions before 0.4 neither
/// write nor read that appendix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// The architecture of its processor.
    pub architecture: Architecture,
    /// Whether its operator has chosen another source of torch than PyPI.
    #[serde(skip_serializing_if = "is_default")]
    pub chooses_torch: bool,
    /// Set if it is a temporary node.
    #[serde(skip_serializing_if = "is_default")]
    pub stay: Option<Stay>,
    /// Whether it is a drained server that is about to stop, so that others have to hold its jobs.
    #[serde(skip_serializing_if = "is_default")]
    pub is_retiring: bool,
    /// The newest major version of CUDA that its tasks can use. Versions before 0.5 do not say.
    #[serde(skip_serializing_if = "is_default")]
    pub cuda_max: Option<u8>,
    /// Whether its driver keeps a task from taking more than its share of a GPU's memory.
    #[serde(skip_serializing_if = "is_default")]
    pub enforces_shares: bool,
}

impl Signed<Report> {
    /// `None` if the node's version does not report its platform.
    pub(crate) fn platform(&self) -> Option<Platform> {
        Some(self.appendix())
            .filter(|bytes| !bytes.is_empty())
            .and_then(|bytes| cbor::decode(bytes).ok())
    }
}

/// The platforms of the nodes that report one. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Platforms(Option<Arc<BTreeMap<NodeId, Platform>>>);

impl Platforms {
    /// For questions that do not depend on platforms.
    pub(crate) const UNKNOWN: &'static Self = &Self(None);

    pub(crate) fn of(&self, node: NodeId) -> Option<Platform> {
        self.0.as_ref()?.get(&node).copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|all| all.is_empty())
    }

    pub(crate) fn is_temporary(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|platform| platform.stay.is_some())
    }

    pub(crate) fn is_retiring(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|platform| platform.is_retiring)
    }

    /// The temporary nodes.
    pub(crate) fn stays(&self) -> impl Iterator<Item = (NodeId, Stay)> {
        let all = self.0.iter().flat_map(|all| all.iter());
        all.filter_map(|(node, platform)| Some((*node, platform.stay?)))
    }

    pub(crate) fn set(&mut self, node: NodeId, platform: Option<Platform>) {
        if self.of(node) == platform {
            return;
        }
        let all = Arc::make_mut(self.0.get_or_insert_default());
        match platform {
            Some(platform) => all.insert(node, platform),
            None => all.remove(&node),
        };
    }
}

impl Requirements {
    /// Adds what a job with a shared path requires: a node on which the path's files can stay.
    pub(crate) const fn add_shared_path(&mut self) {
        self.avoids_temporary = true;
    }

    /// These requirements with the features that a task needs, and that one of these nodes lacks.
    #[cfg(feature = "daemon")]
    #[must_use]
    pub(crate) fn with_features<'a>(
        self,
        task: &super::task::TaskSpec,
        is_array: bool,
        nodes: impl Iterator<Item = &'a Report>,
    ) -> Self {
        let lacked = nodes.map(|report| Features::lacked_by(Some(report)));
        let lacked = lacked.fold(Features::default(), Features::or);
        Self { features: lacked.needed_by(task, is_array), ..self }
    }
}

impl GpuKind {
    pub(crate) fn of(gpu: &Gpu) -> Self {
        if is_amd(&gpu.model) { Self::Amd } else { Self::Nvidia(gpu.capability) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::testing::report;
    use crate::model::signed::Key;

    #[test]
    fn a_report_is_the_same_with_and_without_its_appendix() {
        let key = Key::from_seed(&[1; 32]);
        let platform = Platform {
            architecture: Architecture::Aarch64,
            chooses_torch: true,
            ..Platform::default()
        };
        let sent = key.sign_with(report(1, Vec::new()), &cbor::encode(&platform));

        let received: Signed<Report> = cbor::decode(&cbor::encode(&sent)).unwrap();
        assert_eq!(received.platform(), Some(platform));
        // Earlier versions decode the signed bytes in this way.
        assert_eq!(cbor::decode::<Report>(received.bytes()).unwrap(), report(1, Vec::new()));
        assert_eq!(key.sign(report(1, Vec::new())).platform(), None);
    }

    #[test]
    fn an_architecture_of_a_later_version_can_be_read() {
        let later = cbor::encode(&BTreeMap::from([("architecture", "riscv64"), ("more", "")]));
        assert_eq!(cbor::decode::<Platform>(&later).unwrap().architecture, Architecture::Other);
    }
}
