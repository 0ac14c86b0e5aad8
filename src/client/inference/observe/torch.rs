//! Reads which torch the project's list of packages asks for.

use std::collections::BTreeSet;
use std::path::Path;

use toml::Value;

use super::list;
use crate::client::inference::facts::{ListKind, ListedTorch, TorchSource};
use crate::client::inference::requirement::Requirement;
use crate::client::project::packages::{read as read_text, with_included};
use crate::model::torch::{is_part_of_build, may_choose_torch};

/// Words in the settings of a project that may give it another torch than that of PyPI.
const SOURCES: [&str; 8] = [
    "[[index]]",
    "find-links",
    "index-url",
    "pytorch.org",
    "tool.poetry.source",
    "tool.uv.index",
    "tool.uv.sources",
    "torch-backend",
];

/// The names of torch in conda's channels, and on PyPI.
const NAMES_IN_CONDA: [&str; 3] = ["pytorch", "pytorch-gpu", "torch"];

/// `None` if only the node can tell, because the list has several versions or is for CPUs.
pub(super) fn read(file: &Path) -> Option<ListedTorch> {
    let name = file.file_name()?.to_str()?;
    let listed = list::read(Some(file))?;
    if name == "uv.lock" || name == "poetry.lock" {
        // A lock file also has the packages of extras and groups that the job does not install.
        let mut named =
            listed.requirements.iter().filter(|requirement| requirement.name == "torch");
        named.find(|requirement| requirement.is_unconditional())?;
        return in_lock(&read_text(file), name == "uv.lock");
    }

    let has = |name: &str| listed.requirements.iter().any(|requirement| requirement.name == name);
    if has("jax") || has("cpuonly") {
        return None;
    }
    match listed.kind {
        ListKind::Pip => in_requirements(file, &listed.requirements),
        ListKind::Conda => Some(in_conda_list(&listed.requirements)),
        ListKind::None | ListKind::Lock => None,
    }
}

fn in_requirements(file: &Path, requirements: &[Requirement]) -> Option<ListedTorch> {
    let mut lines = requirements.iter().filter(|requirement| requirement.name == "torch");
    let requirement = match (lines.next(), lines.next()) {
        (None, _) => Requirement::default(),
        (Some(line), None) if line.is_unconditional() => line.clone(),
        _ => return None,
    };

    let names_build = requirement.pinned().is_some_and(|version| version.contains('+'));
    let pins_library = |line: &Requirement| is_part_of_build(&line.name) && line.pinned().is_some();
    let source = match own_sources(file) {
        _ if names_build => TorchSource::Frozen,
        Some(sources) if sources.contains("/cpu") => return None,
        Some(sources) => TorchSource::Own(build_named_in(&sources)),
        None if requirements.iter().any(pins_library) => TorchSource::Frozen,
        None => TorchSource::Pypi,
    };
    Some(ListedTorch { requirement, source })
}

/// Conda writes a version as in `pytorch=2.3.1=py3.11_cuda12.1_0` or `pytorch 2.3.*`.
fn in_conda_list(requirements: &[Requirement]) -> ListedTorch {
    let line = requirements.iter().find(|line| NAMES_IN_CONDA.contains(&line.name.as_str()));
    let specifier = line.map_or("", |line| line.specifier.trim_start_matches('='));
    let version = specifier.split(['=', ' ']).next().unwrap_or_default().trim_end_matches(".*");
    let is_exact = version.starts_with(|first: char| first.is_ascii_digit());

    let requirement = if is_exact { pinned(version) } else { Requirement::default() };
    ListedTorch { requirement, source: TorchSource::Own(None) }
}

fn pinned(version: &str) -> Requirement {
    Requirement::parse(&format!("torch=={version}")).unwrap_or_default()
}

/// The options of the list and the settings of the project that may give it another torch than
/// that of PyPI. `None` if there are none.
fn own_sources(file: &Path) -> Option<String> {
    let chooses = |line: &&str| {
        let (option, value) = line.trim().split_once([' ', '=']).unwrap_or_default();
        option.starts_with('-') && may_choose_torch(option, value)
    };
    // uv also reads the settings in the folders above.
    let settings = file.ancestors().skip(1).flat_map(|folder| {
        ["pyproject.toml", "uv.toml", "Pipfile"].map(|name| read_text(&folder.join(name)))
    });
    let mut sources: Vec<String> =
        settings.filter(|text| SOURCES.iter().any(|words| text.contains(words))).collect();
    for file in with_included(file) {
        sources.extend(read_text(&file).lines().filter(chooses).map(String::from));
    }
    (!sources.is_empty()).then(|| sources.join("\n"))
}

/// The build in an address such as `https://download.pytorch.org/whl/cu121`, if only one is named.
fn build_named_in(sources: &str) -> Option<String> {
    let rests = sources.split("/whl/").skip(1);
    let names = rests.filter_map(|rest| rest.split(['/', '"', '\'', ' ', '\n']).next());
    let names: BTreeSet<&str> = names.collect();
    if names.len() == 1 { names.first().map(|name| (*name).to_owned()) } else { None }
}

/// A lock file may have one torch for each platform. Only a single one is judged.
fn in_lock(text: &str, is_for_uv: bool) -> Option<ListedTorch> {
    let has_name = |package: &&str, name: &str| {
        package.trim_start().starts_with(&format!("name = \"{name}\""))
    };
    let packages = || text.split("[[package]]");
    let mut entries = packages().filter(|package| has_name(package, "torch"));
    let (Some(entry), None) = (entries.next(), entries.next()) else { return None };
    let entry = Value::Table(entry.parse().ok()?);
    if packages().any(|package| has_name(&package, "jax")) {
        return None;
    }

    let version = entry.get("version")?.as_str()?;
    let source = entry.get("source").or_else(|| entry.get("package")?.get("source"));
    let is_from_pypi = source.is_none_or(|source| {
        source
            .get("registry")
            .and_then(Value::as_str)
            .is_some_and(|url| !may_choose_torch("index", url))
    });
    let source = match (is_from_pypi || version.contains('+'), is_for_uv) {
        (false, _) => TorchSource::Own(None),
        (true, true) => TorchSource::Lock,
        (true, false) => TorchSource::Pypi,
    };
    Some(ListedTorch { requirement: pinned(version), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_list(name: &str, text: &str) -> Option<ListedTorch> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(name), text).unwrap();
        read(&folder.path().join(name))
    }

    #[test]
    fn a_list_has_a_version_of_torch_and_a_source() {
        use TorchSource::{Frozen, Own, Pypi};

        let index = "--extra-index-url=https://download.pytorch.org/whl/cu128\ntorch==2.7.1";
        for (name, text, expected) in [
            ("a.txt", "\u{feff}Torch == 2.6.0 # old\r\n", Some(("== 2.6.0", Pypi))),
            ("a.txt", "-i https://mirror/simple\ntorch==2.6.0", Some(("==2.6.0", Pypi))),
            ("a.txt", "-f wheels\ntorch==2.6.0+cu118", Some(("==2.6.0+cu118", Frozen))),
            ("a.txt", "torch==2.6.0\ntriton==3.2.0", Some(("==2.6.0", Frozen))),
            ("a.txt", "timm", Some(("", Pypi))),
            ("a.txt", "torch>=2", Some((">=2", Pypi))),
            ("a.txt", "torch==2.6.0; platform_machine == 'x86_64'", None),
            ("a.txt", index, Some(("==2.7.1", Own(Some("cu128".into()))))),
            ("a.txt", &index.replace("cu128", "cpu"), None),
            ("a.txt", "jax[cuda12]\ntorch==2.6.0", None),
            ("a.yml", "dependencies:\n- pytorch::pytorch=2.3.1=a_0", Some(("==2.3.1", Own(None)))),
            ("a.yml", "dependencies:\n- pytorch>=2", Some(("", Own(None)))),
        ] {
            let found = read_list(name, text);
            let found =
                found.as_ref().map(|torch| (&*torch.requirement.specifier, torch.source.clone()));
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn a_lock_file_counts_if_it_has_one_torch_that_the_job_needs() {
        let entry = "[[package]]\nname = \"torch\"\nversion = \"2.6.0\"\n\
            source = { registry = \"https://pypi.org/simple\" }\n";
        let read_lock = |lock: &str, project: &str| {
            let folder = tempfile::tempdir().unwrap();
            std::fs::write(folder.path().join("uv.lock"), lock).unwrap();
            std::fs::write(folder.path().join("pyproject.toml"), project).unwrap();
            read(&folder.path().join("uv.lock"))
        };
        let needed = "[project]\ndependencies = ['torch']\n";
        let optional = "[project.optional-dependencies]\ntrain = ['torch']\n";

        let locked = ListedTorch { requirement: pinned("2.6.0"), source: TorchSource::Lock };
        assert_eq!(read_lock(entry, needed), Some(locked));
        assert_eq!(read_lock(&entry.repeat(2), needed), None);
        assert_eq!(read_lock(entry, optional), None);
    }
}
