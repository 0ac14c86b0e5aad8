//! Scripts that are sent to the node, and their `#SBATCH` lines for Slurm.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use super::STDIN;
use crate::cli::exit::Failure;
use crate::cli::saved_text::plain;
use crate::model::text::printable;

/// Longest script in bytes. It is one argument, and Linux allows 128 KiB for each.
const SCRIPT_MAX: usize = 128 * 1024 - 1;

/// Writes the script to the private folder of the task and runs it there. `$0` is its name, `$1`
/// its content.
const RUN: &str =
    r#"f=$TMPDIR/$0 && printf %s "$1" >"$f" && chmod 700 "$f" && shift && exec "$f" "$@""#;

/// A script that is sent to the node.
#[derive(Debug, Default)]
pub(super) struct Script {
    pub(super) path: PathBuf,
    content: Vec<u8>,
    /// Whether it has `#SBATCH` lines.
    pub(super) is_for_slurm: bool,
    options: Vec<String>,
    /// Options whose number is that of the whole job, and their values.
    totals: Vec<(&'static str, String)>,
    /// Where it starts, relative to the current folder.
    pub(super) start_in: PathBuf,
    /// The options that have no meaning here.
    pub(super) ignored: Vec<String>,
    /// The line with `--signal`, which needs a time limit.
    pub(super) signal_line: Option<usize>,
    /// The variables that it gets from the environment of its user. `None` if it wants none.
    pub(super) variables: Option<Vec<String>>,
}

/// Variables that describe the machine of the user.
const OF_MACHINE: &str = "_ HOME HOSTNAME LANG LD_LIBRARY_PATH LD_PRELOAD LOGNAME OLDPWD PATH PWD \
    SHELL SHLVL TMPDIR USER";

/// The long options of `sbatch`, and of its plugin for containers, Pyxis.
const OPTIONS: &str = "account acctg-freq array batch bb bbf begin chdir cluster-constraint \
    clusters comment constraint container container-id container-image container-mount-home \
    container-mounts container-name container-workdir container-writable contiguous core-spec \
    cores-per-socket cpu-freq cpus-per-gpu cpus-per-task deadline delay-boot dependency \
    distribution error exclude exclusive export export-file extra extra-node-info get-user-env \
    gid gpu-bind gpu-freq gpus gpus-per-node gpus-per-socket gpus-per-task gres gres-flags help \
    hint hold ignore-pbs input job-name kill-on-invalid-dep licenses mail-type mail-user \
    mcs-label mem mem-bind mem-per-cpu mem-per-gpu mincpus network nice no-kill no-requeue \
    nodefile nodelist nodes ntasks ntasks-per-core ntasks-per-gpu ntasks-per-node \
    ntasks-per-socket oom-kill-step open-mode output overcommit oversubscribe parsable partition \
    power prefer priority profile propagate qos quiet reboot requeue reservation resv-ports \
    segment signal sockets-per-node spread-job stepmgr switches tasks-per-node test-only \
    thread-spec threads-per-core time time-min tmp tres-bind tres-per-task uid usage \
    use-min-nodes verbose version wait wait-all-nodes wckey wrap";

/// Its options with one letter.
const LETTERS: &str = "AaBbCcDdeFGHhiJkLMmNnOopQqSstuVvWwx";

/// What an option of `sbatch` means here.
#[derive(Debug, PartialEq, Eq)]
enum Meaning {
    /// These options of `gpuvine run`.
    Options(Vec<String>),
    /// This option, whose number is for all nodes together.
    Total(&'static str),
    /// Nothing: the script does the same without it.
    Ignored,
    /// The script would do something else without it.
    Refused(&'static str),
}

impl Script {
    /// Reads a command, if it is a script on this machine that has `#SBATCH` lines, or that is
    /// `only_here`.
    pub(super) fn read(
        command: Option<&OsString>,
        only_here: bool,
    ) -> Result<Option<Self>, Failure> {
        let is_input = command.is_some_and(|command| command == STDIN);
        let path = command.map(PathBuf::from).filter(|path| is_input || path.is_file());
        let Some(path) = path else { return Ok(None) };
        let Ok(mut file) = File::open(&path) else { return Ok(None) };
        let mut content = Vec::new();
        // Enough for a byte order mark and two characters of UTF-16.
        let start = file.by_ref().take(6).read_to_end(&mut content);
        if start.is_err() || !plain(&content).starts_with(b"#!") {
            let told = "standard input is not a script: the first line has to begin with `#!`";
            return if is_input { Err(Failure::usage(told)) } else { Ok(None) };
        }
        file.take(SCRIPT_MAX as u64).read_to_end(&mut content)?;
        let is_too_long = content.len() > SCRIPT_MAX;
        let content = plain(&content);
        let text = String::from_utf8_lossy(&content).into_owned();
        let mut lines = directives(&text).peekable();
        let is_for_slurm = lines.peek().is_some();
        if !is_for_slurm && !only_here && !is_input {
            return Ok(None);
        }
        let variables = Some(named_variables(&text));
        let mut script = Self { path, content, is_for_slurm, variables, ..Self::default() };
        if is_too_long || script.content.len() > SCRIPT_MAX {
            let told = format!("{} is longer than {SCRIPT_MAX} bytes", script.path.display());
            return Err(Failure::usage(told).hint("move a part of it to a file on the node"));
        }
        for (number, line) in lines {
            script.understand(line).map_err(|why| {
                Failure::usage(format!("{} line {number}: {why}", script.path.display()))
            })?;
            if script.options.iter().any(|option| option.starts_with("--signal=")) {
                script.signal_line.get_or_insert(number);
            }
        }
        Ok(Some(script))
    }

    /// Adds the options of one line.
    fn understand(&mut self, line: &str) -> Result<(), String> {
        let words = shlex::split(line).ok_or("a quote is not closed")?;
        let mut words = words.into_iter().peekable();
        while let Some(word) = words.next() {
            let (name, value) = match (word.strip_prefix("--"), word.strip_prefix('-')) {
                (Some(long), _) => match long.split_once('=') {
                    Some((name, value)) => (name, Some(value.to_owned())),
                    None => (long, None),
                },
                // `-N1` or `-N 1`
                (None, Some(short)) if !short.is_empty() => {
                    let (name, value) = short.split_at(short.ceil_char_boundary(1));
                    (name, Some(value.to_owned()).filter(|value| !value.is_empty()))
                }
                _ => return Err(format!("`{word}` is not an option")),
            };
            let dashes = if word.starts_with("--") { "--" } else { "-" };
            let name = match dashes {
                "--" => full_name(name)?,
                _ if LETTERS.contains(name) => name,
                _ => return Err(format!("Slurm has no option -{name}")),
            };
            let value = value.or_else(|| words.next_if(|next| !next.starts_with('-')));
            let value = value.unwrap_or_default();
            if matches!(name, "D" | "chdir") && Path::new(&value).is_relative() {
                self.start_in = value.into();
                continue;
            }
            if name == "export" && !value.split(',').any(|name| name == "ALL") {
                self.variables = None;
            }
            match meaning(name, &value) {
                Meaning::Options(options) => self.options.extend(options),
                Meaning::Total(option) => self.totals.push((option, value)),
                Meaning::Ignored => self.ignored.push(format!("{dashes}{name}")),
                Meaning::Refused(why) => return Err(format!("{dashes}{name} {value}: {why}")),
            }
        }
        Ok(())
    }

    /// Its name, as a file in the private folder and as the default name of the job.
    pub(super) fn name(&self) -> String {
        printable(&self.path.file_name().unwrap_or_default().to_string_lossy())
    }

    /// Its options. As with `sbatch`, it gets no GPU without asking for one. `is_shared`: the node
    /// has the current folder, too. Otherwise the node sets `SLURM_SUBMIT_DIR`.
    pub(super) fn options(&self, is_shared: bool, nodes: u32) -> Result<Vec<OsString>, Failure> {
        let mut options = vec!["--gpus=0".into(), format!("--name={}", self.name()).into()];
        if is_shared {
            let mut folder = OsString::from("--env=SLURM_SUBMIT_DIR=");
            folder.push(std::env::current_dir()?);
            options.push(folder);
            if !self.start_in.as_os_str().is_empty() {
                options.push(format!("--chdir={}", self.start_in.display()).into());
            }
        }
        let variables = self.variables.iter().flatten();
        options.extend(variables.map(|name| format!("--env={name}").into()));
        options.extend(self.implied_nodes().map(|nodes| format!("--nodes={nodes}").into()));
        for (option, value) in &self.totals {
            let value = share(value, nodes).ok_or_else(|| {
                let (path, what) = (self.path.display(), option.trim_end_matches("-per-node"));
                let told =
                    format!("{path}: --{what} {value} cannot be divided among {nodes} nodes");
                Failure::usage(told).hint(format!("use --{what}-per-node"))
            })?;
            options.push(format!("--{option}={value}").into());
        }
        options.extend(self.options.iter().map(OsString::from));
        Ok(options)
    }

    /// `--ntasks=8 --ntasks-per-node=4` are two nodes.
    fn implied_nodes(&self) -> Option<u32> {
        let each = |option: &String| option.strip_prefix("--ntasks-per-node=")?.parse().ok();
        let each: u32 = self.options.iter().find_map(each)?;
        let (_, all) = self.totals.iter().find(|(option, _)| *option == "ntasks-per-node")?;
        all.parse::<u32>().ok()?.checked_div(each).filter(|nodes| *nodes > 1)
    }

    /// A command that has the script in it, because the node may not have the file. `command` is
    /// the script and its arguments.
    pub(super) fn command(self, command: Vec<OsString>) -> Vec<OsString> {
        let run = ["sh".into(), "-c".into(), RUN.into(), self.name().into()];
        let script = OsString::from_vec(self.content);
        run.into_iter().chain([script]).chain(command.into_iter().skip(1)).collect()
    }
}

/// What each of several nodes gets of `4` or `a100:4`, if that is the same on all of them.
fn share(value: &str, nodes: u32) -> Option<String> {
    if nodes < 2 {
        return Some(value.to_owned());
    }
    let at = value.rfind(':').map_or(0, |at| at + 1);
    let (kind, number) = value.split_at(at);
    let number: u32 = number.parse().ok()?;
    number.is_multiple_of(nodes).then(|| format!("{kind}{}", number / nodes))
}

/// The `#SBATCH` lines before the first command, with their numbers.
fn directives(script: &str) -> impl Iterator<Item = (usize, &str)> {
    let comments = (1..).zip(script.lines()).take_while(|(_, line)| {
        let line = line.trim_start();
        line.is_empty() || line.starts_with('#')
    });
    comments.filter_map(|(number, line)| {
        let rest = line.strip_prefix("#SBATCH")?;
        rest.starts_with(char::is_whitespace).then_some((number, rest))
    })
}

/// The variables of this environment that a script names: `sbatch` gives it all, but some would be
/// wrong on another machine, and others are secret.
fn named_variables(script: &str) -> Vec<String> {
    let is_part = |c: char| c == '_' || c.is_ascii_alphanumeric();
    let words: HashSet<&str> = script.split(|c| !is_part(c)).collect();
    let is_sent = |name: &String| {
        let is_of_machine = OF_MACHINE.split(' ').any(|other| other == name);
        words.contains(name.as_str()) && !is_of_machine && !name.starts_with("SLURM_")
    };
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let mut sent: Vec<String> = names.filter(is_sent).collect();
    sent.sort_unstable();
    sent
}

/// The full name of an option. As with all programs that use `getopt_long`, its beginning is enough
/// if no other option begins like that.
fn full_name(name: &str) -> Result<&str, String> {
    let all = || OPTIONS.split(' ');
    if all().any(|option| option == name) {
        return Ok(name);
    }
    let fitting = all().filter(|option| !name.is_empty() && option.starts_with(name));
    match fitting.collect::<Vec<_>>()[..] {
        [] => Err(format!("Slurm has no option --{name}")),
        [option] => Ok(option),
        ref several => Err(format!("--{name} could be --{}", several.join(", --"))),
    }
}

fn meaning(name: &str, value: &str) -> Meaning {
    let same = |option: &str| Meaning::Options(vec![format!("--{option}={value}")]);
    match name {
        "a" | "array" => same("array"),
        "b" | "begin" => same("begin"),
        "D" | "chdir" => same("chdir"),
        "e" | "error" => same("error"),
        "J" | "job-name" => same("name"),
        "o" | "output" => same("output"),
        "signal" => same("signal"),
        // Pyxis separates the registry with `#`.
        "container-image" => Meaning::Options(vec![format!("--image={}", value.replace('#', "/"))]),
        "t" | "time" => same("time"),
        "w" | "nodelist" => same("node"),
        "G" | "gpus" => Meaning::Total("gpus"),
        "gpus-per-node" => same("gpus"),
        "c" | "cpus-per-task" => same("cpus"),
        "gpus-per-task" | "ntasks-per-gpu" | "cpus-per-gpu" => same(name),
        "mem" | "mem-per-cpu" | "mem-per-gpu" => {
            match value.bytes().all(|it| it.is_ascii_digit()) {
                // All of the node's memory.
                true if value.bytes().all(|byte| byte == b'0') => Meaning::Ignored,
                true => Meaning::Options(vec![format!("--{name}={value}M")]),
                false => same(name),
            }
        }
        "gres" if value.split(':').next() == Some("gpu") => same("gpus"),
        "gres" => Meaning::Refused("a job gets GPUs and nothing else"),
        "export" => {
            let named = value.split(',').filter(|name| !["ALL", "NIL", "NONE"].contains(name));
            Meaning::Options(named.map(|name| format!("--env={name}")).collect())
        }
        // `2-4` are at least 2.
        "N" | "nodes" => match value.split('-').next() {
            Some("1") | None => Meaning::Ignored,
            Some(least) => Meaning::Options(vec![format!("--nodes={least}")]),
        },
        "n" | "ntasks" => Meaning::Total("ntasks-per-node"),
        "ntasks-per-node" | "tasks-per-node" => same("ntasks-per-node"),
        "d" | "dependency" => dependency(value),
        "H" | "hold" => Meaning::Options(vec!["--hold".into()]),
        "C" | "constraint" => same("where"),
        "x" | "exclude" => same("exclude"),
        "exclusive" if value.is_empty() => Meaning::Options(vec!["--exclusive".into()]),
        "i" | "input" | "container" | "export-file" | "gpus-per-socket" | "test-only"
        | "tres-per-task" => Meaning::Refused("gpuvine has no such option"),
        _ => Meaning::Ignored,
    }
}

/// Jobs that have to end first, such as `afterok:812:813,afterany:7`.
fn dependency(value: &str) -> Meaning {
    let mut options = Vec::new();
    for condition in value.split(',') {
        let mut words = condition.split(':');
        let kind = words.next().unwrap_or_default();
        if !["afterok", "afterany", "afternotok"].contains(&kind) {
            return Meaning::Refused("only afterok, afterany and afternotok work here");
        }
        options.extend(words.map(|job| format!("--after={kind}:{job}")));
    }
    Meaning::Options(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(script: &str) -> Result<Option<Script>, Failure> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("train.sh");
        std::fs::write(&path, script).unwrap();
        Script::read(Some(&path.into()), false)
    }

    #[test]
    fn directives_end_at_the_first_command() {
        let script = read(
            "#!/bin/bash\n# a comment\n##SBATCH --time=9\n\n#SBATCH --gres=gpu:a100:2 -t 90 # why\n\
             #SBATCH -J 'my job' -p gpu -N1 --exclusive --mem=4G\n#SBATCHING\ntrue\n#SBATCH -t 5\n",
        );
        let script = script.unwrap().unwrap();
        let options =
            ["--gpus=gpu:a100:2", "--time=90", "--name=my job", "--exclusive", "--mem=4G"];
        assert_eq!(script.options, options);
        assert_eq!(script.ignored, ["-p", "-N"]);
    }

    #[test]
    fn only_scripts_with_directives_are_scripts_of_slurm() {
        for other in ["", "#!", "#!/bin/sh\ntrue\n#SBATCH -t 5\n", "#SBATCH -t 5\n"] {
            assert!(read(other).unwrap().is_none(), "{other}");
        }
        assert!(Script::read(Some(&"/".into()), true).unwrap().is_none());
        assert!(Script::read(None, true).unwrap().is_none());
    }

    #[test]
    fn what_would_change_the_meaning_is_refused_with_its_line() {
        for (line, why) in [
            ("-i a.txt", "line 2: -i a.txt: gpuvine has no such option"),
            ("--gres=nvme:1", "line 2: --gres nvme:1: a job gets GPUs and nothing else"),
            ("'-t", "a quote is not closed"),
            ("5", "`5` is not an option"),
            ("--gre=gpu:2", "line 2: --gre could be --gres, --gres-flags"),
            ("--gpu=2", "line 2: --gpu could be --gpu-bind, --gpu-freq, --gpus, "),
            ("--nosuch", "line 2: Slurm has no option --nosuch"),
            ("--=1", "line 2: Slurm has no option --"),
            ("-P x", "line 2: Slurm has no option -P"),
        ] {
            let told = read(&format!("#!/bin/sh\n#SBATCH {line}\n")).unwrap_err().error.message;
            assert!(told.contains(why), "{told}");
        }
        let long = format!("#!/bin/sh\n#SBATCH -t 5\n{}", "x".repeat(SCRIPT_MAX));
        assert!(read(&long).unwrap_err().error.message.contains("is longer than 131071 bytes"));
    }

    /// Before the fix, they were ignored, and the job started at once, and only once.
    #[test]
    fn the_beginning_of_an_option_is_enough() {
        let script = read("#!/bin/sh\n#SBATCH --arr=0-3 --depend=afterok:7 --tasks-per-node 2\n");
        let options = ["--array=0-3", "--after=afterok:7", "--ntasks-per-node=2"];
        assert_eq!(script.unwrap().unwrap().options, options);
    }

    /// Before the fix, it got nothing, and nobody was told.
    #[test]
    fn a_script_gets_the_variables_that_it_names() {
        // Cargo sets this one for tests.
        let script = "echo $HOME ${CARGO_PKG_NAME:-none} $CARGO_PKG_NAME_2 $SURELY_NOT_SET\n";
        let variables = |line: &str| {
            let script = read(&format!("#!/bin/sh\n#SBATCH -t 5 {line}\n{script}")).unwrap();
            script.unwrap().variables
        };
        let named = Some(vec!["CARGO_PKG_NAME".to_owned()]);
        assert_eq!((variables(""), variables("--export=ALL,A=b")), (named.clone(), named));
        assert_eq!((variables("--export=NONE"), variables("--export=A=b")), (None, None));
    }

    #[test]
    fn options_of_slurm_mean_the_same() {
        let options =
            |options: &[&str]| Meaning::Options(options.iter().map(ToString::to_string).collect());
        assert_eq!(meaning("gres", "gpu"), options(&["--gpus=gpu"]));
        assert_eq!(meaning("G", "a100:4"), Meaning::Total("gpus"));
        assert_eq!(meaning("gpus-per-node", "a100:4"), options(&["--gpus=a100:4"]));
        assert_eq!(meaning("N", "2-4"), options(&["--nodes=2"]));
        assert_eq!(meaning("C", "a100&ib"), options(&["--where=a100&ib"]));
        assert_eq!(meaning("export", "ALL,KEY,A=b"), options(&["--env=KEY", "--env=A=b"]));
        assert_eq!(meaning("c", "8"), options(&["--cpus=8"]));
        assert_eq!(meaning("mem", "4000"), options(&["--mem=4000M"]));
        assert_eq!(meaning("mem", "0"), Meaning::Ignored);
        assert_eq!(meaning("mem-per-cpu", "4000"), options(&["--mem-per-cpu=4000M"]));
        assert_eq!(meaning("gpus-per-task", "a100:1"), options(&["--gpus-per-task=a100:1"]));
        assert_eq!(meaning("export", "ALL"), options(&[]));
        assert_eq!(meaning("a", "0-99%10"), options(&["--array=0-99%10"]));
        assert_eq!(meaning("H", ""), options(&["--hold"]));
        let after = ["--after=afterok:1", "--after=afterok:2", "--after=afterany:3"];
        assert_eq!(meaning("d", "afterok:1:2,afterany:3"), options(&after));
        assert!(matches!(meaning("d", "singleton"), Meaning::Refused(_)));
        assert_eq!(meaning("n", "4"), Meaning::Total("ntasks-per-node"));
        let image = meaning("container-image", "nvcr.io#nvidia/pytorch:24.07-py3");
        assert_eq!(image, options(&["--image=nvcr.io/nvidia/pytorch:24.07-py3"]));
    }
}
