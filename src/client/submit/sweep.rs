//! Makes an array of a job with `--each`, and chooses where the results of its runs go.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::{Component, Path};

use crate::client::Error;
use crate::client::job::{Job, JobOptions};
use crate::client::project::sweeps::{MARK, SWEEPS, has_mark, is_of_sweep, mark};
use crate::model::array::{Array, Indexes};
use crate::model::command_line::script_of;
use crate::model::folder::PATTERNS_MAX;
use crate::model::sweep::{Each, RUNS_MAX, Sweep, TEXT_MAX, replace_names};
use crate::model::text::{escape_glob, printable};

/// The folder of a new sweep. It is removed again unless the sweep is submitted.
#[derive(Debug, Default)]
pub(crate) struct NewFolder(parking_lot::Mutex<Option<std::path::PathBuf>>);

impl NewFolder {
    pub(super) fn keep(&self) {
        self.0.lock().take();
    }
}

impl Drop for NewFolder {
    fn drop(&mut self) {
        if let Some(folder) = self.0.get_mut() {
            crate::best_effort::remove_file(folder.join(MARK));
            // Neither goes if it has anything else.
            folder.ancestors().take(2).for_each(|folder| drop(fs::remove_dir(folder)));
        }
    }
}

/// Checks `--each`, and adds the array that runs its combinations. A rerun has the sweep that it
/// repeats in its details.
pub(super) fn check(job: &mut Job) -> Result<(), Error> {
    let options = &mut job.options;
    if let Some(earlier) = &job.details.sweep
        && earlier.each != options.each
    {
        let told = Error::usage("a rerun keeps the values of --each");
        return Err(told.hint("for other values, submit a new sweep with `gpuvine run`"));
    }
    if options.each.is_empty() {
        return Ok(());
    }
    options.each.iter().try_for_each(|each| check_name(each, options))?;

    let new = Sweep { id: rand::random(), each: options.each.clone(), ..Sweep::default() };
    let sweep = job.details.sweep.get_or_insert_with(|| new.into());
    if sweep.is_too_long() {
        return Err(Error::usage(format!("--each: all values have more than {TEXT_MAX} bytes")));
    }
    sweep.variables = variables_with_names(&options.env, &sweep.each);
    let runs = sweep.runs();
    if runs > RUNS_MAX {
        let told = format!("--each: the values have more than {RUNS_MAX} combinations");
        return Err(Error::usage(told).hint("submit several smaller sweeps"));
    }
    let all = Array { indexes: Indexes::first(runs), at_once: None };
    let array = options.array.get_or_insert(all);
    if array.indexes.max() >= runs {
        let told = format!("--array {array}: the runs of --each have the indexes 0-{}", runs - 1);
        return Err(Error::usage(told));
    }
    Ok(())
}

/// The variables of `-e` whose values have one of these names in braces.
fn variables_with_names(env: &[OsString], names: &[Each]) -> Vec<String> {
    let mut variables = Vec::new();
    for (variable, value) in env.iter().filter_map(|word| word.to_str()?.split_once('=')) {
        if names.iter().any(|each| each.is_used_in(value.as_bytes())) {
            variables.push(variable.to_owned());
        }
    }
    variables
}

fn check_name(each: &Each, options: &JobOptions) -> Result<(), Error> {
    let name = each.name();
    let refuse = |why: &str| Err(Error::usage(format!("--each {name}: {why}")));
    let is_assigned = options.assignments.iter().any(|word| {
        let assigned = word.to_string_lossy();
        assigned.split('=').next() == Some(name) && !each.is_used_in(assigned.as_bytes())
    });
    if is_assigned || options.each.iter().filter(|other| other.name() == name).count() > 1 {
        return refuse(&format!("the name is there twice; list its values as in {name}=1,2"));
    }
    let first = options.command.first().map(|word| word.to_string_lossy()).unwrap_or_default();
    if first.split(',').all(|word| word.is_empty() || word.parse::<f64>().is_ok()) {
        let first = printable(&first);
        return refuse(&format!("`{first}` follows a space; separate values only with commas"));
    }
    let mut words = options.command.iter().chain(&options.env);
    if !words.any(|word| each.is_used_in(word.as_encoded_bytes())) {
        let told = refuse(&format!("neither the command nor -e has {{{name}}}"));
        let hint = format!("pass the value to your script, e.g. --{name} {{{name}}}");
        return told.map_err(|error| error.hint(hint));
    }
    Ok(())
}

/// Where the results of a sweep go.
#[derive(Debug, Default)]
pub(super) struct Places {
    pub(super) new_folder: NewFolder,
    /// Whether gpuvine has chosen the results, and not the user.
    pub(super) is_inferred: bool,
}

/// Replaces the `--out` of a sweep by the paths of all its runs.
pub(super) fn place_results(job: &mut Job) -> Result<Places, Error> {
    let name = folder_name(job);
    let options = &mut job.options;
    let Some(sweep) = job.details.sweep.as_mut().filter(|_| options.chdir.is_none()) else {
        return Ok(Places::default());
    };
    options.out = options.out.iter().filter_map(|out| as_typed(out)).collect();
    let is_own = |out: &String| {
        sweep.each.iter().all(|each| each.len() == 1 || each.is_used_in(out.as_bytes()))
    };
    if !options.out.is_empty() && options.out.iter().all(is_own) {
        let most = PATTERNS_MAX / 2 / options.out.len();
        sweep.folder = None;
        options.out = options.out.iter().flat_map(|out| paths_of(out, sweep, most)).collect();
        return Ok(Places::default());
    }
    if let Some(out) = options.out.iter().find(|out| is_outside(out)) {
        let told = format!("--out {}: all runs of --each would write there", printable(out));
        let hint = "name a path in the current directory, or put each {NAME} into the path";
        return Err(Error::usage(told).hint(hint));
    }

    let mut new = NewFolder::default();
    // The user may have removed the folder of a rerun, and another sweep may have its name.
    let folder = match sweep.folder.take().filter(|folder| has_mark(folder.as_ref(), sweep.id)) {
        Some(of_rerun) => of_rerun,
        None => free_folder(&name, sweep.id, (!options.is_explained).then_some(&mut new))?,
    };
    let is_inferred = options.out.is_empty();
    let in_places = options.out.iter().flat_map(|out| paths_of(out, sweep, 0));
    options.out = match is_inferred {
        true => vec![folder.clone()],
        false => in_places.map(|out| format!("{folder}/*/{out}")).collect(),
    };
    sweep.folder = Some(folder);
    Ok(Places { new_folder: new, is_inferred })
}

/// What a user has typed for an `--out` that `gpuvine show` prints for an earlier sweep.
fn as_typed(out: &str) -> Option<String> {
    let (folder, typed) = out.split_once("/*/").map_or((out, None), |(it, rest)| (it, Some(rest)));
    if is_of_sweep(folder.as_ref()) { typed } else { Some(out) }.map(String::from)
}

/// Whether a path may lead out of the current directory.
fn is_outside(path: &str) -> bool {
    let mut names = Path::new(path).components();
    path.starts_with('~') || names.any(|it| !matches!(it, Component::Normal(_) | Component::CurDir))
}

/// What an `--out` with names in braces means for all runs: at most `most` paths, or patterns.
fn paths_of(out: &str, sweep: &Sweep, most: usize) -> BTreeSet<String> {
    let paths = with_values(out, sweep, escape_glob);
    if paths.len() <= most { paths } else { with_values(out, sweep, wildcards_for) }
}

/// A text for each run, with its values spelled in this way.
fn with_values(text: &str, sweep: &Sweep, spell: fn(&str) -> String) -> BTreeSet<String> {
    let mut texts = BTreeSet::new();
    for index in 0..sweep.runs() {
        let values = sweep.values(index).into_iter();
        let values: Vec<_> = values.map(|(name, value)| (name, spell(&value))).collect();
        texts.insert(String::from_utf8_lossy(&replace_names(text.as_bytes(), &values)).into());
    }
    texts
}

/// A wildcard matches no slash, so each part of a value needs its own.
fn wildcards_for(value: &str) -> String {
    vec!["*"; value.split('/').count()].join("/")
}

/// The name of the job, or else that of its script or its program.
fn folder_name(Job { options, typed, .. }: &Job) -> String {
    let command = if typed.is_empty() { &options.command } else { typed };
    let words: Vec<_> = command.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let file =
        Path::new(script_of(&words).or_else(|| words.first().map(String::as_str)).unwrap_or(""));
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let name = options.name.as_deref().unwrap_or(&stem).trim_start_matches(['.', '-']);
    let is_plain = |letter: char| letter.is_alphanumeric() || "-._".contains(letter);
    let letters = name.chars().take(40).map(|letter| if is_plain(letter) { letter } else { '_' });
    Some(letters.collect::<String>())
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| "job".into())
}

/// A folder that no other sweep has. With `new` it is created, and git ignores it.
fn free_folder(name: &str, sweep: u64, new: Option<&mut NewFolder>) -> Result<String, Error> {
    let mut paths = (1..).map(|number: u32| match number {
        1 => format!("{SWEEPS}/{name}"),
        _ => format!("{SWEEPS}/{name}-{number}"),
    });
    let Some(new) = new else {
        return Ok(paths.find(|path| fs::symlink_metadata(path).is_err()).unwrap_or_default());
    };
    let cannot = |error| {
        let told = Error::usage(format!("--each: cannot create a folder in {SWEEPS}/: {error}"));
        told.hint("name the results of each run, e.g. --out runs/{lr}")
    };
    fs::create_dir_all(SWEEPS).map_err(cannot)?;
    loop {
        let path = paths.next().unwrap_or_default();
        match fs::create_dir(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            created => created.map_err(cannot)?,
        }
        *new.0.get_mut() = Some(std::path::absolute(&path)?);
        mark(path.as_ref(), sweep).map_err(cannot)?;
        return Ok(path);
    }
}
