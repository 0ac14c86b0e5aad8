//! Lists the paths of the node's owner that the tasks of other users must not reach.

use std::cmp::Reverse;
use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use nix::unistd::{Gid, Group, Uid, User};

use super::isolation::elsewhere;
use crate::config::Extra;
use crate::config::privacy::is_private;
use crate::core::policy::owner::{NodeOwner, Reach};
use crate::model::id::NodeId;
use crate::model::order::Order as _;
use crate::runtime::environment::network::CERTIFICATES;
use crate::runtime::hiding::{Hiding, OpenPath};
use crate::runtime::installers_of_user;

/// Where programs keep keys, tokens and typed commands, in the home directory.
const KEYS: &str = "\
    .ICEauthority .Xauthority .apptainer .aws .azure .bash_history .boto \
    .cache/huggingface/stored_tokens .cache/huggingface/token .cargo/credentials \
    .cargo/credentials.toml .comet.config .config .databrickscfg .docker .env .git-credentials \
    .gnupg .huggingface .jupyter .kaggle .keychain .kube .local/share/jupyter/runtime \
    .local/share/keyrings .local/share/kwalletd .local/share/uv/credentials .local/state \
    .modal.toml .mozilla .my.cnf .netrc .ngc .npmrc .password-store .pgpass .pki .pypirc \
    .python_history .s3cfg .singularity .ssh .thunderbird .vault-token .vnc .vscode-server \
    .zsh_history clearml.conf snap";

/// The files in the home directory that a login, a shell or an editor runs.
const START_UP_FILES: &str = "\
    .bash_aliases .bash_login .bash_logout .bash_profile .bashrc .bashrc.d .cshrc .emacs .emacs.d \
    .forward .gitconfig .ipython .k5login .local/share/systemd .login .oh-my-zsh .pam_environment \
    .profile .screenrc .tcshrc .tmux.conf .vim .vimrc .xinitrc .xprofile .xsession .xsessionrc \
    .zlogin .zlogout .zprofile .zshenv .zshrc";

/// What the start-up files usually put on `PATH` or run, in the home directory.
const PROGRAMS: &str = ".cargo/bin .cargo/env .local/bin .local/share/uv/tools .pixi/bin bin";

/// The folders in the home directory whose entries are often moved to a larger disk.
const WITH_LINKS: &str = ".cache .cache/huggingface .conda .local .local/lib .local/share";

/// Variables of the daemon that name further places with keys.
const KEY_VARIABLES: [&str; 5] =
    ["DOCKER_CONFIG", "GNUPGHOME", "SSH_AUTH_SOCK", "XAUTHORITY", "XDG_CONFIG_HOME"];

/// The sockets of the desktop and of programs that act for an account, snapshots of homes, and the
/// homes of Windows under WSL. `isolation.rs` hides the runtime directory from all tasks.
const OUTSIDE_OF_HOME: &str = "\
    /.snapshots /home/.snapshot /home/.snapshots /home/.zfs /mnt/c/Users /mnt/wslg \
    /run/.heim_org.h5l.kcm-socket /run/WSL /run/containerd /run/dbus /run/docker.sock /run/libvirt \
    /run/lxd-installer.socket /run/munge /run/podman /run/screen /run/tailscale /tmp/.ICE-unix \
    /tmp/.X11-unix /var/lib/incus /var/lib/lxd /var/snap/lxd";

#[derive(Debug)]
pub(crate) struct Privacy {
    pub(crate) owner: NodeOwner,
    of_settings: Hiding,
    all_but_keys: Hiding,
    only_open_paths: Hiding,
}

impl Privacy {
    /// `user` is the user that the membership of this node names.
    pub(crate) fn new(
        state: &Path,
        extra: &Extra,
        node: NodeId,
        user: Option<String>,
    ) -> Result<Self> {
        let uid = Uid::effective();
        let account = User::from_uid(uid).ok().flatten();
        let homes = homes(account.as_ref());
        let of_settings = of_settings(extra, &homes);
        let all_but_keys = all_but_keys(of_settings.clone(), &homes);
        let only_open_paths = only_open_paths(all_but_keys.clone(), &homes);

        // The messages to supervisors have paths as text.
        let open = only_open_paths.open.iter().map(|open| &open.path);
        let mut paths = only_open_paths.hidden.iter().chain(open);
        if let Some(path) = paths.find(|path| path.to_str().is_none()) {
            bail!("cannot hide {} from jobs: give it a name in UTF-8", path.display());
        }

        let owner = NodeOwner {
            node,
            user,
            account: account.map_or_else(|| uid.to_string(), |account| account.name),
            trusted: extra.trust_accounts_of.clone(),
            is_private: is_private(state),
        };
        if !owner.is_private
            && !uid.is_root()
            && let Some(home) = homes.first()
        {
            // Only what exists can be covered, so a task could otherwise add a key for logins.
            let _ = DirBuilder::new().mode(0o700).create(home.join(".ssh"));
        }
        Ok(Self { owner, of_settings, all_but_keys, only_open_paths })
    }

    /// What is hidden from the tasks of a user. See [`NodeOwner::reach_of`] for the arguments.
    pub(crate) fn hidden_from(&self, account_on: Option<NodeId>, name: &str) -> Option<&Hiding> {
        if Uid::effective().is_root() {
            // Tasks have accounts of their own, so the permissions of files protect each person.
            return Some(&self.of_settings).filter(|hiding| !hiding.hidden.is_empty());
        }
        match self.owner.reach_of(account_on, name) {
            Reach::OpenPaths => Some(&self.only_open_paths),
            Reach::AllButKeys => Some(&self.all_but_keys),
            Reach::All => None,
        }
    }
}

/// All paths of the account's home directory. A system account may have none.
fn homes(account: Option<&User>) -> Vec<PathBuf> {
    let named = account.map(|account| account.dir.clone()).into_iter().chain(variable("HOME"));
    let mut homes: Vec<PathBuf> = named.filter(|home| home.parent().is_some()).collect();
    // Containers and system accounts have homes such as `/tmp` and `/usr/sbin`.
    let is_of_system = |home: &Path| home.metadata().is_ok_and(|found| found.uid() == 0);
    homes.retain(|home| {
        Uid::effective().is_root() || home.starts_with("/home") || !is_of_system(home)
    });
    homes.dedup();
    with_other_mounts(homes)
}

fn with_other_mounts(mut paths: Vec<PathBuf>) -> Vec<PathBuf> {
    let others: Vec<PathBuf> = paths.iter().flat_map(|path| elsewhere(path)).collect();
    paths.extend(others);
    paths
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// An absolute path itself, or a relative path in each home.
fn expand(path: impl AsRef<Path>, homes: &[PathBuf]) -> Vec<PathBuf> {
    match path.as_ref() {
        path if path.is_absolute() => vec![path.into()],
        path => homes.iter().map(|home| home.join(path)).collect(),
    }
}

fn expand_list(list: &str, homes: &[PathBuf]) -> Vec<PathBuf> {
    list.split_whitespace().flat_map(|path| expand(path, homes)).collect()
}

/// Adds hidden paths in the order that [`Hiding::hidden`] needs.
fn hide(hiding: &mut Hiding, paths: Vec<PathBuf>) {
    hiding.hidden.extend(paths);
    hiding.hidden.order_by_key(|path| (Reverse(path.iter().count()), path.clone()));
    hiding.hidden.dedup();
}

fn of_settings(extra: &Extra, homes: &[PathBuf]) -> Hiding {
    let mut hiding = Hiding::default();
    for setting in &extra.hidden_paths {
        hide(&mut hiding, with_other_mounts(expand(&setting.path, homes)));
    }
    for setting in &extra.open_paths {
        let mut paths = expand(&setting.path, homes);
        // Docker's socket is known by both names.
        paths
            .extend(setting.path.strip_prefix("/var/run").map(|rest| Path::new("/run").join(rest)));
        paths.retain(|path| !hiding.hidden.contains(path));
        let is_writable = setting.is_writable;
        hiding.open.extend(paths.into_iter().map(|path| OpenPath { path, is_writable }));
    }
    hiding
}

fn all_but_keys(mut hiding: Hiding, homes: &[PathBuf]) -> Hiding {
    hide(&mut hiding, expand_list(KEYS, homes));
    hide(&mut hiding, expand_list(START_UP_FILES, homes));
    hide(&mut hiding, KEY_VARIABLES.into_iter().filter_map(variable).collect());

    let certificates = CERTIFICATES.into_iter().filter_map(variable);
    hiding.open.extend(certificates.map(|path| OpenPath { path, is_writable: false }));
    Hiding { read_only: expand_list(PROGRAMS, homes), ..hiding }
}

fn only_open_paths(mut hiding: Hiding, homes: &[PathBuf]) -> Hiding {
    hide(&mut hiding, homes.to_vec());
    hide(&mut hiding, expand_list(OUTSIDE_OF_HOME, homes));
    let is_own = |path: &PathBuf| {
        path.metadata().is_ok_and(|found| found.uid() == Uid::effective().as_raw())
    };
    let is_elsewhere = |path: &PathBuf| !homes.iter().any(|home| path.starts_with(home));
    let cache = variable("XDG_CACHE_HOME").filter(is_own).filter(is_elsewhere);
    hide(&mut hiding, Vec::from_iter(cache));
    hiding.with_links = [homes.to_vec(), expand_list(WITH_LINKS, homes)].concat();
    hiding.installers = installers_of_user().flat_map(|path| expand(path, homes)).collect();
    let installers = hiding.installers.iter().cloned();
    hiding.open.extend(installers.map(|path| OpenPath { path, is_writable: false }));

    for home in homes {
        if hiding.open.contains(&OpenPath { path: home.clone(), is_writable: false }) {
            hiding.frozen.push(home.clone());
        }
    }
    if may_use_docker() {
        // A restart of Docker replaces its socket, which would remove a cover.
        hiding.frozen.push("/run".into());
    }
    Hiding { is_strict: true, ..hiding }
}

fn may_use_docker() -> bool {
    let Ok(Some(docker)) = Group::from_name("docker") else { return false };
    let groups = rustix::process::getgroups().unwrap_or_default();
    docker.gid == Gid::effective()
        || groups.iter().any(|group| group.as_raw() == docker.gid.as_raw())
}
