//! Measures how long a node takes to join a mesh.

use anyhow::Result;

use super::mesh::{Mesh, Program, View};
use crate::stopwatch::Stopwatch;

impl Mesh {
    /// Adds a node and waits until it is a member and knows the controller. Returns how many
    /// milliseconds that took.
    pub(super) async fn add_timed(
        &mut self,
        program: &Program,
        name: &str,
        arguments: &[&str],
    ) -> Result<f64> {
        let watch = Stopwatch::start();
        self.add(program, name, arguments).await?;
        let members = self.nodes.len();
        let is_member =
            |view: &View| (view.alive() == members && view.controller().is_some()).then_some(());
        self.node(name)?.until("it is a member and knows the controller", is_member).await?;
        Ok(watch.ms())
    }
}
