//! Deliberate bugs, each to prove that a rule detects it.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Sabotage {
    /// A ledger leases a GPU that is in use.
    IgnoreTaken,
    /// A node says that it does not know a task that is running there.
    DenyTasks,
    /// Tasks continue although they have lost contact with their homes.
    IgnoreContact,
    /// Nodes start such tasks without the permission of their homes.
    StartUnasked,
    /// Disks lose synced records of jobs.
    ForgetJobs,
    /// Holders store nothing any more after a machine has vanished.
    IdleHolders,
    /// Held jobs are released, although their users did not ask for that.
    ForgetHolds,
    /// Disks lose terms that were stored.
    ForgetTerms,
    /// A disk returns to the record from before a job's end.
    ReviveJobs,
    /// A node stops its tasks when it follows a new controller.
    ControllersKill,
    /// Executors take all jobs for preemptible.
    InventAgreements,
    /// Homes forget their jobs' places in the queue and claim other ones.
    ForgetPlaces,
    /// Homes request GPUs without the priorities of their jobs.
    ForgetPriorities,
    /// Every message that arrives is delivered again, without end.
    Echo,
    /// Every core has more timers than its limit.
    NoRoom,
    /// The ledger is not told that a task has ended.
    KeepLeases,
    /// A node forgets its directory without reporting a restart.
    Amnesia,
    /// Timers never fire.
    NoTimers,
    /// An outcome is changed in transit.
    FalseOutcomes,
    /// Another node presents a grant.
    StolenGrants,
    /// Homes present no grants after the mesh has recovered.
    NoOffers,
    /// An assertion of the core fails.
    Panics,
    /// A node forgets the outcomes of tasks.
    ForgetOutcomes,
    /// Output is changed on its way.
    FalseOutput,
    /// Homes are never told that input was read.
    KeepCredit,
    /// A home keeps its stream after the job was sent to another node.
    KeepStreams,
    /// A home uses the stream that was opened last, even if an earlier one works.
    LatestStream,
    /// Laptops say that they are always on.
    LaptopsStayOn,
    /// A failure is notified as an ordinary end.
    HideFailures,
    /// Homes are not told what became of their notifications.
    ForgetNotified,
    /// A notification is given up when a stream of its job is closed, and sent anew.
    StopNotifying,
    /// Every listing arrives as that of a proven version.
    InventProofs,
    /// Gates do not report their sessions.
    HideSessions,
    /// Homes are not told that connections wait.
    IgnoreCallers,
    /// Daemons hear of no reservation and no expulsion.
    IgnoreAdmins,
    /// Daemons give every member the role `node`.
    AllAreNodes,
    /// Daemons give every member the role `submit`.
    AllMaySubmit,
    /// Daemons ignore the setting `allow_users`.
    AllowAllUsers,
    /// Submitters leave out the requirements of their jobs.
    HideRequirements,
    /// Requests arrive with a requirement that no machine meets.
    InventRequirements,
    /// Machines say of all software that it does not fit.
    InventMisfits,
    /// A machine that does not fit says that the job would fail everywhere.
    BlameCommands,
    /// Requests arrive without the nodes on which their jobs have failed.
    ForgetFailures,
    /// Temporary nodes get all roles, and say that they are always on.
    TemporaryAreNodes,
    /// Temporary nodes do not report that they are temporary.
    HideStays,
    /// Temporary nodes do not report the user of their ticket.
    ServeAllUsers,
    /// Homes copy no tasks from temporary nodes.
    SkipMoves,
    /// Homes copy such tasks, but do not tell their cores.
    HideMoves,
    /// Submitters leave out that their jobs start again after the loss of a node.
    ForgetRestarts,
    /// A drained server leaves without waiting until others hold its jobs.
    LeaveAtOnce,
    /// The holders hear of a lasting job before its home has stored that it has holders.
    HandOverAtOnce,
    /// A lasting job is not handed over.
    KeepAttached,
    /// The home of a job never hears what its submitter wishes.
    DropWishes,
    /// A window continues after output that it has never shown.
    SkipUnread,
    /// Submitters give `--share` to all jobs with whole GPUs.
    InventSharing,
    /// Controllers and executors take the accounts of all machines for one user.
    ConfuseUsers,
    /// Homes do not say that a run is repeated.
    ForgetRepeats,
    /// Measured runs ask with a high priority, so that their GPUs are refilled before all else.
    SweepsFirst,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::options::Wishes;
    use crate::sim::scenarios::{self, field, notifications, temporary};
    use crate::sim::sweep::attempt;

    /// How many seeds to try until one shows the bug.
    const SEEDS: u64 = 200;

    /// Runs seeds until the expected rule is broken.
    fn caught(sabotage: Sabotage, rule: &str, faults: &str) {
        caught_from(0, sabotage, rule, faults);
    }

    /// For bugs that few seeds show: begins with one that does. If a change makes such a test slow,
    /// `--nocapture` prints the seed to begin with.
    fn caught_from(first: u64, sabotage: Sabotage, rule: &str, faults: &str) {
        let wishes = Wishes { faults: Some(faults.parse().unwrap()), ..Wishes::default() };
        let mut broken = Vec::new();
        for seed in first..first + SEEDS {
            broken.extend(attempt(seed, &wishes, Some(sabotage)).err().map(|broken| broken.rule));
            if broken.contains(&rule) {
                println!("seed {seed} is the first that shows {sabotage:?}");
                return;
            }
        }
        panic!("{sabotage:?} breaks {broken:?} in {SEEDS} runs but not {rule}");
    }

    /// For bugs that hardly any seed shows.
    fn caught_in(scenario: &str, sabotage: Sabotage, rule: &str) {
        let scenario = scenarios::all().find(|(name, ..)| *name == scenario).unwrap();
        let world = scenarios::play(scenario, Some(sabotage));
        assert_eq!(world.violation().map(|broken| broken.rule), Some(rule));
    }

    #[test]
    fn two_tasks_on_one_gpu_are_seen() {
        caught_from(26, Sabotage::IgnoreTaken, "one_lease_per_gpu", "split,freeze,isolate");
    }

    #[test]
    #[ignore = "slow"]
    fn a_job_that_needs_a_closed_laptop_is_seen() {
        caught(Sabotage::LaptopsStayOn, "jobs_end_without_laptops", "sleep");
    }

    #[test]
    fn a_grant_in_other_hands_is_seen() {
        caught(Sabotage::StolenGrants, "grant_used_once", "none");
    }

    #[test]
    fn a_second_living_attempt_is_seen() {
        caught_from(61, Sabotage::DenyTasks, "one_attempt_per_job", "reset,slow");
    }

    #[test]
    fn a_task_that_outlives_its_contact_is_seen() {
        caught_in(field::LOST_NODE, Sabotage::IgnoreContact, "one_attempt_per_job");
    }

    #[test]
    fn a_late_start_that_nobody_wants_is_seen() {
        caught_in(field::LOST_BEFORE_START, Sabotage::StartUnasked, "one_attempt_per_job");
    }

    #[test]
    fn an_element_that_runs_twice_at_once_is_seen() {
        caught_in(field::LOST_NODE_OF_ELEMENT, Sabotage::IgnoreContact, "elements_run_once");
    }

    #[test]
    fn a_job_that_is_lost_from_the_disk_is_seen() {
        caught(Sabotage::ForgetJobs, "jobs_survive", "kill,power");
    }

    #[test]
    fn a_holder_that_is_not_replaced_is_seen() {
        caught_from(12, Sabotage::IdleHolders, "holders_are_replaced", "vanish");
    }

    #[test]
    fn a_job_that_runs_on_only_some_of_its_nodes_is_seen() {
        caught_in(field::LOST_HALF, Sabotage::IgnoreContact, "gangs_run_together");
    }

    #[test]
    fn a_job_that_starts_although_it_is_held_is_seen() {
        caught_from(3, Sabotage::ForgetHolds, "starts_when_allowed", "cancel,kill");
    }

    #[test]
    fn a_term_that_is_claimed_twice_is_seen() {
        caught_from(1, Sabotage::ForgetTerms, "terms_only_grow", "kill,power,isolate");
    }

    #[test]
    fn a_job_that_changes_after_its_end_is_seen() {
        caught(Sabotage::ReviveJobs, "outcome_recorded_once", "kill");
    }

    #[test]
    fn an_outcome_that_did_not_happen_is_seen() {
        caught(Sabotage::FalseOutcomes, "outcome_recorded_once", "none");
    }

    #[test]
    fn a_controller_that_ends_tasks_is_seen() {
        caught(Sabotage::ControllersKill, "no_belief_kills", "freeze,isolate");
    }

    #[test]
    fn an_interruption_without_agreement_is_seen() {
        caught(Sabotage::InventAgreements, "no_belief_kills", "preempt");
    }

    #[test]
    fn places_that_are_forgotten_are_seen() {
        caught_from(208, Sabotage::ForgetPlaces, "queue_keeps_order", "freeze,isolate,reset");
    }

    #[test]
    fn priorities_that_are_ignored_are_seen() {
        caught_from(31, Sabotage::ForgetPriorities, "queue_keeps_order", "none");
    }

    #[test]
    fn a_grant_of_a_reserved_gpu_is_seen() {
        caught(Sabotage::IgnoreAdmins, "grants_have_no_obstacle", "reserve");
    }

    #[test]
    #[ignore = "slow"]
    fn a_job_that_outlasts_an_expulsion_is_seen() {
        caught(Sabotage::IgnoreAdmins, "comes_to_rest", "vanish,expel");
    }

    #[test]
    fn members_that_exceed_their_rights_are_seen() {
        let wishes = Wishes { roles: true, faults: "isolate".parse().ok(), ..Wishes::default() };
        for (first, sabotage, words) in [
            (0, Sabotage::AllAreNodes, "claims term"),
            (1, Sabotage::AllAreNodes, "lacks the role node"),
            (0, Sabotage::AllMaySubmit, "lacks the role submit"),
            (14, Sabotage::AllowAllUsers, "allows only its own user"),
        ] {
            let seed = (first..first + SEEDS).find(|seed| {
                attempt(*seed, &wishes, Some(sabotage))
                    .is_err_and(|it| it.rule == "roles_are_obeyed" && it.what.contains(words))
            });
            println!("seed {} is the first that shows `{words}`", seed.expect(words));
        }
    }

    #[test]
    fn a_task_on_a_machine_that_is_ruled_out_is_seen() {
        caught(Sabotage::HideRequirements, "requirements_are_met", "mixed");
    }

    #[test]
    fn an_unfit_machine_that_costs_a_retry_is_seen() {
        caught(Sabotage::BlameCommands, "unfit_costs_no_retry", "mixed");
    }

    #[test]
    fn a_rejected_job_that_fits_is_seen() {
        caught(Sabotage::InventMisfits, "rejected_only_if_unfit", "mixed");
    }

    #[test]
    #[ignore = "slow"]
    fn a_job_that_fits_and_never_runs_is_seen() {
        caught(Sabotage::InventRequirements, "comes_to_rest", "mixed");
    }

    #[test]
    fn a_retry_on_the_same_machine_is_seen() {
        caught(Sabotage::ForgetFailures, "retries_go_elsewhere", "mixed");
    }

    #[test]
    fn a_temporary_node_that_holds_a_job_is_seen() {
        caught(Sabotage::TemporaryAreNodes, "temporary_nodes_only_run", "temporary");
    }

    #[test]
    fn a_job_that_must_not_go_to_a_temporary_node_is_seen() {
        caught(Sabotage::HideRequirements, "temporary_nodes_need_consent", "temporary");
        caught_from(5, Sabotage::ServeAllUsers, "temporary_nodes_need_consent", "temporary,sleep");
    }

    #[test]
    fn results_that_stay_on_a_temporary_node_are_seen() {
        caught(Sabotage::SkipMoves, "results_move_first", "temporary");
        caught(Sabotage::HideMoves, "results_move_first", "temporary");
    }

    #[test]
    fn a_second_attempt_beside_one_on_a_temporary_node_is_seen() {
        caught_in(temporary::CUT_OFF, Sabotage::IgnoreContact, "one_attempt_per_job");
    }

    #[test]
    fn a_job_that_is_lost_with_a_temporary_node_is_seen() {
        caught(Sabotage::ForgetRestarts, "jobs_outlive_temporary_nodes", "temporary");
    }

    #[test]
    #[ignore = "slow"]
    fn a_temporary_node_that_stays_in_the_lists_is_seen() {
        caught(Sabotage::HideStays, "gone_nodes_are_forgotten", "temporary");
    }

    #[test]
    #[ignore = "slow"]
    fn a_job_that_needs_a_retired_server_is_seen() {
        caught(Sabotage::LeaveAtOnce, "jobs_outlive_retired_servers", "retire");
    }

    #[test]
    fn a_directory_that_goes_back_is_seen() {
        caught(Sabotage::Amnesia, "directory_only_newer", "reset");
    }

    #[test]
    fn what_grows_without_bound_is_seen() {
        caught(Sabotage::NoRoom, "within_limits", "none");
    }

    #[test]
    #[ignore = "slow"]
    fn gpus_that_nobody_gives_back_are_seen() {
        caught(Sabotage::KeepLeases, "comes_to_rest", "none");
    }

    #[test]
    #[ignore = "slow"]
    fn a_mesh_that_stands_still_is_seen() {
        caught(Sabotage::NoTimers, "comes_to_rest", "kill,reset");
    }

    #[test]
    #[ignore = "slow"]
    fn a_mesh_at_rest_that_does_no_work_is_seen() {
        caught(Sabotage::NoOffers, "works_again", "none");
    }

    #[test]
    fn a_core_that_panics_is_seen() {
        caught(Sabotage::Panics, "nothing_panics", "none");
    }

    #[test]
    fn a_job_that_is_run_again_is_seen() {
        caught_from(307, Sabotage::ForgetOutcomes, "no_second_run", "reset,isolate");
    }

    #[test]
    #[ignore = "slow"]
    fn a_broken_hand_over_is_seen() {
        let faults = Some("handover,kill,slowdisk".parse().unwrap());
        let mesh = clap::ValueEnum::from_str("one-server", false).ok();
        let wishes = Wishes { faults, mesh, ..Wishes::default() };
        let mut runs =
            (168..168 + SEEDS).map(|seed| attempt(seed, &wishes, Some(Sabotage::HandOverAtOnce)));
        assert!(runs.any(|run| run.is_err_and(|broken| broken.rule == "comes_to_rest")));

        caught(Sabotage::KeepAttached, "jobs_end_without_laptops", "handover,sleep");
        caught(Sabotage::DropWishes, "comes_to_rest", "handover,sleep");
        caught(Sabotage::SkipUnread, "streams_are_exact", "handover,sleep");
    }

    #[test]
    fn a_neighbour_of_a_job_that_does_not_share_is_seen() {
        caught(Sabotage::InventSharing, "only_sharing_runs_have_neighbours", "share");
    }

    #[test]
    fn runs_of_two_users_on_one_gpu_are_seen() {
        caught(Sabotage::ConfuseUsers, "neighbours_have_one_user", "share");
    }

    #[test]
    fn a_run_that_can_be_harmed_again_and_again_is_seen() {
        caught(Sabotage::ForgetRepeats, "harmed_runs_run_alone", "share");
    }

    #[test]
    fn a_job_that_starves_behind_a_refilled_gpu_is_seen() {
        caught(Sabotage::SweepsFirst, "sharing_starves_nobody", "share");
    }

    #[test]
    fn running_in_circles_is_seen() {
        caught(Sabotage::Echo, "nobody_runs_in_circles", "none");
    }

    #[test]
    fn output_that_was_not_written_is_seen() {
        caught(Sabotage::FalseOutput, "streams_are_exact", "none");
    }

    #[test]
    fn a_working_stream_that_is_given_up_is_seen() {
        caught(Sabotage::LatestStream, "streams_are_exact", "reset,slow");
    }

    #[test]
    fn a_failure_that_is_not_told_is_seen() {
        caught(Sabotage::HideFailures, "notifications_are_true", "notify");
    }

    #[test]
    fn a_notification_that_arrives_twice_is_seen() {
        caught_in(notifications::RESTARTS, Sabotage::StopNotifying, "notifications_are_true");
    }

    #[test]
    #[ignore = "slow"]
    fn a_notification_that_never_arrives_is_seen() {
        caught(Sabotage::ForgetNotified, "comes_to_rest", "notify");
    }

    #[test]
    #[ignore = "slow"]
    fn broken_services_are_seen() {
        let wishes = Wishes { services: true, faults: "none".parse().ok(), ..Wishes::default() };
        for (sabotage, rule) in [
            (Sabotage::InventProofs, "versions_end_for_newer"),
            (Sabotage::HideSessions, "replicas_drain_first"),
            (Sabotage::IgnoreCallers, "services_recover"),
        ] {
            let mut broken =
                (0..SEEDS).filter_map(|seed| attempt(seed, &wishes, Some(sabotage)).err());
            assert!(broken.any(|broken| broken.rule == rule), "{sabotage:?}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn input_that_stops_is_seen() {
        caught(Sabotage::KeepCredit, "comes_to_rest", "none");
    }
}
