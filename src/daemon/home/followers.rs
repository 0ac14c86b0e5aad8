//! Makes sure that `submit --output` gets its file. The command leaves a process behind that writes
//! it. If that is gone before its work is done, as after a reboot, the daemon starts another one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;

use super::as_user::AsUser;
use crate::api::disk::OutputFollower;
use crate::api::{ApiError, Code};
use crate::clock;
use crate::fs::create_private_folder;
use crate::fs::lane::Lane;
use crate::model::backoff::Backoff;
use crate::model::id::JobId;
use crate::model::results::{Delivery, DeliveryState, Results};
use crate::model::time::Duration;
use crate::runtime::is_running;
use crate::spawn;
use crate::store::atomic_file;

/// The folder with a file `JOB.UID` for each follower.
const FOLDER: &str = "followers";

/// Most followers of one user, and most bytes of each.
const EACH_MAX: usize = 10_000;
const BYTES_MAX: usize = 16 * 1024;

/// Time between two looks at a follower, by the number of times that it was started again.
const LOOK: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_hours(1));
const STARTS_MAX: u32 = 200;

/// A user id and a job.
type Key = (u32, JobId);

#[derive(Clone, Debug)]
pub(crate) struct Followers {
    known: Arc<Mutex<BTreeMap<Key, OutputFollower>>>,
    as_user: AsUser,
    disk: Lane,
}

impl Followers {
    /// Continues with the followers of earlier daemons.
    pub(super) fn new(as_user: AsUser) -> Self {
        let read = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let (job, uid) = name.to_str()?.split_once('.')?;
            let follower = serde_json::from_slice(&fs::read(entry.path()).ok()?).ok()?;
            Some(((uid.parse().ok()?, job.parse().ok()?), follower))
        };
        let stored = fs::read_dir(as_user.paths.dir.join(FOLDER)).into_iter().flatten().flatten();
        let known = Arc::new(Mutex::new(stored.filter_map(read).collect()));
        let this = Self { known, as_user, disk: Lane::new(1) };
        for key in this.known.lock().keys() {
            spawn::task(this.clone().watch(*key, Duration::from_secs(1)));
        }
        this
    }

    pub(crate) fn get(&self, job: JobId, uid: u32) -> Option<OutputFollower> {
        self.known.lock().get(&(uid, job)).cloned()
    }

    /// Remembers a follower, or with `None` forgets it. Returns when that is on disk.
    pub(crate) async fn set(
        &self,
        job: JobId,
        uid: Option<u32>,
        follower: Option<OutputFollower>,
    ) -> Result<(), ApiError> {
        let uid = AsUser::check(uid)?;
        let bytes = follower.as_ref().and_then(|it| serde_json::to_vec(it).ok());
        let others = self.known.lock().keys().filter(|it| it.0 == uid && it.1 != job).count();
        if bytes.as_ref().is_some_and(|bytes| bytes.len() > BYTES_MAX || others >= EACH_MAX) {
            let message = format!("a user can have {EACH_MAX} followers of {BYTES_MAX} bytes");
            return Err(Code::TooManyResults.error(message));
        }
        if let Some(follower) = follower {
            if self.known.lock().insert((uid, job), follower).is_none() {
                spawn::task(self.clone().watch((uid, job), LOOK.wait(0)));
            }
        } else if self.known.lock().remove(&(uid, job)).is_none() {
            return Ok(());
        }
        self.store((uid, job), bytes).await
    }

    async fn store(&self, (uid, job): Key, bytes: Option<Vec<u8>>) -> Result<(), ApiError> {
        let folder = self.as_user.paths.dir.join(FOLDER);
        let store = move || {
            create_private_folder(&folder)?;
            let file = folder.join(format!("{job}.{uid}"));
            bytes.map_or_else(|| fs::remove_file(&file), |it| atomic_file::replace(&file, &it))
        };
        self.disk.run(store).await.map_err(|error| Code::NotStored.error(error.to_string()))
    }

    async fn watch(self, (uid, job): Key, mut pause: Duration) {
        let mut starts = 0;
        while starts < STARTS_MAX {
            tokio::time::sleep(pause).await;
            let Some(follower) = self.get(job, uid) else { return };
            if !follower.pid.is_some_and(|pid| follows(pid, job)) {
                starts += 1;
                if let Err(error) = self.run((uid, job), follower).await {
                    tracing::warn!(%job, %error, "cannot write the output of a job to its file");
                }
            }
            pause = LOOK.wait(starts);
        }
        self.known.lock().remove(&(uid, job));
        let _ = self.store((uid, job), None).await;
    }

    async fn run(&self, (uid, job): Key, follower: OutputFollower) -> io::Result<()> {
        let OutputFollower { directory, output, error, appends, umask, .. } = follower;
        let mut command = self.as_user.command(job);
        command.arg(format!("--umask={umask}")).args(appends.then_some("--open-mode=append"));
        command.args(output.map(|file| format!("--output={file}")));
        command.args(error.map(|file| format!("--error={file}")));
        let results = Results { root: PathBuf::from(directory), ..Results::default() };
        let delivery = Delivery { uid, results, state: DeliveryState::Coming, at: clock::wall() };
        AsUser::start(command, &delivery).await?.wait().await.map(drop)
    }
}

/// Whether a process is the follower of a job. Without `/proc`, any process of this user counts.
fn follows(pid: u32, job: JobId) -> bool {
    if !Path::new("/proc/self").exists() {
        return is_running(pid);
    }
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).any(|word| word == job.to_string().as_bytes())
}
