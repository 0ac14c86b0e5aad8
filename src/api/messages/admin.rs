//! Text about the acts of admins.

use super::list;

/// Warns about nodes whose version does not know the acts of admins, if there are any.
pub(crate) fn old_nodes(names: &[String], consequence: &str) -> Option<String> {
    let names = (!names.is_empty()).then(|| list(names))?;
    Some(format!("{consequence} these nodes, until you update gpuvine there: {names}"))
}

/// The note in the status of an expelled node.
pub(crate) const EXPELLED_HERE: &str = "this machine was expelled from the mesh, so it hears \
                                        nothing of its jobs: ask an admin for a new ticket";

/// Says how many acts a ban has undone, if any.
pub(crate) fn undone(acts: usize) -> Option<String> {
    (acts > 0).then(|| format!("acts that were undone: {acts}; `gpuvine audit` lists them as void"))
}

/// Names the nodes on which an act does not apply yet.
pub(crate) fn unreached(nodes: &[String]) -> Option<String> {
    let when = "each gets it when it next reaches a node that has it";
    (!nodes.is_empty()).then(|| format!("not yet known to {}: {when}", list(nodes)))
}
