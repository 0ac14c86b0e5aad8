//! Translates Poetry's notation for versions, such as `^1.2`, into that of pip (PEP 440).

use crate::model::order::Order as _;

/// The operators that may begin a condition. Longer ones come first.
const OPERATORS: [&str; 11] = ["===", "==", "!=", "~=", ">=", "<=", ">", "<", "=", "^", "~"];

/// An operator of PEP 440 and a version.
type Condition = (&'static str, String);

/// The specifiers for a constraint. They cannot express `a || b`, so that becomes the range from
/// the start of `a` to the end of `b`.
pub(super) fn specifiers(constraint: &str) -> Option<String> {
    let conditions = match &alternatives(constraint)?[..] {
        [only] => only.clone(),
        all => {
            let bound = |conditions: &[Condition], side: &'static str| {
                conditions.iter().find_map(|(operator, version)| match *operator {
                    "==" if !version.ends_with('*') => Some((side, version.clone())),
                    _ if operator.starts_with(&side[..1]) => Some((*operator, version.clone())),
                    _ => None,
                })
            };
            let mut all = all.to_vec();
            all.order_by_key(|conditions| conditions.first().map(|(_, version)| numbers(version)));
            bound(all.first()?, ">=").into_iter().chain(bound(all.last()?, "<=")).collect()
        }
    };
    let written = conditions.iter().map(|(operator, version)| format!("{operator}{version}"));
    Some(written.collect::<Vec<_>>().join(","))
}

/// A marker (PEP 508) that is true for the versions of Python in a constraint.
pub(super) fn python_marker(constraint: &str) -> Option<String> {
    let condition = |(operator, version): &Condition| {
        let name =
            if numbers(version).len() > 2 { "python_full_version" } else { "python_version" };
        format!("{name} {operator} '{version}'")
    };
    let alternative = |conditions: &Vec<Condition>| match &conditions[..] {
        [] => "python_version >= '0'".to_owned(),
        all => format!("({})", all.iter().map(condition).collect::<Vec<_>>().join(" and ")),
    };
    Some(alternatives(constraint)?.iter().map(alternative).collect::<Vec<_>>().join(" or "))
}

fn alternatives(constraint: &str) -> Option<Vec<Vec<Condition>>> {
    constraint.replace("||", "|").split('|').map(conditions).collect()
}

/// Conditions that must all hold. Commas or spaces separate them.
fn conditions(mut rest: &str) -> Option<Vec<Condition>> {
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let mut conditions = Vec::new();
    loop {
        rest = rest.trim_start_matches(is_separator);
        if rest.is_empty() {
            return Some(conditions);
        }
        let operator = OPERATORS.into_iter().find(|it| rest.starts_with(it)).unwrap_or_default();
        rest = rest[operator.len()..].trim_start();
        let (version, next) = rest.split_at(rest.find(is_separator).unwrap_or(rest.len()));
        rest = next;
        if version == "*" {
            continue;
        }
        let version = version.trim_start_matches('v');
        let numbers = numbers(version);
        let last = numbers.len().checked_sub(1)?;
        // The part of the version that must not change.
        let fixed = match operator {
            "^" => numbers.iter().position(|number| *number > 0).unwrap_or(last),
            "~" => last.min(1),
            "" | "=" | "==" => {
                conditions.push(("==", version.to_owned()));
                continue;
            }
            "!=" => {
                conditions.push((operator, version.to_owned()));
                continue;
            }
            _ => {
                conditions.push((operator, version.trim_end_matches(".*").to_owned()));
                continue;
            }
        };
        let end = numbers[..fixed].iter().copied().chain([numbers[fixed].saturating_add(1)]);
        let end: Vec<String> = end.map(|number| number.to_string()).collect();
        conditions
            .extend([(">=", version.trim_end_matches(".*").to_owned()), ("<", end.join("."))]);
    }
}

/// The numbers at the start of a version: 1, 2 and 0 for `1.2.0rc1`.
fn numbers(version: &str) -> Vec<u64> {
    let release = version.split(|c: char| !c.is_ascii_digit() && c != '.').next();
    release.unwrap_or_default().split('.').map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constraints_mean_what_they_mean_in_poetry() {
        for (constraint, expected) in [
            ("^1.2.3", ">=1.2.3,<2"),
            ("^0.2.3", ">=0.2.3,<0.3"),
            ("^0.0.3", ">=0.0.3,<0.0.4"),
            ("^0.0", ">=0.0,<0.1"),
            ("^2.0.0rc1", ">=2.0.0rc1,<3"),
            ("~1.2.3", ">=1.2.3,<1.3"),
            ("~1", ">=1,<2"),
            ("~=1.2", "~=1.2"),
            ("*", ""),
            ("1.*", "==1.*"),
            ("2.4.0+cpu", "==2.4.0+cpu"),
            (">= 1.2, < 1.5 !=1.3.*", ">=1.2,<1.5,!=1.3.*"),
            ("^3.8 || ~2.7", ">=2.7,<4"),
            ("1.0 || 1.4", ">=1.0,<=1.4"),
        ] {
            assert_eq!(specifiers(constraint).unwrap(), expected, "{constraint}");
        }
        assert_eq!(specifiers("latest"), None);
        let marker = "(python_version < '3.8') or (python_full_version >= '3.9.1')";
        assert_eq!(python_marker("<3.8 || >=3.9.1").unwrap(), marker);
    }
}
