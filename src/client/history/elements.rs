//! Chooses the elements of an array that run again.

use std::collections::BTreeSet;

use super::Part;
use crate::api::ArrayView;
use crate::client::Error;
use crate::model::array::{Array, Indexes};

/// Which elements the user wants.
#[derive(Debug, Default)]
pub(crate) enum Elements {
    /// Those that have failed or were cancelled.
    #[default]
    Unsuccessful,
    All,
    Named(Array),
}

impl Elements {
    /// The new array after one that has ended, which may have been a `part` itself. Also returns
    /// which part of the first array that is, unless it stands alone.
    pub(crate) fn choose(
        self,
        view: &ArrayView,
        part: Option<&Part>,
    ) -> Result<(Array, Option<Part>), Error> {
        let old = view.spec.parse::<Array>().map_err(std::io::Error::other)?;
        let whole = part.map_or(&old.indexes, |part| &part.whole).clone();
        let earlier = part.into_iter().flat_map(|part| part.left.iter().copied());
        let listed = unsuccessful(view, &old.indexes);
        let is_known = listed.is_some();
        let mut left = listed.unwrap_or_else(|| each(&old.indexes).collect());
        left.extend(earlier);
        let refuse = |told: &str| {
            Error::usage(told).hint("name the elements with --array, or repeat all with --all")
        };
        let (indexes, at_once) = match self {
            Self::All => (whole.clone(), old.at_once),
            Self::Named(named) => (named.indexes, named.at_once.or(old.at_once)),
            Self::Unsuccessful if !is_known => {
                return Err(refuse("the array has too many failed elements to list them all"));
            }
            Self::Unsuccessful if left.len() == whole.len() as usize => {
                (whole.clone(), old.at_once)
            }
            Self::Unsuccessful => {
                let indexes = first_that_fit(&left);
                (indexes.ok_or_else(|| refuse("all elements have succeeded"))?, old.at_once)
            }
        };
        let is_part = each(&whole).any(|index| indexes.position(index).is_none());
        if is_part && let Some(index) = each(&indexes).find(|it| whole.position(*it).is_none()) {
            let told = format!("the array {whole} has no element {index}");
            return Err(Error::usage(told).hint("submit new elements with `gpuvine run --array`"));
        }
        let left = left.into_iter().filter(|index| indexes.position(*index).is_none()).collect();
        Ok((Array { indexes, at_once }, is_part.then_some(Part { whole, left })))
    }
}

fn each(indexes: &Indexes) -> impl Iterator<Item = u32> {
    (0..indexes.len()).filter_map(|position| indexes.get(position))
}

/// The elements that have not succeeded. `None` if the home does not list them all.
fn unsuccessful(view: &ArrayView, all: &Indexes) -> Option<BTreeSet<u32>> {
    if view.succeeded == 0 {
        return Some(each(all).collect());
    }
    let failed = view.failures.iter().map(|failure| &failure.indexes);
    let lists = failed.chain([&view.cancelled_indexes, &view.waiting_indexes]);
    let mut found = BTreeSet::new();
    // A list may have more ranges than `Indexes` can.
    for range in lists.flat_map(|list| list.split_terminator(',')) {
        for index in each(&range.parse::<Indexes>().ok()?) {
            if all.position(index).is_none() || !found.insert(index) {
                return None;
            }
        }
    }
    (found.len() + view.succeeded as usize == all.len() as usize).then_some(found)
}

/// As many of the lowest indexes as one array can have. `None` if there are none.
fn first_that_fit(indexes: &BTreeSet<u32>) -> Option<Indexes> {
    let indexes = Vec::from_iter(indexes.iter().copied());
    let runs = indexes.chunk_by(|one, next| one + 1 == *next);
    let ranges: Vec<_> = runs.map(|run| format!("{}-{}", run[0], run[run.len() - 1])).collect();
    let first = |count: usize| ranges[..count].join(",").parse::<Indexes>().ok();
    let counts = Vec::from_iter(1..=ranges.len());
    first(counts.partition_point(|count| first(*count).is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(spec: &str, succeeded: usize, failed: &str) -> ArrayView {
        let view = serde_json::json!({
            "spec": spec, "waiting": 0, "running": 0, "succeeded": succeeded, "failed": 0,
            "cancelled": 0, "failures": [{"indexes": failed, "exit_code": 1, "reason": ""}],
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn failures_that_do_not_fit_into_one_array_are_left_for_the_next() {
        let failed: Vec<u32> = (2..202).map(|number| number * number).collect();
        let list = failed.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        let view = ended("0-49999%4", 49_800, &list);
        let (first, part) = Elements::Unsuccessful.choose(&view, None).unwrap();
        let view = ended(&first.to_string(), 128, "");
        let (second, part) = Elements::Unsuccessful.choose(&view, part.as_ref()).unwrap();
        assert_eq!(Vec::from_iter(each(&first.indexes).chain(each(&second.indexes))), failed);
        assert_eq!((second.at_once, part.unwrap().left), (Some(4), Vec::new()));
    }

    #[test]
    fn an_incomplete_or_wrong_list_of_failures_is_not_used() {
        for list in ["3", "3,3", "3,77", "3,x"] {
            assert!(Elements::Unsuccessful.choose(&ended("0-9", 8, list), None).is_err(), "{list}");
        }
    }
}
