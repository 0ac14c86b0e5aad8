//! `--output` and `--error`: the names of the files for the output of a job, with Slurm's patterns.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use super::merge_fields;
use crate::api::JobView;
use crate::client::Error;
use crate::fs::kinds::is_weights;
use crate::model::shell_command::ShellCommand;
use crate::slurm::patterns::{NO_INDEX, Piece, pieces};

// Which files the user wants. No documentation: clap would show it as that of the command.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct OutputOptions {
    /// Write what the job prints to this local file: %j is the job's number, %x its name, %u its
    /// user, %N its node; for an array, %A is its number and %a the index. To download files that
    /// the job writes, use --out instead
    #[arg(short, long, value_parser = pattern, value_name = "FILE")]
    pub(crate) output: Option<String>,
    /// Write standard error to this file [default: the file of --output]
    #[arg(long, value_parser = pattern, value_name = "FILE")]
    pub(crate) error: Option<String>,
    /// Whether the output is added to files that exist [default: truncate]
    #[arg(long, value_enum, hide = true, value_name = "MODE")]
    pub(crate) open_mode: Option<OpenMode>,
}

merge_fields!(OutputOptions: output error open_mode);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OpenMode {
    Append,
    Truncate,
}

impl OutputOptions {
    /// Whether there are any.
    pub(crate) fn is_some(&self) -> bool {
        self.output.is_some() || self.error.is_some()
    }

    pub(crate) fn appends(&self) -> bool {
        self.open_mode == Some(OpenMode::Append)
    }

    /// Whether each element of an array gets files of its own.
    pub(crate) fn are_for_each_element(&self) -> bool {
        [&self.output, &self.error].into_iter().flatten().all(|text| names_element(text))
    }

    /// The same files with `%A` in the place of `%j`.
    pub(crate) fn with_id_of_array(&self) -> Self {
        let text = |piece| match piece {
            Piece::Text(text) => String::from(text).replace('%', "%%"),
            Piece::Value { letter: 'j' | 'J', width } => format!("%{width}A"),
            Piece::Value { letter, width } => format!("%{width}{letter}"),
        };
        let rename = |file: &Option<String>| {
            Some(pieces(file.as_ref()?).ok()?.into_iter().map(text).collect())
        };
        Self { output: rename(&self.output), error: rename(&self.error), ..*self }
    }

    /// A warning if the value of `--output` looks like one of `--out`, such as `runs`.
    pub(crate) fn mistaken_for_results(&self) -> Option<String> {
        let text = self.output.as_deref()?;
        let path = Path::new(text);
        let is_for_output = ["%", "log", "std", "/dev/"].iter().any(|sign| text.contains(sign));
        let is_like_results = path.extension().is_none() || is_weights(text.as_bytes());

        (is_like_results && !is_for_output || path.is_dir()).then(|| {
            let option = ShellCommand::new("--out").arg(text);
            format!("-o writes what the job prints to the file {text}; for its results: {option}")
        })
    }

    /// Creates the folders whose names are known, so that a mistake is noticed before the job waits
    /// and runs.
    pub(crate) fn create_folders(&self) -> Result<(), Error> {
        for path in [&self.output, &self.error].into_iter().flatten().map(Path::new) {
            let folder = path.parent().filter(|folder| !folder.to_string_lossy().contains('%'));
            let Some(folder) = folder else { continue };
            let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
            let written = if path.exists() { path } else { folder };
            let is_writable = fs::create_dir_all(folder)
                .and_then(|()| Ok(rustix::fs::access(written, rustix::fs::Access::WRITE_OK)?));
            is_writable.map_err(|error| {
                let told = format!("cannot write {}: {error}", path.display());
                Error::usage(told).hint("choose another file with --output or --error")
            })?;
        }
        Ok(())
    }
}

/// Checks the patterns in the name of a file.
pub(crate) fn pattern(text: &str) -> Result<String, String> {
    match text {
        "" => Err("the name of the file is missing".into()),
        _ => expand(text, None).map(|_| text.to_owned()),
    }
}

/// Whether the name of a file is another one for each element of an array.
fn names_element(text: &str) -> bool {
    let is_own = |piece: &Piece| matches!(piece, Piece::Value { letter: 'a' | 'j' | 'J', .. });
    pieces(text).is_ok_and(|pieces| pieces.iter().any(is_own))
}

/// Replaces the patterns in the name of a file.
pub(crate) fn expand(text: &str, job: Option<&JobView>) -> Result<String, String> {
    let expand = |piece| match piece {
        Piece::Text(text) => String::from(text),
        Piece::Value { letter, width } => {
            // A value is never a path or a hidden file.
            let mut value = value(letter, job).unwrap_or_default().replace('/', "_");
            if value.is_empty() && width == 0 && job.is_some() {
                value.push('_');
            } else if value.starts_with('.') {
                value.replace_range(..1, "_");
            }
            format!("{value:0>width$}")
        }
    };
    Ok(pieces(text)?.into_iter().map(expand).collect())
}

/// The name of a file as one word for `sh`, which takes the values of patterns from variables.
pub(crate) fn shell_word(pattern: &str) -> Result<String, Error> {
    let mut word = String::from('"');
    for piece in pieces(pattern).map_err(Error::usage)? {
        let (letter, width) = match piece {
            Piece::Value { letter, width } => (letter, width),
            Piece::Text(text) => {
                word.extend("\"$`\\".contains(text).then_some('\\').into_iter().chain([text]));
                continue;
            }
        };
        let index = format!("${{SLURM_ARRAY_TASK_ID-{NO_INDEX}}}");
        let (value, is_number) = match letter {
            'A' => ("${SLURM_ARRAY_JOB_ID-$SLURM_JOB_ID}", true),
            'a' => (index.as_str(), true),
            'j' | 'J' => ("${SLURM_JOB_ID}", true),
            'N' => ("${SLURMD_NODENAME}", false),
            's' => ("batch", false),
            'u' => ("${SLURM_JOB_USER}", false),
            'x' => ("${SLURM_JOB_NAME}", false),
            _ => ("0", true),
        };
        let _ = match is_number && width > 0 {
            true => write!(word, "$(printf %0{width}d {value})"),
            false => write!(word, "{value}"),
        };
    }
    Ok(word + "\"")
}

/// The value of a pattern; empty without a job.
fn value(pattern: char, job: Option<&JobView>) -> Option<String> {
    let of = |value: fn(&JobView) -> String| job.map(value).unwrap_or_default();
    let index = |job: &JobView| Some(job.id.split_once('.')?.1.to_owned());
    Some(match pattern {
        'A' => of(|job| job.number.to_string()),
        // Slurm writes this number for jobs that are not in an array.
        'a' => job.map_or_else(String::new, |job| index(job).unwrap_or_else(|| NO_INDEX.into())),
        // See `JobId::element_number`.
        'j' | 'J' => job.map_or_else(String::new, |job| {
            format!("{}{}", job.number, index(job).unwrap_or_default())
        }),
        'N' => of(|job| job.node_name.clone().unwrap_or_default()),
        // A job is one task on one node.
        'n' | 't' => "0".into(),
        's' => "batch".into(),
        'u' => of(|job| job.owner.clone()),
        'x' => of(|job| job.name.clone()),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> JobView {
        let jobs: Vec<JobView> =
            serde_json::from_str(include_str!("../../cli/golden/jobs.json")).unwrap();
        let job = jobs.into_iter().next().unwrap();
        let (name, owner) = ("a/b".into(), "ada".into());
        JobView { number: 812, name, owner, node_name: Some("beta".into()), ..job }
    }

    #[test]
    fn patterns_are_those_of_slurm() {
        let path = |text| expand(text, Some(&job())).unwrap();
        assert_eq!(path("logs/%x-%j.out"), "logs/a_b-812.out");
        assert_eq!(path("%u@%N.%n.%3t.%5j.100%%"), "ada@beta.0.000.00812.100%");
        for wrong in ["", "%", "%q", "a%5"] {
            assert!(pattern(wrong).is_err(), "{wrong}");
        }
        assert_eq!(pattern("%j").unwrap(), "%j");
        assert_eq!(path("%A_%a"), "812_4294967294");
        // Each node chooses its name.
        let hidden = JobView { node_name: Some("..".into()), ..job() };
        assert_eq!(expand("logs/%N/out", Some(&hidden)).unwrap(), "logs/_./out");
    }

    #[test]
    fn each_element_of_an_array_has_its_own_name() {
        let element = JobView { id: "3f9k00000000.7".into(), ..job() };
        let path = |text| expand(text, Some(&element)).unwrap();
        assert_eq!(path("logs/%x_%A_%a.out"), "logs/a_b_812_7.out");
        assert_eq!(path("%4a %j"), "0007 8127");
        for (text, is_own) in [("%a", true), ("x%3j", true), ("%A", false), ("%%a", false)] {
            assert_eq!(names_element(text), is_own, "{text}");
        }
    }
}
