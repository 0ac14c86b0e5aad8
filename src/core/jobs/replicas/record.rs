//! The record of a job as its holders store it. Only homes read it.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::TASK_MAX;
use crate::core::jobs::JobRecord;
use crate::model::cbor::{decode, encode};
use crate::model::id::NodeId;
use crate::model::replica::Replica;
use crate::model::task::TaskSpec;

/// A record with what the job runs, which the record itself only names.
#[derive(Serialize, Deserialize)]
struct RecordWithSpec {
    record: JobRecord,
    task: Option<TaskSpec>,
    /// Whether the home that wrote it is always on. Not a field of the replica, because holders of
    /// earlier versions would drop it there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    home_stays_on: bool,
}

/// Whether the record of a job that runs this can be copied to other nodes.
pub fn fits(task: &TaskSpec) -> bool {
    encode(task).len() <= TASK_MAX
}

/// The value of a job's register.
pub(super) fn replica(record: &JobRecord, home: NodeId, home_stays_on: bool) -> Replica {
    let task = record.spec.task.as_deref().cloned();
    let with_files = task.as_ref().filter(|_| record.needs_files());
    let files = with_files.and_then(|task| task.files.as_ref());
    Replica {
        files: files.map(|files| files.manifest),
        carried: record.carried(),
        data: with_files
            .into_iter()
            .flat_map(TaskSpec::shared_manifests)
            .chain(record.copied_inputs())
            .collect(),
        home,
        epoch: record.epoch,
        origin: record.spec.origin.unwrap_or(home),
        secret: record.spec.secret,
        holders: record.holders.clone(),
        ended: record.state.is_ended(),
        owes_notification: record.owes_notification(),
        record: ByteBuf::from(encode(&RecordWithSpec {
            record: record.clone(),
            task,
            home_stays_on,
        })),
    }
}

/// The owner of the job in a register. `None` if nobody can read it.
pub fn owner(replica: &Replica) -> Option<String> {
    #[derive(Deserialize)]
    struct Spec {
        owner: String,
    }
    #[derive(Deserialize)]
    struct Record {
        spec: Spec,
    }
    #[derive(Deserialize)]
    struct RecordWithSpec {
        record: Record,
    }
    decode(&replica.record).ok().map(|it: RecordWithSpec| it.record.spec.owner)
}

/// Whether the job in a register has notifications. Holders ask this for each write, so a record
/// that lacks the name of the field is not decoded.
pub(super) fn notifies(replica: &Replica) -> bool {
    const FIELD: &[u8] = b"notify";
    replica.record.windows(FIELD.len()).any(|bytes| bytes == FIELD)
        && record(replica).is_some_and(|record| record.spec.notify.is_some())
}

/// The record in a register. `None` if a newer version wrote it, or a liar.
pub fn record(replica: &Replica) -> Option<Box<JobRecord>> {
    read(replica).map(|(record, _)| record)
}

/// The same, and whether its home is always on.
pub(super) fn read(replica: &Replica) -> Option<(Box<JobRecord>, bool)> {
    let RecordWithSpec { mut record, task, home_stays_on } = decode(&replica.record).ok()?;
    record.spec.task = task.map(Into::into);
    record.copy_of = None;
    record.is_valid().then(|| (Box::new(record), home_stays_on))
}
