//! Slurm's lists of nodes, such as `gpu[01-03,7],login`.

use crate::model::order::Order as _;
use crate::model::text::name_order;

/// Most names in a list.
const NAMES_MAX: usize = 65_536;

/// The names in a list.
///
/// # Errors
/// If a range cannot be read, or the list is too long.
pub(crate) fn expand(list: &str) -> Result<Vec<String>, String> {
    let wrong = || format!("`{list}` is not a list of at most {NAMES_MAX} nodes like gpu[1-3],x");
    let (mut names, mut open) = (Vec::new(), vec![String::new()]);
    let mut rest = list;
    loop {
        let end = rest.find(['[', ',', ' ', '\n']).unwrap_or(rest.len());
        open.iter_mut().for_each(|name| name.push_str(&rest[..end]));
        rest = &rest[end..];
        if let Some(inner) = rest.strip_prefix('[') {
            let (ranges, after) = inner.split_once(']').ok_or_else(wrong)?;
            let numbers = numbers(ranges).ok_or_else(wrong)?;
            if names.len() + open.len() * numbers.len() > NAMES_MAX {
                return Err(wrong());
            }
            let with = |name: &String| numbers.iter().map(|it| format!("{name}{it}")).collect();
            open = open.iter().flat_map(|name| -> Vec<String> { with(name) }).collect();
            rest = after;
            continue;
        }
        names.extend(open.into_iter().filter(|name| !name.is_empty()));
        let Some(next) = rest.get(1..) else { return Ok(names) };
        (open, rest) = (vec![String::new()], next);
    }
}

/// The numbers of `01-03,7`, each as wide as the first of its range.
fn numbers(ranges: &str) -> Option<Vec<String>> {
    let mut numbers = Vec::new();
    for range in ranges.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (width, first, last) = (first.len(), first.parse::<u32>().ok()?, last.parse().ok()?);
        if last < first || numbers.len() + (last - first) as usize >= NAMES_MAX {
            return None;
        }
        numbers.extend((first..=last).map(|number| format!("{number:0width$}")));
    }
    Some(numbers)
}

pub(crate) fn sorted<T: AsRef<str>>(mut names: Vec<T>) -> Vec<T> {
    names.order_by_cached_key(|name| name_order(name.as_ref()));
    names
}

/// The shortest list with these names in this order.
pub(crate) fn compress(names: &[impl AsRef<str>]) -> String {
    let split = |name: &str| name.trim_end_matches(|it: char| it.is_ascii_digit()).len();
    let names = names.iter().map(|name| name.as_ref().split_at(split(name.as_ref())));
    let names: Vec<(&str, &str)> = names.collect();
    let has_number = |it: &(&str, &str)| it.1.parse::<u32>().is_ok();
    let groups = names.chunk_by(|a, b| a.0 == b.0 && has_number(a) && has_number(b));
    let group = |group: &[(&str, &str)]| match group {
        [(prefix, number)] => format!("{prefix}{number}"),
        _ => {
            let numbers: Vec<&str> = group.iter().map(|(_, number)| *number).collect();
            format!("{}[{}]", group[0].0, ranges(&numbers))
        }
    };
    groups.map(group).collect::<Vec<_>>().join(",")
}

/// `1-3,7` for these numbers.
pub(crate) fn ranges(numbers: &[impl AsRef<str>]) -> String {
    let follows = |a: &str, b: &str| {
        let width = a.len();
        a.parse::<u32>().is_ok_and(|a| format!("{:0width$}", u64::from(a) + 1) == b)
    };
    let runs = numbers.chunk_by(|a, b| follows(a.as_ref(), b.as_ref())).map(|run| match run {
        [first, .., last] => format!("{}-{}", first.as_ref(), last.as_ref()),
        _ => run[0].as_ref().to_owned(),
    });
    runs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn lists_of_nodes_have_ranges() {
        let names = expand("gpu[08-10,3],login,r[1-2]n[1-2]").unwrap();
        assert_eq!(names.join(" "), "gpu08 gpu09 gpu10 gpu3 login r1n1 r1n2 r2n1 r2n2");
        assert_eq!(compress(&names), "gpu[08-10,3],login,r1n[1-2],r2n[1-2]");
        for wrong in ["n[", "n[2-1]", "n[a]", "n[0-4000000000]", "n[0-999][0-999]"] {
            assert!(expand(wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_list_has_the_names_that_it_was_made_of(
            names in prop::collection::vec("[ab][0-2]{0,2}", 0..12),
        ) {
            prop_assert_eq!(expand(&compress(&names)), Ok(names));
        }
    }
}
