//! Decides which torch the job asks for, so that it goes only to nodes that have a build for it. In
//! doubt the job names none, and each node checks what it has installed.

use crate::client::inference::decision::{Decision, TorchRequest};
use crate::client::inference::facts::{Facts, ListKind, ListedTorch, Origin, TorchSource};
use crate::client::inference::requirement::Requirement;
use crate::client::job::JobOptions;
use crate::model::torch::{BACKEND_VARIABLE, LIBRARY_PATH, TorchBuild, may_choose_torch};

/// What the variables of a job say about torch.
#[derive(Default)]
struct Variables<'a> {
    backend: Option<&'a str>,
    names_source: bool,
    names_libraries: bool,
}

pub(super) fn decide(
    facts: &Facts,
    options: &JobOptions,
    decision: &Decision,
) -> Option<TorchRequest> {
    let Variables { backend, names_source, names_libraries } = variables(options)?;
    let ListedTorch { requirement, source } = facts.torch.as_ref()?;
    let installed = of_environment(facts, decision);
    let version = requirement.pinned().or(installed)?;
    // The user's build counts also if the list pins its public version.
    let builds = decision.environment.as_ref().map(|wanted| &wanted.builds);
    let version = builds.and_then(|builds| builds.get("torch")).map_or(version, String::as_str);

    let is_certain = !names_source
        && (requirement.pinned().is_some() || follows_environment(facts, decision, requirement));
    let names_build = requirement.specifier.contains('+');
    let (build, is_guess) = match source {
        TorchSource::Own(named) => (TorchBuild::guess(version, backend.or(named.as_deref())), true),
        _ if !is_certain => (TorchBuild::guess(version, backend), true),
        TorchSource::Lock => (TorchBuild::new(version, None), false),
        _ if names_build => (TorchBuild::new(version, backend), false),
        _ => (TorchBuild::like_installed(version, backend), false),
    };

    let mut build = build?;
    if matches!(source, TorchSource::Lock | TorchSource::Frozen) {
        build = build.locked();
    }
    if names_libraries {
        build = build.with_own_libraries();
    }
    Some(TorchRequest { build, is_guess })
}

/// `None` if the user has asked for a torch for CPUs.
fn variables(options: &JobOptions) -> Option<Variables<'_>> {
    let mut variables = Variables::default();
    for variable in options.env.iter().filter_map(|variable| variable.to_str()) {
        // A value that comes from the user's shell could be any index.
        let (name, value) = variable.split_once('=').unwrap_or((variable, "torch"));
        match (name, value) {
            (BACKEND_VARIABLE, "cpu" | "torch") => return None,
            (BACKEND_VARIABLE, backend) => variables.backend = Some(backend),
            (LIBRARY_PATH, _) => variables.names_libraries = true,
            _ => variables.names_source |= may_choose_torch(name, value),
        }
    }
    Some(variables)
}

/// The version in the user's environment, if the job needs torch.
fn of_environment<'a>(facts: &Facts, decision: &'a Decision) -> Option<&'a str> {
    let environment = facts.environment.as_ref()?;
    let wanted = decision.environment.as_ref()?;
    if environment.packages.contains_key("jax") {
        return None;
    }

    let mut roots = environment.asked_for_by(&facts.listed);
    roots.extend(wanted.unlisted.iter().map(|name| Requirement::named(name)));
    let is_needed = environment.needed_by(&roots).contains("torch");
    let of_index = if is_needed { wanted.versions.get("torch") } else { None };
    of_index.or_else(|| wanted.conda.get("pytorch")).map(String::as_str)
}

/// Whether the job surely gets that version, and gets it from an index.
fn follows_environment(facts: &Facts, decision: &Decision, listed: &Requirement) -> bool {
    let installed = facts.environment.as_ref().and_then(|found| found.packages.get("torch"));
    let (Some(installed), Some(wanted)) = (installed, &decision.environment) else { return false };
    installed.origin == Origin::Index
        && facts.listed.kind != ListKind::Conda
        && listed.allows(&installed.version)
        // The list may need another torch than the environment has.
        && !wanted.differs_from_list
}
