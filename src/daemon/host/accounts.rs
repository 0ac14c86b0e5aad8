//! The accounts that tasks run as: the daemon's own user or, if that is root, an id for each user
//! of the mesh, or an unprivileged account of the machine.

mod ids;
mod logins;

use std::collections::HashMap;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use nix::unistd::{Gid, Group, Uid, User};
use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tokio::time::timeout;

pub(crate) use self::ids::IDS;
use self::ids::Ids;
#[cfg(any(test, fuzzing))]
pub(crate) use self::ids::{has_all_ids, subordinate_ranges};
use self::logins::Logins;
use super::unix_users;
use crate::clock;
use crate::config::Config;
use crate::config::Extra;
use crate::fs::lane::Lane;
use crate::fs::permits::Permits;
use crate::model::grant::Refusal;
use crate::model::id::MeshId;
use crate::model::id::NodeId;
use crate::model::time::{Duration, Instant};
use crate::runtime::environment::Variable;
use crate::runtime::{Account, InUse, OwnId, TaskFiles};
use crate::spawn;

/// The account that tasks of a root daemon share if they cannot have ids of their own.
const NOBODY: &str = "nobody";

/// The first user id of regular accounts on common Linux distributions.
const FIRST_PERSON: u32 = 1000;

/// Groups that own GPU devices.
const GPU_GROUPS: [&str; 2] = ["render", "video"];

/// How many users are remembered, and for how long. Each new look renews the claim of the id.
const KNOWN_MAX: usize = 4_096;
const KNOWN_FOR: Duration = Duration::from_hours(24);

/// How long the directory server may take to say that an id is free, and for how many at once.
const ID_FOUND_WITHIN: Duration = Duration::from_secs(15);
const ID_THREADS: u32 = 4;

/// Most characters of a user's name in the name of an id. Some programs allow 32 in all.
const NAME_MAX: usize = 24;

#[derive(Debug)]
pub(crate) struct Accounts {
    /// The account that tasks share.
    default: TaskUser,
    /// Set if each user has an id in the place of that account.
    ids: Option<Ids>,
    /// Whether tasks may connect only to their own abstract Unix sockets.
    pub(crate) separates_sockets: bool,
    /// The users whose folders belong to the id of their tasks, and since when that is known.
    known: Mutex<HashMap<String, (TaskUser, Instant)>>,
    /// Lets one task of a user at a time prepare that user's folders.
    preparing: Permits,
    lookups: Lane,
    /// Whether a task runs as the account with the name of the job's owner, if it exists.
    of_owners: bool,
    logins: Logins,
    /// The setting `task_group`.
    first_group: Option<u32>,
    /// The user that the membership of this node names, if it names one.
    node_user: Option<String>,
}

/// The account of one task.
#[derive(Clone, Debug)]
pub(crate) struct TaskUser {
    pub(crate) account: Option<Account>,
    /// `HOME`, `USER` and similar.
    pub(crate) variables: Vec<Variable>,
    /// Keeps the user's folders with this account until the task's supervisor has locked them.
    _in_use: Option<Arc<InUse>>,
}

impl Accounts {
    /// Reads the accounts from the configuration. Fails if it names an account that does not exist
    /// or that this daemon cannot use.
    pub(crate) fn new(
        config: &Config,
        extra: &Extra,
        me: NodeId,
        node_user: Option<String>,
    ) -> Result<Self> {
        let own = || TaskUser { account: None, variables: unix_users::account(), _in_use: None };
        let named = config.task_user.as_deref();
        let has_one_id =
            !rustix::process::geteuid().is_root() || named.is_some() && !config.owner_accounts;
        ensure!(
            has_one_id || !extra.mps,
            "mps = true: MPS serves one user id, so also set task_user"
        );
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
        let group = |name: &String| {
            Group::from_name(name)
                .ok()
                .flatten()
                .with_context(|| format!("task_group = \"{name}\": there is no such group"))
        };
        Ok(Self {
            default,
            logins: Logins::new(extra, me)?,
            first_group: extra
                .task_group
                .as_ref()
                .map(group)
                .transpose()?
                .map(|it| it.gid.as_raw()),
            ids: None,
            separates_sockets: false,
            known: Mutex::default(),
            preparing: Permits::default(),
            lookups: Lane::new(ID_THREADS),
            of_owners: config.owner_accounts,
            node_user,
        })
    }

    /// Gives each user of the mesh an id in the place of the shared account.
    ///
    /// # Errors
    /// Why this machine cannot do that.
    pub(crate) fn give_own_ids(&mut self, mesh: MeshId, state: &Path) -> Result<(), String> {
        self.ids = Some(Ids::open(mesh, state)?);
        Ok(())
    }

    /// The account for a task of this owner. `user` says whose home and cache the task gets.
    pub(crate) async fn of(
        &self,
        owner: &str,
        user: &str,
        files: &TaskFiles,
    ) -> Result<TaskUser, Refusal> {
        if let Some(of_owner) = self.of_owner(owner).await? {
            self.logins.check_name(owner, user)?;
            return Ok(of_owner);
        }
        let Some(shared) = &self.default.account else { return Ok(self.default.clone()) };
        self.of_user(user, shared, files).await.map_err(|error| {
            let why = format!("the node cannot prepare a user id for the job: {error}");
            Refusal::CannotStart { why, elsewhere: true }
        })
    }

    /// The account of a user of the mesh, which then owns the user's home and cache.
    async fn of_user(
        &self,
        user: &str,
        shared: &Account,
        files: &TaskFiles,
    ) -> io::Result<TaskUser> {
        let _place = self.preparing.part(user, 1).take().await;
        if let Some((known, since)) = self.known.lock().get(user)
            && clock::now().since(*since) < KNOWN_FOR
        {
            return Ok(known.clone());
        }
        let runs_as = match self.ids.clone() {
            Some(ids) => {
                let name = user.to_owned();
                let id = timeout(ID_FOUND_WITHIN, self.lookups.run(move || ids.of(&name))).await;
                TaskUser::with_own_id(user, id??, self.first_group, shared)
            }
            None => self.default.clone(),
        };
        match files.transfer(user, runs_as.account.as_ref().unwrap_or(shared)).await? {
            None => {}
            Some(in_use) if in_use.uid == shared.uid => {
                tracing::warn!(
                    user,
                    "tasks run as {NOBODY} until no earlier one of this user runs"
                );
                return Ok(TaskUser { _in_use: Some(Arc::new(in_use)), ..self.default.clone() });
            }
            Some(InUse { uid, .. }) => {
                return Err(io::Error::other(format!("tasks of its user still run as {uid}")));
            }
        }
        let mut known = self.known.lock();
        if known.len() == KNOWN_MAX {
            known.clear();
        }
        known.insert(user.to_owned(), (runs_as.clone(), clock::now()));
        Ok(runs_as)
    }

    /// The account of the machine that has the name of an owner, if tasks run as such accounts.
    async fn of_owner(&self, owner: &str) -> Result<Option<TaskUser>, Refusal> {
        if !self.of_owners {
            return Ok(None);
        }
        let (name, logins) = (owner.to_owned(), self.logins.clone());
        // May block on a network directory such as LDAP.
        let found = spawn::blocking(move || {
            let user = User::from_name(&name)?;
            let person = user.filter(|user| user.uid.as_raw() >= FIRST_PERSON);
            Ok(person.map(|user| logins.check_open(&user).map(|()| TaskUser::new(user))))
        });
        let found = found.await.map_err(io::Error::from).flatten().map_err(|error| {
            let why = format!("cannot look up the user {owner}: {error}");
            Refusal::CannotStart { why, elsewhere: true }
        });
        found?.transpose()
    }

    /// The user and group id of the tasks of an owner, if that account may be a person's: one that
    /// the operator has allowed with `owner_accounts`, or that of the daemon itself.
    pub(crate) async fn person_of(&self, owner: &str) -> Option<Account> {
        let daemon = || Account {
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            groups: Vec::new(),
            own: None,
        };
        let of_owner = self.of_owner(owner).await.ok()?.and_then(|user| user.account);
        of_owner.or_else(|| self.default.account.is_none().then(daemon))
    }

    /// Whether the tasks of an owner get the home directory of the account that they run as. They
    /// do if it is the owner's own account; all other owners would share it.
    pub(crate) fn is_at_home(&self, owner: &str, runs_as: &TaskUser) -> bool {
        let value = |name: &str| runs_as.variables.iter().find(|it| it.0 == name.as_bytes());
        let has_name = value("USER").is_some_and(|(_, user)| user == owner.as_bytes());
        let runs_node = runs_as.account.is_none() && self.node_user.as_deref() == Some(owner);
        (has_name || runs_node) && value("HOME").is_some()
    }

    /// The shared account in the place of an id of a user, for a job that has begun with it.
    pub(crate) fn shared_instead_of(&self, user: &TaskUser) -> Option<TaskUser> {
        user.account.as_ref()?.own.as_ref().map(|_| self.default.clone())
    }

    /// The account that tasks share, or whose groups they get; `None` for the daemon's own user.
    pub(crate) fn default(&self) -> Option<&Account> {
        self.default.account.as_ref()
    }

    /// The name of the daemon's own account, if tasks run as that.
    pub(crate) fn of_daemon(&self) -> Option<String> {
        let name = self.default.variables.iter().find(|(name, _)| name == b"USER");
        let name =
            name.map_or_else(|| "the daemon's account".into(), |it| String::from_utf8_lossy(&it.1));
        self.default.account.is_none().then(|| name.into_owned())
    }
}

impl TaskUser {
    fn new(user: User) -> Self {
        let mut groups = groups_of(&user).unwrap_or_else(|| vec![user.gid]);
        let gpus = GPU_GROUPS.iter().filter_map(|name| Group::from_name(name).ok().flatten());
        groups.extend(gpus.map(|group| group.gid));
        let mut groups: Vec<u32> = groups.into_iter().map(Gid::as_raw).collect();
        groups.sort_unstable();
        groups.dedup();
        let has_home = std::fs::metadata(&user.dir)
            .is_ok_and(|home| home.is_dir() && Uid::from_raw(home.uid()) == user.uid);
        let mut variables =
            vec![variable("USER", user.name.clone().into()), variable("LOGNAME", user.name.into())];
        if has_home {
            variables.push(variable("HOME", user.dir.into_os_string().into_vec()));
        }
        variables.push(unix_users::shell(&user.shell));
        let account = Account { uid: user.uid.as_raw(), gid: user.gid.as_raw(), groups, own: None };
        Self { account: Some(account), variables, _in_use: None }
    }

    /// A user of the mesh with this id. The groups of the shared account stay, so that folders of
    /// the machine that were opened for tasks stay open.
    fn with_own_id(user: &str, id: u32, group: Option<u32>, shared: &Account) -> Self {
        let plain = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' };
        let letters = user.chars().take_while(|c| *c != '@').take(NAME_MAX).map(plain);
        let name = format!("gpuvine-{}", letters.collect::<String>());
        let variables = vec![
            variable("USER", name.clone().into()),
            variable("LOGNAME", name.clone().into()),
            unix_users::shell(Path::new("")),
        ];
        let groups = shared.groups.iter().copied().chain([id]).collect();
        let own = Some(OwnId { name, shared_uid: shared.uid });
        Self {
            account: Some(Account { uid: id, gid: group.unwrap_or(id), groups, own }),
            variables,
            _in_use: None,
        }
    }
}

#[cfg(target_os = "linux")]
fn groups_of(user: &User) -> Option<Vec<Gid>> {
    nix::unistd::getgrouplist(&std::ffi::CString::new(user.name.as_str()).ok()?, user.gid).ok()
}

/// Only Linux runs tasks as other users.
#[cfg(not(target_os = "linux"))]
fn groups_of(_: &User) -> Option<Vec<Gid>> {
    None
}

fn variable(name: &str, value: Vec<u8>) -> Variable {
    (ByteBuf::from(name), ByteBuf::from(value))
}
