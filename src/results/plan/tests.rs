//! The plan, against a model of one directory: a local command would find every result of the jobs
//! that have ended.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn any_place() -> impl Strategy<Value = Place> {
    let bytes = prop_oneof![Just(0), Just(LARGE_FILE), Just(LENT_BYTES_MAX)];
    prop_oneof![
        Just(Place::Unended),
        Just(Place::Here),
        Just(Place::Elements),
        Just(Place::Gone("gone".into())),
        Just(Place::Unlisted("busy".into())),
        any::<bool>().prop_map(|has_rebooted| Place::Unconfirmed { has_rebooted }),
        any::<bool>().prop_map(|is_lost| Place::Off { why: "off".into(), is_lost }),
        any::<bool>().prop_map(|is_lost| Place::Partial { is_lost }),
        (bytes, any::<bool>()).prop_map(|(bytes, is_needed)| Place::OnNodes { bytes, is_needed }),
    ]
}

fn any_job() -> impl Strategy<Value = Facts> {
    let arrivals = [Arrival::Ended, Arrival::Coming, Arrival::Late, Arrival::Abandoned];
    let arrival = proptest::sample::select(arrivals.to_vec());
    (any_place(), 0..100_u64, arrival, any::<(bool, bool)>()).prop_map(
        |(place, secs, arrival, (is_attached, is_optional))| Facts {
            place,
            waited: Duration::from_secs(secs),
            arrival,
            is_attached,
            is_optional,
        },
    )
}

/// Whether a local command would find files that the directory may lack.
fn has_newer_files(job: &Facts) -> bool {
    !matches!(job.place, Place::Unended | Place::Here | Place::OnNodes { is_needed: false, .. })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(2_000)
    })]

    #[test]
    fn no_job_starts_from_older_files_in_silence(
        jobs in proptest::collection::vec(any_job(), 0..6),
        may_fetch: bool,
    ) {
        let actions = plan(&jobs, may_fetch);
        prop_assert_eq!(actions.len(), jobs.len());
        for (job, action) in jobs.iter().zip(actions) {
            match action {
                Action::Upload => prop_assert!(!has_newer_files(job), "{job:?}"),
                Action::Fetch => {
                    let is_on_nodes = matches!(job.place, Place::OnNodes { .. });
                    prop_assert!(may_fetch && is_on_nodes, "{job:?}");
                }
                // Later jobs are not told again, so the files must be gone for good.
                Action::StartWithout { is_final: true, .. } => {
                    let is_gone = matches!(job.place, Place::Gone(_));
                    prop_assert!(is_gone, "{job:?}");
                }
                Action::Refuse(_) => prop_assert!(has_newer_files(job) && !job.is_optional),
                _ => {}
            }
        }
    }

    #[test]
    fn only_a_running_download_is_awaited_without_a_limit(job in any_job(), may_fetch: bool) {
        let job = Facts { waited: ATTACHED_WITHIN, ..job };
        if plan(std::slice::from_ref(&job), may_fetch) == [Action::Wait] {
            prop_assert_eq!(job.arrival, Arrival::Coming);
        }
    }

    #[test]
    fn a_large_checkpoint_on_a_node_that_is_up_always_reaches_the_next_job(
        latest in any_job(),
        older in proptest::collection::vec(any_job(), 0..3),
    ) {
        let place = Place::OnNodes { bytes: 2 * LENT_BYTES_MAX, is_needed: true };
        let jobs = [vec![Facts { place, ..latest }], older].concat();
        prop_assert_eq!(&plan(&jobs, true)[0], &Action::Fetch);
    }
}
