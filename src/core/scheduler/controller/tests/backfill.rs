//! Tests for backfilling: short tasks use reserved GPUs if that does not delay the large one.

use super::*;
use crate::model::report::LeaseView;
use crate::model::report::testing::lease;

const HOUR: u64 = 3_600;

fn limited(job: u64, gpus: u32, secs: u64) -> ResourceRequest {
    ResourceRequest { time_limit_secs: Some(secs), ..request(job, gpus) }
}

/// The granted tasks start. Their leases show this time limit.
fn start(scheduler: &mut TestScheduler, sent: &[Send], max_secs: Option<u64>) {
    for grant in grants(sent) {
        for (uuid, seq) in &grant.gpus {
            let mut gpus = scheduler.fleet.iter_mut().flat_map(|report| &mut report.gpus);
            let gpu = gpus.find(|gpu| gpu.uuid == *uuid).unwrap();
            gpu.seq = seq.next();
            gpu.lease = Some(LeaseView { max_secs, job: grant.job, ..lease() });
        }
        scheduler.handle(Input::FleetChanged(grant.node));
    }
}

/// A node with three GPUs. A task uses one for an hour, and the next request needs all three.
fn reserved(max_secs: Option<u64>) -> TestScheduler {
    let gpus = ["a", "b", "c"].map(|uuid| gpu(uuid, "A100", 80));
    let mut scheduler = TestScheduler::new(vec![report(1, gpus.into())]);
    let sent = scheduler.request(2, limited(1, 1, HOUR));
    start(&mut scheduler, &sent, max_secs);
    assert!(grants(&scheduler.request(2, request(2, 3))).is_empty());
    scheduler
}

#[test]
fn a_task_that_ends_in_time_uses_a_reserved_gpu() {
    let mut scheduler = reserved(Some(HOUR));
    assert!(grants(&scheduler.request(2, request(3, 1))).is_empty(), "no limit");
    assert!(grants(&scheduler.request(2, limited(4, 1, HOUR))).is_empty(), "ends too late");
    let sent = scheduler.request(2, limited(5, 1, HOUR / 2));
    assert_eq!(grants(&sent).len(), 1);
    start(&mut scheduler, &sent, Some(HOUR / 2));
    // An equal one comes too late for the third GPU.
    scheduler.now = scheduler.now + Duration::from_secs(HOUR / 2);
    assert!(grants(&scheduler.request(2, limited(6, 1, HOUR / 2))).is_empty());
}
