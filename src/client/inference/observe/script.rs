//! Decides whether a script runs in the user's environment, although it has a `# /// script`
//! comment (PEP 723). `python` ignores that comment, and only tools such as `uv run` follow it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use toml::Value;

use crate::client::inference::facts::{Environment, Origin};
use crate::client::inference::requirement::Requirement;
use crate::client::project::packages::read;

/// The programs that follow the comment with their command `run`.
const RUNNERS: [&str; 4] = ["hatch", "pdm", "pipx", "uv"];

/// The installed packages that the comment needs, or `None` if the comment stays in force.
pub(super) fn packages_in_environment(
    script: &Path,
    command: &[OsString],
    environment: &Environment,
) -> Option<BTreeSet<String>> {
    let text = read(script);
    if is_started_by_runner(&text, command) {
        return None;
    }
    let requirements = requirements(&text).unwrap_or_default();

    // The user cannot run the script in an environment that lacks some of its packages, unless
    // those are optional. The user's own copy of a package shows that. Packages of conda would not
    // reach the node without consent.
    let origin = |requirement: &Requirement| {
        environment.packages.get(&requirement.name).map(|package| &package.origin)
    };
    let origins: Vec<&Origin> = requirements.iter().filter_map(origin).collect();
    let has_own = origins.iter().any(|origin| matches!(origin, Origin::Local(_) | Origin::Url(_)));
    let has_all = environment.has_all(&requirements) && !origins.contains(&&Origin::Conda);
    let is_meant = has_own || has_all;
    is_meant.then(|| environment.needed_by(&requirements).into_iter().map(String::from).collect())
}

fn is_started_by_runner(script: &str, command: &[OsString]) -> bool {
    let is_direct = command.first().is_some_and(|first| first.as_encoded_bytes().ends_with(b".py"));
    let first_line = script.lines().next().filter(|line| is_direct && line.starts_with("#!"));
    let texts = command.iter().filter_map(|word| word.to_str()).chain(first_line);
    let words: Vec<&str> = texts.flat_map(|text| text.split([' ', '/'])).collect();
    words.iter().any(|word| RUNNERS.contains(word)) && words.contains(&"run")
}

/// `None` if the comment is no valid TOML.
fn requirements(script: &str) -> Option<Vec<Requirement>> {
    let lines = script.lines().map(str::trim_end).skip_while(|line| *line != "# /// script");
    let block = lines.skip(1).take_while(|line| *line != "# ///");
    let text: Vec<&str> = block.map(|line| line.trim_start_matches('#')).collect();
    let table = Value::Table(text.join("\n").parse().ok()?);
    Some(super::list::requirements(table.get("dependencies")))
}
