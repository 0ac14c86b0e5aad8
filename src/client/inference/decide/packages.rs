//! Decides which packages and versions of the user's environment a job gets.
//!
//! A frozen list does not travel between platforms. So only the packages that no other package
//! needs are required, and the versions of the others are constraints for the node's installer.

use std::collections::{BTreeMap, BTreeSet};

use super::Case;
use super::files::package_data;
use crate::client::inference::consent::Addition;
use crate::client::inference::decision::{Action, Decision, Reason};
use crate::client::inference::facts::{
    Conda, Environment, Facts, ListKind, Listed, Origin, Package,
};
use crate::client::inference::requirement::Requirement;
use crate::client::project::outside::place_for;
use crate::fs::kinds::is_among;
use crate::model::data::DATA_MAX;
use crate::model::torch::split_build;
use crate::model::user_environment::{
    CONDA_LIST, DirectPackage, PIP_LIST, PackageSource, UserEnvironment, normalized_name,
};

/// The tools that have made the environment. The node has its own.
const TOOLS: &str = "gpuvine pip uv wheel";

/// `python -m venv` installs it unasked, and old programs import its `pkg_resources`.
const SETUPTOOLS: &str = "setuptools";

/// Conda packages that say nothing about a project, or that keep its GPU builds away.
const OF_CONDA: &str = "cpuonly pip python setuptools wheel";

pub(super) fn decide(case: Case<'_>, decision: &mut Decision) {
    let Some(environment) = &case.facts.environment else { return };
    // A node before 0.4 installs nothing of an environment.
    if let (Some(script), Some(_)) = (&case.facts.script, &case.facts.old_node) {
        decision.list = Some(script.file.clone());
        return;
    }
    let listed = &case.facts.listed;
    let (mut wanted, uses_conda) = choose(case, environment, decision);
    if case.allows_packages() && environment.could_replace(listed) {
        wanted.without_list = without_list(case, environment, uses_conda).map(Box::new);
    }

    let has_additions =
        wanted.unlisted.iter().any(|name| name != SETUPTOOLS) || !wanted.direct.is_empty();
    if uses_conda && listed.kind != ListKind::Conda {
        decision
            .reasons
            .retain(|reason| reason.action != Action::Install || reason.addition.is_some());
        decision.list = Some(case.project.way_up().join(CONDA_LIST));
    } else if decision.list.is_none() && has_additions {
        decision.list = Some(case.project.way_up().join(PIP_LIST));
    }
    if decision.list.is_some() {
        let versions = if listed.kind == ListKind::Lock { "" } else { " and the open versions" };
        let name = format!("Python {}{versions}", environment.python);
        decision.note(Reason::new(Action::Install, name, format!("as in {}", environment.name)));
        decision.environment = Some(wanted);
    }
}

/// What the job gets of the environment, and whether that is one of conda.
fn choose(
    case: Case<'_>,
    environment: &Environment,
    decision: &mut Decision,
) -> (UserEnvironment, bool) {
    let listed = &case.facts.listed;
    let mut choice = Choice {
        case,
        environment,
        covered: environment.needed_by(&environment.asked_for_by(listed)),
        is_allowed: case.allows_packages(),
        wanted: UserEnvironment { python: Some(environment.python.clone()), ..Default::default() },
        decision,
    };
    choice.add_extras_and_groups();
    let uses_conda = environment.conda.as_ref().is_some_and(|conda| choice.add_conda(conda));
    if uses_conda && listed.kind != ListKind::Conda {
        // The environment takes the place of the list.
        choice.covered.clear();
    }
    choice.add_versions();
    choice.add_builds();
    choice.add_unlisted(uses_conda);
    (choice.wanted, uses_conda)
}

/// What the job would get if its list were empty. `None` if it does not use its list anyway.
fn without_list(
    case: Case<'_>,
    environment: &Environment,
    uses_conda: bool,
) -> Option<UserEnvironment> {
    let listed = &case.facts.listed;
    if uses_conda && listed.kind != ListKind::Conda {
        return None;
    }
    let facts =
        Facts { listed: Listed { kind: listed.kind, ..Listed::default() }, ..case.facts.clone() };
    let (mut wanted, _) =
        choose(Case { facts: &facts, ..case }, environment, &mut Decision::default());

    // The list would have built its packages, too.
    let covered = environment.needed_by(&environment.asked_for_by(listed));
    wanted.buildable.extend(covered.into_iter().map(String::from));
    if listed.kind == ListKind::Conda {
        wanted.conda.insert("python".into(), environment.python.clone());
        let channels = environment.conda.as_ref().map(|conda| conda.channels.clone());
        wanted.channels = channels.unwrap_or_else(|| vec!["conda-forge".into()]);
    }
    Some(wanted)
}

impl Case<'_> {
    fn allows_packages(self) -> bool {
        self.consent.allows(Addition::Packages) && self.facts.old_node.is_none()
    }
}

/// The decision about packages, while it is made.
struct Choice<'a> {
    case: Case<'a>,
    environment: &'a Environment,
    is_allowed: bool,
    /// The packages of the environment that the job gets through its list.
    covered: BTreeSet<&'a str>,
    wanted: UserEnvironment,
    decision: &'a mut Decision,
}

impl<'a> Choice<'a> {
    /// Notes an addition, and returns whether the job gets it.
    fn offer(&mut self, name: &str, why: &str) -> bool {
        if let Some(node) = &self.case.facts.old_node {
            let why = format!("{node} has to be updated to 0.4 first");
            self.decision.note(Reason::new(Action::LeaveOut, name, why));
            return false;
        }
        self.decision.note(
            Reason::new(Action::Install, name, why).needing(Addition::Packages, self.is_allowed),
        );
        self.is_allowed
    }

    fn unlisted_reason(&self) -> String {
        match &self.case.facts.list {
            Some(list) => format!("in {}, but not in {}", self.environment.name, list.display()),
            None => format!("in {}, and the project has no list", self.environment.name),
        }
    }

    /// An extra or a group counts as installed if all its packages are, and some only because of
    /// it.
    fn add_extras_and_groups(&mut self) {
        let Listed { extras, groups, .. } = &self.case.facts.listed;
        // Extras for several builds of torch look alike. That for the newest CUDA comes first.
        let (for_cpu, others): (Vec<_>, Vec<_>) =
            extras.iter().rev().partition(|(name, _)| name.contains("cpu"));
        for (name, requirements) in others.into_iter().chain(for_cpu) {
            if self.adds_packages(requirements)
                && self.offer(&format!("the extra {name}"), &self.locked_reason())
            {
                self.wanted.extras.push(name.clone());
            }
        }
        for (name, requirements) in groups {
            if self.adds_packages(requirements)
                && self.offer(&format!("the group {name}"), &self.locked_reason())
            {
                self.wanted.groups.push(name.clone());
            }
        }
    }

    fn locked_reason(&self) -> String {
        format!("installed in {}; the lock file has the versions", self.environment.name)
    }

    /// Counts the packages of these requirements as covered, if all of them are installed.
    fn adds_packages(&mut self, requirements: &[Requirement]) -> bool {
        if !self.environment.has_all(requirements) {
            return false;
        }
        let before = self.covered.len();
        self.covered.extend(self.environment.needed_by(requirements));
        self.covered.len() > before
    }

    /// Returns whether the job gets a conda environment.
    fn add_conda(&mut self, conda: &Conda) -> bool {
        let listed = &self.case.facts.listed;
        let is_listed_there = listed.kind == ListKind::Conda;
        let in_list = |name: &str| {
            let name = normalized_name(name);
            listed
                .requirements
                .iter()
                .find(|requirement| is_listed_there && requirement.name == name)
        };

        let mut has_unlisted = false;
        for (name, version) in &conda.versions {
            let is_requested =
                conda.requested.contains(name) && !is_among(name.as_bytes(), OF_CONDA);
            let is_wanted = match in_list(name) {
                Some(requirement) => {
                    requirement.specifier.is_empty() && !is_among(name.as_bytes(), OF_CONDA)
                }
                None if !is_requested => false,
                None if is_listed_there || conda.has_installer => {
                    has_unlisted = true;
                    self.offer(name, &self.unlisted_reason())
                }
                None => {
                    if !self.environment.packages.contains_key(&name_on_pypi(name)) {
                        let why = "a conda package; install micromamba here, so that jobs get it";
                        self.decision.note(
                            Reason::new(Action::LeaveOut, name, why)
                                .needing(Addition::Packages, self.is_allowed),
                        );
                    }
                    false
                }
            };
            if is_wanted {
                let name = if name == "pytorch-cpu" { "pytorch" } else { name };
                self.wanted.conda.insert(name.to_owned(), version.clone());
            }
        }

        let uses_conda = is_listed_there || has_unlisted && self.is_allowed;
        if uses_conda && in_list("python").is_none_or(|python| python.specifier.is_empty()) {
            self.wanted.conda.insert("python".into(), self.environment.python.clone());
        }
        if has_unlisted && self.is_allowed {
            self.wanted.channels.clone_from(&conda.channels);
        }
        uses_conda
    }

    fn add_versions(&mut self) {
        let listed = &self.case.facts.listed;
        for (name, package) in &self.environment.packages {
            let is_locked = listed.kind == ListKind::Lock && self.covered.contains(name.as_str());
            if matches!(package.origin, Origin::Index | Origin::Conda) && !is_locked {
                self.wanted
                    .versions
                    .insert(name.clone(), public_version(&package.version).to_owned());
            }
        }
        if self.covered.is_empty() && !self.wanted.channels.is_empty() {
            return;
        }

        let python = &self.environment.python;
        for requirement in
            listed.requirements.iter().filter(|requirement| requirement.applies(python, &[]))
        {
            let installed = self.environment.packages.get(&requirement.name);
            let is_other = |pinned| {
                installed.is_none_or(|package| {
                    public_version(&package.version) != public_version(pinned)
                })
            };
            self.wanted.differs_from_list |= requirement.pinned().is_some_and(is_other);
            if requirement.pinned().is_some() || requirement.specifier.starts_with('@') {
                self.wanted.versions.remove(&requirement.name);
            } else if !requirement.specifier.is_empty() {
                self.wanted.restricted.insert(requirement.name.clone());
            }
        }
    }

    /// Adds the user's build of torch if it is for GPUs, and the list leaves the build open.
    fn add_builds(&mut self) {
        let listed = &self.case.facts.listed;
        let is_open = |name: &str, version: &str| {
            let mut lines = listed.requirements.iter().filter(|line| line.name == name);
            self.wanted.versions.contains_key(name)
                || lines.any(|line| line.pinned() == Some(public_version(version)))
        };
        let Some(torch) = self.environment.packages.get("torch") else { return };
        let (_, Some(build)) = split_build(&torch.version) else { return };
        let is_for_gpus = build.starts_with("cu") || build.starts_with("rocm");
        let is_of_index = torch.origin == Origin::Index && listed.kind != ListKind::Lock;
        if !is_for_gpus || !is_of_index || !is_open("torch", &torch.version) {
            return;
        }

        let mut builds = BTreeMap::new();
        for (name, Package { version, origin, .. }) in &self.environment.packages {
            let has_build = *origin == Origin::Index && split_build(version).1 == Some(build);
            if has_build && is_open(name, version) {
                builds.insert(name.clone(), version.clone());
            }
        }
        self.wanted.builds = builds;

        let why =
            format!("as in {}; from PyPI where this build does not fit", self.environment.name);
        self.decision.note(Reason::new(Action::Install, format!("torch {}", torch.version), why));
    }

    fn add_unlisted(&mut self, uses_conda: bool) {
        let environment = self.environment;
        let requested = environment.conda.iter().flat_map(|conda| &conda.requested);
        let requested: BTreeSet<String> = requested.map(|name| name_on_pypi(name)).collect();
        let offers_conda = environment.conda.as_ref().is_some_and(|conda| conda.has_installer);

        let mut of_index = BTreeSet::new();
        for (name, package) in &environment.packages {
            let is_unlisted = match package.origin {
                _ if is_among(name.as_bytes(), TOOLS) => false,
                Origin::Index => true,
                // Without conda, the node takes the same package from PyPI.
                Origin::Conda => !uses_conda && !offers_conda && requested.contains(name),
                _ => {
                    self.add_direct(name, package, uses_conda);
                    false
                }
            };
            if is_unlisted && !self.covered.contains(name.as_str()) {
                of_index.insert(name.as_str());
            }
        }

        if of_index.remove(SETUPTOOLS) && self.case.facts.listed.kind != ListKind::Lock {
            self.wanted.unlisted.insert(SETUPTOOLS.into());
        }
        // The project itself names the packages of a script's comment, so they need no consent.
        let script = self.case.facts.script.as_ref();
        let is_of_script = |name: &str| script.is_some_and(|script| script.packages.contains(name));
        let of_script = of_index.iter().copied().filter(|name| is_of_script(name)).collect();
        for name in &environment.roots(&of_index) | &environment.roots(&of_script) {
            if !environment.is_left_by_other_torch(name)
                && (is_of_script(name) || self.offer(name, &self.unlisted_reason()))
            {
                self.wanted.unlisted.insert(name.to_owned());
            }
        }
        if self.is_allowed {
            for name in &of_index {
                let requires = environment
                    .packages
                    .get(*name)
                    .into_iter()
                    .flat_map(|package| &package.requires);
                let requires = requires.filter(|requirement| {
                    of_index.contains(&*requirement.name)
                        && requirement.applies(&environment.python, &[])
                });
                let names = requires.map(|requirement| requirement.name.clone()).collect();
                self.wanted.requires.insert((*name).to_owned(), names);
            }
        }
        let named = &self.case.consent.named_packages;
        let may_be_built = |name: &&String| named.contains(*name) || is_of_script(name);
        self.wanted.buildable = self.wanted.unlisted.iter().filter(may_be_built).cloned().collect();
    }

    /// Adds a package that comes from no index, unless the list says where it comes from.
    fn add_direct(&mut self, name: &str, package: &'a Package, uses_conda: bool) {
        let Case { facts, project, .. } = self.case;
        let has_list =
            facts.list.is_some() && (!uses_conda || facts.listed.kind == ListKind::Conda);
        let is_locked = facts.listed.kind == ListKind::Lock && self.covered.contains(name);
        if has_list && (is_locked || facts.listed.says_origin_of(name, package)) {
            return;
        }

        let why = self.unlisted_reason();
        let source = match &package.origin {
            Origin::Url(url) if self.offer(name, &why) => PackageSource::Url(url.clone()),
            Origin::Local(local) => {
                let place = match local.path.strip_prefix(&project.root) {
                    Ok(inside) if local.is_sent && has_list => {
                        self.decision.note(Reason::new(
                            Action::Install,
                            name,
                            "a package of the project",
                        ));
                        inside.to_owned()
                    }
                    Ok(inside) if local.is_sent && self.offer(name, &why) => inside.to_owned(),
                    _ if local.is_sent
                        || facts.data_count + self.decision.data.len() >= DATA_MAX =>
                    {
                        return;
                    }
                    _ if self.offer(
                        name,
                        &format!("its files are sent from {}", local.path.display()),
                    ) =>
                    {
                        self.decision.data.push(package_data(&local.path, local.is_folder));
                        place_for(&local.path)
                    }
                    _ => return,
                };
                let path = place.display().to_string();
                if local.is_editable {
                    PackageSource::Editable(path)
                } else {
                    PackageSource::Path(path)
                }
            }
            Origin::Unavailable => {
                let why = "it was installed from a path that is gone or private";
                return self.decision.note(Reason::new(Action::LeaveOut, name, why));
            }
            _ => return,
        };
        self.wanted.direct.push(DirectPackage { name: name.to_owned(), source });
    }
}

/// A version without a suffix such as `+cpu`, so that the node takes the build for its GPUs.
fn public_version(version: &str) -> &str {
    split_build(version).0
}

fn name_on_pypi(of_conda: &str) -> String {
    match of_conda {
        "pytorch" | "pytorch-cpu" | "pytorch-gpu" => "torch".into(),
        other => normalized_name(other),
    }
}
