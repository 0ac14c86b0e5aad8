//! Copies files between this machine and the folder of a job.

use std::path::{Path, PathBuf};

use serde_bytes::ByteBuf;

use super::Error;
use super::progress::size;
use super::project::sweeps::place_of;
use crate::api::client::{Client, ClientError, Presence, RESTARTS_WITHIN};
use crate::api::{Code, JobStatus, JobView};
use crate::clock;
use crate::content::{
    self, Destination, FetchError, LEFT_OUT_MAX, Listing, Receipt, Request, Serve, ask, in_time,
};
use crate::fs::lane::Lane;
use crate::model::compat::sentences::Sentence;
use crate::model::files::{FileHash, is_in_or_at};
use crate::model::folder::{FromFolder, Listed, ToFolder, resolve};
use crate::model::results::Wanted;
use crate::model::stream::ProtocolError;
use crate::model::text::{printable, printable_bytes};
use crate::model::time::Duration;
use crate::wire::stream::{Ends, StreamError, split};

/// How often a transfer starts again because a file has changed.
const TRIES: usize = 5;

/// Time before a lost connection is opened again.
const TRY_AGAIN: Duration = Duration::from_millis(250);

/// A connection that has lasted so long has brought something.
const LONG: Duration = Duration::from_secs(10);

/// How often small files are fetched during the download of a large one.
const SMALL_FILES_EVERY: Duration = Duration::from_secs(15);

/// Files that cannot be sent, and why.
pub(crate) type LeftOut = Vec<(ByteBuf, String)>;

/// Why a node that answers does not give its files.
pub(crate) struct Refused(pub(crate) String);

/// The files in the folder of one job.
#[derive(Debug)]
pub(crate) struct TaskFiles<'a> {
    /// A client of the job's home.
    home: &'a Client,
    job: String,
    folder: Folder,
    disk: Lane,
}

#[derive(Debug)]
enum Folder {
    /// The folder of the job's latest task, which is reached through its home.
    Latest,
    /// The folder of an ended task, which is reached without a home.
    Kept { node: String, element: Option<u32> },
    /// The files with which the job will start next. Its home has them.
    NextStart { running_attempt: Option<u64> },
}

impl<'a> TaskFiles<'a> {
    pub(crate) fn new(home: &'a Client, job: &str) -> Self {
        Self { home, job: job.into(), folder: Folder::Latest, disk: Lane::new(1) }
    }

    /// The files with which a job will start. They take only edits, and no request is repeated
    /// after a lost connection, so that a running task does not wait for its next edit.
    pub(super) fn of_next_start(home: &'a Client, job: &JobView) -> Self {
        let running_attempt = (job.state == JobStatus::Running).then_some(job.attempt);
        Self { folder: Folder::NextStart { running_attempt }, ..Self::new(home, &job.id) }
    }

    /// The files that have a path of a job, and the folder in them to which it is relative. A path
    /// that the job shares is not in the folder of its task, and an ended run has moved its files.
    pub(crate) fn with_path(
        [client, home]: [&'a Client; 2],
        job: &JobView,
        path: &str,
    ) -> (Self, PathBuf) {
        let shared = || {
            let pipeline = job.details.pipeline.as_ref()?;
            let directory = Path::new(job.command_line.as_ref()?.directory.as_ref()?);
            let start = directory.strip_prefix(&pipeline.root).unwrap_or_else(|_| "".as_ref());
            let path = resolve(start.as_os_str().as_encoded_bytes(), path.as_bytes())?;
            let shared =
                pipeline.shared.iter().find(|it| is_in_or_at(&path, it.path.as_bytes()))?;
            let files =
                Self::kept(client, &shared.node.to_string(), &shared.task().to_string(), None);
            Some((files, start.to_owned()))
        };
        let place = place_of(job).filter(|_| job.state.is_ended());
        let start = place.filter(|place| !Path::new(path).starts_with(place)).unwrap_or_default();
        shared().unwrap_or_else(|| (Self::new(home, &job.id), start.into()))
    }

    /// The files that a node has kept of an ended task, or of one of its elements.
    pub(crate) fn kept(client: &'a Client, node: &str, task: &str, element: Option<u32>) -> Self {
        Self { folder: Folder::Kept { node: node.into(), element }, ..Self::new(client, task) }
    }

    /// What is in a folder, and whether that is not all.
    pub(crate) async fn list(&self, path: &[u8]) -> Result<(Vec<Listed>, bool), Error> {
        let list = async |ends: &mut Ends| {
            ends.1.message(&ToFolder::List(path.to_vec().into())).await?;
            match in_time(ends.0.message()).await? {
                FromFolder::Listed { entries, is_cut } => Ok((entries, is_cut)),
                answer => Err(refusal(answer)),
            }
        };
        self.repeat(list).await
    }

    /// The first paths that the job has written beside its results. It asks only once.
    pub(crate) async fn written(&self) -> Option<Vec<ByteBuf>> {
        let mut ends = self.connect().await.ok()?;
        ends.1.message(&ToFolder::Written).await.ok()?;
        match ends.0.message().await.ok()? {
            FromFolder::Written(paths) => Some(paths),
            _ => None,
        }
    }

    /// Whether their node says that it has removed these files. It asks only once.
    pub(super) async fn are_removed(&self) -> bool {
        let is_removal = |why: &str| Sentence::of(why) == Some(Sentence::FilesRemoved);
        let mut ends = match self.connect().await {
            Ok(ends) => ends,
            Err(ClientError::Api(error)) => {
                return matches!(self.folder, Folder::Kept { .. }) && error.is(Code::NoFiles)
                    || is_removal(&error.message);
            }
            Err(_) => return false,
        };
        ends.1.message(&ToFolder::List(ByteBuf::new())).await.is_ok()
            && matches!(ends.0.message().await, Ok(FromFolder::Refused { why }) if is_removal(&why))
    }

    async fn connect(&self) -> Result<Ends, ClientError> {
        let stream = match &self.folder {
            Folder::Latest => self.home.folder(&self.job).await?,
            Folder::Kept { node, element } => {
                self.home.kept_folder(node, &self.job, *element).await?
            }
            Folder::NextStart { running_attempt } => {
                self.home.edits(&self.job, *running_attempt).await?
            }
        };
        Ok(split(content::stream(stream)))
    }

    /// Gets files from the job. `None` if it has none like these.
    pub(crate) async fn get(
        &self,
        wanted: &Wanted,
        to: &Destination,
    ) -> Result<(bool, LeftOut), Error> {
        let get = async |ends: &mut Ends| {
            let (manifest, left_out) = ask(wanted, ends).await?;
            if let Some(manifest) = manifest {
                to.fetch(manifest, ends, &self.disk).await?;
            }
            Ok((manifest.is_some(), left_out))
        };
        self.repeat(get).await
    }

    /// Like [`Self::get`], for a running job. Its metrics keep arriving while a checkpoint takes
    /// long, and a checkpoint that the job has replaced meanwhile is given up.
    pub(crate) async fn get_latest(
        &self,
        wanted: &Wanted,
        to: &Destination,
    ) -> Result<(bool, LeftOut), Error> {
        let replaced = || self.get_small_until_replaced(wanted, to);
        // A dropped transfer leaves its large files for the next transfer to continue.
        tokio::select! {
            got = self.get(wanted, to) => return got,
            () = replaced() => {}
        }

        // If each checkpoint were given up, none would arrive over a slow connection.
        let mut second = Box::pin(self.get(wanted, to));
        loop {
            tokio::select! {
                got = &mut second => return got,
                () = replaced() => {}
            }
        }
    }

    async fn get_small_until_replaced(&self, wanted: &Wanted, to: &Destination) {
        let get = async |ends: &mut Ends| {
            ends.1.message(&ToFolder::Get(wanted.clone())).await?;
            to.fetch_small(ends, &self.disk).await
        };
        loop {
            tokio::time::sleep(SMALL_FILES_EVERY).await;
            if to.awaits_large_files()
                && self.repeat(get).await.is_ok()
                && to.are_large_files_replaced()
            {
                return;
            }
        }
    }

    /// Lists what [`Self::get`] would get.
    pub(crate) async fn listing(&self, wanted: &Wanted) -> Result<Result<Listing, Refused>, Error> {
        let list = async |ends: &mut Ends| {
            ends.1.message(&ToFolder::Get(wanted.clone())).await?;
            match Listing::receive(ends, &self.disk).await {
                Err(FetchError::Refused(why)) => Ok(Err(Refused(why))),
                listed => listed.map(Ok),
            }
        };
        self.repeat(list).await
    }

    /// Gives files to the job.
    pub(crate) async fn put(
        &self,
        (manifest, serve): (FileHash, &Serve),
        to: &[u8],
    ) -> Result<(), Error> {
        let put = async |ends: &mut Ends| {
            ends.1.message(&ToFolder::Put { manifest, to: to.to_vec().into() }).await?;
            match in_time(ends.0.message()).await? {
                FromFolder::Ready => {}
                answer => return Err(refusal(answer)),
            }
            give(serve, ends).await
        };
        self.repeat(put).await
    }

    /// Connects to the node of the job. Again if the connection is lost or a file has changed.
    pub(super) async fn repeat<T>(
        &self,
        talk: impl AsyncFn(&mut Ends) -> Result<T, FetchError>,
    ) -> Result<T, Error> {
        let mut until = clock::now() + RESTARTS_WITHIN;
        let mut tries = 1;
        loop {
            let asked = clock::now();
            let error: Error = match self.connect().await {
                Ok(mut ends) => match talk(&mut ends).await {
                    Ok(done) => return Ok(done),
                    Err(FetchError::Changed(_, file) | FetchError::Unreadable(file))
                        if tries < TRIES =>
                    {
                        tracing::debug!(file, "a file has changed; trying again");
                        tries += 1;
                        continue;
                    }
                    // Another download of the job has removed or placed an incomplete file.
                    Err(FetchError::Disk(error))
                        if error.kind() == std::io::ErrorKind::NotFound && tries < TRIES =>
                    {
                        tracing::debug!(%error, "an incomplete file is gone; trying again");
                        tries += 1;
                        continue;
                    }
                    Err(FetchError::Changed(_, path)) => {
                        return Err(failed(&format!("`{path}` changes all the time")));
                    }
                    Err(FetchError::Stream(error)) => failed(&error.to_string()),
                    Err(error) => return Err(failed(&error.to_string())),
                },
                Err(error) if error.is_temporary() => error.into(),
                Err(error) => return Err(explain(error)),
            };
            // What has arrived in a long time is kept.
            if clock::now().since(asked) >= LONG {
                until = clock::now() + RESTARTS_WITHIN;
            }
            if clock::now() >= until || !self.is_worth_another_try().await {
                return Err(error);
            }
            clock::sleep_until(Some(clock::now() + TRY_AGAIN)).await;
        }
    }

    async fn is_worth_another_try(&self) -> bool {
        match &self.folder {
            Folder::Latest => true,
            Folder::Kept { node, .. } => {
                !matches!(self.home.presence(node).await, Ok(Some(Presence::Gone)))
            }
            Folder::NextStart { .. } => false,
        }
    }
}

/// Sends what the node asks for, until it has all files.
pub(super) async fn give(serve: &Serve, ends: &mut Ends) -> Result<(), FetchError> {
    loop {
        match serve.next(ends).await? {
            Request::Contents(contents) => {
                if let Err(error) = serve.send(contents, ends).await? {
                    return Err(FetchError::Refused(error.to_string()));
                }
            }
            Request::Changed(index) => {
                let why = format!("`{}` has changed meanwhile", serve.manifest.shown(index));
                return Err(FetchError::Refused(why));
            }
            Request::Borrowed => return Err(FetchError::Refused("nothing is lent".into())),
            Request::Done => return Ok(()),
            Request::Failed(why) => return Err(FetchError::Refused(why)),
        }
    }
}

fn refusal(answer: FromFolder) -> FetchError {
    match answer {
        FromFolder::Refused { why } => FetchError::Refused(why),
        _ => StreamError::from(ProtocolError("another answer")).into(),
    }
}

fn failed(why: &str) -> Error {
    Code::NotCopied.error(printable(why)).into()
}

fn explain(error: ClientError) -> Error {
    match error {
        ClientError::Api(error) if error.is(Code::NoSuchPath) => {
            let told = "the daemon of the job's home is too old to copy files of jobs";
            Code::OldDaemon.error(told).hint("restart it after an update").into()
        }
        error => error.into(),
    }
}

/// Names files that were not copied, and says how many they are.
pub(crate) fn not_copied(left_out: &LeftOut) -> impl Iterator<Item = String> {
    let count = left_out.iter().filter(|(path, _)| !path.is_empty()).count();
    // The node does not name more.
    let least = if left_out.len() >= LEFT_OUT_MAX { "at least " } else { "" };
    let all = (count > 1).then(|| format!("{least}{} were not copied", files_of(count)));
    let each = left_out.iter().map(|(path, why)| match printable_bytes(path) {
        path if path.is_empty() => printable(why),
        path => format!("not copied: {path} ({})", printable(why)),
    });
    each.chain(all)
}

/// What has arrived, for the user.
pub(crate) fn received(receipt: &Receipt) -> String {
    let received = format!("received {}, {}", files_of(receipt.files), size(receipt.bytes));
    let deleted = format!("deleted {} that the job has deleted", files_of(receipt.deleted));
    let done = match (receipt.files, receipt.deleted) {
        (0, 0) if receipt.open == 0 => "nothing to copy: all files are here".into(),
        (_, 0) => received,
        (0, _) => deleted,
        _ => format!("{received}, and {deleted}"),
    };
    match receipt.open {
        0 => done,
        open => format!("{done}, but not yet {} that a job is writing", files_of(open)),
    }
}

pub(crate) fn files_of(count: usize) -> String {
    if count == 1 { "1 file".into() } else { format!("{count} files") }
}
