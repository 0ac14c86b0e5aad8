//! Prepares what a task's command needs, and then becomes that command.
//!
//! The supervisor starts this same program with [`PREPARE`] as its first argument in the place of
//! the command. So whatever is installed runs like the command itself: as the task's user, in its
//! namespaces, within its time limit, and until somebody cancels the job.

mod beginning;
pub(crate) mod cdi;
mod cuda;
mod hub;
mod image;
mod packages;
mod places;
mod progress;
mod python;
mod torch;

use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Output, Stdio};

use serde::{Deserialize, Serialize};

pub(super) use self::beginning::Beginning;
use self::beginning::Failure;
use self::image::Container;
pub(crate) use self::image::GpuDriver;
pub(crate) use self::packages::{
    CUDA_FOR_CONDA, INSTALLER, UV_MIN, conda_name, find_installer, find_installer_of_user,
    installers_of_user, is_for_conda,
};
use self::progress::telling;
pub(crate) use self::python::site_packages;
use super::environment::Variable;
use super::os::architecture;
use super::os::programs::{not_started, own_program};
use super::protocol::{Start, node_failure};
use super::storage::task_folders::WORK;
use crate::model::compat::task::TaskOptions;
use crate::model::data::{HUB_OFFLINE, HubModel};
use crate::model::grant::Refusal;
use crate::model::platform::Requirements;
use crate::model::task::Unprepared;
use crate::model::text::printable;
use crate::runtime::environment::install_options;

/// First argument that makes this program prepare a task.
pub const PREPARE: &str = "__prepare";

/// The argument before a description of a container.
const IMAGE: &str = "--image";

/// The argument that stands for the installer in a job without a list of packages.
const NO_LIST: &str = "--no-list";

/// The exit code if that fails, as with `podman run`.
const FAILED: u8 = 125;

/// What the tools say if the node has a problem, and the problem. Anything else is about what the
/// user wants.
const NODE_PROBLEMS: [(&str, &str); 25] = [
    ("no space left on device", "its disk is full"),
    ("disk quota exceeded", "a disk quota is used up there"),
    ("read-only file system", "its disk is read-only"),
    ("client error (connect)", OFFLINE),
    ("dns error", OFFLINE),
    ("could not resolve host", OFFLINE),
    ("operation timed out", OFFLINE),
    ("dial tcp", OFFLINE),
    ("i/o timeout", OFFLINE),
    ("tls handshake timeout", OFFLINE),
    ("connection reset by peer", OFFLINE),
    ("network timeout", OFFLINE),
    ("error sending request", OFFLINE),
    ("could not connect to server", OFFLINE),
    ("couldn't connect to server", OFFLINE),
    ("timeout was reached", OFFLINE),
    ("failed to establish a new connection", OFFLINE),
    ("read timed out", OFFLINE),
    ("status client error (408", OFFLINE),
    ("status client error (429", "the package index lets it download no more now"),
    ("status server error (5", "the package index has a problem"),
    ("toomanyrequests", "the registry lets it download no more images now"),
    ("not compatible with nocgroups", "podman needs crun: run `sudo apt install crun` there"),
    ("unresolvable cdi devices", "podman does not find its GPUs: run `gpuvine doctor` there"),
    ("failed to stat cdi host device", "podman does not find its GPUs: run `gpuvine doctor` there"),
];

/// What the tools say if a package or an image does not exist for the node's processor.
const FOREIGN: [&str; 8] = [
    "no wheels with a matching platform tag",
    "wheel for the current platform",
    "incompatible with the current platform",
    "not compatible with the current platform",
    "not a supported wheel on this platform",
    "no image found in image index for architecture",
    "no image found in manifest list for architecture",
    "no child with platform",
];

const OFFLINE: &str = "it does not reach the network, or not this address";

/// What helps if the node does not know who has signed a certificate.
const CERTIFICATES: &str =
    "hint: add e.g. `-e SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt`, a file of the node";

/// What uv says if the code that builds a package has failed.
const BUILD_FAILED: &str = "build backend returned an error";

/// What helps if that code needs another package, and uv has no name for its own advice.
const FOR_BUILD: &str = "hint: if a package needs the missing module for its build, list it as \
    `NAME @ PATH` or `NAME @ URL`, and add `NAME = [\"MODULE\"]` under \
    `[tool.uv.extra-build-dependencies]` in pyproject.toml; for your own package, add the module \
    to `build-system.requires`\n";

/// What git says if a repository needs a login.
const NO_GIT_LOGIN: [&str; 4] = [
    "Authentication failed for",
    "could not read Username",
    "Host key verification failed",
    "Permission denied (publickey",
];

const FOR_GIT_LOGIN: &str = "hint: your logins for git stay on your machine; store a token with \
    `gpuvine secret set GIT_TOKEN`, and write the URL in requirements.txt as \
    `git+https://git:${GIT_TOKEN}@HOST/PATH`\n";

/// Most characters of what a tool says.
const SAID_MAX: usize = 300;

/// Why a command does not start. The messages are for the user of the job.
#[derive(Debug, thiserror::Error)]
enum PrepareError {
    /// Another node may succeed.
    #[error("{} cannot {what}: {why}", node())]
    Node { what: String, why: String },
    /// The job can never work on this node. `learned` holds for other nodes, too.
    #[error("{} cannot {what}: {why}", node())]
    Unfit { what: String, why: String, learned: Requirements },
    /// The same, but only a node with another kind of processor may succeed.
    #[error("{} cannot {what}: {why}", node())]
    Foreign { what: String, why: String, learned: Requirements },
    /// Every node would fail. The tool has printed the reason, and `said` is its last message.
    #[error("{} cannot {what}, so the command did not start", node())]
    Request { what: String, said: String },
    /// A tool has failed and has said `told`. Its caller may try another way, so nothing is
    /// printed.
    #[error("{} cannot {what}", node())]
    Unprinted { what: String, told: String },
    #[error("{node} cannot prepare the command: {0}", node = node())]
    System(#[from] io::Error),
}

impl PrepareError {
    /// A tool has failed.
    fn new(what: String, output: &Output) -> Self {
        Self::Unprinted { what, told: String::from_utf8_lossy(&output.stderr).into_owned() }
    }

    /// Prints what the tool has said, and tells from that whether the node is at fault.
    fn print(self) -> Self {
        match self {
            Self::Unprinted { what, told } => Self::printed(what, &replace_hint(&told)),
            other => other,
        }
    }

    fn unprinted(&self) -> Option<&str> {
        if let Self::Unprinted { told, .. } = self { Some(told) } else { None }
    }

    fn is_of_node(&self) -> bool {
        match self {
            Self::Unprinted { told, .. } => Self::of(String::new(), told).is_of_node(),
            // Another version of a package may exist for this processor.
            Self::Request { .. } | Self::Foreign { .. } => false,
            Self::Node { .. } | Self::Unfit { .. } | Self::System(_) => true,
        }
    }

    /// The cause in one line.
    fn summary(&self) -> String {
        self.unprinted().map_or_else(|| self.to_string(), last_message)
    }

    /// Prints why a step has failed.
    fn printed(what: String, told: &str) -> Self {
        // Nobody may be reading it.
        let _ = io::stderr().write_all(told.as_bytes());
        Self::of(what, told)
    }

    /// A tool has failed and has said this.
    fn of(what: String, told: &str) -> Self {
        let lower = told.to_lowercase();
        // The network was reached if a certificate is wrong.
        let is_meant = |(sign, why): &&(&str, &str)| {
            lower.contains(sign) && !(*why == OFFLINE && lower.contains("certificate"))
        };
        // uv wraps its messages.
        let in_one_line = lower.split_whitespace().collect::<Vec<_>>().join(" ");
        match NODE_PROBLEMS.iter().find(is_meant) {
            Some((_, why)) => Self::Node { what, why: (*why).to_owned() },
            None if FOREIGN.iter().any(|sign| in_one_line.contains(sign)) => {
                let learned =
                    Requirements { missing_for: architecture().into(), ..Requirements::default() };
                Self::Foreign { what, why: last_message(told), learned }
            }
            None => Self::Request { what, said: last_message(told) },
        }
    }

    /// For the record of the job: why it has failed, and whether another node may succeed.
    fn failure(&self, has_other_architectures: bool) -> Failure {
        let (unprepared, unfit) = match self {
            Self::Unfit { learned, .. } => (Unprepared::Node, Some(*learned)),
            Self::Foreign { learned, .. } if has_other_architectures => {
                (Unprepared::Node, Some(*learned))
            }
            Self::Request { .. } | Self::Foreign { .. } => (Unprepared::Request, None),
            Self::Node { .. } | Self::Unprinted { .. } | Self::System(_) => {
                (Unprepared::Node, None)
            }
        };
        let why = match self {
            Self::Request { what, said } => format!("{} cannot {what}: {said}", node()),
            _ => self.to_string(),
        };
        Failure { why: printable(&why), unprepared, unfit }
    }
}

/// What the preparing process has to know of the task's options. It is one of its arguments.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct PrepareOptions {
    hub_models: Vec<HubModel>,
    only_downloads: bool,
    only_prepares: bool,
    has_other_architectures: bool,
    /// The private folder of the task, if every Python of the task has to be adapted.
    adapts_python_in: Option<OsString>,
}

/// The module whose absence has ended a build, according to a message of uv.
fn missing_for_build(message: &str) -> Option<&str> {
    if !message.contains(BUILD_FAILED) {
        return None;
    }
    let (_, rest) = message.rsplit_once("No module named '")?;
    rest.split(['\'', '.']).next()
}

/// Replaces the hints of uv to add an option: users of a job cannot do that. Adds a missing hint
/// for a failed build. Leaves out the log that micromamba prints with some errors.
fn replace_hint(told: &str) -> String {
    let is_hint = |line: &str| line.starts_with("hint: ") && line.contains("TLS certificates");
    let is_log = |line: &str| {
        ["trace ", "debug ", "info "].iter().any(|level| line.starts_with(level))
            && line.contains(" libmamba ")
    };
    let lines = told
        .split('\n')
        .filter(|line| !is_log(line) && !line.starts_with("or `uv pip install"))
        .map(|line| if is_hint(line) { CERTIFICATES } else { line });
    let lacks_hint = told.contains(BUILD_FAILED)
        && told.contains("ModuleNotFoundError")
        && !told.contains("hint: ");
    let lacks_login = NO_GIT_LOGIN.iter().any(|sign| told.contains(sign));
    lines.collect::<Vec<_>>().join("\n")
        + if lacks_hint { FOR_BUILD } else { "" }
        + if lacks_login { FOR_GIT_LOGIN } else { "" }
}

/// The last message of a tool, in one line without decoration.
fn last_message(told: &str) -> String {
    let is_start = |line: &&str| {
        ["Error:", "error:", "ERROR:", "error    libmamba", "\u{d7}"]
            .iter()
            .any(|start| line.trim_start().starts_with(start))
    };
    let lines: Vec<&str> = told.lines().collect();
    let start = lines.iter().rposition(is_start).unwrap_or(0);
    // Of a traceback of Python, only the exception after its indented lines counts.
    let mut traceback = None;
    let is_outside_traceback = |line: &&&str| {
        let depth = line.len() - line.trim_start().len();
        let is_inside = traceback.is_some_and(|first| depth > first);
        if !is_inside {
            traceback = line.trim_start().starts_with("Traceback (").then_some(depth);
        }
        traceback.is_none()
    };
    let lines = lines[start..].iter().filter(is_outside_traceback);
    let words = lines.flat_map(|line| line.split_whitespace());
    let is_word = |word: &&str| word.contains(char::is_alphanumeric);
    let said = words.filter(is_word).collect::<Vec<_>>().join(" ").replace(" cause: ", ": ");
    let said = said.replace(" hint: ", "; ");
    let said = said.trim_start_matches("Error: ").trim_start_matches("error: ");
    said.chars().take(SAID_MAX).collect()
}

/// The name of this node.
fn node() -> String {
    std::env::var("GPUVINE_NODE").unwrap_or_default()
}

/// What to start in the place of the task's command, and how to hear of that. `None` if nothing has
/// to be prepared. Runs as the task's user.
pub(super) fn command(start: &Start) -> Result<Option<(Command, Beginning)>, Refusal> {
    let options = start.command.options();
    let TaskOptions { hub_models, only_downloads, only_prepares, adapts_python, .. } = options;
    let work = Path::new(os(&start.folder)).join(WORK);
    let adapts_python_in = adapts_python.then(|| work.clone().into());

    // The folder in which something is installed.
    let cache = match start.cache.as_ref().filter(|_| start.command.needs_installation()) {
        Some(cache) => Path::new(os(cache)).to_owned(),
        None if start.command.terminal
            || adapts_python
            || !hub_models.is_empty()
            || python::may_be_used(&start.command.args) =>
        {
            work
        }
        None => return Ok(None),
    };
    let mut beginning = Beginning::new().map_err(node_failure)?;
    let mut command = own_program(PREPARE).map_err(node_failure)?;
    command.arg(beginning.argument()).arg(cache);
    let orders = PrepareOptions {
        hub_models,
        only_downloads,
        only_prepares,
        has_other_architectures: options.has_other_architectures,
        adapts_python_in,
    };
    command.arg(serde_json::to_string(&orders).map_err(node_failure)?);
    match (&start.command.image, &start.command.packages) {
        (Some(image), _) => {
            let container = Container::new(start, image, &mut beginning)?;
            command.arg(IMAGE).arg(serde_json::to_string(&container).map_err(node_failure)?)
        }
        (None, Some(list)) => command.arg(packages::installer(start, list)?).arg(os(list)),
        (None, None) => command.arg(NO_LIST).arg(packages::any_uv(start)),
    };
    command.args(start.command.args.iter().map(|arg| os(arg)));
    Ok(Some((command, beginning)))
}

fn os(bytes: &[u8]) -> &OsStr {
    OsStr::from_bytes(bytes)
}

/// The value of a variable.
fn value<'a>(env: &'a [Variable], name: &str) -> Option<&'a OsStr> {
    env.iter().find(|variable| variable.0 == name.as_bytes()).map(|variable| os(&variable.1))
}

/// Prepares a task, and runs its command in the place of this process. The arguments are those of
/// [`command`].
pub fn prepare_main(arguments: &[OsString]) -> ExitCode {
    let [pipe, cache, orders, tool, what, line @ ..] = arguments else {
        return ExitCode::from(FAILED);
    };
    let Ok(pipe) = beginning::take(pipe) else { return ExitCode::from(FAILED) };
    let orders: PrepareOptions = serde_json::from_slice(orders.as_bytes()).unwrap_or_default();
    // These two come first, because a container may have no curl, and has another home.
    let goes_online = !orders.hub_models.is_empty() && hub::may_go_online(&orders.hub_models);
    let kernel_cache = kernel_cache();

    let cache = Path::new(cache);
    if orders.only_downloads {
        packages::download(tool, cache, Path::new(what));
        return ExitCode::SUCCESS;
    }
    // If that fails, for example on a full disk, the command may still work.
    let work = orders.adapts_python_in.as_ref().map(Path::new);
    let for_python = work.and_then(|work| python::folder_for_any_python(work).ok());

    let in_place = |(command, place)| (command, Some(place));
    let prepared = match tool.to_str() {
        Some(NO_LIST) => {
            python::of_node(cache, what, line).map(|it| (it, None)).map_err(Into::into)
        }
        Some(IMAGE) => Container::read(what).and_then(|it| it.prepare(cache, line)).map(in_place),
        _ => packages::install(tool, cache, Path::new(what), line).map(in_place),
    };
    match prepared {
        Ok(_) if orders.only_prepares => ExitCode::SUCCESS,
        Ok((mut command, _place)) => {
            // An image may have chosen a folder.
            if command.get_envs().all(|(name, _)| name != KERNEL_CACHE) {
                command.envs(kernel_cache.map(|folder| (KERNEL_CACHE, folder)));
            }
            if let Some(folder) = &for_python {
                python::add_to_path(&mut command, folder);
            }
            if goes_online {
                command.env_remove(HUB_OFFLINE);
            }
            if install_options().venv.is_some() && std::env::var_os("UV_VENV_CLEAR").is_none() {
                // A script that creates its environment must not fail at the one that stands in.
                command.env("UV_VENV_CLEAR", "1");
            }
            beginning::announce(&pipe);
            // Returns only if that fails.
            let error = command.exec();
            let (code, what) = not_started(&error).unwrap_or((FAILED, "cannot be started"));
            tell(&format!("{}: {what}", command.get_program().to_string_lossy()));
            ExitCode::from(code)
        }
        Err(error) => {
            let error = error.print();
            tell(&error.to_string());
            beginning::tell(pipe, error.failure(orders.has_other_architectures));
            ExitCode::from(FAILED)
        }
    }
}

/// `torch.compile` keeps its kernels in the temporary folder, which ends with the task.
const KERNEL_CACHE: &str = "TORCHINDUCTOR_CACHE_DIR";

/// A folder for those kernels in the task's home. A container has it at the same path.
fn kernel_cache() -> Option<std::path::PathBuf> {
    if std::env::var_os(KERNEL_CACHE).is_some() {
        return None;
    }
    let home = std::env::var_os("HOME")?;
    rustix::fs::access(&home, rustix::fs::Access::WRITE_OK).ok()?;
    Some(Path::new(&home).join(".cache/torchinductor"))
}

/// Runs a program that prepares a task. If that takes long, tells the user what it does.
fn run(command: &mut Command, what: String) -> io::Result<Output> {
    telling(what, None, || output(command))
}

/// Runs a program without input, and collects what it prints.
fn output(command: &mut Command) -> io::Result<Output> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).output()
}

/// The id of this task's job. The elements of an array count as one job.
fn own_job() -> String {
    let of_array = std::env::var("GPUVINE_ARRAY_ID");
    of_array.or_else(|_| std::env::var("GPUVINE_JOB_ID")).unwrap_or_default()
}

/// Prints a message for the user.
fn tell(text: &str) {
    let _ = io::stderr().write_all(format!("gpuvine: {}\n", printable(text)).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_wheel_is_a_matter_of_the_node_only_if_others_have_another_processor() {
        let told = "error: Because a==1 has no wheels with a matching\n  platform tag, you lose";
        let failure = |has_others| PrepareError::of("do it".into(), told).failure(has_others);

        assert_eq!((failure(false).unprepared, failure(false).unfit), (Unprepared::Request, None));
        assert_eq!(failure(true).unprepared, Unprepared::Node);
        assert_eq!(failure(true).unfit.unwrap().missing_for, architecture().into());
    }

    /// Messages of uv 0.13 and 0.4, and of podman 4.3.
    #[test]
    fn the_problem_of_a_node_is_not_that_of_the_request() {
        let refused = "error: Request failed after 3 retries in 10.6s\n  cause: Failed to fetch: \
                       http://127.0.0.1:1/simple/six/\n  cause: client error (Connect)\n";
        let full = "error: Failed to install: six\n  cause: No space left on device (os error 28)";
        let unknown = "error: No solution found when resolving dependencies\n  cause: Because a was \
                       not found, we can conclude that your requirements are unsatisfiable.\n";
        let boxed = "Resolving\n  \u{d7} No solution found when resolving dependencies:\n  \u{2570} \
                     Because a was not found, we can conclude that your\n      requirements are \
                     unsatisfiable.\n";
        let no_dns = "time=\"x\" level=warning msg=\"Failed, retrying in 1s ... (3/3). Error: y\"\n\
                      Error: initializing source docker://a:latest: dial tcp: no such host\n";
        let absent = "Error: opening file \"a.tar\": open a.tar: no such file or directory\n";
        let unsatisfiable = "No solution found when resolving dependencies: Because a was not \
                             found, we can conclude that your requirements are unsatisfiable.";
        let certificate = replace_hint(
            "error: Failed to fetch: a\n  cause: invalid peer certificate: UnknownIssuer\n\nhint: \
             Consider enabling use of system TLS certificates with the `--system-certs` \
             command-line flag\n",
        );
        let signer = "Failed to fetch: a: invalid peer certificate: UnknownIssuer; add e.g. `-e \
                      SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt`, a file of the node";
        for (told, expected, unprepared) in [
            (certificate.as_str(), signer, Unprepared::Request),
            (refused, OFFLINE, Unprepared::Node),
            (full, "its disk is full", Unprepared::Node),
            (no_dns, OFFLINE, Unprepared::Node),
            (unknown, unsatisfiable, Unprepared::Request),
            (boxed, unsatisfiable, Unprepared::Request),
            (absent, "opening file \"a.tar\": open a.tar: no such file", Unprepared::Request),
        ] {
            let Failure { why, unprepared: whose, .. } =
                PrepareError::of("do it".into(), told).failure(true);
            assert!(why.contains(&format!(" cannot do it: {expected}")), "{why}");
            assert_eq!(whose, unprepared, "{why}");
        }
    }
}
