//! `sinfo`

use std::ffi::OsString;

use super::columns::{Field, Format};
use super::nodes::{self, ALL, Node};
use super::{Options, allows, print};
use crate::api::client::Client;
use crate::cli::exit::{Exit, Failure};
use crate::model::order::Order as _;
use crate::slurm::hostlist;

pub(super) const OPTIONS: &str = "all:a clusters:M= exact:e format:o= Format:O= hide list-reasons:R local \
    long:l noconvert Node:N nodes:n= noheader:h partition:p= states:t= summarize:s verbose:v";

const FIELDS: [Field; 25] = [
    ('a', "available", "AVAIL"),
    ('c', "cpus", "CPUS"),
    ('d', "disk", "TMP_DISK"),
    ('D', "nodes", "NODES"),
    ('e', "freemem", "FREE_MEM"),
    ('E', "reason", "REASON"),
    ('f', "features", "AVAIL_FEATURES"),
    ('F', "nodeaiot", "NODES(A/I/O/T)"),
    ('g', "groups", "GROUPS"),
    ('G', "gres", "GRES"),
    ('h', "oversubscribe", "OVERSUBS"),
    ('H', "timestamp", "TIMESTAMP"),
    ('l', "time", "TIMELIMIT"),
    ('m', "memory", "MEMORY"),
    ('n', "nodehost", "HOSTNAMES"),
    ('N', "nodelist", "NODELIST"),
    ('P', "partition", "PARTITION"),
    ('r', "root", "ROOT"),
    ('R', "partitionname", "PARTITION"),
    ('s', "size", "JOB_SIZE"),
    ('t', "statecompact", "STATE"),
    ('T', "statelong", "STATE"),
    ('u', "user", "USER"),
    ('w', "weight", "WEIGHT"),
    ('z', "socketcorethread", "S:C:T"),
];

/// Fields that describe all nodes of a line together. Nodes that agree in the others share a line.
const OF_GROUP: [&str; 3] = ["nodeaiot", "nodelist", "nodes"];

pub(super) async fn run(words: &[OsString], client: &Client) -> Result<Exit, Failure> {
    let (options, _) = Options::parse(OPTIONS, words)?;
    let mut all = nodes::all(client).await?;
    let (partitions, wanted) = (nodes::partitions(&all), options.list(&["partition"]));
    let format = format(&options, &all, &partitions)?;
    let names = hostlist::expand(&options.list(&["nodes"]).join(",")).map_err(Failure::usage)?;
    let states: Vec<String> =
        options.list(&["states"]).iter().map(|it| it.to_lowercase()).collect();
    all.retain(|node| {
        let (short, long) = node.state();
        allows(&names, &node.view.name)
            && (allows(&states, short) || allows(&states, long))
            && (!options.has("list-reasons") || short.starts_with('d'))
    });
    let mut groups: Vec<(Vec<String>, &str, Vec<&Node>)> = Vec::new();
    for partition in partitions.iter().filter(|partition| allows(&wanted, partition)) {
        let mut members: Vec<&Node> = all.iter().collect();
        members.retain(|node| node.partitions().contains(&partition.as_str()));
        members.order_by_key(|node| node.state().0 == "idle");
        for node in members {
            let own = format.names().filter(|name| !OF_GROUP.contains(name));
            let key: Vec<String> = own.map(|name| value(name, partition, &[node])).collect();
            match groups.iter_mut().find(|group| group.0 == key && !options.has("Node")) {
                Some(group) if group.2.iter().any(|it| it.view.id == node.view.id) => {}
                Some(group) => group.2.push(node),
                None => groups.push((key, partition, vec![node])),
            }
        }
    }
    let place = |node: &Node| all.iter().position(|it| it.view.id == node.view.id);
    groups.iter_mut().for_each(|group| group.2.order_by_key(|node| place(node)));
    if options.has("Node") {
        groups.order_by_key(|group| place(group.2[0]));
    }
    let lines = groups.iter().map(|(_, at, nodes)| format.line(|name| value(name, at, nodes)));
    let header = options.has("long").then(super::squeue::now).into_iter().chain([format.header()]);
    print(&header.filter(|_| !options.has("noheader")).chain(lines).collect::<Vec<_>>())
}

fn format(options: &Options, nodes: &[Node], partitions: &[String]) -> Result<Format, Failure> {
    let fields = [&FIELDS[..], &[(' ', "gresused", "GRES_USED")]].concat();
    if let Some(names) = options.get("Format") {
        return Format::of_names(&names, &fields);
    }
    let partition = partitions.iter().map(String::len).fold("PARTITION".len(), usize::max);
    let node = nodes.iter().map(|it| it.view.name.len()).fold("NODELIST".len(), usize::max);
    let usual = match () {
        () if options.has("list-reasons") => "%20E %9u %19H %N".into(),
        () if options.has("summarize") => format!("%{partition}P %.5a %.10l %.16F %N"),
        () if options.has("long") && options.has("Node") => {
            format!("%{node}N  %.6D %.{partition}P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E")
        }
        () if options.has("long") => {
            format!("%{partition}P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N")
        }
        () if options.has("Node") => format!("%{node}N  %.6D %.{partition}P %6t"),
        () => std::env::var("SINFO_FORMAT")
            .unwrap_or_else(|_| format!("%{partition}P %.5a %.10l %.6D %.6t %N")),
    };
    Format::of_letters(&options.get("format").unwrap_or(usual), &fields)
}

/// A field of a line, which has at least one node.
fn value(name: &str, partition: &str, nodes: &[&Node]) -> String {
    let names: Vec<&str> = nodes.iter().map(|node| node.view.name.as_str()).collect();
    let count = |states: &[&str]| nodes.iter().filter(|it| states.contains(&it.state().0)).count();
    let first = nodes[0];
    match name {
        "available" => "up".into(),
        "cpus" => first.view.cpus.to_string(),
        "disk" => "0".into(),
        "groups" => "all".into(),
        "oversubscribe" => "NO".into(),
        "root" => "no".into(),
        "size" => "1-infinite".into(),
        "socketcorethread" => format!("1:{}:1", first.view.cpus),
        "weight" => "1".into(),
        "features" => first.features(),
        "freemem" => (first.view.memory_free_bytes >> 20).to_string(),
        "gres" => first.gres(false),
        "gresused" => first.gres(true),
        "memory" => (first.view.memory_bytes >> 20).to_string(),
        "nodeaiot" => {
            let (used, idle) = (count(&["alloc", "mix"]), count(&["idle"]));
            format!("{used}/{idle}/{}/{}", nodes.len() - used - idle, nodes.len())
        }
        "nodehost" | "nodelist" => hostlist::compress(&names),
        "nodes" => nodes.len().to_string(),
        "partition" if partition == ALL => format!("{ALL}*"),
        "partition" | "partitionname" => partition.into(),
        "reason" if first.state().0 == "down" => "Not responding".into(),
        "reason" if first.state().0.starts_with('d') => {
            first.view.gpus_note.clone().unwrap_or_default()
        }
        "reason" => "none".into(),
        "statecompact" => first.state().0.into(),
        "statelong" => first.state().1.into(),
        "time" => "infinite".into(),
        _ => "Unknown".into(),
    }
}
