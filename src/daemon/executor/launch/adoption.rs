//! Gives a process that gpuvine has not started a supervisor.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::about::About;
use super::{Launcher, bytes};
use crate::clock;
use crate::core::executor::ledger::LeaseRecord;
use crate::core::jobs;
use crate::model::grant::Refusal;
use crate::model::task::Outcome;
use crate::runtime::Keeping;
use crate::runtime::{Backend as _, ForeignProcess, Start, StartError};
use crate::wire::codec;

impl Launcher {
    /// Starts a supervisor for a process that already uses the GPUs of a lease. Its job is
    /// `recorded` first: otherwise nobody could end it if this daemon is killed now.
    pub(in crate::daemon) async fn adopt(
        self: Arc<Self>,
        record: LeaseRecord,
        process: ForeignProcess,
        recorded: oneshot::Receiver<()>,
    ) {
        let task = record.task;
        let start = Start {
            folder: bytes(self.files.folder(task)),
            output_max: self.output_max,
            grace_ms: self.grace_ms(None),
            adopted: Some(process),
            ..Start::default()
        };
        let refused = |why: &str| Refusal::CannotStart { why: why.into(), elsewhere: false };
        let started = match recorded.await {
            Ok(()) => {
                self.backend.unconfined().start(task, codec::encode(&record), start, None).await
            }
            Err(_) => Err(StartError::Refused(refused("the disk of this node is too slow"))),
        };
        let error = match started {
            Ok(started) => {
                let about = About { lease: record, keeping: Keeping::default(), roles: None };
                return drop(self.follow(about, started));
            }
            Err(error) => error,
        };
        let refusal = self.give_up(task, error, refused("the disk of this node hangs")).await;
        self.table.abandon(task);
        let why = match refusal {
            Refusal::CannotStart { why, .. } => why,
            // Never the answer of a supervisor.
            _ => "refused".into(),
        };
        let outcome = Outcome::failed(why);
        self.inbox.job(jobs::Input::Ended { task, outcome, at: clock::wall() }).await;
    }
}
