//! Tests for `--share` without a size.

use super::*;
use crate::model::mandate::Submitter;
use crate::model::report::LeaseView;
use crate::model::report::testing::lease;
use crate::model::sharing::{CommandId, Measured, Run, RunSize};
use crate::model::terms::Notice;

const LIGHT: RunSize = RunSize { gpu_mib: 10 << 10, gpu_load: 10, ram_mib: 1 << 10, cpu_load: 100 };

/// A node with 64 GiB of RAM and GPUs of 80 GiB. It starts what is granted.
struct Bench {
    scheduler: TestScheduler,
    requests: BTreeMap<JobId, ResourceRequest>,
    notes: BTreeMap<u64, String>,
}

fn whole(id: u64, user: &str) -> ResourceRequest {
    let submitter = Some(Submitter::new(node(99), true));
    ResourceRequest { owner: user.into(), submitter, ..request(id, 1) }
}

fn run(id: u64, user: &str, command: u32) -> ResourceRequest {
    let mut request = whole(id, user);
    request.submitter.as_mut().unwrap().terms.run = Some(Run::new(CommandId(command), 0));
    request
}

impl Bench {
    fn new(gpus: u32) -> Self {
        let gpus = (0..gpus).map(|index| gpu(&index.to_string(), "A100", 80)).collect();
        let report =
            Report { memory_bytes: 64 << 30, memory_free_bytes: 60 << 30, ..report(1, gpus) };
        let (requests, notes) = Default::default();
        Self { scheduler: TestScheduler::new(vec![report]), requests, notes }
    }

    /// Returns the jobs that have started.
    fn input(&mut self, input: Input) -> Vec<u64> {
        self.scheduler.now = self.scheduler.now + Duration::from_secs(1);
        let sent = self.scheduler.handle(input);
        for (attempt, notice) in sent.iter().filter_map(|Send(_, message)| Notice::find(message)) {
            if let Notice::Standing(standing) = notice {
                self.notes.insert(attempt.job.bits(), standing.note.clone());
            }
        }
        let mut started = Vec::new();
        for grant in grants(&sent) {
            let ResourceRequest { owner, submitter, .. } = self.requests[&grant.job].clone();
            let lease = LeaseView { job: grant.job, owner, submitter, ..lease() };
            let gpus = self.scheduler.fleet[0].gpus.iter_mut();
            for gpu in gpus.filter(|gpu| grant.gpus.iter().any(|(uuid, _)| *uuid == gpu.uuid)) {
                gpu.other_leases.extend(gpu.lease.replace(lease.clone()));
                gpu.seq = gpu.seq.next();
            }
            started.push(grant.job.bits());
        }
        if !started.is_empty() {
            started.extend(self.input(Input::FleetChanged(node(1))));
        }
        started
    }

    fn submit(&mut self, requests: impl IntoIterator<Item = ResourceRequest>) -> Vec<u64> {
        let mut started = Vec::new();
        for request in requests {
            self.requests.insert(request.attempt.job, request.clone());
            started.extend(self.input(Input::Received(node(1), Message::Request(request))));
        }
        started
    }

    fn measure(&mut self, job: u64, size: RunSize, is_steady: bool, idle_cpus: u32) -> Vec<u64> {
        let gpus = self.scheduler.fleet[0].gpus.iter_mut();
        let leases = gpus.flat_map(|gpu| gpu.lease.iter_mut().chain(&mut gpu.other_leases));
        for lease in leases.filter(|lease| lease.job.bits() == job) {
            let run = lease.submitter.as_mut().unwrap().terms.run.as_mut().unwrap();
            run.measured = Some(Measured { size, is_steady, idle_cpus });
        }
        self.input(Input::FleetChanged(node(1)))
    }

    fn settle(&mut self, job: u64, size: RunSize) -> Vec<u64> {
        self.measure(job, size, true, 3_200)
    }

    fn end(&mut self, job: u64) -> Vec<u64> {
        for gpu in &mut self.scheduler.fleet[0].gpus {
            gpu.other_leases.extend(gpu.lease.take());
            gpu.other_leases.retain(|lease| lease.job.bits() != job);
            gpu.lease = gpu.other_leases.pop();
        }
        self.input(Input::FleetChanged(node(1)))
    }
}

#[test]
fn runs_share_only_if_they_would_wait_and_only_once_they_are_steady() {
    let mut bench = Bench::new(2);
    assert_eq!(bench.submit([run(1, "ada", 1)]), [1]);
    assert!(bench.measure(1, LIGHT, false, 3_200).is_empty());
    assert_eq!(bench.submit((2..20).map(|id| run(id, "ada", 1))), [2]);
    assert!(bench.notes[&3].contains("its run is still being measured"), "{:?}", bench.notes);
    assert_eq!(bench.settle(1, LIGHT), Vec::from_iter(3..13));
    assert!(bench.scheduler.fleet[0].gpus.iter().all(|gpu| gpu.leases().count() == 6));
}

#[test]
fn each_resource_limits_the_number_of_runs() {
    for (size, idle_cpus, joining, why) in [
        (RunSize { gpu_mib: 22 << 10, ..LIGHT }, 3_200, 2, "up to 22.0 GiB of its memory"),
        (RunSize { gpu_load: 46, ..LIGHT }, 3_200, 0, "busy 46% of the time"),
        (LIGHT, 300, 3, "100% of a CPU"),
        (RunSize { ram_mib: 20 << 10, ..LIGHT }, 3_200, 2, "20.0 GiB of RAM"),
        (RunSize { gpu_mib: 128, gpu_load: 1, ..LIGHT }, 3_200, 15, "16 runs"),
    ] {
        let mut bench = Bench::new(1);
        bench.submit((1..20).map(|id| run(id, "ada", 1)));
        assert_eq!(bench.measure(1, size, true, idle_cpus).len(), joining, "{why}");
        assert!(bench.notes[&19].contains(why), "{}", bench.notes[&19]);
    }
}

#[test]
fn the_largest_peak_of_a_command_outlasts_its_run() {
    let mut bench = Bench::new(1);
    bench.submit((1..4).map(|id| run(id, "ada", 1)));
    assert!(bench.measure(1, RunSize { gpu_mib: 50 << 10, ..LIGHT }, false, 3_200).is_empty());
    assert_eq!(bench.end(1), [2]);
    assert!(bench.settle(2, LIGHT).is_empty(), "the second run may grow like the first");
    assert_eq!(bench.end(2), [3]);
}

#[test]
fn a_run_that_has_ended_early_lets_the_next_ones_share_at_once() {
    let mut bench = Bench::new(1);
    bench.submit((1..5).map(|id| run(id, "ada", 1)));
    assert!(bench.measure(1, LIGHT, false, 3_200).is_empty());
    assert_eq!(bench.end(1), [2]);
    assert_eq!(bench.measure(2, LIGHT, false, 3_200), [3, 4]);
}

#[test]
fn only_first_attempts_of_the_same_user_with_the_same_terms_join() {
    let mut bench = Bench::new(1);
    bench.submit([run(1, "ada", 1)]);
    bench.settle(1, LIGHT);
    let (mut repeated, mut preemptible) = (run(4, "ada", 1), run(5, "ada", 1));
    repeated.submitter.as_mut().unwrap().terms.run = Some(Run::new(CommandId(1), 1));
    preemptible.submitter.as_mut().unwrap().terms.grace_secs = Some(10);
    assert!(bench.submit([whole(2, "ada"), run(3, "bob", 1), repeated, preemptible]).is_empty());
    assert_eq!(bench.submit([run(6, "ada", 2)]), [6], "another command counts like its neighbour");
}

#[test]
fn a_gpu_is_not_refilled_for_ever_while_a_job_waits_for_it() {
    let mut bench = Bench::new(1);
    bench.submit((1..9).map(|id| run(id, "ada", 1)));
    let half = RunSize { gpu_mib: 30 << 10, ..LIGHT };
    assert_eq!(bench.settle(1, half), [2]);
    assert!(bench.submit([ResourceRequest { priority: 1, ..whole(20, "bob") }]).is_empty());
    bench.settle(2, half);
    assert_eq!(bench.end(1), [3], "the second run has got the GPU in its turn");
    bench.settle(3, half);
    assert!(bench.end(2).is_empty());
    assert!(bench.notes[&4].contains("a job that is ahead in the queue waits for it"));
    assert_eq!(bench.end(3), [20]);
}

#[test]
fn a_user_at_the_limit_fills_the_gpus_that_she_has() {
    let mut bench = Bench::new(2);
    bench.scheduler.gpus_per_user.insert("ada".into(), 1);
    assert_eq!(bench.submit((1..9).map(|id| run(id, "ada", 1))), [1]);
    assert_eq!(bench.settle(1, LIGHT), Vec::from_iter(2..7));
    assert!(bench.scheduler.fleet[0].gpus[1].is_free());
}

#[test]
fn a_gpu_is_not_refilled_for_ever_while_a_job_waits_for_the_limit() {
    let mut bench = Bench::new(2);
    bench.scheduler.gpus_per_user.insert("ada".into(), 1);
    bench.submit((1..9).map(|id| run(id, "ada", 1)));
    let half = RunSize { gpu_mib: 30 << 10, ..LIGHT };
    assert_eq!(bench.settle(1, half), [2]);
    assert!(bench.submit([ResourceRequest { priority: 1, ..whole(20, "ada") }]).is_empty());
    bench.settle(2, half);
    assert_eq!(bench.end(1), [3]);
    bench.settle(3, half);
    assert!(bench.end(2).is_empty());
    assert_eq!(bench.end(3), [20]);
}

#[test]
fn a_run_that_has_ended_before_any_work_says_nothing_about_its_command() {
    let mut bench = Bench::new(1);
    bench.submit((1..5).map(|id| run(id, "ada", 1)));
    let context = RunSize { gpu_mib: 512, gpu_load: 0, ..LIGHT };
    assert!(bench.measure(1, context, false, 3_200).is_empty());
    assert_eq!(bench.end(1), [2]);
    assert!(bench.measure(2, LIGHT, false, 3_200).is_empty());
    assert_eq!(bench.settle(2, LIGHT), [3, 4]);
}

#[test]
fn a_run_with_several_gpus_joins_only_runs_with_as_many() {
    let pair = |id| ResourceRequest { need: request(id, 2).need, ..run(id, "ada", 2) };
    let mut bench = Bench::new(3);
    assert_eq!(bench.submit([pair(1), run(2, "ada", 1), run(3, "ada", 1), pair(4)]), [1, 2]);
    assert_eq!(bench.settle(1, LIGHT), [4]);
    let runs = bench.scheduler.fleet[0].gpus.iter().map(|gpu| gpu.leases().count());
    assert_eq!(runs.collect::<Vec<_>>(), [2, 2, 1]);
}
