//! Tells a user early if a job names a path that this node hides from that user.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::Launcher;
use crate::core::scheduler::queue::User;
use crate::model::stream::Offer;
use crate::model::task::TaskSpec;
use crate::runtime::hiding::Hiding;

impl Launcher {
    /// What the tasks of a user cannot see. A node without namespaces can hide nothing.
    pub(in crate::daemon::executor) fn hidden_from(
        &self,
        (account_on, name): User<&str>,
    ) -> Option<&Hiding> {
        if !self.backend.supervisors.isolates() {
            return None;
        }
        self.privacy.hidden_from(account_on, name)
    }

    /// A message for a job whose command line has a hidden path. The job may not need that path.
    pub(super) fn hiding_notice(&self, hiding: &Hiding, offer: &Offer) -> Option<String> {
        let path = named_hidden_path(hiding, &offer.command)?.display();
        let may_be_owner = offer.owner == self.privacy.owner.account;
        let trust = if may_be_owner { ", or your machine to trust_accounts_of" } else { "" };
        Some(format!(
            "this node hides {path} from your jobs; its owner can add the path to the setting \
             open_paths{trust}"
        ))
    }
}

/// Whether a folder of `--chdir` or `--data node:` is hidden.
pub(super) fn hides_folder_of(hiding: &Hiding, command: &TaskSpec) -> bool {
    command.node_folders().any(|folder| hiding.hides(as_path(folder)))
}

fn named_hidden_path<'a>(hiding: &Hiding, command: &'a TaskSpec) -> Option<&'a Path> {
    // The job's own files appear at the paths that they have on its user's machine.
    let options = command.options();
    let project = options.project_dir.as_ref().filter(|path| !path.is_empty());
    let others = options.data_paths.values().chain(options.file_paths.values());
    let own: Vec<&Path> = others.map(Path::new).chain(project.map(|path| as_path(path))).collect();

    let words =
        command.args.iter().flat_map(|arg| arg.split(|byte| b" \t\n\"'=;:,<>()".contains(byte)));
    let mut paths = words.map(as_path).filter(|path| path.is_absolute());
    paths.find(|path| hiding.hides(path) && !own.iter().any(|own| path.starts_with(own)))
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}
