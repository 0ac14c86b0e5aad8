//! What one node sees of a mesh of real daemons.

use gpuvine::api::{GpuView, JobView, NodeView, Status};

/// What one node sees of the mesh.
#[derive(Clone, Debug)]
pub(crate) struct View {
    /// The node itself and its mesh.
    pub(crate) status: Status,
    /// All nodes.
    pub(crate) nodes: Vec<NodeView>,
    /// All GPUs.
    pub(crate) gpus: Vec<GpuView>,
    /// All jobs of the mesh.
    pub(crate) jobs: Vec<JobView>,
}

impl View {
    /// The controller's name, if one is known.
    pub(crate) fn controller(&self) -> Option<&str> {
        self.status.controller.as_ref().map(|controller| controller.name.as_str())
    }

    pub(crate) fn alive(&self) -> usize {
        self.nodes.iter().filter(|node| node.state.is_alive()).count()
    }
}
