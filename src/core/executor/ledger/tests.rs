//! Tests for the ledger: every refusal, idempotence, and that two tasks never get the same GPU.

use proptest::prelude::*;

use super::*;
use crate::model::id::{Attempt, OrderKey, Term};
use crate::model::machine_need::MachineNeed;
use crate::model::report::testing::{gpu, node, process};
use crate::model::report::{GPUS_MAX, GpuProcess};
use crate::model::signed::Key;

const HOME: u8 = 2;
const CONTROLLER: u8 = 3;

fn task(job: u64) -> TaskId {
    TaskId { job: JobId::from_bits(job), attempt: Attempt(1), rank: 0 }
}

fn grant(job: u64, gpus: &[(&str, u64)]) -> Grant {
    Grant {
        term: Term(7),
        job: JobId::from_bits(job),
        attempt: Attempt(1),
        home: node(HOME),
        node: node(1),
        node_name: String::new(),
        incarnation: Incarnation(4),
        gpus: gpus.iter().map(|(gpu, seq)| (GpuUuid((*gpu).into()), LeaseSeq(*seq))).collect(),
        key: OrderKey::default(),
        ttl_ms: 1_000,
        share_bytes: None,
    }
}

fn offer(grant: Grant) -> Offer {
    Offer {
        submitter: None,
        forbidden: None,
        offer: 1,
        home: node(HOME).into(),
        may_submit: true,
        grant: Key::from_seed(&[CONTROLLER; 32]).sign(grant),
        owner: "o".into(),
        name: "n".into(),
        follows: Some(Leadership { term: Term(7), controller: node(CONTROLLER) }),
        at: WallTime(0),
        max_secs: None,
        array: None,
        machine: MachineNeed::default(),
    }
}

fn ledger() -> Ledger {
    let mut ledger = Ledger::new(node(1), Incarnation(4), 3);
    let gpus = vec![gpu("a", "A100", 80), gpu("b", "A100", 80)];
    ledger.handle(Input::Inventory(gpus), &mut Outbox::new());
    ledger
}

fn handle(ledger: &mut Ledger, input: Input) -> Vec<Effect> {
    let mut out = Outbox::new();
    ledger.handle(input, &mut out);
    out.drain().collect()
}

fn refusal(ledger: &mut Ledger, offer: Offer) -> Option<Refusal> {
    match handle(ledger, Input::Offer(Box::new(offer))).into_iter().next() {
        Some(Effect::Refuse { refusal, .. }) => Some(refusal),
        Some(Effect::Accept { .. }) => None,
        other => panic!("an offer is answered, not {other:?}"),
    }
}

#[test]
fn a_good_grant_is_leased_and_the_gpu_is_taken_from_then_on() {
    let mut ledger = ledger();
    assert_eq!(refusal(&mut ledger, offer(grant(1, &[("a", 0)]))), None);
    let gpu = &ledger.gpus()[0];
    assert_eq!((gpu.seq, gpu.is_free()), (LeaseSeq(1), false));
    let taken = Refusal::Taken { gpu: GpuUuid("a".into()) };
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("a", 0)]))), Some(taken.clone()));
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("a", 1)]))), Some(taken));
}

#[test]
fn a_released_gpu_is_leased_again_only_under_its_new_number() {
    let mut ledger = ledger();
    refusal(&mut ledger, offer(grant(1, &[("a", 0)])));
    handle(&mut ledger, Input::Gone { task: task(1) });
    let taken = Refusal::Taken { gpu: GpuUuid("a".into()) };
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("a", 0)]))), Some(taken));
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("a", 1)]))), None);
}

#[test]
fn grants_for_others_are_refused_each_with_its_reason() {
    let good = || grant(1, &[("a", 0)]);
    let cases: Vec<(Offer, Refusal)> = vec![
        (offer(Grant { node: node(9), ..good() }), Refusal::OtherNode),
        (offer(Grant { incarnation: Incarnation(3), ..good() }), Refusal::OtherIncarnation),
        (offer(Grant { home: node(9), ..good() }), Refusal::OtherHome),
        (Offer { may_submit: false, ..offer(good()) }, Refusal::MayNotSubmit),
        (offer(Grant { term: Term(6), ..good() }), Refusal::OldTerm { newest: Term(7) }),
        (offer(grant(1, &[("z", 0)])), Refusal::UnknownGpu { gpu: GpuUuid("z".into()) }),
        (offer(grant(1, &[("a", 0), ("a", 0)])), Refusal::Taken { gpu: GpuUuid("a".into()) }),
    ];
    for (offer, why) in cases {
        assert_eq!(refusal(&mut ledger(), offer), Some(why));
    }
    let [lower, _] = rivals();
    let lost = Offer { grant: lower.sign(good()), ..offer(good()) };
    assert_eq!(refusal(&mut ledger(), lost), Some(Refusal::NotController));
}

/// Two keys with ids below and above the controller's.
fn rivals() -> [Key; 2] {
    let keys = || (10..100).map(|seed| Key::from_seed(&[seed; 32]));
    let lower = keys().find(|key| key.id() < node(CONTROLLER)).unwrap();
    let higher = keys().find(|key| key.id() > node(CONTROLLER)).unwrap();
    [lower, higher]
}

/// Found by the exhaustive checker, with offers that are repeated: a grant of a rival controller
/// was refused, then accepted once the node followed the rival, while the job ran elsewhere.
#[test]
fn a_grant_of_the_higher_of_two_rivals_is_accepted_before_it_is_followed() {
    let [_, higher] = rivals();
    let good = grant(1, &[("a", 0)]);
    let won = Offer { grant: higher.sign(good.clone()), ..offer(good) };
    assert_eq!(refusal(&mut ledger(), won), None);
}

/// Found by the exhaustive checker: an attempt that had run was refused as a rival controller's, so
/// its home concluded that it had never started.
#[test]
fn an_attempt_that_was_accepted_is_never_refused_for_another_reason() {
    let mut ledger = ledger();
    refusal(&mut ledger, offer(grant(1, &[("a", 0)])));
    handle(&mut ledger, Input::Gone { task: task(1) });
    let later = Some(Leadership { term: Term(8), controller: node(CONTROLLER) });
    let again = Offer { follows: later, ..offer(grant(1, &[("a", 0)])) };
    let seen = Refusal::OldAttempt { latest: Attempt(1) };
    assert_eq!(refusal(&mut ledger, again), Some(seen));
}

#[test]
fn a_grant_of_a_term_not_heard_of_yet_is_honoured() {
    let newer = offer(Grant { term: Term(8), ..grant(1, &[("a", 0)]) });
    assert_eq!(refusal(&mut ledger(), newer), None);
}

#[test]
fn presenting_twice_starts_once() {
    let mut ledger = ledger();
    refusal(&mut ledger, offer(grant(1, &[("a", 0)])));
    let again = handle(&mut ledger, Input::Offer(Box::new(offer(grant(1, &[("a", 0)])))));
    assert_eq!(again, [Effect::Resume { offer: 1, task: task(1) }]);
    handle(&mut ledger, Input::Gone { task: task(1) });
    let late = refusal(&mut ledger, offer(grant(1, &[("a", 1)])));
    assert_eq!(late, Some(Refusal::OldAttempt { latest: Attempt(1) }));
}

/// Before the fix, any member could keep the jobs of others from running here.
#[test]
fn other_homes_cannot_use_up_the_attempts_of_a_job() {
    let mut ledger = ledger();
    let forged = Grant { attempt: Attempt(9), home: node(8), ..grant(1, &[]) };
    let forged = Offer { home: node(8).into(), ..offer(forged) };
    assert_eq!(refusal(&mut ledger, forged), None);
    let taken = Grant { attempt: Attempt(9), ..grant(1, &[("a", 0)]) };
    let late = Some(Refusal::OldAttempt { latest: Attempt(9) });
    assert_eq!(refusal(&mut ledger, offer(taken)), late, "that task is running");
    assert_eq!(refusal(&mut ledger, offer(grant(1, &[("a", 0)]))), None);
}

#[test]
fn an_attempt_that_was_denied_to_its_home_is_never_accepted_later() {
    let mut ledger = ledger();
    handle(&mut ledger, Input::NeverAccept(task(1).attempt_id(), node(HOME).into()));
    let late = refusal(&mut ledger, offer(grant(1, &[("a", 0)])));
    assert_eq!(late, Some(Refusal::OldAttempt { latest: Attempt(1) }));
    let next = Grant { attempt: Attempt(2), ..grant(1, &[("a", 0)]) };
    assert_eq!(refusal(&mut ledger, offer(next)), None);
}

#[test]
fn what_sigkill_does_not_end_quarantines_its_gpu_and_not_the_node() {
    let mut ledger = ledger();
    refusal(&mut ledger, offer(grant(1, &[("a", 0)])));
    handle(&mut ledger, Input::Stuck { task: task(1), why: "pid 7".into() });
    assert!(matches!(ledger.gpus()[0].health, GpuHealth::Quarantined(_)));
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("b", 0)]))), None);
    handle(&mut ledger, Input::Gone { task: task(1) });
    assert!(ledger.gpus()[0].is_free());
}

#[test]
fn an_adopted_lease_holds_its_gpu_before_and_after_the_inventory() {
    let mut ledger = Ledger::new(node(1), Incarnation(4), 256);
    let record = LeaseRecord {
        submitter: None,
        task: task(5),
        gpus: vec![(GpuUuid("a".into()), LeaseSeq(9))],
        home: node(HOME).into(),
        owner: "o".into(),
        name: "n".into(),
        since: WallTime(1),
        max_secs: None,
        array: None,
        port: None,
        team: Vec::new(),
        machine: MachineNeed::default(),
        share_bytes: None,
    };
    handle(&mut ledger, Input::Adopt(record));
    handle(&mut ledger, Input::Inventory(vec![gpu("a", "A100", 80)]));
    let taken = Refusal::Taken { gpu: GpuUuid("a".into()) };
    assert_eq!(refusal(&mut ledger, offer(grant(1, &[("a", 9)]))), Some(taken));
    handle(&mut ledger, Input::Gone { task: task(5) });
    assert_eq!(refusal(&mut ledger, offer(grant(1, &[("a", 9)]))), None);
}

/// Before the fix, three of three jobs got GPU 0 although a Jupyter notebook was using it.
#[test]
fn a_gpu_that_another_program_uses_is_not_leased_until_that_ends() {
    let mut ledger = ledger();
    let used = |processes| Input::Inventory(vec![Gpu { processes, ..gpu("a", "A100", 80) }]);
    handle(&mut ledger, Input::Looking);
    assert_eq!(handle(&mut ledger, used(vec![process(7)])), [Effect::Changed]);
    assert!(!ledger.gpus()[0].is_free());
    let refused = refusal(&mut ledger, offer(grant(1, &[("a", 0)])));
    let why = "python (pid 7) run by ada uses 21.0 GiB".to_owned();
    assert_eq!(refused, Some(Refusal::Unusable { gpu: GpuUuid("a".into()), why }));
    // A change of memory usage alone is not reported.
    let grown = GpuProcess { memory_bytes: Some(1), ..process(7) };
    assert_eq!(handle(&mut ledger, used(vec![grown])), []);
    handle(&mut ledger, used(Vec::new()));
    assert_eq!(refusal(&mut ledger, offer(grant(1, &[("a", 0)]))), None);
}

#[test]
fn a_process_that_may_be_a_tasks_makes_no_gpu_busy() {
    let mut ledger = ledger();
    let used =
        || Input::Inventory(vec![Gpu { processes: vec![process(7)], ..gpu("a", "A100", 80) }]);
    let is_busy = |ledger: &Ledger| !ledger.gpus()[0].processes.is_empty();
    // The query begins before the task starts, and its result comes after the task has ended.
    handle(&mut ledger, Input::Looking);
    assert_eq!(refusal(&mut ledger, offer(grant(1, &[("a", 0)]))), None);
    handle(&mut ledger, used());
    assert!(!is_busy(&ledger));
    handle(&mut ledger, Input::Gone { task: task(1) });
    handle(&mut ledger, used());
    assert!(!is_busy(&ledger));
    // The next query gives a clear result.
    handle(&mut ledger, Input::Looking);
    handle(&mut ledger, used());
    assert!(is_busy(&ledger));
}

#[test]
fn a_gpu_that_vanishes_is_shown_as_broken_and_keeps_its_number() {
    let mut ledger = ledger();
    assert_eq!(refusal(&mut ledger, offer(grant(1, &[("a", 0)]))), None);
    handle(&mut ledger, Input::Gone { task: task(1) });
    handle(&mut ledger, Input::Inventory(vec![gpu("b", "A100", 80)]));
    let shown = ledger.gpus().into_iter().find(|gpu| gpu.uuid.0 == "a").unwrap();
    assert!(matches!(shown.health, GpuHealth::Broken(_)));
    handle(&mut ledger, Input::Inventory(vec![gpu("a", "A100", 80)]));
    let taken = Refusal::Taken { gpu: GpuUuid("a".into()) };
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("a", 0)]))), Some(taken));
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("a", 1)]))), None);
}

/// Before the fix, it was shown as broken beside its slices.
#[test]
fn a_gpu_that_was_divided_into_slices_has_not_vanished() {
    let mut ledger = ledger();
    let mut shown = |uuids: &[&str]| {
        let gpu = |uuid| Gpu { index: u32::from(uuid == "b"), ..gpu(uuid, "A100", 80) };
        handle(&mut ledger, Input::Inventory(uuids.iter().copied().map(gpu).collect()));
        ledger.gpus().into_iter().map(|gpu| gpu.uuid.0).collect::<Vec<String>>()
    };
    assert_eq!(shown(&["GPU-unknown-0", "b"]), ["GPU-unknown-0", "a", "b"]);
    assert_eq!(shown(&["MIG-1", "MIG-2", "b"]), ["MIG-1", "MIG-2", "b"]);
    assert_eq!(shown(&["MIG-3", "b"]), ["MIG-3", "b"]);
    assert_eq!(shown(&["a"]), ["a", "b"]);
    assert_eq!(shown(&[]), ["a", "b"]);
}

#[test]
fn vanished_gpus_make_room_for_others_and_no_old_grant_is_honoured() {
    let mut ledger = Ledger::new(node(1), Incarnation(4), 256);
    let named = |range: std::ops::Range<usize>| {
        range.map(|n| gpu(&format!("g{n}"), "A100", 80)).collect::<Vec<Gpu>>()
    };
    handle(&mut ledger, Input::Inventory(named(0..GPUS_MAX)));
    handle(&mut ledger, Input::Inventory(named(1..GPUS_MAX + 9)));
    assert_eq!(ledger.gpus().len(), GPUS_MAX);
    handle(&mut ledger, Input::Inventory(named(0..1)));
    let taken = Refusal::Taken { gpu: GpuUuid("g0".into()) };
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("g0", 0)]))), Some(taken));
    let seq = ledger.gpus()[0].seq.0;
    assert_eq!(refusal(&mut ledger, offer(grant(2, &[("g0", seq)]))), None);
}

#[test]
fn a_gpu_of_two_adopted_leases_is_free_when_both_have_ended() {
    let mut ledger = ledger();
    for (job, seq) in [(91, 1), (92, 2)] {
        let record = LeaseRecord {
            submitter: None,
            task: task(job),
            gpus: vec![(GpuUuid("a".into()), LeaseSeq(seq))],
            home: node(2).into(),
            owner: "o".into(),
            name: "n".into(),
            since: WallTime(1),
            max_secs: None,
            array: None,
            port: None,
            team: Vec::new(),
            machine: MachineNeed::default(),
            share_bytes: None,
        };
        handle(&mut ledger, Input::Adopt(record));
    }
    let lease = |ledger: &Ledger| {
        let gpus = ledger.gpus();
        gpus.iter().find(|gpu| gpu.uuid.0 == "a").and_then(|gpu| gpu.lease.clone())
    };
    handle(&mut ledger, Input::Gone { task: task(91) });
    assert_eq!(lease(&ledger).map(|lease| lease.job), Some(JobId::from_bits(92)));
    handle(&mut ledger, Input::Gone { task: task(92) });
    assert_eq!(lease(&ledger), None);
}

#[test]
fn a_gpu_that_vanishes_under_a_task_is_broken_and_stays_so_when_it_ends() {
    let mut ledger = ledger();
    refusal(&mut ledger, offer(grant(1, &[("a", 0)])));
    handle(&mut ledger, Input::Inventory(vec![gpu("b", "A100", 80)]));
    assert!(matches!(ledger.gpus()[0].health, GpuHealth::Broken(_)));
    handle(&mut ledger, Input::Gone { task: task(1) });
    assert!(matches!(ledger.gpus()[0].health, GpuHealth::Broken(_)));
}

#[test]
fn a_task_whose_outcome_is_given_up_was_here_for_its_home_alone_until_that_knows() {
    let mut ledger = ledger();
    assert_eq!(ledger.trace(task(1), &node(2).into()), Trace::Nothing);
    handle(&mut ledger, Input::GivenUp { task: task(1), home: node(2).into() });
    assert_eq!(ledger.trace(task(1), &node(2).into()), Trace::GivenUp);
    assert_eq!(ledger.trace(task(1), &node(3).into()), Trace::Nothing);
    handle(&mut ledger, Input::Acknowledged { task: task(1) });
    assert_eq!(ledger.trace(task(1), &node(2).into()), Trace::Nothing);
    // The number of remembered tasks is limited.
    (0..10_000).for_each(|job| {
        handle(&mut ledger, Input::GivenUp { task: task(job), home: node(2).into() });
    });
    assert_eq!(ledger.trace(task(0), &node(2).into()), Trace::Nothing);
    assert_eq!(ledger.trace(task(9_000), &node(2).into()), Trace::GivenUp);
}

#[test]
fn a_draining_node_and_a_full_one_refuse() {
    let mut full = ledger();
    for job in 1..=3 {
        assert_eq!(refusal(&mut full, offer(grant(job, &[]))), None);
    }
    assert_eq!(refusal(&mut full, offer(grant(4, &[]))), Some(Refusal::TooManyTasks { limit: 3 }));
    // Otherwise small tasks would keep its GPUs idle.
    assert_eq!(refusal(&mut full, offer(grant(5, &[("a", 0)]))), None);
    let mut draining = ledger();
    handle(&mut draining, Input::State(NodeState::Draining));
    assert_eq!(refusal(&mut draining, offer(grant(1, &[]))), Some(Refusal::NotServing));
}

/// A grant for so many GiB of a GPU.
fn share(job: u64, gpu: &str, gib: u64) -> Grant {
    Grant { share_bytes: Some(gib << 30), ..grant(job, &[(gpu, 0)]) }
}

#[test]
fn three_tasks_share_a_gpu_and_a_fourth_does_not_fit() {
    let mut ledger = ledger();
    let taken = Some(Refusal::Taken { gpu: GpuUuid("a".into()) });
    for job in 1..=3 {
        assert_eq!(refusal(&mut ledger, offer(share(job, "a", 24))), None);
    }
    assert_eq!(refusal(&mut ledger, offer(share(4, "a", 24))), taken);
    assert_eq!((ledger.gpus()[0].room(), ledger.gpus()[0].leases().count()), (8 << 30, 3));
    // Nobody gets all of it as long as it is shared.
    handle(&mut ledger, Input::Gone { task: task(1) });
    handle(&mut ledger, Input::Gone { task: task(3) });
    assert_eq!(refusal(&mut ledger, offer(grant(5, &[("a", 3)]))), taken);
    assert_eq!(refusal(&mut ledger, offer(share(4, "a", 24))), None);
    for job in [2, 4] {
        handle(&mut ledger, Input::Gone { task: task(job) });
    }
    assert_eq!(refusal(&mut ledger, offer(grant(5, &[("a", 4)]))), None);
    assert_eq!(refusal(&mut ledger, offer(share(6, "a", 1))), taken);
    assert!(refusal(&mut ledger, offer(share(7, "b", 0))).is_some(), "no memory");
    assert_eq!(refusal(&mut ledger, offer(share(8, "b", 80))), None);
}

#[test]
fn a_task_over_its_share_is_reported_once_and_other_programs_take_room() {
    let mut ledger = ledger();
    assert_eq!(refusal(&mut ledger, offer(share(1, "a", 24))), None);
    let used = |gib: u64| Input::MemoryUsed([(task(1).to_string(), gib << 30)].into());
    assert_eq!(handle(&mut ledger, used(24)), []);
    let exceeds = Effect::Exceeds { task: task(1), used: 30 << 30, share: 24 << 30 };
    assert_eq!(handle(&mut ledger, used(30)), [exceeds, Effect::Changed]);
    assert_eq!(handle(&mut ledger, used(30)), []);
    assert_eq!(ledger.gpus()[0].lease.as_ref().unwrap().excess_bytes, Some(30 << 30));
    assert_eq!(handle(&mut ledger, used(3)), [Effect::Changed]);

    let foreign = |gib: u64| {
        let used = Gpu { foreign_bytes: gib << 30, ..gpu("a", "A100", 80) };
        Input::Inventory(vec![used, gpu("b", "A100", 80)])
    };
    assert_eq!(handle(&mut ledger, foreign(40)), [Effect::Changed]);
    let taken = Some(Refusal::Taken { gpu: GpuUuid("a".into()) });
    assert_eq!(refusal(&mut ledger, offer(share(2, "a", 24))), taken);
    // A little less is not worth a new report.
    assert_eq!(handle(&mut ledger, foreign(39)), []);
    assert_eq!(handle(&mut ledger, foreign(0)), [Effect::Changed]);
    assert_eq!(refusal(&mut ledger, offer(share(2, "a", 24))), None);
}

#[derive(Clone, Debug)]
enum Step {
    Offer { job: u64, gpu: usize, seq: u64, share: Option<u64> },
    Gone(u64),
    Ended(u64),
    Stuck(u64),
    Lose(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0u64..6, 0usize..3, 0u64..4, proptest::option::of(0u64..90))
            .prop_map(|(job, gpu, seq, share)| Step::Offer { job, gpu, seq, share }),
        2 => (0u64..6).prop_map(Step::Gone),
        1 => (0u64..6).prop_map(Step::Ended),
        1 => (0u64..6).prop_map(Step::Stuck),
        1 => (0usize..4).prop_map(Step::Lose),
    ]
}

proptest! {
    /// Compares the ledger with a simple model: which task has how much of which GPU, and its lease
    /// number.
    #[test]
    fn no_history_gives_more_than_a_gpu_has(steps in proptest::collection::vec(step(), 1..60)) {
        let names = ["x", "y", "z"];
        let all: Vec<Gpu> = names.iter().map(|name| gpu(name, "A100", 80)).collect();
        let mut ledger = Ledger::new(node(1), Incarnation(4), 256);
        handle(&mut ledger, Input::Inventory(all.clone()));
        let mut holders: BTreeMap<(String, TaskId), u64> = BTreeMap::new();
        let mut numbers: BTreeMap<GpuUuid, LeaseSeq> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Offer { job, gpu, seq, share } => {
                    let share_bytes = share.map(|gib| gib << 30);
                    let made = Grant { share_bytes, ..grant(job, &[(names[gpu], seq)]) };
                    let made = offer(made);
                    for effect in handle(&mut ledger, Input::Offer(Box::new(made))) {
                        if let Effect::Accept { lease, .. } = effect {
                            for (uuid, _) in lease.gpus {
                                holders.insert((uuid.0, lease.task), share.unwrap_or(80));
                            }
                        }
                    }
                }
                Step::Gone(job) => {
                    handle(&mut ledger, Input::Gone { task: task(job) });
                    holders.retain(|(_, holder), _| *holder != task(job));
                }
                Step::Ended(job) => {
                    handle(&mut ledger, Input::CommandEnded { task: task(job) });
                }
                Step::Stuck(job) => {
                    handle(&mut ledger, Input::Stuck { task: task(job), why: String::new() });
                }
                Step::Lose(gpu) => {
                    let left = all.iter().enumerate().filter(|(n, _)| *n != gpu);
                    let left = left.map(|(_, gpu)| gpu.clone()).collect();
                    handle(&mut ledger, Input::Inventory(left));
                    handle(&mut ledger, Input::Inventory(all.clone()));
                }
            }
            for gpu in ledger.gpus() {
                let held = holders.iter().filter(|((uuid, _), _)| *uuid == gpu.uuid.0);
                let shares: Vec<u64> = held.map(|(_, gib)| *gib).collect();
                prop_assert_eq!(gpu.leases().count(), shares.len());
                prop_assert!(shares.iter().sum::<u64>() <= 80);
                let number = numbers.entry(gpu.uuid.clone()).or_default();
                prop_assert!(gpu.seq >= *number);
                *number = gpu.seq;
            }
        }
    }
}

/// Two controllers may have given the same memory away.
#[test]
fn memory_that_is_kept_for_a_task_is_not_given_to_another() {
    let gib = |gib: u64| MachineNeed { cpus: 1, memory_bytes: gib << 30 };
    let mut ledger = ledger().with_machine(MachineNeed { cpus: 8, ..gib(64) });
    let asks = |job, gpu, machine| Offer { machine, ..offer(grant(job, &[(gpu, 0)])) };
    assert_eq!(refusal(&mut ledger, asks(1, "a", gib(40))), None);
    let why = "1 CPU and 40G of memory are not left there".to_owned();
    let refused = Refusal::CannotStart { why, elsewhere: true };
    assert_eq!(refusal(&mut ledger, asks(2, "b", gib(40))), Some(refused));
    assert_eq!(refusal(&mut ledger, asks(3, "b", MachineNeed::default())), None);
}
