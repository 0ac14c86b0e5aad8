//! The daemon's configuration: options, environment variables, `config.toml` and defaults, in this
//! order. Also the paths that the command line uses too.

mod extra;
pub(crate) mod machine;
pub(crate) mod privacy;
pub(crate) mod systemd;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, Result, anyhow, bail};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::de::DeTable;

pub(crate) use self::extra::Extra;
use self::extra::{duration, some_duration};
use crate::model::limits::ENDED_MAX;
use crate::model::time::Duration;

/// Most bytes of a Unix socket's path that every system allows.
const SOCKET_PATH_MAX: usize = 100;

/// The values of `keep_jobs`. With fewer, a job could be forgotten before its user has seen its
/// end.
const KEEP_JOBS: RangeInclusive<usize> = 100..=ENDED_MAX;

/// The state folder of the system's daemon.
pub(crate) const SYSTEM_DIR: &str = "/var/lib/gpuvine";

/// The local API of the system's daemon, for all users in its group.
pub const SYSTEM_SOCKET: &str = "/run/gpuvine/gpuvine.sock";

/// The variable that tells a daemon that `gpuvine start` has put it into the background itself.
pub(crate) const BACKGROUND: &str = "GPUVINE_BACKGROUND";

/// The paths that a daemon uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paths {
    /// The state folder: keys, database, tasks.
    pub dir: PathBuf,
    /// The socket of the local API.
    pub socket: PathBuf,
}

// Options of `gpuvine up`, or their environment variables. They override the file.
#[expect(missing_docs, reason = "clap would show it as the documentation of the command")]
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// Listen on this multiaddress; can be repeated [default: port 47600 on TCP and QUIC]
    #[arg(long, value_name = "MULTIADDR", value_delimiter = ',', env = "GPUVINE_LISTEN")]
    pub listen: Vec<String>,
    /// Connect to the node at this address: HOST, HOST:PORT or a multiaddress; can be repeated
    #[arg(long = "peer", value_name = "ADDRESS", value_delimiter = ',', env = "GPUVINE_PEERS")]
    pub peers: Vec<String>,
    /// Do not search for nodes on the local network
    #[arg(long)]
    pub no_mdns: bool,
    /// GPUs to offer: auto (NVIDIA), amd, all, none, or simulated ones: sim:4xA100-80G,2xT4-16G
    #[arg(long, value_name = "WHICH", env = "GPUVINE_GPUS_OFFERED")]
    pub gpus: Option<String>,
    /// Name of the node [default: the host name]
    #[arg(long, value_name = "NAME", env = "GPUVINE_NAME")]
    pub name: Option<String>,
    /// Add a label to the node; can be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub labels: Vec<(String, String)>,
    /// Priority as controller: nodes with a higher value are preferred [default: 0]
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    pub priority: Option<i32>,
    /// Whether this machine stays on, so that it can manage jobs while laptops are off [default:
    /// true, unless it has a battery, or has no GPUs and is not the service of a server]
    #[arg(long, value_name = "true|false", env = "GPUVINE_ALWAYS_ON", hide_possible_values = true)]
    pub always_on: Option<bool>,
    /// Run only jobs of these users here; `*` means all; can be repeated [default: of all members,
    /// but only yours on a personal machine without a GPU]
    #[arg(long, value_name = "USER", value_delimiter = ',', env = "GPUVINE_ALLOW_USERS")]
    pub allow_users: Vec<String>,
    /// Run tasks as this user if the daemon runs as root [default: an id for each user]
    #[arg(long, value_name = "USER")]
    pub task_user: Option<String>,
    /// Keep the output and files of ended tasks for this time [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[arg(env = "GPUVINE_KEEP_FOR")]
    pub keep_for: Option<Duration>,
    /// Keep at most this much of each user's files [default: a quarter of the disk]
    #[arg(long, value_name = "BYTES", env = "GPUVINE_KEEP_USER_BYTES")]
    pub keep_user_bytes: Option<u64>,
    /// Delete the oldest files while the disk has less free space than this [default: 0]
    #[arg(long, value_name = "BYTES", env = "GPUVINE_KEEP_FREE_BYTES")]
    pub keep_free_bytes: Option<u64>,
    /// End jobs that use more memory of a shared GPU than they have asked for
    #[arg(long, env = "GPUVINE_END_OVER_SHARE")]
    pub end_over_share: bool,
    /// End jobs whose GPUs are idle for this time; they get a warning after half of it
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[arg(env = "GPUVINE_END_IDLE_AFTER")]
    pub end_idle_after: Option<Duration>,
    /// Let admins on other machines replace the program with `gpuvine upgrade`
    #[arg(long, env = "GPUVINE_ALLOW_UPGRADE", value_name = "BOOL", num_args = 0..=1)]
    #[arg(default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    pub allow_upgrade: Option<bool>,
    /// Serve /metrics for Prometheus on this address, e.g. 0.0.0.0:9400, to anybody who can reach
    /// it [default: off]
    #[arg(long, value_name = "IP:PORT|off", env = "GPUVINE_METRICS")]
    pub metrics: Option<Metrics>,
}

/// Where a daemon serves its metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Metrics {
    /// On this address. With port 0 the system chooses one.
    At(SocketAddr),
    /// Nowhere.
    #[default]
    Off,
}

impl FromStr for Metrics {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            _ => text.parse().map(Self::At).map_err(|_| {
                format!("`{text}` is not an IP address with a port; examples: 0.0.0.0:9400, off")
            }),
        }
    }
}

impl fmt::Display for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(address) => write!(f, "{address}"),
            Self::Off => f.write_str("off"),
        }
    }
}

impl<'de> Deserialize<'de> for Metrics {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

fn label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("`{text}` is not a label; example: rack=b")),
    }
}

/// The configuration of a daemon, and the keys of `config.toml` in the state folder. All keys are
/// optional.
// `docs/reference/settings.md` is generated from the comments of the fields.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The paths that the daemon uses.
    #[serde(skip)]
    pub paths: Paths,
    /// Whether `gpuvine upgrade` only tries this program. The node takes no tasks then.
    #[serde(skip)]
    #[doc(hidden)]
    pub is_trial: bool,
    /// The name of the node. It has only visible characters, and no spaces. Default: the host name.
    pub name: Option<String>,
    /// Labels by which jobs can select this node with `--where`.
    pub labels: BTreeMap<String, String>,
    /// The multiaddresses on which the daemon listens, e.g. `["/ip4/0.0.0.0/tcp/47600"]`. Default:
    /// port 47600 of all addresses, with TCP and QUIC; on a temporary node, any free port.
    pub listen: Vec<String>,
    /// The nodes that the daemon connects to while no peer is connected.
    pub peers: Vec<String>,
    /// Whether to search for nodes on the local network.
    pub mdns: bool,
    /// The GPUs to offer: `"auto"` (NVIDIA), `"amd"`, `"all"`, `"none"`, or simulated GPUs such as
    /// `"sim:4xA100-80G"`.
    pub gpus: String,
    /// The path of NVIDIA's `libnvidia-ml.so.1`. The daemon runs the library's code, so no option
    /// or variable can set this path. Default: found by the system.
    pub nvml_library: Option<PathBuf>,
    /// Whether NVIDIA GPUs are offered only while a new process can use CUDA on them.
    pub check_cuda: bool,
    /// Whether a task can open only its own GPUs. Some drivers then cannot encode or decode video.
    pub hide_gpus: bool,
    /// Variables of all tasks outside of containers, e.g. `{ PATH = "/opt/conda/bin:/usr/bin" }`. A
    /// job's `-e` overrides them. Default: none; on a temporary node, the daemon's `PATH` and
    /// `LD_LIBRARY_PATH`.
    pub task_env: BTreeMap<String, String>,
    /// Whether admins on other machines may replace the program with `gpuvine upgrade`.
    pub allow_upgrade: bool,
    /// The priority in the election of the controller. Higher values are preferred.
    pub priority: i32,
    /// Whether the machine stays on, so that it can manage jobs while laptops are off. This is
    /// always `false` on a temporary node. Default: detected from the battery, the GPUs and how the
    /// daemon was started.
    pub always_on: Option<bool>,
    /// The only users whose jobs run here. Default: all members; on a personal machine without a
    /// GPU, only its owner.
    pub allow_users: Option<Vec<String>>,
    /// The maximum number of tasks at the same time. Tasks with GPUs start even above this number,
    /// so `0` refuses only jobs without GPUs. To refuse all jobs, also set `gpus = "none"`.
    /// Default: `256`; on a Mac `0`.
    pub tasks_max: u32,
    /// How much of a task's standard output is stored. Standard error has the same limit. Of longer
    /// output, the beginning and the end are kept. Default: `1073741824` (1 GiB).
    pub output_max_bytes: u64,
    /// The time between SIGTERM and SIGKILL.
    #[serde(deserialize_with = "duration")]
    pub kill_grace: Duration,
    /// How long the node keeps downloaded results and output, files outside `--out`, and unused
    /// home directories, packages and data.
    #[serde(deserialize_with = "duration")]
    pub keep_for: Duration,
    /// How many ended jobs this machine lists, from 100 to 10000. Each listed job uses memory.
    pub keep_jobs: usize,
    /// The maximum disk space for each user. Undelivered results do not count. Default: a quarter
    /// of the disk.
    pub keep_user_bytes: Option<u64>,
    /// The node deletes the oldest files while less space than this is free. It never deletes
    /// undelivered results for this reason.
    pub keep_free_bytes: u64,
    /// The maximum disk space for the files that are kept for later jobs. Default: a tenth of the
    /// disk.
    pub files_max_bytes: Option<u64>,
    /// The account that runs all tasks if the daemon runs as root, e.g. `"nobody"`. Default: a
    /// separate user id for each user.
    pub task_user: Option<String>,
    /// Whether a task runs as the local account with its owner's name, if that account exists.
    pub owner_accounts: bool,
    /// Graphics programs, such as a desktop, do not make a GPU busy while they use less of its
    /// memory than this. Default: `1073741824` (1 GiB).
    pub gpu_ignored_bytes: u64,
    /// Programs that never make a GPU busy, however much memory they use.
    pub gpu_ignored_programs: Vec<String>,
    /// Whether to end jobs that use more memory of a shared GPU than they have asked for. Otherwise
    /// such jobs are only reported.
    pub end_over_share: bool,
    /// The node ends jobs whose GPUs are idle for this time, e.g. `"2h"`. Default: never.
    #[serde(deserialize_with = "some_duration")]
    pub end_idle_after: Option<Duration>,
    /// The maximum number of GPUs that each user may have at once, e.g. `{ ada = 8, "*" = 4 }`,
    /// where `*` stands for all other users. This works only on the machine that created the mesh.
    /// Default: no limit.
    pub gpus_per_user: BTreeMap<String, u32>,
    /// The address at which the daemon serves `/metrics`, e.g. `"0.0.0.0:9400"`. Port 0 chooses a
    /// free port.
    pub metrics: Metrics,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            paths: Paths::default(),
            is_trial: false,
            name: None,
            labels: BTreeMap::new(),
            listen: Vec::new(),
            peers: Vec::new(),
            mdns: true,
            gpus: "auto".into(),
            nvml_library: None,
            check_cuda: true,
            hide_gpus: true,
            task_env: BTreeMap::new(),
            allow_upgrade: false,
            priority: 0,
            always_on: None,
            allow_users: None,
            // Tasks on a Mac would be neither isolated nor programs for Linux.
            tasks_max: if cfg!(target_os = "linux") { 256 } else { 0 },
            output_max_bytes: 1 << 30,
            kill_grace: Duration::from_secs(10),
            keep_for: Duration::from_hours(7 * 24),
            keep_jobs: ENDED_MAX,
            keep_user_bytes: None,
            keep_free_bytes: 0,
            files_max_bytes: None,
            task_user: None,
            owner_accounts: false,
            gpu_ignored_bytes: 1 << 30,
            // It keeps running for a while after the last program that used it has ended.
            gpu_ignored_programs: vec!["nvidia-cuda-mps-server".into()],
            end_over_share: false,
            end_idle_after: None,
            gpus_per_user: BTreeMap::new(),
            metrics: Metrics::Off,
        }
    }
}

/// The port on which a daemon listens by default. It is fixed, so that addresses stay valid after a
/// restart.
pub(crate) const DEFAULT_PORT: u16 = 47_600;

/// The addresses of all interfaces with this port, for TCP and QUIC.
fn all_addresses(port: u16) -> Vec<String> {
    let of = |ip| [format!("{ip}/tcp/{port}"), format!("{ip}/udp/{port}/quic-v1")];
    ["/ip4/0.0.0.0", "/ip6/::"].map(of).concat()
}

impl Paths {
    /// Determines the paths from the options `--dir` and `--socket`, the environment and defaults.
    ///
    /// # Errors
    /// If no folder can be found or the socket's path is too long.
    pub fn resolve(
        dir: Option<PathBuf>,
        socket: Option<PathBuf>,
        environment: &dyn Fn(&str) -> Option<OsString>,
        root: bool,
    ) -> Result<Self> {
        let path = |name: &str| environment(name).filter(|v| !v.is_empty()).map(PathBuf::from);
        let (dir, default) = match dir {
            Some(dir) => (dir.clone(), dir.join("gpuvine.sock")),
            None if root => (PathBuf::from(SYSTEM_DIR), PathBuf::from(SYSTEM_SOCKET)),
            None => {
                let state = path("XDG_STATE_HOME")
                    .or_else(|| path("HOME").map(|home| home.join(".local/state")))
                    .context("no state directory: set HOME or use --dir")?;
                let dir = state.join("gpuvine");
                let runtime = path("XDG_RUNTIME_DIR");
                let socket = runtime.map(|runtime| runtime.join("gpuvine.sock"));
                (dir.clone(), socket.unwrap_or_else(|| dir.join("gpuvine.sock")))
            }
        };
        let socket = socket.unwrap_or(default);
        if socket.as_os_str().len() > SOCKET_PATH_MAX {
            bail!(
                "the socket path {} is longer than {SOCKET_PATH_MAX} bytes: use a shorter \
                 directory, or set the socket with --socket",
                socket.display()
            );
        }
        Ok(Self { dir, socket })
    }

    /// The secret key of the node.
    pub fn identity(&self) -> PathBuf {
        self.dir.join("identity.key")
    }

    /// The secret key of the mesh. It exists on the node that founded the mesh.
    pub fn mesh_key(&self) -> PathBuf {
        self.dir.join("mesh.key")
    }
}

impl Config {
    /// Reads the file in the state folder, and applies the options.
    ///
    /// # Errors
    /// If the file cannot be read or is invalid, or the folder belongs to another machine.
    pub fn resolve(paths: Paths, options: Options) -> Result<Self> {
        machine::check(&paths.dir)?;
        let mut config = read(&paths.dir.join("config.toml"))?.0;
        if !KEEP_JOBS.contains(&config.keep_jobs) {
            let (found, (least, most)) = (config.keep_jobs, KEEP_JOBS.into_inner());
            bail!("keep_jobs = {found} in config.toml: it must be {least} to {most}");
        }
        config.paths = paths;
        config.labels.extend(options.labels);
        if !options.listen.is_empty() {
            config.listen = options.listen;
        }
        if config.listen.is_empty() {
            config.listen = all_addresses(DEFAULT_PORT);
        }
        if !options.peers.is_empty() {
            config.peers = options.peers;
        }
        config.mdns &= !options.no_mdns;
        config.name = options.name.or(config.name);
        config.gpus = options.gpus.unwrap_or(config.gpus);
        config.priority = options.priority.unwrap_or(config.priority);
        config.always_on = options.always_on.or(config.always_on);
        if !options.allow_users.is_empty() {
            config.allow_users = Some(options.allow_users);
        }
        config.task_user = options.task_user.or(config.task_user);
        config.keep_for = options.keep_for.unwrap_or(config.keep_for);
        config.keep_user_bytes = options.keep_user_bytes.or(config.keep_user_bytes);
        config.allow_upgrade = options.allow_upgrade.unwrap_or(config.allow_upgrade);
        config.metrics = options.metrics.unwrap_or(config.metrics);
        config.end_over_share |= options.end_over_share;
        config.end_idle_after = options.end_idle_after.or(config.end_idle_after);
        config.keep_free_bytes = options.keep_free_bytes.unwrap_or(config.keep_free_bytes);
        Ok(config)
    }

    /// Lets the system choose the ports, unless the operator has chosen others than the default.
    pub(crate) fn listen_on_any_port(&mut self) {
        if self.listen == all_addresses(DEFAULT_PORT) {
            self.listen = all_addresses(0);
        }
    }

    /// Reads the other settings of the file.
    pub(crate) fn extra(&self) -> Result<Extra> {
        Ok(read(&self.paths.dir.join("config.toml"))?.1)
    }
}

/// Parses the text of `config.toml`.
pub(crate) fn parse(text: &str) -> Result<(Config, Extra), toml::de::Error> {
    let mut table = DeTable::parse(text)?;
    for key in extra::KEYS {
        table.get_mut().remove(key);
    }
    Ok((Config::deserialize(toml::Deserializer::from(table))?, toml::from_str(text)?))
}

fn read(path: &Path) -> Result<(Config, Extra)> {
    match std::fs::read_to_string(path) {
        Ok(text) => parse(&text).map_err(|error| explain(path, &text, &error)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Default::default()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Describes a parse error in one line, with its line number and key.
pub(crate) fn explain(path: &Path, text: &str, error: &toml::de::Error) -> anyhow::Error {
    let at = error.span().map_or(0, |span| text.floor_char_boundary(span.start));
    let (before, after) = text.split_at(at);
    let line = before.matches('\n').count() + 1;
    let start = before.rfind('\n').map_or(0, |end| end + 1);
    let whole = format!("{}{}", &before[start..], after.lines().next().unwrap_or_default());
    let key = whole.split_once('=').map(|(key, _)| key.trim()).filter(|key| !key.is_empty());
    let message = error.message().replace("unknown field", "unknown key").replace('\n', " ");
    let why = match key {
        Some(key) if !message.contains(&format!("`{key}`")) => format!("{key}: {message}"),
        _ => message,
    };
    anyhow!("{} line {line}: {why}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment<'a>(pairs: &'a [(&str, &str)]) -> impl Fn(&str) -> Option<OsString> + 'a {
        |name| pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| value.into())
    }

    #[test]
    fn root_and_users_have_their_own_places() {
        let resolve = |dir, variables: &[(&str, &str)], root| {
            Paths::resolve(dir, None, &environment(variables), root)
        };
        assert_eq!(resolve(None, &[], true).unwrap().dir, Path::new("/var/lib/gpuvine"));
        let home = [("HOME", "/h"), ("XDG_RUNTIME_DIR", "/run/user/1")];
        let user = resolve(None, &home, false).unwrap();
        assert_eq!(user.dir, Path::new("/h/.local/state/gpuvine"));
        assert_eq!(user.socket, Path::new("/run/user/1/gpuvine.sock"));
        assert!(resolve(None, &[], false).is_err());
        assert!(resolve(Some("x".repeat(99).into()), &[], false).is_err());
    }

    #[test]
    fn options_come_before_the_file_and_that_before_the_defaults() {
        let folder = tempfile::tempdir().unwrap();
        let file = "name = 'file'\ngpus = 'none'\nkill_grace = '2m'\nkeep_user_bytes = 5\n\
                    labels = { rack = 'a', row = '1' }";
        std::fs::write(folder.path().join("config.toml"), file).unwrap();
        let options = Options {
            name: Some("option".into()),
            keep_user_bytes: Some(7),
            labels: vec![("rack".into(), "b".into())],
            ..Options::default()
        };
        let paths = Paths { dir: folder.path().into(), ..Paths::default() };
        let config = Config::resolve(paths.clone(), options).unwrap();
        let labels = [("rack", "b"), ("row", "1")].map(|(key, value)| (key.into(), value.into()));
        let wanted = Config {
            paths,
            name: Some("option".into()),
            gpus: "none".into(),
            kill_grace: Duration::from_secs(120),
            keep_user_bytes: Some(7),
            labels: labels.into(),
            listen: all_addresses(DEFAULT_PORT),
            ..Config::default()
        };
        assert_eq!(config, wanted);
    }

    #[test]
    fn what_is_wrong_in_the_file_is_named_with_its_line_and_key() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        let told = |text: &str| {
            std::fs::write(&path, text).unwrap();
            let told = read(&path).unwrap_err().to_string();
            assert_eq!(told.lines().count(), 1, "{told}");
            told.strip_prefix(&path.display().to_string()).unwrap().to_owned()
        };
        let unknown = told("name = 'a'\n\ngpu = 'none'");
        assert!(
            unknown.starts_with(" line 3: unknown key `gpu`, expected one of `name`, `labels`")
        );
        let wrong = told("tasks_max = 'many'");
        assert!(wrong.starts_with(" line 1: tasks_max: invalid type: string \"many\""), "{wrong}");
        let duration = told("\nkeep_for = 'long'");
        assert!(
            duration.starts_with(" line 2: keep_for: \"long\" is not a duration"),
            "{duration}"
        );
        let broken = told("name = 'a'\npriority = ");
        assert!(broken.starts_with(" line 2: "), "{broken}");
        assert!(told("labels = { rack = 3 }").contains("expected a string"));
    }
}
