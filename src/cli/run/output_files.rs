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
use crate::api::disk::OutputFollower;
use crate::cli::args::Globals;
use crate::cli::exit::Failure;
use crate::cli::logs::write;
use crate::client::job::output::{OutputOptions, expand};
use crate::model::stream::Output;
use crate::slurm::limits::own_umask;

/// Starts `gpuvine attach` in the background. It writes the output of a detached job and ends with
/// it. It runs as the user, so it may write what the user may write.
pub(super) async fn follow(
    files: &OutputOptions,
    job: &str,
    globals: &Globals,
    client: &Client,
) -> Result<(), Failure> {
    register(files, job, None, client).await;
    follower(files, job, globals, client)?.spawn()?;
    Ok(())
}

/// Tells the daemon which process writes the output, so that it can start another one.
pub(in crate::cli) async fn register(
    files: &OutputOptions,
    job: &str,
    pid: Option<u32>,
    client: &Client,
) {
    let Ok(Ok(directory)) = std::env::current_dir().map(|it| it.into_os_string().into_string())
    else {
        return;
    };
    let (output, error, appends) = (files.output.clone(), files.error.clone(), files.appends());
    let follower = OutputFollower { pid, directory, output, error, appends, umask: own_umask() };
    client.set_follower(job, Some(&follower)).await;
}

/// The command of that process.
pub(super) fn follower(
    files: &OutputOptions,
    job: &str,
    globals: &Globals,
    client: &Client,
) -> Result<std::process::Command, Failure> {
    let mut follower = globals.in_background(client, "attach")?;
    for (option, file) in [("output", &files.output), ("error", &files.error)] {
        follower.args(file.as_ref().map(|file| format!("--{option}={file}")));
    }
    follower.args(files.appends().then_some("--open-mode=append"));
    follower.arg(job);
    Ok(follower)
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
                true => File::options().append(true).create(true).open(&path),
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
    /// Whether the node lacks the output. An earlier follower may have written its only copy.
    is_gone: bool,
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
        self.is_gone = self.is_background && matches!(frame, Frame::OutputUnavailable(_));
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
            OutputFile::create(path.into(), is_added || self.is_gone || self.options.appends())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> JobView {
        let jobs: Vec<JobView> = serde_json::from_str(include_str!("../golden/jobs.json")).unwrap();
        let job = jobs.into_iter().next().unwrap();
        let (name, owner) = ("a/b".into(), "ada".into());
        JobView { number: 812, name, owner, node_name: Some("beta".into()), ..job }
    }

    /// Without `%a`, the elements write to one file, one after the other.
    #[test]
    fn the_output_of_elements_is_added_to_a_file_that_they_share() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("all");
        fs::write(&path, "before").unwrap();
        let options =
            OutputOptions { output: path.to_str().map(str::to_owned), ..OutputOptions::default() };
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
            let mut files =
                OutputFiles::new(OutputOptions { output, error, open_mode: None }, false);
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
