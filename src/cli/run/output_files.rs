//! `--output` and `--error`: files on this machine for the output of a job.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use crate::api::JobView;
use crate::api::attach::Frame;
use crate::api::client::Client;
use crate::cli::args::Globals;
use crate::cli::exit::Failure;
use crate::cli::logs::write;
use crate::model::stream::Output;

const NO_INDEX: &str = "4294967294";

// Which files the user wants. No documentation: clap would show it as that of the command.
#[derive(Clone, Debug, Default, clap::Args)]
pub(in crate::cli) struct OutputOptions {
    /// Write the output to this file on this machine: %j is the job's number, %x its name, %u its
    /// user, %N its node; for an array, %A is its number and %a the index
    #[arg(short, long, value_parser = pattern, value_name = "FILE")]
    output: Option<String>,
    /// Write standard error to this file [default: the file of --output]
    #[arg(long, value_parser = pattern, value_name = "FILE")]
    error: Option<String>,
}

impl OutputOptions {
    /// Whether there are any.
    pub(in crate::cli) fn is_some(&self) -> bool {
        self.output.is_some() || self.error.is_some()
    }

    /// Whether each element of an array gets files of its own.
    pub(in crate::cli) fn are_for_each_element(&self) -> bool {
        [&self.output, &self.error].into_iter().flatten().all(|text| names_element(text))
    }

    /// Creates the folders whose names are known, so that a mistake is noticed before the job waits
    /// and runs.
    pub(super) fn check(&self) -> Result<(), Failure> {
        for path in [&self.output, &self.error].into_iter().flatten().map(Path::new) {
            let folder = path.parent().filter(|folder| !folder.to_string_lossy().contains('%'));
            let Some(folder) = folder else { continue };
            let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
            let is_writable = fs::create_dir_all(folder)
                .and_then(|()| Ok(rustix::fs::access(folder, rustix::fs::Access::WRITE_OK)?));
            is_writable.map_err(|error| {
                let told = format!("cannot write {}: {error}", path.display());
                Failure::usage(told).hint("choose another file with --output or --error")
            })?;
        }
        Ok(())
    }

    /// Starts `gpuvine attach` in the background. It writes the output of a detached job and ends
    /// with it. It runs as the user, so it may write what the user may write.
    pub(super) fn follow(
        &self,
        job: &str,
        globals: &Globals,
        client: &Client,
    ) -> Result<(), Failure> {
        let mut follower = globals.in_background(client, "attach")?;
        for (option, file) in [("output", &self.output), ("error", &self.error)] {
            follower.args(file.as_ref().map(|file| format!("--{option}={file}")));
        }
        follower.arg(job).spawn()?;
        Ok(())
    }
}

/// An open file and its name.
#[derive(Debug)]
pub(in crate::cli) struct OutputFile {
    path: PathBuf,
    file: File,
}

impl OutputFile {
    /// Opens a file. What it has already is kept only if the output is added to it.
    fn create(path: PathBuf, is_added: bool) -> io::Result<Arc<Self>> {
        let create = || {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            match is_added {
                true => File::options().append(true).open(&path),
                false => File::create(&path),
            }
        };
        let file = create().map_err(|error| explain(&path, &error))?;
        Ok(Arc::new(Self { path, file }))
    }

    /// Writes output. Returns true if the file is a pipe that its reader has closed.
    pub(in crate::cli) fn write(&self, bytes: &[u8]) -> io::Result<bool> {
        write(self.file.as_fd(), bytes).map_err(|error| explain(&self.path, &error))
    }
}

fn explain(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()))
}

/// The files that the elements of an array have in common, as far as they have been created.
pub(in crate::cli) type CommonFiles = Rc<RefCell<BTreeSet<PathBuf>>>;

/// The files for the output of one job.
#[derive(Debug, Default)]
pub(in crate::cli) struct OutputFiles {
    options: OutputOptions,
    /// Whether nobody reads standard error, so that messages go to the file.
    pub(super) is_background: bool,
    /// Set for an element of an array that shares files with the others.
    common: Option<CommonFiles>,
    is_open: bool,
    stdout: Option<Arc<OutputFile>>,
    stderr: Option<Arc<OutputFile>>,
}

impl OutputFiles {
    pub(in crate::cli) fn new(options: OutputOptions, is_background: bool) -> Self {
        Self { options, is_background, ..Self::default() }
    }

    /// The files of an element of an array.
    pub(in crate::cli) fn in_common(self, common: Option<CommonFiles>) -> Self {
        Self { common, ..self }
    }

    /// Creates the files, if `frame` is the first output of the job or its end. Returns false if
    /// the daemon does not say where the job runs: it has to send this frame again.
    pub(super) async fn are_ready(
        &mut self,
        frame: &Frame,
        job: Option<&JobView>,
        client: &Client,
    ) -> io::Result<bool> {
        if !self.options.is_some() || self.is_open {
            return Ok(true);
        }
        let job = match frame {
            Frame::Job(_) | Frame::StdinTaken(_) => return Ok(true),
            Frame::Ended(job) => job.as_ref().clone(),
            _ => {
                let Some(job) = job else { return Ok(false) };
                if job.started.is_some() && job.node.is_some() {
                    job.clone()
                } else {
                    let Ok(job) = client.job(&job.id).await else { return Ok(false) };
                    job
                }
            }
        };
        // A job that never started has no output.
        if job.node.is_some() {
            self.open(&job)?;
        }
        Ok(true)
    }

    /// Creates the files. Their names may need the job's node, so it must have started.
    pub(in crate::cli) fn open(&mut self, job: &JobView) -> io::Result<()> {
        let path = |pattern: &Option<String>| {
            let path = pattern.as_ref().map(|text| expand(text, Some(job)));
            path.transpose().map_err(io::Error::other)
        };
        let (output, error) = (path(&self.options.output)?, path(&self.options.error)?);
        let create = |path: String| {
            let is_new = |common: &CommonFiles| common.borrow_mut().insert(path.clone().into());
            let is_added = self.common.as_ref().is_some_and(|common| !is_new(common));
            OutputFile::create(path.into(), is_added)
        };
        self.stdout = output.clone().map(create).transpose()?;
        self.stderr = match error {
            Some(error) if output.as_ref() != Some(&error) => Some(create(error)?),
            _ => self.stdout.clone(),
        };
        self.is_open = true;
        Ok(())
    }

    /// The file for one of the outputs.
    pub(in crate::cli) fn of(&self, output: Output) -> Option<Arc<OutputFile>> {
        match output {
            Output::Stdout => self.stdout.clone(),
            Output::Stderr => self.stderr.clone(),
        }
    }
}

/// Checks the patterns in the name of a file.
fn pattern(text: &str) -> Result<String, String> {
    match text {
        "" => Err("the name of the file is missing".into()),
        _ => expand(text, None).map(|_| text.to_owned()),
    }
}

/// Whether the name of a file is another one for each element of an array.
fn names_element(text: &str) -> bool {
    let text = text.replace("%%", "");
    let mut patterns = text.split('%').skip(1);
    patterns.any(|it| it.trim_start_matches(|it: char| it.is_ascii_digit()).starts_with(['a', 'j']))
}

/// Replaces the patterns of Slurm in the name of a file. A digit after `%` is the least number of
/// characters: `%4t` is `0000`.
fn expand(text: &str, job: Option<&JobView>) -> Result<String, String> {
    let (mut path, mut rest) = (String::new(), text.chars().peekable());
    while let Some(next) = rest.next() {
        if next != '%' {
            path.push(next);
            continue;
        }
        let width = rest.next_if(char::is_ascii_digit).and_then(|digit| digit.to_digit(10));
        let width = width.unwrap_or(0) as usize;
        let value = rest.next().and_then(|pattern| value(pattern, job)).ok_or_else(|| {
            format!("`{text}`: use %j, %A, %a, %x, %u, %N, %n, %t, or %% for a percent sign")
        })?;
        // A value is never a path or a hidden file.
        let mut value = value.replace('/', "_");
        if value.starts_with('.') {
            value.replace_range(..1, "_");
        }
        path.push_str(&format!("{value:0>width$}"));
    }
    Ok(path)
}

/// The value of a pattern; empty without a job.
fn value(pattern: char, job: Option<&JobView>) -> Option<String> {
    let of = |value: fn(&JobView) -> String| job.map(value).unwrap_or_default();
    let index = |job: &JobView| Some(job.id.split_once('.')?.1.to_owned());
    Some(match pattern {
        '%' => "%".into(),
        'A' => of(|job| job.number.to_string()),
        // Slurm writes this number for jobs that are not in an array.
        'a' => job.map_or_else(String::new, |job| index(job).unwrap_or_else(|| NO_INDEX.into())),
        // See `JobId::element_number`.
        'j' => job.map_or_else(String::new, |job| {
            format!("{}{}", job.number, index(job).unwrap_or_default())
        }),
        'N' => of(|job| job.node_name.clone().unwrap_or_default()),
        // A job is one task on one node.
        'n' | 't' => "0".into(),
        'u' => of(|job| job.owner.clone()),
        'x' => of(|job| job.name.clone()),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> JobView {
        let jobs: Vec<JobView> = serde_json::from_str(include_str!("../golden/jobs.json")).unwrap();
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

    /// Without `%a`, the elements write to one file, one after the other.
    #[test]
    fn the_output_of_elements_is_added_to_a_file_that_they_share() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("all");
        fs::write(&path, "before").unwrap();
        let options = OutputOptions { output: path.to_str().map(str::to_owned), error: None };
        let common = CommonFiles::default();
        for text in ["one\n", "two\n"] {
            let mut files = OutputFiles::new(options.clone(), true).in_common(Some(common.clone()));
            files.open(&job()).unwrap();
            files.of(Output::Stderr).unwrap().write(text.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(path).unwrap(), "one\ntwo\n");
    }

    #[test]
    fn both_outputs_share_a_file_unless_the_user_names_two() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| Some(folder.path().join(name).to_str().unwrap().to_owned());
        let files = |output, error| {
            let mut files = OutputFiles::new(OutputOptions { output, error }, false);
            files.open(&job()).unwrap();
            files.of(Output::Stdout).unwrap().write(b"out\n").unwrap();
            files.of(Output::Stderr).unwrap().write(b"err\n").unwrap();
        };
        let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
        files(path("new/%j"), None);
        files(path("same"), path("same"));
        files(path("out"), path("err"));
        assert_eq!((read("new/812"), read("same")), ("out\nerr\n".into(), "out\nerr\n".into()));
        assert_eq!((read("out"), read("err")), ("out\n".into(), "err\n".into()));
    }
}
