//! The account that a task runs under, on a node that runs as root.

use std::io;

use serde::{Deserialize, Serialize};

/// An account as numeric ids, so that supervisors need no directory service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Supplementary groups. GPU device files may be accessible only through one of them.
    pub(crate) groups: Vec<u32>,
    /// Set if the id is that of one user of the mesh, and the machine has no account for it.
    #[serde(default)]
    pub(crate) own: Option<OwnId>,
}

/// An id that only the tasks of one user of the mesh have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnId {
    /// Its name inside the tasks.
    pub(crate) name: String,
    /// The id of `nobody`. It is in the names of the user's folders, so these stay the same when
    /// the user's tasks change between the two ids.
    pub(crate) shared_uid: u32,
}

impl Account {
    /// Runs `act` as this account. A process that `act` starts cannot switch back to root: only the
    /// saved ids of this process still name root, and `execve` overwrites them.
    ///
    /// # Errors
    /// If the account cannot be changed. This process may then have mixed ids and must not start
    /// anything else.
    #[cfg(target_os = "linux")]
    pub(crate) fn call<T>(&self, act: impl FnOnce() -> T) -> io::Result<T> {
        use nix::unistd::{Gid, Uid, getgid, setgroups, setresgid, setresuid};
        use rustix::process::{DumpableBehavior, getgroups, set_dumpable_behavior};

        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
        let (root, own_group) = (Uid::from_raw(0), getgid());
        let before: Vec<Gid> = getgroups()?.iter().map(|it| Gid::from_raw(it.as_raw())).collect();
        // Prevents setuid programs from regaining root.
        rustix::thread::set_no_new_privs(true)?;
        setgroups(&groups)?;
        setresgid(gid, gid, own_group)?;
        setresuid(uid, uid, root)?;
        let done = act();
        setresuid(root, root, root)?;
        setresgid(own_group, own_group, own_group)?;
        setgroups(&before)?;
        // Changing the user id resets this flag to the system default.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        Ok(done)
    }

    /// Not supported: this relies on `execve` overwriting the saved ids.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn call<T>(&self, _: impl FnOnce() -> T) -> io::Result<T> {
        Err(io::Error::other("running tasks as another user is supported only on Linux"))
    }
}
