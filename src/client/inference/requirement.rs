//! Reads a requirement of PEP 508, as far as needed to tell which package needs which. The node's
//! installer compares the versions.

use std::cmp::Ordering;

use crate::model::torch::split_build;
use crate::model::user_environment::{normalized_name, split_name};

/// Values of platform markers that neither a user's machine nor a node has.
const FOREIGN: [&str; 7] = ["cygwin", "emscripten", "java", "nt", "pypy", "win32", "windows"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Requirement {
    /// Normalized, like the extras.
    pub(super) name: String,
    pub(super) extras: Vec<String>,
    /// Such as `>=2,<3`, or `@ URL`. Empty if any version will do.
    pub(super) specifier: String,
    marker: String,
}

impl Requirement {
    pub(super) fn named(name: &str) -> Self {
        Self { name: normalized_name(name), ..Self::default() }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (requirement, marker) = text.split_once(';').unwrap_or((text, ""));
        let (name, rest) = split_name(requirement.trim());
        if !name.starts_with(|first: char| first.is_ascii_alphanumeric()) {
            return None;
        }

        let (extras, specifier) = split_extras(rest.trim_start());
        // Hashes and other options follow the version.
        let specifier = specifier.split(" --").next().unwrap_or_default();
        Some(Self {
            name: normalized_name(name),
            extras,
            specifier: specifier.trim_matches([' ', '\t', '\\', '(', ')']).to_owned(),
            marker: marker.to_lowercase().replace(['(', ')'], " "),
        })
    }

    /// Whether it has no marker.
    pub(super) fn is_unconditional(&self) -> bool {
        self.marker.trim().is_empty()
    }

    /// The version, if only one is allowed.
    pub(super) fn pinned(&self) -> Option<&str> {
        let version = self.specifier.strip_prefix("==")?.trim();
        (!version.contains([',', '*'])).then_some(version)
    }

    /// Whether it surely allows a version. Only the numbers of releases are compared.
    pub(super) fn allows(&self, version: &str) -> bool {
        let mut clauses = self.specifier.split(',').filter(|clause| !clause.trim().is_empty());
        clauses.all(|clause| clause_allows(clause.trim(), version) == Some(true))
    }

    /// Whether it holds on the user's machine or on a node, for this Python and these extras.
    pub(super) fn applies(&self, python: &str, extras: &[String]) -> bool {
        let alternatives =
            self.marker.split(" or ").map(|part| part.split(" and ").filter_map(Comparison::parse));
        let mut of_extras =
            alternatives.clone().flatten().filter(|clause| clause.variable == "extra").peekable();
        let needs_extra = of_extras.peek().is_some();

        (!needs_extra || of_extras.any(|clause| extras.contains(&normalized_name(clause.value))))
            && alternatives.into_iter().any(|mut all| all.all(|clause| clause.holds(python)))
    }
}

/// `None` for an operator or a version that is not understood here.
fn clause_allows(clause: &str, version: &str) -> Option<bool> {
    let (operator, bound) = clause.split_at(clause.find(|sign: char| sign.is_ascii_digit())?);
    let order = release_numbers(version)?.cmp(&release_numbers(bound)?);
    match operator.trim() {
        "<" => Some(order.is_lt()),
        "<=" => Some(order.is_le()),
        "!=" => Some(order.is_ne()),
        ">=" => Some(order.is_ge()),
        ">" => Some(order.is_gt()),
        _ => None,
    }
}

/// The numbers of a version such as `2.6.0+cu124`, without the zeros at its end.
fn release_numbers(version: &str) -> Option<Vec<u32>> {
    let parts = split_build(version).0.split('.');
    let mut numbers: Vec<u32> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;
    while numbers.pop_if(|number| *number == 0).is_some() {}
    Some(numbers)
}

/// Splits `[a,b]>=1` into its extras and the rest.
pub(super) fn split_extras(text: &str) -> (Vec<String>, &str) {
    match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((extras, rest)) => {
            (extras.split(',').map(|extra| normalized_name(extra.trim())).collect(), rest)
        }
        None => (Vec::new(), text),
    }
}

/// A part of a marker, such as `python_version < "3.11"`.
struct Comparison<'a> {
    variable: &'a str,
    operator: &'a str,
    value: &'a str,
}

impl<'a> Comparison<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (variable, rest) = split_name(text.trim());
        let mut parts = rest.split(['"', '\'']);
        Some(Self { variable, operator: parts.next()?.trim(), value: parts.next()? })
    }

    fn holds(&self, python: &str) -> bool {
        if !matches!(self.variable, "python_version" | "python_full_version") {
            return self.operator != "==" || !FOREIGN.contains(&self.value);
        }
        let minor = |version: &str| version.split('.').nth(1)?.parse::<u32>().ok();
        let order = if self.value.starts_with('3') {
            minor(python).cmp(&minor(self.value))
        } else {
            Ordering::Greater
        };
        match self.operator {
            "<" => order.is_lt(),
            "<=" => order.is_le(),
            "==" => order.is_eq(),
            "!=" => order.is_ne(),
            ">" if self.variable == "python_version" => order.is_gt(),
            _ => order.is_ge(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requirement_has_a_name_extras_and_a_condition() {
        let parsed = Requirement::parse("Ruamel.YAML [a_b, c] (==1.2) --hash=x \\").unwrap();
        assert_eq!((&*parsed.name, parsed.pinned()), ("ruamel-yaml", Some("1.2")));
        assert_eq!(parsed.extras, ["a-b", "c"]);

        for (marker, expected) in [
            ("", true),
            ("sys_platform == 'darwin'", true),
            ("platform_system == \"Windows\"", false),
            ("python_version < '3.11'", false),
            ("python_full_version>='3.9.2'", true),
            ("python_version == '2.7'", false),
            ("extra == 'dev'", false),
            ("(sys_platform == 'linux' or os_name == 'nt') and extra == 'dev'", false),
            ("python_version >= '3.10' and extra == 'Train_All'", true),
        ] {
            let requirement = Requirement::parse(&format!("a; {marker}")).unwrap();
            assert_eq!(requirement.applies("3.11", &["train-all".into()]), expected, "{marker}");
        }
    }
}
