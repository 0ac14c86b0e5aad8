//! Writes a submitted job as a command line of `gpuvine run`, always in the same form: whether the
//! options were typed, or come from a job file, `#SBATCH` lines or another program.

use data_encoding::BASE64;

use crate::api::Submit;
use crate::core::jobs::ExpectedEnd;
use crate::model::command_line::{CommandLine, Details, JobOption, time_text};
use crate::model::compat::task::ResultFiles;
use crate::model::memory_size;
use crate::model::service::Service;
use crate::model::task::IMAGE_FOLDER;
use crate::model::text::printable;
use crate::slurm::processes::COPIES;

/// A variable that `gpuvine run` sets.
const PROCESSES: &str = "SLURM_NTASKS_PER_NODE";

pub(in crate::daemon::http) fn command_line(submit: &Submit) -> CommandLine {
    let option = |name: &str, value: Option<String>| value.map(|value| format!("--{name}={value}"));
    let flag = |name: &str, is_set: bool| is_set.then(|| format!("--{name}"));
    let contact = submit.contact_limit.map(|limit| format!("node-loss:{}", time_text(limit.0)));
    let image = submit.image.as_ref();
    let priority = (submit.priority != 0).then(|| submit.priority.to_string());
    let machine = submit.machine;
    let options = [
        flag("detach", submit.detached && submit.array.is_none()),
        option("name", (!submit.name.is_empty()).then(|| submit.name.clone())),
        option("nodes", submit.nodes.map(|nodes| nodes.to_string())),
        option("ntasks-per-node", processes(submit)),
        flag("keep-going", submit.keep_going),
        option("gpus", Some(submit.gpu_spec().to_string())),
        option("node", submit.node.clone()),
        option("where", submit.filter.as_ref().map(ToString::to_string)),
        flag("exclusive", submit.exclusive),
        option("cpus", (machine.cpus > 0).then(|| machine.cpus.to_string())),
        option("mem", (machine.memory_bytes > 0).then(|| memory_size::text(machine.memory_bytes))),
        flag("share", submit.shared),
        option("time", submit.time_limit.map(|limit| time_text(limit.secs))),
        option(
            "signal",
            submit.time_limit.and_then(|limit| limit.warning).map(|warning| {
                let to = if warning.command_only { "B:" } else { "" };
                format!("{to}{}@{}", warning.signal, warning.before_secs)
            }),
        ),
        option("begin", submit.begin.clone()),
        flag("hold", submit.held),
        option("array", submit.array.clone()),
        option("retries", submit.retries.map(|retries| retries.to_string())),
        option("restart-on", contact),
        option("priority", priority),
        option("chdir", submit.chdir.as_ref().map(text)),
        flag("tty", submit.terminal),
        option("deps", submit.packages.as_ref().map(text)),
        option("image", image.map(|image| image.name.clone())),
        option("entrypoint", submit.options().entry_point),
        option("shm-size", image.and_then(|image| image.shm_bytes).map(memory_size::text)),
    ];
    let after = submit.after.iter().map(|after| match after.end {
        ExpectedEnd::Success => format!("--after={}", after.job),
        ExpectedEnd::Any => format!("--after=any:{}", after.job),
        ExpectedEnd::Failure => format!("--after=not:{}", after.job),
    });
    let results = submit.results.iter().flat_map(|results| &results.named);
    let results = results.map(|path| format!("--out={path}"));
    // `--image` already names the image.
    let data = submit.data.iter().filter(|data| text(&data.path) != IMAGE_FOLDER);
    let mut data: Vec<_> = data.map(|data| format!("--data={}", printable(&data.named))).collect();
    // A repository of Hugging Face can have two places.
    data.dedup();
    // Without a value, the variable is copied from the environment.
    let env = submit.env.iter().map(|(name, _)| text(name));
    // `gpuvine run` itself sets those.
    let is_ours = |name: &String| {
        name.starts_with("GPUVINE_")
            || name.starts_with("SLURM_")
                && (name == PROCESSES || !submit.details.directory.is_empty())
    };
    // A job in place gets hundreds, which would leave no room for the command.
    let env = env.filter(|_| !submit.details.in_place);
    let env = env.filter(|name| !is_ours(name)).map(|name| format!("--env={name}"));
    let words = if submit.typed.is_empty() { &submit.args } else { &submit.typed };
    let command = ["--".to_owned()].into_iter().chain(words.iter().map(text));
    let mut options: Vec<_> = options.into_iter().flatten().collect();
    options.extend(JobOption::of(&submit.details).flat_map(|option| option.words(&submit.details)));
    add_serving(&submit.details, &mut options);
    let options = options.into_iter().chain(after).chain(results).chain(data).chain(env);
    let details = details(submit);
    CommandLine { details, ..CommandLine::new(options.chain(command), submit.directory.clone()) }
}

/// The details that the record of a job keeps.
fn details(submit: &Submit) -> Details {
    let mut details = submit.details.clone().shortened();
    let brought = (!submit.detached).then(|| submit.options().results).flatten();
    details.brings_results = brought.is_some();
    if let Some(ResultFiles::Named(wanted)) = brought {
        details.set_results(wanted.patterns);
    }
    details.measures_share = submit.measures_share();
    details.time_limit_secs = submit.time_limit.map(|limit| limit.secs);
    details
}

/// Replaces what makes a service an array by the options of `gpuvine serve`.
fn add_serving(details: &Details, options: &mut Vec<String>) {
    let Some(Service { spec, .. }) = details.service.as_deref() else { return };
    options
        .retain(|option| !option.starts_with("--array=") && !option.starts_with("--restart-on="));
    options.extend(spec.port.map(|port| format!("--port={port}")));
    options.extend(spec.ready.iter().map(|path| format!("--ready={path}")));
    options.extend(spec.allow.iter().map(|name| format!("--allow={name}")));
    options.extend(spec.paths.iter().map(|path| format!("--paths={path}")));
    options.extend(spec.models.iter().map(|name| format!("--model={name}")));
    options.push(format!("--replicas={}-{}", spec.least, spec.most));
    options.push(format!("--concurrency={}", spec.concurrency));
    options
        .extend((spec.least < spec.most).then(|| format!("--idle={}", time_text(spec.idle_secs))));
    options.push(format!("--start-timeout={}", time_text(spec.start_secs)));
    options.push(format!("--max-wait={}", time_text(spec.wait_secs)));
}

/// The value of `--ntasks-per-node`.
fn processes(submit: &Submit) -> Option<String> {
    let found = submit.env.iter().find(|(name, _)| [PROCESSES, COPIES].contains(&&*text(name)));
    // A client before 0.2 names it only in the arguments of its script.
    let argument = submit.args.get(4).filter(|_| !submit.typed.is_empty()).map(text);
    found
        .map(|(_, number)| text(number))
        .or_else(|| Some(argument?.strip_prefix("--ntasks-per-node=")?.into()))
}

fn text(encoded: &String) -> String {
    let word = BASE64.decode(encoded.as_bytes()).unwrap_or_default();
    String::from_utf8_lossy(&word).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::contact::ContactLimit;
    use crate::model::machine_need::MachineNeed;
    use crate::model::task::{TimeLimit, Warning};

    #[test]
    fn secrets_are_not_in_a_command_line() {
        let encode = |text: &str| BASE64.encode(text.as_bytes());
        let warning = Some(Warning { signal: 10, before_secs: 90, command_only: false });
        let submit = Submit {
            name: "llama".into(),
            gpus: 2,
            gpu_memory_bytes: Some(40 << 30),
            filter: Some("rack=a".parse().unwrap()),
            machine: MachineNeed { cpus: 8, memory_bytes: 32 << 30 },
            detached: true,
            time_limit: Some(TimeLimit { secs: 5_400, warning }),
            contact_limit: Some(ContactLimit(3_600)),
            env: ["KEY", "GPUVINE_JOB_KEY"].map(|name| (encode(name), encode("secret"))).to_vec(),
            args: ["python", "a b.py"].map(encode).to_vec(),
            ..Submit::default()
        };
        let line = command_line(&submit);
        assert_eq!(
            line.words.join(" "),
            "--detach --name=llama --gpus=40G:2 --where=rack = a --cpus=8 --mem=32G --time=90m --signal=10@90 \
             --restart-on=node-loss:1h --env=KEY -- python a b.py"
        );
    }
}
