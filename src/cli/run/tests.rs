//! Tests of the arguments of `gpuvine run`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use clap::Parser as _;
use data_encoding::BASE64;

use super::*;
use crate::api::{ExpectedEnd, Submit, SubmitAfter};
use crate::client::job::awaited;
use crate::model::machine_need::MachineNeed;

#[derive(clap::Parser)]
struct Line {
    #[command(flatten)]
    args: Args,
}

fn submit(job: Job) -> Result<Submit, Failure> {
    Ok(job.request()?)
}

fn plain(args: Args) -> Job {
    Job { options: args.job, ..Job::default() }
}

fn submission(line: &[&str]) -> Result<Submit, Failure> {
    submit(plain(Line::try_parse_from([&["run"], line].concat()).unwrap().args))
}

#[test]
fn bytes_that_are_no_text_go_to_the_daemon_as_they_are() {
    let odd = OsString::from_vec(vec![b'a', 0xff]);
    let line = [OsString::from("run"), "--".into(), "/bin/cat".into(), odd.clone()];
    let submit = submit(plain(Line::try_parse_from(line).unwrap().args)).unwrap();
    assert_eq!(BASE64.decode(submit.args[1].as_bytes()).unwrap(), odd.into_vec());
    assert_eq!((submit.name.as_str(), submit.gpus), ("cat", 1));
}

#[test]
fn flags_behind_the_command_belong_to_the_command() {
    for line in [&["--", "cmd", "--gpus", "9"], &["-q", "cmd", "--gpus", "9"]] {
        let submit = submission(line).unwrap();
        assert_eq!((submit.args.len(), submit.gpus), (3, 1));
    }
}

#[test]
fn a_variable_is_set_or_taken_from_here() {
    let submit = submission(&["-e", "A=b=c", "-e", "PATH", "-e", "E=", "cmd"]).unwrap();
    let text = |text: &String| String::from_utf8(BASE64.decode(text.as_bytes()).unwrap()).unwrap();
    let env: Vec<_> = submit.env.iter().map(|(name, value)| (text(name), text(value))).collect();
    let path = std::env::var("PATH").unwrap();
    let expected = [("A", "b=c"), ("PATH", &path), ("E", "")];
    assert_eq!(env, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
}

#[test]
fn a_variable_that_is_not_set_here_or_has_no_name_is_wrong_usage() {
    for variable in ["GPUVINE_TEST_SURELY_NOT_SET", "=x", ""] {
        let failure = submission(&["-e", variable, "cmd"]).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage, "{variable}");
    }
}

#[test]
fn an_array_is_sent_as_it_was_typed_or_refused_at_once() {
    assert_eq!(submission(&["--array", "0-99%10", "cmd"]).unwrap().array.unwrap(), "0-99%10");
    assert!(Line::try_parse_from(["run", "--array", "9-0", "cmd"]).is_err());
}

#[test]
fn a_run_without_a_command_is_refused() {
    assert!(Line::try_parse_from(["run", "--gpus", "1", "--"]).is_err());
}

/// Before the fix, `-G0` was taken for the command, and the job waited for a GPU.
#[test]
fn a_flag_before_the_command_is_a_flag_and_a_wrong_one_is_wrong_usage() {
    assert_eq!(submission(&["-G0", "true"]).unwrap().gpus, 0);
    for wrong in [&["--gpu", "1", "true"][..], &["-x", "true"], &["-G8..2", "true"]] {
        assert!(Line::try_parse_from([&["run"], wrong].concat()).is_err(), "{wrong:?}");
    }
    let args = submission(&["-G0", "--", "-x", "-G2"]).unwrap().args;
    assert_eq!(args.len(), 2);
}

#[test]
fn gpus_can_be_asked_for_in_the_ways_of_other_systems() {
    let asked = |line: &[&str]| {
        let submit = submission(&[line, &["true"]].concat()).unwrap();
        let filter = submit.filter.map(|filter| filter.to_string()).unwrap_or_default();
        let memory = submit.gpu_memory_bytes.map(|bytes| bytes >> 30);
        (submit.gpus, submit.gpu_model.unwrap_or_default(), memory, filter)
    };
    let a100 = |gpus, memory| (gpus, "a100".to_owned(), memory, String::new());
    assert_eq!(asked(&["-G", "a100:2"]), a100(2, None));
    assert_eq!(asked(&["--gres=gpu:a100:2"]), a100(2, None));
    assert_eq!(asked(&["--gpus", "a100:80GB:2"]), a100(2, Some(80)));
    assert_eq!(submission(&["-G", "a100:2..8", "true"]).unwrap().gpus_most, Some(8));
    assert_eq!(asked(&["--gpu-model", "a100", "--gpu-mem", "24G"]), a100(1, Some(24)));
    let line = ["--where=rack=a|rack=b", "--gpu-cap=8", "-x", "n1,n2", "--exclude", "n3"];
    let filter = "(rack = a | rack = b) & capability >= 8.0 & node != n1 & node != n2 & node != n3";
    assert_eq!(asked(&line).3, filter);
    let clash = submission(&["-G", "a100:2", "--gpu-model", "h100", "true"]).unwrap_err().error;
    assert_eq!(clash.message, "--gpus a100:2 and --gpu-model h100 contradict each other");
}

#[test]
fn options_of_slurm_work_on_the_command_line() {
    let line = ["--job-name", "b", "-w", "n1", "-C", "rack=a", "-n4", "-N2", "-A", "lab"];
    let Line { args } = Line::try_parse_from([&["run"], &line[..], &["true"]].concat()).unwrap();
    assert_eq!(args.job.only_in_slurm, ["lab"]);
    let submit = submit(plain(args)).unwrap();
    assert_eq!((submit.name.as_str(), submit.node.as_deref()), ("b", Some("n1")));
    assert_eq!(submit.filter.unwrap().to_string(), "rack = a");
    let copies = (BASE64.encode(b"GPUVINE_NTASKS_PER_NODE"), BASE64.encode(b"2"));
    assert!(submit.env.contains(&copies));
    let told = submission(&["-N2", "-n3", "true"]).unwrap_err().error.message;
    assert_eq!(told, "3 processes cannot be divided equally among 2 nodes");
    let told = Line::try_parse_from(["run", "--nodelist=a,b", "true"]).err().unwrap().to_string();
    assert!(told.contains("for any of them: --where 'node = a | node = b'"), "{told}");
}

/// The arguments of a run whose script has these options for Slurm.
fn with_script(options: &str, line: &[&str]) -> Result<Job, Failure> {
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("job.sh");
    std::fs::write(&script, format!("#!/bin/sh\n#SBATCH {options}\n")).unwrap();
    complete(&[line, &[script.to_str().unwrap()]].concat())
}

/// Before the fix, a script with `--ntasks=4 --gpus-per-task=1` got one GPU, and `--mem-per-cpu`
/// was ignored.
#[test]
fn what_each_process_gets_is_added_up() {
    let asked = |options: &str, line: &[&str]| {
        let submit = submit(with_script(options, line).unwrap()).unwrap();
        let text = |(name, value): &(String, String)| {
            let text = |text: &str| String::from_utf8(BASE64.decode(text.as_bytes()).unwrap());
            (text(name).unwrap(), text(value).unwrap())
        };
        let mut env = submit.env.iter().map(text);
        let processes = env.find(|(name, _)| name == "SLURM_NTASKS_PER_NODE");
        let processes = processes.map_or(1, |(_, number)| number.parse().unwrap());
        let MachineNeed { cpus, memory_bytes } = submit.machine;
        (submit.gpus, processes, cpus, memory_bytes >> 30)
    };
    for (options, expected) in [
        ("-t 5", (0, 1, 0, 0)),
        ("--ntasks=4 --gpus-per-task=1", (4, 4, 0, 0)),
        ("--ntasks=4 --gpus-per-task=a100:2 -c 8 --mem-per-cpu=2G", (8, 4, 32, 64)),
        ("--gpus=8 --gpus-per-task=2", (8, 4, 0, 0)),
        ("--gpus=4 --ntasks-per-gpu=2 --cpus-per-gpu=3 --mem-per-gpu=2048", (4, 8, 12, 8)),
        ("--ntasks-per-node=2 --mem-per-cpu=1G", (0, 2, 0, 2)),
        ("--gpus-per-task=2", (2, 1, 0, 0)),
    ] {
        assert_eq!(asked(options, &[]), expected, "{options}");
    }
    let options = "--ntasks=4 --gpus-per-task=1 --mem-per-gpu=1G";
    assert_eq!(asked(options, &["--ntasks-per-node=2"]), (2, 2, 0, 2));
    let line = ["-c4", "--ntasks-per-node=2", "--gpus-per-task=1", "--mem-per-cpu=1G", "true"];
    let submit = submission(&line).unwrap();
    assert_eq!((submit.gpus, submit.machine.cpus, submit.machine.memory_bytes), (2, 8, 8 << 30));
}

#[test]
fn mpirun_on_several_nodes_starts_processes_on_all_of_them() {
    let text = |text: &String| String::from_utf8(BASE64.decode(text.as_bytes()).unwrap()).unwrap();
    let line = ["-N2", "--ntasks-per-node=4", "--keep-going", "/opt/x/bin/mpirun", "./hello"];
    let with_keeper = submit(complete(&line).unwrap()).unwrap();
    assert!(text(&with_keeper.args[2]).contains(" __steps "));
    assert_eq!(with_keeper.typed, with_keeper.args[5..]);
    let submitted = || {
        let mut job = complete(&line).unwrap();
        job.setup.uses_scripts = true;
        submit(job).unwrap()
    };
    let submit = submitted();
    let args: Vec<String> = submit.args.iter().map(text).collect();
    assert_eq!(args[7..], ["/opt/x/bin/mpirun", "./hello"]);
    assert_eq!(submit.typed, submit.args[7..]);
    assert_eq!((submit.name.as_str(), submit.keep_going), ("mpirun", false));
    // Each job has its own key, and nobody can read it in a list of processes.
    let key = text(&submit.env[1].1);
    assert_eq!((text(&submit.env[0].1), key.len()), ("4".to_owned(), 64));
    assert!(submitted().env != submit.env && !args.iter().any(|arg| arg.contains(&key)));

    // Before the fix, it started one process for each GPU.
    let two = self::submit(complete(&["-N2", "-n2", "mpirun", "x"]).unwrap()).unwrap();
    assert_eq!(text(&two.env[0].1), "1");
    let refused = submission(&["-n8", "--ntasks-per-node=4", "x"]).unwrap_err().error;
    assert_eq!(refused.message, "8 processes, 4 on each node, need several nodes");

    let on_one = self::submit(complete(&["-N1", "mpirun", "./hello"]).unwrap()).unwrap();
    assert_eq!(on_one.args.iter().map(text).collect::<Vec<_>>(), ["mpirun", "./hello"]);
}

/// As in Slurm, some options count what the whole job gets.
#[test]
fn numbers_for_the_whole_job_are_divided_among_its_nodes() {
    let asked = |options: &str, line: &[&str]| {
        let args = with_script(options, line)?.options;
        let processes = args.ntasks_per_node.map_or(1, |it| it.number(0));
        Ok::<_, Failure>((args.nodes.unwrap_or(1), args.gpus.unwrap().count, processes))
    };
    for (options, line, expected) in [
        ("--nodes=2 --gpus=a100:4 --ntasks=6", &[][..], (2, 2, 3)),
        ("-N 2 --gpus-per-node=4 --ntasks-per-node=4 -n 8", &[], (2, 4, 4)),
        ("--ntasks=8 --ntasks-per-node=4", &[], (2, 0, 4)),
        ("-n 3 --ntasks-per-node=2", &[], (2, 0, 2)),
        ("--nodes=2 -G 4", &["-N1"], (1, 4, 1)),
        ("-G 4", &["-N4", "--gpus=2"], (4, 2, 1)),
    ] {
        assert_eq!(asked(options, line).unwrap(), expected, "{options}");
    }
    let told = asked("--nodes=2 -G 3", &[]).unwrap_err().error.message;
    assert!(told.ends_with("--gpus 3 cannot be divided among 2 nodes"), "{told}");
}

#[test]
fn another_job_can_have_to_end_in_three_ways() {
    let after = |job: &str, end| Ok(SubmitAfter { job: job.into(), end });
    assert_eq!(awaited("prepare"), after("prepare", ExpectedEnd::Success));
    assert_eq!(awaited("any:3f9k"), after("3f9k", ExpectedEnd::Any));
    assert_eq!(awaited("not:a:b"), after("a:b", ExpectedEnd::Failure));
    assert_eq!(awaited("afterok:3f9k"), after("3f9k", ExpectedEnd::Success));
    assert!(awaited("any:").is_err() && awaited("soon:3f9k").is_err());
}

/// Parses a command line as `gpuvine run` does, with all files that it names.
fn complete(line: &[&str]) -> Result<Job, Failure> {
    let args = Line::try_parse_from([&["run"], line].concat()).unwrap().args;
    let color = super::super::args::Color::Never;
    let globals = Globals { dir: None, socket: None, json: false, verbose: 0, color };
    let (mut job, _) = args.complete(false, &Printer::new(&globals))?;
    if job.is_for_slurm {
        crate::client::slurm::job::lay_out(&mut job)?;
    }
    Ok(job)
}

#[test]
fn options_come_from_the_line_then_the_job_file_then_the_script() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let (script, file) = (path("train.sh"), path("job.toml"));
    let text = "#!/bin/sh\n#SBATCH -G 1 -t 1 -J script -o out-%j.txt\ntrue\n";
    std::fs::write(&script, text).unwrap();
    let keys = "gpus = 2\ntime = '2m'\nquiet = true\ndetach = false\nafter = ['a', 'any:b']\n\
                [env]\nA = 'b c'\nN = 3\n";
    std::fs::write(&file, format!("command = ['{script}', 'x']\n{keys}")).unwrap();

    let args = complete(&["--file", &file, "--gpus", "3", "-e", "A=d"]).unwrap().options;
    assert_eq!(args.gpus.unwrap().count, 3);
    assert_eq!((args.time.unwrap().secs, args.name.as_deref()), (120, Some("script")));
    assert!(!args.detach && args.files.is_some());
    assert_eq!(args.after.len(), 2);
    assert!(args.env.ends_with(&["A=b c", "N=3", "A=d"].map(OsString::from)));
    // `sh -c RUN train.sh CONTENT x`
    assert_eq!(args.command[3..], ["train.sh", text, "x"]);

    let args = complete(&["--file", &file, "--", "env", "--gpus"]).unwrap().options;
    assert_eq!(
        (args.gpus.unwrap().count, args.name, args.command),
        (2, None, ["env", "--gpus"].map(OsString::from).into())
    );
    let args = complete(&[&script, "-t", "5"]).unwrap().options;
    assert_eq!((args.time.unwrap().secs, args.command[5..].len()), (60, 2));
}

/// As in Slurm, a script may name a signal that it never gets.
#[test]
fn a_signal_needs_a_time_limit_from_anywhere() {
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("s3.sh").to_str().unwrap().to_owned();
    let complete = |options: &str, line: &[&str]| {
        std::fs::write(&script, format!("#!/bin/sh\n#SBATCH {options}\n")).unwrap();
        complete(&[line, &[&script]].concat()).and_then(submit)
    };
    let message = |refused: Result<Submit, Failure>| refused.unwrap_err().error.message;
    assert_eq!(complete("--signal=USR1@90", &[]).unwrap().time_limit, None);
    assert_eq!(message(complete("-n 1", &["--signal=USR1"])), "--signal needs --time");
    assert!(complete("--signal=USR1@90", &["-t5"]).unwrap().time_limit.is_some());
    assert!(complete("-t 5", &["--signal=USR1"]).unwrap().time_limit.is_some());
}

/// As with `sbatch`, it is relative to the current directory: here, to that in the copy.
#[test]
fn a_relative_folder_in_a_script_is_one_of_the_project() {
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("train.sh").to_str().unwrap().to_owned();
    let read = |folder: &str, line: &[&str]| {
        std::fs::write(&script, format!("#!/bin/sh\n#SBATCH --chdir={folder}\n")).unwrap();
        let args = complete(&[line, &[&script]].concat()).unwrap();
        (args.start_in.to_str().unwrap().to_owned(), args.options.chdir)
    };
    // The current directory is no project if the clone is in a directory of the system.
    let project = folder.path().to_str().unwrap();
    assert_eq!(read("src", &["--project", project]), ("src".into(), None));
    assert_eq!(read("src", &["--no-upload"]), (String::new(), Some("src".into())));
    assert_eq!(read("/data", &[]), (String::new(), Some("/data".into())));
}

#[test]
fn options_of_different_sources_may_need_or_contradict_each_other() {
    let told = |options, line| with_script(options, line).unwrap_err().error.message;
    let expected = "--share cannot be used with --exclusive: leave out one";
    assert_eq!(told("-t 5", &["--share", "--exclusive"][..]), expected);
    assert!(!with_script("--exclusive", &["--share"]).unwrap().options.exclusive);
    assert_eq!(told("-t 5", &["--keep-going"]), "--keep-going needs --nodes");
    assert!(with_script("-N 2", &["--keep-going", "--label"]).is_ok());
}

#[test]
fn a_mistake_in_a_job_file_is_one_line_with_the_key() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("job.toml").to_str().unwrap().to_owned();
    for (text, expected) in [
        ("gpuz = 2", ": unknown key `gpuz`; did you mean `gpus`?"),
        ("xyz = 2", ": unknown key `xyz`"),
        ("command = 'true'\nfile = 'b'", ": a job file cannot name another one"),
        (
            "command = 'true'\ntime = 'soon'",
            ": invalid value 'soon' for '--time <TIME>': `soon` is",
        ),
        ("gpus = 2", ": the following required arguments were not provided: <COMMAND>..."),
        ("gpus = ", " line 1: "),
        (
            "\ngpus = [0, 1]",
            " line 2: gpus takes a number of GPUs such as 2 or \"a100:2\", not [0, 1]",
        ),
        ("gres = []", " line 1: gres takes a number of GPUs"),
        ("node = ['a', 'b']", " line 1: node takes one value, not ['a', 'b']"),
        ("deps = false", " line 1: deps takes one value, not false"),
        ("name = { a = 1 }", " line 1: name takes one value"),
        ("detach = 'no'", " line 1: detach takes true or false, not 'no'"),
        ("out = [['a']]", " line 1: out takes a value or a list of values"),
        ("env.A.B = 1", " line 1: env takes a value or a list of values"),
        ("command = ['a', ['b']]", " line 1: command takes a text or a list of words"),
    ] {
        std::fs::write(&path, text).unwrap();
        let told = complete(&["--file", &path]).unwrap_err().error.message;
        assert!(told.starts_with(&format!("{path}{expected}")), "{told}");
    }
    let told = complete(&["--file", "/no/job.toml"]).unwrap_err().error.message;
    assert!(told.starts_with("cannot read /no/job.toml: "), "{told}");
}
