//! Which files of two nodes count, for the states in which a save can be seen.

use super::JobPhase::{Failed, Running, Stopped, Succeeded};
use super::*;
use crate::fs::stamp::SECOND;
use crate::model::files::{Kind, Manifest};

const NOW: i64 = 100 * SECOND;

/// Each word is `PATH@TIME`, and the time is also the content. With `!`, the file is empty.
fn manifest(words: &str) -> Manifest {
    let mut entries = Vec::new();
    for (path, time) in words.split(' ').filter_map(|word| word.split_once('@')) {
        let size = if time.ends_with('!') { 0 } else { 100 };
        let hash = hash(time.as_bytes());
        let kind = Kind::File { hash, size, executable: false, private: false };
        let modified = Some(time.trim_end_matches('!').parse::<i64>().unwrap() * SECOND);
        entries.push(Entry { modified, ..Entry::new(path, kind) });
    }
    entries.sort_by(|one, other| one.path.cmp(&other.path));
    Manifest { entries, removed: marked(words, '-'), growing: Vec::new() }
}

fn marked(words: &str, mark: char) -> Vec<ByteBuf> {
    words.split(' ').filter_map(|word| word.strip_prefix(mark)).map(ByteBuf::from).collect()
}

/// `-PATH` was deleted, and `~PATH` is being written.
fn part(given: &str, words: &str) -> Part {
    let mut listing = Listing { manifest: manifest(words).into(), ..Listing::default() };
    let given = manifest(given);
    listing.appendix.rank =
        Some(RankReport { given, started: 10 * SECOND, now: NOW, ..RankReport::default() });
    Part { listing, busy: marked(words, '~'), received: NOW }
}

fn describe(parts: &[Part], phase: JobPhase) -> String {
    let Listing { manifest, left_out, .. } =
        combine(parts, phase, &Selection::everything()).listing;
    manifest.check().unwrap();

    let mut words = Vec::new();
    for file in manifest.entries.iter().filter(|entry| entry.kind != Kind::Folder) {
        words.push(format!("{}@{}", file.path.escape_ascii(), file.modified.unwrap() / SECOND));
    }
    words.extend(manifest.removed.iter().map(|path| format!("-{}", path.escape_ascii())));
    words.extend(left_out.iter().map(|(path, _)| format!("~{}", path.escape_ascii())));
    words.join(" ")
}

#[track_caller]
fn check(phase: JobPhase, given: &str, nodes: [&str; 2], expected: &str) {
    assert_eq!(describe(&nodes.map(|words| part(given, words)), phase), expected);
}

#[test]
fn equal_files_count_once_and_the_first_node_has_the_name() {
    check(Succeeded, "", ["a@20 b@20", "a@20 b@30 c@30"], "a@20 b@20 b.rank-1@30 c@30");
}

#[test]
fn a_change_on_one_node_counts_for_the_untouched_copies_of_the_others() {
    let given = "old@1 s0@1 s1@1";
    check(Succeeded, given, ["-old s0@20 s1@1", "old@1 s0@1 s1@20"], "s0@20 s1@20 -old");
}

#[test]
fn a_new_step_counts_when_each_node_has_its_part() {
    let given = "step1/s0@1 step1/s1@1";
    check(Running, given, ["step2/s0@20 -step1/s0", ""], "~step2");
    check(Running, "", ["step2/s0@20 a.log@20", "~step2"], "a.log@20 ~step2");
    check(Failed, given, ["step2/s0@20", "step2/s1@20!"], "~step2");
    check(Failed, given, ["step2/s0@20", "step2/s1@99"], "step2/s0@20 step2/s1@99");
    check(Failed, "", ["step1/shard0@20", ""], "~step1");
    check(Stopped, "", ["step2/shard0@30", "step1/shard1@20"], "~step1 ~step2");
    check(Succeeded, given, ["step2/s0@20", ""], "step2/s0@20");
}

#[test]
fn the_rest_of_a_step_that_the_first_node_has_deleted_is_no_result() {
    check(Running, "", ["step10/s0@30", "step9/s1@20 step10/s1@30"], "step10/s0@30 step10/s1@30");
}

#[test]
fn shards_that_are_overwritten_are_those_of_one_step() {
    check(Running, "d/s0@1 d/s1@1", ["d/s0@20 d/step@20", ""], "~d");
    check(Running, "", ["d/s0@20", "~d/s1"], "~d");
    check(Failed, "", ["exp1/s0@99", "exp1/s1@70"], "~exp1");
    check(Running, "", ["d/s0@80", "d/s1@70"], "d/s0@80 d/s1@70");
    check(Stopped, "", ["d/s0@99", "d/s1@90"], "d/s0@99 d/s1@90");
    check(Failed, "", ["d/s0@99", "d/s1@11"], "d/s0@99 d/s1@11");
    check(Failed, "", ["d/shard0@99", "d/shard1@11"], "~d");
}

#[test]
fn a_checkpoint_of_torch_is_whole_if_its_metadata_is_the_last_file() {
    check(Failed, "", ["d/0.distcp@20", "d/1.distcp@20"], "~d");
    check(Failed, "", ["d/.metadata@20 d/0.distcp@21", "d/1.distcp@20"], "~d");
    check(Stopped, "", ["d/.metadata@20 d/0.distcp@20", "d/1.distcp@30"], "~d");
    let whole = "d/.metadata@99 d/0.distcp@70 d/1.distcp@99";
    check(Failed, "", ["d/.metadata@99 d/0.distcp@70", "d/1.distcp@99"], whole);
}

#[test]
fn a_checkpoint_without_collectives_is_whole_if_each_rank_has_its_own_metadata() {
    let part =
        |rank: u8, time: u8| format!("d/__{rank}.metadata@{time} d/__{rank}_0.distcp@{time}");
    let first = part(0, 99);
    let second = part(1, 99);
    check(Failed, "", [&first, &second], &format!("{first} {second}"));

    check(Failed, "", [&first, ""], "~d");
    check(Failed, "", [&first, "d/__1_0.distcp@99"], "~d");
    check(Failed, "", [&first, "d/__1.metadata@70 d/__1_0.distcp@99"], "~d");
    check(Failed, "", [&first, &part(1, 70)], "~d");
}

#[test]
fn a_wrong_clock_does_not_look_like_another_step() {
    let mut behind = part("", "d/s1@70");
    behind.listing.appendix.rank.as_mut().unwrap().now -= 29 * SECOND;
    assert_eq!(describe(&[part("", "d/s0@99"), behind], Running), "d/s0@99 d/s1@70");
}

#[test]
fn a_checkpoint_of_the_first_node_alone_is_not_held_back() {
    check(Failed, "d/m100@1", ["d/m200@99 -d/m100", ""], "d/m200@99 -d/m100");
    check(Stopped, "e1/s0@1 e1/s1@1", ["e2/s0@99!", "e2/s1@99"], "e2/s0@99 e2/s1@99");
    check(Running, "d/last@1", ["d/last@99", "d/env@11"], "d/env@11 d/last@99");
    check(Running, "run1/e1@1 run1/e2@1 run1/e3@1", ["run2/e1@99", ""], "run2/e1@99");
}

#[test]
fn without_a_node_no_shard_replaces_another() {
    let missing = Part::missing(1, &StreamError::Closed.into());
    let first = part("", "d/s0@20 e/epoch10@20 latest@20 loss.csv@20 -old");
    assert_eq!(describe(&[first, missing], Failed), "e/epoch10@20 loss.csv@20 ~ ~d");
}
