//! A small database is cut off at every byte, and has every bit flipped.

use test_support::effort;

use super::*;
use crate::core::jobs::Rejection;

/// A database with some commits.
struct Sample {
    folder: tempfile::TempDir,
    bytes: Vec<u8>,
    /// Where each commit ends, the one with the format first.
    ends: Vec<usize>,
    /// The file that says so.
    end: Vec<u8>,
}

fn ended() -> JobRecord {
    let state = JobState::Rejected { why: Rejection::Cancelled, at: WallTime(2) };
    JobRecord { state, spec: JobSpec { task: None, ..record(7).spec }, ..record(7) }
}

impl Sample {
    fn new() -> Self {
        // Each start flushes the files.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let (mut database, _) = Database::open(folder.path()).unwrap();
        let read = || fs::read(folder.path().join("database/log")).unwrap();
        let mut ends = vec![read().len()];
        let job = |record| StoreWrite::Job(Box::new(record));
        for change in [job(record(7)), StoreWrite::Seniority(3), job(ended()), job(record(8))] {
            database.write(&[change], Incarnation(1), Term(9)).unwrap();
            ends.push(read().len());
        }
        Self {
            bytes: read(),
            ends,
            end: fs::read(folder.path().join("database/end")).unwrap(),
            folder,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join("database").join(name)
    }

    fn open_with(&self, files: [&[u8]; 2]) -> Loaded {
        for (name, bytes) in log::NAMES.iter().zip(files) {
            fs::write(self.path(name), bytes).unwrap();
        }
        fs::write(self.path("end"), &self.end).unwrap();
        Database::open(self.folder.path()).unwrap().1
    }

    /// The file, cut off at each byte.
    fn cuts(&self) -> impl Iterator<Item = (usize, Vec<u8>)> {
        (0..self.bytes.len()).map(|at| (at, self.bytes[..at].to_vec()))
    }

    /// The file with each bit flipped, and the byte that has it.
    fn flips(&self) -> impl Iterator<Item = (usize, Vec<u8>)> {
        (0..self.bytes.len() * 8).map(|bit| {
            let mut bytes = self.bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            (bit / 8, bytes)
        })
    }

    /// The number of the commit with this byte.
    fn commit(&self, at: usize) -> usize {
        self.ends.partition_point(|end| *end <= at)
    }
}

#[test]
fn any_damage_to_one_file_is_named_and_repaired_and_loses_nothing() {
    let sample = Sample::new();
    let jobs = [ended(), record(8)];
    for (index, name) in log::NAMES.into_iter().enumerate() {
        for (at, damaged) in sample.cuts().chain(sample.flips()).step_by(effort(7, 1)) {
            let mut files = [sample.bytes.as_slice(); 2];
            files[index] = &damaged;
            let loaded = sample.open_with(files);
            assert_eq!(loaded.jobs, jobs, "{name} at {at}");
            assert_eq!((loaded.seniority, loaded.term), (Some(3), Term(9)), "{name} at {at}");
            assert_eq!(fs::read(sample.path(name)).unwrap(), sample.bytes, "{name} at {at}");
            // A short copy is usual after a crash.
            let is_usual = index == 1 && damaged.len() < sample.bytes.len();
            let is_named = loaded.notes.concat().contains(&format!("/{name} was damaged"));
            assert_eq!(is_named, !is_usual, "{name} at {at}");
        }
    }
    println!("{} bytes in each file", sample.bytes.len());
}

#[test]
fn the_same_flipped_bit_in_both_files_loses_one_commit_and_no_job_runs_again() {
    let sample = Sample::new();
    for (at, damaged) in sample.flips().step_by(effort(7, 1)) {
        let (loaded, commit) = (sample.open_with([&damaged; 2]), sample.commit(at));
        let (ids, notes) =
            (loaded.jobs.iter().map(|job| job.spec.id.bits()), loaded.notes.concat());
        let expected: &[u64] = match commit {
            3 => &[8],
            4 => &[7],
            _ => &[7, 8],
        };
        assert_eq!(ids.collect::<Vec<_>>(), expected, "{at}");
        assert_eq!(loaded.seniority.is_none(), commit == 2, "{at}");
        assert_eq!(notes.contains(&JobId::from_bits(7).to_string()), commit == 3, "{at}: {notes}");
        assert!(notes.contains("damaged-1"), "{at}: {notes}");
        assert_eq!(fs::read(sample.path("damaged-1/log")).unwrap(), damaged);
        fs::remove_dir_all(sample.path("damaged-1")).unwrap();
    }
}

#[test]
fn if_both_files_are_cut_off_what_is_before_the_cut_is_kept() {
    let sample = Sample::new();
    for (at, damaged) in sample.cuts() {
        let (loaded, commit) = (sample.open_with([&damaged; 2]), sample.commit(at));
        assert_eq!(loaded.seniority.is_some(), commit > 2, "{at}");
        assert_eq!(loaded.jobs.contains(&ended()), commit > 3, "{at}");
        assert!(loaded.notes.concat().contains("damaged-1"), "{at}");
        assert!(loaded.jobs.iter().all(|job| job.state.is_ended()), "{at}: it would run again");
        let again = Database::open(sample.folder.path()).unwrap().1;
        assert_eq!((again.jobs, again.notes), (loaded.jobs, Vec::new()), "{at}");
        let _ = fs::remove_dir_all(sample.path("damaged-1"));
    }
}

#[test]
fn a_commit_that_a_crash_has_interrupted_is_not_damage() {
    let sample = Sample { end: Vec::new(), ..Sample::new() };
    let before = &sample.bytes[..sample.ends[3]];
    for (at, begun) in sample.cuts().skip(before.len()) {
        let loaded = sample.open_with([&begun, before]);
        assert_eq!((loaded.jobs, loaded.notes), (vec![ended()], Vec::new()), "{at}");
    }
}

#[test]
fn the_counters_do_not_decrease_if_the_database_is_lost() {
    let sample = Sample::new();
    let before = Store::open(sample.folder.path()).unwrap().1.incarnation;
    sample.open_with([b""; 2]);
    let loaded = Store::open(sample.folder.path()).unwrap().1;
    assert!(loaded.incarnation > before && loaded.term == Term(9));
}

#[test]
fn other_bytes_after_the_end_of_the_copy_lose_nothing() {
    let sample = Sample::new();
    let loaded = sample.open_with([&sample.bytes, &[&sample.bytes[..], &[0; 99]].concat()]);
    assert_eq!(loaded.jobs, [ended(), record(8)]);
}

/// A service can have `--join`, which opens the database before the daemon does.
#[test]
fn damage_that_another_command_has_found_is_named_by_the_daemon() {
    let sample = Sample::new();
    fs::write(sample.path("log"), "").unwrap();
    write_once(sample.folder.path(), |_| Vec::new()).unwrap();
    assert!(Store::open(sample.folder.path()).unwrap().1.notes[0].contains("/log was damaged"));
}

/// Before the fix, the older file replaced the newer one.
#[test]
fn one_file_from_a_backup_is_repaired_and_two_are_used() {
    let (sample, backup) = (Sample::new(), Sample::new());
    let old = &backup.bytes[..backup.ends[1]];
    assert_eq!(sample.open_with([old, &sample.bytes]).jobs, [ended(), record(8)]);
    assert_eq!(sample.open_with([old; 2]).jobs, [record(7)]);
}

#[test]
fn a_damaged_length_is_ignored() {
    let mut sample = Sample::new();
    for bit in 0..sample.end.len() * 8 {
        sample.end[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(sample.open_with([&sample.bytes; 2]).jobs, [ended(), record(8)]);
        sample.end[bit / 8] ^= 1 << (bit % 8);
    }
}

#[test]
fn one_file_is_enough_to_notice_a_loss() {
    let sample = Sample::new();
    log::NAMES.iter().for_each(|name| fs::remove_file(sample.path(name)).unwrap());
    assert!(!Database::open(sample.folder.path()).unwrap().1.notes.is_empty());
    let sample = Sample { end: Vec::new(), ..sample };
    assert!(!sample.open_with([&sample.bytes[..sample.bytes.len() - 1]; 2]).notes.is_empty());
}
