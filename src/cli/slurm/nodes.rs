//! The nodes of the mesh in Slurm's words. A partition is the value of a label.

use std::collections::BTreeSet;

use crate::api::client::Client;
use crate::api::{GpuStatus, GpuView, NodeStatus, NodeView};
use crate::cli::exit::Failure;
pub(super) use crate::client::slurm::job::ALL;
use crate::model::order::Order as _;
use crate::model::text::name_order;
use crate::slurm::hostlist;

/// The label that names the partition of a node.
pub(super) const PARTITION: &str = "partition";

pub(super) struct Node {
    pub(super) view: NodeView,
    gpus: Vec<GpuView>,
}

/// The nodes by name, without laptops that only submit.
pub(super) async fn all(client: &Client) -> Result<Vec<Node>, Failure> {
    let (mut nodes, gpus) =
        tokio::try_join!(without_gpus(client), async { Ok(client.gpus().await?) })?;
    for node in &mut nodes {
        node.gpus = gpus.iter().filter(|gpu| gpu.node == node.view.id).cloned().collect();
    }
    Ok(nodes)
}

/// The same nodes for those who need only their labels.
pub(super) async fn without_gpus(client: &Client) -> Result<Vec<Node>, Failure> {
    let mut nodes = client.nodes().await?;
    nodes.retain(|it| !it.state.has_left() && (it.gpus_total > 0 || it.always_on != Some(false)));
    nodes.order_by_cached_key(|node| name_order(&node.name));
    Ok(nodes.into_iter().map(|view| Node { view, gpus: Vec::new() }).collect())
}

/// The names of all partitions, the default one first.
pub(super) fn partitions(nodes: &[Node]) -> Vec<String> {
    let named: BTreeSet<&str> = nodes.iter().flat_map(Node::partitions).collect();
    [ALL].into_iter().chain(named.into_iter().filter(|it| *it != ALL)).map(Into::into).collect()
}

impl Node {
    pub(super) fn partitions(&self) -> Vec<&str> {
        let own = self.view.labels.get(PARTITION).filter(|name| *name != ALL);
        [ALL].into_iter().chain(own.map(String::as_str)).collect()
    }

    /// The short and the long name. A node counts as allocated if none of its GPUs is free.
    pub(super) fn state(&self) -> (&'static str, &'static str) {
        let NodeView { state, jobs_running, gpus_total, gpus_free, .. } = self.view;
        match state {
            _ if !state.is_alive() => ("down", "down"),
            NodeStatus::Serving if jobs_running == 0 => ("idle", "idle"),
            NodeStatus::Serving if gpus_total > 0 && gpus_free == 0 => ("alloc", "allocated"),
            NodeStatus::Serving => ("mix", "mixed"),
            _ if jobs_running > 0 => ("drng", "draining"),
            _ => ("drain", "drained"),
        }
    }

    /// The words that `--constraint` can name: a label with the value `true`, or the value.
    pub(super) fn features(&self) -> String {
        let labels = self.view.labels.iter().filter(|(name, _)| *name != PARTITION);
        let words = labels.map(|(name, value)| if value == "true" { name } else { value });
        or_null(words.map(String::as_str).collect::<Vec<_>>().join(","))
    }

    /// Such as `gpu:a100:4`, or with `used` `gpu:a100:2(IDX:0-1)`.
    pub(super) fn gres(&self, used: bool) -> String {
        let of_model = |gpus: &[GpuView]| {
            let model = kind(&gpus[0].model);
            let taken = gpus.iter().filter(|gpu| gpu.job.is_some() || gpu.state == GpuStatus::Busy);
            let taken: Vec<String> = taken.map(|gpu| gpu.index.to_string()).collect();
            match (used, taken.len()) {
                (false, _) => format!("gpu:{model}:{}", gpus.len()),
                (true, 0) => format!("gpu:{model}:0(IDX:N/A)"),
                (true, count) => format!("gpu:{model}:{count}(IDX:{})", hostlist::ranges(&taken)),
            }
        };
        let models = self.gpus.chunk_by(|one, other| one.model == other.model);
        or_null(models.map(of_model).collect::<Vec<_>>().join(","))
    }
}

/// The word of a model's name that `--gres` can use: the first one with a digit.
fn kind(model: &str) -> String {
    let mut words = model.split([' ', '-', '_']);
    let word = words.find(|word| word.contains(|next: char| next.is_ascii_digit()));
    word.unwrap_or(model).to_lowercase()
}

fn or_null(text: String) -> String {
    if text.is_empty() { "(null)".into() } else { text }
}
