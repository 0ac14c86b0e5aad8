//! Stored data survives restarts, crashes and damaged files.

mod damage;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::sync::mpsc;

use zeroize::Zeroizing;

use super::*;
use crate::auth::Use;
use crate::core::jobs::{JobSpec, JobState, StartOptions};
use crate::model::cbor;
use crate::model::id::Attempt;
use crate::model::replica::Holders;
use crate::model::request::{Need, WaitReason};
use crate::model::task::{AttemptId, SharedSpec, TaskSpec};
use crate::model::time::WallTime;

fn spec(argument: &[u8]) -> SharedSpec {
    TaskSpec { args: vec![argument.to_vec().into()], ..TaskSpec::default() }.into()
}

fn record(number: u64) -> JobRecord {
    let id = JobId::from_bits(number);
    JobRecord {
        mandate: None,
        copy_of: None,
        spec: JobSpec {
            id,
            owner: "o".into(),
            in_mesh: false,
            name: "n".into(),
            need: Need::default(),
            task: Some(spec(b"\xff\x00")),
            directory: Some(b"/\xff".to_vec().into()),
            command_line: None,
            submitted: WallTime(1),
            detached: false,
            origin: None,
            secret: 0,
            start: StartOptions::default(),
            priority: 0,
            array: None,
            batch: None,
            gang: None,
            notify: None,
        },
        attempt: AttemptId { job: id, attempt: Attempt(1) },
        key: None,
        state: JobState::Waiting { reason: WaitReason::NoController },
        cancelled: false,
        outdated: false,
        epoch: 0,
        holders: Holders::default(),
        held: false,
        earlier: Vec::new(),
        progress: None,
        gang: None,
    }
}

fn write(store: &Store, what: StoreWrite) {
    let (done, wait) = mpsc::sync_channel(1);
    store.write(what, Some(move || done.send(()).unwrap()));
    wait.recv_timeout(Duration::from_secs(20)).unwrap();
}

#[test]
fn what_was_kept_is_found_again_and_each_start_has_a_higher_number() {
    let folder = tempfile::tempdir().unwrap();
    let (store, loaded) = Store::open(folder.path()).unwrap();
    assert_eq!(loaded.incarnation, Incarnation(1));
    write(&store, StoreWrite::Job(Box::new(record(7))));
    write(&store, StoreWrite::Term(Term(9)));
    write(&store, StoreWrite::Seniority(3));
    let addresses = vec!["/ip4/192.0.2.1/tcp/1".into()];
    let peer = Peer { addresses, seen: WallTime(6), report: None };
    write(&store, StoreWrite::Peer(NodeId([1; 32]), Box::new(peer.clone())));
    let by = vec![Use { node: NodeId([2; 32]), endorsed: true, by_founder: true, at: WallTime(4) }];
    let used = Used { expires: WallTime(5), by };
    write(&store, StoreWrite::Ticket(TicketId([3; 32]), Some(used.clone())));
    write(&store, StoreWrite::Ticket(TicketId([4; 32]), Some(used.clone())));
    write(&store, StoreWrite::Ticket(TicketId([4; 32]), None));
    drop(store);
    let (_store, loaded) = Store::open(folder.path()).unwrap();
    assert_eq!((loaded.incarnation, loaded.term), (Incarnation(2), Term(9)));
    assert_eq!(loaded.jobs, [record(7)]);
    assert_eq!(loaded.seniority, Some(3));
    assert_eq!(loaded.peers, [(NodeId([1; 32]), peer)]);
    assert_eq!(loaded.tickets, [(TicketId([3; 32]), used)]);
}

/// Copies a state folder as it would be if its daemon was killed now.
fn killed(folder: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    fs::create_dir(copy.path().join("database")).unwrap();
    for name in ["fence", "database/log", "journal"] {
        fs::copy(folder.join(name), copy.path().join(name)).unwrap();
    }
    copy
}

/// The daemon offered a job to a node, and was killed before the next commit.
#[test]
fn what_an_offer_waited_for_survives_the_daemon() {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(folder.path()).unwrap();
    write(&store, StoreWrite::Job(Box::new(record(6))));
    write(&store, StoreWrite::Job(Box::new(record(7))));
    // From now on the database cannot be written.
    let in_the_way = folder.path().join("fence.new");
    fs::remove_file(&in_the_way).unwrap();
    fs::create_dir(&in_the_way).unwrap();
    store.write(StoreWrite::Term(Term(9)), None::<fn()>);
    let cancelled = JobRecord { cancelled: true, ..record(7) };
    store.write(StoreWrite::ForgetJob(JobId::from_bits(6)), None::<fn()>);
    store.write(StoreWrite::Job(Box::new(cancelled.clone())), None::<fn()>);
    store.write(StoreWrite::Job(Box::new(record(8))), None::<fn()>);
    store.journaled().blocking_recv().unwrap();
    let left = killed(folder.path());
    assert_eq!(Store::open(left.path()).unwrap().1.jobs, [cancelled, record(8)]);
    // The last item may be incomplete when the daemon is killed.
    let left = killed(folder.path());
    let journal = left.path().join("journal");
    let whole = fs::read(&journal).unwrap();
    fs::write(&journal, &whole[..whole.len() - 1]).unwrap();
    assert_eq!(Store::open(left.path()).unwrap().1.jobs.len(), 1);
    // After a power failure, jobs may have changed since the last commit. They stay marked after
    // another start.
    let left = killed(folder.path());
    fs::remove_file(left.path().join("journal")).unwrap();
    for _ in 0..2 {
        let (_store, loaded) = Store::open(left.path()).unwrap();
        assert!(!loaded.jobs.is_empty() && loaded.jobs.iter().all(|job| job.outdated));
    }
}

#[test]
fn a_journal_does_not_grow_without_end() {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(folder.path()).unwrap();
    let mut large = record(7);
    large.spec.directory = Some(vec![7; 1 << 20].into());
    let (mut size, mut writes) = (0, 0);
    // A slow disk may need several tries.
    while fs::metadata(folder.path().join("journal")).unwrap().len() >= size {
        size = fs::metadata(folder.path().join("journal")).unwrap().len();
        write(&store, StoreWrite::Job(Box::new(large.clone())));
        writes += 1;
        assert!(writes < 1_000, "{size}");
    }
    drop(store);
    assert_eq!(Store::open(folder.path()).unwrap().1.jobs, [large]);
}

#[test]
fn the_database_does_not_grow_without_end_also_if_it_is_restarted_often() {
    let folder = tempfile::tempdir().unwrap();
    let mut large = record(7);
    for round in 0..40 {
        let (store, _) = Store::open(folder.path()).unwrap();
        large.spec.task = Some(spec(&vec![round; 1 << 17]));
        write(&store, StoreWrite::Job(Box::new(large.clone())));
    }
    let [first, copy] =
        log::NAMES.map(|it| fs::read(folder.path().join("database").join(it)).unwrap());
    assert!(first.len() < 2 << 20 && first == copy, "{}", first.len());
    assert_eq!(Store::open(folder.path()).unwrap().1.jobs, [large]);
}

#[test]
fn a_disk_that_failed_is_tried_again_and_nothing_is_told_before() {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(folder.path()).unwrap();
    write(&store, StoreWrite::Term(Term(8)));
    let in_the_way = folder.path().join("fence.new");
    fs::remove_file(&in_the_way).unwrap();
    fs::create_dir(&in_the_way).unwrap();
    let (done, wait) = mpsc::sync_channel(1);
    store.write(StoreWrite::Term(Term(9)), Some(move || done.send(()).unwrap()));
    // A second request must not make the first one look saved.
    store.write(StoreWrite::Term(Term(9)), None::<fn()>);
    assert!(wait.recv_timeout(Duration::from_millis(200)).is_err());
    fs::remove_dir(&in_the_way).unwrap();
    wait.recv_timeout(Duration::from_secs(20)).unwrap();
    drop(store);
    assert_eq!(Store::open(folder.path()).unwrap().1.term, Term(9));
}

/// After 16,384 changes, the next ones were dropped, and nobody repeated them: their homes never
/// acknowledged an outcome again.
#[test]
fn no_change_is_lost_however_many_wait_for_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(folder.path()).unwrap();
    write(&store, StoreWrite::Term(Term(8)));
    let in_the_way = folder.path().join("fence.new");
    fs::remove_file(&in_the_way).unwrap();
    fs::create_dir(&in_the_way).unwrap();
    store.write(StoreWrite::Term(Term(9)), None::<fn()>);
    let changes: Vec<JobRecord> = (0..10).map(record).collect();
    for change in changes.iter().cycle().take(40_000) {
        store.write(StoreWrite::Job(Box::new(change.clone())), None::<fn()>);
    }
    let (done, wait) = mpsc::sync_channel(1);
    let last = JobRecord { cancelled: true, ..record(10) };
    store.write(StoreWrite::Job(Box::new(last.clone())), Some(move || done.send(()).unwrap()));
    store.journaled().blocking_recv().unwrap();
    fs::remove_dir(&in_the_way).unwrap();
    wait.recv_timeout(Duration::from_secs(20)).unwrap();
    drop(store);
    let jobs = Store::open(folder.path()).unwrap().1.jobs;
    assert_eq!(jobs, [changes, vec![last]].concat());
}

/// While the disk fails, jobs come and go.
#[test]
fn removals_that_wait_for_the_disk_are_limited() {
    let mut group = Group::default();
    group.add(StoreWrite::Job(Box::new(record(1))), None);
    for job in 2..200_000 {
        group.add(StoreWrite::ForgetJob(JobId::from_bits(job)), None);
    }
    assert!(group.changes.len() < 100_000);
    assert_eq!(group.changes[0], StoreWrite::Job(Box::new(record(1))));
}

#[test]
fn two_daemons_never_share_a_folder() {
    let folder = tempfile::tempdir().unwrap();
    let _store = Store::open(folder.path()).unwrap();
    assert!(matches!(Store::open(folder.path()), Err(StoreError::Busy(_))));
}

#[test]
fn a_damaged_fence_stops_the_node_and_says_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    drop(Store::open(folder.path()).unwrap());
    fs::write(folder.path().join("fence"), b"short").unwrap();
    assert!(matches!(Store::open(folder.path()), Err(StoreError::File { .. })));
}

#[test]
fn a_secret_is_made_once_and_read_only_if_nobody_else_can() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("key");
    assert!(secret::read(&path).unwrap().is_none());
    secret::create(&path, &Zeroizing::new([7; 32])).unwrap();
    assert_eq!(*secret::read(&path).unwrap().unwrap(), [7; 32]);
    let again = secret::create(&path, &Zeroizing::new([8; 32])).unwrap_err();
    assert!(again.to_string().ends_with("already exists"), "{again}");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    let error = secret::read(&path).unwrap_err();
    assert!(error.to_string().contains("chmod 600"), "{error}");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();

    let link = folder.path().join("link");
    symlink(&path, &link).unwrap();
    assert!(matches!(secret::read(&link), Err(StoreError::File { .. })));
    fs::write(&path, "").unwrap();
    assert!(secret::read(&path).unwrap_err().to_string().contains("is not a gpuvine secret"));
}

#[test]
fn of_too_many_peers_the_one_that_was_seen_longest_ago_is_forgotten() {
    let folder = tempfile::tempdir().unwrap();
    let peer = |number: usize, seen: usize| {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&number.to_le_bytes());
        let peer = Peer { seen: WallTime(seen as u64), ..Peer::default() };
        StoreWrite::Peer(NodeId(id), Box::new(peer))
    };
    let all = (0..PEERS_MAX).map(|number| peer(number, PEERS_MAX - number)).collect();
    write_once(folder.path(), |_| all).unwrap();
    write_once(folder.path(), |_| vec![peer(PEERS_MAX, PEERS_MAX)]).unwrap();
    let mut left = Vec::new();
    write_once(folder.path(), |loaded| {
        left = loaded.peers.iter().map(|(_, peer)| peer.seen.0).collect();
        Vec::new()
    })
    .unwrap();
    left.sort_unstable();
    assert_eq!((left.len(), left[0], left[PEERS_MAX - 1]), (PEERS_MAX, 2, PEERS_MAX as u64));
}

/// Before, each change of a job wrote up to 2 MiB of arguments and environment again.
#[test]
fn what_jobs_run_is_stored_once_until_the_last_of_them_has_ended() {
    let folder = tempfile::tempdir().unwrap();
    let store_and_load = |jobs: &[JobRecord]| {
        let writes = || jobs.iter().map(|job| StoreWrite::Job(Box::new(job.clone()))).collect();
        write_once(folder.path(), |_| writes()).unwrap();
        Database::open(folder.path()).unwrap().0.compact().unwrap();
        let (_, loaded) = Database::open(folder.path()).unwrap();
        assert_eq!(loaded.jobs[..jobs.len()], *jobs);
        loaded.specs.len()
    };
    let ended = |mut job: JobRecord| {
        job.spec.task = None;
        job
    };
    let mut other = record(9);
    other.spec.task = Some(spec(b"other"));
    assert_eq!(store_and_load(&[record(7), record(8), other]), 2);
    assert_eq!(store_and_load(&[ended(record(7))]), 2);
    assert_eq!(store_and_load(&[ended(record(7)), ended(record(8))]), 1);
    write_once(folder.path(), |_| vec![StoreWrite::ForgetJob(JobId::from_bits(9))]).unwrap();
    Database::open(folder.path()).unwrap().0.compact().unwrap();
    assert!(Database::open(folder.path()).unwrap().1.specs.is_empty());
}

#[test]
fn a_copy_that_was_made_before_the_first_start_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let [one, copy] = ["one", "copy"].map(|name| root.path().join(name));
    fs::create_dir(&one).unwrap();
    write_once(&one, |_| Vec::new()).unwrap();
    assert!(
        std::process::Command::new("cp").arg("-R").args([&one, &copy]).status().unwrap().success()
    );
    assert!(matches!(Store::open(&copy), Err(StoreError::Copy { .. })));
    assert!(Store::open(&one).is_ok());
}

/// They contain the whole spec, in the field that now has only the directory.
#[test]
fn jobs_of_an_older_version_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let chdir = Some(b"/data".to_vec().into());
    let command = TaskSpec { args: vec![b"train".to_vec().into()], chdir, ..TaskSpec::default() };
    let mut old = ciborium::Value::serialized(&record(7)).unwrap();
    let (_, spec) = &mut old.as_map_mut().unwrap()[0];
    let fields = spec.as_map_mut().unwrap();
    fields.retain(|(name, _)| !matches!(name.as_text(), Some("task" | "command")));
    fields.push(("command".into(), ciborium::Value::serialized(&command).unwrap()));
    let mut row = Vec::new();
    ciborium::into_writer(&old, &mut row).unwrap();
    let database = redb::Database::create(folder.path().join("gpuvine.redb")).unwrap();
    let write = database.begin_write().unwrap();
    let jobs = redb::TableDefinition::<u64, &[u8]>::new("jobs");
    write.open_table(jobs).unwrap().insert(7, row.as_slice()).unwrap();
    write.commit().unwrap();
    assert!(matches!(Store::open(folder.path()), Err(StoreError::Busy(_))));
    drop(database);
    let mut expected = JobRecord { outdated: true, ..record(7) };
    (expected.spec.task, expected.spec.directory) = (None, command.chdir);
    assert_eq!(Store::open(folder.path()).unwrap().1.jobs, [expected]);
    // That version must not start without them.
    assert!(redb::Database::create(folder.path().join("gpuvine.redb")).is_err());
}

/// It would take records that it cannot read for damaged ones, and end the tasks.
#[test]
fn a_folder_of_a_newer_version_is_refused_and_left_alone() {
    let folder = tempfile::tempdir().unwrap();
    drop(Store::open(folder.path()).unwrap());
    let path = folder.path().join("database");
    log::Log::create(&path, [Ok(cbor::encode(&23))]).unwrap();
    fs::write(folder.path().join("journal"), "of a newer version").unwrap();
    let why = format!("{:#}", anyhow::Error::new(Store::open(folder.path()).unwrap_err()));
    assert!(why.contains(path.to_str().unwrap()) && why.contains("install"), "{why}");
    assert_eq!(fs::read(folder.path().join("journal")).unwrap(), b"of a newer version");
}

/// Up to version 0.1, a peer was stored as a list of addresses.
#[test]
fn peers_of_an_older_version_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let database = redb::Database::create(folder.path().join("gpuvine.redb")).unwrap();
    let write = database.begin_write().unwrap();
    let addresses = vec!["/ip4/192.0.2.1/tcp/1".to_owned()];
    let record = cbor::encode(&addresses);
    let table = redb::TableDefinition::<&[u8], &[u8]>::new("peers");
    write.open_table(table).unwrap().insert([1; 32].as_slice(), record.as_slice()).unwrap();
    write.commit().unwrap();
    drop(database);
    let (_store, loaded) = Store::open(folder.path()).unwrap();
    assert_eq!(loaded.peers, [(NodeId([1; 32]), Peer { addresses, ..Peer::default() })]);
}
