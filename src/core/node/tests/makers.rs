//! Meshes with GPUs of AMD and of NVIDIA.

use super::*;
use crate::core::scheduler::placement::place;
use crate::model::report::{Gpu, Report};

fn amd(uuid: &str) -> Gpu {
    gpu(uuid, "AMD Instinct MI300X", 192)
}

/// The GPUs that a need gets on a node.
fn gets(need: &Need, report: &Report) -> Vec<String> {
    let placed = place(need, &[report], |_, _| 0).into_iter().flat_map(|(.., gpus)| gpus);
    placed.map(|(uuid, _)| uuid.0).collect()
}

fn one() -> Need {
    Need { gpus: 1, ..Need::default() }
}

fn on_condition(text: &str) -> Need {
    Need { filter: Some(text.parse().unwrap()), ..one() }
}

#[test]
fn gpus_of_amd_need_to_be_named_once_the_mesh_has_others() {
    let mut mesh = Mesh::new(&[0, 0]);
    let [first, second] = [mesh.ids[0], mesh.ids[1]];
    let report = |mesh: &mut Mesh| {
        mesh.run(Duration::from_secs(3));
        mesh.nodes[&second].report().clone()
    };
    mesh.input(second, Input::Inventory(vec![amd("a")], None));
    assert_eq!(gets(&one(), &report(&mut mesh)), ["a"]);
    mesh.input(first, Input::Inventory(vec![gpu("n", "NVIDIA A100", 80)], None));
    let report = report(&mut mesh);
    let unnamed = ["memory >= 100G", "model !~ v100", "node != n0"].map(on_condition);
    for need in unnamed.iter().chain([&one()]) {
        assert!(gets(need, &report).is_empty(), "{need:?}");
    }
    let named = ["model ~ mi300x", "amd | h100", "node = n1"].map(on_condition);
    let model = Need { model: Some("amd".into()), ..one() };
    for need in named.iter().chain([&model, &Need { node: Some(second), ..one() }]) {
        assert_eq!(gets(need, &report), ["a"], "{need:?}");
    }
}

#[test]
fn on_a_node_with_both_a_job_gets_those_of_amd_only_by_their_model() {
    let mut mesh = Mesh::new(&[0]);
    let node = mesh.ids[0];
    mesh.input(node, Input::Inventory(vec![gpu("n", "NVIDIA A100", 80), amd("a"), amd("b")], None));
    let report = mesh.nodes[&node].report();
    assert_eq!(gets(&Need { exclusive: true, ..one() }, report), ["n"]);
    assert!(gets(&Need { gpus: 2, node: Some(node), ..one() }, report).is_empty());
    let model = Need { model: Some("amd".into()), exclusive: true, ..one() };
    assert_eq!(gets(&model, report), ["a", "b"]);
}
