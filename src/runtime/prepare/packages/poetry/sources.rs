//! The sources of a Poetry project as the named indexes of uv.

use std::collections::BTreeMap;
use std::ffi::OsString;

use toml::Value;

use super::{is_set, name_in, normalized, settings};
use crate::runtime::prepare::packages::{items, text};

fn all(project: &Value) -> &[Value] {
    items(settings(project).and_then(|it| it.get("source")))
}

/// The sources besides PyPI, with their names and addresses.
pub(super) fn named(project: &Value) -> impl Iterator<Item = (String, &str, &Value)> {
    all(project).iter().filter_map(|it| Some((normalized(text(it, "name")?), text(it, "url")?, it)))
}

/// The options for the sources of any package. As in Poetry, the first one with a fitting version
/// counts, and a primary source takes the place of PyPI. An explicit one is among them only if
/// the lock has a package from it that is not `bound`, such as an optional one.
pub(super) fn options(
    project: &Value,
    locked: &[Value],
    bound: &[(String, String)],
) -> Vec<String> {
    let is_primary = |source: &&Value| {
        let priority = text(source, "priority").unwrap_or("primary");
        ["primary", "default"].contains(&priority) && !is_set(source, "secondary")
    };
    let has_pypi = named(project).count() < all(project).len();
    let default = all(project).iter().rfind(is_primary).filter(|_| !has_pypi);
    let option = |(name, url, source)| match default == Some(source) {
        true => format!("--default-index={name}={url}"),
        false => format!("--index={name}={url}"),
    };
    let is_unbound = |it: &&Value| {
        bound.iter().all(|(line, _)| Some(name_in(line)) != text(it, "name").map(normalized))
    };
    let needed: Vec<String> = locked
        .iter()
        .filter(is_unbound)
        .filter_map(|it| text(it.get("source")?, "reference").map(normalized))
        .collect();
    let open = named(project)
        .filter(|it| text(it.2, "priority") != Some("explicit") || needed.contains(&it.0));
    let mut options: Vec<String> = open.map(option).collect();
    if !options.is_empty() {
        options.push("--index-strategy=unsafe-first-match".into());
    }
    options
}

/// The variables of Poetry with the logins of the sources, as those of uv.
pub(super) fn passwords(project: &Value) -> Vec<(String, OsString)> {
    let names = named(project).map(|(name, ..)| name.to_uppercase().replace('-', "_"));
    let parts =
        names.flat_map(|name| ["USERNAME", "PASSWORD"].map(|part| format!("{name}_{part}")));
    let translate =
        |it| Some((format!("UV_INDEX_{it}"), std::env::var_os(format!("POETRY_HTTP_BASIC_{it}"))?));
    parts.filter_map(translate).collect()
}

/// A project for uv in which these requirements come only from their sources.
pub(super) fn binding(project: &Value, bound: &[(String, String)]) -> Option<String> {
    let quoted = |text: &str| Value::from(text).to_string();
    let (mut lines, mut sources) = (Vec::new(), BTreeMap::<_, Vec<String>>::new());
    for (line, source) in bound {
        let Some((index, ..)) = named(project).find(|it| it.0 == normalized(source)) else {
            continue;
        };
        let marker =
            line.split_once(';').map(|(_, marker)| format!(", marker = {}", quoted(marker)));
        let source = format!("{{ index = {}{} }}", quoted(&index), marker.unwrap_or_default());
        let known = sources.entry(name_in(line)).or_default();
        // uv refuses a source without a marker beside any other.
        let has_marker = |it: &String| it.contains(", marker = ");
        if !has_marker(&source) {
            *known = vec![source];
        } else if known.iter().all(|it| has_marker(it) && *it != source) {
            known.push(source);
        }
        lines.push(quoted(line));
    }
    let mut text = format!(
        "[project]\nname = 'gpuvine-job'\nversion = '0'\ndependencies = [{}]\n[tool.uv.sources]\n",
        lines.join(", ")
    );
    text.extend(sources.iter().map(|(name, all)| format!("{name} = [{}]\n", all.join(", "))));
    text.extend(named(project).map(|(name, url, _)| {
        format!(
            "[[tool.uv.index]]\nname = {}\nurl = {}\nexplicit = true\n",
            quoted(&name),
            quoted(url)
        )
    }));
    (!lines.is_empty()).then_some(text)
}
