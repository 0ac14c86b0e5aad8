//! Jobs that do not fit all nodes, and retries that avoid some.

use super::*;
use crate::model::compat::features::{Feature, Features};
use crate::model::mandate::Submitter;
use crate::model::platform::{Architecture, AvoidedNodes, Platform, Requirements};
use crate::model::report::{Gpu, GpuHealth};
use crate::model::torch::TorchBuild;

const HOME: u8 = 8;

fn v100(uuid: &str) -> Gpu {
    Gpu { capability: 70, ..gpu(uuid, "V100", 32) }
}

fn rtx_5090(uuid: &str) -> Gpu {
    Gpu { capability: 120, ..gpu(uuid, "RTX 5090", 32) }
}

/// A scheduler whose nodes report that they are `x86_64`.
fn scheduler_of(fleet: Vec<Report>) -> TestScheduler {
    let mut platforms = Platforms::default();
    for report in &fleet {
        let platform = Platform { architecture: Architecture::X86_64, ..Platform::default() };
        platforms.set(report.node, Some(platform));
    }

    let mut scheduler = TestScheduler::new(fleet);
    scheduler.controller.set_platforms(&platforms);
    scheduler
}

fn torch(version: &str) -> Requirements {
    Requirements { torch: TorchBuild::new(version, None), ..Requirements::default() }
}

fn with_terms(job: u64, terms: RequestTerms) -> ResourceRequest {
    let submitter = Submitter { terms: terms.into(), ..Submitter::new(node(HOME), false) };
    ResourceRequest { submitter: Some(submitter), ..request(job, 1) }
}

fn requiring(job: u64, requirements: Requirements) -> ResourceRequest {
    with_terms(job, RequestTerms { requirements, ..RequestTerms::default() })
}

fn avoiding(job: u64, number: u8) -> ResourceRequest {
    let avoided = AvoidedNodes::of([node(number)]);
    with_terms(job, RequestTerms { avoided, ..RequestTerms::default() })
}

fn granted_gpus(sent: &[Send]) -> Vec<&str> {
    let gpus = grants(sent).into_iter().flat_map(|grant| &grant.gpus);
    gpus.map(|(uuid, _)| uuid.0.as_str()).collect()
}

/// Before the fix, the waiting job reserved the free GPU that it could not use.
#[test]
fn a_job_waits_for_the_model_that_fits_on_a_node_with_two() {
    for (version, fitting, other) in [("2.6.0", "old", "new"), ("2.11.0", "new", "old")] {
        let mut scheduler = scheduler_of(vec![report(1, vec![v100("old"), rtx_5090("new")])]);
        assert_eq!(granted_gpus(&scheduler.request(HOME, requiring(1, torch(version)))), [fitting]);

        let sent = scheduler.request(HOME, requiring(2, torch(version)));
        assert!(grants(&sent).is_empty() && reason(&sent).is_some());
        assert_eq!(granted_gpus(&scheduler.request(HOME, request(3, 1))), [other]);
    }
}

#[test]
fn a_node_with_an_old_driver_gets_only_the_torch_that_it_can_install_for_that_driver() {
    for (installed, software, fits) in [
        ("2.12.1", "0.5.0", false),
        ("2.12.1+cu126", "0.5.0", true),
        ("2.12.1+cu126", "0.4.0", false),
    ] {
        let gpus = vec![Gpu { capability: 80, ..gpu("a", "A100", 80) }];
        let mut scheduler =
            TestScheduler::new(vec![Report { software: software.into(), ..report(1, gpus) }]);
        let mut platforms = Platforms::default();
        platforms.set(node(1), Some(Platform { cuda_max: Some(12), ..Platform::default() }));
        scheduler.controller.set_platforms(&platforms);

        let torch = TorchBuild::like_installed(installed, None);
        let requirements = Requirements { torch, ..Requirements::default() };
        let sent = scheduler.request(HOME, requiring(1, requirements));
        assert_eq!(!grants(&sent).is_empty(), fits, "{installed} on {software}");
    }
}

#[test]
fn a_node_that_lacks_a_feature_is_passed_over() {
    let features = Features::only(Feature::EntryPoints);
    let requirements = Requirements { features, ..Requirements::default() };
    let old = Report { software: "0.3.0".into(), ..report(1, vec![v100("a"), v100("b")]) };

    let mut scheduler = scheduler_of(vec![old.clone(), report(2, vec![v100("c")])]);
    assert_eq!(granted_gpus(&scheduler.request(HOME, requiring(1, requirements))), ["c"]);
    assert!(grants(&scheduler.request(HOME, requiring(2, requirements))).is_empty());

    assert!(is_excluded(&scheduler_of(vec![old]).request(HOME, requiring(1, requirements))));
}

#[test]
fn a_job_waits_for_an_absent_node_that_fits() {
    let fleet = vec![report(1, vec![rtx_5090("a")]), report(2, vec![v100("b")])];
    let mut scheduler = scheduler_of(fleet);
    scheduler.absent = scheduler.fleet.split_off(1);

    let sent = scheduler.request(HOME, requiring(1, torch("2.6.0")));
    assert!(!is_excluded(&sent) && grants(&sent).is_empty());
}

/// Before the fix, the job waited for ever if its home had restarted and forgotten the exclusion.
#[test]
fn a_queued_job_ends_if_no_node_meets_what_its_home_has_learned() {
    let mut scheduler = scheduler_of(vec![report(1, vec![rtx_5090("a")])]);
    let learned = Requirements::default().with(torch("2.6.0"));
    let queued = ResourceRequest { key: Some(OrderKey::default()), ..requiring(1, learned) };
    assert!(is_excluded(&scheduler.request(HOME, queued)));
}

/// Before the fix, a restart of the only other node ended the job.
#[test]
fn a_job_with_an_excluded_node_waits_for_the_gpus_of_a_starting_node() {
    let starting = Report { gpus_unknown: true, ..report(2, Vec::new()) };
    let mut scheduler = scheduler_of(vec![report(1, vec![v100("a")]), starting]);
    let request = ResourceRequest { excluded: vec![(node(1), Incarnation(1))], ..request(1, 1) };
    assert!(!is_excluded(&scheduler.request(HOME, request)));

    scheduler.fleet[1] = report(2, vec![v100("b")]);
    assert_eq!(granted_gpus(&scheduler.handle(Input::FleetChanged(node(2)))), ["b"]);
}

#[test]
fn a_retry_waits_for_a_busy_node_only_while_that_node_could_run_it() {
    let closings: [fn(&mut TestScheduler); 3] = [
        |scheduler| scheduler.absent = scheduler.fleet.split_off(1),
        |scheduler| scheduler.fleet[1].drained = Some("repair".into()),
        |scheduler| scheduler.fleet[1].gpus[0].health = GpuHealth::Broken("Xid".into()),
    ];
    for close in closings {
        let mut scheduler =
            scheduler_of(vec![report(1, vec![v100("a")]), report(2, vec![v100("b")])]);
        assert_eq!(granted_gpus(&scheduler.request(HOME, avoiding(1, 1))), ["b"]);
        assert!(grants(&scheduler.request(HOME, avoiding(2, 1))).is_empty());

        close(&mut scheduler);
        assert_eq!(granted_gpus(&scheduler.handle(Input::FleetChanged(node(2)))), ["a"]);
    }
}

#[test]
fn a_retry_returns_if_the_other_node_does_not_fit() {
    let fleet = vec![report(1, vec![v100("a")]), report(2, vec![rtx_5090("b")])];
    let avoided = AvoidedNodes::of([node(1)]);
    let terms = RequestTerms { avoided, requirements: torch("2.6.0"), ..RequestTerms::default() };
    assert_eq!(granted_gpus(&scheduler_of(fleet).request(HOME, with_terms(1, terms))), ["a"]);
}
