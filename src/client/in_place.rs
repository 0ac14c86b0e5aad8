//! Jobs that run as under Slurm: in the submitter's own directory, account and environment.
//!
//! A path proves nothing, because other machines may have another folder there. So the submitter
//! creates a file with a random name, and only the nodes that find it get the job.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::Error;
use super::job::output::{OutputOptions, shell_word};
use super::job::{Job, JobOptions};
use super::slurm::{one_of, require};
use super::sources::FUNCTIONS;
use crate::api::Submit;
use crate::api::client::Client;
use crate::api::client::in_place::{InPlace, InPlaceNodes};
use crate::model::files::proof_name;
use crate::model::filter::Text;

/// Most nodes that a job names. Its condition has room for so many ids, and for that of its user.
const NODES_MAX: usize = 48;

/// Variables that describe the submitter's session, or another job. The node sets its own.
const OF_SESSION: [&str; 6] =
    ["_", "CUDA_VISIBLE_DEVICES", "OLDPWD", "PWD", "TMPDIR", "XDG_RUNTIME_DIR"];
const OF_JOB: [&str; 4] = ["GPUVINE_", "SLURM_", "SLURMD_", "SRUN_"];

/// As much of a job as chooses its nodes: not its script, its variables or the jobs before it.
pub(crate) fn outline(job: &Job, folder: &Path) -> Result<Submit, Error> {
    let options = JobOptions {
        command: vec!["true".into()],
        chdir: Some(folder.into()),
        env: Vec::new(),
        after: Vec::new(),
        ..job.options.clone()
    };
    Job { options, ..Job::default() }.request()
}

/// Asks which nodes could run a job, and which of them see `folder`. None does if this user cannot
/// create a file there.
pub(crate) async fn find(job: &Job, folder: &Path, client: &Client) -> Result<InPlaceNodes, Error> {
    let job = outline(job, folder)?;
    let token = rand::random();
    let proof = folder.join(proof_name(token));
    let created = File::create_new(&proof);
    let found = fs::metadata(folder).ok().filter(|_| created.is_ok());
    let asked = InPlace { job, token, inode: found.map(|found| [found.dev(), found.ino()]) };
    let nodes = client.until_answered(async |client| client.in_place(&asked).await).await;
    if created.is_ok() {
        fs::remove_file(&proof).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })?;
    }
    Ok(nodes?)
}

/// Lets a job run in `folder` on one of these nodes. With `exports_all`, it gets all variables of
/// this process; those that it names itself come first.
pub(crate) fn confine(
    options: &mut JobOptions,
    folder: &Path,
    nodes: &[String],
    exports_all: bool,
) {
    options.chdir = Some(folder.into());
    if options.node.is_none() {
        let most = NODES_MAX.max(options.nodes.unwrap_or(1) as usize);
        require(options, one_of(&Text::Node, &nodes[..nodes.len().min(most)]));
    }
    let sent = std::env::vars_os().filter(|(name, _)| exports_all && is_sent(name));
    let (functions, plain): (Vec<_>, Vec<_>) =
        sent.partition(|it| it.0.as_bytes().ends_with(b"%%"));
    options.env.splice(..0, plain.into_iter().map(|(name, _)| name));
    if !functions.is_empty() {
        let word =
            |(name, body): &(OsString, OsString)| [name.as_bytes(), body.as_bytes()].join(&b'=');
        let words: Vec<Vec<u8>> = functions.iter().map(word).collect();
        // Fails only for a NUL, which no variable has.
        let quoted = shlex::bytes::try_join(words.iter().map(Vec::as_slice)).unwrap_or_default();
        options.env.push(OsString::from_vec([FUNCTIONS.as_bytes(), &quoted].join(&b'=')));
    }
}

/// Whether a job in place gets a variable of its submitter.
pub(crate) fn is_sent(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let is_other = OF_SESSION.contains(&&*name) || OF_JOB.iter().any(|it| name.starts_with(it));
    !is_other && !name.is_empty() && !name.contains('=')
}

/// A line for `sh` that sends its output to these files. The job opens them itself, so they do not
/// depend on the submitter's machine.
pub(crate) fn redirection(files: &OutputOptions) -> Result<String, Error> {
    let arrow = if files.appends() { ">>" } else { ">" };
    let word = |file: &Option<String>| file.as_deref().map(shell_word).transpose();
    let output = word(&files.output)?.unwrap_or_else(|| "/dev/null".into());
    Ok(match word(&files.error)?.filter(|error| *error != output) {
        Some(error) => format!("exec {arrow}{output} 2{arrow}{error}"),
        None => format!("exec {arrow}{output} 2>&1"),
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_name_of_a_file_stays_text_in_the_shell() {
        let folder = tempfile::tempdir().unwrap();
        let output = Some(r#"$(x) `y` "\' %x-%A_%3a%%"#.to_owned());
        let line = redirection(&OutputOptions { output, ..OutputOptions::default() }).unwrap();
        let variables =
            [("SLURM_JOB_NAME", "$HOME *"), ("SLURM_JOB_ID", "812"), ("SLURM_ARRAY_TASK_ID", "8")];
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{line}; echo a; echo b >&2")]).envs(variables);
        assert!(shell.current_dir(&folder).status().unwrap().success());
        let file = folder.path().join(r#"$(x) `y` "\' $HOME *-812_008%"#);
        assert_eq!(fs::read_to_string(file).unwrap(), "a\nb\n");
    }
}
