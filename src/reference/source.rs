//! Reads what the generator cannot import: doc comments, and the values of private constants.

use std::path::Path;

use anyhow::{Context as _, Result, bail};

use super::ROOT;

/// The functions that a constant may call, and the factor of each. Times are in seconds.
const CALLS: [(&str, f64); 5] = [
    ("Self", 1.0),
    ("Duration::from_millis", 0.001),
    ("Duration::from_secs", 1.0),
    ("Duration::from_mins", 60.0),
    ("Duration::from_hours", 3_600.0),
];

/// The operators of a constant, by rising precedence.
const OPERATORS: [&[&str]; 3] = [&[" << "], &[" + ", " - "], &[" * ", " / "]];

/// The text of a file below `src`.
pub(super) fn read(file: &str) -> Result<String> {
    let path = Path::new(ROOT).join("src").join(file);
    std::fs::read_to_string(path).with_context(|| format!("cannot read src/{file}"))
}

/// A field of a struct, or a variant of an enum.
pub(super) struct Member {
    pub(super) name: String,
    /// The doc comment, in one line.
    pub(super) comment: String,
}

/// The members of a type such as `struct Config`, except for those that serde skips.
pub(super) fn members(file: &str, item: &str) -> Result<Vec<Member>> {
    let text = read(file)?;
    let (_, body) = text.split_once(&format!(" {item} {{\n")).context("the type is missing")?;

    let mut members = Vec::new();
    let mut comment = Vec::new();
    let mut is_skipped = false;
    for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
        if let Some(words) = line.strip_prefix("///") {
            comment.push(words.trim());
        } else if line == "#[serde(skip)]" {
            is_skipped = true;
        } else if line.ends_with(',') && !line.starts_with("//") {
            let declaration = line.split([':', ',']).next().unwrap_or_default();
            let name = declaration.rsplit(' ').next().unwrap_or_default();
            if comment.is_empty() {
                bail!("`{name}` in src/{file} needs a doc comment");
            }
            if !is_skipped {
                members.push(Member { name: name.into(), comment: comment.join(" ") });
            }
            comment.clear();
            is_skipped = false;
        }
    }
    Ok(members)
}

/// Evaluates `FILE: EXPRESSION`. The expression has numbers, constants of that file, and operators
/// without parentheses. If a constant refers to another file, name both files.
pub(super) fn value(quotation: &str) -> Result<f64> {
    let (files, expression) = quotation.split_once(": ").context("expected `FILE: EXPRESSION`")?;
    let texts: Vec<String> = files.split(' ').map(read).collect::<Result<_>>()?;
    evaluate(expression, &texts.concat())
}

fn evaluate(expression: &str, source: &str) -> Result<f64> {
    if let Some((function, argument)) = expression.split_once('(') {
        let call = CALLS.iter().find(|(name, _)| *name == function);
        let (_, factor) = call.with_context(|| format!("cannot evaluate `{expression}`"))?;
        return Ok(factor * evaluate(argument.trim_end_matches(')'), source)?);
    }

    for level in OPERATORS {
        let found = level.iter().filter_map(|sign| Some((expression.rfind(sign)?, *sign)));
        let Some((at, sign)) = found.max() else { continue };
        let left = evaluate(&expression[..at], source)?;
        let right = evaluate(&expression[at + sign.len()..], source)?;
        return Ok(match sign.trim() {
            "<<" => left * right.exp2(),
            "+" => left + right,
            "-" => left - right,
            "*" => left * right,
            _ => left / right,
        });
    }

    match expression.replace('_', "").parse() {
        Ok(number) => Ok(number),
        Err(_) => evaluate(definition(expression, source)?, source),
    }
}

/// The expression that defines a constant in Rust or JavaScript.
fn definition<'a>(name: &str, source: &'a str) -> Result<&'a str> {
    let starts = [format!("const {name}:"), format!("const {name} =")];
    let found = starts.iter().find_map(|start| source.find(start));
    let at = found.with_context(|| format!("there is no constant `{name}`"))?;

    let statement = source[at..].split(';').next().unwrap_or_default();
    let (_, expression) = statement.split_once('=').context("the constant has no value")?;
    Ok(expression.trim())
}

#[test]
fn constants_are_evaluated_as_the_compiler_does() -> Result<()> {
    let source = "const A: u64 = 1 + 2 * 3 << 1;\nconst AB: Duration = Duration::from_mins(A / 2);";
    assert_eq!(evaluate("A", source)?, 14.0);
    assert_eq!(evaluate("AB - 1_000 / 10 * 2", source)?, 220.0);
    assert!(evaluate("B", source).is_err());
    assert!(evaluate("2 * (A + 1)", source).is_err());
    Ok(())
}
