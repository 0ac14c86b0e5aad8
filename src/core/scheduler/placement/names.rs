//! Compares what users type with the names of GPU models and nodes, ignoring case and separators.
//!
//! This runs for every GPU in the mesh with every request, so it does not allocate.

/// Whether a GPU is of the requested model: `rtx-4090`, `RTX_4090` and `4090` all match
/// `NVIDIA GeForce RTX 4090`. A longer name is another model: an `A10` is not an `A100`, an `L40`
/// not an `L40S`, and an `H200` not a `GH200`.
pub fn matches_model(asked: &str, model: &str) -> bool {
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
            ("1g.10gb", "NVIDIA A100-SXM4-80GB MIG 1g.10gb", "NVIDIA A100-SXM4-80GB MIG 2g.10gb"),
        ] {
            assert!(matches_model(asked, same), "{asked} is {same}");
            assert!(!matches_model(asked, other), "{asked} is not {other}");
        }
    }
}
