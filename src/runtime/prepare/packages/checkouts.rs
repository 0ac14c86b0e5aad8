//! Finds the checkout in the project that a line `-e git+URL@COMMIT` stands for.
//!
//! `pip freeze` writes such a line for a package that was installed with `pip install -e FOLDER`.
//! The remote lacks the user's edits, and may lack the commit, too.

use std::collections::VecDeque;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

use crate::model::compat::variables::PROJECT_DIR;

/// Most files and folders among which repositories are found, the topmost first.
const SEARCHED_MAX: usize = 20_000;

/// Each remote of the repositories in the project, and the folder of its repository.
static REMOTES: LazyLock<Vec<(String, PathBuf)>> = LazyLock::new(|| {
    std::env::var_os(PROJECT_DIR).map(|root| find_remotes(root.into())).unwrap_or_default()
});

/// The folder that is installed in place of an editable requirement, followed by its extras.
pub(super) fn local_requirement(requirement: &str) -> Option<String> {
    let requirement = requirement.strip_prefix("git+")?;
    let (address, fragment) = requirement.split_once('#').unwrap_or((requirement, ""));
    let wanted = repository_of(address);
    let (_, checkout) = REMOTES.iter().find(|(remote, _)| *remote == wanted)?;

    let field = |name: &str| fragment.split('&').find_map(|field| field.strip_prefix(name));
    let inside = Path::new(field("subdirectory=").unwrap_or_default());
    let folder: PathBuf = checkout.join(inside).components().collect();
    if !folder.is_dir() || inside.components().any(|part| part == Component::ParentDir) {
        return None;
    }

    let extras = field("egg=").and_then(|name| name.get(name.find('[')?..));
    Some(format!("{}{}", folder.to_str()?, extras.unwrap_or_default()))
}

fn find_remotes(root: PathBuf) -> Vec<(String, PathBuf)> {
    let mut remotes = Vec::new();
    let mut folders = VecDeque::from([root]);
    let mut left = SEARCHED_MAX;
    while let Some(folder) = folders.pop_front() {
        // The submitter writes this file, so its format is always the same.
        let settings = fs::read_to_string(folder.join(".git/config")).unwrap_or_default();
        for address in settings.lines().filter_map(|line| line.strip_prefix("\turl = ")) {
            remotes.push((repository_of(address.trim_matches('"')), folder.clone()));
        }

        for entry in fs::read_dir(folder).into_iter().flatten().flatten().take(left) {
            left -= 1;
            if entry.file_name() != ".git" && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.push_back(entry.path());
            }
        }
    }
    remotes
}

/// The host and the path of an address, whichever protocol, login and revision it has.
fn repository_of(address: &str) -> String {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    let path = path.split_once('@').map_or(path, |(path, _)| path);

    let whole = format!("{}/{path}", host.replace(':', "/")).to_lowercase();
    whole.trim_end_matches('/').trim_end_matches(".git").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_ways_to_write_a_remote_name_one_repository() {
        for address in [
            "git@forge.test:lab/net.git",
            "forge.test:lab/net",
            "ssh://git@forge.test/lab/net.git@4f2a",
            "https://ada:token@Forge.test/Lab/net/",
            "https://forge.test/lab/net.git@feature/x",
        ] {
            assert_eq!(repository_of(address), "forge.test/lab/net", "{address}");
        }
        assert_eq!(repository_of("git@forge.test:net.git"), "forge.test/net");
        assert_eq!(repository_of("file:///srv/net.git@4f2a"), repository_of("/srv/net.git"));
    }
}
