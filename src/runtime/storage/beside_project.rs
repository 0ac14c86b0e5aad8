//! Keeps the files that a task has created beside its project, if they could not be copied to their
//! place on the node (`supervisor/sandbox/mirror.rs`). They become files of the task's project.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::copies::Project;
use super::data_layers;
use super::task_folders::{SCRATCH, WORK, remove};

/// How the names of mirrors begin among the scratch folders of a task.
pub(crate) const MIRROR: &str = "mirror";

/// How their names begin in the project.
pub(crate) const RESCUED: &str = "beside-project";

/// Moves each mirror that has data, and each kept layer over data, into the project.
/// The task must have no processes or mounts.
pub(crate) fn rescue(task: &Path) -> io::Result<()> {
    entries(&task.join(SCRATCH)).try_for_each(|mirror| rescue_one(task, &mirror))
}

/// The same for the layers alone.
#[cfg(target_os = "linux")]
pub(crate) fn rescue_layers(task: &Path) -> io::Result<()> {
    let is_mirror = |path: &PathBuf| path.to_string_lossy().contains(&format!("/{MIRROR}"));
    let mut layers = entries(&task.join(SCRATCH)).filter(|path| !is_mirror(path));
    layers.try_for_each(|layer| rescue_one(task, &layer))
}

/// The same for one of the task's scratch folders.
pub(crate) fn rescue_one(task: &Path, mirror: &Path) -> io::Result<()> {
    let name = mirror.file_name().unwrap_or_default().to_string_lossy();
    if !name.starts_with(MIRROR) && data_layers::keep(task, mirror)? {
        return Ok(());
    }
    let (written, mount_points): (Vec<_>, Vec<_>) =
        entries(mirror).partition(|path| has_data(path));
    if written.is_empty() {
        return Ok(());
    }

    // The task may have replaced its project by a link.
    let project = Project::place(&task.join(WORK));
    if !project.symlink_metadata()?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    for path in mount_points {
        fs::remove_file(&path).or_else(|_| remove(&path))?;
    }
    // The project may have those of an earlier job.
    let mut places = (0..).map(|number| project.join(format!("{RESCUED}-{number}")));
    let free = places.find(|place: &PathBuf| place.symlink_metadata().is_err());
    fs::rename(mirror, free.ok_or(io::ErrorKind::AlreadyExists)?)
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn has_data(top: &Path) -> bool {
    let mut paths = vec![top.to_owned()];
    while let Some(path) = paths.pop() {
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => paths.extend(entries(&path)),
            Ok(found) if found.is_file() && found.len() > 0 => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_beside_the_project_of_a_killed_task_are_kept() {
        let task = tempfile::tempdir().unwrap();
        let project = Project::place(&task.path().join(WORK));
        let mirror = task.path().join("scratch/mirror-0");
        for folder in [&project, &mirror.join("runs"), &mirror.join("mount-point")] {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(mirror.join("runs/model"), "weights").unwrap();

        rescue(task.path()).unwrap();

        let rescued = project.join("beside-project-0");
        assert_eq!(entries(&rescued).collect::<Vec<_>>(), [rescued.join("runs")]);
        assert_eq!(fs::read_to_string(rescued.join("runs/model")).unwrap(), "weights");
    }
}
