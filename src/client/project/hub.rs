//! `--data hf://ORG/NAME[@REVISION]`: a repository of Hugging Face as data.
//!
//! Their client gets it into the user's cache on this machine, so the token stays here. It then
//! travels like any folder with data.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use super::cache::Cache;
use super::data::Data;
use crate::client::Error;
use crate::client::job::JobOptions;
use crate::client::progress::{Notice, Progress};
use crate::model::data::HUB;
use crate::model::files::is_path;
use crate::model::text::printable;

const SCHEME: &str = "hf://";
const FETCH: &str = include_str!("hub/fetch.py");

/// The exit code of that script in a Python without their client.
const NO_CLIENT: i32 = 3;

/// Ways to start a Python that may have it. `-I` ignores the modules of the project.
const PYTHONS: [&[&str]; 2] = [
    &["python3", "-I"],
    &["uv", "tool", "run", "--quiet", "--from", "huggingface_hub", "python", "-I"],
];

/// Takes these addresses out of a job's options, and gets their files.
pub(in crate::client) async fn take(
    options: &mut JobOptions,
    progress: &dyn Progress,
    quiet: bool,
) -> Result<Vec<Data>, Error> {
    let is_of_hub = |it: &mut PathBuf| it.to_string_lossy().starts_with(SCHEME);
    let mut all: Vec<Data> = Vec::new();
    for named in options.data.extract_if(.., is_of_hub).collect::<Vec<_>>() {
        let is_typed = !options.named_by_project.contains(&named.display().to_string());
        let named = printable(&named.to_string_lossy());
        let refuse = |why: &str| Error::usage(format!("--data {named}: {}", printable(why)));
        let address = named[SCHEME.len()..].trim_end_matches('/');
        let (name, revision) = address.split_once('@').unwrap_or((address, "main"));
        if !is_path(name.as_bytes()) || !is_path(revision.as_bytes()) {
            return Err(refuse("write hf://ORG/NAME, or hf://ORG/NAME@REVISION"));
        }
        let what = || format!("getting {named}");
        let snapshot = Notice::new(progress, quiet)
            .during(what, fetch([name, revision, if is_typed { "any" } else { "public" }], quiet))
            .await;
        let (folder, at) = lay_out(&snapshot.map_err(|why| refuse(&why))?, revision)?;
        if all.iter().any(|other| other.at == at) {
            return Err(refuse("a job gets one revision of a repository; name it once"));
        }
        if revision != "main" {
            // Online, their client would ask for the latest revision. A later `-e` wins.
            options.env.insert(0, "HF_HUB_OFFLINE=1".into());
            if !quiet {
                progress.message(&format!(
                    "{named}: the job has HF_HUB_OFFLINE=1, so that it loads this revision"
                ));
            }
        }
        all.push(Data::new(named, folder, at));
    }
    Ok(all)
}

/// The folder of a revision in the user's cache, or why there is none.
async fn fetch(wanted: [&str; 3], quiet: bool) -> Result<PathBuf, String> {
    for (program, arguments) in PYTHONS.iter().filter_map(|words| words.split_first()) {
        let mut python = Command::new(program);
        python.args(arguments).args(["-c", FETCH]).args(wanted).current_dir("/");
        python.envs(quiet.then_some(("HF_HUB_DISABLE_PROGRESS_BARS", "1")));
        let Ok(started) =
            python.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()
        else {
            continue;
        };
        let ended = started.wait_with_output().await.map_err(|error| error.to_string())?;
        let said =
            String::from_utf8_lossy(&ended.stdout).lines().last().unwrap_or_default().to_owned();
        match ended.status.code() {
            Some(0) => return Ok(said.into()),
            Some(NO_CLIENT) => {}
            _ if said.is_empty() => {}
            _ => return Err(said),
        }
    }
    Err("this machine lacks their client; install uv, or run `pip install huggingface_hub`".into())
}

/// A folder with only this snapshot of a repository, and its place in the job.
fn lay_out(snapshot: &Path, revision: &str) -> io::Result<(PathBuf, PathBuf)> {
    let repository = snapshot.ancestors().nth(2).and_then(Path::file_name);
    let unknown = || io::Error::other(format!("{} is no snapshot", snapshot.display()));
    let (repository, commit) = repository.zip(snapshot.file_name()).ok_or_else(unknown)?;
    let cache = Cache::Hub.folder().ok_or_else(|| io::Error::other("HOME is not set"))?;
    Cache::Hub.create_and_prune(&cache)?;
    let name = crate::content::hash(format!("{} {revision}", snapshot.display()).as_bytes());
    let folder = cache.join(&name.to_string()[..16]);
    // With new times, nodes would take it for other data.
    if !folder.exists() {
        let new = folder.with_extension(std::process::id().to_string());
        fs::create_dir_all(new.join("snapshots"))?;
        std::os::unix::fs::symlink(snapshot, new.join("snapshots").join(commit))?;
        for reference in ["main", revision].map(|it| new.join("refs").join(it)) {
            reference.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(reference, commit.as_encoded_bytes())?;
        }
        // Another submission may have been faster.
        fs::rename(&new, &folder).or_else(|_| fs::remove_dir_all(&new))?;
    }
    Ok((folder, Path::new(HUB).join(repository)))
}
