//! Finds the arguments in which the commands of some jobs differ.

use std::collections::BTreeMap;

use crate::api::JobView;
use crate::model::id::split_element;
use crate::model::sweep::replace_names;

type Arguments = Vec<(String, String)>;

/// The names of those arguments, and their values for each job. The runs of one sweep have the
/// names of `--each`.
pub(super) fn differing(jobs: &[&JobView]) -> (Vec<String>, Vec<BTreeMap<String, String>>) {
    let is_one_sweep = jobs
        .iter()
        .all(|job| job.details.sweep.is_some() && super::choice::are_siblings(job, jobs[0]));
    let all: Vec<Arguments> = jobs.iter().map(|job| arguments_of(job, is_one_sweep)).collect();
    let mut names: Vec<String> = Vec::new();
    for (name, _) in all.iter().flatten() {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }

    let mut all: Vec<BTreeMap<_, _>> = all.into_iter().map(BTreeMap::from_iter).collect();
    names.retain(|name| is_one_sweep || all.iter().any(|job| job.get(name) != all[0].get(name)));
    all.iter_mut().for_each(|job| job.retain(|name, _| names.contains(name)));
    (names, all)
}

fn arguments_of(job: &JobView, is_one_sweep: bool) -> Arguments {
    let run = job.details.sweep.as_ref().zip(split_element(&job.id));
    let values = run.map(|(sweep, (_, index))| sweep.values(index)).unwrap_or_default();
    let words = job.command_line.iter().flat_map(|line| line.command_words());
    let words = words.map(|word| replace_names(word.as_bytes(), &values));
    let words: Vec<_> = words.map(|word| String::from_utf8_lossy(&word).into_owned()).collect();
    let mut arguments = if is_one_sweep { Vec::new() } else { parse(&words) };
    // A name of `--each` may be used only in a variable.
    for (name, value) in values {
        if is_one_sweep || !arguments.iter().any(|(_, known)| *known == value) {
            arguments.push((name.into(), value));
        }
    }
    arguments
}

fn assignment(word: &str) -> Option<(&str, &str)> {
    word.split_once('=').filter(|(name, _)| !name.is_empty() && !name.contains(' '))
}

/// Reads `--name value`, `--name=value`, `name=value` and `--flag`. Other words are numbered.
fn parse(words: &[String]) -> Arguments {
    let is_option = |word: &str| word.starts_with('-') && word.parse::<f64>().is_err();
    let mut arguments = Vec::new();
    let mut positions = 0..;
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        let (name, value) = match assignment(word) {
            Some((name, value)) => (name.to_owned(), value.to_owned()),
            None if is_option(word) => {
                let is_value = |next: &&String| !is_option(next) && assignment(next).is_none();
                let values: Vec<_> =
                    std::iter::from_fn(|| words.next_if(is_value)).cloned().collect();
                (word.clone(), if values.is_empty() { "yes".into() } else { values.join(" ") })
            }
            None => (format!("arg{}", positions.next().unwrap_or(0)), word.clone()),
        };
        arguments.push((name.trim_start_matches(['-', '+']).to_owned(), value));
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_read_in_the_usual_spellings() {
        let words = "python train.py --lr 0.1 --seed=-1 --shift -2 --amp +model.depth=4 --size 8 8";
        let words: Vec<String> = words.split(' ').map(Into::into).collect();

        let found = parse(&words).into_iter().map(|(name, value)| format!("{name}={value}"));

        assert_eq!(
            found.collect::<Vec<_>>().join(";"),
            "arg0=python;arg1=train.py;lr=0.1;seed=-1;shift=-2;amp=yes;model.depth=4;size=8 8"
        );
    }
}
