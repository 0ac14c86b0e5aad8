//! Finds an index for the build of torch that [`TorchBuild::choices`] gives a task.

use std::fs;
use std::path::Path;

use super::{Format, Installation, requirements};
use crate::model::torch::{AUTOMATIC, BACKEND_VARIABLE, GpuKind, Target, TorchBuild, split_build};
use crate::model::user_environment::UserEnvironment;
use crate::runtime::os::architecture;
use crate::runtime::prepare::cuda::{Request, Source, own_target};
use crate::runtime::prepare::tell;

/// How lists, settings and addresses of indexes name a build for CPUs.
const FOR_CPU: [&str; 9] =
    ["+cpu", "%2Bcpu", "/cpu", "=cpu", "*cpu", "\"cpu\"", "'cpu'", "cpuonly", "pytorch-cpu"];

/// A build of torch that is not the default of the job's indexes.
pub(super) struct Choice {
    /// Such as `2.12.1+cu126`.
    pub(super) version: String,
    /// The index of PyTorch that has this build. `None` if the job's own indexes have it.
    pub(super) backend: Option<String>,
}

/// Whether a task asks for a build of torch that its installer may not choose by itself.
pub(super) fn has_choice(installation: &Installation<'_>) -> bool {
    Format::of(installation.list) != Format::Script && asked_for(installation).is_some()
}

/// `None` if the installer's own choice is the right one. The environment has to exist.
pub(super) fn choose(installation: &Installation<'_>) -> Option<Choice> {
    let (version, asked) = asked_for(installation)?;
    let (public, own_build) = split_build(&version);
    // Without GPUs, only the processor limits the choice.
    let any_gpu = Target { gpu: GpuKind::Nvidia(0), architecture: architecture(), cuda_max: None };
    let mut choices = asked.choices(own_target().unwrap_or(any_gpu)).peekable();
    let mut is_missing = false;

    while let Some(build) = choices.next() {
        if build.is_from_pypi() {
            let why = if is_missing { "finds no index with" } else { "cannot use" };
            tell(&format!("the job has {build}, because this node {why} your {version}"));
            return None;
        }
        let name = build.cuda_index().or_else(|| own_build.map(String::from))?;
        let version = format!("{public}+{name}");
        // A mirror of the user or of the operator comes before PyTorch's own index.
        if !is_automatic() && installation.has_version("torch", &version) {
            return Some(Choice { version, backend: None });
        }

        // If the last choice is missing as well, the installation fails with the reason.
        let on_index = Installation { torch_backend: Some(name), ..installation.clone() };
        if choices.peek().is_none() || on_index.has_version("torch", &version) {
            return Some(Choice { version, backend: on_index.torch_backend });
        }
        is_missing = true;
    }
    None
}

/// The version of torch that a task asks for and its build, unless there is nothing to choose.
fn asked_for(installation: &Installation<'_>) -> Option<(String, TorchBuild)> {
    let wanted = installation.wanted;
    let pinned = pinned(installation.list);
    let (version, build) = match std::env::var(BACKEND_VARIABLE).ok().as_deref() {
        Some(AUTOMATIC) if own_target().is_some() => {
            let version = pinned.or_else(|| wanted.versions.get("torch").cloned())?;
            let build = TorchBuild::new(&version, Some(AUTOMATIC))?;
            (version, build)
        }
        Some(_) => return None,
        None => match pinned.filter(|version| version.contains('+')) {
            Some(version) => (version.clone(), TorchBuild::new(&version, None)?),
            None => {
                let version = wanted.builds.get("torch")?;
                (version.clone(), TorchBuild::like_installed(version, None)?)
            }
        },
    };
    Some((version, build))
}

/// The only version of torch that a list of requirements allows.
fn pinned(list: &Path) -> Option<String> {
    let line = requirements::line_for(list, "torch").filter(|line| !line.contains(';'))?;
    let version = line.split_once("==")?.1.trim();
    (!version.contains([',', '*', '='])).then(|| version.to_owned())
}

fn is_automatic() -> bool {
    std::env::var(BACKEND_VARIABLE).is_ok_and(|backend| backend == AUTOMATIC)
}

/// How a task has asked for torch.
pub(super) fn request(list: &Path, wanted: &UserEnvironment) -> Request {
    let names_build = pinned(list).is_some_and(|version| version.contains('+'));
    let source = match Format::of(list) {
        Format::Conda | Format::Pixi => Source::Conda,
        Format::UvLock | Format::Script => Source::Locked,
        _ if names_build => Source::Locked,
        _ => Source::Open,
    };
    Request {
        source,
        is_chosen_here: is_automatic() || !wanted.builds.is_empty(),
        names_cpu: !is_automatic() && names_cpu(list),
    }
}

/// Whether the list, the settings beside it or a variable of an installer name a build for CPUs.
fn names_cpu(list: &Path) -> bool {
    let mut texts = match Format::of(list) {
        Format::Requirements => vec![requirements::summary(list).0],
        // The code of a script often names the device `"cpu"`.
        Format::Script => {
            let script = fs::read_to_string(list).unwrap_or_default();
            vec![super::links::metadata(&script).collect()]
        }
        _ => vec![fs::read_to_string(list).unwrap_or_default()],
    };
    let settings = ["pyproject.toml", "uv.toml"].map(|name| list.with_file_name(name));
    texts.extend(settings.iter().flat_map(fs::read_to_string));

    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("UV_") || name.starts_with("PIP_") {
            texts.push(value.to_string_lossy().into_owned());
        }
    }
    texts.iter().any(|text| FOR_CPU.iter().any(|sign| text.contains(sign)))
}
