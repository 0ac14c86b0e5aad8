//! Tells from its name whether a file could run by itself on the user's machine.

use super::{Reason, Scope};
use crate::fs::kinds::{extension, is_among, is_code, is_hidden, is_tool_cache, words};
use crate::model::files::{ancestors, split};
use crate::model::outside::below_outside;
use crate::runtime::{FROM_TEMPORARY, RESCUED};

/// Folders that package managers fill.
const INSTALLED: &str = "__pypackages__ node_modules site-packages";

/// Words in the names of the Python files that Python, pip or pytest run without being told to.
const RUN_UNASKED: &str = "conftest init main setup sitecustomize test usercustomize";

/// How the names of hidden files end that shells, editors and other tools obey.
const OBEYED: [&str; 9] =
    ["attributes", "config", "env", "init", "modules", "profile", "rc", "rules", "version"];

/// Folders in which trackers note the packages of each run. No installer looks there.
const OF_TRACKERS: &str = "mlartifacts mlruns wandb";

/// Whether a tool has written a file or folder for its own use.
pub(crate) fn is_by_product(path: &[u8]) -> bool {
    is_tool_cache(split(path).1)
}

/// Why a path may neither be written nor deleted, judged by its names.
pub(super) fn reason_of_name(scope: Scope, path: &[u8]) -> Option<Reason> {
    let of_place = ancestors(path).filter_map(|above| match above {
        _ if below_outside(above) == Some(b"") => {
            (scope == Scope::Plain).then_some(Reason::Outside)
        }
        _ if [FROM_TEMPORARY, RESCUED].iter().any(|name| above.starts_with(name.as_bytes())) => {
            Some(Reason::Outside)
        }
        _ if is_among(split(above).1, INSTALLED) => Some(Reason::Installed),
        _ => is_hidden(above).then_some(Reason::Code),
    });
    of_place.last().or((is_code(path) && !is_note_of_run(path)).then_some(Reason::Code))
}

/// Whether a hidden file or a source file is one that trainers save with their models, such as
/// `.complete` or `modeling_llama.py`.
pub(super) fn is_part_of_checkpoint(path: &[u8]) -> bool {
    let (folder, name) = split(path);
    let is_harmless = match name.strip_prefix(b".") {
        Some(rest) => {
            let rest = rest.to_ascii_lowercase();
            !rest.contains(&b'.') && !OBEYED.iter().any(|end| rest.ends_with(end.as_bytes()))
        }
        None => extension(name) == b"py" && !words(name).any(|word| is_among(word, RUN_UNASKED)),
    };
    is_harmless && !folder.is_empty()
}

fn is_note_of_run(path: &[u8]) -> bool {
    path.ends_with(b"/requirements.txt")
        && ancestors(split(path).0).skip(1).any(|above| is_among(split(above).1, OF_TRACKERS))
}
