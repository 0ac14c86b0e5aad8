//! Answers whether this node sees a submitter's directory, and would run its jobs as that person.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tokio::time::timeout;

use super::{Caller, Executor};
use crate::core::policy::Action;
use crate::daemon::host::look_as::look_as;
use crate::model::files::proof_name;
use crate::model::time::Duration;

/// How long a file server may take.
const FOUND_WITHIN: Duration = Duration::from_secs(4);

impl Executor {
    pub(super) async fn sees(&self, from: &Caller, folder: &[u8], token: u64, owner: &str) -> bool {
        let file = Path::new(OsStr::from_bytes(folder)).join(proof_name(token));
        if !from.may(Action::Submit) || file.is_relative() {
            return false;
        }
        let owner = from.user.as_deref().unwrap_or(owner);
        let hiding = self.launcher.hidden_from((from.user.is_none().then_some(from.node), owner));
        if hiding.is_some_and(|hiding| hiding.hides(&file)) {
            return false;
        }
        // Threads that hang in a dead file system must leave some for the jobs of others.
        let lane = self.launcher.directories.part(&format!("proofs of {}", from.node), 2);
        let look = async {
            let person = self.launcher.accounts.person_of(owner).await?;
            let is_theirs =
                move || Ok(look_as(&person, || file.symlink_metadata())??.uid() == person.uid);
            lane.run(is_theirs).await.ok()
        };
        timeout(FOUND_WITHIN, look).await.ok().flatten().unwrap_or_default()
    }
}
