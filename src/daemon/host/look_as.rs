//! Looks at files with the rights of another account.

use std::io;

use crate::runtime::Account;

/// Looks with the rights of a user: NFS does not let root into home directories. The ids of file
/// access belong to one thread, so no other work of the daemon gets them.
#[cfg(target_os = "linux")]
pub(crate) fn look_as<T>(person: &Account, look: impl FnOnce() -> T) -> io::Result<T> {
    use nix::unistd::{setfsgid, setfsuid};
    use rustix::process::{Gid, geteuid, getgroups};
    use rustix::thread::set_thread_groups;

    if person.uid == geteuid().as_raw() {
        return Ok(look());
    }
    let groups = getgroups()?;
    set_thread_groups(&person.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
    let group = setfsgid(person.gid.into());
    let user = setfsuid(person.uid.into());
    let found = look();
    setfsuid(user);
    setfsgid(group);
    set_thread_groups(&groups)?;
    Ok(found)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn look_as<T>(_: &Account, look: impl FnOnce() -> T) -> io::Result<T> {
    Ok(look())
}
