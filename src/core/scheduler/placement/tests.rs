//! Tests for placement: what fits, which node is chosen, and that no GPU is placed twice.

use proptest::prelude::*;

use super::*;
use crate::model::report::LeaseView;
use crate::model::report::testing::{gpu, lease, report};

const GIB: u64 = 1 << 30;

const NONE: fn(NodeId, &GpuUuid) -> u64 = |_, _| 0;

fn need(gpus: u32) -> Need {
    Need { gpus, ..Need::default() }
}

fn node_of(placed: Option<Placed>) -> Option<NodeId> {
    placed.map(|(node, ..)| node)
}

#[test]
fn a_gpu_for_one_process_is_not_shared() {
    let share = Need { shared: true, memory_bytes: Some(GIB), ..need(1) };
    let single = Gpu { one_process: true, ..gpu("a", "A100", 80) };
    let fits = |gpu: &Gpu, taken: u64| {
        let report = Report { shares_gpus: true, ..report(1, vec![gpu.clone()]) };
        place(&share, &[&report], |_, _| taken).is_some()
    };
    assert!(fits(&single, 0) && !fits(&single, GIB));
    let used = Gpu { lease: Some(LeaseView { share_bytes: Some(GIB), ..lease() }), ..single };
    assert!(!fits(&used, 0) && fits(&Gpu { one_process: false, ..used }, 0));
}

#[test]
fn a_small_need_goes_to_the_node_that_it_fills() {
    let big = report(1, vec![gpu("a", "A100", 80); 4]);
    let small = report(2, vec![gpu("b", "A100", 80)]);
    let placement = place(&need(1), &[&big, &small], NONE);
    assert_eq!(node_of(placement), Some(small.node));
}

#[test]
fn a_range_gets_what_is_free_and_waits_only_for_the_least() {
    let two = report(1, ["a", "b"].map(|uuid| gpu(uuid, "A100", 80)).into());
    let three = report(2, ["c", "d", "e"].map(|uuid| gpu(uuid, "A100", 80)).into());
    let placed = |least, most| {
        let (node, _, gpus) = place(&range(least, most), &[&two, &three], NONE)?;
        Some((node, gpus.len()))
    };
    assert_eq!(placed(1, 8), Some((three.node, 3)));
    assert_eq!(placed(1, 2), Some((two.node, 2)));
    assert_eq!(placed(4, 8), None);
    let (busy, free_at) = (half_busy(1, ["a", "b"]), |_, _: &Gpu| FreeAt::Unknown);
    let reserved = reserve(&range(1, 8), &[&busy], None, |_, _| false, free_at);
    assert_eq!(reserved.unwrap().gpus.len(), 1);
}

fn range(least: u32, most: u32) -> Need {
    Need { gpus_most: Some(most), ..need(least) }
}

#[test]
fn the_smallest_gpus_that_suffice_are_taken() {
    let mixed = report(1, vec![gpu("big", "A100", 80), gpu("small", "A100", 24)]);
    let want = Need { memory_bytes: Some(20 * GIB), ..need(1) };
    let (.., gpus) = place(&want, &[&mixed], NONE).unwrap();
    assert_eq!(gpus[0].0, GpuUuid("small".into()));
}

#[test]
fn a_model_is_found_whatever_its_separators() {
    assert!(matches_model("rtx_4090", "NVIDIA GeForce RTX 4090"));
    assert!(matches_model("A100", "NVIDIA A100-SXM4-80GB"));
    assert!(matches_model("a100_3g.20gb", "NVIDIA A100-SXM4-40GB MIG 3g.20gb"));
    assert!(!matches_model("h100", "NVIDIA A100-SXM4-80GB"));
}

#[test]
fn what_no_node_has_is_infeasible_and_the_best_is_named() {
    let one = report(1, vec![gpu("a", "A100", 80), gpu("b", "A100", 80)]);
    let want = Need { model: Some("a100".into()), ..need(3) };
    let best = feasible(&want, [&one].into_iter()).unwrap_err();
    assert_eq!((best.gpus, best.node), (2, Some(one.name)));
}

#[test]
fn a_broken_gpu_counts_for_nothing_and_the_others_stay() {
    let mut lame = report(1, vec![gpu("a", "A100", 80), gpu("b", "A100", 80)]);
    lame.gpus[0].health = GpuHealth::Broken("lost".into());
    assert!(node_of(place(&need(1), &[&lame], NONE)).is_some());
    assert_eq!(node_of(place(&need(2), &[&lame], NONE)), None);
    // It may be repaired.
    assert_eq!(feasible(&need(2), [&lame].into_iter()), Ok(()));
}

#[test]
fn a_draining_node_is_waited_for_but_not_used() {
    let mut draining = report(1, vec![gpu("a", "A100", 80)]);
    draining.state = NodeState::Draining;
    assert_eq!(place(&need(1), &[&draining], NONE), None);
}

#[test]
fn a_named_node_alone_is_compared() {
    let one = report(1, vec![gpu("a", "A100", 80)]);
    let two = report(2, vec![gpu("b", "A100", 80), gpu("c", "A100", 80)]);
    let want = Need { node: Some(one.node), ..need(4) };
    let best = feasible(&want, [&one, &two].into_iter()).unwrap_err();
    assert_eq!((best.gpus, best.gpus_any, best.node), (1, 1, Some(one.name)));
}

/// A node with two GPUs of these names; the first is leased.
fn half_busy(number: u8, gpus: [&str; 2]) -> Report {
    let mut report = report(number, gpus.map(|uuid| gpu(uuid, "A100", 80)).into());
    report.gpus[0].lease = Some(lease());
    report
}

/// Reserves GPUs that nobody else has reserved. No task has a time limit.
fn reserve_on<'a>(
    gpus: u32,
    fleet: &[&'a Report],
    before: Option<NodeId>,
    reserved: &TakenGpus,
) -> Option<Reserved<'a>> {
    let free_at = |_, gpu: &Gpu| if gpu.is_free() { FreeAt::Now } else { FreeAt::Unknown };
    reserve(&need(gpus), fleet, before, |node, gpu| reserved.holds(node, gpu), free_at)
}

#[test]
fn a_reservation_takes_the_node_that_is_free_first_and_stays_there() {
    let mut full = half_busy(1, ["a", "b"]);
    full.gpus[1].lease = Some(lease());
    let half = half_busy(2, ["c", "d"]);
    let of = |fleet: &[&Report], before| {
        reserve_on(2, fleet, before, &TakenGpus::default()).map(|reserved| reserved.node)
    };
    assert_eq!(of(&[&full, &half], None), Some(half.node));
    assert_eq!(of(&[&full, &half], Some(full.node)), Some(full.node));
    // It moves when that node can no longer fill the need.
    full.gpus[0].health = GpuHealth::Broken("lost".into());
    assert_eq!(of(&[&full, &half], Some(full.node)), Some(half.node));
    full.gpus[0].health = GpuHealth::Usable;
    full.state = NodeState::Draining;
    assert_eq!(of(&[&full, &half], Some(full.node)), Some(half.node));
    assert_eq!(of(&[&full], None), None);
}

#[test]
fn reservations_never_share_a_gpu_and_leave_the_rest_open() {
    let (one, two) = (half_busy(1, ["a", "b"]), half_busy(2, ["c", "d"]));
    let fleet = [&one, &two];
    let mut reserved = TakenGpus::default();
    let mut take = |gpus, before| {
        let new = reserve_on(gpus, &fleet, before, &reserved)?;
        new.gpus.iter().for_each(|gpu| reserved.take(new.node, &gpu.uuid, None));
        let left = place(&need(1), &fleet, |node, gpu| reserved.taken(node, gpu));
        Some((new.node, node_of(left)))
    };
    let (first, left) = take(2, None).unwrap();
    assert!(left.is_some_and(|node| node != first));
    assert_eq!(
        take(2, Some(first)).map(|(second, left)| (second != first, left)),
        Some((true, None))
    );
    assert_eq!(take(1, None), None);
}

proptest! {
    #[test]
    fn a_name_contains_a_text_whatever_its_case_and_separators(
        asked in "[aA1 -]{0,3}", model in "[aAbB1 _-]{0,8}",
    ) {
        let kept = |text: &str| text.replace([' ', '-', '_'], "").to_lowercase();
        let expected = asked.split('_').all(|part| kept(&model).contains(&kept(part)));
        prop_assert_eq!(names::contains(&asked, &model), expected);
 prop_assert!(expected || !matches_model(&asked, &model));
    }

    #[test]
    fn whatever_is_placed_one_after_the_other_never_overlaps(
        sizes in proptest::collection::vec(0usize..5, 1..6),
        needs in proptest::collection::vec(1u32..4, 1..12),
    ) {
        let reports: Vec<Report> = sizes
            .iter()
            .enumerate()
            .map(|(n, size)| {
                let gpus = (0..*size).map(|i| gpu(&format!("{n}-{i}"), "A100", 80)).collect();
                report(n as u8, gpus)
            })
            .collect();
        let fleet: Vec<&Report> = reports.iter().collect();
        let mut held = TakenGpus::default();
        let mut seen = BTreeSet::new();
        for gpus in needs {
            let taken = |node, gpu: &GpuUuid| held.taken(node, gpu);
            match place(&need(gpus), &fleet, taken) {
                Some((node, _, placed)) => {
                    prop_assert_eq!(placed.len(), gpus as usize);
                    for (uuid, _) in placed {
                        prop_assert!(seen.insert(uuid.clone()));
                        held.take(node, &uuid, None);
                    }
                }
                None => {
                    let (_, free) = count_gpus(&need(gpus), &fleet, taken);
                    let all: usize = sizes.iter().sum();
                    prop_assert_eq!(free as usize, all - seen.len());
                }
            }
            let could = sizes.iter().any(|size| *size >= gpus as usize);
            prop_assert_eq!(feasible(&need(gpus), reports.iter()).is_ok(), could);
        }
    }
}

#[test]
fn a_node_with_the_data_comes_first_but_nobody_waits_for_it() {
    let data = [DataId(1), DataId(2)];
    let want = Need { data: data.into(), ..need(1) };
    let with = |number, gpus, data: &[DataId]| {
        let gpus = (0..gpus).map(|at| gpu(&format!("{number}-{at}"), "A100", 80)).collect();
        Report { data: Some(data.into()), ..report(number, gpus) }
    };
    let chosen = |fleet: &[&Report]| node_of(place(&want, fleet, NONE));
    let (small, half, all) = (with(1, 1, &[]), with(2, 2, &data[..1]), with(3, 8, &data));
    assert_eq!(chosen(&[&small, &half, &all]), Some(all.node));
    assert_eq!(chosen(&[&small, &half]), Some(half.node));
    // The node with the data is busy.
    assert_eq!(chosen(&[&small, &with(3, 0, &data)]), Some(small.node));
}

#[test]
fn the_node_with_the_checkpoint_comes_first() {
    let small = report(1, vec![gpu("a", "A100", 80)]);
    let large = report(2, ["b", "c"].map(|uuid| gpu(uuid, "A100", 80)).into());
    let resuming = Need { data: vec![DataId::of_results_on(large.node)], ..need(1) };
    assert_eq!(node_of(place(&need(1), &[&small, &large], NONE)), Some(small.node));
    assert_eq!(node_of(place(&resuming, &[&small, &large], NONE)), Some(large.node));
}

#[test]
fn a_whole_node_has_no_other_tasks_and_gives_all_its_gpus() {
    let gpus = vec![gpu("a", "A100", 80), gpu("b", "A100", 80), gpu("c", "T4", 16)];
    let mut mixed = report(1, gpus);
    let want = |gpus| Need { exclusive: true, model: Some("a100".into()), ..need(gpus) };
    let placed = |node: &Report, taken: fn(NodeId, &GpuUuid) -> u64| {
        place(&want(2), &[node], taken).map_or(0, |(.., gpus)| gpus.len())
    };
    assert_eq!(placed(&mixed, NONE), 3);
    assert_eq!(placed(&mixed, |_, gpu| u64::from(gpu.0 == "c")), 0);
    assert!(feasible(&want(3), [&mixed].into_iter()).is_err());
    mixed.gpuless_tasks = vec![lease()];
    assert_eq!(placed(&mixed, NONE), 0);
    mixed.gpuless_tasks.clear();
    mixed.gpus[2].lease = Some(lease());
    assert_eq!(placed(&mixed, NONE), 0);
    let free_at = |_, gpu: &Gpu| if gpu.is_free() { FreeAt::Now } else { FreeAt::Unknown };
    let reserved = reserve(&want(1), &[&mixed], None, |_, _| false, free_at).unwrap();
    assert_eq!(reserved.gpus.len(), 3);
}

#[test]
fn gpus_joined_by_nvlink_come_before_those_that_fill_a_node() {
    let pairs = |number, free: &[u32]| {
        let gpus = (0..4).map(|index: u32| Gpu {
            index,
            groups: [index as u8 / 2 + 1, 1, 1],
            lease: (!free.contains(&index)).then(lease),
            ..gpu(&format!("{number}-{index}"), "A100", 80)
        });
        report(number, gpus.collect())
    };
    let (broken, idle, pair) = (pairs(1, &[0, 2]), pairs(2, &[0, 1, 2, 3]), pairs(3, &[2, 3]));
    assert_eq!(node_of(place(&need(2), &[&broken, &idle, &pair], NONE)), Some(pair.node));
    assert_eq!(node_of(place(&need(2), &[&broken, &idle], NONE)), Some(idle.node));
    assert_eq!(node_of(place(&need(2), &[&broken], NONE)), Some(broken.node));
    // Single GPUs come from pairs that are broken already.
    assert_eq!(node_of(place(&need(1), &[&idle, &broken], NONE)), Some(broken.node));
}

fn sharing(number: u8, gpus: Vec<Gpu>) -> Report {
    Report { shares_gpus: true, ..report(number, gpus) }
}

/// A lease of so much of a GPU's memory.
fn share(gib: u64) -> LeaseView {
    LeaseView { share_bytes: Some(gib * GIB), ..lease() }
}

#[test]
fn a_share_goes_to_the_fullest_gpu_that_others_share() {
    let want = Need { shared: true, memory_bytes: Some(12 * GIB), ..need(1) };
    let chosen =
        |fleet: &[&Report], taken: fn(NodeId, &GpuUuid) -> u64| match place(&want, fleet, taken) {
            Some((.., gpus)) => gpus[0].0.0.clone(),
            None => {
                let (matching, free) = count_gpus(&want, fleet, taken);
                format!("{free} of {matching}")
            }
        };
    let with = |lease| Gpu { lease, ..gpu("", "A100", 79) };
    let named = |uuid: &str, lease| Gpu { uuid: GpuUuid(uuid.into()), ..with(lease) };
    let idle = sharing(1, vec![gpu("small", "T4", 15), named("free", None)]);
    let busy = sharing(2, vec![named("whole", Some(lease())), named("half", Some(share(40)))]);
    let full = sharing(3, vec![named("full", Some(share(69))), named("most", Some(share(60)))]);
    assert_eq!(chosen(&[&idle, &busy, &full], NONE), "most");
    assert_eq!(chosen(&[&idle, &busy], NONE), "half");
    assert_eq!(chosen(&[&idle], NONE), "small");
    // An open grant counts like a lease.
    let granted = |_, gpu: &GpuUuid| if gpu.0 == "free" { 20 * GIB } else { 0 };
    assert_eq!(chosen(&[&idle], granted), "free");
    assert_eq!(chosen(&[&busy], |_, _| 29 * GIB), "0 of 2");
    // Its slice is its own, and limits it.
    let slices =
        sharing(4, vec![gpu("MIG-1", "A100 1g.20gb", 20), gpu("MIG-2", "A100 2g.40gb", 40)]);
    assert_eq!(chosen(&[&idle, &slices], NONE), "MIG-1");
    assert_eq!(want.share_of(&GpuUuid("MIG-1".into())), None);
    // An earlier version would give it the whole GPU.
    assert_eq!(chosen(&[&Report { shares_gpus: false, ..idle }], NONE), "0 of 0");
    // Whole GPUs are never those that tasks share.
    assert_eq!(place(&need(1), &[&busy, &full], NONE), None);
    assert_eq!(count_gpus(&need(1), &[&busy, &full], NONE).1, 0);
}

/// Before the fix, one GPU had the model and another one the memory.
#[test]
fn a_task_without_gpus_runs_beside_one_that_meets_all_conditions() {
    let mixed = report(1, vec![gpu("a", "A100", 40), gpu("b", "H100", 80)]);
    let fits = |filter: &str| {
        let need = Need { filter: Some(filter.parse().unwrap()), ..need(0) };
        place(&need, &[&mixed], NONE).is_some()
    };
    assert!(fits("model ~ a100 & memory < 80G") && fits("model !~ a100"));
    assert!(!fits("model ~ a100 & memory >= 80G"));
}
