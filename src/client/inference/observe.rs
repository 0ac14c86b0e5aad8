//! Reads what a decision needs from the user's machine. It runs no program, because the project and
//! an environment in it may come from somebody else.

mod assumptions;
mod code;
mod conda;
pub(super) mod environment;
mod list;
mod mentions;
mod metadata;
mod paths;
mod script;
mod slurm;
mod torch;
mod variables;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use self::code::Code;
use self::mentions::Mentions;
use super::decision::Decision;
use super::facts::{Facts, ListedTorch, ScriptComment};
use crate::client::Error;
use crate::client::job::{Job, JobOptions};
use crate::client::project::outgoing::{KeySearch, Secrecy};
use crate::client::project::packages::{self, Needs};
use crate::client::project::{Project, Scan, list_project};
use crate::client::start_files::Named;
use crate::fs::kinds::is_weights;
use crate::fs::lexical::normalized;
use crate::results::indexes::index_of;

/// What was read.
#[derive(Default)]
pub(in crate::client) struct Observed {
    pub(in crate::client) facts: Facts,
    /// The only list of the project that a submission makes, unless files arrive meanwhile.
    pub(in crate::client) scan: Option<Scan>,
}

/// How much is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Depth {
    /// Nothing is inferred, so only the project and its list of packages are read.
    Project,
    /// Enough to tell small folders from large ones.
    Kinds,
    /// Also the sizes of large folders, which the user will see.
    Sizes,
}

/// `named` has what the job's options name. Blocks.
pub(in crate::client) fn observe(
    job: &Job,
    named: &Named,
    depth: Depth,
) -> Result<Observed, Error> {
    let options = &job.options;
    let Some(project) = &named.project else { return without_project(job, depth) };
    let earlier = named.earlier(options);
    let scan = list_project(&project.root, &named.places(), earlier.as_ref())?;
    let command = if job.typed.is_empty() { &options.command } else { &job.typed };
    let with_program = [command, job.typed_program.as_slice()].concat();
    let (code, mentions) = mentions::read(&with_program, project, &scan);
    let used = environment::used_in_project(project, &code, &scan);

    let follows_environment =
        depth != Depth::Project && options.image.is_none() && options.deps.is_none();
    let find_environment = |list: Option<&Path>| {
        follows_environment
            .then(|| environment::find(project, &options.command, used.as_deref(), list))?
    };
    let (needs, script) = needs(options, project, &scan, find_environment(None))?;
    let list = if options.image.is_none() { needs.list } else { None };
    let torch = match &list {
        _ if options.gpu_count() == 0 => None,
        Some(list) => torch::read(&project.root.join(&project.folder).join(list)),
        None => Some(ListedTorch::default()),
    };

    let mut assumptions = assumptions::read(&code, job);
    if !job.is_for_slurm {
        assumptions.outside_environments = environment::activated_outside(project, &code);
    }
    let venv = environment::place_in_project(project, used.as_deref(), &scan);
    let untracked_keys = scan.untracked_keys(&project.root);
    let mut facts =
        Facts { list, torch, script, venv, assumptions, untracked_keys, ..Facts::default() };
    if depth == Depth::Project {
        return Ok(Observed { facts, scan: Some(scan) });
    }

    let runs_code =
        needs.runs_code || code.first().is_some_and(|command| command.runs_program(project));
    facts.variables = variables::exported(&mentions.variables, options, Some(project), runs_code);
    let words = words_of(options.assignments.iter().chain(command));
    if runs_code {
        let results = index_of(&project.root).larger_than(0);
        let written = results.iter().map(|(path, _)| path.as_slice()).collect();
        let scan = &scan;
        let mentions = &mentions;
        let keys = KeySearch::of(&project.root);
        let builds = code.iter().any(Code::builds);
        let search =
            paths::Search { project, named, scan, mentions, builds, keys: &keys, written, depth };
        facts.candidates = search.candidates(&words, options.assignments.len(), &facts.variables);
    }
    if needs.runs_code && follows_environment {
        let start = project.root.join(&project.folder);
        let list = facts.list.as_ref().map(|list| start.join(list));
        if let Some(listed) = list::read(list.as_deref()) {
            facts.environment = find_environment(list.as_deref())
                .and_then(|prefix| environment::read(&prefix, project, &scan));
            facts.listed = listed;
        }
    }

    let is_in_out = |path: &[u8]| earlier.as_ref().is_some_and(|earlier| earlier.has(path));
    let unasked = scan.unasked(&project.root, is_in_out);
    let scripts = needs.scripts.iter().flat_map(|script| script.lines());
    let of_scripts =
        scripts.filter(|line| !line.trim_start().starts_with('#')).flat_map(str::split_whitespace);
    facts = Facts {
        project: Some(project.clone()),
        runs_code,
        is_service: job.details.service.is_some(),
        has_untracked_weights: scan.has_untracked(&project.root, |path| {
            is_weights(path) && !unasked.files.contains_key(path)
        }),
        unasked,
        data_count: named.data.len(),
        words: words.into_iter().chain(of_scripts.map(String::from)).collect(),
        ..facts
    };
    Ok(Observed { facts, scan: Some(scan) })
}

fn without_project(job: &Job, depth: Depth) -> Result<Observed, Error> {
    let options = &job.options;
    let list = packages::on_node(options.deps.as_deref(), options.chdir.is_some())?;
    let command = Code::of_command(&options.command);
    let mut mentions = Mentions::default();
    if depth != Depth::Project {
        mentions.add_variables(&command);
    }
    let variables = variables::exported(&mentions.variables, options, None, false);
    let assumptions = assumptions::read(&[command], job);
    Ok(Observed { facts: Facts { list, assumptions, variables, ..Facts::default() }, scan: None })
}

/// Searches the single files for keys that a decision adds as data. They may be large, so they are
/// read only after a yes. Returns whether one of them has a key. Blocks.
pub(in crate::client) fn mark_keys(facts: &mut Facts, decision: &Decision) -> bool {
    let Some(project) = &facts.project else { return false };
    let keys = KeySearch::of(&project.root);
    let mut has_found = false;
    for candidate in &mut facts.candidates {
        let is_data = decision.data.iter().any(|data| data.named == candidate.name);
        if is_data && keys.finds_at(&candidate.path) {
            candidate.secrecy = Some(Secrecy::Credentials);
            has_found = true;
        }
    }
    has_found
}

/// What the command needs from its project. `prefix` is the user's environment. If that takes the
/// place of a script's comment, the comment is returned as well.
fn needs(
    options: &JobOptions,
    project: &Project,
    scan: &Scan,
    prefix: Option<PathBuf>,
) -> Result<(Needs, Option<ScriptComment>), Error> {
    let programs = prefix.as_ref().map(|prefix| prefix.join("bin"));
    let needs_with = |has: &dyn Fn(&[u8]) -> bool| {
        let deps = options.deps.as_deref();
        packages::of_project(deps, project, has, &options.command, programs.as_deref())
    };
    let needs = needs_with(&|path| scan.has(path))?;

    let is_script = |list: &PathBuf| list.extension().is_some_and(|extension| extension == "py");
    let (Some(file), Some(prefix)) = (needs.list.clone().filter(is_script), prefix) else {
        return Ok((needs, None));
    };
    let script = normalized(&project.folder.join(&file));
    let packages = environment::read(&prefix, project, scan).and_then(|environment| {
        script::packages_in_environment(&project.root.join(&script), &options.command, &environment)
    });
    let Some(packages) = packages else { return Ok((needs, None)) };

    let script = script.as_os_str().as_encoded_bytes();
    let needs = needs_with(&|path| path != script && scan.has(path))?;
    Ok((needs, Some(ScriptComment { file, packages })))
}

/// The words of a command. A line for a shell counts as its own words.
fn words_of<'a>(command: impl Iterator<Item = &'a OsString>) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in command.filter_map(|word| word.to_str()) {
        if ends_with_shell(&words)
            && let Some(line) = shlex::split(word)
        {
            words.extend(line.iter().map(|part| part.trim_end_matches(';').to_owned()));
        } else {
            words.push(word.to_owned());
        }
    }
    words
}

/// Whether the last words are like `bash -c`.
fn ends_with_shell(words: &[String]) -> bool {
    let [.., shell, option] = words else { return false };
    shell.ends_with("sh") && option.starts_with('-') && option.ends_with('c')
}
