//! Checks what users submit.

use std::ops::RangeInclusive;

use data_encoding::BASE64;
use serde_bytes::ByteBuf;

use super::command_line::command_line;
use super::files::parse_hash;
use crate::api::{ApiError, Code, Results, Submit, SubmitNotify};
use crate::core::jobs::{After, RETRIES_MAX, StartOptions};
use crate::daemon::files::name_of;
use crate::daemon::home::attachment::Attachment;
use crate::daemon::inbox::Draft;
use crate::model::array::Array;
use crate::model::contact::ContactLimit;
use crate::model::data::{DATA_MAX, JobData, node_folder};
use crate::model::files::JobFiles;
use crate::model::folder::PATTERNS_MAX;
use crate::model::gang::{Gang, NODES_MAX};
use crate::model::notify::{Notify, NotifyEvent};
use crate::model::request::{Need, PRIORITY_MAX};
use crate::model::results::{Carried, Wanted};
use crate::model::task::{Image, TaskSpec, TimeLimit};
use crate::model::terms::GRACE_SECS_MAX;
use crate::model::text::{is_printable, printable};
use crate::model::time::WallTime;
use crate::wire::task::CONTROL_MAX;

/// Maximum size of arguments and variables: they must fit into one frame together with the rest of
/// the request.
const COMMAND_MAX: usize = CONTROL_MAX / 4 * 3;

/// Most bytes of the paths and patterns of a job's results.
const RESULTS_MAX: usize = 16 * 1024;

/// Most bytes of the name of an image.
const IMAGE_MAX: usize = 1024;

/// The signals that have a name on Linux.
const SIGNALS: RangeInclusive<i32> = 1..=31;

/// Reads the body of a request.
pub(in crate::daemon::http) fn parse(body: &[u8]) -> Result<Submit, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| Code::BadRequest.error(format!("invalid job submission: {error}")))
}

/// Checks a submission and converts it for the core.
pub(in crate::daemon::http) fn draft(
    submit: Submit,
    after: Vec<After>,
    owner: String,
    attachment: Option<Attachment>,
) -> Result<Draft, ApiError> {
    let args = submit.args.iter().map(|arg| decoded(arg)).collect::<Result<Vec<_>, _>>()?;
    if args.first().is_none_or(|program| program.is_empty()) {
        return Err(Code::NoCommand.error("no command given"));
    }
    let env = variables(&submit)?;
    check_size(args.iter().chain(env.iter().flat_map(|(name, value)| [name, value])))?;
    check_gpus(&submit)?;
    check_priority(submit.priority)?;
    check_name(&submit.name)?;
    let start = start_options(&submit, after)?;
    let gang = gang(&submit)?;
    let contact_limit = gang.as_ref().map(|_| ContactLimit::DEFAULT);
    let (array, files) = (array(&submit)?, job_files(&submit)?);
    let data = job_data(&submit)?;
    let command_line = command_line(&submit);
    let measures_share = submit.measures_share();
    let mut draft = Draft {
        owner,
        name: submit.name,
        need: Need {
            gpus: submit.gpus,
            gpus_most: submit.gpus_most,
            model: submit.gpu_model,
            memory_bytes: submit.gpu_memory_bytes,
            node: None,
            data: data.iter().map(|data| data.manifest.into()).collect(),
            filter: submit.filter,
            exclusive: submit.exclusive,
            machine: submit.machine,
            shared: submit.shared && !measures_share,
        },
        node: submit.node,
        command: TaskSpec {
            args,
            env,
            chdir: submit.chdir.as_deref().map(decoded).transpose()?,
            stdin: submit.stdin,
            terminal: submit.terminal,
            watched: !submit.detached,
            time_limit: submit.time_limit.map(time_limit).transpose()?,
            contact_limit: submit.contact_limit.or(contact_limit),
            carried: None,
            files,
            data,
            packages: submit.packages.as_deref().map(decoded).transpose()?,
            installer: submit.installer.as_deref().map(parse_hash).transpose()?,
            image: submit.image.map(image).transpose()?,
        }
        .with_grace(submit.details.grace_secs),
        command_line,
        start,
        priority: submit.priority,
        array,
        gang,
        key: submit.key.filter(|_| submit.detached),
        notify: submit.notify.map(notify).transpose()?,
        attachment,
    };
    if measures_share {
        draft.command = draft.command.with_measured_share();
    }
    Ok(draft)
}

fn decoded(text: &str) -> Result<ByteBuf, ApiError> {
    let bytes = BASE64
        .decode(text.as_bytes())
        .map_err(|error| Code::BadBase64.error(format!("`{text}` is not base64: {error}")))?;
    if bytes.contains(&0) {
        let message = "arguments, variables and directories may not contain NUL bytes";
        return Err(Code::NulByte.error(message));
    }
    Ok(bytes.into())
}

fn notify(SubmitNotify { url, on }: SubmitNotify) -> Result<Notify, ApiError> {
    let events = if on.is_empty() { vec![NotifyEvent::Start, NotifyEvent::End] } else { on };
    Notify::new(url, &events).map_err(|why| Code::BadNotify.error(format!("notify: {why}")))
}

fn check_gpus(submit: &Submit) -> Result<(), ApiError> {
    if submit.gpu_model.as_ref().is_some_and(|model| model.len() > 256) {
        return Err(Code::ModelTooLong.error("a GPU model may have at most 256 bytes"));
    }
    check_share(submit)?;
    check_range(submit)
}

/// Only a run on one node, which can be repeated, may leave out the size of its share.
fn check_share(submit: &Submit) -> Result<(), ApiError> {
    let refused = |why: &str, hint| Err(Code::BadShare.error(why).hint(hint));
    match submit {
        Submit { shared: false, .. } => Ok(()),
        Submit { exclusive: true, .. } => {
            refused("a job cannot have a whole node and share its GPUs", "leave one of them out")
        }
        Submit { gpus: 0, .. } => refused("a job without GPUs shares none", "leave out --share"),
        Submit { gpu_memory_bytes: Some(_), .. } => Ok(()),
        Submit { nodes: Some(2..), .. } => refused(
            "a job that shares GPUs of several nodes must say how much of their memory it needs",
            "add e.g. --gpu-mem 12G",
        ),
        _ if submit.terminal || submit.details.service.is_some() => refused(
            "a shell or a service that shares a GPU must say how much of its memory it needs",
            "add e.g. --gpu-mem 12G",
        ),
        Submit { .. } => Ok(()),
    }
}

/// Only a job that has some GPUs of one node for itself can use a range of them.
fn check_range(submit: &Submit) -> Result<(), ApiError> {
    let refused = |why: &str, hint| Err(Code::BadRange.error(why).hint(hint));
    match submit {
        Submit { gpus_most: None, .. } => Ok(()),
        Submit { gpus, gpus_most: Some(most), .. } if *gpus == 0 || most <= gpus => {
            refused("a range of GPUs goes from one to more", "example: 2..8")
        }
        Submit { nodes: Some(2..), .. } => {
            refused("a job gets the same number of GPUs on each of its nodes", "name one number")
        }
        Submit { exclusive: true, .. } => {
            refused("--exclusive gives all GPUs of a node", "name only the least number of them")
        }
        Submit { shared: true, .. } => {
            refused("a job that shares GPUs needs a fixed number of them", "name one number")
        }
        Submit { .. } => Ok(()),
    }
}

fn check_size<'a>(words: impl Iterator<Item = &'a ByteBuf>) -> Result<(), ApiError> {
    let size: usize = words.map(|word| word.len()).sum();
    if size <= COMMAND_MAX {
        return Ok(());
    }
    let message = format!(
        "arguments and variables have {size} bytes, but the limit is {COMMAND_MAX}: use a file \
         instead"
    );
    Err(Code::CommandTooLong.error(message))
}

/// Checks the results that a user wants: this node remembers them for as long as the job runs.
pub(in crate::daemon::http) fn check_results(results: &Results) -> Result<(), ApiError> {
    let Results { root, wanted, named, unsent, .. } = results;
    let count = wanted.patterns.len().max(named.len());
    if count > PATTERNS_MAX {
        let message = format!("{count} results are too many: the limit is {PATTERNS_MAX}");
        return Err(Code::TooManyResults.error(message).hint("name the directory they are in"));
    }
    let texts = wanted.patterns.iter().chain(named).map(String::len).sum::<usize>();
    let unsent = unsent.iter().map(|path| path.len() + 1).sum::<usize>();
    let size = texts + unsent + wanted.folder.len() + root.as_os_str().len();
    if size > RESULTS_MAX {
        let message = format!(
            "the names of the results have {size} bytes, but the limit is {RESULTS_MAX}: name \
             the directory they are in"
        );
        return Err(Code::ResultsTooLong.error(message));
    }
    Ok(())
}

/// The results that a later attempt of a job gets, if there may be one. A single job without such
/// results has this too, for its edits.
pub(in crate::daemon::http) fn carried(draft: &Draft, results: Option<&Wanted>) -> Option<Carried> {
    let may_leave = match &draft.gang {
        Some(gang) => gang.leaves_lost_nodes,
        None => {
            draft.command.contact_limit.is_some() && draft.command_line.details.service.is_none()
        }
    };
    let may_be_requeued = draft.array.is_none() && !draft.command_line.details.forbids_requeue;
    let sweep = draft.command_line.details.sweep.as_ref();
    let starts_again = may_leave
        || may_be_requeued
        || draft.command.grace_secs().is_some()
        || draft.start.retries > 0 && (draft.array.is_none() || sweep.is_some());
    let files = draft.command.files.as_ref()?;

    let wanted = match results {
        // The files of a run move to its place only at its end.
        Some(_) if starts_again && sweep.is_some_and(|sweep| sweep.folder.is_some()) => {
            Results::of_new_files("".into(), &files.folder).wanted
        }
        Some(results) if starts_again => results.clone(),
        // Without `--out`, any file may be its checkpoint.
        None if may_leave && draft.array.is_none() => {
            Results::of_new_files("".into(), &files.folder).wanted
        }
        _ if draft.array.is_none() => Wanted::default(),
        _ => return None,
    };
    Some(Carried { wanted, latest: None, before: None })
}

fn variables(submit: &Submit) -> Result<Vec<(ByteBuf, ByteBuf)>, ApiError> {
    let variable = |(name, value): &(String, String)| Ok((decoded(name)?, decoded(value)?));
    let env = submit.env.iter().map(variable).collect::<Result<Vec<_>, ApiError>>()?;
    if env.iter().any(|(name, _)| name.is_empty() || name.contains(&b'=')) {
        let message = "the name of a variable may not be empty or contain `=`";
        return Err(Code::BadVariable.error(message));
    }
    Ok(env)
}

fn job_files(submit: &Submit) -> Result<Option<JobFiles>, ApiError> {
    let Some(files) = &submit.files else { return Ok(None) };
    if submit.chdir.is_some() {
        let message = "a job starts in a directory of the node or in a copy of its files, not both";
        return Err(Code::TwoDirectories.error(message));
    }
    let manifest = parse_hash(&files.manifest)?;
    Ok(Some(JobFiles { manifest, folder: decoded(&files.folder)? }))
}

fn job_data(submit: &Submit) -> Result<Vec<JobData>, ApiError> {
    let refused = |message: String| Err(Code::BadData.error(message));
    match submit.data.len() {
        0 => {}
        _ if submit.files.is_none() => {
            return refused("the files of a job must have a directory for its data".into());
        }
        count if count > DATA_MAX => {
            return refused(format!("a job can read at most {DATA_MAX} directories with data"));
        }
        _ => {}
    }
    let data = submit.data.iter().map(|data| {
        let manifest = parse_hash(&data.manifest)?;
        let address = data.address.clone();
        let is_on_node = address.as_deref().and_then(node_folder).is_some();
        if !is_on_node && address.as_ref().is_some_and(|it| name_of(it, manifest).is_none()) {
            let message = "an address of data names no file, or another one".to_owned();
            return Err(Code::BadData.error(message));
        }
        Ok(JobData { manifest, address, path: decoded(&data.path)?, packed: data.packed })
    });
    data.collect()
}

fn image(image: Image) -> Result<Image, ApiError> {
    // Otherwise the container engine would take it for an option.
    if image.name.is_empty() || image.name.starts_with('-') || !is_printable(&image.name) {
        let message = format!("`{}` is not the name of an image", printable(&image.name));
        return Err(Code::BadImage.error(message).hint("example: ubuntu:24.04"));
    }
    if image.name.len() > IMAGE_MAX {
        let message = format!("the name of an image may have at most {IMAGE_MAX} bytes");
        return Err(Code::BadImage.error(message));
    }
    Ok(image)
}

pub(in crate::daemon::http) fn check_priority(priority: i8) -> Result<(), ApiError> {
    if !(-PRIORITY_MAX..=PRIORITY_MAX).contains(&priority) {
        let message = format!("a priority must be between -{PRIORITY_MAX} and {PRIORITY_MAX}");
        return Err(Code::BadPriority.error(message));
    }
    Ok(())
}

pub(in crate::daemon::http) fn check_name(name: &str) -> Result<(), ApiError> {
    if name.len() > 256 {
        return Err(Code::NameTooLong.error("a job name may have at most 256 bytes"));
    }
    if !is_printable(name) {
        let message = "a job name may only contain visible characters and spaces";
        return Err(Code::BadName.error(message));
    }
    Ok(())
}

/// Checks when a job may start, and how often.
fn start_options(submit: &Submit, after: Vec<After>) -> Result<StartOptions, ApiError> {
    let grace = submit.details.grace_secs;
    if let Some(secs) = grace.filter(|secs| *secs > GRACE_SECS_MAX) {
        let message =
            format!("--grace can be {} minutes at most, not {secs} s", GRACE_SECS_MAX / 60);
        return Err(Code::BadRequest.error(message));
    }
    let may_restart = submit.may_restart();
    if !submit.detached && (grace.is_some() || may_restart && submit.stdin) {
        let message = "only a job without input can start again, and only a detached one gives way";
        return Err(Code::NotDetached.error(message).hint("add `-d`"));
    }
    let retries = submit.retries.unwrap_or(0);
    if retries > RETRIES_MAX {
        let message = format!("a job can have at most {RETRIES_MAX} retries, not {retries}");
        return Err(Code::TooManyRetries.error(message));
    }
    if let Some(limit) = submit.contact_limit
        && !(ContactLimit::MIN..=ContactLimit::MAX).contains(&limit)
    {
        let message = format!("a contact limit must be 10 s to 24 h, not {} s", limit.0);
        return Err(Code::BadContactLimit.error(message));
    }
    let begin = submit.begin.as_deref().map(time).transpose()?;
    Ok(StartOptions { begin, after, retries, held: submit.held })
}

/// Reads the elements of an array, and refuses what they cannot do.
fn array(submit: &Submit) -> Result<Option<Array>, ApiError> {
    let Some(text) = &submit.array else { return Ok(None) };
    let refused = |message: &str| Err(Code::BadArray.error(message));
    if !submit.detached {
        return refused("an array must be detached: its elements have no user who reads them");
    }
    if submit.stdin {
        return refused("the elements of an array have no standard input: pass a file to them");
    }
    let array = text.parse::<Array>().map_err(|error| Code::BadArray.error(error.to_string()));
    array.map(Some)
}

/// Checks a job over several nodes, and refuses what it cannot do.
fn gang(submit: &Submit) -> Result<Option<Gang>, ApiError> {
    let refused = |message: &str| Err(Code::BadNodes.error(message));
    let nodes = match submit.nodes {
        None | Some(1) => return Ok(None),
        Some(nodes) => nodes,
    };
    if !(2..=NODES_MAX).contains(&nodes) {
        return refused(&format!("a job can run on 1 to {NODES_MAX} nodes, not {nodes}"));
    }
    let what = match submit {
        Submit { node: Some(_), .. } => "cannot be bound to one node",
        Submit { array: Some(_), .. } => {
            let hint = "submit one job for each index: for i in 0 1 2; do gpuvine submit -N ...";
            let error = refused("a job over several nodes cannot be an array");
            return error.map_err(|error| error.hint(hint));
        }
        Submit { terminal: true, .. } => "has no terminal",
        Submit { keep_going, contact_limit, .. } => {
            let (keep_going, leaves_lost_nodes) = (*keep_going, contact_limit.is_some());
            return Ok(Some(Gang { nodes, keep_going, leaves_lost_nodes, member: None }));
        }
    };
    refused(&format!("a job over several nodes {what}"))
}

fn time(text: &str) -> Result<WallTime, ApiError> {
    text.parse().map_err(|error| Code::BadTime.error(format!("`{text}`: {error}")))
}

/// Checks a time limit.
fn time_limit(limit: TimeLimit) -> Result<TimeLimit, ApiError> {
    let secs = limit.secs;
    let wrong = match limit.warning {
        _ if secs == 0 => "a time limit must be at least one second".to_owned(),
        Some(warning) if !SIGNALS.contains(&warning.signal) => {
            format!("there is no signal {}: use one from 1 to 31", warning.signal)
        }
        Some(warning) if warning.before_secs >= secs => format!(
            "a signal {} s before the time limit of {secs} s would come before the command starts: \
             choose a shorter time",
            warning.before_secs
        ),
        _ => return Ok(limit),
    };
    Err(Code::BadTimeLimit.error(wrong))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::results::Wanted;

    #[test]
    fn the_results_that_a_node_remembers_are_limited() {
        let check = |patterns: Vec<String>| {
            let (named, wanted) = (patterns.clone(), Wanted { patterns, ..Wanted::default() });
            let results = Results { root: "/home/ada".into(), wanted, named, ..Results::default() };
            check_results(&results).map_err(|error| error.code)
        };
        assert_eq!(check(vec!["runs/*.pt".into(); PATTERNS_MAX]), Ok(()));
        assert_eq!(check(vec![String::new(); PATTERNS_MAX + 1]), Err("too_many_results".into()));
        assert_eq!(check(vec!["x".repeat(RESULTS_MAX / 2)]), Err("results_too_long".into()));
    }
}
