//! Wheels that may change under the same version: in the folders of `--find-links`, or at a URL.
//!
//! uv would keep its copy of a wheel that was built again, unless it is told to reinstall that
//! package. For a URL, uv then asks the server whether the file has changed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use toml::Value;

use super::{Format, items, read_toml, requirements, text};
use crate::model::compat::variables::PROJECT_DIR;
use crate::model::user_environment::split_name;

/// Most packages that are installed again. Each is an argument of uv.
const PACKAGES_MAX: usize = 1_000;

/// The folders that a list or the settings of its project name. Those of variables count only in
/// the project: a site's folder with wheels is an index.
pub(super) fn folders(list: &Path) -> Vec<PathBuf> {
    let Ok(list) = std::path::absolute(list) else { return Vec::new() };
    let mut folders = Vec::new();
    match Format::of(&list) {
        Format::Requirements => {
            for (file, place) in requirements::links(&list) {
                // pip looks beside the file that has the option, and then where it is called.
                folders.extend([&file, &list].into_iter().filter_map(|it| local(&place, it)));
            }
        }
        Format::Script => {
            let settings = script_settings(&list);
            folders.extend(settings.iter().flat_map(|it| of_settings(it, &list)));
        }
        _ => {}
    }
    for folder in list.ancestors().skip(1) {
        for file in ["pyproject.toml", "uv.toml"].map(|name| folder.join(name)) {
            let settings = read_toml(&file).map(Value::Table);
            folders.extend(settings.iter().flat_map(|it| of_settings(it, &file)));
        }
    }
    let project = std::env::var_os(PROJECT_DIR).map(PathBuf::from);
    let project = project.unwrap_or_else(|| list.with_file_name(""));
    for value in ["PIP_FIND_LINKS", "UV_FIND_LINKS"].into_iter().flat_map(std::env::var) {
        let places = value.split([' ', ',']).filter_map(|place| local(place, &list));
        folders.extend(places.filter(|folder| folder.starts_with(&project)));
    }
    folders
}

/// The folder that a place means in this file. `None` for the address of a server.
fn local(place: &str, file: &Path) -> Option<PathBuf> {
    let place = place.strip_prefix("file://").unwrap_or(place);
    (!place.is_empty() && !place.contains("://")).then(|| file.with_file_name(place))
}

/// The lines of a script with its inline metadata (PEP 723).
pub(super) fn metadata(script: &str) -> impl Iterator<Item = &str> {
    let block = script.lines().skip_while(|line| !line.contains("# /// script"));
    block.take_while(|line| line.contains('#'))
}

fn script_settings(script: &Path) -> Option<Value> {
    let script = fs::read_to_string(script).ok()?;
    let lines = metadata(&script).skip(1).take_while(|line| line.trim_end() != "# ///");
    let lines: Vec<_> = lines.map(|line| line.trim_start_matches('#')).collect();
    lines.join("\n").parse().map(Value::Table).ok()
}

/// The folders in the settings of uv, which are in this file.
fn of_settings(settings: &Value, file: &Path) -> Vec<PathBuf> {
    let uv = settings.get("tool").and_then(|tools| tools.get("uv")).unwrap_or(settings);
    let tables = [uv].into_iter().chain(uv.get("pip"));
    let links = tables.flat_map(|table| items(table.get("find-links"))).filter_map(Value::as_str);
    let flat = items(uv.get("index")).iter().filter(|index| text(index, "format") == Some("flat"));
    let places = links.chain(flat.filter_map(|index| text(index, "url")));
    places.filter_map(|place| local(place, file)).collect()
}

/// The names of the packages in the folders of a list, and at its URLs.
pub(super) fn packages(list: &Path) -> BTreeSet<String> {
    let files = folders(list).into_iter().flat_map(fs::read_dir).flatten().flatten();
    let names = files.filter_map(|file| Some(package_of(file.file_name().to_str()?)?.to_owned()));
    names.chain(at_urls(list)).take(PACKAGES_MAX).collect()
}

/// The packages that a list takes from a URL without a hash. Lock files have hashes.
fn at_urls(list: &Path) -> Vec<String> {
    let read = |file: &Path| fs::read_to_string(file).unwrap_or_default();
    let text = match Format::of(list) {
        Format::Requirements => requirements::summary(list).0,
        Format::Script => metadata(&read(list)).collect::<Vec<_>>().join("\n"),
        Format::Pyproject | Format::Setup => read(list),
        _ => return Vec::new(),
    };
    let requirements = text.split(['\n', '"', '\'']).map(str::trim);
    requirements.filter_map(at_url).map(String::from).collect()
}

/// The package of a requirement such as `lab @ https://host/lab.zip`, or of a URL alone.
fn at_url(requirement: &str) -> Option<&str> {
    let (name, rest) = split_name(requirement);
    let is_url = |text: &str| text.starts_with("http://") || text.starts_with("https://");
    if requirement.contains("sha256") {
        None
    } else if is_url(requirement) {
        package_of(requirement.split([' ', ';', '?', '#']).next()?.rsplit('/').next()?)
    } else {
        let (extras, url) = rest.split_once('@')?;
        let has_only_name = extras.trim().is_empty() || extras.trim().starts_with('[');
        (is_valid(name) && has_only_name && is_url(url.trim_start())).then_some(name)
    }
}

/// The package of a wheel or of an archive with sources.
fn package_of(file: &str) -> Option<&str> {
    let (name, _) = match file.strip_suffix(".whl") {
        Some(wheel) => wheel.split_once('-')?,
        None => {
            file.strip_suffix(".tar.gz").or_else(|| file.strip_suffix(".zip"))?.rsplit_once('-')?
        }
    };
    is_valid(name).then_some(name)
}

/// uv refuses other names.
fn is_valid(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    name.starts_with(is_plain)
        && name.ends_with(is_plain)
        && name.chars().all(|c| is_plain(c) || "-_.".contains(c))
}
