//! Tells from its name whether a file could run by itself on the user's machine.

use super::{Reason, Scope};
use crate::content::checkpoint::is_step;
use crate::fs::kinds::{extension, is_among, is_code, is_hidden, is_tool_cache, words};
use crate::model::files::{ancestors, split};
use crate::model::outside::below_outside;
use crate::runtime::{FROM_TEMPORARY, RESCUED};

/// Folders that package managers fill.
const INSTALLED: &str = "__pypackages__ node_modules site-packages";

/// Words in the names of the Python files that Python, pip or pytest run without being told to.
const RUN_UNASKED: &str = "conftest init main setup sitecustomize test usercustomize";

/// How the names of hidden files end that shells, editors and other tools obey.
const OBEYED: &str = "attributes config env ignore init modules profile rc rules version versions";

/// Words in the names of folders with one checkpoint.
const OF_CHECKPOINTS: &str = "best checkpoint ckpt final last latest";

/// Words in the names of the modules that Transformers saves with a model.
const OF_SAVED_MODULES: &str = "configuration modeling tokenization";

/// Folders in which trackers note the packages of each run. No installer looks there.
const OF_TRACKERS: &str = "mlartifacts mlruns wandb";

/// Whether a tool has written a file or folder for its own use.
pub(crate) fn is_by_product(path: &[u8]) -> bool {
    is_tool_cache(split(path).1)
}

/// Whether a path is in a folder to which a node moves the files from outside of the project.
pub(crate) fn is_from_outside(path: &[u8]) -> bool {
    [FROM_TEMPORARY, RESCUED].iter().any(|name| path.starts_with(name.as_bytes()))
}

/// Why a path may neither be written nor deleted, judged by its names.
pub(super) fn reason_of_name(scope: Scope, path: &[u8]) -> Option<Reason> {
    let of_place = ancestors(path).filter_map(|above| match above {
        _ if below_outside(above) == Some(b"") => {
            (scope == Scope::Plain).then_some(Reason::Outside)
        }
        _ if is_from_outside(above) => Some(Reason::Outside),
        _ if is_among(split(above).1, INSTALLED) => Some(Reason::Installed),
        _ => is_hidden(above).then_some(Reason::Code),
    });
    of_place.last().or_else(|| (is_code(path) && !is_note_of_run(path)).then_some(Reason::Code))
}

/// Whether a hidden file or a source file is one that trainers save with their models, such as
/// `modeling_llama.py`. No project imports modules from a folder with the name of a checkpoint.
pub(super) fn is_part_of_checkpoint(path: &[u8]) -> bool {
    let (folder, name) = split(path);
    let is_in_checkpoint = is_step(folder) || has_word(split(folder).1, OF_CHECKPOINTS);
    match name.strip_prefix(b".").map(<[u8]>::to_ascii_lowercase) {
        Some(rest) => {
            let is_obeyed = OBEYED.split(' ').any(|end| rest.ends_with(end.as_bytes()));
            is_in_checkpoint && !rest.contains(&b'.') && !is_obeyed
        }
        None => {
            let is_of_model = !folder.is_empty() && has_word(name, OF_SAVED_MODULES);
            extension(name) == b"py"
                && !has_word(name, RUN_UNASKED)
                && (is_in_checkpoint || is_of_model)
        }
    }
}

fn has_word(name: &[u8], list: &str) -> bool {
    words(name).any(|word| is_among(word, list))
}

fn is_note_of_run(path: &[u8]) -> bool {
    path.ends_with(b"/requirements.txt")
        && ancestors(split(path).0).skip(1).any(|above| is_among(split(above).1, OF_TRACKERS))
}
