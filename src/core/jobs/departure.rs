//! Decides what becomes of a job that has yet to start when a machine is gone for good.
//!
//! Running tasks continue, except those of a service. Removing a user is the expulsion of each of
//! the user's machines. `machine/restart.rs` has the tasks that ran on the machine itself.

use std::collections::BTreeSet;

use super::{JobRecord, JobState};
use crate::model::id::NodeId;
use crate::model::pipeline::Pipeline;

const SUBMITTER_EXPELLED: &str = "the machine that submitted it was expelled from the mesh, or its \
                                  user was removed: submit it again from a member";

const HOLDERS_EXPELLED: &str = "most nodes that stored it were expelled from the mesh, and may \
                                have started it: submit it again if it has not run";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Nothing changes. A job that is bound to a lost node waits for it, or for a successor.
    Continues,
    /// It is bound to this node in place of a lost one.
    Moves(NodeId),
    /// Nothing more of it starts, for this reason.
    Rejected(String),
    /// The same for a service, whose replicas are also ended. Their shared paths stay.
    Stops(String),
}

/// `successor` finds the new node that has taken the place of a lost one.
pub(crate) fn fate(
    JobRecord { spec, state, .. }: &JobRecord,
    expelled: &BTreeSet<NodeId>,
    has_lost_majority: bool,
    successor: impl FnOnce(NodeId) -> Option<NodeId>,
) -> Fate {
    // The record of an array or a service waits until its end.
    if !matches!(state, JobState::Waiting { .. }) {
        return Fate::Continues;
    }
    let ends = if spec.service().is_some() { Fate::Stops } else { Fate::Rejected };
    if spec.origin.is_some_and(|node| expelled.contains(&node)) {
        return ends(SUBMITTER_EXPELLED.into());
    }
    if has_lost_majority {
        return ends(HOLDERS_EXPELLED.into());
    }
    // Each field is named, so that a new one has to be considered here. The job's executor says if
    // the results of a stage are gone, because the job may not need them.
    let shared = spec.details().pipeline.as_deref().and_then(
        |Pipeline {
             shared,
             root: _,
             after: _,
             has_foreign: _,
             stages: _,
             lent: _,
             registry: _,
             nodes: _,
         }| { shared.first() },
    );
    match shared {
        Some(shared) if expelled.contains(&shared.node) => ends(format!(
            "{} has the shared {}, and was expelled from the mesh: submit it again to start from \
             your own copy",
            shared.node_name, shared.path
        )),
        // A successor would not have the files.
        Some(_) => Fate::Continues,
        None => spec.need.node.and_then(successor).map_or(Fate::Continues, Fate::Moves),
    }
}
