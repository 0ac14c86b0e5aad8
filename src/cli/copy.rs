//! `gpuvine cp`

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use serde_bytes::ByteBuf;

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;
use crate::api::{Code, JobView};
use crate::best_effort;
use crate::client::job::check_destination;
use crate::client::progress::Notice;
use crate::client::progress::size;
use crate::client::task_files::{TaskFiles, files_of, not_copied, received};
use crate::clock;
use crate::content::{Destination, Selection, Source};
use crate::fs::lane::Lane;
use crate::model::results::Wanted;
use crate::model::results::literal;
use crate::model::shell_command::ShellCommand;
use crate::model::text::{escape_glob, printable};
use crate::results::indexes::has_only_unasked;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine cp llama:runs/model.pt .\n  gpuvine cp 'llama:runs/*.pt' models\n  gpuvine cp config.yaml llama:\n\nPaths in a job are relative to the directory in which it has started. They may have wildcards.\n\n\
    This command copies the paths that you name, in either direction, even while the job runs. \
    `gpuvine pull` downloads all results of a finished job into your project."
)]
pub(crate) struct Args {
    /// JOB:PATH for files of a job, or a path on this machine
    #[arg(required = true, num_args = 2.., value_name = "PATH")]
    paths: Vec<OsString>,
    /// Accepted for those who are used to cp and scp: directories are always copied
    #[arg(short, short_aliases = ['R', 'a', 'p'], hide = true, action = clap::ArgAction::Count)]
    recursive: u8,
}

pub(crate) async fn run(
    mut args: Args,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let to = args.paths.pop().unwrap_or_default();
    check_destination(Path::new(&to))?;
    let from: Vec<Option<(&str, &str)>> = args.paths.iter().map(|path| in_job(path)).collect();
    match (in_job(&to), from.iter().flatten().count()) {
        (None, 0) => {
            let told = "neither path is in a job: write JOB:PATH, for example llama:model.pt";
            Err(Failure::usage(told))
        }
        (None, jobs) if jobs == from.len() => {
            let mut exit = Exit::Done;
            for (job, path) in from.iter().copied().flatten() {
                if !get(job, path, (Path::new(&to), jobs == 1), client, printer).await? {
                    exit = Exit::Failed;
                }
            }
            Ok(exit)
        }
        (Some((job, path)), 0) => {
            for from in &args.paths {
                put(Path::new(from), (job, path, from_many(&args.paths)), client, printer).await?;
            }
            Ok(Exit::Done)
        }
        _ => {
            let told = "files are copied between a job and this machine: copy them here first";
            Err(Failure::usage(told))
        }
    }
}

fn from_many(paths: &[OsString]) -> bool {
    paths.len() > 1
}

/// The job and the path, if this is `JOB:PATH`.
fn in_job(path: &OsStr) -> Option<(&str, &str)> {
    let (job, path) = path.to_str()?.split_once(':')?;
    (!job.is_empty() && !job.contains('/')).then_some((job, path))
}

/// Finds the job of `JOB:PATH`. Users of `scp` write the name of a machine there.
async fn find(job: &str, client: &Client) -> Result<(Client, JobView), Failure> {
    let failure = match client.until_answered(async |client| client.find(job).await).await {
        Ok(found) => return Ok(found),
        Err(error) => Failure::from(error),
    };
    let nodes = client.nodes().await.unwrap_or_default();
    let is_machine = job.contains('@') || nodes.iter().any(|node| node.name == job);
    Err(match is_machine && failure.error.is(Code::NoSuchJob) {
        true => {
            failure.hint("this command copies the files of a job; for those of a machine, use scp")
        }
        false => failure,
    })
}

/// Gets files of a job. Returns false if some of them could not be copied.
async fn get(
    job: &str,
    path: &str,
    (to, is_only): (&Path, bool),
    client: &Client,
    printer: &Printer,
) -> Result<bool, Failure> {
    let (folder, pattern) = split_pattern(path);
    if !pattern.is_empty() && literal(pattern) == pattern && to.is_dir() {
        let inside = to.join(pattern);
        if is_written_into(&inside) {
            return Box::pin(get(job, path, (&inside, true), client, printer)).await;
        }
    }
    if is_written_into(to) {
        let shown = printable(&to.to_string_lossy());
        if !is_only || pattern.is_empty() || literal(pattern) != pattern {
            return Err(Failure::usage(format!("cannot write {shown}: name one file to copy")));
        }
        let staging = Staging::new()?;
        // It is no device, so this does not come here again.
        let staged = staging.0.join("file");
        let get = Box::pin(get(job, path, (&staged, true), client, printer));
        let is_all = get.await?;
        let written = if is_all { write_into(&staged, to) } else { Ok(()) };
        let cannot = |error| Failure::usage(format!("cannot write {shown}: {error}"));
        return written.map(|()| is_all).map_err(cannot);
    }
    let cannot = |error: io::Error| {
        Failure::usage(format!("cannot write {}: {error}", printable(&to.to_string_lossy())))
    };
    // A script that ends with `gpuvine cp JOB:runs runs` expects no `runs` from a download.
    let is_same_name = to.file_name().is_some_and(|name| name == pattern);
    let (top, name) = match to.is_dir() && !(is_only && is_same_name && has_only_unasked(to)) {
        true => (to, None),
        false if pattern.is_empty() && is_only => {
            std::fs::create_dir(to).map_err(cannot)?;
            (to, None)
        }
        false if literal(pattern) == pattern && is_only => {
            let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
            (parent.unwrap_or_else(|| Path::new(".")), to.file_name())
        }
        false if to.exists() => return Err(cannot(io::Error::other("it is not a directory"))),
        false => {
            let hint = format!("create it: {}", ShellCommand::new("mkdir -p").arg(to));
            return Err(cannot(io::Error::other("there is no such directory")).hint(hint));
        }
    };
    let patterns = vec![pattern.to_owned()];
    let selection = Selection::new(&patterns).map_err(|it| Failure::usage(it.to_string()))?;
    let top = File::open(top).map_err(cannot)?;
    let name = name.map(|name| name.as_bytes().to_vec());
    let destination = Destination::new(top.into(), selection).rename(name);
    let bytes_max = destination.size();
    let (home, found) = find(job, client).await?;
    let (files, start) = TaskFiles::with_path([client, &home], &found, path);
    let folder = ByteBuf::from(start.join(folder).as_os_str().as_bytes());
    let wanted = Wanted { folder, patterns, changed: false, bytes_max };
    let what = || format!("copying files of job {}", found.id);
    let get = files.get(&wanted, &destination);
    let (has_some, mut left_out) = Notice::new(printer, false).during(what, get).await?;
    let mut receipt = destination.take_receipt();
    left_out.append(&mut receipt.refused);
    not_copied(&left_out).for_each(|told| printer.message(&told));
    if !has_some && left_out.is_empty() {
        let error = Code::NoFiles.error(format!("job {} has no file {path}", found.id));
        let hint = match found.state.is_ended() {
            true => "files that a job has not changed are removed at its end",
            false => "paths are relative to the directory in which the job has started",
        };
        let list = ShellCommand::new("gpuvine ls").arg(job);
        return Err(Failure::from(error).hint(hint).hint(format!("see `{list}`")));
    }
    printer.message(&received(&receipt));
    Ok(left_out.is_empty())
}

/// Whether a file is written into what is there: standard output, a device, a pipe or the file
/// that a link leads to. Only regular files are replaced.
fn is_written_into(to: &Path) -> bool {
    to == Path::new("-")
        || !to.is_dir() && to.symlink_metadata().is_ok_and(|found| !found.is_file())
}

fn write_into(from: &Path, to: &Path) -> io::Result<()> {
    let mut from = File::open(from)?;
    if to == Path::new("-") {
        let mut out = io::stdout().lock();
        io::copy(&mut from, &mut out)?;
        return out.flush();
    }
    let mut to = File::options().write(true).truncate(true).open(to)?;
    io::copy(&mut from, &mut to).map(|_| ())
}

/// A folder for a file that is not complete. It is removed at the end.
pub(super) struct Staging(pub(super) PathBuf);

impl Staging {
    pub(super) fn new() -> io::Result<Self> {
        // `gpuvine web` may need several in the same millisecond.
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("gpuvine-{}-{}-{number}", std::process::id(), clock::wall().0);
        let path = std::env::temp_dir().join(name);
        // Fails if somebody else has created it.
        std::fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        best_effort::remove_dir_all(&self.0);
    }
}

/// Gives a file or folder to a job.
async fn put(
    from: &Path,
    (job, to, is_one_of_many): (&str, &str, bool),
    client: &Client,
    printer: &Printer,
) -> Result<(), Failure> {
    if from == Path::new("-") {
        let Some(name) = Path::new(to).file_name().filter(|_| !to.ends_with('/')) else {
            let told = "standard input has no name: write one";
            let example = ShellCommand::new("gpuvine cp -").arg(format!("{job}:config.yaml"));
            return Err(Failure::usage(told).hint(format!("for example: {example}")));
        };
        let staging = Staging::new()?;
        let file = staging.0.join(name);
        io::copy(&mut io::stdin().lock(), &mut File::create_new(&file)?)?;
        return Box::pin(put(&file, (job, to, is_one_of_many), client, printer)).await;
    }
    let shown = printable(&from.to_string_lossy());
    let cannot =
        |error: &dyn std::fmt::Display| Failure::usage(format!("cannot read {shown}: {error}"));
    let all = std::path::absolute(from)?;
    let is_whole = from.as_os_str().as_bytes().ends_with(b".") && from.file_name().is_none()
        || from.ends_with(".");
    let (top, pattern) = match (all.parent(), all.file_name()) {
        (Some(parent), Some(name)) if !is_whole => {
            (parent.to_owned(), escape_glob(&name.to_string_lossy()))
        }
        _ => (PathBuf::from(from), String::new()),
    };
    let selection = Selection::new(std::slice::from_ref(&pattern)).map_err(|it| cannot(&it))?;
    let top = File::open(top).map_err(|error| cannot(&error))?;
    let source = Source::new(OwnedFd::from(top).into());
    let mut found = source.find(&selection).map_err(|error| cannot(&error))?;
    let manifest = source.read(&mut found, |_| true).map_err(|error| cannot(&error))?;
    not_copied(&found.left_out()).for_each(|told| printer.message(&told));
    if manifest.entries.is_empty() {
        return Err(cannot(&"there is no such file"));
    }
    let count = manifest.entries.iter().filter(|entry| entry.kind.content().is_some()).count();
    let bytes = manifest.bytes();
    let offer = source.serve(found, manifest, Lane::new(1));
    // Then it must be a directory.
    let is_folder = is_one_of_many || pattern.is_empty();
    let to = if is_folder && !to.is_empty() { format!("{to}/") } else { to.to_owned() };
    let (home, found) = find(job, client).await?;
    let (files, start) = TaskFiles::with_path([client, &home], &found, &to);
    let to = start.join(to).into_os_string();
    let what = || format!("sending {}", size(bytes));
    let put = files.put((offer.0, &offer.1), to.as_bytes());
    Notice::new(printer, false).during(what, put).await?;
    printer.message(&format!("sent {}, {}", files_of(count), size(bytes)));
    Ok(())
}

/// The folder that a path is in, and its name there or the part with wildcards. The name is empty
/// if all that is in the folder is meant.
fn split_pattern(path: &str) -> (&str, &str) {
    let path = path.trim_end_matches('/');
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    if matches!(name, "" | "." | "..") {
        return (path, "");
    }
    let literal = literal(path);
    match literal == path {
        true => (folder, name),
        false => (literal, path[literal.len()..].trim_start_matches('/')),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_in_a_job_has_a_colon_before_the_first_slash() {
        let in_job = |path: &'static str| in_job(OsStr::new(path));
        assert_eq!(in_job("llama:runs/a"), Some(("llama", "runs/a")));
        assert_eq!(in_job("3f9k.7:"), Some(("3f9k.7", "")));
        for path in ["model.pt", "./a:b", "dir/a:b", ":x"] {
            assert_eq!(in_job(path), None, "{path}");
        }
    }

    #[test]
    fn files_keep_their_path_below_the_folder_that_is_named() {
        for (path, split) in [
            ("model.pt", ("", "model.pt")),
            ("runs/1/", ("runs", "1")),
            ("runs/*/a.pt", ("runs", "*/a.pt")),
            ("*.pt", ("", "*.pt")),
            ("", ("", "")),
            ("runs/.", ("runs/.", "")),
            ("..", ("..", "")),
            ("../lib.txt", ("..", "lib.txt")),
        ] {
            assert_eq!(split_pattern(path), split, "{path}");
        }
    }
}
