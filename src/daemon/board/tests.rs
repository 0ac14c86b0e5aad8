//! Tests of the board.

use std::sync::Arc;

use super::*;
use crate::api::events::What;
use crate::api::mesh::{JobPage, JobsQuery};
use crate::api::{JobReason, JobView};
use crate::core::node::snapshot::JobSnapshot;
use crate::core::node::snapshot::testing::{job, mesh};
use crate::model::id::JobId;
use crate::model::report::testing::{gpu as gpu_of, node};
use crate::model::task::{Outcome, TaskId};

const NOW: WallTime = WallTime(1_000_000);
const NOBODY: Access<'_> = Access { may_access: &|_, _, _| false, is_admin: false };

fn board() -> Board {
    Board::new("mesh".into(), mesh(vec![(NodeStatus::Serving, Vec::new()); 3]), NOW)
}

/// A job that was submitted at `NOW` plus its number.
fn numbered(number: u64, state: JobStatus) -> JobSnapshot {
    let at = Some(WallTime(NOW.0 + number));
    JobSnapshot {
        task: TaskId { job: JobId::from_bits(number), ..job().task },
        state,
        submitted: at,
        started: at.filter(|_| state != JobStatus::Waiting),
        ended: at.filter(|_| state.is_ended()),
        ..job()
    }
}

fn tell(board: &mut Board, home: u8, jobs: &[JobSnapshot]) {
    let jobs = jobs.iter().map(|job| ListedJob::of(job, None)).collect();
    board.on_jobs(node(home), HomeJobs { jobs, ..HomeJobs::default() }, NOW);
}

fn list(board: &mut Board, query: &JobsQuery) -> JobPage {
    board.jobs(query, &NOBODY, NOW).unwrap()
}

fn after(cursor: &str) -> EventsQuery {
    EventsQuery { cursor: Some(cursor.into()), ..EventsQuery::default() }
}

fn only(board: &mut Board) -> JobView {
    let [job] = &list(board, &JobsQuery::default()).jobs[..] else { panic!() };
    job.job.clone()
}

#[test]
fn pages_have_each_job_once_although_others_end_meanwhile() {
    let mut board = board();
    let jobs: Vec<_> = (0..25).map(|number| numbered(number, JobStatus::Waiting)).collect();
    tell(&mut board, 2, &jobs);
    let mut query =
        JobsQuery { limit: Some(10), state: Some("active".into()), ..Default::default() };
    let mut seen = Vec::new();
    for round in 0.. {
        let page = list(&mut board, &query);
        seen.extend(page.jobs.into_iter().map(|job| job.job.id));
        tell(&mut board, 2, &[numbered(round, JobStatus::Cancelled)]);
        query.page = page.next;
        if query.page.is_none() {
            break;
        }
    }
    assert_eq!(seen, jobs.iter().map(|job| job.task.job.to_string()).collect::<Vec<_>>());
}

#[test]
fn the_job_of_a_silent_home_is_shown_as_its_next_home_says() {
    let mut board = board();
    let cursor = list(&mut board, &JobsQuery::default()).cursor;
    tell(&mut board, 2, &[numbered(1, JobStatus::Running)]);
    tell(&mut board, 3, &[numbered(1, JobStatus::Failed)]);
    assert_eq!(only(&mut board).state, JobStatus::Running);
    board.on_jobs_failed(node(2), SILENT);
    assert_eq!(only(&mut board).state, JobStatus::Failed);
    let events = board.events(&after(&cursor)).unwrap().events;
    let kinds: Vec<&What> = events.iter().map(|event| &event.what).collect();
    assert!(
        matches!(
            kinds[..],
            [What::JobSubmitted { .. }, What::JobStarted { .. }, What::JobEnded { .. }]
        ),
        "{kinds:?}"
    );
}

#[test]
fn others_do_not_learn_why_a_job_has_failed() {
    let mut board = board();
    let reason = Some(JobReason::Ended(Outcome::failed("/home/ada/secret is missing".into())));
    tell(&mut board, 1, &[JobSnapshot { reason, ..numbered(1, JobStatus::Failed) }]);
    assert!(!serde_json::to_string(&only(&mut board)).unwrap().contains("secret"));
    let owner = Access { may_access: &|_, owner, _| owner == "ada", is_admin: false };
    let job = board.job("job", &owner, NOW).unwrap();
    assert_eq!(job.job.reason.unwrap(), "/home/ada/secret is missing");
}

#[test]
fn others_learn_which_limit_has_ended_a_job() {
    let seen = |reason| {
        let (mut board, reason) = (board(), Some(reason));
        tell(&mut board, 1, &[JobSnapshot { reason, ..numbered(1, JobStatus::Failed) }]);
        let job = only(&mut board);
        assert!(!serde_json::to_string(&job).unwrap().contains("secret"));
        job.cause.unwrap()
    };
    let late = seen(JobReason::TimeLimit { secs: 60, why: "secret".into() });
    assert!(matches!(late, JobReason::TimeLimit { secs: 60, .. }));
    let large = seen(JobReason::Ended(Outcome::failed("secret".into()).without_memory()));
    assert!(matches!(large, JobReason::Ended(Outcome::Failed { out_of_memory: true, .. })));
}

#[test]
fn a_reader_that_falls_behind_is_told_to_list_again() {
    let mut board = board();
    let cursor = list(&mut board, &JobsQuery::default()).cursor;
    let jobs: Vec<_> = (0..10_001).map(|number| numbered(number, JobStatus::Failed)).collect();
    tell(&mut board, 2, &jobs);
    assert_eq!(board.events(&after(&cursor)).unwrap_err().code, "cursor_expired");
    let cursor = list(&mut board, &JobsQuery::default()).cursor;
    assert_eq!(board.events(&after(&cursor)).unwrap().events, []);
    assert_eq!(board.events(&EventsQuery::default()).unwrap().events.len(), 1_000);
    let of_oldest =
        EventsQuery { job: Some(JobId::from_bits(0).to_string()), ..Default::default() };
    assert_eq!(board.events(&of_oldest).unwrap().events.len(), 3);
}

#[test]
fn the_jobs_of_one_home_are_limited() {
    let mut board = board();
    let large = |number| {
        let job = Arc::unwrap_or_clone(ListedJob::of(&numbered(number, JobStatus::Waiting), None));
        Arc::new(ListedJob { bytes: HOME_BYTES_MAX / 4, ..job })
    };
    let jobs = (0..9).map(large).collect();
    board.on_jobs(node(2), HomeJobs { jobs, ..HomeJobs::default() }, NOW);
    tell(&mut board, 2, &[]);
    let page = list(&mut board, &JobsQuery::default());
    assert_eq!(page.total, 4);
    assert!(page.silent.iter().any(|node| node.why == "has more jobs than can be listed"));
}

#[test]
fn a_waiting_job_of_a_silent_home_leaves_the_queue() {
    let mut board = board();
    let queued = |number, ahead| JobSnapshot {
        reason: Some(JobReason::Behind { ahead }),
        ..numbered(number, JobStatus::Waiting)
    };
    tell(&mut board, 2, &[queued(1, 0)]);
    tell(&mut board, 3, &[queued(2, 1)]);
    board.on_jobs_failed(node(2), SILENT);
    let jobs = list(&mut board, &JobsQuery::default()).jobs;
    assert_eq!(jobs.iter().map(|job| job.position).collect::<Vec<_>>(), [None, Some(1)]);
}

#[test]
fn load_from_before_a_pause_is_awaited_again() {
    let snapshot = mesh(vec![(NodeStatus::Serving, vec![gpu_of("a", "A100", 80)])]);
    let mut board = Board::new("mesh".into(), snapshot, NOW);
    tell(&mut board, 1, &[]);
    board.on_load(node(1), Some(Vec::new()), NOW);
    assert!(board.is_complete(true));
    board.expect_load();
    assert!(!board.is_complete(true) && board.is_complete(false));
}

/// A daemon that has just started does not know the other homes yet.
#[test]
fn the_recent_events_of_a_home_that_answers_late_are_news() {
    let mut board = board();
    let cursor = board.events(&EventsQuery::default()).unwrap().cursor;
    let at = |number, millis| {
        let at = Some(WallTime(millis));
        JobSnapshot { submitted: at, started: at, ended: at, ..numbered(number, JobStatus::Failed) }
    };
    tell(&mut board, 2, &[at(1, 0), at(2, NOW.0 - 5_000)]);
    let events = board.events(&after(&cursor)).unwrap().events;
    let ids: Vec<&str> = events.iter().map(|event| &*event.what.job().unwrap().id).collect();
    assert_eq!(ids, [JobId::from_bits(2).to_string().as_str(); 3]);
}
