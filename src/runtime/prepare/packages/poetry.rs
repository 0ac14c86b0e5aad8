//! Installs what `poetry install` would, with uv: Poetry itself unpacks every package again for
//! each job, and few nodes have it.
//!
//! The dependencies in `pyproject.toml` become requirements, and `poetry.lock` becomes constraints.

mod sources;
mod versions;

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use toml::Value;

use self::versions::{python_marker, specifiers};
use super::{Format, Installation, items, read_toml, text};
use crate::runtime::prepare::PrepareError;

/// A project in the terms of pip and uv.
#[derive(Debug, Default)]
struct Translation {
    requirements: Vec<String>,
    constraints: Vec<String>,
    /// Packages that do not come from an index, by name: their address or path.
    direct: BTreeMap<String, String>,
    /// Folders that are installed as editable, by the names of their packages.
    editable: BTreeMap<String, String>,
    /// Packages that are locked in several versions without saying which is for which machine, as
    /// Poetry 1 writes them. The latest is first.
    ambiguous: Vec<String>,
    /// Requirements that name their source, each with it.
    bound: Vec<(String, String)>,
}

pub(super) fn install(
    installation: &Installation<'_>,
    project: &Value,
) -> Result<(), PrepareError> {
    let is_locked = Format::of(installation.list) == Format::PoetryLock;
    let lock = is_locked.then(|| read_toml(installation.list)).transpose();
    let lock = lock.map_err(|why| installation.mistake(&why))?;
    let locked = lock.as_ref().map(|lock| items(lock.get("package")));
    let translation =
        Translation::new(project, locked).map_err(|why| installation.mistake(&why))?;
    // The version in `.python-version` is more exact than a range.
    let has_version = installation.folder().join(".python-version").exists();
    let python = python(project).filter(|_| !has_version).map(|it| format!("--python={it}"));
    let options: Vec<&str> = python.as_deref().into_iter().chain(["--no-project"]).collect();
    installation.create(&options)?;

    let write = |name: &str, lines: &[String]| {
        let path = installation.place.join(name);
        fs::write(&path, lines.join("\n")).map(|()| path)
    };
    let requirements = write("requirements.txt", &translation.requirements)?;
    let constraints = write("constraints.txt", &translation.constraints)?;
    let overrides = write("overrides.txt", &translation.overrides())?;
    let bound = sources::binding(project, &translation.bound)
        .map(|it| write("pyproject.toml", &[it]))
        .transpose()?;
    let resolve = |command: &mut Command| {
        command.arg("-c").arg(&constraints).arg("--override").arg(&overrides);
        command
            .args(sources::options(project, locked.unwrap_or_default(), &translation.bound))
            .envs(sources::passwords(project))
            .current_dir(installation.folder());
    };
    let mut install = installation.pip_install();
    resolve(install.arg("-r").arg(&requirements));
    bound.iter().for_each(|file| _ = install.arg("-r").arg(file));
    if !translation.ambiguous.is_empty() {
        // `uv pip compile` prefers the versions that its output file already has.
        let chosen = write("chosen.txt", &translation.ambiguous)?;
        let mut compile = installation.call(&["--quiet", "pip", "compile"]);
        resolve(compile.arg("-o").arg(&chosen).arg(&requirements).args(&bound));
        installation.run(&mut compile)?;
        let pins = fs::read_to_string(&chosen)?;
        let pins = pins.lines().filter(|line| line.contains("==") && !line.starts_with('#'));
        install.arg("-c").arg(write("chosen.txt", &pins.map(str::to_owned).collect::<Vec<_>>())?);
    }
    // uv would keep what it has built from a folder for an earlier job.
    let local = translation.direct.iter().filter(|(_, from)| !from.contains("://"));
    let _building = local.clone().next().map(|_| installation.lock_builds()).transpose()?;
    install.args(local.map(|(name, _)| format!("--reinstall-package={name}")));
    installation.run(&mut install)?;
    for folder in translation.editable.values() {
        installation.run(installation.pip_install().args(["--no-deps", "-e", folder]))?;
    }
    Ok(())
}

impl Translation {
    fn new(project: &Value, locked: Option<&[Value]>) -> Result<Self, String> {
        let mut translation = Self::default();
        let poetry = settings(project);
        let standard = project.get("project").and_then(|it| it.get("dependencies"));
        translation.requirements.extend(strings(standard));
        if let Some(main) = poetry.and_then(|it| it.get("dependencies")) {
            // Next to standard dependencies, these only say where packages come from.
            translation.add_table(main, standard.is_none())?;
        }
        let group = |name: &str| poetry?.get("group")?.get(name);
        let is_wanted = |name: &str| !group(name).is_some_and(|group| is_set(group, "optional"));
        let groups = entries(poetry.and_then(|it| it.get("group"))).filter(|it| is_wanted(it.0));
        let tables = groups.filter_map(|(_, group)| group.get("dependencies"));
        for table in tables.chain(poetry.and_then(|it| it.get("dev-dependencies"))) {
            translation.add_table(table, true)?;
        }
        let groups = entries(project.get("dependency-groups")).filter(|it| is_wanted(it.0));
        translation.requirements.extend(groups.flat_map(|(_, group)| strings(Some(group))));
        if let Some(locked) = locked {
            translation.add_lock(locked, sources::named(project).next().is_some())?;
        }
        Ok(translation)
    }

    /// Adds dependencies in Poetry's own notation.
    fn add_table(&mut self, table: &Value, is_required: bool) -> Result<(), String> {
        for (name, wanted) in entries(Some(table)).filter(|(name, _)| *name != "python") {
            let variants =
                wanted.as_array().map_or_else(|| std::slice::from_ref(wanted), Vec::as_slice);
            for variant in variants.iter().filter(|variant| !is_set(variant, "optional")) {
                let commit = ["rev", "tag", "branch"].iter().find_map(|key| text(variant, key));
                for kind in ["git", "path", "url"] {
                    if let Some(address) = text(variant, kind) {
                        self.add_direct(name, (kind, address, commit), variant, variant);
                    }
                }
                let wrong = || format!("pyproject.toml: cannot understand {name} = {variant}");
                let mut line = requirement(name, variant).ok_or_else(wrong)?;
                // Each platform may have an address of its own.
                if variants.len() > 1
                    && let Some(from) = self.direct.remove(&normalized(name))
                {
                    line = with_address(name, &line, &from);
                }
                let is_needed = is_required
                    || self.requirements.iter().any(|it| name_in(it) == normalized(name));
                self.bound.extend(
                    text(variant, "source")
                        .filter(|_| is_needed)
                        .map(|it| (line.clone(), it.to_owned())),
                );
                self.requirements
                    .extend((is_required || is_needed && line.contains(" @ ")).then_some(line));
            }
        }
        Ok(())
    }

    /// Notes where a package comes from. `source` may name a subdirectory.
    fn add_direct(
        &mut self,
        name: &str,
        (kind, address, commit): (&str, &str, Option<&str>),
        source: &Value,
        package: &Value,
    ) {
        let mut from = match kind {
            "git" if address.starts_with("git+") => address.to_owned(),
            "git" if address.contains("://") => format!("git+{address}"),
            "git" => format!("git+ssh://{}", address.replacen(':', "/", 1)),
            _ if address.contains("://") || address.starts_with('/') => address.to_owned(),
            _ => format!("./{address}"),
        };
        from.extend(commit.map(|commit| format!("@{commit}")));
        from.extend(text(source, "subdirectory").map(|it| format!("#subdirectory={it}")));
        let from = from.replace(' ', "%20");
        if kind != "git" && is_set(package, "develop") && !is_set(package, "optional") {
            self.editable.insert(normalized(name), address.to_owned());
        }
        self.direct.insert(normalized(name), from);
    }

    /// Pins all packages to their locked versions.
    fn add_lock(&mut self, locked: &[Value], has_indexes: bool) -> Result<(), String> {
        let mut by_name: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
        for package in locked {
            let name = normalized(text(package, "name").unwrap_or_default());
            by_name.entry(name).or_default().push(package);
        }
        // Poetry leaves out what its markers exclude on all machines.
        let mut always = self.requirements.iter().filter(|line| !line.contains(';'));
        if let Some(line) = always.find(|line| !by_name.contains_key(&name_in(line))) {
            return Err(format!("poetry.lock lacks {}: run `poetry lock`", name_in(line)));
        }
        for (name, packages) in by_name {
            for package in packages.iter().rev() {
                let source = package.get("source");
                let kind = source.and_then(|it| text(it, "type")).filter(|it| *it != "legacy");
                if let Some((source, kind)) = source.zip(kind) {
                    let address = text(source, "url").unwrap_or_default();
                    let commit = text(source, "resolved_reference");
                    self.add_direct(&name, (kind, address, commit), source, package);
                    continue;
                }
                let version = text(package, "version").unwrap_or_default();
                let marker = match locked_marker(package) {
                    _ if packages.len() == 1 => String::new(),
                    Some(marker) => format!(" ; {marker}"),
                    None => {
                        self.ambiguous.push(format!("{name}=={version}"));
                        continue;
                    }
                };
                // Another index may offer other files under the version that is locked from PyPI.
                let hashes = if source.is_some() || !has_indexes { hashes(package) } else { None };
                // `==` would also accept a local version such as 2.4.0+cpu.
                let hashes = hashes.unwrap_or_default();
                self.constraints.push(format!("{name}==={version}{marker}{hashes}"));
            }
        }
        Ok(())
    }

    /// Lines that replace every mention of a package that does not come from an index.
    fn overrides(&self) -> Vec<String> {
        let line = |(name, from): (&String, &String)| {
            let required: Vec<_> =
                self.requirements.iter().filter(|line| name_in(line) == *name).collect();
            let has_own = required.len() > 1 && required.iter().any(|line| line.contains('@'));
            (!has_own).then(|| with_address(name, required.first().map_or("", |it| it), from))
        };
        self.direct.iter().filter_map(line).collect()
    }
}

/// A requirement with an address in the place of its version.
fn with_address(name: &str, required: &str, from: &str) -> String {
    let (wanted, marker) = required.split_once(';').unwrap_or((required, ""));
    let extras = wanted.find('[').zip(wanted.find(']'));
    let extras = extras.and_then(|(start, end)| wanted.get(start..=end)).unwrap_or_default();
    let separator = if marker.is_empty() { "" } else { " ;" };
    format!("{name}{extras} @ {from}{separator}{marker}")
}

/// A dependency in Poetry's notation as a requirement (PEP 508).
fn requirement(name: &str, wanted: &Value) -> Option<String> {
    let version = wanted.as_str().or_else(|| text(wanted, "version")).unwrap_or("*");
    let extras: Vec<String> = strings(wanted.get("extras")).collect();
    let extras = if extras.is_empty() { String::new() } else { format!("[{}]", extras.join(",")) };
    let mut markers: Vec<String> = text(wanted, "markers").map(str::to_owned).into_iter().collect();
    markers.extend(text(wanted, "platform").map(|it| format!("sys_platform == '{it}'")));
    if let Some(python) = text(wanted, "python") {
        markers.push(python_marker(python)?);
    }
    let markers: Vec<String> = markers.iter().map(|marker| format!("({marker})")).collect();
    let separator = if markers.is_empty() { "" } else { " ; " };
    Some(format!("{name}{extras}{}{separator}{}", specifiers(version)?, markers.join(" and ")))
}

/// For which machines a version is locked. Poetry 2 says that, perhaps for each group.
fn locked_marker(package: &Value) -> Option<String> {
    let markers = package.get("markers")?;
    let of_groups = entries(Some(markers)).filter_map(|(_, marker)| marker.as_str());
    let all = markers.as_str().into_iter().chain(of_groups).map(|marker| format!("({marker})"));
    Some(all.collect::<Vec<_>>().join(" or "))
}

/// The options that check the files of a locked package, if all have a SHA-256 hash.
fn hashes(package: &Value) -> Option<String> {
    let hash = |file| text(file, "hash").filter(|hash| hash.starts_with("sha256:"));
    items(package.get("files")).iter().map(|it| Some(format!(" --hash={}", hash(it)?))).collect()
}

/// The versions of Python that the project accepts, if it limits them.
fn python(project: &Value) -> Option<String> {
    let own = || text(settings(project)?.get("dependencies")?, "python");
    let wanted = own().or_else(|| text(project.get("project")?, "requires-python"))?;
    // For Poetry, "3.11" accepts 3.11.2.
    let is_minor = wanted.split('.').count() == 2 && wanted.starts_with(char::is_numeric);
    let range = if is_minor { specifiers(&format!("~{wanted}")) } else { specifiers(wanted) };
    range.filter(|range| !range.is_empty())
}

fn settings(project: &Value) -> Option<&Value> {
    project.get("tool")?.get("poetry")
}

fn entries(table: Option<&Value>) -> impl Iterator<Item = (&str, &Value)> {
    table.and_then(Value::as_table).into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

fn strings(array: Option<&Value>) -> impl Iterator<Item = String> {
    items(array).iter().filter_map(Value::as_str).map(str::to_owned)
}

fn is_set(table: &Value, key: &str) -> bool {
    table.get(key).and_then(Value::as_bool) == Some(true)
}

/// The name of the package in a requirement.
fn name_in(requirement: &str) -> String {
    let is_end = |c: char| !c.is_alphanumeric() && !"-_.".contains(c);
    normalized(requirement.trim_start().split(is_end).next().unwrap_or_default())
}

/// The form of a name in which packages are compared (PEP 503).
fn normalized(name: &str) -> String {
    let parts: Vec<&str> = name.split(['-', '_', '.']).filter(|part| !part.is_empty()).collect();
    parts.join("-").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROJECT: &str = r#"
        [tool.poetry.dependencies]
        python = "3.11"
        Big_Name = { version = "^1.2", extras = ["x"], platform = "linux", python = "<3.12" }
        repo = { git = "git@example.com:a/b.git", branch = "main", extras = ["y"] }
        unused = { version = "1", optional = true }
        [tool.poetry.group.docs]
        optional = true
        dependencies = { sphinx = "*" }
        [tool.poetry.group.dev.dependencies]
        two = "*"
    "#;

    const LOCK: &str = r#"package = [
        { name = "big-name", version = "1.3", files = [{ hash = "sha256:ab" }] },
        { name = "repo", source = { type = "git", url = "git@example.com:a/b.git", resolved_reference = "c0" } },
        { name = "two", version = "1", markers = "os_name == 'nt'" },
        { name = "two", version = "2", markers = { dev = "os_name != 'nt'" } },
    ]"#;

    #[test]
    fn dependencies_become_requirements_and_the_lock_constraints() {
        let project = Value::Table(PROJECT.parse().unwrap());
        let lock: toml::Table = LOCK.parse().unwrap();
        let locked = items(lock.get("package"));
        let found = Translation::new(&project, Some(locked)).unwrap();
        let big = "Big_Name[x]>=1.2,<2 ; (sys_platform == 'linux') and ((python_version < '3.12'))";
        assert_eq!(found.requirements, [big, "repo[y]", "two"]);
        let two = ["two===2 ; (os_name != 'nt')", "two===1 ; (os_name == 'nt')"];
        assert_eq!(found.constraints, ["big-name===1.3 --hash=sha256:ab", two[0], two[1]]);
        assert_eq!(found.overrides(), ["repo[y] @ git+ssh://git@example.com/a/b.git@c0"]);
        assert_eq!(python(&project).unwrap(), ">=3.11,<3.12");
        let stale = Translation::new(&project, Some(&locked[..2])).unwrap_err();
        assert_eq!(stale, "poetry.lock lacks two: run `poetry lock`");
    }
}
