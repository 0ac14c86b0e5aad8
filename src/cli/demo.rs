//! `gpuvine demo`

use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{Signal, kill_process};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;
use crate::api::{Code, GpuStatus};
use crate::client::progress::Notice;
use crate::clock::{TRY_AGAIN, Wait};
use crate::gpu::simulated::LOAD_FILE;
use crate::loopback::Mesh;
use crate::model::time::Duration;
use crate::runtime::environment::PATH;
use crate::runtime::{find_program, processes};
use crate::signals::Signals;
use crate::spawn;

/// The node on which the user types, and which is the admin of the mesh.
const LAPTOP: &str = "laptop";

/// The name of each node, its user, its GPUs, and whether it is always on.
const NODES: [[&str; 4]; 3] = [
    [LAPTOP, "ada", "none", "false"],
    ["server", "ada", "sim:4xA100-80G", "true"],
    ["workstation", "bob", "sim:2xRTX4090-24G", "true"],
];

/// The node on which each job is submitted, its options, and its script.
const JOBS: [(&str, &str, &str); 2] = [
    (
        "workstation",
        "--name llama --gpus a100:2 --time 2h",
        r#"for step in $(seq 1400); do echo "simulated training, step $step"; sleep 5; done"#,
    ),
    (
        LAPTOP,
        "--name too-big --gpus rtx4090:1",
        r#"nvidia-smi -L
nvidia-smi -L | grep -q A100 && exit
echo "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 30 GiB (simulated)" >&2
exit 1"#,
    ),
];

/// A sweep of the script in `examples/sweep`. Its pauses let the user watch the curves grow.
const SWEEP: &str = "submit --name sweep --notify none --gpus rtx4090:1 --array 0-5%1 \
                     --each lr=0.3,0.01,0.03,0.1,1,10 python3 spirals.py --lr {lr} --pause 0.25";

/// How many GPUs the jobs use without the sweep, once `too-big` has failed.
const BUSY_GPUS: usize = 2;

/// The README's trainings.
const EXAMPLES: [(&str, &str); 4] = [
    ("finetune/.gitignore", include_str!("../../examples/finetune/.gitignore")),
    ("finetune/requirements.txt", include_str!("../../examples/finetune/requirements.txt")),
    ("finetune/train.py", include_str!("../../examples/finetune/train.py")),
    ("sweep/train.py", include_str!("../../examples/sweep/train.py")),
];

/// How often the simulated load changes.
const LOAD_EVERY: Duration = Duration::from_secs(2);

/// The variable that only the demo's shell has, and not the daemons.
const SHELL: &str = "GPUVINE_DEMO_SHELL";

/// The commands that would change the user's real setup.
const SETUP_COMMANDS: [&str; 7] =
    ["demo", "init", "service", "ssh-config", "start", "uninstall", "up"];

/// How long the page may take to start, and the shell to end after a signal.
const PATIENCE: Duration = Duration::from_secs(10);

const TOUR: &str = "\
This mesh has three nodes on this machine. Its GPUs are simulated, so programs
compute on the CPU. You are ada, on the laptop. Try:

  gpuvine gpus                   # who uses which GPU
  gpuvine run -- nvidia-smi -L   # a first job
  gpuvine compare sweep          # the loss with six learning rates
  gpuvine why too-big            # why a job has failed
  gpuvine top                    # GPUs, jobs and logs; q quits
  cd examples/sweep && gpuvine run python3 train.py     # a small training

`exit` removes the mesh and all files in this directory.";

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine demo\n  gpuvine demo -- gpuvine run -- nvidia-smi -L\n\n\
    This command starts three daemons that listen only on 127.0.0.1, submits a few jobs, and opens \
    a shell in a temporary directory. When the shell ends, the daemons, their jobs and that \
    directory are removed. A real mesh on this machine is not touched. TMPDIR chooses the place of \
    the directory; the default is /var/tmp."
)]
pub(crate) struct Args {
    /// Run this command in place of the shell
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// What `--json` prints before the shell starts.
#[derive(Serialize)]
struct Started {
    /// The link to the page.
    url: String,
    /// The state directory of the laptop.
    dir: PathBuf,
}

/// Refuses a command that would set up the user's real node from within the demo.
pub(super) fn refuse_setup(command: &str) -> Result<(), Failure> {
    if std::env::var_os(SHELL).is_none() || !SETUP_COMMANDS.contains(&command) {
        return Ok(());
    }
    let told = format!("the demo's mesh is already set up, so `gpuvine {command}` is not needed");
    Err(Failure::usage(told).hint("for a real mesh, leave the demo with `exit` first"))
}

pub(crate) async fn run(args: Args, printer: &Printer) -> Result<Exit, Failure> {
    let mut signals = Signals::new()?;
    let mut mesh = Mesh::new(Vec::new())?;
    let mut notice = Notice::new(printer, false);
    let starting = notice.during(|| "starting three daemons".into(), set_up(&mut mesh));
    let url = tokio::select! {
        url = starting => url?,
        signal = signals.next() => return Ok(Exit::after_signal(signal)),
    };

    let is_interactive = args.command.is_empty() && io::stdin().is_terminal();
    if printer.json {
        printer.value(&Started { url, dir: mesh.folder(LAPTOP) }, |_| String::new())?;
    } else if is_interactive {
        printer.line(&format!("{TOUR}\n\nThe mesh in a browser: {url}\n"))?;
    } else {
        printer.message(&format!("a mesh with simulated GPUs is running; its page: {url}"));
    }

    let exit = tokio::select! {
        exit = shell(&mesh, &args.command, &mut signals) => exit,
        never = simulate_load(&mesh) => never,
    };
    let root = mesh.root().to_owned();
    let removing = spawn::blocking(move || drop(mesh));
    let _ =
        Notice::new(printer, false).during(|| "removing the demo's files".into(), removing).await;
    if !printer.json && !root.exists() {
        printer.message("the demo's mesh and its files are removed");
    }
    exit
}

/// Starts the nodes, their jobs and the page. Returns the link to the page.
async fn set_up(mesh: &mut Mesh) -> Result<String, Failure> {
    for [node, user, gpus, always_on] in NODES {
        // The stand-in for `nvidia-smi` has to come before a real one.
        let path = format!("{}:{PATH}", mesh.folder(node).join("bin").display());
        let settings = format!("task_env = {{ PATH = {} }}\n", toml::Value::from(path));
        fs::create_dir(mesh.folder(node))?;
        fs::write(mesh.folder(node).join("config.toml"), settings)?;
        mesh.add(node, user, &["--gpus", gpus, "--always-on", always_on]).await?;
    }
    mesh.settle().await?;

    let examples = work_folder(mesh).join("examples");
    for (path, text) in EXAMPLES.map(|(path, text)| (examples.join(path), text)) {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, text)?;
    }
    let log = mesh.root().join("web.log");
    mesh.start(LAPTOP, &["web"], &log)?;
    for (node, options, script) in JOBS {
        let mut arguments = vec!["submit", "--no-upload", "--notify", "none"];
        arguments.extend(options.split(' '));
        arguments.extend(["--", "sh", "-c", script]);
        mesh.run(node, &arguments).await?;
    }

    let has_python = find_program("python3".as_ref(), PATH.as_ref()).is_some();
    if has_python {
        // With its own name, the script leaves `train.py` to the user's jobs.
        fs::copy(examples.join("sweep/train.py"), work_folder(mesh).join("spirals.py"))?;
        let mut submit = mesh.command(LAPTOP, std::env::current_exe()?);
        submit.args(SWEEP.split_whitespace()).current_dir(work_folder(mesh));
        let told = tokio::process::Command::from(submit).kill_on_drop(true).output().await?;
        if !told.status.success() {
            let why = String::from_utf8_lossy(&told.stderr);
            return Err(Code::Failed
                .error(format!("cannot submit the sweep: {}", why.trim()))
                .into());
        }
    }
    let busy = BUSY_GPUS + usize::from(has_python);
    // The laptop hears of the other nodes' tasks with a delay.
    let sees_jobs = async |client: &Client| {
        let gpus = client.gpus().await.ok()?;
        (gpus.iter().filter(|gpu| gpu.state != GpuStatus::Free).count() >= busy).then_some(())
    };
    mesh.until(LAPTOP, sees_jobs).await?;

    let link = timeout(PATIENCE, link_in(&log)).await;
    Ok(link.map_err(|_| Code::CannotListen.error("the page of the demo has not started"))?)
}

/// Lets each GPU that has a job look busy.
async fn simulate_load(mesh: &Mesh) -> ! {
    let client = mesh.client(LAPTOP);
    loop {
        let gpus = client.gpus().await.unwrap_or_default();
        for [node, ..] in NODES {
            let busy = gpus.iter().filter(|gpu| gpu.node_name == node && gpu.job.is_some());
            let lines = busy.map(|gpu| {
                let (mib, percent) =
                    ((gpu.memory_bytes >> 20) * 3 / 4, rand::random_range(78..100));
                format!("{} 0 {mib} {percent}\n", gpu.index)
            });
            // Without the file, the GPUs have no load.
            let _ = fs::write(mesh.folder(node).join(LOAD_FILE), lines.collect::<String>());
        }
        sleep(LOAD_EVERY).await;
    }
}

async fn link_in(log: &Path) -> String {
    let mut wait = Wait::new("the link of the page", TRY_AGAIN / 10);
    loop {
        let text = fs::read_to_string(log).unwrap_or_default();
        if text.starts_with("http")
            && let Some((link, _)) = text.split_once('\n')
        {
            return link.to_owned();
        }
        wait.pause().await;
    }
}

fn work_folder(mesh: &Mesh) -> PathBuf {
    mesh.root().join("work")
}

/// Runs the user's shell or command, with this program first in its `PATH`.
async fn shell(mesh: &Mesh, words: &[OsString], signals: &mut Signals) -> Result<Exit, Failure> {
    let programs = mesh.root().join("bin");
    fs::create_dir(&programs)?;
    symlink(std::env::current_exe()?, programs.join("gpuvine"))?;
    let usual = std::env::var_os("PATH").unwrap_or_else(|| PATH.into());
    let path = std::env::join_paths([programs].into_iter().chain(std::env::split_paths(&usual)));

    let mut command = match words.first() {
        Some(program) => mesh.command(LAPTOP, program),
        None if find_program("bash".as_ref(), &usual).is_some() => {
            // The user's start-up files could point to the real daemon.
            let mut bash = mesh.command(LAPTOP, "bash");
            bash.args(["--norc", "--noprofile"]);
            bash
        }
        None => mesh.command(LAPTOP, "sh"),
    };
    command.args(words.iter().skip(1)).current_dir(work_folder(mesh));
    command.env("PATH", path.map_err(io::Error::other)?).env(SHELL, "1");
    command.env("PS1", "demo$ ").env("HISTFILE", mesh.root().join("history"));

    let name = command.get_program().to_string_lossy().into_owned();
    let mut child = tokio::process::Command::from(command)
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| Failure::usage(format!("cannot run {name}: {error}")))?;
    let pid = child.id().and_then(processes::to_pid);
    let status = loop {
        tokio::select! {
            status = child.wait() => break status?,
            // Ctrl-C is meant for the shell, which gets it from the terminal.
            signal = signals.next() => if Exit::after_signal(signal) != Exit::Interrupted {
                // An interactive shell ignores SIGTERM.
                let _ = pid.map(|pid| kill_process(pid, Signal::HUP));
                let _ = timeout(PATIENCE, child.wait()).await;
                return Ok(Exit::after_signal(signal));
            },
        }
    };

    let code = status.code().or_else(|| Some(128 + status.signal()?)).unwrap_or(1);
    Ok(Exit::Task(u8::try_from(code).unwrap_or(1)))
}
