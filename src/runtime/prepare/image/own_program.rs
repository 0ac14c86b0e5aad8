//! Makes this program run in any container, as the keeper of steps and as `srun`.
//!
//! An image may have another C library than the node, or none. So the container gets the node's
//! libraries in a folder of their own, and a script that starts this program with their loader.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use super::mount_option;
use crate::runtime::SLURM_COMMANDS;
use crate::runtime::environment::{PRELOAD, TASK_SOCKET};

/// The script, as the container sees it. Links to it choose a command of Slurm by their name.
pub(super) const SCRIPT: &str = "/.gpuvine/bin/gpuvine";

const SCRIPTS: &str = "/.gpuvine/bin";
const OF_NODE: &str = "/.gpuvine/node";
const LIBRARIES: &str = "/.gpuvine/lib";

/// Writes the script into `place`. `program` is this program as tasks see it. Returns the values
/// of `--mount` that the container needs.
pub(super) fn share(program: &Path, place: &Path) -> io::Result<Vec<String>> {
    let scripts = place.join("bin");
    let mut mounts = vec![
        (scripts.clone(), SCRIPTS.to_owned()),
        (program.with_file_name(""), OF_NODE.to_owned()),
    ];
    let libraries = libraries(&fs::read_to_string("/proc/self/maps")?);
    let folders: BTreeSet<&Path> = libraries.iter().filter_map(|file| file.parent()).collect();
    let mut search_path = Vec::new();
    let mut loader = None;
    for (number, folder) in folders.into_iter().enumerate() {
        let inside = format!("{LIBRARIES}{number}");
        let mut names =
            libraries.iter().filter_map(|file| file.strip_prefix(folder).ok()?.to_str());
        if let Some(name) = names.find(|name| name.starts_with("ld-")) {
            loader = Some(format!("{inside}/{name}"));
        }
        mounts.push((folder.into(), inside.clone()));
        search_path.push(inside);
    }
    // A static build has no loader.
    let loader = loader.map(|loader| format!("{loader} --library-path {}", search_path.join(":")));
    write_script(&scripts, &loader.unwrap_or_default())?;
    Ok(mounts.iter().map(|(from, to)| mount_option(from, to.as_ref()) + ",ro").collect())
}

fn write_script(folder: &Path, loader: &str) -> io::Result<()> {
    // A loader passes the path of its program on as the first argument.
    fs::create_dir_all(folder.join("as"))?;
    for name in SLURM_COMMANDS.into_iter().chain(["gpuvine"]) {
        symlink(Path::new(OF_NODE).join("gpuvine"), folder.join("as").join(name))?;
    }
    symlink(Path::new(OF_NODE).join(TASK_SOCKET), folder.join(TASK_SOCKET))?;
    // A library that the image preloads may not fit the C library of the node.
    let script = format!(
        "#!/bin/sh\n[ -z \"${{LD_PRELOAD-}}\" ] || export {PRELOAD}=\"$LD_PRELOAD\"\n\
         unset LD_PRELOAD\nexec {loader} \"{SCRIPTS}/as/${{0##*/}}\" \"$@\"\n"
    );
    fs::write(folder.join("gpuvine"), script)?;
    fs::set_permissions(folder.join("gpuvine"), Permissions::from_mode(0o755))
}

/// The shared libraries in the memory map of a process.
fn libraries(maps: &str) -> BTreeSet<PathBuf> {
    let paths = maps.lines().filter_map(|line| Some(Path::new(&line[line.find('/')?..])));
    let is_library =
        |path: &&Path| path.file_name().is_some_and(|name| name.to_string_lossy().contains(".so"));
    paths.filter(is_library).map(Into::into).collect()
}
