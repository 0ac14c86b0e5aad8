//! The values of one run of a sweep, and the place of its results.

use super::{Each, Part, Sweep};

/// Most characters of a value in the name of a place, and most bytes of that name.
const SPELLED_MAX: usize = 40;
const PLACE_MAX: usize = 200;

impl Each {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether a word has this name in braces.
    pub(crate) fn is_used_in(&self, word: &[u8]) -> bool {
        replace_names(word, &[(&self.name, String::new())]) != word
    }

    /// A value as part of the name of a folder. It differs from all other values, also on a file
    /// system that ignores case.
    fn spelled(&self, position: u32) -> String {
        let value = self.value(position);
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "+-._".contains(letter);
        let letters = value.chars().map(|letter| if is_plain(letter) { letter } else { '_' });
        let spelled: String = letters.take(SPELLED_MAX).collect();
        let has_twin = self.parts.iter().any(|part| match part {
            Part::Word(other) => *other != value && other.eq_ignore_ascii_case(&value),
            Part::Range(..) => false,
        });
        if spelled == value && !has_twin { spelled } else { format!("{spelled}~{position}") }
    }
}

impl Sweep {
    pub(crate) fn runs(&self) -> u32 {
        self.each.iter().map(Each::len).fold(1, u32::saturating_mul)
    }

    /// For each name, the position of its value in the run with this index.
    fn positions(&self, mut index: u32) -> Vec<(&Each, u32)> {
        let mut positions = Vec::new();
        for each in self.each.iter().rev() {
            positions.insert(0, (each, index % each.len()));
            index /= each.len();
        }
        positions
    }

    /// The names with their values in the run with this index.
    pub(crate) fn values(&self, index: u32) -> Vec<(&str, String)> {
        let positions = self.positions(index).into_iter();
        positions.map(|(each, position)| (each.name(), each.value(position))).collect()
    }

    /// The folder for the results of a run, such as `sweeps/train/lr=0.1,seed=2`.
    pub(crate) fn place(&self, index: u32) -> Option<String> {
        let positions = self.positions(index).into_iter();
        let values = positions.map(|(each, at)| format!("{}={}", each.name, each.spelled(at)));
        let name = values.collect::<Vec<_>>().join(",");
        let name = if name.len() <= PLACE_MAX { name } else { format!("run-{index}") };
        Some(format!("{}/{name}", self.folder.as_ref()?))
    }
}

/// Replaces each `{NAME}` in a word by its value. A shell's `${NAME}` stays.
pub(crate) fn replace_names(word: &[u8], values: &[(&str, String)]) -> Vec<u8> {
    let mut replaced = Vec::new();
    let mut rest = word;
    while let Some((&first, after)) = rest.split_first() {
        let is_variable = word[..word.len() - rest.len()].ends_with(b"$");
        let named = values.iter().filter(|_| first == b'{' && !is_variable);
        let found = named.into_iter().find_map(|(name, value)| {
            Some((value.as_bytes(), after.strip_prefix(name.as_bytes())?.strip_prefix(b"}")?))
        });
        let (bytes, end) = found.unwrap_or((&rest[..1], after));
        replaced.extend_from_slice(bytes);
        rest = end;
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sweep(all: &[&str]) -> Sweep {
        let each = all.iter().map(|text| text.parse().unwrap()).collect();
        Sweep { each, folder: Some("sweeps/train".into()), ..Sweep::default() }
    }

    fn values(text: &str) -> Vec<String> {
        let sweep = sweep(&[text]);
        (0..sweep.runs()).map(|index| sweep.values(index).remove(0).1).collect()
    }

    #[test]
    fn the_last_name_changes_first() {
        let sweep = sweep(&["lr=1e-3,3e-4", "seed=0..2"]);

        assert_eq!(sweep.runs(), 6);
        assert_eq!(sweep.values(4), [("lr", "3e-4".into()), ("seed", "1".into())]);
        assert_eq!(sweep.place(4).unwrap(), "sweeps/train/lr=3e-4,seed=1");
    }

    #[test]
    fn values_are_read_as_people_type_them() {
        for (text, expected) in [
            (" lr = 1e-3 ,\u{a0}3e-4 ", &["1e-3", "3e-4"][..]),
            ("n=-1..1,10", &["-1", "0", "1", "10"]),
            ("n=0,5", &["0", "5"]),
            ("fold=01,02,10", &["01", "02", "10"]),
            ("layers=[64, 64],[8]", &["[64, 64]", "[8]"]),
            (r"betas=0.9\,0.99,0.8\,0.9", &["0.9,0.99", "0.8,0.9"]),
            ("data=../a,2../b,a b", &["../a", "2../b", "a b"]),
        ] {
            assert_eq!(values(text), expected, "{text}");
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, cause) in [
            ("lr=0,001", "a number has a comma"),
            ("lr=0,1,0,2", "0 is there twice; write decimals with a point"),
            ("lr=1,5e-3,1,5e-4", "1 is there twice; write decimals with a point"),
            ("lr=0,1;0,2", "`1;0` is several numbers"),
            ("lr=1e-3 3e-4", "`1e-3 3e-4` is several numbers"),
            ("lr=1e-3,", "a value is empty"),
            ("lr", "expected NAME=VALUES"),
            ("=1", "is not a name"),
            ("lr=0.1..0.5", "not a range of whole numbers"),
            ("seed=2..0", "not a range"),
            ("seed=0...2", "not a range"),
            ("seed=0..99999999999", "at most 20000 runs"),
        ] {
            let told = text.parse::<Each>().unwrap_err();
            assert!(told.contains(cause), "{text}: {told}");
        }
    }

    #[test]
    fn each_run_has_its_own_place_inside_of_the_folder() {
        let long = "x".repeat(300);
        let sweep = sweep(&[&format!("m=a/b,a_b,a b,../..,Adam,adam,{long}1,{long}2,*")]);

        let places = (0..sweep.runs()).map(|index| sweep.place(index).unwrap().to_lowercase());
        let places: std::collections::BTreeSet<_> = places.collect();

        assert_eq!(places.len(), 9);
        assert!(places.iter().all(|place| place.matches('/').count() == 2 && place.len() < 100));
    }

    #[test]
    fn only_the_names_of_the_sweep_are_replaced_and_only_once() {
        let values = [("lr", "{seed}".to_owned()), ("seed", "7".to_owned())];

        let replaced = replace_names(b"{lr}/{seed}{index} ${lr} {{seed}} {lr", &values);

        assert_eq!(replaced, b"{seed}/7{index} ${lr} {7} {lr");
    }
}
