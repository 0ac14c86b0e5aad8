//! Tests for reservations: large requests do not leave the mesh idle, small ones do not starve
//! them.

use proptest::prelude::*;

use super::super::wait_reasons::LOOKED_AT_MAX;
use super::*;
use crate::model::mandate::Submitter;
use crate::model::report::testing::lease;
use crate::model::report::{Gpu, LeaseView};
use crate::model::terms::Terms;

/// The longest time a task runs, in steps.
const LONGEST: usize = 10;

/// Seconds in a step.
const STEP_SECS: u64 = 1_000;

/// A mesh that runs tasks in discrete steps, where one-GPU requests are always waiting.
struct Busy {
    scheduler: TestScheduler,
    /// Running tasks: the step in which each ends, and its GPU.
    running: Vec<(usize, NodeId, GpuUuid)>,
    lengths: Vec<usize>,
    /// Whether every second task has a time limit.
    limited: bool,
    step: usize,
    jobs: u64,
    /// The steps in which large requests were served.
    served: Vec<usize>,
}

impl Busy {
    fn new(sizes: &[usize], lengths: Vec<usize>) -> Self {
        let node = |(number, size): (usize, &usize)| {
            let gpu = |index| gpu(&format!("{number}-{index}"), "A100", 80);
            report(u8::try_from(number).unwrap(), (0..*size).map(gpu).collect())
        };
        let scheduler = TestScheduler::new(sizes.iter().enumerate().map(node).collect());
        let (running, served) = (Vec::new(), Vec::new());
        Self { scheduler, running, lengths, limited: false, step: 0, jobs: 0, served }
    }

    fn length(&self, job: u64) -> usize {
        self.lengths[job as usize % self.lengths.len()]
    }

    /// Seconds after which a job is ended. They are not enough for another step.
    fn limit_secs(&self, job: u64) -> Option<u64> {
        let secs = self.length(job) as u64 * STEP_SECS - 90;
        (self.limited && job.is_multiple_of(2)).then_some(secs)
    }

    fn request(&mut self, gpus: u32) {
        self.jobs += 1;
        let time_limit_secs = self.limit_secs(self.jobs);
        // Large requests are overdue.
        let terms =
            Terms { waited_mins: if gpus > 1 { 7 * 24 * 60 } else { 0 }, ..Terms::default() };
        let submitter = Some(Submitter { terms, ..Submitter::new(node(200), false) });
        let owner = if gpus > 1 { format!("user{}", self.jobs) } else { "o".into() };
        let request =
            ResourceRequest { time_limit_secs, submitter, owner, ..request(self.jobs, gpus) };
        let sent = self.scheduler.request(200, request);
        self.start(&sent);
    }

    /// Starts the granted tasks. This cannot lead to new grants, because it only takes GPUs away.
    fn start(&mut self, sent: &[Send]) {
        for grant in grants(sent).into_iter().cloned() {
            if grant.gpus.len() > 1 {
                self.served.push(self.step);
            }
            let length = self.length(grant.job.bits());
            for (uuid, _) in &grant.gpus {
                self.set(grant.node, uuid, true);
                let max_secs = self.limit_secs(grant.job.bits());
                self.gpu(grant.node, uuid).lease =
                    Some(LeaseView { job: grant.job, max_secs, ..lease() });
                self.running.push((self.step + length, grant.node, uuid.clone()));
            }
            assert!(grants(&self.scheduler.handle(Input::FleetChanged(grant.node))).is_empty());
        }
    }

    fn gpu(&mut self, node: NodeId, uuid: &GpuUuid) -> &mut Gpu {
        let report = self.scheduler.fleet.iter_mut().find(|report| report.node == node).unwrap();
        report.gpus.iter_mut().find(|gpu| gpu.uuid == *uuid).unwrap()
    }

    fn set(&mut self, node: NodeId, uuid: &GpuUuid, taken: bool) {
        let gpu = self.gpu(node, uuid);
        gpu.lease = taken.then(|| LeaseView { max_secs: Some(STEP_SECS), ..lease() });
        gpu.seq = if taken { gpu.seq.next() } else { gpu.seq };
    }

    /// Next step: tasks end one after the other, and users submit more.
    fn pass(&mut self) {
        self.step += 1;
        self.scheduler.now = self.scheduler.now + Duration::from_secs(STEP_SECS);
        let (ended, running) =
            std::mem::take(&mut self.running).into_iter().partition(|(end, ..)| *end <= self.step);
        self.running = running;
        let ended: Vec<_> = ended;
        for (_, node, uuid) in ended {
            self.set(node, &uuid, false);
            let sent = self.scheduler.handle(Input::FleetChanged(node));
            self.start(&sent);
        }
        while self.scheduler.controller.waiting() < 20 {
            self.request(1);
        }
    }

    fn idle(&self) -> usize {
        self.scheduler
            .fleet
            .iter()
            .flat_map(|report| &report.gpus)
            .filter(|gpu| gpu.is_free())
            .count()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_support::effort(16, 256)))]

    /// Before the fix, one job that waited for four GPUs left nine idle while one-GPU jobs waited.
    #[test]
    fn large_requests_start_in_time_and_idle_one_node_at_most(
        mut sizes in proptest::collection::vec(1usize..5, 1..5),
        lengths in proptest::collection::vec(1..=LONGEST, 1..20),
        larges in 1usize..4,
        limited: bool,
    ) {
        sizes.push(4);
        let mut mesh = Busy { limited, ..Busy::new(&sizes, lengths) };
        (0..sizes.iter().sum()).for_each(|_| mesh.request(1));
        (0..larges).for_each(|_| mesh.request(4));
        for number in 0..larges {
            // Each can change its node until a GPU is kept for it, and then waits for the tasks
            // that run there.
            while mesh.served.len() <= number {
                let most = (number + 1) * 3 * LONGEST;
                prop_assert!(mesh.step < most, "request {number} starves");
                mesh.pass();
                prop_assert!(mesh.idle() < 4, "{} GPUs idle", mesh.idle());
            }
        }
    }
}

/// The example from the issue: three nodes with four GPUs, one GPU busy on each, and a job for
/// four.
#[test]
fn small_requests_pass_a_large_one_except_on_its_node() {
    let mut mesh = Busy::new(&[4, 4, 4], vec![1]);
    for node in mesh.scheduler.fleet.clone() {
        mesh.set(node.node, &node.gpus[0].uuid, true);
    }
    let sent = mesh.scheduler.request(200, request(100, 4));
    let Some(WaitReason::Busy { matching: 12, free: 9, reserved: Some(kept), .. }) = reason(&sent)
    else {
        panic!("it waits, and a node is reserved: {sent:?}")
    };
    let kept = *kept;
    let small: Vec<Vec<Send>> =
        (0..7).map(|job| mesh.scheduler.request(201, request(job, 1))).collect();
    let placed: Vec<NodeId> = small.iter().flat_map(|sent| grants(sent)).map(|g| g.node).collect();
    assert_eq!(placed.len(), 6);
    assert!(!placed.contains(&kept));
    assert_eq!(reason(&small[6]), Some(&WaitReason::Behind { ahead: 1, user_limit: None }));
    // The last busy GPU of the reserved node becomes free: the large job starts there.
    let busy =
        mesh.scheduler.fleet.iter().find(|report| report.node == kept).unwrap().gpus[0].clone();
    mesh.set(kept, &busy.uuid, false);
    let sent = mesh.scheduler.handle(Input::FleetChanged(kept));
    assert_eq!((grants(&sent)[0].job, grants(&sent)[0].node), (JobId::from_bits(100), kept));
}

#[test]
fn a_reservation_moves_on_when_its_node_is_gone_or_used() {
    let mut mesh = Busy::new(&[2, 2, 2], vec![1]);
    for node in mesh.scheduler.fleet.clone() {
        mesh.set(node.node, &node.gpus[0].uuid, true);
    }
    let reserved = |scheduler: &TestScheduler| {
        scheduler.controller.leadership.as_ref().unwrap().reservations.nodes()
    };
    mesh.scheduler.request(200, request(1, 2));
    mesh.scheduler.request(200, request(2, 2));
    let first: Vec<NodeId> = reserved(&mesh.scheduler);
    assert_eq!(first.len(), 1, "one for both");
    let gone = mesh.scheduler.fleet.iter().position(|report| report.node == first[0]).unwrap();
    let gone = mesh.scheduler.fleet.remove(gone);
    mesh.scheduler.absent.push(gone);
    mesh.scheduler.handle(Input::MemberDown(first[0]));
    let second: Vec<NodeId> = reserved(&mesh.scheduler);
    assert!(second.len() == 1 && second != first);
    // The first job starts there. The other one gets a reservation on another node.
    let report = mesh.scheduler.fleet.iter().find(|report| report.node == second[0]).unwrap();
    let uuid = report.gpus[0].uuid.clone();
    mesh.set(second[0], &uuid, false);
    let sent = mesh.scheduler.handle(Input::FleetChanged(second[0]));
    assert_eq!(grants(&sent)[0].node, second[0]);
    let third: Vec<NodeId> = reserved(&mesh.scheduler);
    assert!(third.len() == 1 && third != second);
}

/// Before the fix, one user's large jobs with different needs each reserved a node, and the whole
/// mesh was idle.
#[test]
fn an_owner_has_one_node_reserved_whatever_the_needs() {
    let mut mesh = Busy::new(&[4, 4, 4, 4], vec![1]);
    for node in mesh.scheduler.fleet.clone() {
        mesh.set(node.node, &node.gpus[0].uuid, true);
    }
    let large = |job, owner: &str, memory| {
        let need = Need { gpus: 4, memory_bytes: Some(memory), ..Need::default() };
        ResourceRequest { need, owner: owner.into(), ..request(job, 4) }
    };
    for job in 1..=4 {
        mesh.scheduler.request(200, large(job, "one", job));
    }
    let reserved = |scheduler: &TestScheduler| {
        scheduler.controller.leadership.as_ref().unwrap().reservations.nodes()
    };
    assert_eq!(reserved(&mesh.scheduler).len(), 1);
    mesh.scheduler.request(200, large(5, "other", 5));
    let both = reserved(&mesh.scheduler);
    assert_eq!(both.len(), 2);
    // The owner's next job gets a reservation as soon as the previous one has started.
    let busy =
        mesh.scheduler.fleet.iter().find(|report| both.contains(&report.node)).unwrap().clone();
    mesh.set(busy.node, &busy.gpus[0].uuid, false);
    let sent = mesh.scheduler.handle(Input::FleetChanged(busy.node));
    assert_eq!(grants(&sent)[0].job, JobId::from_bits(1));
    assert_eq!(reserved(&mesh.scheduler).len(), 2);
}

/// Before the fix, the controller examined thousands of different needs on every event.
#[test]
fn a_home_with_many_different_needs_is_served_in_parts() {
    let mut mesh = Busy::new(&[4], vec![1]);
    let node = mesh.scheduler.fleet[0].clone();
    node.gpus.iter().for_each(|gpu| mesh.set(node.node, &gpu.uuid, true));
    let count = 2 * LOOKED_AT_MAX as u64;
    for job in 1..=count {
        let need = Need { gpus: 1, memory_bytes: Some(job), ..Need::default() };
        mesh.scheduler.request(200, ResourceRequest { need, ..request(job, 1) });
    }
    // Other homes are not affected, and everything is served in order eventually.
    let mut served = Vec::new();
    mesh.scheduler.request(201, request(count + 1, 1));
    while served.len() as u64 <= count {
        mesh.set(node.node, &node.gpus[0].uuid, false);
        let sent = mesh.scheduler.handle(Input::FleetChanged(node.node));
        let [grant] = grants(&sent)[..] else { panic!("one GPU is free: {sent:?}") };
        served.push(grant.job.bits());
        mesh.set(node.node, &node.gpus[0].uuid, true);
    }
    assert_eq!(served, (1..=count + 1).collect::<Vec<_>>());
}

/// Before the fix, the reason of one owner's request was reused for another's, which then lost its
/// reservation.
#[test]
fn a_request_keeps_its_reservation_behind_an_owner_who_has_another() {
    let mut mesh = Busy::new(&[4, 4], vec![1]);
    for node in mesh.scheduler.fleet.clone() {
        mesh.set(node.node, &node.gpus[0].uuid, true);
    }
    let need = |node| Need { gpus: 4, node: Some(node), ..Need::default() };
    let nodes: Vec<NodeId> = mesh.scheduler.fleet.iter().map(|report| report.node).collect();
    let by = |job, owner: &str, node| ResourceRequest {
        need: need(node),
        owner: owner.into(),
        ..request(job, 4)
    };
    mesh.scheduler.request(200, by(1, "alice", nodes[0]));
    mesh.scheduler.request(200, by(2, "alice", nodes[1]));
    mesh.scheduler.request(200, by(3, "bob", nodes[1]));
    let reserved =
        |mesh: &Busy| mesh.scheduler.controller.leadership.as_ref().unwrap().reservations.nodes();
    for _ in 0..3 {
        assert_eq!(reserved(&mesh).len(), 2);
        mesh.scheduler.handle(Input::FleetChanged(nodes[1]));
    }
}
