//! Reads which packages the project's list installs.

use std::collections::BTreeMap;
use std::path::Path;

use toml::Value;

use crate::client::inference::facts::{ListKind, Listed};
use crate::client::inference::requirement::{Requirement, split_extras};
use crate::client::project::packages::{is_for_conda, read as read_text, with_included};

/// `None` for a script with inline metadata and for pixi, whose jobs follow no environment.
pub(super) fn read(list: Option<&Path>) -> Option<Listed> {
    let Some(list) = list else { return Some(Listed::default()) };
    let folder = list.parent()?;
    let mut listed = Listed { kind: ListKind::Pip, ..Listed::default() };
    match list.file_name()?.to_str()? {
        name @ ("uv.lock" | "poetry.lock" | "pyproject.toml" | "setup.py") => {
            listed.add_path(folder, ".");
            listed.add_pyproject(&folder.join("pyproject.toml"), name == "uv.lock");
            if name.ends_with(".lock") {
                listed.kind = ListKind::Lock;
            }
        }
        name if name.starts_with("pixi.") || name.ends_with(".py") => return None,
        "Pipfile" => listed.add_quoted_names(read_text(list).split("[dev-packages]").next()?),
        "Pipfile.lock" | "pylock.toml" => {
            listed.kind = ListKind::Lock;
            listed.add_quoted_names(read_text(list).split("\"develop\"").next()?);
        }
        _ => {
            if is_for_conda(list) {
                listed.kind = ListKind::Conda;
            }
            for file in with_included(list) {
                listed.add_lines(&file, folder);
            }
        }
    }
    Some(listed)
}

impl Listed {
    /// Reads requirements, or a conda list. Paths in it start at `folder`.
    fn add_lines(&mut self, file: &Path, folder: &Path) {
        for line in read_text(file).lines().filter(|line| !line.trim_start().starts_with('#')) {
            let mut line = line.split(" #").next().unwrap_or_default().trim();
            if is_for_conda(file) {
                let Some(item) = line.strip_prefix("- ").filter(|item| !item.ends_with(':')) else {
                    continue;
                };
                let item = item.trim().trim_matches(['"', '\'']);
                line = item.rsplit("::").next().unwrap_or(item);
            }
            let line = line
                .trim_start_matches("--editable")
                .trim_start_matches("-e")
                .trim_start_matches([' ', '=']);

            let is_named_url =
                Requirement::parse(line).is_some_and(|named| named.specifier.starts_with('@'));
            if is_named_url
                || !line.contains('/') && !line.starts_with('.') && !line.contains(".whl")
            {
                self.requirements.extend(Requirement::parse(line));
            } else if let Some((_, name)) = line.split_once("#egg=") {
                let name = name.split('&').next().unwrap_or(name);
                self.requirements.extend(Requirement::parse(&format!("{name} @ {line}")));
            } else if line.contains("://") && !line.starts_with("file:") {
                self.urls.push_str(line);
            } else {
                self.add_path(
                    folder,
                    line.trim_start_matches("file://").trim_start_matches("file:"),
                );
            }
        }
    }

    /// `path` may end with extras.
    fn add_path(&mut self, folder: &Path, path: &str) {
        let (path, extras) = path.split_at(path.find('[').unwrap_or(path.len()));
        if let Ok(path) = folder.join(path).canonicalize() {
            self.paths.insert(path, split_extras(extras).0);
        }
    }

    /// Takes the first word of each line for a name, and the value of each `name = `.
    fn add_quoted_names(&mut self, text: &str) {
        for line in text.lines() {
            let line = line.trim().trim_start_matches("name = ").trim_start_matches('"');
            let name = Requirement::parse(line).map(|requirement| requirement.name);
            let is_open = line.ends_with("\"*\"");
            self.requirements.extend(name.and_then(|name| {
                Requirement::parse(&format!("{name}{}", if is_open { "" } else { ">=0" }))
            }));
        }
    }

    fn add_pyproject(&mut self, file: &Path, is_for_uv: bool) {
        let Ok(tables) = read_text(file).parse().map(Value::Table) else { return };
        let at = |keys: &[&str]| keys.iter().try_fold(&tables, |table, key| table.get(key));
        self.requirements.extend(requirements(at(&["project", "dependencies"])));

        let groups =
            at(&["tool", "poetry", "group"]).and_then(Value::as_table).into_iter().flatten();
        let groups = groups
            .filter(|(_, group)| group.get("optional").and_then(Value::as_bool) != Some(true));
        let of_poetry = groups.filter_map(|(_, group)| group.get("dependencies")).chain(at(&[
            "tool",
            "poetry",
            "dependencies",
        ]));
        for (name, wanted) in of_poetry.filter_map(Value::as_table).flatten() {
            if wanted.get("optional").and_then(Value::as_bool) != Some(true) {
                self.requirements.extend(Requirement::parse(&format!("{name}>=0")));
            }
        }

        if is_for_uv {
            self.extras = by_name(at(&["project", "optional-dependencies"]));
            self.groups = by_name(at(&["dependency-groups"]));
            // `uv sync` installs this group by default.
            self.requirements.extend(self.groups.remove("dev").unwrap_or_default());
            self.requirements.extend(requirements(at(&["tool", "uv", "dev-dependencies"])));
        }
    }
}

pub(super) fn requirements(array: Option<&Value>) -> Vec<Requirement> {
    let items = array.and_then(Value::as_array).into_iter().flatten();
    items.filter_map(|item| Requirement::parse(item.as_str()?)).collect()
}

fn by_name(table: Option<&Value>) -> BTreeMap<String, Vec<Requirement>> {
    let mut all = BTreeMap::new();
    for (name, array) in table.and_then(Value::as_table).into_iter().flatten() {
        all.insert(name.clone(), requirements(Some(array)));
    }
    all
}
