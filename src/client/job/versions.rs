//! Finds nodes that would ignore an option of a job because of their version.

use super::JobOptions;
use crate::api::NodeView;
use crate::model::compat::features::Release;

impl JobOptions {
    /// A node of 0.2 or earlier that may run the job, or be its home.
    pub(crate) fn node_of_0_2<'a>(&self, nodes: &'a [NodeView]) -> Option<&'a NodeView> {
        let may_be_home = |node: &NodeView| {
            let holds_jobs = self.detach && node.always_on != Some(false);
            (node.me || holds_jobs) && !node.state.has_left()
        };
        let may_run = |node: &NodeView| {
            node.state.is_alive()
                && node.gpus_total > 0
                && self.node.as_ref().is_none_or(|name| *name == node.name)
        };
        let mut nodes = nodes.iter().filter(|node| may_run(node) || may_be_home(node));
        nodes.find(|node| Release::of(&node.version) <= Release::V0_2)
    }
}
