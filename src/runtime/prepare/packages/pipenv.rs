//! Installs what `pipenv install` would, with uv.

use std::fs;

use serde_json::Value;

use super::{Installation, read_toml, requirements};
use crate::runtime::prepare::PrepareError;

pub(super) fn install(installation: &Installation<'_>) -> Result<(), PrepareError> {
    let list = installation.list;
    let all = match list.extension() {
        Some(_) => serde_json::from_slice(&fs::read(list)?)
            .map_err(|it| format!("{}: {it}", list.display())),
        None => read_toml(list).map(|tables| serde_json::json!(tables)),
    };
    let all: Value = all.map_err(|why| installation.mistake(&why))?;
    let sources = all["source"].as_array().or_else(|| all["_meta"]["sources"].as_array());
    let urls = sources.into_iter().flatten().filter_map(|source| source["url"].as_str());
    // uv takes a package from the first index that has it, and asks PyPI or its mirror last.
    let indexes = urls.filter(|url| !url.starts_with("https://pypi.org/"));
    let packages = all["packages"].as_object().or_else(|| all["default"].as_object());
    let lines = packages.into_iter().flatten().map(|(name, wanted)| requirement(name, wanted));
    let lines: Vec<_> =
        indexes.map(|url| format!("--extra-index-url {url}")).chain(lines).collect();
    let file = installation.place.join("requirements.txt");
    fs::write(&file, lines.join("\n"))?;
    installation.create(&[])?;
    let mut uv = installation.pip_install();
    let _building = requirements::rebuild_folders(installation, &file, &mut uv)?;
    installation.run(uv.arg("-r").arg(file)).map(drop)
}

fn requirement(name: &str, wanted: &Value) -> String {
    let with = |before: &str, key: &str| wanted[key].as_str().map(|it| format!("{before}{it}"));
    let extras: Vec<_> =
        wanted["extras"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let extras = if extras.is_empty() { String::new() } else { format!("[{}]", extras.join(",")) };
    let local = with("", "path").or_else(|| with("", "file"));
    let line = match (local, with(" @ git+", "git")) {
        (Some(path), _) if wanted["editable"] == true => format!("-e {path}{extras}"),
        (Some(path), _) => format!("{name}{extras} @ {path}"),
        (_, Some(git)) => format!("{name}{extras}{git}{}", with("@", "ref").unwrap_or_default()),
        _ => {
            let version = wanted.as_str().or_else(|| wanted["version"].as_str());
            format!("{name}{extras}{}", version.filter(|it| *it != "*").unwrap_or_default())
        }
    };
    let marker = with(" ; ", "markers").or_else(|| with(" ; sys_platform ", "sys_platform"));
    line + &marker.unwrap_or_default()
}
