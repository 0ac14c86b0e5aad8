//! The accounts that tasks run as: the daemon's own user or, if that is root, an unprivileged user.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context as _, Result, bail, ensure};
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use serde_bytes::ByteBuf;

use super::unix_users;
use crate::config::Config;
use crate::model::grant::Refusal;
use crate::runtime::Account;
use crate::runtime::environment::Variable;

/// The default account for tasks if the daemon runs as root.
const NOBODY: &str = "nobody";

/// The first user id of regular accounts on common Linux distributions.
const FIRST_PERSON: u32 = 1000;

/// Groups that own GPU devices.
const GPU_GROUPS: [&str; 2] = ["render", "video"];

#[derive(Clone, Debug)]
pub(crate) struct Accounts {
    default: TaskUser,
    /// Whether a task runs as the account with the name of the job's owner, if it exists.
    of_owners: bool,
    /// The user that the membership of this node names, if it names one.
    node_user: Option<String>,
}

/// The account of one task.
#[derive(Clone, Debug)]
pub(crate) struct TaskUser {
    pub(crate) account: Option<Account>,
    /// `HOME`, `USER` and similar.
    pub(crate) variables: Vec<Variable>,
}

impl Accounts {
    /// Reads the accounts from the configuration. Fails if it names an account that does not exist
    /// or that this daemon cannot use.
    pub(crate) fn new(config: &Config, node_user: Option<String>) -> Result<Self> {
        let own = || TaskUser { account: None, variables: unix_users::account() };
        let named = config.task_user.as_deref();
        let default = match named {
            _ if !rustix::process::geteuid().is_root() => {
                let who = named.map(|user| format!("task_user = \"{user}\""));
                let who =
                    who.or_else(|| config.owner_accounts.then(|| "owner_accounts = true".into()));
                if let Some(setting) = who {
                    bail!(
                        "{setting}: only a daemon that runs as root can run tasks as other users"
                    );
                }
                own()
            }
            Some("root") => own(),
            _ => {
                let name = named.unwrap_or(NOBODY);
                let user = User::from_name(name)
                    .with_context(|| format!("cannot look up the user {name}"))?
                    .with_context(|| {
                        format!("there is no user {name} to run tasks: choose one with --task-user")
                    })?;
                ensure!(!user.uid.is_root(), "task_user = \"{name}\" is root: write root instead");
                TaskUser::new(user)
            }
        };
        Ok(Self { default, of_owners: config.owner_accounts, node_user })
    }

    /// The account for a task of this owner.
    pub(crate) async fn of(&self, owner: &str) -> Result<TaskUser, Refusal> {
        if !self.of_owners {
            return Ok(self.default.clone());
        }
        let name = owner.to_owned();
        // May block on a network directory such as LDAP.
        let found = tokio::task::spawn_blocking(move || {
            let user = User::from_name(&name)?;
            let person = user.filter(|user| user.uid.as_raw() >= FIRST_PERSON);
            Ok(person.map(TaskUser::new))
        });
        let user = found.await.map_err(io::Error::from).flatten().map_err(|error| {
            let why = format!("cannot look up the user {owner}: {error}");
            Refusal::CannotStart { why, elsewhere: true }
        })?;
        Ok(user.unwrap_or_else(|| self.default.clone()))
    }

    /// Whether the tasks of an owner get the home directory of the account that they run as. They
    /// do if it is the owner's own account; all other owners would share it.
    pub(crate) fn is_at_home(&self, owner: &str, runs_as: &TaskUser) -> bool {
        let value = |name: &str| runs_as.variables.iter().find(|it| it.0 == name.as_bytes());
        let has_name = value("USER").is_some_and(|(_, user)| user == owner.as_bytes());
        let runs_node = runs_as.account.is_none() && self.node_user.as_deref() == Some(owner);
        (has_name || runs_node) && value("HOME").is_some()
    }

    /// The account for tasks whose owner has none here; `None` for the daemon's own user.
    pub(crate) fn default(&self) -> Option<&Account> {
        self.default.account.as_ref()
    }
}

impl TaskUser {
    fn new(user: User) -> Self {
        let name = CString::new(user.name.as_str()).unwrap_or_default();
        let mut groups = getgrouplist(&name, user.gid).unwrap_or_else(|_| vec![user.gid]);
        let gpus = GPU_GROUPS.iter().filter_map(|name| Group::from_name(name).ok().flatten());
        groups.extend(gpus.map(|group| group.gid));
        let mut groups: Vec<u32> = groups.into_iter().map(Gid::as_raw).collect();
        groups.sort_unstable();
        groups.dedup();
        let has_home = std::fs::metadata(&user.dir)
            .is_ok_and(|home| home.is_dir() && Uid::from_raw(home.uid()) == user.uid);
        let variable = |name: &str, value: Vec<u8>| (ByteBuf::from(name), ByteBuf::from(value));
        let mut variables =
            vec![variable("USER", user.name.clone().into()), variable("LOGNAME", user.name.into())];
        if has_home {
            variables.push(variable("HOME", user.dir.into_os_string().into_vec()));
        }
        variables.push(unix_users::shell(&user.shell));
        let account = Account { uid: user.uid.as_raw(), gid: user.gid.as_raw(), groups };
        Self { account: Some(account), variables }
    }
}
