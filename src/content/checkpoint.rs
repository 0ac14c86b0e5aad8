//! Tells from their paths which files of a training are useful only together.

use crate::fs::kinds;
use crate::fs::logs::{is_log, is_record};
use crate::fs::stamp::SECOND;
use crate::model::files::{ancestors, split};

/// A file of this size takes seconds on a slow connection.
pub(crate) const LARGE_FILE: u64 = 8_000_000;

/// Of the results that the user's machine has, smaller files are uploaded again.
pub(crate) const LENT_FILE_MIN: u64 = 500_000;

/// The words in the names that trainers give to the folder of one checkpoint.
const STEP_WORDS: [&str; 9] =
    ["checkpoint", "ck", "ckpt", "epoch", "global", "iter", "iteration", "step", "tmp"];

const SHARD_WORDS: [&[u8]; 4] = [b"distcp", b"rank", b"rng", b"shard"];

const STATE_WORDS: &str = "checkpoint ckpt last model opt optim optimizer state states weights";

/// The words in the names of the parts that a training needs to go on, and in those of the models
/// that it saves only now and then.
const TRAINING_WORDS: &str = "opt optim optimizer rng scaler scheduler";
const OCCASIONAL_WORDS: &str = "best final";

/// A folder for one checkpoint is filled within so many seconds.
pub(super) const FILLED_WITHIN_SECS: i64 = 600;

/// Most files of one checkpoint whose times are compared with each other.
const COMPARED_MAX: usize = 256;

/// A file that a job may have overwritten, with its modification times in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overwritten<'a> {
    pub(super) path: &'a [u8],
    /// The time in the last whole checkpoint.
    pub(super) before: i64,
    /// The same as `before` if the job has not written the file since.
    pub(super) now: i64,
}

/// Whether a file has a part that is useful only beside its model, such as the optimizer.
pub(crate) fn is_of_training(file: &[u8]) -> bool {
    has_word(file, TRAINING_WORDS) && (is_state(file) || kinds::is_binary_data(file))
}

/// Whether a job has stopped between two files of one folder that it saves together, such as a
/// model and its optimizer.
pub(super) fn is_torn(files: &[Overwritten<'_>]) -> bool {
    let parts = files.iter().filter(|file| {
        let is_piece = is_shard(file.path) || split_model(file.path).is_some();
        (is_state(file.path) || is_of_training(file.path))
            && !has_word(file.path, OCCASIONAL_WORDS)
            && (!is_numbered(file.path) || is_piece && step_of(file.path).is_none())
    });
    let parts: Vec<_> = parts.take(COMPARED_MAX).collect();

    let is_behind = |old: &Overwritten<'_>, new: &Overwritten<'_>| {
        let delay = old.before.saturating_sub(new.before);
        // A file that has followed the other one last time is much older this time.
        let has_turned = delay > 0 && new.now.saturating_sub(old.now) / 3 > delay.max(SECOND / 3);
        let are_of_one_model =
            || split_model(old.path).is_some_and(|model| split_model(new.path) == Some(model));
        delay.saturating_abs() <= FILLED_WITHIN_SECS * SECOND
            && (is_of_training(old.path) || is_of_training(new.path) || are_of_one_model())
            && (old.now == old.before || has_turned)
    };
    let mut written = parts.iter().filter(|file| file.now != file.before);
    written.any(|new| parts.iter().any(|old| is_behind(old, new)))
}

/// The folder of the checkpoint to which a file belongs. Logs belong to none.
pub(crate) fn folder_of(file: &[u8]) -> Option<&[u8]> {
    let parent = split(file).0;
    match ancestors(parent).filter(|folder| is_step(folder)).last() {
        _ if is_log(file) => None,
        None if is_record(file) => None,
        step => step.or(Some(parent)),
    }
}

/// Whether a folder has a name such as `checkpoint-500` or `global_step500`.
pub(crate) fn is_step(folder: &[u8]) -> bool {
    is_numbered(folder) && words(folder).next().is_some() && words(folder).all(is_step_word)
}

/// The number of the step in a name such as `model-epoch3-rank0.pt`.
pub(crate) fn step_of(file: &[u8]) -> Option<&[u8]> {
    let name = split(file).1;
    let parts: Vec<_> =
        name.chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit()).collect();
    parts
        .windows(2)
        .find(|pair| words(pair[0]).last().is_some_and(is_step_word))
        .map(|pair| pair[1])
}

/// Whether a name has only digits, as the steps of Orbax do.
pub(crate) fn is_number(path: &[u8]) -> bool {
    !path.is_empty() && split(path).1.iter().all(u8::is_ascii_digit)
}

pub(crate) fn is_numbered(path: &[u8]) -> bool {
    split(path).1.iter().any(u8::is_ascii_digit)
}

/// Whether a file names the latest checkpoint, as those of DeepSpeed and Megatron do.
pub(super) fn is_pointer(file: &[u8]) -> bool {
    split(file).1.starts_with(b"latest")
}

/// Whether a name says that it is the part of one process, as `shard-0.pt` does.
pub(super) fn is_shard(path: &[u8]) -> bool {
    is_numbered(path) && words(path).any(|word| SHARD_WORDS.contains(&word))
}

/// For a name such as `model-00001-of-00002.safetensors`, the start and the end, which are the same
/// for all files of that model.
pub(super) fn split_model(file: &[u8]) -> Option<(&str, &str)> {
    let (start, end) = str::from_utf8(split(file).1).ok()?.rsplit_once("-of-")?;
    let is_digit = |letter: char| letter.is_ascii_digit();
    (start.ends_with(is_digit) && end.starts_with(is_digit))
        .then(|| (start.trim_end_matches(is_digit), end))
}

/// Whether a name is that of a saved model, optimizer or shard. Such a file is of no use beside
/// the files of another save.
pub(crate) fn is_state(file: &[u8]) -> bool {
    folder_of(file).is_some()
        && !kinds::is_code(file)
        && (kinds::is_weights(file)
            || is_shard(file)
            || has_word(file, STATE_WORDS) && !is_picture_or_text(file))
}

fn is_picture_or_text(file: &[u8]) -> bool {
    kinds::is_among(kinds::extension(file), "gif html jpeg jpg json md pdf png svg yaml yml")
}

/// A path without its digits. It is the same for all steps and for all shards.
pub(super) fn letters(path: &[u8]) -> Vec<u8> {
    path.iter().copied().filter(|byte| !byte.is_ascii_digit()).collect()
}

fn words(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    kinds::words(split(path).1)
}

fn has_word(path: &[u8], list: &str) -> bool {
    words(path).any(|word| kinds::is_among(word, list))
}

fn is_step_word(word: &[u8]) -> bool {
    STEP_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_is_torn_if_a_part_of_the_last_one_is_left() {
        // Each file has its times before and now, in seconds.
        for (first, second, expected) in [
            (("model.pt", 0, 60), ("optimizer.pt", 1, 1), true),
            (("model.pt", 1, 1), ("optimizer.pt", 0, 60), true),
            (("model.pt", 0, 120), ("optimizer.pt", 1, 61), true),
            (("model.pt", 0, 60), ("optimizer.pt", 1, 90), false),
            (("model.pt", 0, 61), ("optimizer.pt", 1, 60), false),
            (("model.pt", 0, 9_000), ("optimizer.pt", -5_000, -5_000), false),
            (("last.pt", 0, 60), ("ema.pt", 1, 1), false),
            (("model.pt", 0, 60), ("best_optimizer.pt", 1, 1), false),
            (("model.pt", 0, 60), ("optimizer-3.pt", 1, 1), false),
            (("model-1-of-2.bin", 0, 60), ("model-2-of-2.bin", 1, 1), true),
            (("model-1-of-2.bin", 0, 60), ("model-2-of-2.bin", 1, 61), false),
            (("model-1-of-2.bin", 0, 60), ("model-3-of-3.bin", 1, 1), false),
            (("model-2-of-2.safetensors", 0, 60), ("optimizer.pt", 1, 1), true),
        ] {
            let files = [first, second].map(|(path, before, now)| Overwritten {
                path: path.as_bytes(),
                before: before * SECOND,
                now: now * SECOND,
            });
            assert_eq!(is_torn(&files), expected, "{first:?} {second:?}");
        }
    }
}
