//! Changes the time limit of a running task, or ends it so that its job starts again.

use super::{Caller, Executor};
use crate::core::executor::ledger::Input;
use crate::model::access::NoAccess;
use crate::model::change::{SECS_MAX, TaskChange};
use crate::model::stream::ToHome;
use crate::model::task::TaskId;

impl Executor {
    /// `whose` is the task and the secret that the home knows.
    pub(super) async fn change(
        &self,
        caller: &Caller,
        (task, secret): (TaskId, u64),
        change: TaskChange,
    ) -> ToHome {
        let found = self.launcher.table.wait(task).await;
        let found = found.filter(|found| {
            found.is_open_to(caller.node, secret) && found.progress.borrow().ended.is_none()
        });
        let Some(control) = found.as_ref().and_then(|found| found.control.as_ref()) else {
            return ToHome::NoAccess(NoAccess::NotRunning);
        };
        let change = match change {
            TaskChange::TimeLimit(secs) => TaskChange::TimeLimit(secs.map(|it| it.min(SECS_MAX))),
            TaskChange::Requeue(_) => change,
        };
        if let Err(error) = control.change(change).await {
            return ToHome::NoAccess(NoAccess::Other(error.to_string()));
        }
        if let TaskChange::TimeLimit(secs) = change {
            let grace = self.launcher.grace_of(found.and_then(|it| it.grace_secs));
            let max_secs = secs.map(|secs| secs + grace.as_secs());
            self.launcher.inbox.ledger(Input::MaxSecs(task, max_secs)).await;
        }
        ToHome::Changed
    }
}
