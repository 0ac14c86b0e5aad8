//! The environment of a supervisor and its tasks (`SupervisorContext`).

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

use super::sandbox::{self, Sandbox};
use crate::runtime::control_groups::{ControlGroups, Group};
use crate::runtime::environment::team::HOST_FILE;
use crate::runtime::folder::{append_trail, reserve, take_task};
use crate::runtime::folders::WORK;
use crate::runtime::processes::Trail;
use crate::runtime::protocol::Start;

/// The environment of a supervisor and its tasks.
pub(super) struct SupervisorContext {
    /// `None` if tasks are not isolated.
    pub(super) sandbox: Option<Sandbox>,
    /// Lets a daemon find the supervisor and the processes that it leaves behind.
    trail: Trail,
    /// Limits the tasks.
    pub(super) group: Option<Group>,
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
            return Ok(Some(Self { sandbox: None, trail, group }));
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
        Ok(Some(Self { sandbox: Some(sandbox), trail, group }))
    }

    /// Enters a task's folder and takes the task. Returns the locks that this process must keep
    /// while the task runs.
    pub(super) fn enter_folder(&mut self, start: &Start) -> std::io::Result<Vec<File>> {
        let folder = Path::new(OsStr::from_bytes(&start.folder));
        let cache = start.cache.as_ref().map(|cache| Path::new(OsStr::from_bytes(cache)));
        match &mut self.sandbox {
            Some(sandbox) => sandbox.show(folder, cache, start)?,
            None => std::env::set_current_dir(folder)?,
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
        let mut locks = vec![begun];
        if let Some(cache) = cache {
            let cache = File::open(cache)?;
            cache.try_lock_shared()?;
            locks.push(cache);
        }
        for data in &start.data {
            locks.push(data.lock(folder)?);
        }
        Ok(locks)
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
