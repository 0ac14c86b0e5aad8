//! Names the files that a task has written where no download finds them: in its `/tmp`, beside its
//! project, in its home and among its data. What is named of its `/tmp` is moved into its
//! project, so that `gpuvine pull` brings it.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use bytesize::ByteSize;
use rustix::fs::{AtFlags, FileType, Mode, mkdirat, renameat, statat};

use super::outside::names_path;
use super::sandbox::Sandbox;
use super::temporary::Temporary;
use crate::fs::below::open_below;
use crate::fs::kinds::{is_built, is_code, is_hidden, is_weights};
use crate::fs::walk::Walk;
use crate::model::files::{ancestors, join, split};
use crate::model::shell_command::ShellCommand;
use crate::model::text::{printable, printable_bytes};
use crate::runtime::protocol::Start;
use crate::runtime::storage::beside_project::RESCUED;
use crate::runtime::storage::copies::Project;
use crate::runtime::storage::data_layers;
use crate::runtime::storage::task_folders::{SHORT_PATHS, TEMPORARY, WORK};

/// The folder in the project that gets such files of `/tmp`.
pub(crate) const FROM_TEMPORARY: &str = "job-tmp";

/// Most such folders in one project.
const FOLDERS_MAX: usize = 1_000;

/// Smaller files in `/tmp` are named only if they have weights.
const LARGE: u64 = 8_000_000;

/// Most files and folders that are looked at in each place.
const SEEN_MAX: usize = 2_000;

/// How the names of the folders begin in which tools keep their own files.
const OF_TOOLS: [&str; 5] = ["nltk_data", "pip-", "ray", "torchinductor", "tensorflow_datasets"];

/// Returns messages for the user of a task that has no process left. The task's folder must be the
/// current one. `since` is the task's start, in seconds since 1970.
pub(super) fn collect(
    start: &Start,
    temporary: &Temporary,
    sandbox: Option<&Sandbox>,
    since: i64,
) -> Vec<String> {
    let mut messages = Vec::new();
    let is_valuable = |path: &[u8], bytes, _| bytes >= LARGE || is_weights(path);
    for name in temporary.created() {
        let path = join(SHORT_PATHS.as_bytes(), name.as_bytes());
        let is_named = start.command.args.iter().any(|word| names_path(word, &path));
        let is_meant = |file: &[u8], bytes, modified| {
            let is_inside = file.split(|byte| *byte == b'/').next() == Some(name.as_bytes());
            is_inside && (is_named && file != name.as_bytes() || is_valuable(file, bytes, modified))
        };
        let Some((file, size)) = largest(TEMPORARY.as_ref(), Some(&name), &is_meant) else {
            continue;
        };

        let fate = match keep(start, &name) {
            Ok(folder) => format!("`gpuvine pull --all` gets it as {folder}/{file}"),
            Err(_) => "it is deleted with the job's /tmp".to_owned(),
        };
        let option = ShellCommand::new("--out").arg(OsStr::from_bytes(&path));
        messages.push(format!(
            "the job has written {SHORT_PATHS}/{file} ({size}); {fate}; next time add {option}"
        ));
    }

    for (folder, place, is_kept) in sandbox.map(Sandbox::surroundings).unwrap_or_default() {
        let Some((file, size)) = largest(folder, None, &|_, _, _| true) else { continue };
        let fate = if is_kept {
            "it stays on this node".to_owned()
        } else {
            format!("`gpuvine pull --all` gets it in {RESCUED}-*")
        };
        messages.push(format!(
            "the job has written {} ({size}) outside of its project; {fate}; next time name it \
             with --out",
            printable(&place.join(file).to_string_lossy())
        ));
    }

    let is_new = |_: &[u8], _, modified| modified >= since;
    // The elements of an array run at the same time, and would name each other's files.
    if start.variable("GPUVINE_ARRAY_ID").is_none()
        && let Some(home) = &start.home
        && let Some((file, size)) = largest(OsStr::from_bytes(home).as_ref(), None, &is_new)
    {
        messages.push(format!(
            "~/{file} ({size}) was written to your home on this node while the job ran, and stays \
             there; to get such a file, write it into the project"
        ));
    }

    let is_no_build = |path: &[u8], _, _| !is_code(path) && !ancestors(path).any(is_built);
    for (number, data) in start.data.iter().enumerate() {
        if !start.command.options().kept_data.contains(&data.at)
            && let Some((file, size)) = largest(&data_layers::upper(number), None, &is_no_build)
        {
            messages.push(format!(
                "the job has written {file} ({size}) into its data {}, so the file is deleted; to \
                 keep it, name that directory with --out",
                printable_bytes(split(&data.at).1)
            ));
        }
    }
    messages
}

/// The path and the size of the largest file in a folder for whose path, size and time `is_meant`
/// holds. With `only`, the other entries of the folder are not searched.
fn largest(
    folder: &Path,
    only: Option<&OsStr>,
    is_meant: &dyn Fn(&[u8], u64, i64) -> bool,
) -> Option<(String, String)> {
    let top: OwnedFd = File::open(folder).ok()?.into();
    let mut walk = Walk::new(&top, b"").ok()?;
    let mut largest = None;
    for _ in 0..SEEN_MAX {
        let Some(Ok(visited)) = walk.next() else { break };
        let path = visited.path.as_slice();
        let is_other = only.is_some_and(|name| split(path).0.is_empty() && path != name.as_bytes());
        let is_of_tool = OF_TOOLS.iter().any(|start| path.starts_with(start.as_bytes()));
        if is_other || is_of_tool || is_hidden(path) {
            continue;
        }

        let Ok(found) = visited.stat() else { continue };
        let bytes = found.st_size.cast_unsigned();
        match FileType::from_raw_mode(found.st_mode) {
            FileType::Directory => _ = walk.enter(&visited),
            FileType::RegularFile if bytes > 0 && is_meant(path, bytes, found.st_ctime) => {
                largest = largest.max(Some((bytes, printable_bytes(path))));
            }
            _ => {}
        }
    }
    largest.map(|(bytes, path)| (path, ByteSize(bytes).display().si().to_string()))
}

/// Moves an entry of the task's `/tmp` into its project, without following any link of the task.
/// Returns the folder that has it.
fn keep(start: &Start, name: &OsStr) -> io::Result<String> {
    let task: OwnedFd = File::open(".")?.into();
    let project = open_below(&task, Project::place(WORK.as_ref()).as_os_str().as_bytes())?;
    // The project may have the same entry of an earlier job.
    for number in 1..=FOLDERS_MAX {
        let suffix = if number == 1 { String::new() } else { format!("-{number}") };
        let folder = format!("{FROM_TEMPORARY}{suffix}");
        // The folder exists if an earlier entry was moved.
        let _ = mkdirat(&project, &folder, Mode::from_raw_mode(0o755));
        let Ok(kept) = open_below(&project, folder.as_bytes()) else { continue };
        if statat(&kept, name, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            continue;
        }

        if let Some(account) = &start.account {
            std::os::unix::fs::fchown(&kept, Some(account.uid), Some(account.gid))?;
        }
        renameat(open_below(&task, TEMPORARY.as_bytes())?, name, kept, name)?;
        return Ok(folder);
    }
    Err(io::ErrorKind::AlreadyExists.into())
}
