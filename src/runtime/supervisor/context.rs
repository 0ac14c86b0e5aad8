//! The environment of a supervisor and its tasks (`SupervisorContext`).

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use super::outside;
use super::sandbox::{self, Sandbox};
use super::temporary::Temporary;
use crate::clock;
use crate::model::compat::variables::PROJECT_DIR;
use crate::model::data::HUB;
use crate::model::outside::below_outside;
use crate::model::time::WallTime;
use crate::runtime::environment::team::HOST_FILE;
use crate::runtime::os::abstract_sockets;
use crate::runtime::os::control_groups::{ControlGroups, Group};
use crate::runtime::os::processes::Trail;
use crate::runtime::protocol::Start;
use crate::runtime::storage::copies::Project;
use crate::runtime::storage::shared_data::SharedData;
use crate::runtime::storage::task_folders::WORK;
use crate::runtime::storage::task_state::{append_trail, reserve, take_task};

/// The environment of a supervisor and its tasks.
pub(super) struct SupervisorContext {
    /// `None` if tasks are not isolated.
    pub(super) sandbox: Option<Sandbox>,
    /// Lets a daemon find the supervisor and the processes that it leaves behind.
    trail: Trail,
    /// Limits the tasks.
    pub(super) group: Option<Group>,
    /// Whether this process, and so each of its tasks, reaches only its own abstract sockets.
    has_own_sockets: bool,
}

/// What a supervisor keeps while a task runs.
pub(super) struct Entered {
    /// Locked files. They show the next daemon that the supervisor is running, and keep what the
    /// task uses from being removed.
    _locks: Vec<File>,
    pub(super) temporary: Temporary,
    pub(super) at: WallTime,
    /// A message for the user, before the output of the command.
    pub(super) notice: Option<String>,
    /// Reports changes of the task's mounts, if the name of its id depends on them.
    pub(super) mounts: Option<File>,
}

impl SupervisorContext {
    /// Sets it up. Returns `None` in the parent process: its child becomes the supervisor.
    pub(super) fn new(
        arguments: &[OsString],
        groups: &ControlGroups,
    ) -> std::io::Result<Option<Self>> {
        let [tasks, _open_files, covered, emptied @ ..] = arguments else {
            let trail = Trail::own(false)?;
            let group = groups.group(trail.supervisor()).ok();
            return Ok(Some(Self { sandbox: None, trail, group, has_own_sockets: false }));
        };
        if !sandbox::enter_namespaces()? {
            return Ok(None);
        }
        // Before `/proc` shows only the new namespace.
        let trail = Trail::own(true)?;
        let group = groups.group(trail.supervisor()).ok();
        let sandbox = Sandbox::new(tasks.as_ref(), covered.as_ref(), emptied, groups)?;
        // Some kernels cannot do this. Most programs do not need it.
        let _ = sandbox::spread_process_ids(trail.supervisor());
        Ok(Some(Self { sandbox: Some(sandbox), trail, group, has_own_sockets: false }))
    }

    /// The id of this process, as the daemon sees it.
    pub(super) fn pid(&self) -> u32 {
        self.trail.supervisor()
    }

    /// Enters a task's folder and takes the task. Completes `start` with the paths that the task
    /// gets.
    pub(super) fn enter_folder(&mut self, start: &mut Start) -> std::io::Result<Entered> {
        match &mut self.sandbox {
            Some(sandbox) => sandbox.show(start)?,
            None => std::env::set_current_dir(start.folder())?,
        }
        let begun = take_task(Path::new("."))?;
        append_trail(&begun, &self.trail)?;
        reserve(Path::new("."), start.batch.as_ref().map_or(0, |batch| batch.count))?;
        if let Some(hosts) = &start.host_file {
            let file = Path::new(WORK).join(HOST_FILE);
            std::fs::write(&file, hosts)?;
            // Whatever the umask of this process: the task may have another user.
            std::fs::set_permissions(file, Permissions::from_mode(0o644))?;
        }
        if let Some(account) = &start.account {
            chown(WORK, Some(account.uid), Some(account.gid))?;
            if self.sandbox.is_none() {
                // The task must be able to pass through. All files here belong to root.
                std::fs::set_permissions(".", Permissions::from_mode(0o711))?;
            }
        }
        super::sweep::begin(start)?;
        let mut locks = vec![begun];
        for kept in start.cache.iter().chain(&start.home) {
            let kept = File::open(OsStr::from_bytes(kept))?;
            kept.try_lock_shared()?;
            locks.push(kept);
        }
        for data in &start.data {
            locks.push(data.lock(start.folder())?);
        }
        for live in &start.live {
            locks.push(live.lock()?);
        }
        let mut temporary = Temporary::take(start)?;
        let is_private = self.sandbox.as_mut().map_or(Ok(false), |it| it.make_private(start))?;
        let notice = self.place_project(start, is_private)?;
        temporary.name(start, is_private)?;
        let mounts = self.sandbox.as_ref().map_or(Ok(None), |it| it.show_names(start))?;
        if start.separates_sockets && !self.has_own_sockets {
            abstract_sockets::separate()?;
            self.has_own_sockets = true;
        }
        Ok(Entered { _locks: locks, temporary, at: clock::wall(), notice, mounts })
    }

    /// Lets a task with files start in them, at the path that they have on the user's machine if
    /// that is possible. Returns a message for the user if an isolated task does not get that path.
    fn place_project(
        &mut self,
        start: &mut Start,
        has_private_tmp: bool,
    ) -> std::io::Result<Option<String>> {
        let Some(files) = &start.command.files else { return Ok(None) };
        let start_in = files.folder.clone();
        let mut project = Project::place(&start.folder().join(WORK));
        let mut notice = None;
        let claimed = start.command.options().project_dir;
        if let Some(path) = claimed.as_ref().filter(|path| !path.is_empty())
            && let path = Path::new(OsStr::from_bytes(path)).components().collect::<PathBuf>()
            // A message with each job would not help a user whose project contains the node.
            && !start.folder().starts_with(&path)
            && let Some(sandbox) = &mut self.sandbox
        {
            match sandbox.show_at(start, (&project, &path), has_private_tmp) {
                Ok(()) => project = path,
                Err(why) => {
                    let (path, project) = (path.display(), project.display());
                    notice = Some(format!("the project is in {project}, not in {path}: {why}"));
                }
            }
        }
        for (data, path) in start.data_paths() {
            let place = start.folder().join(data.place());
            let shown =
                self.sandbox.as_mut().map(|it| it.show_at(start, (&place, &path), has_private_tmp));
            let path = path.to_string_lossy();
            let is_named =
                start.command.args.iter().any(|it| String::from_utf8_lossy(it).contains(&*path));
            if is_named && !matches!(shown, Some(Ok(()))) && below_outside(&data.at).is_none() {
                let at = String::from_utf8_lossy(&data.at);
                notice = notice
                    .or_else(|| Some(format!("on this node, {path} is only {at}/ in the project")));
            }
        }
        let of_files = self.place_files(start, has_private_tmp);
        let of_outside =
            outside::place_all(start, &project, self.sandbox.as_mut(), has_private_tmp);
        notice = notice.or(of_files).or(of_outside);

        // Without a slash at the end.
        let folder: PathBuf = project.join(OsStr::from_bytes(&start_in)).components().collect();
        start.set(PROJECT_DIR, &project);
        start.set("PWD", &folder);
        if start.data.iter().any(SharedData::is_of_hub) {
            start.set("HF_HUB_CACHE", &project.join(HUB));
        }
        // Scripts for Slurm go there.
        start.set_default("SLURM_SUBMIT_DIR", &folder);
        start.command.chdir = Some(folder.into_os_string().into_vec().into());
        Ok(notice)
    }

    /// Shows single files of the task's data at the paths that they have on the user's machine.
    /// Returns a message for the user if that fails.
    fn place_files(&mut self, start: &Start, has_private_tmp: bool) -> Option<String> {
        let paths = start.command.options().file_paths;
        let mut notice = None;
        for data in &start.data {
            let path = str::from_utf8(&data.at).ok().and_then(|at| paths.get(at));
            let Some(path) = path.map(Path::new) else { continue };
            let file = start.folder().join(data.place()).join(path.file_name().unwrap_or_default());
            // A mount would follow a link, which may lead to any file of the node.
            let is_file = file.symlink_metadata().is_ok_and(|found| found.is_file());
            let sandbox = self.sandbox.as_mut().filter(|_| is_file);
            let shown =
                sandbox.map(|sandbox| sandbox.show_at(start, (&file, path), has_private_tmp));
            if !matches!(shown, Some(Ok(()))) && below_outside(&data.at).is_none() {
                notice = Some(format!(
                    "this node cannot put your file at {}; if the job misses it, move it into the \
                     project",
                    path.display()
                ));
            }
        }
        notice
    }

    /// Keeps what the task asks for, and limits it to that.
    pub(super) fn limit(&self, start: &Start) -> std::io::Result<()> {
        match &self.group {
            Some(group) if start.machine.is_some() => group.limit(start.machine),
            // The daemon's report says that nothing is enforced.
            _ => Ok(()),
        }
    }
}
