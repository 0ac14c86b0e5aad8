//! What one node sees of a mesh of real daemons.

use gpuvine::api::{GpuView, JobView, NodeView, Status};

/// What one node sees of the mesh.
#[derive(Clone, Debug)]
pub struct View {
    /// The node itself and its mesh.
    pub status: Status,
    /// All nodes.
    pub nodes: Vec<NodeView>,
    /// All GPUs.
    pub gpus: Vec<GpuView>,
    /// All jobs of the mesh.
    pub jobs: Vec<JobView>,
}

impl View {
    /// The controller's name, if one is known.
    pub fn controller(&self) -> Option<&str> {
        self.status.controller.as_ref().map(|controller| controller.name.as_str())
    }

    pub(super) fn alive(&self) -> usize {
        self.nodes.iter().filter(|node| node.state.is_alive()).count()
    }
}
