//! Looks up users of this machine: the name of a client, and the environment that tasks inherit.
//!
//! Uses the system's name service, which may include LDAP and others besides `/etc/passwd`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::OnceLock;

use nix::unistd::{Uid, User};
use serde_bytes::ByteBuf;
use tokio::sync::Semaphore;

use crate::model::report::clip;
use crate::runtime::environment::Variable;
use crate::spawn;

/// Limits parallel lookups: each one blocks a thread while a directory server does not answer.
static LOOKUPS: Semaphore = Semaphore::const_new(4);

/// The name of the daemon's own user, who submits most jobs. An account with processes is not
/// renamed.
static OWN_NAME: OnceLock<String> = OnceLock::new();

/// The name of a user, or the id itself if there is no name.
pub(crate) async fn name_of(uid: u32) -> String {
    let own = (uid == rustix::process::geteuid().as_raw()).then_some(&OWN_NAME);
    if let Some(name) = own.and_then(OnceLock::get) {
        return name.clone();
    }
    let _permit = LOOKUPS.acquire().await;
    let found = spawn::blocking(move || user(uid)).await;
    let Ok(Some(user)) = found else { return uid.to_string() };
    let name = || clip(&user.name);
    own.map_or_else(name, |own| own.get_or_init(name).clone())
}

/// The environment variables that tasks inherit from the daemon's own account.
pub(crate) fn account() -> Vec<Variable> {
    let variable =
        |name: &str, value: &OsStr| (ByteBuf::from(name), ByteBuf::from(value.as_bytes()));
    let Some(user) = user(rustix::process::geteuid().as_raw()) else {
        let home = std::env::var_os("HOME").unwrap_or_else(|| "/".into());
        return vec![variable("HOME", &home), shell(Path::new(""))];
    };
    vec![
        variable("USER", OsStr::new(&user.name)),
        variable("LOGNAME", OsStr::new(&user.name)),
        variable("HOME", user.dir.as_os_str()),
        shell(&user.shell),
    ]
}

/// SHELL for an account with this shell. Accounts that cannot log in get a usual one, because
/// programs run commands with it.
pub(crate) fn shell(of_account: &Path) -> Variable {
    let works =
        |shell: &&Path| !shell.ends_with("nologin") && !shell.ends_with("false") && shell.is_file();
    let shell = [of_account, Path::new("/bin/bash")].into_iter().find(works);
    let shell = shell.unwrap_or_else(|| Path::new("/bin/sh"));
    (ByteBuf::from("SHELL"), ByteBuf::from(shell.as_os_str().as_bytes()))
}

/// Looks up a user. Blocks as long as the directory server needs.
fn user(uid: u32) -> Option<User> {
    User::from_uid(Uid::from_raw(uid)).unwrap_or_else(|error| {
        tracing::warn!(uid, %error, "cannot look up a user");
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_user_has_the_name_that_the_system_knows_or_a_number() {
        let own = rustix::process::geteuid().as_raw();
        assert_eq!(name_of(own).await, name_of(own).await);
        assert_eq!(name_of(0).await, "root");
        assert_eq!(name_of(4_000_000_000).await, "4000000000");
        assert!(account().iter().any(|(name, _)| name == b"HOME"));
    }
}
