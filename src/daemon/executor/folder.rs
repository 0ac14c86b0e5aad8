//! Lets users read and change the files in the folder of a task, also after its end. They come
//! through the home of the job, which proves that it is.

mod results;

use std::io;

use rustix::fs::{AtFlags, Dir, FileType, Stat, statat};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use self::results::prepare;
use super::Caller;
use super::kept::unnamed_files;
use super::local_tasks::LocalTask;
use super::{Executor, FIRST_MESSAGE_WITHIN, Served, edits};
use crate::clock;
use crate::content::{self, Destination, Request, Selection, Serve, while_wanted};
use crate::core::policy::files::speaks_for;
use crate::daemon::files::{FolderLanes, ToStage};
use crate::fs::below::open_below;
use crate::fs::lane::Lane;
use crate::model::compat::folder_id::FolderId;
use crate::model::compat::sentences::Sentence;
use crate::model::edits::EditRequest;
use crate::model::files::{FileHash, split};
use crate::model::folder::{
    FolderOf, FromFolder, LISTED_MAX, Listed, ListedKind, ToFolder, resolve,
};
use crate::model::id::NodeId;
use crate::model::order::Order as _;
use crate::model::results::Wanted;
use crate::model::stream::ProtocolError;
use crate::model::task::Outcome;
use crate::model::text::printable_bytes;
use crate::model::time::{Duration, WallTime};
use crate::model::transfer::ToSource;
use crate::runtime::{Keeping, WorkFolder};
use crate::wire::stream::{Ends, StreamError, TaskStream, Writer, split as split_stream};

/// How often a client hears how much is left to read. It gives up after a minute of silence.
const TELL_EVERY: Duration = Duration::from_secs(5);

/// Why a request is refused, for the user.
type Refused = String;

/// The first message of a stream for files.
#[derive(serde::Deserialize)]
#[serde(untagged)]
enum First {
    Files(ToSource),
    Stage(ToStage),
}

/// What a client asks of a folder.
#[derive(serde::Deserialize)]
#[serde(untagged)]
enum Asked {
    Files(ToFolder),
    Edits(EditRequest),
}

/// The folder of a task or of a shared path.
struct Opened {
    folder: Option<WorkFolder>,
    owner: String,
    ended: Option<Outcome>,
    keeping: Keeping,
}

/// Who gets files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    /// The user of a task, or its home.
    OfTask,
    /// The user of a shared path.
    OfShared,
    NextJob,
}

impl Executor {
    /// Serves one stream for files: those of a job, or those in the folder of a task.
    pub(crate) async fn serve_files(self, caller: Caller, stream: TaskStream) {
        let from = caller.node;
        let _counted = std::sync::Arc::clone(&self.launcher.file_streams);
        let mut ends = split_stream(content::stream(stream));
        let served = async {
            let first = timeout(FIRST_MESSAGE_WITHIN, ends.0.message()).await;
            match first.map_err(|_| ProtocolError("no first message"))?? {
                First::Stage(asked) => self.serve_stage(&caller, asked, &mut ends).await,
                First::Files(ToSource::InTask(_)) if self.is_temporary(&caller) => Ok(()),
                First::Files(ToSource::InTask(folder)) => {
                    self.serve_folder(&caller, &folder, &mut ends).await
                }
                First::Files(first) => self.launcher.job_files.serve(from, first, &mut ends).await,
            }
        };
        if let Err(error) = served.await {
            tracing::debug!(peer = ?from, %error, "a stream with files ended");
        }
        ends.1.close().await;
    }

    async fn serve_folder(&self, caller: &Caller, of: &FolderOf, ends: &mut Ends) -> Served {
        let from = caller.node;
        let request = timeout(FIRST_MESSAGE_WITHIN, ends.0.message()).await;
        let request = request.map_err(|_| ProtocolError("no request"))??;
        let answered = match self.folder((from, caller.user.as_deref()), of).await? {
            Ok(Opened { folder, owner, ended, keeping }) => {
                let lanes = self.launcher.job_files.folders.of(from, &owner);
                let request = match request {
                    Asked::Files(request) => request,
                    Asked::Edits(request) => {
                        let is_task = matches!(FolderId::read(of.task), FolderId::Task(_));
                        let running = folder.filter(|_| is_task && ended.is_none());
                        return edits::serve(request, (running, keeping), ends, &lanes.files).await;
                    }
                };
                match request {
                    ToFolder::List(path) => list_folder(folder, &path, &lanes.files).await?,
                    ToFolder::Get(wanted) => {
                        let reader = match FolderId::read(of.task) {
                            FolderId::Task(_) => Reader::OfTask,
                            FolderId::SharedPath(_) => Reader::OfShared,
                        };
                        if let Some(folder) = folder.as_ref().filter(|_| ended.is_some()) {
                            let store = self.launcher.job_files.store.of_node(from).await?;
                            // Without the note, the home sends them again if a job needs them.
                            let _ = store.add_results(folder.path.clone()).await;
                        }
                        send_files((folder, ended), (wanted, reader), ends, &lanes).await?
                    }
                    ToFolder::Written => {
                        let unnamed = move |folder| unnamed_files(&folder, &keeping);
                        let written = move || Ok(folder.map(unnamed).unwrap_or_default());
                        Ok(Some(FromFolder::Written(lanes.files.run(written).await?)))
                    }
                    ToFolder::Put { manifest, to } => {
                        take_files(
                            &folder.filter(|_| ended.is_none()),
                            (manifest, &to),
                            ends,
                            &lanes.files,
                        )
                        .await?
                    }
                }
            }
            Err(why) => Err(why),
        };
        match answered {
            Ok(None) => Ok(()),
            Ok(Some(answer)) => ends.1.message(&answer).await,
            Err(why) => ends.1.message(&FromFolder::Refused { why }).await,
        }
    }

    /// The folder of a task, if the home of its job asks, or after its end a machine of its user.
    async fn folder(
        &self,
        (from, user): (NodeId, Option<&str>),
        of: &FolderOf,
    ) -> io::Result<Result<Opened, Refused>> {
        if let FolderId::SharedPath(id) = FolderId::read(of.task) {
            let live = self.launcher.files.shared_path_files(id).await?;
            let own = live.filter(|(live, _)| speaks_for(from, user, &live.user));
            let opened = own.map(|(live, folder)| Opened {
                folder,
                owner: live.user,
                ended: None,
                keeping: Keeping::default(),
            });
            return Ok(opened.ok_or_else(|| "its node does not have this shared path".into()));
        }
        // After a restart the supervisor may not have answered yet.
        let found = match self.launcher.table.wait(of.task).await {
            Some(running) => Some(running),
            None => self.find(of.task).await?,
        };
        let is_of_user = |found: &LocalTask| {
            let is_ended = found.progress.borrow().ended.is_some();
            is_ended && speaks_for(from, user, &found.keeping.lock().user)
        };
        let Some(task) = found.filter(|it| it.is_open_to(from, of.secret) || is_of_user(it)) else {
            return Ok(Err(Sentence::NoRecord.with("")));
        };
        let emptied = task.keeping.lock().files_removed.clone();
        if let Some(why) = task.removed().map(str::to_owned).or(emptied) {
            return Ok(Err(why));
        }
        let folder = self.launcher.files.started_in(of.task, of.element).await?;
        let ended = task.progress.borrow().ended.clone().map(|(how, _)| how);
        Ok(Ok(Opened { folder, owner: task.owner.clone(), ended, keeping: task.keeping() }))
    }
}

async fn list_folder(
    folder: Option<WorkFolder>,
    path: &[u8],
    disk: &Lane,
) -> io::Result<Result<Option<FromFolder>, Refused>> {
    let Some(folder) = folder else {
        return Ok(Ok(Some(FromFolder::Listed { entries: Vec::new(), is_cut: false })));
    };
    let Some(path) = resolve(&folder.start, path) else { return Ok(Err(outside(path))) };
    let list = move || match list(&folder, &path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && path == folder.start => {
            Ok(Ok(Some(FromFolder::Listed { entries: Vec::new(), is_cut: false })))
        }
        Err(error) => Ok(Err(format!("`{}`: {error}", printable_bytes(&path)))),
        Ok((entries, is_cut)) => Ok(Ok(Some(FromFolder::Listed { entries, is_cut }))),
    };
    disk.run(list).await
}

/// Sends files to a client.
pub(super) async fn send_files(
    folder: (Option<WorkFolder>, Option<Outcome>),
    (wanted, to): (Wanted, Reader),
    ends: &mut Ends,
    lanes: &FolderLanes,
) -> Result<Result<Option<FromFolder>, Refused>, StreamError> {
    let selection = match Selection::new(&wanted.patterns) {
        Ok(selection) => selection,
        Err(error) => return Ok(Err(error.to_string())),
    };
    let (left, tell) = watch::channel(0);
    let (asked, _waits) = oneshot::channel::<()>();
    let serving = lanes.files.clone();
    let prepare = lanes.collecting.run(move || {
        let go_on = |now| {
            left.send_replace(now);
            !asked.is_closed()
        };
        Ok(prepare(folder, (&wanted, to), &selection, go_on, serving))
    });
    let (reader, writer) = ends;
    match while_wanted(reader, telling(writer, &tell, prepare)).await?? {
        Ok((found, Some(serve))) => {
            ends.1.message(&found).await?;
            serve_all(&serve, ends).await?;
            Ok(Ok(None))
        }
        Ok((found, None)) => Ok(Ok(Some(found))),
        Err(why) => Ok(Err(why)),
    }
}

/// Takes files from a client for a task that is running.
async fn take_files(
    folder: &Option<WorkFolder>,
    (manifest, to): (FileHash, &[u8]),
    ends: &mut Ends,
    disk: &Lane,
) -> Result<Result<Option<FromFolder>, Refused>, StreamError> {
    let Some(folder) = folder else {
        return Ok(Err("the job has ended: nothing would read the file".into()));
    };
    let Some(path) = resolve(&folder.start, to) else { return Ok(Err(outside(to))) };
    let (top, name) = match open_below(&folder.top.folder, &path) {
        Ok(inside) => (Ok(inside), None),
        Err(_) if to.ends_with(b"/") => {
            return Ok(Err(format!("there is no directory `{}`", printable_bytes(&path))));
        }
        Err(_) => (open_below(&folder.top.folder, split(&path).0), Some(split(&path).1.to_vec())),
    };
    let top = match top {
        Ok(top) => top,
        Err(error) => return Ok(Err(format!("`{}`: {error}", printable_bytes(&path)))),
    };
    let destination =
        Destination::new(top, Selection::everything()).rename(name).owned_by(folder.owner);
    ends.1.message(&FromFolder::Ready).await?;
    let fetched = destination.fetch(manifest, ends, disk).await;
    if let Err(error) = fetched {
        // The client was told.
        tracing::debug!(%error, "files for a task did not arrive");
    }
    Ok(Ok(None))
}

/// Waits for `work`, and tells the client how many bytes are left to read.
pub(in crate::daemon) async fn telling<T>(
    writer: &mut Writer,
    left: &watch::Receiver<u64>,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, StreamError> {
    tokio::pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => return Ok(done?),
            () = clock::sleep_until(Some(clock::now() + TELL_EVERY)) => {}
        }
        let left = *left.borrow();
        writer.message(&FromFolder::Reading(left)).await?;
    }
}

/// Sends what the client asks for, until it has all files or gives up.
pub(super) async fn serve_all(serve: &Serve, ends: &mut Ends) -> Served {
    loop {
        let Request::Contents(contents) = serve.next(ends).await? else { break };
        if serve.send(contents, ends).await?.is_err() {
            // The client was told, and may ask again.
            break;
        }
    }
    Ok(())
}

/// What is in a folder, ordered by name, and whether that is not all. Blocks.
fn list(folder: &WorkFolder, path: &[u8]) -> io::Result<(Vec<Listed>, bool)> {
    let mut entries = Vec::new();
    let open = match open_below(&folder.top.folder, path) {
        // A file, perhaps.
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            let (above, name) = split(path);
            let about =
                statat(open_below(&folder.top.folder, above)?, name, AtFlags::SYMLINK_NOFOLLOW)?;
            return Ok((vec![listed(name, &about)], false));
        }
        open => open?,
    };
    for entry in Dir::read_from(&open)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if matches!(name, b"." | b"..") {
            continue;
        }
        if entries.len() == LISTED_MAX {
            return Ok((sorted(entries), true));
        }
        if let Ok(about) = statat(&open, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW) {
            entries.push(listed(name, &about));
        }
    }
    Ok((sorted(entries), false))
}

fn sorted(mut entries: Vec<Listed>) -> Vec<Listed> {
    entries.order_by(|a, b| a.name.cmp(&b.name));
    entries
}

fn listed(name: &[u8], about: &Stat) -> Listed {
    let kind = match FileType::from_raw_mode(about.st_mode) {
        FileType::RegularFile => ListedKind::File,
        FileType::Directory => ListedKind::Folder,
        FileType::Symlink => ListedKind::Link,
        _ => ListedKind::Other,
    };
    let size = u64::try_from(about.st_size).unwrap_or(0);
    let modified = u64::try_from(about.st_mtime).unwrap_or(0).saturating_mul(1000);
    Listed { name: name.to_vec().into(), kind, size, modified: WallTime(modified) }
}

fn outside(path: &[u8]) -> Refused {
    format!("`{}` is not in the directory of the job", printable_bytes(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::stream::pipe;

    /// Before the fix, a client that had gone kept a thread until all files were read.
    #[tokio::test]
    async fn reading_ends_when_the_client_is_gone() {
        let root = tempfile::tempdir().unwrap();
        std::fs::File::create(root.path().join("a")).unwrap().set_len(1 << 43).unwrap();
        let top = std::os::fd::OwnedFd::from(std::fs::File::open(root.path()).unwrap()).into();
        let path = root.path().to_owned();
        let folder = WorkFolder {
            top,
            start: Vec::new(),
            changes: Default::default(),
            owner: None,
            path,
            element: None,
        };
        let wanted = Wanted {
            folder: Vec::new().into(),
            patterns: vec![String::new()],
            changed: false,
            bytes_max: u64::MAX,
        };
        let lane = Lane::new(1);
        let lanes =
            FolderLanes { files: lane.clone(), collecting: lane.clone(), metrics: lane.clone() };
        let (near, far) = pipe();
        let (near, mut far) = (split_stream(near), split_stream(far));
        // The connection still takes what is sent, as that to another node may.
        let (_reader, writer) = near;
        writer.close().await;
        let sent =
            send_files((Some(folder), None), (wanted, Reader::OfTask), &mut far, &lanes).await;
        assert!(matches!(sent, Err(StreamError::Closed)));
        // The thread is free again.
        lane.run(|| Ok(())).await.unwrap();
    }
}
