//! A task folder that is made while the previous task runs, with empty files for the next task's
//! records and outputs. Renaming them is faster than creating them, most of all on a file system
//! without a journal, which has to skip each inode that was freed recently.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::task_folders::{make, remove};
use super::task_state::prepare_files;
use crate::best_effort;

/// The folder for the next task. All methods block on the disk, but never on each other.
#[derive(Debug)]
pub(crate) struct BlankFolder {
    path: PathBuf,
    /// Whether this daemon has made it. One of an earlier daemon may be incomplete.
    is_ready: Mutex<bool>,
}

impl BlankFolder {
    /// `root` is the folder with the folders of all tasks.
    pub(crate) fn new(root: &Path) -> Self {
        Self { path: root.join("blank"), is_ready: Mutex::new(false) }
    }

    /// Creates the folder of a task, from the blank one if that is ready. Fails if it exists.
    pub(crate) fn make(&self, folder: &Path) -> io::Result<()> {
        let is_moved = self.is_ready.try_lock().is_some_and(|mut is_ready| {
            std::mem::take(&mut *is_ready)
                && renameat_with(CWD, &self.path, CWD, folder, RenameFlags::NOREPLACE).is_ok()
        });
        if is_moved { Ok(()) } else { make(folder) }
    }

    /// Makes the blank folder, unless it is ready. If that fails, the next task makes its own.
    pub(crate) fn prepare(&self) {
        if let Some(mut is_ready) = self.is_ready.try_lock().filter(|is_ready| !**is_ready) {
            best_effort::remove_with(&self.path, remove);
            *is_ready = make(&self.path).and_then(|()| prepare_files(&self.path)).is_ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::model::stream::Output;
    use crate::runtime::storage::output::OutputWriter;
    use crate::runtime::storage::task_state::{ABOUT, reserve, save};

    const STARTED: [&str; 6] = ["about", "outcome.new", "stderr", "stdout", "tmp", "work"];

    /// What is in a folder after its task has started.
    fn started(folder: &Path) -> Vec<String> {
        // Recovery takes it as the sign that the command may have run.
        assert!(!folder.join(Output::Stdout.name()).exists());
        save(&folder.join(ABOUT), &1).unwrap();
        reserve(folder, 0).unwrap();
        for output in Output::ALL {
            OutputWriter::create(folder, output, 1 << 20).unwrap();
        }
        let found = fs::read_dir(folder).unwrap().map(|it| it.unwrap().file_name());
        let mut names: Vec<_> = found.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn only_one_task_gets_the_blank_folder_and_none_loses_its_own() {
        let root = tempfile::tempdir().unwrap();
        let blank = BlankFolder::new(root.path());
        let [first, second] = ["first", "second"].map(|name| root.path().join(name));
        blank.prepare();
        let inode = blank.path.metadata().unwrap().ino();
        blank.make(&first).unwrap();
        blank.make(&second).unwrap();
        assert_eq!(first.metadata().unwrap().ino(), inode);
        assert_eq!([started(&first), started(&second)], [STARTED; 2]);
        blank.prepare();
        assert_eq!(blank.make(&first).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    }

    #[test]
    fn what_an_earlier_daemon_has_left_is_not_used() {
        for is_prepared in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let (blank, task) = (BlankFolder::new(root.path()), root.path().join("task"));
            fs::create_dir_all(blank.path.join("left")).unwrap();
            if is_prepared {
                blank.prepare();
            }
            blank.make(&task).unwrap();
            assert_eq!(started(&task), STARTED);
        }
    }
}
