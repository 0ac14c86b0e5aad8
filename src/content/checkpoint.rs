//! Tells from their paths which files of a training are useful only together.

use crate::fs::kinds;
use crate::fs::logs::{is_log, is_record};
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

/// Whether a name is that of a saved model, optimizer or shard. Such a file is of no use beside
/// the files of another save.
pub(crate) fn is_state(file: &[u8]) -> bool {
    let has_word = words(file).any(|word| kinds::is_among(word, STATE_WORDS));
    folder_of(file).is_some()
        && !kinds::is_code(file)
        && (kinds::is_weights(file) || is_shard(file) || has_word && !is_picture_or_text(file))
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

fn is_step_word(word: &[u8]) -> bool {
    STEP_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}
