//! Sends an ended task from this temporary node to its home. `daemon/home/moving.rs` is the other
//! end.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::folder::{serve_all, telling};
use super::local_tasks::LocalTask;
use super::{Caller, Executor, Served};
use crate::clock;
use crate::content::{CollectError, Selection, Serve, Source};
use crate::daemon::executor::departure::Departure;
use crate::daemon::files::MoveStep;
use crate::fs::lane::Lane;
use crate::model::compat::sentences::Sentence;
use crate::model::files::FileHash;
use crate::model::folder::FromFolder;
use crate::model::replica::TaskHome;
use crate::model::task::TaskId;
use crate::runtime::{
    ChangeRecord, Keeping, Left, MOVED_RECORDS, Outputs, Record, WorkFolder, WorkPlace,
};
use crate::wire::stream::Ends;

/// Why files stay behind that no `--out` has named.
const NO_ROOM: &str = "the files that --out did not name stayed on the job's temporary node, \
                       because they were too many or too large";

/// The most bytes that such files may add to the results after a signal. The node may be killed at
/// any moment then, so larger ones follow when the results are safe.
const UNNAMED_IN_A_HURRY: u64 = 100 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Haste {
    None,
    Signalled,
    /// The home has the results already.
    Over,
}

/// The answer to [`MoveStep::Begin`].
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::daemon) struct Summary {
    pub(in crate::daemon) record: Record,
    /// Set if the output is in the archive, and not in files.
    pub(in crate::daemon) outputs: Option<Outputs>,
    /// `None` if the task has no files left.
    pub(in crate::daemon) work: Option<WorkPlace>,
}

/// The manifest of some files, and what sends them.
type Offered = Option<(FileHash, Serve)>;

impl Executor {
    pub(super) async fn serve_move(
        &self,
        caller: &Caller,
        (task, secret): (TaskId, u64),
        step: MoveStep,
        ends: &mut Ends,
    ) -> Served {
        let home = TaskHome { node: caller.node, epoch: 0, secret };
        let found = self.find(task).await?.filter(|local| local.home.lock().has_successor(&home));
        let Some((local, record)) =
            found.and_then(|local| local.record(false).map(|record| (local, record)))
        else {
            let why = Sentence::NoRecord.with("");
            return match step {
                MoveStep::Begin => ends.1.message(&Err::<Summary, _>(why)).await,
                _ => ends.1.message(&FromFolder::Refused { why }).await,
            };
        };

        let files = self.launcher.files.clone();
        let lanes = self.launcher.job_files.folders.of(caller.node, &local.owner);
        let (path, (left, tell)) = (files.folder(task), watch::channel(0));
        let go_on = move |bytes| left.send(bytes).is_ok();
        let offered = match step {
            MoveStep::Begin => {
                let work = lanes.collecting.run(move || files.prepare_to_move(task)).await;
                let outputs = local.archived.as_ref().and_then(|(_, outputs)| outputs.clone());
                let summary = work.map(|work| Summary { record, outputs, work });
                return ends.1.message(&summary.map_err(|error| error.to_string())).await;
            }
            MoveStep::Done => {
                self.on_moved(&local).await;
                return Ok(());
            }
            MoveStep::Work(room) | MoveStep::Rest(room) => {
                let is_in_hurry =
                    self.launcher.departure.as_ref().is_some_and(Departure::is_signalled);
                let haste = match step {
                    MoveStep::Rest(_) => Haste::Over,
                    _ if is_in_hurry => Haste::Signalled,
                    _ => Haste::None,
                };
                let collect = move || {
                    let Some(folder) = WorkFolder::open(path, None)? else { return Ok(Ok(None)) };
                    Ok(offer_work(folder, &record.keeping, (room, haste), go_on, lanes.files))
                };
                telling(&mut ends.1, &tell, lanes.collecting.run(collect)).await?
            }
            MoveStep::Records => {
                let collect = move || match File::open(path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Ok(None)),
                    folder => Ok(offer_records(folder?.into(), go_on, lanes.files)),
                };
                telling(&mut ends.1, &tell, lanes.collecting.run(collect)).await?
            }
        };

        let (manifest, serve) = match offered {
            Ok(offered) => offered.unzip(),
            Err(error) => {
                return ends.1.message(&FromFolder::Refused { why: error.to_string() }).await;
            }
        };
        ends.1.message(&FromFolder::Found { manifest, left_out: Vec::new() }).await?;
        match serve {
            Some(serve) => serve_all(&serve, ends).await,
            None => Ok(()),
        }
    }

    /// This node owes nothing of a task any more, and need not wait for it before it leaves.
    async fn on_moved(&self, local: &LocalTask) {
        for part in [Left::Files, Left::Output] {
            local.keeping.lock().owed.deliver(part, clock::wall());
        }
        self.launcher.table.archive_early(local).await;
    }
}

/// All that a task has written, or only its results if the rest would take more than half of the
/// home's room, or would delay the results of a node that is in a hurry. Blocks.
fn offer_work(
    folder: WorkFolder,
    keeping: &Keeping,
    (room, haste): (u64, Haste),
    go_on: impl FnMut(u64) -> bool,
    disk: Lane,
) -> Result<Offered, CollectError> {
    let task = folder.path.clone();
    let mut source = Source::changes_in(folder);
    let mut most_bytes = room / 2;
    if haste == Haste::Signalled && keeping.wanted.is_some() {
        let named = source.find(&results(keeping)?)?;
        most_bytes = most_bytes.min(named.bytes.saturating_add(UNNAMED_IN_A_HURRY));
    }

    let mut found = match source.find(&Selection::everything()) {
        Ok(all) if all.bytes <= most_bytes => all,
        // Nothing says which of the files are results.
        all if keeping.has_unlisted_results => all?,
        _ if haste == Haste::Over => return Err(io::Error::other(NO_ROOM).into()),
        Ok(_) | Err(CollectError::TooMany) => {
            // A link among the results may lead to a file that stays behind.
            source.follows = true;
            let mut named = source.find(&results(keeping)?)?;
            named.leave_out(b"", NO_ROOM);
            named
        }
        Err(error) => return Err(error),
    };

    let manifest = source.read(&mut found, go_on)?;
    let left_out = found.left_out();
    if !left_out.is_empty() || haste == Haste::Over {
        ChangeRecord::LeftOut.save(&task, &left_out)?;
    }
    Ok(Some(source.serve(found, manifest, disk)))
}

/// The files that a job has named, from the topmost folder of its task.
fn results(keeping: &Keeping) -> io::Result<Selection> {
    let elements = if keeping.has_element_folders { "*/" } else { "" };
    let named = keeping.wanted.iter().flat_map(|wanted| &wanted.patterns);
    let patterns = named.map(|pattern| format!("{elements}{pattern}"));
    let patterns: Vec<_> =
        patterns.map(|pattern| pattern.trim_end_matches('/').to_owned()).collect();
    Selection::new(&patterns).map_err(io::Error::other)
}

/// Blocks.
fn offer_records(
    task: OwnedFd,
    go_on: impl FnMut(u64) -> bool,
    disk: Lane,
) -> Result<Offered, CollectError> {
    let source = Source::new(task.into());
    let mut found = source.find(&moved_records()?)?;
    let manifest = source.read(&mut found, go_on)?;
    Ok(Some(source.serve(found, manifest, disk)))
}

pub(in crate::daemon) fn moved_records() -> io::Result<Selection> {
    Selection::new(&MOVED_RECORDS.map(str::to_owned)).map_err(io::Error::other)
}
