//! Answers whether this node sees a submitter's directory, and would run its jobs as that person.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tokio::time::timeout;

use super::{Caller, Executor};
use crate::core::policy::Action;
use crate::model::files::proof_name;
use crate::model::time::Duration;
use crate::runtime::Account;

/// How long a file server may take.
const FOUND_WITHIN: Duration = Duration::from_secs(4);

impl Executor {
    pub(super) async fn sees(&self, from: &Caller, folder: &[u8], token: u64, owner: &str) -> bool {
        let file = Path::new(OsStr::from_bytes(folder)).join(proof_name(token));
        if !from.may(Action::Submit) || file.is_relative() {
            return false;
        }
        let owner = from.user.as_deref().unwrap_or(owner);
        // Threads that hang in a dead file system must leave some for the jobs of others.
        let lane = self.launcher.directories.part(&format!("proofs of {}", from.node), 2);
        let look = async {
            let person = self.launcher.accounts.person_of(owner).await?;
            lane.run(move || Ok(owner_of(&file, &person)? == person.uid)).await.ok()
        };
        timeout(FOUND_WITHIN, look).await.ok().flatten().unwrap_or_default()
    }
}

/// Looks with the rights of a user: NFS does not let root into home directories. The ids of file
/// access belong to one thread, so no other work of the daemon gets them.
#[cfg(target_os = "linux")]
fn owner_of(file: &Path, person: &Account) -> io::Result<u32> {
    use nix::unistd::{setfsgid, setfsuid};
    use rustix::process::{Gid, geteuid, getgroups};
    use rustix::thread::set_thread_groups;

    if person.uid == geteuid().as_raw() {
        return Ok(file.symlink_metadata()?.uid());
    }
    let groups = getgroups()?;
    set_thread_groups(&person.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
    let group = setfsgid(person.gid.into());
    let user = setfsuid(person.uid.into());
    let found = file.symlink_metadata();
    setfsuid(user);
    setfsgid(group);
    set_thread_groups(&groups)?;
    Ok(found?.uid())
}

#[cfg(not(target_os = "linux"))]
fn owner_of(file: &Path, _: &Account) -> io::Result<u32> {
    Ok(file.symlink_metadata()?.uid())
}
