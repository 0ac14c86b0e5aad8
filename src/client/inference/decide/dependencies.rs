//! Tells which packages of an environment a list installs, and which packages need which.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::inference::facts::{Environment, ListKind, Listed, Origin, Package};
use crate::client::inference::requirement::Requirement;
use crate::model::torch::is_part_of_build;

impl Listed {
    /// Whether the list installs a package from a path or from a URL.
    pub(super) fn says_origin_of(&self, name: &str, package: &Package) -> bool {
        let has_url = |requirement: &Requirement| {
            requirement.name == name && requirement.specifier.starts_with('@')
        };
        self.requirements.iter().any(has_url)
            || match &package.origin {
                Origin::Local(local) => self.paths.contains_key(&local.path),
                Origin::Url(url) => self.urls.contains(repository_of(url)),
                _ => false,
            }
    }
}

impl Environment {
    /// The requirements of a list, with those of its lines that have no name.
    pub(super) fn asked_for_by(&self, listed: &Listed) -> Vec<Requirement> {
        let mut requirements = listed.requirements.clone();
        for (name, package) in &self.packages {
            if package.origin != Origin::Index && listed.says_origin_of(name, package) {
                let mut requirement = Requirement::named(name);
                if let Origin::Local(local) = &package.origin {
                    requirement.extras = listed.paths.get(&local.path).cloned().unwrap_or_default();
                }
                requirements.push(requirement);
            }
        }
        requirements
    }

    /// Whether this seems to be a working environment that was not installed from the list: it
    /// lacks a part of the list, but has half of it, or the project's own package.
    pub(super) fn could_replace(&self, listed: &Listed) -> bool {
        let is_installed = |requirement: &Requirement| match (&self.conda, listed.kind) {
            (Some(conda), ListKind::Conda) => conda.versions.contains_key(&requirement.name),
            // Only a further index has a version such as `2.4.0+cu121`.
            _ => {
                self.packages.contains_key(&requirement.name)
                    && !requirement.specifier.contains('+')
            }
        };
        let is_own =
            |package: &Package| matches!(&package.origin, Origin::Local(local) if local.is_sent);
        let present =
            listed.requirements.iter().filter(|line| self.packages.contains_key(&line.name));

        matches!(listed.kind, ListKind::Pip | ListKind::Conda)
            && !listed.requirements.iter().all(is_installed)
            && (2 * present.count() >= listed.requirements.len()
                || self.packages.values().any(is_own))
    }

    pub(in crate::client::inference) fn has_all(&self, requirements: &[Requirement]) -> bool {
        let mut applying =
            requirements.iter().filter(|requirement| requirement.applies(&self.python, &[]));
        applying.all(|requirement| self.packages.contains_key(&requirement.name))
    }

    /// The installed packages that these requirements need, directly or not.
    pub(in crate::client::inference) fn needed_by(
        &self,
        requirements: &[Requirement],
    ) -> BTreeSet<&str> {
        let mut seen = BTreeMap::<&str, BTreeSet<&[String]>>::new();
        let mut open: Vec<_> = requirements
            .iter()
            .filter(|requirement| requirement.applies(&self.python, &[]))
            .collect();
        while let Some(Requirement { name, extras, .. }) = open.pop() {
            let Some((name, package)) = self.packages.get_key_value(name) else { continue };
            if seen.entry(name).or_default().insert(extras) {
                open.extend(
                    package.requires.iter().filter(|next| next.applies(&self.python, extras)),
                );
            }
        }
        seen.into_keys().collect()
    }

    /// Whether a package is a library that an earlier build of torch has left behind, such as
    /// `nvidia-cudnn-cu13` beside `nvidia-cudnn-cu12`. Its files would replace the right ones.
    pub(super) fn is_left_by_other_torch(&self, name: &str) -> bool {
        let mut requirements = self.packages.values().flat_map(|package| &package.requires);
        if !is_part_of_build(name) || requirements.any(|requirement| requirement.name == name) {
            return false;
        }
        let of_torch = self.needed_by(&[Requirement::named("torch")]);
        of_torch.into_iter().any(|library| without_cuda(library) == without_cuda(name))
    }

    /// Some of these packages, which together need all the others.
    pub(super) fn roots<'a>(&'a self, names: &BTreeSet<&'a str>) -> BTreeSet<&'a str> {
        let requires = names.iter().filter_map(|name| self.packages.get(*name));
        let requires: Vec<_> =
            requires.flat_map(|package| package.requires.iter().cloned()).collect();
        let mut roots: BTreeSet<&str> =
            names.difference(&self.needed_by(&requires)).copied().collect();

        // Packages in a circle need each other.
        loop {
            let reached =
                self.needed_by(&Vec::from_iter(roots.iter().map(|name| Requirement::named(name))));
            let Some(name) = names.difference(&reached).next() else { return roots };
            roots.insert(name);
        }
    }
}

/// The name of a library without an ending such as `-cu12`.
fn without_cuda(name: &str) -> &str {
    let stem = name.trim_end_matches(|last: char| last.is_ascii_digit());
    stem.strip_suffix("-cu").unwrap_or(name)
}

/// The host and the path of a URL, without its protocol and its commit.
fn repository_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let rest = rest.strip_prefix("git@").unwrap_or(rest);
    rest.split(['@', '#']).next().unwrap_or(rest).trim_end_matches(".git")
}
