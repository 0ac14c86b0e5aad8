//! Names our command or option for a word that users know from Slurm, Docker, Kubernetes, SkyPilot
//! or systemd.

use crate::model::text::printable;

/// Commands that users may type, what they want to do, and the command that does it.
const COMMANDS: &[(&str, &str, &str)] = &[
    ("stop kill abort terminate down rm delete scancel qdel bkill", "end a job", "cancel JOB"),
    ("stop down shutdown quit", "stop the daemon", "leave"),
    ("rm delete prune gc purge", "remove the files of jobs", "clean"),
    ("queue ps list job pods tasks history squeue sacct qstat bjobs", "list jobs", "jobs"),
    (
        "launch execute srun train python python3 torchrun accelerate uv conda",
        "run a job",
        "run COMMAND",
    ),
    ("batch enqueue sbatch qsub bsub", "run a job in the background", "submit COMMAND"),
    ("retry resubmit redo repeat restart", "submit a job again", "rerun JOB"),
    ("restart reload", "restart the daemon", "start --restart"),
    ("log tail output cat", "print the output of a job", "logs JOB"),
    ("describe inspect info scontrol", "see the details of a job", "show JOB"),
    ("ssh bash sh salloc", "open a shell with a GPU", "shell"),
    ("ssh", "open it on a certain node", "shell --node NODE"),
    ("ssh", "run a command on a node", "run --node NODE COMMAND"),
    ("ssh", "enter a running job", "shell JOB"),
    ("self self-update", "send a new program to all nodes", "upgrade FILE"),
    ("download fetch get results", "download the results of a job", "pull JOB"),
    ("copy scp upload", "copy a file into a job", "cp FILE JOB:"),
    ("push rsync", "send your edits to a running job", "sync JOB"),
    ("port-forward tunnel", "reach a port of a job", "forward JOB PORT"),
    ("pause suspend", "keep a waiting job from starting", "hold JOB"),
    ("resume unhold", "let a held job start", "release JOB"),
    ("hosts machines cluster clusters sinfo peers workers members", "list the nodes", "nodes"),
    ("show-gpus nvidia-smi smi free avail available resources", "list the GPUs", "gpus"),
    ("watch monitor stats htop nvitop nvtop", "watch the GPUs and the queue", "top"),
    ("dashboard ui gui console", "watch the mesh in a browser", "web"),
    ("join login", "join a mesh", "start --join TICKET"),
    ("deploy", "start a service", "serve --name NAME COMMAND"),
    ("cordon", "keep new jobs off a node", "drain NODE"),
    ("uncordon", "let a node take jobs again", "undrain NODE"),
    ("check test diagnose health ping", "check this machine", "doctor"),
    ("add add-node token ticket", "add a machine to the mesh", "invite --user NAME"),
    ("setup install create new bootstrap", "create a mesh", "start --new"),
    ("create apply", "submit the job of a file", "submit --file JOB.toml"),
    ("config configure settings set", "see the settings of the daemon", "start --help"),
    ("docs doc man commands", "list all commands", "--help"),
    ("try example examples tutorial quickstart playground", "try gpuvine", "demo"),
    ("jupyter notebook lab", "start JupyterLab on a GPU", "run --port 8888 jupyter lab"),
    ("tensorboard port ports expose", "reach a port of a job", "forward JOB PORT"),
    ("whoami me", "see this machine and its mesh", "status"),
    ("quota quotas users sshare", "list the limits and shares of users", "limits"),
    ("df du storage", "see what uses disk space", "disk"),
    ("cost billing report", "see who has used the GPUs", "usage"),
    ("priority renice extend modify edit rename", "change a job", "update JOB"),
    ("sweep array", "run a sweep", "submit --array 0-9 COMMAND"),
    ("explain reason debug", "see why a job waits or has failed", "why JOB"),
    ("purge reset", "remove gpuvine from this machine", "uninstall"),
    ("logout disconnect", "stop the daemon", "leave"),
    ("version", "print the version", "--version"),
];

/// The same for the word after `serve`, `service` or `services`.
const OF_SERVICES: &[(&str, &str, &str)] = &[
    ("list ls ps status", "list the services of the mesh", "services"),
    ("status", "see the state of the daemon", "status"),
    ("stop down kill rm delete remove", "stop a service", "services stop NAME"),
    ("stop", "stop the daemon", "leave"),
    ("start up run create deploy update", "start a service", "serve --name NAME COMMAND"),
    ("start", "start the daemon", "start"),
    ("restart", "restart the daemon", "start --restart"),
    ("install enable", "start the daemon at boot", "service install"),
    ("uninstall disable remove", "remove the daemon's system service", "service uninstall"),
    ("log logs", "print the output of a service", "logs NAME"),
    ("connect", "call a service", "connect NAME"),
    ("keys", "list your keys", "services keys"),
    ("add-key", "create a key", "services add-key NAME"),
    ("revoke-key", "revoke a key", "services revoke-key NAME"),
    ("choose", "choose whose service a name means", "services choose NAME OWNER"),
];

/// The same for the word after `get`, `list` or `describe`.
const LISTS: &[(&str, &str, &str)] = &[
    ("job jobs pod pods po all tasks", "list jobs", "jobs"),
    ("node nodes no", "list the nodes", "nodes"),
    ("gpu gpus", "list the GPUs", "gpus"),
    ("service services svc deployments", "list the services of the mesh", "services"),
    ("events", "list events", "events"),
];

const PACKAGES: &str =
    "list packages in requirements.txt or pyproject.toml, and `gpuvine run` installs them";

/// The commands that submit a job.
const SUBMITTING: &str = "run submit rerun shell serve";

/// Commands, options that they do not have, and what to do instead. `*` stands for all commands.
const OPTIONS: &[(&str, &str, &str)] = &[
    (SUBMITTING, "--rm", "leave it out: nodes remove the files of a job by themselves"),
    (SUBMITTING, "-i --interactive -I", "for a terminal, use --tty or `gpuvine shell`"),
    (SUBMITTING, "--volume --mount --bind", "add input with --data PATH, results with --out PATH"),
    (
        SUBMITTING,
        "--workdir --working-dir --cwd",
        "a job starts in a copy of your project; --chdir DIR chooses a directory of the node",
    ),
    (
        SUBMITTING,
        "--network --net --ipc --privileged --runtime",
        "leave it out: a container gets its GPUs and the network of its node",
    ),
    (SUBMITTING, "--publish --expose --ports", "to reach a port of the job, use --port PORT"),
    (
        SUBMITTING,
        "-m",
        "for a Python module, use `gpuvine run python -m MODULE`; for RAM, use --mem SIZE",
    ),
    (SUBMITTING, "--memory --ram", "for RAM, use --mem SIZE; for GPU memory, --gpu-mem SIZE"),
    (SUBMITTING, "--vram --gpu-memory", "for GPU memory, use --gpu-mem SIZE"),
    (
        SUBMITTING,
        "-g --gpu --num-gpus --ngpus --n-gpus --accelerators",
        "use --gpus N, or --gpus MODEL:N",
    ),
    (SUBMITTING, "--gpu-type --gpu-name --device", "to choose a model, use --gpu-model MODEL"),
    (
        SUBMITTING,
        "--cpu --num-cpus --cores --no-gpu --cpu-only",
        "--cpus N reserves CPUs, and --gpus 0 runs a job without a GPU",
    ),
    (SUBMITTING, "--num-nodes --nnodes", "for a job on several nodes, use --nodes N"),
    (
        SUBMITTING,
        "--host --on --machine --server --cluster",
        "to choose a machine, use --node NAME",
    ),
    (
        SUBMITTING,
        "--timeout --time-limit --walltime --max-time",
        "for a time limit, use --time TIME",
    ),
    (
        SUBMITTING,
        "-r --requirements",
        "a requirements.txt is installed by default; --deps FILE names another list",
    ),
    (SUBMITTING, "--pip --with --packages", PACKAGES),
    (
        SUBMITTING,
        "--conda --venv",
        "activate the environment and add --auto, or name its file with --deps environment.yml",
    ),
    (
        SUBMITTING,
        "--python --python-version",
        "write the version of Python, e.g. 3.12, into the project's file .python-version",
    ),
    (SUBMITTING, "--docker --container", "to run the command in a container, use --image IMAGE"),
    (
        SUBMITTING,
        "--env-file",
        "set each variable with -e NAME=VALUE, or keep it with `gpuvine secret set NAME`",
    ),
    (
        SUBMITTING,
        "--secret --secrets",
        "each job gets the secrets that you keep with `gpuvine secret set NAME`",
    ),
    (SUBMITTING, "--background --bg --async --no-wait", "to return at once, use --detach"),
    (
        SUBMITTING,
        "-f --wait --follow --attach",
        "`gpuvine run` without --detach follows the job; `gpuvine wait JOB` waits for a detached one",
    ),
    (SUBMITTING, "--dry-run --test-only", "to submit nothing, use --explain"),
    (
        SUBMITTING,
        "--retry --max-retries --restart --requeue",
        "to restart a failed job, use --retries N",
    ),
    (SUBMITTING, "--dependency --depends-on", "to wait for another job, use --after JOB"),
    (SUBMITTING, "--spot --use-spot", "for a job that may be interrupted, use --preemptible"),
    (
        SUBMITTING,
        "--mail-type --mail-user --email --webhook",
        "for a message at the start and the end, use --notify URL",
    ),
    (SUBMITTING, "--input --inputs --dataset", "add input with --data PATH"),
    (
        SUBMITTING,
        "--results --artifacts --outputs --output-dir --outdir",
        "name the results with --out PATH",
    ),
    (
        SUBMITTING,
        "--wrap --command --cmd",
        "put the command at the end: gpuvine run sh -c 'COMMAND'",
    ),
    ("logs", "--lines --last", "for the last lines, use -n N"),
    ("logs", "-p --previous", "for the output of an earlier attempt, use --attempt N"),
    ("jobs", "-w --watch -f --follow -i", "to watch the jobs, use `gpuvine top`"),
    ("jobs", "--me --mine", "leave it out: `gpuvine jobs` lists your jobs"),
    ("jobs", "--running --pending --waiting --status", "use --state running, or --state waiting"),
    ("jobs", "-j --job --id", "for one job, use `gpuvine show JOB`"),
    ("gpus nodes status", "-w --watch -l --loop", "to watch the mesh, use `gpuvine top`"),
    ("cancel", "-9 -f --force --kill -s --signal", "to kill a job at once, use --now"),
    ("cancel", "-u --user --me", "to cancel all your jobs, use --all"),
    (
        "web",
        "--host --bind --listen --address",
        "the page listens only on localhost; reach it with `ssh -L`, as `gpuvine web --help` shows",
    ),
    ("start", "--head --master --server", "the first machine needs --new; a mesh has no head node"),
    ("start up", "--address --token --ticket", "to join a mesh, use --join TICKET"),
    ("start up", "--port", "to choose a port, use --listen /ip4/0.0.0.0/tcp/PORT"),
    ("up", "-d --detach --daemon", "to run the daemon in the background, use `gpuvine start`"),
    ("*", "--format --output-format", "for output that programs read, use --json"),
    (
        "jobs nodes gpus status show why usage services",
        "-o --output --wide",
        "for all columns, pipe the output, e.g. into `less -S`; for programs, use --json",
    ),
];

fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

/// Whether a command submits a job.
pub(super) fn submits(command: &str) -> bool {
    has(SUBMITTING, command)
}

/// What to do in place of an option that a command does not have.
pub(super) fn option_hint(command: &str, option: &str) -> Option<&'static str> {
    let is_meant = |(commands, options, _): &&(&str, &str, &str)| {
        (*commands == "*" || has(commands, command)) && has(options, option)
    };
    OPTIONS.iter().find(is_meant).map(|(.., hint)| *hint)
}

/// Hints for the words of a command line without its options. Empty if the words are unknown.
pub(super) fn hints(words: &[&str]) -> Vec<String> {
    let (table, word) = match words {
        ["help", rest @ ..] => return hints(rest),
        ["pip" | "pip3", ..]
        | ["conda" | "uv", "add" | "install" | "pip", ..]
        | ["install", _, ..] => {
            return vec![PACKAGES.into()];
        }
        ["serve" | "service" | "services", word, ..] => (OF_SERVICES, word),
        // Other tools put a noun before the verb, as in `sky jobs cancel`.
        ["job" | "jobs", verb @ ("cancel" | "logs" | "run" | "show" | "submit" | "wait"), ..] => {
            return vec![format!("use `gpuvine {verb}`")];
        }
        [noun @ ("gpus" | "jobs" | "nodes"), "list" | "ls", ..] => {
            return vec![format!("use `gpuvine {noun}`")];
        }
        [noun @ ("gpu" | "node"), "list" | "ls", ..] => {
            return vec![format!("use `gpuvine {noun}s`")];
        }
        ["node" | "nodes", verb @ ("drain" | "undrain"), ..] => {
            return vec![format!("use `gpuvine {verb} NODE`")];
        }
        ["node" | "nodes", "add" | "join", ..] => (COMMANDS, &"add-node"),
        ["get" | "describe", "node", node, ..] => {
            return vec![format!(
                "to see its GPUs and jobs, use `gpuvine top {}`",
                printable(node)
            )];
        }
        ["get" | "describe", "job" | "jobs" | "pod" | "pods", _, ..] => (COMMANDS, &"describe"),
        ["get" | "list" | "describe", noun, ..] if LISTS.iter().any(|row| has(row.0, noun)) => {
            (LISTS, noun)
        }
        ["status", ..] if words.len() > 1 => {
            return vec![
                "for the state of a job, use `gpuvine why JOB` or `gpuvine show JOB`".into(),
            ];
        }
        ["gpus" | "nodes", _, ..] => {
            return vec!["to see only some nodes or GPUs, use `gpuvine top WORD`".into()];
        }
        ["start" | "up", word, ..] if word.starts_with("gpuvine1") => (COMMANDS, &"join"),
        ["start" | "up", _, ..] => (COMMANDS, &"launch"),
        ["job" | "jobs", word, ..] if !COMMANDS.iter().any(|row| has(row.0, word)) => {
            (COMMANDS, &"describe")
        }
        [word, ..] if word.ends_with(".py") || word.ends_with(".sh") => (COMMANDS, &"launch"),
        ["job" | "jobs", word, ..] | [word, ..] => (COMMANDS, word),
        [] => return Vec::new(),
    };
    let rows = table.iter().filter(|(typed, ..)| has(typed, word));
    rows.map(|(_, purpose, command)| format!("to {purpose}, use `gpuvine {command}`")).collect()
}
