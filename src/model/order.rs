//! Sorted lists and maps that are quick to compile.
//!
//! The sorts of the standard library are compiled again for each closure, with about 30 functions
//! each. So is the sort within each `collect()` into a `BTreeMap`. Use the standard library only
//! where a profile shows that the sort takes time.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Stable sorts that share one copy of the algorithm.
pub(crate) trait Order<T> {
    /// Like [`slice::sort_by`].
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|one, other| key(one).cmp(&key(other)));
    }

    /// Like [`slice::sort_by_cached_key`].
    fn order_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> Order<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let swaps = sorting_swaps(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        for (one, other) in swaps {
            self.swap(one, other);
        }
    }

    fn order_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        let keys: Vec<K> = self.iter().map(key).collect();
        let swaps = sorting_swaps(self.len(), &mut |one, other| keys[one].cmp(&keys[other]));
        for (one, other) in swaps {
            self.swap(one, other);
        }
    }
}

/// The swaps that sort a list. `compare` gets the indexes of two items.
fn sorting_swaps(
    len: usize,
    compare: &mut dyn FnMut(usize, usize) -> Ordering,
) -> Vec<(usize, usize)> {
    // For each position, the index of the item that belongs there.
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|one, other| compare(*one, *other));

    // This follows each cycle of the permutation. A finished position becomes its own source.
    let mut swaps = Vec::new();
    for start in 0..len {
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swaps.push((position, source));
            position = source;
        }
    }
    swaps
}

/// Collects pairs into a map without a sort.
pub(crate) trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// As with `collect()`, the last value of a key wins.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_short_list_gets_the_order_of_the_standard_library() {
        for len in 0..=5 {
            for digits in 0..5_u32.pow(len) {
                let list: Vec<_> = (0..len).map(|at| (digits / 5_u32.pow(at) % 5, at)).collect();
                let mut expected = list.clone();
                expected.sort_by_key(|(key, _)| *key);

                let mut sorted = list.clone();
                sorted.order_by_key(|(key, _)| *key);
                assert_eq!(sorted, expected);

                let mut sorted = list.clone();
                sorted.order_by_cached_key(|(key, _)| *key);
                assert_eq!(sorted, expected);

                assert_eq!(list.iter().copied().collect_map(), BTreeMap::from_iter(list));
            }
        }
    }
}
