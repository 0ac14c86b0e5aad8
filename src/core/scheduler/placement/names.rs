//! Compares what users type with the names of GPU models and nodes, ignoring case and separators.
//!
//! This runs for every GPU in the mesh with every request, so it does not allocate.

use crate::model::card::card_memory;
use crate::model::filter::{Filter, Text};
use crate::model::report::Gpu;
use crate::model::request::Need;

/// Form factors that the driver always puts into the name of a model.
const FORM_FACTORS: [&str; 6] = ["PCIe", "NVL", "SFF", "SXM2", "SXM3", "SXM4"];

/// Whether a GPU is of the requested model: `rtx-4090`, `RTX_4090` and `4090` all match
/// `NVIDIA GeForce RTX 4090`. A longer name is another model: an `A10` is not an `A100`, an `L40`
/// not an `L40S`, and an `H200` not a `GH200`.
///
/// As in SkyPilot and Modal, the memory and the form factor may follow the model in any order:
/// `A100-80GB` and `A100-80GB-SXM` match `NVIDIA A100-SXM4-80GB`.
pub fn matches_model(asked: &str, model: &str) -> bool {
    is_in_name(asked, model) || matches_cloud_name(asked, model, 0)
}

/// Like [`matches_model`], but also for a GPU whose name does not say how much memory it has.
pub(super) fn matches_gpu(asked: &str, gpu: &Gpu) -> bool {
    is_in_name(asked, &gpu.model) || matches_cloud_name(asked, &gpu.model, gpu.memory_bytes)
}

/// Whether a model matches only by a spelling that controllers up to 0.2 do not know.
#[cfg(feature = "daemon")]
pub(crate) fn is_later_spelling(asked: &str, model: &str) -> bool {
    matches_model(asked, model) && !is_in_name(asked, model)
}

/// Whether a need names this GPU by such a spelling.
pub(crate) fn has_later_spelling(need: &Need, gpu: &Gpu) -> bool {
    let is_later = |asked: &str| matches_gpu(asked, gpu) && !is_in_name(asked, &gpu.model);
    need.model.as_deref().is_some_and(is_later)
        || need.filter.as_ref().is_some_and(|filter| any_model(filter, &is_later))
}

/// Whether a test holds for any model that a condition names.
fn any_model(filter: &Filter, test: &dyn Fn(&str) -> bool) -> bool {
    match filter {
        Filter::All(parts) | Filter::Any(parts) => parts.iter().any(|part| any_model(part, test)),
        Filter::Not(part) => any_model(part, test),
        Filter::Text(Text::Model, _, asked) | Filter::Word(asked) => test(asked),
        Filter::Text(..) | Filter::Number(..) => false,
    }
}

/// Compares the suffixes of a name such as `A100-80GB-SXM` one by one. Such a name means a whole
/// card, never a MIG slice.
fn matches_cloud_name(mut asked: &str, model: &str, memory_bytes: u64) -> bool {
    let is_whole_card = |name: &str| {
        plain(name).next().is_some() && is_in_name(name, model) && !model.contains(" MIG ")
    };
    if asked.eq_ignore_ascii_case("B200+") {
        return is_whole_card("B300");
    }
    let mut is_sff = false;
    while let Some((name, suffix)) = asked.rsplit_once(['-', '_', ' ']) {
        let is = |word: &str| suffix.eq_ignore_ascii_case(word);
        is_sff |= is("SFF");
        let has_it = match gigabytes(suffix) {
            Some(size) => {
                let named = model.split(['-', ' ']).find_map(gigabytes);
                size == named.unwrap_or_else(|| card_memory(memory_bytes) >> 30)
            }
            None if is("SXM") || is("SXM5") => is_in_name(suffix, model) || is_unmarked_sxm(model),
            None => {
                // An `RTX4000-Ada` is another card than an `RTX 4000 SFF Ada`.
                let is_known = FORM_FACTORS.into_iter().any(is) || is_sff && is("Ada");
                is_known && is_in_name(suffix, model)
            }
        };
        if !has_it || is_whole_card(name) {
            return has_it;
        }
        asked = name;
    }
    false
}

/// The size in a word such as `80GB` or `80g`.
fn gigabytes(word: &str) -> Option<u64> {
    let number = word.strip_suffix(['B', 'b']).unwrap_or(word).strip_suffix(['G', 'g'])?;
    number.parse().ok().filter(|size| *size > 0)
}

/// The driver names the form factor of these models only if it is not SXM.
fn is_unmarked_sxm(model: &str) -> bool {
    let has = |word: &str| is_in_name(word, model);
    ["H100", "H200", "H800", "B200"].into_iter().any(has) && !has("PCIe") && !has("NVL")
}

/// Whether the requested text is a part of the model's name.
fn is_in_name(asked: &str, model: &str) -> bool {
    has_parts(asked, model, |before, found, after| {
        let is_digit = |c: char| c.is_ascii_digit();
        let continues_before = match found.starts_with(is_digit) {
            true => before.ends_with(is_digit),
            false => before.ends_with(char::is_alphanumeric),
        };
        // A word may be cut, as in `sxm` and `80g`, but a number may not.
        let continues_after = found.ends_with(is_digit) && after.starts_with(char::is_alphanumeric);
        !continues_before && !continues_after
    })
}

/// Whether a name contains the requested text anywhere.
pub(super) fn contains(asked: &str, name: &str) -> bool {
    has_parts(asked, name, |_, _, _| true)
}

/// Whether each part of `asked` is in a name, at a place that `fits`: it gets the text before that
/// place, at it, and after it.
fn has_parts(asked: &str, name: &str, fits: fn(&str, &str, &str) -> bool) -> bool {
    // Slurm writes `a100_3g.20gb` for a slice of an `A100-SXM4-40GB MIG 3g.20gb`.
    asked.split('_').all(|part| {
        let is_at = |(at, _)| {
            let (before, rest) = name.split_at(at);
            let Some(len) = matched_len(rest, part) else { return false };
            fits(before, &rest[..len], &rest[len..])
        };
        plain(part).next().is_none() || plain(name).any(is_at)
    })
}

/// How many bytes at the start of a text are equal to `beginning`.
fn matched_len(text: &str, beginning: &str) -> Option<usize> {
    let mut found = plain(text);
    plain(beginning).try_fold(0, |_, (_, wanted)| {
        let (at, _) = found.next().filter(|(_, found)| *found == wanted)?;
        Some(text.ceil_char_boundary(at + 1))
    })
}

/// The characters of a name that are compared, with their places.
fn plain(text: &str) -> impl Iterator<Item = (usize, char)> {
    let compared = text.char_indices().filter(|(_, c)| c.is_alphanumeric());
    compared.flat_map(|(at, c)| c.to_lowercase().map(move |lower| (at, lower)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_name_is_another_model() {
        for (asked, same, other) in [
            ("a10", "NVIDIA A10", "NVIDIA A100-SXM4-80GB"),
            ("a10", "A10-24G", "NVIDIA A10G"),
            ("a100", "NVIDIA A100 80GB PCIe", "NVIDIA RTX A1000"),
            ("a40", "NVIDIA A40", "NVIDIA RTX A4000"),
            ("l4", "NVIDIA L4", "NVIDIA L40"),
            ("l40", "NVIDIA L40", "NVIDIA L40S"),
            ("t4", "Tesla T4", "NVIDIA T400 4GB"),
            ("h20", "NVIDIA H20", "NVIDIA H200"),
            ("h200", "NVIDIA H200 NVL", "NVIDIA GH200 480GB"),
            ("80g", "NVIDIA A100-SXM4-80GB", "NVIDIA GH200 480GB"),
            ("a100_sxm", "NVIDIA A100-SXM4-80GB", "NVIDIA A100 80GB PCIe"),
            ("4090", "RTX4090", "NVIDIA GeForce RTX 4090D"),
            ("rtx4090", "NVIDIA GeForce RTX 4090", "NVIDIA GeForce RTX 4080"),
            ("A100-80GB", "NVIDIA A100-SXM4-80GB", "NVIDIA A100-SXM4-40GB"),
            ("A100-80GB", "NVIDIA A100 80GB PCIe", "NVIDIA A100-SXM4-80GB MIG 1g.10gb"),
            ("A100-40GB", "NVIDIA A100-PCIE-40GB", "NVIDIA A100-SXM4-80GB MIG 3g.40gb"),
            ("A100-80GB-SXM", "NVIDIA A100-SXM4-80GB", "NVIDIA A100 80GB PCIe"),
            ("a100-pcie", "NVIDIA A100 80GB PCIe", "NVIDIA A100-SXM4-80GB"),
            ("H100-SXM", "NVIDIA H100 80GB HBM3", "NVIDIA H100 PCIe"),
            ("H100-80GB-SXM", "NVIDIA H100 80GB HBM3", "NVIDIA H100 NVL"),
            ("H200-SXM", "NVIDIA H200", "NVIDIA H200 NVL"),
            ("H100!", "NVIDIA H100 PCIe", "NVIDIA H200"),
            ("B200+", "NVIDIA B300 SXM6 AC", "NVIDIA GB300"),
            ("V100-32GB", "Tesla V100-SXM2-32GB", "Tesla V100-SXM2-16GB"),
            ("A10G", "NVIDIA A10G", "NVIDIA A10"),
            ("L40S", "NVIDIA L40S", "NVIDIA L40"),
            ("RTX-6000", "Quadro RTX 6000", "NVIDIA RTX A6000"),
            ("RTX-PRO-6000", "NVIDIA RTX PRO 6000 Blackwell", "NVIDIA RTX 6000 Ada"),
            ("RTX4000-Ada", "NVIDIA RTX 4000 Ada", "NVIDIA RTX 4000 SFF Ada"),
            ("RTX4000-Ada-SFF", "NVIDIA RTX 4000 SFF Ada", "NVIDIA RTX 4000 Ada"),
            ("1g.10gb", "NVIDIA A100-SXM4-80GB MIG 1g.10gb", "NVIDIA A100-SXM4-80GB MIG 2g.10gb"),
        ] {
            assert!(matches_model(asked, same), "{asked} is {same}");
            assert!(!matches_model(asked, other), "{asked} is not {other}");
        }
    }
}
