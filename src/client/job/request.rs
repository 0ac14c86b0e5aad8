//! Turns a job into the request that the daemon understands.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use data_encoding::BASE64;

use super::{Job, processes, steps, time_limit};
use crate::api::Submit;
use crate::client::Error;
use crate::model::command_line::Details;
use crate::model::compat::task::TaskOptions;
use crate::model::compat::variables::is_never_inherited;
use crate::model::filter::{Capability, Comparison, Filter, Text};
use crate::model::machine_need::MachineNeed;
use crate::model::shell_command::ShellCommand;
use crate::model::task::Image;
use crate::model::terms::GRACE_SECS;
use crate::model::text::printable;

impl Job {
    /// Its details, with the values of the options that are among those.
    pub(crate) fn details_with_options(&self) -> Details {
        let options = &self.options;
        let mut details = Details {
            grace_secs: options.preemptible.then(|| options.grace.unwrap_or(GRACE_SECS)),
            calls: options.service.clone(),
            passes_key: options.pass_key,
            no_retry_on: options.no_retry_on,
            in_place: self.setup.is_in_place,
            ..self.details.clone()
        };
        details.requirements.avoids_temporary = options.no_temporary;
        details
    }

    /// The request to the daemon, without files.
    pub(crate) fn request(self) -> Result<Submit, Error> {
        let details = self.details_with_options();
        let Self { options: mut args, script_name, typed, is_for_slurm, starts_steps, .. } = self;
        processes::add_up(&mut args, starts_steps)?;
        let typed = if typed.is_empty() { args.command.clone() } else { typed };
        let program = typed.first().map(|program| program.to_string_lossy().into_owned());
        let steps = if is_for_slurm || starts_steps {
            steps::enable(&mut args, is_for_slurm, self.setup, &self.prelude.join("; "))
        } else {
            steps::start_copies(&mut args, self.setup)
        };
        let options = TaskOptions {
            steps,
            refreshes: args.refresh,
            entry_point: args.entrypoint,
            ..TaskOptions::default()
        };
        let gpus = processes::gpus(args.gpus, args.gpu_model, args.gpu_mem)?;
        let name = args.name.or(script_name).or_else(|| {
            program.map(|program| printable(program.rsplit('/').next().unwrap_or_default()))
        });
        let env = variables(&args.env, args.tty)?;
        let excluded = |node| Filter::Text(Text::Node, Comparison::Equal, node).negated();
        let conditions = args.filter.into_iter().chain(args.gpu_cap.map(Capability::or_more));
        let conditions = conditions.chain(args.exclude.into_iter().map(excluded));
        let is_replaced = args.command != typed;
        let [command, typed] = [args.command, typed]
            .map(|words| words.iter().map(|word| encode(word.as_bytes())).collect());
        // Like srun: useful if the nodes share a file system.
        let directory = args.chdir.as_ref().map(std::path::absolute).transpose()?;
        let mut submit = Submit {
            name: name.unwrap_or_default(),
            gpus: gpus.count,
            gpus_most: gpus.most,
            gpu_model: gpus.model,
            gpu_memory_bytes: gpus.memory_bytes,
            nodes: args.nodes,
            keep_going: args.keep_going,
            node: args.node,
            filter: Filter::all(conditions),
            exclusive: args.exclusive,
            machine: MachineNeed {
                cpus: args.cpus.unwrap_or_default(),
                memory_bytes: args.mem.unwrap_or_default(),
            },
            shared: args.share,
            args: command,
            typed: if is_replaced { typed } else { Vec::new() },
            env,
            chdir: directory.map(|directory| encode(directory.as_os_str().as_bytes())),
            stdin: !args.detach,
            terminal: args.tty,
            detached: args.detach,
            key: args.detach.then(rand::random),
            array: args.array.map(|array| array.to_string()),
            held: args.hold,
            begin: args.begin.map(|begin| begin.to_string()),
            after: args.after,
            retries: args.retries.filter(|retries| *retries > 0),
            contact_limit: args.restart_on,
            image: args.image.map(|name| Image { name, shm_bytes: args.shm_size }),
            directory: std::env::current_dir().ok().map(|it| it.to_string_lossy().into_owned()),
            time_limit: time_limit::limit(args.time.map(|time| time.secs), args.signal)?,
            priority: args.priority.unwrap_or_default(),
            notify: args.notifications.chosen()?,
            details,
            ..Submit::default()
        };
        // A second attempt could not read the input again.
        submit.stdin &= !submit.may_restart();
        submit.add_options(&options);
        Ok(submit)
    }
}

fn encode(text: &[u8]) -> String {
    BASE64.encode(text)
}

fn variables(named: &[OsString], has_terminal: bool) -> Result<Vec<(String, String)>, Error> {
    let mut env = Vec::new();
    if let Some(kind) = std::env::var_os("TERM").filter(|_| has_terminal) {
        env.push((encode(b"TERM"), encode(kind.as_bytes())));
    }
    for variable in named {
        let (name, value) = variable_of(variable)?;
        if !is_never_inherited(&name) {
            env.push((encode(&name), encode(&value)));
        }
    }
    Ok(env)
}

/// Parses `NAME=VALUE`, or `NAME` with the value from this process's environment.
fn variable_of(variable: &OsStr) -> Result<(Vec<u8>, Vec<u8>), Error> {
    let bytes = variable.as_bytes().to_vec();
    let (name, value) = match bytes.iter().position(|byte| *byte == b'=') {
        Some(at) => (bytes[..at].to_vec(), bytes[at + 1..].to_vec()),
        None => match std::env::var_os(variable) {
            Some(value) => (bytes, value.into_vec()),
            None => {
                let name = variable.to_string_lossy().into_owned();
                let told = Error::usage(format!("-e {name}: the variable is not set"));
                let option = ShellCommand::new("-e").arg(name);
                return Err(told.hint(format!("give it a value: {option}=...")));
            }
        },
    };
    if name.is_empty() {
        let text = variable.to_string_lossy();
        return Err(Error::usage(format!("-e {text}: the variable has no name")));
    }
    Ok((name, value))
}
