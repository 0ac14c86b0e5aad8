//! Names our command for a word that users know from Slurm, Docker, SkyPilot or systemd.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};

/// Commands that users may type, what they want to do, and the command that does it.
const COMMANDS: &[(&str, &str, &str)] = &[
    ("stop kill abort terminate down rm delete scancel qdel bkill", "end a job", "cancel JOB"),
    ("stop down shutdown quit", "stop the daemon", "leave"),
    ("rm delete prune gc purge", "remove the files of jobs", "clean"),
    ("queue ps list job history squeue sacct qstat bjobs", "list jobs", "jobs"),
    ("launch execute srun", "run a job", "run COMMAND"),
    ("batch enqueue sbatch qsub bsub", "run a job in the background", "submit COMMAND"),
    ("retry resubmit redo repeat restart", "submit a job again", "rerun JOB"),
    ("restart reload", "restart the daemon", "start --restart"),
    ("log tail output", "print the output of a job", "logs JOB"),
    ("describe inspect info scontrol", "see the details of a job", "show JOB"),
    ("ssh bash sh salloc", "open a shell", "shell"),
    ("download fetch get results", "download the results of a job", "pull JOB"),
    ("copy scp upload", "copy a file into a job", "cp FILE JOB:"),
    ("push rsync", "send your edits to a running job", "sync JOB"),
    ("port-forward tunnel", "reach a port of a job", "forward JOB PORT"),
    ("pause suspend", "keep a waiting job from starting", "hold JOB"),
    ("resume unhold", "let a held job start", "release JOB"),
    ("hosts machines cluster sinfo", "list the nodes", "nodes"),
    ("show-gpus nvidia-smi smi", "list the GPUs", "gpus"),
    ("watch monitor stats", "watch the GPUs and the queue", "top"),
    ("dashboard ui", "watch the mesh in a browser", "web"),
    ("join login", "join a mesh", "start --join TICKET"),
    ("deploy", "start a service", "serve --name NAME COMMAND"),
    ("cordon", "keep new jobs off a node", "drain NODE"),
    ("uncordon", "let a node take jobs again", "undrain NODE"),
    ("check", "check this machine", "doctor"),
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

/// Global options whose value may be the next word.
const WITH_VALUE: [&str; 3] = ["--color", "--dir", "--socket"];

/// Hints for the words of a command line without its options. Empty if the words are unknown.
pub(super) fn hints(words: &[&str]) -> Vec<String> {
    let (table, word) = match words {
        ["help", rest @ ..] => return hints(rest),
        ["serve" | "service" | "services", word, ..] => (OF_SERVICES, word),
        // Other tools put a noun before the verb, as in `sky jobs cancel`.
        ["job" | "jobs", verb @ ("cancel" | "logs" | "run" | "show" | "submit" | "wait"), ..] => {
            return vec![format!("use `gpuvine {verb}`")];
        }
        [noun @ ("gpus" | "jobs" | "nodes"), "list" | "ls", ..] => {
            return vec![format!("use `gpuvine {noun}`")];
        }
        ["job" | "jobs", word, ..] | [word, ..] => (COMMANDS, word),
        [] => return Vec::new(),
    };
    let rows = table.iter().filter(|(typed, ..)| typed.split(' ').any(|it| it == *word));
    rows.map(|(_, purpose, command)| format!("to {purpose}, use `gpuvine {command}`")).collect()
}

/// Hints for a command line that `clap` has refused. They replace the suggestions in the error,
/// which only compare the spelling.
pub(super) fn replace_suggestions(error: &mut clap::Error, arguments: &[OsString]) -> Vec<String> {
    if !matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        return Vec::new();
    }
    let mut words = Vec::new();
    let mut rest = arguments.iter().skip(1).map(|word| word.to_str().unwrap_or_default());
    while let Some(word) = rest.next() {
        if WITH_VALUE.contains(&word) {
            rest.next();
        } else if !word.starts_with('-') {
            words.push(word);
        }
    }
    let refused = error.get(ContextKind::InvalidSubcommand);
    let refused = refused.or_else(|| error.get(ContextKind::InvalidArg)).map(ToString::to_string);
    words.truncate(2);
    // The command may be right, and only an option or a later word wrong.
    if !refused.is_some_and(|word| words.contains(&word.as_str())) {
        return Vec::new();
    }
    let hints = hints(&words);
    if !hints.is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::Suggested);
    }
    hints
}
